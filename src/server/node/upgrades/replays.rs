//! Records replay files from the recent past of replicas.
//!
//! Promises: the machine is not changed. A node records one file at a time, at low priority and for a bounded
//! time. If one replica lacks the range, the others are asked.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::error::Error;
use crate::id::{Digest, Index};
use crate::machine::versions::History;
use crate::machine::view::Table;
use crate::messages::Consistency;
use crate::node::background;
use crate::node::base::Base;
use crate::node::local_catalog::LocalCatalog;
use crate::node::modules::Modules;
use crate::node::peers::Peers;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, OpenMachine};
use crate::node::replica::recent::Past;
use crate::node::router::Router;
use crate::node::rpc::{ReplayAnswer, ReplayQuery, RpcMethod, RpcResult};
use crate::time::Clock;
use crate::trial::shadow::replay::{Production, RecordOptions, is_crash};

/// The longest time for which a node runs batches for one file.
const RECORD_TIME_MAX: Duration = Duration::from_secs(60);
/// Timeout for the answer of another node, which may have to wait for its turn and to compile a module.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(180);

/// Records replay files.
pub(in crate::node) struct Replays {
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    /// One permit, which bounds the memory of recordings.
    turns: Arc<Semaphore>,
}

impl Replays {
    pub fn new(base: &Base, router: &Arc<Router>, modules: &Arc<Modules>) -> Replays {
        Replays {
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            modules: modules.clone(),
            turns: Arc::new(Semaphore::new(1)),
        }
    }

    /// Records a file on the first replica that has the range, beginning with this node's.
    pub async fn record(&self, query: ReplayQuery) -> Result<ReplayAnswer, Error> {
        check(&query)?;
        let machine = self.router.find_ready(&query.machine).await?;
        let own = machine.record.replica_on(self.router.id()).map(|_| self.router.id());
        let (mut reasons, mut has_answer) = (Vec::<(Vec<String>, String)>::new(), false);
        for node in own.into_iter().chain(self.peers.replicas_elsewhere(&machine.record)) {
            let answer = match Some(node) == own {
                true => self.record_here(query.clone()).await,
                false => {
                    let asked = self.router.ask(node, RpcMethod::Replay(query.clone()), ANSWER_TIMEOUT);
                    asked.await.and_then(RpcResult::replay)
                }
            };
            let reason = match answer {
                Err(Error::NotFound(why) | Error::FailedPrecondition(why)) => {
                    has_answer = true;
                    why
                }
                Err(Error::NotLeader { .. }) => "the replica cannot be reached".to_owned(),
                Err(Error::Unavailable(why) | Error::Unknown(why)) => why,
                answer => return answer,
            };
            let name = self.catalog.node_name(node);
            match reasons.iter_mut().find(|(_, known)| *known == reason) {
                Some((names, _)) => names.push(name),
                None => reasons.push((vec![name], reason)),
            }
        }
        let text = match &reasons[..] {
            [(_, reason)] => reason.clone(),
            _ => {
                let line = |(names, reason): &(Vec<_>, _)| format!("\n  {}: {reason}", names.join(", "));
                format!("no replica can record this replay:{}", String::from_iter(reasons.iter().map(line)))
            }
        };
        Err(if has_answer { Error::NotFound(text) } else { Error::Unavailable(text) })
    }

    /// Records a file from this node's replica.
    pub async fn record_here(&self, query: ReplayQuery) -> Result<ReplayAnswer, Error> {
        let module = query.module.as_deref().map(|digest| digest.try_into().map(Digest)).transpose();
        let module = module.map_err(|_| Error::Invalid("the digest of a module has 32 bytes".into()))?;
        let machine = self.router.find_ready(&query.machine).await?;
        let replica = &machine.serving()?.replica;
        // A range that is applied here needs no leader.
        if query.to.is_none_or(|to| to > replica.read_state().applied.index.0) {
            self.router.wait_consistent(replica, Consistency::Linearizable).await?;
        }
        if let Some(module) = module {
            self.modules.compile_module(self.router.id(), module).await?;
        }
        let (from, to) = (query.from.map(Index), query.to.map(Index));
        let options = RecordOptions { from, to, module, all_rows: query.all_rows };
        let (turn, context) = (self.turns.clone().acquire_owned().await, self.context.clone());
        let work = move || {
            let _turn = turn;
            record(&context, &machine, query.crash, options)
        };
        // A recording changes nothing, so its failure is no reason to stop the node.
        match background::run("replay", work).await.map_err(Error::Fault).and_then(|answer| answer) {
            Err(Error::Fault(fault)) => Err(Error::Unavailable(format!("cannot record the replay: {fault}"))),
            answer => answer,
        }
    }
}

fn check(query: &ReplayQuery) -> Result<(), Error> {
    match (query.from, query.to) {
        (Some(_), _) | (_, Some(_)) if query.crash => {
            Err(Error::Invalid("a replay has either a range or the last crash, not both".into()))
        }
        (Some(0), _) | (_, Some(0)) => Err(Error::Invalid("the indexes of a log begin at 1, not 0".into())),
        (Some(from), Some(to)) if from > to => {
            Err(Error::Invalid(format!("the range begins at index {from}, after its end at {to}: swap them")))
        }
        _ => Ok(()),
    }
}

/// Records a file. Blocks.
fn record(
    context: &NodeContext,
    machine: &Machine,
    crash: bool,
    mut options: RecordOptions,
) -> Result<ReplayAnswer, Error> {
    let (open, clock) = (machine.serving()?, Clock::start());
    let (past, is_whole) = match crash {
        true => last_crash(context, open, &machine.record.name, &mut options)?,
        false => (open.past(context, options.from)?, true),
    };
    if let Some(to) = options.to.filter(|to| *to <= past.applied.index) {
        return Err(Error::NotFound(format!(
            "this replica no longer has entry {to}: it has the entries from {} on",
            past.applied.index.next()
        )));
    }
    let history = History::read(&*open.replica.read_state().view)?;
    let check_time = || {
        if context.is_interrupted() {
            return Err(Error::Unavailable("the node is stopping".into()));
        }
        if Duration::from_nanos(clock.elapsed_ns()) <= RECORD_TIME_MAX {
            return Ok(());
        }
        Err(Error::LimitReached(format!(
            "the inputs take more than {} s, the limit for a replay: name a shorter range with --from and \
             --to",
            RECORD_TIME_MAX.as_secs()
        )))
    };
    let production = Production {
        machine: &machine.record.name,
        world: machine.world,
        profile: open.components.profile(),
        components: &|| Box::new(open.components.uncounted()),
        applied: past.applied,
        view: past.view,
        is_whole,
        saved: past.saved,
        batches: past.batches,
        changes: history.changes.iter().map(|change| Index(change.index)).collect(),
        check_time: &check_time,
    };
    let (replay, file) = production.record(options)?;
    Ok(ReplayAnswer {
        file: file.into(),
        from: replay.from.0,
        to: replay.to.0,
        inputs: replay.inputs.len() as u64,
        crashes: replay.inputs.iter().filter(|input| is_crash(&input.outcome)).count() as u64,
        rows: replay.excerpt.rows.rows().filter(|row| row.0 == Table::Store).count() as u64,
    })
}

/// The past of the last crash, and whether it has all rows. Sets the range to its batch.
fn last_crash(
    context: &NodeContext,
    open: &OpenMachine,
    name: &str,
    options: &mut RecordOptions,
) -> Result<(Past, bool), Error> {
    let crash = open.last_crash(context)?;
    let Some((index, crash)) = crash.and_then(|crash| Some((crash.batches.last()?.0, crash))) else {
        return Err(Error::NotFound(format!(
            "no crash of the machine {name:?} is known: a node remembers the last one until it restarts"
        )));
    };
    (options.from, options.to) = (Some(index), Some(index));
    if crash.saved.is_some() {
        return Ok((crash, true));
    }
    match open.past(context, Some(index)) {
        Ok(past) => Ok((past, true)),
        Err(Error::NotFound(_)) if options.all_rows => Err(Error::NotFound(format!(
            "of the state before the crash at index {index}, only the rows that its batch read are left: \
             leave out --all-rows"
        ))),
        Err(Error::NotFound(_)) => Ok((crash, false)),
        Err(why) => Err(why),
    }
}

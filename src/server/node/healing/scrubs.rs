//! Reads the checksums of the databases, snapshots and modules: all in the background at a bounded rate, or
//! one machine's at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Healer, ROUND};
use crate::error::Error;
use crate::id::{Digest, GroupId, Index};
use crate::node::background;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::rpc::RpcMethod;
use crate::storage::damage::is_read_error;
use crate::storage::scrub::Scrub;

/// The rate in the background.
const BYTES_PER_SECOND: u64 = 4 << 20;

/// A database is read in slices of this size.
const SLICE_BYTES: u64 = 16 << 20;

/// The first pass begins this long after the start.
const FIRST_PAUSE: Duration = Duration::from_secs(5);

/// The pause after a pass is this many times as long as the pass, within the two limits.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(86_400);

/// Timeout for the scrub of a replica on another node.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Waits as long as the background may take for so many bytes.
async fn pace(bytes: u64) {
    sleep(Duration::from_millis(bytes * 1_000 / BYTES_PER_SECOND)).await;
}

impl Healer {
    /// Runs until it is dropped.
    pub async fn keep_scrubbing(self: Arc<Self>) {
        sleep(FIRST_PAUSE).await;
        loop {
            let begun_ns = self.context.clock.elapsed_ns();
            match self.scrub_all().await {
                Ok(()) => drop(self.context.metrics.health.scrubs.inc()),
                Err(why) => tracing::warn!(%why, "cannot check the checksums on the disk; retrying later"),
            }
            let took = Duration::from_nanos(self.context.clock.elapsed_ns() - begun_ns);
            sleep((took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    async fn scrub_all(self: &Arc<Self>) -> Result<(), Error> {
        self.scrub_state(None).await?;
        let modules = Vec::from_iter(self.catalog.load().modules.keys().copied());
        for module in modules {
            pace(self.scrub_module(module).await?).await;
        }
        let resident = Vec::from_iter(self.registry.resident().iter().map(|machine| machine.record.group()));
        self.context.damage.lock().snapshots.retain(|group, _| resident.contains(group));
        for group in resident {
            pace(self.scrub_snapshot(group).await?).await;
        }
        loop {
            let problem = self.finish(self.context.log_reader.scrub(), true).await?;
            let may_pass = problem.as_deref().is_some_and(is_read_error);
            self.context.damage.lock().log =
                problem.inspect(|problem| tracing::error!(problem, "the log cannot be read"));
            if !may_pass {
                return Ok(());
            }
            sleep(FIRST_PAUSE).await;
        }
    }

    /// Whether another replica that serves has just read all of its files of a machine.
    pub(super) async fn is_whole_elsewhere(&self, group: GroupId) -> bool {
        let donors = self.find_donors(group, Index(0)).await;
        let serving = donors.pinned.iter().filter(|donor| donor.is_serving).map(|donor| donor.node);
        for node in Vec::from_iter(serving) {
            if self.router.ask(node, RpcMethod::Scrub(group.0), SCRUB_TIMEOUT).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Has all replicas of a machine check their files. Returns the problems by the ids of their nodes.
    pub async fn scrub_machine(self: &Arc<Self>, name: &str) -> Result<HashMap<u64, String>, Error> {
        let record = self.router.find_ready(name).await?.record.clone();
        let scrubs = record.replicas.iter().map(|replica| async {
            let scrubbed = match replica.node() == self.router.id() {
                true => self.scrub_here(record.group()).await,
                false => self
                    .router
                    .ask(replica.node(), RpcMethod::Scrub(record.group), SCRUB_TIMEOUT)
                    .await
                    .map(drop),
            };
            let problem = match scrubbed.err()? {
                Error::NotLeader { .. } => "the node cannot be reached".to_owned(),
                why => why.to_string(),
            };
            Some((replica.node().0, problem))
        });
        Ok(join_all(scrubs).await.into_iter().flatten().collect())
    }

    /// Checks the files of this node's replica at once.
    pub async fn scrub_here(self: &Arc<Self>, group: GroupId) -> Result<(), Error> {
        let closed = || Error::Unavailable("the replica is not open on its node".into());
        let mut of_module = None;
        if group != GroupId::CATALOG {
            let module = self.registry.by_group(group).ok_or_else(closed)?.module;
            self.modules.check_code(module).await?;
            self.scrub_module(module).await?;
            of_module = self.module_cache.damaged().remove(&module);
        }
        self.scrub_snapshot(group).await?;
        let mut known = self.context.damage.lock().clone();
        let of_state = self.scrub_state(Some(group)).await?;
        let of_state = of_state.map(|problem| format!("its state is damaged: {problem}"));
        let problem =
            of_state.or(of_module).or(known.replicas.remove(&group)).or(known.snapshots.remove(&group));
        problem.map_or(Ok(()), |problem| Err(Error::Damaged(problem)))
    }

    /// Checks the rows of one machine at once, or all in the background. Records and returns the damage.
    async fn scrub_state(&self, group: Option<GroupId>) -> Result<Option<String>, Error> {
        let Some(problem) = self.finish(self.context.state.scrub(group), group.is_none()).await? else {
            return Ok(None);
        };
        self.note_damaged_state(problem.clone());
        Ok(Some(problem))
    }

    /// Returns the first damage of a pass that a second reading confirms.
    async fn finish(&self, mut scrub: Scrub, is_paced: bool) -> Result<Option<String>, Error> {
        let mut suspected = None;
        loop {
            drop(self.lifecycle.enter()?);
            let advance = move || (scrub.advance(SLICE_BYTES), scrub);
            let advanced;
            (advanced, scrub) = background::run_at_normal_priority("scrub", advance).await?;
            match advanced {
                Err(Error::Damaged(problem)) if suspected.as_ref() == Some(&problem) => return Ok(suspected),
                Err(Error::Damaged(problem)) => {
                    suspected = Some(problem);
                    sleep(ROUND).await;
                    continue;
                }
                advanced => advanced?,
            }
            if scrub.is_done() {
                return Ok(None);
            }
            if is_paced {
                pace(SLICE_BYTES).await;
            }
        }
    }

    /// Returns the bytes that it has read. The cache records the damage.
    async fn scrub_module(&self, module: Digest) -> Result<u64, Error> {
        let module_cache = self.module_cache.clone();
        match background::blocking("checking a module", move || module_cache.bytes(module)).await? {
            Err(Error::NotFound(_) | Error::Damaged(_)) => Ok(0),
            read => Ok(read?.len() as u64),
        }
    }

    /// Checks the snapshot of a resident machine, and records its damage. Returns its size.
    async fn scrub_snapshot(self: &Arc<Self>, group: GroupId) -> Result<u64, Error> {
        let (_inside, context) = (self.lifecycle.enter()?, self.context.clone());
        let check = move || context.snapshots.verify_latest(group);
        match background::blocking("checking a snapshot", check).await? {
            Err(Error::Damaged(problem)) => {
                self.context.damage.lock().note_snapshot(group, problem);
                Ok(0)
            }
            checked => checked.inspect(|_| drop(self.context.damage.lock().snapshots.remove(&group))),
        }
    }

    /// Halts a resident machine whose snapshot is still damaged, so that it takes the leader's. Its running
    /// instance may be the last copy of the state, so another replica must be whole.
    pub(super) async fn replace_snapshot(
        self: &Arc<Self>,
        group: GroupId,
        problem: String,
    ) -> Result<(), Error> {
        self.scrub_snapshot(group).await?;
        let Some(replica) = self.registry.replica_of(group).filter(|replica| !replica.is_damaged()) else {
            self.context.damage.lock().snapshots.remove(&group);
            return Ok(());
        };
        let is_damaged = self.context.damage.lock().snapshots.contains_key(&group);
        if !is_damaged || replica.halted().is_none() && !self.is_whole_elsewhere(group).await {
            sleep(FIRST_PAUSE).await;
            return Ok(());
        }
        let (record, context) = (HaltRecord::damaged(&problem), self.context.clone());
        let halt = move || {
            replica.applier().halt(&replica, &record, &context)?;
            let mut damage = context.damage.lock();
            damage.snapshots.remove(&group);
            damage.replicas.insert(group, record.why);
            Ok(())
        };
        background::blocking("halting a machine", halt).await?
    }
}

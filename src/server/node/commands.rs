//! Sends clients' commands and queries to machines.

mod counted;
mod crashes;
mod lagging;
mod samples;
mod strangers;

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;

use self::samples::QuerySamples;
use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::metrics::seconds;
use super::modules::Modules;
use super::replica::context::NodeContext;
use super::replica::machine::{Machine, OpenMachine, QueryExecutor};
use super::requester::Requester;
use super::router::Router;
use super::rpc::{OutcomeWithReason, Query, RpcMethod};
use super::work::{WorkKind, WorkTurn};
use crate::access::ROOT;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::machine::batch::{Act, Operation, SequenceInfo};
use crate::machine::idempotency::key::{IdempotencyKey, KEY_BYTES_MAX};
use crate::machine::triggers::Trigger;
use crate::messages::{Applied, Consistency, QueryResponse, World};
use crate::trace::TraceContext;

/// A client's command on its way to a machine.
pub(crate) struct Command {
    pub bytes: Bytes,
    pub once: Once,
    pub trace: Option<TraceContext>,
}

/// How a machine recognizes the repetitions of a command.
pub(crate) enum Once {
    /// Each repetition is applied again.
    No,
    /// By its number in a session.
    Numbered(SequenceInfo),
    /// By an idempotency key.
    Key(String),
    /// By an idempotency key, and by the fingerprint of a request whose command may change between attempts.
    FingerprintedKey(String, Box<blake3::Hash>),
    /// By the event of a hook, or the occurrence of a schedule.
    Trigger(Trigger),
}

impl Command {
    pub fn new(bytes: Bytes, once: Once) -> Command {
        Command { bytes, once, trace: None }
    }
}

/// Checks commands and passes them to the router; runs queries.
pub(in crate::node) struct Commands {
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    pub query_samples: QuerySamples,
}

impl Commands {
    pub fn new(base: &Base, router: &Arc<Router>, modules: &Arc<Modules>) -> Commands {
        Commands {
            config: base.config.clone(),
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
            query_samples: QuerySamples::new(),
        }
    }

    /// Sends a command, and counts it against the limits of a stranger. Also returns why the host ended the
    /// command, if that is known: a text for people, which is not replicated.
    pub async fn send(
        self: &Arc<Self>,
        requester: &Requester,
        machine: &str,
        command: Command,
    ) -> Result<(Applied, Option<String>), Error> {
        if requester.has_allowance() {
            return self.send_counted(requester, machine, command).await;
        }
        self.propose(requester, machine, command).await
    }

    async fn propose(
        &self,
        requester: &Requester,
        machine: &str,
        Command { bytes: command, once, trace }: Command,
    ) -> Result<(Applied, Option<String>), Error> {
        // First, because the catalog of a node that is starting may be behind.
        let found = self.router.find_ready(machine).await?;
        let (numbered, idempotency_key) = match once {
            Once::No => (None, String::new()),
            Once::Numbered(numbered) => {
                check_sequence(&numbered)?;
                (Some(numbered), String::new())
            }
            Once::Key(text) => {
                // Boxed, so that the futures of all commands stay small.
                let fingerprint = Box::pin(self.modules.fingerprint(machine, &command)).await?;
                (None, self.key_field(requester, IdempotencyKey { text: &text, fingerprint }, &command)?)
            }
            Once::FingerprintedKey(text, fingerprint) => {
                let key = IdempotencyKey { text: &text, fingerprint: Some(*fingerprint) };
                (None, self.key_field(requester, key, &command)?)
            }
            Once::Trigger(trigger) => (None, trigger.to_field()),
        };

        let bytes_max = self.config.limits.command_bytes_max as usize;
        if command.len() > bytes_max {
            return Err(Error::TooLarge(format!(
                "the command has {} bytes, the limit is {bytes_max}: split it, or raise \
                 `limits.command_bytes_max`",
                command.len()
            )));
        }

        self.context.metrics.commands.inc();
        if let Err(why) = found.serving()
            && (self.context.net.is_none()
                || found.record.replicas.len() == 1
                    && found.replica().is_some_and(|own| own.is_stopped_by_damage(&self.context)))
        {
            return Err(why);
        }

        let (group, mut operation) = (found.record.group(), Operation::command(command));
        operation.numbered = numbered;
        operation.idempotency_key = idempotency_key;
        operation.trace = trace.map(TraceContext::to_bytes).unwrap_or_default();
        self.router.set_user(requester, group, &mut operation);

        let clock = self.context.clock;
        let begun_ns = clock.elapsed_ns();
        let result = match (requester.account(&self.context.work), &operation.act) {
            (Some(account), Some(Act::Command(command))) => {
                Box::pin(self.route_in_turn((requester, account), &found, command, &operation)).await
            }
            _ => self.router.route(group, &operation).await,
        };
        self.context.metrics.stages.command.observe(seconds(clock.elapsed_ns() - begun_ns));
        result.map(|OutcomeWithReason { applied, reason }| (applied, reason))
    }

    /// Checks an idempotency key, and packs it as the log has it.
    fn key_field(
        &self,
        requester: &Requester,
        key: IdempotencyKey,
        command: &Bytes,
    ) -> Result<String, Error> {
        check_key(key.text)?;
        let mark = requester.claims_mark(&self.catalog);
        Ok(mark.map_or_else(|| key.to_field(), |mark| mark.to_field(key, command)))
    }

    /// Reads the outcome that a machine has stored for a sequence number or, without one, for a key.
    pub async fn stored_outcome(
        &self,
        requester: &Requester,
        machine: &str,
        (numbered, key): (Option<SequenceInfo>, &str),
    ) -> Result<Option<(Applied, Option<String>)>, Error> {
        numbered.as_ref().map_or_else(|| check_key(key), check_sequence)?;
        let _inside = self.lifecycle.enter()?;
        let found = self.router.find_ready(machine).await?;
        let (user, idempotency_key) = (requester.text().to_owned(), key.to_owned());
        let operation = Operation { numbered, user, idempotency_key, ..Operation::default() };
        let stored = self.router.stored_outcome(&found, operation).await?;
        Ok(stored.map(|OutcomeWithReason { applied, reason }| (applied, reason)))
    }

    /// Runs a query on a machine.
    pub async fn query(
        &self,
        requester: &Requester,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let _inside = self.lifecycle.enter()?;
        // Also for a machine on other nodes, which may not have seen the fence yet.
        if !matches!(consistency, Consistency::Local { .. }) {
            self.catalog.check_unfenced()?;
        }
        let found = self.router.find_ready(machine).await?;
        let mut answered = Err(Error::NotLeader { leader: None });
        let is_elsewhere = || found.is_read_elsewhere() || self.router.yields(found.record.group());
        if !is_elsewhere() {
            let here = self.query_open(requester, found.clone(), request.clone(), consistency);
            answered = match found.replica() {
                Some(replica)
                    if !replica.is_leader() && !matches!(consistency, Consistency::Local { .. }) =>
                {
                    let asked = (requester, &request, consistency);
                    Box::pin(self.query_follower(here, (&found.record, replica), asked)).await
                }
                _ => here.await,
            };
        }
        // Also if that has begun during the query, or if a file of this node is damaged.
        let is_local = |why: &Error| {
            matches!(why, Error::NotLeader { .. })
                || matches!(why, Error::Damaged(_) | Error::Fault(_)) && found.record.replicas.len() > 1
        };
        if answered.as_ref().is_err_and(|why| is_local(why) || is_elsewhere()) {
            answered = Box::pin(self.query_elsewhere(requester, &found.record, request, consistency)).await;
        }
        match answered {
            Err(why) => Err(Box::pin(self.router.explain_compiling(found.record.group(), why)).await),
            answered => answered,
        }
    }

    /// Runs a query for another node, on this node's replica.
    pub async fn query_here(
        &self,
        requester: &Requester,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let found = self.router.find_ready(machine).await?;
        found.read_here(self.query_open(requester, found.clone(), request, consistency)).await
    }

    async fn query_open(
        &self,
        requester: &Requester,
        found: Arc<Machine>,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let parts = found.serving()?;
        self.context.metrics.queries.inc();
        self.context.inline_sync.interrupt();
        self.router.wait_current(&parts.replica, consistency).await?;
        // To break a tie, an operator compares the local answers of its sides.
        if parts.replica.standing.is_tied() && !self.is_operator(requester) {
            parts.replica.standing.check()?;
        }
        let user = requester.principal(&self.catalog, &found.record.name);
        let now_ns = self.context.clock.elapsed_ns();
        let (asked, now_ms) = ((&*user, &*request), now_ns / 1_000_000);
        self.query_samples.offer(parts.replica.group, asked, now_ms);
        if let QueryExecutor::Stored(queries) = &parts.queries
            && let Some(reused) = queries.reused(&parts.replica, &self.context, asked)
        {
            self.context.fairness.note_light(&parts.replica, now_ms);
            return Ok(reused);
        }
        if let Some(account) = requester.account(&self.context.work) {
            return Box::pin(self.query_in_turn((requester, account), found, &user, request)).await;
        }
        if let Some(answered) = self.query_short(&found, parts, asked, now_ns)? {
            return Ok(answered);
        }
        if found.world == World::Stored {
            // The first try may have held this thread for milliseconds: other tasks come first.
            yield_in_poll().await;
        }
        Box::pin(self.query_long(requester, found, request, None))
            .await
            .map_err(|why| self.lifecycle.stop_after_fault(why))
    }

    /// Whether the requester has the role `root`, or needs no name because the cluster has no users.
    fn is_operator(&self, requester: &Requester) -> bool {
        let user = self.catalog.checked_user(requester.name());
        requester.text().is_empty() || user.is_some_and(|user| user.roles.iter().any(|role| role == ROOT))
    }

    /// Tries a query with the short budget, on this thread. `None` if it needs the full one.
    #[inline]
    fn query_short(
        &self,
        machine: &Machine,
        open: &OpenMachine,
        asked @ (user, _): (&str, &[u8]),
        now_ns: u64,
    ) -> Result<Option<QueryResponse>, Error> {
        let QueryExecutor::Stored(queries) = &open.queries else { return Ok(None) };
        let (state, short) = (open.replica.read_state(), self.config.short_query_budget());
        let answered = queries.query(&open.replica, &state, &self.context, asked, short, now_ns);
        match &answered {
            Ok(Some(_)) => self.context.fairness.note_light(&open.replica, now_ns / 1_000_000),
            Ok(None) => {}
            Err(why) => self.report_failure(machine, &state.applied, user, why),
        }
        answered.map_err(|why| self.lifecycle.stop_after_fault(why))
    }

    /// Runs a query with the full budget, on a thread that may block. A stranger's query has a `turn`.
    async fn query_long(
        &self,
        requester: &Requester,
        machine: Arc<Machine>,
        request: Bytes,
        turn: Option<WorkTurn>,
    ) -> Result<QueryResponse, Error> {
        let of_machine = machine.serving()?.long_queries.clone().acquire_owned().await;
        self.context.metrics.queries_long.inc();
        let (caller, queried) = (requester.clone(), machine.clone());
        let (catalog, budget) = (self.catalog.clone(), self.config.query_budget());
        let query = move |open: &OpenMachine, context: &NodeContext| {
            // The roles and the module may have changed during the wait for the permits.
            let user = caller.principal(&catalog, &queried.record.name);
            let (applied, asked) = (open.replica.read_state().applied, (&*user, &*request));
            let answered = match &open.queries {
                QueryExecutor::Stored(queries) => queries.query_long(&open.replica, context, asked, budget),
                QueryExecutor::Resident(resident) => resident.query(&open.replica, context, asked),
            };
            Ok((
                applied,
                answered.inspect_err(|why| caller.count_failure(&queried.record.name, &request, why)),
            ))
        };
        let (applied, answered) =
            self.router.run_long_query((&machine, of_machine), (turn, WorkKind::Query), query).await??;
        match answered {
            Err(Error::Fault(_)) if self.context.is_interrupted() => {
                Err(Error::Unavailable("the node is stopping; the query was not answered".into()))
            }
            other => other.inspect_err(|why| self.report_failure(&machine, &applied, requester.text(), why)),
        }
    }

    /// Forwards a query to a node that has a replica of the machine.
    async fn query_elsewhere(
        &self,
        requester: &Requester,
        record: &MachineRecord,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let user = requester.principal(&self.catalog, &record.name).into_owned();
        let query = Query { user, ..Query::new(&record.name, request.clone(), consistency) };
        let Some(account) = requester.account(&self.context.work) else {
            return self.router.ask_any(record, RpcMethod::Query(query)).await?.answered();
        };
        let turn = account.forwarding_turn().await?;
        let (router, record, requester) = (self.router.clone(), record.clone(), requester.clone());
        // The other node runs the query also if its caller leaves, so the turn must last as long.
        let forwarded = tokio::spawn(async move {
            let (answer, _turn) = (router.ask_any(&record, RpcMethod::Query(query)).await, turn);
            answer.inspect_err(|why| requester.count_failure(&record.name, &request, why))?.answered()
        });
        forwarded.await.map_err(|why| Error::Unavailable(format!("the query was not answered: {why}")))?
    }
}

/// Yields to the other tasks of this thread. It wakes itself during the poll, which makes `FuturesUnordered`
/// yield as well; tokio's `yield_now` wakes only later.
async fn yield_in_poll() {
    let mut stepped = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut stepped, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

fn check_key(key: &str) -> Result<(), Error> {
    if (1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the idempotency key has {} bytes, and must have 1 to {KEY_BYTES_MAX}: use a UUID, for example",
        key.len()
    )))
}

/// Checks the session and the sequence numbers of a command.
fn check_sequence(numbered: &SequenceInfo) -> Result<(), Error> {
    let SequenceInfo { session, number, acknowledged } = *numbered;
    let wrong = if session == 0 {
        "a numbered command needs its session: an id that `statehouse session open` returned, never 0".into()
    } else if number == 0 {
        "the commands of a session are numbered from 1, not from 0".into()
    } else if acknowledged >= number {
        format!(
            "command {number} acknowledges {acknowledged}: a command can acknowledge only numbers below its \
             own"
        )
    } else {
        return Ok(());
    };
    Err(Error::Invalid(wrong))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_can_be_none_is_refused_with_its_numbers() {
        let place =
            |session, number, acknowledged| check_sequence(&SequenceInfo { session, number, acknowledged });
        assert!(place(1, 1, 0).is_ok() && place(9, 7, 6).is_ok());
        for (wrong, word) in [(place(0, 1, 0), "session"), (place(1, 0, 0), "0"), (place(1, 7, 7), "7")] {
            assert!(matches!(&wrong, Err(Error::Invalid(text)) if text.contains(word)), "{wrong:?}");
        }
    }
}

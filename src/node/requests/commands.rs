//! Sends clients' commands and queries to machines.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::sessions;
use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::batch::{Act, Operation, SequenceInfo};
use crate::node::Node;
use crate::node::background;
use crate::node::metrics::seconds;
use crate::node::replica::Replica;
use crate::node::replica::machine::{Machine, NotOpen, QueryExecutor};
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::registry::Registry;
use crate::node::rpc::OutcomeWithReason;
use crate::node::types::{Applied, Consistency, QueryResponse};
use crate::raft::ReadPoint;
use crate::trace::TraceContext;

/// Commands and queries.
impl Node {
    /// Sends a command to a machine and waits for its outcome.
    ///
    /// # Errors
    /// `NotFound`, `TooLarge`, `Overloaded`, `Unavailable`: the command was not applied. `Unknown`: it may
    /// have been.
    pub async fn apply(&self, machine: &str, command: Bytes) -> Result<Applied, Error> {
        Ok(self.apply_explained(machine, command, None, None).await?.0)
    }

    /// Sends a command that may belong to a session and to a trace.
    ///
    /// # Errors
    /// See [`apply`](Node::apply).
    pub async fn apply_traced(
        &self,
        machine: &str,
        command: Bytes,
        numbered: Option<SequenceInfo>,
        trace: Option<TraceContext>,
    ) -> Result<Applied, Error> {
        Ok(self.apply_explained(machine, command, numbered, trace).await?.0)
    }

    /// Sends a command. Also returns why the host ended it, if that is known: a text for people, which is not
    /// replicated.
    ///
    /// # Errors
    /// See [`apply`](Node::apply).
    pub async fn apply_explained(
        &self,
        machine: &str,
        command: Bytes,
        numbered: Option<SequenceInfo>,
        trace: Option<TraceContext>,
    ) -> Result<(Applied, Option<String>), Error> {
        self.send_command(machine, command, (numbered, ""), trace).await
    }

    /// Sends a command with its sequence number or its idempotency key, which is empty if there is none.
    pub(super) async fn send_command(
        &self,
        machine: &str,
        command: Bytes,
        (numbered, idempotency_key): (Option<SequenceInfo>, &str),
        trace: Option<TraceContext>,
    ) -> Result<(Applied, Option<String>), Error> {
        let found = self.find_ready(machine).await?;
        numbered.as_ref().map_or(Ok(()), sessions::check)?;
        let bytes_max = self.inner.config.limits.command_bytes_max as usize;
        if command.len() > bytes_max {
            return Err(Error::TooLarge(format!(
                "the command has {} bytes, the limit is {bytes_max}: split it, or raise \
                 `limits.command_bytes_max`",
                command.len()
            )));
        }
        self.inner.context.metrics.commands.inc();
        if let Err(why) = found.serving()
            && self.inner.context.net.is_none()
        {
            return Err(why);
        }
        let trace = trace.map(TraceContext::to_bytes).unwrap_or_default();
        let group = found.record.group();
        let idempotency_key = idempotency_key.to_owned();
        let operation = self
            .with_user(group, Operation { numbered, idempotency_key, trace, ..Operation::command(command) });
        let clock = self.inner.context.clock;
        let begun_ns = clock.elapsed_ns();
        let told = self.route(group, &operation).await;
        self.inner.context.metrics.stages.command.observe(seconds(clock.elapsed_ns() - begun_ns));
        told.map(|OutcomeWithReason { applied, reason }| (applied, reason))
    }

    /// Sends a command only if this node leads the machine: it is neither forwarded nor queued.
    ///
    /// # Errors
    /// `NotLeader`, with the leader's node if it is known here: the command was not applied. For others see
    /// [`apply`](Node::apply).
    pub async fn apply_as_leader(&self, machine: &str, command: Bytes) -> Result<Applied, Error> {
        let _inside = self.enter()?;
        let found = self.find_ready(machine).await?;
        found.serving()?;
        let operation = self.with_user(found.record.group(), Operation::command(command));
        Ok(self.propose_here(found.record.group(), &operation).await?.applied)
    }

    /// Runs a query on a machine.
    ///
    /// # Errors
    /// Those of [`apply`](Node::apply), and `Guest` if the query trapped or used up its budget.
    pub async fn query(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let _inside = self.enter()?;
        let found = self.find_ready(machine).await?;
        let group = found.record.group();
        let answered = match &found.open {
            Err(NotOpen::Elsewhere | NotOpen::Waiting) => {
                Box::pin(self.query_elsewhere(&found.record, request, consistency)).await
            }
            _ => self.query_open(found, request, consistency).await,
        };
        match answered {
            Err(why) => Err(Box::pin(self.explain_compiling(group, why)).await),
            answered => answered,
        }
    }

    /// Passes the requests that this thread makes to Raft together, when the guard is dropped.
    pub(crate) fn batch_requests(&self) -> impl Sized {
        self.inner.context.raft_loop.defer()
    }

    /// Runs a query for another node, on this node's replica.
    pub(in crate::node) async fn query_here(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let found = self.find_ready(machine).await?;
        self.query_open(found, request, consistency).await
    }

    async fn query_open(
        &self,
        found: Arc<Machine>,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let parts = found.serving()?;
        self.inner.context.metrics.queries.inc();
        self.wait_consistent(&parts.replica, consistency).await?;
        if let QueryExecutor::Stored(queries) = &parts.queries {
            let short = self.inner.config.short_query_budget();
            let asked = (self.user_name(), &*request);
            let answered = queries.query(&parts.replica, &self.inner.context, asked, short);
            if let Some(answered) = answered.map_err(|why| self.stop_after_fault(why))? {
                return Ok(answered);
            }
            // The first try may have held this thread for milliseconds: other tasks come first.
            yield_in_poll().await;
        }
        Box::pin(self.query_long(found, request)).await.map_err(|why| self.stop_after_fault(why))
    }

    /// Stops the node if `why` comes from a failed state database. Returns `why`.
    pub(in crate::node) fn stop_after_fault(&self, why: Error) -> Error {
        if matches!(why, Error::Fault(_))
            && let Some(fault) = self.inner.context.state.failure()
        {
            self.inner.context.fail(fault);
        }
        why
    }

    /// Runs a query with the full budget, on a thread that may block.
    async fn query_long(&self, machine: Arc<Machine>, request: Bytes) -> Result<QueryResponse, Error> {
        let own = machine.serving()?.long_queries.clone();
        let _of_machine = own.acquire().await;
        let _of_node = self.inner.long_queries.acquire().await;
        self.inner.context.metrics.queries_long.inc();
        let (node, budget) = (self.clone(), self.inner.config.query_budget());
        let run = move || {
            let parts = machine.serving()?;
            let (context, request) = (&node.inner.context, (node.user_name(), &*request));
            match &parts.queries {
                QueryExecutor::Stored(queries) => {
                    queries.query_long(&parts.replica, context, request, budget)
                }
                QueryExecutor::Resident(resident) => resident.query(&parts.replica, context, request),
            }
        };
        match background::blocking("a query", run).await? {
            Err(Error::Fault(_)) if self.inner.context.is_interrupted() => {
                Err(Error::Unavailable("the node is stopping; the query was not answered".into()))
            }
            answered => answered,
        }
    }

    pub(in crate::node) async fn wait_consistent(
        &self,
        replica: &Replica,
        consistency: Consistency,
    ) -> Result<(), Error> {
        match consistency {
            Consistency::Linearizable | Consistency::Lease if replica.can_read_locally() => Ok(()),
            Consistency::Linearizable | Consistency::Lease => {
                let point = self.read_point(replica.group, consistency == Consistency::Lease).await?;
                replica.note_time(point.time);
                self.wait_applied(replica, point.index).await
            }
            Consistency::Local { min_index } => self.wait_applied(replica, min_index).await,
        }
    }

    pub(in crate::node) async fn wait_applied(&self, replica: &Replica, index: Index) -> Result<(), Error> {
        if replica.read_state().head.index >= index {
            return Ok(());
        }
        Box::pin(self.wait_for_index(replica, index)).await
    }

    async fn wait_for_index(&self, replica: &Replica, index: Index) -> Result<(), Error> {
        let patience = Duration::from_millis(self.inner.config.read_wait_ms);
        let reached = tokio::select! {
            reached = tokio::time::timeout(patience, replica.wait_applied(index)) => reached,
            fault = self.failed() => return Err(Error::Fault(fault)),
        };
        match reached {
            Ok(reached) => reached,
            Err(_) => Err(Error::DeadlineExceeded(format!(
                "index {index} was not applied on this node within {} ms; its replica is at index {}: try \
                 again, ask for a lower index, or raise `limits.read_wait_ms`",
                patience.as_millis(),
                replica.read_state().head.index
            ))),
        }
    }

    pub(in crate::node) async fn read_point(&self, group: GroupId, lease: bool) -> Result<ReadPoint, Error> {
        let (waiter, told) = oneshot::channel();
        let clock = self.inner.context.clock;
        let begun_ns = clock.elapsed_ns();
        self.inner.context.raft_loop.send(RaftRequest::Read { group, lease, waiter });
        let told = told.await;
        self.inner.context.metrics.stages.read_point.observe(seconds(clock.elapsed_ns() - begun_ns));
        match told {
            Ok(answer) => answer,
            Err(_) => Err(Error::Unavailable(self.stopped("the read was not done"))),
        }
    }

    /// Waits until this node's catalog has every change that was acknowledged before the call.
    pub(in crate::node) async fn confirm_catalog(&self) -> Result<(), Error> {
        let point = self.read_point(GroupId::CATALOG, false).await?;
        self.wait_applied(&self.inner.catalog_replica, point.index).await
    }

    /// Proposes an operation to a group that this node leads, and waits for its outcome.
    pub(in crate::node) async fn propose_here(
        &self,
        group: GroupId,
        operation: &Operation,
    ) -> Result<OutcomeWithReason, Error> {
        self.check_disks_of(group, operation)?;
        match &operation.act {
            Some(Act::Upgrade(upgrade)) => Box::pin(self.rehearse_upgrade(group, upgrade)).await?,
            Some(Act::Command(_)) if group != GroupId::CATALOG => self.check_rate(group)?,
            _ => {}
        }
        let (waiter, told) = oneshot::channel();
        let raft_loop = &self.inner.context.raft_loop;
        raft_loop.send(RaftRequest::Propose { group, operation: operation.clone(), waiter: Some(waiter) });
        match told.await {
            Ok(answer) => answer.and_then(|OutcomeWithReason { applied, reason }| {
                Ok(OutcomeWithReason { applied: self.as_answered(group, operation, applied)?, reason })
            }),
            Err(_) => Err(Error::Unknown(self.stopped("it is unknown whether the command was applied"))),
        }
    }

    /// Counts a command for a machine that this node leads.
    fn check_rate(&self, group: GroupId) -> Result<(), Error> {
        let Some(machine) = self.inner.registry.by_group(group) else { return Ok(()) };
        let Ok(open) = &machine.open else { return Ok(()) };
        let Some(rate) = open.replica.read_state().head.settings.command_rate else { return Ok(()) };
        if !open.replica.is_leader() || open.commands.take(rate, self.inner.context.clock.elapsed_ns()) {
            return Ok(());
        }
        Err(Error::LimitReached(format!(
            "the machine {:?} accepts {rate} commands a second: send fewer, or raise its setting \
             `command_rate`",
            machine.record.name
        )))
    }

    fn stopped(&self, consequence: &str) -> String {
        match self.inner.context.failure() {
            Some(fault) => format!("the node failed ({fault}); {consequence}"),
            None => format!("the node is stopping; {consequence}"),
        }
    }

    /// Finds a machine by name. An unknown one may just have been created through another node, so the
    /// catalog is brought up to date first.
    pub(in crate::node) async fn find(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.check_alive()?;
        if let Some(machine) = self.inner.registry.get(name).filter(|machine| machine.record.ready) {
            return Ok(machine);
        }
        // Boxed, like other rare steps, so that the futures of all requests stay small.
        Box::pin(self.find_in_catalog(name)).await
    }

    async fn find_in_catalog(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.ready()?;
        if self.inner.context.net.is_some() {
            self.confirm_catalog().await?;
            let in_step = |registry: &Registry| {
                let catalog = self.inner.catalog.load();
                let (record, known) = (catalog.machines.get(name), registry.get(name));
                let same = record.map(|r| (r.group, r.ready))
                    == known.map(|machine| (machine.record.group, machine.record.ready));
                same.then_some(())
            };
            self.inner.registry.wait(in_step).await;
        }
        self.find_local(name)
    }

    /// Finds a machine by name, if clients may use it.
    pub(in crate::node) async fn find_ready(&self, name: &str) -> Result<Arc<Machine>, Error> {
        let found = self.find(name).await?;
        match found.check_ready() {
            Ok(()) => Ok(found),
            Err(why) => Err(Box::pin(self.explain_compiling(found.record.group(), why)).await),
        }
    }

    /// Finds a machine by name in this node's registry.
    pub(in crate::node) fn find_local(&self, name: &str) -> Result<Arc<Machine>, Error> {
        self.inner.registry.get(name).ok_or_else(|| {
            if let Err(starting) = self.check_started() {
                return starting;
            }
            let module = if name == "kv" { "builtin:kv" } else { "MODULE" };
            Error::NotFound(format!(
                "no machine is called {name:?}: `statehouse machine create {name} --module {module}` creates \
                 it, `statehouse machine list` shows those there are"
            ))
        })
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

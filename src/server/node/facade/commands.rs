//! The methods of [`Node`] for commands, queries, sessions and watches.

use std::time::Duration;

use bytes::Bytes;

use super::Node;
use crate::error::Error;
use crate::machine::batch::SequenceInfo;
use crate::messages::{Applied, Consistency, Opened, QueryResponse, WatchSpec};
use crate::node::commands::{Command, Once};
use crate::node::watches::Staleness;
use crate::node::watches::{MachineId, Watch};
use crate::storage::log::InlineWrite;
use crate::trace::TraceContext;

/// Commands, queries, sessions and watches.
impl Node {
    /// Sends a command to a machine and waits for its outcome.
    ///
    /// # Errors
    /// `NotFound`, `TooLarge`, `Overloaded`, `Unavailable`: the command was not applied. `Unknown`: it may
    /// have been.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// let applied = node.apply("notes", "milk=two pints".into()).await?;
    /// println!("{:?} at index {}", applied.outcome, applied.index);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn apply(&self, machine: &str, command: Bytes) -> Result<Applied, Error> {
        Ok(self.send(machine, Command::new(command, Once::No)).await?.0)
    }

    /// Sends a command with an idempotency key of 1 to 255 bytes. Sending it again with the same key, to this
    /// node or another, returns the first outcome, and the command is applied once. The node itself sends it
    /// again if the outcome is unknown. Each user has separate keys in each machine, which keeps them for the
    /// time of its setting `idempotency_ttl`.
    ///
    /// Also returns why the host ended the command, if that is known: a text for people.
    ///
    /// # Errors
    /// `KeyReused` if the key was used for another command; `LimitReached` if the user's keys have no more
    /// room; otherwise see [`apply`](Node::apply).
    pub async fn apply_idempotent(
        &self,
        machine: &str,
        command: Bytes,
        key: &str,
        trace: Option<TraceContext>,
    ) -> Result<(Applied, Option<String>), Error> {
        self.send(machine, Command { bytes: command, once: Once::Key(key.into()), trace }).await
    }

    /// Sends any command. Also returns why the host ended it, if that is known.
    pub(crate) fn send<'a>(
        &'a self,
        machine: &'a str,
        command: Command,
    ) -> impl Future<Output = Result<(Applied, Option<String>), Error>> + 'a {
        self.parts.commands.send(&self.requester, machine, command)
    }

    /// Reads the outcome that a machine has stored for a sequence number or, without one, for a key.
    pub(crate) async fn stored_outcome(
        &self,
        machine: &str,
        numbered: Option<SequenceInfo>,
        key: &str,
    ) -> Result<Option<(Applied, Option<String>)>, Error> {
        self.requester.count_query()?;
        self.parts.commands.stored_outcome(&self.requester, machine, (numbered, key)).await
    }

    /// Runs a query on a machine.
    ///
    /// # Errors
    /// Those of [`apply`](Node::apply), and `Guest` if the query trapped or used up its budget.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// use statehouse::Consistency;
    ///
    /// let answer = node.query("notes", "milk".into(), Consistency::Linearizable).await?;
    /// println!("{:?}", answer.outcome);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn query(
        &self,
        machine: &str,
        request: Bytes,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        if self.requester.has_allowance() {
            return self.query_counted(machine, request, consistency).await;
        }
        self.parts.commands.query(&self.requester, machine, request, consistency).await
    }

    /// Watches a machine.
    ///
    /// # Errors
    /// `Compacted` if events from its first revision on are no longer kept, or if that revision is before a
    /// compaction of a `builtin:kv` machine; `Invalid` for a future revision, or if the machine keeps no
    /// previous values and they are requested; `Overloaded` above the limit on watches; `NotFound`;
    /// `Unavailable`.
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// use statehouse::{KeySpan, WatchSpec, Watched};
    ///
    /// let mut watch = node.watch("kv", WatchSpec::of(KeySpan::prefix("jobs/")?)).await?;
    /// while let Watched::Events(changes) = watch.next().await? {
    ///     println!("{} events at revision {}", changes.events.len(), changes.revision);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch(&self, machine: &str, spec: WatchSpec) -> Result<Watch, Error> {
        self.watch_same(machine, None, spec).await
    }

    /// Like [`watch`](Node::watch), but fails with `NotFound` if the machine is not the `expected` one.
    pub(crate) async fn watch_same(
        &self,
        machine: &str,
        expected: Option<MachineId>,
        spec: WatchSpec,
    ) -> Result<Watch, Error> {
        self.parts.watches.watch(&self.requester, machine, expected, spec, Staleness::Ends).await
    }

    /// Like [`watch`](Node::watch), but waits while this node has no leader, as etcd does.
    pub(crate) async fn watch_as_etcd(&self, machine: &str, spec: WatchSpec) -> Result<Watch, Error> {
        self.parts.watches.watch(&self.requester, machine, None, spec, Staleness::Waits).await
    }

    /// Whether this node's replica of a machine is known to be unable to follow its leader.
    pub(crate) fn is_cut_off(&self, machine: &str) -> bool {
        let machine = self.parts.base.registry.get(machine);
        machine
            .is_some_and(|machine| machine.replica().is_some_and(|replica| replica.check_current().is_err()))
    }

    /// The id of a machine. Fails with `NotFound` if it is not the `expected` one.
    pub(crate) async fn machine_id(
        &self,
        machine: &str,
        expected: Option<MachineId>,
    ) -> Result<MachineId, Error> {
        Ok(MachineId::of(&self.parts.watches.find(machine, expected).await?.record))
    }

    /// Opens a session of a machine, which expires if it is not renewed for `ttl`. A session is a lease:
    /// renew it with [`renew_leases`](Node::renew_leases).
    ///
    /// # Errors
    /// `Invalid` for a time to live out of range; `LimitReached`; otherwise see [`apply`](Node::apply). After
    /// `Unknown`, there may be an unused session until it expires.
    pub async fn open_session(&self, machine: &str, ttl: Duration) -> Result<Opened, Error> {
        self.requester.count_command()?;
        self.parts.leases.open_session(&self.requester, machine, ttl).await
    }

    /// Sends a command with a sequence number in a session. Sending the same number again, to this node or
    /// another, returns the first outcome, and the command is applied once. The node itself sends it again if
    /// the outcome is unknown.
    ///
    /// # Errors
    /// `SessionExpired`, `NumberPassed`, `NumberAhead`; `Denied` for the session of another user;
    /// otherwise see [`apply`](Node::apply).
    pub async fn apply_numbered(
        &self,
        machine: &str,
        command: Bytes,
        numbered: SequenceInfo,
    ) -> Result<Applied, Error> {
        Ok(self.send(machine, Command::new(command, Once::Numbered(numbered))).await?.0)
    }

    /// Closes a session: its stored outcomes are deleted, and no command in it is applied from now on.
    ///
    /// # Errors
    /// `NotFound` if it has ended already, or is a lease but no session; otherwise see
    /// [`apply`](Node::apply).
    pub async fn close_session(&self, machine: &str, session: u64) -> Result<(), Error> {
        self.requester.count_query()?;
        self.parts.leases.close_session(&self.requester, machine, session).await
    }

    /// The client address of the node that leads a machine, if that is another one and known here. Clients
    /// that use it avoid the forwarding.
    #[doc(hidden)]
    pub fn leader_elsewhere(&self, machine: &str) -> Option<String> {
        self.parts.router.leader_elsewhere(machine)
    }

    /// The user of the session `id`; empty if it has none, is another lease, or does not exist. An owner
    /// never changes, so a lease that this node's replica has needs no round trip to the leader.
    pub(crate) async fn session_owner(&self, machine: &str, id: u64) -> Result<String, Error> {
        self.parts.leases.session_owner(machine, id).await
    }

    /// Passes the requests that this thread makes to Raft together, when the result is called. If that call
    /// syncs a lone command, it returns a guard to keep until the answer is sent. Call it without a lock.
    pub(crate) fn batch_requests<'a>(&'a self) -> impl FnOnce() -> Option<InlineWrite<'a>> {
        let context = &self.parts.base.context;
        let deferred = context.raft_loop.defer();
        move || {
            let written = deferred.end().then(|| context.inline_sync.write(&context.log))??;
            context.metrics.log_inline_writes.inc();
            Some(written)
        }
    }

    /// Lets the threads of the current runtime sync the log for lone commands.
    #[doc(hidden)]
    pub fn allow_inline_syncs(&self) {
        self.parts.base.context.inline_sync.allow(tokio::runtime::Handle::current());
    }
}

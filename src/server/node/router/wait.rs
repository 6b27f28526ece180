//! Waits until a replica has applied what a read must see.

use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use tokio::sync::oneshot;

use super::Router;
use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::settings::Settings;
use crate::messages::Consistency;
use crate::node::metrics::seconds;
use crate::node::replica::Replica;
use crate::node::replica::machine::Machine;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::rpc::{LogPosition, RpcMethod};
use crate::raft::ReadPoint;

/// Replicas that ask their leaders at the same time, so that one without a leader does not delay the others.
const AT_A_TIME: usize = 256;

/// The most replicas for which a start waits.
const CAUGHT_UP_MAX: usize = 1_000;

impl Router {
    /// Waits until a replica may answer a client's read. Unless the read is local, also fails if the cluster
    /// is fenced, because its successor may have later writes.
    pub async fn wait_current(&self, replica: &Replica, consistency: Consistency) -> Result<(), Error> {
        if !matches!(consistency, Consistency::Local { .. }) {
            self.catalog.check_unfenced()?;
        }
        self.wait_consistent(replica, consistency).await
    }

    /// Waits until a replica has applied all that a read with this consistency must see. Unless the read
    /// is local, fails in a tie.
    pub async fn wait_consistent(&self, replica: &Replica, consistency: Consistency) -> Result<(), Error> {
        match consistency {
            Consistency::Linearizable | Consistency::Lease if replica.can_read_locally() => Ok(()),
            Consistency::Linearizable | Consistency::Lease => {
                let point = self.read_point(replica.group, consistency == Consistency::Lease).await?;
                self.wait_readable(replica, point.index).await?;
                replica.note_time(point, &self.context.clock);
                replica.standing.check()
            }
            Consistency::Local { min_index } => {
                // A new machine is ready before all its replicas have applied their first input.
                if replica.read_state().applied.module.is_none() {
                    let point = Box::pin(self.read_point(replica.group, false)).await?;
                    self.wait_readable(replica, point.index).await?;
                }
                self.wait_readable(replica, min_index).await
            }
        }
    }

    /// Waits until a replica has applied `index`, at most for `limits.read_wait_ms`.
    pub async fn wait_applied(&self, replica: &Replica, index: Index) -> Result<(), Error> {
        if replica.read_state().applied.index >= index {
            return Ok(());
        }
        Box::pin(self.wait_for_index(replica, index)).await
    }

    async fn wait_for_index(&self, replica: &Replica, index: Index) -> Result<(), Error> {
        let timeout = Duration::from_millis(self.config.read_wait_ms);
        let reached = tokio::select! {
            reached = tokio::time::timeout(timeout, replica.wait_applied(index)) => reached,
            fault = self.lifecycle.failed() => return Err(Error::Fault(fault)),
        };
        match reached {
            Ok(reached) => reached,
            Err(_) => Err(Error::DeadlineExceeded(format!(
                "index {index} was not applied on this node within {} ms; its replica is at index {}: try \
                 again, ask for a lower index, or raise `limits.read_wait_ms`",
                timeout.as_millis(),
                replica.read_state().applied.index
            ))),
        }
    }

    /// Asks a group's leader up to which index a linearizable read must wait. With `lease`, the leader may
    /// rely on its lease.
    pub async fn read_point(&self, group: GroupId, lease: bool) -> Result<ReadPoint, Error> {
        self.context.following.check_led(group)?;
        let (waiter, reply) = oneshot::channel();
        let clock = self.context.clock;
        let begun_ns = clock.elapsed_ns();
        self.context.raft_loop.send(RaftRequest::Read { group, lease, waiter });
        let reply = reply.await;
        self.context.metrics.stages.read_point.observe(seconds(clock.elapsed_ns() - begun_ns));
        reply.unwrap_or_else(|_| Err(Error::Unavailable(self.stopped("the read was not done"))))
    }

    /// Waits until the first [`CAUGHT_UP_MAX`] replicas here have applied what was committed before this
    /// call. Further ones catch up in the background, or when they are used.
    pub async fn replicas_caught_up(&self) {
        let machines = self.registry.all();
        let ready = machines.iter().filter(|machine| machine.record.ready);
        let replicas: Vec<_> =
            ready.filter_map(|machine| machine.replica().cloned()).take(CAUGHT_UP_MAX).collect();
        let catch_up = stream::iter(replicas).for_each_concurrent(AT_A_TIME, |replica| async move {
            let caught_up = match self.read_point(replica.group, false).await {
                Ok(point) => replica.wait_applied(point.index).await,
                Err(why) => Err(why),
            };
            if let Err(why) = caught_up {
                tracing::debug!(group = %replica.group, %why, "a replica cannot catch up at the start");
            }
        });
        catch_up.await;
    }

    /// The settings of a machine at `index` or later, from the replica here or from one on another node.
    /// Never returns defaults for unknown settings.
    pub async fn settings_of(&self, machine: &Machine, index: Index) -> Result<Settings, Error> {
        if let Some(replica) = machine.replica().filter(|_| !machine.is_read_elsewhere()) {
            self.wait_applied(replica, index).await?;
            return Ok(replica.read_state().applied.settings);
        }
        let question = RpcMethod::Settings(LogPosition { group: machine.record.group, index: index.0 });
        self.ask_any(&machine.record, question).await?.settings()
    }

    /// The settings of a group's machine at `index` or later, from the replica here.
    pub async fn settings_here(&self, group: GroupId, index: Index) -> Result<Settings, Error> {
        let machine = self.registry.by_group(group);
        let replica = machine.as_ref().and_then(|machine| machine.replica());
        let replica = replica.ok_or(Error::NotLeader { leader: None })?;
        self.wait_applied(replica, index).await?;
        Ok(replica.read_state().applied.settings)
    }
}

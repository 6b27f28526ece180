//! Rebuilds a replica from the leader's state: one that has diverged, or any other that does not lead.
//!
//! The replica keeps its log and its vote, and still acknowledges the leader's entries. First, it stops
//! applying, which is recorded on disk, and serves nothing until the leader's state has replaced its own.
//! That holds after a restart too, which finds the old state with the record, or the snapshot with the mark
//! of rows that are being replaced. Entries that were skipped meanwhile are then applied from the log.
//!
//! Promises: no state is replaced while the vote on the leader's hash is tied or lost. Both the leader and
//! the replica check that, because either may run a release that does not.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::ConsistencyChecker;
use super::review::tie_of;
use super::tally::HashTally;
use super::vote::VoteSubject;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId, ReplicaId};
use crate::machine::batch::AppliedState;
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::consistency_check::HashAt;
use crate::node::replica::damage::RESTORE;
use crate::node::replica::halt_record::{HaltRecord, RESEEDING};
use crate::node::rpc::{RpcMethod, RpcResult, SnapshotRequest};
use crate::raft::SnapshotWanted;

/// Timeout for rebuilding a replica.
const RESEED_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Timeout for installing a snapshot that has arrived and was not refused.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Pause between two checks whether the snapshot was refused.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

impl ConsistencyChecker {
    /// Replaces the state of a machine's replica on a node with the leader's.
    pub async fn reseed_machine(&self, name: &str, node: &str) -> Result<Index, Error> {
        let (record, target) = self.replica_called(name, node).await?;
        if record.replicas.len() < 2 {
            return Err(Error::FailedPrecondition(format!(
                "{name:?} has only one replica, so there is no other state to give it. If its state is \
                 wrong, {RESTORE}"
            )));
        }
        // A leader that has diverged halts here, and its successor is the source.
        self.beacon_of_leader(&record).await?;
        if target == self.id {
            return self.reseed_here(record.group()).await;
        }
        let answer = self.ask_replica(node, target, RpcMethod::Reseed(record.group), RESEED_TIMEOUT).await?;
        Ok(answer.applied()?.index)
    }

    /// Finds a machine, and the node of one of its replicas by name or id.
    pub(super) async fn replica_called(
        &self,
        name: &str,
        node: &str,
    ) -> Result<(Arc<MachineRecord>, NodeId), Error> {
        let record = self.router.find(name).await?.record.clone();
        let target = self.catalog.member(node)?.node();
        if record.replica_on(target).is_none() {
            let called = |node| self.catalog.node_name(node);
            let nodes: Vec<String> = record.replicas.iter().map(|r| called(r.node())).collect();
            return Err(Error::FailedPrecondition(format!(
                "the node {:?} has no replica of {name:?}; its replicas are on {}",
                called(target),
                nodes.join(", ")
            )));
        }
        Ok((record, target))
    }

    /// Sends a node a request about its replica. `called` is the name or id that the client gave for the
    /// node.
    pub(super) async fn ask_replica(
        &self,
        called: &str,
        node: NodeId,
        question: RpcMethod,
        timeout: Duration,
    ) -> Result<RpcResult, Error> {
        match self.router.ask(node, question, timeout).await {
            Err(Error::NotLeader { .. }) => Err(Error::Unavailable(format!(
                "the node {called:?} cannot be reached from here: try again when `statehouse member list` \
                 shows that it is"
            ))),
            result => result,
        }
    }

    /// Replaces the state of this node's replica of a group with the leader's.
    pub async fn reseed_here(&self, group: GroupId) -> Result<Index, Error> {
        let missing = || Error::Unavailable("the replica is not open on its node: try again".into());
        let machine = self.registry.by_group(group).ok_or_else(missing)?;
        let replica = machine.replica().ok_or_else(missing)?.clone();
        let leader = self.router.leader_node(group).await?;
        if leader == self.id {
            return Err(Error::FailedPrecondition(format!(
                "this node leads {0:?}, and the leader's state is what the other replicas are compared with. \
                 Transfer the leadership first: statehouse member transfer-leader --machine {0} --to NODE",
                machine.record.name
            )));
        }
        self.check_votes(&replica, leader).await?;
        self.stop_applying(replica.clone()).await?;
        self.reseed_from(leader, &replica).await
    }

    /// Fails unless the leader's hash wins the vote, or has no opponent. Also fails for a running replica on
    /// which that victory may rest, because a copy is no witness.
    async fn check_votes(&self, replica: &Replica, leader: NodeId) -> Result<(), Error> {
        let (group, name) = (replica.group, self.catalog.node_name(leader));
        match self.vote_on_leader(group, Some(leader)).await? {
            Some((_, _, HashTally::Unopposed)) => Ok(()),
            Some((subject, ballots, HashTally::Confirmed(_))) => {
                let sides = tie_of(subject, &ballots);
                let is_winner =
                    sides.parties.contains(&self.id.0) && !sides.dissenters.contains_key(&self.id.0);
                match sides.dissenters.keys().next().filter(|_| is_winner && replica.halted().is_none()) {
                    None => Ok(()),
                    Some(loser) => Err(Error::FailedPrecondition(format!(
                        "the replica on the node {} belongs to the majority, so it was not replaced. The one \
                         on {} differs: reseed that one first",
                        self.context.name,
                        self.catalog.node_name(NodeId(*loser))
                    ))),
                }
            }
            Some((subject, ballots, HashTally::Tied)) => {
                Err(self.tie_error(group, &tie_of(subject, &ballots)))
            }
            Some((_, _, HashTally::Outvoted(theirs))) => Err(Error::FailedPrecondition(format!(
                "the majority has another hash at index {} than the leader on the node {name}, so its state \
                 was not copied. Reseed that node instead, once it has halted",
                theirs.index
            ))),
            None => Err(Error::Unavailable(format!(
                "the leader on the node {name} does not serve, so its state was not copied: try again"
            ))),
        }
    }

    /// Fails unless the `state` on a node may replace that of a damaged replica. Its hash must win the vote,
    /// or have no opponent. The damaged replica is one if it still knows another hash.
    pub async fn check_source(
        &self,
        source: NodeId,
        state: &AppliedState,
        damaged: &Replica,
    ) -> Result<(), Error> {
        let own = damaged.read_state().applied;
        let subject = VoteSubject { group: damaged.group, node: source, hash: HashAt::of(state) };
        let is_accepted = match HashTally::of(&self.collect_ballots(subject).await?, Index(0)) {
            HashTally::Confirmed(_) => true,
            HashTally::Unopposed if own.module.is_none() => true,
            HashTally::Unopposed => !self.contradicts(subject, HashAt::of(&own)).await?,
            HashTally::Tied | HashTally::Outvoted(_) => false,
        };
        if is_accepted {
            return Ok(());
        }
        Err(Error::Unavailable(format!(
            "the replica on {} has another hash than this one or a third, and no majority",
            self.catalog.node_name(source)
        )))
    }

    /// Replaces the state of a halted replica, also of the catalog, with that on a node. Fails unless that
    /// node leads, and while the vote on its hash is tied.
    pub async fn reseed_from(&self, leader: NodeId, replica: &Arc<Replica>) -> Result<Index, Error> {
        let group = replica.group;
        let status = self.router.group_status(group).await.ok_or_else(|| still_halted("it is closed"))?;
        let mut installs = replica.installs();
        installs.mark_unchanged();
        let request = RpcMethod::SnapshotRequest(SnapshotRequest { group: group.0, to: status.replica.0 });
        match self.router.ask(leader, request, RESEED_TIMEOUT).await {
            Ok(_) => {}
            Err(Error::NotLeader { .. }) => {
                return Err(still_halted("the leader cannot be reached, or has changed"));
            }
            Err(why) => return Err(still_halted(&why.to_string())),
        }
        let installing = async {
            loop {
                let changed = tokio::time::timeout(LOOK_INTERVAL, installs.changed()).await;
                if changed.is_ok() {
                    return true;
                }
                if !self.context.incoming.lock().contains(&group)
                    && !matches!(installs.has_changed(), Ok(true))
                {
                    return false;
                }
            }
        };
        match tokio::time::timeout(INSTALL_TIMEOUT, installing).await {
            Ok(true) => match replica.halted() {
                None => Ok(replica.read_state().applied.index),
                Some(why) => Err(still_halted(&why)),
            },
            Ok(false) | Err(_) => Err(still_halted("the snapshot was received but not installed")),
        }
    }

    /// Stops a replica from applying entries, also after a restart. The record of an earlier halt is kept.
    async fn stop_applying(&self, replica: std::sync::Arc<Replica>) -> Result<(), Error> {
        let context = self.context.clone();
        let stop = move || {
            let mut applier = replica.applier();
            if context.state.halted_note(replica.group)?.is_some() {
                return Ok(());
            }
            let why = replica.halted().unwrap_or_else(|| {
                format!("{RESEEDING}; if that does not finish, start it again: statehouse machine reseed")
            });
            applier.halt(&replica, &HaltRecord::new(&why), &context)
        };
        background::blocking("halting a machine", stop).await??;
        Ok(())
    }

    /// Sends the present state of a group that this node leads to another node's replica. The state is at an
    /// index that the other replica has certainly not applied.
    pub async fn seed(&self, node: NodeId, group: GroupId, to: ReplicaId) -> Result<(), Error> {
        let missing = || Error::NotLeader { leader: None };
        let term = self.registry.serving(group)?.leading_term().ok_or_else(missing)?;
        let least = self.beacon_here(group).await?;
        let (waiter, reply) = oneshot::channel();
        let wanted = SnapshotWanted { group, to, node, term, least };
        self.context.background_tasks.submit(BackgroundTask::Seed(wanted, waiter));
        reply.await.unwrap_or_else(|_| Err(Error::Unavailable("the leader is stopping".into())))
    }
}

fn still_halted(why: &str) -> Error {
    Error::Unavailable(format!(
        "the replica was not reseeded, and stays halted until it is: {why}. Try again"
    ))
}

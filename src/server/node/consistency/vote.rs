//! Lets the other voters confirm a leader's hash before it enters the log, where it halts each replica that
//! differs.
//!
//! Promises: a leader halts only if a majority of the voters runs, and has one other hash. Without a majority
//! for any hash, the leader's hash counts, because clients have received its answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::ConsistencyChecker;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId, ReplicaId, StateHash};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::consistency_check::{HashAt, HashMismatch};
use crate::node::replica::halt_record::HaltRecord;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::rpc::{AppliedHash, LogPosition, RpcMethod, RpcResult};

/// How long a voter waits for the index. After that, it votes on its last applied entry.
const LAG_WAIT: Duration = Duration::from_millis(500);

/// Pause between two checks whether a voter has applied the index.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Timeout for a vote, which may wait for the voter's running batch.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);

impl ConsistencyChecker {
    /// Proposes a regular hash check of a group that this node leads, unless the voters contradict it.
    pub async fn check_hash(self: Arc<Self>, group: GroupId, own: HashAt) {
        match self.vote_on(group, own).await {
            Ok(checked) => {
                let operation = checked.beacon();
                self.context.raft_loop.send(RaftRequest::Propose { group, operation, waiter: None });
            }
            Err(why) => tracing::debug!(%group, %why, "a hash check was not proposed"),
        }
    }

    /// Compares this replica's hash with those of the other voters. Returns the latest hash that a majority
    /// has confirmed, or else `own`.
    ///
    /// # Errors
    /// A majority has another hash. This replica is halted then.
    pub(super) async fn vote_on(&self, group: GroupId, own: HashAt) -> Result<HashAt, Error> {
        let replica = self.registry.serving(group)?;
        let others = self.other_voters(group).await;
        if others.len() < 2 {
            return Ok(own);
        }
        let majority = others.len().div_ceil(2) + 1;
        let ask = async |node| Some((node, self.vote_of(node, group, own.index).await?));
        let mut votes = FuturesUnordered::from_iter(others.into_iter().map(ask));
        let (mut agreed, mut differing) = (vec![own], Vec::new());
        while let Some(vote) = votes.next().await {
            let Some((node, vote)) = vote else { continue };
            match remembered_hash(&replica, vote.index).await? {
                Some(hash) if hash == vote.hash => agreed.push(vote),
                Some(_) => differing.push((node, vote)),
                None => {}
            }
            if agreed.len() >= majority {
                return Ok(agreed.into_iter().min_by_key(|vote| vote.index).unwrap_or(own));
            }
        }
        let Some(theirs) = self.hash_of_majority(group, differing, majority).await else { return Ok(own) };
        Err(self.halt_outvoted(replica, theirs).await?)
    }

    async fn other_voters(&self, group: GroupId) -> Vec<NodeId> {
        let Some(status) = self.router.group_status(group).await else { return Vec::new() };
        let catalog = self.catalog.load();
        let others = status.membership.voters.iter().filter(|voter| **voter != status.replica.0);
        others.filter_map(|voter| catalog.node_of(group, ReplicaId(*voter))).collect()
    }

    /// A replica that is halted or silent has no vote, and neither has a node of release 0.4.0.
    async fn vote_of(&self, node: NodeId, group: GroupId, index: Index) -> Option<HashAt> {
        let question = RpcMethod::VoteOnHash(LogPosition { group: group.0, index: index.0 });
        match self.router.ask(node, question, VOTE_TIMEOUT).await {
            Ok(RpcResult::Standing(vote)) => {
                Some(HashAt { index: Index(vote.index), hash: vote.state_hash().ok()? })
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// The hash that a `majority` shares, among the votes that differ from this replica.
    async fn hash_of_majority(
        &self,
        group: GroupId,
        differing: Vec<(NodeId, HashAt)>,
        majority: usize,
    ) -> Option<HashAt> {
        // Voters that lag have named different indexes.
        let index = differing.iter().map(|(_, vote)| vote.index).min()?;
        let at_index = differing.into_iter().map(async |(node, vote)| match vote.index == index {
            true => Some(vote),
            false => self.vote_of(node, group, index).await,
        });
        let votes = Vec::from_iter(join_all(at_index).await.into_iter().flatten());
        votes.iter().copied().find(|vote| votes.iter().filter(|other| *other == vote).count() >= majority)
    }

    /// Halts this replica, which then passes on its leadership. Returns the error for the caller.
    async fn halt_outvoted(&self, replica: Arc<Replica>, theirs: HashAt) -> Result<Error, Error> {
        let (group, context) = (replica.group, self.context.clone());
        let why = format!(
            "the replica is no longer in lockstep with its majority: as the leader, it had another hash than \
             their {} at index {}, so some of its answers may have been wrong. Check this computer's memory",
            theirs.hash, theirs.index
        );
        let error = Error::Unavailable(format!("the leader on the node {} has halted: {why}", context.name));
        let halt = move || {
            let mut applier = replica.applier();
            // Another vote may have ended first.
            if replica.halted().is_some() {
                return Ok(());
            }
            tracing::error!(%group, why, "the machine halts on this node until it is reseeded");
            applier.halt(&replica, &HaltRecord::differs(&HashMismatch { at: theirs.index, why }), &context)
        };
        if let Err(fault) = background::blocking("halting a machine", halt).await? {
            self.context.fail(fault);
        }
        self.context.background_tasks.submit(BackgroundTask::Explain(group));
        Ok(error)
    }

    /// The hash of this node's replica at `index`, or at its last applied entry if it lags.
    pub async fn vote_here(&self, group: GroupId, index: Index) -> Result<AppliedHash, Error> {
        let replica = self.registry.serving(group)?;
        let caught_up = async {
            while replica.read_state().applied.index < index {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(LAG_WAIT, caught_up).await;
        let index = index.min(replica.read_state().applied.index);
        let forgotten = || Error::Unavailable(format!("the replica no longer knows its hash at {index}"));
        Ok(AppliedHash::new(index, remembered_hash(&replica, index).await?.ok_or_else(forgotten)?, None))
    }
}

/// The hash of a replica at an index that it has applied.
async fn remembered_hash(replica: &Arc<Replica>, index: Index) -> Result<Option<StateHash>, Error> {
    let applied = replica.read_state().applied;
    if applied.index <= index {
        return Ok((applied.index == index).then_some(applied.hash));
    }
    let replica = replica.clone();
    let look_up = move || replica.applier().effect_history().hash_at(index);
    Ok(background::blocking("looking up a hash", look_up).await?)
}

//! Collects the hashes of a group's voters, and compares them with that of one replica.
//!
//! A replica votes as long as it has its state: also while it is halted over a difference, or waits to be
//! reseeded. Halted replicas of releases up to 0.5.0 refuse to vote, but report their last hash on request,
//! and that counts instead. A vote writes nothing to the log, and wakes no group.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::ConsistencyChecker;
use super::tally::Ballot;
use crate::error::Error;
use crate::id::{GroupId, Index, NodeId, ReplicaId, StateHash};
use crate::node::background;
use crate::node::replica::Replica;
use crate::node::replica::consistency_check::HashAt;
use crate::node::replica::damage::DAMAGED;
use crate::node::replica::halt_record::{DISCARDED, DIVERGED, RESEEDING};
use crate::node::rpc::{AppliedHash, LogPosition, RpcMethod, RpcResult};

/// How long a voter waits for the index. After that, it votes on its last applied entry.
const LAG_WAIT: Duration = Duration::from_millis(500);

/// Pause between two checks whether a voter has applied the index.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Timeout for a vote, which may wait for the voter's running batch.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);

/// The replica that a vote is about, with its hash.
#[derive(Clone, Copy)]
pub(super) struct VoteSubject {
    pub group: GroupId,
    pub node: NodeId,
    pub hash: HashAt,
}

/// The ballots of a vote, by the nodes of their replicas.
pub(super) type Ballots = Vec<(NodeId, Ballot)>;

impl ConsistencyChecker {
    /// This node's replica in its present state.
    pub(super) fn own_subject(&self, replica: &Replica) -> VoteSubject {
        VoteSubject { group: replica.group, node: self.id, hash: HashAt::of(&replica.read_state().applied) }
    }

    /// Another node's replica in its present state, if it serves.
    pub(super) async fn subject_on(&self, node: NodeId, group: GroupId) -> Option<VoteSubject> {
        let answer = self.last_hash_of(node, group).await.ok().filter(|answer| answer.halted.is_none())?;
        Some(VoteSubject { group, node, hash: hash_in(&answer)? })
    }

    /// Asks the other voters. This node's own replica needs no more answers once most voters agree with it,
    /// so the rest count as silent then.
    pub(super) async fn collect_ballots(&self, subject: VoteSubject) -> Result<Ballots, Error> {
        let (others, index) = (self.other_voters(subject).await?, subject.hash.index);
        let mut ballots = Vec::from_iter(others.iter().map(|node| (*node, Ballot::Silent)));
        let ask = async |(place, node)| (place, self.ballot_of(node, subject, index).await);
        let mut answers = FuturesUnordered::from_iter(others.into_iter().enumerate().map(ask));
        while let Some((place, ballot)) = answers.next().await {
            ballots[place].1 = ballot;
            let supporters = ballots.iter().filter_map(|(_, ballot)| ballot.support(index)).count();
            if subject.node == self.id && 2 * supporters >= ballots.len() {
                return Ok(ballots);
            }
        }
        Ok(self.align(subject, ballots).await)
    }

    /// Moves each difference back to the index of the voter that lags most, if it shows there already.
    /// Hashes at different indexes cannot be counted together.
    async fn align(&self, subject: VoteSubject, ballots: Ballots) -> Ballots {
        let indexes = ballots.iter().filter_map(|(_, ballot)| match ballot {
            Ballot::Agrees(vote) | Ballot::Differs(vote) => Some(vote.index),
            _ => None,
        });
        let Some(lowest) = indexes.min() else { return ballots };
        let align = async |(node, ballot): (NodeId, Ballot)| {
            if matches!(ballot, Ballot::Differs(theirs) if theirs.index > lowest)
                && let Ballot::Differs(earlier) = self.ballot_of(node, subject, lowest).await
                && earlier.index == lowest
            {
                return (node, Ballot::Differs(earlier));
            }
            (node, ballot)
        };
        join_all(ballots.into_iter().map(align)).await
    }

    async fn other_voters(&self, subject: VoteSubject) -> Result<Vec<NodeId>, Error> {
        let closed = || Error::Unavailable("the replica is not open on its node: try again".into());
        let status = self.router.group_status(subject.group).await.ok_or_else(closed)?;
        let catalog = self.catalog.load();
        let node_of = |voter: &u64| catalog.node_of(subject.group, ReplicaId(*voter));
        Ok(status.membership.voters.iter().filter_map(node_of).filter(|node| *node != subject.node).collect())
    }

    /// Compares a node's replica with the subject: at `index`, or at the nearest index that it can name.
    async fn ballot_of(&self, node: NodeId, subject: VoteSubject, index: Index) -> Ballot {
        let answer = match self.vote_of(node, subject.group, index).await {
            Err(Error::NotLeader { .. } | Error::Unknown(_)) => return Ballot::Silent,
            Err(_) => self.last_hash_of(node, subject.group).await,
            answer => answer,
        };
        let Ok(answer) = answer else { return Ballot::Silent };
        let has_diverged = match &answer.halted {
            None => false,
            Some(why) if why.contains(DAMAGED) => return Ballot::Damaged,
            Some(why) if why.contains(DISCARDED) => return Ballot::Discarded,
            Some(why) if why.contains(DIVERGED) => true,
            Some(why) if why.contains(RESEEDING) => false,
            Some(_) => return Ballot::Silent,
        };
        let Some(theirs) = hash_in(&answer) else { return Ballot::Silent };
        match self.hash_of_subject(subject, theirs.index).await {
            Some(ours) if ours == theirs => Ballot::Agrees(theirs),
            Some(_) => Ballot::Differs(theirs),
            None if has_diverged => Ballot::Contests(theirs.index),
            None if theirs.index > subject.hash.index => Ballot::Incomparable,
            None => Ballot::Silent,
        }
    }

    /// Whether the subject remembers another hash at the index of `hash`. Fails if it does not answer.
    pub(super) async fn contradicts(&self, subject: VoteSubject, hash: HashAt) -> Result<bool, Error> {
        if hash.index == subject.hash.index {
            return Ok(hash != subject.hash);
        }
        match self.vote_of(subject.node, subject.group, hash.index).await {
            Ok(answer) => Ok(hash_in(&answer).is_some_and(|its| its.index == hash.index && its != hash)),
            Err(Error::NotLeader { .. } | Error::Unknown(_)) => Err(Error::Unavailable(format!(
                "the replica on {} does not answer",
                self.catalog.node_name(subject.node)
            ))),
            Err(_) => Ok(false),
        }
    }

    async fn hash_of_subject(&self, subject: VoteSubject, index: Index) -> Option<HashAt> {
        if index == subject.hash.index {
            return Some(subject.hash);
        }
        let answer = self.vote_of(subject.node, subject.group, index).await.ok()?;
        hash_in(&answer).filter(|ours| ours.index == index)
    }

    async fn vote_of(&self, node: NodeId, group: GroupId, index: Index) -> Result<AppliedHash, Error> {
        if node != self.id {
            let question = RpcMethod::VoteOnHash(LogPosition { group: group.0, index: index.0 });
            return self.ask_for_hash(node, question).await;
        }
        let vote = tokio::time::timeout(VOTE_TIMEOUT, self.vote_here(group, index)).await;
        vote.map_err(|_| Error::Unknown("the replica is busy with a long batch".into()))?
    }

    /// The hash of a node's replica at its last applied entry, whether it serves or not.
    async fn last_hash_of(&self, node: NodeId, group: GroupId) -> Result<AppliedHash, Error> {
        if node == self.id {
            return self.applied_hash_here(group, Index(0)).await;
        }
        self.ask_for_hash(node, RpcMethod::GetHash(LogPosition { group: group.0, index: 0 })).await
    }

    async fn ask_for_hash(&self, node: NodeId, question: RpcMethod) -> Result<AppliedHash, Error> {
        match self.router.ask(node, question, VOTE_TIMEOUT).await? {
            RpcResult::Standing(answer) => Ok(answer),
            _ => Err(Error::Unknown("the node sent an unexpected answer".into())),
        }
    }

    /// The hash of this node's replica at `index`, or at its last applied entry if it lags.
    pub async fn vote_here(&self, group: GroupId, index: Index) -> Result<AppliedHash, Error> {
        let replica = self.registry.replica_of(group).ok_or(Error::NotLeader { leader: None })?;
        let caught_up = async {
            while replica.read_state().applied.index < index && replica.halted().is_none() {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(LAG_WAIT, caught_up).await;
        // A replica that waits for another attempt has a sound state.
        let halted = replica.halted().filter(|_| !replica.awaits_retry());
        if let Some(why) = halted.as_ref().filter(|why| !why.contains(DIVERGED) && !why.contains(RESEEDING)) {
            return Err(Error::FailedPrecondition(format!("the replica has no vote: {why}")));
        }
        let index = index.min(replica.read_state().applied.index);
        let forgotten = || Error::Unavailable(format!("the replica no longer knows its hash at {index}"));
        Ok(AppliedHash::new(index, remembered_hash(&replica, index).await?.ok_or_else(forgotten)?, halted))
    }
}

fn hash_in(answer: &AppliedHash) -> Option<HashAt> {
    Some(HashAt { index: Index(answer.index), hash: answer.state_hash().ok()? })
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

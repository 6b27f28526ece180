//! The replicas on this node whose hashes are in dispute: those in a tie, and those that have halted over a
//! difference.
//!
//! Only a replica that computes its own state can break a tie. A copy of one side would merely repeat that
//! side's vote. So during a tie, the node keeps the log for the replicas that have yet to vote, and sends no
//! snapshot. The ties are stored, because the opponent may be away after a restart.
//!
//! One side of a tie is wrong, so a tied replica of a machine answers no client and delivers nothing. The
//! catalog goes on, because the remedies need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Replica;
use super::read_tracker::Written;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, NodeId};
use crate::messages::divergence::Explanation;
use crate::storage::directory::Directory;

/// A vote in which replicas differ and no hash has won. The numbers are the ids of nodes. A stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tie {
    /// The replicas that have voted.
    pub parties: BTreeSet<u64>,
    /// Those that differ from the subject of the vote, each with an index at which it did.
    pub dissenters: BTreeMap<u64, u64>,
    /// The replicas that may still vote.
    pub awaited: BTreeSet<u64>,
}

impl Tie {
    /// States the problem and the remedy. `machine` is `None` for the catalog.
    ///
    /// Only the operator can know which side is wrong, so no command here names a node to discard.
    pub fn describe(&self, machine: Option<&str>, name_of: impl Fn(NodeId) -> String) -> String {
        let names = |nodes: &BTreeSet<u64>| {
            let mut names = Vec::from_iter(nodes.iter().map(|node| name_of(NodeId(*node))));
            names.sort();
            names.join(" and ")
        };
        let choice = match machine {
            Some(name) => format!(
                "find the wrong side with `statehouse machine explain {name} --node FOLLOWER`, and discard \
                 it with `statehouse machine reseed {name} --node WRONG --break-tie`"
            ),
            None => "find the faulty computer, and `statehouse member remove` its node".to_owned(),
        };
        let remedy = match self.awaited.is_empty() {
            true => format!("No other replica can decide: {choice}"),
            false => format!(
                "Start {}, or let it catch up: its hash decides. Only if that is impossible, {choice}",
                names(&self.awaited)
            ),
        };
        let effect = if machine.is_some() { "Calls may be refused" } else { "Answers may be wrong" };
        format!(
            "the replicas of {} on {} are tied: their hashes differ, and none has a majority. {effect}, and \
             no state is copied meanwhile. {remedy}",
            machine.unwrap_or("the catalog"),
            names(&self.parties)
        )
    }
}

/// What the votes say about one replica's state.
#[derive(Default)]
pub struct Standing {
    /// The last index at which its hash has won a vote since the node started.
    confirmed: AtomicU64,
    is_tied: AtomicBool,
}

impl Standing {
    /// Records that its hash has won a vote at `index`.
    pub fn confirm(&self, index: Index) {
        self.confirmed.fetch_max(index.0, Ordering::SeqCst);
    }

    pub fn is_tied(&self) -> bool {
        self.is_tied.load(Ordering::SeqCst)
    }

    /// Fails if its answers may be wrong.
    pub fn check(&self) -> Result<(), Error> {
        if !self.is_tied() {
            return Ok(());
        }
        let why = "the machine's replicas are tied: their hashes differ, and none has a majority, so an \
            answer could be wrong. The request was not done. `statehouse doctor` names the remedy";
        Err(Error::Unavailable(why.into()))
    }
}

/// A tie, with the findings that a restart may forget.
struct KnownTie {
    tie: Tie,
    /// The replicas that need entries which this node's log no longer has.
    stranded: BTreeSet<u64>,
    /// Where this replica diverged from its leader.
    explanation: Option<Explanation>,
}

/// The disputes of a node.
#[derive(Default)]
pub struct Disputes {
    ties: Mutex<BTreeMap<GroupId, KnownTie>>,
    /// The replicas that have halted over a difference.
    suspects: Mutex<BTreeSet<GroupId>>,
    /// The replicas that have done so since the start, each with the archivers that have asked for a new
    /// state since. The state that any other has may be from this replica, and wrong.
    doubted: Mutex<BTreeMap<GroupId, BTreeSet<u64>>>,
    /// Held while the ties are stored, so that the latest ones are written last.
    saving: Mutex<()>,
}

impl Disputes {
    /// Reads the stored ties. If that fails, the next votes find those again whose parties run.
    pub fn load(directory: &Directory) -> Disputes {
        let disputes = Disputes::default();
        let parse = |line: String| serde_json::from_str(&line).map_err(|why| why.to_string());
        let line = directory.read_ties().map_err(|why| why.to_string());
        let ties: Result<BTreeMap<u64, Tie>, String> =
            line.and_then(|line| line.map_or(Ok(BTreeMap::new()), parse));
        match ties {
            Ok(ties) => {
                for (group, tie) in ties {
                    disputes.note_tie(GroupId(group), tie);
                }
            }
            Err(why) => tracing::error!(why, "cannot read the stored ties: run `statehouse machine verify`"),
        }
        disputes
    }

    /// Stores the ties durably. Blocks.
    pub fn save(&self, directory: &Directory) -> Result<(), Fault> {
        let _saving = self.saving.lock();
        let ties = BTreeMap::from_iter(self.ties().into_iter().map(|(group, tie)| (group.0, tie)));
        let line = serde_json::to_string(&ties).map_err(|why| Fault::new(why.to_string()))?;
        directory.write_ties(&line).map_err(|why| Fault::new(why.to_string()))
    }

    /// The groups that need further votes.
    pub fn groups(&self) -> BTreeSet<GroupId> {
        let mut groups = self.suspects.lock().clone();
        groups.extend(self.ties.lock().keys());
        groups
    }

    /// Records that a replica has halted over a difference.
    pub fn suspect(&self, group: GroupId) {
        if self.suspects.lock().insert(group) {
            self.doubted.lock().insert(group, BTreeSet::new());
        }
    }

    /// Whether an archiver may have saved a state from this replica before it halted over a difference.
    pub fn doubts_saved_state(&self, group: GroupId, archiver: u64) -> bool {
        self.doubted.lock().get(&group).is_some_and(|archivers| !archivers.contains(&archiver))
    }

    /// Records that an archiver has asked for the state of a group.
    pub fn note_new_state(&self, group: GroupId, archiver: u64) {
        if let Some(archivers) = self.doubted.lock().get_mut(&group) {
            archivers.insert(archiver);
        }
    }

    pub fn end_suspicion(&self, group: GroupId) {
        self.suspects.lock().remove(&group);
    }

    pub fn tie(&self, group: GroupId) -> Option<Tie> {
        self.ties.lock().get(&group).map(|known| known.tie.clone())
    }

    pub fn ties(&self) -> Vec<(GroupId, Tie)> {
        self.ties.lock().iter().map(|(group, known)| (*group, known.tie.clone())).collect()
    }

    /// Records the result of a tied vote. Returns whether that has changed anything.
    pub fn note_tie(&self, group: GroupId, mut tie: Tie) -> bool {
        let mut ties = self.ties.lock();
        let Some(known) = ties.get_mut(&group) else {
            ties.insert(group, KnownTie { tie, stranded: BTreeSet::new(), explanation: None });
            return true;
        };
        for (node, index) in &mut tie.dissenters {
            *index = known.tie.dissenters.get(node).map_or(*index, |first| *first.min(index));
        }
        tie.awaited.retain(|node| !known.stranded.contains(node));
        std::mem::replace(&mut known.tie, tie) != known.tie
    }

    /// Returns whether the group was in a tie.
    pub fn end_tie(&self, group: GroupId) -> bool {
        self.ties.lock().remove(&group).is_some()
    }

    /// Lets a replica refuse or resume its answers, after its group's tie has changed.
    pub fn inform(&self, replica: &Replica) {
        // Locked until the result is stored, so that an earlier result cannot replace a later one.
        let ties = self.ties.lock();
        // A replica that has lost a vote stays wrong, even when the voter that decided it goes away.
        let confirmed = replica.standing.confirmed.load(Ordering::SeqCst);
        let is_undecided = |known: &KnownTie| known.tie.dissenters.values().any(|index| *index > confirmed);
        let is_tied = replica.group != GroupId::CATALOG && ties.get(&replica.group).is_some_and(is_undecided);
        let was_tied = replica.standing.is_tied.swap(is_tied, Ordering::SeqCst);
        drop(ties);

        if is_tied != was_tied {
            replica.hub.wake_all();
            replica.tracker.change(Index(0), Written::Everything, || ());
            replica.outbox.wake();
        }
    }

    /// Records that a node's replica needs a snapshot, so that it cannot break a tie.
    pub fn note_stranded(&self, group: GroupId, node: NodeId) {
        if let Some(known) = self.ties.lock().get_mut(&group) {
            known.stranded.insert(node.0);
            known.tie.awaited.remove(&node.0);
        }
    }

    /// Forgets the vote of a replica that is away. Returns whether it had one.
    pub fn dismiss(&self, group: GroupId, node: NodeId) -> bool {
        self.ties.lock().get_mut(&group).is_some_and(|known| known.tie.dissenters.remove(&node.0).is_some())
    }

    /// Whether a replica that could break a tie may need the group's log.
    pub fn holds_log(&self, group: GroupId) -> bool {
        self.ties.lock().get(&group).is_some_and(|known| !known.tie.awaited.is_empty())
    }

    pub fn explanation(&self, group: GroupId) -> Option<Explanation> {
        self.ties.lock().get(&group)?.explanation.clone()
    }

    pub fn keep_explanation(&self, group: GroupId, explanation: Explanation) {
        if let Some(known) = self.ties.lock().get_mut(&group) {
            known.explanation.get_or_insert(explanation);
        }
    }
}

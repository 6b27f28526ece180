//! Checks at startup that a group's log and state fit together.
//!
//! They are in two databases, each consistent by itself, and the engine would trust wrong positions.

use raft::eraftpb;

use crate::entry::{Entry, EntryKind, HardState};
use crate::error::REPAIR;
use crate::id::{Index, Term};
use crate::raft::input::GroupStart;

/// Checks a group at startup, and returns the hard state to start with. Its commit index includes what the
/// state and the membership prove; the one on disk lags behind.
pub(super) fn check(start: &GroupStart) -> Result<HardState, String> {
    let log = &start.log;
    if start.replica.0 == 0 {
        return Err("a replica's id cannot be 0".to_owned());
    }
    if log.membership.1.voters.is_empty() {
        return Err(format!("the log holds no membership for the group. {REPAIR}"));
    }
    let last = check_entries(start)?;
    if start.applied < log.start.0 {
        return Err(format!(
            "the state is at index {}, but the log begins after {}: the entries between are lost. {REPAIR}",
            start.applied, log.start.0
        ));
    }
    // A membership is written after its change is committed, and so proves a commit index; but a snapshot's
    // may be newer than the log. A voter that had forgotten this index could ask in vain for the vote of a
    // new voter with more entries, which learns only from the candidate's commit index that it may vote
    // (found by simulation, seed 247).
    let in_force = log.membership.0.min(last.0);
    let known = log.hard_state.commit.max(start.applied).max(in_force);
    if known > last.0 {
        return Err(format!(
            "entries up to {known} were committed, but the log ends at {}: the rest is lost. {REPAIR}",
            last.0
        ));
    }
    if log.hard_state.term < last.1 {
        return Err(format!(
            "the log holds an entry of term {}, but its hard state is at term {}",
            last.1, log.hard_state.term
        ));
    }
    Ok(HardState { commit: known.max(log.start.0), ..log.hard_state })
}

/// Checks that the entries are consecutive, and returns the index and term of the last one.
fn check_entries(start: &GroupStart) -> Result<(Index, Term), String> {
    let mut last = start.log.start;
    for entry in &start.log.entries {
        if entry.index != last.0.next() || entry.term < last.1 {
            return Err(format!(
                "in the log, entry {} of term {} follows entry {} of term {}: the log is damaged",
                entry.index, entry.term, last.0, last.1
            ));
        }
        last = (entry.index, entry.term);
    }
    Ok(last)
}

/// Membership changes that were applied, but not written as the group's membership, when the node stopped.
pub(super) fn unrecorded_changes(start: &GroupStart) -> Vec<Entry> {
    let late = start.log.membership.0.next()..=start.applied;
    let change = |entry: &&Entry| entry.kind == EntryKind::Membership && late.contains(&entry.index);
    start.log.entries.iter().filter(change).cloned().collect()
}

/// Converts a hard state to the engine's form.
pub(super) fn to_engine(state: HardState) -> eraftpb::HardState {
    let mut engine = eraftpb::HardState::default();
    (engine.term, engine.vote, engine.commit) = (state.term.0, state.vote, state.commit.0);
    engine
}

/// Converts a hard state from the engine's form.
pub(super) fn from_engine(state: &eraftpb::HardState) -> HardState {
    HardState { term: Term(state.term), vote: state.vote, commit: Index(state.commit) }
}

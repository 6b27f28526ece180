//! The machine of the simulation: one hash of all entries that it has applied, and of their order.
//!
//! It remembers its hashes after the last few entries. A beacon carries the leader's hash after an earlier
//! entry, and so shows whether this replica has diverged.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use crate::entry::{Entry, EntryKind};
use crate::id::Index;
use crate::machine::batch::{Act, Batch, ExhaustionDecision, HashCheck, Operation};
use crate::machine::plan::BatchPlan;
use crate::raft::input::ProposalId;

/// For how many entries the hash is remembered.
const RECENT: usize = 32;

/// A machine whose state is the hash of all entries that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::raft) struct State {
    pub(in crate::raft) applied: Index,
    pub(in crate::raft) hash: u64,
    /// The hashes after the last entries, each at its index modulo the length.
    pub(super) recent: [u64; RECENT],
}

/// Another replica's hash after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beacon {
    pub(super) index: Index,
    pub(super) hash: u64,
}

impl State {
    /// Applies the next entry.
    pub(in crate::raft) fn apply(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.applied.next(), "entries are applied in order");
        let mut hasher = DefaultHasher::new();
        (self.hash, entry.index.0, entry.term.0, &entry.data[..]).hash(&mut hasher);
        (self.applied, self.hash) = (entry.index, hasher.finish());
        self.recent[entry.index.0 as usize % RECENT] = self.hash;
    }

    /// The hash after an entry; none if it is no longer remembered.
    fn hash_at(&self, index: Index) -> Option<u64> {
        let age = self.applied.0.checked_sub(index.0)? as usize;
        (index.0 > 0 && age < RECENT).then(|| self.recent[index.0 as usize % RECENT])
    }

    /// The beacon for this state; none before the first entry.
    pub(super) fn beacon(&self) -> Option<Beacon> {
        (self.applied.0 > 0).then_some(Beacon { index: self.applied, hash: self.hash })
    }

    /// Whether this state agrees with the one that sent the beacon; none if the hash is no longer remembered.
    pub(super) fn agrees(&self, beacon: Beacon) -> Option<bool> {
        self.hash_at(beacon.index).map(|hash| hash == beacon.hash)
    }

    /// Flips a bit of the state.
    pub(super) fn flip(&mut self, bit: u64) {
        self.hash ^= 1 << (bit % 64);
        self.recent[self.applied.0 as usize % RECENT] = self.hash;
    }
}

const COMMAND: u8 = 0;
const BEACON: u8 = 1;

/// A command that contains the id of its proposal.
pub(super) fn command(id: ProposalId, padding: usize) -> Operation {
    let mut bytes = id.0.to_be_bytes().to_vec();
    bytes.push(COMMAND);
    bytes.resize(bytes.len() + padding, 0);
    Operation::command(Bytes::from(bytes))
}

/// A beacon that contains the id of its proposal.
pub(super) fn beacon(id: ProposalId, beacon: Beacon) -> Operation {
    let mut bytes = id.0.to_be_bytes().to_vec();
    bytes.push(BEACON);
    bytes.extend(beacon.index.0.to_be_bytes());
    bytes.extend(beacon.hash.to_be_bytes());
    Operation::command(Bytes::from(bytes))
}

/// The command of a plain client; none for an operation of a workload, which has the id in its trace.
fn payload(operation: &Operation) -> Option<&Bytes> {
    match &operation.act {
        Some(Act::Command(bytes)) if operation.trace.is_empty() => Some(bytes),
        _ => None,
    }
}

fn number(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(bytes[at..at + 8].try_into().unwrap())
}

/// The usual budget of a command.
const BUDGET: u64 = 100;

/// One command in this many takes a large part of its budget, or more than it.
const COSTLY_ONE_IN: u64 = 50;

/// What a command takes of its budget on the most frugal engine.
fn cost_of(id: ProposalId) -> u64 {
    if !id.0.is_multiple_of(COSTLY_ONE_IN) {
        return 1;
    }
    [u64::MAX / 1_000, 60, 90, 150][(id.0 / COSTLY_ONE_IN % 4) as usize]
}

/// The offset of the first command of an entry that runs out of its budget, on an engine that takes `percent`
/// of the most frugal one.
pub(super) fn overrun_in(entry: &Entry, percent: u64, plan: &BatchPlan) -> Option<u32> {
    let runs_out = |(offset, operation): (usize, &Operation)| {
        payload(operation).is_some_and(|bytes| bytes[8] == COMMAND)
            && !plan.failed.contains_key(&(offset as u32))
            && cost_of(id_of(operation)) * percent / 100 > BUDGET * u64::from(plan.budget_factor)
    };
    operations_of(entry).iter().enumerate().position(runs_out).map(|offset| offset as u32)
}

/// The offset of the first command of an entry that needs much memory.
pub(super) fn large_command_in(entry: &Entry) -> Option<u32> {
    const LARGE_ONE_IN: u64 = 100;
    let is_large = |operation: &Operation| {
        payload(operation).is_some_and(|bytes| bytes[8] == COMMAND) && id_of(operation).0 % LARGE_ONE_IN == 1
    };
    operations_of(entry).iter().position(is_large).map(|offset| offset as u32)
}

/// An exhaustion decision that contains the id of its proposal.
pub(super) fn verdict(id: ProposalId, verdict: ExhaustionDecision) -> Operation {
    Operation { trace: id.0.to_be_bytes().to_vec(), ..Act::Verdict(verdict).into() }
}

/// The id of the proposal that an operation belongs to.
pub(super) fn id_of(operation: &Operation) -> ProposalId {
    ProposalId(number(payload(operation).map_or(&operation.trace[..], |bytes| bytes), 0))
}

/// The operations of a committed entry.
pub(super) fn operations_of(entry: &Entry) -> Vec<Operation> {
    if entry.kind != EntryKind::Batch || entry.data.is_empty() {
        return Vec::new();
    }
    Batch::read(entry.data.clone()).unwrap().operations
}

/// What a waiting machine reads of a committed entry: decisions, and beacons in the form of the real machine.
pub(super) fn read_ahead(entry: &Entry) -> Batch {
    let mut batch = Batch { operations: operations_of(entry), ..Batch::default() };
    for beacon in beacons_of(entry) {
        let check = HashCheck { index: beacon.index.0, hash: Vec::new() };
        batch.operations.push(Act::Beacon(check).into());
    }
    batch
}

/// The beacons in a committed entry.
pub(super) fn beacons_of(entry: &Entry) -> Vec<Beacon> {
    let read = |operation: &Operation| {
        let bytes = payload(operation)?;
        (bytes[8] == BEACON).then(|| Beacon { index: Index(number(bytes, 9)), hash: number(bytes, 17) })
    };
    operations_of(entry).iter().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Term;

    fn apply(state: &mut State, count: u64) {
        for _ in 0..count {
            let (index, kind) = (state.applied.next(), EntryKind::Batch);
            state.apply(&Entry { index, term: Term(1), kind, data: Bytes::new() });
        }
    }

    #[test]
    fn a_beacon_distinguishes_diverged_states() {
        let mut one = State::default();
        assert_eq!(one.beacon(), None);
        apply(&mut one, 5);
        let mut other = one;
        let before = one.beacon().unwrap();
        other.flip(17);
        assert_eq!((one.agrees(before), other.agrees(before)), (Some(true), Some(false)));
        apply(&mut one, RECENT as u64 - 1);
        apply(&mut other, RECENT as u64 - 1);
        let after = one.beacon().unwrap();
        assert_eq!((one.agrees(after), other.agrees(after)), (Some(true), Some(false)), "it does not heal");
        assert_eq!(one.agrees(before), Some(true));
        apply(&mut one, 1);
        assert_eq!(one.agrees(before), None, "too long ago");
    }
}

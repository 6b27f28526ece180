//! Consistency check: compares this replica's state hash with the leader's, which the leader writes to the
//! log regularly, after a vote (`consistency::review`).
//!
//! The rolling hash covers the effects of all batches since the first. Replicas with the same hash at an
//! index did the same up to there, and a replica that once differed has another hash at every later index. So
//! it is enough to compare at intervals, at any index that both have applied.
//!
//! The effects of the latest batches are kept as well, so that diverged replicas can find their first
//! difference. A leader proposes a hash check long before they are dropped. Both sides therefore still have
//! the first difference when it is noticed, unless one of them was restarted in between, the other lags far
//! behind, or the machine was idle among thousands. A halted replica keeps its history.
//!
//! Promises: a replica never applies entries past a hash check that it fails, unless its own hash has won a
//! vote since. A check of an index whose hash is not known here, because it is before a start or a snapshot,
//! passes; the next check will find its hash.
//! Memory is bounded for each machine and for the node, and keeping effects copies nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::halt_record::DIVERGED;
use crate::id::{Index, StateHash};
use crate::machine::apply::Applied;
use crate::machine::batch::{Act, AppliedState, Batch, HashCheck, Operation};
use crate::machine::outcome::Outcome;
use crate::machine::overlay::Write;
use crate::memory::Share;
use crate::storage::state::PackedRows;

/// Number of batches whose hashes are kept. A hash check names an index that the leader had applied when it
/// proposed the check, so it soon follows that index in the log. This is twice the distance between two
/// checks, so that the previous check is still covered when the next one fails.
const REMEMBERED: usize = 2_048;

/// Number of hashes that are kept from before overruled checks.
const PINNED_MAX: usize = 256;

/// A leader proposes a hash check after this many batches.
const BEACON_BATCHES: u32 = 1_000;

/// Limit on the memory for the effects of one machine's batches.
const MACHINE_BYTES_MAX: usize = 8 << 20;

/// A leader also proposes a hash check when new effects fill one part in this many of the limit. The rest is
/// for the time until the other replica has applied the check and asked for them.
const BEACONS_REMEMBERED: usize = 4;

/// A machine's smallest share, however many machines there are.
const SHARE_BYTES_MIN: usize = 16 << 10;

/// Memory for a row besides its key and value, and for an outcome besides its answer.
const ROW_BYTES: usize = 96;

/// Memory for a batch besides its bytes, rows and outcomes.
const BATCH_BYTES: usize = 256;

/// Counts the memory for the effects of all machines of a node.
#[derive(Clone, Default)]
pub struct EffectBudget {
    bytes: Arc<AtomicUsize>,
}

/// Hashes and effects of a replica's latest batches.
#[derive(Default)]
pub struct EffectHistory {
    passed: VecDeque<AppliedBatch>,
    memory: EffectBudget,
    /// Memory for the effects in `passed`.
    bytes: usize,
    /// Position in `passed` of the first batch with effects, or its length.
    first_kept: usize,
    /// Batches applied since this replica last proposed a hash check, and the memory for their effects.
    since_beacon: u32,
    bytes_since_beacon: usize,
    /// The checks in the entries up to this one were overruled by a vote.
    overruled: Index,
    /// The hashes before the overruled checks. Other replicas have halted there too, and need this one's
    /// vote.
    pinned: Vec<HashAt>,
}

/// A batch that was applied.
struct AppliedBatch {
    index: Index,
    hash: StateHash,
    /// Boxed, because effects are dropped long before hashes.
    did: Option<Box<BatchEffects>>,
}

/// A batch and its effects.
pub struct BatchEffects {
    /// The entry's bytes.
    pub batch: Bytes,
    /// Its effects without the writes, which are in `rows`.
    applied: Applied,
    rows: Arc<PackedRows>,
    /// The memory for all this.
    bytes: usize,
}

impl BatchEffects {
    /// The effects of `batch`. `rows` has the writes of `applied`.
    pub fn new(batch: Bytes, applied: Applied, rows: Arc<PackedRows>) -> BatchEffects {
        let bytes = cost(&batch, &applied);
        BatchEffects {
            batch,
            applied: Applied { writes: Vec::new(), notes: Vec::new(), ..applied },
            rows,
            bytes,
        }
    }

    /// The effects as they were applied.
    pub fn applied(&self) -> Applied {
        let rows = &self.rows;
        let write =
            |row| Write { table: rows.table(row), key: rows.key(row).to_vec(), value: rows.value(row) };
        let writes = (0..rows.len()).map(write).collect();
        Applied { outcomes: self.applied.outcomes.clone(), writes, notes: Vec::new(), ..self.applied }
    }
}

/// The hash of a replica after an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashAt {
    pub index: Index,
    pub hash: StateHash,
}

impl HashAt {
    /// The hash of a replica whose state is at `applied_state`.
    pub fn of(applied_state: &AppliedState) -> HashAt {
        HashAt { index: applied_state.index, hash: applied_state.hash }
    }

    /// The hash check that halts all replicas with another hash.
    pub fn beacon(self) -> Operation {
        Act::Beacon(HashCheck { index: self.index.0, hash: self.hash.0.to_vec() }).into()
    }
}

/// A hash check that this replica fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashMismatch {
    /// The index that the check names.
    pub at: Index,
    /// The reason, as a sentence with both hashes.
    pub why: String,
}

impl EffectHistory {
    /// The history of a replica that starts at `applied_state`: one hash is known.
    pub fn at(applied_state: &AppliedState, memory: EffectBudget) -> EffectHistory {
        let known = (applied_state.index > Index(0)).then_some(AppliedBatch {
            index: applied_state.index,
            hash: applied_state.hash,
            did: None,
        });
        let passed = VecDeque::from_iter(known);
        let first_kept = passed.len();
        EffectHistory {
            passed,
            memory,
            bytes: 0,
            first_kept,
            since_beacon: 0,
            bytes_since_beacon: 0,
            overruled: Index(0),
            pinned: Vec::new(),
        }
    }

    /// Records the hash of an applied batch.
    pub fn note(&mut self, applied_state: &AppliedState) {
        if self.passed.len() == REMEMBERED {
            self.forget_effects_up_to(1);
            self.passed.pop_front();
            self.first_kept -= 1;
        }
        self.passed.push_back(AppliedBatch {
            index: applied_state.index,
            hash: applied_state.hash,
            did: None,
        });
        self.since_beacon = self.since_beacon.saturating_add(1);
    }

    /// Keeps the effects of the batch that was recorded last. `machines` share the node's memory.
    pub fn keep(&mut self, effects: BatchEffects, machines: usize) {
        let limit = self.limit(machines);
        let bytes = effects.bytes;
        self.bytes_since_beacon = self.bytes_since_beacon.saturating_add(bytes);
        let Some(last) = self.passed.back_mut().filter(|last| last.index == effects.applied.head.index)
        else {
            return;
        };
        last.did = Some(Box::new(effects));
        self.bytes += bytes;
        self.memory.bytes.fetch_add(bytes, Ordering::Relaxed);
        while self.bytes > limit && self.first_kept < self.passed.len() {
            self.forget_effects_up_to(self.first_kept + 1);
        }
    }

    /// The current limit on the memory for this machine's effects. Once all machines together have used
    /// up their share, each is limited to an equal part of it.
    fn limit(&self, machines: usize) -> usize {
        if self.memory.bytes.load(Ordering::Relaxed) <= Share::Records.bytes() {
            return MACHINE_BYTES_MAX;
        }
        (Share::Records.bytes() / machines.max(1)).clamp(SHARE_BYTES_MIN, MACHINE_BYTES_MAX)
    }

    fn forget_effects_up_to(&mut self, end: usize) {
        while self.first_kept < end {
            if let Some(did) = self.passed[self.first_kept].did.take() {
                self.bytes -= did.bytes;
                self.memory.bytes.fetch_sub(did.bytes, Ordering::Relaxed);
            }
            self.first_kept += 1;
        }
    }

    /// Drops everything but the last hash, with which the next hash check can be compared.
    pub fn shrink(&mut self) {
        self.forget_effects_up_to(self.passed.len());
        self.passed.drain(..self.passed.len().saturating_sub(1));
        self.passed.shrink_to_fit();
        self.first_kept = self.passed.len();
    }

    /// Drops everything, because a snapshot has replaced the state.
    pub fn forget(&mut self) {
        self.forget_effects_up_to(self.passed.len());
        self.passed.clear();
        self.first_kept = 0;
        self.overruled = Index(0);
        self.pinned.clear();
    }

    /// Lets a replica that has halted at `applied_state` pass the checks in the entries up to `last`.
    pub fn overrule(&mut self, applied_state: &AppliedState, last: Index) {
        self.overruled = last;
        self.pin(HashAt::of(applied_state));
    }

    /// Like [`check`](Self::check), for the batch after `applied_state`, whose checks may be overruled.
    pub fn check_next(&mut self, applied_state: &AppliedState, batch: &Batch) -> Result<(), HashMismatch> {
        let checked = self.check(batch);
        if checked.is_err() && applied_state.index < self.overruled {
            self.pin(HashAt::of(applied_state));
            return Ok(());
        }
        checked
    }

    fn pin(&mut self, own: HashAt) {
        if self.pinned.len() < PINNED_MAX && self.pinned.last() != Some(&own) {
            self.pinned.push(own);
        }
    }

    /// Compares this replica with the hash checks in a batch.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn check(&self, batch: &Batch) -> Result<(), HashMismatch> {
        let beacons = batch.operations.iter().filter_map(|operation| match &operation.act {
            Some(Act::Beacon(beacon)) => Some(beacon),
            _ => None,
        });
        for beacon in beacons {
            let (at, theirs) = (Index(beacon.index), beacon.hash.as_slice());
            if let Some(ours) = self.hash_at(at).filter(|ours| ours.0 != theirs) {
                let why = format!(
                    "the replica is {DIVERGED} with its leader: at index {at} its hash is {ours}, the \
                     leader's is {}",
                    hex::encode(theirs)
                );
                return Err(HashMismatch { at, why });
            }
        }
        Ok(())
    }

    /// The hash at an index that this replica has applied, if it is still known.
    pub fn hash_at(&self, index: Index) -> Option<StateHash> {
        // Entries without a batch advance the index and keep the hash.
        let after = self.passed.partition_point(|passed| passed.index <= index);
        let pinned = || self.pinned.iter().find(|pinned| pinned.index == index).map(|pinned| pinned.hash);
        after.checked_sub(1).map(|last| self.passed[last].hash).or_else(pinned)
    }

    /// The hash that a leader has to check now, if a check is due. `machines` share the node's memory.
    pub fn due(&mut self, applied_state: &AppliedState, machines: usize) -> Option<HashAt> {
        let much_used = self.bytes_since_beacon >= self.limit(machines) / BEACONS_REMEMBERED;
        if self.since_beacon < BEACON_BATCHES && !much_used {
            return None;
        }
        (self.since_beacon, self.bytes_since_beacon) = (0, 0);
        Some(HashAt::of(applied_state))
    }

    /// The batches whose hashes are kept, in order: each index with the first bytes of its hash.
    pub fn passed(&self) -> impl Iterator<Item = (Index, u64)> {
        self.passed.iter().map(|passed| (passed.index, first_of(&passed.hash)))
    }

    /// The effects of the batch at `index`, if they are still kept.
    pub fn did(&self, index: Index) -> Option<&BatchEffects> {
        let at = self.passed.binary_search_by_key(&index, |passed| passed.index).ok()?;
        self.passed[at].did.as_deref()
    }
}

impl Drop for EffectHistory {
    fn drop(&mut self) {
        self.memory.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Where two replicas diverged: the last index at which both have the same hash, and the first at which they
/// do not, among the indexes that both know.
pub fn parting(
    ours: impl Iterator<Item = (Index, u64)>,
    theirs: impl Iterator<Item = (Index, u64)>,
) -> (Option<Index>, Option<Index>) {
    let mut theirs = theirs.peekable();
    let mut agreed = None;
    for (index, hash) in ours {
        while theirs.next_if(|(other, _)| *other < index).is_some() {}
        match theirs.next_if(|(other, _)| *other == index) {
            Some((_, same)) if same == hash => agreed = Some(index),
            Some(_) => return (agreed, Some(index)),
            None => {}
        }
    }
    (agreed, None)
}

/// The first eight bytes of a hash. Two different hashes share them by chance once in 2^64 times.
fn first_of(hash: &StateHash) -> u64 {
    u64::from_be_bytes(hash.0.first_chunk().copied().unwrap_or_default())
}

/// Memory for keeping a batch with its effects.
fn cost(batch: &Bytes, applied: &Applied) -> usize {
    let row = |row: &Write| ROW_BYTES + row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
    let outcome = |outcome: &Outcome| {
        ROW_BYTES
            + match outcome {
                Outcome::Ok(answer) => answer.len(),
                Outcome::Refused(refusal) => refusal.message.len(),
                Outcome::Host(_) => 0,
            }
    };
    let rows = applied.writes.iter().map(row).sum::<usize>();
    BATCH_BYTES
        + batch.len()
        + rows
        + applied.outcomes.iter().map(|first| outcome(&first.outcome)).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Revision;
    use crate::machine::outcome::OutcomeAt;
    use crate::machine::view::Table;

    fn applied_at(index: u64, hash: u8) -> AppliedState {
        AppliedState { index: Index(index), hash: StateHash([hash; 32]), ..AppliedState::default() }
    }

    fn batch(applied_state: &AppliedState) -> Batch {
        Batch { time_ms: 0, operations: vec![HashAt::of(applied_state).beacon()], ..Batch::default() }
    }

    /// Applies a batch that takes `bytes` of memory, on a node with `machines` machines.
    fn pass(effect_history: &mut EffectHistory, index: u64, bytes: usize, machines: usize) {
        let applied_state = applied_at(index, 7);
        effect_history.note(&applied_state);
        let applied = Applied {
            outcomes: vec![],
            writes: vec![],
            head: applied_state,
            notes: Vec::new(),
            one_by_one: false,
        };
        let rows = Arc::new(PackedRows::new(std::iter::empty()));
        effect_history.keep(BatchEffects::new(vec![0; bytes - BATCH_BYTES].into(), applied, rows), machines);
    }

    #[test]
    fn a_mismatch_has_the_index_and_both_hashes() {
        let mut effect_history = EffectHistory::default();
        (1..=5).for_each(|index| effect_history.note(&applied_at(index, 7)));
        assert_eq!(effect_history.check(&batch(&applied_at(3, 7))), Ok(()));
        // There is no batch at 6, so the hash is still that of 5.
        assert_eq!(effect_history.check(&batch(&applied_at(6, 7))), Ok(()));
        let found = effect_history.check(&batch(&applied_at(3, 8))).unwrap_err();
        assert_eq!(found.at, Index(3));
        let why = found.why;
        assert!(why.contains("index 3") && why.contains("0707") && why.contains("0808"), "{why}");
    }

    #[test]
    fn only_overruled_checks_pass_and_the_hashes_before_them_are_kept() {
        let mut effect_history = EffectHistory::at(&applied_at(3, 7), EffectBudget::default());
        let wrong = batch(&applied_at(3, 8));
        effect_history.overrule(&applied_at(3, 7), Index(6));
        assert_eq!(effect_history.check_next(&applied_at(5, 7), &wrong), Ok(()));
        assert!(effect_history.check_next(&applied_at(6, 7), &wrong).is_err());
        (7..=7 + REMEMBERED as u64).for_each(|index| effect_history.note(&applied_at(index, 7)));
        let is_known = [3, 4, 5, 6].map(|index| effect_history.hash_at(Index(index)).is_some());
        assert_eq!(is_known, [true, false, true, false]);
    }

    #[test]
    fn a_forgotten_hash_contradicts_no_beacon() {
        let mut effect_history = EffectHistory::default();
        assert_eq!(effect_history.check(&batch(&applied_at(3, 8))), Ok(()));
        (1..=REMEMBERED as u64 + 1).for_each(|index| effect_history.note(&applied_at(index, 7)));
        assert_eq!(effect_history.check(&batch(&applied_at(1, 8))), Ok(()));
        assert!(effect_history.check(&batch(&applied_at(2, 8))).is_err());
        effect_history.forget();
        assert_eq!(effect_history.check(&batch(&applied_at(2, 8))), Ok(()));
    }

    #[test]
    fn a_shrunk_history_frees_its_memory_and_still_finds_a_mismatch() {
        let memory = EffectBudget::default();
        let mut effect_history = EffectHistory::at(&applied_at(1, 7), memory.clone());
        (2..=100).for_each(|index| pass(&mut effect_history, index, 1_000, 1));
        effect_history.shrink();
        assert_eq!((memory.bytes.load(Ordering::Relaxed), effect_history.passed.capacity()), (0, 1));
        assert!(effect_history.check(&batch(&applied_at(100, 8))).is_err());
        pass(&mut effect_history, 101, 1_000, 1);
        assert!(effect_history.did(Index(101)).is_some() && effect_history.did(Index(100)).is_none());
        effect_history.forget();
        effect_history.shrink();
        assert_eq!(effect_history.passed().count(), 0);
    }

    #[test]
    fn a_replica_that_was_started_knows_the_hash_it_started_with() {
        let effect_history = EffectHistory::at(&applied_at(3, 7), EffectBudget::default());
        assert_eq!(effect_history.check(&batch(&applied_at(2, 8))), Ok(()));
        assert!(effect_history.check(&batch(&applied_at(3, 8))).is_err());
        assert!(effect_history.check(&batch(&applied_at(4, 8))).is_err());
    }

    #[test]
    fn a_beacon_is_due_after_so_many_batches_and_long_before_their_effects_are_forgotten() {
        let mut effect_history = EffectHistory::default();
        (1..u64::from(BEACON_BATCHES)).for_each(|index| effect_history.note(&applied_at(index, 7)));
        assert_eq!(effect_history.due(&applied_at(9, 7), 1), None);
        effect_history.note(&applied_at(u64::from(BEACON_BATCHES), 7));
        assert_eq!(effect_history.due(&applied_at(9, 7), 1), Some(HashAt::of(&applied_at(9, 7))));
        assert_eq!(effect_history.due(&applied_at(9, 7), 1), None);

        let piece = MACHINE_BYTES_MAX / 16;
        (2_000..2_003).for_each(|index| pass(&mut effect_history, index, piece, 1));
        assert_eq!(effect_history.due(&applied_at(9, 7), 1), None);
        pass(&mut effect_history, 2_003, piece, 1);
        assert!(effect_history.due(&applied_at(9, 7), 1).is_some());
        assert!(
            effect_history.did(Index(2_000)).is_some(),
            "the first batch since the previous check is kept"
        );
        assert_eq!(effect_history.due(&applied_at(9, 7), 1), None);
    }

    #[test]
    fn effects_are_forgotten_oldest_first_when_they_take_too_much() {
        let memory = EffectBudget::default();
        let mut effect_history = EffectHistory::at(&applied_at(1, 7), memory.clone());
        (2..=40).for_each(|index| pass(&mut effect_history, index, MACHINE_BYTES_MAX / 16, 1));
        assert!(effect_history.did(Index(24)).is_none() && effect_history.did(Index(25)).is_some());
        assert!(effect_history.did(Index(40)).is_some());
        assert_eq!(effect_history.passed().count(), 40, "hashes are kept longer");
        assert_eq!(memory.bytes.load(Ordering::Relaxed), MACHINE_BYTES_MAX);
        // Effects that exceed the limit alone are not kept.
        pass(&mut effect_history, 41, MACHINE_BYTES_MAX + 1, 1);
        assert!(effect_history.did(Index(41)).is_none());
        (42..42 + REMEMBERED as u64).for_each(|index| pass(&mut effect_history, index, BATCH_BYTES, 1));
        assert!(effect_history.did(Index(42)).is_some());
        assert_eq!(memory.bytes.load(Ordering::Relaxed), REMEMBERED * BATCH_BYTES);
        drop(effect_history);
        assert_eq!(memory.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn machines_keep_to_their_share_when_the_nodes_memory_is_used_up() {
        let memory = EffectBudget::default();
        memory.bytes.store(Share::Records.bytes(), Ordering::Relaxed);
        let mut effect_history = EffectHistory::at(&applied_at(1, 7), memory.clone());
        let share = Share::Records.bytes() / 1_000;
        (2..100).for_each(|index| pass(&mut effect_history, index, share / 4, 1_000));
        let kept = memory.bytes.load(Ordering::Relaxed) - Share::Records.bytes();
        assert!(kept <= share && kept > share / 2, "{kept} of {share}");
        memory.bytes.fetch_sub(Share::Records.bytes(), Ordering::Relaxed);
    }

    #[test]
    fn answers_count_as_much_as_rows() {
        let long = Bytes::from(vec![0; 10_000]);
        let write = Write { table: Table::Store, key: b"k".to_vec(), value: Some(long.clone()) };
        let with = |outcomes, writes| Applied {
            outcomes,
            writes,
            head: applied_at(1, 7),
            notes: Vec::new(),
            one_by_one: false,
        };
        let none = cost(&Bytes::new(), &with(vec![], vec![]));
        let answer = cost(
            &Bytes::new(),
            &with(
                vec![OutcomeAt { index: Index(1), revision: Revision(1), outcome: Outcome::Ok(long) }],
                vec![],
            ),
        );
        let row = cost(&Bytes::new(), &with(vec![], vec![write]));
        assert_eq!((none, answer, row), (BATCH_BYTES, answer, answer + 1));
        assert!(answer >= BATCH_BYTES + 10_000);
    }

    #[test]
    fn two_ways_part_where_their_hashes_first_differ() {
        let way = |from: u64, to: u64, parts_at: u64| {
            (from..=to).map(move |index| (Index(index), if index < parts_at { index } else { 1_000 + index }))
        };
        let parted = |a, b| (Some(Index(a)), Some(Index(b)));
        assert_eq!(parting(way(1, 9, 6), way(1, 9, 99)), parted(5, 6));
        assert_eq!(parting(way(3, 9, 6), way(5, 7, 99)), parted(5, 6));
        assert_eq!(parting(way(3, 9, 4), way(6, 7, 99)), (None, Some(Index(6))));
        assert_eq!(parting(way(3, 5, 4), way(6, 7, 99)), (None, None));
        assert_eq!(parting(way(3, 5, 99), way(4, 7, 99)), (Some(Index(5)), None));
    }
}

//! Finds the reason for each crashed command of a batch, and remembers it for the command's repetitions.
//!
//! Reasons may differ between replicas, so sessions and idempotency keys do not store them. Followers
//! remember them too, because a repetition may reach a new leader.
//!
//! Promises: a reason goes only to the user and the sequence number or key of its command. Memory is bounded
//! for the whole node.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use parking_lot::Mutex;

use crate::id::{GroupId, Index};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::Operation;
use crate::machine::idempotency::key::IdempotencyKey;
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};

/// The oldest reasons are forgotten beyond this size.
const BYTES_MAX: usize = 8 << 20;
/// The bytes that a reason counts besides its text.
const OVERHEAD_BYTES: usize = 1 << 10;

/// Identifies a command together with its repetitions.
#[derive(Clone, PartialEq, Eq, Hash)]
struct CommandId {
    group: GroupId,
    /// The batch that ran it.
    index: Index,
    user: String,
    /// Its session and number.
    numbered: Option<(u64, u64)>,
    key: String,
}

impl CommandId {
    /// `None` for an operation that has no repetitions.
    fn of(group: GroupId, index: Index, operation: &Operation) -> Option<CommandId> {
        let key = IdempotencyKey::of(operation);
        operation.is_deduplicated().then(|| CommandId {
            group,
            index,
            user: operation.account().to_owned(),
            numbered: operation.numbered.map(|numbered| (numbered.session, numbered.number)),
            key: key.unquoted().into_owned(),
        })
    }
}

/// The reasons for the latest crashes of commands on this node.
#[derive(Default)]
pub struct CrashReasons(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    reasons: HashMap<CommandId, String>,
    /// The oldest is first.
    order: VecDeque<CommandId>,
    bytes: usize,
}

impl CrashReasons {
    /// Returns why operations of an applied batch crashed, by their positions.
    pub fn explain(
        &self,
        group: GroupId,
        operations: &[Operation],
        applied: &Applied,
    ) -> BTreeMap<usize, String> {
        let (index, outcomes) = (applied.head.index, &applied.outcomes);
        let id_at = |position: usize| CommandId::of(group, index, &operations[position]);
        let mut seen = HashSet::new();
        let crashed = (0..outcomes.len()).filter(|&position| is_crash(&outcomes[position]));
        let (firsts, repetitions): (Vec<usize>, Vec<usize>) = crashed.partition(|&position| {
            outcomes[position].index == index && id_at(position).is_none_or(|id| seen.insert(id))
        });
        let (mut reasons, noted) = (BTreeMap::new(), noted_reasons(&applied.notes));
        // A replica has no note for an input that it skipped. The others cannot be matched then.
        if noted.len() == firsts.len() {
            for (position, reason) in firsts.into_iter().zip(noted) {
                if let Some(id) = id_at(position) {
                    self.0.lock().insert(id, reason);
                }
                reasons.insert(position, reason.to_owned());
            }
        }
        for position in repetitions {
            let reason = self.recall(group, &operations[position], &outcomes[position]);
            reasons.extend(reason.map(|reason| (position, reason)));
        }
        reasons
    }

    /// The reason for a repetition whose `first` outcome is a crash, or else where to find that reason.
    pub fn recall(&self, group: GroupId, operation: &Operation, first: &OutcomeAt) -> Option<String> {
        let id = CommandId::of(group, first.index, operation).filter(|_| is_crash(first))?;
        Some(self.0.lock().reasons.get(&id).cloned().unwrap_or_else(|| {
            format!(
                "this is the outcome of an earlier attempt; the nodes logged its reason with index={}",
                id.index
            )
        }))
    }
}

impl Recent {
    fn insert(&mut self, id: CommandId, reason: &str) {
        self.bytes += reason.len() + OVERHEAD_BYTES;
        match self.reasons.insert(id.clone(), reason.to_owned()) {
            Some(former) => self.bytes -= former.len() + OVERHEAD_BYTES,
            None => self.order.push_back(id),
        }
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.reasons.remove(&oldest).map_or(0, |reason| reason.len() + OVERHEAD_BYTES);
        }
    }
}

/// Whether the guest trapped or used up its budget.
pub fn is_crash(at: &OutcomeAt) -> bool {
    matches!(at.outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted))
}

/// The reasons for the crashes of inputs that clients sent, in the order of the inputs.
fn noted_reasons(notes: &[Note]) -> Vec<&str> {
    let mut reasons = BTreeMap::from_iter(notes.iter().filter_map(|note| match note {
        Note::Ended(offset, reason) => Some((*offset, reason.as_str())),
        Note::Line(..) | Note::Unattended(..) => None,
    }));
    for note in notes {
        if let Note::Unattended(offset, ..) = note {
            reasons.remove(offset);
        }
    }
    reasons.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Revision;
    use crate::machine::batch::AppliedState;

    /// Explains the batch at `index`, whose commands all have one key, and crashed at the index 5.
    fn explain(known: &CrashReasons, index: u64, users: &[&str], notes: Vec<Note>) -> Vec<String> {
        let keyed = |user: &&str| Operation {
            user: (*user).into(),
            idempotency_key: "k".into(),
            ..Operation::default()
        };
        let crash =
            OutcomeAt { index: Index(5), revision: Revision(1), outcome: Outcome::Host(HostCode::Trapped) };
        let after = AppliedState { index: Index(index), ..AppliedState::default() };
        let applied = Applied {
            outcomes: vec![crash; users.len()],
            writes: Vec::new(),
            head: after,
            notes,
            one_by_one: true,
        };
        known.explain(GroupId(1), &Vec::from_iter(users.iter().map(keyed)), &applied).into_values().collect()
    }

    #[test]
    fn a_reason_reaches_the_repetitions_of_its_command_and_no_other_user() {
        let known = CrashReasons::default();
        let ended = |offset, reason: &str| Note::Ended(offset, reason.into());
        assert!(explain(&known, 5, &["ann", "bob"], vec![ended(1, "b")]).is_empty());
        let timer = Note::Unattended(2, "timer", HostCode::Trapped);
        let notes = vec![ended(0, "a"), ended(1, "b"), ended(2, "t"), timer];
        assert_eq!(explain(&known, 5, &["ann", "ann", "bob"], notes), ["a", "a", "b"]);
        assert_eq!(explain(&known, 6, &["bob", "ann"], Vec::new()), ["b", "a"]);
        assert!(explain(&known, 7, &["eve"], Vec::new())[0].contains("index=5"));
    }

    #[test]
    fn the_oldest_reasons_are_forgotten() {
        let (known, long) = (CrashReasons::default(), "x".repeat(BYTES_MAX / 3));
        for user in ["a", "b", "c"] {
            explain(&known, 5, &[user], vec![Note::Ended(0, long.clone())]);
        }
        let reasons = explain(&known, 6, &["a", "b", "c"], Vec::new());
        assert_eq!(Vec::from_iter(reasons.iter().map(|reason| *reason == long)), [false, true, true]);
    }
}

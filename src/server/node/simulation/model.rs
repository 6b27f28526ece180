//! Reference model: applies the committed log once, because the result is the same on every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::bug::Mistake;
use super::idempotency::KEY_TTL_MS;
use super::{Propose, batch_of};
use crate::entry::Entry;
use crate::id::{ClusterVersion, Digest, Index, LogTime, Revision, Term};
use crate::machine::apply;
use crate::machine::batch::{Act, AppliedState, Expire, Operation};
use crate::machine::event::{self, Event};
use crate::machine::outcome::OutcomeAt;
use crate::machine::scripted_guest::ScriptedGuest;
use crate::machine::settings::Settings;
use crate::machine::view::{MemoryView, Table};
use crate::machine::{idempotency, lease};
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::Asked;

/// Limit on the leases that one operation ends. Small, so that many operations are needed.
const EXPIRE_MAX: usize = 6;

/// The cluster's version rises at this index, so that the rules of both versions meet.
const UPGRADE_INDEX: Index = Index(60);

/// The machine's state after the last committed entry.
pub(super) struct Truth {
    applied_state: AppliedState,
    rows: MemoryView,
    /// By index and offset in the batch.
    outcomes: BTreeMap<(Index, usize), OutcomeAt>,
    /// All events so far.
    events: Vec<Event>,
    /// All event rows so far, by the index of their batch.
    event_rows: BTreeMap<Index, Vec<EventRow>>,
    /// After each entry: the last revision, and the first whose events are kept.
    revisions: BTreeMap<Index, (Revision, Revision)>,
    expires: bool,
}

/// An event row, with its key.
pub(super) type EventRow = (Vec<u8>, Bytes);

/// The effects of an entry.
pub(super) struct Done<'t> {
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) time: LogTime,
    pub(super) begins_term: bool,
    pub(super) version: ClusterVersion,
    /// The workload's operations, with their outcomes.
    pub(super) operations: Vec<(Operation, OutcomeAt)>,
    pub(super) events: &'t [Event],
    /// The leases that exist now.
    pub(super) leases: Vec<u64>,
}

/// Changes an operation as a mistake demands.
fn inject(mistake: Option<Mistake>, operation: &mut Operation) {
    let has_key = !operation.idempotency_key.is_empty();
    match mistake {
        Some(Mistake::ApplyAgain) => operation.numbered = None,
        Some(Mistake::ForgetKey) => operation.idempotency_key.clear(),
        Some(Mistake::ForgetUser) if !has_key => operation.user.clear(),
        Some(Mistake::ShareKeys) if has_key => operation.user.clear(),
        _ => {}
    }
}

impl Default for Truth {
    fn default() -> Truth {
        let settings = Settings { idempotency_ttl_ms: Some(KEY_TTL_MS), ..Settings::default() };
        Truth {
            // The machine counts as created before the first entry.
            applied_state: AppliedState {
                module: Some(Digest([7; 32])),
                settings,
                ..AppliedState::default()
            },
            rows: MemoryView::default(),
            outcomes: BTreeMap::new(),
            events: Vec::new(),
            event_rows: BTreeMap::new(),
            revisions: BTreeMap::new(),
            expires: true,
        }
    }
}

impl Truth {
    /// Applies the next entry. Returns `None` if it carries no batch.
    pub(super) fn apply(&mut self, entry: &Entry, mistake: Option<Mistake>) -> Option<Done<'_>> {
        self.expires = mistake != Some(Mistake::ForgetExpiry);
        let Some(mut batch) = batch_of(entry) else {
            self.applied_state.index = entry.index;
            self.note_revision();
            return None;
        };
        let version =
            if entry.index < UPGRADE_INDEX { ClusterVersion::BACKUPS } else { ClusterVersion::NEWEST };
        batch.version = version.0;
        let begins_term = batch.begins_term;
        batch.begins_term &= mistake != Some(Mistake::ForgetTerm);
        // Operations without a trace are not for this machine.
        let mut places = Vec::new();
        let mut own = Vec::new();
        for (place, mut operation) in std::mem::take(&mut batch.operations).into_iter().enumerate() {
            if !operation.trace.is_empty() {
                inject(mistake, &mut operation);
                places.push(place);
                own.push(operation);
            }
        }
        batch.operations = own;
        let before = Arc::new(std::mem::take(&mut self.rows));
        let applied = apply::stored(
            &self.applied_state,
            entry.index,
            &batch,
            before.clone(),
            &mut ScriptedGuest::default(),
        );
        let applied = applied.expect("the scripted guest has no faults");
        self.rows = Arc::into_inner(before).expect("no guest keeps its view");
        let first = self.events.len();
        for write in applied.writes {
            if write.table == Table::Events
                && let Some(row) = &write.value
            {
                self.events.extend(event::read_row(&write.key, row.clone()).expect("a row of events"));
                self.event_rows.entry(entry.index).or_default().push((write.key.clone(), row.clone()));
            }
            self.rows.put(write.table, write.key, write.value);
        }
        self.applied_state = applied.head;
        self.note_revision();
        for (place, first) in places.into_iter().zip(&applied.outcomes) {
            self.outcomes.insert((entry.index, place), first.clone());
        }
        Some(Done {
            index: entry.index,
            term: entry.term,
            time: self.applied_state.time,
            begins_term,
            version,
            operations: batch.operations.into_iter().zip(applied.outcomes).collect(),
            events: &self.events[first..],
            leases: lease::ids_after(&self.rows, 0, usize::MAX).expect("memory has no faults"),
        })
    }

    /// The outcome of an operation.
    pub(super) fn outcome(&self, index: Index, place: usize) -> &OutcomeAt {
        &self.outcomes[&(index, place)]
    }

    /// All events so far.
    pub(super) fn events(&self) -> &[Event] {
        &self.events
    }

    fn note_revision(&mut self) {
        let (revision, first) = (self.applied_state.revision, self.applied_state.history_first);
        self.revisions.insert(self.applied_state.index, (revision, first));
    }

    /// After an entry: the last revision, and the first whose events are kept.
    pub(super) fn revisions_at(&self, index: Index) -> (Revision, Revision) {
        self.revisions.get(&index).copied().unwrap_or((Revision::FIRST, Revision::FIRST))
    }

    /// The event rows that an entry wrote.
    pub(super) fn rows_of(&self, index: Index) -> &[EventRow] {
        self.event_rows.get(&index).map_or(&[], Vec::as_slice)
    }

    /// The event rows of a node that has applied the log up to `index`.
    pub(super) fn history_at(&self, index: Index) -> MemoryView {
        let mut view = MemoryView::default();
        for (key, row) in self.event_rows.range(..=index).flat_map(|(_, rows)| rows) {
            view.put(Table::Events, key.clone(), Some(row.clone()));
        }
        view
    }

    /// The leader's own requests: trims of the event history, and the end of leases and idempotency keys that
    /// are due by its clock.
    pub(super) fn want(&self, asked: &Asked, rng: &mut Rng, propose: &mut Propose) {
        let Some(clock) = asked.leader_clock else { return };
        if asked.busy && rng.one_in(150) {
            // Keeps only the last few revisions.
            let first = self.applied_state.revision.0.saturating_sub(rng.below(12));
            propose(Act::Trim(first).into());
        }
        if !self.expires || !rng.one_in(4) {
            return;
        }
        let expiry_ms = idempotency::next_expiry_ms(&self.rows, &self.applied_state.settings)
            .expect("memory has no faults");
        if asked.busy && expiry_ms.is_some_and(|expiry_ms| expiry_ms <= clock.0) && rng.one_in(10) {
            propose(Act::ExpireKeys(()).into());
        }
        let leases = lease::due(&self.rows, clock.0, EXPIRE_MAX).expect("memory has no faults");
        if !leases.is_empty() {
            propose(Act::Expire(Expire { leases }).into());
        }
    }
}

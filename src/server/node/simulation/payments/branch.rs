//! The machine of one bank: applies its operations, and keeps its earlier states for nodes that lag.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::bank::{self, Bank, BankId, Fact};
use crate::id::{Digest, Index};
use crate::machine::apply::{self, Note};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::crashes::Source;
use crate::machine::event;
use crate::machine::outbox::{self, Summary};
use crate::machine::outcome::OutcomeAt;
use crate::machine::view::{MemoryView, Table};
use crate::node::simulation::bug::Mistake;

/// How far the machine's clock is ahead of the log's under [`Mistake::FireAhead`].
const AHEAD_MS: u64 = 100;

pub(super) struct Branch {
    bank: Bank,
    applied_state: AppliedState,
    /// The rows without the events, after each batch that changed them.
    versions: BTreeMap<Index, Arc<MemoryView>>,
    pub(super) balance: i64,
}

/// The effects of a batch.
pub(super) struct Booked {
    pub(super) outcomes: Vec<OutcomeAt>,
    pub(super) facts: Vec<Fact>,
    /// The timers and replies that crashed.
    pub(super) crashes: usize,
}

impl Branch {
    /// A machine that counts as created before the first entry.
    pub(super) fn new(bank: BankId) -> Branch {
        let applied_state = AppliedState { module: Some(Digest([7; 32])), ..AppliedState::default() };
        let versions = BTreeMap::from([(Index(0), Arc::default())]);
        Branch { bank: Bank(bank), applied_state, versions, balance: 0 }
    }

    /// The rows on a node that has applied the log up to `index`.
    pub(super) fn rows_at(&self, index: Index) -> &Arc<MemoryView> {
        self.versions.range(..=index).next_back().expect("the first version has the index 0").1
    }

    /// Whether a node that has applied the log up to `index` lacks committed changes.
    pub(super) fn has_changed_after(&self, index: Index) -> bool {
        self.versions.range(index.next()..).next().is_some()
    }

    /// The counters of the outbox after the last committed entry.
    pub(super) fn summary(&self) -> Summary {
        let rows = self.rows_at(self.applied_state.index);
        outbox::summary(&**rows).expect("memory has no faults").unwrap_or_default()
    }

    /// Whether the outbox is empty, by its counters and by its rows.
    pub(super) fn is_drained(&self) -> bool {
        let Summary { bytes, timers, messages, retrying, failed, .. } = self.summary();
        let rows = self.rows_at(self.applied_state.index);
        bytes + timers + messages + retrying + failed == 0
            && outbox::lanes(&**rows).expect("memory has no faults").is_empty()
    }

    pub(super) fn apply(&mut self, index: Index, mut batch: Batch, mistake: Option<Mistake>) -> Booked {
        if mistake == Some(Mistake::FireAhead) {
            batch.time_ms += AHEAD_MS;
        }
        let before = self.rows_at(index).clone();
        let applied = apply::stored(&self.applied_state, index, &batch, before.clone(), &mut self.bank);
        let applied = applied.expect("a bank has no faults");
        self.applied_state = applied.head;
        let (mut rows, mut facts) = (None, Vec::new());
        for write in applied.writes {
            match (write.table, write.value) {
                (Table::Events, Some(row)) => {
                    let events = event::read_row(&write.key, row).expect("a row of events");
                    let fact = |event: &event::Event| serde_json::from_slice::<Fact>(&event.value);
                    facts.extend(events.iter().map(|event| fact(event).expect("a fact")));
                }
                (Table::Leases, None) if mistake == Some(Mistake::KeepEntries) => {}
                (table, value) => {
                    rows.get_or_insert_with(|| MemoryView::clone(&before)).put(table, write.key, value);
                }
            }
        }
        if let Some(rows) = rows {
            self.balance = bank::balance(&rows);
            self.versions.insert(index, Arc::new(rows));
        }
        let message = Source::Message.name();
        let is_retried = |note: &&Note| matches!(note, Note::Unattended(_, source, _) if *source != message);
        Booked { outcomes: applied.outcomes, facts, crashes: applied.notes.iter().filter(is_retried).count() }
    }
}

//! Counts the outbox entries and idempotency keys that a rollback of the state or a deletion affects.
//!
//! Most show in the undo rows. A webhook that has come and gone leaves none, so the row `Vt` counts webhooks
//! as they are made. A rollback adds the rows that it restores, which makes `Vt` its exact report.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::undo::KeptView;
use super::{History, KeptState, damaged, decode};
use crate::error::Fault;
use crate::machine::idempotency::rows::{RECORD_ROWS, is_same_use};
use crate::machine::outbox::{self, ENTRY_ROWS, Entry, Kind};
use crate::machine::overlay::Overlay;
use crate::machine::prefixes;
use crate::machine::view::{Span, Table, View};

const KEY: &[u8] = prefixes::ROLLBACK_EFFECTS;
/// Entries for further targets are counted together, without a name.
const TARGETS_MAX: usize = 100;
/// A preview counts this many entries, and as many keys.
const COUNTED_ROWS_MAX: usize = 100_000;

/// The effects on the entries of one kind for one target.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EntryCounts {
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub target: String,
    /// The webhooks that were made since the upgrade.
    #[prost(uint64, tag = "3")]
    made: u64,
    /// The timers, replies and webhooks of the kept state that have been tried or have ended since.
    #[prost(uint64, tag = "4")]
    pub repeated: u64,
    /// The waiting and failed entries that vanish.
    #[prost(uint64, tag = "5")]
    pub discarded: u64,
}

impl EntryCounts {
    /// The webhooks that were made since the upgrade, and have ended.
    pub fn sent(&self) -> u64 {
        self.made.saturating_sub(self.discarded)
    }
}

/// The effects of a rollback or a deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Effects {
    /// The index of the kept state.
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<EntryCounts>,
    /// The idempotency keys that are forgotten.
    #[prost(uint64, tag = "3")]
    pub keys: u64,
    /// Whether there may be more: a limit was reached, or the upgrade came before cluster version 9.
    #[prost(bool, tag = "4")]
    pub is_partial: bool,
}

impl Effects {
    /// The effects that a rollback to the kept state would have.
    pub fn of_rollback(view: &dyn View, kept: &KeptState) -> Result<Effects, Fault> {
        let mut effects = Effects::since(kept, view.get(Table::Leases, KEY)?)?;
        let former = KeptView::new(view, kept);
        let kept_id = last_id(&former)?;
        for span in [ENTRY_ROWS, RECORD_ROWS] {
            let rows = former.changed_rows(Table::Leases, span, COUNTED_ROWS_MAX + 1)?;
            effects.is_partial |= rows.len() > COUNTED_ROWS_MAX;
            for (key, before) in rows.iter().take(COUNTED_ROWS_MAX) {
                effects.count(key, before.as_deref(), view.get(Table::Leases, key)?.as_deref(), kept_id)?;
            }
        }
        Ok(effects)
    }

    /// The effects that the last change has had, if it is a rollback of the state that counted them.
    pub fn of_last_change(view: &dyn View, history: &History) -> Result<Option<Effects>, Fault> {
        let effects: Effects = decode(view.get(Table::Leases, KEY)?)?;
        let is_counted = history.changes.last().is_some_and(|last| last.kept_index == Some(effects.index));
        Ok(is_counted.then_some(effects))
    }

    /// The effects that the machine's deletion would have.
    pub fn of_deletion(view: &dyn View) -> Result<Effects, Fault> {
        let mut effects = Effects::default();
        for span in [ENTRY_ROWS, RECORD_ROWS] {
            let mut rows = 0;
            view.try_scan(Table::Leases, span, |key, row| {
                rows += 1;
                if rows > COUNTED_ROWS_MAX {
                    effects.is_partial = true;
                    return Ok(ControlFlow::Break(()));
                }
                effects.count(key, None, Some(row), 0).map(ControlFlow::Continue)
            })?;
        }
        Ok(effects)
    }

    /// Begins to count for the state that is kept from before this index.
    pub(super) fn begin(index: u64, overlay: &mut Overlay) {
        Effects { index, ..Effects::default() }.write(overlay);
    }

    /// Counts the webhooks that a batch has made.
    pub(super) fn count_webhooks(overlay: &mut Overlay, kept: &KeptState) -> Result<(), Fault> {
        let mut webhooks = Vec::new();
        for (key, row) in overlay.written(Table::Leases) {
            if let Some(row) = row.filter(|_| contains(ENTRY_ROWS, key)) {
                let entry = Entry::decode(Bytes::clone(row)).map_err(|_| damaged())?;
                webhooks.extend((entry.kind() == Kind::Webhook).then_some(entry));
            }
        }
        if webhooks.is_empty() {
            return Ok(());
        }
        let (mut effects, earlier_id) = (Effects::of_batch(overlay, kept)?, last_id(overlay.base())?);
        for webhook in webhooks.iter().filter(|webhook| webhook.id > earlier_id) {
            effects.counts_of(webhook).made += 1;
        }
        effects.write(overlay);
        Ok(())
    }

    pub(super) fn of_batch(overlay: &Overlay, kept: &KeptState) -> Result<Effects, Fault> {
        Effects::since(kept, overlay.get(Table::Leases, KEY)?)
    }

    fn since(kept: &KeptState, row: Option<impl AsRef<[u8]>>) -> Result<Effects, Fault> {
        let stored: Effects = decode(row)?;
        Ok(match stored.index == kept.index {
            true => stored,
            false => Effects { index: kept.index, is_partial: true, ..Effects::default() },
        })
    }

    pub(super) fn write(&self, overlay: &mut Overlay) {
        overlay.put(Table::Leases, KEY.to_vec(), Some(self.encode_to_vec().into()));
    }

    /// Counts a row of the host that returns from `present` to `former`. `kept_id` is the last id of the
    /// kept outbox: an entry up to it may have moved between the waiting and the failed ones.
    pub(super) fn count(
        &mut self,
        key: &[u8],
        former: Option<&[u8]>,
        present: Option<&[u8]>,
        kept_id: u64,
    ) -> Result<(), Fault> {
        if contains(RECORD_ROWS, key) {
            self.keys += u64::from(match (former, present) {
                (Some(former), Some(present)) => !is_same_use(former, present)?,
                (_, present) => present.is_some(),
            });
        } else if contains(ENTRY_ROWS, key) {
            let entry: Entry = decode(former.or(present))?;
            match former {
                None if entry.id > kept_id => self.counts_of(&entry).discarded += 1,
                // A receiver does not apply a message again.
                Some(_) if entry.kind() != Kind::Message => self.counts_of(&entry).repeated += 1,
                _ => {}
            }
        }
        Ok(())
    }

    fn counts_of(&mut self, entry: &Entry) -> &mut EntryCounts {
        let find = |target: &str| {
            self.entries.binary_search_by(|it| (it.kind, it.target.as_str()).cmp(&(entry.kind, target)))
        };
        let is_named = self.entries.len() < TARGETS_MAX || find(&entry.target).is_ok();
        let target = if is_named { entry.target.as_str() } else { "" };
        let found = find(target);
        let position = found.unwrap_or_else(|position| {
            let counts = EntryCounts { kind: entry.kind, target: target.into(), ..EntryCounts::default() };
            self.entries.insert(position, counts);
            position
        });
        &mut self.entries[position]
    }
}

/// The last id that the outbox has assigned.
pub(super) fn last_id(view: &dyn View) -> Result<u64, Fault> {
    Ok(outbox::summary(view)?.map_or(0, |summary| summary.last_id))
}

fn contains(span: Span, key: &[u8]) -> bool {
    span.start <= key && span.end.is_none_or(|end| key < end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_beyond_the_limit_are_counted_together() {
        let mut effects = Effects::default();
        for number in (0..TARGETS_MAX + 5).chain([0]) {
            effects.counts_of(&Entry { target: format!("t{number}"), ..Entry::default() }).discarded += 1;
        }
        assert_eq!(effects.entries.len(), TARGETS_MAX + 1);
        let first = [0, 1].map(|at| (effects.entries[at].target.as_str(), effects.entries[at].discarded));
        assert_eq!(first, [("", 5), ("t0", 2)]);
    }
}

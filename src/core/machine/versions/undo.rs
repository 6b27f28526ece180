//! Undo rows: the values that keys had before an upgrade.
//!
//! A key has one exactly while its value differs from the kept one. So rows that come and go, such as the
//! outcomes of sessions, leave nothing behind. The first byte of a row says whether the key had a value.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::damaged;
use super::effects::{self, Effects};
use super::safeguards::KeptState;
use crate::error::Fault;
use crate::id::ClusterVersion;
use crate::machine::crashes::Crashes;
use crate::machine::outbox;
use crate::machine::overlay::Overlay;
use crate::machine::prefixes;
use crate::machine::view::{Direction, Span, Table, View, Visitor, scan_over};

const PREFIX: &[u8] = prefixes::UNDO;
/// The bytes before the table in the key of an undo row.
const HEADER_BYTES: usize = PREFIX.len() + 8;
/// The most rows that are read at once for a list.
const PAGE_ROWS: usize = if cfg!(test) { 3 } else { 2_000 };

/// The limits of one step. It ends with the row that reaches either.
#[derive(Clone, Copy)]
struct StepLimits {
    rows: usize,
    bytes: usize,
}

/// No command is applied during a rollback, so its steps are large.
const RESTORATION_STEP: StepLimits = StepLimits { rows: PAGE_ROWS, bytes: 4 << 20 };
/// Commands wait behind each step of a deletion, so those are small.
const DELETION_STEP: StepLimits = StepLimits { rows: 200, bytes: 1 << 20 };

#[cfg(any(test, feature = "testing"))]
thread_local! {
    /// Limits the steps on this thread to three rows, so that the small states of tests take several.
    pub static SMALL_STEPS: std::cell::Cell<bool> = const { std::cell::Cell::new(cfg!(test)) };
}

/// How a key of the guest's store differs from the kept state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    Added,
    Changed,
    Deleted,
}

/// Updates the undo rows for the writes of a batch, and their counters.
pub(super) fn record(overlay: &mut Overlay, kept: &mut KeptState) -> Result<(), Fault> {
    let (base, mut updates) = (overlay.base(), Vec::new());
    for table in [Table::Store, Table::Leases] {
        for (key, after) in overlay.written(table) {
            if table == Table::Leases && key.starts_with(prefixes::KEPT_BY_ROLLBACKS) {
                continue;
            }
            let undo_key = undo_key(kept.generation, table as u8, key);
            let (sign, row) = match base.get(Table::Leases, &undo_key)? {
                Some(row) if former_value(&row)? == after.map(|value| &value[..]) => (-1, row),
                Some(_) => continue,
                None => match base.get(table, key)? {
                    before if before.as_deref() == after.map(|value| &value[..]) => continue,
                    Some(before) => (1, [&[1], &before[..]].concat()),
                    None => (1, vec![0]),
                },
            };
            kept.rows = kept.rows.saturating_add_signed(if table == Table::Store { sign } else { 0 });
            kept.bytes = kept.bytes.saturating_add_signed(sign * (undo_key.len() + row.len()) as i64);
            updates.push((undo_key, (sign > 0).then(|| Bytes::from(row))));
        }
    }
    updates.into_iter().for_each(|(key, row)| overlay.put(Table::Leases, key, row));
    Ok(())
}

/// Puts the next undo rows of a kept state back, and deletes them. Returns the key at which to go on.
pub(super) fn restore(
    overlay: &mut Overlay,
    kept: &KeptState,
    from: &[u8],
    version: ClusterVersion,
) -> Result<Option<Vec<u8>>, Fault> {
    let (first, has_new_rules) = (start(kept.generation), version >= ClusterVersion::REPETITIONS);
    let mut effects = Effects::of_batch(overlay, kept)?;
    // The entries of the outbox are restored before its summary.
    let kept_id = effects::last_id(&KeptView::new(overlay.base(), kept))?;
    let from = from.max(&first[..]);
    let next = take_step(overlay, from, kept.generation, RESTORATION_STEP, |overlay, key, row| {
        let (number, key) = key[HEADER_BYTES..].split_first().ok_or_else(damaged)?;
        let table = *Table::ALL.get(usize::from(*number)).ok_or_else(damaged)?;
        let mut value = former_value(row)?.map(Bytes::copy_from_slice);
        if has_new_rules && table == Table::Leases {
            let present = overlay.get(table, key)?;
            effects.count(key, value.as_deref(), present.as_deref(), kept_id)?;
            // The host's counters never go back.
            value = if key == Crashes::KEY { present } else { outbox::rolled_back(key, value, present)? };
        }
        overlay.put(table, key.to_vec(), value);
        Ok(())
    })?;
    if has_new_rules {
        effects.write(overlay);
    }
    Ok(next)
}

/// Deletes the next undo rows of the generations up to `last`. Returns the key at which to go on.
pub(super) fn delete(overlay: &mut Overlay, last: u64, from: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
    take_step(overlay, from.max(PREFIX), last, DELETION_STEP, |_, _, _| Ok(()))
}

/// Visits and deletes a bounded number of undo rows, from a key to the end of the generation `last`.
fn take_step(
    overlay: &mut Overlay,
    from: &[u8],
    last: u64,
    limits: StepLimits,
    mut visit: impl FnMut(&mut Overlay, &[u8], &[u8]) -> Result<(), Fault>,
) -> Result<Option<Vec<u8>>, Fault> {
    #[cfg(any(test, feature = "testing"))]
    let limits = if SMALL_STEPS.get() { StepLimits { rows: 3, ..limits } } else { limits };
    let (mut rows, mut bytes, mut next) = (Vec::new(), 0, None);
    let span = Span { start: from, end: Some(&start(last + 1)) };
    overlay.scan(Table::Leases, span, Direction::Forward, &mut |key, row| {
        if rows.len() == limits.rows || bytes >= limits.bytes {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        bytes += key.len() + row.len();
        rows.push((key.to_vec(), row.to_vec()));
        ControlFlow::Continue(())
    })?;
    for (key, row) in rows {
        visit(overlay, &key, &row)?;
        overlay.put(Table::Leases, key, None);
    }
    Ok(next)
}

/// Visits the keys of the guest's store that differ from the kept state, in order, until the visitor breaks.
pub fn changed_keys(
    view: &dyn View,
    kept: &KeptState,
    after: Option<&[u8]>,
    mut visit: impl FnMut(&[u8], KeyChange) -> ControlFlow<()>,
) -> Result<(), Fault> {
    let of_table = |number: u8| undo_key(kept.generation, number, &[]);
    let (first, end) = (of_table(Table::Store as u8), of_table(Table::Store as u8 + 1));
    let mut from = after.map_or(first.clone(), |after| [&first, after, &[0]].concat());
    loop {
        // A view may not be read while it is scanned.
        let mut page = Vec::new();
        view.scan(
            Table::Leases,
            Span { start: &from, end: Some(&end) },
            Direction::Forward,
            &mut |key, row| {
                page.push((key[first.len()..].to_vec(), row == [0]));
                if page.len() < PAGE_ROWS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            },
        )?;
        for (key, was_absent) in &page {
            let change = match *was_absent {
                true => KeyChange::Added,
                false if view.get(Table::Store, key)?.is_some() => KeyChange::Changed,
                false => KeyChange::Deleted,
            };
            if visit(key, change).is_break() {
                return Ok(());
            }
        }
        let Some((last, _)) = page.last() else { return Ok(()) };
        from = [&first[..], last, &[0]].concat();
    }
}

/// A key with its value in the kept state.
type KeptRow = (Vec<u8>, Option<Vec<u8>>);

/// The kept state, read through the present one. A backward scan holds the undo rows of its span in memory.
pub struct KeptView<'a> {
    present: &'a dyn View,
    generation: u64,
}

impl<'a> KeptView<'a> {
    pub fn new(present: &'a dyn View, kept: &KeptState) -> KeptView<'a> {
        KeptView { present, generation: kept.generation }
    }

    /// The first rows of a span that differ from the present state.
    pub(super) fn changed_rows(&self, table: Table, span: Span, limit: usize) -> Result<Vec<KeptRow>, Fault> {
        let first = undo_key(self.generation, table as u8, span.start);
        let end = match span.end {
            Some(end) => undo_key(self.generation, table as u8, end),
            None => undo_key(self.generation, table as u8 + 1, &[]),
        };
        let mut rows = Vec::new();
        self.present.try_scan(Table::Leases, Span { start: &first, end: Some(&end) }, |key, row| {
            rows.push((key[HEADER_BYTES + 1..].to_vec(), former_value(row)?.map(<[u8]>::to_vec)));
            Ok(if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(rows)
    }
}

impl View for KeptView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self.present.get(Table::Leases, &undo_key(self.generation, table as u8, key))? {
            Some(row) => Ok(former_value(&row)?.map(<[u8]>::to_vec)),
            None => self.present.get(table, key),
        }
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if direction == Direction::Backward {
            let rows = self.changed_rows(table, span, usize::MAX)?;
            let below = |visit: &mut Visitor| self.present.scan(table, span, direction, visit);
            return scan_over(rows.into_iter().rev(), direction, below, visit);
        }
        // Pages grow, because many scans want only the first row.
        let (mut from, mut limit, mut flow) = (span.start.to_vec(), 1, ControlFlow::Continue(()));
        loop {
            let mut rows = self.changed_rows(table, Span { start: &from, end: span.end }, limit + 1)?;
            let next = if rows.len() > limit { rows.pop().map(|(key, _)| key) } else { None };
            let page = Span { start: &from, end: next.as_deref().or(span.end) };
            let below = |visit: &mut Visitor| self.present.scan(table, page, direction, visit);
            scan_over(rows.into_iter(), direction, below, &mut |key, value| {
                flow = visit(key, value);
                flow
            })?;
            let Some(next) = next.filter(|_| flow.is_continue()) else { return Ok(()) };
            (from, limit) = (next, PAGE_ROWS.min(2 * limit));
        }
    }
}

fn undo_key(generation: u64, table: u8, key: &[u8]) -> Vec<u8> {
    [PREFIX, &generation.to_be_bytes(), &[table], key].concat()
}

/// The least key of a generation.
fn start(generation: u64) -> Vec<u8> {
    [PREFIX, &generation.to_be_bytes()].concat()
}

fn former_value(row: &[u8]) -> Result<Option<&[u8]>, Fault> {
    match row {
        [0] => Ok(None),
        [1, value @ ..] => Ok(Some(value)),
        _ => Err(damaged()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;
    use crate::machine::view::MemoryView;

    fn first_rows(view: &dyn View, span: Span, direction: Direction, limit: usize) -> Vec<(u8, u8)> {
        let mut rows = Vec::new();
        view.scan(Table::Store, span, direction, &mut |key, value| {
            rows.push((key[0], value[0]));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
        .unwrap();
        rows
    }

    proptest! {
        #[test]
        fn the_kept_view_has_the_rows_from_before_the_upgrade(
            rows in btree_map(0..20u8, 0..3u8, 0..15),
            writes in btree_map(0..20u8, proptest::option::of(0..3u8), 0..15),
            (start, end, limit) in (0..10u8, proptest::option::of(10..20u8), 1..20usize),
        ) {
            let (mut former, mut kept) = (MemoryView::default(), KeptState::default());
            for (key, value) in rows {
                former.put(Table::Store, vec![key], Some(vec![value].into()));
            }
            let (mut overlay, mut present) = (Overlay::over(Arc::new(former.clone())), former.clone());
            for (key, value) in writes {
                overlay.put(Table::Store, vec![key], value.map(|value| vec![value].into()));
            }
            record(&mut overlay, &mut kept).unwrap();
            present.absorb(&overlay.into_writes());
            let (view, start, end) = (KeptView::new(&present, &kept), [start], end.map(|end| vec![end]));
            let span = Span { start: &start, end: end.as_deref() };
            for direction in [Direction::Forward, Direction::Backward] {
                let expected = first_rows(&former, span, direction, limit);
                prop_assert_eq!(first_rows(&view, span, direction, limit), expected);
            }
            let expected = former.get(Table::Store, &start).unwrap();
            prop_assert_eq!(view.get(Table::Store, &start).unwrap(), expected);
        }
    }
}

//! Undo rows: the values that keys had before an upgrade.
//!
//! A key has one exactly while its value differs from the kept one. So rows that come and go, such as the
//! outcomes of sessions, leave nothing behind. The first byte of a row says whether the key had a value.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::damaged;
use super::safeguards::KeptState;
use crate::error::Fault;
use crate::machine::overlay::Overlay;
use crate::machine::view::{Direction, Span, Table, View};

const PREFIX: &[u8] = b"Vu";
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
const DELETION_STEP: StepLimits = StepLimits { rows: if cfg!(test) { 3 } else { 200 }, bytes: 1 << 20 };

/// How a key of the guest's store differs from the kept state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyChange {
    Added,
    Changed,
    Deleted,
}

/// Updates the undo rows for the writes of a batch, and their counters.
pub(super) fn record(overlay: &mut Overlay, kept: &mut KeptState) -> Result<(), Fault> {
    let (base, mut updates) = (overlay.base(), Vec::new());
    for table in [Table::Store, Table::Leases] {
        for (key, after) in overlay.written(table) {
            if table == Table::Leases && key.starts_with(b"V") {
                continue;
            }
            let undo_key = [&start(kept.generation)[..], &[table as u8], key].concat();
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

/// Puts the next undo rows of a generation back, and deletes them. Returns the key at which to go on.
pub(super) fn restore(overlay: &mut Overlay, generation: u64, from: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
    let first = start(generation);
    take_step(overlay, from.max(&first[..]), generation, RESTORATION_STEP, |overlay, key, row| {
        let (number, key) = key[HEADER_BYTES..].split_first().ok_or_else(damaged)?;
        let table = *Table::ALL.get(usize::from(*number)).ok_or_else(damaged)?;
        overlay.put(table, key.to_vec(), former_value(row)?.map(Bytes::copy_from_slice));
        Ok(())
    })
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
    visit: impl Fn(&mut Overlay, &[u8], &[u8]) -> Result<(), Fault>,
) -> Result<Option<Vec<u8>>, Fault> {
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
pub(crate) fn changed_keys(
    view: &dyn View,
    kept: &KeptState,
    after: Option<&[u8]>,
    mut visit: impl FnMut(&[u8], KeyChange) -> ControlFlow<()>,
) -> Result<(), Fault> {
    let of_table = |number: u8| [&start(kept.generation)[..], &[number]].concat();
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

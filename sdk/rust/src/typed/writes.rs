//! Keeps a table's indexes and count in step with its rows, and finds duplicates.

use std::borrow::Borrow;
use std::fmt;

use statehouse_codec::{Type, words};

use super::index::{Index, entry_span};
use super::journal::Journal;
use super::layout::{AnyTable, KEY_BYTES_MAX, Layout, NewRow, read_number, reserved_key, write_number};
use super::runtime::{DUPLICATE, NOT_READY};
use super::scan::successor;
use super::{AsKey, Context, Key, SharedView, Table, indexing};
use crate::host::Map;
use crate::{Refusal, after_prefix};

/// Stores a row under a key, or deletes it. After an error, nothing has been written.
pub(super) type Write = fn(&dyn AnyTable, &dyn Map, &[u8], Option<&NewRow>, Checks) -> Result<(), Violation>;

/// The checks of unique indexes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Checks {
    All,
    /// An operator may write once a pass has ended, in order to mend the rows that keep an index incomplete.
    Operator,
    None,
}

/// The reason why a row cannot be written.
pub(super) enum Violation {
    TooLong(String),
    NotReady(Refusal),
    /// The index, and the other row's key.
    Duplicate(&'static Index, Vec<u8>),
}

/// Another row has the same values in a unique index. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DuplicateError<K> {
    /// The table's name.
    pub table: &'static str,
    /// The fields of the index, by their names in WIT.
    pub fields: Vec<&'static str>,
    /// The other row's key.
    pub key: K,
}

impl<K> fmt::Display for DuplicateError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&duplicate_text(self.table, &self.fields))
    }
}

impl<K: fmt::Debug> std::error::Error for DuplicateError<K> {}

/// It has no values or keys, which may be private.
pub(super) fn duplicate_text(table: &str, fields: &[&str]) -> String {
    format!("the table {table} already has a row with this {}", fields.join(", "))
}

/// The refusal for an incomplete index, or without one, for an incomplete count.
#[cold]
pub(super) fn not_ready(Layout { name, .. }: &Layout, index: Option<&Index>) -> Refusal {
    let subject = match index {
        Some(index) => format!("the index of the table {name} by {}", index.names().join(", ")),
        None => format!("the count of the table {name}"),
    };
    Refusal::new(NOT_READY, subject + " is not ready: see `statehouse table list`")
}

pub(super) fn count_key(stored_name: &str) -> Vec<u8> {
    reserved_key(&["count", stored_name])
}

impl<K: Key, V: Type> Table<K, V> {
    /// Like [`set`](Table::set), but lets the function handle a duplicate.
    ///
    /// # Errors
    /// Another row has the same values in a unique index.
    pub fn try_set<E>(
        &self,
        ctx: &Context<E>,
        key: impl AsKey<K>,
        value: impl Borrow<V>,
    ) -> Result<(), DuplicateError<K>> {
        self.with_key(ctx, key, |key| {
            let row = self.new_row(key, value.borrow());
            check_alias(&self.layout, ctx.journal);
            match write(self, ctx.journal, key, Some(&row), Checks::All) {
                Ok(()) => {}
                Err(Violation::Duplicate(index, other)) => {
                    return Err(DuplicateError {
                        table: self.layout.name,
                        fields: index.names(),
                        key: self.key(&other),
                    });
                }
                Err(_) => write_or_refuse(self, ctx, key, Some(row)),
            }
            Ok(())
        })
    }

    /// The number of rows, without a scan. While they are being counted after an upgrade, it returns 0, and
    /// the whole call is refused with code 4 when its function returns.
    ///
    /// # Panics
    /// If the table lacks `#[table(counted)]`.
    pub fn count(&self, view: &SharedView) -> u64 {
        let Layout { name, stored_name, is_counted, .. } = self.layout;
        assert!(
            is_counted,
            "the table {name:?} keeps no count: add `#[table(counted)]`, or use `iter(..).count()`"
        );
        read_number(view.map(), &count_key(stored_name)).unwrap_or_else(|| {
            view.refuse(not_ready(&self.layout, None));
            0
        })
    }
}

/// Writes for a function, which cannot be interrupted. After a violation, it must still find the row that it
/// has written; the refusal then undoes that.
#[inline(never)]
pub(super) fn write_or_refuse(table: &dyn AnyTable, view: &SharedView, key: &[u8], row: Option<NewRow>) {
    let journal = view.journal.expect("only a context writes");
    check_alias(table.layout(), journal);
    for checks in [Checks::All, Checks::None] {
        view.refuse(match write(table, journal, key, row.as_ref(), checks) {
            Ok(()) => return,
            Err(Violation::TooLong(reason)) => panic!("{reason}"),
            Err(Violation::NotReady(refusal)) => refusal,
            Err(Violation::Duplicate(index, _)) => {
                Refusal::new(DUPLICATE, duplicate_text(table.layout().name, &index.names()))
            }
        });
    }
}

fn check_alias(layout: &Layout, journal: &Journal) {
    let mut indexed = journal.indexed.iter().map(|table| table.layout().stored_name);
    assert!(
        layout.upkeep.is_some() || indexed.all(|name| name != layout.stored_name),
        "a write through an alias would miss the indexes and the count of {:?}: write to the table itself",
        layout.name
    );
}

/// A [`Write`] for any table.
pub(super) fn write(
    table: &dyn AnyTable,
    map: &dyn Map,
    key: &[u8],
    row: Option<&NewRow>,
    checks: Checks,
) -> Result<(), Violation> {
    if let Some(upkeep) = table.layout().upkeep {
        return (upkeep.write)(table, map, key, row, checks);
    }
    write_plain(map, key, row);
    Ok(())
}

fn write_plain(map: &dyn Map, key: &[u8], row: Option<&NewRow>) {
    match row {
        Some(row) => map.set(key, &row.stored),
        None => map.delete(key),
    }
}

/// The [`Write`] of a table with an index or a count.
pub(super) fn write_indexed(
    table: &dyn AnyTable,
    map: &dyn Map,
    key: &[u8],
    row: Option<&NewRow>,
    checks: Checks,
) -> Result<(), Violation> {
    let (layout, stored) = (table.layout(), map.get(key));
    let entries = row.map_or(&[][..], |row| &row.entries);
    check_sizes(layout, entries).map_err(Violation::TooLong)?;
    // An unreadable row may leave entries behind, which readers skip.
    let former = stored.as_ref().filter(|_| !layout.indexes.is_empty());
    let former = former.and_then(|stored| table.entries(key, stored).ok()).unwrap_or_default();
    let is_changed =
        |number: usize| former.get(number).zip(entries.get(number)).is_none_or(|(a, b)| !words::equal(a, b));
    for (number, (index, entry)) in layout.indexes.iter().zip(entries).enumerate() {
        if let Some(part) = index.unique_part(entry)
            && is_changed(number)
            && checks != Checks::None
        {
            if map.get(&index.mark()).is_none()
                && !(checks == Checks::Operator && indexing::is_done(layout, map))
            {
                return Err(Violation::NotReady(not_ready(layout, Some(index))));
            } else if let Some(other) = find_row(table, map, number, part, after_prefix(part).as_deref()) {
                return Err(Violation::Duplicate(index, other));
            }
        }
    }
    for number in (0..layout.indexes.len()).filter(|number| is_changed(*number)) {
        if let Some(entry) = former.get(number).filter(|entry| entry.len() <= KEY_BYTES_MAX) {
            map.delete(entry);
        }
        if let Some(entry) = entries.get(number) {
            map.set(entry, &[]);
        }
    }
    write_plain(map, key, row);
    if layout.is_counted && stored.is_some() != row.is_some() {
        change_count(layout, map, key, &|count| {
            count.saturating_add_signed(if row.is_some() { 1 } else { -1 })
        });
    }
    Ok(())
}

pub(super) fn check_sizes(layout: &Layout, entries: &[Vec<u8>]) -> Result<(), String> {
    match layout.indexes.iter().zip(entries).find(|(_, entry)| entry.len() > KEY_BYTES_MAX) {
        None => Ok(()),
        Some((index, entry)) => Err(format!(
            "an entry in the index of the table {} by {} has {} bytes, and the limit is {KEY_BYTES_MAX}: use \
             shorter values",
            layout.name,
            index.names().join(", "),
            entry.len()
        )),
    }
}

/// The key of the first row that has a valid entry in a span of the index with this number.
pub(super) fn find_row(
    table: &dyn AnyTable,
    map: &dyn Map,
    number: usize,
    start: &[u8],
    end: Option<&[u8]>,
) -> Option<Vec<u8>> {
    let (layout, mut found) = (table.layout(), map.scan(start, end, 1, false));
    loop {
        let (entry, _) = found.pop()?;
        if let Some(key) = layout.indexes[number].encoded_key(&entry).map(|key| layout.row_key(key))
            && let Some(stored) = map.get(&key)
            && table.entries(&key, &stored).is_ok_and(|entries| entries[number] == entry)
        {
            return Some(key);
        }
        found = map.scan(&successor(&entry), end, 1, false);
    }
}

fn change_count(layout: &Layout, map: &dyn Map, key: &[u8], change: &dyn Fn(u64) -> u64) {
    let count_key = count_key(layout.stored_name);
    match read_number(map, &count_key) {
        Some(count) => write_number(map, &count_key, change(count)),
        None => indexing::change_count(layout, map, key, change),
    }
}

pub(super) fn clear(layout: &Layout, journal: &Journal) {
    check_alias(layout, journal);
    journal.delete_span(&layout.row_key(&[]), Some(&layout.end()));
    if layout.upkeep.is_some() {
        let [start, end] = entry_span(&[layout.stored_name]);
        journal.delete_span(&start, Some(&end));
    }
    if layout.is_counted {
        change_count(layout, journal, &[], &|_| 0);
    }
}

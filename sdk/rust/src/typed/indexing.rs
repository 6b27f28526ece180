//! Builds new indexes and counts, and deletes dropped indexes, with a chain of timers. `docs/table-format.md`
//! defines the reserved command and the row of progress.
//!
//! The code of `#[machine]` calls the public functions. They are not a stable interface.

use statehouse_codec::{Mode, Reader, Type, decode, encode};

use super::index::{Index, entry_span};
use super::layout::{AnyTable, Layout, reserved_key, show_key, write_number};
use super::migration::{FAILURES_MAX, FailedRow, STEP_BYTES, STEP_PAUSE_MS, STEP_ROWS_MAX, rewrite};
use super::runtime::{DUPLICATE, answer, bad_call};
use super::scan::successor;
use super::versions::StoredRow;
use super::writes::{check_sizes, count_key, duplicate_text, find_row};
use crate::host::Map;
use crate::{Answer, Change, Refusal, Store};

/// The command of each step's timer.
pub const STEP: &[u8] = br#"{"$index":{}}"#;
const PROGRESS_KEY: &[u8] = b"\0indexes";

/// An upgrade itself visits this many rows of a table.
const UPGRADE_ROWS_MAX: u32 = 100;
/// A sweep ends after deleting this many entries, or this many bytes of them.
const SWEEP_ENTRIES_MAX: usize = 1_000;
const SWEEP_BYTES: usize = 1 << 20;

#[derive(Default, Type)]
struct Progress {
    /// The timer of the next step.
    timer: Option<u64>,
    tables: Vec<Pass>,
    dropped: Option<Vec<DroppedIndex>>,
}

/// The last pass over a table's rows.
#[derive(Default, Type)]
struct Pass {
    table: String,
    indexes: Vec<KnownIndex>,
    counted: bool,
    done: bool,
    visited: u64,
    /// The rows up to the cursor, until the count is complete.
    count: u64,
    failed: u64,
    duplicates: u64,
    failures: Vec<FailedRow>,
    /// The store's key of the last row that was visited.
    cursor: Option<Vec<u8>>,
}

#[derive(PartialEq, Type)]
struct KnownIndex {
    definition: String,
    unique: bool,
}

/// An index that may still have entries.
#[derive(PartialEq, PartialOrd, Type)]
struct DroppedIndex {
    table: String,
    definition: String,
}

/// Inserts into a short sorted list, with much less code than the standard sort has.
pub(super) fn insert_sorted<T>(list: &mut Vec<T>, new: T, is_before: impl Fn(&T, &T) -> bool) {
    list.insert(list.iter().take_while(|known| is_before(known, &new)).count(), new);
}

fn find<'t>(tables: &[&'t dyn AnyTable], stored_name: &str) -> Option<&'t dyn AnyTable> {
    tables.iter().copied().find(|table| table.layout().stored_name == stored_name)
}

impl Progress {
    fn read(map: &dyn Map) -> Option<Progress> {
        let progress = decode(&Store { map }.peek(PROGRESS_KEY)?, Mode::Lenient);
        Some(progress.unwrap_or_else(|error| panic!("cannot read the progress of indexes: {error}")))
    }

    fn write(&self, map: &dyn Map) {
        if self.tables.is_empty() && self.dropped.is_none() {
            map.delete(PROGRESS_KEY);
        } else {
            map.set(PROGRESS_KEY, encode(self).as_bytes());
        }
    }

    fn take(&mut self, layout: &Layout) -> Option<Pass> {
        let at = self.tables.iter().position(|pass| pass.table == layout.stored_name)?;
        Some(self.tables.remove(at))
    }

    fn put(&mut self, pass: Pass) {
        insert_sorted(&mut self.tables, pass, |a, b| a.table < b.table);
    }

    /// Drops the indexes and counts that these tables do not have.
    fn keep_only(&mut self, tables: &[&dyn AnyTable], map: &dyn Map) {
        let is_declared = |table: &str, definition: &str| {
            let indexes = find(tables, table).map_or(&[][..], |table| table.layout().indexes);
            indexes.iter().any(|index| index.definition() == definition)
        };
        let dropped = self.dropped.get_or_insert_default();
        dropped.retain(|index| !is_declared(&index.table, &index.definition));
        self.tables.retain(|Pass { table, indexes, counted, .. }| {
            for KnownIndex { definition, .. } in
                indexes.iter().filter(|index| !is_declared(table, &index.definition))
            {
                map.delete(&reserved_key(&["ready", table, definition]));
                let index = DroppedIndex { table: table.clone(), definition: definition.clone() };
                insert_sorted(dropped, index, |a, b| a < b);
            }
            let declared = find(tables, table);
            if *counted && !declared.is_some_and(|table| table.layout().is_counted) {
                map.delete(&count_key(table));
            }
            declared.is_some()
        });
        self.sweep(map);
    }

    /// Deletes some entries of dropped indexes. All of them could exceed the limit on an input's writes.
    fn sweep(&mut self, map: &dyn Map) {
        let (mut dropped, mut entries, mut bytes) = (self.dropped.take().unwrap_or_default(), 0, 0);
        while let Some(index) = dropped.first().filter(|_| entries < SWEEP_ENTRIES_MAX && bytes < SWEEP_BYTES)
        {
            let [start, end] = entry_span(&[&index.table, &index.definition]);
            let found = map.scan(&start, Some(&end), (SWEEP_ENTRIES_MAX - entries) as u32, false);
            entries += found.len();
            bytes += found.iter().map(|(entry, _)| entry.len()).sum::<usize>();
            if let Some(next) = found.last().map(|(entry, _)| successor(entry)) {
                map.delete_span(&start, Some(&next));
                if !map.scan(&next, Some(&end), 1, false).is_empty() {
                    break;
                }
            }
            dropped.remove(0);
        }
        self.dropped = Some(dropped).filter(|dropped| !dropped.is_empty());
    }

    /// Replaces the timer with a new one if work remains, and writes the record.
    fn go_on(mut self, change: &Change, map: &dyn Map) -> Result<(), Refusal> {
        if let Some(timer) = self.timer.take() {
            change.cancel(timer);
        }
        if self.dropped.is_some() || self.tables.iter().any(|pass| !pass.done) {
            let timer = change.schedule(STEP, change.time_ms() + STEP_PAUSE_MS, 0);
            self.timer = Some(timer.map_err(|failure| bad_call(format!("cannot build indexes: {failure}")))?);
        }
        self.write(map);
        Ok(())
    }
}

/// Records that the indexes and counts of a new machine are complete.
pub fn created(tables: &[&dyn AnyTable], store: &mut Store) {
    let mut progress = Progress::default();
    for table in tables {
        let mut pass = Pass::new(table.layout());
        pass.finish(table.layout(), store.map);
        progress.put(pass);
    }
    progress.write(store.map);
}

/// Drops what this module does not declare, and starts to build what is missing.
pub fn upgraded(tables: &[&dyn AnyTable], change: &Change, store: &mut Store) -> Result<(), Refusal> {
    let (mut progress, map) = (Progress::read(store.map).unwrap_or_default(), store.map);
    progress.keep_only(tables, map);
    for layout in tables.iter().map(|table| table.layout()) {
        let new = Pass::new(layout);
        let known = progress.take(layout).filter(|known| {
            known.done
                && known.failed + known.duplicates == 0
                && new.indexes.iter().all(|index| !index.unique || known.indexes.contains(index))
                && layout.indexes.iter().all(|index| map.get(&index.mark()).is_some())
                && !is_counting(layout, map)
        });
        progress.put(match known {
            Some(known) => Pass { indexes: new.indexes, counted: new.counted, ..known },
            None => new,
        });
    }
    for pass in progress.tables.iter_mut().filter(|pass| !pass.done) {
        pass.visit_page(tables, map, true)?;
    }
    progress.go_on(change, map)
}

/// The upgrade of a module without indexes and counts. It may have no timers, so the host discards the
/// recorded one, and entries beyond one sweep wait for later upgrades.
pub fn remove_all(store: &mut Store) {
    // A machine that writes the store itself may have a row of its own with this key.
    if let Some(Ok(progress)) = store.peek(PROGRESS_KEY).map(|json| decode(&json, Mode::Lenient)) {
        let mut progress = Progress { timer: None, ..progress };
        progress.keep_only(&[], store.map);
        progress.write(store.map);
    }
}

/// Visits some rows of one table, or else sweeps, if the current timer is the chain's.
pub fn step(tables: &[&dyn AnyTable], change: &Change, store: &mut Store) -> Answer {
    let mut progress = Progress::read(store.map).unwrap_or_default();
    if progress.timer.take() == change.timer() {
        match progress.tables.iter_mut().find(|pass| !pass.done) {
            Some(pass) => pass.visit_page(tables, store.map, false)?,
            None => progress.sweep(store.map),
        }
        // A crash is tried again, but a refusal would end the chain.
        progress.go_on(change, store.map).unwrap_or_else(|refusal| panic!("{}", refusal.message));
    }
    answer(&())
}

/// Starts a new pass over a table.
pub(super) fn restart(layout: &Layout, change: &Change, map: &dyn Map) -> Result<(), Refusal> {
    let mut progress = Progress::read(map).unwrap_or_default();
    progress.take(layout);
    progress.put(Pass::new(layout));
    progress.go_on(change, map)
}

pub(super) fn is_done(layout: &Layout, map: &dyn Map) -> bool {
    Progress::read(map).and_then(|mut progress| progress.take(layout)).is_some_and(|pass| pass.done)
}

/// Changes an incomplete count, if the pass has counted the rows up to this key.
pub(super) fn change_count(layout: &Layout, map: &dyn Map, key: &[u8], change: &dyn Fn(u64) -> u64) {
    let mut progress = Progress::read(map).unwrap_or_default();
    if let Some(pass) = progress.take(layout).filter(|pass| Some(key) <= pass.cursor.as_deref()) {
        progress.put(Pass { count: change(pass.count), ..pass });
        progress.write(map);
    }
}

/// The first failed and duplicate rows of each table, with its stored name.
#[cfg(not(target_family = "wasm"))]
pub(super) fn failures(map: &dyn Map) -> Vec<(String, FailedRow)> {
    let passes = Progress::read(map).unwrap_or_default().tables.into_iter();
    passes.flat_map(|pass| std::iter::repeat(pass.table).zip(pass.failures)).collect()
}

fn is_counting(layout: &Layout, map: &dyn Map) -> bool {
    layout.is_counted && map.get(&count_key(layout.stored_name)).is_none()
}

impl Pass {
    fn new(layout: &Layout) -> Pass {
        let mut indexes = Vec::new();
        for index in layout.indexes {
            let known = KnownIndex { definition: index.definition().into(), unique: index.is_unique };
            insert_sorted(&mut indexes, known, |a, b| a.definition < b.definition);
        }
        Pass { table: layout.stored_name.into(), indexes, counted: layout.is_counted, ..Pass::default() }
    }

    /// Visits the next rows. In an upgrade, a duplicate is an error.
    fn visit_page(
        &mut self,
        tables: &[&dyn AnyTable],
        map: &dyn Map,
        is_upgrade: bool,
    ) -> Result<(), Refusal> {
        // After a rollback, the rows before the cursor may lack entries that this module needs.
        let table =
            find(tables, &self.table).filter(|table| Pass::new(table.layout()).indexes == self.indexes);
        let table = table.ok_or_else(|| {
            bad_call(format!("another module began to index {}: upgrade again", self.table))
        })?;
        let (layout, mut bytes) = (table.layout(), 0);
        let is_counting = is_counting(layout, map);
        for (key, stored) in
            self.next_rows(layout, map, if is_upgrade { UPGRADE_ROWS_MAX } else { STEP_ROWS_MAX })
        {
            bytes += key.len() + stored.len();
            let failure = match index_row(table, map, &key, &stored, &mut bytes) {
                Ok(None) => None,
                Ok(Some((index, other))) => {
                    let (text, other) =
                        (duplicate_text(layout.name, &index.names()), show_key(table, &other));
                    if is_upgrade {
                        let key = show_key(table, &key);
                        return Err(Refusal::new(DUPLICATE, format!("{text} (keys {other} and {key})")));
                    }
                    self.duplicates += 1;
                    Some(format!("{text} (key {other})"))
                }
                Err(reason) => {
                    self.failed += 1;
                    Some(reason)
                }
            };
            if let Some(reason) = failure.filter(|_| self.failures.len() < FAILURES_MAX) {
                self.failures.push(FailedRow::new(table, &key, reason));
            }
            self.visited += 1;
            self.count += u64::from(is_counting);
            self.cursor = Some(key);
            if bytes >= STEP_BYTES {
                break;
            }
        }
        if self.next_rows(layout, map, 1).is_empty() {
            self.finish(layout, map);
        }
        Ok(())
    }

    fn next_rows(&self, layout: &Layout, map: &dyn Map, limit: u32) -> Vec<crate::Pair> {
        let start = successor(self.cursor.as_deref().unwrap_or(self.table.as_bytes()));
        map.scan(&start, Some(&layout.end()), limit, false)
    }

    fn finish(&mut self, layout: &Layout, map: &dyn Map) {
        if is_counting(layout, map) {
            write_number(map, &count_key(&self.table), self.count);
        }
        if self.failed == 0 {
            layout.indexes.iter().for_each(|index| map.set(&index.mark(), b"1"));
        }
        (self.done, self.count, self.cursor) = (true, 0, None);
    }
}

/// Writes a row's entries, and adds to the bytes written. Returns the first unique index in which an earlier
/// row has the same values, with that row's key.
fn index_row(
    table: &dyn AnyTable,
    map: &dyn Map,
    key: &[u8],
    stored: &[u8],
    bytes: &mut usize,
) -> Result<Option<(&'static Index, Vec<u8>)>, String> {
    let layout = table.layout();
    if layout.indexes.is_empty() {
        return Ok(None);
    }
    table.key_json(key).ok_or("the key has another type")?;
    let entries = table.entries(key, stored)?;
    check_sizes(layout, &entries)?;
    // Otherwise a later module with another conversion or default would disagree with the entries.
    let row = StoredRow::parse(stored, layout.version)?;
    if row.version < layout.version || uses_default(layout, row.json) {
        let rewritten = rewrite(table, stored)?;
        *bytes += rewritten.len();
        map.set(key, &rewritten);
    }
    for entry in &entries {
        *bytes += entry.len();
        map.set(entry, &[]);
    }
    Ok(layout.indexes.iter().zip(&entries).enumerate().find_map(|(number, (index, entry))| {
        Some((index, find_row(table, map, number, index.unique_part(entry)?, Some(entry))?))
    }))
}

/// Whether a readable row lacks an indexed field that has a default.
fn uses_default(layout: &Layout, json: &[u8]) -> bool {
    let fields = layout.indexes.iter().flat_map(|index| index.fields);
    let mut missing: Vec<_> = fields.filter(|field| field.detail.default.is_some()).collect();
    if !missing.is_empty()
        && let Ok(mut reader) = Reader::new(json, Mode::Lenient)
    {
        // After an error the row is only stored again.
        _ = reader.map(&"a record", &mut |reader, name| {
            missing.retain(|field| field.member.name != name && !field.detail.formerly.contains(&name));
            reader.skip()
        });
    }
    !missing.is_empty()
}

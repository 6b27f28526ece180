//! Converts the rows of versioned tables in the background, with a chain of timers. `docs/encoding.md`
//! defines the reserved calls and the row of progress.
//!
//! The code of `#[machine]` calls the public functions. They are not a stable interface.

use statehouse_codec::{Mode, Reader, Type, decode, encode};

use super::layout::{AnyTable, VALUE_BYTES_MAX, show_key};
use super::runtime::answer;
use super::versions::StoredRow;
use crate::{Answer, Change, LogLevel, Refusal, SendFailure, Store};

/// The command of each step's timer.
pub const STEP: &[u8] = br#"{"$migrate":{}}"#;
#[cfg(not(target_family = "wasm"))]
pub(super) const MIGRATIONS: &[u8] = br#"{"$migrations":{}}"#;
const PROGRESS_KEY: &[u8] = b"\0migrations";
/// The libraries for Python and JavaScript of release 0.3.0 kept their progress here.
const LEGACY_PROGRESS_KEY: &[u8] = b"\0$migrations";

/// A step ends after this many rows, or with the row that brings its reads and writes to this many bytes.
pub(super) const STEP_ROWS_MAX: u32 = 256;
pub(super) const STEP_BYTES: usize = 256 << 10;
/// A step also ends after logging this many rows, which is half of the lines that an input may log.
const STEP_LOG_LINES_MAX: usize = 32;
pub(super) const STEP_PAUSE_MS: u64 = 1;
pub(super) const FAILURES_MAX: usize = 100;
const REASON_BYTES_MAX: usize = 500;
/// The code of a refusal whose message is text.
const TEXT_REFUSAL: u32 = 2;

/// The progress of a table's conversion in the background.
#[derive(Clone, Debug, Default, PartialEq, Eq, Type)]
pub struct Migration {
    /// The table's name.
    pub table: String,
    /// The version to which rows are converted.
    pub version: u32,
    /// Whether every row has been visited.
    pub done: bool,
    /// The rows that were rewritten in the background.
    pub converted: u64,
    /// The rows that could not be read or converted. They are unchanged.
    pub failed: u64,
    /// The first 100 of those rows.
    pub failures: Vec<FailedRow>,
}

/// A row that could not be read or converted.
#[derive(Clone, Debug, PartialEq, Eq, Type)]
pub struct FailedRow {
    /// The key as JSON.
    pub key: String,
    /// The mistake in the row, or the error of the function that converts it.
    pub reason: String,
}

#[derive(Default, Type)]
struct TableProgress {
    table: String,
    version: u32,
    done: bool,
    converted: u32,
    failed: u32,
    failures: Vec<FailedRow>,
    /// The store's key of the last row that was visited.
    cursor: Option<Vec<u8>>,
}

#[derive(Default, Type)]
struct Progress {
    /// The timer of the next step.
    timer: Option<u64>,
    tables: Vec<TableProgress>,
}

#[derive(Type)]
struct LegacyTableProgress {
    migration: Migration,
}

#[derive(Default, Type)]
struct LegacyProgress {
    timer: Option<u64>,
    tables: Vec<LegacyTableProgress>,
}

impl Progress {
    /// Reads the record. Without one that can be read, the conversion starts again, which is harmless.
    fn read(store: &Store) -> Progress {
        store.get(PROGRESS_KEY).and_then(|json| decode(&json, Mode::Lenient).ok()).unwrap_or_default()
    }

    /// Takes over the legacy row, if there is one, and cancels its timer. If both rows exist, either may be
    /// outdated, so all tables start again.
    fn take_over(&mut self, change: &Change, store: &mut Store) {
        let Some(json) = store.peek(LEGACY_PROGRESS_KEY) else { return };
        store.delete(LEGACY_PROGRESS_KEY);
        let legacy: LegacyProgress = decode(&json, Mode::Lenient).unwrap_or_default();
        if let Some(timer) = legacy.timer {
            change.cancel(timer);
        }
        if !self.tables.is_empty() {
            return self.tables.clear();
        }
        self.tables.extend(legacy.tables.into_iter().map(|LegacyTableProgress { migration }| {
            let Migration { table, version, done, converted, failed, failures } = migration;
            let [converted, failed] = [converted, failed].map(|rows| rows.try_into().unwrap_or(u32::MAX));
            TableProgress { table, version, done, converted, failed, failures, cursor: None }
        }));
    }

    fn write(&self, store: &mut Store) {
        store.set(PROGRESS_KEY, encode(self).as_bytes());
    }

    /// The progress of a table, which is added if it has none.
    fn of(&mut self, table: &dyn AnyTable) -> &mut TableProgress {
        // Another library may have written the tables in any order.
        let at = self
            .tables
            .iter()
            .position(|known| known.table == table.layout().stored_name)
            .unwrap_or_else(|| {
                let at =
                    self.tables.iter().take_while(|known| *known.table < *table.layout().stored_name).count();
                self.tables.insert(at, TableProgress::new(table));
                at
            });
        &mut self.tables[at]
    }

    /// The first table with rows left. After a rollback, the record may be of an unknown version.
    fn next<'t>(&mut self, tables: &[&'t dyn AnyTable]) -> Option<&'t dyn AnyTable> {
        tables.iter().copied().find(|table| {
            let known = self.of(*table);
            !known.done && known.version == table.layout().version
        })
    }

    /// Sets the next timer if rows remain, and writes the record.
    fn go_on(
        mut self,
        tables: &[&dyn AnyTable],
        change: &Change,
        store: &mut Store,
    ) -> Result<(), SendFailure> {
        let schedule = |_| change.schedule(STEP, change.time_ms() + STEP_PAUSE_MS, 0);
        self.timer = self.next(tables).map(schedule).transpose()?;
        self.write(store);
        Ok(())
    }
}

/// Records that a new machine has nothing to convert.
pub fn created(tables: &[&dyn AnyTable], store: &mut Store) {
    let mut progress = Progress::default();
    for table in tables {
        progress.of(*table).done = true;
    }
    progress.write(store);
}

/// Starts the conversion, in place of one that is under way.
pub fn upgraded(tables: &[&dyn AnyTable], change: &Change, store: &mut Store) -> Result<(), Refusal> {
    let mut progress = Progress::read(store);
    progress.take_over(change, store);
    if let Some(timer) = progress.timer {
        change.cancel(timer);
    }
    for table in tables {
        let known = progress.of(*table);
        if known.version != table.layout().version {
            *known = TableProgress::new(*table);
        } else if !known.done || known.failed > 0 {
            // This module may convert rows that failed, and a rollback may have left old rows before the
            // cursor.
            *known = TableProgress { converted: known.converted, ..TableProgress::new(*table) };
        }
    }
    let refusal = |failure| Refusal::new(TEXT_REFUSAL, format!("cannot start to convert rows: {failure}"));
    progress.go_on(tables, change, store).map_err(refusal)
}

/// Converts some rows of one table, if the current timer is the chain's.
pub fn step(tables: &[&dyn AnyTable], change: &Change, store: &mut Store) -> Answer {
    let mut progress = Progress::read(store);
    if progress.timer == change.timer() {
        if let Some(table) = progress.next(tables) {
            progress.of(table).convert_page(table, change, store);
        }
        // A crash is tried again, but a refusal would end the chain.
        let result = progress.go_on(tables, change, store);
        result.unwrap_or_else(|failure| panic!("cannot go on converting rows: {failure}"));
    }
    answer(&())
}

impl TableProgress {
    fn new(table: &dyn AnyTable) -> TableProgress {
        TableProgress {
            table: table.layout().stored_name.into(),
            version: table.layout().version,
            ..TableProgress::default()
        }
    }

    fn to_migration(&self) -> Migration {
        Migration {
            table: self.table.clone(),
            version: self.version,
            done: self.done,
            converted: self.converted.into(),
            failed: self.failed.into(),
            failures: self.failures.clone(),
        }
    }

    fn convert_page(&mut self, table: &dyn AnyTable, change: &Change, store: &mut Store) {
        let name = table.layout().stored_name.as_bytes();
        let start = [self.cursor.as_deref().unwrap_or(name), &[0]].concat();
        let rows = store.scan(&start, Some(&[name, &[1]].concat()), STEP_ROWS_MAX);
        (self.done, self.cursor) = (rows.is_empty(), None);
        let (mut bytes, logged_max) = (0, self.failures.len() + STEP_LOG_LINES_MAX);
        for (key, value) in rows {
            bytes += key.len() + value.len();
            match convert(table, &value) {
                Ok(None) => {}
                Ok(Some(converted)) => {
                    bytes += converted.len();
                    store.set(&key, &converted);
                    self.converted = self.converted.saturating_add(1);
                }
                Err(reason) => self.fail(FailedRow::new(table, &key, reason), change),
            }
            self.cursor = Some(key);
            if bytes >= STEP_BYTES || self.failures.len() >= logged_max {
                break;
            }
        }
    }

    fn fail(&mut self, FailedRow { key, reason }: FailedRow, change: &Change) {
        let TableProgress { table, failed, failures, .. } = self;
        *failed = failed.saturating_add(1);
        if failures.len() < FAILURES_MAX {
            let line = format!("cannot convert a row of the table {table:?}: {reason} (the key is {key})");
            change.log(LogLevel::Warn, &line);
            failures.push(FailedRow { key, reason });
        }
    }
}

impl FailedRow {
    pub(super) fn new(table: &dyn AnyTable, key: &[u8], mut reason: String) -> FailedRow {
        reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
        FailedRow { key: show_key(table, key), reason }
    }
}

/// Converts a stored value to the table's version; `None` if it has that version.
fn convert(table: &dyn AnyTable, stored: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let version = table.layout().version;
    (StoredRow::parse(stored, version)?.version < version).then(|| rewrite(table, stored)).transpose()
}

/// Writes a stored value as the present version would, if the store can hold that.
pub(super) fn rewrite(table: &dyn AnyTable, stored: &[u8]) -> Result<Vec<u8>, String> {
    let converted = table.rewrite(stored)?;
    match converted.len() {
        ..=VALUE_BYTES_MAX => Ok(converted),
        len => Err(format!("the converted row has {len} bytes, and the limit is {VALUE_BYTES_MAX}")),
    }
}

/// Whether a query is `$migrations`. People type it, so it may contain white space.
pub fn is_query(json: &[u8]) -> bool {
    let Ok(mut reader) = Reader::new(json, Mode::Strict) else { return false };
    reader.begin_call().is_ok_and(|name| name == "$migrations")
        && reader.record(&"no arguments", &[], &mut |_, _| Ok(())).is_ok()
        && reader.finish_call().is_ok()
}

/// Answers the query `$migrations`.
pub fn report(tables: &[&dyn AnyTable], store: &Store) -> Answer {
    let mut progress = Progress::read(store);
    answer(&tables.iter().map(|table| progress.of(*table).to_migration()).collect::<Vec<_>>())
}

/// Removes a table from the record, as if it had had version 1 so far.
#[cfg(not(target_family = "wasm"))]
pub(super) fn forget(store: &mut Store, table: &str) {
    let mut progress = Progress::read(store);
    if let Some(at) = progress.tables.iter().position(|known| known.table == table) {
        progress.tables.remove(at);
        progress.write(store);
    }
}

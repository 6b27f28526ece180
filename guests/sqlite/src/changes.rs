//! Events for changed rows.
//!
//! SQLite's pre-update hook reports every row, also of WITHOUT ROWID tables, triggers, foreign keys, REPLACE
//! and a DELETE without WHERE. The events wait for the commit, so that a rollback to a savepoint can drop
//! some.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::{ptr, slice};

use rusqlite::hooks::TransactionOperation;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};
use statehouse_guest::typed::{Context, Type};

use crate::catalog::{Catalog, Columns};
use crate::failure::{Failure, FailureKind};
use crate::policy;
use crate::session::Session;
use crate::value::{self, NamedValues};

/// The contract's limits on the events of one input.
const EVENTS_MAX: usize = 10_000;
const EVENT_BYTES_MAX: usize = 4 << 20;
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// Limits on the setting `events`, which every new connection reads.
const NAMES_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 255;
/// `hidden` in `PRAGMA table_xinfo`, for a generated column that is not stored.
const VIRTUAL_COLUMN: i32 = 2;

/// The key of a row's event is the name of its table.
#[derive(Type)]
pub enum Event {
    Inserted(RowChange),
    Updated(RowChange),
    Deleted(RowChange),
    /// A statement changed the schema. Rows of tables that it created or dropped have no events.
    SchemaChanged,
    /// A file has replaced the database.
    Loaded,
}

#[derive(Type)]
pub struct RowChange {
    table: String,
    /// Absent for an insert.
    old: Option<Row>,
    /// Absent for a delete.
    new: Option<Row>,
}

#[derive(Type)]
struct Row {
    /// Absent in a WITHOUT ROWID table.
    rowid: Option<i64>,
    /// All columns except virtual generated ones.
    values: NamedValues,
}

#[derive(Default)]
struct Recorder {
    tables: BTreeMap<String, Columns>,
    /// Whether the schema has changed since `tables` was looked up.
    is_stale: bool,
    /// The command's events, each with the total size of those up to it.
    events: Vec<(Event, usize)>,
    /// The open savepoints, each with the number of events before it.
    savepoints: Vec<(String, usize)>,
    /// The reason why an event was lost. It fails the statement.
    failure: Option<Failure>,
    /// The tables with changed rows, during [`changed_tables`].
    changed: Option<BTreeSet<String>>,
}

thread_local! {
    static RECORDER: RefCell<Recorder> = RefCell::default();
}

/// Checks the value of the setting `events`.
pub fn check_names(names: Vec<String>) -> Result<Vec<String>, Failure> {
    let longest = names.iter().map(String::len).max().unwrap_or(0);
    if names.len() > NAMES_MAX || longest > NAME_BYTES_MAX {
        let message = format!(
            "events lists {} tables with names of up to {longest} bytes; the limits are {NAMES_MAX} and \
             {NAME_BYTES_MAX}: use \"*\" for all tables",
            names.len()
        );
        return Err(Failure::new(FailureKind::TooLarge, message));
    }
    Ok(names)
}

/// Begins to record the changes of a new connection, if the settings ask for events.
pub fn attach(connection: &Connection, catalog: &Catalog) {
    RECORDER.set(Recorder { tables: catalog.emitting.clone(), ..Recorder::default() });
    set_hook(connection, !catalog.events.is_empty());
}

fn set_hook(connection: &Connection, is_on: bool) {
    // SAFETY: the connection is open, and the hook does not use its first argument.
    unsafe {
        ffi::sqlite3_preupdate_hook(
            connection.handle(),
            if is_on { Some(record) } else { None },
            ptr::null_mut(),
        )
    };
}

/// Returns the tables whose rows `run` changes, whether they emit events or not.
pub fn changed_tables(
    session: &Session,
    run: impl FnOnce() -> Result<(), Failure>,
) -> Result<BTreeSet<String>, Failure> {
    RECORDER.with_borrow_mut(|recorder| recorder.changed = Some(BTreeSet::new()));
    set_hook(&session.connection, true);
    let result = run();
    set_hook(&session.connection, !session.catalog.events.is_empty());
    let changed = RECORDER.with_borrow_mut(|recorder| recorder.changed.take());
    result.map(|()| changed.unwrap_or_default())
}

/// Forgets the previous command.
pub fn reset() {
    RECORDER.with_borrow_mut(|recorder| {
        recorder.events.clear();
        recorder.savepoints.clear();
        recorder.failure = None;
    });
}

/// The tables that emit events.
pub fn tables() -> BTreeMap<String, Columns> {
    RECORDER.with_borrow(|recorder| recorder.tables.clone())
}

/// Looks the tables up again if the schema has changed.
pub fn refresh_tables(session: &Session) -> Result<(), Failure> {
    if RECORDER.with_borrow(|recorder| recorder.is_stale) { find_tables(session) } else { Ok(()) }
}

/// Looks up the ordinary tables that the settings select.
pub fn find_tables(session: &Session) -> Result<(), Failure> {
    let (connection, wanted) = (&session.connection, &session.catalog.events);
    let is_wanted = |name: &str| wanted.iter().any(|one| one == "*" || one.eq_ignore_ascii_case(name));
    let mut tables = BTreeMap::new();
    if !wanted.is_empty() {
        policy::trusted(|| {
            connection.pragma_query(Some("main"), "table_list", |table| {
                let (name, kind): (String, String) = (table.get("name")?, table.get("type")?);
                if kind == "table" && !name.starts_with("sqlite_") && is_wanted(&name) {
                    let stored = stored_columns(connection, &name)?;
                    tables.insert(name, Columns { has_rowid: !table.get::<_, bool>("wr")?, stored });
                }
                Ok(())
            })
        })?;
    }
    RECORDER.with_borrow_mut(|recorder| (recorder.tables, recorder.is_stale) = (tables, false));
    Ok(())
}

fn stored_columns(connection: &Connection, table: &str) -> rusqlite::Result<Vec<(i32, String)>> {
    let mut columns = Vec::new();
    connection.pragma(Some("main"), "table_xinfo", table, |column| {
        if column.get::<_, i32>("hidden")? != VIRTUAL_COLUMN {
            columns.push((column.get("cid")?, column.get("name")?));
        }
        Ok(())
    })?;
    Ok(columns)
}

/// Records that a statement has changed the schema.
pub fn note_schema_change(session: &Session) {
    if !session.catalog.events.is_empty() {
        RECORDER.with_borrow_mut(|recorder| {
            recorder.is_stale = true;
            if !matches!(recorder.events.last(), Some((Event::SchemaChanged, _))) {
                recorder.push(Event::SchemaChanged);
            }
        });
    }
}

/// Follows a SAVEPOINT, RELEASE or ROLLBACK TO that has succeeded.
pub fn note_savepoint(session: &Session, operation: TransactionOperation, name: &str) {
    RECORDER.with_borrow_mut(|recorder| {
        let Recorder { events, savepoints, is_stale, .. } = recorder;
        let innermost = savepoints.iter().rposition(|(open, _)| open.eq_ignore_ascii_case(name));
        match (operation, innermost) {
            (TransactionOperation::Begin, _) => savepoints.push((name.into(), events.len())),
            (TransactionOperation::Release, Some(depth)) => savepoints.truncate(depth),
            (TransactionOperation::Rollback, Some(depth)) => {
                events.truncate(savepoints[depth].1);
                savepoints.truncate(depth + 1);
                *is_stale |= session.has_changed_schema.get();
            }
            _ => unreachable!("SQLite accepted an unknown savepoint"),
        }
    });
}

/// Fails if the last statement has exceeded a limit on events.
pub fn check_limits() -> Result<(), Failure> {
    RECORDER.with_borrow_mut(|recorder| recorder.failure.take()).map_or(Ok(()), Err)
}

/// Emits the events of a committed transaction.
pub fn emit(ctx: &Context<Event>) {
    for (event, _) in RECORDER.with_borrow_mut(|recorder| std::mem::take(&mut recorder.events)) {
        let table = event.table().to_owned();
        ctx.emit_keyed(&table, event);
    }
}

impl Event {
    /// The table of a row's event, and otherwise nothing.
    fn table(&self) -> &str {
        match self {
            Event::Inserted(change) | Event::Updated(change) | Event::Deleted(change) => &change.table,
            Event::SchemaChanged | Event::Loaded => "",
        }
    }
}

fn too_large(limit: &str) -> Failure {
    let remedy = "change less in one command, or turn the table's events off with `configure`";
    Failure::new(FailureKind::TooLarge, format!("{limit}: {remedy}"))
}

fn event_too_large() -> Failure {
    too_large("the event of one row exceeds 4 MiB of JSON")
}

impl Recorder {
    fn push(&mut self, event: Event) {
        let bytes = value::json_bytes(&event);
        let key_bytes = event.table().len().max("schema-changed".len());
        let total = self.events.last().map_or(0, |(_, total)| *total) + key_bytes + bytes;
        if self.events.len() == EVENTS_MAX {
            self.failure = Some(too_large("the command has more than 10000 events"));
        } else if bytes > EVENT_BYTES_MAX {
            self.failure = Some(event_too_large());
        } else if total > TOTAL_BYTES_MAX {
            self.failure = Some(too_large("the command's events exceed 16 MiB of JSON"));
        } else {
            self.events.push((event, total));
        }
    }
}

/// The pre-update hook.
extern "C" fn record(
    _: *mut c_void,
    handle: *mut ffi::sqlite3,
    operation: c_int,
    database: *const c_char,
    table: *const c_char,
    old_rowid: i64,
    new_rowid: i64,
) {
    // SAFETY: SQLite passes two C strings that outlive this call.
    let (database, table) = unsafe { (CStr::from_ptr(database), CStr::from_ptr(table).to_string_lossy()) };
    RECORDER.with_borrow_mut(|recorder| {
        if let Some(changed) = &mut recorder.changed
            && database == c"main"
            && !changed.contains(&*table)
        {
            changed.insert(table.to_string());
        }
        let is_recorded = database == c"main" && recorder.failure.is_none();
        let Some(columns) = recorder.tables.get(&*table).filter(|_| is_recorded) else { return };
        let old = || read_row(handle, ffi::sqlite3_preupdate_old, columns, old_rowid).map(Some);
        let new = || read_row(handle, ffi::sqlite3_preupdate_new, columns, new_rowid).map(Some);
        let table = table.to_string();
        let event = || match operation {
            ffi::SQLITE_INSERT => Ok(Event::Inserted(RowChange { table, old: None, new: new()? })),
            ffi::SQLITE_UPDATE => Ok(Event::Updated(RowChange { table, old: old()?, new: new()? })),
            _ => Ok(Event::Deleted(RowChange { table, old: old()?, new: None })),
        };
        match event() {
            Ok(event) => recorder.push(event),
            Err(failure) => recorder.failure = Some(failure),
        }
    });
}

/// `sqlite3_preupdate_old` or `sqlite3_preupdate_new`. Unsafe outside of the hook.
type ReadColumn = unsafe extern "C" fn(*mut ffi::sqlite3, c_int, *mut *mut ffi::sqlite3_value) -> c_int;

fn read_row(
    handle: *mut ffi::sqlite3,
    read_column: ReadColumn,
    columns: &Columns,
    rowid: i64,
) -> Result<Row, Failure> {
    let (mut values, mut payload_bytes) = (NamedValues::new(), 0);
    for (position, name) in &columns.stored {
        let mut raw = ptr::null_mut();
        // SAFETY: this runs inside the hook.
        let code = unsafe { read_column(handle, *position, &raw mut raw) };
        if code != ffi::SQLITE_OK || raw.is_null() {
            let code = if code == ffi::SQLITE_OK { ffi::SQLITE_NOMEM } else { code };
            return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None).into());
        }
        // SAFETY: the value is valid until the hook returns, and is copied before that.
        let value = unsafe { borrow_value(raw) };
        payload_bytes += value::payload_bytes(value);
        if payload_bytes > EVENT_BYTES_MAX {
            return Err(event_too_large());
        }
        values.insert(name.clone(), value::from_sqlite(value));
    }
    Ok(Row { rowid: columns.has_rowid.then_some(rowid), values })
}

/// Reads a value of SQLite.
///
/// # Safety
/// The value must stay valid and unchanged for `'a`.
unsafe fn borrow_value<'a>(raw: *mut ffi::sqlite3_value) -> ValueRef<'a> {
    // SAFETY: the value is valid, and its length is read after any conversion.
    unsafe {
        let bytes = |start: *const u8| match ffi::sqlite3_value_bytes(raw) {
            0 => &[][..],
            length => {
                assert!(!start.is_null(), "out of memory for the value of an event");
                slice::from_raw_parts(start, length as usize)
            }
        };
        match ffi::sqlite3_value_type(raw) {
            ffi::SQLITE_INTEGER => ValueRef::Integer(ffi::sqlite3_value_int64(raw)),
            ffi::SQLITE_FLOAT => ValueRef::Real(ffi::sqlite3_value_double(raw)),
            ffi::SQLITE_TEXT => ValueRef::Text(bytes(ffi::sqlite3_value_text(raw))),
            ffi::SQLITE_BLOB => ValueRef::Blob(bytes(ffi::sqlite3_value_blob(raw).cast())),
            _ => ValueRef::Null,
        }
    }
}

//! The instance's connection to SQLite, and the transaction around each command.
//!
//! A connection serves further calls only while a new one would behave the same. It is closed after a change
//! of the schema or the catalog, and when the store has an unexpected version, as after the host has undone a
//! command.

use std::cell::{Cell, RefCell};

use rusqlite::config::DbConfig;
use rusqlite::hooks::TransactionOperation;
use rusqlite::{Connection, OpenFlags, ffi};
use statehouse_guest::typed::{Context, View};

use crate::catalog::{Catalog, Version};
use crate::changes::{self, Event};
use crate::failure::{Failure, FailureKind};
use crate::file::{FILE, File};
use crate::foreign_keys::ForeignKeys;
use crate::statement::ANSWER_BYTES_MAX;
use crate::{platform, policy};

/// Prepared statements that a connection keeps.
const CACHED_STATEMENTS: usize = 32;

/// The host rolls back, so the journal serves only savepoints and the page cache. Changed pages stay in
/// memory until the commit, because the moment of a spill would depend on earlier commands.
const WRITER_PRAGMAS: &str =
    "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; PRAGMA cache_spill = OFF";

thread_local! {
    static IDLE: Cell<Option<Box<Session>>> = const { Cell::new(None) };
}

// SAFETY: this is the signature in sqlite.c.
unsafe extern "C" {
    fn statehouse_reset_counters(connection: *mut ffi::sqlite3);
}

/// A connection, with the state of the current call.
pub struct Session {
    pub connection: Connection,
    pub is_writer: bool,
    pub catalog: Catalog,
    /// Whether the command has changed the schema, if only of temporary tables.
    pub has_changed_schema: Cell<bool>,
    /// The bytes of JSON that the answer may still grow by.
    pub answer_room: Cell<usize>,
    pub foreign_keys: RefCell<ForeignKeys>,
    /// Whether the command's SQL has a BEGIN that still lacks its COMMIT.
    has_begun: Cell<bool>,
}

fn bad_transaction(problem: &str) -> Failure {
    let remedy =
        "each command is one transaction, so send all its statements in one `execute` or `transaction`";
    Failure::new(FailureKind::NotAllowed, format!("{problem}: {remedy}"))
}

/// Runs a query's statements.
pub fn read<T>(view: &View, run: impl FnOnce(&Session) -> Result<T, Failure>) -> Result<T, Failure> {
    let session = Session::begin(view, false)?;
    let result = run(&session);
    // SQLite applies a pragma while it prepares it, even if the query then fails.
    if !policy::take_pragma_was_set() {
        IDLE.set(Some(session));
    }
    result
}

/// Runs a command's statements in a transaction, and emits their events.
pub fn write<T>(
    ctx: &Context<Event>,
    run: impl FnOnce(&Session) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let session = Session::begin(ctx, true)?;
    session.control("BEGIN;")?;
    let result = run(&session).and_then(|answer| {
        if session.has_begun.get() {
            return Err(bad_transaction("BEGIN has no COMMIT"));
        }
        session.foreign_keys.borrow().finish(&session)?;
        session.control("COMMIT;")?;
        session.publish(ctx)?;
        Ok(answer)
    });
    let is_clean = session.connection.is_autocommit() || session.control("ROLLBACK;").is_ok();
    let is_altered = session.has_changed_schema.get() || session.foreign_keys.borrow().was_switched();
    if is_clean && !is_altered && !FILE.with_borrow(File::is_changed) {
        IDLE.set(Some(session));
    }
    result
}

/// Rebuilds the file without its free pages, which SQLite does only outside of a transaction.
pub fn vacuum(ctx: &Context<Event>) -> Result<(), Failure> {
    let session = Session::begin(ctx, true)?;
    session.control("VACUUM;")?;
    session.has_changed_schema.set(true);
    changes::note_schema_change(&session);
    session.publish(ctx)
}

/// Stores a catalog whose changes do not concern the tables that emit events.
pub fn store_catalog(catalog: &Catalog) {
    IDLE.take();
    catalog.write(Version::read());
}

/// Stores a catalog with other settings or another database file, which must pass `check`.
pub fn reconfigure<T>(
    view: &View,
    catalog: &Catalog,
    version: Version,
    check: impl FnOnce(&Connection) -> Result<T, Failure>,
) -> Result<T, Failure> {
    IDLE.take();
    // Nothing is written, but a read-only connection would ignore triggers and CHECK constraints.
    let session = Session::open(catalog.clone(), version, true)?;
    session.reset(view);
    let answer = policy::trusted(|| check(&session.connection))?;
    changes::find_tables(&session)?;
    session.store_tables(version);
    Ok(answer)
}

impl Session {
    /// Takes the idle connection if it fits the store, or opens one.
    fn begin(view: &View, is_writer: bool) -> Result<Box<Session>, Failure> {
        let (version, cached) = (Version::read(), FILE.with_borrow(File::version));
        // A writer keeps its lock, so SQLite would not notice other pages.
        let fits = if is_writer { version == cached } else { version.epoch == cached.epoch };
        let session = match IDLE.take().filter(|idle| fits && idle.is_writer == is_writer) {
            Some(idle) => idle,
            None => Box::new(Session::open(Catalog::read(), version, is_writer)?),
        };
        FILE.with_borrow_mut(|file| file.follow(version));
        // The cache and the store may disagree on the content of free pages, which only auto-vacuum reads.
        if is_writer && FILE.with_borrow(File::has_auto_vacuum) {
            session.connection.release_memory()?;
        }
        session.reset(view);
        Ok(session)
    }

    fn open(catalog: Catalog, version: Version, is_writer: bool) -> Result<Session, Failure> {
        platform::begin_connection();
        FILE.set(File::open(&catalog, version));
        let mode =
            if is_writer { OpenFlags::SQLITE_OPEN_READ_WRITE } else { OpenFlags::SQLITE_OPEN_READ_ONLY };
        let mut connection = Connection::open_with_flags("database", mode)?;
        connection.set_prepared_statement_cache_capacity(CACHED_STATEMENTS);
        if is_writer {
            connection.execute_batch(WRITER_PRAGMAS)?;
        }
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, catalog.foreign_keys)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        changes::attach(&connection, &catalog);
        connection.authorizer(Some(policy::authorize))?;
        let (has_changed_schema, answer_room, foreign_keys, has_begun) = Default::default();
        Ok(Session {
            connection,
            is_writer,
            catalog,
            has_changed_schema,
            answer_room,
            foreign_keys,
            has_begun,
        })
    }

    /// Forgets the previous call.
    fn reset(&self, view: &View) {
        platform::begin_call(view.time_ms());
        changes::reset();
        self.answer_room.set(ANSWER_BYTES_MAX);
        self.foreign_keys.take();
        self.has_begun.set(false);
        // SAFETY: the connection is open.
        unsafe { statehouse_reset_counters(self.connection.handle()) };
    }

    /// Accepts BEGIN and COMMIT in pairs, as dumps and migrations have them. They have no effect.
    pub fn note_transaction(&self, operation: TransactionOperation) -> Result<(), Failure> {
        let begins = operation == TransactionOperation::Begin;
        match self.has_begun.replace(begins) {
            _ if operation == TransactionOperation::Rollback => {
                Err(bad_transaction("ROLLBACK needs a savepoint"))
            }
            true if begins => Err(bad_transaction("BEGIN follows another BEGIN")),
            false if !begins => Err(bad_transaction("COMMIT has no BEGIN")),
            _ => Ok(()),
        }
    }

    /// Runs a statement that users may not run. Its semicolon keeps it apart from theirs in the cache.
    fn control(&self, sql: &str) -> Result<(), Failure> {
        policy::trusted(|| self.connection.prepare_cached(sql)?.raw_execute())?;
        Ok(())
    }

    /// Stores the version after a commit, and emits the events.
    fn publish(&self, ctx: &Context<Event>) -> Result<(), Failure> {
        FILE.with_borrow_mut(File::commit);
        if self.has_changed_schema.get() {
            changes::refresh_tables(self)?;
            self.store_tables(FILE.with_borrow(File::version));
        }
        changes::emit(ctx);
        Ok(())
    }

    /// Stores the catalog with the tables that now emit events.
    fn store_tables(&self, version: Version) {
        let mut catalog = self.catalog.clone();
        catalog.emitting = changes::tables();
        catalog.write(version);
    }
}

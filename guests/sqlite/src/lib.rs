//! A replicated SQLite database, as a typed machine. docs/sqlite.md is the manual.
//!
//! The database file lives in the host's store, one row for each page. Each command is one transaction.
//! Nothing that a connection remembers may change the result of a later command, because the inputs that
//! share an instance depend on how the leader formed its batches.
//!
//! - `value`, `failure`, `table`: the interface's types
//! - `statement`, `parameters`: running SQL; `script`: the place of an error in it
//! - `session`: the connection and its transactions; `policy`, `foreign_keys`: the statements that it refuses
//! - `changes`: events for changed rows; `transfer`: loading and saving files; `schema`: checking loads
//! - `catalog`: the rows in the store; `file`: the database file; `platform`: SQLite's view of the host
#![cfg(target_family = "wasm")]

mod catalog;
mod changes;
mod failure;
mod file;
mod foreign_keys;
mod imports;
mod parameters;
mod platform;
mod policy;
mod schema;
mod script;
mod session;
mod statement;
mod table;
mod transfer;
mod value;

use statehouse_guest::typed::{Context, EndedLease, Type, View, machine};

use crate::catalog::{Catalog, Version};
use crate::changes::Event;
use crate::failure::{Failure, FailureKind};
use crate::parameters::Parameters;
use crate::session::Session;
use crate::statement::{Outcome, Rows, Statement};
use crate::value::{NamedValues, Values};

/// Lets queries share instances too, if the machine's commands do. Each call compares the [`Version`] in the
/// store with that of its caches, and no answer depends on the user.
#[used]
#[unsafe(link_section = "statehouse:checks-caches")]
static CHECKS_CACHES: [u8; 1] = [1];

/// The settings and the size of the database.
#[derive(Type)]
struct Status {
    sqlite_version: String,
    /// The size of the database file.
    bytes: u64,
    foreign_keys: bool,
    /// The tables for which events were requested.
    events: Vec<String>,
    /// The existing tables that emit events.
    emitting: Vec<String>,
    /// The leases of the loads and saves in progress.
    transfers: Vec<u64>,
}

impl Status {
    fn read() -> Status {
        let catalog = Catalog::read();
        Status {
            sqlite_version: rusqlite::version().into(),
            bytes: catalog.image(Version::read()).bytes(),
            foreign_keys: catalog.foreign_keys,
            transfers: catalog.leases().collect(),
            emitting: catalog.emitting.into_keys().collect(),
            events: catalog.events,
        }
    }
}

/// Runs each statement, and adds the position of a failing one to its error.
fn each<S, T>(items: &[S], mut run: impl FnMut(&S) -> Result<T, Failure>) -> Result<Vec<T>, Failure> {
    let numbered = items.iter().zip(0..);
    numbered.map(|(item, position)| run(item).map_err(|failure| failure.at(position))).collect()
}

/// A replicated SQLite database.
#[machine(package = "statehouse:sqlite")]
mod sqlite {
    use super::*;

    /// Runs SQL in one transaction. Without parameters, it may have several statements; the rows are then
    /// those of the last one.
    #[command]
    fn execute(
        ctx: &Context<Event>,
        sql: &str,
        params: Option<Values>,
        named: Option<NamedValues>,
    ) -> Result<Outcome, Failure> {
        let parameters = Parameters::new(&params, &named);
        if statement::is_vacuum(sql) && parameters.is_empty() {
            return session::vacuum(ctx).map(|()| Outcome::default());
        }
        session::write(ctx, |session| session.run(sql, parameters))
    }

    /// Runs one statement with each list of parameters, in one transaction.
    #[command]
    fn execute_many(ctx: &Context<Event>, sql: &str, params: Vec<Values>) -> Result<Outcome, Failure> {
        session::write(ctx, |session| {
            let mut total = Outcome::default();
            each(&params, |values| session.run_again(sql, Parameters::positional(values), &mut total))?;
            Ok(total)
        })
    }

    /// Runs statements in one transaction. If one fails, none has an effect.
    #[command]
    fn transaction(ctx: &Context<Event>, statements: Vec<Statement>) -> Result<Vec<Outcome>, Failure> {
        session::write(ctx, |session| each(&statements, |one| session.run(&one.sql, one.parameters())))
    }

    /// Runs a statement that only reads.
    #[query]
    fn query(
        view: &View,
        sql: &str,
        params: Option<Values>,
        named: Option<NamedValues>,
    ) -> Result<Rows, Failure> {
        session::read(view, |session| session.run(sql, Parameters::new(&params, &named))).map(Rows::from)
    }

    /// Runs several statements that only read, on the same state of the database.
    #[query]
    fn query_many(view: &View, statements: Vec<Statement>) -> Result<Vec<Rows>, Failure> {
        let run = |session: &Session, one: &Statement| session.run(&one.sql, one.parameters());
        session::read(view, |session| each(&statements, |one| run(session, one).map(Rows::from)))
    }

    /// Like `query`, but returns the rows as a table of text.
    #[query]
    fn show(
        view: &View,
        sql: &str,
        params: Option<Values>,
        named: Option<NamedValues>,
    ) -> Result<String, Failure> {
        table::format(&query(view, sql, params, named)?)
    }

    /// Changes the settings that are given. `events` lists the tables whose changed rows emit events; `*`
    /// stands for all.
    #[command]
    fn configure(
        ctx: &Context<Event>,
        events: Option<Vec<String>>,
        foreign_keys: Option<bool>,
    ) -> Result<Status, Failure> {
        let mut catalog = Catalog::read();
        catalog.foreign_keys = foreign_keys.unwrap_or(catalog.foreign_keys);
        catalog.events = events.map(changes::check_names).transpose()?.unwrap_or(catalog.events);
        session::reconfigure(ctx, &catalog, Version::read(), |_| Ok(()))?;
        Ok(Status::read())
    }

    /// The settings and the size of the database.
    #[query]
    fn status(_: &View) -> Status {
        Status::read()
    }

    /// Begins to load a database file of this size. The caller grants the lease, and renews it while the load
    /// lasts. Its end cancels the load.
    #[command]
    fn load_begin(ctx: &Context<Event>, lease: u64, bytes: u64) -> Result<(), Failure> {
        transfer::begin_load(ctx, lease, bytes)
    }

    /// Appends the next part of the file, which must consist of whole pages. Parts of 1 MiB always do.
    #[command]
    fn load_write(_: &Context<Event>, lease: u64, offset: u64, data: Vec<u8>) -> Result<(), Failure> {
        transfer::write(lease, offset, data)
    }

    /// Checks the file, and replaces the database with it. `skip-check` leaves out `PRAGMA integrity_check`,
    /// which reads the whole file, for callers that have run it already.
    #[command]
    fn load_finish(ctx: &Context<Event>, lease: u64, skip_check: Option<bool>) -> Result<(), Failure> {
        transfer::finish_load(ctx, lease, skip_check.unwrap_or(false), transfer::refuse_problems)
    }

    /// Like `load-finish`, but accepts tables and views that need a missing function, collation or tokenizer.
    /// Returns a message for each of them, up to 100.
    #[command]
    fn load_force(
        ctx: &Context<Event>,
        lease: u64,
        skip_check: Option<bool>,
    ) -> Result<Vec<String>, Failure> {
        transfer::finish_load(ctx, lease, skip_check.unwrap_or(false), Ok)
    }

    /// Keeps the current database file readable until the caller's lease ends, while commands go on. Returns
    /// the file's size.
    #[command]
    fn save_begin(ctx: &Context<Event>, lease: u64) -> Result<u64, Failure> {
        transfer::begin_save(ctx, lease)
    }

    /// Reads up to 1 MiB of the file as it was at `save-begin`. The answer is empty at the end.
    #[query]
    fn save_read(_: &View, lease: u64, offset: u64) -> Result<Vec<u8>, Failure> {
        transfer::read(lease, offset)
    }

    /// Creates an empty database. The arguments are those of `configure`.
    #[init]
    fn init(
        ctx: &Context<Event>,
        events: Option<Vec<String>>,
        foreign_keys: Option<bool>,
    ) -> Result<(), Failure> {
        Catalog::new().write(Version::default());
        configure(ctx, events, foreign_keys).map(drop)
    }

    /// Refuses a machine whose state is no database of this module.
    #[upgrade]
    fn upgrade(_: &Context<Event>) -> Result<(), Failure> {
        let remedy = "the machine holds no database that this module can read: create a new machine";
        Catalog::find().map(drop).ok_or_else(|| Failure::new(FailureKind::NotAllowed, remedy))
    }

    #[lease_ended]
    fn lease_ended(ctx: &Context<Event>, _lease: EndedLease) {
        transfer::clean_up(ctx);
    }
}

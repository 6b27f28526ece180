//! Keeps foreign keys intact through migrations.
//!
//! `PRAGMA foreign_keys` lasts for one command, which then ends with a check of all keys. While they are on,
//! SQLite's DROP TABLE first deletes the table's rows, with all ON DELETE actions. That would empty the
//! children of a table that is only being rebuilt, so it is refused unless the children are dropped next.

use std::collections::BTreeMap;

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
use rusqlite::{Connection, OptionalExtension, ffi};

use crate::failure::{Failure, FailureKind};
use crate::policy::{self, Findings};
use crate::session::Session;

/// The effects of the current command on foreign keys.
#[derive(Default)]
pub struct ForeignKeys {
    /// The command's own setting, once it has differed from the machine's.
    own_setting: Option<bool>,
    /// Whether a statement has done something other than set a pragma.
    has_worked: bool,
    /// Whether SQLite counted deferred violations after the latest statement.
    has_deferred_violations: bool,
    /// Whether SQLite's own check at the commit may miss a violation.
    needs_check: bool,
    /// The tables whose rows a DROP TABLE has changed, each with the dropped table.
    cascades: BTreeMap<String, String>,
}

fn violation(message: String) -> Failure {
    Failure {
        code: Some(ffi::SQLITE_CONSTRAINT_FOREIGNKEY),
        ..Failure::new(FailureKind::Constraint, message)
    }
}

impl ForeignKeys {
    /// Whether the command has changed the connection's setting.
    pub fn was_switched(&self) -> bool {
        self.own_setting.is_some()
    }

    /// Follows a command's statement that has succeeded.
    pub fn note_statement(&mut self, session: &Session, findings: &Findings) -> Result<(), Failure> {
        let current = self.own_setting.unwrap_or(session.catalog.foreign_keys);
        if let Some(wanted) = findings.foreign_keys.filter(|wanted| *wanted != current) {
            session.connection.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, wanted)?;
            self.own_setting = Some(wanted);
            self.needs_check |= session.catalog.foreign_keys;
        }
        // `PRAGMA defer_foreign_keys = OFF` makes SQLite forget the violations so far.
        let has_violations = has_deferred_violations(&session.connection);
        self.needs_check |= findings.sets_pragma && self.has_deferred_violations && !has_violations;
        self.has_deferred_violations = has_violations;
        self.has_worked |= !findings.sets_pragma;
        Ok(())
    }

    /// Follows a DROP TABLE, during which rows of the tables `changed` were written.
    pub fn note_drop(
        &mut self,
        connection: &Connection,
        dropped: &str,
        changed: impl IntoIterator<Item = String>,
    ) -> Result<(), Failure> {
        let new = changed.into_iter().map(|table| (table, dropped.to_owned()));
        for (table, parent) in new.chain(std::mem::take(&mut self.cascades)) {
            // Leaves out tables that no longer exist, and those that only a trigger has changed.
            let keys = "SELECT 1 FROM pragma_foreign_key_list(?, 'main')";
            if policy::trusted(|| connection.prepare(keys)?.exists([&table]))? {
                self.cascades.insert(table, parent);
            }
        }
        Ok(())
    }

    /// Fails if a DROP TABLE has changed the rows of a table that still exists.
    pub fn check_cascades(&self) -> Result<(), Failure> {
        let Some((child, parent)) = self.cascades.first_key_value() else { return Ok(()) };
        Err(violation(format!(
            "DROP TABLE {parent} would delete or change rows of {child} through ON DELETE. To rebuild \
             {parent} and keep those rows, begin the command with PRAGMA foreign_keys = OFF. Otherwise \
             DELETE FROM {parent} first"
        )))
    }

    /// Decides whether the command may commit.
    pub fn finish(&self, session: &Session) -> Result<(), Failure> {
        self.check_cascades()?;
        if self.was_switched() && !self.has_worked {
            let remedy = "PRAGMA foreign_keys lasts for one command: send it together with the statements \
                          that need it, or call `configure` with foreign-keys";
            return Err(Failure::new(FailureKind::NotAllowed, remedy));
        }
        if self.needs_check { policy::trusted(|| check_all(&session.connection)) } else { Ok(()) }
    }
}

fn has_deferred_violations(connection: &Connection) -> bool {
    let (status, mut current, mut highest) = (ffi::SQLITE_DBSTATUS_DEFERRED_FKS, 0, 0);
    // SAFETY: the connection is open, and both pointers are valid during the call.
    unsafe { ffi::sqlite3_db_status(connection.handle(), status, &raw mut current, &raw mut highest, 0) };
    current != 0
}

fn check_all(connection: &Connection) -> Result<(), Failure> {
    let first = connection.query_row("PRAGMA main.foreign_key_check", [], |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, Option<i64>>(1)?, row.get::<_, String>(2)?))
    });
    let Some((child, rowid, parent)) = first.optional()? else { return Ok(()) };
    let row = rowid.map_or("a row".into(), |rowid| format!("row {rowid}"));
    Err(violation(format!(
        "FOREIGN KEY constraint failed at the end of the command: {row} of {child} has no parent in \
         {parent}. Add the parent, or change or delete the row, in the same command"
    )))
}

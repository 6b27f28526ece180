//! Runs statements and scripts, and collects their rows within the limit on answers.

use rusqlite::Batch;
use rusqlite::fallible_iterator::FallibleIterator;
use statehouse_guest::typed::Type;

use crate::failure::{Failure, FailureKind};
use crate::parameters::Parameters;
use crate::policy::{Findings, NO_DATA_VERSION};
use crate::session::Session;
use crate::value::{self, NamedValues, Values};
use crate::{changes, script};

/// The contract's limit on an answer, less the frame of one outcome and the brackets of a list.
pub const ANSWER_BYTES_MAX: usize = (4 << 20) - OUTCOME_BYTES_MAX - 2;
/// The most JSON that an outcome needs beside its columns and rows.
const OUTCOME_BYTES_MAX: usize = 104;

/// SQL with its parameters.
#[derive(Type)]
pub struct Statement {
    pub sql: String,
    /// Values for the parameters that `named` leaves open, by their numbers or else in order.
    params: Option<Values>,
    /// Values by name, with or without the `:`, `@` or `$`.
    named: Option<NamedValues>,
}

/// The result of a query.
#[derive(Type)]
pub struct Rows {
    pub columns: Vec<String>,
    pub rows: Vec<Values>,
}

/// The result of a command's statement.
#[derive(Default, Type)]
pub struct Outcome {
    columns: Vec<String>,
    /// The rows of a SELECT or a RETURNING clause.
    rows: Vec<Values>,
    /// The number of rows inserted, updated or deleted, without those of triggers and foreign keys.
    changes: u64,
    /// The rowid of the command's latest insert so far, or 0.
    last_insert_rowid: i64,
}

impl From<Outcome> for Rows {
    fn from(outcome: Outcome) -> Rows {
        Rows { columns: outcome.columns, rows: outcome.rows }
    }
}

impl Statement {
    pub fn parameters(&self) -> Parameters<'_> {
        Parameters::new(&self.params, &self.named)
    }
}

fn without_last_semicolon(sql: &str) -> &str {
    sql.trim_ascii_end().trim_end_matches(';')
}

pub fn is_vacuum(sql: &str) -> bool {
    without_last_semicolon(sql).trim_ascii().eq_ignore_ascii_case("vacuum")
}

pub fn answer_too_large() -> Failure {
    Failure::new(
        FailureKind::TooLarge,
        "the answer exceeds 4 MiB of JSON: read the rows in pages (WHERE id > ? ORDER BY id LIMIT 1000), and \
         large values in parts with substr()",
    )
}

impl Session {
    /// Runs the statements in `sql`.
    pub fn run(&self, sql: &str, parameters: Parameters) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        self.use_answer_room(OUTCOME_BYTES_MAX)?;
        self.run_again(sql, parameters, &mut outcome)?;
        Ok(outcome)
    }

    /// Runs the statements in `sql`, and adds their result to an earlier one.
    pub fn run_again(&self, sql: &str, parameters: Parameters, total: &mut Outcome) -> Result<(), Failure> {
        if sql.contains('\0') {
            let remedy = "the SQL contains a NUL character: send it as UTF-8, and such values as parameters";
            return Err(Failure::new(FailureKind::Sql, remedy));
        }
        Findings::take();
        let single = without_last_semicolon(sql);
        let result = if single.contains(';') {
            self.run_script(sql, parameters, total)
        } else {
            self.run_single(single, parameters, total)
        };
        result.map_err(|failure| {
            let reason = match Findings::take().denial {
                Some(reason) => reason,
                None if failure.message == "cannot VACUUM from within a transaction" => {
                    "send the word VACUUM alone, with `execute`".into()
                }
                None => return failure,
            };
            let Failure { position, line, column, .. } = failure;
            Failure { position, line, column, ..Failure::new(FailureKind::NotAllowed, reason) }
        })
    }

    fn run_single(&self, sql: &str, parameters: Parameters, total: &mut Outcome) -> Result<(), Failure> {
        let mut statement = self.connection.prepare_cached(sql).map_err(|error| {
            // The cache trims the text.
            let offset = script::token_offset(&error, sql.trim_end().len());
            Failure::from(error).at_offset(sql, offset)
        })?;
        let findings = Findings::take();
        let result = self.run_prepared(&mut statement, &findings, parameters, total);
        if !findings.allow_caching() {
            statement.discard();
        }
        result
    }

    /// Runs text that may have several statements. Only the last one's rows are kept, also after a COMMIT.
    fn run_script(&self, sql: &str, parameters: Parameters, total: &mut Outcome) -> Result<(), Failure> {
        // Without the terminator, SQLite would copy the rest of the text for each statement.
        let sql = format!("{sql}\0");
        let mut batch = Batch::new(&self.connection, &sql);
        let (room, rows, columns) = (self.answer_room.get(), total.rows.len(), total.columns.len());
        let place = |failure: Failure, position, token: Option<usize>| {
            let offset = token.unwrap_or_else(|| script::statement_offset(&sql, position));
            failure.at(position).at_offset(&sql, Some(offset))
        };
        let mut position = 0;
        while let Some(prepared) = batch.next().transpose() {
            let mut statement = prepared.map_err(|error| {
                let token = script::token_offset(&error, sql.len());
                place(error.into(), position, token)
            })?;
            if position > 0 && !parameters.is_empty() {
                let remedy = "SQL with parameters must be one statement: use `transaction` or `query-many`";
                return Err(place(Failure::new(FailureKind::Parameters, remedy), position, None));
            }
            let findings = Findings::take();
            if findings.transaction.is_none() || statement.is_explain() != 0 {
                self.answer_room.set(room);
                total.rows.truncate(rows);
                total.columns.truncate(columns);
            }
            self.run_prepared(&mut statement, &findings, parameters, total)
                .map_err(|failure| place(failure, position, None))?;
            Findings::take();
            position += 1;
        }
        if position == 0 { Err(rusqlite::Error::Empty.into()) } else { Ok(()) }
    }

    fn run_prepared(
        &self,
        statement: &mut rusqlite::Statement,
        findings: &Findings,
        parameters: Parameters,
        total: &mut Outcome,
    ) -> Result<(), Failure> {
        let is_executed = statement.is_explain() == 0;
        let writes = is_executed && !statement.readonly();
        let savepoint = findings.savepoint.as_ref().filter(|_| is_executed);
        let transaction = findings.transaction.filter(|_| is_executed);
        if !self.is_writer && transaction.is_some() {
            let remedy = "a query reads one state: leave out BEGIN and COMMIT, and use `query-many`";
            return Err(Failure::new(FailureKind::NotAllowed, remedy));
        } else if findings.reads_data_version && statement.column_names().eq(["data_version"]) {
            return Err(Failure::new(FailureKind::NotAllowed, NO_DATA_VERSION));
        } else if !self.is_writer && (writes || savepoint.is_some() || findings.sets_pragma) {
            return Err(Failure::new(FailureKind::NotAllowed, "a query cannot write: use `execute`"));
        }
        let mut foreign_keys = self.foreign_keys.borrow_mut();
        if !findings.only_drops() {
            foreign_keys.check_cascades()?;
        }
        let changes_schema = writes && findings.changes_schema;
        if changes_schema {
            self.has_changed_schema.set(true);
        }
        if writes && (!changes_schema || findings.dropped_table.is_some()) {
            changes::refresh_tables(self)?;
        }
        parameters.bind(statement)?;
        let before = self.connection.total_changes();
        if let Some(operation) = transaction {
            self.note_transaction(operation)?;
        } else if let Some(table) = &findings.dropped_table {
            let changed = changes::changed_tables(self, || self.collect_rows(statement, total))?;
            foreign_keys.note_drop(&self.connection, table, changed)?;
        } else {
            self.collect_rows(statement, total)?;
        }
        if self.is_writer {
            foreign_keys.note_statement(self, findings)?;
        }
        if changes_schema && findings.changes_main_schema {
            changes::note_schema_change(self);
        } else if writes && !changes_schema && self.connection.total_changes() != before {
            total.changes += self.connection.changes();
        }
        if let Some((operation, name)) = savepoint {
            changes::note_savepoint(self, *operation, name);
        }
        // A cached `DROP TABLE IF EXISTS` that had nothing to do would now run without any findings.
        if changes_schema || (savepoint.is_some() && self.has_changed_schema.get()) {
            self.connection.flush_prepared_statement_cache();
        }
        total.last_insert_rowid = self.connection.last_insert_rowid();
        changes::check_limits()
    }

    fn collect_rows(&self, statement: &mut rusqlite::Statement, total: &mut Outcome) -> Result<(), Failure> {
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            let count = row.as_ref().column_count();
            let (mut values, mut payload_bytes) = (Vec::with_capacity(count), 0);
            for index in 0..count {
                let value = row.get_ref(index)?;
                payload_bytes += value::payload_bytes(value);
                if payload_bytes > ANSWER_BYTES_MAX {
                    return Err(answer_too_large());
                }
                values.push(value::from_sqlite(value));
            }
            self.use_answer_room(value::json_bytes(&values) + 1)?;
            total.rows.push(values);
        }
        drop(rows);
        // The first step may have prepared the statement again, with other columns.
        if total.columns.is_empty() && statement.column_count() > 0 {
            total.columns = statement.column_names().map(String::from).collect();
            self.use_answer_room(value::json_bytes(&total.columns))?;
        }
        Ok(())
    }

    fn use_answer_room(&self, bytes: usize) -> Result<(), Failure> {
        self.answer_room.set(self.answer_room.get().checked_sub(bytes).ok_or_else(answer_too_large)?);
        Ok(())
    }
}

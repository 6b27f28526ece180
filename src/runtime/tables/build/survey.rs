//! Predicts the course of a build from all rows that can affect it, and describes that to people.
//!
//! A survey writes nothing. Its caller keeps the position, so each step may run on a later state.

use prost::Message;

use super::IndexBuilder;
use super::entries::{has_none, own_key};
use super::plan::{PlannedIndex, TableBuild};
use crate::error::{Error, Fault};
use crate::interface::quote;
use crate::machine::view::Table;
use crate::tables::TableDescription;

/// The rows that a library's own pass indexes in a second, as measured for JavaScript with two indexes.
const PASS_ROWS_PER_SECOND: u64 = 1_700;

/// The position and the findings of a survey.
#[derive(Clone, PartialEq, Message)]
pub struct BuildSurvey {
    #[prost(message, repeated, tag = "1")]
    tables: Vec<TableBuild>,
    #[prost(uint32, tag = "2")]
    visited_tables: u32,
    #[prost(bytes = "vec", tag = "3")]
    cursor: Vec<u8>,
    /// For a rollback, which has no rehearsal: the hashes of the values that must become unique.
    #[prost(fixed64, repeated, tag = "4")]
    pub unique_hashes: Vec<u64>,
    /// For a rollback: the names of the tables with a row that cannot be indexed.
    #[prost(string, repeated, tag = "5")]
    pub failed_tables: Vec<String>,
}

impl BuildSurvey {
    pub fn is_done(&self) -> bool {
        self.visited_tables as usize >= self.tables.len()
    }
}

impl IndexBuilder<'_> {
    pub fn begin_survey(&self) -> Result<BuildSurvey, Fault> {
        Ok(BuildSurvey { tables: self.plan_tables()?, ..BuildSurvey::default() })
    }

    /// Examines the next rows of a survey that is not done.
    pub fn continue_survey(&self, survey: &mut BuildSurvey) -> Result<(), Error> {
        let planned = &mut survey.tables[survey.visited_tables as usize];
        let table = self.table(&planned.stored_name);
        let is_open = |index: &PlannedIndex| match self.is_upgrade {
            true => table.version() > 1 && !index.is_ready && !index.is_unstable,
            false => !index.is_ready || index.seeks_duplicates,
        };
        let (rows, next) = match planned.indexes.iter().any(is_open) {
            true => self.next_rows(table, &survey.cursor)?,
            false => (Vec::new(), None),
        };
        let entries = self.entries(planned, &rows)?;
        survey.visited_tables += u32::from(next.is_none());
        survey.cursor = next.unwrap_or_default();
        if self.is_upgrade {
            return Ok(());
        }
        let is_strict = planned.indexes.iter().any(|index| !index.is_ready);
        if is_strict && entries.iter().any(|row| row.failure.is_some()) {
            survey.failed_tables.push(table.name.clone());
            survey.failed_tables.dedup();
        }
        for (row, entries) in rows.iter().zip(entries).filter(|(_, entries)| entries.failure.is_none()) {
            for (index, entry) in planned.indexes.iter().zip(entries.keys) {
                let Some(entry) = entry.filter(|_| index.seeks_duplicates) else { continue };
                let (index, start) = (index.of(table), &entry[..entry.len() - own_key(table, &row.0).len()]);
                if !has_none(index, &start[table.entry_prefix(index).len()..]) {
                    let hash = blake3::hash(start);
                    survey
                        .unique_hashes
                        .push(u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at])));
                }
            }
        }
        Ok(())
    }

    /// Names the indexes and counts that are built before the change, and those for which calls must wait
    /// afterwards. Only a survey that is done knows all of the latter.
    pub fn describe(&self, survey: &BuildSurvey) -> Result<(Vec<String>, Vec<String>), Fault> {
        let (mut ahead, mut afterwards) = (Vec::new(), Vec::new());
        for planned in &survey.tables {
            let table = self.table(&planned.stored_name);
            if self.next_rows(table, &[])?.0.is_empty() {
                continue;
            }
            let name = quote(&table.name);
            for index in &planned.indexes {
                let line = format!("table {name}: the index by {}", index.of(table).fields.join(", "));
                if index.is_unstable && !index.is_ready && survey.is_done() {
                    let seconds = self.count_rows(table)?.div_ceil(PASS_ROWS_PER_SECOND);
                    let cause = "its conversion reads the time or other rows";
                    afterwards.push(format!("{line}, for about {seconds} s, because {cause}"));
                } else {
                    ahead.push(line);
                }
            }
            ahead.extend(self.lacks_count(table)?.then(|| format!("table {name}: the count")));
        }
        Ok((ahead, afterwards))
    }

    /// The number of rows that a build visits.
    pub fn planned_rows(&self) -> Result<u64, Fault> {
        self.plan_tables()?.iter().map(|planned| self.count_rows(self.table(&planned.stored_name))).sum()
    }

    fn count_rows(&self, table: &TableDescription) -> Result<u64, Fault> {
        let mut rows = 0;
        self.visit(Table::Store, (&table.row_prefix(), &[]), |_, _| {
            rows += 1;
            Ok(true)
        })?;
        Ok(rows)
    }
}

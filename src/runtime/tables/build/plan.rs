//! Decides which indexes and counts a change of module must build.

use std::collections::BTreeSet;

use prost::Message;
use serde_json::Value;

use super::IndexBuilder;
use crate::error::Fault;
use crate::machine::indexing::PROGRESS_KEY;
use crate::machine::versions::{FollowedRows, IndexBuild, Safeguards, progress_row};
use crate::tables::{Description, IndexDescription, RowType, TableDescription};

/// The plan of a build, and its position.
#[derive(Clone, PartialEq, Message)]
pub struct BuildProgress {
    /// Identifies the request, so that its repetition continues the build.
    #[prost(string, tag = "1")]
    pub request: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) tables: Vec<TableBuild>,
    /// The number of tables whose rows were all visited.
    #[prost(uint32, tag = "3")]
    pub(super) visited_tables: u32,
    /// The store's key from which the next step goes on.
    #[prost(bytes = "vec", tag = "4")]
    pub(super) cursor: Vec<u8>,
    /// How often the steps have gone through the list of changed rows.
    #[prost(uint32, tag = "5")]
    pub rounds: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TableBuild {
    #[prost(string, tag = "1")]
    pub stored_name: String,
    #[prost(message, repeated, tag = "2")]
    pub indexes: Vec<PlannedIndex>,
    /// The rows up to the cursor that existed when the build began.
    #[prost(uint64, tag = "3")]
    pub rows: u64,
    /// Whether the library should check the entries afterwards: a row has failed, or a conversion has
    /// computed an indexed field.
    #[prost(bool, tag = "4")]
    pub wants_pass: bool,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct PlannedIndex {
    /// Its position in the table's description.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// Whether the present module keeps the same entries, so that the build must delete none.
    #[prost(bool, tag = "2")]
    pub is_shared: bool,
    #[prost(bool, tag = "3")]
    pub is_ready: bool,
    #[prost(bool, tag = "4")]
    pub seeks_duplicates: bool,
    /// Whether a conversion computes an entry from the time or from other rows. The entry is then known only
    /// once the converted row is stored.
    #[prost(bool, tag = "5")]
    pub is_unstable: bool,
}

impl PlannedIndex {
    pub fn of<'a>(&self, table: &'a TableDescription) -> &'a IndexDescription {
        &table.indexes[self.position as usize]
    }
}

impl BuildProgress {
    pub fn of(build: &IndexBuild) -> BuildProgress {
        BuildProgress::decode(build.progress.clone()).unwrap_or_default()
    }

    pub fn visited_rows(&self) -> u64 {
        self.tables.iter().map(|table| table.rows).sum()
    }
}

/// Whether the host can compute a module's entries. That holds for the tables of all four libraries.
pub fn can_build_ahead(next: &Description) -> bool {
    next.tables.iter().all(|table| table.indexes.is_empty() || next.is_editable && table.key != RowType::Any)
}

impl IndexBuilder<'_> {
    /// Plans a build. `None` if the module can change without one.
    pub fn plan(&self, request: &str) -> Result<Option<IndexBuild>, Fault> {
        let tables = self.plan_tables()?;
        let has_leftovers = Safeguards::read(self.view)?.indexes.is_some();
        let lacks_input = !self.is_upgrade && self.present.maintained() != self.next.maintained();
        if tables.is_empty() && !has_leftovers && !lacks_input {
            return Ok(None);
        }
        let followed = tables.iter().map(|table| self.table(&table.stored_name).row_prefix());
        let followed =
            followed.chain([PROGRESS_KEY.to_vec()]).map(|prefix| FollowedRows { prefix, growth: 0 });
        let (before, after) = (entry_prefixes(self.present), entry_prefixes(self.next));
        Ok(Some(IndexBuild {
            followed: followed.collect(),
            added: after.difference(&before).cloned().collect(),
            removed: before.difference(&after).cloned().collect(),
            progress: BuildProgress { request: request.into(), tables, ..Default::default() }
                .encode_to_vec()
                .into(),
            ..IndexBuild::default()
        }))
    }

    pub(super) fn plan_tables(&self) -> Result<Vec<TableBuild>, Fault> {
        let migrations =
            serde_json::from_slice(&progress_row(self.view)?.unwrap_or_default()).unwrap_or_default();
        let mut tables = Vec::new();
        for table in &self.next.tables {
            let (before, mut indexes) = (self.present.stored_table(table.stored_name()), Vec::new());
            for (position, index) in (0..).zip(&table.indexes) {
                let own =
                    before.and_then(|it| it.indexes.iter().find(|own| own.definition == index.definition));
                let is_ready = own.is_some() && self.get(&table.ready_key(index))?.is_some();
                let seeks_duplicates = index.is_unique && !(is_ready && own.is_some_and(|own| own.is_unique));
                // Another conversion or default may give the same row another entry.
                let may_differ = has_unconverted_rows(&migrations, table)
                    || before
                        .zip(own)
                        .is_some_and(|(before, own)| defaults(before, own) != defaults(table, index));
                if !is_ready || seeks_duplicates || may_differ {
                    let is_shared = own.is_some();
                    indexes.push(PlannedIndex {
                        position,
                        is_shared,
                        is_ready,
                        seeks_duplicates,
                        is_unstable: false,
                    });
                }
            }
            if !indexes.is_empty() || self.lacks_count(table)? {
                tables.push(TableBuild {
                    stored_name: table.stored_name().into(),
                    indexes,
                    ..Default::default()
                });
            }
        }
        Ok(tables)
    }

    pub(super) fn lacks_count(&self, table: &TableDescription) -> Result<bool, Fault> {
        Ok(table.is_counted && self.get(&table.count_key())?.is_none())
    }
}

fn entry_prefixes(description: &Description) -> BTreeSet<Vec<u8>> {
    let tables = description.tables.iter();
    tables.flat_map(|table| table.indexes.iter().map(|index| table.entry_prefix(index))).collect()
}

fn has_unconverted_rows(migrations: &Value, table: &TableDescription) -> bool {
    let mut records = migrations["tables"].as_array().into_iter().flatten();
    let is_done = |it: &Value| it["table"] == table.stored_name() && it["done"] == true && it["failed"] == 0;
    table.version() > 1 && !records.any(is_done)
}

fn defaults<'a>(table: &'a TableDescription, index: &IndexDescription) -> Vec<Option<&'a str>> {
    let RowType::Record(fields) = table.value() else { return Vec::new() };
    let default = |name: &String| fields.iter().find(|field| field.name == *name)?.default.as_deref();
    index.fields.iter().map(default).collect()
}

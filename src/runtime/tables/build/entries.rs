//! Computes the entries of rows, and finds duplicates among them.

use std::collections::HashMap;

use bytes::Bytes;

use super::plan::TableBuild;
use super::{IndexBuilder, RawRow};
use crate::error::Error;
use crate::interface::migrations::split_version;
use crate::interface::quote;
use crate::machine::call::limits::KEY_BYTES_MAX;
use crate::machine::versions::StoreWrite;
use crate::machine::view::Table;
use crate::tables::{IndexDescription, RowType, TableDescription, key};

const UNNAMED: &str = "which `statehouse machine rehearse` names";

/// The entries of one row.
pub(super) struct RowEntries {
    /// For each planned index, unless the entry is unknown or too long.
    pub keys: Vec<Option<Vec<u8>>>,
    pub failure: Option<String>,
}

/// Returns the entries of a row with this JSON. Without JSON, the stored fields stand in for it. So a look-up
/// finds an unreadable row and fails, instead of overlooking it.
fn entries_of(
    table: &TableDescription,
    planned: &TableBuild,
    row: &RawRow,
    json: Option<&str>,
) -> Vec<Option<Vec<u8>>> {
    let json = json.unwrap_or_else(|| str::from_utf8(split_version(&row.1).1).unwrap_or_default());
    planned.indexes.iter().map(|index| entry_of(table, index.of(table), &row.0, json)).collect()
}

fn entry_of(table: &TableDescription, index: &IndexDescription, key: &[u8], json: &str) -> Option<Vec<u8>> {
    let entry = [&table.entry_prefix(index), &index.encode_fields(json).ok()?, own_key(table, key)].concat();
    (entry.len() <= KEY_BYTES_MAX).then_some(entry)
}

/// The store's key of a row, without the table's name.
pub(super) fn own_key<'a>(table: &TableDescription, key: &'a [u8]) -> &'a [u8] {
    &key[table.stored_name().len() + 1..]
}

fn shown_key(table: &TableDescription, key: &[u8]) -> String {
    format!("{:.100}", table.key.decode_key(key).unwrap_or_else(|| format!("0x{}", hex::encode(key))))
}

/// Whether one of an entry's fields is none, which is never a duplicate.
pub(super) fn has_none(index: &IndexDescription, mut fields: &[u8]) -> bool {
    index.types.iter().any(|ty| {
        let json = key::read(ty, &mut fields);
        matches!(ty, RowType::Option(_)) && json.as_deref() == Some("null")
    })
}

impl IndexBuilder<'_> {
    /// Computes the entries of rows of the present state, and notes in the plan how far they can be trusted.
    pub(super) fn entries(
        &self,
        planned: &mut TableBuild,
        rows: &[RawRow],
    ) -> Result<Vec<RowEntries>, Error> {
        if planned.indexes.is_empty() {
            return Ok(rows.iter().map(|_| RowEntries { keys: Vec::new(), failure: None }).collect());
        }
        let (table, mut all, mut computed) = (self.table(&planned.stored_name), Vec::new(), Vec::new());
        for (row, json) in rows.iter().zip((self.read_rows)(table, rows, false)?) {
            let keys = entries_of(table, planned, row, json.as_deref().ok());
            if split_version(&row.1).0 != table.version() && keys != entries_of(table, planned, row, None) {
                computed.push(all.len());
            }
            let too_long = || format!("its entry would exceed {KEY_BYTES_MAX} bytes");
            all.push(RowEntries { failure: json.err().or(keys.contains(&None).then(too_long)), keys });
        }
        planned.wants_pass |= !computed.is_empty() || all.iter().any(|row| row.failure.is_some());
        let again = Vec::from_iter(computed.iter().map(|at| rows[*at].clone()));
        for (at, json) in computed.into_iter().zip((self.read_rows)(table, &again, true)?) {
            let other = entries_of(table, planned, &rows[at], json.as_deref().ok());
            for ((index, entry), other) in planned.indexes.iter_mut().zip(&mut all[at].keys).zip(other) {
                index.is_unstable |= entry.take_if(|entry| Some(&*entry) != other.as_ref()).is_some();
            }
        }
        Ok(all)
    }

    /// Returns the writes that add each row's entries. Fails at a duplicate, or at a row without entries.
    pub(super) fn additions(
        &self,
        planned: &mut TableBuild,
        rows: &[RawRow],
    ) -> Result<Vec<Vec<StoreWrite>>, Error> {
        let (table, mut all, mut seen) = (self.table(&planned.stored_name), Vec::new(), HashMap::new());
        let is_strict = !self.accepts_data_loss && planned.indexes.iter().any(|index| !index.is_ready);
        for (row, RowEntries { keys, failure }) in rows.iter().zip(self.entries(planned, rows)?) {
            let (key, mut writes) = (own_key(table, &row.0), Vec::new());
            if let Some(why) = failure.as_ref().filter(|_| is_strict) {
                let problem = match self.names_rows {
                    true => {
                        format!("has the row {}, which cannot be indexed: {why:.300}", shown_key(table, key))
                    }
                    false => format!("has a row that cannot be indexed, {UNNAMED}"),
                };
                let other = ". With `--accept-data-loss`, only the calls that read it fail";
                return Err(self.refusal(table, &problem, other));
            }
            for (index, entry) in planned.indexes.iter().zip(keys) {
                let Some(entry) = entry else { continue };
                if index.seeks_duplicates && failure.is_none() {
                    self.check_unique(
                        table,
                        index.of(table),
                        entry.split_at(entry.len() - key.len()),
                        &mut seen,
                    )?;
                }
                if !index.is_shared || self.get(&entry)?.is_none() {
                    writes.push(StoreWrite { key: entry, value: Some(Bytes::new()) });
                }
            }
            all.push(writes);
        }
        Ok(all)
    }

    /// Returns the writes that delete the entries which the build has added for each former row.
    pub(super) fn deletions(
        &self,
        planned: &TableBuild,
        rows: &[RawRow],
    ) -> Result<Vec<Vec<StoreWrite>>, Error> {
        if planned.indexes.iter().all(|index| index.is_shared) {
            return Ok(vec![Vec::new(); rows.len()]);
        }
        let table = self.table(&planned.stored_name);
        let of_row = |(row, json): (&RawRow, Result<String, String>)| {
            let entries = planned.indexes.iter().zip(entries_of(table, planned, row, json.as_deref().ok()));
            let own = entries.filter_map(|(index, entry)| entry.filter(|_| !index.is_shared));
            own.map(|key| StoreWrite { key, value: None }).collect()
        };
        Ok(rows.iter().zip((self.read_rows)(table, rows, true)?).map(of_row).collect())
    }

    /// Fails if another row's entry has the same `start`. `seen` has the entries of this step.
    fn check_unique(
        &self,
        table: &TableDescription,
        index: &IndexDescription,
        (start, key): (&[u8], &[u8]),
        seen: &mut HashMap<Vec<u8>, Vec<u8>>,
    ) -> Result<(), Error> {
        if has_none(index, &start[table.entry_prefix(index).len()..]) {
            return Ok(());
        }
        let check = |other: &[u8]| {
            // The row may have changed since it got its entry.
            let stored = [&table.row_prefix(), other].concat();
            let Some(row) = self.get(&stored)? else { return Ok(()) };
            let json = (self.read_rows)(table, &[(stored.clone(), row)], false)?.remove(0).ok();
            if !json
                .and_then(|json| entry_of(table, index, &stored, &json))
                .is_some_and(|it| it.starts_with(start))
            {
                return Ok(());
            }
            let [first, second] = [other.min(key), other.max(key)].map(|key| shown_key(table, key));
            let fields = index.fields.join(", ");
            let rows = match self.names_rows {
                true => format!("the rows {first} and {second}"),
                false => format!("two rows, {UNNAMED}"),
            };
            Err(self.refusal(table, &format!("has the same {fields} in {rows}"), ""))
        };
        let mut result = seen.insert(start.to_vec(), key.to_vec()).map_or(Ok(()), |other| check(&other));
        self.visit(Table::Store, (start, start), |entry, _| {
            if result.is_ok() && entry[start.len()..] != *key {
                result = check(&entry[start.len()..]);
            }
            Ok(result.is_ok())
        })?;
        result
    }

    fn refusal(&self, table: &TableDescription, problem: &str, other_remedy: &str) -> Error {
        let name = &self.present.stored_table(table.stored_name()).unwrap_or(table).name;
        Error::FailedPrecondition(format!(
            "the table {} {problem}\nMend that with `statehouse table put {} {name}` or `table delete`, and \
             try again{other_remedy}",
            quote(name),
            self.machine
        ))
    }
}

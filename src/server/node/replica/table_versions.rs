//! Finds rows whose version is too new for a module, so that a machine does not switch to such a module.
//!
//! The row of progress names the tables that have versions. The module itself says which versions it knows:
//! on an empty store, its library reports those that it declares. `tables::compare` replaces this check for
//! modules that describe their tables.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::machine::OpenMachine;
use crate::error::{Error, Fault};
use crate::id::Digest;
use crate::interface::migrations::{MIGRATIONS_QUERY, TableMigration, split_version, table_migrations};
use crate::machine::call::CallState;
use crate::machine::guest::{Components, Ending, QueryView, Unready};
use crate::machine::versions::progress_row;
use crate::machine::view::{MemoryView, Span, Table, View};

/// A table is searched up to this many bytes. The rest of a larger one is assumed to have converted rows.
const SEARCHED_BYTES_MAX: usize = 64 << 20;

impl OpenMachine {
    /// Describes rows that `module` cannot read, such as `the rows of version 2 in the table "accounts"`.
    /// `None` if there are none. Blocks, and loads the module if the machine's tables have versions.
    pub(in crate::node) fn rows_too_new_for(&self, module: Digest) -> Result<Option<String>, Error> {
        if progress_row(&*self.replica.read_state().view)?.is_none() {
            return Ok(None);
        }
        let declared = self.declared_tables(module)?;
        Ok(find_newer_rows(&*self.replica.read_state().view, &declared)?)
    }

    /// The same for an upgrade to `module`. It ignores the tables whose versions the present module lacks
    /// too, so that an abandoned table does not hinder every later upgrade.
    pub(in crate::node) fn rows_lost_with(&self, module: Digest) -> Result<Option<String>, Error> {
        let state = self.replica.read_state();
        let Some(present) = state.applied.module.filter(|present| *present != module) else {
            return Ok(None);
        };
        let (in_use, mut declared) = (self.declared_tables(present)?, self.declared_tables(module)?);
        let recorded = table_migrations(&progress_row(&*state.view)?.unwrap_or_default());
        declared.extend(recorded.into_iter().filter(|own| in_use.iter().all(|used| used.table != own.table)));
        Ok(find_newer_rows(&*state.view, &declared)?)
    }

    fn declared_tables(&self, module: Digest) -> Result<Vec<TableMigration>, Error> {
        let mut guest = self.components.clone().component(module).map_err(|unready| match unready {
            Unready::Absent(_) => {
                Error::Unavailable(format!("the module {module} has not reached this node: try again"))
            }
            Unready::Unfit(why) => Error::Guest(why),
            Unready::Fault(fault) => Error::Fault(fault),
        })?;
        let (seen, applied) = (QueryView::default(), self.replica.read_state().applied);
        let call_state = CallState::for_query(Arc::new(MemoryView::default()), seen, &applied);
        match guest.instance()?.query(call_state, seen, MIGRATIONS_QUERY).1 {
            Ending::Answer(answer) => Ok(table_migrations(&answer)),
            // A module without versions need not know the query.
            Ending::Refused(_) | Ending::Trapped(_) => Ok(Vec::new()),
            Ending::Exhausted(why) => {
                Err(Error::Guest(format!("the module {module} does not report its tables: {why}")))
            }
            Ending::Fault(fault) => Err(Error::Fault(fault)),
        }
    }
}

fn find_newer_rows(view: &dyn View, declared: &[TableMigration]) -> Result<Option<String>, Fault> {
    for TableMigration { table, version, .. } in table_migrations(&progress_row(view)?.unwrap_or_default()) {
        let known = declared.iter().find(|own| own.table == table).map_or(1, |own| own.version);
        if version > known && has_row_above(view, &table, known)? {
            let name = &table[..table.floor_char_boundary(100)];
            return Ok(Some(format!("the rows of version {version} in the table {name:?}")));
        }
    }
    Ok(None)
}

/// Whether a table has a row of a version above `known`. A migration converts the first rows first.
fn has_row_above(view: &dyn View, table: &str, known: u64) -> Result<bool, Fault> {
    let [start, end] = [0u8, 1].map(|last| [table.as_bytes(), &[last]].concat());
    let (mut bytes, mut is_found) = (0, false);
    view.try_scan(Table::Store, Span { start: &start, end: Some(&end) }, |key, row| {
        bytes += key.len() + row.len();
        is_found = split_version(row).0 > known || bytes > SEARCHED_BYTES_MAX;
        Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(is_found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stored_row_of_an_unknown_version_is_too_new() {
        let progress = |version: u64| {
            format!(r#"{{"tables":[{{"table":"t","version":{version},"failed":0,"failures":[]}}]}}"#)
        };
        for (row, known, is_too_new) in
            [("7", 1, false), ("v2:7", 1, true), ("v2:7", 2, false), ("v3:7", 2, true), ("v3:7", 3, false)]
        {
            let mut view = MemoryView::default();
            for (key, value) in
                [("\0migrations", &*progress(3)), ("t\0a", "7"), ("t\0b", row), ("tt\0", "v9:")]
            {
                view.put(Table::Store, key.into(), Some(value.to_owned().into()));
            }
            let found = find_newer_rows(&view, &table_migrations(progress(known).as_bytes())).unwrap();
            assert_eq!(found.is_some(), is_too_new, "{row} with version {known}");
        }
    }
}

//! Finds the rows that a migration has recorded as failed, and that were since rewritten or deleted.

use crate::error::Fault;
use crate::id::Digest;
use crate::interface::migrations::{split_version, table_migrations};
use crate::machine::versions::{self, progress_row};
use crate::machine::view::{Table, View};
use crate::node::module_cache::ModuleCache;
use crate::tables::TableDescription;

/// The number of rows that the last migration could not convert, without those known to be mended. Blocks.
pub(in crate::node) fn unconverted_rows(
    view: &dyn View,
    module: Option<Digest>,
    cache: &ModuleCache,
) -> Result<u32, Fault> {
    let mut rows = versions::unconverted_rows(view)?;
    let description = module.filter(|_| rows > 0).and_then(|module| cache.description(module).ok().flatten());
    let Some(description) = description else { return Ok(rows) };
    for migration in table_migrations(&progress_row(view)?.unwrap_or_default()) {
        let table = description.stored_table(&migration.table);
        let Some(table) = table.filter(|table| table.version() == migration.version) else { continue };
        for (key, _) in migration.failures.iter().take(100) {
            rows = rows.saturating_sub(u32::from(is_mended(view, table, key)?));
        }
    }
    Ok(rows)
}

/// Whether the row with this JSON as its key is gone, or has the present version and type.
pub fn is_mended(view: &dyn View, table: &TableDescription, key: &str) -> Result<bool, Fault> {
    let Ok(key) = table.key.encode_key(key) else { return Ok(false) };
    let Some(row) = view.get(Table::Store, &[table.row_prefix(), key].concat())? else { return Ok(true) };
    let (version, json) = split_version(&row);
    Ok(version == table.version()
        && str::from_utf8(json).is_ok_and(|json| table.value().canonical(json).is_ok()))
}

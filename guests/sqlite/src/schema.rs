//! Finds the parts of a loaded schema that need a function, collation or module that this SQLite lacks.
//!
//! SQLite resolves these names only for a statement that needs them. So each kind of statement is prepared
//! for each table and view, which also covers defaults, checks, generated columns, indexes and triggers.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ffi};

use crate::failure::Failure;

const PROBLEMS_MAX: usize = 100;
/// SQLite's messages about a missing feature. Other errors, such as that of a view of a dropped table, are
/// the same in the program that wrote the file.
const MISSING_FEATURES: [&str; 8] = [
    "no such collation",
    "no such function",
    "no such module",
    "no such table: main.dbstat",
    "no such table: main.generate_series",
    "no such tokenizer",
    "unknown function",
    "wrong number of arguments to function",
];

/// Returns a message for each table or view that cannot be fully used. Fails for a virtual table that cannot
/// be opened, because it could not even be dropped.
pub fn find_problems(connection: &Connection) -> Result<Vec<String>, Failure> {
    // The error of a malformed foreign key would hide the others.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    let mut objects = connection.prepare(
        "SELECT type, name, type = 'table' AND rootpage = 0 FROM sqlite_schema \
         WHERE type IN ('table', 'view')",
    )?;
    let mut problems = Vec::new();
    for object in objects.query_map([], |row| <(String, String, bool)>::try_from(row))? {
        let (kind, name, is_virtual) = object?;
        let problem =
            if is_virtual { try_virtual_table(connection, &name) } else { try_table(connection, &name) };
        let named =
            |failure: Failure| Failure::new(failure.kind, format!("{kind} {name}: {}", failure.message));
        if let Some(problem) = problem.map_err(named)?.filter(|_| problems.len() < PROBLEMS_MAX) {
            problems.push(named(problem).message);
        }
    }
    Ok(problems)
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the error if it names a missing feature. Fails for a damaged file or a lack of memory.
fn missing_feature<T>(result: rusqlite::Result<T>) -> Result<Option<Failure>, Failure> {
    let Err(failure) = result.map_err(Failure::from) else { return Ok(None) };
    if failure.code.is_some_and(|code| code & 0xff != ffi::SQLITE_ERROR) {
        return Err(failure);
    }
    Ok(MISSING_FEATURES.iter().any(|words| failure.message.contains(words)).then_some(failure))
}

fn try_virtual_table(connection: &Connection, name: &str) -> Result<Option<Failure>, Failure> {
    let table = quoted(name);
    connection.prepare(&format!("SELECT * FROM {table}"))?;
    // FTS5 looks its tokenizer up at the first search.
    let search = connection.prepare(&format!("SELECT 1 FROM {table}('word')"));
    missing_feature(search.and_then(|mut search| search.exists([])))
}

fn try_table(connection: &Connection, name: &str) -> Result<Option<Failure>, Failure> {
    let (table, mut comparisons, mut assignments) = (quoted(name), Vec::new(), Vec::new());
    let listed = connection.pragma(Some("main"), "table_xinfo", name, |row| {
        let column = quoted(&row.get::<_, String>("name")?);
        comparisons.push(format!("{column} < ''"));
        if row.get::<_, i32>("hidden")? == 0 {
            assignments.push(format!("{column} = {column}"));
        }
        Ok(())
    });
    if listed.is_err() {
        return missing_feature(listed);
    }
    let statements = [
        format!("SELECT {} FROM {table}", comparisons.join(", ")),
        format!("INSERT INTO {table} DEFAULT VALUES"),
        format!("UPDATE {table} SET {}", assignments.join(", ")),
        format!("DELETE FROM {table}"),
    ];
    statements.iter().find_map(|sql| missing_feature(connection.prepare(sql)).transpose()).transpose()
}

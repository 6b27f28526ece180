//! Reads the reports of guest libraries on the versions of their tables. `docs/encoding.md` defines them.

use serde_json::Value;

/// The query that a guest library answers with the progress of each table above version 1.
pub const MIGRATIONS_QUERY: &[u8] = br#"{"$migrations":{}}"#;

/// Further tables of a report are ignored.
const TABLES_MAX: usize = 1_000;

/// The conversion of one table.
#[derive(Debug, PartialEq, Eq)]
pub struct TableMigration {
    pub table: String,
    pub version: u64,
    /// The number of rows that could not be converted.
    pub failed: u64,
    /// The first of those rows: their keys, and the reasons.
    pub failures: Vec<(String, String)>,
}

/// Reads a row of progress, or an answer to [`MIGRATIONS_QUERY`]. Other bytes have no tables.
pub fn table_migrations(json: &[u8]) -> Vec<TableMigration> {
    let report: Value = serde_json::from_slice(json).unwrap_or_default();
    let tables = report.get("tables").unwrap_or(&report).as_array().into_iter().flatten();
    tables.take(TABLES_MAX).filter_map(|table| read_table(table.get("migration").unwrap_or(table))).collect()
}

fn read_table(table: &Value) -> Option<TableMigration> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let failures = table["failures"].as_array()?.iter();
    Some(TableMigration {
        table: table["table"].as_str()?.to_owned(),
        version: table["version"].as_u64()?,
        failed: text(&table["failed"]).parse().ok()?,
        failures: failures.map(|failure| (text(&failure["key"]), text(&failure["reason"]))).collect(),
    })
}

/// Splits a row into its version and its JSON. The rows of versions above 1 begin with `vN:`.
pub fn split_version(row: &[u8]) -> (u64, &[u8]) {
    let split = || {
        let rest = row.strip_prefix(b"v")?;
        let (digits, rest) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        Some((str::from_utf8(digits).ok()?.parse::<u64>().ok()?, rest.strip_prefix(b":")?))
    };
    split().unwrap_or((1, row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_rows_of_progress_and_the_answer_are_read_alike() {
        let table = r#"{"table":"t","version":2,"failed":"7","failures":[{"key":"1","reason":"no"}]}"#;
        let failures = vec![("1".to_owned(), "no".to_owned())];
        let expected = [TableMigration { table: "t".into(), version: 2, failed: 7, failures }];
        for json in [
            format!("[{table}]"),
            format!(r#"{{"tables":[{}]}}"#, table.replace("\"7\"", "7")),
            format!(r#"{{"tables":[{{"migration":{table}}}]}}"#),
        ] {
            assert_eq!(table_migrations(json.as_bytes()), expected, "{json}");
        }
        assert!(table_migrations(b"[1]").is_empty() && table_migrations(b"text").is_empty());
    }
}

//! Reads the row in which a guest library records how far its indexes and counts are built.

use serde_json::Value;

use super::parse::COUNT_MAX;

/// The latest pass over one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexProgress {
    /// The stored name.
    pub table: String,
    pub is_done: bool,
    pub visited: u64,
    /// The number of rows that could not be read or indexed.
    pub failed: u64,
    /// The number of rows that repeat a unique value.
    pub duplicates: u64,
    /// The first rows of both kinds: their keys, and the reasons.
    pub failures: Vec<(String, String)>,
}

/// Reads the row of progress. Other bytes have no tables.
pub fn index_progress(row: &[u8]) -> Vec<IndexProgress> {
    let progress: Value = serde_json::from_slice(row).unwrap_or_default();
    progress["tables"].as_array().into_iter().flatten().take(COUNT_MAX).filter_map(read_table).collect()
}

fn read_table(table: &Value) -> Option<IndexProgress> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let number = |name: &str| text(&table[name]).parse::<u64>().ok();
    let failures = table["failures"].as_array()?.iter();
    Some(IndexProgress {
        table: table["table"].as_str()?.to_owned(),
        is_done: table["done"].as_bool()?,
        visited: number("visited")?,
        failed: number("failed")?,
        duplicates: number("duplicates")?,
        failures: failures.map(|failure| (text(&failure["key"]), text(&failure["reason"]))).collect(),
    })
}

//! A table of a running machine, and the requests about it.

use anyhow::{anyhow, ensure};
use bytes::Bytes;

use super::TableName;
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::interface::json_string;
use crate::messages::tables::{KeyValue, ReadRequest, Row, WriteRequest, WriteResponse};
use crate::tables::{Description, RowType, TableDescription};

pub(super) struct RemoteTable {
    pub client: Client,
    pub name: TableName,
    pub table: TableDescription,
    pub command_bytes_max: usize,
}

impl TableName {
    pub async fn open(&self, global: &Global) -> anyhow::Result<RemoteTable> {
        let client = global.client()?;
        // It outlasts an election, and names the remedy for a missing right or description.
        client.list_tables(&self.machine, false).await?;
        let described = client.describe_tables(&self.machine).await?;
        let table = self.find_in(&described.description)?;
        Ok(RemoteTable {
            client,
            name: self.clone(),
            table,
            command_bytes_max: described.command_bytes_max as usize,
        })
    }

    pub fn find_in(&self, description: &str) -> Result<TableDescription, Error> {
        Description::parse(description)
            .map_err(Error::Invalid)?
            .table(&self.table)
            .cloned()
            .map_err(Error::NotFound)
    }

    pub fn read_request(&self) -> ReadRequest {
        ReadRequest { machine: self.machine.clone(), table: self.table.clone(), ..ReadRequest::default() }
    }

    pub fn write_request(&self, rows: Vec<KeyValue>, expected: Option<Bytes>) -> WriteRequest {
        let TableName { machine, table } = self.clone();
        WriteRequest { machine, table, rows, expected, idempotency_key: String::new() }
    }
}

impl RemoteTable {
    /// The JSON of a key on the command line. A tuple is `a,1`, or JSON.
    pub fn key(&self, word: &str) -> Result<String, Usage> {
        let ty = &self.table.key;
        let key = match ty {
            RowType::Tuple(parts) if !word.starts_with('[') => match word.split(',').count() == parts.len() {
                true => (parts.iter().zip(word.split(',')).map(|(part, word)| part.canonical_word(word)))
                    .collect::<Result<Vec<_>, _>>()
                    .map(|parts| format!("[{}]", parts.join(","))),
                false => Err(format!("expected {ty}: {} parts between commas, or a JSON array", parts.len())),
            },
            _ => ty.canonical_word(word),
        };
        key.map_err(|why| Usage(format!("the key {word:?}: {why}")))
    }

    /// Finds the rows of keys, or of lists of values in an index: as many as fit into a page, and at least
    /// one. A missing row has an empty key.
    pub async fn look_up(&self, index: &[String], keys: &[String]) -> anyhow::Result<Vec<Row>> {
        let request = ReadRequest {
            index: index.to_vec(),
            keys: keys.to_vec(),
            details: true,
            ..self.name.read_request()
        };
        let rows = self.client.read_rows(request).await?.rows;
        ensure!(
            (1..=keys.len()).contains(&rows.len()),
            "the node answered {} keys with {} rows",
            keys.len(),
            rows.len()
        );
        Ok(rows)
    }
}

/// Fails if a write was refused.
pub fn accepted(response: WriteResponse) -> anyhow::Result<WriteResponse> {
    match &response.refusal {
        Some(refusal) => Err(anyhow!("nothing was changed: {}", output::printable_lines(&refusal.message))),
        None => Ok(response),
    }
}

/// A row as one object of JSON.
pub fn row_json(row: &Row) -> String {
    if row.error.is_empty() {
        return format!(r#"{{"key":{},"value":{}}}"#, row.key, row.value);
    }
    let key = if row.key.starts_with("0x") { json_string(&row.key) } else { row.key.clone() };
    format!(r#"{{"key":{key},"error":{}}}"#, json_string(&row.error))
}

/// Names a row that has an error.
pub fn unreadable(row: &Row) -> String {
    output::printable_lines(&format!("the row {} cannot be read: {}", row.key, row.error))
}

//! A table of a running machine, and the requests about it.

use anyhow::{anyhow, ensure};
use bytes::Bytes;

use super::TableName;
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::interface::{json_elements, json_string};
use crate::messages::tables::{KeyValue, ReadRequest, Row, WriteRequest, WriteResponse};
use crate::tables::{Description, IndexDescription, RowType, TableDescription};

pub(super) struct RemoteTable {
    pub client: Client,
    pub name: TableName,
    pub table: TableDescription,
    pub description: Description,
    pub command_bytes_max: usize,
}

impl TableName {
    pub async fn open(&self, global: &Global) -> anyhow::Result<RemoteTable> {
        Ok(self.open_if_declared(global).await??)
    }

    /// The inner error says that the module does not declare the table.
    pub async fn open_if_declared(&self, global: &Global) -> anyhow::Result<Result<RemoteTable, Error>> {
        let client = global.client()?;
        // It outlasts an election, and names the remedy for a missing right or description.
        client.list_tables(&self.machine, false).await?;
        let described = client.describe_tables(&self.machine).await?;
        ClusterVersion(described.cluster_version).check_served().map_err(Error::FailedPrecondition)?;
        let description = Description::parse(&described.description).map_err(Error::Invalid)?;
        let table = description.table(&self.table).cloned().map_err(Error::NotFound);
        Ok(table.map(|table| RemoteTable {
            client,
            name: self.clone(),
            table,
            description,
            command_bytes_max: described.command_bytes_max as usize,
        }))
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
        WriteRequest { machine, table, rows, expected, ..WriteRequest::default() }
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

    /// A write of values that are meant for the table's version as it was read.
    pub fn put_request(&self, rows: Vec<KeyValue>, expected: Option<Bytes>) -> WriteRequest {
        WriteRequest { version: self.table.version(), ..self.name.write_request(rows, expected) }
    }

    /// A read of the range that words on the command line give: the first parts, and bounds on the next.
    pub fn range(
        &self,
        index: Option<&IndexDescription>,
        values: &[String],
        [from, to]: [&Option<String>; 2],
    ) -> Result<ReadRequest, Usage> {
        let types: &[RowType] = match (index, &self.table.key) {
            (Some(index), _) => &index.types,
            (None, RowType::Tuple(parts)) => parts,
            (None, key) => std::slice::from_ref(key),
        };
        let json = |at: usize, word: &str| match types.get(at) {
            Some(RowType::Option(_)) if word.is_empty() => Ok("null".to_owned()),
            Some(ty) => ty.canonical_word(word).map_err(Usage),
            None => {
                Err(Usage(format!("{word:?} is one value too many: the key or index has {}", types.len())))
            }
        };
        let tuple = match values {
            [word] if index.is_none() && matches!(self.table.key, RowType::Tuple(_)) => self.key(word).ok(),
            _ => None,
        };
        let equal: Vec<String> = match &tuple {
            Some(key) => json_elements(key).map_err(Usage)?.into_iter().map(str::to_owned).collect(),
            None => values.iter().enumerate().map(|(at, word)| json(at, word)).collect::<Result<_, _>>()?,
        };
        Ok(ReadRequest {
            index: index.map(|index| index.fields.clone()).unwrap_or_default(),
            from: from.as_deref().map(|word| json(equal.len(), word)).transpose()?,
            to: to.as_deref().map(|word| json(equal.len(), word)).transpose()?,
            equal,
            ..self.name.read_request()
        })
    }

    /// Finds the rows of keys, or of lists of values in an index: as many as fit into a page, and at least
    /// one. A missing row has an empty key.
    pub async fn look_up(&self, request: ReadRequest, keys: &[String]) -> anyhow::Result<Vec<Row>> {
        let request = ReadRequest { keys: keys.to_vec(), details: true, ..request };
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

/// Whether the machine can generate the keys of a table.
pub fn has_ids(table: &TableDescription) -> bool {
    matches!(&table.key, RowType::Scalar(ty) if ty.integer_range().is_some())
}

/// The id in the JSON of a key; 0 if the machine would never generate that key.
pub fn id_of(table: &TableDescription, key: &str) -> u64 {
    if has_ids(table) { key.trim_matches('"').parse().unwrap_or(0) } else { 0 }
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

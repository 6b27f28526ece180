//! The host's part of a manager's write to a table: its conditions, and the changes that no guest library
//! makes. So they work with every library. From cluster version 10 on.
//!
//! Stored logs have no separate field for this. The command is therefore the guest's JSON, a zero byte,
//! and the [`EditTerms`]. No earlier command of a manager has that byte.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::apply::{Abort, BatchRun};
use super::batch::{Act, Operation};
use super::guest::Input;
use super::outcome::{HostCode, Outcome, Refusal};
use super::table_editor::editor_of;
use super::versions::StoreWrite;
use super::view::{Direction, Span, Table};
use crate::error::Fault;
use crate::id::Digest;

/// The code of a refusal because a row is not as expected. The libraries use it too.
const ROW_CHANGED_CODE: u32 = 5;
/// The code of a refusal because the machine runs another module. The message is that module's digest.
pub const MODULE_CHANGED_CODE: u32 = 6;
/// The length of the [`row_digest`] of a row that exists.
pub const ROW_DIGEST_BYTES: usize = 16;
/// One purge ends after this many keys, or bytes of keys and values.
const PURGED_KEYS_MAX: usize = 2_000;
const PURGED_BYTES_MAX: usize = 4 << 20;
/// The cursor of a purge is the beginning of a key.
const CURSOR_BYTES_MAX: usize = 256;

/// The conditions of a write, and the host's own changes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EditTerms {
    /// The digest of the module with whose description the write was checked; empty for any.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    /// The table's stored name.
    #[prost(string, tag = "2")]
    pub table: String,
    #[prost(message, repeated, tag = "3")]
    pub rows: Vec<RowCondition>,
    /// After the write, the table's last generated id is at least this.
    #[prost(uint64, tag = "4")]
    pub last_id: u64,
    /// Deletes the first keys of a table that the module does not declare, instead of calling the guest.
    #[prost(bool, tag = "5")]
    pub purges: bool,
    /// The key at which the last purge ended. Skipping the deleted keys again would take ever longer.
    #[prost(bytes = "vec", tag = "6")]
    pub cursor: Vec<u8>,
}

/// The state in which a row must be.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RowCondition {
    /// The row's position in the command.
    #[prost(uint32, tag = "1")]
    pub position: u32,
    /// Its encoded key, without the table's name.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub digest: Vec<u8>,
}

impl EditTerms {
    /// The command with the guest's JSON and these terms.
    pub fn command(&self, json: &[u8]) -> Bytes {
        [json, b"\0", &self.encode_to_vec()].concat().into()
    }
}

/// Identifies the bytes of a row. A missing row has no bytes, and an empty digest.
pub fn row_digest(row: &[u8]) -> Vec<u8> {
    if row.is_empty() { Vec::new() } else { blake3::hash(row).as_bytes()[..ROW_DIGEST_BYTES].to_vec() }
}

/// The store's key of a table's last generated id.
pub fn last_id_key(stored_name: &str) -> Vec<u8> {
    format!("\0id\0{stored_name}").into_bytes()
}

/// Reads the value of that key.
pub fn last_id(row: Option<&[u8]>) -> u64 {
    row.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()).unwrap_or(0)
}

/// The guest's JSON and the encoded terms, if the operation is a write with terms.
pub(super) fn split(operation: &Operation) -> Option<(Bytes, &[u8])> {
    editor_of(&operation.user)?;
    let Some(Act::Command(command)) = &operation.act else { return None };
    let at = command.iter().position(|byte| *byte == 0)?;
    Some((command.slice(..at), &command[at + 1..]))
}

/// The bytes that the guest gets of an operation, if that is a command.
pub fn guest_command(operation: &Operation) -> Option<Bytes> {
    let Some(Act::Command(command)) = &operation.act else { return None };
    Some(split(operation).map_or_else(|| command.clone(), |(json, _)| json))
}

/// Removes the conditions of a manager's write, so that a copy of the machine with another module applies it.
pub fn drop_conditions(operation: &mut Operation) {
    if let Some((json, terms)) = split(operation)
        && let Ok(terms) = EditTerms::decode(terms)
    {
        let terms = EditTerms { module: Vec::new(), rows: Vec::new(), ..terms };
        operation.act = Some(Act::Command(terms.command(&json)));
    }
}

impl BatchRun<'_> {
    /// Applies a manager's write if its conditions hold.
    pub(super) fn edit_table(&mut self, module: Digest, json: Bytes, terms: &[u8]) -> Result<Outcome, Abort> {
        let Ok(terms) = EditTerms::decode(terms) else { return Ok(Outcome::Host(HostCode::Invalid)) };
        if !terms.module.is_empty() && terms.module != module.0 {
            return Ok(Outcome::Refused(Refusal { code: MODULE_CHANGED_CODE, message: module.to_string() }));
        }
        for RowCondition { position, key, digest } in &terms.rows {
            let row = self.host_rows().0.get(Table::Store, &[terms.table.as_bytes(), b"\0", key].concat())?;
            if row_digest(&row.unwrap_or_default()) != *digest {
                let message = format!("row {position}: the row has changed since it was read: read it again");
                return Ok(Outcome::Refused(Refusal { code: ROW_CHANGED_CODE, message }));
            }
        }
        if terms.purges {
            return Ok(self.purge_table(&terms.table, terms.cursor)?);
        }
        let outcome = self.input(Input::Command(json))?;
        if terms.last_id > 0 && matches!(outcome, Outcome::Ok(_)) {
            let key = last_id_key(&terms.table);
            if last_id(self.host_rows().0.get(Table::Store, &key)?.as_deref()) < terms.last_id {
                self.write_store(
                    &[StoreWrite { key, value: Some(terms.last_id.to_string().into()) }],
                    false,
                )?;
            }
        }
        Ok(outcome)
    }

    /// Deletes the count and the marks first, so that no module trusts them after an interruption, and the
    /// rows last. The last id stays.
    fn purge_table(&mut self, table: &str, mut cursor: Vec<u8>) -> Result<Outcome, Fault> {
        let (mut keys, mut bytes, mut rows) = (Vec::new(), 0, 0);
        for kind in ["\0count\0", "\0ready\0", "\0i\0", "\0order\0", ""] {
            let separator = if kind == "\0count\0" { "" } else { "\0" };
            let (start, end) = (format!("{kind}{table}{separator}"), format!("{kind}{table}\x01"));
            let follows_cursor = !matches!(kind, "\0count\0" | "\0ready\0");
            let start =
                if follows_cursor { start.into_bytes().max(cursor.clone()) } else { start.into_bytes() };
            if start.as_slice() >= end.as_bytes() {
                continue;
            }
            let span = Span { start: &start, end: Some(end.as_bytes()) };
            self.host_rows().0.scan(Table::Store, span, Direction::Forward, &mut |key, value| {
                if keys.len() == PURGED_KEYS_MAX || bytes >= PURGED_BYTES_MAX {
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                rows += u32::from(kind.is_empty());
                keys.push(key.to_vec());
                if follows_cursor {
                    key[..key.len().min(CURSOR_BYTES_MAX)].clone_into(&mut cursor);
                }
                ControlFlow::Continue(())
            })?;
        }
        let next = Vec::from_iter(cursor.iter().map(u8::to_string)).join(",");
        let answer = format!(r#"{{"deleted":{rows},"purged":{},"next":[{next}]}}"#, keys.len());
        self.tally.commands += u64::from(!keys.is_empty());
        self.write_store(
            &Vec::from_iter(keys.into_iter().map(|key| StoreWrite { key, value: None })),
            false,
        )?;
        Ok(Outcome::Ok(answer.into()))
    }
}

//! Sends an operator's writes to the guest's library, as commands of the reserved user.
//!
//! Must never copy a client's text into a command unchecked: it could name other rows than the audit log.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use serde_json::Value;

use super::{Tables, check_row_count, undescribed};
use crate::error::Error;
use crate::id::Digest;
use crate::interface::json_string;
use crate::machine::outcome::{HostCode, Outcome, Refusal};
use crate::machine::table_editor::DELETION;
use crate::machine::table_edits::{EditTerms, MODULE_CHANGED_CODE, ROW_DIGEST_BYTES, RowCondition};
use crate::messages::tables::write_refusal::Cause;
use crate::messages::tables::{WriteRefusal, WriteRequest, WriteResponse};
use crate::node::commands::{Command, Once};
use crate::node::requester::Requester;
use crate::tables::{CONFLICT_CODE, DUPLICATE_CODE, Description, INDEX_NOT_READY_CODE, TableDescription};
use crate::time;

/// How often a write is prepared while the machine changes its module.
const ATTEMPTS_MAX: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableWrite {
    Put,
    Delete,
    Reindex,
    Purge,
}

impl Tables {
    /// Applies a write once. It is charged to `requester`.
    pub async fn write(
        &self,
        requester: &Requester,
        kind: TableWrite,
        mut request: WriteRequest,
    ) -> Result<WriteResponse, Error> {
        check_row_count(request.rows.len().max(request.conditions.len()))?;
        if request.idempotency_key.is_empty() {
            request.idempotency_key = hex::encode(time::secret());
        }
        let machine = request.machine.as_str();
        self.find(machine).await?;
        // The command names the module, so a repetition after an upgrade has other bytes.
        let fingerprint =
            blake3::Hasher::new().update(&[kind as u8]).update(&request.encode_to_vec()).finalize();
        let (editor, mut text) = (requester.as_table_editor(), request.idempotency_key.clone());
        let mut module = self.modules.confirmed_module(machine).await?;
        for attempt in 0..ATTEMPTS_MAX {
            let (json, terms) = self.prepare_write(kind, &request, module).await?;
            let once = Once::FingerprintedKey(text.clone(), Box::new(fingerprint));
            let command = Command::new(terms.command(json.as_bytes()), once);
            let (applied, reason) = self.commands.send(&editor, machine, command).await?;
            let Some(present) = other_module(&applied.outcome) else {
                return response(applied.outcome, reason);
            };
            // That refusal is stored, so a repetition of the request arrives at the same next key.
            (module, text) = (present, format!("{fingerprint}-{attempt}"));
        }
        Err(Error::FailedPrecondition(format!(
            "nothing was written: {machine:?} changed its module during each of {ATTEMPTS_MAX} attempts. Try \
             again"
        )))
    }

    /// Checks a write against a module's description. Returns the guest's command and the host's terms.
    async fn prepare_write(
        &self,
        kind: TableWrite,
        request: &WriteRequest,
        module: Digest,
    ) -> Result<(String, EditTerms), Error> {
        let machine = request.machine.as_str();
        let description = self.modules.description(module).await?.ok_or_else(|| undescribed(machine))?;
        if !description.is_editable {
            return Err(Error::FailedPrecondition(format!(
                "the module of {machine:?} does not describe its tables as `editable`: use its own commands"
            )));
        }
        let module = module.0.to_vec();
        if kind == TableWrite::Purge {
            check_undeclared(&description, &request.table)?;
            let terms = EditTerms {
                module,
                table: request.table.clone(),
                purges: true,
                cursor: request.cursor.to_vec(),
                ..EditTerms::default()
            };
            // A full disk admits it as a deletion.
            return Ok((format!("{DELETION}null}}"), terms));
        }
        let table = description.table(&request.table).map_err(Error::NotFound)?;
        if request.version != 0 && request.version != table.version() {
            return Err(Error::FailedPrecondition(format!(
                "the table {} has changed from version {} to {} meanwhile, so the values may have another \
                 meaning now: check them, and begin again",
                table.name,
                request.version,
                table.version()
            )));
        }
        let json = command(kind, table, request, self.config.limits.command_bytes_max)?;
        let last_id = request.last_id;
        if last_id > 0 {
            table
                .key
                .canonical(&last_id.to_string())
                .map_err(|why| Error::Invalid(format!("the last id: {why}")))?;
        }
        let (rows, table) = (conditions(table, request)?, table.stored_name().to_owned());
        Ok((json, EditTerms { module, table, rows, last_id, ..EditTerms::default() }))
    }
}

/// The machine's module, if it has refused a write that was prepared for another.
fn other_module(outcome: &Outcome) -> Option<Digest> {
    match outcome {
        Outcome::Refused(Refusal { code: MODULE_CHANGED_CODE, message }) => message.parse().ok(),
        _ => None,
    }
}

/// Fails unless the keys of a table with this stored name belong to no declared table.
fn check_undeclared(description: &Description, name: &str) -> Result<(), Error> {
    if name.is_empty() || name.contains('\0') {
        return Err(Error::Invalid("the name of a table is not empty, and has no zero byte".into()));
    }
    description.stored_table(name).map_or(Ok(()), |table| {
        Err(Error::FailedPrecondition(format!(
            "the module declares the table {name} as {}: use that name",
            table.name
        )))
    })
}

fn conditions(table: &TableDescription, request: &WriteRequest) -> Result<Vec<RowCondition>, Error> {
    let mut conditions = Vec::<RowCondition>::new();
    for expected in &request.conditions {
        let is_valid = [0, ROW_DIGEST_BYTES].contains(&expected.digest.len())
            && conditions.last().is_none_or(|last| last.position < expected.row);
        let Some(row) = request.rows.get(expected.row as usize).filter(|_| is_valid) else {
            return Err(Error::Invalid(format!(
                "the condition on row {} is invalid: name rows of the request in ascending order, with \
                 digests of 0 or {ROW_DIGEST_BYTES} bytes",
                expected.row
            )));
        };
        let key = table.key.encode_key(&row.key).map_err(Error::Invalid)?;
        conditions.push(RowCondition { position: expected.row, key, digest: expected.digest.to_vec() });
    }
    Ok(conditions)
}

fn command(
    kind: TableWrite,
    table: &TableDescription,
    request: &WriteRequest,
    bytes_max: u64,
) -> Result<String, Error> {
    let name = json_string(&table.name);
    let mut command = match kind {
        TableWrite::Put => format!(r#"{{"$put":{{"table":{name},"rows":["#),
        TableWrite::Delete | TableWrite::Purge => format!(r#"{DELETION}{{"table":{name},"keys":["#),
        TableWrite::Reindex => return Ok(format!(r#"{{"$reindex":{{"table":{name}}}}}"#)),
    };
    for (at, row) in request.rows.iter().enumerate() {
        let invalid = |why: String| Error::Invalid(format!("the row with the key {:.100}: {why}", row.key));
        let mut element = table.key.canonical(&row.key).map_err(invalid)?;
        if kind == TableWrite::Put {
            element = format!("[{element},{}]", table.value().canonical(&row.value).map_err(invalid)?);
        }
        command.extend([if at > 0 { "," } else { "" }, element.as_str()]);
        // Defaults can make the rows far larger than the request.
        if command.len() as u64 > bytes_max {
            return Err(Error::TooLarge(format!(
                "the rows exceed the limit of {bytes_max} bytes: send fewer, or raise \
                 `limits.command_bytes_max`"
            )));
        }
    }
    let expected =
        request.expected.as_ref().map(|bytes| format!(r#","expected":"{}""#, STANDARD.encode(bytes)));
    Ok(format!("{command}]{}}}}}", expected.unwrap_or_default()))
}

fn response(outcome: Outcome, reason: Option<String>) -> Result<WriteResponse, Error> {
    let too_much = |message: String| WriteRefusal { cause: Cause::TooMuch as i32, message, row: None };
    let refusal = match outcome {
        Outcome::Ok(answer) => {
            let counts: Value = serde_json::from_slice(&answer).unwrap_or_default();
            let [added, changed, unchanged, deleted, purged] =
                ["added", "changed", "unchanged", "deleted", "purged"]
                    .map(|name| counts[name].as_u64().unwrap_or_default());
            let next = serde_json::from_value::<Vec<u8>>(counts["next"].clone()).unwrap_or_default().into();
            return Ok(WriteResponse { added, changed, unchanged, deleted, purged, next, refusal: None });
        }
        Outcome::Refused(refusal) => write_refusal(&refusal),
        Outcome::Host(HostCode::Exhausted) => {
            too_much("the write used up its fuel: raise the machine's setting `input_fuel`".into())
        }
        // A guest also traps at the limits on its memory and its writes.
        Outcome::Host(HostCode::Trapped) => {
            too_much(format!("the guest trapped: {}", reason.as_deref().unwrap_or("see the node's log")))
        }
        Outcome::Host(code) => return Err(Error::Guest(format!("the write was not applied: {code:?}"))),
    };
    Ok(WriteResponse { refusal: Some(refusal), ..WriteResponse::default() })
}

fn write_refusal(refusal: &Refusal) -> WriteRefusal {
    let cause = match refusal.code {
        DUPLICATE_CODE => Cause::Duplicate,
        INDEX_NOT_READY_CODE => Cause::IndexNotReady,
        CONFLICT_CODE => Cause::Conflict,
        _ => Cause::Invalid,
    };
    let numbered = refusal.message.strip_prefix("row ").and_then(|rest| rest.split_once(": "));
    let (row, message) = numbered.and_then(|(row, text)| Some((row.parse::<u32>().ok()?, text))).unzip();
    WriteRefusal { cause: cause as i32, message: message.unwrap_or(&refusal.message).to_owned(), row }
}

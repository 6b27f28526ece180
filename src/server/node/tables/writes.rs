//! Sends an operator's writes to the guest's library, as commands of the reserved user.
//!
//! Must never copy a client's text into a command unchecked: it could name other rows than the audit log.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{Tables, check_row_count, undescribed};
use crate::error::Error;
use crate::interface::json_string;
use crate::machine::idempotency::key::IdempotencyKey;
use crate::machine::outcome::{HostCode, Outcome, Refusal};
use crate::machine::table_editor::DELETION;
use crate::messages::tables::write_refusal::Cause;
use crate::messages::tables::{WriteRefusal, WriteRequest, WriteResponse};
use crate::node::requester::Requester;
use crate::tables::{CONFLICT_CODE, DUPLICATE_CODE, INDEX_NOT_READY_CODE, TableDescription};
use crate::time;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableWrite {
    Put,
    Delete,
    Reindex,
}

impl Tables {
    /// Applies a write once. It is charged to `requester`.
    pub async fn write(
        &self,
        requester: &Requester,
        kind: TableWrite,
        mut request: WriteRequest,
    ) -> Result<WriteResponse, Error> {
        check_row_count(request.rows.len())?;
        if request.idempotency_key.is_empty() {
            request.idempotency_key = hex::encode(time::secret());
        }
        let machine = request.machine.as_str();
        self.find(machine).await?;
        let description =
            self.modules.machine_description(machine).await?.ok_or_else(|| undescribed(machine))?;
        if !description.is_editable {
            return Err(Error::FailedPrecondition(format!(
                "the module of {machine:?} does not describe its tables as `editable`: use its own commands"
            )));
        }
        let table = description.table(&request.table).map_err(Error::NotFound)?;
        let command = command(kind, table, &request, self.config.limits.command_bytes_max)?;
        let key = IdempotencyKey { text: &request.idempotency_key, fingerprint: None };
        let editor = requester.as_table_editor();
        let (applied, reason) =
            self.commands.apply_idempotent(&editor, machine, command.into(), key, None).await?;
        response(applied.outcome, reason)
    }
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
        TableWrite::Delete => format!(r#"{DELETION}{{"table":{name},"keys":["#),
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
            let [added, changed, unchanged, deleted] = ["added", "changed", "unchanged", "deleted"]
                .map(|name| counts[name].as_u64().unwrap_or_default());
            return Ok(WriteResponse { added, changed, unchanged, deleted, refusal: None });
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

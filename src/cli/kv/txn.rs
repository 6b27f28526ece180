//! Parses transactions of the key-value machine, written as JSON.

use std::ffi::OsString;

use clap::Args;
use serde_json::{Value, json};

use super::{pair_json, range_json, span};
use crate::cli::Usage;
use crate::cli::input::object::{self, Found, Object};
use crate::cli::input::{duration, payload};
use crate::kv::messages::{
    Compare, CompareResult, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp, Response,
    ResponseOp, TargetUnion, TxnRequest, TxnResponse,
};

pub const HELP: &str = "\
The transaction is JSON. If all conditions in `compare` hold, `success` runs, else `failure`:
  {
    \"compare\": [{\"key\": \"colour\", \"target\": \"value\", \"is\": \"=\", \"value\": \"green\"}],
    \"success\": [{\"put\": {\"key\": \"colour\", \"value\": \"blue\"}},
                {\"delete\": {\"key\": \"old/\", \"prefix\": true}}],
    \"failure\": [{\"get\": {\"key\": \"colour\"}}]
  }
A target is value, version, create_revision, mod_revision or lease; `is` is one of = != < >.
A step is a put, get, delete or txn. A put may have a \"ttl\" (\"30s\") or a \"lease\" (a number).
A key that does not exist has the version 0.
Bytes that are not text are written {\"hex\": \"00ff\"}.

Examples:
  statehouse kv txn @transfer.json
  statehouse kv txn '{\"success\": [{\"put\": {\"key\": \"a\", \"value\": \"1\"}},
                               {\"put\": {\"key\": \"b\", \"value\": \"2\"}}]}'";

#[derive(Debug, Args)]
pub struct Txn {
    /// The transaction
    #[arg(value_name = "JSON|@FILE|-")]
    transaction: OsString,
}

impl Txn {
    pub fn request(&self) -> anyhow::Result<TxnRequest> {
        Ok(parse(&payload::text(&self.transaction)?)?)
    }
}

fn parse(text: &str) -> Result<TxnRequest, Usage> {
    let read = || transaction(&Found::document(&object::parse(text)?));
    read().map_err(|Usage(why)| {
        Usage(format!("cannot parse the transaction: {why}; see `statehouse kv txn --help`"))
    })
}

fn transaction(found: &Found) -> Result<TxnRequest, Usage> {
    let fields = found.object(&["compare", "success", "failure"])?;
    Ok(TxnRequest {
        compare: fields.each("compare", condition)?,
        success: fields.each("success", step)?,
        failure: fields.each("failure", step)?,
    })
}

fn condition(found: &Found) -> Result<Compare, Usage> {
    let fields = found.object(&["key", "prefix", "target", "is", "value"])?;
    let (key, range_end) = keys(&fields)?;
    let target = fields.need("target")?;
    let value = fields.need("value")?;
    let operand = match target.text()? {
        "value" => TargetUnion::Value(value.bytes()?),
        "version" => TargetUnion::Version(value.integer()?),
        "create_revision" => TargetUnion::CreateRevision(value.integer()?),
        "mod_revision" => TargetUnion::ModRevision(value.integer()?),
        "lease" => TargetUnion::Lease(value.integer()?),
        _ => return target.expected("value, version, create_revision, mod_revision or lease"),
    };
    let relation = fields.need("is")?;
    let result = match relation.text()? {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return relation.expected("one of = != < >"),
    };
    Ok(Compare { range_end, ..Compare::new(key, result, operand) })
}

fn step(found: &Found) -> Result<RequestOp, Usage> {
    let (kind, step) = found.one_of(&["put", "get", "delete", "txn"])?;
    let range = || keys(&step.object(&["key", "prefix"])?);
    let request = match kind {
        "put" => Request::RequestPut(put(&step)?),
        "get" => {
            let (key, range_end) = range()?;
            Request::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() })
        }
        "delete" => {
            let (key, range_end) = range()?;
            Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
        }
        _ => Request::RequestTxn(transaction(&step)?),
    };
    Ok(RequestOp { request: Some(request) })
}

fn put(found: &Found) -> Result<PutRequest, Usage> {
    let fields = found.object(&["key", "value", "lease", "ttl"])?;
    let ttl = |found: Found| match found.text() {
        Ok(text) => duration::ttl_ms(text).or_else(|why| found.expected(&format!("a time ({why})"))),
        Err(_) => found.expected("a time in quotes, such as \"30s\""),
    };
    Ok(PutRequest {
        key: fields.need("key")?.bytes()?,
        value: fields.need("value")?.bytes()?,
        lease: fields.get("lease").map_or(Ok(0), |lease| lease.integer())?,
        ttl_ms: fields.get("ttl").filter(|ttl| !ttl.is_null()).map(ttl).transpose()?,
        ..PutRequest::default()
    })
}

/// Returns the range of keys that `key` and `prefix` select.
fn keys(fields: &Object) -> Result<(Vec<u8>, Vec<u8>), Usage> {
    let prefix = fields.get("prefix").map_or(Ok(false), |prefix| prefix.truth())?;
    Ok(span(fields.need("key")?.bytes()?, prefix))
}

pub fn answer_json(answer: &TxnResponse) -> Value {
    json!({
        "revision": answer.revision(),
        "succeeded": answer.succeeded,
        "responses": answer.responses.iter().map(step_json).collect::<Vec<_>>(),
    })
}

fn step_json(step: &ResponseOp) -> Value {
    match &step.response {
        Some(Response::ResponseRange(found)) => json!({ "get": range_json(found, false) }),
        Some(Response::ResponsePut(put)) => {
            json!({ "put": { "prev_kv": put.prev_kv.as_ref().map(pair_json) } })
        }
        Some(Response::ResponseDeleteRange(gone)) => json!({ "delete": { "deleted": gone.deleted } }),
        Some(Response::ResponseTxn(answer)) => json!({ "txn": answer_json(answer) }),
        None => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_the_help_are_understood() {
        let example = &HELP[HELP.find('{').unwrap()..HELP.find("A target").unwrap()];
        let transaction = parse(example).unwrap();
        assert_eq!(transaction.compare.len(), 1);
        assert_eq!(transaction.compare[0].target_union, Some(TargetUnion::Value(b"green".to_vec())));
        assert_eq!((transaction.success.len(), transaction.failure.len()), (2, 1));
        let Some(Request::RequestDeleteRange(delete)) = &transaction.success[1].request else {
            panic!("the second step deletes");
        };
        assert_eq!(delete.range_end, b"old0");
        let last = &HELP[HELP.rfind("txn '").unwrap() + 5..HELP.len() - 1];
        assert_eq!(parse(last).unwrap().success.len(), 2);
    }

    #[test]
    fn nested_transactions_and_bytes_are_understood() {
        let text = r#"{"success": [{"txn": {"failure": [{"put": {"key": {"hex": "00ff"}, "value": ""}}]}}]}"#;
        let transaction = parse(text).unwrap();
        let Some(Request::RequestTxn(inner)) = &transaction.success[0].request else {
            panic!("a transaction within");
        };
        let Some(Request::RequestPut(put)) = &inner.failure[0].request else { panic!("a put") };
        assert_eq!(put.key, [0, 255]);
    }

    #[test]
    fn mistakes_are_reported_with_their_position_and_the_expected_input() {
        for (bad, expected) in [
            ("", "EOF while parsing"),
            ("[]", "the document must be an object, and is an array"),
            (r#"{"sucess": []}"#, "`sucess` is unknown; valid keys: `compare`, `success`, `failure`"),
            (r#"{"success": [{"drop": {"key": "a"}}]}"#, "`success[0].drop` is unknown; valid keys: `put`"),
            (r#"{"success": [{}]}"#, "`success[0]` must have exactly one of `put`"),
            (r#"{"success": [{"put": {"key": "a"}}]}"#, "`success[0].put.value` is missing"),
            (r#"{"success": [{"put": {"key": "a", "value": 4}}]}"#, "`success[0].put.value` must be text"),
            (
                r#"{"success": [{"put": {"key": "a", "value": "b", "prefix": true}}]}"#,
                "`success[0].put.prefix` is unknown",
            ),
            (
                r#"{"compare": [{"key": "a", "target": "value", "is": "=", "value": 4}]}"#,
                "`compare[0].value` must be text, or {\"hex\": \"00ff\"} for other bytes, and is the number",
            ),
            (
                r#"{"compare": [{"key": "a", "target": "version", "is": "=", "value": "4"}]}"#,
                "`compare[0].value` must be a whole number, and is the text \"4\"",
            ),
            (
                r#"{"compare": [{"key": "a", "target": "version", "is": "==", "value": 4}]}"#,
                "`compare[0].is` must be one of = != < >, and is the text \"==\"",
            ),
            (
                r#"{"compare": [{"key": "a", "target": "size", "is": "=", "value": 4}]}"#,
                "`compare[0].target` must be value, version,",
            ),
            (r#"{"success": [{"get": {"key": {"hex": "0"}}}]}"#, "`success[0].get.key.hex` must be pairs"),
            (
                r#"{"success": [{"put": {"key": "a", "value": "b", "ttl": "0s"}}]}"#,
                "`success[0].put.ttl` must be a time (a time to live of 0s: it may be 1ms",
            ),
            (
                r#"{"success": [{"put": {"key": "a", "value": "b", "ttl": 30}}]}"#,
                "`success[0].put.ttl` must be a time in quotes, such as \"30s\"",
            ),
            (r#"{"failure": [{"txn": {"success": 1}}]}"#, "`failure[0].txn.success` must be an array"),
        ] {
            let error = parse(bad).err().unwrap_or_else(|| panic!("{bad} is understood")).to_string();
            assert!(error.contains(expected), "{bad}: {error}");
        }
    }

    #[test]
    fn a_repeated_key_is_refused_at_any_depth() {
        let condition = r#"{"key": "a", "target": "version", "is": "=", "value": 9}"#;
        for (text, place) in [
            (format!(r#"{{"compare": [{condition}], "compare": [], "success": []}}"#), "`compare`"),
            (
                r#"{"success": [{"txn": {"success": [{"put": {"key": "a", "value": "1", "value": "2"}}]}}]}"#
                    .to_owned(),
                "`success[0].txn.success[0].put.value`",
            ),
        ] {
            let error = parse(&text).unwrap_err().to_string();
            assert!(error.contains(&format!("{place} is there twice")), "{error}");
        }
    }
}

//! The parts that commands share for typed machines: they fetch interfaces, read calls and print answers.

use anyhow::{Context, anyhow};
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{AlreadyPrinted, Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::{Index, Revision};
use crate::interface::{BAD_CALL_CODE, Function, FunctionKind, Interface, TYPED_ERROR_CODE};
use crate::machine::outcome::Outcome;
use crate::proto::v1::DescribeMachineRequest;
use crate::tables::Description;

/// Fetches the interface of a machine. With `local`, the node does not ask the cluster about upgrades.
///
/// # Errors
/// Also if the machine has no types.
pub async fn interface(client: &Client, machine: &str, local: bool) -> anyhow::Result<Interface> {
    let wit = client.describe(DescribeMachineRequest { name: machine.into(), local, ..Default::default() });
    parse(&wit.await?.ok_or_else(|| {
        Error::FailedPrecondition(format!(
            "the machine {machine:?} has no interface: send it bytes with `statehouse apply` and `statehouse \
             query`, or add an interface to its module with `statehouse module embed`"
        ))
    })?)
}

/// Fetches the interface of the module that a machine is about to run, if it has one.
pub async fn module_interface(
    client: &Client,
    machine: &str,
    module: &str,
) -> anyhow::Result<Option<Interface>> {
    if module.starts_with("builtin:") {
        return Ok(None);
    }
    let request = DescribeMachineRequest { name: machine.into(), module: module.into(), local: false };
    match client.describe(request).await {
        Ok(wit) => wit.as_deref().map(parse).transpose(),
        // The next request reports that the user lacks the right.
        Err(Error::Denied(_)) => Ok(None),
        Err(why) => Err(why.into()),
    }
}

fn parse(wit: &str) -> anyhow::Result<Interface> {
    Interface::parse(wit).map_err(|why| anyhow!(why)).context("cannot read the interface that the node sent")
}

/// Fetches the description of a machine's tables, if it has one.
pub async fn description(client: &Client, machine: &str) -> anyhow::Result<Option<Description>> {
    let parsed = client.table_description(machine).await?.as_deref().map(Description::parse).transpose();
    parsed.map_err(|why| anyhow!("cannot read the tables that the node has described: {why}"))
}

/// Prints an interface as WIT, followed by the tables and tasks as comments.
pub fn print_description(
    global: &Global,
    interface: Option<&Interface>,
    description: Option<&Description>,
) -> anyhow::Result<()> {
    let wit = interface.map(Interface::to_wit);
    if global.json {
        let mut described = interface.map(Interface::to_json).unwrap_or_default();
        described["wit"] = json!(wit);
        if let Some(description) = description {
            let description: Value = serde_json::from_str(&description.to_json())?;
            for name in ["tables", "tasks"] {
                described[name] = description.get(name).cloned().unwrap_or_else(|| json!([]));
            }
        }
        return Ok(output::json(&described)?);
    }
    let tables = output::printable_lines(&description.map(Description::to_string).unwrap_or_default());
    let whole = tables.lines().fold(wit.clone().unwrap_or_default(), |text, line| text + "\n// " + line);
    match wit {
        // The output must stay a valid interface, whose size and characters are limited also in comments.
        Some(wit) if Interface::parse(&format!("{whole}\n")).is_err() => {
            output::line(wit.trim_end())?;
            output::notice(tables);
        }
        _ => output::line(whole.trim())?,
    }
    Ok(())
}

/// Suggests `statehouse call` if a typed machine has refused the bytes of `apply` or `query` as a bad call.
pub async fn suggest_call(client: &Client, machine: &str, outcome: &Outcome) {
    if matches!(outcome, Outcome::Refused(refusal) if refusal.code == BAD_CALL_CODE)
        && interface(client, machine, true).await.is_ok()
    {
        output::notice(format_args!(
            "note: this machine is typed: use `statehouse call {machine} FUNCTION ARGUMENTS`; `statehouse \
             machine describe {machine}` lists the functions"
        ));
    }
}

/// Adds the signature of a function to a message about its arguments.
pub fn with_signature(message: &str, function: &Function) -> String {
    format!("{message}\n  {function}")
}

/// Checks the value of `--init` or `--argument` against a hook, and returns the hook's input. The value is a
/// JSON object, or words as for `call`. Without a hook, it stays as it is.
pub fn hook_input(hook: Option<&Function>, option: &str, value: Bytes) -> Result<Bytes, Usage> {
    let Some(hook) = hook else { return Ok(value) };
    let arguments = match std::str::from_utf8(&value) {
        Ok(line) if !line.trim_start().starts_with('{') => {
            split_words(line).and_then(|words| hook.canonical_command_line(&words))
        }
        _ => hook.canonical_arguments(&value),
    };
    arguments.map(Bytes::from).map_err(|why| Usage(with_signature(&format!("{option}: {why}"), hook)))
}

/// Reads a line of the form `FUNCTION ARGUMENTS`, and returns the function with the bytes of its call.
pub fn read_call<'a>(
    interface: &'a Interface,
    line: &str,
) -> Result<(FunctionKind, &'a Function, Vec<u8>), String> {
    let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let (kind, function) = interface.function(name)?;
    Ok((kind, function, function.encode_command_line(&split_words(rest)?)?))
}

/// Splits a line at whitespace. Arrays, objects and quoted values stay whole, and quoted values lose their
/// quotes. Double quotes have the escapes of JSON; single quotes have none.
fn split_words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), line.trim_start());
    while !rest.is_empty() {
        let after_name = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '-');
        let value = after_name.strip_prefix('=').unwrap_or(rest);
        let name = &rest[..rest.len() - value.len()];
        let invalid = || format!("{value:?} has an unclosed quote or bracket, or is not valid JSON");
        let json = || serde_json::Deserializer::from_str(value);
        let (text, length) = match value.bytes().next() {
            Some(b'\'') => {
                let (text, _) = value[1..].split_once('\'').ok_or_else(invalid)?;
                (text.to_owned(), text.len() + 2)
            }
            Some(b'"') => {
                let mut strings = json().into_iter::<String>();
                (strings.next().and_then(Result::ok).ok_or_else(invalid)?, strings.byte_offset())
            }
            Some(b'[' | b'{') => {
                let mut values = json().into_iter::<IgnoredAny>();
                values.next().and_then(Result::ok).ok_or_else(invalid)?;
                (value[..values.byte_offset()].to_owned(), values.byte_offset())
            }
            _ => {
                let length = value.find(char::is_whitespace).unwrap_or(value.len());
                (value[..length].to_owned(), length)
            }
        };
        if value[length..].starts_with(|c: char| !c.is_whitespace()) {
            return Err(format!("a space must follow {:?}", &value[..length]));
        }
        words.push(format!("{name}{text}"));
        rest = value[length..].trim_start();
    }
    Ok(words)
}

/// Returns an answer as people read it: a string or 64-bit number without quotes, all else unchanged. `None`
/// if the function has no answer.
pub fn answer_text(function: &Function, answer: &Bytes) -> Option<Bytes> {
    if function.answer.is_none() && matches!(&answer[..], b"null" | b"") {
        return None;
    }
    Some(serde_json::from_slice::<String>(answer).map_or_else(|_| answer.clone(), Bytes::from))
}

/// Prints the outcome of a call. `reason` is why the host ended it, or the kind of a refusal.
///
/// # Errors
/// If the machine refused the call, or the host ended it.
pub fn print_outcome(
    function: &Function,
    outcome: &Outcome,
    reason: Option<&str>,
    at: (Index, Revision),
    as_json: bool,
) -> anyhow::Result<()> {
    if as_json && let Some(entry) = outcome_entry(outcome) {
        output::line(format_args!("{{\"index\":{},{entry},\"revision\":{}}}", at.0.0, at.1.0))?;
        return if matches!(outcome, Outcome::Ok(_)) { Ok(()) } else { Err(AlreadyPrinted.into()) };
    }
    match outcome {
        Outcome::Ok(answer) if !as_json => match answer_text(function, answer) {
            Some(text) if text.is_empty() => Ok(output::line("")?),
            Some(text) => Ok(output::answer_line(&text)?),
            None => Ok(()),
        },
        Outcome::Refused(refusal) if !as_json && refusal.code == TYPED_ERROR_CODE => {
            let error = output::printable_json(refusal.message.as_bytes());
            Err(anyhow!("refused with code {TYPED_ERROR_CODE}: {error}"))
        }
        _ => output::explained_outcome(outcome, reason, at, as_json, false),
    }
}

/// Formats an answer or a typed error as an entry of a JSON object. The machine's JSON is copied, because
/// parsing it would reorder fields and round floats. `None` if the outcome has no JSON.
fn outcome_entry(outcome: &Outcome) -> Option<String> {
    let on_one_line =
        |json: &str| serde_json::from_str::<IgnoredAny>(json).ok().map(|_| json.replace(['\n', '\r'], " "));
    match outcome {
        Outcome::Ok(answer) => Some(format!("\"ok\":{}", on_one_line(std::str::from_utf8(answer).ok()?)?)),
        Outcome::Refused(refusal) if refusal.code == TYPED_ERROR_CODE => Some(format!(
            "\"refused\":{{\"code\":{TYPED_ERROR_CODE},\"error\":{},\"message\":{}}}",
            on_one_line(&refusal.message)?,
            json!(refusal.message)
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_values_and_json_stay_whole() {
        let line = r#" O'Brien 'a "b' x="c\n d" y='' [1, {"e": "] "}] z={ } AA== -5 "#;
        let words = ["O'Brien", "a \"b", "x=c\n d", "y=", r#"[1, {"e": "] "}]"#, "z={ }", "AA==", "-5"];
        assert_eq!(split_words(line).unwrap(), words);
        for line in ["'a", "x=\"a", "[1", "'a'b", "{}x"] {
            assert!(split_words(line).is_err(), "{line}");
        }
    }

    #[test]
    fn json_of_the_machine_is_copied_only_if_it_is_valid() {
        let entry = |answer: &'static str| outcome_entry(&Outcome::Ok(answer.into()));
        assert_eq!(entry("{\"b\":1e+21,\n\"a\":-0.0}").unwrap(), r#""ok":{"b":1e+21, "a":-0.0}"#);
        assert_eq!(entry("1,\"refused\":1"), None);
    }
}

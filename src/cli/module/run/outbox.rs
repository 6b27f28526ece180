//! The commands of `module run` for timers, messages and webhooks.

use bytes::Bytes;
use serde_json::{Value, json};

use super::super::super::{Usage, duration, output};
use super::Prompt;
use super::command::{bytes, time};
use crate::json::bytes_json;
use crate::machine::outbox::{
    Entry, Field, HttpRequest, HttpResponse, Kind, PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX, Receipt, Status,
};
use crate::trial::Attempt;

/// The statuses by their names in the contract.
const STATUSES: [(&str, Status); 6] = [
    ("answered", Status::Answered),
    ("refused", Status::Refused),
    ("failed", Status::Failed),
    ("unknown-receiver", Status::UnknownReceiver),
    ("denied", Status::Denied),
    ("unknown", Status::Unknown),
];

impl Prompt {
    pub(super) fn outbox(&mut self) -> anyhow::Result<()> {
        let entries = self.host.outbox()?;
        let rows: Vec<Vec<String>> = entries.iter().map(entry_row).collect();
        rows.iter().for_each(|row| self.said.say(&row.join(" ")));
        if self.json {
            return Ok(output::json(&entries.iter().map(entry_json).collect::<Value>())?);
        }
        Ok(output::table(&["ID", "KIND", "TARGET", "STATE", "DUE", "PAYLOAD", "REASON"], &rows)?)
    }

    pub(super) fn settle(&mut self, rest: &str) -> anyhow::Result<()> {
        let (id, outcome) = first_word(rest);
        let no_id = |_| Usage(format!("{id:?} is not an id: write `settle ID STATUS [CODE] [BODY]`"));
        let sent = self.host.sent(id.parse().map_err(no_id)?)?;
        let (attempt, done) = self.host.settle(read_receipt(&sent, outcome)?)?;
        self.show_effects(&done)?;
        self.say(&attempt_text(&attempt), || attempt_json(&attempt))
    }

    /// Sets the machine from which the next commands come.
    pub(super) fn sender(&mut self, name: &str) -> anyhow::Result<()> {
        if !name.is_empty() {
            crate::catalog::check_name(name).map_err(Usage)?;
        }
        self.sender = (!name.is_empty()).then(|| name.to_owned());
        Ok(())
    }
}

/// Parses `STATUS [CODE] [BODY]`. The answer to a message has no code, so it may be a number.
fn read_receipt(sent: &Entry, text: &str) -> anyhow::Result<Receipt> {
    let (response, text) = if sent.request.is_some() { read_response(text)? } else { (None, text) };
    let (name, rest) = first_word(text);
    let Some(&(_, status)) = STATUSES.iter().find(|(known, _)| *known == name) else {
        let names = STATUSES.map(|(name, _)| name).join(", ");
        return Err(Usage(format!("{name:?} is not a status; there are: {names}")).into());
    };
    if let Some(Err(why)) =
        sent.request.as_deref().filter(|_| status != Status::Denied).map(HttpRequest::check)
    {
        return Err(Usage(format!("on a node, this request ends as `denied`, because {why}")).into());
    }
    if status == Status::Answered && response.as_ref().is_some_and(|it| it.is_cut) {
        return Err(Usage("a cut response is never `answered`: use `unknown`".into()).into());
    }
    let is_webhook = sent.kind() == Kind::Webhook;
    let (number, after_number) = first_word(rest);
    let (code, body) = match (status, number.parse()) {
        (Status::Refused, Ok(code)) => (code, after_number),
        (Status::Unknown, Ok(code)) if response.is_some() => (code, after_number),
        (Status::Refused, Err(_)) => {
            return Err(Usage(format!("a refusal needs a code: `settle {} refused CODE`", sent.id)).into());
        }
        (Status::Answered, Ok(code @ 200..=299)) if is_webhook => (code, after_number),
        (Status::Answered, Ok(code)) if is_webhook => {
            let text = format!("an answered webhook has a code of 200 to 299, not {code}: use `refused`");
            return Err(Usage(text).into());
        }
        (Status::Answered, _) => (if is_webhook { 200 } else { 0 }, rest),
        // On a node, these statuses always come with an explanation.
        _ => (0, if rest.is_empty() { name } else { rest }),
    };
    let body: Bytes = bytes(body)?.0;
    let bytes_max = if is_webhook && response.is_none() { RESPONSE_BYTES_MAX } else { PAYLOAD_BYTES_MAX };
    if body.len() > bytes_max {
        let (size, kind) = (body.len(), sent.kind_name());
        let text = format!("the body has {size} bytes, but the outcome of a {kind} has at most {bytes_max}");
        return Err(Usage(text).into());
    }
    Ok(Receipt { code, response, ..Receipt::new(sent.id, status, body) })
}

/// Parses the options `--header NAME:VALUE` and `--cut`, and returns the rest.
fn read_response(mut text: &str) -> Result<(Option<Box<HttpResponse>>, &str), Usage> {
    let mut response = HttpResponse::default();
    loop {
        match first_word(text) {
            ("--cut", rest) => (response.is_cut, text) = (true, rest),
            ("--header", rest) => {
                let (header, rest) = first_word(rest);
                let no_colon = || Usage(format!("{header:?} has no colon: write `--header NAME:VALUE`"));
                let (name, value) = header.split_once(':').ok_or_else(no_colon)?;
                response.headers.push(Field { name: name.to_ascii_lowercase(), value: value.into() });
                text = rest;
            }
            _ => return Ok((Some(Box::new(response)), text)),
        }
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

pub(super) fn attempt_text(attempt: &Attempt) -> String {
    let (kind, id, at) = (attempt.kind.name(), attempt.id, time(attempt.at_ms));
    let Some(failure) = &attempt.failure else {
        let verb = if matches!(attempt.kind, Kind::Timer | Kind::Reply) { "fired" } else { "ended" };
        return format!("{kind} {id} {verb} at {at}");
    };
    let next = failure.next_ms.map_or("kept as failed".into(), |ms| format!("next attempt at {}", time(ms)));
    format!("{kind} {id} failed at {at}: {}; {next}", output::printable(failure.reason.as_bytes()))
}

pub(super) fn attempt_json(attempt: &Attempt) -> Value {
    let failure = attempt.failure.as_ref();
    json!({
        "id": attempt.id,
        "kind": attempt.kind.name(),
        "time_ms": attempt.at_ms,
        "reason": failure.map(|failure| &failure.reason),
        "next_ms": failure.and_then(|failure| failure.next_ms),
    })
}

fn state(entry: &Entry) -> &'static str {
    match (entry.is_failed, entry.attempts) {
        (true, _) => "failed",
        (false, 0) => "waiting",
        (false, _) => "retrying",
    }
}

/// The time at which `advance` fires or ends an entry, if it does.
fn due_ms(entry: &Entry) -> Option<u64> {
    let deadline_ms = entry.request.as_ref().map(|request| request.deadline_ms);
    (matches!(entry.kind(), Kind::Timer | Kind::Reply) && !entry.is_failed)
        .then_some(entry.due_ms)
        .or(deadline_ms)
}

fn entry_row(entry: &Entry) -> Vec<String> {
    let due = match (due_ms(entry), entry.interval_ms) {
        (None, _) => "-".to_owned(),
        (Some(ms), 0) => time(ms),
        (Some(ms), interval_ms) => format!("{} every {}", time(ms), duration::shown(interval_ms)),
    };
    vec![
        entry.id.to_string(),
        entry.kind_name().to_owned(),
        if entry.target.is_empty() { "-".to_owned() } else { entry.target.clone() },
        state(entry).to_owned(),
        due,
        output::printable(&entry.shown_payload()),
        output::printable(entry.reason.as_bytes()),
    ]
}

fn entry_json(entry: &Entry) -> Value {
    json!({
        "id": entry.id,
        "kind": entry.kind_name(),
        "target": entry.target,
        "state": state(entry),
        "due_ms": due_ms(entry),
        "interval_ms": entry.interval_ms,
        "attempts": entry.attempts,
        "payload": bytes_json(&entry.shown_payload()),
        "reply": entry.reply.as_deref().map(bytes_json),
        "reason": entry.reason,
    })
}

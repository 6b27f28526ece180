//! The commands of `module run`, one function each.
//!
//! All output is also recorded in `said`, so that a script can compare it.

use anyhow::{Context, bail};
use bytes::Bytes;
use serde_json::{Value, json};

use super::super::super::{Usage, duration, output, payload, typed};
use super::super::users;
use super::outbox::{attempt_json, attempt_text};
use super::{Next, Prompt, SavedMachine};
use crate::id::{Index, LogTime, Revision};
use crate::interface::{BAD_CALL_CODE, FunctionKind};
use crate::json::bytes_json;
use crate::machine::apply::Note;
use crate::machine::batch::{Act, Grant, Operation, Renew, RenewOutcome};
use crate::machine::event::{Event, EventKind};
use crate::machine::outcome::Outcome;
use crate::machine::view::Table;
use crate::trial::{Done, LeaseLine, Occurrence};

const HELP: &str = "\
call FUNCTION [VALUE|NAME=VALUE]...                   fuel COUNT FUNCTION [VALUE|NAME=VALUE]...\n\
apply [--hex] TEXT|@FILE   query [--hex] TEXT|@FILE   advance TIME\n\
user [NAME] [--role ROLE,...] [--claims JSON]\n\
grant TIME [ID]            renew ID                   revoke ID        leases\n\
outbox                     settle ID STATUS [CODE] [BODY]              sender [NAME]\n\
events [REVISION]          watch [PREFIX]             unwatch          state [PREFIX]\n\
upgrade [--force] [--accept-data-loss] FILE [ARGUMENT]  replay [--no-compare] FILE\n\
snapshot [NAME]            restore [NAME]             hash             quit";

impl Prompt {
    /// Runs a command.
    pub(super) fn command(&mut self, word: &str, rest: &str) -> anyhow::Result<Next> {
        match word {
            "call" => self.call(rest)?,
            "apply" => self.apply(rest)?,
            "query" => self.query(rest)?,
            "fuel" => self.fuel(rest)?,
            "user" => self.host.set_user(&users::of_line(rest)?),
            "advance" => self.advance(rest)?,
            "grant" => self.grant(rest)?,
            "renew" => self.renew(lease_id(rest)?)?,
            "revoke" => self.act(Act::Revoke(lease_id(rest)?))?,
            "leases" => self.leases()?,
            "outbox" => self.outbox()?,
            "settle" => self.settle(rest)?,
            "sender" => self.sender(rest)?,
            "events" => self.events(rest)?,
            "watch" => self.watched = Some(rest.as_bytes().to_vec()),
            "unwatch" => self.watched = None,
            "state" => self.state(rest.as_bytes())?,
            "snapshot" => self.snapshot(rest)?,
            "restore" => self.restore(rest)?,
            "upgrade" => self.upgrade(rest)?,
            "replay" => self.replay(rest)?,
            "hash" => self.hash()?,
            "help" => output::line(HELP)?,
            "quit" | "exit" => return Ok(Next::End),
            _ => return Err(Usage(format!("there is no command {word:?}; `help` lists them")).into()),
        }
        Ok(Next::Line)
    }

    /// Prints a line of output, as text or as JSON.
    pub(super) fn say(&mut self, text: &str, as_json: impl FnOnce() -> Value) -> anyhow::Result<()> {
        self.said.say(text);
        let written = if self.json { output::json(&as_json()) } else { output::line(text) };
        Ok(written?)
    }

    /// Prints the outcome of a command or a query.
    pub(super) fn outcome(
        &mut self,
        outcome: &Outcome,
        at: (Index, Revision),
        hex: bool,
    ) -> anyhow::Result<()> {
        match output::answer(outcome) {
            Ok(answer) if hex => self.said.say(&hex::encode(answer)),
            Ok(answer) => self.said.say(&output::printable(answer)),
            Err(why) => self.failure = Some(why.to_string()),
        }
        if let Outcome::Refused(refusal) = outcome {
            self.refused = Some(refusal.code);
        }
        if self.json || hex {
            return output::outcome(outcome, at, self.json, hex);
        }
        // The next answer must begin on a new line.
        Ok(output::answer_line(output::answer(outcome)?)?)
    }

    fn call(&mut self, rest: &str) -> anyhow::Result<()> {
        let no_types = || Usage("this component has no interface: use `apply` and `query`".into());
        let interface = self.interface.clone().ok_or_else(no_types)?;
        let (kind, function, request) = typed::read_call(&interface, rest).map_err(|why| {
            // The machine would refuse the call with this code.
            self.refused = Some(BAD_CALL_CODE);
            anyhow::Error::msg(why)
        })?;
        let (outcome, at) = match kind {
            FunctionKind::Command => self.submit(request.into())?,
            FunctionKind::Query => {
                let answered = self.host.query(&request)?;
                (answered.outcome.into(), (answered.index, answered.revision))
            }
        };
        match output::answer(&outcome).map(|answer| typed::answer_text(function, answer)) {
            Ok(Some(text)) => String::from_utf8_lossy(&text).split('\n').for_each(|line| self.said.say(line)),
            Ok(None) => {}
            Err(why) => self.failure = Some(why.to_string()),
        }
        if let Outcome::Refused(refusal) = &outcome {
            self.refused = Some(refusal.code);
        }
        typed::print_outcome(function, &outcome, None, at, self.json)
    }

    fn apply(&mut self, rest: &str) -> anyhow::Result<()> {
        let (command, hex) = bytes(rest)?;
        let (outcome, at) = self.submit(command)?;
        self.outcome(&outcome, at, hex)
    }

    /// Applies a command of a client, or a message if there is a sender, and prints its effects.
    fn submit(&mut self, command: Bytes) -> anyhow::Result<(Outcome, (Index, Revision))> {
        let done = match &self.sender {
            Some(sender) => self.host.receive(sender, command)?,
            None => self.host.apply(command)?,
        };
        self.show_effects(&done)?;
        let last = done.last();
        Ok((last.outcome.clone(), (last.index, last.revision)))
    }

    fn query(&mut self, rest: &str) -> anyhow::Result<()> {
        let (request, hex) = bytes(rest)?;
        let answered = self.host.query(&request)?;
        let place = (answered.index, answered.revision);
        self.outcome(&answered.outcome.into(), place, hex)
    }

    fn advance(&mut self, rest: &str) -> anyhow::Result<()> {
        let by_ms = duration::milliseconds(rest).map_err(Usage)?;
        let (mut lines, mut ended, mut fired) = (Vec::new(), Vec::new(), Vec::new());
        for (occurrence, done) in self.host.pass_time(by_ms)? {
            self.show_effects(&done)?;
            match occurrence {
                Occurrence::LeaseEnd(lease) => {
                    lines.push(format!("lease {} ended at {}", lease.id, time(lease.at_ms)));
                    ended.push(json!({ "id": lease.id, "time_ms": lease.at_ms }));
                }
                Occurrence::Attempt(attempt) => {
                    lines.push(attempt_text(&attempt));
                    fired.push(attempt_json(&attempt));
                }
            }
        }
        let now_ms = self.host.now_ms();
        lines.push(time(now_ms));
        lines.iter().for_each(|line| self.said.say(line));
        if !self.json {
            return Ok(output::line(lines.join("\n"))?);
        }
        let mut report = json!({ "time_ms": now_ms, "ended": ended });
        if !fired.is_empty() {
            report["fired"] = fired.into();
        }
        Ok(output::json(&report)?)
    }

    fn grant(&mut self, rest: &str) -> anyhow::Result<()> {
        let (ttl, id) = rest.split_once(char::is_whitespace).unwrap_or((rest, "0"));
        let ttl_ms = duration::lease_ttl_ms(ttl).map_err(Usage)?;
        let id = lease_number(id)?;
        let done = self.host.submit(vec![Act::Grant(Grant { ttl_ms, id }).into()])?;
        self.show_effects(&done)?;
        let granted = Operation::granted(output::answer(&done.last().outcome)?);
        let id = granted.context("a lease was granted without an id")?;
        self.say(&id.to_string(), || json!({ "id": id, "ttl_ms": ttl_ms }))
    }

    fn renew(&mut self, id: u64) -> anyhow::Result<()> {
        let done = self.host.submit(vec![Act::Renew(Renew { leases: vec![id] }).into()])?;
        let answer = output::answer(&done.last().outcome)?.clone();
        let renewed: RenewOutcome = prost::Message::decode(answer)?;
        match renewed.ttls_ms.first() {
            Some(&ttl_ms) if ttl_ms > 0 => {
                self.say(&duration::shown(ttl_ms), || json!({ "id": id, "ttl_ms": ttl_ms }))
            }
            _ => bail!("there is no lease {id} of a client"),
        }
    }

    /// Runs an operation whose answer is empty.
    fn act(&mut self, act: Act) -> anyhow::Result<()> {
        let done = self.host.submit(vec![act.into()])?;
        self.show_effects(&done)?;
        output::answer(&done.last().outcome).map(drop)
    }

    fn leases(&mut self) -> anyhow::Result<()> {
        let leases = self.host.leases()?;
        let row = |line: &LeaseLine| {
            let keys: Vec<String> = line.keys.iter().map(|key| output::printable(key)).collect();
            let (ttl, left) = (duration::shown(line.lease.ttl_ms), duration::shown(line.remaining_ms));
            vec![line.id.to_string(), ttl, left, kind(line).to_owned(), keys.join(" ")]
        };
        let rows: Vec<Vec<String>> = leases.iter().map(row).collect();
        rows.iter().for_each(|row| self.said.say(row.join(" ").trim_end()));
        if self.json {
            let lines: Vec<Value> = leases.iter().map(lease_json).collect();
            return Ok(output::json(&Value::Array(lines))?);
        }
        Ok(output::table(&["ID", "TTL", "REMAINING", "KIND", "KEYS"], &rows)?)
    }

    fn events(&mut self, rest: &str) -> anyhow::Result<()> {
        let from = match rest {
            "" => 1,
            number => number
                .parse()
                .map_err(|_| Usage(format!("{number:?} is not a revision: a whole number is expected")))?,
        };
        self.host.events(Revision(from))?.iter().try_for_each(|event| self.show_event(event))
    }

    fn state(&mut self, prefix: &[u8]) -> anyhow::Result<()> {
        let rows = self.host.rows().rows().filter(|row| row.0 == Table::Store && row.1.starts_with(prefix));
        let rows: Vec<(Vec<u8>, Vec<u8>)> = rows.map(|(_, key, value)| (key.into(), value.into())).collect();
        for (key, value) in rows {
            let text = format!("{}\t{}", output::printable(&key), output::printable(&value));
            let as_json = || json!({ "key": bytes_json(&key), "value": bytes_json(&value) });
            self.say(&text, as_json)?;
        }
        if self.host.lacks_rows() {
            output::notice("these are only the rows of the replay file, and those written since");
        }
        Ok(())
    }

    fn snapshot(&mut self, name: &str) -> anyhow::Result<()> {
        let image = self.host.image()?;
        let snapshot = &image.snapshot;
        let (rows, bytes) = (snapshot.rows.rows().count(), snapshot.state.len());
        let text = format!("index {}: {rows} rows, {bytes} bytes of its own", snapshot.head.index);
        let index = snapshot.head.index.0;
        self.say(&text, || json!({ "index": index, "rows": rows, "state_bytes": bytes }))?;
        let saved = SavedMachine {
            image,
            module: self.module.clone(),
            interface: self.interface.clone(),
            schema: self.schema.clone(),
        };
        self.snapshots.insert(name.to_owned(), saved);
        Ok(())
    }

    fn restore(&mut self, name: &str) -> anyhow::Result<()> {
        let Some(saved) = self.snapshots.get(name) else {
            let known: Vec<String> = self.snapshots.keys().map(|name| format!("{name:?}")).collect();
            bail!("there is no snapshot {name:?}; there are: [{}]", known.join(", "));
        };
        self.host.resume(&saved.module, &saved.image)?;
        (self.module, self.interface) = (saved.module.clone(), saved.interface.clone());
        self.schema = saved.schema.clone();
        Ok(())
    }

    fn hash(&mut self) -> anyhow::Result<()> {
        let (applied_state, now_ms) = (*self.host.head(), self.host.now_ms());
        let (index, revision, hash) =
            (applied_state.index, applied_state.revision, applied_state.hash.to_string());
        self.said.say(&format!("index {index}, revision {revision}, {}", time(now_ms)));
        self.said.say(&hash);
        if self.json {
            let (index, revision) = (index.0, revision.0);
            return Ok(output::json(&json!({
                "index": index, "revision": revision, "time_ms": now_ms, "hash": hash
            }))?);
        }
        Ok(output::line(format_args!("index {index}, revision {revision}, {}\n{hash}", time(now_ms)))?)
    }

    /// Prints the log lines of a batch, and its events on watched keys.
    pub(super) fn show_effects(&mut self, done: &Done) -> anyhow::Result<()> {
        print_notes(&done.notes);
        let Some(prefix) = self.watched.clone() else { return Ok(()) };
        let mut watched = done.events.iter().filter(|event| event.key.starts_with(&prefix));
        watched.try_for_each(|event| self.show_event(event))
    }

    /// Prints an event like `statehouse watch`.
    fn show_event(&mut self, event: &Event) -> anyhow::Result<()> {
        let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
        let mut line = format!("{}\t{kind}\t{}", event.revision, output::printable(&event.key));
        if event.kind == EventKind::Put {
            line.push('\t');
            line.push_str(&output::printable(&event.value));
        }
        self.say(&line, || {
            json!({
                "revision": event.revision.0,
                "index": event.index,
                "time_ms": event.time_ms,
                "type": kind,
                "key": bytes_json(&event.key),
                "value": bytes_json(&event.value),
            })
        })
    }
}

/// Prints to standard error what a node writes to its log: the log lines of the guest, and why the host ended
/// inputs.
pub(super) fn print_notes(notes: &[Note]) {
    for note in notes {
        match note {
            Note::Line(_, line) => {
                let message = output::printable(line.message.as_bytes());
                output::notice(format_args!("log {:?}: {message}", line.level));
            }
            Note::Unattended(..) => {}
            Note::Ended(_, why) => {
                output::notice(format_args!(
                    "the host ended the input: {}",
                    output::printable(why.as_bytes())
                ));
            }
        }
    }
}

/// Parses the rest of a line. Also returns whether it has hexadecimal digits.
pub(super) fn bytes(rest: &str) -> anyhow::Result<(Bytes, bool)> {
    let (text, hex) = match rest.strip_prefix("--hex") {
        Some(digits) if digits.is_empty() || digits.starts_with(char::is_whitespace) => (digits.trim(), true),
        _ => (rest.strip_prefix("-- ").unwrap_or(rest), false),
    };
    if text == "@-" {
        let text = "standard input has the commands of this session; to read a file with the name -, write \
            @./-";
        return Err(Usage(text.into()).into());
    }
    if text == "-" {
        // Standard input has the commands, so this is a plain text.
        return Ok((Bytes::from_static(b"-"), false));
    }
    Ok((payload::read(text, hex)?, hex))
}

fn lease_id(text: &str) -> anyhow::Result<u64> {
    match lease_number(text)? {
        0 => Err(Usage("0 is not the id of a lease: ids begin at 1".into()).into()),
        id => Ok(id),
    }
}

fn lease_number(text: &str) -> anyhow::Result<u64> {
    text.trim()
        .parse()
        .map_err(|_| Usage(format!("{text:?} is not the id of a lease: a whole number is expected")).into())
}

fn kind(line: &LeaseLine) -> &'static str {
    match (line.lease.of_machine, line.lease.is_session) {
        (true, _) => "machine",
        (false, true) => "session",
        (false, false) => "client",
    }
}

fn lease_json(line: &LeaseLine) -> Value {
    let keys: Vec<Value> = line.keys.iter().map(|key| bytes_json(key)).collect();
    json!({
        "id": line.id,
        "ttl_ms": line.lease.ttl_ms,
        "remaining_ms": line.remaining_ms,
        "kind": kind(line),
        "keys": keys,
    })
}

pub(super) fn time(ms: u64) -> String {
    let shown = output::time(LogTime(ms));
    format!("{}.{:03}Z", shown.trim_end_matches('Z'), ms % 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trial::START_MS;

    #[test]
    fn the_rest_of_a_line_is_text_or_digits() {
        let text = |rest| bytes(rest).unwrap();
        assert_eq!(text("a = 1"), (Bytes::from("a = 1"), false));
        assert_eq!(text("--hex 00 ff"), (Bytes::from(&b"\x00\xff"[..]), true));
        assert_eq!(text("--hexen"), (Bytes::from("--hexen"), false));
        assert_eq!(text("-- --hex"), (Bytes::from("--hex"), false));
        assert_eq!(text("-"), (Bytes::from("-"), false));
        assert!(bytes("--hex 0").is_err());
    }

    #[test]
    fn leases_are_numbers_from_1() {
        assert_eq!(lease_id(" 7 ").unwrap(), 7);
        for text in ["", "0", "-1", "x"] {
            assert!(lease_id(text).unwrap_err().downcast_ref::<Usage>().is_some(), "{text}");
        }
    }

    #[test]
    fn times_are_printed_to_the_millisecond() {
        assert_eq!(time(START_MS + 1_007), "2026-01-01T00:00:01.007Z");
    }
}

//! Plays scripts of commands with expected answers. `statehouse module run` reads the same format, so one
//! file can test a machine natively, as a component and on a cluster.

use super::delivery::{Attempt, Occurrence};
use super::syntax::{Ending, Line, printable, split_user};
use super::{Entry, EntryKind, EventKind, START_MS, TestHost};
use crate::{Answer, Outcome, Response, Status};

const DAY_MS: u64 = 86_400_000;
const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", DAY_MS)];
/// `module run` starts its clock at the beginning of this year.
const START_YEAR: u64 = 2026;
const STATUSES: [Status; 6] = [
    Status::Answered,
    Status::Refused,
    Status::Failed,
    Status::UnknownReceiver,
    Status::Denied,
    Status::Unknown,
];

impl TestHost {
    /// Plays a script: `apply TEXT`, `query TEXT` (either with `--hex`), `advance TIME`, `grant TIME`,
    /// `revoke ID`, `events [REVISION]`, `outbox`, `settle ID STATUS [CODE] [BODY]`,
    /// `user [NAME] [--role ROLE,...] [--claims JSON]`, `sender [NAME]`. `!` before a line expects a refusal,
    /// and `!3` one with code 3. Lines of the form `= TEXT` give the expected output of the line before them.
    /// Times in the output count from the start of 2026, as those of `module run` do.
    ///
    /// # Panics
    /// At the first line with another result. The message has its number.
    pub fn play(&mut self, script: &str) {
        let mut said: Option<Vec<String>> = None;
        for (number, line) in script.lines().map(str::trim).enumerate() {
            let place = format!("line {}, {line:?}", number + 1);
            match Line::read(line) {
                Line::Nothing => {}
                Line::Command { ending, word, rest } => {
                    let output = self.command(ending, word, rest);
                    said = Some(output.unwrap_or_else(|why| panic!("{place}: {why}")));
                }
                Line::Says(text) => {
                    let lines = said.as_mut().unwrap_or_else(|| panic!("{place}: no line comes before it"));
                    let is = if lines.is_empty() { "nothing more".to_owned() } else { lines.remove(0) };
                    assert!(is == text.trim_start(), "{place}: it said {is:?}");
                }
            }
        }
    }

    /// Runs a command, and returns its output.
    fn command(&mut self, ending: Ending, word: &str, rest: &str) -> Result<Vec<String>, String> {
        let (bytes, hex) = bytes(rest)?;
        let answer = match word {
            "apply" => self.apply(&bytes),
            "query" => self.query(&bytes),
            _ => return self.deed(word, rest),
        };
        expected(answer, ending).map(|answer| match answer {
            Ok(answer) if hex => vec![answer.iter().map(|byte| format!("{byte:02x}")).collect()],
            Ok(answer) => vec![printable(&answer)],
            Err(told) => vec![told],
        })
    }

    fn deed(&mut self, word: &str, rest: &str) -> Result<Vec<String>, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is no number"));
        match word {
            "user" => {
                let (name, roles, claims) = split_user(rest);
                self.set_user(name);
                self.set_roles(&roles);
                self.set_claims(claims);
            }
            "sender" => self.set_sender(Some(rest).filter(|name| !name.is_empty())),
            "advance" => {
                let passed = self.pass_time(milliseconds(rest)?);
                return Ok(passed.iter().map(shown_occurrence).chain([shown_time(self.time_ms())]).collect());
            }
            "outbox" => return Ok(self.outbox().iter().map(shown_entry).collect()),
            "settle" => {
                let (id, rest) = first_word(rest);
                let sent = self.sent(number(id)?)?;
                let (response, rest) = response(rest)?;
                let outcome = outcome(&sent, rest)?;
                return Ok(vec![shown_attempt(&self.end(sent, outcome, response))]);
            }
            "grant" => return Ok(vec![self.grant(milliseconds(rest)?).to_string()]),
            "revoke" => {
                self.revoke(number(rest)?).ok_or("there is no such lease")?;
            }
            "events" => {
                let from = if rest.is_empty() { 1 } else { number(rest)? };
                let events = self.events().into_iter().filter(|event| event.revision >= from);
                return Ok(events.map(|event| shown_event(&event)).collect());
            }
            _ => return Err(format!("{word:?} is not understood by a host for tests")),
        }
        Ok(Vec::new())
    }
}

/// The answer, or the text of an expected refusal. Fails if the script expects another outcome.
fn expected(answer: Answer, ending: Ending) -> Result<Result<Vec<u8>, String>, String> {
    match (answer, ending) {
        (Ok(answer), Ending::Done) => Ok(Ok(answer)),
        (Ok(answer), _) => Err(format!("it was to be refused, and answers {:?}", printable(&answer))),
        (Err(refusal), _) if ending == Ending::Fails || ending == Ending::Refused(refusal.code) => {
            let message = printable(refusal.message.as_bytes());
            Ok(Err(format!("refused with code {}: {message}", refusal.code)))
        }
        (Err(refusal), _) => Err(refusal.to_string()),
    }
}

/// Parses `STATUS [CODE] [BODY]`. The answer to a message has no code, so it may be a number.
fn outcome(sent: &Entry, text: &str) -> Result<Outcome, String> {
    let (name, rest) = first_word(text);
    let status = STATUSES.into_iter().find(|status| status.name() == name).ok_or_else(|| {
        format!("{name:?} is not a status; there are: {}", STATUSES.map(Status::name).join(", "))
    })?;
    let (is_webhook, (number, after_number)) = (sent.kind == EntryKind::Webhook, first_word(rest));
    let (code, body) = match (status, number.parse()) {
        (Status::Refused, Ok(code)) => (code, after_number),
        (Status::Unknown, Ok(code)) if sent.request.is_some() => (code, after_number),
        (Status::Refused, Err(_)) => {
            return Err(format!("a refusal needs a code: `settle {} refused CODE`", sent.id));
        }
        (Status::Answered, Ok(code @ 200..=299)) if is_webhook => (code, after_number),
        (Status::Answered, Ok(code)) if is_webhook => {
            return Err(format!("an answered webhook has a code of 200 to 299, not {code}: use `refused`"));
        }
        (Status::Answered, _) => (if is_webhook { 200 } else { 0 }, rest),
        // On a node, these statuses always come with an explanation.
        _ => (0, if rest.is_empty() { name } else { rest }),
    };
    Ok(Outcome { id: sent.id, status, code, body: bytes(body)?.0 })
}

/// Parses the options `--header NAME:VALUE` and `--cut`, and returns the rest.
fn response(mut text: &str) -> Result<(Response, &str), String> {
    let mut response = Response::default();
    loop {
        match first_word(text) {
            ("--cut", rest) => (response.is_cut, text) = (true, rest),
            ("--header", rest) => {
                let (header, rest) = first_word(rest);
                let (name, value) =
                    header.split_once(':').ok_or("write a header as `--header NAME:VALUE`")?;
                response.headers.push((name.to_ascii_lowercase(), value.into()));
                text = rest;
            }
            _ => return Ok((response, text)),
        }
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Parses text or hexadecimal digits. Also returns whether they were hexadecimal.
fn bytes(rest: &str) -> Result<(Vec<u8>, bool), String> {
    let Some(digits) = rest.strip_prefix("--hex ") else { return Ok((rest.as_bytes().to_vec(), false)) };
    let digits: String = digits.split_whitespace().collect();
    let pairs = digits.as_bytes().chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2);
        pair.and_then(|pair| u8::from_str_radix(pair, 16).ok())
    });
    let bytes: Option<Vec<u8>> = pairs.collect();
    Ok((bytes.ok_or("pairs of hexadecimal digits are expected")?, true))
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let unit = UNITS.iter().find(|(name, _)| *name == &text[digits..]);
    let number = text[..digits].parse::<u64>().ok();
    let ms = unit.zip(number).and_then(|((_, ms), number)| number.checked_mul(*ms));
    ms.ok_or_else(|| format!("{text:?} is not a time: write it as 500ms, 10s, 5m, 2h or 30d"))
}

/// Formats an event as `module run` does, with a space between the columns.
fn shown_event(event: &super::Event) -> String {
    let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
    let value = if event.kind == EventKind::Put { printable(&event.value) } else { String::new() };
    format!("{} {kind} {} {value}", event.revision, printable(&event.key)).trim_end().to_owned()
}

fn shown_occurrence(occurrence: &Occurrence) -> String {
    match occurrence {
        Occurrence::LeaseEnd { ended, deadline_ms } => {
            format!("lease {} ended at {}", ended.end.lease, shown_time(*deadline_ms))
        }
        Occurrence::Attempt(attempt) => shown_attempt(attempt),
    }
}

fn shown_attempt(attempt: &Attempt) -> String {
    let (kind, id, at) = (attempt.kind.name(), attempt.id, shown_time(attempt.at_ms));
    let Some(entry) = &attempt.failure else {
        return format!("{kind} {id} {} at {at}", if attempt.kind.fires() { "fired" } else { "ended" });
    };
    let next = match entry.is_failed {
        true => "kept as failed".to_owned(),
        false => format!("next attempt at {}", shown_time(entry.due_ms)),
    };
    format!("{kind} {id} failed at {at}: {}; {next}", printable(entry.reason.as_bytes()))
}

fn shown_entry(entry: &Entry) -> String {
    let target = if entry.target.is_empty() { "-" } else { &entry.target };
    let state = match (entry.is_failed, entry.attempts) {
        (true, _) => "failed",
        (false, 0) => "waiting",
        (false, _) => "retrying",
    };
    let due = match entry.interval_ms {
        _ if !entry.is_timed() => "-".to_owned(),
        0 => shown_time(entry.due_ms),
        interval_ms => format!("{} every {}", shown_time(entry.due_ms), shown_duration(interval_ms)),
    };
    let (payload, reason) = (printable(&entry.payload), printable(entry.reason.as_bytes()));
    let (kind, payload) = match &entry.request {
        Some(request) => ("request", format!("{request} {payload}")),
        None => (entry.kind.name(), payload),
    };
    format!("{} {kind} {target} {state} {due} {payload} {reason}", entry.id).trim_end().to_owned()
}

fn shown_duration(ms: u64) -> String {
    let (name, unit_ms) =
        UNITS.into_iter().rfind(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)).unwrap_or(UNITS[0]);
    format!("{}{name}", ms / unit_ms)
}

/// Formats a time as RFC 3339, on the clock of `module run`.
fn shown_time(time_ms: u64) -> String {
    let elapsed_ms = time_ms - START_MS;
    let (mut year, mut month, mut day) = (START_YEAR, 1, 1 + elapsed_ms / DAY_MS);
    while day > days_of(year, month) {
        day -= days_of(year, month);
        (year, month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    }
    let (seconds, ms) = (elapsed_ms % DAY_MS / 1_000, elapsed_ms % 1_000);
    let (hour, minute, second) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z")
}

fn days_of(year: u64, month: u8) -> u64 {
    match month {
        2 if year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 }) => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

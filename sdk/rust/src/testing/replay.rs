//! Plays a file of `statehouse machine replay`: a machine's real inputs, with the rows that they read.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use super::coverage::{Coverage, successor};
use super::guest::{Input, StoredGuest};
use super::json::Json;
use super::simulated::{Origin, Simulated};
use super::{CALLER, Caller, TestHost, shown};
use crate::{Answer, LeaseEnd, Outcome, Refusal, Response, Status, Stored, Upgrade};

const FORMAT: u64 = 1;
/// Messages quote at most this many characters of an input or an outcome.
const QUOTED_CHARS_MAX: usize = 500;

/// A replay file, and how to play it. A path converts into one.
#[derive(Clone, Debug)]
pub struct Replay {
    path: PathBuf,
    compares: bool,
}

impl Replay {
    /// Names the file. `cargo test` runs in the folder of `Cargo.toml`.
    pub fn new(path: impl AsRef<Path>) -> Replay {
        Replay { path: path.as_ref().to_owned(), compares: true }
    }

    /// Accepts answers and refusals that differ from those in production. A crash still fails.
    #[must_use]
    pub fn ignore_outcomes(self) -> Replay {
        Replay { compares: false, ..self }
    }
}

impl<P: AsRef<Path>> From<P> for Replay {
    fn from(path: P) -> Replay {
        Replay::new(path)
    }
}

impl TestHost {
    /// Plays a file of `statehouse machine replay` with a stored machine, and returns the resulting state.
    /// Reading a row that the file lacks panics, also afterwards.
    ///
    /// # Errors
    /// The file is invalid, an input crashes, or an input that was answered or refused in production ends
    /// differently. An input that crashed in production may end with any answer or refusal.
    pub fn replay<M: Stored + 'static>(replay: impl Into<Replay>) -> Result<TestHost, String> {
        let Replay { path, compares } = replay.into();
        let play = || {
            let lines = read_lines(&std::fs::read(&path).map_err(|error| error.to_string())?)?;
            let guest = Box::new(StoredGuest::<M>::new());
            let host = TestHost::with(guest, load(&lines)?, Caller::default());
            let mut player = Player { host, compares, first_mended: None };
            each(&lines, "input", |input| player.play(input))?;
            Ok(player.host)
        };
        play().map_err(|error: String| format!("{}: {error}", path.display()))
    }
}

/// The JSON of a line, after its number.
type NumberedLine = (usize, Json);

/// Parses a file, and checks that it is whole.
fn read_lines(file: &[u8]) -> Result<Vec<NumberedLine>, String> {
    if file.starts_with(b"\xff\xfe") || file.starts_with(b"\xfe\xff") {
        return Err("the file is in UTF-16: save it as UTF-8".into());
    }
    let texts = file.strip_prefix(b"\xef\xbb\xbf").unwrap_or(file).split(|byte| *byte == b'\n');
    let parse = |(number, text)| match Json::parse(text) {
        Some(json) => Ok((number, json)),
        None => Err(format!("line {number} is not JSON: the file is cut off, or is not a replay file")),
    };
    let texts = (1..).zip(texts).filter(|(_, text)| !text.trim_ascii().is_empty());
    let lines: Vec<NumberedLine> = texts.map(parse).collect::<Result<_, _>>()?;
    let header = lines.first().and_then(|(_, line)| line.get("replay"));
    let header = header.ok_or("this is not a file of `statehouse machine replay`")?;
    let format: u64 = header.field("format", Json::number)?;
    if format != FORMAT {
        return Err(format!(
            "the file has format {format}, but this library reads {FORMAT}: update the library"
        ));
    } else if header.field("world", Json::text)? != "stored" {
        return Err("the machine is resident: play the file with `statehouse module run`".into());
    }
    let end = lines.iter().find_map(|(_, line)| line.get("end"));
    let end = end.ok_or("the file is cut off, since it has no line `end`: write it again")?;
    let announced: usize = end.field("inputs", Json::number)?;
    let found = lines.iter().filter(|(_, line)| line.get("input").is_some()).count();
    if found != announced {
        return Err(format!("the file has {found} inputs, but its line `end` says {announced}"));
    }
    Ok(lines)
}

/// Visits the lines of one kind, and adds the line's number to an error.
fn each(
    lines: &[NumberedLine],
    kind: &str,
    mut visit: impl FnMut(&Json) -> Result<(), String>,
) -> Result<(), String> {
    let mut of_kind = lines.iter().filter_map(|(number, line)| Some((number, line.get(kind)?)));
    of_kind.try_for_each(|(number, line)| visit(line).map_err(|error| format!("line {number}: {error}")))
}

/// Builds the state before the first input.
fn load(lines: &[NumberedLine]) -> Result<Simulated, String> {
    let (host, mut rows, mut spans, mut last_lease) = (Simulated::new(0), BTreeMap::new(), Vec::new(), 0);
    each(lines, "replay", |header| {
        let number = |name| header.field(name, Json::number::<u64>);
        host.set_place(number("from")?.saturating_sub(1), number("time")?, number("revision")?);
        (last_lease, host.entries().last_id) = (number("last_lease")?, number("last_entry")?);
        Ok(())
    })?;
    each(lines, "row", |row| {
        let key = row.field("key", Json::bytes)?;
        spans.push((key.clone(), Some(successor(&key))));
        rows.extend(row.optional("value", Json::bytes)?.map(|value| (key, value)));
        Ok(())
    })?;
    each(lines, "span", |span| {
        spans.push((span.field("start", Json::bytes)?, span.optional("end", Json::bytes)?));
        Ok(())
    })?;
    each(lines, "lease", |lease| {
        let (id, end) = (lease.field("id", Json::number)?, lease.field("end", Json::number)?);
        host.load_lease(id, end, lease.field("keys", Json::list_of_bytes)?);
        Ok(())
    })?;
    host.load(rows, Coverage::new(spans), last_lease);
    Ok(host)
}

struct Player {
    host: TestHost,
    compares: bool,
    /// The index of the first input that crashed in production and was answered now.
    first_mended: Option<u64>,
}

impl Player {
    fn play(&mut self, line: &Json) -> Result<(), String> {
        let number = |name| line.field(name, Json::number::<u64>);
        let (index, revision) = (number("index")?.saturating_sub(1), number("revision")?.saturating_sub(1));
        self.host.host.set_place(index, number("time")?, revision);
        if let Some(command) = line.optional("command", Json::bytes)? {
            let origin = line.get("origin").map_or(Ok(Origin::Other), origin)?;
            if let Origin::Timer(id) | Origin::Reply(Outcome { id, .. }, _) = origin {
                self.take_entry(id);
            }
            self.apply(line, &Input::Command(&command), origin)
        } else if let Some(end) = line.get("lease_ended") {
            let (lease, keys) = (end.field("lease", Json::number)?, end.field("keys", Json::list_of_bytes)?);
            self.host.host.end(lease);
            self.apply(line, &Input::LeaseEnded(&LeaseEnd { lease, keys }), Origin::Other)
        } else if let Some(upgrade) = line.get("upgraded") {
            let previous = upgrade.field("previous", Json::text)?.to_owned();
            let upgrade = Upgrade { previous, argument: upgrade.field("argument", Json::bytes)? };
            self.apply(line, &Input::Upgraded(&upgrade), Origin::Other)
        } else if let Some(configuration) = line.optional("created", Json::bytes)? {
            self.apply(line, &Input::Created(&configuration), Origin::Other)
        } else {
            Err("the input has none of `command`, `lease_ended`, `created` and `upgraded`".into())
        }
    }

    /// Removes a timer that fires, or a message whose reply arrives. A repeating timer gets its next tick.
    fn take_entry(&self, id: u64) {
        let now_ms = self.host.time_ms();
        let mut entries = self.host.host.entries();
        if let Some(timer) = entries.remove(id).filter(|entry| entry.interval_ms > 0) {
            entries.insert(timer.ticked(String::new(), now_ms));
        }
    }

    fn apply(&mut self, line: &Json, input: &Input, origin: Origin) -> Result<(), String> {
        let (index, offset) = (line.field("index", Json::number)?, line.field("offset", Json::number)?);
        let outcome = line.field("outcome", Some)?;
        let recorded = match outcome.optional("host", Json::text)? {
            Some("trapped" | "exhausted") => None,
            Some(_) => return Ok(()),
            None => Some(recorded_answer(outcome)?),
        };
        CALLER.set(Caller::recorded(line)?);
        let name = || format!("{} at index {index}", quoted(&input.to_string()));
        let before = self.host.host.checkpoint();
        let answer = catch_unwind(AssertUnwindSafe(|| self.host.call_guest_at(input, origin, offset)));
        let answer = answer.map_err(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("it panicked");
            format!("{} crashed: {text}", name())
        })?;
        self.host.conclude(input, &answer, before, &[]);
        match recorded {
            Some(recorded) if self.compares && !is_same(&answer, &recorded) => {
                let (now, then) = (ending(&answer), ending(&recorded));
                let cause = self.first_mended.map_or(String::new(), |index| {
                    format!(". The input at index {index} crashed in production, but has taken effect now")
                });
                let remedy = "If that is intended, play `Replay::new(path).ignore_outcomes()`";
                return Err(format!(
                    "{} was {now}, but in production it was {then}{cause}. {remedy}",
                    name()
                ));
            }
            None if answer.is_ok() => self.first_mended = self.first_mended.or(Some(index)),
            _ => {}
        }
        Ok(())
    }
}

fn origin(origin: &Json) -> Result<Origin, String> {
    if let Some(timer) = origin.optional("timer", Json::number)? {
        return Ok(Origin::Timer(timer));
    } else if let Some(machine) = origin.optional("machine", Json::text)? {
        return Ok(Origin::Machine(machine.to_owned()));
    }
    let reply = origin.field("reply", Some)?;
    let outcome = Outcome {
        id: reply.field("id", Json::number)?,
        status: reply.field("status", status)?,
        code: reply.field("code", Json::number)?,
        body: reply.field("body", Json::bytes)?,
    };
    Ok(Origin::Reply(outcome, reply.optional("response", response)?))
}

fn response(response: &Json) -> Option<Response> {
    let Json::List(headers) = response.get("headers")? else { return None };
    let pair =
        |pair: &Json| <[String; 2]>::try_from(pair.list_of_texts()?).ok().map(<(String, String)>::from);
    let is_cut = *response.get("is_cut")? == Json::Bool(true);
    Some(Response { headers: headers.iter().map(pair).collect::<Option<_>>()?, is_cut })
}

fn status(name: &Json) -> Option<Status> {
    use Status::{Answered, Denied, Failed, Refused, Unknown, UnknownReceiver};
    let all = [Answered, Refused, Failed, UnknownReceiver, Denied, Unknown];
    all.into_iter().find(|status| Some(status.name()) == name.text())
}

fn recorded_answer(outcome: &Json) -> Result<Answer, String> {
    let Some(refused) = outcome.get("refused") else { return outcome.field("ok", Json::bytes).map(Ok) };
    let (code, message) = (refused.field("code", Json::number)?, refused.field("message", Json::text)?);
    Ok(Err(Refusal { code, message: message.to_owned() }))
}

fn is_same(now: &Answer, then: &Answer) -> bool {
    let equal = |now: &[u8], then: &[u8]| {
        now == then || Json::parse(now).is_some_and(|now| Some(now) == Json::parse(then))
    };
    match (now, then) {
        (Ok(now), Ok(then)) => equal(now, then),
        (Err(now), Err(then)) => {
            now.code == then.code && equal(now.message.as_bytes(), then.message.as_bytes())
        }
        _ => false,
    }
}

fn ending(answer: &Answer) -> String {
    quoted(&match answer {
        Ok(bytes) => format!("answered with {}", shown(bytes)),
        Err(refusal) => refusal.to_string(),
    })
}

/// The beginning of users' text, with its control characters escaped.
fn quoted(text: &str) -> String {
    let escaped = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    let rest = if text.chars().nth(QUOTED_CHARS_MAX).is_some() { "..." } else { "" };
    text.chars().take(QUOTED_CHARS_MAX).map(escaped).collect::<String>() + rest
}

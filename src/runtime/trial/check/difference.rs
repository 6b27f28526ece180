//! Compares two runs: finds the first input at which they differ, and shows both sides.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::recorder::{Asked, InputRecord};
use super::run::RunRecord;
use crate::machine::call::ONLY_APPLY_WRITES;
use crate::machine::event::{Event, EventKind};
use crate::machine::guest::Input;
use crate::machine::outcome::Outcome;
use crate::machine::overlay::Write;
use crate::machine::resident::RoundTrip;
use crate::machine::view::Table;
use crate::trial::script::printable;

/// Maximum number of bytes of a value in a report.
const SHOWN_BYTES_MAX: usize = 160;

/// The first difference between two runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The input's number, from 1 for the creation.
    pub number: u64,
    /// The input, as text.
    pub input: String,
    /// Whether the difference is in a query that ran after that input.
    pub is_query: bool,
    /// What differs.
    pub what: String,
    /// The value in the reference run.
    pub expected: String,
    /// The value in the other run.
    pub found: String,
}

/// A difference, without the input at which it is.
struct Sides {
    subject: String,
    expected: String,
    found: String,
}

impl Sides {
    fn of(
        subject: impl Into<String>,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Option<Sides> {
        Some(Sides { subject: subject.into(), expected: expected.into(), found: found.into() })
    }

    fn at(self, number: u64, input: String) -> Difference {
        let Sides { subject, expected, found } = self;
        Difference { number, input, is_query: false, what: subject, expected, found }
    }

    fn of_query(self, asked: &Asked) -> Difference {
        let query = format!("the query {}", shown(&asked.request));
        Difference { is_query: true, ..self.at(asked.after, query) }
    }
}

/// Checks a run against itself: replays, halts and repeated queries.
pub fn within(run: &RunRecord) -> Option<Difference> {
    if let Some((was, is)) = &run.contradiction {
        let sides = step_sides(was, is, &[], &[])?;
        let subject = format!("in a replay from the same state, {}", sides.subject);
        return Some(Sides { subject, ..sides }.at(was.number, shown_input(&was.input)));
    }
    if let Some((number, why)) = &run.halted {
        return Some(Sides::of("the machine halts", "it continues", why)?.at(*number, "the next".into()));
    }
    let writes = |asked: &&Asked| asked.why.as_ref().is_some_and(|why| why.contains(ONLY_APPLY_WRITES));
    if let Some(asked) = run.asked.iter().find(writes) {
        let found = shown_outcome(&asked.outcome, asked.why.as_deref());
        return Some(Sides::of("a query only reads", "it answers or refuses", found)?.of_query(asked));
    }
    let (occasion, (before, again)) = match &run.wavered {
        Some(answers) => ("asked again of the same state", answers),
        None => ("in an instance that has answered for other states and users", run.stale.as_ref()?),
    };
    let sides =
        outcome_sides((&before.outcome, before.why.as_deref()), (&again.outcome, again.why.as_deref()))?;
    let subject = format!("{occasion}, {}", sides.subject);
    Some(Sides { subject, ..sides }.of_query(before))
}

/// Compares the answers of queries.
fn of_queries(expected: &RunRecord, found: &RunRecord) -> Option<Difference> {
    expected.asked.iter().zip(&found.asked).find_map(|(left, right)| {
        let sides =
            outcome_sides((&left.outcome, left.why.as_deref()), (&right.outcome, right.why.as_deref()))?;
        Some(sides.of_query(left))
    })
}

/// Compares runs that grouped the inputs into different batches.
pub fn of_ways(expected: &RunRecord, found: &RunRecord) -> Option<Difference> {
    let rows = || {
        let sides = row_sides(&expected.rows, &found.rows)?;
        Some(sides.at(last_number(found), "the last".into()))
    };
    within(found)
        .or_else(|| of_steps(expected, found, false))
        .or_else(|| of_queries(expected, found))
        .or_else(|| of_saved(expected, found))
        .or_else(rows)
}

/// Compares runs with the same batches.
pub fn of_replicas(expected: &RunRecord, found: &RunRecord) -> Option<Difference> {
    // Fuel comes second: a trap in one run also changes the fuel of earlier inputs, which then run again.
    let of_inputs = || of_steps(expected, found, false).or_else(|| of_steps(expected, found, true));
    let found_first = within(found).or_else(of_inputs);
    found_first.or_else(|| of_queries(expected, found)).or_else(|| {
        let mut pairs = expected.hashes.iter().zip(&found.hashes);
        let (left, right) = pairs.find(|(left, right)| left != right)?;
        let subject = format!("the hash of the state after batch {}", left.0);
        Some(
            Sides::of(subject, left.1.to_string(), right.1.to_string())?.at(last_number(found), "all".into()),
        )
    })
}

fn last_number(run: &RunRecord) -> u64 {
    run.steps.last().map_or(0, |step| step.number)
}

fn of_steps(expected: &RunRecord, found: &RunRecord, exactly: bool) -> Option<Difference> {
    let none: &[Event] = &[];
    for (left, right) in expected.steps.iter().zip(&found.steps) {
        let events = |run: &'_ RunRecord, step: &InputRecord| -> Vec<Event> {
            let has_some = matches!(step.outcome, Outcome::Ok(_));
            run.events.get(&step.revision).filter(|_| has_some).map_or(none, Vec::as_slice).to_vec()
        };
        let sides = step_sides(left, right, &events(expected, left), &events(found, right));
        let sides = sides.or_else(|| match exactly && left.fuel != right.fuel {
            true => Sides::of("the fuel used", left.fuel.to_string(), right.fuel.to_string()),
            false => None,
        });
        if let Some(sides) = sides {
            return Some(sides.at(left.number, shown_input(&left.input)));
        }
    }
    let longer = [expected, found].into_iter().max_by_key(|run| run.steps.len())?;
    let next = longer.steps.get(expected.steps.len().min(found.steps.len()))?;
    let describe = |run: &RunRecord| format!("{} inputs", run.steps.len());
    let sides = Sides::of("the number of inputs", describe(expected), describe(found))?;
    Some(sides.at(next.number, shown_input(&next.input)))
}

fn step_sides(
    left: &InputRecord,
    right: &InputRecord,
    left_events: &[Event],
    right_events: &[Event],
) -> Option<Sides> {
    if left.input != right.input {
        return Sides::of("the input itself", shown_input(&left.input), shown_input(&right.input));
    }
    outcome_sides((&left.outcome, left.why.as_deref()), (&right.outcome, right.why.as_deref()))
        .or_else(|| write_sides(&left.writes, &right.writes))
        .or_else(|| event_sides(left_events, right_events))
}

/// An outcome, with the reason if the host ended the call.
type Became<'a> = (&'a Outcome, Option<&'a str>);

fn outcome_sides(left: Became, right: Became) -> Option<Sides> {
    if left.0 == right.0 {
        return None;
    }
    let subject = match (left.0, right.0) {
        (Outcome::Ok(left), Outcome::Ok(right)) => {
            format!("the answer, from byte {} on", first_difference(left, right))
        }
        _ => "the outcome".to_owned(),
    };
    Sides::of(subject, shown_outcome(left.0, left.1), shown_outcome(right.0, right.1))
}

fn write_sides(left: &[Write], right: &[Write]) -> Option<Sides> {
    let (left, right) = (by_row(left), by_row(right));
    let key = left.keys().chain(right.keys()).filter(|key| left.get(*key) != right.get(*key)).min()?;
    let shown = |row: Option<&&Option<Bytes>>| match row {
        None => "not written".to_owned(),
        Some(None) => "deleted".to_owned(),
        Some(Some(value)) => shown(value),
    };
    let subject = format!("the value written to {}", shown_row(key));
    Sides::of(subject, shown(left.get(key)), shown(right.get(key)))
}

fn by_row(writes: &[Write]) -> BTreeMap<(Table, Vec<u8>), &Option<Bytes>> {
    writes.iter().map(|write| ((write.table, write.key.clone()), &write.value)).collect()
}

fn event_sides(left: &[Event], right: &[Event]) -> Option<Sides> {
    // The event's index is not compared: it is that of the batch, which may differ.
    let same = |left: &Event, right: &Event| {
        (left.revision, left.ordinal, left.kind, &left.key, &left.value)
            == (right.revision, right.ordinal, right.kind, &right.key, &right.value)
    };
    let longest = left.len().max(right.len());
    let at = (0..longest).find(|&at| match (left.get(at), right.get(at)) {
        (Some(left), Some(right)) => !same(left, right),
        _ => true,
    })?;
    let shown = |event: Option<&Event>| match event {
        None => "none".to_owned(),
        Some(Event { kind: EventKind::Put, key, value, .. }) => {
            format!("put {} to {}", self::shown(key), self::shown(value))
        }
        Some(Event { key, value, .. }) => format!("delete {} with {}", self::shown(key), self::shown(value)),
    };
    Sides::of(format!("event {}", at + 1), shown(left.get(at)), shown(right.get(at)))
}

/// Compares the bytes that resident machines saved at the same points. As on a node, other bytes alone are no
/// fault.
fn of_saved(expected: &RunRecord, found: &RunRecord) -> Option<Difference> {
    let is_loss = |left: &Bytes, right: &Bytes| {
        let (bytes, second_bytes) = (left.len() as u64, right.len() as u64);
        RoundTrip { bytes, second_bytes, ..RoundTrip::default() }.loss().is_some()
    };
    let mut pairs = expected.saved.iter().filter_map(|(at, left)| Some((at, left, found.saved.get(at)?)));
    let (at, left, right) = pairs.find(|(_, left, right)| is_loss(left, right))?;
    let from = first_difference(left, right);
    let part =
        |state: &Bytes| format!("{} bytes in all, {}", state.len(), shown(&state[from.min(state.len())..]));
    let subject = format!("the state saved after line {} of the commands, from byte {from} on", at + 1);
    Some(Sides::of(subject, part(left), part(right))?.at(last_number(found), "a snapshot".into()))
}

fn row_sides(
    left: &BTreeMap<(Table, Vec<u8>), Bytes>,
    right: &BTreeMap<(Table, Vec<u8>), Bytes>,
) -> Option<Sides> {
    let mut keys = left.keys().chain(right.keys());
    let key = keys.find(|key| left.get(*key) != right.get(*key))?;
    let shown = |row: Option<&Bytes>| row.map_or("missing".to_owned(), |value| shown(value));
    let subject = format!("at the end, {}", shown_row(key));
    Sides::of(subject, shown(left.get(key)), shown(right.get(key)))
}

fn first_difference(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

fn shown_row((table, key): &(Table, Vec<u8>)) -> String {
    match table {
        Table::Store => format!("the key {}", shown(key)),
        table => format!("the row {} of {table:?}", shown(key)),
    }
}

pub(super) fn shown_outcome(outcome: &Outcome, why: Option<&str>) -> String {
    match (outcome, why) {
        (Outcome::Ok(answer), _) => format!("answered {}", shown(answer)),
        (Outcome::Refused(refusal), _) => {
            format!("refused with code {}: {}", refusal.code, shown(refusal.message.as_bytes()))
        }
        (Outcome::Host(code), Some(why)) => {
            format!("{code:?}: {}", shown_why(why))
        }
        (Outcome::Host(code), None) => format!("{code:?}"),
    }
}

/// Returns the reason for which the host ended a call, in one line and without backtraces.
pub fn shown_why(why: &str) -> String {
    let (message, _) = why.split_once("error while executing at wasm backtrace").unwrap_or((why, ""));
    let is_of_backtrace = |line: &str| line.starts_with([' ', '\t']) || line.starts_with("Traceback ");
    let lines = Vec::from_iter(message.lines().filter(|line| !line.is_empty() && !is_of_backtrace(line)));
    printable(lines.join(" ").trim_end_matches([':', ' ']).as_bytes())
}

/// An input as text.
pub fn shown_input(input: &Input) -> String {
    match input {
        Input::Created(configuration) => format!("created with {}", shown(configuration)),
        Input::Command(command) => format!("command {}", shown(command)),
        Input::LeaseEnded { lease, keys } => format!("the end of lease {lease} with {} keys", keys.len()),
        Input::Upgraded { previous, argument } => {
            format!("upgraded from {previous} with {}", shown(argument))
        }
    }
}

/// Escapes bytes for a terminal and cuts them at `SHOWN_BYTES_MAX`.
pub(super) fn shown(bytes: &[u8]) -> String {
    if bytes.len() <= SHOWN_BYTES_MAX {
        return format!("\"{}\"", bytes.escape_ascii());
    }
    format!("\"{}\"... ({} bytes)", bytes[..SHOWN_BYTES_MAX].escape_ascii(), bytes.len())
}

//! Runs scripts: blocks of a directive, its input lines, `----`, and the expected output.
//!
//! | directive | what it does |
//! | --- | --- |
//! | `new stored`, `new resident` | begins a machine |
//! | `new resident whimsical` | a machine whose guest may differ after a rebuild |
//! | `new resident with images` | a machine whose calls the host can undo |
//! | `batch TIME` | applies the lines below as one batch: commands, or host operations that begin with `!` |
//! | `term TIME` | like `batch`, as the first batch of a new leader's term |
//! | `version NUMBER` | sets the cluster version of the following batches; 0 at first |
//! | `query ACTIONS` | runs a query on the state after the last batch |
//! | `state` | prints all rows |
//! | `lanes` | prints the lanes of the outbox, as a leader reads them |
//! | `save` | resident: takes a snapshot and drops the log that it covers |
//! | `restart` | resident: loses everything but the state, the log and the snapshot |
//!
//! Every batch of a stored machine is applied twice, and must have the same effects both times. After every
//! batch of a resident machine, an instance rebuilt from its history must have the memory of the live one.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{outbox_script, versions_script};
use crate::error::Fault;
use crate::id::{Digest, Index};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{
    Act, AppliedState, Batch, Create, ExhaustionDecision, Expire, Grant, Operation, Renew, RenewOutcome,
    SequenceInfo, Upgrade,
};
use crate::machine::call::CallState;
use crate::machine::event::{self, Event, EventKind};
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::guest::{Ending, Guest, QueryView};
use crate::machine::idempotency::rows::{KeyQueue, KeyRecord, QueueEntry};
use crate::machine::lease::{Lease, LeaseCounts};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt, OutcomeRow};
use crate::machine::principal::{self, CallerKind};
use crate::machine::quota::{Owned, Quota};
use crate::machine::resident::image::Image;
use crate::machine::resident::{Halt, History, Reader, Resident, Saved, Sink};
use crate::machine::scripted_guest::{ABSENT, Memory, ScriptedGuest, short, text_of};
use crate::machine::session::SessionState;
use crate::machine::settings::Settings;
use crate::machine::state_size::StateSize;
use crate::machine::stored::Stored;
use crate::machine::view::{MemoryView, Table};

/// Runs the script at `path` and compares its output. With `UPDATE` in the environment, rewrites it instead.
pub fn check(path: &Path) {
    let text = std::fs::read_to_string(path).expect("the script is readable text");
    let actual = run(&text).replace("\u{2}e", "~").replace("\u{2}a", "~");
    if actual == text {
        return;
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, actual).expect("the script is writable");
        return;
    }
    panic!(
        "{}: the output has changed. If the difference is right, repeat with UPDATE=1.\n{}",
        path.display(),
        difference(&text, &actual)
    );
}

/// The lines around the first difference.
fn difference(expected: &str, actual: &str) -> String {
    let same = expected.lines().zip(actual.lines()).take_while(|(e, a)| e == a).count();
    let part = |text: &str, sign: char| -> String {
        let lines = text.lines().enumerate().skip(same.saturating_sub(6)).take(20);
        lines.map(|(n, line)| format!("{}{sign} {line}\n", n + 1)).collect()
    };
    format!("expected:\n{}actual:\n{}", part(expected, ' '), part(actual, '+'))
}

/// The script with its actual output as the expected one.
fn run(text: &str) -> String {
    let mut world = None;
    let mut out = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        writeln!(out, "{line}").expect("writing to a string cannot fail");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let mut input = Vec::new();
        for below in lines.by_ref() {
            writeln!(out, "{below}").expect("writing to a string cannot fail");
            if below == "----" {
                break;
            }
            input.push(below);
        }
        while lines.peek().is_some_and(|line| !line.is_empty()) {
            lines.next();
        }
        out.push_str(&directive(&mut world, line, &input));
    }
    out
}

fn directive(world: &mut Option<World>, line: &str, input: &[&str]) -> String {
    let (name, rest) = line.split_once(' ').unwrap_or((line, ""));
    if name == "new" {
        *world = Some(World::new(rest));
        return String::new();
    }
    let world = world.as_mut().expect("a script begins with new");
    match name {
        "batch" | "term" => {
            world.batch(rest.parse().expect("a batch is given its time"), input, name == "term")
        }
        "version" => {
            world.version = rest.parse().expect("a version is a number");
            String::new()
        }
        "query" => world.query(rest),
        "state" => world.state(),
        "lanes" => outbox_script::lanes_text(&world.view),
        "save" => world.save(),
        "restart" => world.restart(),
        _ => panic!("there is no directive {line:?}"),
    }
}

/// The last snapshot of a resident machine.
#[derive(Clone)]
struct Snapshot {
    applied_state: AppliedState,
    rows: MemoryView,
    state: Bytes,
}

/// The snapshot and the log, from which an instance is rebuilt.
#[derive(Clone, Default)]
struct Log {
    saved: Option<Snapshot>,
    batches: Vec<(Index, Batch)>,
    settled: BTreeMap<Index, FailedInputs>,
}

impl History for Log {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        Ok(self.saved.clone().map(|Snapshot { applied_state, rows, state }| Saved {
            head: applied_state,
            rows,
            state: Box::new(std::io::Cursor::new(state)),
            image: Image::default(),
        }))
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let within = |(index, _): &&(Index, Batch)| (after.next()..=up_to).contains(index);
        Ok(self.batches.iter().filter(within).cloned().collect())
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        Ok(self.settled.range(after.next()..).map(|(index, settled)| (*index, settled.clone())).collect())
    }
}

/// One machine with its log and its instances.
pub(super) struct World {
    guest: ScriptedGuest,
    stored: Stored,
    applied_state: AppliedState,
    view: MemoryView,
    log: Log,
    /// A resident machine's instance and reader.
    resident: Option<(Resident, Reader)>,
    is_whimsical: bool,
    version: u64,
    /// Batches that wait for a decision on an input of the first of them.
    stalled: VecDeque<(Index, Batch)>,
}

impl World {
    pub(super) fn new(kind: &str) -> World {
        let guest = ScriptedGuest { has_images: kind.ends_with("images"), ..ScriptedGuest::default() };
        World {
            resident: kind.starts_with("resident").then(|| live(&guest)),
            is_whimsical: kind.ends_with("whimsical"),
            version: 0,
            stored: Stored::new(Box::new(guest.clone())),
            guest,
            applied_state: AppliedState::default(),
            view: MemoryView::default(),
            log: Log::default(),
            stalled: VecDeque::new(),
        }
    }

    fn batch(&mut self, time_ms: u64, input: &[&str], begins_term: bool) -> String {
        let operations = input.iter().map(|line| operation(line.trim())).collect();
        let batch = Batch { time_ms, operations, begins_term, version: self.version };
        let waiting = self.stalled.back().map_or(self.applied_state.index, |(index, _)| *index);
        let index = waiting.next();
        self.log.batches.push((index, batch.clone()));
        self.obey(&batch);
        self.stalled.push_back((index, batch));
        let mut out = String::new();
        while let Some((index, batch)) = self.stalled.pop_front() {
            let made = self.guest.instances.load(Ordering::Relaxed);
            match self.apply(index, &batch) {
                Ok(applied) => {
                    let made = self.guest.instances.load(Ordering::Relaxed) - made;
                    print_applied(&mut out, &batch, &applied, made);
                    self.keep(&applied);
                }
                Err(Halt::NeedsVerdict { offset }) => {
                    line(&mut out, format!("batch {index} waits for a verdict on its input {offset}"));
                    self.stalled.push_front((index, batch));
                    break;
                }
                Err(halt) => {
                    line(&mut out, format!("batch {index} halts the machine: {halt:?}"));
                    break;
                }
            }
        }
        out
    }

    /// Applies an operation in a batch of its own, which must not wait for a decision.
    pub(super) fn operate(&mut self, operation: Operation) -> Applied {
        let index = self.applied_state.index.next();
        let batch = Batch { time_ms: 1_000 + 10 * index.0, operations: vec![operation], ..Batch::default() };
        self.log.batches.push((index, batch.clone()));
        let applied = self.apply(index, &batch).expect("no input runs out of budget or fails in a replay");
        self.keep(&applied);
        applied
    }

    /// Follows the decisions in a new entry before the waiting batches are retried.
    fn obey(&mut self, batch: &Batch) {
        let Some((resident, _)) = &mut self.resident else { return };
        for operation in &batch.operations {
            if let Some(Act::Verdict(decision)) = operation.act
                && decision.exhausted
            {
                resident.settle(Index(decision.index), decision.offset, HostCode::Exhausted);
            }
        }
    }

    fn apply(&mut self, index: Index, batch: &Batch) -> Result<Applied, Halt> {
        let view = Arc::new(self.view.clone());
        let Some((resident, _)) = &mut self.resident else {
            let applied = self.stored.apply(&self.applied_state, index, batch, view.clone())?;
            // With a separate guest, so that only the instances of the first run are counted.
            let mut others = Stored::new(Box::new(ScriptedGuest::default()));
            let again = others.apply(&self.applied_state, index, batch, view)?;
            assert_eq!(applied.head, again.head);
            assert_eq!((&applied.writes, &applied.outcomes), (&again.writes, &again.outcomes));
            return Ok(applied);
        };
        resident.apply(&self.applied_state, index, batch, view, &self.log)
    }

    fn keep(&mut self, applied: &Applied) {
        self.view.absorb(&applied.writes);
        self.applied_state = applied.head;
        self.log.settled = failed_inputs::read(&self.view, Index(0)).expect("memory has no faults");
        if self.resident.is_some() && !self.is_whimsical {
            let live = self.memory();
            assert_eq!(self.rebuilt_memory(), live, "a rebuilt instance differs from the live one");
        }
    }

    pub(super) fn memory(&self) -> Memory {
        self.guest.memory.lock().expect("no test thread panics while it holds the memory").clone()
    }

    /// The memory of an instance that is rebuilt from the history, read by a query.
    fn rebuilt_memory(&self) -> Memory {
        let mut reader = reader_beside(&self.guest);
        let asked = reader.query(&self.log, self.applied_state.index, 0, b"memory");
        let (applied_state, ending) = asked.expect("a guest that was there can be rebuilt");
        assert_eq!(applied_state, self.applied_state);
        let Ending::Answer(text) = ending else { panic!("{ending:?}") };
        let text = text_of(&text);
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }

    fn query(&mut self, request: &str) -> String {
        let time = self.applied_state.time.0;
        let seen =
            QueryView { index: self.applied_state.index.0, time, revision: self.applied_state.revision.0 };
        let ending = match &mut self.resident {
            Some((_, reader)) => {
                let answered = reader.query(&self.log, self.applied_state.index, time, request.as_bytes());
                answered.expect("a guest that could be rebuilt before can be again").1
            }
            None => {
                let call_state = CallState::for_query(Arc::new(self.view.clone()), seen, &self.applied_state);
                let mut instance = self.guest.instance().expect("the scripted guest has no faults");
                instance.query(call_state, seen, request.as_bytes()).1
            }
        };
        let text = match ending {
            Ending::Answer(answer) => format!("ok {}", text_of(&answer)),
            Ending::Refused(refusal) => format!("refused {} {}", refusal.code, refusal.message),
            Ending::Trapped(why) => format!("trapped: {why}"),
            Ending::Exhausted(why) => format!("exhausted: {why}"),
            Ending::Fault(fault) => panic!("a query met a fault: {fault}"),
        };
        format!("{}\n", text.trim_end())
    }

    fn state(&self) -> String {
        let mut out = String::new();
        for (table, key, value) in self.view.rows() {
            row_texts(table, key, Some(value)).iter().for_each(|text| line(&mut out, text));
        }
        out
    }

    fn save(&mut self) -> String {
        let (_, reader) = self.resident.as_mut().expect("only resident machines are saved");
        let sink = Sink::default();
        let mut rows = MemoryView::default();
        let made = reader.save(&self.log, self.applied_state.index, |_, host_rows| {
            rows = host_rows.clone();
            Ok(Box::new(sink.clone()))
        });
        let mut out = String::new();
        match made {
            Ok(applied_state) => {
                let state = sink.take();
                line(&mut out, format!("saved {} bytes at index {}", state.len(), applied_state.index));
                self.log.batches.retain(|(index, _)| *index > applied_state.index);
                self.log.saved = Some(Snapshot { applied_state, rows, state });
                for key in
                    failed_inputs::keys_up_to(&self.view, applied_state.index).expect("memory has no faults")
                {
                    self.view.put(Table::Head, key, None);
                }
            }
            Err(halt) => line(&mut out, format!("not saved: {halt:?}")),
        }
        out
    }

    pub(super) fn restart(&mut self) -> String {
        self.resident = Some(live(&self.guest));
        let waits = |(index, _): &&(Index, Batch)| *index > self.applied_state.index;
        self.stalled = self.log.batches.iter().filter(waits).cloned().collect();
        String::new()
    }
}

fn live(guest: &ScriptedGuest) -> (Resident, Reader) {
    (Resident::new(Box::new(guest.clone())), reader_beside(guest))
}

/// The reader has its own guest: the test compares the memory of the instance that applies batches.
fn reader_beside(guest: &ScriptedGuest) -> Reader {
    Reader::new(Box::new(ScriptedGuest { has_images: guest.has_images, ..ScriptedGuest::default() }))
}

/// The module that every scripted machine is created from.
const MODULE: Digest = Digest([7; 32]);

pub(super) fn operation(text: &str) -> Operation {
    let (name, rest) = text.split_once(' ').unwrap_or((text, ""));
    let numbers = || rest.split(' ').filter_map(|word| word.parse::<u64>().ok());
    let act = match name {
        "!create" => return Operation::create(MODULE, Bytes::from(rest.to_owned())),
        "!upgrade" => {
            let (module, argument) = rest.split_once(' ').unwrap_or((rest, ""));
            let module = match module {
                "absent" => ABSENT.0.to_vec(),
                "short" => vec![8; 31],
                number => vec![number.parse().expect("a component is a number"); 32],
            };
            Act::Upgrade(Upgrade { module, argument: Bytes::from(argument.to_owned()), ..Upgrade::default() })
        }
        "!create-short" => Act::Create(Create { module: MODULE.0[..31].to_vec(), ..Create::default() }),
        "!expire" => Act::Expire(Expire { leases: numbers().collect() }),
        "!verdict" => {
            let [index, offset] = numbers().collect::<Vec<_>>()[..] else {
                panic!("{text:?}: INDEX OFFSET WORD")
            };
            Act::Verdict(ExhaustionDecision {
                index,
                offset: offset as u32,
                exhausted: rest.ends_with("exhausted"),
                ..ExhaustionDecision::default()
            })
        }
        "!grant" | "!grant-as" | "!session" => {
            let numbers: Vec<u64> = numbers().collect();
            let grant = Grant { ttl_ms: numbers[0], id: numbers.get(1).copied().unwrap_or_default() };
            match name {
                "!grant" => Act::Grant(grant),
                "!grant-as" => Act::GrantAs(grant),
                _ => Act::OpenSession(grant),
            }
        }
        "!renew" => Act::Renew(Renew { leases: numbers().collect() }),
        "!revoke" => Act::Revoke(numbers().next().expect("a lease")),
        "!trim" => Act::Trim(numbers().next().expect("a revision")),
        "!fork" => Act::Fork(()),
        "!limit" => Act::Configure(limits(rest)),
        "!numbered" => {
            let (numbers, command) = rest.split_once(": ").expect("numbers: command");
            let numbers: Vec<u64> = numbers.split(' ').filter_map(|word| word.parse().ok()).collect();
            let [session, number, acknowledged] = numbers[..] else { panic!("{text:?}: three numbers") };
            let numbered = SequenceInfo { session, number, acknowledged };
            return Operation::numbered(Bytes::from(command.to_owned()), numbered);
        }
        "!key" => {
            let (key, command) = rest.split_once(": ").expect("a key and a command");
            return Operation { idempotency_key: key.to_owned(), ..operation(command) };
        }
        "!expire-keys" => Act::ExpireKeys(()),
        "!limit-keys" => Act::Configure(key_limits(numbers())),
        "!limit-inputs" => Act::Configure(input_limits(numbers())),
        "!as" => {
            let (user, command) = rest.split_once(": ").expect("a user and a command");
            return sent_by(user, operation(command));
        }
        "!unknown" => return Operation::default(),
        _ => {
            return outbox_script::operation(name, rest)
                .or_else(|| versions_script::operation(name, rest))
                .unwrap_or(Operation::command(text.to_owned().into()));
        }
    };
    act.into()
}

/// Adds a user to an operation: a name, perhaps followed by the limits on leases and state; `-` is no limit.
/// `~NAME` is an end user, `~` an anonymous caller, and `NAME/ROLE,ROLE/CLAIMS` adds a profile.
pub(super) fn sent_by(user: &str, operation: Operation) -> Operation {
    let (name, limits) = user.split_once(' ').unwrap_or((user, ""));
    let quota = limits.split_once(' ').map(|(leases, bytes)| {
        Box::new(Quota { leases_max: leases.parse().ok(), state_bytes_max: bytes.parse().ok() })
    });
    let mut parts = name.splitn(3, '/');
    let [name, roles, claims] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let (kind, name) = match name.strip_prefix('~') {
        Some("") => (CallerKind::Anonymous, ""),
        Some(name) => (CallerKind::EndUser, name),
        None => (CallerKind::Trusted, name),
    };
    let user = principal::pack(kind, name, &Vec::from_iter(roles.split_terminator(',')), claims);
    Operation { user, quota, ..operation }
}

/// The limits on leases, sessions, a session's window and the state; `-` keeps one.
fn limits(text: &str) -> Settings {
    let numbers: Vec<Option<u64>> = text.split(' ').map(|word| word.parse().ok()).collect();
    Settings {
        leases_max: numbers[0],
        sessions_max: numbers[1],
        session_window: numbers[2],
        state_bytes_max: numbers.get(3).copied().flatten(),
        ..Settings::default()
    }
}

/// The time for which idempotency keys are kept, perhaps followed by their limit on bytes.
fn key_limits(mut numbers: impl Iterator<Item = u64>) -> Settings {
    Settings { idempotency_ttl_ms: numbers.next(), idempotency_bytes: numbers.next(), ..Settings::default() }
}

/// The fuel of an input, perhaps followed by the limit on its writes.
fn input_limits(mut numbers: impl Iterator<Item = u64>) -> Settings {
    Settings { input_fuel: numbers.next(), input_write_bytes: numbers.next(), ..Settings::default() }
}

fn line(out: &mut String, text: impl AsRef<str>) {
    out.push_str(text.as_ref().trim_end());
    out.push('\n');
}

fn print_applied(out: &mut String, batch: &Batch, applied: &Applied, instances: u32) {
    for (operation, OutcomeAt { index, revision, outcome }) in batch.operations.iter().zip(&applied.outcomes)
    {
        let before = if *index == applied.head.index { String::new() } else { format!(" of index {index}") };
        let text = outbox_script::answer_text(operation, outcome)
            .or_else(|| versions_script::answer_text(operation, outcome))
            .unwrap_or_else(|| outcome_text(outcome));
        line(out, format!("{text} @{revision}{before}"));
    }
    for write in &applied.writes {
        for text in row_texts(write.table, &write.key, write.value.as_deref()) {
            line(out, format!("  {text}"));
        }
    }
    let notes: Vec<String> = applied.notes.iter().map(note_text).collect();
    for same in notes.chunk_by(|a, b| a == b) {
        let times = if same.len() > 1 { format!(", {} times", same.len()) } else { String::new() };
        line(out, format!("  {}{times}", same[0]));
    }
    let AppliedState { index, time, hash, leases, module, .. } = &applied.head;
    let LeaseCounts { last, live, sessions } = leases;
    let created = match module {
        Some(MODULE) => "created".to_owned(),
        Some(Digest(other)) => format!("runs {}", other[0]),
        None => "not created".to_owned(),
    };
    let hash = &hash.to_string()[..8];
    line(
        out,
        format!(
            "index {index} time {time} leases {live}/{last} sessions {sessions} {created} hash {hash} \
             instances {instances}"
        ),
    );
}

#[track_caller]
fn decode<M: prost::Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).expect("the host writes valid messages")
}

fn note_text(note: &Note) -> String {
    match note {
        Note::Line(offset, logged) => {
            format!("input {offset} logs {:?} {}", logged.level, short(&logged.message))
        }
        Note::Unattended(offset, kind, _) => format!("input {offset} crashed unattended: {kind}"),
        Note::Ended(offset, why) => format!("input {offset} ended: {why}"),
    }
}

fn outcome_text(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Ok(answer) if answer.is_empty() => "ok".to_owned(),
        Outcome::Ok(answer) if answer.len() == 8 && answer[0] == 0 => {
            format!("granted {}", Operation::granted(answer).unwrap_or_default())
        }
        Outcome::Ok(answer) if answer[0] == 0x0a => {
            format!("renewed {:?}", decode::<RenewOutcome>(answer).ttls_ms)
        }
        Outcome::Ok(answer) => format!("ok {}", short(&text_of(answer))),
        Outcome::Refused(refusal) => format!("refused {} {}", refusal.code, short(&refusal.message)),
        Outcome::Host(code) => format!("{code:?}"),
    }
}

/// A row as text: a line for each event, one line for any other row.
fn row_texts(table: Table, key: &[u8], value: Option<&[u8]>) -> Vec<String> {
    if table != Table::Events {
        return vec![row_text(table, key, value)];
    }
    let row = value.expect("events are never deleted");
    event::read_row(key, row).expect("a row of events").iter().map(event_text).collect()
}

fn event_text(event: &Event) -> String {
    let Event { revision, ordinal, kind, key, value, index, time_ms } = event;
    let kind = if *kind == EventKind::Put { "put" } else { "delete" };
    let (key, value) = (short(&text_of(key)), short(&text_of(value)));
    format!("event {revision}.{ordinal} {kind} {key} {value} (index {index}, time {time_ms})")
}

fn row_text(table: Table, key: &[u8], value: Option<&[u8]>) -> String {
    let text = |bytes: &[u8]| short(&text_of(bytes));
    match table {
        Table::Leases if b"iqcb".contains(&key[0]) => idempotency_text(key, value),
        Table::Leases if key[0] == b'O' => outbox_script::row_text(key, value),
        Table::Leases if key[0] == b'V' => versions_script::row_text(key, value),
        Table::Leases => lease_text(key, value),
        Table::Head if key == b"size" => match value {
            Some(row) => {
                let size: StateSize = decode(row);
                format!("size {}{}", size.bytes, if size.next.is_some() { " so far" } else { "" })
            }
            None => "size gone".to_owned(),
        },
        Table::Head => {
            let (index, offset) = key[8..].split_at(8);
            let index = u64::from_be_bytes(index.try_into().expect("8 bytes"));
            let offset = u32::from_be_bytes(offset.try_into().expect("4 bytes"));
            format!(
                "input {offset} of batch {index} is settled{}",
                if value.is_some() { "" } else { " no more" }
            )
        }
        table => {
            let value = value.map_or("gone".to_owned(), |value| format!("= {}", text(value)));
            format!("{} {} {value}", format!("{table:?}").to_lowercase(), text(key))
        }
    }
}

fn idempotency_text(key: &[u8], value: Option<&[u8]>) -> String {
    let (row, id) = (value.unwrap_or_default(), |id: &[u8]| hex::encode(&id[..2]));
    let (name, content) = match key[0] {
        b'i' => {
            let KeyRecord { used_ms, outcome, .. } = decode(row);
            let OutcomeAt { index, outcome, .. } = outcome.outcome().expect("an outcome");
            (
                format!("key {}", id(&key[1..])),
                format!("{} at {index}, time {used_ms}", outcome_text(&outcome)),
            )
        }
        b'q' => {
            let position = u64::from_be_bytes(key[1..].try_into().expect("8 bytes"));
            let entry: QueueEntry = decode(row);
            (format!("queued {position}"), Vec::from_iter(entry.ids().map(id)).join(" "))
        }
        b'c' => {
            let KeyQueue { front, end, oldest_ms, .. } = decode(row);
            ("queue".to_owned(), format!("{front}..{end} since {oldest_ms}"))
        }
        _ => (format!("key bytes of {:?}", text_of(&key[1..])), decode::<u64>(row).to_string()),
    };
    if value.is_some() { format!("{name}: {content}") } else { format!("{name} gone") }
}

fn lease_text(key: &[u8], value: Option<&[u8]>) -> String {
    let number = |at: usize| u64::from_be_bytes(key[at..at + 8].try_into().expect("8 bytes"));
    let gone = if value.is_some() { "" } else { " gone" };
    let owner = || value.map_or(gone.to_owned(), |name| format!(": {}", text_of(name)));
    match (key[0], value) {
        (b'l', Some(value)) => {
            let lease: Lease = decode(value);
            let Lease { ttl_ms, deadline_ms, .. } = lease;
            let kind = if lease.of_machine { "timer" } else { "lease" };
            let left =
                lease.extensions_left.map(|left| format!(", {left} extensions left")).unwrap_or_default();
            format!("{kind} {} for {ttl_ms} ends at {deadline_ms}{left}", number(1))
        }
        (b'l', None) => format!("lease {} gone", number(1)),
        (b's', Some(value)) => {
            let SessionState { acknowledged, owner, .. } = decode(value);
            let owner = if owner.is_empty() { owner } else { format!(" of {owner}") };
            format!("session {}{owner} acknowledged {acknowledged}", number(1))
        }
        (b's', None) => format!("session {} gone", number(1)),
        (b'o', Some(value)) => {
            let OutcomeAt { index, outcome, .. } = OutcomeRow::read(value).expect("an outcome's row");
            format!("outcome {} of session {}: {} at {index}", number(9), number(1), outcome_text(&outcome))
        }
        (b'o', None) => format!("outcome {} of session {} gone", number(9), number(1)),
        (b'd', _) => format!("due {} lease {}{gone}", number(1), number(9)),
        (b'a', _) => format!("attached to {}: {}{gone}", number(1), text_of(&key[9..])),
        (b'k', Some(value)) => {
            let lease = u64::from_be_bytes(value.try_into().expect("8 bytes"));
            format!("holder of {}: {lease}", text_of(&key[1..]))
        }
        (b'k', None) => format!("holder of {} gone", text_of(&key[1..])),
        (b'g', _) => format!("owner of lease {}{}", number(1), owner()),
        (b'r', _) => format!("owner of row {}{}", text_of(&key[1..]), owner()),
        (b't' | b'u', _) => {
            let Owned { leases, bytes, granted, sessions, outbox_bytes } = decode(value.unwrap_or_default());
            let shares = format!(" granted {granted} sessions {sessions} outbox {outbox_bytes}");
            let shares = if granted + outbox_bytes > 0 { shares.as_str() } else { "" };
            let user = if key == b"t" { "all users".to_owned() } else { text_of(&key[1..]) };
            format!("owned by {user}: leases {leases} bytes {bytes}{shares}{gone}")
        }
        _ => panic!("a row of leases that no script knows: {key:?}"),
    }
}

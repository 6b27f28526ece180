//! The format of replay files: JSON lines, as `docs/upgrades.md` describes them.
//!
//! The guest libraries read these files too, so a released field never changes. Readers ignore unknown fields
//! and kinds of line.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use heck::ToKebabCase;
use prost::Message;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::excerpt::successor;
use super::{Excerpt, GuestProfile, RecordedInput, Replay, UsedLease};
use crate::id::Index;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::guest::{Input, World};
use crate::machine::outbox::{Field, HttpResponse, Origin, Receipt, Status};
use crate::machine::outcome::{Context, HostCode, Outcome, Refusal};
use crate::machine::principal::{self, CallerKind, Principal};
use crate::machine::view::{Span, Table};
use crate::trial::script::printable;

const FORMAT: u64 = 1;

/// The remedy for a damaged file.
const WRITE_AGAIN: &str = "write it again with `statehouse machine replay`";

/// Bytes: a string if they are UTF-8, else an object with their base64.
struct Blob(Bytes);

impl Blob {
    fn of(bytes: &[u8]) -> Blob {
        Blob(Bytes::copy_from_slice(bytes))
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => BTreeMap::from([("base64", STANDARD.encode(&self.0))]).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        let bytes = match Value::deserialize(deserializer)? {
            Value::String(text) => Some(text.into_bytes()),
            other => other["base64"].as_str().and_then(|digits| STANDARD.decode(digits).ok()),
        };
        let expected = || D::Error::custom("bytes must be a string, or an object with valid `base64`");
        Ok(Blob(bytes.ok_or_else(expected)?.into()))
    }
}

/// A number as a decimal string, because JavaScript would round it.
struct Decimal(u64);

impl Serialize for Decimal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Decimal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Decimal, D::Error> {
        let digits = String::deserialize(deserializer)?;
        let expected = |_| D::Error::custom(format_args!("{digits:?} is not a whole number of 64 bits"));
        digits.parse().map(Decimal).map_err(expected)
    }
}

/// Defines a struct of which a line has at most one field. Unlike an enum, it accepts unknown ones.
macro_rules! alternatives {
    ($name:ident { $($field:ident: $type:ty,)* }) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            $(#[serde(skip_serializing_if = "Option::is_none")] $field: Option<$type>,)*
        }
    };
}

alternatives!(FileLine {
    replay: HeaderLine,
    row: RowLine,
    span: SpanLine,
    lease: UsedLeaseLine,
    host: HostLine,
    input: InputLine,
    end: EndLine,
});

alternatives!(HostLine {
    state: StateLine,
    row: (u8, RowLine),
    span: (u8, SpanLine),
    batch: (Decimal, Blob),
    random_key: (Decimal, Blob),
    cursor_key: Blob,
});

alternatives!(InputFields {
    command: Blob,
    origin: OriginField,
    lease_ended: LeaseEndedField,
    created: Blob,
    upgraded: UpgradedField,
});

#[derive(Serialize, Deserialize)]
struct HeaderLine {
    format: u64,
    machine: String,
    module: String,
    world: String,
    from: Decimal,
    to: Decimal,
    time: Decimal,
    revision: Decimal,
    last_lease: Decimal,
    last_entry: Decimal,
}

#[derive(Serialize, Deserialize)]
struct RowLine {
    key: Blob,
    value: Option<Blob>,
}

#[derive(Serialize, Deserialize)]
struct SpanLine {
    start: Blob,
    end: Option<Blob>,
}

#[derive(Serialize, Deserialize)]
struct UsedLeaseLine {
    id: Decimal,
    end: Decimal,
    keys: Vec<Blob>,
}

#[derive(Serialize, Deserialize)]
struct StateLine {
    applied: Blob,
    seed: Blob,
    input_fuel: Decimal,
    memory_bytes_max: Decimal,
    saved: Option<Blob>,
}

#[derive(Serialize, Deserialize)]
struct InputLine {
    index: Decimal,
    offset: u32,
    time: Decimal,
    revision: Decimal,
    user: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    roles: Vec<String>,
    /// The text of a JSON object, exactly as the guest got it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    claims: Option<String>,
    outcome: OutcomeField,
    #[serde(flatten)]
    input: InputFields,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OutcomeField {
    Ok(Blob),
    Refused { code: u32, message: String },
    Host(String),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum OriginField {
    Timer(Decimal),
    Machine(String),
    Reply {
        id: Decimal,
        status: String,
        code: u32,
        body: Blob,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        response: Option<ResponseField>,
    },
}

#[derive(Serialize, Deserialize)]
struct ResponseField {
    headers: Vec<(String, String)>,
    is_cut: bool,
}

#[derive(Serialize, Deserialize)]
struct LeaseEndedField {
    lease: Decimal,
    keys: Vec<Blob>,
}

#[derive(Serialize, Deserialize)]
struct UpgradedField {
    previous: String,
    argument: Blob,
}

#[derive(Serialize, Deserialize)]
struct EndLine {
    inputs: usize,
}

/// Writing.
impl Replay {
    /// Encodes the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = Vec::new();
        let mut write = |line: FileLine| {
            serde_json::to_writer(&mut file, &line).expect("strings and numbers are valid JSON");
            file.push(b'\n');
        };
        let of_host = |host| FileLine { host: Some(host), ..FileLine::default() };
        write(FileLine { replay: Some(self.header_line()), ..FileLine::default() });
        let (rows, spans) = self.table_lines(Table::Store);
        rows.into_iter().for_each(|row| write(FileLine { row: Some(row), ..FileLine::default() }));
        spans.into_iter().for_each(|span| write(FileLine { span: Some(span), ..FileLine::default() }));
        for lease in &self.leases {
            let (id, end) = (Decimal(lease.id), Decimal(lease.end_ms));
            let lease = UsedLeaseLine { id, end, keys: blobs(&lease.keys) };
            write(FileLine { lease: Some(lease), ..FileLine::default() });
        }
        write(of_host(HostLine { state: Some(self.state_line()), ..HostLine::default() }));
        for table in Table::ALL.into_iter().filter(|table| *table != Table::Store) {
            let (rows, spans) = self.table_lines(table);
            for row in rows {
                write(of_host(HostLine { row: Some((table as u8, row)), ..HostLine::default() }));
            }
            for span in spans {
                write(of_host(HostLine { span: Some((table as u8, span)), ..HostLine::default() }));
            }
        }
        for (index, batch) in &self.batches {
            let batch = (Decimal(index.0), Blob(batch.encode_to_vec().into()));
            write(of_host(HostLine { batch: Some(batch), ..HostLine::default() }));
        }
        for (index, key) in &self.random_keys {
            let random_key = Some((Decimal(index.0), Blob::of(key)));
            write(of_host(HostLine { random_key, ..HostLine::default() }));
        }
        if let Some(key) = &self.cursor_key {
            write(of_host(HostLine { cursor_key: Some(Blob::of(key)), ..HostLine::default() }));
        }
        for input in &self.inputs {
            write(FileLine { input: Some(InputLine::of(input)), ..FileLine::default() });
        }
        write(FileLine { end: Some(EndLine { inputs: self.inputs.len() }), ..FileLine::default() });
        file
    }

    fn header_line(&self) -> HeaderLine {
        HeaderLine {
            format: FORMAT,
            machine: self.machine.clone(),
            module: self.module.to_string(),
            world: self.world.name().to_owned(),
            from: Decimal(self.from.0),
            to: Decimal(self.to.0),
            time: Decimal(self.applied.time.0),
            revision: Decimal(self.applied.revision.0),
            last_lease: Decimal(self.applied.leases.last),
            last_entry: Decimal(self.last_entry),
        }
    }

    fn state_line(&self) -> StateLine {
        StateLine {
            applied: Blob(self.applied.encode().into()),
            seed: Blob::of(&self.profile.seed),
            input_fuel: Decimal(self.profile.input_fuel),
            memory_bytes_max: Decimal(self.profile.memory_bytes_max as u64),
            saved: self.saved.clone().map(Blob),
        }
    }

    /// The rows and spans of a table, in key order. A span of a single key needs only a row.
    fn table_lines(&self, table: Table) -> (Vec<RowLine>, Vec<SpanLine>) {
        let present = self.excerpt.rows.rows().filter(|row| row.0 == table);
        let mut rows: BTreeMap<_, _> = present.map(|(_, key, value)| (key, Some(value))).collect();
        let mut spans = Vec::new();
        for Span { start, end } in self.excerpt.coverage.spans(table) {
            if end == Some(&successor(start)) {
                rows.entry(start).or_default();
            } else {
                spans.push(SpanLine { start: Blob::of(start), end: end.map(Blob::of) });
            }
        }
        let line = |(key, value): (_, Option<_>)| RowLine { key: Blob::of(key), value: value.map(Blob::of) };
        (rows.into_iter().map(line).collect(), spans)
    }
}

impl InputLine {
    fn of(recorded: &RecordedInput) -> InputLine {
        let mut input = InputFields::default();
        match &recorded.input {
            Input::Command(command) => input.command = Some(Blob(command.clone())),
            Input::Created(configuration) => input.created = Some(Blob(configuration.clone())),
            Input::LeaseEnded { lease, keys } => {
                input.lease_ended = Some(LeaseEndedField { lease: Decimal(*lease), keys: blobs(keys) });
            }
            Input::Upgraded { previous, argument } => {
                let (previous, argument) = (previous.clone(), Blob(argument.clone()));
                input.upgraded = Some(UpgradedField { previous, argument });
            }
        }
        input.origin = match &recorded.origin {
            Origin::Other => None,
            Origin::Timer(id) => Some(OriginField::Timer(Decimal(*id))),
            Origin::Machine(name) => Some(OriginField::Machine(name.clone())),
            Origin::Reply(receipt) => Some(OriginField::Reply {
                id: Decimal(receipt.id),
                status: case_name(receipt.status()),
                code: receipt.code,
                body: Blob(receipt.body.clone()),
                response: receipt
                    .response
                    .as_ref()
                    .map(|it| ResponseField { headers: Field::pairs(&it.headers), is_cut: it.is_cut }),
            }),
        };
        let outcome = match recorded.outcome.clone() {
            Outcome::Ok(answer) => OutcomeField::Ok(Blob(answer)),
            Outcome::Refused(Refusal { code, message }) => OutcomeField::Refused { code, message },
            Outcome::Host(code) => OutcomeField::Host(case_name(code)),
        };
        let Context { index, offset, time, revision } = recorded.context;
        let (index, time, revision) = (Decimal(index), Decimal(time), Decimal(revision));
        let principal = Principal::of(&recorded.user);
        let user = Some(principal.name.to_owned()).filter(|user| !user.is_empty());
        let claims = Some(principal.claims().to_owned()).filter(|claims| claims != "{}");
        InputLine { index, offset, time, revision, user, roles: principal.roles(), claims, outcome, input }
    }

    fn read(self) -> Result<RecordedInput, String> {
        let InputFields { command, origin, lease_ended, created, upgraded } = self.input;
        let input = match (command, lease_ended, created, upgraded) {
            (Some(command), None, None, None) => Input::Command(command.0),
            (None, Some(ended), None, None) => {
                Input::LeaseEnded { lease: ended.lease.0, keys: keys(ended.keys) }
            }
            (None, None, Some(configuration), None) => Input::Created(configuration.0),
            (None, None, None, Some(UpgradedField { previous, argument })) => {
                Input::Upgraded { previous, argument: argument.0 }
            }
            _ => {
                return Err("an input needs one of `command`, `lease_ended`, `created` and `upgraded`".into());
            }
        };
        let origin = match origin {
            None => Origin::Other,
            Some(OriginField::Timer(id)) => Origin::Timer(id.0),
            Some(OriginField::Machine(name)) => Origin::Machine(name),
            Some(OriginField::Reply { id, status, code, body, response }) => {
                let mut statuses = (0..).map_while(|number| Status::try_from(number).ok());
                let known = statuses.find(|known| case_name(known) == status);
                let status = known.ok_or_else(|| format!("{status:?} is not the status of a reply"))?;
                let response = response
                    .map(|it| Box::new(HttpResponse { headers: Field::list(it.headers), is_cut: it.is_cut }));
                Origin::Reply(Receipt { code, response, ..Receipt::new(id.0, status, body.0) })
            }
        };
        let outcome = match self.outcome {
            OutcomeField::Ok(answer) => Outcome::Ok(answer.0),
            OutcomeField::Refused { code, message } => Outcome::Refused(Refusal { code, message }),
            OutcomeField::Host(name) => {
                // The code of a later release is not compared, like all others that are no crashes.
                let known = (1..).map_while(HostCode::read).find(|code| case_name(code) == name);
                Outcome::Host(known.unwrap_or(HostCode::Invalid))
            }
        };
        let (index, time, revision) = (self.index.0, self.time.0, self.revision.0);
        let context = Context { index, offset: self.offset, time, revision };
        let (name, claims) = (self.user.unwrap_or_default(), self.claims.unwrap_or_default());
        let user = principal::pack(CallerKind::Trusted, &name, &self.roles, &claims);
        Ok(RecordedInput { context, user, origin, input, outcome })
    }
}

/// The name of a variant as the contract spells it: `unknown-receiver`.
fn case_name(variant: impl std::fmt::Debug) -> String {
    format!("{variant:?}").to_kebab_case()
}

fn blobs(keys: &[Vec<u8>]) -> Vec<Blob> {
    keys.iter().map(|key| Blob::of(key)).collect()
}

fn keys(blobs: Vec<Blob>) -> Vec<Vec<u8>> {
    blobs.into_iter().map(|key| key.0.into()).collect()
}

/// Reading.
impl Replay {
    /// Decodes a file without a byte-order mark.
    ///
    /// # Errors
    /// A message that continues the file's name.
    pub fn decode(text: &str) -> Result<Replay, String> {
        let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()).peekable();
        let (_, first) = lines.next().ok_or_else(|| format!("is empty: {WRITE_AGAIN}"))?;
        let mut replay = Replay::of_header(first)?;
        let mut has_state = false;
        while let Some((number, line)) = lines.next() {
            let damaged = |why: String| format!("is damaged in line {number}: {}", printable(why.as_bytes()));
            let line: FileLine = match serde_json::from_str(line) {
                Err(why) if why.is_eof() && lines.peek().is_none() => break,
                line => line.map_err(|why| damaged(without_line(&why)))?,
            };
            has_state |= line.host.as_ref().is_some_and(|host| host.state.is_some());
            let Some(EndLine { inputs }) = line.end else {
                replay.add(line).map_err(damaged)?;
                continue;
            };
            return match (lines.next(), replay.inputs.len()) {
                (Some((next, _)), _) => Err(format!(
                    "goes on in line {next}, after its end: keep each replay in a file of its own"
                )),
                (_, found) if found != inputs => {
                    Err(format!("has {found} inputs, but its last line counts {inputs}: {WRITE_AGAIN}"))
                }
                _ if !has_state => Err(format!("lacks the `host` line with the state: {WRITE_AGAIN}")),
                _ => Ok(replay),
            };
        }
        Err(cut_off())
    }

    fn of_header(line: &str) -> Result<Replay, String> {
        let foreign = "is not a replay file: its first line must be the one that `statehouse machine replay` \
            wrote, with one JSON object on each line";
        let value: Value = serde_json::from_str(line).map_err(|why| {
            if why.is_eof() && line.starts_with("{\"replay\"") { cut_off() } else { foreign.to_owned() }
        })?;
        let format = value["replay"]["format"].as_u64().ok_or(foreign)?;
        if format != FORMAT {
            return Err(format!("has the format {format}, but this release reads {FORMAT}: use a later one"));
        }
        let damaged = |why: String| format!("is damaged in its first line: {}", printable(why.as_bytes()));
        let header = HeaderLine::deserialize(&value["replay"]).map_err(|why| damaged(why.to_string()))?;
        let world = [World::Stored, World::Resident].into_iter().find(|world| world.name() == header.world);
        Ok(Replay {
            world: world.ok_or_else(|| damaged(format!("{:?} is not a world", header.world)))?,
            module: header.module.parse().map_err(|_| damaged("`module` is not a digest".into()))?,
            machine: header.machine,
            from: Index(header.from.0),
            to: Index(header.to.0),
            last_entry: header.last_entry.0,
            applied: AppliedState::default(),
            profile: GuestProfile::default(),
            saved: None,
            excerpt: Excerpt::default(),
            leases: Vec::new(),
            batches: Vec::new(),
            random_keys: Vec::new(),
            cursor_key: None,
            inputs: Vec::new(),
        })
    }

    /// Adds a line between the first and the last one.
    fn add(&mut self, line: FileLine) -> Result<(), String> {
        if line.replay.is_some() {
            return Err("another replay begins there".into());
        }
        let host = line.host.unwrap_or_default();
        let store = Table::Store as u8;
        if let Some((number, row)) = line.row.map(|row| (store, row)).or(host.row) {
            self.excerpt.put(table(number)?, row.key.0.into(), row.value.map(|value| value.0));
        }
        if let Some((number, span)) = line.span.map(|span| (store, span)).or(host.span) {
            let span = Span { start: &span.start.0, end: span.end.as_ref().map(|end| &*end.0) };
            self.excerpt.coverage.add(table(number)?, span);
        }
        if let Some(lease) = line.lease {
            self.leases.push(UsedLease { id: lease.id.0, end_ms: lease.end.0, keys: keys(lease.keys) });
        }
        if let Some(state) = host.state {
            self.applied = AppliedState::decode(&state.applied.0).map_err(|_| "cannot decode `applied`")?;
            self.profile = GuestProfile {
                seed: state.seed.0[..].try_into().map_err(|_| "the seed must have 32 bytes")?,
                input_fuel: state.input_fuel.0,
                memory_bytes_max: usize::try_from(state.memory_bytes_max.0).unwrap_or(usize::MAX),
            };
            self.saved = state.saved.map(|saved| saved.0);
        }
        if let Some((index, batch)) = host.batch {
            if self.batches.last().is_some_and(|(last, _)| last.0 >= index.0) {
                return Err(format!("the batch {} is out of order", index.0));
            }
            let batch = Batch::decode(batch.0).map_err(|_| "cannot decode the batch")?;
            self.batches.push((Index(index.0), batch));
        }
        if let Some((index, key)) = host.random_key {
            let key = key.0[..].try_into().map_err(|_| "a random key must have 32 bytes")?;
            self.random_keys.push((Index(index.0), key));
        }
        if let Some(key) = host.cursor_key {
            self.cursor_key = Some(key.0[..].try_into().map_err(|_| "a cursor key must have 32 bytes")?);
        }
        self.inputs.extend(line.input.map(InputLine::read).transpose()?);
        Ok(())
    }
}

fn table(number: u8) -> Result<Table, String> {
    Table::ALL.get(usize::from(number)).copied().ok_or_else(|| format!("there is no table {number}"))
}

fn cut_off() -> String {
    format!("is cut off: it lacks its last line, `end`; copy it again, or {WRITE_AGAIN}")
}

/// The parser's message with only the column, because the parser sees a single line.
fn without_line(why: &serde_json::Error) -> String {
    why.to_string().replace(" at line 1 column ", " at column ")
}

//! Compares what the inputs of a batch did with the present module and with the new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::report::{BAD_CALLS, FindingExample, FindingKind, LEASE_ENDS, RehearsalReport, quote, quote_key};
use super::values::{self, Fields};
use crate::error::Fault;
use crate::interface::BAD_CALL_CODE;
use crate::machine::apply::Note;
use crate::machine::call::{LogLevel, LogLine};
use crate::machine::event::{Event, EventKind};
use crate::machine::guest::Input;
use crate::machine::outbox::{self, Entry, HttpRequest, Kind, Origin};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::view::{Table, View};
use crate::tables::Description;
use crate::trial::shadow::{InputRecord, ShadowBatch};

/// The longest name of a function that a report quotes.
const NAME_BYTES_MAX: usize = 64;

/// A batch that a shadow has applied, with the rows after it.
pub(super) struct Run {
    pub batch: ShadowBatch,
    pub view: Arc<dyn View>,
}

/// Adds the differences and the costs of a batch to the report.
pub(super) fn compare(
    before: &Run,
    after: &Run,
    is_typed: bool,
    description: Option<&Description>,
    report: &mut RehearsalReport,
) -> Result<(), Fault> {
    // The last input that wrote each key; `None` if a crash explains the difference.
    let mut writers: BTreeMap<&[u8], Option<&InputRecord>> = BTreeMap::new();
    for pair in pairs(&before.batch.inputs, &after.batch.inputs) {
        // The upgrade replaces the present module's migration, so its steps have no counterpart.
        let is_compared =
            |own: &&InputRecord| !super::migration::is_step(own) && !super::edits::is_of_edit(own);
        let Some(record) = pair.0.or(pair.1).filter(is_compared) else {
            continue;
        };
        report.inputs += 1;
        report.last_index = record.context.index;
        if report.inputs == 1 {
            report.first_index = record.context.index;
        }
        let is_bad = is_typed && [pair.0, pair.1].into_iter().flatten().all(|own| is_bad_call(&own.outcome));
        let function = if is_bad { BAD_CALLS } else { function_of(record, is_typed) };
        if !is_bad {
            report.untried_commands.remove(function_of(record, true));
        }
        let mut subject = Subject { record, description, function, report };
        let has_crashed = [pair.0, pair.1].map(|own| own.is_some_and(InputRecord::has_crashed));
        let outcomes = || {
            let text = |own: Option<&InputRecord>, run: &Run| own.map(|own| outcome_text(own, &run.batch));
            (text(pair.0, before), text(pair.1, after))
        };
        match (pair, has_crashed) {
            (_, [true, true]) => subject.report.known_crashes += 1,
            (_, [false, true]) => subject.add(FindingKind::Crash, Fields::whole(), None, outcomes),
            (_, [true, false]) => subject.add(FindingKind::Mended, Fields::whole(), None, outcomes),
            ((Some(old), Some(new)), _) => {
                if let Some(fields) = compare_outcomes(&old.outcome, &new.outcome, is_typed) {
                    subject.add(FindingKind::Outcome, fields, None, outcomes);
                }
                subject.compare_effects(old, new)?;
            }
            _ => subject.add(FindingKind::Outcome, Fields::whole(), None, outcomes),
        }
        let writes = [pair.0, pair.1].into_iter().flatten().flat_map(|own| &own.writes);
        let writer = (has_crashed == [false, false]).then_some(record);
        writers.extend(writes.filter(|write| write.table == Table::Store).map(|write| (&*write.key, writer)));
    }
    for (key, writer) in writers {
        let Some(record) = writer.filter(|_| !super::migration::is_bookkeeping(key)) else { continue };
        let (old, new) = (before.view.get(Table::Store, key)?, after.view.get(Table::Store, key)?);
        if let Some(fields) = super::rows::compare(description, key, old.as_deref(), new.as_deref()) {
            let mut subject =
                Subject { record, description, function: function_of(record, is_typed), report };
            let values = || (old.as_deref().map(quote), new.as_deref().map(quote));
            subject.add(FindingKind::Key, fields, Some(key), values);
        }
    }
    Ok(())
}

/// Pairs the records of the same inputs. A timer or lease may exist with only one of the modules.
fn pairs<'a>(
    before: &'a [InputRecord],
    mut after: &'a [InputRecord],
) -> Vec<(Option<&'a InputRecord>, Option<&'a InputRecord>)> {
    let mut pairs = Vec::with_capacity(before.len());
    for old in before {
        let is_same = |new: &InputRecord| match (&old.input, &new.input) {
            (Input::LeaseEnded { lease, .. }, Input::LeaseEnded { lease: other, .. }) => lease == other,
            _ => old.origin == new.origin && (old.input == new.input || is_of_outbox(old)),
        };
        let Some(position) = after.iter().position(is_same) else {
            pairs.push((Some(old), None));
            continue;
        };
        pairs.extend(after[..position].iter().map(|new| (None, Some(new))));
        pairs.push((Some(old), Some(&after[position])));
        after = &after[position + 1..];
    }
    pairs.extend(after.iter().map(|new| (None, Some(new))));
    pairs
}

/// Whether the input's command comes from the machine's own outbox, where the modules may have put others.
fn is_of_outbox(record: &InputRecord) -> bool {
    matches!(record.origin, Origin::Timer(_) | Origin::Reply(_))
}

/// The input whose differences are reported.
struct Subject<'a> {
    record: &'a InputRecord,
    description: Option<&'a Description>,
    function: &'a str,
    report: &'a mut RehearsalReport,
}

impl Subject<'_> {
    fn add(
        &mut self,
        kind: FindingKind,
        fields: Fields,
        key: Option<&[u8]>,
        values: impl FnOnce() -> (Option<String>, Option<String>),
    ) {
        self.report.findings.add(kind, self.function, fields, || {
            let (before, after) = values();
            let input = match &self.record.input {
                Input::Command(bytes) | Input::Created(bytes) | Input::Upgraded { argument: bytes, .. } => {
                    quote(bytes)
                }
                Input::LeaseEnded { lease, .. } => format!("the end of lease {lease}"),
            };
            let (index, input) = (Some(self.record.context.index), Some(input));
            FindingExample {
                index,
                input,
                key: key.map(|key| quote_key(key, self.description)),
                before,
                after,
            }
        });
    }

    /// Compares the fuel, events and outbox entries of an input that crashed with neither module.
    fn compare_effects(&mut self, old: &InputRecord, new: &InputRecord) -> Result<(), Fault> {
        if std::mem::discriminant(&old.outcome) == std::mem::discriminant(&new.outcome) {
            self.report.add_cost(self.function, old.fuel, new.fuel);
        }
        let is_alike = |old: &Event, new: &Event, fields: &mut Fields| {
            (old.kind == new.kind && old.key == new.key).then(|| fields.add(&old.value, &new.value))
        };
        self.compare_lists(FindingKind::Event, (&old.events, &new.events), is_alike, event_text);
        let (old, new) = (outbox::changed_by(&old.writes)?, outbox::changed_by(&new.writes)?);
        self.compare_lists(FindingKind::Outbox, (&old, &new), compare_entries, entry_text);
        Ok(())
    }

    /// Reports the first items that differ, or else the first that differ harmlessly. `compare` returns
    /// whether their values differ, and `None` if they are not even alike.
    fn compare_lists<T>(
        &mut self,
        kind: FindingKind,
        (old, new): (&[T], &[T]),
        compare: impl Fn(&T, &T, &mut Fields) -> Option<bool>,
        text: fn(&T) -> String,
    ) {
        let differences = (0..old.len().max(new.len())).filter_map(|at| {
            let mut fields = Fields::default();
            match old.get(at).zip(new.get(at)).and_then(|(old, new)| compare(old, new, &mut fields)) {
                Some(differs) => differs.then_some((at, fields)),
                None => Some((at, Fields::whole())),
            }
        });
        if let Some((at, fields)) = differences.min_by_key(|(_, fields)| fields.is_harmless()) {
            self.add(kind, fields, None, || (old.get(at).map(text), new.get(at).map(text)));
        }
    }
}

/// Whether a typed machine does not know the function or its arguments.
pub(super) fn is_bad_call(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(refusal) if refusal.code == BAD_CALL_CODE)
}

pub(super) fn compare_outcomes(old: &Outcome, new: &Outcome, is_typed: bool) -> Option<Fields> {
    match (old, new) {
        (Outcome::Ok(old), Outcome::Ok(new)) => values::compare(Some(old), Some(new)),
        (Outcome::Refused(old), Outcome::Refused(new)) if old.code == new.code => {
            // The message about a bad call lists the module's functions.
            let is_bad_call = is_typed && old.code == BAD_CALL_CODE;
            values::compare(Some(old.message.as_bytes()), Some(new.message.as_bytes()))
                .filter(|_| !is_bad_call)
        }
        _ => (old != new).then(Fields::whole),
    }
}

/// An entry that an input has added, or the id of one that it has cancelled.
type EntryChange = (u64, Option<Entry>);

fn compare_entries(old: &EntryChange, new: &EntryChange, fields: &mut Fields) -> Option<bool> {
    let (Some(old), Some(new)) = (&old.1, &new.1) else { return (old == new).then_some(false) };
    let terms = |entry: &Entry| (entry.kind, entry.due_ms, entry.interval_ms, entry.reply.is_some());
    (terms(old) == terms(new) && old.target == new.target && old.request == new.request).then(|| {
        let replies = [old, new].map(|entry| entry.reply.as_deref().unwrap_or_default());
        fields.add(&old.payload, &new.payload) | fields.add(replies[0], replies[1])
    })
}

fn entry_text((id, entry): &EntryChange) -> String {
    let Some(entry) = entry else { return format!("cancels timer {id}") };
    if let Some(request) = &entry.request {
        return request_text(entry, request);
    }
    let terms = match entry.kind() {
        Kind::Timer if entry.interval_ms > 0 => format!("every {} ms", entry.interval_ms),
        Kind::Timer => format!("in {} ms", entry.due_ms.saturating_sub(entry.created_ms)),
        Kind::Message | Kind::Webhook | Kind::Reply => format!("to {}", entry.target),
    };
    let reply = entry.reply.as_ref().map(|reply| format!(", then {}", quote(reply))).unwrap_or_default();
    format!("{} {terms}: {}{reply}", entry.kind().name(), quote(&entry.payload))
}

fn request_text(entry: &Entry, request: &HttpRequest) -> String {
    if request.is_cancelled {
        return format!("cancels request {}", entry.id);
    }
    let headers = Vec::from_iter(request.headers.iter().map(|it| format!("{}: {}", it.name, it.value)));
    format!(
        "request to {} within {} ms: {} [{}], then {}",
        entry.target,
        request.deadline_ms.saturating_sub(entry.created_ms),
        quote(&entry.shown_payload()),
        quote(headers.join(", ").as_bytes()),
        quote(entry.reply.as_deref().unwrap_or_default())
    )
}

fn event_text(event: &Event) -> String {
    match event.kind {
        EventKind::Put => format!("{} {}", quote(&event.key), quote(&event.value)),
        EventKind::Delete => format!("{} deleted", quote(&event.key)),
    }
}

/// Describes an outcome. A crash is explained by the guest's last error, or else by the host's reason.
pub(super) fn outcome_text(record: &InputRecord, batch: &ShadowBatch) -> String {
    let lines = batch.notes.iter().filter_map(|note| match note {
        Note::Line(offset, line) if *offset == record.context.offset => Some(line),
        _ => None,
    });
    describe_outcome(&record.outcome, record.reason.as_deref(), lines)
}

/// The same for any call, with the host's reason and the lines that the guest logged.
pub(super) fn describe_outcome<'a>(
    outcome: &Outcome,
    reason: Option<&str>,
    mut lines: impl DoubleEndedIterator<Item = &'a LogLine>,
) -> String {
    let logged =
        lines.rfind(|line| line.level == LogLevel::Error).map(|line| line.message.replace('\n', " "));
    let reason = || reason_text(reason.unwrap_or_default());
    match outcome {
        Outcome::Ok(answer) => quote(answer),
        Outcome::Refused(refusal) => {
            format!("refused with code {}: {}", refusal.code, quote(refusal.message.as_bytes()))
        }
        Outcome::Host(HostCode::Trapped) => {
            format!("crashed: {}", logged.map_or_else(reason, |message| quote(message.as_bytes())))
        }
        Outcome::Host(HostCode::Exhausted) => format!("ran out of fuel: {}", reason()),
        Outcome::Host(HostCode::StateFull) => "undone: over the setting `state_bytes_max`".into(),
        Outcome::Host(_) => "undone: over a limit of its user".into(),
    }
}

/// The first line of the host's reason. A backtrace may follow it.
pub(super) fn reason_text(reason: &str) -> String {
    quote(reason.lines().next().unwrap_or_default().as_bytes())
}

/// The function that an input calls, or else its kind.
pub(super) fn function_of(record: &InputRecord, is_typed: bool) -> &str {
    match (&record.input, &record.origin) {
        (Input::Command(call), _) if is_typed => called_function(call).unwrap_or(BAD_CALLS),
        (Input::LeaseEnded { .. }, _) => LEASE_ENDS,
        (_, Origin::Timer(_)) => "(timers)",
        (_, Origin::Reply(_)) => "(replies)",
        (_, Origin::Machine(_)) => "(messages)",
        (_, Origin::Other) => "(commands)",
    }
}

/// The name in a call of the form `{"NAME":ARGUMENTS}`.
pub(super) fn called_function(call: &[u8]) -> Option<&str> {
    let rest = call.trim_ascii_start().strip_prefix(b"{")?.trim_ascii_start().strip_prefix(b"\"")?;
    let end = rest.iter().take(NAME_BYTES_MAX).position(|byte| *byte == b'"')?;
    str::from_utf8(&rest[..end]).ok()
}

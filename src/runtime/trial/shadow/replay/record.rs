//! Runs a range of a machine's batches again, and notes the rows that they read.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::excerpt::successor;
use super::{Excerpt, FILE_BYTES_MAX, GuestProfile, RecordedInput, Replay, Substitute, UsedLease};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, Index};
use crate::machine::batch::{Act, AppliedState, Batch, Operation};
use crate::machine::guest::{Components, World};
use crate::machine::isolation::ISOLATION_ROW;
use crate::machine::leak_check::LEAK_ROW;
use crate::machine::outcome::Outcome;
use crate::machine::prefixes;
use crate::machine::random::{SEED_ROW, SecretSeed};
use crate::machine::versions::VersionAct;
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::machine::{lease, outbox};
use crate::trial::shadow::{InputRecord, Shadow, ShadowBatch};

/// The most batches of a range whose beginning the caller left open.
const BATCHES_DEFAULT: usize = 1_000;
/// Up to this size a file has all rows of the host, so that a script can go on to advance the clock.
const HOST_BYTES_MAX: usize = 256 << 10;
/// The least bytes of a line, besides its data.
const LINE_BYTES: usize = 30;

const ALL: Span = Span { start: &[], end: None };

/// A state of a machine, with the batches that followed.
pub struct Production<'a> {
    pub machine: &'a str,
    pub world: World,
    pub profile: GuestProfile,
    pub components: &'a dyn Fn() -> Box<dyn Components>,
    pub applied: AppliedState,
    pub view: Arc<dyn View>,
    /// Whether `view` has all rows, and not only those that the batches read.
    pub is_whole: bool,
    /// The state of a resident guest.
    pub saved: Option<Bytes>,
    pub batches: Vec<(Index, Batch)>,
    /// The indexes in the history of the machine's modules.
    pub changes: Vec<Index>,
    /// Called before each batch. An error ends the recording.
    pub check_time: &'a dyn Fn() -> Result<(), Error>,
}

/// The batches and rows to record.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordOptions {
    /// Without it, the range begins after the last change of the module, and has a bounded length.
    pub from: Option<Index>,
    pub to: Option<Index>,
    /// Another module, whose reads are recorded too.
    pub module: Option<Digest>,
    pub all_rows: bool,
}

impl Production<'_> {
    /// Records a range, and encodes its file.
    ///
    /// # Errors
    /// `NotFound` if the range has no inputs; `Invalid` if the module changes in it; `TooLarge`.
    pub fn record(mut self, options: RecordOptions) -> Result<(Replay, Vec<u8>), Error> {
        let last = self.batches.last().map_or(self.applied.index, |(index, _)| *index);
        let to = options.to.map_or(last, |to| to.min(last));
        self.batches.retain(|(index, _)| *index <= to);
        let from = options.from.unwrap_or_else(|| self.default_from(to));
        let no_inputs = Error::NotFound(format!(
            "the machine {:?} has no inputs from index {from} to {}; the log that can be replayed here ends \
             at {last}: name another range with --from and --to",
            self.machine,
            options.to.unwrap_or(last.max(from)),
        ));
        self.advance_to(from)?;
        self.batches = self.playable_batches()?;
        let mut batches = self.batches.iter().filter(|(_, batch)| !batch.operations.is_empty());
        let Some(module) = batches.find_map(|(_, batch)| batch.component(&self.applied)) else {
            return Err(no_inputs);
        };
        let recording = Arc::new(Recording::over(self.view.clone()));
        let replay = self.run(&recording, (from, to), module, options);
        if recording.is_full() {
            return Err(too_large(options));
        }
        let replay = replay?;
        if replay.inputs.is_empty() {
            return Err(no_inputs);
        }
        let file = replay.encode();
        if file.len() > FILE_BYTES_MAX { Err(too_large(options)) } else { Ok((replay, file)) }
    }

    fn default_from(&self, to: Index) -> Index {
        let changed = self.changes.iter().copied().filter(|index| *index <= to);
        let earlier = self.batches.iter().rev().nth(BATCHES_DEFAULT).map(|(index, _)| *index);
        changed.chain(earlier).fold(self.applied.index, Index::max).next()
    }

    /// Applies the batches before `from`, and those of a rollback at `from`, which have no inputs.
    fn advance_to(&mut self, from: Index) -> Result<(), Error> {
        let mut shadow = self.shadow((self.components)(), self.view.clone());
        let mut passed = 0;
        for (index, batch) in &self.batches {
            let is_rollback = batch.operations.iter().any(|operation| operation.rollback().is_some());
            if *index >= from && !shadow.applied().is_rolling_back && !(*index == from && is_rollback) {
                break;
            }
            (self.check_time)()?;
            shadow.apply(*index, batch)?;
            passed += 1;
        }
        self.batches.drain(..passed);
        (self.saved, self.applied, self.view) = (shadow.save()?, *shadow.applied(), shadow.view());
        Ok(())
    }

    fn shadow(&self, components: Box<dyn Components>, base: Arc<dyn View>) -> Shadow {
        Shadow::new(self.world, components, self.applied, base, self.saved.clone())
    }

    /// The batches as one module can play them: without failed upgrades, and without the operations that only
    /// a cluster needs. An upgrade that fails stays if it is all that the range has.
    fn playable_batches(&mut self) -> Result<Vec<(Index, Batch)>, Error> {
        let mut batches = std::mem::take(&mut self.batches);
        let is_of_cluster = |operation: &Operation| match &operation.act {
            Some(Act::Version(version)) => {
                matches!(
                    version.step,
                    Some(VersionAct::Confirm(()) | VersionAct::Continue(()) | VersionAct::Tripwire(_)) | None
                )
            }
            act => matches!(act, Some(Act::Verdict(_) | Act::Beacon(_))),
        };
        batches.iter_mut().for_each(|(_, batch)| batch.operations.retain(|each| !is_of_cluster(each)));
        let is_single = batches.iter().filter(|(_, batch)| !batch.operations.is_empty()).count() == 1;
        let mut is_first = true;
        for (index, batch) in &mut batches {
            if batch.upgrade().is_some() {
                // Earlier versions kept no history, so their upgrades may all have succeeded.
                let has_changed = self.changes.contains(index) || batch.version < ClusterVersion::ROLLBACKS.0;
                let is_upgrade = batch.operations[0].rollback().is_none();
                if has_changed && !(is_first && is_upgrade) {
                    return Err(Error::Invalid(format!(
                        "the module of {:?} changes at index {index}, but a replay runs in one module: end \
                         the range with --to {}, or begin it with --from {index}",
                        self.machine,
                        index.0 - 1
                    )));
                }
                if !(has_changed || is_single && is_upgrade) {
                    batch.operations.clear();
                }
            }
            is_first &= batch.operations.is_empty();
            for operation in &mut batch.operations {
                operation.trace.clear();
                if let Some(mut upgrade) = operation.upgrade().cloned() {
                    (upgrade.keep_ms, upgrade.guard_ms, upgrade.guard_crashes) = (0, 0, 0);
                    operation.act = Some(Act::Upgrade(upgrade));
                }
            }
        }
        batches.retain(|(_, batch)| batch.begins_term || !batch.operations.is_empty());
        Ok(batches)
    }

    fn run(
        mut self,
        recording: &Arc<Recording>,
        (from, to): (Index, Index),
        module: Digest,
        options: RecordOptions,
    ) -> Result<Replay, Error> {
        recording.charge(self.saved.as_ref().map_or(0, Bytes::len))?;
        let (mut inputs, mut lease_ends, mut random_keys) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut cursor_key = None;
        let mut shadow = self.shadow((self.components)(), recording.clone());
        for (index, batch) in &self.batches {
            (self.check_time)()?;
            let done = shadow.apply(*index, batch)?;
            if let Some(seed) = SecretSeed::read(&*shadow.view())?.filter(|_| !done.inputs.is_empty()) {
                let key = (*index, seed.batch_key(index.0, shadow.applied().time.0));
                // A resident guest that is rebuilt after a crash does not see the seed's row.
                shadow.add_random_keys(&[key]);
                random_keys.push(key);
                cursor_key = Some(seed.cursor_key());
            }
            note_lease_ends(&shadow, batch, &done, &mut lease_ends)?;
            recording.charge(batch.operations.iter().map(Operation::size).sum())?;
            for InputRecord { context, user, origin, input, outcome, .. } in done.inputs {
                recording.charge(if let Outcome::Ok(answer) = &outcome { answer.len() } else { 0 })?;
                inputs.push(RecordedInput { context, user, origin, input, outcome });
            }
        }
        drop(shadow);
        if let Some(other) = options.module {
            let mut components = (self.components)();
            let substitute = Substitute(move || components.component(other));
            let mut shadow = self.shadow(Box::new(substitute), recording.clone());
            shadow.add_random_keys(&random_keys);
            for (index, batch) in &self.batches {
                (self.check_time)()?;
                shadow.apply(*index, batch).map_err(|why| self.explain_other(why))?;
            }
        }
        let leases = self.used_leases(recording, lease_ends)?;
        self.add_further_rows(recording, options)?;
        let mut excerpt = std::mem::take(&mut recording.notes.lock().excerpt);
        for key in [ISOLATION_ROW, LEAK_ROW] {
            excerpt.put(Table::Leases, key.to_vec(), self.view.get(Table::Leases, key)?.map(Bytes::from));
        }
        for (_, batch) in &mut self.batches {
            batch.operations = batch.operations.drain(..).filter_map(Operation::without_seed).collect();
        }
        Ok(Replay {
            machine: self.machine.to_owned(),
            module,
            world: self.world,
            from,
            to,
            last_entry: outbox::summary(&excerpt.rows)?.map_or(0, |summary| summary.last_id),
            applied: self.applied,
            profile: self.profile,
            saved: self.saved.take(),
            excerpt,
            leases,
            batches: self.batches,
            random_keys,
            cursor_key,
            inputs,
        })
    }

    /// Explains why the module of [`RecordOptions::module`] cannot run the batches.
    fn explain_other(&self, why: Error) -> Error {
        match why {
            Error::Fault(_) if !self.is_whole => Error::NotFound(
                "of the state before the crash, only the rows that its batch read are left, and the other \
                 module reads more: leave out --module"
                    .into(),
            ),
            why => why,
        }
    }

    /// The leases that were read so far, and those in `ends`.
    fn used_leases(
        &self,
        recording: &Recording,
        mut ends: BTreeMap<u64, u64>,
    ) -> Result<Vec<UsedLease>, Fault> {
        let read = recording.notes.lock().excerpt.rows.clone();
        for id in lease::ids_after(&read, 0, usize::MAX)? {
            let end_ms = lease::find_in(&read, id)?.map_or(0, |it| it.end_ms(self.applied.term_began.0));
            ends.entry(id).or_insert(end_ms);
        }
        let view: &dyn View = if self.is_whole { recording } else { &read };
        let used = |(id, end_ms)| {
            Ok(UsedLease { id, end_ms, keys: lease::attached_in(view, id, None, usize::MAX)? })
        };
        ends.into_iter().map(used).collect()
    }

    /// Reads the rows that a file has although no input read them.
    fn add_further_rows(&self, recording: &Recording, options: RecordOptions) -> Result<(), Fault> {
        if !self.is_whole {
            return Ok(());
        }
        outbox::summary(recording)?;
        for table in [Table::Head, Table::Leases, Table::Store] {
            let is_small = table != Table::Store && recording.is_small(table)?;
            if options.all_rows || is_small {
                recording.scan(table, ALL, Direction::Forward, &mut |_, _| ControlFlow::Continue(()))?;
            }
        }
        Ok(())
    }
}

/// Notes the ends of the leases that clients were granted or have renewed in a batch.
fn note_lease_ends(
    shadow: &Shadow,
    batch: &Batch,
    done: &ShadowBatch,
    ends: &mut BTreeMap<u64, u64>,
) -> Result<(), Fault> {
    for (operation, at) in batch.operations.iter().zip(&done.outcomes) {
        let ids = match (&operation.act, &at.outcome) {
            (Some(Act::Renew(renew)), _) => renew.leases.clone(),
            (Some(Act::Grant(_) | Act::GrantAs(_) | Act::OpenSession(_)), Outcome::Ok(answer)) => {
                Vec::from_iter(Operation::granted(answer))
            }
            _ => continue,
        };
        for id in ids {
            if let Some(lease) = lease::find_in(&*shadow.view(), id)? {
                ends.insert(id, lease.end_ms(shadow.applied().term_began.0));
            }
        }
    }
    Ok(())
}

fn too_large(options: RecordOptions) -> Error {
    let remedy = match options.all_rows {
        true => "leave out --all-rows, and name the module that will play it with --module",
        false => "name a shorter range with --from and --to, unless a resident machine's state is that large",
    };
    Error::TooLarge(format!(
        "the replay file would exceed its limit of {} MiB: {remedy}",
        FILE_BYTES_MAX >> 20
    ))
}

/// The rows that a replay treats as absent: former events, the failed inputs that a resident machine's saved
/// state covers, the history and safeguards of upgrades, and the secret seed.
fn hidden(table: Table) -> Option<Span<'static>> {
    match table {
        Table::Store => None,
        Table::Events => Some(ALL),
        Table::Head => Some(prefixes::FAILED_INPUT_ROWS),
        Table::Leases => Some(prefixes::ROWS_KEPT_BY_ROLLBACKS),
    }
}

/// A view that notes what is read from it.
struct Recording {
    base: Arc<dyn View>,
    notes: Mutex<RecordingNotes>,
}

struct RecordingNotes {
    excerpt: Excerpt,
    /// A lower bound of the file's size.
    bytes: usize,
}

impl Recording {
    fn over(base: Arc<dyn View>) -> Recording {
        let mut excerpt = Excerpt::default();
        for table in Table::ALL {
            hidden(table).into_iter().for_each(|span| excerpt.coverage.add(table, span));
        }
        Recording { base, notes: Mutex::new(RecordingNotes { excerpt, bytes: 0 }) }
    }

    fn is_full(&self) -> bool {
        self.notes.lock().bytes > FILE_BYTES_MAX
    }

    /// Counts a line with this much data.
    fn charge(&self, bytes: usize) -> Result<(), Fault> {
        self.notes.lock().bytes += bytes + LINE_BYTES;
        if self.is_full() { Err(Fault::new("the replay file is full")) } else { Ok(()) }
    }

    fn note(&self, table: Table, key: &[u8], value: Option<&[u8]>) -> Result<(), Fault> {
        let mut notes = self.notes.lock();
        if notes.excerpt.coverage.has(table, key) {
            return Ok(());
        }
        notes.excerpt.put(table, key.to_vec(), value.map(Bytes::copy_from_slice));
        drop(notes);
        self.charge(key.len() + value.map_or(0, <[u8]>::len))
    }

    /// Whether a table of the host is small enough for every file.
    fn is_small(&self, table: Table) -> Result<bool, Fault> {
        let mut bytes = 0;
        self.scan_visible(table, ALL, Direction::Forward, &mut |key, value| {
            bytes += key.len() + value.len() + LINE_BYTES;
            if bytes > HOST_BYTES_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(bytes <= HOST_BYTES_MAX)
    }

    /// Scans the base around the hidden rows, which may be many.
    fn scan_visible(
        &self,
        table: Table,
        span: Span,
        direction: Direction,
        visit: &mut Visitor,
    ) -> Result<(), Fault> {
        let Some(hidden) = hidden(table) else { return self.base.scan(table, span, direction, visit) };
        let end = span.end.map_or(hidden.start, |end| end.min(hidden.start));
        let after = hidden.end.map(|start| Span { start: start.max(span.start), end: span.end });
        let mut parts = Vec::from_iter([Span { start: span.start, end: Some(end) }].into_iter().chain(after));
        parts.retain(|part| part.end.is_none_or(|end| part.start < end));
        if direction == Direction::Backward {
            parts.reverse();
        }
        let mut flow = ControlFlow::Continue(());
        for part in parts {
            if flow.is_continue() {
                self.base.scan(table, part, direction, &mut |key, value| {
                    flow = visit(key, value);
                    flow
                })?;
            }
        }
        Ok(())
    }
}

impl View for Recording {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        if table == Table::Leases && [SEED_ROW, ISOLATION_ROW, LEAK_ROW].contains(&key) {
            // The recorded run needs these rows, but must not note the seed.
            return self.base.get(table, key);
        }
        if hidden(table).is_some_and(|span| span.start <= key && span.end.is_none_or(|end| key < end)) {
            return Ok(None);
        }
        let value = self.base.get(table, key)?;
        self.note(table, key, value.as_deref())?;
        Ok(value)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        let (mut noted, mut last) = (Ok(()), None);
        self.scan_visible(table, span, direction, &mut |key, value| {
            noted = self.note(table, key, Some(value));
            let flow = if noted.is_ok() { visit(key, value) } else { ControlFlow::Break(()) };
            last = flow.is_break().then(|| (key.to_vec(), successor(key)));
            flow
        })?;
        noted?;
        let seen = match (&last, direction) {
            (None, _) => span,
            (Some((_, after)), Direction::Forward) => Span { start: span.start, end: Some(after) },
            (Some((key, _)), Direction::Backward) => Span { start: key, end: span.end },
        };
        self.notes.lock().excerpt.coverage.add(table, seen);
        Ok(())
    }
}

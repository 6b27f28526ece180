//! Applies batches to a copy of a machine, and records what each input does.
//!
//! A shadow reads the machine's rows through a view, and keeps its own writes in memory. Batches keep their
//! index and time, so guests see the same clock and random numbers as in production. A shadow decides alone
//! that an input ran out of fuel or stack. It must never write to its base or deliver anything.
//!
//! # Layout
//! - `replay`: records a range of a machine's inputs in a file, and plays it
//! - `rehearsal`: compares two modules on copies of a machine
//! - `spill`: moves the writes of a long migration to temporary files

pub mod rehearsal;
pub mod replay;
pub mod spill;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use self::spill::{SpillSpace, SpilledRows, WrittenRow, WrittenRows};
use super::check::recorder::outcome_of;
use super::replay_log::{Journal, JournalStart, Past};
use crate::error::{Error, Fault};
use crate::id::{Digest, Index};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::call::{CallState, LogLine};
use crate::machine::event::{self, Event};
use crate::machine::failed_inputs;
use crate::machine::guest::{
    Components, Ending, Guest, GuestMemory, Input, Instance, QueryView, Unready, World,
};
use crate::machine::outbox::Origin;
use crate::machine::outcome::{Context, HostCode, Outcome, OutcomeAt};
use crate::machine::overlay::Write;
use crate::machine::random::{RandomKey, RecordedKeys};
use crate::machine::resident::{Halt, Reader, Resident, Sink};
use crate::machine::stored::Stored;
use crate::machine::table_edits::guest_command;
use crate::machine::view::{Direction, Span, Table, View, Visitor, scan_over};
use crate::wasm::instance::take_fuel_used;

/// Each crash of a resident guest replays its journal. After a crash, a longer journal is replaced by a
/// saved state.
const JOURNAL_BATCHES_MAX: usize = 256;
/// Writes are moved to files once they take this much memory.
const SPILL_BYTES: usize = 32 << 20;
/// The memory of a row or an operation, besides its own bytes.
const OVERHEAD_BYTES: usize = 100;

/// What one input did.
#[derive(Clone, Debug)]
pub struct InputRecord {
    pub context: Context,
    /// Empty if there is none.
    pub user: String,
    pub origin: Origin,
    pub input: Input,
    pub outcome: Outcome,
    /// Why the host ended it.
    pub reason: Option<String>,
    pub fuel: u64,
    /// The rows that it wrote in any table but that of events, by table and key. Empty unless it succeeded.
    pub writes: Vec<Write>,
    pub events: Vec<Event>,
}

impl InputRecord {
    /// Whether it trapped or ran out of fuel.
    pub(crate) fn has_crashed(&self) -> bool {
        matches!(self.outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted))
    }
}

/// What one batch did.
#[derive(Debug)]
pub(crate) struct ShadowBatch {
    /// One for each operation.
    pub outcomes: Vec<OutcomeAt>,
    /// One for each input that reached the guest, in order.
    pub inputs: Vec<InputRecord>,
    /// The guest's log lines, and the reasons why the host ended inputs.
    pub notes: Vec<Note>,
}

/// A copy of a machine.
pub(crate) struct Shadow {
    applied: AppliedState,
    rows: Arc<Layer>,
    components: Recorder,
    executor: Executor,
    /// The approximate memory of a resident machine's journal.
    journal_bytes: usize,
}

enum Executor {
    Stored(Stored),
    Resident(Resident, Box<Journal>),
}

impl Shadow {
    /// A copy of the machine whose rows at `applied` are `base`. `saved` is a resident guest's state there.
    pub fn new(
        world: World,
        components: Box<dyn Components>,
        applied: AppliedState,
        base: Arc<dyn View>,
        saved: Option<Bytes>,
    ) -> Shadow {
        let components = Recorder { inner: Arc::new(Mutex::new(components)), records: Arc::default() };
        let executor = match world {
            World::Stored => Executor::Stored(Stored::new(Box::new(components.clone()))),
            World::Resident => {
                let start =
                    saved.map(|state| JournalStart { applied_state: applied, rows: base.clone(), state });
                let journal = Journal { start, batches: Vec::new() };
                Executor::Resident(Resident::new(Box::new(components.clone())), Box::new(journal))
            }
        };
        let rows = Arc::new(Layer::over(base));
        Shadow { applied, rows, components, executor, journal_bytes: 0 }
    }

    /// Sets the keys of batches' random numbers, for a copy that lacks the machine's secret seed.
    pub(crate) fn add_random_keys(&mut self, keys: &[(Index, RandomKey)]) {
        self.components.records.lock().random_keys.extend(keys.iter().copied());
    }

    /// Likewise sets the key of the machine's cursors.
    pub(crate) fn set_cursor_key(&mut self, key: Option<[u8; 32]>) {
        self.components.records.lock().cursor_key = key;
    }

    /// Applies the batch at `index`, which must be above that of the last one.
    ///
    /// # Errors
    /// `Guest` if a resident guest cannot save or restore its state; `Unavailable` if a module is missing.
    pub fn apply(&mut self, index: Index, batch: &Batch) -> Result<ShadowBatch, Error> {
        self.components.records.lock().index = index.0;
        let applied = self.run(index, batch);
        let mut inputs = self.components.records.lock().take_inputs();
        let Applied { outcomes, writes, head, notes, .. } = applied.map_err(halted)?;
        mark_undone(&mut inputs, index, batch, &outcomes);
        let rows = Arc::make_mut(&mut self.rows);
        for write in writes {
            match (write.table, write.value) {
                (Table::Events, Some(row)) => assign_events(&mut inputs, event::read_row(&write.key, row)?),
                (table, value) => rows.put(Write { table, key: write.key, value }),
            }
        }
        self.applied = head;
        if let Executor::Resident(_, journal) = &mut self.executor {
            self.journal_bytes += batch.operations.iter().map(|op| op.size() + OVERHEAD_BYTES).sum::<usize>();
            journal.batches.push((index, batch.clone()));
            if journal.batches.len() > JOURNAL_BATCHES_MAX && inputs.iter().any(InputRecord::has_crashed) {
                self.amend(self.applied, Vec::new())?;
            }
        }
        Ok(ShadowBatch { outcomes, inputs, notes })
    }

    fn run(&mut self, index: Index, batch: &Batch) -> Result<Applied, Halt> {
        let view = self.view();
        let (resident, journal) = match &mut self.executor {
            Executor::Stored(stored) => return stored.apply_retrying(&self.applied, index, batch, view),
            Executor::Resident(resident, journal) => (resident, journal),
        };
        Past { journal, rows: &*self.rows }.apply(resident, (&self.applied, view), (index, batch))
    }

    /// The rows after the last batch, without its events. While the view is held, the next batch copies the
    /// shadow's writes.
    pub fn view(&self) -> Arc<dyn View> {
        self.rows.clone()
    }

    /// The applied state after the last batch.
    pub fn applied(&self) -> &AppliedState {
        &self.applied
    }

    /// The last write to each key of a table, in key order, without those that were spilled.
    pub(crate) fn written(&self, table: Table) -> impl Iterator<Item = (&[u8], Option<&Bytes>)> {
        self.rows.rows[table as usize].iter().map(|(key, value)| (key.as_slice(), value.as_ref()))
    }

    /// The last write to each key of the store, in key order.
    pub(crate) fn written_store(&self) -> WrittenRows<'_> {
        self.rows.spilled.with(in_memory(&self.rows.rows[Table::Store as usize]))
    }

    /// Moves its writes to files if they take much memory.
    pub(crate) fn spill_if_large(&mut self, space: &SpillSpace) -> Result<(), Error> {
        if self.rows.bytes < SPILL_BYTES { Ok(()) } else { Arc::make_mut(&mut self.rows).spill(space) }
    }

    /// The approximate memory of what it has kept of its batches.
    pub fn kept_bytes(&self) -> usize {
        self.rows.bytes + self.journal_bytes
    }

    /// Has a resident guest save its state, in an instance of its own. `None` for a stored machine, and for
    /// one that was not created.
    pub fn save(&mut self) -> Result<Option<Bytes>, Error> {
        let Executor::Resident(_, journal) = &self.executor else { return Ok(None) };
        if journal.batches.is_empty() || self.applied.module.is_none() {
            return Ok(journal.start.as_ref().map(|start| start.state.clone()));
        }
        let (sink, history) = (Sink::default(), Past { journal, rows: &*self.rows });
        let mut reader = Reader::new(Box::new(self.components.clone()));
        reader.save(&history, self.applied.index, |_, _| Ok(Box::new(sink.clone()))).map_err(halted)?;
        Ok(Some(sink.take()))
    }

    /// Prepares queries of the state after the last batch.
    pub(crate) fn queries(&self) -> ShadowQueries<'_> {
        ShadowQueries { shadow: self, reader: Reader::new(Box::new(self.components.clone())) }
    }

    /// Replaces the applied state and some rows, without a batch. A resident guest goes on from its saved
    /// state.
    pub(crate) fn amend(&mut self, applied: AppliedState, writes: Vec<Write>) -> Result<(), Error> {
        let saved = self.save()?;
        let rows = Arc::make_mut(&mut self.rows);
        writes.into_iter().for_each(|write| rows.put(write));
        self.applied = applied;
        if let Executor::Resident(resident, journal) = &mut self.executor {
            // They belong to the former journal, whose indexes may be used again.
            for key in failed_inputs::keys_up_to(rows, Index(u64::MAX))? {
                rows.put(Write { table: Table::Head, key, value: None });
            }
            let start =
                saved.map(|state| JournalStart { applied_state: applied, rows: self.rows.clone(), state });
            (**journal, self.journal_bytes) = (Journal { start, batches: Vec::new() }, 0);
            resident.forget();
        }
        Ok(())
    }
}

/// Runs queries on a shadow.
pub(crate) struct ShadowQueries<'a> {
    shadow: &'a Shadow,
    /// For a resident machine.
    reader: Reader,
}

impl ShadowQueries<'_> {
    /// Runs a user's query at `time_ms`. Also returns the lines that it logged.
    pub fn run(
        &mut self,
        time_ms: u64,
        (user, request): (&str, &[u8]),
    ) -> Result<(Ending, Vec<LogLine>), Error> {
        let Shadow { applied, rows, components, executor, .. } = self.shadow;
        if let Executor::Resident(_, journal) = executor {
            let history = Past { journal, rows: &**rows };
            let ended = self.reader.query_for(&history, applied.index, time_ms, (user, request));
            return Ok((ended.map_err(halted)?.1, self.reader.take_log_lines()));
        }
        let Some(Ok(mut guest)) = applied.module.map(|module| components.clone().component(module)) else {
            return Err(Error::Unavailable("the module of a query is no longer available here".into()));
        };
        let time = time_ms.max(applied.time.0);
        let seen = QueryView { index: applied.index.0, time, revision: applied.revision.0 };
        let call_state = CallState::for_query(self.shadow.view(), seen, applied).with_user(user);
        let (mut call_state, ending) = guest.instance()?.query(call_state, seen, request);
        Ok((ending, call_state.take_log_lines()))
    }
}

/// Corrects the records of commands that the host undid after the guest had answered.
fn mark_undone(inputs: &mut [InputRecord], index: Index, batch: &Batch, outcomes: &[OutcomeAt]) {
    let mut rest = inputs;
    for (operation, at) in batch.operations.iter().zip(outcomes).filter(|(_, at)| at.index == index) {
        let Some(command) = &guest_command(operation) else { continue };
        let is_undone = matches!(
            at.outcome,
            Outcome::Host(HostCode::StateFull | HostCode::UserStateFull | HostCode::TooManyUserLeases)
        );
        let is_its = |record: &InputRecord| {
            matches!(&record.input, Input::Command(own) if own == command)
                && record.origin == Origin::Other
                && (is_undone || record.outcome == at.outcome)
        };
        let Some(position) = rest.iter().position(is_its) else { continue };
        if is_undone {
            rest[position].outcome = at.outcome.clone();
            rest[position].writes.clear();
        }
        rest = &mut rest[position + 1..];
    }
}

/// Gives each event to its input: the last one that was offered the event's revision.
fn assign_events(inputs: &mut [InputRecord], events: Vec<Event>) {
    for event in events {
        let end = inputs.partition_point(|record| record.context.revision <= event.revision.0);
        if let Some(record) = inputs[..end].last_mut() {
            record.events.push(event);
        }
    }
}

fn halted(halt: Halt) -> Error {
    match halt {
        Halt::Fault(fault) => Error::Fault(fault),
        Halt::NeedsVerdict { offset } => {
            Error::Guest(format!("input {offset} used up its budget in a replay"))
        }
        Halt::CannotRestore(why) => Error::Guest(format!("the module cannot restore the state: {why}")),
        Halt::CannotSave(why) => Error::Guest(format!("the module cannot save its state: {why}")),
        Halt::Lacks(module) => Error::Unavailable(format!("the module {module} is not available here")),
        Halt::Unfit(why) => Error::Guest(format!("the module cannot be run here: {why}")),
    }
}

/// The writes of a shadow, over its base.
#[derive(Clone)]
struct Layer {
    base: Arc<dyn View>,
    /// Indexed by the number of the table. `None` is a deletion.
    rows: [BTreeMap<Vec<u8>, Option<Bytes>>; Table::ALL.len()],
    /// Earlier writes to the store.
    spilled: SpilledRows,
    bytes: usize,
}

fn in_memory(rows: &BTreeMap<Vec<u8>, Option<Bytes>>) -> WrittenRows<'_> {
    Box::new(rows.iter().map(|(key, value)| Ok(WrittenRow { key: key.clone().into(), value: value.clone() })))
}

impl Layer {
    fn over(base: Arc<dyn View>) -> Layer {
        Layer { base, rows: Default::default(), spilled: SpilledRows::default(), bytes: 0 }
    }

    /// Moves the rows of the store to a file, and forgets the host's rows that have come and gone.
    fn spill(&mut self, space: &SpillSpace) -> Result<(), Error> {
        self.spilled.add(in_memory(&self.rows[Table::Store as usize]), space)?;
        self.rows[Table::Store as usize].clear();
        self.bytes = 0;
        for table in Table::ALL {
            for (key, value) in std::mem::take(&mut self.rows[table as usize]) {
                if value.is_some() || self.base.get(table, &key)?.is_some() {
                    self.put(Write { table, key, value });
                }
            }
        }
        Ok(())
    }

    fn put(&mut self, Write { table, key, value }: Write) {
        let key_bytes = key.len() + OVERHEAD_BYTES;
        let size = |value: &Option<Bytes>| key_bytes + value.as_ref().map_or(0, Bytes::len);
        self.bytes += size(&value);
        self.bytes -= self.rows[table as usize].insert(key, value).as_ref().map_or(0, size);
    }
}

impl View for Layer {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self.rows[table as usize].get(key) {
            Some(row) => Ok(row.as_ref().map(|value| value.to_vec())),
            None => self.spilled.get(&*self.base, table, key),
        }
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        if span.end.is_some_and(|end| end <= span.start) {
            return Ok(());
        }
        let end = span.end.map_or(Bound::Unbounded, Bound::Excluded);
        let own = self.rows[table as usize].range::<[u8], _>((Bound::Included(span.start), end));
        let own = own.map(|(key, row)| (key, row.as_ref()));
        let below = |visit: &mut Visitor| self.spilled.scan(&*self.base, table, span, direction, visit);
        match direction {
            Direction::Forward => scan_over(own, direction, below, visit),
            Direction::Backward => scan_over(own.rev(), direction, below, visit),
        }
    }
}

/// The records of the batch that is being applied, by offset. Inputs of other batches are being replayed.
#[derive(Default)]
struct Records {
    index: u64,
    inputs: BTreeMap<u32, InputRecord>,
    /// The recorded keys of all batches.
    random_keys: BTreeMap<Index, RandomKey>,
    cursor_key: Option<[u8; 32]>,
}

impl Records {
    fn keys_of(&self, index: Index) -> RecordedKeys {
        RecordedKeys { random: self.random_keys.get(&index).copied(), cursors: self.cursor_key }
    }

    /// Ends the batch, and returns its records.
    fn take_inputs(&mut self) -> Vec<InputRecord> {
        self.index = 0;
        std::mem::take(&mut self.inputs).into_values().collect()
    }
}

/// Wraps components, a component or an instance, so that inputs are recorded.
#[derive(Clone)]
struct Recorder<T = Arc<Mutex<Box<dyn Components>>>> {
    inner: T,
    records: Arc<Mutex<Records>>,
}

impl Components for Recorder {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        Ok(Box::new(Recorder { inner: self.inner.lock().component(module)?, records: self.records.clone() }))
    }
}

impl Guest for Recorder<Box<dyn Guest>> {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        self.instance_with(1)
    }

    fn instance_with(&mut self, budget_factor: u32) -> Result<Box<dyn Instance>, Fault> {
        let inner = self.inner.instance_with(budget_factor)?;
        Ok(Box::new(Recorder { inner, records: self.records.clone() }))
    }
}

impl Instance for Recorder<Box<dyn Instance>> {
    fn apply(&mut self, mut call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        call_state.set_recorded_keys(self.records.lock().keys_of(Index(context.index)));
        take_fuel_used();
        let (call_state, ending) = self.inner.apply(call_state, context, input);
        let fuel = take_fuel_used();
        let mut records = self.records.lock();
        if records.index == context.index
            && let Ok((outcome, reason)) = outcome_of(&ending)
        {
            let record = InputRecord {
                context,
                user: call_state.packed_user().to_owned(),
                origin: call_state.origin().clone(),
                input: input.clone(),
                writes: if matches!(outcome, Outcome::Ok(_)) { call_state.written() } else { Vec::new() },
                outcome,
                reason,
                fuel,
                events: Vec::new(),
            };
            // After a crash the inputs of a batch run again. The later record counts.
            records.inputs.insert(context.offset, record);
        }
        (call_state, ending)
    }

    fn scale_budget(&mut self, factor: u32) {
        self.inner.scale_budget(factor);
    }

    fn query(&mut self, mut call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        // A rehearsal compares the answers of two modules, so both must draw the same numbers.
        let cursors = self.records.lock().cursor_key;
        call_state.set_recorded_keys(RecordedKeys { random: Some(RandomKey::default()), cursors });
        self.inner.query(call_state, view, request)
    }

    fn overflowed(&self) -> bool {
        self.inner.overflowed()
    }

    fn was_full(&self) -> bool {
        self.inner.was_full()
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.inner.save(call_state)
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.inner.restore(call_state)
    }

    fn memory(&mut self) -> Option<&mut dyn GuestMemory> {
        self.inner.memory()
    }
}

//! Wraps the instances of a run: records each input, sets the position in the log that it sees, and makes
//! some inputs fail.
//!
//! Promises: the machine core sees what the instance did, except that inputs which are to fail always fail.
//! In a replay, an input must do the same as at first; the first that differs is recorded.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Fault;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Guest, GuestMemory, Input, Instance, QueryView};
use crate::machine::outcome::{Context, HostCode, Outcome};
use crate::machine::overlay::Write;
use crate::time::Clock;
use crate::wasm::GuestSettings;
use crate::wasm::guest::WasmGuest;
use crate::wasm::instance::WasmInstance;

/// The position in the log that inputs see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionMode {
    /// The position in a run of one batch each.
    OneEach,
    /// The real position.
    Own,
}

/// How an input is made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFailure {
    /// Its budget is this much fuel, which runs out in the middle.
    Fuel(u64),
    /// It traps after it has done everything.
    AtEnd,
}

/// The record of one input.
#[derive(Clone, Debug)]
pub struct InputRecord {
    /// The input's number, from 1. An input that is to fail has the number of the next one.
    pub number: u64,
    pub input: Input,
    pub outcome: Outcome,
    /// Why the host ended it. Never compared.
    pub why: Option<String>,
    /// The rows that it wrote, if it succeeded.
    pub writes: Vec<Write>,
    /// The revision of its events, if it has any.
    pub revision: u64,
    /// Whether it was made to fail.
    pub was_cut: bool,
    /// Fuel that it used.
    pub fuel: u64,
    /// Duration of the call.
    pub took_ns: u64,
    /// Memory of its instance after the call.
    pub memory_bytes: usize,
}

impl InputRecord {
    /// Whether another record has the same outcome and writes.
    pub fn agrees(&self, other: &InputRecord) -> bool {
        self.outcome == other.outcome && self.writes == other.writes
    }
}

/// The records of a run, by the real index and offset of each input.
pub struct Recording {
    places: PositionMode,
    /// The number of the first input of each batch.
    firsts: BTreeMap<u64, u64>,
    cuts: BTreeMap<(u64, u32), InjectedFailure>,
    steps: BTreeMap<(u64, u32), InputRecord>,
    /// Batches up to this index are applied: another call of their inputs is a replay.
    done: u64,
    /// The first input whose replay differed: the original record and that of the replay.
    contradiction: Option<(InputRecord, InputRecord)>,
}

/// A query with its outcome.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The number of the last input before it.
    pub after: u64,
    pub request: Bytes,
    pub outcome: Outcome,
    /// Why the host ended it. Never compared.
    pub why: Option<String>,
}

/// The recording of a run, shared by all its instances.
pub type SharedRecording = Arc<Mutex<Recording>>;

/// An input's number, the context that it sees, and how it is to fail.
struct InputContext {
    number: u64,
    context: Context,
    cut: Option<InjectedFailure>,
}

impl Recording {
    pub fn new(places: PositionMode) -> Recording {
        Recording {
            places,
            firsts: BTreeMap::new(),
            cuts: BTreeMap::new(),
            steps: BTreeMap::new(),
            done: 0,
            contradiction: None,
        }
    }

    /// Makes the input at this position fail.
    pub fn cut(&mut self, index: u64, offset: u32, cut: InjectedFailure) {
        self.cuts.insert((index, offset), cut);
    }

    /// Records that the batches up to `index` are applied.
    pub fn done(&mut self, index: u64) {
        self.done = index;
    }

    pub fn next_number(&self) -> u64 {
        let Some((&index, &first)) = self.firsts.last_key_value() else { return 1 };
        let ran = self.steps.range((index, 0)..=(index, u32::MAX));
        first + ran.filter(|(_, step)| !step.was_cut).count() as u64
    }

    /// Returns the index that a query sees when `own` is the applied index.
    pub fn visible_index(&self, own: u64) -> u64 {
        match self.places {
            PositionMode::OneEach => self.next_number() - 1,
            PositionMode::Own => own,
        }
    }

    /// Takes the first input whose replay differed: the original record and that of the replay.
    pub fn take_contradiction(&mut self) -> Option<(InputRecord, InputRecord)> {
        self.contradiction.take()
    }

    /// Takes the records of all inputs in order, except those made to fail, and the number of the latter.
    pub fn take_steps(&mut self) -> (Vec<InputRecord>, usize) {
        let steps = std::mem::take(&mut self.steps);
        let all = steps.len();
        let steps: Vec<InputRecord> = steps.into_values().filter(|step| !step.was_cut).collect();
        let cut = all - steps.len();
        (steps, cut)
    }

    fn next_input(&mut self, own: Context) -> InputContext {
        let next = self.next_number();
        let first = *self.firsts.entry(own.index).or_insert(next);
        let failed_before = self.cuts.range((own.index, 0)..(own.index, own.offset)).count() as u64;
        let number = first + u64::from(own.offset) - failed_before;
        let context = match self.places {
            PositionMode::OneEach => Context { index: number, offset: 0, ..own },
            PositionMode::Own => own,
        };
        InputContext { number, context, cut: self.cuts.get(&(own.index, own.offset)).copied() }
    }

    fn note(&mut self, own: Context, step: InputRecord) {
        let place = (own.index, own.offset);
        let latest = self.firsts.last_key_value().map_or(0, |(&index, _)| index);
        let is_replay = own.index <= self.done || own.index < latest;
        match self.steps.get(&place) {
            Some(before) if is_replay => {
                if !before.agrees(&step) && self.contradiction.is_none() {
                    self.contradiction = Some((before.clone(), step));
                }
            }
            // After a trap the inputs of a batch run again, one by one. The later record counts.
            _ => {
                self.steps.insert(place, step);
            }
        }
    }
}

/// Converts an ending into an outcome, with the reason if the host ended the call.
pub fn outcome_of(ending: &Ending) -> Result<(Outcome, Option<String>), Fault> {
    Ok(match ending {
        Ending::Answer(answer) => (Outcome::Ok(answer.clone()), None),
        Ending::Refused(refusal) => (Outcome::Refused(refusal.clone()), None),
        Ending::Trapped(why) => (Outcome::Host(HostCode::Trapped), Some(why.clone())),
        Ending::Exhausted(why) => (Outcome::Host(HostCode::Exhausted), Some(why.clone())),
        Ending::Fault(fault) => return Err(fault.clone()),
    })
}

/// An instance whose budget can be set, and which reports the resources that an input used.
pub trait Metered: Instance {
    /// Sets the fuel for each of the next inputs.
    fn set_input_fuel(&mut self, fuel: u64);
    /// Returns the fuel that the last input used.
    fn fuel_used(&self) -> u64;
    /// Returns the instance's present memory.
    fn memory_bytes(&self) -> usize;
}

impl Metered for WasmInstance {
    fn set_input_fuel(&mut self, fuel: u64) {
        WasmInstance::set_input_fuel(self, fuel);
    }

    fn fuel_used(&self) -> u64 {
        WasmInstance::fuel_used(self)
    }

    fn memory_bytes(&self) -> usize {
        WasmInstance::memory_bytes(self)
    }
}

/// Creates the instances of a component.
pub trait InstanceSource: Send {
    /// See [`Guest::instance`].
    fn fresh(&mut self) -> Result<Box<dyn Metered>, Fault>;
    /// See [`Guest::prepare`].
    fn prepare(&mut self);
}

impl InstanceSource for WasmGuest {
    fn fresh(&mut self) -> Result<Box<dyn Metered>, Fault> {
        Ok(Box::new(WasmGuest::fresh(self)?))
    }

    fn prepare(&mut self) {
        Guest::prepare(self);
    }
}

/// A component whose instances are recorded.
pub struct RecordedGuest {
    pub inner: Box<dyn InstanceSource>,
    /// The run's records.
    pub ledger: SharedRecording,
    /// Measures the duration of inputs.
    pub clock: Clock,
}

impl Guest for RecordedGuest {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        let (ledger, clock) = (self.ledger.clone(), self.clock);
        Ok(Box::new(Recorded { inner: self.inner.fresh()?, ledger, clock }))
    }

    fn prepare(&mut self) {
        self.inner.prepare();
    }
}

struct Recorded {
    inner: Box<dyn Metered>,
    ledger: SharedRecording,
    clock: Clock,
}

impl Instance for Recorded {
    fn apply(&mut self, call_state: CallState, own: Context, input: &Input) -> (CallState, Ending) {
        let InputContext { number, context, cut } = self.ledger.lock().next_input(own);
        self.inner.set_input_fuel(match cut {
            Some(InjectedFailure::Fuel(fuel)) => fuel,
            _ => call_state.input_fuel().unwrap_or(GuestSettings::default().input_fuel),
        });
        let begun_ns = self.clock.elapsed_ns();
        let (call_state, ending) = self.inner.apply(call_state, context, input);
        let took_ns = self.clock.elapsed_ns() - begun_ns;
        // An input that is to fail always fails. One that failed by itself keeps its ending.
        let must_trap = cut.is_some() && matches!(ending, Ending::Answer(_) | Ending::Refused(_));
        let ending =
            if must_trap { Ending::Trapped("it was made to trap at its end".into()) } else { ending };
        let Ok((outcome, why)) = outcome_of(&ending) else { return (call_state, ending) };
        let writes = if matches!(outcome, Outcome::Ok(_)) { call_state.written() } else { Vec::new() };
        let step = InputRecord {
            number,
            input: input.clone(),
            outcome,
            why,
            writes,
            revision: context.revision,
            was_cut: cut.is_some(),
            fuel: self.inner.fuel_used(),
            took_ns,
            memory_bytes: self.inner.memory_bytes(),
        };
        self.ledger.lock().note(own, step);
        (call_state, ending)
    }

    fn scale_budget(&mut self, factor: u32) {
        self.inner.scale_budget(factor);
    }

    fn query(&mut self, call_state: CallState, own: QueryView, request: &[u8]) -> (CallState, Ending) {
        let view = QueryView { index: self.ledger.lock().visible_index(own.index), ..own };
        self.inner.query(call_state, view, request)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, offset: u32) -> Context {
        Context { index, offset, time: 5, revision: 2 }
    }

    fn step(number: u64, was_cut: bool) -> InputRecord {
        InputRecord {
            number,
            input: Input::Command("c".into()),
            outcome: Outcome::Ok("".into()),
            why: None,
            writes: Vec::new(),
            revision: 2,
            was_cut,
            fuel: 0,
            took_ns: 0,
            memory_bytes: 0,
        }
    }

    #[test]
    fn inputs_have_the_place_of_a_run_of_one_batch_each() {
        let mut ledger = Recording::new(PositionMode::OneEach);
        ledger.cut(7, 1, InjectedFailure::AtEnd);
        let mut places = Vec::new();
        for own in [at(3, 0), at(3, 1), at(7, 0), at(7, 1), at(7, 2), at(9, 0)] {
            let input = ledger.next_input(own);
            places.push((input.context.index, input.context.offset, input.cut.is_some()));
            ledger.note(own, step(input.number, input.cut.is_some()));
        }
        let expected =
            [(1, 0, false), (2, 0, false), (3, 0, false), (4, 0, true), (4, 0, false), (5, 0, false)];
        assert_eq!(places, expected);
        assert_eq!(ledger.next_input(at(7, 2)).number, 4, "also in a replay");
        let (steps, cut) = ledger.take_steps();
        let numbers: Vec<u64> = steps.iter().map(|step| step.number).collect();
        assert_eq!((numbers, cut), (vec![1, 2, 3, 4, 5], 1));
    }

    #[test]
    fn a_replay_that_differs_is_noted_and_a_second_try_is_not() {
        let mut ledger = Recording::new(PositionMode::Own);
        let other = || InputRecord { outcome: Outcome::Host(HostCode::Trapped), ..step(1, false) };
        for step in [step(1, false), other()] {
            ledger.next_input(at(1, 0));
            ledger.note(at(1, 0), step);
        }
        assert!(ledger.take_contradiction().is_none(), "a batch may run again before it is done");
        ledger.done(1);
        ledger.note(at(1, 0), other());
        assert!(ledger.take_contradiction().is_none());
        ledger.note(at(1, 0), step(1, false));
        let (was, is) = ledger.take_contradiction().unwrap();
        assert_eq!((was.outcome, is.outcome), (other().outcome, step(1, false).outcome));
    }
}

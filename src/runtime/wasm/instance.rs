//! Instances of components, and the calls into them. Each has a wasmtime store of its own.
//!
//! Promises: the call state moves into the instance for a call and comes back with the guest's changes,
//! however the call ended. A result counts only after the guest's own clean-up (post-return) has ended. An
//! instance that trapped is never called again. Text in an ending is for this node's log; `machine` turns
//! endings into fixed codes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use wasmtime::{Store, Trap, UpdateDeadline};

use super::bindings::{resident, stored};
use super::engine::{EPOCH_MS, Engine, EngineSettings};
use super::factory::FreshReason;
use super::guest::InstanceShelf;
use super::limits::{
    HANDLES_MAX, HOSTCALL_BYTES_MAX, INPUT_FUEL, INSTANTIATION_FUEL_MAX, InstancePermit, Limiter, QUERY_FUEL,
    QUERY_TIME,
};
use super::module::{Exports, LoadedComponent};
use super::parts::continue_query;
use super::rewind::{Rewinder, Template};
use super::store_data::{Data, Returned};
use super::undo::{InstanceState, StateFunctions, Tape, UndoLog};
use super::wasi::{RandomScope, Wasi};
use crate::error::Fault;
use crate::limit::Permit;
use crate::machine::call::CallState;
use crate::machine::call::limits::{ANSWER_BYTES_MAX, REFUSAL_BYTES_MAX};
use crate::machine::guest::{Ending, GuestMemory, ImagePart, ImageSink, Input, Instance, QueryView, World};
use crate::machine::observation::BLANK_VIEW;
use crate::machine::outcome::{Context, Refusal};
use crate::machine::settings::Setting;

use stored::statehouse::machine::types as wit;

/// A deadline that is never reached: for inputs, which only fuel may end, because replicas agree on fuel and
/// not on time.
const NO_DEADLINE: u64 = 1 << 62;

/// For the exports that the compiler adds, which have no loops, and for inputs that have completed before.
pub(super) const UNLIMITED: Budget = Budget { fuel: u64::MAX, epoch_ticks: NO_DEADLINE };

/// The result of `save` and `restore`, with the guest's own error.
type SnapshotResult = wasmtime::Result<Result<(), String>>;

/// How often a running call checks whether the engine was interrupted, in epochs.
const LOOK_EPOCHS: u64 = 2;

/// The limits of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Fuel: about one unit for each wasm instruction, and some hundreds for each host call.
    pub fuel: u64,
    /// Epochs of [`EPOCH_MS`] until the call is stopped.
    pub epoch_ticks: u64,
}

impl Budget {
    /// A limit on fuel and on time. The first one reached ends the call.
    pub fn new(fuel: u64, time: Duration) -> Budget {
        let ticks = time.as_millis() as u64 / EPOCH_MS;
        // The current epoch may end at once, so it does not count.
        Budget { fuel, epoch_ticks: ticks.clamp(1, NO_DEADLINE - 1) + 1 }
    }

    /// A limit on time only.
    pub fn of_time(limit: Duration) -> Budget {
        Budget::new(u64::MAX, limit)
    }

    /// The limit on time.
    pub fn time(&self) -> Duration {
        Duration::from_millis((self.epoch_ticks - 1) * EPOCH_MS)
    }
}

/// Budgets for the calls into a machine's instances. `input_fuel` and `memory_bytes_max` are the same on
/// every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GuestSettings {
    /// Fuel for one input, unless the machine has the setting `input_fuel`.
    pub input_fuel: u64,
    /// The budget of one query of a resident machine. Queries of stored machines have their own.
    pub query: Budget,
    /// Time limit for one save or restore.
    pub snapshot: Duration,
    /// The most memory of one instance, in bytes.
    pub memory_bytes_max: usize,
}

impl Default for GuestSettings {
    fn default() -> GuestSettings {
        GuestSettings {
            input_fuel: INPUT_FUEL,
            query: Budget::new(QUERY_FUEL, QUERY_TIME),
            snapshot: Duration::from_secs(60),
            memory_bytes_max: EngineSettings::default().memory_bytes_max,
        }
    }
}

/// One instance of a machine's component. Dropping it returns it to its guest.
pub struct WasmInstance {
    /// `None` after no instance could take the place of a spent one.
    live: Option<Live>,
    shelf: Arc<InstanceShelf>,
    settings: GuestSettings,
    factor: u32,
    /// Replaces the machine's fuel for an input.
    fuel_override: Option<u64>,
    /// For a resident machine, from its first savepoint on.
    undo_log: Option<Box<UndoLog>>,
}

impl Drop for WasmInstance {
    fn drop(&mut self) {
        if let Some(live) = self.live.take() {
            self.shelf.put(live);
        }
    }
}

impl WasmInstance {
    pub(super) fn new(
        shelf: Arc<InstanceShelf>,
        settings: GuestSettings,
        factor: u32,
    ) -> Result<WasmInstance, Fault> {
        Ok(WasmInstance {
            live: Some(shelf.take()?),
            shelf,
            settings,
            factor,
            fuel_override: None,
            undo_log: None,
        })
    }

    /// Fuel that the last call used: the same on every replica for the same calls into a new instance.
    pub fn fuel_used(&self) -> u64 {
        self.live.as_ref().map_or(0, Live::fuel_used)
    }

    /// The size of its memories in bytes. A memory grows and never shrinks.
    pub fn memory_bytes(&self) -> usize {
        self.live.as_ref().map_or(0, Live::memory_bytes)
    }

    /// Sets the fuel for later inputs. For checks of what a machine leaves behind when it runs out of fuel,
    /// never for a node: all replicas must use the same.
    pub fn set_input_fuel(&mut self, fuel: u64) {
        self.fuel_override = Some(fuel);
    }

    /// Makes a call. An instance that has served its only call is replaced first.
    fn call(
        &mut self,
        call_state: CallState,
        call: impl FnOnce(&mut Live, CallState) -> (CallState, Ending),
    ) -> (CallState, Ending) {
        if let Some(undo_log) = &mut self.undo_log {
            undo_log.note_other_call();
        }
        if let Some(spent) = self.live.take_if(|live| matches!(live.exports, Exported::Spent)) {
            self.shelf.put(spent);
        }
        match self.live.take().map_or_else(|| self.shelf.take(), Ok) {
            Ok(live) => call(self.live.insert(live), call_state),
            Err(fault) => (call_state, Ending::Fault(fault)),
        }
    }

    /// Runs one part of a query, which for a stored machine begins pristine.
    fn query_part(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        if self.shelf.factory.module.world() == World::Stored
            && let Some(used) = self.live.take_if(|live| live.is_used)
        {
            self.shelf.put(used);
        }
        let budget = self.settings.query;
        self.call(call_state, |live, call_state| live.query(call_state, view, request, budget))
    }

    /// Calls `save` or `restore`, within its time limit.
    fn snapshot(
        &mut self,
        call_state: CallState,
        name: &str,
        call: impl FnOnce(&resident::Resident, &mut Store<Data>) -> SnapshotResult + Send,
    ) -> (CallState, Ending) {
        let limit = self.settings.snapshot.saturating_mul(self.factor);
        let budget = Budget::of_time(limit);
        let (call_state, ending) = self.call(call_state, |live, call_state| {
            live.call(call_state, budget, 0, RandomScope::Snapshot, |exports, store| match exports {
                Exported::Resident(exports) => Ok(match call(exports, store)? {
                    Ok(()) => Ending::Answer(Bytes::new()),
                    Err(message) => Ending::Refused(Refusal { code: 0, message: shortened(message) }),
                }),
                _ => Err(wasmtime::format_err!("a machine of the world stored has no snapshot of its own")),
            })
        });
        let ending = match ending {
            Ending::Exhausted(_) => {
                Ending::Exhausted(format!("`{name}` exceeded its time limit of {} s", limit.as_secs_f32()))
            }
            ending => ending,
        };
        (call_state, ending)
    }
}

thread_local! {
    static INPUT_FUEL_USED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    pub(super) static QUERY_FUEL_USED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// The fuel of the last query on this thread.
pub fn last_query_fuel() -> u64 {
    QUERY_FUEL_USED.get()
}

/// The fuel that inputs have used on this thread since the last call. For metrics only: it differs between
/// replicas, so it must not be a part of a batch's result.
pub fn take_fuel_used() -> u64 {
    INPUT_FUEL_USED.take()
}

/// The fuel that [`take_fuel_used`] would return.
pub fn peek_fuel_used() -> u64 {
    INPUT_FUEL_USED.get()
}

impl Instance for WasmInstance {
    fn apply(&mut self, call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        let fuel = self.fuel_override.or(call_state.input_fuel()).unwrap_or(self.settings.input_fuel);
        let budget = Budget { fuel: fuel.saturating_mul(self.factor.into()), epoch_ticks: NO_DEADLINE };
        let (call_state, mut ending) = match (&mut self.undo_log, &mut self.live) {
            (Some(undo_log), Some(live)) => undo_log.apply(live, call_state, (context, input), budget),
            _ => self.call(call_state, |live, call_state| live.apply(call_state, context, input, budget)),
        };
        INPUT_FUEL_USED.set(INPUT_FUEL_USED.get().wrapping_add(self.fuel_used()));
        if let Ending::Exhausted(why) = &mut ending {
            let remedy = Setting::INPUT_FUEL.remedy(fuel);
            *why = shortened(format!("an input has {fuel} of fuel; {remedy}\n{why}"));
        }
        (call_state, ending)
    }

    fn scale_budget(&mut self, factor: u32) {
        self.factor = factor;
    }

    fn query(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        let first = self.query_part(call_state, view, request);
        continue_query(first, |call_state| self.query_part(call_state, view, request))
    }

    fn was_full(&self) -> bool {
        self.live.as_ref().is_some_and(Live::was_full)
    }

    fn overflowed(&self) -> bool {
        self.live.as_ref().is_some_and(|live| live.overflowed)
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.snapshot(call_state, "save", |exports, store| {
            exports.statehouse_machine_snapshot().call_save(store)
        })
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.snapshot(call_state, "restore", |exports, store| {
            exports.statehouse_machine_snapshot().call_restore(store)
        })
    }

    fn memory(&mut self) -> Option<&mut dyn GuestMemory> {
        self.live.as_ref()?.state_functions.as_ref()?;
        Some(self)
    }
}

impl WasmInstance {
    /// The instance with its undo log, which begins now unless it has before.
    fn undoable(&mut self) -> Result<(&mut Live, &mut UndoLog), Fault> {
        let live = self.live.as_mut().ok_or_else(no_images)?;
        let undo_log = match &mut self.undo_log {
            Some(undo_log) => undo_log,
            none => none.insert(Box::new(UndoLog::begin(live)?)),
        };
        Ok((live, undo_log))
    }
}

impl GuestMemory for WasmInstance {
    fn size_bytes(&self) -> u64 {
        self.memory_bytes() as u64
    }

    fn savepoint(&mut self) -> Result<(), Fault> {
        self.undoable().and_then(|(live, undo_log)| undo_log.savepoint(live))
    }

    fn checkpoint(&mut self) -> Result<(), Fault> {
        self.undoable().and_then(|(live, undo_log)| undo_log.checkpoint(live))
    }

    fn undo(&mut self) -> Result<(), Fault> {
        let shelf = self.shelf.clone();
        self.undoable().and_then(|(live, undo_log)| undo_log.undo(live, &shelf.factory))
    }

    fn write_image(&mut self, sink: &mut ImageSink) -> Result<(), Fault> {
        self.undoable().and_then(|(live, undo_log)| undo_log.write_image(live, sink))
    }

    fn read_image(&mut self, parts: &mut dyn Iterator<Item = ImagePart>) -> Result<(), Fault> {
        let live = self.live.as_mut().ok_or_else(no_images)?;
        self.undo_log = Some(Box::new(UndoLog::from_image(live, parts)?));
        Ok(())
    }
}

fn no_images() -> Fault {
    Fault::new("the host cannot reach the memory of an instance")
}

/// A store and the exports of the instance in it.
pub(super) struct Live {
    engine: Engine,
    store: Store<Data>,
    exports: Exported,
    fuel_used: u64,
    /// Whether the last call trapped because its stack or its heap was full.
    overflowed: bool,
    has_heap: bool,
    /// Whether it was called since it was last pristine.
    is_used: bool,
    /// Boxed, because an instance is moved for each input.
    rewinder: Result<Box<Rewinder>, FreshReason>,
    /// For a resident component that has images.
    state_functions: Option<Box<StateFunctions>>,
}

/// The exports of an instance, or the reason why it cannot be called.
enum Exported {
    Stored(stored::Stored),
    Resident(resident::Resident),
    /// Instantiation trapped, as it does on every replica: every call traps.
    Broken(String),
    /// A call trapped, exceeded its budget or ended with a fault.
    Dead,
    /// A call has exited, or has left its garbage on the heap.
    Spent,
}

impl Live {
    /// Creates an instance of a module that was accepted.
    pub fn make(module: &LoadedComponent, seed: [u8; 32], memory_bytes_max: usize) -> Result<Live, Fault> {
        Live::make_within(module, seed, memory_bytes_max, INSTANTIATION_FUEL_MAX)
    }

    /// Creates an instance, within this budget of instantiation.
    pub fn make_within(
        module: &LoadedComponent,
        seed: [u8; 32],
        memory_bytes_max: usize,
        fuel: u64,
    ) -> Result<Live, Fault> {
        let has_heap = module.has_heap();
        let limiter = if has_heap {
            Limiter::trapping(memory_bytes_max, module.engine().heap_factor() as usize)
        } else {
            Limiter::new(memory_bytes_max)
        };
        let data = Data::new(limiter, Wasi::new(seed));
        let mut store = Store::new(module.engine().wasmtime(), data);
        store.limiter(|data| &mut data.limiter);
        let engine = module.engine().clone();
        let looked_at = engine.clone();
        store.epoch_deadline_callback(move |mut caller| Ok(at_epoch(&looked_at, caller.data_mut())));
        store.set_hostcall_fuel(HOSTCALL_BYTES_MAX);
        store.set_max_component_handles(HANDLES_MAX);
        set_budget(&mut store, Budget { fuel, epoch_ticks: NO_DEADLINE });

        let (mut rewinder, mut state_functions) = (Err(FreshReason::Trap), None);
        let made = engine.on_its_stack(|| match module.exports() {
            Exports::Stored(pre, indices) => {
                let instance = pre.instantiate(&mut store)?;
                set_budget(&mut store, UNLIMITED);
                rewinder = match module.rewind_exports() {
                    Ok(exports) => Ok(Box::new(Rewinder::new(instance, exports.clone(), &mut store)?)),
                    Err(reason) => Err(reason),
                };
                indices.load(&mut store, &instance).map(Exported::Stored)
            }
            Exports::Resident(pre, indices) => {
                let instance = pre.instantiate(&mut store)?;
                set_budget(&mut store, UNLIMITED);
                state_functions = StateFunctions::of(instance, &mut store, &engine)?.map(Box::new);
                indices.load(&mut store, &instance).map(Exported::Resident)
            }
        })?;
        let exports = match made {
            Ok(exports) => exports,
            Err(error) => match ending_of(&error, store.data_mut()) {
                Ending::Fault(fault) => return Err(fault),
                Ending::Trapped(why) if store.data().limiter.denied() => Exported::Broken(format!(
                    "the component cannot be instantiated: its memories together need more than \
                     {memory_bytes_max} bytes, the limit (`guests.memory_bytes_max`): {why}"
                )),
                Ending::Trapped(why) | Ending::Exhausted(why) => {
                    Exported::Broken(format!("the component cannot be instantiated: {why}"))
                }
                Ending::Answer(_) | Ending::Refused(_) => Exported::Dead,
            },
        };
        let overflowed = store.data().limiter.trapped_at().is_some();
        Ok(Live {
            engine,
            store,
            exports,
            fuel_used: 0,
            overflowed,
            has_heap,
            is_used: false,
            rewinder,
            state_functions,
        })
    }

    /// Gives access to the memories, globals and handles of a resident instance.
    pub fn state(&mut self) -> Result<InstanceState<'_>, Fault> {
        let functions = self.state_functions.as_deref().ok_or_else(no_images)?;
        set_budget(&mut self.store, UNLIMITED);
        Ok(InstanceState { functions, store: &mut self.store })
    }

    /// The tape for the host's answers in the next calls.
    pub fn tape(&mut self) -> &mut Tape {
        &mut self.store.data_mut().tape
    }

    /// Makes the instance pristine again. After an error, it must be dropped.
    pub fn rewind(
        &mut self,
        template: impl FnOnce() -> Result<Arc<Template>, FreshReason>,
    ) -> Result<(), FreshReason> {
        let rewinder = self.rewinder.as_mut().map_err(|reason| *reason)?;
        match self.exports {
            Exported::Stored(_) | Exported::Resident(_) => {}
            Exported::Spent => return Err(FreshReason::Exit),
            Exported::Broken(_) | Exported::Dead => return Err(FreshReason::Trap),
        }

        set_budget(&mut self.store, UNLIMITED);
        rewinder.rewind(&mut self.store, template)?;
        self.is_used = false;
        Ok(())
    }

    /// Turns a new instance into the template of others.
    pub fn into_template(self, permits: (InstancePermit, Permit)) -> Result<Template, FreshReason> {
        Template::new(&*self.rewinder?, self.store, permits)
    }

    /// Returns the reason why every call traps, if instantiation trapped.
    pub fn broken(&self) -> Option<&str> {
        match &self.exports {
            Exported::Broken(why) => Some(why),
            _ => None,
        }
    }

    /// Applies one input.
    pub fn apply(
        &mut self,
        call_state: CallState,
        context: Context,
        input: &Input,
        budget: Budget,
    ) -> (CallState, Ending) {
        let occasion = RandomScope::Input(context.index, context.offset);
        let Context { index, offset, time, revision } = context;
        let context = wit::Context { index, offset, time, revision };
        self.call(call_state, budget, time, occasion, |exports, store| {
            let keys: Vec<&[u8]>;
            let input = match input {
                Input::Created(configuration) => wit::Input::Created(configuration),
                Input::Command(command) => wit::Input::Command(command),
                Input::LeaseEnded { lease, keys: ended } => {
                    keys = ended.iter().map(Vec::as_slice).collect();
                    wit::Input::LeaseEnded(wit::LeaseEnd { lease: *lease, keys: &keys })
                }
                Input::Upgraded { previous, argument } => {
                    wit::Input::Upgraded(wit::Upgrade { previous, argument })
                }
            };
            match exports {
                Exported::Stored(it) => it.statehouse_machine_behavior().call_apply(store, context, input),
                Exported::Resident(it) => it.statehouse_machine_behavior().call_apply(store, context, input),
                Exported::Broken(_) | Exported::Dead | Exported::Spent => Err(never_called()),
            }
            .map(ending_of_returned)
        })
    }

    /// Runs one part of a query.
    pub fn query(
        &mut self,
        mut call_state: CallState,
        view: QueryView,
        request: &[u8],
        budget: Budget,
    ) -> (CallState, Ending) {
        // An earlier attempt may have granted a verdict before it failed.
        call_state.take_grant();
        let QueryView { index, time, .. } = view;
        let shown = if call_state.observation().is_some() { BLANK_VIEW } else { view };
        let view = wit::View { index: shown.index, time: shown.time, revision: shown.revision };
        let ended = self.call(call_state, budget, time, RandomScope::Query(index), |exports, store| {
            match exports {
                Exported::Stored(it) => it.statehouse_machine_behavior().call_query(store, view, request),
                Exported::Resident(it) => it.statehouse_machine_behavior().call_query(store, view, request),
                Exported::Broken(_) | Exported::Dead | Exported::Spent => Err(never_called()),
            }
            .map(ending_of_returned)
        });
        QUERY_FUEL_USED.set(self.fuel_used);
        ended
    }

    /// Makes any call: moves the call state into the store, sets the budget, and takes the call state out
    /// again.
    fn call(
        &mut self,
        mut call_state: CallState,
        budget: Budget,
        time_ms: u64,
        occasion: RandomScope,
        call: impl FnOnce(&Exported, &mut Store<Data>) -> wasmtime::Result<Ending> + Send,
    ) -> (CallState, Ending) {
        self.is_used = true;
        match &self.exports {
            Exported::Broken(why) => return (call_state, Ending::Trapped(why.clone())),
            Exported::Dead | Exported::Spent => {
                return (call_state, Ending::Fault(Fault::new("a dead instance was called again")));
            }
            Exported::Stored(_) | Exported::Resident(_) => {}
        }
        let data = self.store.data_mut();
        data.limiter.begin(call_state.memory_bytes());
        data.wasi.begin(time_ms, occasion);
        data.position.clear();
        data.call_state = Some(call_state);
        set_budget(&mut self.store, budget);
        let under_way = self.engine.call_begins();
        let result = self.engine.on_its_stack(|| match &mut self.rewinder {
            Ok(rewinder) => rewinder.watch(|| call(&self.exports, &mut self.store)),
            Err(_) => call(&self.exports, &mut self.store),
        });
        let result = result.unwrap_or_else(|fault| {
            self.store.data_mut().fault = Some(fault);
            Err(wasmtime::format_err!("the call did not begin"))
        });
        drop(under_way);
        self.fuel_used = budget.fuel - self.store.get_fuel().unwrap_or(0).min(budget.fuel);
        let data = self.store.data_mut();
        let trap = result.as_ref().err().and_then(|error| error.downcast_ref());
        self.overflowed = matches!(trap, Some(Trap::StackOverflow | Trap::AllocationTooLarge))
            || result.is_err() && data.limiter.trapped_at().is_some();
        call_state = data.call_state.take().expect("only this function takes the call state");
        data.wasi.finish(&mut call_state);
        let is_spent = self.has_heap || data.exit.is_some();
        let ending = match (result, data.exit.take()) {
            (_, Some(Err(wit::Refusal { code: 0, message }))) => {
                Ending::Trapped(shortened(format!("{message}\n{}", data.wasi.last_words()).trim_end().into()))
            }
            (_, Some(returned)) => ending_of_returned(returned),
            (Ok(ending), None) => ending,
            (Err(error), None) => ending_of(&error, data),
        };
        let ending = match ending {
            Ending::Trapped(why) if data.limiter.denied() && !self.has_heap => {
                Ending::Trapped(lack_of_memory(data.limiter.memory_bytes_max(), &why))
            }
            ending => ending,
        };
        if matches!(ending, Ending::Exhausted(_)) && self.rewinder.is_ok() {
            self.rewinder = Err(FreshReason::Budget);
        }
        if !matches!(ending, Ending::Answer(_) | Ending::Refused(_)) {
            self.exports = Exported::Dead;
        } else if is_spent {
            self.exports = Exported::Spent;
        }
        (call_state, ending)
    }

    /// The fuel of its last call.
    pub fn fuel_used(&self) -> u64 {
        self.fuel_used
    }

    /// Whether it was called since it was last pristine.
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// The bytes of the written pages that its last rewind has kept.
    pub fn private_bytes(&self) -> usize {
        self.rewinder.as_ref().map_or(0, |rewinder| rewinder.private_bytes())
    }

    #[cfg(all(test, target_os = "linux"))]
    pub fn rewinder(&self) -> &Rewinder {
        self.rewinder.as_ref().unwrap()
    }

    /// Whether it can be called again.
    pub fn is_alive(&self) -> bool {
        matches!(self.exports, Exported::Stored(_) | Exported::Resident(_))
    }

    /// Whether a memory or a table could not grow in the last call.
    pub fn was_full(&self) -> bool {
        self.store.data().limiter.was_full()
    }

    /// The size of its memories.
    pub(super) fn memory_bytes(&self) -> usize {
        self.store.data().limiter.memory_bytes()
    }
}

/// Explains a trap in a call that was denied memory.
fn lack_of_memory(bytes_max: usize, trap: &str) -> String {
    let remedy = Setting::MEMORY_BYTES.remedy(bytes_max as u64);
    shortened(format!(
        "the guest asked for more memory than the {bytes_max} bytes that its machine may have; \
         {remedy}\n{trap}"
    ))
}

fn never_called() -> wasmtime::Error {
    wasmtime::format_err!("an instance without exports was called")
}

fn set_budget(store: &mut Store<Data>, budget: Budget) {
    // This fails only if fuel is off, and the engine's only configuration turns it on.
    store.set_fuel(budget.fuel).expect("fuel is on in every engine");
    let epochs = budget.epoch_ticks.min(LOOK_EPOCHS);
    store.set_epoch_deadline(epochs);
    store.data_mut().epochs_left = budget.epoch_ticks.min(NO_DEADLINE) - epochs;
}

/// Decides whether a call that reached its epoch deadline continues. It depends on time only if the call's
/// budget does, or if the node is stopping. In the latter case the call ends with a fault, which does not
/// count as a failure of the guest.
fn at_epoch(engine: &Engine, data: &mut Data) -> UpdateDeadline {
    if engine.is_interrupted() {
        data.fault = Some(Fault::new("the node is stopping and has interrupted the guest"));
        return UpdateDeadline::Interrupt;
    }
    let epochs = data.epochs_left.min(LOOK_EPOCHS);
    data.epochs_left -= epochs;
    if epochs == 0 { UpdateDeadline::Interrupt } else { UpdateDeadline::Continue(epochs) }
}

/// Converts a guest's result to an ending. A result that breaks the contract counts as a trap.
fn ending_of_returned(returned: Returned) -> Ending {
    match returned {
        Ok(answer) if answer.len() > ANSWER_BYTES_MAX => {
            Ending::Trapped(format!("an answer of {} bytes, at most {ANSWER_BYTES_MAX}", answer.len()))
        }
        Ok(answer) => Ending::Answer(answer.into()),
        Err(wit::Refusal { code: 0, message }) => {
            // Some languages turn every uncaught exception into such a refusal.
            Ending::Trapped(shortened(format!("{message}\n(a refusal with code 0 counts as a crash)")))
        }
        Err(wit::Refusal { message, .. }) if message.len() > REFUSAL_BYTES_MAX => {
            Ending::Trapped(format!("a refusal of {} bytes, at most {REFUSAL_BYTES_MAX}", message.len()))
        }
        Err(wit::Refusal { code, message }) => Ending::Refused(Refusal { code, message }),
    }
}

/// Converts the error of a call that did not return to an ending.
fn ending_of(error: &wasmtime::Error, data: &mut Data) -> Ending {
    if let Some(fault) = data.fault.take().or_else(|| data.limiter.take_fault()) {
        return Ending::Fault(fault);
    }
    if let Some(message) = fault_of(error) {
        return Ending::Fault(Fault::new(message));
    }
    if let Some(limit) = data.limiter.trapped_at() {
        return Ending::Trapped(shortened(format!(
            "the call needs more than {limit} bytes of memory, the limit. All objects and exceptions of a \
             call count, also its garbage: divide the work among several calls, or give the machine more \
             memory\n{}",
            demangled(&error.to_string())
        )));
    }
    match error.downcast_ref::<Trap>() {
        Some(Trap::OutOfFuel) if !data.position.is_empty() => Ending::Exhausted(shortened(format!(
            "the budget of fuel was used up; the call was last seen{}",
            data.position
        ))),
        Some(Trap::OutOfFuel) => {
            let frames = demangled(&error.to_string());
            Ending::Exhausted(shortened(format!("the budget of fuel was used up: {frames}")))
        }
        Some(Trap::Interrupt) => Ending::Exhausted("the time limit passed".into()),
        _ => Ending::Trapped(shortened(match data.wasi.last_words() {
            words if words.is_empty() => cause_first(error),
            words => format!("{words}\n{}", cause_first(error)),
        })),
    }
}

/// Describes a trap, with its cause before the backtrace, which may be cut off.
fn cause_first(error: &wasmtime::Error) -> String {
    let mut parts = Vec::from_iter(error.chain().map(ToString::to_string));
    parts.reverse();
    demangled(&parts.join("\n"))
}

/// A backtrace, with the names of Rust functions as their authors wrote them.
fn demangled(backtrace: &str) -> String {
    let line = |line: &str| match line.rsplit_once('!') {
        Some((module, function)) => format!("{module}!{:#}", rustc_demangle::demangle(function)),
        None => line.to_owned(),
    };
    Vec::from_iter(backtrace.lines().map(line)).join("\n")
}

/// Describes the failure of this computer, if that is why wasmtime failed.
fn fault_of(error: &wasmtime::Error) -> Option<String> {
    if error.is::<wasmtime::PoolConcurrencyLimitError>() {
        return Some(format!(
            "the maximum number of instances is in use: {error}. Raise `guests.instances_max`"
        ));
    }
    if let Some(bug) = error.downcast_ref::<wasmtime::WasmtimeBug>() {
        return Some(format!("the WebAssembly engine failed: {bug}"));
    }
    let of_system = |cause: &&(dyn std::error::Error + 'static)| {
        cause.is::<std::io::Error>() || cause.is::<rustix::io::Errno>() || cause.is::<wasmtime::OutOfMemory>()
    };
    let system = error.chain().find(of_system)?;
    Some(format!("the operating system failed while a guest ran: {error}: {system}"))
}

/// Truncates a guest's text to the maximum length of a log line.
fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(REFUSAL_BYTES_MAX));
    text
}

#[cfg(test)]
mod tests;

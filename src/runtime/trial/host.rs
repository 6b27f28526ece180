//! One machine in memory: applies batches as a node applies them.
//!
//! Promises: the result of a call is a function of the component, the seed and the calls before it. A call
//! that fails changes nothing, unless its error says that the machine halts. Must never read a clock.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::outbox::Attempt;
use super::replay_log::{Journal, Past, Snapshot};
use super::shadow::replay::{Coverage, CoveredView, GuestProfile};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, Digest, Index, Revision};
use crate::machine::apply::{Applied, Note};
use crate::machine::batch::{Act, AppliedState, Batch, Expire, Operation, Upgrade};
use crate::machine::call::{CallState, LogLine};
use crate::machine::event::{self, Event};
use crate::machine::failed_inputs;
use crate::machine::guest::{Components, Ending, Guest, QueryView, Unready, World};
use crate::machine::isolation::{ISOLATION_ROW, InstanceRule};
use crate::machine::lease::{self, Lease};
use crate::machine::outcome::{Outcome, OutcomeAt, Refusal};
use crate::machine::resident::{Halt, Reader, Resident, RoundTrip, Sink};
use crate::machine::stored::Stored;
use crate::machine::view::{MemoryView, Table, View};
use crate::wasm::instance::{last_query_fuel, take_fuel_used};
use crate::wasm::limits::{QUERY_FUEL, QUERY_TIME};
use crate::wasm::{Budget, LoadedComponent, QueryPool};

/// The clock's default start: 1 January 2026, so that the same commands give the same answers on every day.
pub const START_MS: u64 = 1_767_225_600_000;

/// Leases that one operation proposes to expire, as on a node.
const EXPIRE_MAX: usize = 1_000;

/// Deadlines of leases and timers in one advance of the clock. Without this limit, a machine with a timer for
/// every millisecond would keep its caller busy for a lifetime.
const ADVANCE_BATCHES_MAX: usize = 100_000;

/// Creates the component's source of instances, for a new, restored or rebuilt machine.
pub type MakeGuest = Arc<dyn Fn() -> Box<dyn Guest> + Send + Sync>;

/// Provides the components under test, and no others. Clones share them.
#[derive(Clone)]
struct OnTrial(Arc<Mutex<BTreeMap<Digest, MakeGuest>>>);

impl Components for OnTrial {
    fn component(&mut self, module: Digest) -> Result<Box<dyn Guest>, Unready> {
        self.0.lock().get(&module).map(|make| make()).ok_or(Unready::Absent(module))
    }
}

/// A loaded component with its digest.
#[derive(Clone)]
pub struct TrialModule {
    pub digest: Digest,
    pub component: LoadedComponent,
}

/// A snapshot with all else that a host needs to continue from it, except the module.
pub struct HostImage {
    pub snapshot: Snapshot,
    pub(super) profile: GuestProfile,
    pub(super) coverage: Option<Arc<Coverage>>,
}

/// A machine in memory.
pub struct Host {
    module: Digest,
    world: World,
    components: OnTrial,
    profile: GuestProfile,
    queries: QueryPool,
    query_budget: Budget,
    behavior: Behavior,
    applied_state: AppliedState,
    rows: Arc<MemoryView>,
    /// After a replay: the keys for which `rows` is complete.
    coverage: Option<Arc<Coverage>>,
    journal: Journal,
    now_ms: u64,
    /// The user of the next commands and queries; empty if there is none.
    pub(super) user: String,
}

/// Runs inputs and queries, depending on the world of the component.
enum Behavior {
    Stored(Stored),
    Resident(Box<(Resident, Reader)>),
}

/// The result of a batch.
#[derive(Debug)]
pub struct Done {
    /// One outcome for each operation.
    pub outcomes: Vec<OutcomeAt>,
    /// The emitted events, in order.
    pub events: Vec<Event>,
    /// Log lines of the guest, and the reasons for which the host ended inputs.
    pub notes: Vec<Note>,
    /// The applied index after the batch, with the hash and revision there.
    pub head: AppliedState,
}

/// The response to a query.
#[derive(Debug)]
pub struct Answered {
    /// The applied index of the state that was read.
    pub index: Index,
    /// The machine's revision at that index.
    pub revision: Revision,
    /// The answer, or the guest's refusal.
    pub outcome: Result<Bytes, Refusal>,
}

/// A lease that expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedLease {
    /// The lease's id.
    pub id: u64,
    /// The machine's clock when the lease expired.
    pub at_ms: u64,
}

/// Something that happens because time passes.
#[derive(Debug)]
pub enum Occurrence {
    LeaseEnd(EndedLease),
    Attempt(Attempt),
}

/// The occurrences in one movement of the clock, in order, each with its batch.
pub(crate) type Passed = Vec<(Occurrence, Done)>;

/// Whether timers fire while the clock moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timers {
    Fire,
    /// They become overdue, as on a machine without a leader.
    Wait,
}

/// A lease with its keys and remaining time.
#[derive(Clone, Debug)]
pub struct LeaseLine {
    /// The lease's id.
    pub id: u64,
    /// The lease itself.
    pub lease: Lease,
    /// Milliseconds until it expires.
    pub remaining_ms: u64,
    /// The attached keys, in key order.
    pub keys: Vec<Vec<u8>>,
}

impl Host {
    /// Creates a host for a machine that runs `module`, with the clock at `now_ms`. [`create`](Host::create)
    /// must follow.
    pub fn of_module(module: &LoadedComponent, digest: Digest, now_ms: u64) -> Host {
        Host::of_profile(module, digest, GuestProfile::default(), now_ms)
    }

    /// Creates a host for one of several machines, whose name seeds its random numbers. Only fuel ends the
    /// queries of a stored machine, so that a busy computer gives the same results.
    pub fn named(name: &str, module: &TrialModule) -> Host {
        let profile = GuestProfile { seed: Digest::of(name.as_bytes()).0, ..GuestProfile::default() };
        let host = Host::of_profile(&module.component, module.digest, profile, START_MS);
        Host { query_budget: Budget::new(QUERY_FUEL, Duration::MAX), ..host }
    }

    fn of_profile(module: &LoadedComponent, digest: Digest, profile: GuestProfile, now_ms: u64) -> Host {
        let (make, queries) = guests(module, profile);
        Host { profile, ..Host::of_guests(module.world(), digest, make, queries, now_ms) }
    }

    /// Creates a host whose instances come from `make`.
    pub fn of_guests(world: World, module: Digest, make: MakeGuest, queries: QueryPool, now_ms: u64) -> Host {
        let components = OnTrial(Arc::new(Mutex::new(BTreeMap::from([(module, make)]))));
        let behavior = Behavior::begin(world, &components);
        let (applied_state, rows, journal) = (AppliedState::default(), Arc::default(), Journal::default());
        Host {
            module,
            world,
            components,
            profile: GuestProfile::default(),
            queries,
            query_budget: Budget::new(QUERY_FUEL, QUERY_TIME),
            behavior,
            applied_state,
            rows,
            coverage: None,
            journal,
            now_ms,
            user: String::new(),
        }
    }

    /// Lets the inputs of a batch share an instance, without taking a place in the log.
    pub(super) fn share_instances(&mut self) {
        Arc::make_mut(&mut self.rows).put(Table::Leases, ISOLATION_ROW.into(), InstanceRule::Shared.row());
    }

    /// Creates the machine with its configuration, as its first input.
    pub fn create(&mut self, configuration: Bytes) -> Result<Done, Error> {
        self.submit(vec![Operation::create(self.module, configuration)])
    }

    /// Applies one command, in a batch of its own.
    pub fn apply(&mut self, command: Bytes) -> Result<Done, Error> {
        self.submit(vec![Operation { user: self.user.clone(), ..Operation::command(command) }])
    }

    /// Applies a command `count` times in one batch. Also returns the fuel of the batch.
    pub fn measure_batch(&mut self, command: Bytes, count: usize) -> Result<(Done, u64), Error> {
        let operation = Operation { user: self.user.clone(), ..Operation::command(command) };
        take_fuel_used();
        Ok((self.submit(vec![operation; count])?, take_fuel_used()))
    }

    /// Runs a query. Also returns its fuel.
    pub fn measure_query(&mut self, request: &[u8]) -> Result<(Answered, u64), Error> {
        Ok((self.query(request)?, last_query_fuel()))
    }

    /// Upgrades the machine, which keeps its present module unless the batch succeeds.
    ///
    /// # Errors
    /// `Invalid` if the module is of another world.
    pub fn upgrade(&mut self, module: &TrialModule, argument: Bytes) -> Result<Done, Error> {
        if module.component.world() != self.world {
            return Err(Error::Invalid(format!(
                "the machine is {}, but the new module is {}: an upgrade cannot change the world",
                self.world.name(),
                module.component.world().name()
            )));
        }
        let (make, queries) = guests(&module.component, self.profile);
        self.components.0.lock().insert(module.digest, make);
        let upgrade = Upgrade { module: module.digest.0.to_vec(), argument, ..Upgrade::default() };
        let done =
            self.submit(vec![Operation { user: self.user.clone(), ..Act::Upgrade(upgrade).into() }])?;
        if done.is_ok() {
            (self.module, self.queries) = (module.digest, queries);
        }
        Ok(done)
    }

    /// Sends the next commands and queries as this user; without a user if the name is empty.
    pub fn set_user(&mut self, name: &str) {
        name.clone_into(&mut self.user);
    }

    /// Applies operations as one batch, without moving the clock.
    ///
    /// # Errors
    /// `Guest` if the machine halts here, as it would on a node, because it cannot be rebuilt from its log.
    pub fn submit(&mut self, operations: Vec<Operation>) -> Result<Done, Error> {
        let index = self.applied_state.index.next();
        let begins_term = self.applied_state.index == Index(0);
        let version = ClusterVersion::NEWEST.0;
        let batch = Batch { time_ms: self.now_ms, operations, begins_term, version };
        let Applied { outcomes, writes, head: applied_state, notes, .. } = self.run(index, &batch)?;
        let mut events = Vec::new();
        for write in writes.iter().filter(|write| write.table == Table::Events) {
            if let Some(row) = &write.value {
                events.extend(event::read_row(&write.key, row.clone())?);
            }
        }
        // Queries and batches drop their views when they end.
        let rows = Arc::get_mut(&mut self.rows)
            .ok_or_else(|| Fault::new("a guest kept its view after a call; please report this bug"))?;
        for write in writes {
            if let Some(coverage) = &mut self.coverage {
                Arc::make_mut(coverage).add_key(write.table, &write.key);
            }
            rows.put(write.table, write.key, write.value);
        }
        self.applied_state = applied_state;
        if self.world == World::Resident {
            self.journal.batches.push((index, batch));
        }
        Ok(Done { outcomes, events, notes, head: applied_state })
    }

    fn run(&mut self, index: Index, batch: &Batch) -> Result<Applied, Error> {
        let view = self.view();
        let (resident, _) = match &mut self.behavior {
            Behavior::Stored(stored) => {
                let applied = stored.apply_alone(&self.applied_state, index, batch, view);
                stored.prepare();
                return applied.map_err(halted);
            }
            Behavior::Resident(pair) => pair.as_mut(),
        };
        let past = Past { journal: &self.journal, rows: &*self.rows };
        past.apply(resident, (&self.applied_state, view), (index, batch)).map_err(halted)
    }

    /// Runs a query, without moving the clock.
    pub fn query(&mut self, request: &[u8]) -> Result<Answered, Error> {
        let AppliedState { index, revision, .. } = self.applied_state;
        let outcome = match self.ask(index.0, request)?.0 {
            Ending::Answer(answer) => Ok(answer),
            Ending::Refused(refusal) => Err(refusal),
            Ending::Trapped(why) => return Err(Error::Guest(format!("the query trapped: {why}"))),
            Ending::Exhausted(why) => {
                return Err(Error::Guest(format!("the query used up its budget: {why}")));
            }
            Ending::Fault(fault) => return Err(fault.into()),
        };
        Ok(Answered { index, revision, outcome })
    }

    /// Runs a query, and returns how the call ended and the lines that it logged. A stored machine sees
    /// `index` as the applied index.
    pub fn ask(&mut self, index: u64, request: &[u8]) -> Result<(Ending, Vec<LogLine>), Error> {
        let view = self.view();
        Ok(match &mut self.behavior {
            Behavior::Stored(_) => {
                let seen = QueryView { index, time: self.now_ms, revision: self.applied_state.revision.0 };
                let call_state = CallState::for_query(view, seen, &self.applied_state).with_user(&self.user);
                let (mut call_state, ending) =
                    self.queries.query(call_state, seen, request, self.query_budget);
                (ending, call_state.take_log_lines())
            }
            Behavior::Resident(pair) => {
                let past = Past { journal: &self.journal, rows: &*self.rows };
                let request = (self.user.as_str(), request);
                let (_, ending) = pair
                    .1
                    .query_for(&past, self.applied_state.index, self.now_ms, request)
                    .map_err(halted)?;
                (ending, pair.1.take_log_lines())
            }
        })
    }

    /// Advances the clock. Leases expire and timers fire in the order of their times, each in a batch with
    /// the clock at that time. Returns the leases.
    ///
    /// # Errors
    /// `LimitReached` after `ADVANCE_BATCHES_MAX` deadlines and timers. Those up to there have taken effect.
    pub fn advance(&mut self, by_ms: u64) -> Result<Vec<(EndedLease, Done)>, Error> {
        self.pass_time(by_ms).map(ended_leases)
    }

    /// Advances the clock over at most `times_max` deadlines of leases and timers. Returns the leases, and
    /// whether the clock reached its target.
    pub fn advance_at_most(
        &mut self,
        by_ms: u64,
        times_max: usize,
    ) -> Result<(Vec<(EndedLease, Done)>, bool), Error> {
        let (passed, is_there) =
            self.run_until(self.now_ms.saturating_add(by_ms), times_max, Timers::Fire)?;
        Ok((ended_leases(passed), is_there))
    }

    /// Like [`advance`](Host::advance), but also returns the timers and replies.
    pub fn pass_time(&mut self, by_ms: u64) -> Result<Passed, Error> {
        let until_ms = self.now_ms.saturating_add(by_ms);
        let (passed, is_there) = self.run_until(until_ms, ADVANCE_BATCHES_MAX, Timers::Fire)?;
        if is_there {
            return Ok(passed);
        }
        Err(Error::LimitReached(format!(
            "leases expire or timers fire more than {ADVANCE_BATCHES_MAX} times within {by_ms} ms; the clock \
             is now at {} ms: advance it by less",
            self.now_ms
        )))
    }

    /// Moves the clock to `until_ms` at once, as after a time without a leader. Leases expire late, and
    /// timers become overdue.
    pub fn skip_to(&mut self, until_ms: u64) -> Result<Passed, Error> {
        self.now_ms = self.now_ms.max(until_ms);
        Ok(self.run_until(self.now_ms, ADVANCE_BATCHES_MAX, Timers::Wait)?.0)
    }

    /// Moves the clock to `until_ms`, over at most `times_max` deadlines of leases and timers. At the same
    /// time, leases come first. Returns whether the clock reached its target.
    pub(super) fn run_until(
        &mut self,
        until_ms: u64,
        times_max: usize,
        timers: Timers,
    ) -> Result<(Passed, bool), Error> {
        let mut passed = Vec::new();
        for _ in 0..times_max {
            let deadline_ms = self.next_due_ms(until_ms)?;
            let timer = if timers == Timers::Fire { self.next_timer(until_ms)? } else { None };
            match (timer.filter(|timer| deadline_ms.is_none_or(|ms| timer.due_ms < ms)), deadline_ms) {
                (Some(timer), _) => {
                    self.now_ms = self.now_ms.max(timer.due_ms);
                    let (attempt, done) = self.fire(&timer)?;
                    passed.push((Occurrence::Attempt(attempt), done));
                }
                (None, Some(deadline_ms)) => {
                    self.now_ms = self.now_ms.max(deadline_ms);
                    self.expire_leases(&mut passed)?;
                }
                (None, None) => {
                    self.now_ms = until_ms;
                    return Ok((passed, true));
                }
            }
        }
        Ok((passed, false))
    }

    /// Ends the leases that are due, each in a batch of its own, so that its effects can be reported.
    fn expire_leases(&mut self, passed: &mut Passed) -> Result<(), Error> {
        let due = lease::due(&*self.view(), self.now_ms, EXPIRE_MAX)?;
        for id in due {
            // The machine may have revoked this lease when the one before it expired.
            if lease::find_in(&*self.view(), id)?.is_none() {
                continue;
            }
            let done = self.submit(vec![Act::Expire(Expire { leases: vec![id] }).into()])?;
            if lease::find_in(&*self.rows, id)?.is_none() {
                passed.push((Occurrence::LeaseEnd(EndedLease { id, at_ms: self.now_ms }), done));
            }
        }
        Ok(())
    }

    /// Returns the earliest deadline of a lease, unless it is after `until_ms`.
    fn next_due_ms(&self, until_ms: u64) -> Result<Option<u64>, Fault> {
        let first = lease::due(&*self.view(), until_ms, 1)?;
        let Some(&id) = first.first() else { return Ok(None) };
        Ok(lease::find_in(&*self.view(), id)?.map(|lease| lease.due_ms))
    }

    /// Returns the whole state, from which this host or another one can continue.
    ///
    /// # Errors
    /// `Guest` if a resident machine cannot save its state.
    pub fn snapshot(&mut self) -> Result<Snapshot, Error> {
        let mut rows = MemoryView::clone(&self.rows);
        for key in failed_inputs::keys_up_to(&rows, self.applied_state.index)? {
            rows.put(Table::Head, key, None);
        }
        let state = match &mut self.behavior {
            Behavior::Stored(_) => Bytes::new(),
            Behavior::Resident(pair) => {
                let past = Past { journal: &self.journal, rows: &*self.rows };
                let sink = Sink::default();
                let to = sink.clone();
                let saved = pair.1.save(&past, self.applied_state.index, |_, _| Ok(Box::new(to)));
                saved.map_err(halted)?;
                sink.take()
            }
        };
        Ok(Snapshot { head: self.applied_state, now_ms: self.now_ms, rows, state })
    }

    /// Returns to a snapshot, in fresh instances. The clock returns to its time too.
    ///
    /// # Errors
    /// `Invalid` if the snapshot is of another module, `Guest` if a resident machine cannot restore it. The
    /// host is then unchanged.
    pub fn restore(&mut self, snapshot: &Snapshot) -> Result<(), Error> {
        if snapshot.head.module.is_some_and(|module| module != self.module) {
            return Err(Error::Invalid(format!(
                "the snapshot is of a machine that runs {:?}, but this one runs {}",
                snapshot.head.module, self.module
            )));
        }
        let mut behavior = Behavior::begin(self.world, &self.components);
        let (rows, journal) = (Arc::new(snapshot.rows.clone()), Journal::after(snapshot.clone()));
        if let Behavior::Resident(pair) = &mut behavior {
            let past = Past { journal: &journal, rows: &*rows };
            pair.0.rebuild(&past, snapshot.head.index).map_err(halted)?;
        }
        self.behavior = behavior;
        // The same indexes may now stand for other states.
        self.queries.cool();
        (self.applied_state, self.now_ms) = (snapshot.head, snapshot.now_ms);
        (self.rows, self.journal) = (rows, journal);
        Ok(())
    }

    /// Has a fresh instance of a resident machine restore a snapshot and save it again, as a node's proof
    /// does.
    ///
    /// # Errors
    /// `Guest` if the instance fails.
    pub(super) fn round_trip(&self, snapshot: &Snapshot) -> Result<RoundTrip, Error> {
        let past = Past { journal: &Journal::after(snapshot.clone()), rows: &snapshot.rows };
        Resident::new(Box::new(self.components.clone())).round_trip(&past).map_err(|halt| match halt {
            Halt::CannotRestore(why) => Error::Guest(format!("the machine cannot restore it: {why}")),
            halt => halted(halt),
        })
    }

    /// Replaces the log with a snapshot of the present state, and keeps the instances.
    pub(super) fn compact(&mut self, snapshot: Snapshot) {
        self.journal = Journal::after(snapshot);
    }

    /// Drops the events of a resident machine, which no input reads.
    pub(super) fn forget_events(&mut self) {
        let mut rows = MemoryView::default();
        for (table, key, value) in self.rows.rows().filter(|row| row.0 != Table::Events) {
            rows.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
        }
        self.rows = Arc::new(rows);
    }

    /// Like [`snapshot`](Host::snapshot), for a return that may cross upgrades and replays.
    pub fn image(&mut self) -> Result<HostImage, Error> {
        Ok(HostImage { snapshot: self.snapshot()?, profile: self.profile, coverage: self.coverage.clone() })
    }

    /// Continues from an image of a machine that runs `module`. After an error, the host is unchanged.
    pub fn resume(&mut self, module: &TrialModule, image: &HostImage) -> Result<(), Error> {
        let mut host = Host::of_profile(&module.component, module.digest, image.profile, self.now_ms);
        host.restore(&image.snapshot)?;
        *self = Host { coverage: image.coverage.clone(), user: std::mem::take(&mut self.user), ..host };
        Ok(())
    }
}

/// Read access to the state.
impl Host {
    /// The applied index, with the hash and revision there.
    pub fn head(&self) -> &AppliedState {
        &self.applied_state
    }

    /// The machine's clock.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The component's world.
    pub fn world(&self) -> World {
        self.world
    }

    /// All rows of all tables.
    pub fn rows(&self) -> &MemoryView {
        &self.rows
    }

    /// The rows as a guest reads them: after a replay, reading a key that its file lacks is a fault.
    pub(super) fn view(&self) -> Arc<dyn View> {
        match &self.coverage {
            Some(coverage) => Arc::new(CoveredView { rows: self.rows.clone(), coverage: coverage.clone() }),
            None => self.rows.clone(),
        }
    }

    /// Whether the machine has rows in its store that are unknown here, because a replay file lacks them.
    pub fn lacks_rows(&self) -> bool {
        self.world == World::Stored
            && self.coverage.as_ref().is_some_and(|known| !known.is_whole(Table::Store))
    }

    /// The events from revision `from` on, in order.
    pub fn events(&self, from: Revision) -> Result<Vec<Event>, Fault> {
        let mut events = Vec::new();
        event::visit_from(&*self.rows, from, &mut |event| {
            events.push(event);
            ControlFlow::Continue(())
        })?;
        Ok(events)
    }

    /// All leases, by id.
    pub fn leases(&self) -> Result<Vec<LeaseLine>, Fault> {
        let mut lines = Vec::new();
        for id in lease::ids_after(&*self.view(), 0, usize::MAX)? {
            let Some(lease) = lease::find_in(&*self.rows, id)? else { continue };
            let keys = lease::attached_in(&*self.rows, id, None, usize::MAX)?;
            let remaining_ms = lease.end_ms(self.applied_state.term_began.0).saturating_sub(self.now_ms);
            lines.push(LeaseLine { id, lease, remaining_ms, keys });
        }
        Ok(lines)
    }
}

impl Done {
    /// The outcome of the last operation. Most batches have only one.
    pub fn last(&self) -> &OutcomeAt {
        self.outcomes.last().expect("a batch of a host in memory has an operation")
    }

    /// Whether the last operation succeeded.
    pub fn is_ok(&self) -> bool {
        matches!(self.last().outcome, Outcome::Ok(_))
    }
}

impl Behavior {
    fn begin(world: World, components: &OnTrial) -> Behavior {
        let components = || Box::new(components.clone());
        match world {
            World::Stored => Behavior::Stored(Stored::new(components())),
            World::Resident => {
                Behavior::Resident(Box::new((Resident::new(components()), Reader::new(components()))))
            }
        }
    }
}

/// The sources of a component's instances: for inputs, and for the queries of a stored machine.
fn guests(component: &LoadedComponent, profile: GuestProfile) -> (MakeGuest, QueryPool) {
    let queries = component.queries_within(profile.seed, profile.memory_bytes_in(component), Arc::default());
    let component = component.clone();
    (Arc::new(move || profile.guest(&component)), queries)
}

fn ended_leases(passed: Passed) -> Vec<(EndedLease, Done)> {
    let lease = |(occurrence, done)| match occurrence {
        Occurrence::LeaseEnd(lease) => Some((lease, done)),
        Occurrence::Attempt(_) => None,
    };
    passed.into_iter().filter_map(lease).collect()
}

fn halted(halt: Halt) -> Error {
    match halt {
        Halt::Fault(fault) => Error::Fault(fault),
        Halt::NeedsVerdict { offset } => {
            Error::Guest(format!("the machine halts: input {offset} used up its budget in a replay"))
        }
        Halt::CannotRestore(why) => {
            Error::Guest(format!("the machine halts: it cannot be rebuilt from its log: {why}"))
        }
        Halt::Lacks(module) => {
            Error::Guest(format!("the machine halts: its component {module} is not the one under test"))
        }
        Halt::Unfit(why) => Error::Guest(format!("its component cannot be run here: {why}")),
        Halt::CannotSave(why) => Error::Guest(format!("the machine cannot save its state: {why}")),
    }
}

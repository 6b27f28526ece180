//! One run of a machine: performs the actions in batches of some size, with or without snapshots and injected
//! failures.
//!
//! Promises: a run is a function of its configuration, the plan and the component. Two runs that differ only
//! in their engine have the same batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::caches::CacheProbe;
use super::generate::Rng;
use super::recorder::{
    Asked, InjectedFailure, InputRecord, InstanceSource, PositionMode, RecordedGuest, Recording,
    SharedRecording, outcome_of,
};
use super::users::TestUsers;
use crate::error::Error;
use crate::id::{Digest, Index, StateHash};
use crate::machine::batch::{Act, Grant, Operation};
use crate::machine::crashes::Crashes;
use crate::machine::event::Event;
use crate::machine::guest::{Guest, World};
use crate::machine::outbox;
use crate::machine::outcome::Outcome;
use crate::machine::settings::Settings;
use crate::machine::view::Table;
use crate::time::Clock;
use crate::trial::check::action::TestAction;
use crate::trial::host::{Done, Host, MakeGuest, START_MS, Timers};
use crate::wasm::{GuestSettings, LoadedComponent};

/// Operations of a long batch. A node limits a batch by its bytes instead.
const LONG_MAX: usize = 4_096;

/// Maximum number of operations in a batch of random size.
const RANDOM_MAX: usize = 32;

/// The clock advances by this at the end of a run, so that leases expire and timers fire.
const LAST_ADVANCE_MS: u64 = 3_600_000;

/// Leases that may expire in one movement of the clock. Otherwise a machine that sets itself a new timer
/// whenever one expires would never finish. Here the clock stops at the same time in all runs.
const ENDS_MAX: usize = 1_000;

/// Timers that may fire on time in one movement of the clock, and again at its end.
const FIRINGS_MAX: usize = 32;

/// Attempts of a timer that crashes. They are few, because a resident machine replays its log after each.
const ATTEMPTS: u64 = 2;

/// In a run with failures, one in this many inputs is first run so that it fails.
const FAILURE_EVERY: usize = 8;

/// Maximum number of failures for a resident machine, whose whole log is replayed after each.
const RESIDENT_FAILURES_MAX: usize = 12;

/// How inputs are grouped into batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Batching {
    /// One input per batch.
    Each,
    /// As many inputs as possible per batch.
    Long,
    /// A random number of inputs per batch.
    Random,
}

/// Whether snapshots are taken and restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Snapshots {
    /// No snapshot is taken.
    No,
    /// Snapshots are taken.
    Taken,
    /// Snapshots are taken, and the machine is restored from each.
    Restored,
}

/// The configuration of a run.
#[derive(Clone, Copy, Debug)]
pub struct RunConfig {
    /// The name in reports.
    pub name: &'static str,
    /// Which position in the log inputs see.
    pub places: PositionMode,
    pub batching: Batching,
    pub snapshots: Snapshots,
    /// Whether inputs are made to fail.
    pub failures: bool,
}

/// The input of all runs.
pub struct Plan<'a> {
    pub digest: Digest,
    /// The operation that creates the machine.
    pub creation: Operation,
    pub actions: &'a [TestAction],
    pub users: TestUsers,
    /// Whether the inputs of a batch share an instance.
    pub shares_instances: bool,
    /// Whether the component declares that its queries can share an instance too.
    pub checks_caches: bool,
    /// The positions of the actions after which snapshots are taken.
    pub snapshots_after: BTreeSet<usize>,
    /// Decides the sizes of batches and which inputs fail.
    pub seed: u64,
    /// The numbers of the inputs that the host ended in an earlier run. In a long batch, such an input would
    /// make the others run again one by one, which hides state that they leave for each other.
    pub ended: BTreeSet<u64>,
    /// The least fuel that each input used in earlier runs, by its number: to exhaust its budget in the
    /// middle.
    pub fuel: BTreeMap<u64, u64>,
}

/// The record of a run.
#[derive(Default)]
pub struct RunRecord {
    pub name: &'static str,
    /// The record of each input, except those that were made to fail.
    pub steps: Vec<InputRecord>,
    /// The queries with their answers.
    pub asked: Vec<Asked>,
    /// The first query whose second answer differed, with both answers.
    pub wavered: Option<(Asked, Asked)>,
    /// The first query whose answers in a fresh and in a used instance differed, with both.
    pub stale: Option<(Asked, Asked)>,
    /// The events, by revision.
    pub events: BTreeMap<u64, Vec<Event>>,
    /// The hash chain, by index.
    pub hashes: Vec<(Index, StateHash)>,
    /// The bytes that a resident machine saved, by the position of the action before.
    pub saved: BTreeMap<usize, Bytes>,
    /// The rows of the machine and its leases at the end.
    pub rows: BTreeMap<(Table, Vec<u8>), Bytes>,
    /// Inputs that were made to fail.
    pub failures: usize,
    pub batches: usize,
    /// Why the machine halted, and the number of the input that would have been next.
    pub halted: Option<(u64, String)>,
    /// The first input whose replay differed: the original record and that of the replay.
    pub contradiction: Option<(InputRecord, InputRecord)>,
}

/// The component, loaded into an engine.
#[derive(Clone)]
pub struct Subject {
    pub module: LoadedComponent,
    /// Creates its source of instances.
    pub make: MakeSource,
}

/// Creates a source of instances of a component, from the machine's seed.
pub type MakeSource = fn(&LoadedComponent, [u8; 32]) -> Box<dyn InstanceSource>;

impl From<LoadedComponent> for Subject {
    fn from(module: LoadedComponent) -> Subject {
        Subject { module, make: |module, seed| Box::new(module.wasm_guest(seed, GuestSettings::default())) }
    }
}

/// Performs a run.
///
/// # Errors
/// `Invalid` if the machine is not created; `Fault` if this computer fails.
pub fn run(course: &RunConfig, plan: &Plan, subject: &Subject) -> Result<RunRecord, Error> {
    let Subject { module, make: source } = subject.clone();
    let ledger: SharedRecording = Arc::new(Mutex::new(Recording::new(course.places)));
    let seed = *blake3::hash(&1u64.to_be_bytes()).as_bytes();
    let (guests, notes, clock) = (module.clone(), ledger.clone(), Clock::start());
    let make: MakeGuest = Arc::new(move || -> Box<dyn Guest> {
        let inner = source(&guests, seed);
        Box::new(RecordedGuest { inner, ledger: notes.clone(), clock })
    });
    let mut host = Host::of_guests(module.world(), plan.digest, make, module.queries(seed), START_MS);
    if plan.shares_instances {
        host.share_instances();
    }
    let is_probed = course.batching == Batching::Each && plan.shares_instances && plan.checks_caches;
    let mut runner = Runner {
        probe: is_probed
            .then(|| CacheProbe::new(module.queries(seed), plan.actions, plan.users.for_caches())),
        course,
        plan,
        host,
        ledger,
        sizes: Rng::of(plan.seed),
        mishaps: Rng::of(plan.seed ^ 0x6d69_7368_6170),
        operations: Vec::new(),
        cuts: BTreeMap::new(),
        size_max: 1,
        queries: Vec::new(),
        record: RunRecord { name: course.name, ..RunRecord::default() },
        failures: 0,
    };
    let halted = match runner.all() {
        Ok(()) => None,
        Err(Error::Guest(why)) => Some((runner.ledger.lock().next_number(), why)),
        Err(other) => return Err(other),
    };
    Ok(runner.finish(halted))
}

struct Runner<'a> {
    course: &'a RunConfig,
    plan: &'a Plan<'a>,
    host: Host,
    probe: Option<CacheProbe>,
    ledger: SharedRecording,
    /// Draws the sizes of batches, which are the same in all runs.
    sizes: Rng,
    mishaps: Rng,
    /// The operations of the next batch.
    operations: Vec<Operation>,
    /// The inputs of the next batch that must fail, by their offset.
    cuts: BTreeMap<u32, InjectedFailure>,
    /// The number of operations at which the next batch is full.
    size_max: usize,
    /// Queries to run at the next point where all runs have the same state, with their positions.
    queries: Vec<(usize, Bytes)>,
    /// The record so far. [`finish`](Runner::finish) adds the inputs and the rows.
    record: RunRecord,
    failures: usize,
}

impl Runner<'_> {
    fn all(&mut self) -> Result<(), Error> {
        self.operations.push(self.plan.creation.clone());
        let created = self.flush()?;
        if let Some(why) = created.and_then(|done| why_not(&done.last().outcome)) {
            return Err(Error::Invalid(format!("the machine was not created: {why}")));
        }
        self.draw_size();
        for (at, action) in self.plan.actions.iter().enumerate() {
            self.probe_caches(at)?;
            match action {
                TestAction::Command(command) => self.command(command, self.plan.users.of_action(at))?,
                TestAction::Query(request) => self.queries.push((at, request.clone())),
                TestAction::Advance(_) | TestAction::Grant { .. } | TestAction::Revoke(_) => {
                    self.between(action)?
                }
            }
            if self.course.snapshots != Snapshots::No && self.plan.snapshots_after.contains(&at) {
                self.snapshot(at)?;
            }
        }
        self.ask()?;
        self.probe_caches(self.plan.actions.len())?;
        self.advance(LAST_ADVANCE_MS)
    }

    /// Looks for stale answers, if that is due after `done` actions.
    fn probe_caches(&mut self, done: usize) -> Result<(), Error> {
        if let Some(probe) = self.probe.as_mut().filter(|probe| probe.is_due(done))
            && self.record.stale.is_none()
        {
            let after = self.ledger.lock().next_number() - 1;
            self.record.stale = probe.compare(&self.host, after)?;
        }
        Ok(())
    }

    /// Performs an action that ends a batch in all runs. The pending queries run before it, because only here
    /// all runs have the same state.
    fn between(&mut self, action: &TestAction) -> Result<(), Error> {
        self.ask()?;
        match action {
            TestAction::Advance(ms) => self.advance(*ms),
            TestAction::Grant { ttl_ms, id } => self.alone(Act::Grant(Grant { ttl_ms: *ttl_ms, id: *id })),
            TestAction::Revoke(id) => self.alone(Act::Revoke(*id)),
            TestAction::Command(_) | TestAction::Query(_) => Ok(()),
        }
    }

    /// Runs the pending queries in order, and then again in reverse order.
    fn ask(&mut self) -> Result<(), Error> {
        self.flush()?;
        let queries = std::mem::take(&mut self.queries);
        let first = queries.iter().map(|query| self.ask_one(query)).collect::<Result<Vec<_>, _>>()?;
        for (query, before) in queries.iter().zip(&first).rev() {
            let again = self.ask_one(query)?;
            if again.outcome != before.outcome && self.record.wavered.is_none() {
                self.record.wavered = Some((before.clone(), again));
            }
        }
        self.record.asked.extend(first);
        Ok(())
    }

    fn ask_one(&mut self, (position, request): &(usize, Bytes)) -> Result<Asked, Error> {
        self.host.set_user(self.plan.users.of_action(*position));
        let (after, index) = {
            let ledger = self.ledger.lock();
            (ledger.next_number() - 1, ledger.visible_index(self.host.head().index.0))
        };
        let (outcome, why) = outcome_of(&self.host.ask(index, request)?.0)?;
        Ok(Asked { after, request: request.clone(), outcome, why })
    }

    fn command(&mut self, command: &Bytes, user: &str) -> Result<(), Error> {
        let operation = Operation { user: user.into(), ..Operation::command(command.clone()) };
        if self.course.batching == Batching::Long && self.plan.ended.contains(&self.next_number()) {
            return self.alone(operation);
        }
        if self.is_to_fail() {
            let cut = self.some_cut();
            self.cuts.insert(self.operations.len() as u32, cut);
            self.operations.push(operation.clone());
            self.failures += 1;
        }
        self.operations.push(operation);
        if self.operations.len() >= self.size_max {
            self.flush()?;
        }
        Ok(())
    }

    fn is_to_fail(&mut self) -> bool {
        let is_resident = self.host.world() == World::Resident;
        self.course.failures
            && !(is_resident && self.failures >= RESIDENT_FAILURES_MAX)
            && self.mishaps.one_in(FAILURE_EVERY)
    }

    /// Makes an input fail at a random point of its fuel, or at its end.
    fn some_cut(&mut self) -> InjectedFailure {
        match self.plan.fuel.get(&self.next_number()) {
            Some(fuel) if !self.mishaps.one_in(3) => {
                InjectedFailure::Fuel((fuel * (1 + self.mishaps.below(7) as u64) / 8).max(1))
            }
            _ => InjectedFailure::AtEnd,
        }
    }

    /// The number of the next input that is added to the batch.
    fn next_number(&self) -> u64 {
        let before = self.operations.len() - self.cuts.len();
        self.ledger.lock().next_number() + before as u64
    }

    /// Submits an operation in a batch of its own.
    fn alone(&mut self, operation: impl Into<Operation>) -> Result<(), Error> {
        self.flush()?;
        self.operations.push(operation.into());
        self.flush().map(drop)
    }

    fn flush(&mut self) -> Result<Option<Done>, Error> {
        if self.operations.is_empty() {
            return Ok(None);
        }
        let index = self.host.head().index.next().0;
        for (offset, cut) in std::mem::take(&mut self.cuts) {
            self.ledger.lock().cut(index, offset, cut);
        }
        let done = self.host.submit(std::mem::take(&mut self.operations))?;
        self.take_in(&done);
        self.draw_size();
        Ok(Some(done))
    }

    fn advance(&mut self, by_ms: u64) -> Result<(), Error> {
        self.flush()?;
        self.limit_attempts()?;
        let until_ms = self.host.now_ms().saturating_add(by_ms);
        // Frequent timers must not hold the clock back. They miss ticks, and those that are overdue fire at
        // the end.
        if !self.run_until(until_ms, FIRINGS_MAX, Timers::Fire)?
            && self.run_until(until_ms, ENDS_MAX - FIRINGS_MAX, Timers::Wait)?
        {
            self.run_until(until_ms, FIRINGS_MAX, Timers::Fire)?;
        }
        Ok(())
    }

    /// Moves the clock, and returns whether it reached its target.
    fn run_until(&mut self, until_ms: u64, times_max: usize, timers: Timers) -> Result<bool, Error> {
        let (passed, is_there) = self.host.run_until(until_ms, times_max, timers)?;
        passed.iter().for_each(|(_, done)| self.take_in(done));
        Ok(is_there)
    }

    /// Sets `delivery_attempts`, once the machine uses its outbox.
    fn limit_attempts(&mut self) -> Result<(), Error> {
        let is_set = self.host.head().settings.delivery_attempts.is_some();
        if is_set || outbox::summary(self.host.rows())?.is_none() {
            return Ok(());
        }
        self.alone(Act::Configure(Settings { delivery_attempts: Some(ATTEMPTS), ..Settings::default() }))
    }

    fn take_in(&mut self, done: &Done) {
        self.ledger.lock().done(done.head.index.0);
        self.record.hashes.push((done.head.index, done.head.hash));
        for event in &done.events {
            self.record.events.entry(event.revision.0).or_default().push(event.clone());
        }
    }

    fn draw_size(&mut self) {
        self.size_max = match self.course.batching {
            Batching::Each => 1,
            Batching::Long => LONG_MAX,
            Batching::Random => 1 + self.sizes.below(RANDOM_MAX),
        };
    }

    fn snapshot(&mut self, at: usize) -> Result<(), Error> {
        self.flush()?;
        let snapshot = self.host.snapshot()?;
        if self.course.snapshots == Snapshots::Restored {
            if self.host.world() == World::Resident {
                // Ends a `restore` that hangs after the usual time. A rebuild would wait far longer.
                self.host.round_trip(&snapshot)?;
            }
            self.host.restore(&snapshot)?;
        }
        self.record.saved.insert(at, snapshot.state);
        Ok(())
    }

    fn finish(self, halted: Option<(u64, String)>) -> RunRecord {
        let mut rows = BTreeMap::new();
        for (table, key, value) in self.host.rows().rows() {
            // The record of crashes has the index of a batch, which rightly differs between runs.
            if table == Table::Store || table == Table::Leases && key != Crashes::KEY {
                rows.insert((table, key.to_vec()), Bytes::copy_from_slice(value));
            }
        }
        let mut ledger = self.ledger.lock();
        let (steps, failures) = ledger.take_steps();
        let (batches, contradiction) = (self.record.hashes.len(), ledger.take_contradiction());
        RunRecord { steps, rows, failures, batches, halted, contradiction, ..self.record }
    }
}

/// Describes why an operation failed.
fn why_not(outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Ok(_) => None,
        Outcome::Refused(refusal) => {
            Some(format!("refused with code {}: {}", refusal.code, refusal.message.as_bytes().escape_ascii()))
        }
        Outcome::Host(code) => Some(format!("{code:?}")),
    }
}

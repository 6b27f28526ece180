//! Grows the state of a resident machine, and tests its snapshot at each size.
//!
//! Code that saves and restores in chunks tends to break above some size: a length of one or two bytes, a
//! fixed buffer, a list of arguments, a second chunk. A few examples never get there. So the examples that
//! enlarge the snapshot are repeated (`recipe`), in three phases:
//! 1. with short words, to get more than 65,535 items, for at most half of the time;
//! 2. with one word of more than 255, 4,096 and 65,535 bytes, as far as the machine keeps such words;
//! 3. with the longest of those words, up to the final size.
//!
//! Each step at most doubles the commands of its phase. After it, the snapshot gets the proof that a node
//! demands, once with full reads and once with short ones. The two restored machines must then answer queries
//! and the next commands like the original, whose commands have all run in one instance.
//!
//! Growth is limited by processor time, so that a busy computer tests the same sizes as an idle one. The
//! machine's clock stands still, so that nothing expires.

mod recipe;
mod short_reads;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use self::recipe::{Recipe, UserCall};
use self::short_reads::ShortReads;
use super::action::TestAction;
use super::certificate::on_own_thread;
use super::difference::{shown, shown_outcome, shown_why};
use super::recorder::outcome_of;
use super::users::TestUsers;
use crate::error::Error;
use crate::id::Digest;
use crate::machine::apply::Note;
use crate::machine::batch::{Act, Grant, Operation};
use crate::machine::guest::{Guest, World};
use crate::machine::outcome::Outcome;
use crate::priority::thread_processor_time;
use crate::trial::component::{Inspected, engine};
use crate::trial::host::{Done, Host, MakeGuest, START_MS};
use crate::trial::replay_log::Snapshot;
use crate::trial::shadow::replay::GuestProfile;
use crate::wasm::{Codegen, GuestSettings, LoadedComponent};

/// The commands of each recipe in the first step of a phase.
const FIRST_ROUNDS: u64 = 3;

/// The commands of each recipe in the first phase: half as many again as two bytes can count.
const SHORT_ROUNDS: u64 = FIRST_ROUNDS << 15;

/// The extra letters of long words.
const WORD_BYTES: [usize; 3] = [300, 5_000, 70_000];

/// The most distinct commands and queries that are kept as examples.
const COMMANDS_MAX: usize = 64;
const QUERIES_MAX: usize = 16;

/// The most recipes that take turns. Different commands may fill different parts of the state.
const RECIPES_MAX: usize = 4;

/// The commands that show whether a recipe enlarges the snapshot, with short words and with a long one.
const SHORT_SAMPLE: u64 = 16;
const LONG_SAMPLE: u64 = 4;

/// The commands of a step that the restored machines get too.
const COMPARED_COMMANDS: u64 = 8;

/// Leases and timers in one movement of the clock among the examples.
const DEADLINES_MAX: usize = 32;

/// The first serial number: above the small numbers of most examples.
const FIRST_SERIAL: u64 = 1_000;

/// How far a state grows.
#[derive(Clone, Copy, Debug)]
pub struct GrowthLimits {
    /// The size of the snapshot at which growth ends.
    pub bytes: u64,
    /// The processor time after which growth ends. The size that it has reached is still tested.
    pub time: Duration,
    /// The time limit of one `save` or `restore`.
    pub call_time: Duration,
}

/// The result of the test.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    /// The sizes of the snapshots that have passed, in order.
    pub sizes: Vec<u64>,
    /// The accepted commands that were added to the examples.
    pub commands: u64,
    /// The examples from which they were derived, as text.
    pub examples: Vec<String>,
    /// The most letters that were added to a word.
    pub word_bytes: usize,
    /// An oddity of a snapshot that has passed.
    pub note: Option<String>,
    pub end: GrowthEnd,
}

/// Why a state has grown no further.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum GrowthEnd {
    /// It has the size that was asked for.
    Size,
    /// The time is over.
    Time,
    /// No command enlarges the snapshot, or none does so any more.
    #[default]
    Stalled,
    /// A command has crashed, for this reason.
    Crash(String),
    /// A snapshot has not passed.
    Failure(SnapshotFailure),
}

/// A snapshot that does not bring the machine back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFailure {
    /// Its size, unless `save` has failed.
    pub bytes: Option<u64>,
    /// Whether it fails only with short reads.
    pub needs_short_reads: bool,
    pub why: String,
}

impl Growth {
    /// The size of the largest snapshot that has passed.
    pub fn tested_bytes(&self) -> Option<u64> {
        self.sizes.iter().copied().max()
    }

    pub fn failure(&self) -> Option<&SnapshotFailure> {
        match &self.end {
            GrowthEnd::Failure(failure) => Some(failure),
            _ => None,
        }
    }
}

/// Tests the snapshots of a resident machine while its state grows. `code` is the optimised code, and
/// `creation` an operation that the machine accepts.
///
/// # Errors
/// `Invalid` if the component cannot be run; `Fault` if this computer fails.
pub fn grow(
    inspected: &Inspected,
    code: &[u8],
    creation: Operation,
    (actions, users): (&[TestAction], &TestUsers),
    limits: GrowthLimits,
) -> Result<Growth, Error> {
    let component = inspected.load_compiled(&engine(Codegen::Optimised)?, code)?;
    let hosts = Hosts { digest: inspected.digest, component, call_time: limits.call_time };
    on_own_thread("growth", || {
        let mut grower = Grower {
            original: hosts.host(false),
            hosts: &hosts,
            limits,
            restored: Vec::new(),
            commands: Vec::new(),
            queries: Vec::new(),
            serial: FIRST_SERIAL,
            growth: Growth::default(),
        };
        let end = match grower.run(creation, actions, users) {
            Ok(end) => end,
            Err(Stop::Failure(failure)) => GrowthEnd::Failure(failure),
            Err(Stop::Error(error)) => return Err(error),
        };
        Ok(Growth { end, ..grower.growth })
    })
}

/// Why the test ends early.
enum Stop {
    Failure(SnapshotFailure),
    Error(Error),
}

impl Stop {
    /// Blames a guest's error on the snapshot of `bytes`.
    fn at(bytes: Option<u64>, needs_short_reads: bool, error: Error) -> Stop {
        match error {
            Error::Guest(why) => {
                Stop::Failure(SnapshotFailure { bytes, needs_short_reads, why: shown_why(&why) })
            }
            error => Stop::Error(error),
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::at(None, false, error)
    }
}

/// Creates hosts for the component.
struct Hosts {
    digest: Digest,
    component: LoadedComponent,
    call_time: Duration,
}

impl Hosts {
    fn host(&self, has_short_reads: bool) -> Host {
        let seed = GuestProfile::default().seed;
        let settings = GuestSettings { snapshot: self.call_time, ..GuestSettings::default() };
        let component = self.component.clone();
        let make: MakeGuest = Arc::new(move || -> Box<dyn Guest> {
            let guest = component.guest(seed, settings);
            if has_short_reads { Box::new(ShortReads(guest)) } else { guest }
        });
        Host::of_guests(World::Resident, self.digest, make, self.component.queries(seed), START_MS)
    }
}

/// A machine that was restored from the last snapshot.
struct Restored {
    host: Host,
    has_short_reads: bool,
}

struct Grower<'a> {
    hosts: &'a Hosts,
    limits: GrowthLimits,
    original: Host,
    /// These get the commands of the original for a while.
    restored: Vec<Restored>,
    /// The examples that were accepted.
    commands: Vec<UserCall>,
    /// The examples that have not crashed.
    queries: Vec<UserCall>,
    serial: u64,
    growth: Growth,
}

/// Growing the state.
impl Grower<'_> {
    fn run(
        &mut self,
        creation: Operation,
        actions: &[TestAction],
        users: &TestUsers,
    ) -> Result<GrowthEnd, Stop> {
        self.original.submit(vec![creation])?;
        self.test_snapshot()?;
        self.play(actions, users)?;
        let base = self.test_snapshot()?;
        let end = self.run_phases(&base)?;
        // An example may empty the state, so these come last.
        for command in std::mem::take(&mut self.commands) {
            self.apply(&command)?;
        }
        Ok(end)
    }

    /// Performs the actions once, and keeps examples of them.
    fn play(&mut self, actions: &[TestAction], users: &TestUsers) -> Result<(), Error> {
        self.restored.clear();
        for (position, action) in actions.iter().enumerate() {
            let user = users.of_action(position).to_owned();
            match action {
                TestAction::Command(bytes) => {
                    let command = UserCall { bytes: bytes.clone(), user };
                    if send(&mut self.original, &command)?.is_ok() {
                        keep(&mut self.commands, command, COMMANDS_MAX);
                    }
                }
                TestAction::Query(bytes) => {
                    keep(&mut self.queries, UserCall { bytes: bytes.clone(), user }, QUERIES_MAX);
                }
                TestAction::Advance(ms) => drop(self.original.advance_at_most(*ms, DEADLINES_MAX)?),
                TestAction::Grant { ttl_ms, id } => {
                    self.original.submit(vec![Act::Grant(Grant { ttl_ms: *ttl_ms, id: *id }).into()])?;
                }
                TestAction::Revoke(id) => drop(self.original.submit(vec![Act::Revoke(*id).into()])?),
            }
        }
        Ok(())
    }

    /// Recipes are tried on copies of `base`, the state after the examples.
    fn run_phases(&mut self, base: &Snapshot) -> Result<GrowthEnd, Stop> {
        let started = thread_processor_time();
        let [quarter, half, deadline] = [4, 2, 1].map(|divisor| started + self.limits.time / divisor);
        let mut recipes = Vec::new();
        for example in self.commands.clone() {
            if recipes.len() < RECIPES_MAX {
                // The search goes on until the end as long as it has found nothing.
                let until = if recipes.is_empty() { deadline } else { quarter };
                let candidates = Recipe::all_of(&example);
                recipes.extend(self.find(base, candidates, (SHORT_SAMPLE, SHORT_SAMPLE), until)?);
            }
        }
        if recipes.is_empty() {
            return Ok(self.limit_reached(deadline).unwrap_or(GrowthEnd::Stalled));
        }
        self.growth.examples = recipes.iter().map(|recipe| shown(&recipe.example().bytes)).collect();
        if let Some(crash @ GrowthEnd::Crash(_)) = self.run_phase(&recipes, SHORT_ROUNDS, half)? {
            return Ok(crash);
        }
        let short = recipes.clone();
        for word_bytes in WORD_BYTES {
            let candidates = short.iter().flat_map(|recipe| recipe.lengthened(word_bytes)).collect();
            let sample = (LONG_SAMPLE, LONG_SAMPLE * word_bytes as u64 / 2);
            let Some(long) = self.find(base, candidates, sample, deadline)? else { break };
            recipes = vec![long];
            let commands_before = self.growth.commands;
            let end = self.step(&recipes, 1, deadline)?;
            if self.growth.commands > commands_before {
                self.growth.word_bytes = word_bytes;
            }
            if let Some(end) = end {
                return Ok(end);
            }
        }
        Ok(self.run_phase(&recipes, u64::MAX, deadline)?.unwrap_or(GrowthEnd::Stalled))
    }

    /// Returns the first recipe of which `count` commands are accepted and add `bytes_min` to the snapshot.
    fn find(
        &mut self,
        base: &Snapshot,
        candidates: Vec<Recipe>,
        (count, bytes_min): (u64, u64),
        deadline: Duration,
    ) -> Result<Option<Recipe>, Error> {
        let mut copy = self.hosts.host(false);
        'candidates: for recipe in candidates {
            if thread_processor_time() >= deadline {
                break;
            }
            copy.restore(base)?;
            for serial in FIRST_SERIAL..FIRST_SERIAL + count {
                if thread_processor_time() >= deadline || !send(&mut copy, &recipe.command(serial))?.is_ok() {
                    continue 'candidates;
                }
            }
            if copy.snapshot()?.state.len() as u64 >= base.state.len() as u64 + bytes_min {
                return Ok(Some(recipe));
            }
        }
        Ok(None)
    }

    /// Takes ever larger steps. Returns `None` once each recipe has given `rounds_max` commands.
    fn run_phase(
        &mut self,
        recipes: &[Recipe],
        rounds_max: u64,
        deadline: Duration,
    ) -> Result<Option<GrowthEnd>, Stop> {
        let mut rounds_done = 0;
        let mut rounds = FIRST_ROUNDS;
        while rounds_done < rounds_max {
            if let Some(end) = self.limit_reached(deadline) {
                return Ok(Some(end));
            }
            let bytes_before = self.last_bytes();
            if let Some(end) = self.step(recipes, rounds, deadline)? {
                return Ok(Some(end));
            }
            if self.last_bytes() <= bytes_before {
                return Ok(Some(GrowthEnd::Stalled));
            }
            let round_bytes = ((self.last_bytes() - bytes_before) / rounds).max(1);
            let rounds_needed = self.limits.bytes.saturating_sub(self.last_bytes()) / round_bytes + 1;
            rounds_done += rounds;
            rounds = rounds_done.min(rounds_needed);
        }
        Ok(None)
    }

    fn limit_reached(&self, deadline: Duration) -> Option<GrowthEnd> {
        if self.last_bytes() >= self.limits.bytes {
            return Some(GrowthEnd::Size);
        }
        (thread_processor_time() >= deadline).then_some(GrowthEnd::Time)
    }

    /// Applies `rounds` commands of each recipe, and tests the snapshot. Returns why it has applied fewer.
    fn step(
        &mut self,
        recipes: &[Recipe],
        rounds: u64,
        deadline: Duration,
    ) -> Result<Option<GrowthEnd>, Stop> {
        let mut end = None;
        for (sent, recipe) in (0..rounds * recipes.len() as u64).zip(recipes.iter().cycle()) {
            if sent == COMPARED_COMMANDS {
                self.restored.clear();
            }
            let done = self.apply(&recipe.command(self.serial))?;
            self.serial += 1;
            self.growth.commands += u64::from(done.is_ok());
            end = crash_of(&done).map(GrowthEnd::Crash);
            if end.is_none() && thread_processor_time() >= deadline {
                end = Some(GrowthEnd::Time);
            }
            if end.is_some() {
                break;
            }
        }
        self.test_snapshot()?;
        Ok(end)
    }

    fn last_bytes(&self) -> u64 {
        self.growth.sizes.last().copied().unwrap_or_default()
    }
}

/// Testing a snapshot.
impl Grower<'_> {
    /// Saves the state, proves the snapshot, and compares the answers of queries.
    fn test_snapshot(&mut self) -> Result<Snapshot, Stop> {
        self.restored.clear();
        self.original.forget_events();
        let snapshot = self.original.snapshot()?;
        let bytes = snapshot.state.len() as u64;
        for has_short_reads in [false, true] {
            let stop = |error| Stop::at(Some(bytes), has_short_reads, error);
            let mut host = self.hosts.host(has_short_reads);
            let round_trip = host.round_trip(&snapshot).map_err(stop)?;
            if let Some(loss) = round_trip.loss() {
                return Err(stop(Error::Guest(loss)));
            }
            self.growth.note = self.growth.note.take().or(round_trip.warning());
            host.restore(&snapshot).map_err(stop)?;
            self.restored.push(Restored { host, has_short_reads });
        }
        self.growth.sizes.push(bytes);
        for query in std::mem::take(&mut self.queries) {
            if self.compare_query(&query)? {
                self.queries.push(query);
            }
        }
        self.original.compact(snapshot.clone());
        Ok(snapshot)
    }

    /// Returns false if the query crashes in the original. That has nothing to do with the snapshot.
    fn compare_query(&mut self, query: &UserCall) -> Result<bool, Stop> {
        let (expected, _) = ask(&mut self.original, query)?;
        if matches!(expected, Outcome::Host(_)) {
            return Ok(false);
        }
        for at in 0..self.restored.len() {
            let (found, why) = ask(&mut self.restored[at].host, query)?;
            if found != expected {
                let call = format!("the query {}", shown(&query.bytes));
                return Err(self.reject(at, other_answer(&call, &expected, &found, why.as_deref())));
            }
        }
        Ok(true)
    }

    /// Applies a command to the original and to the restored machines, and compares the results.
    fn apply(&mut self, command: &UserCall) -> Result<Done, Stop> {
        let expected = send(&mut self.original, command)?;
        if crash_of(&expected).is_some() {
            // A restored instance may have more memory left, and so get further.
            self.restored.clear();
        }
        for at in 0..self.restored.len() {
            let found = send(&mut self.restored[at].host, command)?;
            let call = format!("the command {}", shown(&command.bytes));
            let outcomes = (&expected.last().outcome, &found.last().outcome);
            if outcomes.0 != outcomes.1 {
                let why = other_answer(&call, outcomes.0, outcomes.1, crash_of(&found).as_deref());
                return Err(self.reject(at, why));
            }
            if expected.head.hash != found.head.hash {
                return Err(self.reject(at, format!("{call} has other events or leases after a restore")));
            }
        }
        Ok(expected)
    }

    /// Takes back the last size, because the restored machine at this position differs from the original.
    fn reject(&mut self, at: usize, why: String) -> Stop {
        let needs_short_reads = self.restored[at].has_short_reads;
        Stop::Failure(SnapshotFailure { bytes: self.growth.sizes.pop(), needs_short_reads, why })
    }
}

fn send(host: &mut Host, command: &UserCall) -> Result<Done, Error> {
    host.set_user(&command.user);
    host.apply(command.bytes.clone())
}

/// Returns the outcome of a query, with the reason of a crash.
fn ask(host: &mut Host, query: &UserCall) -> Result<(Outcome, Option<String>), Error> {
    host.set_user(&query.user);
    let (ending, _) = host.ask(host.head().index.0, &query.bytes)?;
    Ok(outcome_of(&ending)?)
}

/// Adds an example, unless its bytes are there already or the list is full.
fn keep(examples: &mut Vec<UserCall>, example: UserCall, count_max: usize) {
    if examples.len() < count_max && examples.iter().all(|kept| kept.bytes != example.bytes) {
        examples.push(example);
    }
}

/// Why the host has ended a command, if it has.
fn crash_of(done: &Done) -> Option<String> {
    let Outcome::Host(code) = &done.last().outcome else { return None };
    let why = done.notes.iter().find_map(|note| match note {
        Note::Ended(_, why) => Some(shown_why(why)),
        _ => None,
    });
    Some(why.unwrap_or_else(|| format!("{code:?}")))
}

fn other_answer(call: &str, expected: &Outcome, found: &Outcome, why: Option<&str>) -> String {
    format!(
        "{call} has another result after a restore: {}, instead of: {}",
        shown_outcome(found, why),
        shown_outcome(expected, None)
    )
}

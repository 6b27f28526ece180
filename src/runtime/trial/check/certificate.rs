//! Performs all runs, compares them and summarises the result.

use std::collections::{BTreeMap, BTreeSet};

use super::difference::{self, Difference};
use super::generate::Rng;
use super::recorder::PositionMode;
use super::run::{Batching, Plan, RunConfig, RunRecord, Snapshots, Subject, run};
use super::users::TestUsers;
use crate::error::{Error, Fault};
use crate::machine::batch::Operation;
use crate::machine::guest::{Input, World};
use crate::machine::outcome::{HostCode, Outcome};
use crate::trial::check::action::TestAction;
use crate::trial::component::{Inspected, engine};
use crate::wasm::Codegen;
use crate::wasm::validate::ComponentTraits;

/// Stack of a thread that runs guests.
const STACK_BYTES: usize = 16 << 20;

/// Maximum number of snapshots in a run.
const SNAPSHOTS_MAX: usize = 8;

const ONE_EACH: RunConfig = RunConfig {
    name: "one batch each",
    places: PositionMode::OneEach,
    batching: Batching::Each,
    snapshots: Snapshots::Taken,
    failures: false,
};
const LONG: RunConfig =
    RunConfig { name: "long batches", batching: Batching::Long, snapshots: Snapshots::No, ..ONE_EACH };
const SNAPSHOTS: RunConfig =
    RunConfig { name: "snapshots", batching: Batching::Random, snapshots: Snapshots::Restored, ..ONE_EACH };
const FAILURES: RunConfig = RunConfig {
    name: "failures",
    batching: Batching::Random,
    snapshots: Snapshots::No,
    failures: true,
    ..ONE_EACH
};
const REPLICA: RunConfig = RunConfig {
    name: "a replica",
    places: PositionMode::Own,
    batching: Batching::Random,
    snapshots: Snapshots::No,
    failures: false,
};
const ANOTHER: RunConfig = RunConfig { name: "another replica", ..REPLICA };
const PLAIN: RunConfig = RunConfig { name: "plain code", ..REPLICA };

/// The result of all runs.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// Each run, with its reference.
    pub comparisons: Vec<Comparison>,
    /// Counts of inputs and queries by outcome.
    pub tally: Tally,
    /// The cost of an input, in batches of random size.
    pub cost: Cost,
    /// The first input or query that trapped, and why.
    pub first_trap: Option<String>,
}

/// A run compared with its reference.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The run's name.
    pub run: &'static str,
    /// The reference's name; `None` for a run that is only checked against its own replays.
    pub with: Option<&'static str>,
    /// How many batches the run had, and how many snapshots or failures.
    pub about: String,
    /// The first difference.
    pub difference: Option<Difference>,
    /// The most likely cause of such a difference.
    pub hint: &'static str,
}

/// Counts of inputs and queries by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// All inputs, with the creation and the ends of leases.
    pub inputs: usize,
    /// Inputs that were answered.
    pub accepted: usize,
    /// Inputs that the machine refused.
    pub refused: usize,
    /// Inputs that trapped.
    pub trapped: usize,
    /// Inputs that used up their budget.
    pub exhausted: usize,
    /// Inputs that are ends of leases.
    pub lease_ends: usize,
    /// Commands that were answered.
    pub commands_accepted: usize,
    /// Events.
    pub events: usize,
    /// Queries.
    pub queries: usize,
    /// Queries that were answered.
    pub queries_answered: usize,
}

/// Median and maximum of a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    /// The median.
    pub median: u64,
    /// The maximum.
    pub worst: u64,
}

/// The cost of an input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Fuel, which is the same on every computer.
    pub fuel: Spread,
    /// Time of the call, without creating the instance.
    pub took_ns: Spread,
    /// Memory of the instance after the call.
    pub memory_bytes: Spread,
}

impl Certificate {
    /// Whether no difference was found.
    pub fn holds(&self) -> bool {
        self.comparisons.iter().all(|comparison| comparison.difference.is_none())
    }
}

/// What a certificate is about, besides the component.
pub struct CheckedUse<'a> {
    /// The operation that creates the machine.
    pub creation: Operation,
    pub actions: &'a [TestAction],
    pub users: TestUsers,
    /// Whether a stored machine shares its instances, so that its globals can affect results.
    pub shares_instances: bool,
    /// Decides where snapshots are taken, how large batches are and which inputs fail.
    pub seed: u64,
}

/// Runs the actions in all ways and compares the results. The caller has compiled the optimised and the plain
/// code, in this order. Without plain code, its comparison is left out.
///
/// # Errors
/// `Invalid` if the component cannot be run or refuses its creation.
pub fn certify(
    inspected: &Inspected,
    (optimised, plain): (&[u8], Option<&[u8]>),
    checked: CheckedUse,
) -> Result<Certificate, Error> {
    certify_in(&Subjects::load(inspected, optimised, plain)?, inspected, checked)
}

/// Runs [`certify`] in engines that the caller has prepared.
pub(super) fn certify_in(
    subjects: &Subjects,
    inspected: &Inspected,
    checked: CheckedUse,
) -> Result<Certificate, Error> {
    let CheckedUse { creation, actions, users, shares_instances, seed } = checked;
    let Subjects { first, second, plain } = subjects;
    let mut chance = Rng::of(seed);
    let mut plan = Plan {
        digest: inspected.digest,
        creation,
        actions,
        users,
        shares_instances: shares_instances && inspected.world == World::Stored,
        checks_caches: ComponentTraits::of(&inspected.component).checks_caches,
        snapshots_after: some_places(actions.len(), &mut chance),
        seed: chance.number(),
        ended: BTreeSet::new(),
        fuel: BTreeMap::new(),
    };
    let one_each = go(&ONE_EACH, &plan, first)?;
    plan.learn(&one_each);
    let long = go(&LONG, &plan, first)?;
    plan.learn(&long);
    let snapshots = go(&SNAPSHOTS, &plan, first)?;
    let failures = go(&FAILURES, &plan, first)?;
    let replica = go(&REPLICA, &plan, first)?;
    let another = go(&ANOTHER, &plan, second)?;
    let other_code = plain.as_ref().map(|plain| go(&PLAIN, &plan, plain)).transpose()?;

    let world = inspected.world;
    let alone = |run: &RunRecord| compared(run, None, difference::within(run), world);
    let way = |run: &RunRecord| compared(run, Some(&one_each), difference::of_ways(&one_each, run), world);
    let same = |run: &RunRecord| compared(run, Some(&replica), difference::of_replicas(&replica, run), world);
    let mut comparisons =
        vec![alone(&one_each), way(&long), way(&snapshots), way(&failures), alone(&replica), same(&another)];
    comparisons.extend(other_code.as_ref().map(same));
    Ok(Certificate {
        comparisons,
        tally: tally(&one_each),
        cost: cost(&replica),
        first_trap: first_trap(&one_each),
    })
}

fn first_trap(run: &RunRecord) -> Option<String> {
    let of_input = run.steps.iter().find_map(|step| {
        let (input, why) = (difference::shown_input(&step.input), step.why.as_ref()?);
        Some(format!("input {}, {input}: {}", step.number, difference::shown_why(why)))
    });
    of_input.or_else(|| {
        run.asked.iter().find_map(|asked| {
            let (query, why) = (asked.request.escape_ascii(), asked.why.as_ref()?);
            Some(format!("query \"{query}\" after input {}: {}", asked.after, difference::shown_why(why)))
        })
    })
}

/// The component, loaded into each engine that a certificate needs.
pub(super) struct Subjects {
    pub first: Subject,
    pub second: Subject,
    pub plain: Option<Subject>,
}

impl Subjects {
    pub fn load(inspected: &Inspected, optimised: &[u8], plain: Option<&[u8]>) -> Result<Subjects, Error> {
        Ok(Subjects {
            first: inspected.load_compiled(&engine(Codegen::Optimised)?, optimised)?.into(),
            second: inspected.load_compiled(&engine(Codegen::Optimised)?, optimised)?.into(),
            plain: match plain {
                Some(plain) => Some(inspected.load_compiled(&engine(Codegen::Plain)?, plain)?.into()),
                None => None,
            },
        })
    }
}

impl Plan<'_> {
    /// Keeps the failed inputs and the fuel of a run, for the runs after it.
    fn learn(&mut self, run: &RunRecord) {
        for step in &run.steps {
            let least = self.fuel.entry(step.number).or_insert(step.fuel);
            *least = step.fuel.min(*least);
            if matches!(step.outcome, Outcome::Host(_)) {
                self.ended.insert(step.number);
            }
        }
    }
}

/// Performs one run on a thread of its own.
fn go(course: &RunConfig, plan: &Plan, subject: &Subject) -> Result<RunRecord, Error> {
    on_own_thread(course.name, || run(course, plan, subject))
}

/// Performs the run `name` on a thread whose stack has room for a guest.
pub(super) fn on_own_thread<T: Send>(
    name: &str,
    run: impl FnOnce() -> Result<T, Error> + Send,
) -> Result<T, Error> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("trial".into()).stack_size(STACK_BYTES);
        let running =
            thread.spawn_scoped(scope, run).map_err(|e| Fault::new(format!("cannot start a thread: {e}")))?;
        running.join().unwrap_or_else(|_| {
            Err(Error::Fault(Fault::new(format!("internal error: the run {name:?} panicked"))))
        })
    })
}

/// Chooses at most `SNAPSHOTS_MAX` of the actions: all of them if they are few.
fn some_places(actions: usize, chance: &mut Rng) -> BTreeSet<usize> {
    if actions <= SNAPSHOTS_MAX {
        return (0..actions).collect();
    }
    (0..SNAPSHOTS_MAX).map(|_| chance.below(actions)).collect()
}

fn compared(
    run: &RunRecord,
    with: Option<&RunRecord>,
    difference: Option<Difference>,
    world: World,
) -> Comparison {
    let about = match run.name {
        "snapshots" => format!("{} snapshots restored, {} batches", run.saved.len(), run.batches),
        "failures" => format!("{} inputs cut off, {} batches", run.failures, run.batches),
        _ => format!("{} batches", run.batches),
    };
    let hint = match &difference {
        Some(Difference { is_query: true, .. }) => HINT_OF_QUERIES,
        _ => hint(run.name, world),
    };
    Comparison { run: run.name, with: with.map(|run| run.name), about, difference, hint }
}

const HINT_OF_QUERIES: &str = "a query must be a function of the state: it must not write, and its answer \
    must not depend on a cache or another global, on chance or on an order that changes";

fn hint(run: &str, world: World) -> &'static str {
    match (run, world) {
        ("long batches", World::Stored) => {
            "an input depends on those before it in its batch: the machine keeps something outside the \
             store, such as a counter, a cache, or a hash map's or a generator's seed"
        }
        ("long batches", World::Resident) => "the position in the log affects it in some other way",
        ("snapshots", World::Resident) => {
            "it behaves differently once restored: a part of its state is not saved, is restored in \
             another order, or is created again from a seed or the clock"
        }
        ("snapshots", World::Stored) => "the machine keeps something outside the store",
        ("failures", World::Stored) => {
            "an input depends on others in its batch: the machine keeps something outside the store"
        }
        ("failures", World::Resident) => {
            "it behaves differently once rebuilt from its log: it depends on more than its inputs"
        }
        ("plain code", _) => "it depends on how its code was compiled: does it go to the end of its stack?",
        _ => "the same log, applied again, gives another result or fails",
    }
}

fn tally(run: &RunRecord) -> Tally {
    let answered = run.asked.iter().filter(|asked| matches!(asked.outcome, Outcome::Ok(_)));
    let mut tally = Tally {
        events: run.events.values().map(Vec::len).sum(),
        queries: run.asked.len(),
        queries_answered: answered.count(),
        ..Tally::default()
    };
    for step in &run.steps {
        tally.inputs += 1;
        match &step.outcome {
            Outcome::Ok(_) => tally.accepted += 1,
            Outcome::Refused(_) => tally.refused += 1,
            Outcome::Host(HostCode::Exhausted) => tally.exhausted += 1,
            Outcome::Host(_) => tally.trapped += 1,
        }
        let is_command = matches!(step.input, Input::Command(_));
        tally.commands_accepted += usize::from(is_command && matches!(step.outcome, Outcome::Ok(_)));
        tally.lease_ends += usize::from(matches!(step.input, Input::LeaseEnded { .. }));
    }
    tally
}

fn cost(run: &RunRecord) -> Cost {
    let spread = |of: &dyn Fn(&super::recorder::InputRecord) -> u64| {
        let mut all: Vec<u64> = run.steps.iter().map(of).collect();
        all.sort_unstable();
        let median = all.get(all.len() / 2).copied().unwrap_or_default();
        Spread { median, worst: all.last().copied().unwrap_or_default() }
    };
    Cost {
        fuel: spread(&|step| step.fuel),
        took_ns: spread(&|step| step.took_ns),
        memory_bytes: spread(&|step| step.memory_bytes as u64),
    }
}

//! Simulates whole clusters from a seed: the Raft core with fake disks, apply workers and a network that
//! loses, delays, duplicates and reorders. Nodes crash and return with what was synced, sometimes with a
//! little more, or with nothing at all; they pause; disks are slow and fail; clocks drift and jump.
//!
//! The [`oracle`] checks every output against the guarantees of a replicated log. A failure prints the one
//! command that repeats it.
//!
//! # Layout
//! - [`world`]: time, randomness, and the phases of a run: faults, recovery, rest
//! - [`faults`]: injects faults, and counts them
//! - [`network`]: messages in flight; [`transfer`]: snapshots in flight
//! - [`clients`]: requests of clients; [`catalog`]: membership changes, and successors of lost replicas
//! - [`node`]: one node and its clocks; [`threads`]: its threads; [`disk`]: what survives a crash;
//!   [`state`]: the machine
//! - [`workload`]: an interface for other workloads on the cluster
//! - [`divergence`]: replicas whose states differ; [`halted`]: replicas that wait for another state
//! - [`memory`]: nodes that lack memory for a command; [`moves`]: replicas that move by the real plans
//! - [`oracle`]: the invariants; [`bug`]: injected bugs, to check that the simulation finds them

mod bug;
mod catalog;
mod clients;
pub(in crate::raft) mod disk;
mod divergence;
mod faults;
mod halted;
mod memory;
mod moves;
mod network;
mod node;
mod oracle;
pub(in crate::raft) mod state;
mod threads;
mod transfer;
pub mod workload;
mod world;

pub(in crate::raft) use bug::Bug;

use crate::id::NodeId;
use catalog::Coming;
use divergence::Damage;
use faults::Faults;
use world::World;

/// Random numbers that can be repeated from a seed (splitmix64).
pub struct Rng(pub u64);

impl Rng {
    #[allow(clippy::should_implement_trait, reason = "the numbers never end")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// A clock's drift in thousandths, fast or slow: often the largest that is allowed.
    pub(super) fn drift_permille(&mut self, percent_max: u64) -> i64 {
        let most = percent_max as i64 * 10;
        match self.below(4) {
            0 => most,
            1 => -most,
            _ => self.below(2 * most as u64 + 1) as i64 - most,
        }
    }

    /// True once in `every` times, on average.
    pub fn one_in(&mut self, every: u64) -> bool {
        self.below(every) == 0
    }
}

/// Prints the command that repeats a run, if the run panics.
pub struct Repeat(pub u64);

impl Drop for Repeat {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with: SIMULATION_SEED={} cargo test --workspace --lib simulation", self.0);
        }
    }
}

fn run(seed: u64, record: bool) -> World {
    let _repeat = Repeat(seed);
    run_with(seed, None, record)
}

fn run_with(seed: u64, bug: Option<Bug>, record: bool) -> World {
    let mut world = World::new(seed, bug, record);
    // By the seed itself, so that the other runs draw the same numbers.
    if world.coming == Coming::Anybody
        && bug.map_or(seed % 8 >= 4 && !FOUND.contains(&seed), Bug::needs_moves)
    {
        world.plan_moves();
    }
    world.trouble(4_000);
    world.heal();
    world.finish_moves();
    world.rest_and_wake();
    world
}

/// The seed in `SIMULATION_SEED`, or else the first `SIMULATION_SEEDS` or `count`. 100,000 take a night.
pub fn seeds(count: u64) -> Vec<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    match number("SIMULATION_SEED") {
        Some(seed) => vec![seed],
        None => (1..=number("SIMULATION_SEEDS").unwrap_or(count)).collect(),
    }
}

#[test]
fn acknowledged_commands_survive_whatever_happens_to_nodes_disks_and_messages() {
    let mut seeds = seeds(480);
    if let [_, .., last] = seeds[..] {
        seeds.extend(FOUND.into_iter().filter(|seed| *seed > last));
    }
    let mut total = Faults::default();
    for &seed in &seeds {
        let world = run(seed, false);
        total.add(&world.faults);
    }
    println!("{}", total.describe());
    if seeds.len() > 1 {
        total.assert_all_happened();
    }
}

#[test]
fn a_replica_that_differs_is_found_by_the_next_beacon() {
    let (mut leaders, mut followers) = (0, 0);
    for seed in seeds(100) {
        let _repeat = Repeat(seed);
        let mut world = World::new(seed, None, false);
        if !world.is_full() {
            continue;
        }
        world.trouble(200);
        world.heal();
        let Damage { group, victim, leader } = world.damage_and_send_beacon();
        let found: Vec<NodeId> = world.diverged.iter().map(|(node, _)| *node).collect();
        assert!(world.diverged.iter().all(|(_, other)| *other == group), "{:?}", world.diverged);
        if victim == leader {
            // Nobody can tell which replica is wrong, but every other one reports the difference.
            let others: Vec<NodeId> = world.ids.iter().copied().filter(|id| *id != victim).collect();
            assert_eq!(found, others);
            leaders += 1;
        } else {
            assert_eq!(found, [victim]);
            followers += 1;
        }
    }
    assert!(std::env::var("SIMULATION_SEED").is_ok() || (leaders > 5 && followers > 5));
}

#[test]
fn a_seed_repeats_output_for_output() {
    for seed in seeds(12) {
        let (first, second) = (run(seed, true), run(seed, true));
        assert!(!first.record.is_empty(), "the run was recorded");
        let differs = first.record.iter().zip(&second.record).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.record.len(), second.record.len());
    }
}

/// Seeds that once found a fault. Their runs change with the simulation; each fault has a test of its own,
/// too.
const FOUND: [u64; 10] = [2, 17, 220, 227, 247, 456, 561, 608, 1012, 3783];

/// The message with which `work` panics, if it does.
fn panic_of(work: impl FnOnce() + std::panic::UnwindSafe) -> Option<String> {
    let panic = std::panic::catch_unwind(work).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    Some(text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("").to_owned())
}

#[test]
fn the_simulation_finds_known_mistakes() {
    let cases = [
        (Bug::AcknowledgeBeforeSync, "acknowledged up to"),
        (Bug::VoteBeforeSync, "the vote on disk is"),
        (Bug::ReadCoversLater, "acknowledged before the read arrived"),
        (Bug::SpeakInUnsyncedTerm, "sends in a term that it may forget"),
        (Bug::BatchAppends, "acknowledged up to"),
        (Bug::PassQuestionsOn, "a replica sends messages only in its own name"),
        (Bug::ForgetVote, "votes twice"),
        (Bug::LoseSynced, "different entries"),
        (Bug::TearState, "does not match the committed log"),
        (Bug::InstallUnwanted, "entries are applied in order"),
        (Bug::LeaveStaged, "the log begins after"),
        (Bug::ForgetHalt, "does not match the committed log"),
        (Bug::HastyReseed, "entries are applied in order"),
        (Bug::KeepLeaseInTransfer, "acknowledged before the read arrived"),
        (Bug::VoteAfterRestart, "acknowledged before the read arrived"),
        (Bug::PromiseInTicks, "acknowledged before the read arrived"),
        (Bug::IgnoreDrift, "acknowledged before the read arrived"),
        (Bug::ReuseReplica, "votes twice"),
        (Bug::HoldVerdictsBack, "no progress within 60 s without faults"),
        (Bug::DecideAlone, "another replica applied it with other outcomes"),
        (Bug::DenyMemoryAlone, "another replica applied it with other outcomes"),
        (Bug::ForgetLateChange, "starts with an outdated membership of group"),
    ];
    cases.into_iter().for_each(|(bug, expected)| assert_found(bug, expected, |_| true));
}

#[test]
fn the_simulation_finds_known_mistakes_of_moves() {
    let can_move_within_a_zone = |seed: &u64| {
        let world = World::new(*seed, None, false);
        world.coming == Coming::Anybody && world.ids.len() > 3
    };
    assert_found(Bug::PromoteThenRemove, "a step lowers the tolerance", can_move_within_a_zone);
    assert_found(Bug::TrustMatched, "gets a duty but cannot serve", can_move_within_a_zone);
}

/// The seed that has last found a bug that few seeds find. If it no longer does, the search takes longer, and
/// prints another.
fn likely_seed(bug: Bug) -> Option<u64> {
    match bug {
        Bug::PassQuestionsOn => Some(27),
        Bug::PromoteThenRemove | Bug::TrustMatched => Some(36),
        Bug::ReuseReplica => Some(47),
        Bug::ForgetLateChange => Some(72),
        Bug::IgnoreDrift => Some(85),
        Bug::ForgetVote => Some(150),
        _ => None,
    }
}

/// Checks that a run with one of the suitable seeds fails with the `expected` message.
fn assert_found(bug: Bug, expected: &str, is_suitable: impl Fn(&u64) -> bool) {
    const SEEDS_MAX: u64 = 1_000;
    let said_with = |seed: u64| panic_of(|| drop(run_with(seed, Some(bug), false)));
    let finds = |seed: &u64| said_with(*seed).is_some_and(|said| said.contains(expected));
    let seed = likely_seed(bug).into_iter().chain(1..=SEEDS_MAX).filter(is_suitable).find(finds);
    assert!(seed.is_some(), "{bug:?} is not found in {SEEDS_MAX} seeds");
    println!("{bug:?} is found by seed {}", seed.unwrap_or_default());
}

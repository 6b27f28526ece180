//! Upgrades, rollbacks and guards of stored and resident machines, on a cluster with all faults of the raft
//! simulation.
//!
//! Each node applies the log in instances of its own, and loses them in a crash. Leaders and operators act on
//! the state of their node, however stale. The checks: all replicas have the same hash, the data is that of a
//! model that copies the whole state at each upgrade, guards fire when they must and lose nothing, no change
//! is applied after an outdated check, and all undo rows are deleted in the end.
//!
//! # Layout
//! - [`replica`]: a machine on one node; [`oracle`]: the model; [`tripwire`]: its part for checks

mod oracle;
mod replica;
mod tripwire;

use std::collections::BTreeMap;

use self::oracle::Oracle;
use self::replica::{Log, SimulatedReplica, State};
use super::batch_of;
use super::bug::Mistake;
use crate::entry::Entry;
use crate::id::{ClusterVersion, Digest, GroupId, Index, NodeId, Term};
use crate::machine::batch::{Act, Grant, Operation, Upgrade};
use crate::machine::guest::World;
use crate::machine::principal::{self, CallerKind};
use crate::machine::resident::Replacement;
use crate::machine::versions::{CheckedUpgrade, History, Rollback, Safeguards, VersionAct};
use crate::raft::simulation::workload::{Asked, Fate, Tenant, Token, WorkloadProposal, run_until_settled};
use crate::raft::simulation::{Rng, seeds};

/// The machine of one group.
struct Subject {
    world: World,
    log: Log,
    /// Applies each entry when it is committed.
    reference: SimulatedReplica,
    /// Its state after each batch.
    states: BTreeMap<Index, State>,
    replicas: BTreeMap<NodeId, SimulatedReplica>,
    oracle: Oracle,
}

impl Subject {
    fn new(world: World) -> Subject {
        let reference = SimulatedReplica::start(world, State::created(), &Log::new());
        let states = BTreeMap::from([(Index(0), State::created())]);
        Subject {
            world,
            log: Log::new(),
            reference,
            states,
            replicas: BTreeMap::new(),
            oracle: Oracle::new(),
        }
    }

    fn state_at(&self, index: Index) -> &State {
        self.states.range(..=index).next_back().expect("the first state has the index 0").1
    }

    fn start(&mut self, node: NodeId, index: Index) {
        self.replicas
            .insert(node, SimulatedReplica::start(self.world, self.state_at(index).clone(), &self.log));
    }
}

#[derive(Default)]
struct Upgrades {
    seed: u64,
    mistake: Option<Mistake>,
    subjects: BTreeMap<GroupId, Subject>,
    last_token: u64,
    pending: u64,
}

impl Upgrades {
    fn subject(&mut self, group: GroupId) -> &mut Subject {
        let world = if (self.seed + group.0).is_multiple_of(2) { World::Stored } else { World::Resident };
        self.subjects.entry(group).or_insert_with(|| Subject::new(world))
    }
}

/// A random change of a few keys, as the scripted guest takes it. It may crash.
fn draw_input(world: World, rng: &mut Rng) -> String {
    let (key, value) = (rng.below(12), rng.below(3));
    let change = match world {
        World::Stored if value == 0 => format!("delete k{key}"),
        World::Stored => format!("set k{key} {value}"),
        World::Resident => format!("remember k{key} {value}"),
    };
    let ending = ["; trap", "; trap", "; grant 100000", "; emit k v"].get(rng.below(12) as usize);
    change + ending.unwrap_or(&"")
}

fn draw_user(rng: &mut Rng) -> String {
    let (kind, name) = match rng.below(8) {
        0 => (CallerKind::Anonymous, ""),
        1 => (CallerKind::EndUser, "shop:bob"),
        2..5 => (CallerKind::EndUser, "shop:eve"),
        _ => (CallerKind::Trusted, "ann"),
    };
    principal::pack(kind, name, &[rng.below(3).to_string()], "")
}

/// An upgrade by a node that sees `state`. Most of those of a stored machine depend on a check.
fn draw_upgrade(subject: &Subject, state: &State, rng: &mut Rng) -> Operation {
    let world = subject.world;
    let upgrade = Upgrade {
        module: vec![1 + rng.below(4) as u8; 32],
        // The lease shows how often a repeated upgrade has run.
        argument: if rng.one_in(3) { draw_input(world, rng).into() } else { "grant 100000".into() },
        keep_ms: rng.below(5) * 4_000,
        guard_ms: rng.below(3) * 4_000,
        guard_crashes: 1 + rng.below(3) as u32,
    };
    if world == World::Resident || rng.one_in(5) {
        return Act::Upgrade(upgrade).into();
    }
    let present = state.applied.module.expect("it is created").0.to_vec();
    let tripwire = subject.oracle.tripwire.draw_index(rng);
    VersionAct::Upgrade(Box::new(CheckedUpgrade { upgrade, present, tripwire, build: 0 })).into()
}

/// The request of a client or an operator who sees `state`.
fn draw_request(subject: &Subject, state: &State, now_ms: u64, rng: &mut Rng) -> Option<Operation> {
    let history = History::read(&*state.rows).expect("memory has no faults");
    let safeguards = Safeguards::read(&*state.rows).expect("memory has no faults");
    let rollback = Rollback { last_index: history.last_index(), ..Rollback::default() };
    Some(match rng.below(60) {
        0..5 => draw_upgrade(subject, state, rng),
        5 => {
            let (module, tripwire) =
                (history.previous()?.0.to_vec(), subject.oracle.tripwire.draw_index(rng));
            VersionAct::Rollback(Rollback { module, tripwire, ..rollback }).into()
        }
        6..9 => {
            let module = safeguards.kept_at(now_ms)?.module.clone();
            VersionAct::Rollback(Rollback { module, with_state: true, ..rollback }).into()
        }
        9 => VersionAct::Confirm(()).into(),
        10..12 => Act::OpenSession(Grant { ttl_ms: 100_000, id: 0 }).into(),
        12 => VersionAct::Seed(vec![rng.below(256) as u8; 32]).into(),
        13 => match rng.below(4) {
            flag @ 0..2 => VersionAct::Isolate(flag == 0).into(),
            flag => VersionAct::ShareInstances(flag == 2).into(),
        },
        14..21 if subject.world == World::Stored => VersionAct::Tripwire(tripwire::proposed()).into(),
        14..17 => Replacement::new(Digest([1 + rng.below(4) as u8; 32]), state.applied.module).operation(),
        _ => Operation { user: draw_user(rng), ..Operation::command(draw_input(subject.world, rng).into()) },
    })
}

/// The step that a leader takes in `state`. Once the faults are over, an operator confirms the last upgrade.
fn next_step(state: &State, now_ms: u64, is_calm: bool) -> Option<VersionAct> {
    let safeguards = Safeguards::read(&*state.rows).expect("memory has no faults");
    if safeguards.has_guard_fired() {
        let history = History::read(&*state.rows).expect("memory has no faults");
        let module = history.previous().map_or(Vec::new(), |Digest(bytes)| bytes.to_vec());
        let last_index = history.last_index();
        return Some(VersionAct::Rollback(Rollback {
            module,
            last_index,
            by_guard: true,
            ..Rollback::default()
        }));
    }
    match safeguards.next_step_ms() {
        Some(step_ms) if step_ms <= now_ms => Some(VersionAct::Continue(())),
        _ => (is_calm && safeguards != Safeguards::default()).then_some(VersionAct::Confirm(())),
    }
}

impl Tenant for Upgrades {
    fn committed(&mut self, group: GroupId, entry: &Entry, _: u64) {
        let Some(mut batch) = batch_of(entry) else { return };
        batch.version = ClusterVersion::NEWEST.0;
        batch.operations.retain(|operation| !operation.trace.is_empty());
        if batch.operations.is_empty() {
            return;
        }
        let mistake = self.mistake;
        let subject = self.subject(group);
        subject.log.insert(entry.index, batch.clone());
        let outcomes = subject.reference.apply(entry.index, &subject.log, mistake);
        let data = subject.reference.data();
        subject.oracle.see(&batch, &outcomes, &subject.reference.state, &data);
        subject.states.insert(entry.index, subject.reference.state.clone());
    }

    fn applied(&mut self, node: NodeId, group: GroupId, index: Index) {
        let mistake = self.mistake;
        let Subject { log, states, replicas, .. } = self.subject(group);
        let replica = replicas.get_mut(&node).expect("the node has started");
        let first = replica.state.applied.index.next();
        for &index in log.range(first..).map(|(index, _)| index).take_while(|next| **next <= index) {
            replica.apply(index, log, mistake);
            assert_eq!(replica.state.applied, states[&index].applied, "node {node} diverges");
        }
    }

    fn installed(&mut self, node: NodeId, group: GroupId, index: Index) {
        self.subject(group).start(node, index);
    }

    fn started(&mut self, node: NodeId, states: &[(GroupId, Index)]) {
        states.iter().for_each(|&(group, index)| self.subject(group).start(node, index));
    }

    fn crashed(&mut self, _: NodeId) {}

    fn leads(&mut self, _: GroupId, _: Term, _: u64) {}

    fn wants(&mut self, asked: &Asked, rng: &mut Rng) -> Vec<WorkloadProposal> {
        let Some(clock) = asked.leader_clock.filter(|_| self.pending < 20) else { return Vec::new() };
        let subject: &Subject = self.subject(asked.group);
        let state = &subject.replicas[&asked.node].state;
        let mut operations = Vec::new();
        if rng.one_in(6) {
            operations.extend(next_step(state, clock.0, asked.calm).map(Operation::from));
            if asked.calm && subject.oracle.tripwire.is_set() {
                operations.push(Operation::command(tripwire::tripping_command().into()));
            }
        }
        if asked.busy && !asked.calm && rng.one_in(5) {
            operations.extend(draw_request(subject, state, clock.0, rng));
        }
        let propose = |operation| {
            (self.last_token, self.pending) = (self.last_token + 1, self.pending + 1);
            let operation = Operation { trace: vec![0], ..operation };
            WorkloadProposal { token: Token(self.last_token), operation }
        };
        operations.into_iter().map(propose).collect()
    }

    fn note_result(&mut self, _: Token, _: Fate) {
        self.pending -= 1;
    }

    fn is_settled(&self) -> bool {
        // The history with its last upgrade and effects, the seed and the isolation stay.
        let is_left =
            |key: &[u8]| key.starts_with(b"V") && !matches!(key, b"Va" | b"Vt" | b"Vh" | b"Vr" | b"Vi");
        let is_clean =
            |subject: &Subject| !subject.reference.state.rows.rows().any(|(_, key, _)| is_left(key));
        self.pending == 0 && self.subjects.values().all(is_clean)
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.subjects.values().flat_map(|subject| subject.oracle.counts.0.clone()).collect()
    }
}

fn run(seed: u64, mistake: Option<Mistake>) -> Vec<(&'static str, u64)> {
    crate::machine::versions::SMALL_STEPS.set(true);
    run_until_settled(seed, Box::new(Upgrades { seed, mistake, ..Upgrades::default() })).counts()
}

#[test]
fn rollbacks_and_guards_keep_their_promises_whatever_happens() {
    /// The number of names in the counts.
    const KINDS: usize = 15;
    super::assert_frequent(seeds(30), KINDS, 5, run);
}

#[test]
fn a_lost_undo_row_or_kept_memory_is_noticed() {
    super::assert_noticed(Mistake::LoseUndoRows, "the data differs", run);
    super::assert_noticed(Mistake::LoseKeptMemory, "the data differs", run);
}

//! Seeded simulation of leases, sessions and watches on whole clusters that crash, pause, are partitioned and
//! lose their disks.
//!
//! This is a workload of the raft simulation. The committed log is applied by the real code of `machine`.
//! Hubs and watchers are real as well: each node has its own, which see what that node has applied. Clients
//! retry requests whose outcome they do not know, and move to other nodes.
//!
//! # Layout
//! - [`model`]: the reference model: the committed log, applied once for all nodes
//! - [`leases`]: clients with leases, and a model of when a lease may end
//! - [`sessions`]: clients with numbered commands
//! - [`idempotency`]: clients with idempotency keys
//! - [`watchers`]: watches that move from node to node
//! - [`payments`]: a workload of its own, for timers and messages between machines
//! - [`upgrades`]: another, for rollbacks and guards
//! - [`bug`]: bugs that are injected to test the checks

mod bug;
mod idempotency;
mod leases;
mod model;
mod payments;
mod sessions;
mod upgrades;
mod watchers;

use std::collections::BTreeMap;

use crate::entry::{Entry, EntryKind};
use crate::id::{GroupId, Index, NodeId, Term};
use crate::machine::batch::{Batch, Operation};
use crate::raft::simulation::workload::{Asked, Fate, Tenant, Token, WorkloadProposal, run_with_tenant};
use crate::raft::simulation::{Repeat, Rng, seeds};

use bug::Mistake;
use idempotency::KeySenders;
use leases::{Holders, LeaseModel};
use model::Truth;
use sessions::Callers;
use watchers::Watchers;

/// Proposes an operation of a client, and returns the token under which its result is reported.
type Propose<'a> = dyn FnMut(Operation) -> Token + 'a;

/// Runs a workload with a seed, and returns its counts.
type Run = fn(u64, Option<Mistake>) -> Vec<(&'static str, u64)>;

/// How often things happened, by name.
#[derive(Default)]
struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    fn add(&mut self, name: &'static str) {
        self.add_times(name, 1);
    }

    fn add_times(&mut self, name: &'static str, times: usize) {
        *self.0.entry(name).or_default() += times as u64;
    }
}

/// The batch of a committed entry, if it carries one.
fn batch_of(entry: &Entry) -> Option<Batch> {
    let has_batch = entry.kind == EntryKind::Batch && !entry.data.is_empty();
    has_batch.then(|| Batch::read(entry.data.clone()).expect("a committed batch can be decoded"))
}

/// Leases, sessions and watches on a simulated cluster.
#[derive(Default)]
struct Coordination {
    groups: BTreeMap<GroupId, Group>,
    mistake: Option<Mistake>,
    last_token: u64,
    /// The group of each request that has no result yet.
    pending: BTreeMap<Token, GroupId>,
}

/// The model and the clients of one group.
#[derive(Default)]
struct Group {
    truth: Truth,
    leases: LeaseModel,
    holders: Holders,
    callers: Callers,
    senders: KeySenders,
    watchers: Watchers,
}

impl Tenant for Coordination {
    fn committed(&mut self, group: GroupId, entry: &Entry, now_ms: u64) {
        let mistake = self.mistake;
        let group = self.groups.entry(group).or_default();
        let Some(done) = group.truth.apply(entry, mistake) else { return };
        group.callers.see(&done);
        group.senders.see(&done);
        group.leases.see(&done, now_ms);
    }

    fn applied(&mut self, node: NodeId, group: GroupId, index: Index) {
        let Group { truth, watchers, .. } = self.groups.entry(group).or_default();
        watchers.applied(node, index, truth);
    }

    fn installed(&mut self, node: NodeId, group: GroupId, index: Index) {
        let Group { truth, watchers, .. } = self.groups.entry(group).or_default();
        watchers.installed(node, index, truth);
    }

    fn started(&mut self, node: NodeId, states: &[(GroupId, Index)]) {
        for &(group, index) in states {
            let Group { truth, watchers, .. } = self.groups.entry(group).or_default();
            watchers.started(node, index, truth);
        }
    }

    fn crashed(&mut self, node: NodeId) {
        self.groups.values_mut().for_each(|group| group.watchers.crashed(node));
    }

    fn leads(&mut self, group: GroupId, term: Term, now_ms: u64) {
        self.groups.entry(group).or_default().leases.leads(term, now_ms);
    }

    fn wants(&mut self, asked: &Asked, rng: &mut Rng) -> Vec<WorkloadProposal> {
        let group = self.groups.entry(asked.group).or_default();
        let mut proposals = Vec::new();
        let mut propose = |operation: Operation| {
            self.last_token += 1;
            let (token, trace) = (Token(self.last_token), asked.now_ms.to_be_bytes().to_vec());
            self.pending.insert(token, asked.group);
            proposals.push(WorkloadProposal { token, operation: Operation { trace, ..operation } });
            token
        };
        group.holders.want(asked, rng, &mut propose);
        group.callers.want(asked, rng, &mut propose);
        group.senders.want(asked, rng, &mut propose);
        group.truth.want(asked, rng, &mut propose);
        group.watchers.look(asked, rng, &group.truth, self.mistake);
        if asked.calm {
            group.leases.check_calm(asked);
        }
        proposals
    }

    fn note_result(&mut self, token: Token, fate: Fate) {
        let group = self.pending.remove(&token).expect("a request has one result");
        let Group { truth, holders, callers, senders, .. } = self.groups.entry(group).or_default();
        let outcome = match fate {
            Fate::Applied(index, offset) => Some(truth.outcome(index, offset).clone()),
            Fate::Never | Fate::Unknown => None,
        };
        holders.note_result(token, outcome.as_ref());
        callers.note_result(token, outcome.as_ref());
        senders.note_result(token, outcome.is_some());
    }

    fn is_settled(&self) -> bool {
        let settled = |group: &Group| {
            group.callers.is_settled()
                && group.senders.is_settled()
                && group.watchers.is_settled(&group.truth)
        };
        self.groups.values().all(settled)
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        let parts = self.groups.values().flat_map(|group| {
            [&group.callers.counts, &group.senders.counts, &group.leases.counts, &group.watchers.counts]
        });
        parts.flat_map(|counts| counts.0.clone()).collect()
    }
}

fn run(seed: u64, mistake: Option<Mistake>) -> Vec<(&'static str, u64)> {
    let tenant = Coordination { mistake, ..Coordination::default() };
    run_with_tenant(seed, Box::new(tenant)).counts()
}

#[test]
fn leases_sessions_and_watches_keep_their_promises_whatever_happens() {
    /// The number of names in the counts.
    const KINDS: usize = 18;
    assert_frequent(seeds(150), KINDS, 10, run);
}

#[test]
fn mistakes_are_noticed() {
    let cases = [
        (Mistake::ApplyAgain, "is applied twice"),
        (Mistake::ForgetKey, "does not have its first outcome"),
        (Mistake::ShareKeys, "is new, but ends with"),
        (Mistake::ForgetTerm, "ends too early"),
        (Mistake::ForgetUser, "a stranger's command"),
        (Mistake::ForgetExpiry, "outlives its end"),
        (Mistake::SkipOnMove, "misses something"),
        (Mistake::RepeatOnMove, "sees it again"),
    ];
    for (mistake, expected) in cases {
        assert_noticed(mistake, expected, run);
    }
}

/// Runs a workload with each seed. Asserts that `kinds` things happen at least `times_min` times in all,
/// unless a single seed is repeated.
fn assert_frequent(seeds: Vec<u64>, kinds: usize, times_min: u64, run: Run) {
    let mut total = Counts::default();
    for &seed in &seeds {
        let _repeat = Repeat(seed);
        run(seed, None).into_iter().for_each(|(name, count)| total.add_times(name, count as usize));
    }
    println!("{:?}", total.0);
    let frequent = total.0.values().filter(|count| **count >= times_min).count();
    assert!(seeds.len() == 1 || frequent == kinds, "some things happened fewer than {times_min} times");
}

/// Asserts that a run with the mistake panics with the `expected` words, for one of the first seeds.
fn assert_noticed(mistake: Mistake, expected: &str, run: Run) {
    const SEEDS_MAX: u64 = 300;
    let finds = |seed: &u64| {
        let panic = std::panic::catch_unwind(|| drop(run(*seed, Some(mistake)))).err();
        let said = panic.and_then(|panic| panic.downcast_ref::<String>().cloned());
        said.is_some_and(|said| said.contains(expected))
    };
    let seed = (1..=SEEDS_MAX).find(finds);
    assert!(seed.is_some(), "{mistake:?} is not noticed in {SEEDS_MAX} seeds");
    println!("{mistake:?} is noticed by seed {}", seed.unwrap_or_default());
}

//! Applies seeded logs with and without shortcuts, and compares the outcomes and the states.
//!
//! The logs have refusals, crashes, inputs that run out of fuel, and entries that replace those of a former
//! leader. The replica with shortcuts leads; the other one follows.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Rig, command, entry};
use crate::entry::Entry;
use crate::error::Error;
use crate::id::{Index, Term};
use crate::machine::apply::BatchError;
use crate::machine::batch::{Act, Batch, ExhaustionDecision, Operation};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::node::replica::Replica;
use crate::node::replica::applier::Applier;
use crate::node::rpc::OutcomeWithReason;
use crate::raft::Role;
use crate::raft::simulation::{Repeat, Rng, seeds};

const ENTRIES: u64 = 40;
const SEEDS: u64 = 20;

/// A command that no budget suffices for, and one that completes only with a larger budget.
const ENDLESS: &str = "times 1000000000 add 1";
const COSTLY: &str = "times 200 add 1";

/// A fault that the test plants in the applier after each speculation.
#[derive(Clone, Copy, Debug)]
enum Bug {
    /// Keeps the result for the entry of the next term at the same index.
    IgnoresTerm,
    /// Writes the rows before the commit.
    WritesEarly,
    /// Fails an input that ran out of fuel without a decision in the log.
    DecidesAlone,
}

/// A committed entry, and the uncommitted one that it has replaced.
struct Slot {
    committed: Entry,
    replaced: Option<Entry>,
}

/// A batch of commands, and the decision that one of them needs.
fn commands(rng: &mut Rng, index: u64) -> (Vec<Operation>, Option<ExhaustionDecision>) {
    let count = 1 + rng.below(4);
    let mut operations = Vec::from_iter((0..count).map(|_| {
        let number = rng.below(100);
        let text: String = match rng.below(10) {
            0 => "break".into(),
            1 => "mend".into(),
            2 => format!("fragile add {number}"),
            3 => format!("refuse add {number}"),
            4 => format!("note {number}"),
            5 => format!("add -{number}"),
            _ => format!("add {number}"),
        };
        command(&text)
    }));
    let decision = rng.one_in(6).then(|| {
        let (offset, exhausted) = (rng.below(count) as u32, rng.one_in(2));
        operations[offset as usize] = command(if exhausted { ENDLESS } else { COSTLY });
        ExhaustionDecision { index, offset, exhausted, ..ExhaustionDecision::default() }
    });
    (operations, decision)
}

fn generate(rig: &Rig, rng: &mut Rng) -> Vec<Slot> {
    let mut log = vec![Slot { committed: rig.creation(), replaced: None }];
    let (mut index, mut term, mut undecided) = (1, 1, VecDeque::new());
    while index < ENTRIES || !undecided.is_empty() {
        index += 1;
        let replaced = rng.one_in(4).then(|| entry(index, term, commands(rng, index).0));
        term += u64::from(replaced.is_some());
        let committed = if let Some(decision) = undecided.pop_front_if(|_| rng.one_in(2)) {
            entry(index, term, vec![Act::Verdict(decision).into()])
        } else if replaced.is_some() && rng.one_in(3) {
            Entry { data: Bytes::new(), ..entry(index, term, Vec::new()) }
        } else {
            let (operations, decision) = commands(rng, index);
            undecided.extend(decision);
            entry(index, term, operations)
        };
        log.push(Slot { committed, replaced });
    }
    log
}

/// How often each case has occurred.
type Cases = BTreeMap<&'static str, u64>;

/// A replica, and the clients of all its operations.
struct Subject<'a> {
    rig: &'a Rig,
    replica: Arc<Replica>,
    clients: VecDeque<oneshot::Receiver<Result<OutcomeWithReason, Error>>>,
}

impl Subject<'_> {
    fn commit(&mut self, entry: &Entry) {
        let mut job = self.rig.job(vec![entry.clone()]);
        for _ in Batch::read(entry.data.clone()).unwrap().operations {
            let (waiter, client) = oneshot::channel();
            job.entries[0].waiters.push(Some(waiter));
            self.clients.push_back(client);
        }
        self.replica.push(job);
    }

    fn work(&self) {
        while self.replica.work(self.rig.context(), || false) {}
    }

    /// Offers an uncommitted entry. If it has run, returns whether it completed.
    fn offer(&self, entry: &Entry, is_quick: bool, bug: Option<Bug>) -> Option<bool> {
        self.rig.set_role(&self.replica, Role::Leader, entry.term);
        self.replica.push_uncommitted(entry.clone());
        self.work();
        let mut applier = self.replica.applier();
        let Applier { speculation, executor, .. } = &mut *applier;
        let ran = speculation.as_mut().filter(|ran| ran.entry == (entry.index, entry.term))?;
        // The seed decides, instead of this computer's speed.
        ran.is_quick = is_quick && ran.result.is_ok();
        match (bug, &ran.result) {
            (Some(Bug::IgnoresTerm), _) => ran.entry.1 = Term(entry.term.0 + 1),
            (Some(Bug::WritesEarly), Ok(applied)) => {
                let rows = applied.writes.iter().map(|it| (it.table, &*it.key, it.value.as_deref()));
                self.rig.context().state.write(self.replica.group, rows, &applied.head).unwrap();
            }
            (Some(Bug::DecidesAlone), Err(BatchError::Overran { offset, .. })) => {
                executor.plans().fail(entry.index, *offset, HostCode::Exhausted);
            }
            _ => {}
        }
        Some(ran.result.is_ok())
    }

    /// The outcomes that clients have received since the last call.
    fn outcomes(&mut self) -> Vec<OutcomeAt> {
        let mut outcomes = Vec::new();
        while let Some(Ok(answer)) = self.clients.front_mut().map(oneshot::Receiver::try_recv) {
            outcomes.push(answer.unwrap().applied);
            self.clients.pop_front();
        }
        outcomes
    }
}

fn run(rig: &Rig, seed: u64, bug: Option<Bug>, cases: &mut Cases) {
    let mut rng = Rng(seed);
    let log = generate(rig, &mut rng);
    let [mut plain, mut hasty] =
        [(); 2].map(|()| Subject { rig, replica: rig.detached(), clients: VecDeque::new() });
    let mut count = |case, has_occurred| *cases.entry(case).or_default() += u64::from(has_occurred);
    let state = |subject: &Subject| subject.replica.read_state().applied;
    for (at, Slot { committed, replaced }) in log.iter().enumerate() {
        let ran = replaced.as_ref().and_then(|entry| hasty.offer(entry, rng.one_in(2), bug));
        count("a result is replaced", ran == Some(true));
        count("an overrun is replaced", ran == Some(false));
        if !committed.data.is_empty() && !rng.one_in(if replaced.is_some() { 2 } else { 8 }) {
            let ran = hasty.offer(committed, rng.one_in(2), bug);
            let is_costly =
                Batch::read(committed.data.clone()).unwrap().operations.contains(&command(COSTLY));
            count("a result is committed", ran == Some(true));
            count("an overrun fails", ran == Some(false) && !is_costly);
            count("an overrun completes", ran == Some(false) && is_costly);
        }
        if let Some(next) = log.get(at + 1).filter(|_| rng.one_in(4)) {
            assert_eq!(hasty.offer(&next.committed, false, bug), None, "it runs ahead of an entry");
        }
        assert_eq!(state(&hasty), state(&plain), "before the commit of entry {}", committed.index);
        plain.commit(committed);
        plain.work();
        hasty.commit(committed);
        count("the committing thread finishes", !hasty.replica.finish(rig.context()));
        hasty.work();
        let outcomes = plain.outcomes();
        assert_eq!(hasty.outcomes(), outcomes, "at entry {}", committed.index);
        assert_eq!(state(&hasty), state(&plain), "after entry {}", committed.index);
        assert_eq!(plain.replica.backlog().awaits_decision, state(&plain).index < committed.index);
        for (case, code) in [("a crash", HostCode::Trapped), ("an exhausted input", HostCode::Exhausted)] {
            count(case, outcomes.iter().any(|it| it.outcome == Outcome::Host(code)));
        }
    }
    assert_eq!((state(&plain).index, plain.clients.len()), (Index(log.len() as u64), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn shortcuts_change_no_outcome_and_no_hash() {
    let (rig, seeds, mut cases) = (Rig::start("courier", |_| {}).await, seeds(SEEDS), Cases::new());
    for &seed in &seeds {
        let _repeat = Repeat(seed);
        run(&rig, seed, None, &mut cases);
    }
    println!("{cases:?}");
    assert!((seeds.len() as u64) < SEEDS || cases.values().all(|count| *count > 0), "{cases:?}");
    rig.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planted_faults_are_caught() {
    let rig = Rig::start("courier", |_| {}).await;
    let fails = |seed, bug| {
        let run = std::panic::AssertUnwindSafe(|| run(&rig, seed, bug, &mut Cases::new()));
        std::panic::catch_unwind(run).is_err()
    };
    for bug in [Bug::IgnoresTerm, Bug::WritesEarly, Bug::DecidesAlone] {
        assert!(
            (1..=SEEDS).any(|seed| fails(seed, Some(bug)) && !fails(seed, None)),
            "{bug:?} is not caught"
        );
    }
    rig.node.shutdown().await;
}

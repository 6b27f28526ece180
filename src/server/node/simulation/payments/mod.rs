//! Ten banks pay each other by messages, on a cluster with all faults of the raft simulation.
//!
//! A reply refunds a payment that was refused or denied, or that crashed its receiver. Timers start payments
//! too. The checks: the total never changes, nothing is applied twice, each pair's order holds, timers fire
//! once and never early, and all outboxes drain when the faults have stopped.
//!
//! Each bank is a machine with a state of its own. The banks are spread over the cluster's one to three
//! groups, and those of a group share its log.
//!
//! # Layout
//! - [`bank`]: the guest; [`branch`]: its machine, applied once for all nodes
//! - [`couriers`]: the leaders' reads and proposals; [`ledger`]: the checks

mod bank;
mod branch;
mod couriers;
mod ledger;

use std::collections::BTreeMap;

use self::bank::{BankId, Command, Conduct, Order, Schedule};
use self::branch::Branch;
use self::couriers::{Couriers, Parcel};
use self::ledger::Ledger;
use super::bug::Mistake;
use super::{Counts, batch_of};
use crate::entry::Entry;
use crate::id::{ClusterVersion, GroupId, Index, NodeId, Term};
use crate::machine::batch::{Batch, Operation};
use crate::machine::outcome::Outcome;
use crate::raft::simulation::workload::{Asked, Fate, Tenant, Token, WorkloadProposal, run_until_settled};
use crate::raft::simulation::{Rng, seeds};

const BANKS: BankId = 10;
/// Clients leave a bank alone while it has this many timers and open payments.
const UNFINISHED_MAX: usize = 6;

/// The banks on a simulated cluster.
#[derive(Default)]
struct Payments {
    branches: Vec<Branch>,
    group_count: u64,
    /// The applied index of each replica.
    applied: BTreeMap<(NodeId, GroupId), Index>,
    /// The latest timestamp in each group's log.
    times_ms: BTreeMap<GroupId, u64>,
    /// By group, index and offset in the batch.
    outcomes: BTreeMap<(GroupId, Index, usize), Outcome>,
    last_token: u64,
    /// The proposals without a result. Those of clients have no parcel.
    pending: BTreeMap<Token, Option<Parcel>>,
    couriers: Couriers,
    ledger: Ledger,
    counts: Counts,
}

impl Payments {
    fn group_of(&self, bank: BankId) -> GroupId {
        GroupId(u64::from(bank) % self.group_count)
    }

    /// The last byte of the trace names the bank.
    fn propose(&mut self, bank: BankId, operation: Operation, parcel: Option<Parcel>) -> WorkloadProposal {
        self.last_token += 1;
        let token = Token(self.last_token);
        self.pending.insert(token, parcel);
        WorkloadProposal { token, operation: Operation { trace: vec![bank], ..operation } }
    }

    /// Draws a client's command for a bank, whose log has the time `now_ms`.
    fn draw_command(&self, bank: BankId, now_ms: u64, rng: &mut Rng) -> Command {
        let flaky = |rng: &mut Rng| Conduct::CrashUntil(if rng.one_in(8) { now_ms + 1_500 } else { 0 });
        let conduct = |rng: &mut Rng| if rng.one_in(8) { Conduct::Refuse } else { flaky(rng) };
        // Most payments go to the next bank, so that lanes have several messages. Some go to the sender.
        let distance = if rng.one_in(3) { rng.below(BANKS.into()) as BankId } else { 1 };
        let (receiver, amount) = ((bank + distance) % BANKS, 1 + rng.below(1_000) as i64);
        let order = Order { receiver, amount, credit: conduct(rng), reply: flaky(rng) };
        let at_ms = (now_ms + rng.below(2_000)).saturating_sub(200);
        match (rng.below(12), self.ledger.timers_of(bank).last()) {
            (0, Some(timer)) => Command::Cancel(timer),
            (1, _) => {
                let schedule = Schedule { at_ms, interval_ms: 100 + rng.below(400), until_ms: at_ms + 1_000 };
                Command::Plan(order, schedule, flaky(rng))
            }
            (2..4, _) => Command::Plan(order, Schedule { at_ms, interval_ms: 0, until_ms: 0 }, flaky(rng)),
            _ => Command::Pay(order, conduct(rng)),
        }
    }

    /// The requests of clients and operators for one bank.
    fn disturb(&mut self, bank: BankId, now_ms: u64, rng: &mut Rng) -> Vec<WorkloadProposal> {
        if rng.one_in(40) {
            self.couriers.set_right(bank, !rng.one_in(5));
        }
        if !rng.one_in(60) || self.ledger.unfinished(bank) >= UNFINISHED_MAX {
            return Vec::new();
        }
        let mut propose = |_| {
            let command = bank::encode(&self.draw_command(bank, now_ms, rng));
            self.propose(bank, Operation::command(command.into()), None)
        };
        (0..3).map(&mut propose).collect()
    }
}

impl Tenant for Payments {
    fn committed(&mut self, group: GroupId, entry: &Entry, _: u64) {
        let Some(batch) = batch_of(entry) else { return };
        let time_ms = batch.time_ms.max(self.times_ms.get(&group).copied().unwrap_or(0));
        self.times_ms.insert(group, time_ms);
        let mut shares: BTreeMap<BankId, (Vec<usize>, Vec<Operation>)> = BTreeMap::new();
        for (offset, operation) in batch.operations.into_iter().enumerate() {
            // The id of the proposal comes first.
            if let [_, _, _, _, _, _, _, _, bank] = operation.trace[..] {
                shares.entry(bank).or_default().extend([(offset, operation)]);
            }
        }
        for (bank, (offsets, operations)) in shares {
            let share = Batch { time_ms, operations, begins_term: false, version: ClusterVersion::NEWEST.0 };
            let booked = self.branches[usize::from(bank)].apply(entry.index, share, self.couriers.mistake);
            for (offset, first) in offsets.into_iter().zip(booked.outcomes) {
                self.outcomes.insert((group, entry.index, offset), first.outcome);
            }
            booked.facts.into_iter().for_each(|fact| self.ledger.see(bank, time_ms, fact, &mut self.counts));
            self.counts.add_times("crash of a timer or reply", booked.crashes);
            self.ledger.check_total(self.branches.iter().map(|branch| branch.balance).sum());
        }
    }

    fn applied(&mut self, node: NodeId, group: GroupId, index: Index) {
        self.applied.insert((node, group), index);
    }

    fn installed(&mut self, node: NodeId, group: GroupId, index: Index) {
        self.applied(node, group, index);
    }

    fn started(&mut self, node: NodeId, states: &[(GroupId, Index)]) {
        self.group_count = states.len() as u64;
        states.iter().for_each(|&(group, index)| self.applied(node, group, index));
    }

    fn crashed(&mut self, node: NodeId) {
        self.couriers.crashed(node);
    }

    fn leads(&mut self, _: GroupId, _: Term, _: u64) {
        self.counts.add("new leader");
    }

    fn wants(&mut self, asked: &Asked, rng: &mut Rng) -> Vec<WorkloadProposal> {
        // Now and then another node acts, as a former leader would that has not noticed its loss.
        if asked.leader_clock.is_none() && (asked.calm || !rng.one_in(300)) {
            return Vec::new();
        }
        let (mut proposals, index) = (Vec::new(), self.applied[&(asked.node, asked.group)]);
        let banks: Vec<BankId> = (0..BANKS).filter(|bank| self.group_of(*bank) == asked.group).collect();
        for &bank in &banks {
            let branch = &self.branches[usize::from(bank)];
            if rng.one_in(4) {
                let operations = self.couriers.serve(asked, bank, branch.rows_at(index), rng);
                let stale = if branch.has_changed_after(index) { operations } else { 0 };
                self.counts.add_times("operation from a stale state", stale);
            }
            if let Some(clock) = asked.leader_clock.filter(|_| asked.busy && !asked.calm) {
                proposals.extend(self.disturb(bank, clock.0, rng));
            }
        }
        self.couriers.post(asked, rng, &mut self.counts);
        for parcel in self.couriers.take_arrived(asked.now_ms, |bank| banks.contains(&bank)) {
            proposals.push(self.propose(parcel.bank, parcel.operation.clone(), Some(parcel)));
        }
        proposals
    }

    fn note_result(&mut self, token: Token, fate: Fate) {
        let Some(parcel) = self.pending.remove(&token).expect("a request has one result") else { return };
        self.counts.add_times("operation with an unknown fate", usize::from(matches!(fate, Fate::Unknown)));
        let outcome = match fate {
            Fate::Applied(index, offset) => {
                Some(self.outcomes[&(self.group_of(parcel.bank), index, offset)].clone())
            }
            Fate::Never | Fate::Unknown => None,
        };
        self.couriers.note_result(parcel, outcome, &mut self.counts);
    }

    fn is_settled(&self) -> bool {
        self.pending.is_empty()
            && self.couriers.is_idle()
            && (0..BANKS).all(|bank| self.ledger.unfinished(bank) == 0)
            && self.branches.iter().all(Branch::is_drained)
    }

    fn counts(&self) -> Vec<(&'static str, u64)> {
        self.counts.0.clone().into_iter().collect()
    }
}

fn run(seed: u64, mistake: Option<Mistake>) -> Vec<(&'static str, u64)> {
    let mut payments = Payments { branches: (0..BANKS).map(Branch::new).collect(), ..Payments::default() };
    payments.couriers.mistake = mistake;
    run_until_settled(seed, Box::new(payments)).counts()
}

#[test]
fn messages_and_timers_keep_their_promises_whatever_happens() {
    /// The number of names in the counts.
    const KINDS: usize = 17;
    super::assert_frequent(seeds(20), KINDS, 10, run);
}

#[test]
fn mistakes_in_numbering_acknowledging_and_firing_are_noticed() {
    let cases = [
        (Mistake::NumberByLeader, "is applied twice"),
        (Mistake::ShareNumbers, "loses its outcome"),
        (Mistake::SwapNumbers, "is out of order"),
        (Mistake::AcknowledgeEarly, "loses its outcome"),
        (Mistake::SwapOutcomes, "has the answer of another payment"),
        (Mistake::AssumeApplied, "the total changes"),
        (Mistake::AssumeFailed, "the total changes"),
        (Mistake::DenyAtSender, "the total changes"),
        (Mistake::FireAhead, "fires early"),
        (Mistake::KeepEntries, "is applied twice"),
        (Mistake::KeepEntries, "fires after its end"),
    ];
    for (mistake, expected) in cases {
        super::assert_noticed(mistake, expected, run);
    }
}

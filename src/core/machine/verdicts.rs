//! Exhaustion decisions: how replicas agree on an input that runs out of fuel, stack or heap.
//!
//! The same input takes a little more of each in another engine, on another processor, or in an instance that
//! was restored elsewhere. So a replica never decides alone that an input ran out. It stops before the batch,
//! but continues to read the log. The group's leader tries the batch again with [`RETRY_BUDGET_FACTOR`] times
//! the budget, and writes to the log whether it completes, before any client has an answer. Every replica
//! follows the decision once it reads it.
//!
//! Promises: an input that completes within the usual budget on any replica completes on all, as long as no
//! engine takes more than [`RETRY_BUDGET_FACTOR`] times what another does. The leader is then always able to
//! complete it too. A replica that waits sees from the leader's next hash check that the leader had no need
//! of a decision, and retries the batch with the budget of a replay.
//!
//! A new leader first reads all entries of former leaders, because one of them may be the decision.
//!
//! The caller must admit decisions to the log whatever its limits on queued operations: the machine is
//! blocked until one arrives.

use std::collections::BTreeMap;

use super::outcome::HostCode;
use crate::id::{Index, Term};
use crate::machine::batch::{Act, Batch, ExhaustionDecision};
use crate::machine::plan::Plans;

/// A leader retries a batch with this many times the usual budget before it decides.
pub const RETRY_BUDGET_FACTOR: u32 = 2;

/// Batches that are known to complete run with this many times the usual budget, in replays too.
pub const REPLAY_BUDGET_FACTOR: u32 = 16;

/// The next step for an input that ran out of budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Continue to read the log, where the decision will be.
    Wait,
    /// Propose this decision, and wait until it is in the log.
    Propose(ExhaustionDecision),
    /// Skip the input.
    PassOver {
        /// The batch.
        index: Index,
        /// The input's offset in it.
        offset: u32,
        /// The input's outcome.
        code: HostCode,
    },
    /// Run the batch again, with a larger budget.
    Retry {
        /// The batch.
        index: Index,
        /// The multiple of the usual budget.
        budget_factor: u32,
        /// Whether each input needs a fresh instance.
        one_by_one: bool,
    },
    /// Halt this replica: a leader completed the input, which here exceeds even the budget of a replay.
    GiveUp,
}

/// Whether a batch that this replica has completed may take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Yes.
    Granted,
    /// Not before this decision is in the log: propose it.
    Propose(ExhaustionDecision),
    /// Not before a decision is in the log.
    Wait,
}

/// Collects the decisions in the log while a replica cannot apply the next entry.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    /// Inputs that fail according to the log.
    failed: BTreeMap<(Index, u32), HostCode>,
    /// Batches that complete according to the log, and whether each input needs a fresh instance.
    completed: BTreeMap<Index, bool>,
    /// The index up to which a leader had applied the log, according to its last hash check.
    passed: Index,
    /// The term of the last entry read.
    newest: Term,
    waiting: Option<BlockingInput>,
}

/// The input that blocks the machine.
#[derive(Clone, Copy, Debug)]
struct BlockingInput {
    index: Index,
    offset: u32,
    /// Its outcome if it fails.
    code: HostCode,
    /// The largest budget with which it was tried, as a multiple of the usual one.
    budget_factor: u32,
    /// The last term in which this replica, as the leader, proposed a decision.
    proposed: Option<Term>,
}

impl Verdicts {
    /// Reads an entry behind the blocked one. Entries without a batch count as well: they show the latest
    /// term. Failed inputs go to `plans` at once, also of batches that were not tried yet: their outcome must
    /// not depend on this replica's engine.
    pub fn read(&mut self, term: Term, batch: Option<&Batch>, plans: &mut Plans) {
        self.newest = self.newest.max(term);
        for operation in batch.into_iter().flat_map(|batch| &batch.operations) {
            match &operation.act {
                Some(Act::Verdict(decision)) if decision.exhausted => {
                    let (index, code) = (Index(decision.index), decision.outcome());
                    self.failed.insert((index, decision.offset), code);
                    plans.fail(index, decision.offset, code);
                }
                Some(Act::Verdict(decision)) => {
                    self.completed.insert(Index(decision.index), decision.one_by_one);
                }
                Some(Act::Beacon(beacon)) => self.passed = self.passed.max(Index(beacon.index)),
                _ => {}
            }
        }
    }

    /// Records that an input of the entry at `index`, which has this `term`, exceeded its budget. `code` is
    /// its outcome if it fails.
    pub fn ran_out(&mut self, (index, term): (Index, Term), offset: u32, code: HostCode, budget_factor: u32) {
        self.newest = self.newest.max(term);
        match &mut self.waiting {
            Some(waiting) if (waiting.index, waiting.offset) == (index, offset) => {
                waiting.budget_factor = waiting.budget_factor.max(budget_factor);
            }
            waiting => {
                *waiting = Some(BlockingInput { index, offset, code, budget_factor, proposed: None });
            }
        }
    }

    /// Whether the machine waits for a decision.
    pub fn is_awaited(&self) -> bool {
        self.waiting.is_some()
    }

    /// Returns the next step. `leads` is the term in which this replica leads the group, if it does.
    pub fn next(&mut self, leads: Option<Term>) -> Next {
        let Some(waiting) = &mut self.waiting else { return Next::Wait };
        let BlockingInput { index, offset, code, budget_factor, proposed, .. } = *waiting;
        if let Some(&code) = self.failed.get(&(index, offset)) {
            return Next::PassOver { index, offset, code };
        }
        let completed = self.completed.get(&index).copied();
        if completed.is_some() || self.passed >= index {
            return match budget_factor {
                REPLAY_BUDGET_FACTOR.. => Next::GiveUp,
                _ => Next::Retry {
                    index,
                    budget_factor: REPLAY_BUDGET_FACTOR,
                    one_by_one: completed.unwrap_or_default(),
                },
            };
        }
        match leads.filter(|leads| *leads == self.newest && proposed != Some(*leads)) {
            None => Next::Wait,
            Some(_) if budget_factor < RETRY_BUDGET_FACTOR => {
                Next::Retry { index, budget_factor: RETRY_BUDGET_FACTOR, one_by_one: false }
            }
            Some(leads) => {
                waiting.proposed = Some(leads);
                let (index, code) = (index.0, code as u32);
                Next::Propose(ExhaustionDecision { index, offset, exhausted: true, code, one_by_one: false })
            }
        }
    }

    /// Decides whether the batch at `index`, which this replica has just completed, may take effect. One that
    /// needed a larger budget may do so only once the log says that it completes: otherwise the next leader,
    /// for which it takes more, could decide that it fails.
    pub fn permit(&mut self, index: Index, leads: Option<Term>, one_by_one: bool) -> Permission {
        let Some(waiting) = self.waiting.as_mut().filter(|waiting| waiting.index == index) else {
            return Permission::Granted;
        };
        let is_decided = self.failed.contains_key(&(index, waiting.offset))
            || self.completed.contains_key(&index)
            || self.passed >= index;
        if is_decided {
            return Permission::Granted;
        }
        let Some(leads) = leads.filter(|leads| *leads == self.newest && waiting.proposed != Some(*leads))
        else {
            return Permission::Wait;
        };
        waiting.proposed = Some(leads);
        let (index, offset) = (index.0, waiting.offset);
        Permission::Propose(ExhaustionDecision { index, offset, one_by_one, ..ExhaustionDecision::default() })
    }

    /// Ends the wait: the blocked entry is applied, or will never be.
    pub fn resolved(&mut self) {
        self.waiting = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::batch::{HashCheck, Operation};

    const INDEX: Index = Index(7);
    const FAILS: ExhaustionDecision =
        ExhaustionDecision { index: 7, offset: 1, exhausted: true, code: 1, one_by_one: false };
    const COMPLETES: ExhaustionDecision = ExhaustionDecision { exhausted: false, code: 0, ..FAILS };

    /// Input 1 of entry 7, which has term 3, exceeded the usual budget.
    fn stopped() -> Verdicts {
        let mut verdicts = Verdicts::default();
        verdicts.ran_out((INDEX, Term(3)), 1, HostCode::Trapped, 1);
        verdicts
    }

    /// Has a replica read an entry of term 3 with this operation.
    fn read(replica: &mut Verdicts, act: Act) {
        let batch = Batch { operations: vec![Operation::from(act)], ..Batch::default() };
        replica.read(Term(3), Some(&batch), &mut Plans::default());
    }

    fn retry(budget_factor: u32) -> Next {
        Next::Retry { index: INDEX, budget_factor, one_by_one: false }
    }

    #[test]
    fn the_leader_tries_again_then_proposes_once_and_all_obey() {
        let (mut leader, mut follower) = (stopped(), stopped());
        assert_eq!(leader.next(Some(Term(3))), retry(2));
        leader.ran_out((INDEX, Term(3)), 1, HostCode::Trapped, 2);
        assert_eq!(leader.next(Some(Term(3))), Next::Propose(FAILS));
        assert_eq!((leader.next(Some(Term(3))), follower.next(None)), (Next::Wait, Next::Wait));
        for replica in [&mut leader, &mut follower] {
            read(replica, Act::Verdict(ExhaustionDecision { offset: 0, ..FAILS }));
            assert_eq!(replica.next(None), Next::Wait, "that decision is on another input");
            read(replica, Act::Verdict(FAILS));
            let code = HostCode::Trapped;
            assert_eq!(replica.next(None), Next::PassOver { index: INDEX, offset: 1, code });
            assert_eq!(replica.permit(INDEX, None, true), Permission::Granted);
        }
    }

    #[test]
    fn a_batch_that_needed_more_takes_effect_once_the_log_says_so() {
        let (mut leader, mut follower) = (stopped(), stopped());
        assert_eq!(leader.next(Some(Term(3))), retry(2));
        assert_eq!(leader.permit(INDEX, Some(Term(3)), false), Permission::Propose(COMPLETES));
        assert_eq!(leader.permit(INDEX, Some(Term(3)), false), Permission::Wait);
        assert_eq!(leader.next(Some(Term(3))), Next::Wait);
        for replica in [&mut leader, &mut follower] {
            read(replica, Act::Verdict(COMPLETES));
            assert_eq!(replica.next(None), retry(REPLAY_BUDGET_FACTOR));
            assert_eq!(replica.permit(INDEX, None, false), Permission::Granted);
        }
        assert_eq!(follower.permit(Index(8), None, false), Permission::Granted, "nothing blocks that batch");
    }

    #[test]
    fn a_new_leader_reads_its_predecessors_entries_and_retries_before_it_decides() {
        let mut replica = stopped();
        assert_eq!(replica.next(Some(Term(5))), Next::Wait, "more entries of the former leader may follow");
        replica.read(Term(5), None, &mut Plans::default());
        assert_eq!(replica.next(Some(Term(5))), retry(2));
        replica.ran_out((INDEX, Term(3)), 1, HostCode::Trapped, 2);
        assert_eq!(replica.next(Some(Term(5))), Next::Propose(FAILS));
        // The proposal was lost with the leadership, which this replica regains in term 8.
        replica.read(Term(8), None, &mut Plans::default());
        assert_eq!((replica.next(None), replica.next(Some(Term(8)))), (Next::Wait, Next::Propose(FAILS)));
    }

    #[test]
    fn a_follower_goes_on_where_its_leader_did() {
        let mut replica = stopped();
        let beacon = |index| Act::Beacon(HashCheck { index, hash: vec![0; 32] });
        read(&mut replica, beacon(6));
        assert_eq!(replica.next(None), Next::Wait);
        read(&mut replica, beacon(7));
        assert_eq!(replica.next(None), retry(REPLAY_BUDGET_FACTOR));
        replica.ran_out((INDEX, Term(3)), 1, HostCode::Trapped, REPLAY_BUDGET_FACTOR);
        assert_eq!(replica.next(None), Next::GiveUp);
    }
}

//! Clients that hold leases, and an independent model of when a lease may end.

use std::collections::{BTreeMap, BTreeSet};

use super::model::Done;
use super::{Counts, Propose};
use crate::id::{ClusterVersion, Term};
use crate::machine::batch::{Act, Grant, Operation, Renew, RenewOutcome};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::{Asked, Token};

/// Times to live, in milliseconds. Some are shorter than an election, some longer.
const TTLS_MS: [u64; 4] = [200, 800, 2_500, 6_000];

/// Limit on the leases held in one group.
const HELD_MAX: usize = 12;

/// After the faults have stopped, an expired lease must be gone within this time. Clusters that put a single
/// operation into each batch are slow, and other clients continue.
const LATE_MAX_MS: u64 = 20_000;

/// Tolerance for times that are truncated to milliseconds.
const ROUNDED_MS: u64 = 3;

/// The largest clock drift in the raft simulation, in percent.
const DRIFT_PERCENT_MAX: u64 = 50;

/// How often new leaders extend a lease that is not renewed.
const EXTENSIONS: u32 = 3;

/// Clients that grant, renew and revoke leases, and attach keys to them.
#[derive(Default)]
pub(super) struct Holders {
    held: Vec<u64>,
    /// A revoked lease, whose id may be requested again.
    gone: Option<u64>,
    /// Requests without a result.
    asked: BTreeSet<Token>,
}

impl Holders {
    pub(super) fn want(&mut self, asked: &Asked, rng: &mut Rng, propose: &mut Propose) {
        if !asked.busy || asked.calm || !rng.one_in(if asked.leader_clock.is_some() { 8 } else { 80 }) {
            return;
        }
        let lease = self.held.get(rng.below(self.held.len().max(1) as u64) as usize).copied();
        let operation = match (rng.below(8), lease) {
            (0..2, _) | (_, None) if self.held.len() < HELD_MAX => {
                let ttl_ms = TTLS_MS[rng.below(4) as usize];
                match self.gone.take() {
                    Some(id) => Act::GrantAs(Grant { ttl_ms, id }).into(),
                    None => Act::Grant(Grant { ttl_ms, id: 0 }).into(),
                }
            }
            (0..5, Some(_)) => {
                let leases = self.held.iter().copied().filter(|_| rng.one_in(2)).collect();
                Act::Renew(Renew { leases }).into()
            }
            (5..7, Some(lease)) => {
                let key = rng.below(5);
                Operation::command(format!("attach {lease} l{key}; emit l{key} {lease}-{key}").into())
            }
            (_, Some(lease)) => {
                self.gone = Some(lease);
                Act::Revoke(lease).into()
            }
            (_, None) => return,
        };
        self.asked.insert(propose(operation));
    }

    pub(super) fn note_result(&mut self, token: Token, outcome: Option<&OutcomeAt>) {
        if !self.asked.remove(&token) {
            return;
        }
        match outcome.map(|first| &first.outcome) {
            Some(Outcome::Ok(answer)) => self.held.extend(Operation::granted(answer)),
            Some(Outcome::Host(HostCode::UnknownLease | HostCode::LeaseInUse)) | None => {}
            Some(other) => panic!("unexpected outcome of a lease operation: {other:?}"),
        }
    }
}

/// A lease, according to the log.
#[derive(Clone, Copy, Debug)]
struct Held {
    ttl_ms: u64,
    /// On the log's clock.
    deadline_ms: u64,
    /// When the leader next checks it, on the log's clock.
    due_ms: u64,
    /// `None` for a lease from before cluster version 7.
    extensions_left: Option<u32>,
    /// The term in which it was last granted, renewed or extended, and the simulated time at which that was
    /// requested or the term began.
    term: Term,
    since_ms: u64,
}

impl Held {
    /// The time that a new leader leaves it, if any.
    fn grace_ms(&self) -> Option<u64> {
        match self.extensions_left {
            None => Some(self.ttl_ms / 3),
            Some(0) => None,
            Some(_) => Some(self.ttl_ms),
        }
    }
}

/// Model of when leases may end.
#[derive(Default)]
pub(super) struct LeaseModel {
    leases: BTreeMap<u64, Held>,
    /// The log's clock at the first batch of the leader's term.
    term_began_ms: u64,
    /// When each term got its leader, in simulated time.
    led_since_ms: BTreeMap<Term, u64>,
    /// Expired leases that still exist after the faults have stopped, and when they were first seen.
    overdue_since_ms: BTreeMap<u64, u64>,
    pub(super) counts: Counts,
}

impl LeaseModel {
    /// Records that a term has a leader.
    pub(super) fn leads(&mut self, term: Term, now_ms: u64) {
        self.led_since_ms.entry(term).or_insert(now_ms);
    }

    /// Checks the effects of an entry against the guarantees for leases.
    pub(super) fn see(&mut self, done: &Done, now_ms: u64) {
        let time_ms = done.time.0;
        if done.begins_term {
            self.term_began_ms = time_ms;
            let longer = self.leases.values().filter(|held| self.end_ms(held) > held.deadline_ms).count();
            self.counts.add_times("lease extended by a new leader", longer);
        }
        for (operation, first) in &done.operations {
            self.follow(operation, &first.outcome, done, now_ms);
        }
        let gone: Vec<u64> =
            self.leases.keys().filter(|id| done.leases.binary_search(id).is_err()).copied().collect();
        for id in gone {
            let held = self.leases.remove(&id).expect("the id is from this map");
            self.check_end(id, &held, done, now_ms);
            self.counts.add("lease ended");
        }
        assert!(done.leases.iter().all(|id| self.leases.contains_key(id)), "a lease that nobody granted");
    }

    fn follow(&mut self, operation: &Operation, outcome: &Outcome, done: &Done, now_ms: u64) {
        let (time_ms, term) = (done.time.0, done.term);
        let since_ms = asked_ms(operation);
        let extensions_left = extensions(done);
        match (&operation.act, outcome) {
            (
                Some(Act::Grant(grant) | Act::GrantAs(grant) | Act::OpenSession(grant)),
                Outcome::Ok(answer),
            ) => {
                let id = Operation::granted(answer).expect("the answer to a grant is an id");
                let (ttl_ms, deadline_ms) = (grant.ttl_ms, time_ms + grant.ttl_ms);
                let held = Held { ttl_ms, deadline_ms, due_ms: deadline_ms, extensions_left, term, since_ms };
                // The same entry may end a lease and grant one with its id.
                if let Some(former) = self.leases.insert(id, held) {
                    assert!(self.end_ms(&former) <= time_ms, "lease {id} is granted twice");
                    self.check_end(id, &former, done, now_ms);
                    self.counts.add("lease ended");
                }
                self.counts.add("lease granted");
            }
            (Some(Act::Renew(renew)), Outcome::Ok(answer)) => {
                let renewed: RenewOutcome = prost::Message::decode(answer.clone()).expect("a valid answer");
                for (id, ttl_ms) in renew.leases.iter().zip(renewed.ttls_ms) {
                    let lives = self.lives(*id, time_ms);
                    assert_eq!(ttl_ms > 0, lives, "lease {id} is renewed only if it is live");
                    if let Some(held) = self.leases.get_mut(id).filter(|_| lives) {
                        let deadline_ms = time_ms + held.ttl_ms;
                        *held = Held { deadline_ms, extensions_left, term, since_ms, ..*held };
                        self.counts.add("lease renewed");
                    }
                }
            }
            (Some(Act::Revoke(id)), outcome) => {
                let revoked = matches!(outcome, Outcome::Ok(_));
                assert_eq!(revoked, self.lives(*id, time_ms), "lease {id} is revoked only if it is live");
                if revoked {
                    self.leases.remove(id);
                    self.counts.add("lease revoked");
                }
            }
            (Some(Act::Expire(expire)), _) => expire.leases.iter().for_each(|id| self.put_off(*id, done)),
            _ => {}
        }
    }

    /// Follows the check of a lease that is due but lives on: an extension is counted then.
    fn put_off(&mut self, id: u64, done: &Done) {
        let is_put_off = |held: &&Held| held.due_ms <= done.time.0 && self.end_ms(held) > done.time.0;
        let Some(mut held) = self.leases.get(&id).filter(is_put_off).copied() else { return };
        held.extensions_left = held.extensions_left.or(extensions(done));
        held.due_ms = self.end_ms(&held);
        if let Some(left) = held.extensions_left.filter(|_| held.due_ms > held.deadline_ms) {
            let (term, since_ms) = (done.term, self.led_since_ms[&done.term]);
            held = Held { deadline_ms: held.due_ms, extensions_left: Some(left - 1), term, since_ms, ..held };
            self.counts.add_times("lease extended for the last time", usize::from(left == 1));
        }
        self.leases.insert(id, held);
    }

    fn end_ms(&self, held: &Held) -> u64 {
        held.deadline_ms.max(held.grace_ms().map_or(0, |grace_ms| self.term_began_ms + grace_ms))
    }

    fn lives(&self, id: u64, time_ms: u64) -> bool {
        self.leases.get(&id).is_some_and(|held| self.end_ms(held) > time_ms)
    }

    /// Checks that an expired lease was due by the log's clock, and that its holder had enough simulated time
    /// to renew it.
    fn check_end(&self, id: u64, held: &Held, done: &Done, now_ms: u64) {
        let end_ms = self.end_ms(held);
        assert!(end_ms <= done.time.0, "lease {id} ends too early: at {} and not at {end_ms}", done.time);
        let passed = |since_ms: u64, least_ms: u64| {
            (now_ms - since_ms) * (100 + DRIFT_PERCENT_MAX) / 100 + ROUNDED_MS >= least_ms
        };
        let whole = passed(held.since_ms, held.ttl_ms);
        let led_since_ms = self.led_since_ms.get(&done.term).filter(|_| done.term != held.term);
        let grace = led_since_ms.is_some_and(|since_ms| passed(*since_ms, held.grace_ms().unwrap_or(0)));
        assert!(whole || grace, "lease {id} ends too early for its holder: {held:?}, now {now_ms}");
    }

    /// Checks that leases end in time, once the faults have stopped.
    pub(super) fn check_calm(&mut self, asked: &Asked) {
        let Some(clock) = asked.leader_clock else { return };
        let overdue: Vec<u64> =
            self.leases.iter().filter(|(_, held)| self.end_ms(held) < clock.0).map(|(id, _)| *id).collect();
        self.overdue_since_ms.retain(|id, _| overdue.contains(id));
        for id in overdue {
            let since_ms = *self.overdue_since_ms.entry(id).or_insert(asked.now_ms);
            assert!(
                asked.now_ms - since_ms < LATE_MAX_MS,
                "lease {id} outlives its end: {:?}",
                self.leases[&id]
            );
        }
    }
}

/// The extensions of a lease that an entry grants or renews.
fn extensions(done: &Done) -> Option<u32> {
    (done.version >= ClusterVersion::OWNERS).then_some(EXTENSIONS)
}

/// When an operation was requested, in simulated time.
fn asked_ms(operation: &Operation) -> u64 {
    let stamp = operation.trace.last_chunk().expect("the trace ends with the time of the request");
    u64::from_be_bytes(*stamp)
}

//! Compares leases with a model, while clients, the machine, the clock and new leaders change them in random
//! order, and the state is saved and restored in between.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::properties::{Stored, command};
use crate::machine::apply::Applied;
use crate::machine::batch::{Act, AppliedState, Batch, Expire, Grant, Operation, Renew, RenewOutcome};
use crate::machine::event;
use crate::machine::lease;
use crate::machine::outcome::Outcome;
use crate::machine::view::{MemoryView, Table};

/// An action on leases.
#[derive(Clone, Debug)]
enum Step {
    Grant(u64),
    /// Under an id that the client chooses: that of a live lease, or one that may have been assigned before.
    GrantAs(u64, usize),
    Timer(u64),
    Renew(Vec<usize>),
    Revoke(usize),
    MachineRevokes(usize),
    Attach(usize, u8),
    Detach(u8),
    /// The leader proposes the end of at most this many of the leases that are due by its clock.
    Expire(usize),
    /// The leader proposes the end of leases that need not be due.
    ExpireAnything(Vec<usize>),
}

/// The time since the last round, whether a new leader begins it, its steps, and whether the state is saved
/// and restored afterwards.
type Round = (u64, bool, Vec<Step>, bool);

fn step() -> impl Strategy<Value = Step> {
    let some = || 0..12_usize;
    prop_oneof![
        4 => (1..60u64).prop_map(Step::Grant),
        2 => (1..60u64, some()).prop_map(|(ttl_ms, place)| Step::GrantAs(ttl_ms, place)),
        2 => (0..60u64).prop_map(Step::Timer),
        3 => proptest::collection::vec(some(), 0..4).prop_map(Step::Renew),
        1 => some().prop_map(Step::Revoke),
        1 => some().prop_map(Step::MachineRevokes),
        4 => (some(), 0..4u8).prop_map(|(lease, key)| Step::Attach(lease, key)),
        1 => (0..4u8).prop_map(Step::Detach),
        4 => (1..4usize).prop_map(Step::Expire),
        1 => proptest::collection::vec(some(), 0..4).prop_map(Step::ExpireAnything),
    ]
}

fn rounds() -> impl Strategy<Value = Vec<Round>> {
    let round = (0..25u64, prop::bool::weighted(0.2), proptest::collection::vec(step(), 0..6), any::<bool>());
    proptest::collection::vec(round, 1..25)
}

/// A lease in the model.
#[derive(Clone, Debug)]
struct Promise {
    ttl_ms: u64,
    deadline_ms: u64,
    timer: bool,
}

#[derive(Default)]
struct Model {
    leases: BTreeMap<u64, Promise>,
    keys: BTreeMap<u8, u64>,
    term_began_ms: u64,
}

impl Model {
    fn end_ms(&self, id: u64) -> Option<u64> {
        let Promise { ttl_ms, deadline_ms, timer } = self.leases.get(&id)?;
        let least_ms = if *timer { 0 } else { self.term_began_ms + ttl_ms / 3 };
        Some(least_ms.max(*deadline_ms))
    }

    /// A client's lease is dead at its end, a timer only when the machine is notified of it.
    fn lives(&self, id: u64, now_ms: u64) -> bool {
        self.leases.get(&id).is_some_and(|promise| promise.timer)
            || self.end_ms(id).is_some_and(|end_ms| end_ms > now_ms)
    }

    fn is_clients(&self, id: u64, now_ms: u64) -> bool {
        self.lives(id, now_ms) && !self.leases[&id].timer
    }

    fn drop_lease(&mut self, id: u64) {
        self.leases.remove(&id);
        self.keys.retain(|_, lease| *lease != id);
    }
}

struct Machine {
    stored: Stored,
    model: Model,
    now_ms: u64,
}

impl Machine {
    fn new() -> Machine {
        let mut machine = Machine { stored: Stored::created(), model: Model::default(), now_ms: 1_000 };
        // The events show in which order leases end.
        machine.apply(false, vec![command("set on-end emit_ended_$lease")]);
        machine
    }

    fn apply(&mut self, begins_term: bool, operations: Vec<Operation>) -> Applied {
        self.stored.apply(&Batch { time_ms: self.now_ms, operations, begins_term, ..Batch::default() })
    }

    /// The id of a lease, the last one assigned, or the next.
    fn id(&self, place: usize) -> u64 {
        let ids: Vec<u64> = self.model.leases.keys().copied().collect();
        ids.get(place).copied().unwrap_or(self.stored.applied_state.leases.last + place as u64 % 2)
    }

    fn operation(&self, step: &Step) -> Operation {
        let ids = |places: &[usize]| places.iter().map(|place| self.id(*place)).collect();
        match step {
            Step::Grant(ttl_ms) => Act::Grant(Grant { ttl_ms: *ttl_ms, id: 0 }).into(),
            Step::GrantAs(ttl_ms, place) => {
                let id = if place % 2 == 0 { self.id(*place) } else { *place as u64 };
                Act::GrantAs(Grant { ttl_ms: *ttl_ms, id }).into()
            }
            Step::Timer(ttl_ms) => command(&format!("grant {ttl_ms}")),
            Step::Renew(places) => Act::Renew(Renew { leases: ids(places) }).into(),
            Step::Revoke(place) => Act::Revoke(self.id(*place)).into(),
            Step::MachineRevokes(place) => command(&format!("revoke {}", self.id(*place))),
            Step::Attach(place, key) => command(&format!("attach {} {}", self.id(*place), name(*key))),
            Step::Detach(key) => command(&format!("detach {}", name(*key))),
            Step::Expire(limit) => {
                let leases = lease::due(&self.stored.view, self.now_ms, *limit).unwrap();
                Act::Expire(Expire { leases }).into()
            }
            Step::ExpireAnything(places) => Act::Expire(Expire { leases: ids(places) }).into(),
        }
    }

    /// Runs a step in a batch of its own, and compares the result with the model.
    fn take(&mut self, step: &Step, begins_term: bool) {
        let operation = self.operation(step);
        if begins_term {
            self.model.term_began_ms = self.now_ms;
        }
        let applied = self.apply(begins_term, vec![operation.clone()]);
        let (model, now_ms) = (&mut self.model, self.now_ms);
        let outcome = &applied.outcomes[0].outcome;
        let done = !matches!(outcome, Outcome::Host(_)) && !answers(outcome, "UnknownLease");
        match (step, operation.act) {
            (Step::GrantAs(ttl_ms, _), Some(Act::GrantAs(grant))) => {
                let is_free = grant.id != 0 && !model.leases.contains_key(&grant.id);
                assert_eq!(done, is_free, "{grant:?}");
                if done {
                    let promise = Promise { ttl_ms: *ttl_ms, deadline_ms: now_ms + ttl_ms, timer: false };
                    model.leases.insert(grant.id, promise);
                }
            }
            (Step::Grant(ttl_ms), _) | (Step::Timer(ttl_ms), _) => {
                let timer = matches!(step, Step::Timer(_));
                let promise = Promise { ttl_ms: *ttl_ms, deadline_ms: now_ms + ttl_ms, timer };
                let id = applied.head.leases.last;
                assert!(model.leases.insert(id, promise).is_none());
            }
            (_, Some(Act::Renew(renew))) => {
                let Outcome::Ok(answer) = outcome else { panic!("{outcome:?}") };
                let renewed: RenewOutcome = prost::Message::decode(answer.clone()).unwrap();
                for (id, ttl_ms) in renew.leases.iter().zip(renewed.ttls_ms) {
                    assert_eq!(ttl_ms > 0, model.is_clients(*id, now_ms), "{id}");
                    if let Some(promise) = model.leases.get_mut(id).filter(|_| ttl_ms > 0) {
                        promise.deadline_ms = now_ms + promise.ttl_ms;
                    }
                }
            }
            (_, Some(Act::Revoke(id))) => {
                assert_eq!(done, model.is_clients(id, now_ms), "{id}");
                if done {
                    model.drop_lease(id);
                }
            }
            (_, Some(Act::Expire(expire))) => self.check_ends(&expire, &applied),
            (Step::MachineRevokes(_), Some(Act::Command(text))) => {
                let id = word(&text, 1).parse().unwrap();
                assert_eq!(done, model.lives(id, now_ms), "{id}");
                if done {
                    model.drop_lease(id);
                }
            }
            (Step::Attach(_, key), Some(Act::Command(text))) => {
                let id = word(&text, 1).parse().unwrap();
                assert_eq!(done, model.lives(id, now_ms), "{id}");
                if done {
                    model.keys.insert(*key, id);
                }
            }
            (Step::Detach(key), _) => drop(model.keys.remove(key)),
            (step, act) => panic!("{step:?} became {act:?}"),
        }
    }

    /// Checks that the listed leases that are due have ended, and no others, by deadline, then id.
    fn check_ends(&mut self, expire: &Expire, applied: &Applied) {
        let listed: BTreeSet<u64> = expire.leases.iter().copied().collect();
        let mut due: Vec<(u64, u64)> =
            listed.into_iter().filter_map(|id| Some((self.model.end_ms(id)?, id))).collect();
        due.retain(|(end_ms, _)| *end_ms <= self.now_ms);
        due.sort_unstable();
        let mut ended_ids = Vec::new();
        for write in applied.writes.iter().filter(|write| write.table == Table::Events) {
            let row = write.value.clone().expect("events are never deleted");
            let events = event::read_row(&write.key, row).expect("a row of events");
            ended_ids.extend(events.iter().map(|event| word(&event.value, 0).parse::<u64>().unwrap()));
        }
        assert_eq!(ended_ids, due.iter().map(|(_, id)| *id).collect::<Vec<_>>());
        due.into_iter().for_each(|(_, id)| self.model.drop_lease(id));
    }

    /// Checks that the rows match the model, and that none is left of a lease that has ended.
    fn check_rows(&self) {
        let ids = lease::ids_after(&self.stored.view, 0, usize::MAX).unwrap();
        assert_eq!(ids, self.model.leases.keys().copied().collect::<Vec<_>>());
        assert_eq!(self.stored.applied_state.leases.live, ids.len() as u64);
        let mut attached = BTreeMap::new();
        for id in &ids {
            for key in lease::attached_in(&self.stored.view, *id, None, usize::MAX).unwrap() {
                assert!(attached.insert(key[0] - b'a', *id).is_none(), "a key is attached twice");
            }
            let due = lease::due(&self.stored.view, self.model.end_ms(*id).unwrap(), usize::MAX).unwrap();
            assert!(due.contains(id), "lease {id} would never be checked");
        }
        assert_eq!(attached, self.model.keys);
        let rows = self.stored.view.rows().filter(|(table, ..)| *table == Table::Leases).count();
        assert_eq!(rows, 2 * ids.len() + 2 * attached.len(), "a row of an ended lease is left");
    }

    /// Encodes and decodes the state.
    fn restore(&mut self) {
        self.stored.applied_state = AppliedState::decode(&self.stored.applied_state.encode()).unwrap();
        let mut copy = MemoryView::default();
        for (table, key, value) in self.stored.view.rows() {
            copy.put(table, key.to_vec(), Some(Bytes::copy_from_slice(value)));
        }
        self.stored.view = copy;
    }
}

fn name(key: u8) -> char {
    char::from(b'a' + key)
}

fn word(text: &[u8], place: usize) -> &str {
    let text = std::str::from_utf8(text).expect("scripts are text");
    text.split(' ').nth(place).expect("the text has this many words")
}

fn answers(outcome: &Outcome, text: &str) -> bool {
    matches!(outcome, Outcome::Ok(answer) if answer == text.as_bytes())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn no_live_lease_ends_no_dead_one_keeps_a_key_and_all_end_in_order(rounds in rounds()) {
        let mut machine = Machine::new();
        for (pause_ms, new_leader, steps, restored) in &rounds {
            machine.now_ms += pause_ms;
            for (place, step) in steps.iter().enumerate() {
                machine.take(step, *new_leader && place == 0);
                machine.check_rows();
            }
            if *restored {
                machine.restore();
            }
        }
        // Every lease ends once it is due.
        machine.now_ms += 1_000;
        let ended = machine.model.leases.len();
        (0..=2 * ended).for_each(|_| machine.take(&Step::Expire(3), false));
        prop_assert!(machine.model.leases.is_empty(), "{:?}", machine.model.leases);
        machine.check_rows();
    }
}

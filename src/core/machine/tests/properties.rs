//! Properties of random batches: the effects of a batch are a function of its inputs and of nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;

use super::script::{World, sent_by};
use crate::id::Digest;
use crate::machine::apply::{self, Applied};
use crate::machine::batch::{Act, AppliedState, Batch, Expire, Grant, Operation};
use crate::machine::call::{CallState, LeaseFailure};
use crate::machine::lease::LeaseCounts;
use crate::machine::outcome::{Context, HostCode, Outcome};
use crate::machine::quota::Owned;
use crate::machine::scripted_guest::ScriptedGuest;
use crate::machine::settings::Settings;
use crate::machine::state_size::StateSize;
use crate::machine::view::{MemoryView, Table, View};

/// An action on one of a few keys, so that inputs affect each other.
fn action() -> impl Strategy<Value = String> {
    let key = "[abc]";
    prop_oneof![
        4 => (key, "[0-9]").prop_map(|(key, value)| format!("set {key} {value}")),
        2 => key.prop_map(|key| format!("get {key}; delete {key}")),
        1 => Just("delete-span a c; scan a - 0 back".to_owned()),
        3 => (key, "[0-9]").prop_map(|(key, value)| format!("emit {key} {value}")),
        2 => (1..400u64).prop_map(|ttl| format!("grant {ttl}")),
        2 => (1..9u64, key).prop_map(|(lease, key)| format!("attach {lease} {key}; remaining {lease}")),
        1 => (1..9u64).prop_map(|lease| format!("revoke {lease}")),
        1 => key.prop_map(|key| format!("detach {key}")),
    ]
}

/// The action that makes a faulty input fail.
fn guilt() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("refuse 7 no"), Just("trap"), Just("loop"), Just("set \"\" x")]
}

fn good_input() -> impl Strategy<Value = String> {
    proptest::collection::vec(action(), 1..4).prop_map(|actions| actions.join("; "))
}

fn bad_input() -> impl Strategy<Value = String> {
    (good_input(), guilt()).prop_map(|(before, guilt)| format!("{before}; {guilt}; set never there"))
}

/// Inputs of a batch; true marks those that the guest or the host ends without effect.
fn inputs() -> impl Strategy<Value = Vec<(String, bool)>> {
    let input = prop_oneof![3 => (good_input(), Just(false)), 1 => (bad_input(), Just(true))];
    proptest::collection::vec(input, 1..6)
}

/// Batches with the time that passes before each.
fn batches() -> impl Strategy<Value = Vec<(u64, Vec<(String, bool)>)>> {
    proptest::collection::vec((0..200u64, inputs()), 1..6)
}

pub(super) fn command(text: &str) -> Operation {
    Operation::command(Bytes::from(text.to_owned()))
}

/// A stored machine in memory.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) applied_state: AppliedState,
    pub(super) view: MemoryView,
}

impl Stored {
    pub(super) fn created() -> Stored {
        let mut machine = Stored::default();
        let create = Operation::create(Digest([7; 32]), Bytes::new());
        machine.apply(&Batch { time_ms: 1_000, operations: vec![create], ..Batch::default() });
        machine
    }

    /// The bytes of all keys and values in the map.
    pub(super) fn size(&self) -> u64 {
        let rows = self.view.rows().filter(|(table, ..)| *table == Table::Store);
        rows.map(|(_, key, value)| (key.len() + value.len()) as u64).sum()
    }

    pub(super) fn apply(&mut self, batch: &Batch) -> Applied {
        let view = Arc::new(self.view.clone());
        let mut guest = ScriptedGuest::default();
        let applied =
            apply::stored(&self.applied_state, self.applied_state.index.next(), batch, view, &mut guest);
        let applied = applied.expect("the scripted guest has no faults");
        self.view.absorb(&applied.writes);
        self.applied_state = applied.head;
        applied
    }
}

/// The batches as a log. Before its commands, each one proposes the end of the leases 1 to 8.
fn log_of(batches: &[(u64, Vec<(String, bool)>)]) -> Vec<Batch> {
    let mut time_ms = 1_000;
    let mut log = Vec::new();
    for (pause, inputs) in batches {
        time_ms += pause;
        let expire = Act::Expire(Expire { leases: (1..9).collect() }).into();
        let commands = inputs.iter().map(|(text, _)| command(text));
        log.push(Batch {
            time_ms,
            operations: std::iter::once(expire).chain(commands).collect(),
            ..Batch::default()
        });
    }
    log
}

proptest! {
    /// The callers are nobody, users of the cluster, end users and an anonymous caller.
    #[test]
    fn no_input_finds_a_global_of_another(
        inputs in proptest::collection::vec(
            ("|!as ann: |!as bob: |!as ~s:a: |!as ~s:b: |!as ~: ", "|; set a 1|; refuse 1 no|; trap"),
            1..20,
        ),
    ) {
        let line = |(caller, end): &(String, String)| format!("{caller}recall a; remember a secret{end}");
        let operations = inputs.iter().map(|input| super::script::operation(&line(input))).collect();
        let version = crate::id::ClusterVersion::NEWEST.0;
        let batch = Batch { time_ms: 1_000, operations, begins_term: false, version };
        let applied = Stored::created().apply(&batch);

        for ((_, end), ended) in inputs.iter().zip(applied.outcomes) {
            match &**end {
                "" | "; set a 1" => prop_assert_eq!(ended.outcome, Outcome::Ok("nothing".into())),
                _ => prop_assert!(!matches!(ended.outcome, Outcome::Ok(_))),
            }
        }
    }

    /// Wherever a limit is set, the size is the sum of all rows, and no command exceeds the limit.
    #[test]
    fn the_size_is_that_of_the_rows(batches in batches(), from in 0..4usize, limit in 1..30u64) {
        let mut machine = Stored::created();
        for (number, mut batch) in log_of(&batches).into_iter().enumerate() {
            if number == from {
                let limit = Settings { state_bytes_max: Some(limit), ..Settings::default() };
                batch.operations.insert(0, Act::Configure(limit).into());
            }
            let before = machine.size();
            machine.apply(&batch);
            let found = StateSize::find(&machine.view).unwrap();
            let expected = StateSize { bytes: machine.size(), next: None };
            prop_assert_eq!(found, (number >= from).then_some(expected));
            prop_assert!(number <= from || machine.size() <= before.max(limit + limit / 8));
        }
    }

    #[test]
    fn the_same_batches_give_the_same_hash_outcomes_and_rows(batches in batches()) {
        let (mut one, mut other) = (Stored::created(), Stored::created());
        for batch in log_of(&batches) {
            let (a, b) = (one.apply(&batch), other.apply(&batch));
            prop_assert_eq!(a.head.hash, b.head.hash);
            prop_assert_eq!((a.outcomes, a.writes), (b.outcomes, b.writes));
        }
        prop_assert!(one.view.rows().eq(other.view.rows()));
    }

    #[test]
    fn guilty_inputs_leave_no_trace_but_their_outcomes(batches in batches()) {
        let (mut all, mut innocent) = (Stored::created(), Stored::created());
        for (batch, (_, inputs)) in log_of(&batches).into_iter().zip(&batches) {
            let mut without = batch.clone();
            let mut guilty = std::iter::once(false).chain(inputs.iter().map(|(_, guilty)| *guilty));
            without.operations.retain(|_| !guilty.next().expect("one for each operation"));
            let (a, b) = (all.apply(&batch), innocent.apply(&without));
            prop_assert_eq!(a.writes, b.writes);
            prop_assert_eq!((a.head.revision, a.head.leases), (b.head.revision, b.head.leases));
            let mut kept = b.outcomes.iter().map(|first| &first.outcome);
            prop_assert_eq!(Some(&a.outcomes[0].outcome), kept.next());
            for (first, (text, guilty)) in a.outcomes[1..].iter().zip(inputs) {
                let outcome = &first.outcome;
                if !guilty {
                    prop_assert_eq!(Some(outcome), kept.next());
                } else if text.contains("refuse") {
                    prop_assert!(matches!(outcome, Outcome::Refused(refusal) if refusal.code == 7));
                } else {
                    let code = if text.contains("loop") { HostCode::Exhausted } else { HostCode::Trapped };
                    prop_assert_eq!(outcome, &Outcome::Host(code));
                }
            }
        }
        prop_assert!(all.view.rows().eq(innocent.view.rows()));
    }

    #[test]
    fn another_history_gives_another_hash(batches in batches(), pick in any::<prop::sample::Index>()) {
        let log = log_of(&batches);
        let mut other = log.clone();
        let changed = pick.index(other.len());
        other[changed].operations.push(command("set z 9"));
        let hash_of = |log: &[Batch]| {
            let mut machine = Stored::created();
            log.iter().for_each(|batch| { machine.apply(batch); });
            machine.applied_state.hash
        };
        prop_assert_ne!(hash_of(&log), hash_of(&other));
    }

    #[test]
    fn a_resident_machine_rebuilt_anywhere_goes_on_as_the_live_one(
        inputs in proptest::collection::vec(resident_input(), 1..12),
        rebuilt_at in proptest::collection::vec(any::<bool>(), 12),
    ) {
        let (mut live, mut rebuilt) = (resident_machine(), resident_machine());
        for (input, rebuild) in inputs.iter().zip(&rebuilt_at) {
            if *rebuild {
                rebuilt.restart();
            }
            let (a, b) = (live.operate(command(input)), rebuilt.operate(command(input)));
            prop_assert_eq!(a.head, b.head);
            prop_assert_eq!((a.outcomes, a.writes), (b.outcomes, b.writes));
            prop_assert_eq!(live.memory(), rebuilt.memory());
        }
    }
}

/// Two users with quotas, and one without.
const USERS: [&str; 3] = ["ann 2 8", "bob 3 16", "root"];

/// Any operation of a client, with the index of its user.
fn user_operation() -> impl Strategy<Value = (usize, Operation)> {
    let grant = |id| Grant { ttl_ms: 150, id };
    let operation = prop_oneof![
        4 => good_input().prop_map(|text| command(&text)),
        1 => bad_input().prop_map(|text| command(&text)),
        4 => ("[abc]", "[a-e]", 1..9).prop_map(|(from, to, size)| {
            command(&format!("delete {from}; set {to} @{size}; emit {to} x"))
        }),
        1 => Just(Act::Grant(grant(0)).into()),
        1 => Just(Act::OpenSession(grant(0)).into()),
        1 => (1..9u64).prop_map(move |id| Act::GrantAs(grant(id)).into()),
        1 => (1..9u64).prop_map(|id| Act::Revoke(id).into()),
        1 => Just(Act::Expire(Expire { leases: (1..9).collect() }).into()),
    ];
    (0..USERS.len(), operation)
}

impl Stored {
    /// Adds up the leases and rows that have an owner, by the keys of their counters.
    fn recount(&self) -> BTreeMap<Vec<u8>, Owned> {
        let row = |table, key: &[u8]| self.view.get(table, key).unwrap().expect("an owned row exists");
        let mut counters: BTreeMap<Vec<u8>, Owned> = BTreeMap::new();
        for (_, key, owner) in self.view.rows().filter(|row| row.0 == Table::Leases) {
            let (leases, bytes) = match key {
                [b'g', id @ ..] => {
                    row(Table::Leases, &[b"l", id].concat());
                    (1, 0)
                }
                [b'r', key @ ..] => (0, key.len() + row(Table::Store, key).len()),
                _ => continue,
            };
            for counter in [[b"u", owner].concat(), b"t".to_vec()] {
                let owned = counters.entry(counter).or_default();
                owned.leases += leases;
                owned.bytes += bytes as u64;
            }
        }
        counters
    }

    /// The stored counters of users, and their total.
    fn counters(&self) -> BTreeMap<Vec<u8>, Owned> {
        let rows = self.view.rows().filter(|row| matches!(row, (Table::Leases, [b't' | b'u', ..], _)));
        rows.map(|(_, key, row)| (key.to_vec(), Owned::decode(row).unwrap())).collect()
    }
}

proptest! {
    #[test]
    fn users_stay_within_their_quotas_and_their_counters_match_the_rows(
        batches in proptest::collection::vec(proptest::collection::vec(user_operation(), 1..8), 1..8),
        users in 2..=USERS.len(),
    ) {
        let mut machine = Stored::created();
        for batch in batches {
            let operations = batch.into_iter().map(|(user, sent)| sent_by(USERS[user % users], sent));
            let time_ms = machine.applied_state.time.0 + 100;
            machine.apply(&Batch { time_ms, operations: operations.collect(), ..Batch::default() });
            let counters = machine.counters();
            prop_assert_eq!(&counters, &machine.recount());
            let owned = |key: &str| counters.get(key.as_bytes()).copied().unwrap_or_default();
            prop_assert!(owned("uann").leases <= 2 && owned("uann").bytes <= 8 + 1);
            prop_assert!(owned("ubob").leases <= 3 && owned("ubob").bytes <= 16 + 2);
            prop_assert_eq!(owned("uroot"), Owned::default());
            // If all users have a quota, everything has an owner.
            let (leases, bytes) = (machine.applied_state.leases.live, machine.size());
            let everything = Owned { leases, bytes, ..Owned::default() };
            prop_assert!(users == USERS.len() || owned("t") == everything);
        }
    }
}

/// An input of a resident machine: remembers, recalls, grants, and perhaps traps.
fn resident_input() -> impl Strategy<Value = String> {
    let step = prop_oneof![
        3 => ("[abc]", "[0-9]").prop_map(|(key, value)| format!("remember {key} {value}")),
        2 => "[abc]".prop_map(|key| format!("recall {key}")),
        1 => Just("grant 50; remaining 1".to_owned()),
        1 => Just("emit a 1".to_owned()),
        1 => Just("trap".to_owned()),
    ];
    proptest::collection::vec(step, 1..5).prop_map(|steps| steps.join("; "))
}

fn resident_machine() -> World {
    let mut machine = World::new("resident");
    machine.operate(Operation::create(Digest([7; 32]), Bytes::new()));
    machine
}

#[test]
fn a_machine_has_as_many_leases_as_the_limit_and_no_more() {
    let grant = |live: u64| {
        let settings = Settings { leases_max: Some(7), ..Settings::default() };
        let applied_state = AppliedState {
            settings,
            leases: LeaseCounts { last: 20, live, sessions: 0 },
            ..AppliedState::default()
        };
        let mut call_state = CallState::for_batch(Arc::new(MemoryView::default()), &applied_state);
        call_state.begin(Context::default());
        call_state.grant(1_000).expect("this is no limit of a call")
    };
    assert_eq!(grant(6), Ok(21));
    assert_eq!(grant(7), Err(LeaseFailure::TooMany));
}

//! The room of strangers for answers and rows, and the erasure of an end user.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use prost::Message;

use super::properties::Stored;
use super::script::operation;
use crate::machine::erasure::{ErasedPart, ErasureStep};
use crate::machine::outcome::{HostCode, Outcome, OutcomeAt};
use crate::machine::quota::{Owned, Quota};
use crate::machine::session::held_bytes_max;
use crate::machine::versions::{Effects, Safeguards, VersionAct};
use crate::machine::view::Table;

const GONE: Outcome = Outcome::Host(HostCode::NumberPassed);
const FULL: Outcome = Outcome::Host(HostCode::UserStateFull);

impl Stored {
    /// Applies a line of a script under the rules of cluster version 10.
    fn line(&mut self, line: &str) -> OutcomeAt {
        self.apply_in(10, 0, vec![operation(line)]).remove(0)
    }

    #[track_caller]
    fn accept(&mut self, line: &str) {
        let outcome = self.line(line).outcome;
        assert!(matches!(outcome, Outcome::Ok(_)), "{line}: {outcome:?}");
    }

    /// Erases a user as a node does, and returns the answers of all steps.
    fn erase(&mut self, user: &str, drops_timers: bool) -> Vec<ErasedPart> {
        let mut step = ErasureStep { user: user.into(), drops_timers, ..ErasureStep::default() };
        let mut parts = Vec::new();
        while parts.is_empty() || !step.cursor.is_empty() {
            let ended = self.apply_in(10, 0, vec![VersionAct::Erase(step.clone().into()).into()]).remove(0);
            let Outcome::Ok(answer) = ended.outcome else { panic!("{ended:?}") };
            let part = ErasedPart::decode(answer).unwrap();
            part.sessions.iter().for_each(|id| self.accept(&format!("!revoke {id}")));
            step.cursor = part.next.clone();
            parts.push(part);
        }
        parts
    }

    /// The keys and values of the host's rows, as text.
    fn host_text(&self) -> String {
        let rows = self.view.rows().filter(|(table, ..)| *table == Table::Leases);
        rows.flat_map(|(_, key, value)| [key, value]).map(String::from_utf8_lossy).collect()
    }

    /// The bytes of state of all owners, in the order of their names.
    fn owned_bytes(&self) -> Vec<u64> {
        self.host_rows(b'u').map(|(_, row)| Owned::decode(row).unwrap().bytes).collect()
    }
}

#[test]
fn at_default_settings_old_answers_make_room_and_their_keys_stay() {
    let mut machine = Stored::created();
    let save = |user: &str, key: u32| format!("!as {user} 9 1000: !key {key}: emit a 1; answer @1000000");
    let others = machine.line(&save("~shop:bob", 0));
    let first = Vec::from_iter((0..40).map(|key| machine.line(&save("~shop:ann", key))));
    assert!(first.iter().all(|first| matches!(first.outcome, Outcome::Ok(_))));
    for (key, first) in (0..).zip(first) {
        let expected = if key < 13 { OutcomeAt { outcome: GONE, ..first } } else { first };
        assert!(machine.line(&save("~shop:ann", key)) == expected, "key {key}");
    }
    assert!(machine.line(&save("~shop:bob", 0)) == others);
    assert_eq!(machine.line("!as ~shop:ann: !key 0: answer x").outcome, Outcome::Host(HostCode::KeyReused));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// A leader that has yet to learn of the cluster's version stamps the former version.
    #[test]
    fn no_dropped_or_erased_answer_lets_a_command_run_twice(
        batches in vec(
            (select(&[9, 10, 10, 10][..]), 0..150u64, 0..8u8,
                vec((select(&["~shop:ann", "~shop:bob", "~", ""][..]), 0..20usize), 1..60)),
            1..10,
        ),
    ) {
        let (mut machine, mut used) = (Stored::created(), BTreeMap::<_, (u64, OutcomeAt)>::new());
        machine.accept("!limit-keys 300 80000");
        for (version, pause_ms, chance, calls) in batches {
            let line = |(user, key): &(&str, usize)| {
                let bytes = [1, 300, 900, 9_000][key % 4];
                operation(&format!("!as {user}: !key {key}: emit a 1; answer @{bytes}"))
            };
            let mut revision = machine.applied_state.revision;
            let outcomes = machine.apply_in(version, pause_ms, calls.iter().map(line).collect());
            let now_ms = machine.applied_state.time.0;
            used.retain(|_, (used_ms, _)| now_ms < *used_ms + 300);
            for (call, ended) in calls.into_iter().zip(outcomes) {
                if let Some((_, first)) = used.get(&call) {
                    let gone = OutcomeAt { outcome: GONE, ..first.clone() };
                    prop_assert!(ended == *first || ended == gone && call.0.starts_with('~'));
                } else if ended.outcome != Outcome::Host(HostCode::TooManyKeys) {
                    revision = revision.next();
                    used.insert(call, (now_ms, ended));
                }
            }
            prop_assert_eq!(machine.applied_state.revision, revision);
            if chance == 0 {
                machine.erase("shop:ann", false);
                prop_assert!(!machine.host_text().contains("shop:ann"));
            }
        }
        machine.apply_in(10, 300, vec![operation("!expire-keys")]);
        prop_assert_eq!(machine.host_text(), "");
    }

    #[test]
    fn shares_never_exceed_their_rows_and_end_with_them(
        inputs in vec(
            (9..=10u64, select(&["~shop:ann 9 99", "~shop:bob 9 999", "~ 9 0", "cid 9 999", "root"][..]),
                vec(("a|bb|ccc", 0..5usize), 0..4)),
            1..30,
        ),
    ) {
        let mut machine = Stored::created();
        for (version, user, writes) in inputs {
            let actions = Vec::from_iter(writes.into_iter().map(|(key, size)| match size {
                0 => format!("delete {key}"),
                _ => format!("set {key} @{}", 20 * size),
            }));
            if actions.is_empty() {
                machine.erase("shop:ann", false);
                prop_assert!(!machine.host_text().contains("shop:ann"));
            } else {
                machine.apply_in(version, 0, vec![operation(&format!("!as {user}: {}", actions.join("; ")))]);
            }
            prop_assert!(machine.owned_bytes().iter().sum::<u64>() <= machine.size());
        }
        machine.accept("delete-span a -");
        prop_assert_eq!(machine.host_text(), "");
    }
}

#[test]
fn each_member_of_a_team_pays_for_only_their_additions_to_its_row() {
    let mut machine = Stored::created();
    let grow = |member: u32, size: u32| format!("!as ~shop:{member:02} 9 100: set t @{}", size - 1);
    machine.accept(&grow(0, 95));
    assert_eq!(machine.apply_in(9, 0, vec![operation(&grow(1, 135))])[0].outcome, FULL);
    machine.accept(&grow(1, 135));
    assert_eq!(machine.owned_bytes(), [95, 40]);
    assert_eq!(machine.line(&grow(0, 175)).outcome, FULL);
    machine.accept(&grow(1, 85));
    assert_eq!(machine.owned_bytes(), [85]);
    (1..=60).for_each(|member| machine.accept(&grow(member, 85 + 10 * member)));
    assert_eq!((machine.owned_bytes().len(), machine.owned_bytes().iter().sum::<u64>()), (32, 685));
    // A value that moves into a history takes its shares along, so the next value counts in full.
    assert_eq!(machine.line("!as ~shop:eve 9 100: set h @684; set t @683").outcome, FULL);
}

#[test]
fn a_frozen_quota_admits_exactly_the_commands_that_do_not_grow_the_state() {
    let mut machine = Stored::created();
    machine.accept("set a @100; set b 1");
    for growth in ["set c 1", "set b 12", "set c 1; emit-delete a"] {
        assert_eq!(machine.line(&format!("!as ~shop:ann 9 0: !key k: {growth}")).outcome, FULL);
    }
    machine.accept("!as ~shop:ann 9 0: set b 2");
    machine.accept("!as ~shop:ann 9 0: !key k: delete a; set deleted a");
}

#[test]
fn unacknowledged_answers_of_an_end_user_are_limited_in_all_sessions_together() {
    let mut machine = Stored::created();
    let send = |numbers: &str| format!("!as ~shop:ann 9 0: !numbered {numbers}: answer @{}", 1 << 19);
    (0..2).for_each(|_| machine.accept("!as ~shop:ann 9 -: !session 1000"));
    let count = held_bytes_max(Quota::default().frozen()) >> 19;
    (1..=count).for_each(|number| machine.accept(&send(&format!("1 {number} 0"))));
    let refused = machine.line(&send("2 1 0"));
    assert_eq!(refused.outcome, Outcome::Host(HostCode::TooManyKeys));
    machine.accept(&send(&format!("1 {} 2", count + 1)));
    assert_eq!(machine.line(&send("2 1 0")), refused);
    machine.accept(&send("2 2 1"));
    (1..=2).for_each(|id| machine.accept(&format!("!revoke {id}")));
    assert_eq!(machine.host_text(), "");
}

#[test]
fn an_erasure_leaves_no_trace_of_its_user_and_spares_the_others() {
    let mut machine = Stored::created();
    let save = |user: &str, key: u32| {
        format!(
            "!as ~shop:{user} 99 9999: !key {key}: set {key}{} 1; grant 9000; \
             schedule 9000 0 answer_of-{user}.; answer of-{user}.",
            user.len()
        )
    };
    for (session, user) in [(1, "ann"), (2, "anne")] {
        machine.accept(&format!("!as ~shop:{user} 99 -: !session 9000"));
        machine.accept(&format!("!as ~shop:{user} 99 -: !numbered {session} 1 0: answer of-{user}. @2000"));
    }
    let first = Vec::from_iter((0..5).map(|key| ["ann", "anne"].map(|user| machine.line(&save(user, key)))));
    let sums = |parts: Vec<ErasedPart>| {
        let counts = |it: &ErasedPart| {
            [it.answers, it.sessions.len() as u64, it.timers, it.entries_left, it.rows_left]
        };
        [0, 1, 2, 3, 4].map(|at| parts.iter().map(|part| counts(part)[at]).sum::<u64>())
    };
    assert_eq!(sums(machine.erase("shop:ann", false)), [5, 1, 0, 5, 5]);
    assert_eq!(sums(machine.erase("shop:ann", true)), [0, 0, 5, 0, 5]);
    assert!(!machine.host_text().replace("anne", "").contains("ann"));
    for (key, [erased, spared]) in (0..).zip(first) {
        assert_eq!(machine.line(&save("ann", key)), OutcomeAt { outcome: GONE, ..erased });
        assert_eq!(machine.line(&save("anne", key)), spared);
    }

    machine.accept("delete 03; delete 13");
    assert_eq!(sums(machine.erase("shop:ann", true)), [0, 0, 0, 0, 3]);

    machine.accept("!safe-upgrade 8 9000 0 0: answer up");
    let parts = machine.erase("shop:anne", true);
    assert!(parts[0].has_kept_state);
    assert_eq!(sums(parts), [5, 1, 5, 0, 5]);
    let kept = Safeguards::read(&machine.view).unwrap().kept_at(0).unwrap().clone();
    assert_eq!(Effects::of_rollback(&machine.view, &kept).unwrap().keys, 0, "a rollback would lose no key");
}

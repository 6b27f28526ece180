//! The memory of hooks and schedules.

use super::properties::Stored;
use crate::machine::batch::{Batch, Operation};
use crate::machine::outcome::Outcome;
use crate::machine::triggers::{EVENT_TTL_MS, Trigger};

/// Whether a trigger's command runs after a pause.
fn runs(machine: &mut Stored, pause_ms: u64, trigger: Trigger) -> bool {
    let operations =
        vec![Operation { idempotency_key: trigger.to_field(), ..Operation::command("answer a".into()) }];
    let time_ms = machine.applied_state.time.0 + pause_ms;
    machine.apply(&Batch { time_ms, operations, version: 10, ..Batch::default() }).outcomes[0].outcome
        == Outcome::Ok("a".into())
}

#[test]
fn an_event_is_remembered_for_its_time_and_then_takes_no_room() {
    let mut machine = Stored::created();
    let steps = [(0, 1), (EVENT_TTL_MS - 1, 2), (0, 1), (1, 3), (0, 2), (0, 1), (EVENT_TTL_MS, 4)];
    let results = steps.map(|(pause_ms, id)| runs(&mut machine, pause_ms, Trigger::Event(id)));
    assert_eq!(results, [true, true, false, true, false, true, true]);
    assert_eq!(machine.view.rows().filter(|(_, key, _)| key.starts_with(b"T")).count(), 4);
}

/// Seed 4471 of the system test: after a restore, the leader's estimate of the time was ahead of its log.
#[test]
fn an_occurrence_waits_for_its_time() {
    let mut machine = Stored::created();
    let trigger = Trigger::Occurrence { previous_ms: 0, at_ms: machine.applied_state.time.0 + 500 };
    assert_eq!([499, 1, 0].map(|pause_ms| runs(&mut machine, pause_ms, trigger)), [false, true, false]);
}

#[test]
fn an_occurrence_runs_only_after_the_one_that_its_leader_has_seen() {
    let mut machine = Stored::created();
    let results = [(0, 10), (0, 10), (20, 30), (10, 20), (0, 10)]
        .map(|(previous_ms, at_ms)| runs(&mut machine, 30, Trigger::Occurrence { previous_ms, at_ms }));
    assert_eq!(results, [true, false, false, true, false]);
}

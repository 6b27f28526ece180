//! Properties of outboxes under random operations, many of which are early, late or repeated.

use std::collections::BTreeMap;

use proptest::prelude::*;
use prost::Message;

use super::outbox_script::entries;
use super::properties::Stored;
use super::script::operation;
use crate::machine::batch::{Act, Batch};
use crate::machine::outbox::{self, Delivery, Entry, Kind, Lane, Summary};
use crate::machine::quota::Owned;
use crate::machine::versions::Safeguards;
use crate::machine::view::{MemoryView, Table, View};

/// The command of a timer or reply.
const COMMAND: &str = "(set_a_1|trap|refuse_7_no|cancel_[1-6]|send_x_trap_trap|schedule_0_0_trap)(\\+trap)?";

/// A line of a script. Its ids are few, so that they meet entries.
fn line() -> impl Strategy<Value = String> {
    let id = "([1-9]|1[0-2])";
    let ending = "(|||; trap|; refuse 7 no)";
    let status = "(Answered|Refused|Failed|UnknownReceiver|Denied|Unknown)";
    let like = |pattern: String| proptest::string::string_regex(&pattern).expect("a regular expression");
    prop_oneof![
        4 => like(format!("(!as ann 3 9: )?schedule [1-6]000 (0|0|700) {COMMAND}{ending}")),
        5 => like(format!("(!as ann 3 9: )?(send|post) (x|xy|y) body( {COMMAND})?{ending}")),
        1 => like(format!("cancel {id}{ending}")),
        5 => like(format!("!fire {id}( {id}){{0,8}}")),
        4 => like(format!("!settle {id} {status} 0 x{{0,9}}(, {id} {status} 0)?")),
        3 => like(format!("!postpone {id} [1-4]000 (0|2000) busy")),
        3 => like(format!("!(retry|drop) {id}( {id})?")),
        1 => like(format!("!deliver x 1: {id} send y body{ending}")),
        1 => like("!(pause|resume|resume|resume|limit-outbox (600|9000) [1-3])".to_owned()),
        1 => like("!(fork-outbox|resume|resume|resume|resume|resume)".to_owned()),
    ]
}

/// Batches, each with the seconds that pass before it.
fn batches() -> impl Strategy<Value = Vec<(u64, Vec<String>)>> {
    proptest::collection::vec((0..2u64, proptest::collection::vec(line(), 1..7)), 1..14)
}

fn batch(time_ms: u64, lines: &[impl AsRef<str>]) -> Batch {
    let operations = lines.iter().map(|line| operation(line.as_ref())).collect();
    Batch { time_ms, operations, ..Batch::default() }
}

/// The counters that the rows should have. Those that rows cannot show are copied from `stored`.
fn recount(view: &MemoryView, stored: Summary) -> Summary {
    let (waiting, failed) = (entries(view, false), entries(view, true));
    let count = |kinds: &[Kind]| waiting.iter().filter(|entry| kinds.contains(&entry.kind())).count() as u64;
    Summary {
        bytes: waiting.iter().chain(&failed).map(Entry::bytes).sum(),
        timers: count(&[Kind::Timer, Kind::Reply]),
        messages: count(&[Kind::Message]),
        webhooks: count(&[Kind::Webhook]),
        retrying: waiting.iter().filter(|entry| entry.failures() > 0).count() as u64,
        refused: waiting.iter().filter(|entry| entry.refusals() > 0).count() as u64,
        owned: waiting.iter().chain(&failed).filter(|entry| entry.owner.is_some()).count() as u64,
        failed: failed.len() as u64,
        ..stored
    }
}

/// The id, lane and time of all places, as a leader finds them.
fn places(view: &MemoryView) -> Vec<(u64, Lane, u64)> {
    let mut places = Vec::new();
    for (lane, _) in outbox::lanes(view).unwrap() {
        let queued = outbox::due(view, &lane, (0, u64::MAX), usize::MAX).unwrap();
        assert!(!matches!(lane, Lane::Machine(_)) || queued.is_sorted_by_key(|due| due.id), "{queued:?}");
        places.extend(queued.iter().map(|due| (due.id, lane.clone(), due.due_ms)));
    }
    places.sort();
    places
}

proptest! {
    #[test]
    fn the_summary_is_a_recount_and_each_waiting_entry_has_one_place(
        batches in batches(),
        version in 8..=9u64,
    ) {
        let (mut machine, mut time_ms) = (Stored::created(), 1_000);
        for (seconds, lines) in batches {
            time_ms += seconds * 1_000;
            let before = places(&machine.view);
            let applied = machine.apply(&Batch { version, ..batch(time_ms, &lines) });
            let summary = outbox::summary(&machine.view).unwrap().unwrap_or_default();
            prop_assert_eq!(summary, recount(&machine.view, summary));
            let all = [false, true].into_iter().flat_map(|is_failed| entries(&machine.view, is_failed));
            let timers = all.filter(|entry| entry.kind() == Kind::Timer && entry.owner.is_some()).count();
            let owned = machine.view.get(Table::Leases, b"uann").unwrap().unwrap_or_default();
            prop_assert!(timers <= 3 && Owned::decode(&owned[..]).unwrap().leases == timers as u64);

            let (waiting, failed) = (entries(&machine.view, false), entries(&machine.view, true));
            let expected = Vec::from_iter(waiting.iter().map(|entry| (entry.id, entry.lane(), entry.due_ms)));
            prop_assert_eq!(&places(&machine.view), &expected);
            let by_id = BTreeMap::from_iter(waiting.iter().chain(&failed).map(|entry| (entry.id, entry)));
            prop_assert_eq!(by_id.len(), waiting.len() + failed.len(), "no id both waits and has failed");
            prop_assert!(by_id.keys().all(|id| (1..=summary.last_id).contains(id)));

            // A leader learns of each new place from the writes, and need not look before the log's clock.
            let announced = Vec::from_iter(outbox::queued_by(&applied.writes).into_iter().flatten());
            for (_, lane, due_ms) in expected.into_iter().filter(|place| !before.contains(place)) {
                prop_assert!(due_ms >= time_ms && announced.contains(&(lane, due_ms)));
            }
        }
    }

    #[test]
    fn a_stranger_is_charged_exactly_the_bytes_of_its_entries(batches in batches()) {
        let (mut machine, mut time_ms) = (Stored::created(), 1_000);
        for (seconds, lines) in batches {
            time_ms += seconds * 1_000;
            let lines = Vec::from_iter(lines.iter().map(|line| line.replace("ann", "~shop:eve")));
            machine.apply(&Batch { version: 9, ..batch(time_ms, &lines) });
            let all = [false, true].into_iter().flat_map(|is_failed| entries(&machine.view, is_failed));
            let bytes: u64 = all.filter(|entry| entry.owner.is_some()).map(|entry| entry.bytes()).sum();
            let owned = machine.view.get(Table::Leases, b"u\x02eshop:eve").unwrap().unwrap_or_default();
            prop_assert_eq!(Owned::decode(&owned[..]).unwrap().outbox_bytes, bytes);
        }
    }
}

#[test]
fn the_messages_of_one_end_user_count_once_for_the_receivers_guard() {
    let (mut sender, mut receiver) = (Stored::created(), Stored::created());
    let lines = ["~shop:eve", "~", "ann"].map(|user| format!("!as {user} 9 -: send x trap; send x trap"));
    sender.apply(&Batch { version: 9, ..batch(1_000, &lines) });
    let queued = outbox::due(&sender.view, &Lane::Machine("x".into()), (0, u64::MAX), 9).unwrap();
    let operations = vec![Act::Deliver(Delivery::read(&sender.view, "me", &queued).unwrap()).into()];
    receiver.apply(&Batch { version: 9, ..batch(1_000, &["!safe-upgrade 8 0 5000 9: answer"]) });
    receiver.apply(&Batch { version: 9, time_ms: 1_000, operations, ..Batch::default() });
    assert_eq!(Safeguards::read(&receiver.view).unwrap().guard_at(1_000).unwrap().crashes, 1 + 2);
}

#[test]
fn a_delivery_from_outdated_places_does_not_send_a_reply_to_the_receiver() {
    let mut machine = Stored::created();
    machine.apply(&batch(1_000, &["send x body trap"]));
    let queued = outbox::due(&machine.view, &Lane::Machine("x".into()), (0, u64::MAX), 9).unwrap();
    assert_eq!(Delivery::read(&machine.view, "me", &queued).unwrap().messages.len(), 1);
    machine.apply(&batch(1_000, &["!drop 1"]));
    assert_eq!(Delivery::read(&machine.view, "me", &queued).unwrap().messages, []);
}

#[test]
fn pauses_double_up_to_an_hour_and_the_twentieth_crash_is_the_last() {
    let (mut machine, mut pauses_s) = (Stored::created(), Vec::new());
    machine.apply(&batch(1_000, &["schedule 0 0 trap", "!fire 1"]));
    while let Some(timer) = outbox::find(&machine.view, 1).unwrap() {
        pauses_s.push((timer.due_ms - machine.applied_state.time.0) / 1_000);
        machine.apply(&batch(timer.due_ms, &["!fire 1"]));
    }
    assert_eq!(pauses_s, Vec::from_iter((0..12).map(|doublings| 1 << doublings).chain([3_600; 7])));
    assert_eq!(entries(&machine.view, true)[0].attempts, 20);
}

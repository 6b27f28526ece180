//! Tests the certificate with deterministic machines, and with one for each kind of nondeterminism.

use std::cell::Cell;

use super::certificate::{Subjects, certify_in};
use super::difference::{of_replicas, of_ways};
use super::recorder::{InstanceSource, Metered};
use super::run::Subject;
use super::*;
use crate::error::Fault;
use crate::machine::batch::Operation;
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, Input, Instance, QueryView};
use crate::machine::outcome::Context;
use crate::trial::Inspected;
use crate::wasm::describe;
use crate::wasm::guest::WasmGuest;
use crate::wasm::instance::WasmInstance;
use crate::wasm::testing::{COUNTER, KV, NOTES, component_of, guest_text, resident, stored};
use crate::wasm::{Codegen, Compiler, GuestSettings};

fn check(component: &[u8], actions: &[TestAction]) -> Certificate {
    let inspected = Inspected::of(component, &Compiler::InProcess).unwrap();
    certify_in(&subjects_of(&inspected), &inspected, sharing(&inspected, actions)).unwrap()
}

fn subjects_of(inspected: &Inspected) -> Subjects {
    let compile = |codegen| inspected.compile(codegen, &Compiler::InProcess).unwrap();
    Subjects::load(inspected, &compile(Codegen::Optimised), Some(&compile(Codegen::Plain))).unwrap()
}

/// The strictest check: that of a machine that shares its instances.
fn sharing<'a>(inspected: &Inspected, actions: &'a [TestAction]) -> CheckedUse<'a> {
    let creation = Operation::create(inspected.digest, "".into());
    CheckedUse { creation, actions, users: Default::default(), shares_instances: true, seed: 1 }
}

fn commands(texts: &[&'static str]) -> Vec<TestAction> {
    texts.iter().map(|text| TestAction::Command((*text).into())).collect()
}

#[track_caller]
fn holds(certificate: &Certificate) {
    for Comparison { run, difference, .. } in &certificate.comparisons {
        assert_eq!(*difference, None, "{run}");
    }
}

fn comparison<'c>(certificate: &'c Certificate, run: &str) -> &'c Comparison {
    certificate.comparisons.iter().find(|comparison| comparison.run == run).unwrap()
}

/// Returns the difference of one run.
#[track_caller]
fn difference<'c>(certificate: &'c Certificate, run: &str) -> &'c Difference {
    assert!(!certificate.holds());
    let found = comparison(certificate, run).difference.as_ref();
    found.unwrap_or_else(|| panic!("{run} agrees: {certificate:?}"))
}

/// Returns the difference of one run, and asserts that the six others have none.
#[track_caller]
fn only_difference<'c>(certificate: &'c Certificate, run: &str) -> &'c Difference {
    let agreeing = certificate.comparisons.iter().filter(|comparison| comparison.difference.is_none());
    assert_eq!((agreeing.count(), certificate.comparisons.len()), (6, 7), "{certificate:?}");
    difference(certificate, run)
}

#[track_caller]
fn agrees(certificate: &Certificate, run: &str) {
    assert_eq!(comparison(certificate, run).difference, None, "{run}");
}

#[test]
fn the_guests_of_the_gallery_are_deterministic() {
    let examples = commands(&["milk=two pints", "eggs=", "nonsense"]);
    let notes = check(NOTES, &generate(&examples, &describe::words(NOTES), 1, 300));
    holds(&notes);
    assert!(notes.tally.commands_accepted > 50 && notes.tally.refused > 5, "{:?}", notes.tally);
    assert!(notes.tally.events > 50 && notes.cost.fuel.median > 100, "{notes:?}");
    assert!(notes.cost.fuel.worst >= notes.cost.fuel.median && notes.cost.memory_bytes.median >= 65_536);
    let counter = check(COUNTER, &generate(&commands(&["5", "-7"]), &[], 2, 200));
    holds(&counter);
    assert!(counter.tally.commands_accepted > 20, "{:?}", counter.tally);
    let about = |run: &str| comparison(&counter, run).about.clone();
    assert!(!about("failures").starts_with("0 ") && !about("snapshots").starts_with("0 "));
    let kv = check(KV, &generate(&[], &describe::words(KV), 3, 100));
    holds(&kv);
}

#[test]
fn a_counter_in_a_global_of_a_stored_machine_is_caught_in_a_long_batch() {
    let items = "(global $count (mut i32) (i32.const 0))";
    let apply = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store8 (i32.const 128) (i32.add (i32.const 48) (global.get $count)))
        (call $answer (i32.const 128) (i32.const 1))";
    let certificate = check(&stored(&guest_text(items, apply, "(call $ok)")), &commands(&["a", "b", "c"]));
    let found = difference(&certificate, "long batches");
    // The second input of the batch is the second command: the creation is a batch of its own.
    assert_eq!((found.number, found.input.as_str()), (3, "command \"b\""));
    assert_eq!(found.what, "the answer, from byte 0 on");
    assert_eq!((found.expected.as_str(), found.found.as_str()), ("answered \"1\"", "answered \"2\""));
    agrees(&certificate, "another replica");
    agrees(&certificate, "plain code");
}

#[test]
fn a_cache_in_a_global_is_caught_by_its_writes_and_events() {
    // The first input of an instance writes and emits; the others take both as done.
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (import "statehouse:machine/events@0.1.0" "emit" (func $emit (param i32 i32 i32 i32 i32)))
        (global $done (mut i32) (i32.const 0))
        (data (i32.const 512) "key")"#;
    let with = |act: &str| {
        let apply = format!(
            "(if (i32.eqz (global.get $done)) (then {act})) (global.set $done (i32.const 1)) (call $ok)"
        );
        check(&stored(&guest_text(items, &apply, "(call $ok)")), &commands(&["a", "b"]))
    };
    let set = with("(call $set (i32.const 512) (i32.const 3) (i32.const 512) (i32.const 2))");
    let found = difference(&set, "long batches");
    assert_eq!((found.number, found.what.as_str()), (3, "the value written to the key \"key\""));
    assert_eq!((found.expected.as_str(), found.found.as_str()), ("\"ke\"", "not written"));
    let emit = with("(call $emit (i32.const 0) (i32.const 512) (i32.const 3) (i32.const 512) (i32.const 2))");
    let found = difference(&emit, "long batches");
    assert_eq!((found.number, found.what.as_str()), (3, "event 1"));
    assert_eq!((found.expected.as_str(), found.found.as_str()), ("put \"key\" to \"ke\"", "none"));
}

/// The imports of a guest that uses WASI.
const WORLD: &str = "
package test:guest;

world guest {
  include statehouse:machine/WHICH@0.1.0;
  import wasi:clocks/wall-clock@0.2.6;
  import wasi:random/insecure-seed@0.2.6;
}

package wasi:clocks@0.2.6 {
  interface wall-clock {
    record datetime { seconds: u64, nanoseconds: u32 }
    now: func() -> datetime;
  }
}

package wasi:random@0.2.6 {
  interface insecure-seed { insecure-seed: func() -> tuple<u64, u64>; }
}
";

const ASKS: &str = r#"
    (import "wasi:clocks/wall-clock@0.2.6" "now" (func $wall (param i32)))
    (import "wasi:random/insecure-seed@0.2.6" "insecure-seed" (func $seed (param i32)))
    (global $seeded (mut i32) (i32.const 0))"#;

fn asking(world: &str, more: &str, apply: &str) -> Vec<u8> {
    let text = guest_text(&format!("{ASKS}\n{more}"), apply, "(call $ok)");
    component_of(&text, &[&WORLD.replace("WHICH", world)], "guest")
}

#[test]
fn a_clock_and_randomness_are_reported_and_harmless() {
    let both = asking(
        "stored",
        "",
        "(call $wall (i32.const 128)) (call $seed (i32.const 144)) (call $answer (i32.const 128) (i32.const \
         32))",
    );
    holds(&check(&both, &commands(&["a", "b", "c", "d", "e", "f"])));
    let inspected = Inspected::of(&both, &Compiler::InProcess).unwrap();
    let reported: Vec<&str> = inspected.imports.iter().filter_map(|import| describe::given(import)).collect();
    assert!(
        reported.iter().any(|reported| reported.contains("asks the clock: gets the log's")),
        "{reported:?}"
    );
    assert!(reported.iter().any(|reported| reported.contains("asks for random bytes")), "{reported:?}");
}

/// Draws a seed once per instance, like a hash map, and answers two keys in an order that depends on it.
const HASH_ORDER: &str = r#"
    (if (i32.eqz (global.get $seeded)) (then
        (global.set $seeded (i32.const 1)) (call $seed (i32.const 160))))
    (i32.store8 (i32.const 128) (i32.const 97))
    (i32.store8 (i32.const 129) (i32.const 98))
    (if (i32.and (i32.const 1) (i32.load (i32.const 160))) (then
        (i32.store8 (i32.const 128) (i32.const 98))
        (i32.store8 (i32.const 129) (i32.const 97))))
    (call $answer (i32.const 128) (i32.const 2))"#;

#[test]
fn the_order_of_a_hash_map_with_a_random_seed_is_caught() {
    let many: Vec<TestAction> =
        (0..40).map(|number| TestAction::Command(number.to_string().into())).collect();
    let stored = check(&asking("stored", "", HASH_ORDER), &many);
    let found = difference(&stored, "long batches");
    assert_eq!(found.what, "the answer, from byte 0 on");
    let sides = [found.expected.as_str(), found.found.as_str()];
    assert!(
        sides == ["answered \"ab\"", "answered \"ba\""] || sides == ["answered \"ba\"", "answered \"ab\""]
    );
    agrees(&stored, "another replica");

    let resident = check(&asking("resident", NO_STATE, HASH_ORDER), &many);
    agrees(&resident, "long batches");
    assert_eq!(difference(&resident, "snapshots").what, "the answer, from byte 0 on");
}

/// A resident machine that saves nothing.
const NO_STATE: &str = r#"
    (func (export "statehouse:machine/snapshot@0.1.0#save") (result i32)
        (i32.store8 (i32.const 64) (i32.const 0)) (i32.const 64))
    (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32)
        (i32.store8 (i32.const 64) (i32.const 0)) (i32.const 64))"#;

#[test]
fn a_clock_or_generator_that_is_kept_is_caught() {
    // The clock or generator is read once for each instance.
    let kept = |read: &str| {
        format!(
            "(if (i32.eqz (global.get $seeded)) (then (global.set $seeded (i32.const 1)) {read}))
            (call $answer (i32.const 160) (i32.const 8))"
        )
    };
    let mut actions = commands(&["a", "b"]);
    actions.push(TestAction::Advance(60_000));
    actions.extend(commands(&["c", "d"]));
    let clock = check(&asking("resident", NO_STATE, &kept("(call $wall (i32.const 160))")), &actions);
    assert_eq!(difference(&clock, "snapshots").input, "command \"c\"");
    let generator = check(&asking("stored", "", &kept("(call $seed (i32.const 160))")), &actions);
    let found = difference(&generator, "long batches");
    assert_eq!((found.number, found.input.as_str()), (3, "command \"b\""));
}

#[test]
fn queries_are_asked_of_the_same_states_and_one_that_keeps_something_or_writes_is_caught() {
    let items = r#"
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (global $count (mut i32) (i32.const 48)) (@custom "statehouse:checks-caches" "")"#;
    let check_query = |query: &str| {
        let mut actions = commands(&["a", "b"]);
        actions.push(TestAction::Query("one".into()));
        actions.extend(commands(&["c"]));
        actions.push(TestAction::Query("two".into()));
        check(&stored(&guest_text(items, "(call $ok)", query)), &actions)
    };
    let index = check_query(
        "(i64.store (i32.const 128) (local.get $index)) (call $answer (i32.const 128) (i32.const 8))",
    );
    holds(&index);
    assert_eq!((index.tally.queries, index.tally.queries_answered), (2, 2));

    let counts = check_query(
        "(global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store8 (i32.const 128) (global.get $count)) (call $answer (i32.const 128) (i32.const 1))",
    );
    let found = difference(&counts, "one batch each");
    assert_eq!((found.number, found.input.as_str(), found.is_query), (1, "the query \"two\"", true));
    assert_eq!((found.expected.as_str(), found.found.as_str()), ("answered \"1\"", "answered \"2\""));
    assert!(counts.comparisons[0].hint.contains("function of the state"), "{counts:?}");

    let writes =
        check_query("(call $set (i32.const 0) (i32.const 1) (i32.const 0) (i32.const 1)) (call $ok)");
    let found = difference(&writes, "one batch each");
    assert_eq!((found.input.as_str(), found.what.as_str()), ("the query \"one\"", "a query only reads"));
    assert!(found.found.contains("store.set in Query"), "{found:?}");
    assert!(writes.first_trap.unwrap().starts_with("query \"one\" after input 4"));
}

#[test]
fn a_remembered_row_or_user_is_caught() {
    let items = r#"
        (import "statehouse:machine/identity@0.1.0" "user" (func $user (param i32)))
        (import "statehouse:machine/store@0.1.0" "set" (func $set (param i32 i32 i32 i32)))
        (import "statehouse:machine/store@0.1.0" "get" (func $get (param i32 i32 i32)))
        (global $done (mut i32) (i32.const 0)) (@custom "statehouse:checks-caches" "")"#;
    let set = "(call $set (i32.const 0) (i32.const 1) (i32.wrap_i64 (local.get $a)) (local.get $b))
        (call $ok)";
    let (row, user) =
        ("(call $get (i32.const 0) (i32.const 1) (i32.const 200))", "(call $user (i32.const 200))");
    let answer = "(if (i32.eqz (i32.load8_u (i32.const 200))) (then (return (call $ok))))
        (call $answer (i32.load (i32.const 204)) (i32.load (i32.const 208)))";
    let once = |read: &str| {
        format!("(if (i32.eqz (global.get $done)) (then {read})) (global.set $done (i32.const 1)) {answer}")
    };
    let actions = [commands(&["a"; 20]), vec![TestAction::Query("q".into())]].concat();
    let with = |apply: &str, query: &str| {
        check(&component_of(&guest_text(items, apply, query), &[], "stored-extended"), &actions)
    };
    holds(&with(set, &format!("{row} {answer}")));
    let certificate = with(set, &once(row));
    let found = only_difference(&certificate, "one batch each");
    assert_eq!((&*found.expected, &*found.found, found.is_query), ("answered \"a\"", "answered \"\"", true));

    // A query that asks for its user ends the sharing of its instance, and a command does not.
    holds(&with(set, &once(user)));
    assert_eq!(difference(&with(&once(user), "(call $ok)"), "long batches").expected, "answered \"ann\"");
}

#[test]
fn a_state_that_is_not_saved_is_caught() {
    let count = "(global.set $seeded (i32.add (global.get $seeded) (i32.const 1)))
        (i32.store8 (i32.const 128) (i32.add (i32.const 48) (global.get $seeded)))
        (call $answer (i32.const 128) (i32.const 1))";
    let certificate = check(&asking("resident", NO_STATE, count), &commands(&["a", "b", "c"]));
    let found = difference(&certificate, "snapshots");
    assert_eq!((found.number, found.expected.as_str()), (3, "answered \"3\""));
}

#[test]
fn a_refusal_that_leaves_a_trace_in_memory_is_seen_and_a_failure_leaves_none() {
    // Counts in its memory before it traps. That is the guest's mistake, but the same everywhere.
    let items = format!("{NO_STATE} (global $count (mut i32) (i32.const 0))");
    let trap = resident(&guest_text(
        &items,
        "(if (i32.eqz (local.get $case)) (then (return (call $ok))))
        (global.set $count (i32.add (global.get $count) (i32.const 1)))
        (if (i32.eq (i32.load8_u (i32.wrap_i64 (local.get $a))) (i32.const 120)) (then unreachable))
        (call $ok)",
        "(call $ok)",
    ));
    let certificate = check(&trap, &commands(&["a", "x", "b", "x"]));
    holds(&certificate);
    assert_eq!((certificate.tally.trapped, certificate.tally.accepted), (2, 3));
    assert!(certificate.first_trap.as_ref().unwrap().contains("command \"x\""), "{certificate:?}");
}

#[test]
fn a_trapping_input_does_not_hide_state_kept_by_the_others() {
    let items = "(global $count (mut i32) (i32.const 0))";
    let apply = "(if (i32.eqz (local.get $case)) (then (return (call $ok))))
        (if (i32.eq (i32.load8_u (i32.wrap_i64 (local.get $a))) (i32.const 120)) (then unreachable))
        (global.set $count (i32.add (global.get $count) (i32.const 1)))
        (i32.store8 (i32.const 128) (i32.add (i32.const 48) (global.get $count)))
        (call $answer (i32.const 128) (i32.const 1))";
    let component = stored(&guest_text(items, apply, "(call $ok)"));
    let certificate = check(&component, &commands(&["a", "x", "b", "c", "x"]));
    assert_eq!(difference(&certificate, "long batches").input, "command \"c\"");
}

#[test]
fn a_machine_may_use_its_place_in_the_log() {
    // Answers index, offset and time.
    let apply = "(i64.store (i32.const 128) (local.get $index))
        (i32.store (i32.const 136) (local.get $offset))
        (i64.store (i32.const 144) (local.get $time))
        (call $answer (i32.const 128) (i32.const 24))";
    holds(&check(&stored(&guest_text("", apply, "(call $ok)")), &commands(&["a", "b", "c", "d", "e"])));
}

#[test]
fn a_machine_that_is_not_created_gets_no_certificate() {
    let inspected = Inspected::of(COUNTER, &Compiler::InProcess).unwrap();
    let creation = Operation::create(inspected.digest, "many".into());
    let refused =
        certify_in(&subjects_of(&inspected), &inspected, CheckedUse { creation, ..sharing(&inspected, &[]) });
    let why = refused.unwrap_err().to_string();
    assert!(why.contains("not created") && why.contains("whole number"), "{why}");
}

#[test]
fn a_guest_that_goes_to_the_end_of_its_stack_is_caught_by_plain_code_alone() {
    // Calls itself 64 times for each byte of the command. The size of the engine's frames and stack limits
    // the depth, not the guest.
    let items = "(func $deep (param $left i32) (result i32)
        (if (result i32) (local.get $left)
            (then (i32.add (i32.const 1) (call $deep (i32.sub (local.get $left) (i32.const 1)))))
            (else (i32.const 0))))";
    let apply = "(if (i32.eqz (local.get $case)) (then (return (call $ok))))
        (i32.store (i32.const 128) (call $deep (i32.mul (local.get $b) (i32.const 64))))
        (call $answer (i32.const 128) (i32.const 4))";
    let mut lengths: Vec<usize> = (0..20).map(|step| 50 * 6_usize.pow(step) / 5_usize.pow(step)).collect();
    lengths.retain(|length| *length < 2_000);
    let actions: Vec<TestAction> =
        lengths.iter().map(|length| TestAction::Command(vec![b'x'; *length].into())).collect();
    let certificate = check(&stored(&guest_text(items, apply, "(call $ok)")), &actions);
    let found = only_difference(&certificate, "plain code");
    // The first command is number 2, after the creation. The shortest commands overflow neither stack.
    let at = found.number as usize - 2;
    assert!(at > 0 && found.input.contains(&"x".repeat(50)), "{found:?}");
    assert_eq!(found.what, "the outcome");
    let deep = (lengths[at] as u32 * 64).to_le_bytes();
    let answered = format!("answered \"{}\"", deep.escape_ascii());
    let overflowed = |side: &str| side.starts_with("Trapped: ") && side.contains("call stack exhausted");
    let (expected, found_there) = (found.expected.as_str(), found.found.as_str());
    assert!(
        (overflowed(expected) && found_there == answered)
            || (expected == answered && overflowed(found_there)),
        "{found:?}"
    );
    let plain = comparison(&certificate, "plain code");
    assert!(plain.hint.contains("end of its stack"), "{plain:?}");
}

#[test]
fn the_cost_of_an_input_follows_its_work() {
    // Runs a loop `rounds` times and grows its memory by `pages`.
    let costly = |rounds: u32, pages: u32| {
        let items = "(func $work (param $left i32)
            (block $done (loop $more
                (br_if $done (i32.eqz (local.get $left)))
                (local.set $left (i32.sub (local.get $left) (i32.const 1)))
                (br $more))))";
        let apply =
            format!("(call $work (i32.const {rounds})) (drop (memory.grow (i32.const {pages}))) (call $ok)");
        let certificate = check(&stored(&guest_text(items, &apply, "(call $ok)")), &commands(&["a"; 9]));
        holds(&certificate);
        let Cost { fuel, took_ns, memory_bytes } = certificate.cost;
        for spread in [fuel, took_ns, memory_bytes] {
            assert!(spread.median > 0 && spread.worst >= spread.median, "{:?}", certificate.cost);
        }
        certificate.cost
    };
    let (little, more, most) = (costly(1, 0), costly(1_000, 0), costly(1_000_000, 0));
    // A round always costs the same, so the cost without any is the same too.
    let round = (more.fuel.median - little.fuel.median) / 999;
    assert!((4..=12).contains(&round), "{round} for a round of a handful of instructions");
    assert_eq!(most.fuel.median - little.fuel.median, round * 999_999);
    assert_eq!(little.fuel, Spread { worst: little.fuel.median, ..little.fuel }, "all inputs are alike");
    // A million rounds take at least a fraction of a millisecond; one round takes a few microseconds.
    assert!(most.took_ns.median > 2 * little.took_ns.median, "{most:?} {little:?}");
    let spacious = costly(1, 10);
    assert_eq!(little.memory_bytes.median, 2 << 16);
    // An instance grows with each input of its batch.
    assert!(
        spacious.memory_bytes.median >= 12 << 16 && spacious.memory_bytes.worst > 22 << 16,
        "{spacious:?}"
    );
}

/// No guest should cause these differences, so the test changes the records.
#[test]
fn any_difference_between_runs_is_detected() {
    let inspected = Inspected::of(COUNTER, &Compiler::InProcess).unwrap();
    let subject = inspected.load(crate::wasm::testing::engine(), &Compiler::InProcess).unwrap().into();
    let actions = commands(&["1", "2", "x"]);
    let plan = run::Plan {
        digest: inspected.digest,
        creation: Operation::create(inspected.digest, "".into()),
        actions: &actions,
        users: Default::default(),
        shares_instances: false,
        checks_caches: false,
        snapshots_after: [1].into(),
        seed: 1,
        ended: Default::default(),
        fuel: Default::default(),
    };
    let course = run::RunConfig {
        name: "a run",
        places: recorder::PositionMode::Own,
        batching: run::Batching::Each,
        snapshots: run::Snapshots::Taken,
        failures: false,
    };
    let run = || run::run(&course, &plan, &subject).unwrap();
    let good = run();
    assert_eq!((of_ways(&good, &run()), of_replicas(&good, &run())), (None, None));
    let differs = |change: &dyn Fn(&mut run::RunRecord)| {
        let mut other = run();
        change(&mut other);
        let (ways, replicas) = (of_ways(&good, &other), of_replicas(&good, &other));
        (ways.map(|found| found.what), replicas.map(|found| found.what))
    };
    let both = |expected: &str| (Some(expected.to_owned()), Some(expected.to_owned()));
    assert_eq!(differs(&|run| run.steps[1].fuel += 1), (None, Some("the fuel used".into())));
    let shorter = differs(&|run| run.steps.truncate(2));
    assert_eq!(shorter, both("the number of inputs"));
    let hash = differs(&|run| run.hashes[2].1.0[0] ^= 1);
    assert_eq!(hash, (None, Some("the hash of the state after batch 3".into())));
    assert_eq!(differs(&|run| drop(run.saved.insert(1, "as large".into()))), (None, None));
    let saved = differs(&|run| drop(run.saved.insert(1, "less".into())));
    assert_eq!(saved.0.as_deref(), Some("the state saved after line 2 of the commands, from byte 0 on"));
    let halted = differs(&|run| run.halted = Some((3, "it cannot".into())));
    assert_eq!(halted, both("the machine halts"));
    let event = differs(&|run| drop(run.events.remove(&3)));
    assert_eq!(event, both("event 1"));
}

/// Stands for an engine with a bug: counts the inputs cut off on this thread, beyond the life of their
/// instances, and answers with the count.
struct Keeping(WasmInstance);

thread_local! {
    static CUT_OFF: Cell<u32> = const { Cell::new(0) };
}

impl Instance for Keeping {
    fn apply(&mut self, call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        let (call_state, ending) = self.0.apply(call_state, context, input);
        if matches!(ending, Ending::Exhausted(_)) {
            CUT_OFF.set(CUT_OFF.get() + 1);
        }
        match ending {
            Ending::Answer(_) => (call_state, Ending::Answer(format!("{} cut off", CUT_OFF.get()).into())),
            ended => (call_state, ended),
        }
    }

    fn scale_budget(&mut self, factor: u32) {
        self.0.scale_budget(factor);
    }

    fn query(&mut self, call_state: CallState, view: QueryView, request: &[u8]) -> (CallState, Ending) {
        self.0.query(call_state, view, request)
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.0.save(call_state)
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        self.0.restore(call_state)
    }
}

impl Metered for Keeping {
    fn set_input_fuel(&mut self, fuel: u64) {
        self.0.set_input_fuel(fuel);
    }

    fn fuel_used(&self) -> u64 {
        self.0.fuel_used()
    }

    fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

struct KeepingSource(WasmGuest);

impl InstanceSource for KeepingSource {
    fn fresh(&mut self) -> Result<Box<dyn Metered>, Fault> {
        Ok(Box::new(Keeping(self.0.fresh()?)))
    }

    fn prepare(&mut self) {}
}

/// Certifies a component in engines that have such a bug, either all of them or only the one for plain code.
fn certify_keeping(component: &[u8], actions: &[TestAction], only_plain: bool) -> Certificate {
    let inspected = Inspected::of(component, &Compiler::InProcess).unwrap();
    let mut subjects = subjects_of(&inspected);
    let keeping = |subject: &mut Subject| {
        subject.make =
            |module, seed| Box::new(KeepingSource(module.wasm_guest(seed, GuestSettings::default())));
    };
    keeping(subjects.plain.as_mut().unwrap());
    if !only_plain {
        keeping(&mut subjects.first);
        keeping(&mut subjects.second);
    }
    let creation = Operation::create(inspected.digest, "".into());
    certify_in(&subjects, &inspected, CheckedUse { creation, ..sharing(&inspected, actions) }).unwrap()
}

/// A guest has nowhere to keep state beyond its instance, so the engine must be at fault.
#[test]
fn state_that_outlives_a_failed_instance_is_caught_by_failures_alone() {
    let actions: Vec<TestAction> = (0..60).map(|_| TestAction::Command("1".into())).collect();
    let plain = stored(&guest_text("", "(call $ok)", "(call $ok)"));
    for (component, expected) in [
        // Rebuilt from its whole log, it does not answer its first input as before.
        (COUNTER, "in a replay from the same state, the answer, from byte 0 on"),
        (&*plain, "the answer, from byte 0 on"),
    ] {
        let certificate = certify_keeping(component, &actions, false);
        let found = only_difference(&certificate, "failures");
        assert_eq!((found.what.as_str(), found.number == 1), (expected, component == COUNTER), "{found:?}");
        assert_eq!(found.expected, "answered \"0 cut off\"");
        let more = found.found.strip_prefix("answered \"").and_then(|rest| rest.strip_suffix(" cut off\""));
        assert!(more.is_some_and(|more| more.parse::<u32>().is_ok_and(|more| more > 0)), "{found:?}");
    }
}

#[test]
fn code_that_comes_to_something_else_is_caught_by_plain_code_alone() {
    let actions = commands(&["1", "2"]);
    let certificate = certify_keeping(COUNTER, &actions, true);
    let found = only_difference(&certificate, "plain code");
    assert_eq!((found.number, found.what.as_str()), (1, "the answer, from byte 1 on"));
    let sides = ("answered \"0\"", "answered \"0 cut off\"");
    assert_eq!((found.expected.as_str(), found.found.as_str()), sides);
}

//! Tests of the heap's rules, and of calls that end by exiting.

use crate::machine::guest::{Ending, Guest, Instance};
use crate::machine::verdicts::{REPLAY_BUDGET_FACTOR, RETRY_BUDGET_FACTOR};
use crate::wasm::testing::*;
use crate::wasm::{Budget, Compiler, GuestSettings, Limits, inspect};

const TYPES: &str = "(type $bytes (array (mut i8))) (tag $tag) (global $count (mut i32) (i32.const 0))";

/// Answers with the number of calls that the instance has run.
const COUNT: &str = "(global.set $count (i32.add (global.get $count) (i32.const 1)))
    (i32.store (i32.const 128) (global.get $count))
    (call $answer (i32.const 128) (i32.const 1))";

/// Allocates as many MiB as the command has bytes, and catches every exception.
const ALLOCATE: &str = "(block $caught (try_table (catch_all $caught)
        (loop $next
            (drop (array.new_default $bytes (i32.const 1048500)))
            (br_if $next (local.tee $b (i32.sub (local.get $b) (i32.const 1)))))))
    (call $ok)";

fn with_heap(body: &str) -> Vec<u8> {
    stored(&guest_text(TYPES, body, COUNT))
}

fn small_guest(component: &[u8]) -> impl Guest + use<> {
    load(component).wasm_guest([0; 32], GuestSettings { memory_bytes_max: 10 << 20, ..Default::default() })
}

#[test]
fn each_call_with_a_heap_has_a_fresh_instance() {
    let counts = |component: &[u8]| {
        let mut instance = guest(component).fresh().unwrap();
        let pool = load(component).queries([0; 32]);
        let ask = || answer(pool.query(query_frame(), VIEW, b"", Budget { fuel: 9_999, epoch_ticks: 999 }).1);
        [answer(apply_once(&mut instance, b"").1), answer(apply_once(&mut instance, b"").1), ask(), ask()]
            .concat()
    };
    assert_eq!(counts(&with_heap(COUNT)), [1, 1, 1, 1]);
    assert_eq!(
        counts(&stored(&guest_text("(global $count (mut i32) (i32.const 0))", COUNT, COUNT))),
        [1, 2, 1, 1]
    );
    assert_eq!(load(&with_heap(COUNT)).memories().count, 2);
}

#[test]
fn a_command_can_allocate_100_mib_at_the_default_settings() {
    let mut instance = guest(&with_heap(ALLOCATE)).fresh().unwrap();
    for _ in 0..4 {
        answer(apply_once(&mut instance, &[0; 100]).1);
    }
}

#[test]
fn a_full_heap_cannot_be_caught_and_is_an_overrun_that_a_larger_budget_may_complete() {
    let mut guest = small_guest(&with_heap(ALLOCATE));
    let mut completes = |factor, mebibytes| {
        let mut instance = guest.instance_with(factor).unwrap();
        // The instance that replaces the first has the same budget.
        answer(apply_once(instance.as_mut(), b"1").1);
        match apply_once(instance.as_mut(), &vec![0; mebibytes]).1 {
            Ending::Trapped(why) => {
                assert!(instance.overflowed() && why.contains("bytes of memory, the limit"), "{why}");
                false
            }
            ending => answer(ending).is_empty(),
        }
    };
    assert_eq!([completes(1, 7), completes(1, 12)], [true, false]);
    assert_eq!([completes(RETRY_BUDGET_FACTOR, 12), completes(RETRY_BUDGET_FACTOR, 40)], [true, false]);
    assert!(completes(REPLAY_BUDGET_FACTOR, 40));
}

#[test]
fn a_guest_with_a_heap_cannot_learn_that_its_memory_is_full() {
    let huge = "(drop (array.new_default $bytes (i32.const 100000000))) (call $ok)";
    for body in ["(drop (memory.grow (i32.const 200))) (call $ok)", huge] {
        let mut instance = small_guest(&with_heap(body)).instance().unwrap();
        assert!(matches!(apply_once(instance.as_mut(), b"").1, Ending::Trapped(_)), "{body}");
        assert!(instance.overflowed(), "{body}");
    }
}

#[test]
fn an_uncaught_exception_is_a_crash_and_no_overrun() {
    let mut instance = guest(&with_heap("(throw $tag)")).fresh().unwrap();
    let Ending::Trapped(why) = apply_once(&mut instance, b"").1 else { panic!("it did not crash") };
    assert!(why.contains("exception") && !instance.overflowed(), "{why}");
}

#[test]
fn a_throw_costs_its_fuel_also_without_an_allocation() {
    let rethrow = "(local $thrown exnref)
        (local.set $thrown (block $caught (result exnref)
            (try_table (catch_all_ref $caught) (throw $tag)) unreachable))
        (loop $next
            (block $caught (try_table (catch_all $caught) (throw_ref (local.get $thrown))))
            (br_if $next (local.tee $b (i32.sub (local.get $b) (i32.const 1)))))
        (call $ok)";
    let mut instance = guest(&with_heap(rethrow)).fresh().unwrap();
    answer(apply_once(&mut instance, &[0; 1_000]).1);
    assert!((259_000..275_000).contains(&instance.fuel_used()), "{}", instance.fuel_used());
}

#[test]
fn fuel_pays_for_each_frame_and_element_that_the_engine_visits() {
    let fuel = |items: &str, body: &str| {
        let component =
            stored(&guest_text(&format!("{TYPES} {items}"), &format!("{body} (call $ok)"), COUNT));
        let mut instance = guest(&component).fresh().unwrap();
        answer(apply_once(&mut instance, b"").1);
        instance.fuel_used()
    };
    let tables = "(try_table (catch $other 0) ".repeat(100) + "(throw $tag)" + &")".repeat(100);
    assert!(
        fuel("(tag $other)", &format!("(block $end (try_table (catch_all $end) (block {tables})))")) > 650
    );
    let functions = format!("(type $all (array funcref)) (elem $some func {})", "$ok ".repeat(100));
    assert!(fuel(&functions, "(drop (array.new_elem $all $some (i32.const 0) (i32.const 100)))") > 10_000);
}

#[test]
fn a_guest_that_exits_ends_its_call_and_the_next_has_a_fresh_instance() {
    let items = r#"(import "statehouse:machine/process@0.1.0" "answer" (func $exit (param i32 i32)))
        (import "statehouse:machine/process@0.1.0" "refuse" (func $fail (param i32 i32 i32)))
        (global $count (mut i32) (i32.const 0))"#;
    let body = format!(
        "(drop (block (result i32) {COUNT}))
        (if (i32.eq (local.get $b) (i32.const 1)) (then (call $exit (i32.const 128) (i32.const 1))))
        (if (i32.eq (local.get $b) (i32.const 2))
            (then (call $fail (i32.const 7) (i32.const 0) (i32.const 0))))
        (call $answer (i32.const 128) (i32.const 1))"
    );
    let component = component_of(&guest_text(items, &body, "(call $ok)"), &[], "stored-program");
    let mut instance = guest(&component).fresh().unwrap();
    let counts =
        ["", "1", "", "22", ""].map(|command| match apply_once(&mut instance, command.as_bytes()).1 {
            Ending::Refused(refusal) => refusal.code as u8,
            ending => answer(ending)[0],
        });
    assert_eq!(counts, [1, 2, 1, 7, 1]);
}

#[test]
fn refusals_name_the_reason_and_the_remedy() {
    let refusal = |component: &[u8]| {
        inspect(component, &Limits::default(), &Compiler::InProcess).unwrap_err().to_string()
    };
    let snapshot = r#"(func (export "statehouse:machine/snapshot@0.1.0#save") (result i32) (i32.const 0))
        (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32) (i32.const 0))"#;
    let why = refusal(&resident(&guest_text(&format!("{TYPES} {snapshot}"), COUNT, COUNT)));
    assert!(why.contains("never collected") && why.contains("use the world `stored`"), "{why}");

    let clauses = format!("(block $caught (try_table {})) (call $ok)", "(catch $tag $caught)".repeat(17));
    let why = refusal(&with_heap(&clauses));
    assert!(why.contains("17") && why.contains("catch clauses"), "{why}");

    assert!(refusal(&crate::wasm::binary::with_mark(KV, super::MARK)).contains("is reserved"));

    let legacy = wat::parse_str(guest_text(TYPES, "try catch_all end (call $ok)", COUNT)).unwrap();
    let why = refusal(&core_module_of(legacy));
    assert!(why.contains("legacy-exceptions") && why.contains("-wasm-use-legacy-eh=false"), "{why}");
}

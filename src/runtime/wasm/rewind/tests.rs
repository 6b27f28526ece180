//! Compares rewound instances with fresh ones. In tests, each rewind also compares the whole memory with the
//! template.

use std::collections::BTreeMap;

use rustix::param::page_size;

use super::memory::COPIED_PAGES_MAX;
use super::*;
use crate::machine::batch::AppliedState;
use crate::machine::call::CallState;
use crate::wasm::factory::{InstanceCounts, InstanceFactory};
use crate::wasm::instance::{Budget, Live};
use crate::wasm::testing::*;

const BUDGET: Budget = Budget { fuel: 100_000_000, epoch_ticks: u64::MAX };

/// The address of a command's bytes.
const INPUT: &str = "(i32.wrap_i64 (local.get $a))";

const WASI: &str = "
package test:guest;

world guest {
  include statehouse:machine/stored@0.1.0;
  import wasi:cli/stdout@0.2.6;
  import wasi:cli/stdin@0.2.6;
}

package wasi:io@0.2.6 {
  interface error { resource error; }
  interface poll { resource pollable; }
  interface streams {
    use error.{error};
    use poll.{pollable};
    variant stream-error { last-operation-failed(error), closed }
    resource input-stream;
    resource output-stream {
      subscribe: func() -> pollable;
      write: func(contents: list<u8>) -> result<_, stream-error>;
    }
  }
}

package wasi:cli@0.2.6 {
  interface stdout { use wasi:io/streams@0.2.6.{output-stream}; get-stdout: func() -> output-stream; }
  interface stdin { use wasi:io/streams@0.2.6.{input-stream}; get-stdin: func() -> input-stream; }
}
";

/// Runs commands in one instance that is rewound if possible, and each in a fresh instance too.
struct Twins {
    factory: InstanceFactory,
    counts: Arc<InstanceCounts>,
    kept: Option<Live>,
}

impl Twins {
    fn of(component: &[u8]) -> Twins {
        let counts = Arc::<InstanceCounts>::default();
        let factory = InstanceFactory::new(load(component), [7; 32], 256 << 20, counts.clone());
        Twins { factory, counts, kept: None }
    }

    fn of_text(memory_pages: u32, items: &str, apply: &str) -> Twins {
        let memory = format!("(memory (export \"memory\") {memory_pages})");
        Twins::of(&stored(&guest_text_with_memory(&memory, items, apply, "(call $ok)")))
    }

    /// Asserts that both instances end alike, with equal fuel, rows and lines. Returns the ending.
    #[track_caller]
    fn apply(&mut self, bytes: &[u8]) -> String {
        let run = |live: &mut Live| {
            let mut call_state = CallState::for_batch(empty_view(), &AppliedState::default());
            call_state.begin(context(0));
            let (mut call_state, ending) = live.apply(call_state, context(0), &command(bytes), BUDGET);
            (format!("{ending:?}"), live.fuel_used(), call_state.written(), call_state.take_log_lines())
        };
        let mut live = self.kept.take().unwrap_or_else(|| self.factory.make().unwrap());
        let effects = run(&mut live);
        assert_eq!(effects, run(&mut self.factory.make().unwrap()));
        self.kept = self.factory.rewound(live);
        effects.0
    }

    #[track_caller]
    fn assert_counts(&self, rewinds: u64, fresh: &[(&str, u64)]) {
        let fresh = BTreeMap::from_iter(fresh.iter().map(|(reason, count)| (reason.to_string(), *count)));
        assert_eq!((self.counts.rewinds(), self.counts.fresh()), (rewinds, fresh));
    }

    fn private_pages(&self) -> usize {
        self.kept.as_ref().unwrap().private_bytes() / page_size()
    }
}

/// A guest of 16 MiB. A command is a list of addresses: it adds 1 to the byte at each, and answers with the
/// sum of what it has found there. An address with the highest bit is only read.
fn scribbler(items: &str) -> Twins {
    let apply = format!(
        "(local $sum i32) (local $at i32) (local $word i32)
        (loop $next (if (local.get $b) (then
            (local.set $b (i32.sub (local.get $b) (i32.const 4)))
            (local.set $word (i32.load (i32.add {INPUT} (local.get $b))))
            (local.set $at (i32.and (local.get $word) (i32.const 0xffffff)))
            (local.set $sum (i32.add (local.get $sum) (i32.load8_u (local.get $at))))
            (if (i32.ge_s (local.get $word) (i32.const 0))
                (then (i32.store8 (local.get $at) (i32.add (i32.load8_u (local.get $at)) (i32.const 1)))))
            (br $next))))
        (i32.store (i32.const 128) (local.get $sum))
        (call $answer (i32.const 128) (i32.const 4))"
    );
    let data = format!(r#"(data (i32.const 1000000) "{}")"#, "image".repeat(200_000));
    Twins::of_text(256, &format!("{items} {data}"), &apply)
}

fn addresses(all: impl IntoIterator<Item = usize>) -> Vec<u8> {
    all.into_iter().flat_map(|address| (address as u32).to_le_bytes()).collect()
}

#[test]
fn this_computer_passes_the_self_test() {
    assert!(reveals_writes());
}

#[test]
fn writes_and_reads_of_random_pages_leave_nothing() {
    let mut twins = scribbler("");
    for seed in 0..150_u64 {
        let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let mut bytes = vec![0; 4 * (seed as usize % 7)];
        random.fill(&mut bytes);
        // The second call has no fault, and so relies on the list of the first.
        assert_eq!(twins.apply(&bytes), twins.apply(&bytes), "seed {seed}");
    }
    twins.assert_counts(300, &[]);
}

#[test]
fn the_hosts_own_writes_are_undone() {
    let mut twins = Twins::of_text(16, "", "(call $answer (i32.const 500000) (i32.const 1))");
    for bytes in [1, 900_000, 1] {
        twins.apply(&vec![b'x'; bytes]);
    }
    twins.assert_counts(3, &[]);
}

#[test]
fn globals_and_pages_return_to_their_values_after_the_start_function() {
    let mut items = String::new();
    let mut start =
        "(i32.store (i32.const 0) (i32.const 5)) (i32.store (i32.const 70000) (i32.const 6))".to_owned();
    let mut apply = String::new();
    for (number, ty) in ["i32", "i64", "f32", "f64"].into_iter().enumerate() {
        items += &format!("(global ${ty} (mut {ty}) ({ty}.const 1))");
        let double = format!("(global.set ${ty} ({ty}.add (global.get ${ty}) (global.get ${ty})))");
        start += &double;
        apply += &format!("{double} ({ty}.store (i32.const {}) (global.get ${ty}))", 8 + 8 * number);
    }
    items += &format!("(global $v (mut v128) (v128.const i64x2 1 2)) (func $start {start}) (start $start)");
    apply += "(v128.store (i32.const 40) (global.get $v)) (global.set $v (v128.const i64x2 0 0))
        (i32.store (i32.const 56) (i32.load (i32.const 70000))) (i32.store (i32.const 70000) (i32.const 0))
        (call $answer (i32.const 0) (i32.const 60))";

    let mut twins = Twins::of_text(2, &items, &apply);
    assert_eq!(twins.apply(b""), twins.apply(b""));
    twins.assert_counts(2, &[]);
}

#[test]
fn the_pages_of_a_large_call_are_forgotten_but_not_those_of_the_start_function() {
    let start = "(func $start (i32.store8 (i32.const 9000000) (i32.const 6))
        (i32.store8 (i32.const 1500000) (i32.const 0))) (start $start)";
    let mut twins = scribbler(start);
    let small = addresses([9_000_000, 1_500_000]);
    let expected = twins.apply(&small);
    let pages_from = |first: usize, count| addresses((0..count).map(|page| first + page * page_size()));

    // More than a memory may keep.
    twins.apply(&pages_from(100_000, KEPT_BYTES_MAX / page_size() + 1));
    assert_eq!(twins.private_pages(), 2);
    assert_eq!(twins.apply(&small), expected);

    let large = KEPT_BYTES_MAX / page_size() * 9 / 10;
    twins.apply(&pages_from(100_000, large));
    assert!(twins.private_pages() >= large);
    (0..COPIED_PAGES_MAX / large + 1).for_each(|_| assert_eq!(twins.apply(&small), expected));
    assert!(twins.private_pages() < 10, "{}", twins.private_pages());
    assert_eq!(twins.counts.fresh(), BTreeMap::new());
}

#[test]
fn huge_pages_hide_no_write() {
    const MADV_COLLAPSE: i32 = 25;
    let mut twins = scribbler("");
    twins.apply(&addresses([8 << 20]));
    let (memories, _) = twins.kept.as_ref().unwrap().rewinder().memories.as_ref().unwrap();
    let memory = memories[0].mapping();
    let aligned = (memory.address + (8 << 20)) & !((2 << 20) - 1);

    // SAFETY: this advice changes no content. It does at once what the kernel may do at any time.
    let merged = unsafe { Mapping { address: aligned, bytes: 2 << 20 }.advise(MADV_COLLAPSE) };
    assert!(merged.is_err(), "the kernel has made a huge page");
    let neighbours = addresses((0..8).map(|page| aligned - memory.address + page * page_size()));
    assert_eq!(twins.apply(&neighbours), twins.apply(&neighbours));
    twins.assert_counts(3, &[]);
}

#[test]
fn growth_a_trap_and_a_loop_cost_one_instance_each_and_a_refusal_or_a_denial_none() {
    let is = |letter: char| format!("(i32.eq (i32.load8_u {INPUT}) (i32.const {}))", u32::from(letter));
    let apply = format!(
        "(if {} (then (drop (memory.grow (i32.const 1)))))
        (if {} (then (drop (memory.grow (i32.const 60000)))))
        (if {} (then unreachable))
        (if {} (then (loop (br 0))))
        (if {} (then (return (call $refuse (i32.const 3) (i32.const 0) (i32.const 0)))))
        (i32.store (i32.const 128) (memory.size)) (call $answer (i32.const 128) (i32.const 4))",
        is('g'),
        is('d'),
        is('t'),
        is('l'),
        is('r')
    );
    let mut twins = Twins::of_text(2, "", &apply);
    for letter in "-g-t-l-d-r-".bytes() {
        twins.apply(&[letter]);
    }
    twins.assert_counts(8, &[("growth", 1), ("trap", 1), ("budget", 1)]);
}

/// A guest that answers with the number of a new handle, after `rest`. `start` runs in its instantiation.
fn with_handles(start: &str, rest: &str) -> Twins {
    let items = format!(
        r#"(import "wasi:cli/stdout@0.2.6" "get-stdout" (func $stdout (result i32)))
        (import "wasi:cli/stdin@0.2.6" "get-stdin" (func $stdin (result i32)))
        (import "wasi:io/streams@0.2.6" "[method]output-stream.subscribe" (func $on (param i32) (result i32)))
        (import "wasi:io/streams@0.2.6" "[method]output-stream.write" (func $write (param i32 i32 i32 i32)))
        (import "wasi:io/streams@0.2.6" "[resource-drop]output-stream" (func $close (param i32)))
        (func $print (call $write (call $stdout) (i32.const 512) (i32.const 2) (i32.const 256)))
        (func (export "_initialize") {start}) (data (i32.const 512) "hi")"#
    );
    let apply = format!(
        "{rest} (i32.store (i32.const 128) (call $stdout)) (call $answer (i32.const 128) (i32.const 1))"
    );
    Twins::of(&component_of(&guest_text(&items, &apply, "(call $ok)"), &[WASI], "guest"))
}

#[test]
fn a_call_that_prints_or_keeps_handles_is_rewound_and_gets_the_same_numbers() {
    for (start, rest) in [
        ("", "(call $print)"),
        ("", "(drop (call $stdin)) (drop (call $on (call $stdout)))"),
        ("", "(call $close (call $stdout))"),
        // The instantiation leaves a handle, and half a line.
        ("(call $print)", "(call $print)"),
    ] {
        let mut twins = with_handles(start, rest);
        assert_eq!([twins.apply(b""), twins.apply(b"")], [twins.apply(b""), twins.apply(b"")]);
        twins.assert_counts(4, &[]);
    }
}

#[test]
fn a_call_that_disturbs_the_order_of_handles_is_not_rewound() {
    for (start, rest) in [
        ("", "(call $print) (call $print) (call $close (i32.const 1)) (call $close (i32.const 2))"),
        // No handle is left, but the next one would be 2.
        (
            "",
            "(call $print) (call $print) (call $close (i32.const 1)) (call $close (i32.const 2))
            (return (call $ok))",
        ),
        ("(call $print)", "(call $close (i32.const 1)) (return (call $ok))"),
    ] {
        let mut twins = with_handles(start, rest);
        assert_eq!(twins.apply(b""), twins.apply(b""));
        twins.assert_counts(0, &[("handles", 2)]);
    }
}

#[test]
fn a_component_with_other_state_gets_fresh_instances() {
    let segments = r#"(table $t 2 funcref) (elem $e func $ok) (data $d "x")"#;
    let (zero, null) = ("(i32.const 0)", "(ref.null func)");
    for (items, instruction) in [
        (segments, format!("(table.set $t {zero} {null})")),
        (segments, format!("(drop (table.grow $t {null} {zero}))")),
        (segments, format!("(table.fill $t {zero} {null} {zero})")),
        (segments, format!("(table.copy $t $t {zero} {zero} {zero})")),
        (segments, format!("(table.init $t $e {zero} {zero} {zero})")),
        (segments, "(elem.drop $e)".into()),
        (segments, "(data.drop $d)".into()),
        ("(global (mut funcref) (ref.null func))", String::new()),
        ("(tag $tag)", String::new()),
        (r#"(func (export "statehouse:rewind-reset"))"#, String::new()),
    ] {
        let mut twins = Twins::of_text(2, items, &format!("{instruction} (call $ok)"));
        twins.apply(b"");
        assert_eq!(twins.counts.fresh(), [("component".into(), 1)].into(), "{items} {instruction}");
    }

    let mut twins = Twins::of_text(2, segments, "(call $ok)");
    twins.apply(b"");
    twins.assert_counts(1, &[]);
}

#[test]
fn a_component_that_is_composed_or_makes_its_own_handles_stays_as_it_is() {
    let lifted = r#"(core module $m (memory 1) (func (export "f"))) (core instance $i (instantiate $m))
        (func $f (canon lift (core func $i "f")))"#;
    let is_rewritten = |text: &str| {
        let component = wat::parse_str(format!("(component {text})")).unwrap();
        *rewindable(&component) != *component
    };
    assert!(is_rewritten(lifted));
    assert!(!is_rewritten(&format!("(component $part {lifted}) (instance (instantiate $part))")));
    assert!(!is_rewritten(&format!("{lifted} (core func (canon lower (func $f)))")));
    assert!(!is_rewritten("(type $r (resource (rep i32))) (core func (canon resource.new $r))"));
}

#[test]
fn an_empty_memory_keeps_its_component_from_being_rewound() {
    let mut component = stored(&guest_text("", "(call $ok)", "(call $ok)"));
    let module = crate::wasm::binary::types(&component).unwrap().as_ref().module_count();
    section(&mut component, 1, &wat::parse_str("(module (memory 0))").unwrap());
    let mut instances = wasm_encoder::InstanceSection::new();
    instances.instantiate::<_, &str>(module, []);
    wasm_encoder::ComponentSection::append_to_component(&instances, &mut component);

    let mut twins = Twins::of(&component);
    assert_eq!(twins.apply(b""), twins.apply(b""));
    twins.assert_counts(0, &[("component", 2)]);
}

#[test]
fn a_typed_machine_in_rust_is_rewound_also_after_its_longest_key() {
    let mut twins = Twins::of(include_bytes!("../../../../guests/bank/bank.component.wasm"));
    for bytes in [3, 60_000, 3] {
        let command = format!(r#"{{"deposit":{{"account":"{}","amount":"1"}}}}"#, "a".repeat(bytes));
        assert!(twins.apply(command.as_bytes()).starts_with("Answer"));
    }
    twins.assert_counts(3, &[]);
}

#[test]
fn a_component_of_several_modules_is_rewound() {
    let mut twins = Twins::of(&linked("old "));
    assert_eq!(twins.apply(b"ab"), twins.apply(b"ab"));
    twins.assert_counts(2, &[]);
}

//! Tests the growth of a state with the guest `fragile`, whose configuration chooses a fault and its size.

use std::sync::LazyLock;

use super::*;
use crate::wasm::Compiler;
use crate::wasm::testing::{COUNTER, guest_text, resident};

const FRAGILE: &[u8] = include_bytes!("../../../../../guests/fragile/fragile.component.wasm");

/// Only the size ends these tests.
const LIMITS: GrowthLimits =
    GrowthLimits { bytes: 3 << 20, time: Duration::from_secs(3_600), call_time: Duration::from_secs(600) };

struct Compiled(Inspected, Vec<u8>);

impl Compiled {
    fn new(component: &[u8]) -> Compiled {
        let inspected = Inspected::of(component, &Compiler::InProcess).unwrap();
        let code = inspected.compile(Codegen::Optimised, &Compiler::InProcess).unwrap();
        Compiled(inspected, code)
    }

    fn grow(&self, configuration: &str, examples: &str, limits: GrowthLimits) -> Growth {
        let creation = Operation::create(self.0.digest, configuration.to_owned().into());
        let actions = TestAction::read_all(examples.as_bytes()).unwrap();
        grow(&self.0, &self.1, creation, (&actions, &TestUsers::default()), limits).unwrap()
    }
}

fn fragile(configuration: &str, examples: &str, limits: GrowthLimits) -> Growth {
    static COMPILED: LazyLock<Compiled> = LazyLock::new(|| Compiled::new(FRAGILE));
    COMPILED.grow(configuration, examples, limits)
}

#[track_caller]
fn failure<'a>(growth: &'a Growth, part: &str) -> &'a SnapshotFailure {
    let failure = growth.failure().unwrap_or_else(|| panic!("{part}: {growth:?}"));
    assert!(failure.why.contains(part), "{part}: {growth:?}");
    failure
}

#[test]
fn a_sound_machine_grows_in_steps_and_gets_long_words() {
    let limits = GrowthLimits { bytes: 5_000, ..LIMITS };
    let growth = fragile("", "version\nadd milk\nnonsense\n{\"query\": \"count\"}", limits);
    assert_eq!((&growth.end, &growth.note, growth.word_bytes), (&GrowthEnd::Size, &None, 70_000));
    assert_eq!(growth.examples, ["\"add milk\""]);
    for bytes in [255, 4_096, 65_535] {
        let is_next = |size: &u64| (bytes + 1..=2 * bytes).contains(size);
        assert!(growth.sizes.iter().any(is_next), "{bytes}: {growth:?}");
    }
}

#[test]
fn each_fault_is_found_soon_above_its_size() {
    for (fault, part, is_saved) in [
        ("save-fails", "cannot save its state: the list is too long to save", false),
        ("save-crashes", "the list is too long to save", false),
        ("save-stops", "the command \"grow 1000\" has another result after a restore", true),
        ("restore-fails", "cannot restore it: the list is too long to restore", true),
        ("restore-crashes", "the list is too long to restore", true),
        ("restore-stops", "`restore` stops early", true),
        ("restore-drops", "`restore` drops a part", true),
    ] {
        let growth = fragile(&format!("{fault} 65535"), "grow 1000", LIMITS);
        let failure = failure(&growth, part);
        assert_eq!((failure.bytes.is_some(), failure.needs_short_reads), (is_saved, false), "{growth:?}");
        assert!(failure.bytes < Some(2 * 65_535), "{growth:?}");
        assert!((32_768..=65_535).contains(&growth.tested_bytes().unwrap()), "{growth:?}");
    }
}

#[test]
fn a_query_reveals_an_incomplete_snapshot() {
    let growth = fragile("save-stops 5000", "grow 1000\n{\"query\": \"count\"}", LIMITS);
    failure(&growth, "the query \"count\" has another result after a restore: answered \"4\", instead of");
}

#[test]
fn a_call_that_hangs_is_ended() {
    let limits = GrowthLimits { call_time: Duration::from_secs(2), ..LIMITS };
    for call in ["save", "restore"] {
        let growth = fragile(&format!("{call}-loops 300"), "grow 1", limits);
        failure(&growth, &format!("`{call}` exceeded its time limit of 2 s"));
    }
}

#[test]
fn an_odd_but_valid_snapshot_passes_with_a_note() {
    for (fault, part) in [("unstable", "writes other bytes"), ("trailer", "unread")] {
        let growth = fragile(&format!("{fault} 300"), "grow 100000", LIMITS);
        assert_eq!(growth.end, GrowthEnd::Size);
        assert!((3 << 20..4 << 20).contains(&growth.tested_bytes().unwrap()), "{growth:?}");
        assert!(growth.note.as_ref().is_some_and(|note| note.contains(part)), "{growth:?}");
    }
}

#[test]
fn growth_ends_with_the_time_and_without_commands_that_add() {
    let late = fragile("", "add milk", GrowthLimits { time: Duration::ZERO, ..LIMITS });
    assert_eq!((late.end, late.sizes), (GrowthEnd::Time, vec![13, 22]));
    let counter = Compiled::new(COUNTER).grow("", "5\n5 for 100", LIMITS);
    assert_eq!((counter.tested_bytes(), counter.commands, counter.end), (Some(8), 0, GrowthEnd::Stalled));
}

#[test]
fn a_restore_that_expects_full_reads_is_found() {
    // Saves eight bytes, and traps unless one read returns them all.
    let items = r#"
        (import "statehouse:machine/snapshot-stream@0.1.0" "write" (func $write (param i32 i32)))
        (import "statehouse:machine/snapshot-stream@0.1.0" "read" (func $read (param i32 i32)))
        (func (export "statehouse:machine/snapshot@0.1.0#save") (result i32)
            (call $write (i32.const 256) (i32.const 8)) (call $ok))
        (func (export "statehouse:machine/snapshot@0.1.0#restore") (result i32)
            (call $read (i32.const 8) (i32.const 128))
            (if (i32.ne (i32.load (i32.const 132)) (i32.const 8)) (then unreachable))
            (call $ok))"#;
    let guest = resident(&guest_text(items, "(call $ok)", "(call $ok)"));
    let growth = Compiled::new(&guest).grow("", "a", LIMITS);
    let failure = failure(&growth, "cannot restore it");
    assert_eq!((failure.bytes, failure.needs_short_reads), (Some(8), true));
}

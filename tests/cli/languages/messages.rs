//! Resident machines on bytes use timers and messages, through the bindings of their languages.

use std::time::Duration;

use super::{build, new_project};
use crate::harness::cluster::{ThreeNodes, wait_for_replicas};
use crate::harness::process::{Node, component, directory};
use crate::harness::wait::Wait;

const WAIT: Wait = Wait::up_to(Duration::from_secs(240)).every_ms(200);

/// The changes to a counter after which the command `7` sets a timer for `100`, and each timer sends `1` to
/// the machine `sink`.
fn changes(language: &str) -> (&'static str, &'static [(&'static str, &'static str)]) {
    match language {
        "c" => (
            "machine.c",
            &[(
                "int64_t sum = total, step;",
                r#"int64_t sum = total, step;
                uint64_t id;
                statehouse_machine_messages_failure_t failure;
                bytes later = {(uint8_t *)"100", 3}, one = {(uint8_t *)"1", 1};
                resident_string_t sink = {(uint8_t *)"sink", 4};
                if (statehouse_machine_messages_current_timer(&id)) {
                    statehouse_machine_messages_send(&sink, &one, NULL, &id, &failure);
                } else if (in->tag == STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND) {
                    statehouse_machine_messages_schedule(&later, at->time + 2000, 0, &id, &failure);
                }"#,
            )],
        ),
        "zig" => (
            "machine.zig",
            &[(
                "apply(_: *Context, input: *Input, answer: *Bytes, why: *Refusal) bool {",
                r#"apply(at: *Context, input: *Input, answer: *Bytes, why: *Refusal) bool {
                var id: u64 = 0;
                var failure: c.statehouse_machine_messages_failure_t = 0;
                var later: Bytes = .{ .ptr = @constCast("100"), .len = 3 };
                var one: Bytes = .{ .ptr = @constCast("1"), .len = 1 };
                var sink: c.resident_string_t = .{ .ptr = @constCast("sink"), .len = 4 };
                if (c.statehouse_machine_messages_current_timer(&id)) {
                    _ = c.statehouse_machine_messages_send(&sink, &one, null, &id, &failure);
                } else if (input.tag == c.STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND) {
                    _ = c.statehouse_machine_messages_schedule(&later, at.time + 2000, 0, &id, &failure);
                }"#,
            )],
        ),
        _ => (
            "machine/machine.go",
            &[
                (
                    "\tleases \"",
                    "\tmessages \"example.com/tally/gen/statehouse_machine_messages\"\n\tleases \"",
                ),
                (
                    "func Apply(_ types.Context, input types.Input) Answer {",
                    r#"func Apply(at types.Context, input types.Input) Answer {
                    if messages.CurrentTimer().IsSome() {
                        messages.Send("sink", []byte("1"), witTypes.None[[]uint8]())
                    } else if input.Tag() == types.Input_Command {
                        messages.Schedule([]byte("100"), at.Time+2000, 0)
                    }"#,
                ),
            ],
        ),
    }
}

fn wait_sums(node: &Node, sums: [&str; 2]) {
    WAIT.until_ok("the timers and messages have arrived", || {
        let found = ["tally", "sink"].map(|name| node.run(["query", name, "x"]).text().trim().to_owned());
        if found == sums { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

fn timers_and_messages_survive_snapshots_and_kills(language: &str) {
    let parent = directory();
    let project = new_project(parent.path(), language, "resident");
    let (file, changes) = changes(language);
    let mut source = std::fs::read_to_string(project.join(file)).unwrap();
    for (old, new) in changes {
        assert_eq!(source.matches(old).count(), 1, "{old}");
        source = source.replace(old, new);
    }
    std::fs::write(project.join(file), source).unwrap();
    let modules = [("tally", build(&project)), ("sink", component("counter"))];

    let mut three = ThreeNodes::start_empty(&[]);
    modules.iter().for_each(|(name, module)| three.create(name, module));
    let set_timers = |node: &Node| {
        (0..3).for_each(|_| _ = node.run(["apply", "tally", "7"]).ok());
        // It saves a snapshot with the waiting timers.
        node.run(["backup", parent.path().join("backups").to_str().unwrap()]).ok();
    };
    set_timers(three.node(0));
    three.kill(0);
    wait_sums(three.node(1), ["321", "3"]);
    set_timers(three.node(1));
    (1..3).for_each(|number| three.kill(number));
    three.restart_all(0..3);
    wait_sums(three.node(0), ["642", "6"]);
    modules.iter().for_each(|(name, _)| wait_for_replicas(three.node(0), name));
}

#[test]
fn timers_and_messages_in_c_survive_snapshots_and_kills() {
    timers_and_messages_survive_snapshots_and_kills("c");
}

#[test]
#[ignore = "needs Zig: make test-guests"]
fn timers_and_messages_in_zig_survive_snapshots_and_kills() {
    timers_and_messages_survive_snapshots_and_kills("zig");
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn timers_and_messages_in_go_survive_snapshots_and_kills() {
    timers_and_messages_survive_snapshots_and_kills("go");
}

//! What a machine gets from its language's usual functions: the log's clock, random numbers that are new for
//! each input and the same on every replica, and crashes whose reason helps its author.
//!
//! The machine is the counter of `module new` with a few more lines, which handle these inputs: `draw`
//! returns the time in milliseconds and random numbers of the language's generators; `crash` prints a line
//! and crashes; in languages without static types, `wrong` passes text to the host instead of bytes, and
//! `nothing` returns no answer.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{build, lock_target, new_project};
use crate::harness::process::{Node, assert_has, directory, finish, program, run_with, write_file};
use crate::module::dev::insert;

/// Lines to insert into the machine's project.
struct Lines {
    file: &'static str,
    /// The text after which they are inserted.
    behind: &'static str,
    text: &'static str,
}

const RUST: &[Lines] = &[
    Lines { file: "Cargo.toml", behind: "features = [\"heap\"", text: ", \"random\"" },
    Lines { file: "Cargo.toml", behind: "[dependencies]\n", text: "getrandom = \"0.4\"\n" },
    Lines {
        file: "src/lib.rs",
        behind: "start: &[u8]) -> Answer {\n",
        text: "        if start == b\"crash\" {\n            return crash(start);\n        }\n",
    },
    Lines {
        file: "src/lib.rs",
        behind: "command: &[u8]) -> Answer {\n",
        text: r#"        if command == b"draw" {
            let drawn = (u64::from_le_bytes(change.random()), getrandom::u64().unwrap());
            return Ok(format!("{} {} {}", change.time_ms(), drawn.0, drawn.1).into_bytes());
        }
        if command == b"crash" {
            return crash(command);
        }
"#,
    },
    Lines {
        file: "src/lib.rs",
        behind: "struct Counter;\n",
        text: "\nfn crash(text: &[u8]) -> Answer {\n    Ok(vec![text[text.len() * 2]])\n}\n",
    },
];

const GO: &[Lines] = &[
    Lines {
        file: "machine/machine.go",
        behind: "import (\n",
        text: "\trandom \"crypto/rand\"\n\t\"fmt\"\n\trandv1 \"math/rand\"\n\t\"math/rand/v2\"\n\t\"time\"\n",
    },
    Lines {
        file: "machine/machine.go",
        behind: "func apply(input types.Input) ([]byte, *counter.Refusal) {\n",
        text: r#"	var text string
	switch input.Tag() {
	case types.Input_Created:
		text = string(input.Created())
	case types.Input_Command:
		text = string(input.Command())
	}
	switch text {
	case "draw":
		var key [8]byte
		random.Read(key[:])
		drawn := fmt.Sprintf("%d %d %x", rand.Uint64(), randv1.Uint64(), key)
		return fmt.Appendf(nil, "%d %s", time.Now().UnixMilli(), drawn), nil
	case "crash":
		fmt.Println("before the crash")
		return []byte(text[len(text)*2:]), nil
	}
"#,
    },
];

const JS: &[Lines] = &[Lines {
    file: "machine.js",
    behind: "apply(context, input) {\n",
    text: r#"    const text = input.tag === "lease-ended" ? "" : new TextDecoder().decode(input.val);
    if (text === "draw") return `${Date.now()} ${Math.random()} ${crypto.randomUUID()}`;
    if (text === "crash") {
      console.log("before the crash");
      return input.of.ideas;
    }
    if (text === "wrong") set("sum", "text");
    if (text === "nothing") return undefined;
"#,
}];

const TS: &[Lines] = &[Lines {
    file: "machine.ts",
    behind: "apply(context, input) {\n",
    text: r#"    const text = input.val instanceof Uint8Array ? new TextDecoder().decode(input.val) : "";
    if (text === "draw") return `${Date.now()} ${Math.random()} ${crypto.randomUUID()}`;
    if (text === "crash") {
      console.log("before the crash");
      return (input as any).of.ideas;
    }
    if (text === "wrong") set("sum" as any, "text" as any);
    if (text === "nothing") return undefined as any;
"#,
}];

const PYTHON: &[Lines] = &[
    Lines {
        file: "machine.py",
        behind: "import counter\n",
        text: "import random\nimport time\nimport uuid\n",
    },
    Lines {
        file: "machine.py",
        behind: "def apply(self, context: Context, input: Input) -> bytes:\n",
        text: r#"        text = getattr(input, "value", None)
        if text == b"draw":
            return f"{time.time_ns() // 1_000_000} {random.random()} {uuid.uuid4()}"
        if text == b"crash":
            print("before the crash")
            return {}["ideas"]
        if text == b"wrong":
            store.set("sum", "text")
        if text == b"nothing":
            return None
"#,
    },
];

const C: &[Lines] = &[
    Lines {
        file: "machine.c",
        behind: "#include <stdlib.h>\n",
        text: "#include <stdio.h>\n#include <string.h>\n#include <time.h>\n#include <unistd.h>\n",
    },
    Lines {
        file: "machine.c",
        behind: "bool apply(context *at, input *in, bytes *answer, refusal *why) {\n",
        text: r#"    bytes text = {NULL, 0};
    if (in->tag == STATEHOUSE_MACHINE_TYPES_INPUT_CREATED) text = in->val.created;
    if (in->tag == STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND) text = in->val.command;
    if (text.len == 4 && memcmp(text.ptr, "draw", 4) == 0) {
        struct timespec now;
        unsigned long long drawn;
        clock_gettime(CLOCK_REALTIME, &now);
        getentropy(&drawn, sizeof drawn);
        answer->ptr = malloc(64);
        long long ms = now.tv_sec * 1000LL + now.tv_nsec / 1000000;
        answer->len = snprintf((char *)answer->ptr, 64, "%lld %llx", ms, drawn);
        input_free(in);
        return true;
    }
    if (text.len == 5 && memcmp(text.ptr, "crash", 5) == 0) {
        printf("first step\n");
        printf("second step\n");
        fprintf(stderr, "before the crash\n");
        abort();
    }
"#,
    },
];

const ZIG: &[Lines] = &[Lines {
    file: "machine.zig",
    behind: "fn apply(input: *Input) counter.Refused!Bytes {\n",
    text: r#"    const given = switch (input.tag) {
        c.STATEHOUSE_MACHINE_TYPES_INPUT_CREATED => slice(input.val.created),
        c.STATEHOUSE_MACHINE_TYPES_INPUT_COMMAND => slice(input.val.command),
        else => "",
    };
    if (std.mem.eql(u8, given, "draw")) {
        var now: std.os.wasi.timestamp_t = undefined;
        var drawn: u64 = undefined;
        _ = std.os.wasi.clock_time_get(.REALTIME, 1, &now);
        _ = std.os.wasi.random_get(@ptrCast(&drawn), 8);
        var line: [64]u8 = undefined;
        const told = owned(std.fmt.bufPrint(&line, "{d} {x}", .{ now / 1_000_000, drawn }) catch unreachable);
        return .{ .ptr = told.ptr, .len = told.len };
    }
    if (std.mem.eql(u8, given, "crash")) {
        std.debug.print("before the crash\n", .{});
        return borrowed(given[given.len * 2 ..]);
    }
"#,
}];

/// Builds a counter with more lines. Returns the path of its component.
fn built(parent: &std::path::Path, language: &str, lines: &[Lines]) -> String {
    let _target = lock_target(language);
    let project = new_project(parent, language, "stored");
    for Lines { file, behind, text } in lines {
        insert(&project.join(file), behind, text);
    }
    build(&project)
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970");
    since.as_millis().try_into().expect("milliseconds in 64 bits")
}

/// Applies `draw`, and returns its time and random numbers.
fn draw(node: &Node) -> Vec<String> {
    let before = now_ms();
    let done = node.run(["apply", "tally", "draw"]);
    let drawn: Vec<String> = done.ok().split(' ').map(str::to_owned).collect();
    let time: u64 = drawn[0].parse().expect("a time");
    // The log's clock is the node's, which timestamps a batch before it is applied.
    assert!((before.saturating_sub(1_000)..=now_ms()).contains(&time), "{time} is not near {before}");
    drawn
}

/// Builds and tests a machine. The reason of a crash must contain all of `crash`; `wrong` has commands that
/// use values of a wrong type, each with a part of its reason.
fn check(language: &str, lines: &[Lines], crash: &[&str], wrong: &[(&str, &str)]) {
    let directory = directory();
    let component = built(directory.path(), language, lines);

    // The results are the same in one batch and in many, from snapshots, and on another replica.
    let commands = write_file(directory.path(), "commands.txt", "draw\n".repeat(20));
    let checked = finish(program().args(["module", "check", &component, "--commands", &commands]));
    assert_has(checked.ok(), &["deterministic: no difference"]);

    let node = super::serve(&component, "stored");
    let (first, second) = (draw(&node), draw(&node));
    for (at, drawn) in first.iter().enumerate().skip(1) {
        assert_ne!(*drawn, second[at], "generator {at} repeats: {first:?}, {second:?}");
    }

    node.run(["apply", "tally", "crash"]).failed(1, &[&["nothing was changed"], crash].concat());
    let failed = run_with(&mut node.command(["apply", "tally", "crash", "--json"]), b"").json();
    assert_eq!(failed["failed"], "trapped", "{failed}");
    assert!(crash.iter().all(|part| failed["reason"].as_str().unwrap().contains(part)), "{failed}");
    let create = ["machine", "create", "other", "--init", "crash", "--module", &component];
    node.run(create).failed(1, &[&["could not be created"], crash].concat());
    for (command, part) in wrong {
        node.run(["apply", "tally", command]).failed(1, &[part]);
    }
    assert_eq!(node.run(["query", "tally", ""]).ok(), "40", "a crash changed the state");
    let shown = node.run(["machine", "logs", "tally"]);
    assert!(crash.iter().all(|part| shown.ok().contains(part)), "{shown:?}");
    assert!(!shown.ok().contains("panicking"), "the frames of a Rust panic are mangled: {shown:?}");

    let log = node.stop();
    let crashes =
        log.lines().filter(|line| line.contains("tally") && line.contains("the host ended an input"));
    assert!(crashes.count() >= 2, "the log does not have both crashes with the machine's name: {log}");
    assert!(crash.iter().all(|part| log.contains(part)), "{log}");
    // On its target, Rust's standard library discards what it prints.
    assert!(language == "rust" || log.contains("before the crash"), "{log}");
    // C's library must not keep the second line in a buffer, which is lost with the instance.
    assert!(language != "c" || log.contains("second step"), "{log}");
}

#[test]
fn rust_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check(
        "rust",
        RUST,
        &["panicked at src/lib.rs:", "index out of bounds: the len is 5 but the index is 10"],
        &[],
    );
}

#[test]
fn c_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check("c", C, &["before the crash", "statehouse_machine_behavior_apply"], &[]);
}

#[test]
#[ignore = "needs Zig: make test-guests"]
fn zig_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check("zig", ZIG, &["start index 10 is larger than end index 5"], &[]);
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn go_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check("go", GO, &["slice bounds out of range [10:5]", "machine.go:"], &[]);
}

/// Reasons of crashes by values of a wrong type, in JavaScript and TypeScript.
const WRONG_IN_JS: &[(&str, &str)] = &[
    ("wrong", "TypeError: the host takes bytes, such as a Uint8Array, and was given a string"),
    ("nothing", "TypeError: apply returned undefined: return a Uint8Array or a string"),
];

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn javascript_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check("js", JS, &["TypeError", "'ideas' of undefined", "at apply (machine.js:"], WRONG_IN_JS);
}

#[test]
#[ignore = "needs Node.js and TypeScript: make test-guests"]
fn typescript_has_a_clock_random_numbers_and_reasons_of_crashes() {
    check("ts", TS, &["TypeError", "'ideas' of undefined", "at apply (machine.ts:"], WRONG_IN_JS);
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn python_has_a_clock_random_numbers_and_reasons_of_crashes() {
    let wrong = [
        ("wrong", "TypeError: store.set takes bytes for `key`, not str: 'sum'"),
        ("nothing", "TypeError: apply returned NoneType: return bytes or str"),
    ];
    check("python", PYTHON, &["KeyError: 'ideas'", "machine.py", "in apply"], &wrong);
}

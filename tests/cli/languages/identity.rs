//! Machines in all languages can ask for the user of a request.

use super::{build, lock_target, new_project};
use crate::harness::process::{directory, program, run_with};

/// The changes to a counter after which its queries return the user, if there is one.
fn changes(language: &str) -> (&'static str, &'static [(&'static str, &'static str)]) {
    match language {
        "rust" => (
            "src/lib.rs",
            &[
                ("fn query(_: &View", "fn query(view: &View"),
                (
                    "Ok(sum(store).to_string().into_bytes())",
                    "Ok(view.user().unwrap_or_else(|| sum(store).to_string()).into_bytes())",
                ),
            ],
        ),
        "c" => (
            "machine.c",
            &[(
                "*answer = counter_text(kept_sum());",
                "stored_string_t user;
                 bool is_known = statehouse_machine_identity_user(&user);
                 *answer = is_known ? (bytes){user.ptr, user.len} : counter_text(kept_sum());",
            )],
        ),
        "zig" => (
            "machine.zig",
            &[(
                "answer.* = text(sum());",
                "var user: c.stored_string_t = undefined;
                 const is_known = c.statehouse_machine_identity_user(&user);
                 answer.* = if (is_known) .{ .ptr = user.ptr, .len = user.len } else text(sum());",
            )],
        ),
        "go" => (
            "machine/machine.go",
            &[
                (
                    "\tleases \"example.com",
                    "\tidentity \"example.com/tally/gen/statehouse_machine_identity\"\n\tleases \
                     \"example.com",
                ),
                (
                    "func Query(_ types.View, _ []uint8) Answer {",
                    "func Query(_ types.View, _ []uint8) Answer {
                        if user := identity.User(); user.IsSome() {
                            return witTypes.Ok[[]uint8, types.Refusal]([]byte(user.Some()))
                        }",
                ),
            ],
        ),
        "python" => (
            "machine.py",
            &[
                ("from wit_world.imports import store", "from wit_world.imports import identity, store"),
                ("return b\"%d\" % current()", "return identity.user() or b\"%d\" % current()"),
            ],
        ),
        "js" | "ts" => (
            if language == "js" { "machine.js" } else { "machine.ts" },
            &[
                (
                    "import { get, set }",
                    "import { user } from \"statehouse:machine/identity@0.1.0\";\nimport { get, set }",
                ),
                ("return counter.told(sum());", "return user() ?? counter.told(sum());"),
            ],
        ),
        other => panic!("there is no language {other}"),
    }
}

fn the_user_is_known(language: &str) {
    let directory = directory();
    let _target = lock_target(language);
    let project = new_project(directory.path(), language, "stored");
    let (file, changes) = changes(language);
    let file = project.join(file);
    let mut text = std::fs::read_to_string(&file).expect("a source file");
    for (from, to) in changes {
        assert!(text.contains(from), "{from:?} is not in {text}");
        text = text.replace(from, to);
    }
    std::fs::write(&file, text).expect("writable");
    let component = build(&project);
    let script = b"apply 7\nuser ann\nquery any\n= ann\nuser\nquery any\n= 7\n";
    run_with(program().args(["module", "run", &component]), script).ok();
}

#[test]
fn a_machine_in_rust_or_c_knows_the_user() {
    ["rust", "c"].into_iter().for_each(the_user_is_known);
}

#[test]
#[ignore = "needs all languages: make test-guests"]
fn a_machine_in_any_other_language_knows_the_user() {
    ["zig", "go", "js", "ts", "python"].into_iter().for_each(the_user_is_known);
}

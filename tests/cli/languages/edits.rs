//! One edit of a typed project under `module dev`: prints the time from the save to the first answer.
//!
//! Measure with an optimized program and one test at a time:
//! `cargo test --release --test cli languages::edits -- --ignored --nocapture --test-threads 1`.

use std::time::Instant;

use super::{in_project, lock_target, new_typed_project, path};
use crate::harness::process::{directory, program};
use crate::module::dev::{Dev, insert};

/// Makes `deposit` add 1 more, twice, by inserting `addition` after the text `place` in `file`.
fn edit_twice(language: &str, file: &str, place: &str, addition: &str) {
    let (parent, _target) = (directory(), lock_target(language));
    let (project, mut command) = (new_typed_project(parent.path(), language), program());
    let mut dev = Dev::start(in_project(command.args(["module", "dev"]), &project, path()));
    println!("{language}: {} ms for the first build", dev.next("created")["took_ms"]);
    assert_eq!(dev.run(&["call", "tally", "deposit", "ann", "100"]).ok(), "100");
    // A second build follows if the first has written a lock file. The checks begin after the last.
    assert_eq!(dev.next("checked")["passed"], true);

    let mut balance = 100;
    for bonus in 1..=2 {
        let saved = Instant::now();
        insert(&project.join(file), place, addition);
        dev.next("upgraded");
        balance += 10 + bonus;
        assert_eq!(dev.run(&["call", "tally", "deposit", "ann", "10"]).ok(), balance.to_string());
        println!("{language}: {:.1} s from the save to the first answer", saved.elapsed().as_secs_f64());
    }
}

#[test]
#[ignore = "a measurement that builds three times: make test-guests"]
fn an_edit_in_rust_is_answered() {
    edit_twice("rust", "src/lib.rs", ".checked_add(amount", " + 1");
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn an_edit_in_go_is_answered() {
    edit_twice("go", "machine/machine.go", "balance, _ := accounts.Get(ctx, account)", "\n\tamount++");
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn an_edit_in_python_is_answered() {
    edit_twice("python", "machine.py", "accounts.get(account, 0) + amount", " + 1");
}

#[test]
#[ignore = "needs Node.js and TypeScript: make test-guests"]
fn an_edit_in_typescript_is_answered() {
    edit_twice("ts", "machine.ts", "(accounts.get(account) ?? 0n) + amount", " + 1n");
}

//! Machines in Go: packages from go.mod, time zones, and the features that depend on Go's runtime.

use std::path::{Path, PathBuf};

use super::{
    append, build, copy_fixture, new_project, new_typed_project, plays_its_scenario, serve, try_build,
};
use crate::harness::process::{Node, directory, offline, run_with, write_file};

/// Creates a project with the files of a fixture.
fn project(parent: &Path, world: &str, fixture: &str) -> PathBuf {
    let project = new_project(parent, "go", world);
    copy_fixture(fixture, &project);
    project
}

/// Go's garbage collector reads the clock. When a large command started it, in the function that allocates
/// memory for the host, the guest trapped with "cannot leave component instance".
fn apply_large_commands(node: &Node) {
    for bytes in [[100_000; 40].as_slice(), &[1_500_000; 5]].concat() {
        let done = run_with(&mut node.command(["apply", "tally", "-", "--json"]), &vec![b'x'; bytes]).json();
        assert_eq!(done["ok"], bytes.to_string(), "{done}");
    }
}

#[test]
#[ignore = "needs Go and its module proxy: make test-guests"]
fn popular_packages_and_time_zones_work() {
    let directory = directory();
    let project = project(directory.path(), "stored", "go/packages");
    plays_its_scenario(&project, &build(&project));
}

#[test]
#[ignore = "needs Go and its module proxy: make test-guests"]
fn a_typed_machine_starts_from_saved_memory_and_takes_popular_types() {
    let directory = directory();
    let project = new_typed_project(directory.path(), "go");
    copy_fixture("go/typed", &project);
    let component = build(&project);
    let (bytes, computed) = (std::fs::read(&component).expect("a component"), b"MADE BY AN INITIALIZER");
    assert!(bytes.windows(computed.len()).any(|part| part == computed), "the memory was not saved");
    plays_its_scenario(&project, &component);
    let mut draft = crate::harness::process::program();
    assert_eq!(
        run_with(draft.args(["module", "run", "--draft", &component]), b"call is-word abc").ok().trim(),
        "true"
    );
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn the_runtime_gives_the_same_results_everywhere_or_fails_by_name() {
    let directory = directory();
    let component = build(&project(directory.path(), "resident", "go/rules"));
    let node = serve(&component, "resident");
    apply_large_commands(&node);
    for (command, answer) in [
        ("histories", "true"),
        ("changes", "50 49 7 1"),
        ("workers", "8"),
        ("timeout", "<nil>"),
        ("file", "open go.mod: a machine has no files: use go:embed, or the machine's state"),
    ] {
        assert_eq!(node.run(["apply", "tally", command]).ok(), answer);
    }
    let dialed = node.run(["apply", "tally", &format!("network {}", node.client)]);
    assert!(dialed.ok().contains("a machine has no network: emit an event"), "{dialed:?}");
    for (command, parts) in [
        ("sleep", ["waits at example.com/tally/machine/machine.go:", "use a lease as a timer"]),
        ("wait", ["waits at example.com/tally/machine/machine.go:", "the clock stands still"]),
        ("leak", ["goroutine started at example.com/tally/machine/machine.go:", "outlives the input"]),
        ("later", ["time.AfterFunc would call example.com/tally/machine.remind", "use a lease"]),
    ] {
        let done = node.run(["apply", "tally", command]);
        done.failed(1, &[]);
        let first = done.stderr.lines().next().unwrap_or_default();
        assert!(parts.iter().all(|part| first.contains(part)), "{command}: {done:?}");
    }
    let commands = write_file(directory.path(), "commands.txt", "choices\nworkers\n".repeat(10));
    let checked = offline(&["module", "check", &component, "--commands", &commands]);
    assert!(checked.ok().contains("deterministic: no difference"), "{checked:?}");
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn time_and_random_numbers_in_an_initializer_are_refused_unless_allowed() {
    let directory = directory();
    let project = new_typed_project(directory.path(), "go");
    append(&project, "early.v1/early.go", "package early\n\nimport \"time\"\n\nvar Start = time.Now()\n");
    let seed = "package machine\n\nimport _ \"example.com/tally/early.v1\"\nimport \"math/rand/v2\"\n\n\
                var Seed = rand.Int()\n";
    append(&project, "machine/seed.go", seed);
    try_build(&project)
        .failed(1, &["reads the clock while it is initialized", "early.go:5", "statehouse:allow"]);
    append(&project, "go.mod", "\n// statehouse:allow example.com/tally/early.v1\n");
    try_build(&project).failed(1, &["package example.com/tally/machine draws random numbers", "seed.go:6"]);
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn cgo_is_refused_by_name() {
    let directory = directory();
    let files = [
        ("native/native.go", "package native\n\nimport \"C\"\n\nfunc Call() {}\n"),
        ("call.go", "package main\n\nimport \"example.com/tally/native\"\n\nvar _ = native.Call\n"),
    ];
    let parts = ["example.com/tally/native that use cgo", "pure Go"];
    super::with_files(directory.path(), "go", &files).failed(1, &parts);
}

//! Tests the scripts on which CI relies to notice a failure, and to check the present files.

use std::fs;
use std::process::Command;

use super::project;

/// Runs a shell script in a temporary folder, with the project's folder `.ci` in `$ci`. Returns its success
/// and its output.
fn run(script: &str) -> (bool, String) {
    let script = format!("folder=$(mktemp -d); trap 'rm -rf \"$folder\"' EXIT; cd \"$folder\"\n{script}");
    let mut bash = Command::new("bash");
    bash.args(["-ec", &script]).env("ci", project().join(".ci"));
    let done = bash.env_remove("CI").env_remove("MAKEFLAGS").output().expect("bash runs");
    (done.status.success(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
}

#[test]
fn a_step_that_fails_hangs_lacks_a_tool_or_is_unknown_fails_the_run() {
    let makefile = "good:\n\ttest -n \"$$CI\"\nbad:\n\tfalse\nhangs:\n\tsleep 60\nlacks:\n\tno-such-tool\n";
    let steps = |arguments: &str| run(&format!("echo '{makefile}' >Makefile; \"$ci/steps\" {arguments}"));
    assert!(steps("1m good").0);
    for step in ["bad", "lacks", "unknown"] {
        let (passed, output) = steps(&format!("1m {step} good"));
        assert!(!passed && output.contains("s: FAILED\n== good") && output.contains("s: passed"), "{output}");
    }
    let (passed, output) = steps("1s hangs");
    assert!(!passed && output.contains("FAILED: it did not end within 1s"), "{output}");
}

#[test]
fn the_mirror_has_exactly_the_present_files_and_keeps_the_dates_of_unchanged_ones() {
    let script = r#"
        git init --quiet source && cd source
        for file in same changed deleted spoiled; do echo old >$file; done
        git add . && git -c user.name=test -c user.email=test@example.com commit --quiet --message files
        "$ci/mirror" ../mirror
        date=$(stat --format %y ../mirror/same)
        echo new | tee changed added ../mirror/spoiled ../mirror/left && rm deleted && touch same
        "$ci/mirror" ../mirror
        diff --recursive --exclude .git . ../mirror
        test "$(stat --format %y ../mirror/same)" = "$date"
    "#;
    let (passed, output) = run(script);
    assert!(passed, "{output}");
}

/// Runs `.ci/run` with a Makefile whose targets do nothing, and of which `failing` fails. Returns its success
/// and the targets in the order in which they began.
fn targets_of_ci(failing: &str) -> (bool, Vec<String>) {
    let script = r#"
        mkdir -p .ci deploy tests/guests && cp "$ci/run" "$ci/steps" .ci
        ln -s "$(type -P true)" .ci/prepare && ln -s "$(type -P true)" tests/guests/install
        echo 'need() { :; }' >deploy/tools.sh
        printf 'Makefile: ;\n%%:\n\techo $@ >>begun; test $@ != %s\n' "$failing" >Makefile
        CARGO_TARGET_DIR=$PWD/target .ci/run --in-mirror >output 2>&1 || status=$?
        cat begun
        exit "${status:-0}"
    "#;
    let (passed, output) = run(&format!("failing={failing}{script}"));
    (passed, output.lines().map(str::to_owned).collect())
}

/// The commands that the project's Makefile runs for some targets.
fn commands_of(targets: &str) -> Vec<String> {
    let (passed, output) = run(&format!("make --dry-run --no-print-directory -C \"$ci/..\" {targets}"));
    assert!(passed, "{output}");
    output.replace("\\\n", "").lines().map(str::to_owned).collect()
}

#[test]
fn a_failure_of_the_quick_checks_ends_ci_before_any_other_step() {
    assert_eq!(targets_of_ci("quick"), (false, vec!["quick".to_owned()]));
}

#[test]
fn the_quick_checks_compile_only_this_package_and_the_guests() {
    let commands = commands_of("quick");
    for part in ["cargo fmt --check", "--package tidy", ".ci/lint-shell", "guests/build.sh --check"] {
        assert!(commands.iter().any(|command| command.contains(part)), "{part} is not in {commands:#?}");
    }
    let allowed = ["cargo fmt ", "--package tidy", "--manifest-path guests/Cargo.toml"];
    for command in commands.iter().filter(|command| command.contains("cargo ")) {
        assert!(allowed.iter().any(|part| command.contains(part)), "{command} may compile the program");
    }
}

#[test]
fn ci_runs_each_check_of_test_and_lint_once() {
    let (passed, targets) = targets_of_ci("none");
    assert!(passed && targets[0] == "quick", "{targets:?}");
    let of_ci = Vec::from_iter(targets.iter().flat_map(|target| commands_of(target)));
    // Several steps may ask for the same tools and the same build.
    let preparations = [".ci/prepare", "tests/guests/install", "--no-run"];
    for command in commands_of("test lint") {
        if !preparations.iter().any(|part| command.contains(part)) {
            assert_eq!(of_ci.iter().filter(|other| **other == command).count(), 1, "{command}");
        }
    }
}

#[test]
fn the_pinned_compiler_is_that_of_the_committed_components() {
    let read = |path: &str| fs::read_to_string(project().join(path)).unwrap();
    let reference = read("guests/reference-toolchain.txt");
    let version = reference.split(' ').nth(1).unwrap();
    assert!(read("rust-toolchain.toml").contains(&format!("channel = \"{version}\"")), "{reference}");
}

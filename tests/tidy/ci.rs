//! Tests the scripts on which CI relies to notice a failure, and to check the present files.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs a shell script, in which `$ci` is the project's folder `.ci`. Returns its success and its output.
fn run(directory: &Path, script: &str) -> (bool, String) {
    let mut bash = Command::new("bash");
    bash.args(["-ec", script]).current_dir(directory).env("ci", concat!(env!("CARGO_MANIFEST_DIR"), "/.ci"));
    let done = bash.env_remove("CI").env_remove("MAKEFLAGS").output().expect("bash runs");
    (done.status.success(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned())
}

#[test]
fn a_step_that_fails_hangs_lacks_a_tool_or_is_unknown_fails_the_run() {
    let directory = tempfile::tempdir().unwrap();
    let makefile = "good:\n\ttest -n \"$$CI\"\nbad:\n\tfalse\nhangs:\n\tsleep 60\nlacks:\n\tno-such-tool\n";
    fs::write(directory.path().join("Makefile"), makefile).unwrap();
    assert!(run(directory.path(), "\"$ci/steps\" 1m good").0);
    for step in ["bad", "lacks", "unknown"] {
        let (passed, output) = run(directory.path(), &format!("\"$ci/steps\" 1m {step} good"));
        assert!(!passed && output.contains("s: FAILED\n== good") && output.contains("s: passed"), "{output}");
    }
    let (passed, output) = run(directory.path(), "\"$ci/steps\" 1s hangs");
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
    let (passed, output) = run(tempfile::tempdir().unwrap().path(), script);
    assert!(passed, "{output}");
}

//! Tests how `.ci/suites` chooses the suites to run, in a repository with two suites of its own.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs the script. Returns its exit code and its output.
fn run(repository: &Path, limit: &str) -> (i32, String) {
    let mut suites = Command::new("bash");
    suites.arg(repository.join(".ci/suites")).arg(limit).env("STATEHOUSE_TOOLS", repository.join("tools"));
    let done = suites.output().expect("bash runs");
    (
        done.status.code().expect("no signal"),
        String::from_utf8([done.stdout, done.stderr].concat()).expect("text"),
    )
}

#[test]
fn a_suite_is_due_until_it_has_passed_with_the_present_files() {
    let directory = tempfile::tempdir().unwrap();
    let repository = directory.path();
    let write = |path: &str, text: &str| fs::write(repository.join(path), text).unwrap();
    assert!(Command::new("git").args(["init", "--quiet"]).arg(repository).status().unwrap().success());
    fs::create_dir(repository.join(".ci")).unwrap();
    write(".ci/suites", include_str!("../.ci/suites"));
    write(".ci/suites.txt", "# A comment.\nslow 30 2 a \\\n  b\nquick 1 1 c\n");
    write("Makefile", "slow:\n\tgrep -q good b\nquick:\n\tgrep -q good c\n");
    ["a", "b", "c"].iter().for_each(|file| write(file, "good"));
    let check = |limit: &str, code: i32, parts: &[&str]| {
        let (found, output) = run(repository, limit);
        assert!(found == code && parts.iter().all(|part| output.contains(part)), "{found}: {output}");
    };

    check("10", 0, &["slow: LEFT OUT, its 30 minutes", "quick: passed"]);
    check("40", 0, &["slow: passed", "quick: skipped"]);
    check("--all", 0, &["slow: passed", "quick: passed"]);
    write("b", "bad");
    check("10", 1, &["files have changed, such as b", "slow: FAILED", "quick: skipped"]);
    check("40", 1, &["slow: FAILED"]);
    fs::remove_file(repository.join("a")).unwrap();
    check("40", 1, &["names a, which does not exist"]);
}

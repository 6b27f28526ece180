//! Tests how `.ci/suites` chooses the suites to run, in a repository with suites of its own.

use std::fs;
use std::process::Command;

struct Repository {
    directory: tempfile::TempDir,
    minute_s: &'static str,
}

impl Repository {
    /// Creates a repository with these suites, and the files `a`, `b` and `c`.
    fn with(suites: &str) -> Repository {
        let repository = Repository { directory: tempfile::tempdir().unwrap(), minute_s: "60" };
        let path = repository.directory.path();
        assert!(Command::new("git").args(["init", "--quiet"]).arg(path).status().unwrap().success());
        fs::create_dir(path.join(".ci")).unwrap();
        repository.write(".ci/suites", include_str!("../.ci/suites"));
        repository.write(".ci/suites.txt", suites);
        let hangs = "hangs:\n\tgrep -q good a || (sleep 600; echo survived)\n";
        repository.write("Makefile", &format!("slow:\n\tgrep -q good b\nquick:\n\tgrep -q good c\n{hangs}"));
        ["a", "b", "c"].iter().for_each(|file| repository.write(file, "good"));
        repository
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.directory.path().join(path), text).unwrap();
    }

    /// Runs the script. Checks its exit code, and that its output has `parts` in this order.
    #[track_caller]
    fn check(&self, limit: &str, code: i32, parts: &[&str]) -> String {
        let (path, mut suites) = (self.directory.path(), Command::new("bash"));
        suites.arg(path.join(".ci/suites")).arg(limit).env("STATEHOUSE_TOOLS", path.join("tools"));
        let done = suites.env("SUITES_MINUTE_S", self.minute_s).output().expect("bash runs");
        let output = String::from_utf8([done.stdout, done.stderr].concat()).expect("text");
        let rest = parts.iter().try_fold(&*output, |rest, part| Some(rest.split_once(part)?.1));
        assert!(done.status.code() == Some(code) && rest.is_some(), "{}: {output}", done.status);
        output
    }
}

#[test]
fn a_suite_is_due_until_it_has_passed_with_the_present_files() {
    let repository = Repository::with("# A comment.\nslow 30 20 a \\\n  b\nquick 1 1 c\n");
    repository.check("10", 0, &["quick: passed", "slow: LEFT OUT, its 30 minutes"]);
    repository.check("40", 0, &["quick: skipped", "slow: passed"]);
    repository.check("--all", 0, &["slow: passed", "quick: passed"]);
    repository.write("b", "bad");
    repository.check("25", 1, &["files have changed, such as b", "quick: skipped", "slow: FAILED"]);
    repository.check("25", 1, &["it failed the last time", "slow: FAILED"]);
    fs::remove_file(repository.directory.path().join("a")).unwrap();
    repository.check("40", 1, &["names a, which does not exist"]);
}

#[test]
fn the_longest_overdue_suite_runs_first() {
    let repository = Repository::with("quick 1 1 c\nslow 30 20 b\n");
    repository.check("10", 0, &["quick: passed", "slow: LEFT OUT"]);
    repository.write("c", "good again");
    repository.check("40", 0, &["slow: passed", "quick: passed"]);
}

#[test]
fn a_first_run_that_is_too_long_gets_the_remaining_time() {
    Repository::with("slow 90 2 b\nquick 1 1 c\n").check("10", 0, &["quick: passed", "slow: passed"]);
}

#[test]
fn a_suite_is_stopped_when_the_time_is_up_and_then_waits_for_the_others() {
    let mut repository = Repository { minute_s: "1", ..Repository::with("hangs 0 0 a\nquick 1 1 c\n") };
    repository.write("a", "bad");
    let output = repository.check("10", 0, &["hangs: STOPPED", "quick: LEFT OUT"]);
    assert!(!output.lines().any(|line| line == "survived"), "{output}");
    repository.write("a", "good");
    repository.minute_s = "60";
    repository.check("10", 0, &["quick: passed", "hangs: passed"]);
}

//! Wrong clocks on one node, on half of the nodes, and on all of them.

use std::fs::File;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use super::*;
use crate::harness::cluster::{self, ThreeNodes, ports};
use crate::harness::process::assert_has;
use crate::users::run_as;

const DAY_S: i64 = 86_400;
/// A clock can only be set ahead of the computer's, so a right one is this far ahead.
const RIGHT_S: i64 = 400 * DAY_S;

/// The clocks of the nodes. A change takes effect at once.
#[derive(Clone)]
struct Clocks {
    root: PathBuf,
    library: String,
}

impl Clocks {
    fn new(root: &Path) -> Clocks {
        let clocks = Clocks { root: root.to_owned(), library: shared_library(root, "stepped_clock") };
        (0..3).for_each(|node| clocks.set(node, 0));
        clocks
    }

    fn file(&self, node: usize) -> PathBuf {
        self.root.join(format!("shift{node}"))
    }

    fn set(&self, node: usize, error_s: i64) {
        let file = File::options().create(true).append(true).open(self.file(node)).unwrap();
        file.set_len((RIGHT_S + error_s) as u64).unwrap();
    }

    fn show(&self, node: usize, mut command: Command) -> Command {
        command.env("LD_PRELOAD", &self.library).env("CLOCK_SHIFT_FILE", self.file(node));
        command
    }

    fn start_alone(&self) -> Node {
        Node::start(&mut self.show(0, serve(&self.root, "a", &["--bootstrap", "--no-machine"])))
    }

    /// Three nodes with the counter `sum`, which the first one leads.
    fn start_three(&self) -> ThreeNodes {
        let clocks = self.clone();
        let ports = [ports(), ports(), ports()];
        let three =
            ThreeNodes::start_with(move |root, node| clocks.show(node, cluster::serve(root, node, &ports)));
        three.create("sum", &component("counter"));
        three
    }
}

/// Adds a number to `sum`, with that number as the key.
fn add(node: &Node, number: &str) -> String {
    node.run(["apply", "sum", number, "--idempotency-key", number, "--timeout", "120"]).ok().to_owned()
}

/// Gives `sum` a key, an event and a kept state.
fn fill(node: &Node) {
    assert_eq!(add(node, "1"), "1");
    node.run(["machine", "upgrade", "sum", "--module", &component("counter")]).ok();
}

#[track_caller]
fn assert_nothing_expired(node: &Node) {
    assert_eq!(add(node, "1"), "1");
    node.run(["watch", "sum", "--from", "2", "--limit", "1"]).ok();
    assert_has(node.run(["machine", "show", "sum"]).ok(), &["\nkept      "]);
}

/// How far the time of `sum` is ahead of a right clock, by the timestamp of a new event.
fn ahead_ms(node: &Node) -> i64 {
    let revision =
        node.run(["apply", "sum", "1", "--json", "--timeout", "120"]).json()["revision"].to_string();
    let right_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 1_000 * RIGHT_S;
    let event = node.run(["watch", "sum", "--from", &revision, "--limit", "1", "--json"]).json();
    event["time_ms"].as_i64().unwrap() - right_ms
}

fn wait_advice(node: &Node, advice: &str) {
    WAIT.until_ok(advice, || {
        let found = node.run(["doctor"]).text().to_owned();
        if found.contains(advice) { Ok(()) } else { Err(found) }
    });
}

#[test]
fn a_start_with_a_wrong_clock_and_the_advised_rewind_expire_nothing() {
    let root = directory();
    let clocks = Clocks::new(root.path());
    let node = clocks.start_alone().with_machine("sum", &component("counter"));
    fill(&node);
    node.kill();
    clocks.set(0, 2 * DAY_S);
    let node = clocks.start_alone();
    assert!(ahead_ms(&node) > 1_000 * DAY_S);
    assert_nothing_expired(&node);

    clocks.set(0, 0);
    wait_advice(&node, "`statehouse machine rewind --all`");
    node.run(["machine", "rewind", "--all", "--yes"]).ok();
    assert!(ahead_ms(&node) < 1_000);
    assert_nothing_expired(&node);
    node.run(["machine", "rollback", "sum", "--state", "--yes"]).ok();
    assert_eq!(["1", "10"].map(|number| add(&node, number)), ["1", "11"]);

    node.run(["machine", "set", "sum", "idempotency_ttl=1s"]).ok();
    WAIT.until("elapsed time expires the key", || add(&node, "1") == "12");
}

#[test]
fn a_recovery_and_a_restore_with_a_wrong_clock_expire_no_key() {
    let root = directory();
    let clocks = Clocks::new(root.path());
    let node = clocks.start_alone().with_machine("sum", &component("counter"));
    fill(&node);
    let location = path(root.path(), "backups");
    node.run(["backup", &location]).ok();
    node.stop();
    clocks.set(0, 2 * DAY_S);
    let mut recover = program();
    recover.args(["recover", "--data-dir", &path(root.path(), "a"), "--yes"]);
    run_with(&mut clocks.show(0, recover), b"").ok();
    let node = clocks.start_alone();
    let assert_young = || {
        assert_eq!(["10", "1"].map(|number| add(&node, number)), ["11", "1"]);
        assert_has(node.run(["machine", "show", "sum"]).ok(), &["\nkept      "]);
    };
    assert_young();
    node.run(["machine", "delete", "sum", "--yes"]).ok();
    node.run(["restore", &location, "--machine", "sum"]).ok();
    assert_young();
}

#[test]
fn machines_follow_a_step_of_most_clocks_only_if_it_lasts_and_nothing_expires() {
    let root = directory();
    let clocks = Clocks::new(root.path());
    let three = clocks.start_three();
    let node = three.node(0);
    fill(node);
    let step = |error_s| (0..2).for_each(|number| clocks.set(number, error_s));
    step(2 * DAY_S);
    // The length of the step is the subject.
    std::thread::sleep(Duration::from_millis(1_500));
    step(0);
    assert!(ahead_ms(node) < 1_000);

    step(2 * DAY_S);
    wait_advice(node, "most clocks have just jumped forward by 2 days");
    WAIT.until("the machine follows", || ahead_ms(node) > 1_000 * DAY_S);
    cluster::lead(node, "sum", "n2");
    assert_nothing_expired(three.node(2));
}

#[test]
fn one_of_two_clocks_that_is_a_year_behind_at_a_start_revives_no_token_and_asks_for_no_rewind() {
    let root = directory();
    let clocks = Clocks::new(root.path());
    let mut three = clocks.start_three();
    let password = b"correct horse";
    run_with(&mut three.node(0).command(["auth", "enable"]), password).ok();
    let valid = run_with(&mut three.node(0).command(["login", "root"]), password).ok().to_owned();
    let brief =
        run_as(three.node(0), &valid, &["token", "create", "root", "--expires", "1s"]).ok().to_owned();
    WAIT.until("the token expires", || run_as(three.node(0), &brief, &["status"]).code != 0);
    (0..3).for_each(|number| three.kill(number));
    clocks.set(1, -365 * DAY_S);
    three.restart_all(0..2);
    for node in three.running() {
        run_as(node, &brief, &["status"]).failed(1, &["expired"]);
        run_as(node, &valid, &["apply", "sum", "1", "--timeout", "120"]).ok();
        let found = run_as(node, &valid, &["doctor"]).text().to_owned();
        assert!(found.contains("either may be wrong") && !found.contains("rewind"), "{found}");
    }
}

/// To the node, a time of day that falls behind looks like a monotonic clock that runs fast.
#[test]
fn a_machine_that_gains_on_the_clocks_slows_down() {
    let root = directory();
    let clocks = Clocks::new(root.path());
    clocks.set(0, 3);
    let node = clocks.start_alone().with_machine("sum", &component("counter"));
    clocks.set(0, 0);
    // A late reading would make the lead seem smaller, so the bound holds several times in a row.
    WAIT.until("the lead is lost", || (0..5).all(|_| (0..1_000).contains(&ahead_ms(&node))));
}

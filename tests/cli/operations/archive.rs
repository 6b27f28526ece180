//! The archived log: what it covers, and what a restore says about the moments that it does not cover.

use std::fs;

use statehouse::backup::timestamp;

use super::*;

/// A moment between the commands before and after this call, on a clock that is ahead by `shift_s`.
pub(super) fn shifted_moment(shift_s: u64) -> String {
    // Longer than the difference between the log's clock and the wall clock that is not recorded.
    let margin = || std::thread::sleep(Duration::from_millis(30));
    margin();
    let moment = timestamp(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 1_000 * shift_s);
    margin();
    moment
}

/// Waits until the cluster's time has followed a step of the node's clock.
fn wait_stepped(node: &Node) {
    WAIT.until("the step has lasted", || {
        let page = node.page("/metrics").1;
        let offset = page.lines().find_map(|line| line.strip_prefix("statehouse_clock_offset_seconds "));
        offset.unwrap().parse::<f64>().unwrap().abs() < 1.0
    });
}

pub(crate) fn moment() -> String {
    shifted_moment(0)
}

/// Waits until the archive covers a time from `moment` on, with the machines that the cluster has by then.
#[track_caller]
pub(crate) fn wait_covered(location: &str, moment: &str) {
    WAIT.until("the archive covers the moment", || {
        let periods = if Path::new(location).exists() { listed(location) } else { return false };
        let mut periods = periods["restorable"].as_array().unwrap().iter();
        periods.any(|period| period["from"] != period["until"] && period["until"].as_str().unwrap() >= moment)
    });
}

pub(super) fn archiver(node: &Node, location: &str) -> Background {
    let archiver =
        Background::start(&mut node.command(["backup", location, "--every", "1h", "--archive-log"]));
    wait_covered(location, &moment());
    archiver
}

/// Has the node truncate the log of `sum` as far as it is not held: a resident machine saves a snapshot for
/// a backup.
fn truncate_log(node: &Node) {
    node.run(["backup", &path(directory().path(), "unused")]).ok();
}

#[test]
fn a_restore_warns_of_a_moment_that_is_not_covered_and_of_the_machines_that_it_lacks() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let first = archiver(&node, &location);
    let covered = moment();
    node.run(["apply", "sum", "1"]).ok();
    first.signal(Signal::TERM);
    first.succeeds();
    let until = listed(&location)["restorable"][0]["until"].as_str().unwrap().to_owned();
    assert!(offline(&["backup", &location, "--list"]).ok().contains(&until));
    node.run(["machine", "create", "late", "--module", &component("counter")]).ok();
    let paused = moment();
    let restore = |name: &str, to: &str| {
        let done = offline(&["restore", &location, "--data-dir", &path(root.path(), name), "--to", to]);
        done.ok();
        done.stderr
    };
    assert!(!restore("b", &covered).contains("warning"));
    let warning = restore("c", &paused);
    assert!(
        warning.contains("later changes of \"sum\" may be missing") && warning.contains(&until),
        "{warning}"
    );

    let _second = archiver(&node, &location);
    let warning = restore("d", &paused);
    assert!(warning.contains("\"late\" may have existed already") && warning.contains(&until), "{warning}");
    assert!(!warning.contains("\"sum\""), "{warning}");
    assert_eq!(listed(&location)["backups"][1]["interim"], true);
}

#[test]
fn the_last_changes_are_archived_before_a_deletion_and_before_a_stop() {
    let root = directory();
    let location = path(root.path(), "backups");
    let a = with_counter(root.path(), "a", &["--backup", &location, "--archive-log"]);
    let b = start(root.path(), "b", &["--join", &a.client]);
    wait_covered(&location, &moment());
    b.run(["apply", "sum", "5"]).ok();
    b.run(["machine", "delete", "sum", "--yes"]).ok();
    b.run(["restore", &location, "--machine", "sum"]).ok();
    assert_eq!(b.run(["apply", "sum", "0"]).ok(), "5");

    wait_covered(&location, &moment());
    a.run(["apply", "sum", "10"]).ok();
    a.run(["machine", "create", "late", "--module", &component("counter"), "--init", "40"]).ok();
    a.stop();
    drop(b);
    offline(&["restore", &location, "--data-dir", &path(root.path(), "c"), "--name", "c"]).ok();
    let c = start(root.path(), "c", &[]);
    assert_eq!(["sum", "late"].map(|name| c.run(["apply", name, "0"]).ok().to_owned()), ["15", "40"]);
}

#[test]
fn a_restore_goes_by_the_wall_clock_after_it_was_corrected() {
    let root = directory();
    let [location, shift] = ["backups", "shift"].map(|name| path(root.path(), name));
    let library = shared_library(root.path(), "stepped_clock");
    let mut serve = serve(root.path(), "a", &["--bootstrap", "--no-machine"]);
    let node = Node::start(serve.env("LD_PRELOAD", &library).env("CLOCK_SHIFT_FILE", &shift));
    node.run(["machine", "create", "sum", "--module", &component("counter")]).ok();
    let _archiver = archiver(&node, &location);

    fs::write(&shift, [0; 3_600]).unwrap();
    wait_stepped(&node);
    node.run(["apply", "sum", "1"]).ok();
    let ahead = shifted_moment(3_600);
    node.run(["apply", "sum", "10"]).ok();
    wait_covered(&location, &shifted_moment(3_600));
    assert_eq!(restored_sum(&node, &location, &["--to", &ahead]), "1");

    let is_saved_since = |moment: &str| {
        let listed = listed(&location);
        let newest = listed["backups"].as_array().unwrap().last().unwrap()["time"].as_str().unwrap();
        (moment..ahead.as_str()).contains(&newest)
    };
    let corrected = moment();
    fs::write(&shift, []).unwrap();
    WAIT.until("the step is noticed", || is_saved_since(&corrected));
    node.run(["apply", "sum", "100"]).ok();
    let back = moment();
    let index = node.run(["apply", "sum", "1000", "--json"]).json()["index"].to_string();
    WAIT.until("the log is archived", || {
        node.run(["restore", &location, "--machine", "sum", "--as", "all", "--to-index", &index]).code == 0
    });
    assert_eq!(restored_sum(&node, &location, &["--to", &back]), "111");
}

#[test]
fn a_restore_goes_on_past_entries_from_a_time_of_wrong_clocks_and_past_a_rewind() {
    let root = directory();
    let [location, shift] = ["backups", "shift"].map(|name| path(root.path(), name));
    let library = shared_library(root.path(), "stepped_clock");
    let mut serve = serve(root.path(), "a", &["--bootstrap", "--no-machine"]);
    let node = Node::start(serve.env("LD_PRELOAD", &library).env("CLOCK_SHIFT_FILE", &shift));
    node.run(["machine", "create", "sum", "--module", &component("counter")]).ok();
    let running = archiver(&node, &location);
    let add = |number| node.run(["apply", "sum", number, "--idempotency-key", number]).ok().to_owned();
    fs::write(&shift, [0; 7_200]).unwrap();
    wait_stepped(&node);
    WAIT.until("the machine follows the clock", || node.run(["doctor"]).code == 0);
    add("1");
    fs::write(&shift, []).unwrap();
    WAIT.until("a rewind is advised", || node.run(["doctor"]).text().contains("machine rewind"));
    node.run(["machine", "rewind", "sum"]).failed(2, &["goes back by 2 hours", "--yes"]);
    node.run(["machine", "rewind", "sum", "--yes"]).ok();
    node.run(["doctor"]).ok();
    assert_eq!(["1", "10"].map(add), ["1", "11"]);
    let after = moment();
    add("100");
    running.signal(Signal::TERM);
    running.succeeds();
    assert_eq!(restored_sum(&node, &location, &["--to", &after]), "11");
}

#[test]
fn a_missing_segment_fails_the_verification_and_the_restore() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let archiver = archiver(&node, &location);
    node.run(["apply", "sum", "1"]).ok();
    archiver.signal(Signal::TERM);
    archiver.succeeds();
    offline(&["backup", &location, "--verify"]).ok();
    fs::remove_file(files(&format!("{location}/log")).iter().max().unwrap()).unwrap();
    offline(&["backup", &location, "--verify"]).failed(1, &["log of \"sum\" lacks the entries after index"]);
    node.run(["restore", &location, "--machine", "sum", "--as", "copy"]).failed(1, &["ends at index"]);
    assert!(!offline(&["backup", &location, "--list"]).ok().contains("Any moment"));
    node.run(["backup", &location]).ok();
    assert_eq!(restored_sum(&node, &location, &[]), "1");
}

#[test]
fn a_gap_in_the_archive_is_counted_and_is_no_damage() {
    let root = directory();
    let location = path(root.path(), "backups");
    let archiving = ["--backup", &location, "--archive-log"];
    let node = with_counter(root.path(), "a", &archiving);
    wait_covered(&location, &moment());
    assert_eq!(metric(&node, "backup_archive_gaps_total"), 0);
    node.stop();
    // As if the archiver had been away for five minutes.
    fs::remove_file(root.path().join("a/log-holds")).unwrap();
    let node = start(root.path(), "a", &[]);
    node.run(["apply", "sum", "1"]).ok();
    let lost = moment();
    node.run(["apply", "sum", "0"]).ok();
    truncate_log(&node);
    node.stop();

    let node = start(root.path(), "a", &archiving);
    WAIT.until("the gap is counted", || metric(&node, "backup_archive_gaps_total") == 1);
    WAIT.until("the archive continues", || metric(&node, "backup_archived_timestamp_seconds") > 0);
    node.run(["restore", &location, "--machine", "sum", "--as", "copy", "--to", &lost])
        .failed(1, &["ends at index", "The nearest covered times are"]);
    offline(&["backup", &location, "--verify"]).ok();
    assert_eq!(restored_sum(&node, &location, &[]), "1");
}

#[test]
fn an_archiver_that_is_ahead_makes_no_gap_for_another() {
    let root = directory();
    let node = with_counter(root.path(), "a", &[]);
    let [near, far] = ["near", "far"].map(|name| path(root.path(), name));
    let (_fast, slow) = (archiver(&node, &near), archiver(&node, &far));
    check_no_gap(&slow, &far, &node, || {
        wait_covered(&near, &moment());
        truncate_log(&node);
    });
}

#[test]
fn an_archive_whose_location_has_vanished_is_reported() {
    let root = directory();
    let location = path(root.path(), "backups");
    let archiving = ["--bootstrap", "--backup", &location, "--archive-log", "--archive-every=200ms"];
    let node = start(root.path(), "a", &archiving);
    wait_covered(&location, &moment());
    fs::rename(&location, root.path().join("moved")).unwrap();
    WAIT.until("doctor names the location", || node.run(["doctor"]).text().contains("moved or emptied"));
}

#[test]
fn a_node_that_stands_by_takes_over_without_a_gap() {
    let root = directory();
    let (location, config) = (path(root.path(), "backups"), path(root.path(), "config.toml"));
    // Followers would otherwise keep the last entries anyway.
    fs::write(&config, "[storage]\nlog_keep_entries = 1\n").unwrap();
    let archiving = ["--backup", &location, "--archive-log", "--config", &config];
    let a = with_counter(root.path(), "a", &[]);
    let b = start(root.path(), "b", &["--join", &a.client, "--config", &config]);
    let c = start(root.path(), "c", &["--join", &a.client, "--config", &config]);
    wait_replicated(&a, "sum", 3);
    a.stop();
    let a = start(root.path(), "a", &[&archiving[..], &["--join", &b.client]].concat());
    wait_covered(&location, &moment());
    b.stop();
    let b = start(root.path(), "b", &[&archiving[..], &["--join", &c.client]].concat());
    wait_covered(&location, &moment());

    a.signal(Signal::STOP);
    WAIT.until("the others have a leader", || b.run(["apply", "sum", "0", "--timeout", "5s"]).code == 0);
    b.run(["apply", "sum", "1"]).ok();
    let between = moment();
    b.run(["apply", "sum", "10"]).ok();
    truncate_log(&b);
    drop(a);
    expire_locks(&location);
    wait_covered(&location, &moment());
    assert_eq!(metric(&b, "backup_archive_gaps_total"), 0);
    assert_eq!(restored_sum(&b, &location, &["--to", &between]), "1");
}

/// Adds 1 and 10 to `sum` while the archiver is stopped, and then calls `meanwhile`. Checks that the moment
/// between the two commands can be restored.
fn check_no_gap(archiver: &Background, location: &str, node: &Node, meanwhile: impl FnOnce()) {
    archiver.signal(Signal::STOP);
    node.run(["apply", "sum", "1"]).ok();
    let between = moment();
    node.run(["apply", "sum", "10"]).ok();
    meanwhile();
    archiver.signal(Signal::CONT);
    wait_covered(location, &moment());
    assert_eq!(restored_sum(node, location, &["--to", &between]), "1");
}

#[test]
fn a_new_replica_on_the_node_that_an_archiver_reads_makes_no_gap() {
    let root = directory();
    let (location, a) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    a.run(["balance", "pause"]).ok();
    a.run(["machine", "replicas", "sum", "1"]).ok();
    let b = start(root.path(), "b", &["--join", &a.client]);
    check_no_gap(&archiver(&b, &location), &location, &a, || {
        truncate_log(&a);
        a.run(["machine", "replicas", "sum", "2"]).ok();
        wait_replicated(&b, "sum", 2);
    });
}

#[test]
fn a_failure_of_the_node_that_an_archiver_reads_makes_no_gap() {
    let root = directory();
    let (location, a) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let config = path(root.path(), "config.toml");
    // Followers would otherwise keep the last entries anyway.
    fs::write(&config, "[storage]\nlog_keep_entries = 1\n").unwrap();
    let [b, c] = ["b", "c"].map(|name| start(root.path(), name, &["--join", &a.client, "--config", &config]));
    wait_replicated(&a, "sum", 3);
    let mut command = program();
    command.args(["--endpoints", &format!("{},{}", a.client, b.client)]);
    let archiver = Background::start(command.args(["backup", &location, "--every", "1h", "--archive-log"]));
    wait_covered(&location, &moment());
    check_no_gap(&archiver, &location, &b, || {
        [&b, &c].into_iter().for_each(truncate_log);
        a.kill();
    });
}

/// More than an archiver reads in each round without asking which have changed.
const MANY: usize = 40;

/// Creates the machines `m0` and so on, each with its number as its count. `m1` is too large for one
/// response.
fn create_many(node: &Node, replicas: &str) {
    let module = node.run(["module", "push", &component("courier")]).ok().to_owned();
    for number in 0..MANY {
        let name = format!("m{number}");
        node.run(["machine", "create", &name, "--module", &module, "--replicas", replicas]).ok();
        node.run(["apply", &name, &format!("add {number}")]).ok();
    }
    node.run(["apply", "m1", &format!("note {}", "x".repeat(100_000))]).ok();
}

#[test]
fn many_machines_are_archived_through_a_failure_and_a_deletion_and_restored() {
    let root = directory();
    let (location, a) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    a.run(["balance", "pause"]).ok();
    let config = path(root.path(), "config.toml");
    fs::write(&config, "[storage]\nlog_keep_entries = 1\n").unwrap();
    let [b, c, d] =
        ["b", "c", "d"].map(|name| start(root.path(), name, &["--join", &a.client, "--config", &config]));
    wait_replicated(&a, "sum", 3);
    create_many(&a, "3");
    let mut command = program();
    command.args(["--endpoints", &format!("{},{}", a.client, b.client)]);
    let archiver = Background::start(command.args(["backup", &location, "--every", "1h", "--archive-log"]));
    wait_covered(&location, &moment());
    let add = |node: &Node, step| {
        for number in (0..MANY).step_by(step) {
            node.run(["apply", &format!("m{number}"), "add 100"]).ok();
        }
    };
    add(&a, 2);
    let before_deletion = moment();
    // The deletion waits for a round after that moment only if it has an entry to archive.
    a.run(["apply", "m2", "add 0"]).ok();
    a.run(["machine", "delete", "m2", "--yes"]).ok();
    wait_covered(&location, &moment());
    assert_eq!([&a, &b, &c, &d].map(|node| metric(node, "backup_archive_gaps_total")), [0; 4]);
    check_no_gap(&archiver, &location, &b, || {
        drop(a);
        truncate_log(&b);
    });
    add(&b, 3);
    wait_covered(&location, &moment());

    for (name, options, steps) in [("e", &[][..], &[2, 3][..]), ("f", &["--to", &before_deletion], &[2])] {
        let count =
            |number: usize| number + 100 * steps.iter().filter(|step| number.is_multiple_of(**step)).count();
        let data_dir = path(root.path(), name);
        let restore =
            offline(&[&["restore", &location, "--data-dir", &data_dir, "--name", name], options].concat());
        assert!(restore.code == 0 && !restore.stderr.contains("warning"), "{}", restore.stderr);
        let node = start(root.path(), name, &[]);
        for number in (0..MANY).filter(|number| *number != 2 || name == "f") {
            let found = node.run(["apply", &format!("m{number}"), "add 0"]);
            assert_eq!(found.ok(), count(number).to_string(), "m{number} on {name}");
        }
    }
}

#[test]
fn a_restore_of_many_machines_that_fails_leaves_none_half_done() {
    let root = directory();
    let (location, a) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    create_many(&a, "1");
    a.run(["backup", &location]).ok();
    let (chunk, aside) =
        (files(&format!("{location}/chunks")).swap_remove(MANY / 2), path(root.path(), "aside"));
    fs::rename(&chunk, &aside).unwrap();
    let b = start(root.path(), "b", &["--bootstrap", "--no-machine"]);
    let failed = b.run(["restore", &location]);
    assert!(failed.code == 1 && failed.stderr.contains(&format!("{chunk} is missing")), "{}", failed.stderr);

    fs::rename(&aside, &chunk).unwrap();
    for number in 0..MANY {
        let name = format!("m{number}");
        if b.run(["machine", "show", &name]).code != 0 {
            b.run(["restore", &location, "--machine", &name]).ok();
        }
        assert_eq!(b.run(["apply", &name, "add 0"]).ok(), number.to_string());
    }
}

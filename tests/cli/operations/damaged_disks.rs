//! Flipped bits in a data directory. `tests/lockstep/system` has them under traffic.

use std::path::PathBuf;

use super::archive::{archiver, moment, wait_covered};
use super::*;
use crate::faults::value;
use crate::harness::cluster::{self, ThreeNodes, lead, ports};
use crate::harness::damage::{files_with, flip_bit};
use crate::harness::process::{assert_has, write_file};

/// The record with which a node restarts in order to salvage its state.
const EXAMINED: &str = "a flipped bit (read several times)";

/// Three nodes whose logs are too short to rebuild a state.
fn with_short_logs() -> ThreeNodes {
    let ports = [ports(), ports(), ports()];
    ThreeNodes::start_with(move |root, number| {
        let settings = "[storage]\nlog_keep_entries = 0\nresident_snapshot_entries = 10\n";
        let mut command = cluster::serve(root, number, &ports);
        command.args(["--config", &write_file(root, &format!("{number}.toml"), settings)]);
        command
    })
}

fn fill(node: &Node) {
    for number in 0..8 {
        run_with(&mut node.command(["kv", "put", &format!("k{number}"), "-"]), &value(number)).ok();
    }
}

fn assert_whole(node: &Node) {
    (0..8).for_each(|number| assert!(node.run(["kv", "get", &format!("k{number}")]).stdout == value(number)));
}

fn wait_healed(node: &Node, machine: &str, data: &Path) {
    WAIT.until("the node is healed", || {
        node.run(["machine", "verify", machine]).code == 0
            && node.run(["doctor"]).code == 0
            && !data.join("state.damaged-1").exists()
    });
}

fn wait_for_doctor(node: &Node, parts: &[&str]) {
    WAIT.until_ok("doctor fails, and names the damage", || {
        let done = node.run(["doctor", "--json"]);
        if done.code == 1 && parts.iter().all(|part| done.text().contains(part)) {
            Ok(())
        } else {
            Err(format!("{}{}", done.text(), done.stderr))
        }
    });
}

#[test]
fn verify_finds_damage_and_the_node_heals_once_the_others_can_spare_it() {
    let mut three = with_short_logs();
    let data = three.directory.path().join("n0");
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.take(0).stop();
    three.restart(0);
    lead(three.node(0), "kv", "n0");
    three.take(2).stop();
    let file = files_with(&data.join("state"), "sst").remove(0);
    flip_bit(&file, 50);
    let (verified, file) = (three.node(1).run(["machine", "verify", "kv"]), file.to_str().unwrap());
    assert_has(verified.text(), &["its state is damaged", file]);
    wait_for_doctor(three.node(1), &[file, "once the other nodes can do without it"]);
    three.node(1).run(["kv", "put", "meanwhile", "1"]).ok();

    three.restart(2);
    wait_healed(three.node(1), "kv", &data);
    lead(three.node(0), "kv", "n0");
    assert_whole(three.node(0));
    assert_eq!(three.node(0).run(["kv", "get", "meanwhile"]).ok(), "1");
    assert_has(&three.take(0).stop(), &["starting again", "a damaged replica is healed"]);
}

/// Only the damaged node has the last entries, so it must lead before it can be healed. As the founder, it
/// knows the others only from its catalog.
#[test]
fn a_node_that_has_lost_its_whole_state_keeps_its_votes_and_its_acknowledged_entries() {
    let mut three = with_short_logs();
    let data = three.directory.path().join("n0");
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.take(0).stop();
    three.restart(0);
    three.node(0).run(["machine", "verify", "kv"]).ok();
    three.take(1).stop();
    three.node(0).run(["kv", "put", "last", "1"]).ok();
    three.node(0).run(["module", "push", &component("notes")]).ok();
    [0, 2].into_iter().for_each(|number| three.kill(number));
    files_with(&data.join("state"), "sst").iter().for_each(|file| flip_bit(file, 0));

    three.restart_all(0..2);
    WAIT.until("two nodes serve the last write", || three.node(0).run(["kv", "get", "last"]).code == 0);
    three.restart(2);
    wait_healed(three.node(1), "kv", &data);
    assert_whole(three.node(0));
    assert_has(three.node(0).run(["module", "list"]).ok(), &["notes"]);
}

/// The machine still has its founders, so only the catalog tells that it has other replicas.
#[test]
fn a_node_salvages_when_the_rows_of_its_catalog_and_of_a_machine_are_damaged() {
    let mut three = with_short_logs();
    let data = three.directory.path().join("n1");
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    for _ in 0..2 {
        three.node(0).run(["machine", "verify", "kv"]).ok();
        three.take(1).stop();
        three.restart(1);
    }
    three.take(1).stop();
    let file = files_with(&data.join("state"), "sst").remove(0);
    [0, 50].into_iter().for_each(|percent| flip_bit(&file, percent));

    three.restart(1);
    wait_healed(three.node(1), "kv", &data);
    assert_whole(three.node(1));
    let log = three.take(1).stop();
    assert!(log.contains("copying the readable rows") && !log.contains("the only replica"), "{log}");
}

#[test]
fn a_compaction_that_waits_for_a_slow_disk_is_no_damage() {
    let root = directory();
    let marker = root.path().join("held");
    let settings = write_file(root.path(), "a.toml", "[storage]\nflush_interval_ms = 100\n");
    let mut command = serve(root.path(), "a", &["--bootstrap", "--config", &settings]);
    command.env("LD_PRELOAD", shared_library(root.path(), "held_compaction")).env("HELD_COMPACTION", &marker);
    let node = Node::start(&mut command);
    WAIT.until("a compaction waits for the sync of its result", || {
        node.run(["kv", "put", "key", "value"]).ok();
        marker.exists()
    });

    let mut verify = node.command(["machine", "verify", "kv"]);
    let verified = std::thread::spawn(move || run_with(&mut verify, b""));
    // Longer than the pause between a scrub's two readings.
    std::thread::sleep(Duration::from_secs(3));
    std::fs::remove_file(&marker).unwrap();

    verified.join().unwrap().ok();
    let log = node.stop();
    assert!(!log.contains("cannot be read"), "{log}");
}

#[test]
fn a_wrong_checksum_that_passes_causes_no_salvage() {
    let mut three = with_short_logs();
    let data = three.directory.path().join("n0");
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.take(0).stop();
    three.restart(0);
    // Without the third node, the first one cannot restart yet.
    three.take(2).stop();
    let file = files_with(&data.join("state"), "sst").remove(0);
    flip_bit(&file, 50);
    WAIT.until("verify finds it", || three.node(1).run(["machine", "verify", "kv"]).text().contains(".sst"));

    flip_bit(&file, 50);
    WAIT.until("the node forgets the finding", || !three.node(1).run(["doctor"]).text().contains(".sst"));
    three.restart(2);
    wait_healed(three.node(1), "kv", &data);
    assert!(!three.take(0).stop().contains("starting again"));
}

#[test]
fn a_resident_machine_replaces_its_damaged_snapshot() {
    let three = with_short_logs();
    let data = three.directory.path().join("n0");
    three.create("sum", &component("counter"));
    (0..12).for_each(|_| _ = three.node(0).run(["apply", "sum", "1"]).ok());
    let snapshots = || files(&path(&data, "snapshots"));
    WAIT.until("verify finds a damaged snapshot", || {
        snapshots()
            .iter()
            .filter(|file| file.ends_with(".snap"))
            .for_each(|file| flip_bit(Path::new(file), 90));
        three.node(1).run(["machine", "verify", "sum"]).text().contains("is damaged")
    });
    wait_healed(three.node(1), "sum", &data);
    assert_eq!(three.node(0).run(["query", "sum", ""]).ok(), "12");
}

#[test]
fn a_single_node_finds_damage_by_itself_keeps_the_last_copy_and_names_the_way_back() {
    let (root, client) = (directory(), ports().client.to_string());
    let (data, location) = (root.path().join("a"), path(root.path(), "backups"));
    let start = || start(root.path(), "a", &["--bootstrap", "--client", &client]);
    let node = start().with_machine("other", "builtin:kv");
    fill(&node);
    node.run(["backup", &location]).ok();
    node.run(["kv", "--machine", "other", "put", "later", "1"]).ok();
    node.stop();
    let file = files_with(&data.join("state"), "sst").remove(0);
    flip_bit(&file, 50);

    let advice = [file.to_str().unwrap(), "restore LOCATION --machine NAME --as NEW_NAME"];
    let node = start();
    wait_for_doctor(&node, &advice);
    node.run(["kv", "put", "meanwhile", "1"]).ok();
    assert_has(&node.run(["backup", &location]).stderr, &["of 1 of the machines", advice[0]]);
    assert!(!data.join("state.damaged-1").exists());
    assert_eq!(node.run(["kv", "--machine", "other", "get", "later"]).ok(), "1");
    // Neither a restart nor a query that meets the damage takes the other rows away.
    node.kill();
    let node = start();
    let unreadable = Vec::from_iter(
        (0..8).map(|number| format!("k{number}")).filter(|key| node.run(["kv", "get", key]).code != 0),
    );
    assert_eq!(unreadable.len(), 1);
    assert_eq!(node.run(["kv", "get", "meanwhile"]).ok(), "1");
    // A command cannot be skipped.
    node.run(["kv", "del", "--timeout", "1s", &unreadable[0]]);
    WAIT.until("the machine halts", || node.run(["kv", "get", "meanwhile"]).stderr.contains("is halted"));
    wait_for_doctor(&node, &advice);
    node.run(["kv", "put", "k0", "v"]).failed(1, &advice[..1]);
    assert_eq!(node.run(["backup", &location]).code, 1);
    assert_eq!(node.run(["kv", "--machine", "other", "get", "later"]).ok(), "1");
    assert!(file.exists());
    node.run(["restore", &location, "--machine", "kv", "--as", "beside"]).ok();

    node.run(["machine", "delete", "kv", "--yes"]).ok();
    wait_healed(&node, "beside", &data);
    node.run(["restore", &location, "--machine", "kv"]).ok();
    assert_whole(&node);
}

#[test]
fn a_single_node_that_a_compaction_has_stopped_goes_on_serving_its_readable_rows() {
    let (root, client) = (directory(), ports().client.to_string());
    let data = root.path().join("a");
    let start = || start(root.path(), "a", &["--bootstrap", "--client", &client]);
    let node = start();
    fill(&node);
    node.stop();
    let file = files_with(&data.join("state"), "sst").remove(0);
    flip_bit(&file, 50);
    // Each stop flushes a file that overlaps the damaged one, and the fourth starts a compaction.
    for round in 0..6 {
        let node = start();
        for key in ["a", "z"] {
            WAIT.until("the node serves", || node.run(["kv", "put", key, &round.to_string()]).code == 0);
        }
        node.signal(Signal::TERM);
        node.end();
    }
    let node = start();
    assert!(data.join("state/DAMAGED").exists() && file.exists());
    assert_eq!(node.run(["kv", "get", "z"]).ok(), "5");
    flip_bit(&file, 50);
    WAIT.until("the node compacts again", || !data.join("state/DAMAGED").exists());
    wait_healed(&node, "kv", &data);
    assert_whole(&node);
}

#[test]
fn a_single_node_serves_again_once_the_files_that_it_has_set_aside_can_be_read() {
    let root = directory();
    let data = root.path().join("a");
    let node = start(root.path(), "a", &["--bootstrap"]);
    fill(&node);
    node.stop();
    let tables = files_with(&data.join("state"), "sst");
    flip_bit(&tables[0], 50);
    write_file(&data, "state/DAMAGED", EXAMINED);
    let node = start(root.path(), "a", &[]);
    node.run(["kv", "get", "k0"]).failed(1, &["is damaged"]);
    flip_bit(&data.join("state.damaged-1").join(tables[0].file_name().unwrap()), 50);
    wait_healed(&node, "kv", &data);
    assert_whole(&node);
}

/// Three nodes, each with a bad block in another row of `kv`. Nothing has read those rows yet.
fn with_three_bad_blocks(mut three: ThreeNodes) -> (ThreeNodes, [PathBuf; 3]) {
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.node(0).run(["machine", "verify", "kv"]).ok();
    let data = [0, 1, 2].map(|number| {
        three.take(number).stop();
        three.directory.path().join(format!("n{number}"))
    });
    for (data, percent) in data.iter().zip([20, 45, 70]) {
        flip_bit(&files_with(&data.join("state"), "sst")[0], percent);
    }
    (three, data)
}

#[test]
fn a_machine_with_other_bad_rows_on_each_node_is_put_together_again() {
    let (mut three, data) = with_three_bad_blocks(with_short_logs());
    three.restart_all(0..3);
    data.iter().for_each(|data| wait_healed(three.node(0), "kv", data));
    assert_whole(three.node(0));
    (0..3).for_each(|number| assert_has(&three.take(number).stop(), &["copying the readable rows"]));
}

/// Each replica stops at another command, so no two are at one index, and none is whole.
#[test]
fn replicas_that_commands_have_stopped_at_different_bad_rows_repair_each_other() {
    let (mut three, data) = with_three_bad_blocks(with_short_logs());
    three.restart_all(0..3);
    for number in 0..8 {
        let put = ["kv", "put", &format!("k{number}"), "new"];
        WAIT.until("the row is replaced", || three.node(0).run(put).code == 0);
    }
    data.iter().for_each(|data| wait_healed(three.node(0), "kv", data));
    for (node, number) in three.running().zip([1, 3, 5]) {
        assert_eq!(node.run(["kv", "get", &format!("k{number}")]).ok(), "new");
    }
    (0..3).for_each(|number| assert!(!three.take(number).stop().contains("the only replica")));
}

#[test]
fn no_node_restarts_for_rows_that_no_replica_can_read() {
    // With short logs, the node that stops first could need a snapshot, which no replica can write here.
    let (mut three, data) = with_three_bad_blocks(ThreeNodes::start_empty(&[]));
    for (data, percent) in data.iter().zip([20, 45, 70]) {
        let file = &files_with(&data.join("state"), "sst")[0];
        [percent, 95].into_iter().for_each(|percent| flip_bit(file, percent));
    }
    three.restart_all(0..3);
    assert_eq!(three.node(0).run(["machine", "verify", "kv"]).code, 1);
    wait_for_doctor(three.node(0), &["no other replica that serves can read those rows of kv"]);
    assert!(three.node(0).run(["kv", "get", "k0"]).stdout == value(0));
    (0..3).for_each(|number| assert!(!three.take(number).stop().contains("starting again")));
}

#[test]
fn a_single_node_with_a_damaged_catalog_changes_nothing_and_names_the_way_back() {
    let root = directory();
    start(root.path(), "a", &["--bootstrap"]).stop();
    let tables = files_with(&root.path().join("a/state"), "sst");
    tables.iter().for_each(|file| flip_bit(file, 0));
    for _ in 0..2 {
        run_with(&mut serve(root.path(), "a", &[]), b"").failed(1, &[".sst", "restore LOCATION --data-dir"]);
    }
    assert!(tables.iter().all(|file| file.exists()));
}

#[test]
fn a_push_heals_the_damaged_module_of_a_single_node() {
    let root = directory();
    let node = with_counter(root.path(), "a", &[]);
    node.run(["apply", "sum", "5"]).ok();
    node.stop();
    files_with(&root.path().join("a/modules"), "wasm").iter().for_each(|file| flip_bit(file, 50));
    let node = start(root.path(), "a", &[]);
    wait_for_doctor(&node, &[".wasm is damaged", "Push the module again"]);
    node.run(["module", "push", &component("counter")]).ok();
    wait_healed(&node, "sum", root.path());
    assert_eq!(node.run(["query", "sum", ""]).ok(), "5");
}

#[test]
fn a_leader_whose_running_code_is_damaged_compiles_it_again() {
    let mut three = with_short_logs();
    let data = three.directory.path().join("n0");
    three.create("sum", &component("counter"));
    lead(three.node(0), "sum", "n0");
    three.node(0).run(["apply", "sum", "5"]).ok();
    let file = files_with(&data.join("modules/compiled"), "cwasm").remove(0);
    let intact = std::fs::read(&file).unwrap();
    flip_bit(&file, 0);
    WAIT.until("the code is intact again", || std::fs::read(&file).is_ok_and(|bytes| bytes == intact));
    wait_healed(three.node(1), "sum", &data);
    assert_eq!(three.node(0).run(["query", "sum", ""]).ok(), "5");
    assert_has(&three.take(0).stop(), &["starting again", "running code is damaged", file.to_str().unwrap()]);
}

#[test]
fn two_damaged_nodes_restart_one_after_the_other() {
    let mut three = with_short_logs();
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.node(0).run(["machine", "verify", "kv"]).ok();
    let data = [1, 2].map(|number| {
        three.take(number).stop();
        three.restart(number);
        three.directory.path().join(format!("n{number}"))
    });
    data.iter().for_each(|data| flip_bit(&files_with(&data.join("state"), "sst")[0], 50));
    data.iter().for_each(|data| wait_healed(three.node(0), "kv", data));
    let mut absences = [1, 2].map(|number| {
        let log = three.take(number).stop();
        // Each line begins with its time.
        ["the node stops serving", "copying the readable"]
            .map(|text| log.lines().find(|line| line.contains(text)).expect(&log).to_owned())
    });
    absences.sort();
    assert!(absences[0][1] < absences[1][0], "{absences:#?}");
}

#[test]
fn calls_name_the_damage_of_all_replicas_and_its_remedy_works() {
    let mut three = with_short_logs();
    let location = path(three.directory.path(), "backups");
    three.create("kv", "builtin:kv");
    fill(three.node(0));
    three.node(0).run(["machine", "verify", "kv"]).ok();
    three.node(0).run(["backup", &location]).ok();
    for number in 0..3 {
        three.take(number).stop();
        damage_and_record(&three.directory.path().join(format!("n{number}")));
    }
    three.restart_all(0..3);
    let advice = ["every replica of the machine \"kv\" is damaged", "restore LOCATION --machine NAME"];
    for node in three.running() {
        WAIT.until("the repair has failed", || node.run(["kv", "get", "k0"]).stderr.contains(advice[0]));
        node.run(["kv", "put", "k0", "v"]).failed(1, &advice);
        node.run(["kv", "get", "k0"]).failed(1, &advice);
        node.run(["lease", "grant", "--ttl", "1m"]).failed(1, &advice);
    }
    three.node(0).run(["machine", "delete", "kv", "--yes"]).ok();
    three.node(0).run(["restore", &location, "--machine", "kv"]).ok();
    assert_whole(three.node(1));
}

/// Damages the rows of `kv` on a stopped node, whose next start then salvages the other machines.
fn damage_and_record(data: &Path) {
    flip_bit(&files_with(&data.join("state"), "sst")[0], 50);
    write_file(data, "state/DAMAGED", EXAMINED);
}

#[test]
fn the_last_commands_of_a_damaged_only_replica_are_archived_and_restored() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), start(root.path(), "a", &["--bootstrap"]));
    fill(&node);
    node.stop();
    let node = start(root.path(), "a", &[]);
    let first = archiver(&node, &location);
    first.signal(Signal::TERM);
    first.succeeds();
    node.run(["kv", "put", "last", "1"]).ok();
    node.kill();
    damage_and_record(&root.path().join("a"));

    let node = start(root.path(), "a", &["--backup", &location, "--archive-log"]);
    node.run(["kv", "get", "last"]).failed(1, &["is damaged"]);
    wait_covered(&location, &moment());
    node.run(["machine", "delete", "kv", "--yes"]).ok();
    node.run(["restore", &location, "--machine", "kv"]).ok();
    assert_whole(&node);
    assert_eq!(node.run(["kv", "get", "last"]).ok(), "1");
    WAIT.until("the node keeps the files", || node.run(["doctor"]).text().contains("state.damaged-1.kept"));
    assert!(!files_with(&root.path().join("a/state.damaged-1.kept"), "sst").is_empty());
}

#[test]
fn a_recovery_names_a_damaged_machine_as_lost_and_keeps_its_files() {
    let root = directory();
    let node = start(root.path(), "a", &["--bootstrap"]).with_machine("other", "builtin:kv");
    fill(&node);
    node.run(["kv", "--machine", "other", "put", "kept", "1"]).ok();
    node.stop();
    let data = path(root.path(), "a");
    damage_and_record(data.as_ref());
    start(root.path(), "a", &[]).stop();

    let plan = offline(&["recover", "--data-dir", &data, "--dry-run"]);
    assert_has(&format!("{}{}", plan.ok(), plan.stderr), &["its state on this node is damaged"]);
    offline(&["recover", "--data-dir", &data, "--yes"]).ok();
    let node = start(root.path(), "a", &[]);
    node.run(["kv", "get", "k0"]).failed(1, &["no machine is called"]);
    wait_healed(&node, "other", data.as_ref());
    assert_eq!(node.run(["kv", "--machine", "other", "get", "kept"]).ok(), "1");
    node.stop();
    assert!(files(&data).iter().any(|file| file.contains("state.damaged-") && file.ends_with(".sst")));
}

//! Resident machines whose `save` or `restore` has a bug, and the way out with a corrected module.

use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use statehouse::machine::resident::image;
use statehouse::storage::snapshot::Snapshots;

use super::run;
use crate::harness::cluster::{ThreeNodes, wait_for_replicas};
use crate::harness::process::{Done, Node, assert_has, component, directory, run_with, write_file};
use crate::harness::wait::Wait;
use crate::operations::metric;

pub const WAIT: Wait = Wait::up_to(Duration::from_secs(120)).every_ms(50);
pub const SETTINGS: &str = "[storage]\nresident_snapshot_entries = 10\nlog_keep_entries = 0\n";
const WAY_OUT: &str = "--module CORRECTED.wasm";

/// Creates the machine `name`, whose fault shows once an item of 2,000 bytes is added.
fn create(node: &Node, name: &str, fault: &str) {
    let init = format!("{fault} 1000");
    node.run([
        "machine",
        "create",
        name,
        "--module",
        &component("fragile"),
        "--init",
        &init,
        "--timeout=600",
    ])
    .ok();
}

fn add(node: &Node, name: &str, items: usize) {
    for _ in 0..items {
        node.run(["apply", name, "add item"]).ok();
    }
}

fn count(node: &Node, name: &str) -> String {
    node.run(["query", name, "count"]).ok().to_owned()
}

fn upgrade(node: &Node, name: &str, guest: &str) -> Done {
    node.run(["machine", "upgrade", name, "--module", &component(guest), "--timeout=600"])
}

fn has_failed(node: &Node, name: &str) -> bool {
    metric(node, &format!("machine_save_failed{{machine=\"{name}\"}}")) == 1
}

/// The indexes of all snapshots in a data directory.
pub fn snapshots(data: &Path) -> Vec<u64> {
    let names = std::fs::read_dir(data.join("snapshots")).unwrap().map(|file| file.unwrap().file_name());
    let index = |name: &str| name.strip_suffix(".snap")?.split_once('-')?.1.parse().ok();
    names.filter_map(|name| index(name.to_str()?)).collect()
}

#[test]
fn a_faulty_snapshot_does_not_count_and_a_corrected_module_takes_over() {
    let faults = [
        ("save-fails", "`save` fails: the list is too long to save"),
        ("save-crashes", "too long to save"),
        ("save-stops", "a command has another result after a restore"),
        ("restore-fails", "`restore` fails: the list is too long to restore"),
        ("restore-crashes", "too long to restore"),
        ("restore-stops", "`restore` stops early"),
        ("restore-drops", "`restore` drops a part of the state"),
    ];
    let node = Node::configured(SETTINGS, &[]);
    let config = node.directory().join("node.toml").to_str().unwrap().to_owned();
    for (position, (name, reason)) in faults.into_iter().enumerate() {
        create(&node, name, name);
        add(&node, name, 10);
        WAIT.until("a snapshot counts", || snapshots(&node.directory().join("data")).len() > position);
        node.run(["apply", name, "grow 2000"]).ok();
        add(&node, name, 10);
        WAIT.until("the next one fails", || has_failed(&node, name));
        assert_has(node.run(["machine", "logs", name]).text(), &["does not count", reason, WAY_OUT]);
    }
    let doctor = run(&node, "doctor");
    assert_eq!(doctor.code, 1);
    assert_has(doctor.text(), &["gets no new snapshot", WAY_OUT, "too long to restore"]);

    let node = node.kill_and_restart(&["--config", &config]);
    for (name, _) in faults {
        node.run(["apply", name, "crash"]).failed(1, &[]);
        assert_eq!(node.run(["apply", name, "add item"]).ok(), "22", "{name}");
        upgrade(&node, name, "fragile").failed(1, &["the present component cannot save", "cannot stand in"]);
        upgrade(&node, name, "hasty").failed(1, &["the present component cannot save", "cannot stand in"]);
        upgrade(&node, name, "mended").ok();
        WAIT.until("a snapshot counts again", || !has_failed(&node, name));
    }
    assert_eq!(run(&node, "doctor").code, 0);
    let node = node.kill_and_restart(&[]);
    for (name, _) in faults {
        assert_eq!(node.run(["apply", name, "add item"]).ok(), "23", "{name}");
        assert_eq!(node.run(["query", name, "version"]).ok(), "mended");
    }
}

#[test]
fn snapshots_with_other_or_unread_bytes_count_and_are_reported() {
    for (fault, warning) in [("unstable", "writes other bytes after a restore"), ("trailer", "7 of")] {
        let node = Node::configured(SETTINGS, &[]);
        create(&node, "m", fault);
        node.run(["apply", "m", "grow 2000"]).ok();
        add(&node, "m", 10);
        WAIT.until("it is reported", || run(&node, "doctor").ok().contains(warning));
        assert_has(run(&node, "machine logs m").text(), &["the snapshot counts", warning]);
        assert!(!snapshots(&node.directory().join("data")).is_empty());
        let node = node.kill_and_restart(&[]);
        assert_eq!(node.run(["apply", "m", "add item"]).ok(), "12");
        upgrade(&node, "m", "fragile").ok();
        assert_eq!(count(&node, "m"), "12");
    }
}

/// Lowers the size in a snapshot above which `fragile` fails, as if a release without proofs and images
/// had adopted it.
fn spoil_snapshot(data: &Path) {
    let snapshots = Snapshots::open(&data.join("snapshots")).unwrap();
    let (group, index) = snapshots.list_all().unwrap().pop().unwrap();
    let mut reader = snapshots.read(group, index).unwrap();
    let mut writer = snapshots.create(reader.header()).unwrap();
    let mut copy = |table, key: &[u8], value: &[u8]| match image::has_row(table, key) {
        true => Ok(()),
        false => writer.put(table, key, value),
    };
    reader.rows(&mut copy).unwrap();
    let mut state = Vec::new();
    reader.guest().read_to_end(&mut state).unwrap();
    state[1..9].copy_from_slice(&20u64.to_le_bytes());
    writer.guest().write_all(&state).unwrap();
    writer.finish().unwrap();
}

#[test]
fn a_corrected_module_revives_three_halted_replicas() {
    for fault in ["restore-fails", "restore-stops"] {
        let settings = directory();
        let mut three =
            ThreeNodes::start_empty(&["--config", &write_file(settings.path(), "node.toml", SETTINGS)]);
        let data = Vec::from_iter((0..3).map(|number| three.directory.path().join(format!("n{number}"))));
        create(three.node(0), "m", fault);
        wait_for_replicas(three.node(0), "m");
        add(three.node(0), "m", 22);
        WAIT.until("all have saved items", || data.iter().all(|it| snapshots(it).iter().any(|at| *at > 15)));
        add(three.node(0), "m", 3);
        (0..3).for_each(|number| three.kill(number));
        data.iter().for_each(|it| spoil_snapshot(it));
        three.restart_all(0..3);

        let node = three.node(1);
        WAIT.until("a command names the way out", || {
            node.run(["apply", "m", "spin 1"]).stderr.contains(WAY_OUT)
        });
        WAIT.until("all are halted", || run(node, "doctor").text().matches("are halted").count() == 3);
        assert_has(run(node, "doctor").text(), &["are halted", WAY_OUT]);
        node.run(["apply", "m", "spin 1"]).failed(1, &[WAY_OUT]);
        upgrade(node, "m", "hasty").failed(1, &["was not upgraded"]);
        upgrade(node, "m", "mended").ok();
        assert_eq!(node.run(["apply", "m", "add item"]).ok(), "26");
        run(node, "machine verify m").ok();
        (0..3).for_each(|number| three.kill(number));
        three.restart_all(0..3);
        for node in three.running() {
            WAIT.until("it has all items", || node.run(["query", "m", "count"]).text().trim() == "26");
        }
    }
}

#[test]
fn a_module_that_drops_the_state_is_refused_by_a_rehearsal_an_upgrade_and_a_rollback() {
    let node = Node::temporary(&[]).with_machine("m", &component("hasty"));
    upgrade(&node, "m", "mended").ok();
    add(&node, "m", 5);
    let loss = "in the other component, `restore` stops early: it reads 4 of";
    let rehearsed = run(&node, &format!("machine rehearse m --module {}", component("hasty")));
    assert_eq!(rehearsed.code, 1);
    assert_has(rehearsed.text(), &[loss]);
    upgrade(&node, "m", "hasty").failed(1, &[loss, "--accept-data-loss"]);
    run(&node, "machine rollback m").failed(1, &[loss]);
    assert_has(run(&node, "machine rollback m --dry-run").text(), &[loss]);
    assert_eq!(count(&node, "m"), "5");
    run(&node, &format!("machine upgrade m --module {} --accept-data-loss", component("hasty"))).ok();
    assert_eq!(count(&node, "m"), "0");
}

#[test]
fn a_corrected_module_with_other_answers_needs_the_saved_bytes() {
    let node = Node::temporary(&[]);
    for name in ["restore-fails", "save-fails", "save-stops"] {
        create(&node, name, name);
        node.run(["apply", name, "grow 2000"]).ok();
        add(&node, name, 1);
    }
    let rehearse = |name| run(&node, &format!("machine rehearse {name} --module {}", component("mended")));
    rehearse("save-fails").ok();
    for name in ["restore-fails", "save-fails", "save-stops"] {
        node.run(["apply", name, "version"]).ok();
    }
    let blame =
        ["the present component cannot save", "too long to save", "correct only `save` and `restore`"];
    assert_has(rehearse("save-fails").text(), &blame);
    upgrade(&node, "save-fails", "mended").failed(1, &blame);
    upgrade(&node, "save-stops", "mended").failed(1, &["would lose data"]);
    upgrade(&node, "restore-fails", "mended").ok();
    let node = node.kill_and_restart(&[]);
    for name in ["restore-fails", "save-fails", "save-stops"] {
        assert_eq!(count(&node, name), "2");
    }
}

#[test]
fn a_rollback_leaves_a_module_whose_restore_is_faulty_and_names_the_way_past_a_faulty_save() {
    let node = Node::temporary(&[]);
    for name in ["restore-fails", "save-fails"] {
        create(&node, name, name);
        ["mended", "fragile"].into_iter().for_each(|guest| assert_eq!(upgrade(&node, name, guest).code, 0));
        node.run(["apply", name, "grow 2000"]).ok();
    }
    run(&node, "machine rollback restore-fails").ok();
    assert_eq!(count(&node, "restore-fails"), "1");
    run(&node, "machine rollback save-fails")
        .failed(1, &["`statehouse machine upgrade save-fails --module "]);
}

/// Has one replica of each machine save its present state.
fn save_now(node: &Node) {
    node.run(["backup", directory().path().join("backups").to_str().unwrap()]).ok();
}

#[test]
fn an_unproved_snapshot_that_loses_data_is_reported_and_a_correction_must_keep_it_whole() {
    let node = Node::temporary(&[]);
    create(&node, "m", "restore-drops");
    add(&node, "m", 5);
    save_now(&node);
    spoil_snapshot(&node.directory().join("data"));
    let node = node.kill_and_restart(&[]);
    WAIT.until("`doctor` names it unasked", || run(&node, "doctor").text().contains("cannot be rebuilt"));
    run(&node, "query m count").failed(1, &[WAY_OUT, "`restore` drops a part"]);
    upgrade(&node, "m", "careless").failed(1, &["would lose data", "`restore` drops a part"]);
    upgrade(&node, "m", "mended").ok();
    assert_eq!(count(&node, "m"), "5");
}

#[test]
fn an_upgrade_that_reads_all_and_keeps_little_is_refused_without_recent_commands() {
    let node = Node::temporary(&[]);
    node.run(["machine", "create", "m", "--module", &component("mended"), "--init", "restore-drops 20"]).ok();
    add(&node, "m", 5);
    save_now(&node);
    upgrade(&node, "m", "fragile").failed(1, &["`restore` drops a part", "--accept-data-loss"]);
    assert_eq!(count(&node, "m"), "5");
}

#[test]
fn a_correction_that_would_give_the_replicas_different_states_is_refused() {
    let three = ThreeNodes::start_empty(&[]);
    let node = three.node(0);
    create(node, "m", "save-fails");
    wait_for_replicas(node, "m");
    add(node, "m", 2);
    save_now(node);
    node.run(["apply", "m", "grow 2000"]).ok();
    upgrade(node, "m", "careless").failed(1, &["different states"]);
    upgrade(node, "m", "mended").ok();
    three.running().for_each(|node| assert_eq!(node.run(["query", "m", "list"]).ok(), "item\nitem"));
}

#[test]
fn a_correction_that_refuses_its_upgrade_loses_nothing_and_the_error_names_the_running_module() {
    let node = Node::temporary(&[]);
    for (name, command, message, running) in [
        ("restore-stops", "version", "keeps its present component", "fragile"),
        ("save-fails", "spin 1", "has replaced the faulty one", "mended"),
    ] {
        create(&node, name, name);
        ["grow 2000", command].into_iter().for_each(|it| assert_eq!(node.run(["apply", name, it]).code, 0));
        run(&node, &format!("machine upgrade {name} --module {} --argument refuse", component("mended")))
            .failed(1, &[message]);
        assert_eq!(node.run(["apply", name, "add item"]).ok(), "2");
        assert_eq!(node.run(["query", name, "version"]).ok(), running);
    }
}

#[test]
fn snapshots_follow_the_fuel_and_the_bytes_of_the_log() {
    let large = format!("drop {}", "x".repeat(1_000_000));
    for (command, times) in [("spin 90000000", 25), (&*large, 45)] {
        let node = Node::temporary(&[]).with_machine("m", &component("mended"));
        let saved = || snapshots(&node.directory().join("data"));
        for number in 0..times {
            assert!(number > times / 2 || saved().is_empty(), "a snapshot after {number} commands");
            run_with(&mut node.command(["apply", "m", "-"]), command.as_bytes()).ok();
        }
        WAIT.until("a snapshot counts", || !saved().is_empty());
    }
}

#[test]
fn a_crash_costs_no_replay_of_the_log() {
    let node = Node::temporary(&[]).with_machine("m", &component("mended"));
    add(&node, "m", 2);
    node.run(["apply", "m", "spin 90000000"]).ok();
    let fuel = || metric(&node, "machine_fuel_total{machine=\"m\"}");
    let before = fuel();
    node.run(["apply", "m", "crash"]).failed(1, &[]);
    assert_eq!(node.run(["apply", "m", "add item"]).ok(), "3");
    assert!(fuel() - before < before / 10, "{} after {before}", fuel());
}

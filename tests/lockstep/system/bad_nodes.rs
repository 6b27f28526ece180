//! Steps in which a leader half works: its disk, its clock or its links are bad.

use std::fs;
use std::io::read_to_string;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;
use serde_json::Value;
use statehouse::id::GroupId;

use super::service::{KEYS, PULSE};
use super::trial::{Trial, choose_voter, create, finish};
use super::{MACHINES, NODES_MAX, System, WAIT};
use crate::cluster::{MACHINE, WAIT_TIMEOUT};
use crate::hardware::Disk;
use crate::harness::damage::{damage_hash, files_with, flip_bit};
use crate::harness::process::{Process, assert_has, component, page, wait_or_kill};
use crate::harness::wait::Wait;
use crate::links::Cut;
use crate::stalled_disk::check_revoked_right;

const HOUR_S: i64 = 3_600;
const YEAR_S: i64 = 365 * 24 * HOUR_S;

/// The clocks of sound nodes are closer than this to the test's, with the time that a command takes.
const CLOCK_ERROR_S: i64 = 300;

/// Half the interval of a node's search for missing modules.
const MODULE_HEALING: Duration = Duration::from_secs(15);

pub fn stall_disk(system: &mut System) {
    impair_disk(system, Disk::Stalled, "has stalled");
}

pub fn slow_disk(system: &mut System) {
    impair_disk(system, Disk::SlowMs(1_000), "too slow");
}

pub fn stall_disk_at_times(system: &mut System) {
    impair_disk(system, Disk::StalledAtTimes, "too slow");
}

fn impair_disk(system: &mut System, disk: Disk, words: &str) {
    let mut trial = Trial::begin(system);
    trial.system.cluster.hardware().set_disk(trial.node, disk);
    trial.expect("disk_speed", words);
    WAIT.until("another node leads", || !trial.leads());
    let upgrade = format!("machine upgrade {PULSE} --module {}", trial.new_module());
    trial.system.operator.run(&upgrade);
    let address = trial.system.cluster.http_address(trial.node);
    WAIT.until("probes and alerts see it", || {
        // The metric's help text also begins with "1".
        let is_slow = page(&address, "/metrics").1.lines().any(|line| line == "statehouse_disk_slow 1");
        is_slow && page(&address, "/readyz").0 == 503
    });
    let module = trial.new_module();
    WAIT.until("the node refuses administrative changes", || {
        let mut push = trial.system.cluster.process(trial.node).command(["module", "push", &module]);
        let mut push = Process::spawn(push.stdout(Stdio::null()).stderr(Stdio::piped()));
        assert!(wait_or_kill(&mut push.0, WAIT_TIMEOUT).is_some(), "a push waits for the node's disk");
        read_to_string(push.0.stderr.take().unwrap()).unwrap().contains("the disk of this node is too slow")
    });
    Wait::up_to(WAIT_TIMEOUT / 2).until("the node refuses to list its catalog", || {
        let listed = trial.system.cluster.process(trial.node).run(["--timeout", "3s", "machine", "list"]);
        listed.stderr.contains("the disk of this node is too slow")
    });
    trial.system.cluster.hardware().set_disk(trial.node, Disk::Sound);
    trial.end();
}

/// The customers have no tokens, so they rest.
pub fn revoke_right(system: &mut System) {
    system.drain();
    create(system, MACHINE, "builtin:kv");
    let stalled = choose_voter(system);
    let sound = system.cluster.running().into_iter().find(|&node| node != stalled).expect("three run");
    check_revoked_right(&system.cluster, sound, stalled);
    system.operator.run_unless(&format!("machine delete {MACHINE} --yes"), &["NOT_FOUND"]);
}

/// No node is better than the leader, so none gives up its leaderships.
pub fn slow_all_disks(system: &mut System) {
    let mut trial = Trial::begin(system);
    let set = |system: &System, disk| {
        (0..NODES_MAX).for_each(|node| system.cluster.hardware().set_disk(node, disk))
    };
    let retreats = |system: &System| {
        let logs = system.cluster.running().into_iter().map(|node| system.cluster.log_text(node));
        logs.map(|log| log.matches("the disk is slow: other nodes take over").count()).sum::<usize>()
    };
    set(trial.system, Disk::SlowMs(1_100));
    let before = retreats(trial.system);
    trial.expect("disk_speed", "a synced write takes");
    assert_eq!(retreats(trial.system), before);
    set(trial.system, Disk::Sound);
    trial.end();
}

pub fn fail_syncs(system: &mut System) {
    let mut trial = Trial::begin(system);
    trial.system.cluster.hardware().set_disk(trial.node, Disk::Failing);
    trial.system.cluster.wait_for_end(trial.node);
    trial.expect("report", "look at its log");
    assert_has(&trial.system.cluster.log_text(trial.node), &["Input/output error"]);
    trial.system.cluster.hardware().set_disk(trial.node, Disk::Sound);
    trial.end();
}

/// Damages the first block of each file of the state, or the middle of the largest, and all modules. Nobody
/// helps the node.
pub fn flip_bits(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (hits_all, node) = (trial.system.one_in(2), trial.node);
    // Only a scrub reads a module that no machine uses.
    let unused = trial.new_module();
    trial.call(&["module", "push", &unused]);
    let cluster = &mut trial.system.cluster;
    let data = cluster.data(node).clone();
    cluster.stop(node);
    let (tables, modules) =
        (files_with(&data.join("state"), "sst"), files_with(&data.join("modules"), "wasm"));
    match hits_all {
        true => tables.iter().for_each(|table| flip_bit(table, 0)),
        false => flip_bit(&tables[0], 20),
    }
    let damaged = Vec::from_iter(tables.iter().map(|table| fs::read(table).ok()));
    let intact = Vec::from_iter(modules.iter().map(|module| fs::read(module).ok()));
    modules.iter().for_each(|module| flip_bit(module, 50));
    cluster.begin(&[node]);
    WAIT.until("the node has healed itself", || {
        trial.witnesses.longest_pauses();
        // A block that has only the rows of deleted machines is never read.
        let is_salvaged =
            !hits_all || tables.iter().zip(&damaged).all(|(table, damaged)| fs::read(table).ok() != *damaged);
        let is_set_aside = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with("state.");
        is_salvaged
            && !data.read_dir().unwrap().flatten().any(is_set_aside)
            && modules.iter().map(|it| fs::read(it).ok()).eq(intact.clone())
    });
    trial.end();
}

/// Damages the modules of a running node. Its scrub may heal them before `machine verify` looks. The second
/// time follows the first healing at once, so the node's periodic search for modules would be too late.
pub fn verify_damage(system: &mut System) {
    let trial = Trial::begin(system);
    let modules = files_with(&trial.system.cluster.data(trial.node).join("modules"), "wasm");
    let courier = fs::read(component("courier")).ok();
    let module = modules.iter().find(|module| fs::read(module).ok() == courier).expect("the node has it");
    for _ in 0..2 {
        WAIT.until("verify finds the damage", || {
            fs::write(module, "").unwrap();
            let done = trial.system.operator.attempt(&format!("machine verify {PULSE}"));
            done.code == 1 && done.text().contains("damaged")
        });
        Wait::up_to(MODULE_HEALING).until("the module is healed", || fs::read(module).ok() == courier);
    }
    trial.end();
}

/// The leader has computed another state than its followers, as with bad memory.
pub fn diverge_leader(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (node, name) = (trial.node, trial.name.clone());
    let group = trial.system.operator.run(&format!("machine show {PULSE}"))["group"].as_u64();
    trial.system.cluster.stop(node);
    damage_hash(trial.system.cluster.data(node), GroupId(group.expect("a number")));
    trial.system.cluster.begin(&[node]);
    // On a slow computer, a regular check may find the difference first.
    let transfer = format!("member transfer-leader --machine {PULSE} --to {name}");
    trial.system.operator.run_unless(&transfer, &["lockstep"]);
    let verify = format!("machine verify {PULSE} --quick");
    WAIT.until("a replica halts", || trial.system.operator.attempt(&verify).text().contains("no longer in"));
    let is_of_halt = |problem: &&Value| problem["check"] == "halted";
    trial.consult("only that node has halted", |problems| {
        problems.iter().filter(is_of_halt).map(|problem| &problem["node"]).eq([&name])
    });
    trial.expect("halted", "`statehouse machine reseed`");
    let client = trial.client_from(node);
    let answer = finish(async { client.live(PULSE).subscribe("count", None).next().await });
    assert!(matches!(answer, Some(Ok(_))), "a new subscriber has not left the halted replica: {answer:?}");
    trial.system.operator.run(&format!("machine reseed {PULSE} --node {name}"));
    trial.end();
}

pub fn start_stale_copy(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (cluster, node) = (&mut trial.system.cluster, trial.node);
    let [data, stale, newest] = ["", "stale", "newest"].map(|it| cluster.data(node).with_extension(it));
    cluster.stop(node);
    assert!(Command::new("cp").arg("-a").args([&data, &stale]).status().unwrap().success());
    cluster.begin(&[node]);
    cluster.stop(node);
    fs::rename(&data, &newest).and_then(|()| fs::rename(&stale, &data)).unwrap();
    let mut refused = cluster.begin_on_full_disk(node, 1 << 40);
    WAIT.until("the node gives up", || refused.try_wait().unwrap().is_some());
    trial.expect("peers", "Start it with its newest data directory");
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&newest, &data)).unwrap();
    trial.end();
}

/// How many seconds the clients' machine is ahead of the test's clock.
fn ahead_s(trial: &Trial) -> i64 {
    trial.call(&["apply", PULSE, "note now"]);
    let log = trial.call(&["query", PULSE, "log"]);
    let time_ms: i64 = log.rsplit_once("at=").and_then(|(_, time)| time.trim().parse().ok()).expect(&log);
    time_ms / 1_000 - SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64
}

/// The node starts with a clock that is a year wrong, and comes to lead.
pub fn wrong_clock(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (node, by_s) = (trial.node, trial.system.random.pick(&[YEAR_S, YEAR_S, YEAR_S, -YEAR_S]));
    let set_timer = ["apply", PULSE, "after 2592000000 note early", "--idempotency-key", "timer"];
    let timer = trial.call(&set_timer);
    trial.system.cluster.stop(node);
    trial.system.cluster.hardware().step_clock(node, by_s);
    trial.system.cluster.begin(&[node]);
    trial.lead();
    trial.expect("clock", if by_s > 0 { "differs by +3153" } else { "differs by -3153" });
    assert_eq!(trial.call(&set_timer), timer, "the key was forgotten");
    assert!(ahead_s(&trial).abs() < CLOCK_ERROR_S && !trial.call(&["query", PULSE, "log"]).contains("early"));
    trial.system.cluster.hardware().step_clock(node, -by_s);
    trial.end();
}

/// All clocks jump ahead, as after a laptop's sleep. Then they turn out to be wrong, and the operator follows
/// the advice of `doctor`.
pub fn step_all_clocks(system: &mut System) {
    let mut trial = Trial::begin(system);
    let step = |system: &System, by_s| {
        (0..NODES_MAX).for_each(|node| system.cluster.hardware().step_clock(node, by_s))
    };
    let has_fired = |trial: &Trial, word| trial.call(&["query", PULSE, "log"]).contains(word);
    let (granted, lease) =
        (Instant::now(), trial.call(&["lease", "grant", "--ttl", "1h", "--machine", KEYS]));
    let check_lease = |trial: &mut Trial| {
        let shown = trial.system.operator.run(&format!("lease show {lease} --machine {KEYS}"));
        let left = Duration::from_millis(shown["remaining_ms"].as_u64().expect("a number"));
        let hour = Duration::from_secs(HOUR_S as u64);
        assert!(left <= hour && left + granted.elapsed() + Duration::from_secs(5) >= hour, "{shown}");
    };
    trial.call(&["apply", PULSE, "after 3600000 note overdue"]);
    // The other schedules run ahead, and may then have no occurrences left for the later steps.
    let switch_outboxes = |system: &mut System, verb: &str| {
        for machine in &MACHINES[..2] {
            system.operator.run(&format!("outbox {verb} {machine}"));
        }
    };
    switch_outboxes(trial.system, "pause");
    step(trial.system, 2 * HOUR_S);
    WAIT.until("the overdue timer fires", || has_fired(&trial, "overdue"));
    let is_of_time =
        |problem: &Value| problem["check"] == "machine_time" && problem.to_string().contains("hours");
    trial.consult("all machines have followed", |problems| !problems.iter().any(is_of_time));
    check_lease(&mut trial);

    step(trial.system, -2 * HOUR_S);
    trial.expect("machine_time", "`statehouse machine rewind --all`");
    let preview = trial.system.operator.run("machine rewind --all --dry-run");
    assert_eq!(preview["machines"].as_array().map(Vec::len), Some(MACHINES.len() + 2), "{preview}");
    assert!(ahead_s(&trial) > HOUR_S, "the preview has changed the time");
    trial.call(&["apply", PULSE, "after 3000 note moved"]);
    trial.system.operator.change("machine rewind --all --yes");
    WAIT.until("a timer from the future fires", || has_fired(&trial, "moved"));
    assert!(ahead_s(&trial).abs() < CLOCK_ERROR_S);
    check_lease(&mut trial);
    trial.consult("all machines are back", |problems| !problems.iter().any(is_of_time));
    switch_outboxes(trial.system, "resume");
    trial.end();
}

/// The leader and one follower cannot reach each other.
pub fn cut_one_link(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (node, other) = (trial.node, trial.others()[0]);
    let how = trial.system.random.pick(&[Cut::Silent, Cut::Broken]);
    trial.system.cluster.links.cut(&[(node, other), (other, node)], how);
    trial.expect("peers", "check the network");
    trial.end();
}

/// The leader can only send, or only receive.
pub fn cut_one_way(system: &mut System) {
    let mut trial = Trial::begin(system);
    let (node, is_outgoing) = (trial.node, trial.system.one_in(2));
    let ways =
        trial.others().into_iter().map(|other| if is_outgoing { (node, other) } else { (other, node) });
    trial.system.cluster.links.cut(&Vec::from_iter(ways), Cut::Silent);
    trial.expect("peers", "check the network");
    trial.end();
}

pub fn lose_packets(system: &mut System) {
    let mut trial = Trial::begin(system);
    trial.system.cluster.links.lose_packets(trial.node);
    trial.expect("peers", "lost packets");
    trial.end();
}

pub fn freeze_leader(system: &mut System) {
    let mut trial = Trial::begin(system);
    trial.system.cluster.process(trial.node).signal(Signal::STOP);
    trial.expect("peers", "cannot reach");
    trial.end();
}

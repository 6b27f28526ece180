//! Steps in which the operator upgrades, rolls back, backs up and restores.
//!
//! The moment to which a step returns is always one under load. A preview is taken at rest, because it
//! counts only the messages so far.

use std::path::Path;

use rustix::process::Signal;
use serde_json::Value;

use super::customers::Mark;
use super::operator::{Operator, items};
use super::{MACHINES, System, VERSIONS, WAIT, ZONES, membership, outages};
use crate::harness::process::wait;

/// The most orders that each customer makes in quick succession during a backup or a rollback.
const RUSH: usize = 24;

fn version(system: &mut System, machine: &str) -> u8 {
    system.operator.run(&format!("call {machine} version"))["ok"].as_u64().expect("a version") as u8
}

/// Upgrades a machine to another version. Returns the former one.
fn upgrade(system: &mut System, machine: &'static str) -> u8 {
    let former = version(system, machine);
    let new = (former + 1 + system.random.below(u64::from(VERSIONS) - 1) as u8) % VERSIONS;
    system.customers.rush(4);
    system.operator.change(&format!("machine upgrade {machine} --module {} --guard 10m", system.module(new)));
    assert_eq!(version(system, machine), new, "the version of {machine} after its upgrade");
    system.expected.add(machine, "upgrades", 1);
    system.counts.add("upgrades", 1);
    former
}

/// Upgrades a machine up to three times, and takes some or all of the upgrades back.
pub fn roll_back_code(system: &mut System) {
    let (machine, upgrades) = (system.random.pick(&MACHINES), 1 + system.random.below(3));
    outages::perhaps(system);
    let versions = Vec::from_iter((0..upgrades).map(|_| upgrade(system, machine)));
    for former in versions.into_iter().rev().take(1 + system.random.below(3) as usize) {
        let index = last_index(system, machine);
        system.operator.change(&format!("machine rollback {machine} --index {index}"));
        assert_eq!(version(system, machine), former, "the version of {machine} after its rollback");
    }
}

/// At rest, the preview must be exact. Under load, the report of the rollback must be, once no message is in
/// flight.
pub fn roll_back_state(system: &mut System) {
    let machine = choose_machine(system);
    // After a rollback of its code, the machine would go on keeping an older state.
    system.operator.change(&format!("machine confirm {machine}"));
    let mark = system.customers.mark();
    outages::perhaps(system);
    let former = upgrade(system, machine);
    let rollback = format!("machine rollback {machine} --state --yes");
    let is_at_rest = system.one_in(2);
    let announcement = if is_at_rest {
        come_to_rest(system);
        let preview =
            system.operator.announcement(&format!("{rollback} --dry-run"), "/preview/effects/messages");
        system.operator.change_unless(&rollback, &["FAILED_PRECONDITION"]);
        preview
    } else {
        let rollback = format!("{rollback} --index {}", last_index(system, machine));
        system.customers.wait_for_orders(3);
        system.customers.rush(RUSH);
        system.operator.change(&rollback);
        outages::repair(system);
        system.drain();
        system.operator.announcement(&rollback, "/effects/messages")
    };
    assert_eq!(version(system, machine), former, "the version of {machine} after its rollback");
    system.expected.add(machine, "upgrades", -1);
    system.accept_announcement(&announcement, is_at_rest);
    system.customers.repeat_since(&mark, machine);
    system.audit();
}

pub fn last_index(system: &mut System, machine: &str) -> Value {
    system.operator.run(&format!("machine history {machine}"))["versions"]["last_index"].take()
}

/// Deletes a machine, and restores it from a backup or an archive, of its own or of the cluster.
pub fn restore_machine(system: &mut System) {
    let machine = choose_machine(system);
    let scope = if system.one_in(2) { format!("--machine {machine}") } else { String::new() };
    let saved = system.random.pick(&[back_up, archive])(system, &scope);
    come_to_rest(system);
    system.operator.change_unless(&format!("machine delete {machine} --yes"), &["NOT_FOUND"]);
    let restore = format!("restore backups --machine {machine} {}", saved.point);
    let preview = system.operator.announcement(&format!("{restore} --dry-run"), "/messages");
    system.operator.change_afresh(&restore, |operator| delete(operator, &[machine]));
    membership::settle(system);
    system.accept_announcement(&preview, true);
    system.customers.repeat_since(&saved.mark, machine);
    system.audit();
}

pub fn restore_backup(system: &mut System) {
    let saved = back_up(system, "");
    restore_cluster(system, &saved);
}

pub fn restore_archive(system: &mut System) {
    let saved = archive(system, "");
    restore_cluster(system, &saved);
}

/// Chooses the machine that will return to an earlier moment. In one of two cases its outbox is paused, so
/// that many entries wait at that moment, and are delivered after it.
fn choose_machine(system: &mut System) -> &'static str {
    let machine = system.random.pick(&MACHINES);
    if system.one_in(2) {
        system.operator.change(&format!("outbox pause {machine}"));
        system.customers.wait_for_orders(2);
    }
    machine
}

fn come_to_rest(system: &mut System) {
    system.customers.wait_for_orders(3);
    outages::repair(system);
    system.audit();
}

/// A moment that can be restored from the location `backups`.
pub struct Saved {
    /// The options of `restore` that select it.
    point: String,
    /// The orders that it must contain.
    mark: Mark,
}

fn remove(directory: &Path) {
    if directory.exists() {
        std::fs::remove_dir_all(directory).expect("the directory can be removed");
    }
}

fn delete(operator: &mut Operator, machines: &[&str]) {
    for machine in machines {
        operator.run_unless(&format!("machine delete {machine} --yes"), &["NOT_FOUND"]);
    }
}

fn back_up(system: &mut System, scope: &str) -> Saved {
    remove(&system.directory.join("backups"));
    outages::perhaps(system);
    system.customers.wait_for_orders(2);
    let mark = system.customers.mark();
    system.customers.rush(RUSH);
    system.operator.change(&format!("backup backups {scope}"));
    Saved { point: String::new(), mark }
}

/// Archives the log for a while. Then the archiver is stopped or killed.
pub fn archive(system: &mut System, scope: &str) -> Saved {
    remove(&system.directory.join("backups"));
    let mut saved = Saved { point: String::new(), mark: system.customers.mark() };
    let mut archiver = system.operator.spawn(&format!("backup backups {scope} --every 1h --archive-log"));
    let first = archived_until(system, "");
    outages::perhaps(system);
    system.customers.wait_for_orders(2);
    outages::repair(system);
    if system.one_in(2) {
        let mark = system.customers.mark();
        system.customers.rush(RUSH);
        archiver.signal(Signal::TERM);
        if wait(&mut archiver.0).success() {
            saved.mark = mark;
        }
    } else {
        system.customers.rush(RUSH);
        let until = archived_until(system, &first);
        if system.one_in(2) {
            saved.point = format!("--to {until}");
        }
    }
    saved
}

/// Waits until the last time that can be restored is another than `former`, and returns it.
fn archived_until(system: &mut System, former: &str) -> String {
    WAIT.until_some("the archive grows", || {
        let listing: Value =
            serde_json::from_slice(&system.operator.attempt("backup backups --list").stdout).ok()?;
        items(&listing["restorable"]).last()?["until"]
            .as_str()
            .filter(|&until| until != former)
            .map(String::from)
    })
}

/// Destroys all nodes while their outboxes work.
fn destroy_cluster(system: &mut System) {
    system.customers.wait_for_orders(2);
    system.customers.stop();
    system.cluster.kill(&system.cluster.running());
    system.cluster.with_data().into_iter().for_each(|node| system.cluster.empty(node));
    // A partition that began before the backup would keep a new node from joining (seed 753403).
    system.cluster.links.heal();
}

/// Replaces the cluster by a standby of its archive, which lacks the last orders.
pub fn promote_standby(system: &mut System) {
    let saved = archive(system, "");
    system.customers.wait_for_orders(RUSH);
    destroy_cluster(system);
    system.cluster.begin_standby(0, &system.directory.join("backups"));
    system.avoid(&[]);
    system.operator.run("cluster promote");
    continue_cluster(system, &saved);
}

/// Destroys the cluster, and restores it into a directory or a running node.
pub fn restore_cluster(system: &mut System, saved: &Saved) {
    destroy_cluster(system);
    let restore = format!("restore backups {}", saved.point);
    if system.one_in(2) {
        let name = system.cluster.name(0);
        let restore = format!("{restore} --data-dir {name} --name {name}");
        system.operator.change_afresh(&restore, |_| remove(system.cluster.data(0)));
        system.cluster.begin(&[0]);
    } else {
        system.cluster.begin(&[0]);
        system.avoid(&[]);
        system.operator.change_afresh(&restore, |operator| delete(operator, &MACHINES));
    }
    continue_cluster(system, saved);
}

/// Adds the other nodes to the first one, and lets the customers repeat the orders that may be lost.
fn continue_cluster(system: &mut System, saved: &Saved) {
    (1..ZONES).for_each(|node| system.cluster.begin(&[node]));
    system.avoid(&[]);
    membership::settle(system);
    MACHINES.iter().for_each(|machine| system.customers.repeat_since(&saved.mark, machine));
    system.audit();
}

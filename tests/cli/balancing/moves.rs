//! Faults that are aimed at moves: a zone that fails, and replicas that halt or lag.

use rustix::process::Signal;
use serde_json::Value;

use super::{Site, WAIT};
use crate::harness::cluster::lead;
use crate::harness::process::{Node, write_file};
use crate::replication::memory::{SLACK_BYTES, large, limit_memory};
use crate::text::{guest_text, stored};

/// A guest that counts to `turns` for each command.
fn counting(turns: u32) -> Vec<u8> {
    let apply = format!(
        "(local.set $b (i32.const {turns}))
        (loop $again (br_if $again (local.tee $b (i32.sub (local.get $b) (i32.const 1)))))
        (call $ok)"
    );
    stored(&guest_text("", &apply, "(call $ok)"))
}

impl Site {
    fn node(&self, number: usize) -> &Node {
        self.nodes[number].as_ref().unwrap()
    }

    fn create(&self, machine: &str, guest: Vec<u8>, replicas: usize) {
        let module = write_file(self.directory.path(), "guest.wasm", guest);
        self.run(&format!("machine create {machine} --module {module} --replicas {replicas} --timeout 600"))
            .ok();
        self.wait_verified(machine, replicas);
    }

    /// The report of a node's replica of a machine; null if there is none.
    fn replica(&self, machine: &str, node: &str) -> Value {
        let shown = self.run(&format!("machine show {machine} --json")).json();
        shown["replica_logs"].as_array().unwrap().iter().find(|log| log["name"] == node).cloned().into()
    }
}

/// The new replica got its vote before the old one lost its own, so their zone had two of four.
#[test]
fn a_zone_that_fails_during_moves_stops_no_machine() {
    let mut site = Site::start("bcaa");
    site.run("balance pause").ok();
    let machines = ["m0", "m1", "m2", "m3", "m4", "m5"];
    machines.iter().for_each(|machine| site.create(machine, counting(1), 3));
    site.start_nodes(&[3]);
    site.run("member remove n2").ok();
    WAIT.every_ms(1).until("a new replica votes", || site.replica("m0", "n3")["role"] == "follower");
    // On a slow computer, the removal may have ended n2 already.
    [2, 3].into_iter().for_each(|number| site.node(number).signal(Signal::KILL));
    for machine in machines {
        WAIT.until(&format!("{machine} goes on"), || site.run(&format!("apply {machine} x")).code == 0);
    }
    WAIT.until("the catalog goes on", || site.run("balance pause").code == 0);

    // The interrupted removal ends once its receiver is back, also if the operator repeats it.
    site.nodes[3].take().unwrap().end();
    site.start_nodes(&[3]);
    WAIT.until("n2 is gone", || site.run("member remove n2").stderr.contains("there are n0, n1, n3"));
    machines.iter().for_each(|machine| site.wait_verified(machine, 3));

    // The failure may miss the moment between two changes, but the leaders' logs show whether there was one.
    let logs = [0, 1].map(|number| site.nodes[number].take().unwrap().stop()).concat();
    let is_promotion = |line: &&str| line.contains("AddVoter") && !line.contains(r#""group":"0""#);
    let promotions = Vec::from_iter(logs.lines().filter(is_promotion));
    assert!(promotions.len() >= machines.len(), "{promotions:#?}");
    assert!(promotions.iter().all(|line| line.contains("AddLearner")), "{promotions:#?}");
}

/// A new replica that had only stored the log got the leadership, halted, and removed the one that worked.
#[test]
fn a_move_waits_for_a_halted_replica() {
    let mut site = Site::start_first(1, "");
    site.run("balance pause").ok();
    site.create("large", large(), 1);
    site.create("small", counting(1), 1);
    site.start_nodes(&[1]);
    // The node starts its compiler and its workers while it has the memory.
    site.create("first", large(), 2);
    limit_memory(site.node(1), Some(SLACK_BYTES));
    site.run("apply large x").ok();
    site.run("member remove n0").ok();
    WAIT.until("the new replica halts", || {
        site.replica("large", "n1").to_string().contains("cannot allocate memory")
    });
    WAIT.until("the other move ends", || site.places("small") == ["n1"]);
    site.run("member remove n0").ok();
    for number in [0, 1] {
        site.node(number).run(["apply", "large", "x"]).ok();
        site.node(number).run(["query", "large", "x"]).ok();
    }
    assert_eq!(site.replica("large", "n1")["role"], "learner");

    limit_memory(site.node(1), None);
    let _leaving = site.nodes[0].take();
    WAIT.until("the move ends", || site.places("large") == ["n1"]);
    site.run("apply large x").ok();
}

#[test]
fn neither_an_operator_nor_a_stopping_node_makes_a_halted_replica_leader() {
    let mut site = Site::start("");
    site.create("large", large(), 3);
    lead(site.first(), "large", "n2");
    limit_memory(site.node(1), Some(SLACK_BYTES));
    site.run("apply large x").ok();
    WAIT.until("the replica halts", || site.replica("large", "n1").to_string().contains("cannot allocate"));
    let refused = site.run("member transfer-leader --machine large --to n1");
    refused.failed(1, &["n1 cannot lead", "halted", "cannot allocate memory"]);
    site.nodes[2].take().unwrap().stop();
    assert_eq!(WAIT.every_ms(1).until_some("another node leads", || site.leader("large")), "n0");
}

/// A node got a leadership with 3 of 116 entries applied, and commands waited for the rest.
#[test]
fn a_replica_with_a_backlog_leads_only_when_it_has_applied_it() {
    let site = Site::start("");
    site.run("balance pause").ok();
    site.create("slow", counting(10_000_000), 3);
    WAIT.until("n0 leads the catalog", || site.run("member transfer-leader --to n0").code == 0);
    lead(site.first(), "slow", "n0");
    site.node(2).signal(Signal::STOP);
    for _ in 0..40 {
        site.run("apply slow x --timeout 600").ok();
    }
    let applied = |node| site.replica("slow", node)["applied_index"].as_u64();
    let backlog_end = applied("n0").unwrap();
    site.node(2).signal(Signal::CONT);
    lead(site.first(), "slow", "n2");
    let reached = WAIT.until_some("n2 reports", || applied("n2"));
    assert!(reached >= backlog_end, "n2 leads with {reached} of {backlog_end} entries applied");

    // A repeated transfer finds the leader in place.
    lead(site.first(), "slow", "n2");
    assert_eq!(site.run("balance show --json").json()["pinned"], 1);
}

/// Seed 72 of the system test: only the removed node had a module that no machine ran, and every backup
/// failed.
#[test]
fn an_unused_module_outlives_the_node_that_stored_it() {
    let mut site = Site::start_first(1, "");
    site.create("m", counting(1), 1);
    let unused = write_file(site.directory.path(), "unused.wasm", counting(2));
    site.run(&format!("module push {unused}")).ok();
    site.start_nodes(&[1]);
    site.run("member remove n0").ok();
    let leaving = site.nodes[0].take();
    WAIT.until("n0 is gone", || site.run("member remove n0").stderr.contains("there are n1"));
    drop(leaving);
    site.run(&format!("backup {}/backups", site.directory.path().display())).ok();
}

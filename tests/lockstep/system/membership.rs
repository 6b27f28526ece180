//! Steps that add and remove nodes, so that replicas move.

use std::time::Duration;

use serde_json::Value;

use super::operator::items;
use super::{MACHINES, NODES_MAX, System, WAIT, ZONES, outages};

/// The other node of a node's zone.
fn twin(node: usize) -> usize {
    (node + ZONES) % NODES_MAX
}

/// Adds a second node to a zone. In one of two cases, that zone fails while its replicas move.
pub fn add(system: &mut System) {
    if system.cluster.running().len() == NODES_MAX - 1 {
        remove(system);
    }
    let running = system.cluster.running();
    let node = system.random.pick(&Vec::from_iter((0..NODES_MAX).filter(|node| !running.contains(node))));
    system.operator.note(&format!("{} joins", system.cluster.name(node)));
    system.cluster.begin(&[node]);
    WAIT.until("a replica moves to the new node", || {
        let is_new = |replica: &Value| replica["name"] == system.cluster.name(node);
        let mut show = |machine| system.operator.run(&format!("machine show {machine}"));
        MACHINES.iter().any(|machine| items(&show(machine)["replica_logs"]).iter().any(is_new))
    });
    if system.one_in(2) {
        // Chooses the moment of the failure.
        std::thread::sleep(Duration::from_millis(system.random.below(1_000)));
        system.operator.note("its zone fails");
        system.cluster.kill(&[node, twin(node)]);
        system.customers.wait_for_orders(2);
        system.counts.add("outages of a zone after a move began", 1);
    }
    outages::repair(system);
    settle(system);
}

/// Removes one of a zone's two nodes. In one of two cases, it is lost before.
pub fn remove(system: &mut System) {
    if system.cluster.running().len() == ZONES {
        add(system);
    }
    let running = system.cluster.running();
    let spare = running.iter().copied().filter(|&node| running.contains(&twin(node)));
    let node = system.random.pick(&Vec::from_iter(spare));
    remove_node(system, node);
}

/// Moves all replicas of a zone's only node to a new node. In one of two cases, the former is lost before.
pub fn replace(system: &mut System, node: usize) {
    system.operator.note(&format!("{} joins", system.cluster.name(twin(node))));
    system.cluster.begin(&[twin(node)]);
    remove_node(system, node);
}

fn remove_node(system: &mut System, node: usize) {
    let (name, is_lost) = (system.cluster.name(node).to_owned(), system.one_in(2));
    system.avoid(&[node]);
    if is_lost {
        system.cluster.kill(&[node]);
    }
    system.operator.change_unless(&format!("member remove {name}"), &["NOT_FOUND"]);
    WAIT.until(&format!("{name} has left"), || {
        items(&system.operator.run("member list")["members"]).iter().all(|member| member["name"] != name)
    });
    if !is_lost {
        system.cluster.wait_for_end(node);
    }
    system.cluster.empty(node);
    settle(system);
}

/// Waits until the catalog and each machine have three voters, so that any node may fail.
pub fn settle(system: &mut System) {
    system.operator.change("balance set --settle-time 1s");
    wait_for_voters(system, "member list", "members");
    MACHINES.iter().for_each(|machine| settle_machine(system, machine));
}

pub fn settle_machine(system: &mut System, machine: &str) {
    wait_for_voters(system, &format!("machine show {machine}"), "replica_logs");
}

fn wait_for_voters(system: &mut System, line: &str, list: &str) {
    WAIT.until_ok(&format!("`{line}` shows three voters"), || {
        let output = system.operator.run(line);
        let votes = |item: &&Value| matches!(item["role"].as_str(), Some("leader" | "follower" | "voter"));
        if items(&output[list]).iter().filter(votes).count() >= ZONES {
            Ok(())
        } else {
            Err(output.to_string())
        }
    });
}

//! Steps in which nodes, links and clocks fail. A majority of each machine's replicas remains.

use rustix::process::Signal;

use super::System;
use crate::harness::random::Random;
use crate::links::Cut;

/// The most that a node's clock differs from the operator's.
pub const CLOCK_SHIFT_S_MAX: i64 = 30;

pub fn clock_shift_s(random: &mut Random) -> i64 {
    random.below(2 * CLOCK_SHIFT_S_MAX as u64 + 1) as i64 - CLOCK_SHIFT_S_MAX
}

/// Chooses the node that is to fail, while orders are in flight.
fn victim(system: &mut System) -> usize {
    system.customers.wait_for_orders(1);
    system.customers.rush(2);
    let node = system.random.pick(&system.cluster.running());
    system.operator.note(&format!("{} fails", system.cluster.name(node)));
    system.avoid(&[node]);
    node
}

pub fn kill(system: &mut System) {
    let node = victim(system);
    system.cluster.kill(&[node]);
}

pub fn kill_all(system: &mut System) {
    system.customers.wait_for_orders(1);
    system.cluster.kill(&system.cluster.running());
    repair(system);
}

pub fn freeze(system: &mut System) {
    let node = victim(system);
    system.cluster.process(node).signal(Signal::STOP);
}

/// Cuts a node off in one direction or in both.
pub fn partition(system: &mut System) {
    let node = victim(system);
    let directions = system.random.pick(&[&[true][..], &[false], &[true, false]]);
    let how = system.random.pick(&[Cut::Silent, Cut::Broken]);
    for other in system.cluster.running() {
        for &is_outgoing in directions {
            system.cluster.links.cut(&[if is_outgoing { (node, other) } else { (other, node) }], how);
        }
    }
}

/// Stops a node cleanly. It returns with another time.
pub fn set_clock(system: &mut System) {
    let node = victim(system);
    system.cluster.stop(node);
    system.cluster.hardware().set_clock(node, clock_shift_s(&mut system.random));
}

/// Begins an outage in one of three cases, so that the next commands of a step meet it.
pub fn perhaps(system: &mut System) {
    if system.one_in(3) {
        system.random.pick(&[kill, freeze, partition, set_clock])(system);
        system.counts.add("outages during other steps", 1);
    }
}

/// Ends all outages.
pub fn repair(system: &mut System) {
    let (cluster, running) = (&system.cluster, system.cluster.running());
    cluster.links.heal();
    running.iter().for_each(|&node| cluster.process(node).signal(Signal::CONT));
    let stopped = Vec::from_iter(cluster.with_data().into_iter().filter(|node| !running.contains(node)));
    system.cluster.begin(&stopped);
    system.operator.note("all nodes run");
    system.avoid(&[]);
}

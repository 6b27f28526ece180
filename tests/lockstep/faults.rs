//! Faults that are injected into a cluster under load. Each one checks that requests were in flight, that
//! writes continue while a majority is connected, and that they continue after the repair.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use statehouse::error::Error;

use super::cluster::{Cluster, MACHINE, NODES, WAIT, WAIT_TIMEOUT};
use super::links::Cut;
use super::load::Load;
use crate::harness::random::Random;

/// Writes that must be acknowledged before a fault, during it if a majority is left, and after it.
const WRITES: u64 = 20;

/// Additional clients that read at a leader before it is paused.
const READERS: u64 = 24;

/// Minimum duration of a network partition after writes have continued.
const OUTAGE: Duration = Duration::from_millis(300);

/// A kind of fault. `ValueEnum` lists the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// SIGKILL to the leader.
    KillLeader,
    /// SIGKILL to a follower.
    KillFollower,
    /// SIGKILL to all.
    KillAll,
    /// SIGSTOP to the leader with reads in flight, and SIGCONT once another node leads.
    PauseLeader,
    /// Nothing passes between the leader and the other nodes.
    IsolateLeader,
    /// Nothing passes from the leader to the other nodes, or nothing from them to the leader.
    DeafenLeader,
    /// The leader and one follower cannot reach each other; the other follower reaches both.
    CutOneLink,
    /// Leadership is transferred to a follower.
    Transfer,
    /// SIGTERM to a node, which is then restarted.
    Restart,
}

impl Fault {
    /// Injects the fault, and repairs it.
    pub async fn inject(self, cluster: &mut Cluster, load: &mut Load, random: &mut Random) {
        let leader = cluster.leader().await;
        let follower = (leader + 1 + random.below(NODES as u64 - 1) as usize) % NODES;
        go_on(load, "no fault is active").await;
        WAIT.until_async("requests are in flight", async || load.recorder.in_flight() > 0).await;
        match self {
            Fault::KillLeader => crash(cluster, load, &[leader]).await,
            Fault::KillFollower => crash(cluster, load, &[follower]).await,
            Fault::KillAll => {
                cluster.kill(&[0, 1, 2]);
                cluster.begin(&[0, 1, 2]);
            }
            Fault::PauseLeader => pause(cluster, load, leader).await,
            Fault::IsolateLeader => cut(cluster, load, &ways_of(leader), random).await,
            Fault::DeafenLeader => {
                let others = (0..NODES).filter(|&node| node != leader);
                let mute = random.below(2) == 0;
                let ways: Vec<_> =
                    others.map(|node| if mute { (leader, node) } else { (node, leader) }).collect();
                cut(cluster, load, &ways, random).await;
            }
            Fault::CutOneLink => cut(cluster, load, &[(leader, follower), (follower, leader)], random).await,
            Fault::Transfer => transfer(cluster, follower).await,
            Fault::Restart => {
                let node = random.pick(&[leader, follower]);
                cluster.stop(node);
                go_on(load, "one node of three is being restarted").await;
                cluster.begin(&[node]);
            }
        }
        go_on(load, "all nodes run again").await;
    }
}

/// Both directions of each link of a node.
pub fn ways_of(node: usize) -> Vec<(usize, usize)> {
    (0..NODES).filter(|&other| other != node).flat_map(|other| [(node, other), (other, node)]).collect()
}

/// Waits until `WRITES` more writes are acknowledged. `although` describes the state of the cluster in the
/// error.
pub async fn go_on(load: &Load, although: &str) {
    let (begun, before) = (Instant::now(), load.recorder.acknowledged_writes());
    while load.recorder.acknowledged_writes() < before + WRITES {
        if begun.elapsed() > WAIT_TIMEOUT {
            let written = load.recorder.acknowledged_writes() - before;
            let errors = load.recorder.errors();
            let last = &errors[errors.len().saturating_sub(5)..];
            panic!(
                "only {written} of {WRITES} writes within {WAIT_TIMEOUT:?} although {although}; last errors: \
                 {last:#?}"
            );
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn crash(cluster: &mut Cluster, load: &Load, nodes: &[usize]) {
    cluster.kill(nodes);
    go_on(load, "two of three nodes run").await;
    cluster.begin(nodes);
}

async fn pause(cluster: &Cluster, load: &mut Load, leader: usize) {
    let enough = Arc::new(AtomicBool::new(false));
    load.read_at(cluster, leader, READERS, &enough);
    // Readers do not pause between reads: at nearly every moment, each has one in flight.
    WAIT.until_async("the reads are in flight", async || load.recorder.in_flight() > READERS / 2).await;
    cluster.process(leader).signal(Signal::STOP);
    enough.store(true, Ordering::SeqCst);
    assert!(load.recorder.in_flight() > 0, "no read was in flight when the leader was paused");
    go_on(load, "only the leader is paused").await;
    cluster.process(leader).signal(Signal::CONT);
}

async fn cut(cluster: &Cluster, load: &Load, ways: &[(usize, usize)], random: &mut Random) {
    cluster.links.cut(ways, random.pick(&[Cut::Silent, Cut::Broken]));
    go_on(load, "a majority is connected").await;
    // Gives the nodes that are cut off time to do harm, if they can.
    tokio::time::sleep(OUTAGE).await;
    cluster.links.heal();
}

pub async fn transfer(cluster: &Cluster, to: usize) {
    let name = cluster.name(to).to_owned();
    let is_accepted = async || match cluster.client().transfer_leader(Some(MACHINE), &name).await {
        // The node has not applied the log yet.
        Err(Error::Unavailable(_)) => false,
        result => result.map(|_| true).expect("the leader can be changed"),
    };
    WAIT.until_async("the node can take over", is_accepted).await;
    WAIT.until_async("leadership is transferred", async || cluster.leader().await == to).await;
}

//! Faults of memory: a leader computes with a wrong balance.

use std::time::Duration;

use statehouse::id::GroupId;
use statehouse::machine::view::Table;

use super::drill::{Drill, NODES, Nodes, Recovery};
use super::vault::{COLD, VAULT, deposit_command};
use crate::harness::damage::change_state;
use crate::system::trial::finish;
use crate::system::{System, WAIT};

/// The time for which the wrong leader and one follower are alone.
const TIE: Duration = Duration::from_secs(4);

/// A quiet machine's replicas are compared within a minute. The rest is for a busy computer.
const COMPARISON_TIME: Duration = Duration::from_secs(90);

/// The reason for which the replicas compare their hashes.
#[derive(Clone, Copy)]
pub enum Comparison {
    ByVolume,
    ByTime,
}

/// The leader rewrites a balance that only it has wrong.
pub fn mislead(system: &mut System, nodes: Nodes, comparison: Comparison) {
    let mut drill = Drill::begin(system, NODES);
    diverge(&mut drill, nodes);
    match comparison {
        Comparison::ByVolume => compare_by_volume(&mut drill),
        Comparison::ByTime => {
            let is_found = drill.supervise(COMPARISON_TIME, |drill| {
                drill.hold(Duration::from_secs(2));
                drill.problems().is_ok_and(|problems| problems.iter().any(|it| it["check"] == "halted"))
            });
            drill.violations.extend((!is_found).then(|| "the quiet replicas were not compared".into()));
        }
    }
    check(&mut drill);
    drill.end();
}

/// The two tied nodes restart, so they forget their recent hashes. The operator follows `doctor` before the
/// third is back.
pub fn mislead_through_restarts(system: &mut System) {
    let mut drill = Drill::begin(system, NODES);
    diverge(&mut drill, Nodes::BesideStopped);
    compare_by_volume(&mut drill);
    drill.restart("", |_| ());
    drill.hold(TIE);
    drill.follow_doctor();
    check(&mut drill);
    drill.end();
}

/// The stopped node falls further behind than the logs usually reach. A snapshot of the leader would give the
/// wrong state a majority.
pub fn mislead_with_short_logs(system: &mut System) {
    let mut drill = Drill::begin(system, NODES);
    drill.shorten_logs(0);
    diverge(&mut drill, Nodes::BesideStopped);
    drill.system.operator.attempt(&format!("machine verify {VAULT} --quick"));
    compare_by_volume(&mut drill);
    check(&mut drill);
    drill.restart("", |_| ());
    drill.end();
}

fn diverge(drill: &mut Drill, nodes: Nodes) {
    let leader = drill.nodes[0];
    let group = drill.system.operator.run(&format!("machine show {VAULT}"))["group"].as_u64();
    let account = drill.vault.name(COLD[0]).to_vec();
    let cluster = &mut drill.system.cluster;
    cluster.stop(leader);
    // The hash covers the effects of commands, so it stays right until one of them reads the row.
    change_state(cluster.data(leader), GroupId(group.expect("a number")), |view, _| {
        assert!(view.get(Table::Store, &account).expect("readable").is_some(), "the account has no row");
        vec![(Table::Store, account.clone(), Some(901_i64.to_be_bytes().to_vec()))]
    });
    cluster.begin(&[leader]);
    let transfer = format!("member transfer-leader --machine {VAULT} --to {}", cluster.name(leader));
    drill.system.operator.run(&transfer);
    drill.strike(nodes);
    drill.vault.deposit(COLD[0]);
}

/// A leader compares hashes after 1,000 batches, or after 2 MiB. Large commands that the guest refuses get
/// there sooner.
fn compare_by_volume(drill: &mut Drill) {
    drill.start_teller();
    let client = drill.system.cluster.client_of(drill.nodes[0]);
    for _ in 0..6 {
        WAIT.until_ok("a large command is answered, or the comparison has found a tie", || {
            match finish(client.apply(VAULT, deposit_command(0, &[0; 512 << 10]))) {
                Err(why) if !why.to_string().contains("replicas are tied") => Err(why.to_string()),
                _ => Ok(()),
            }
        });
    }
    drill.hold(TIE);
}

fn check(drill: &mut Drill) {
    drill.recover(Recovery::ByAdvice);
    let wrong = format!("--node {}", drill.system.cluster.name(drill.nodes[0]));
    if drill.followed.iter().any(|command| command.contains("reseed") && !command.contains(&wrong)) {
        drill.violations.push("`doctor` has advised the reseed of a right replica".into());
    }
    drill.check();
}

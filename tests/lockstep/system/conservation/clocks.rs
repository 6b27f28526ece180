//! Faults of clocks: a bad time server moves several of them at once.

use std::time::{Duration, UNIX_EPOCH};

use super::drill::{Drill, NODES, Nodes, Recovery};
use crate::system::System;

const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 24 * HOUR_S;

const BRIEF: Duration = Duration::from_millis(1_500);

/// Leaders look for expired keys, events and states every second. They get this long.
const EXPIRY: Duration = Duration::from_secs(4);

/// Machines follow a lasting step of the clocks within this time.
const FOLLOWING: Duration = Duration::from_secs(180);

fn step_clocks(drill: &Drill, nodes: &[usize], by_s: i64) {
    nodes.iter().for_each(|&node| drill.system.cluster.hardware().step_clock(node, by_s));
}

/// The clocks are two days ahead for a second and a half.
pub fn jump_briefly(system: &mut System, nodes: Nodes) {
    let mut drill = Drill::begin(system, NODES);
    drill.start_teller();
    let struck = drill.strike(nodes);
    step_clocks(&drill, &struck, 2 * DAY_S);
    drill.hold(BRIEF);
    step_clocks(&drill, &struck, -2 * DAY_S);
    drill.hold(EXPIRY);
    drill.conclude(Recovery::WhileServing);
}

/// All clocks stay ahead until the vault has followed them past the end of its keys, events and kept state.
pub fn jump_for_long(system: &mut System) {
    let mut drill = Drill::begin(system, NODES);
    drill.start_teller();
    let struck = drill.strike(Nodes::All);
    step_clocks(&drill, &struck, 2 * HOUR_S);
    let has_followed = drill.supervise(FOLLOWING, |drill| {
        let now_ms = UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis() as u64;
        drill.vault.time_ms().is_ok_and(|time_ms| time_ms > now_ms + 1_000 * HOUR_S as u64)
    });
    assert!(has_followed, "the vault has not followed the clocks");
    drill.hold(EXPIRY);
    step_clocks(&drill, &struck, -2 * HOUR_S);
    let is_reported = drill.supervise(FOLLOWING, |drill| {
        let problems = drill.problems().unwrap_or_default();
        problems.iter().any(|it| it["verdict"] == "failed" && it.to_string().contains("machine rewind"))
    });
    assert!(is_reported, "`doctor` does not report that the machines are ahead");
    drill.conclude(Recovery::ByAdvice);
}

/// All nodes stop. Two return, and the clock of one is a year behind. The operator follows `doctor` before
/// the third is back.
pub fn tie(system: &mut System) {
    let mut drill = Drill::begin(system, NODES);
    let wrong = [drill.strike(Nodes::BesideStopped)[0]];
    drill.restart("", |drill| step_clocks(drill, &wrong, -365 * DAY_S));
    drill.start_teller();
    drill.hold(2 * EXPIRY);
    drill.follow_doctor();
    if drill.followed.iter().any(|command| command.contains("rewind")) {
        drill.violations.push("`doctor` has advised a rewind on the word of one clock".into());
    }
    step_clocks(&drill, &wrong, 365 * DAY_S);
    drill.hold(EXPIRY);
    drill.conclude(Recovery::ByItself);
}

//! The checks of the disk's speed, of the links, and of the machines' times.

use std::time::Duration;

use indicatif::HumanDuration;

use super::{Health, Problem, listed};
use crate::error::Error;
use crate::messages::HealthCheck;
use crate::node::cluster_clock::{MACHINE_OFFSET_MS_MAX, STEP_HOLD_MS};
use crate::node::vitals::{LONG_SYNCS_MIN, SLOW_SYNC_MS, STALLED_MS};
use crate::storage::log::DiskSpeed;

/// A disk that takes longer for a synced write on average causes a warning.
const LOG_WRITE_MS_MAX: u64 = 50;

/// A machine whose time is wrong by more fails its check.
const WRONG_TIME_MS: u64 = 3_600_000;

impl Health {
    /// Fails if the disk has stalled, or is much slower than those of the other nodes.
    pub fn check_disk(&self) -> Result<(), Error> {
        let speed = self.context.log.disk_speed();
        let problem = if speed.pending_ms >= STALLED_MS {
            format!("the disk has stalled: a write has not returned for {} s", speed.pending_ms / 1_000)
        } else if self.context.vitals.is_slow() {
            let took_ms = speed.last_ms.max(speed.pending_ms);
            format!("the disk has been too slow to lead in the last seconds (a sync now takes {took_ms} ms)")
        } else {
            return Ok(());
        };
        Err(Error::Unavailable(format!("{problem}. Repair the disk, or `statehouse member remove` the node")))
    }

    pub(super) fn slow_disk(&self) -> Option<Problem> {
        if let Err(why) = self.check_disk() {
            return Some(Problem::Failure(why.to_string()));
        }
        // The average alone would outlast a stall by hundreds of writes.
        let DiskSpeed { sync_ms: took_ms, long_syncs, .. } = self.context.log.disk_speed();
        let average_ms = self.context.metrics.stages.recent_log_write_ns() / 1_000_000;
        let problem = if took_ms >= SLOW_SYNC_MS || took_ms.min(average_ms) > LOG_WRITE_MS_MAX {
            format!("a synced write takes {took_ms} ms, more than {LOG_WRITE_MS_MAX}")
        } else if long_syncs >= LONG_SYNCS_MIN {
            "a synced write takes over half a second at times".to_owned()
        } else {
            return None;
        };
        Some(Problem::Warning(format!("{problem}: give the node an SSD of its own")))
    }

    pub(super) fn unreachable_peers(&self) -> Option<Problem> {
        let (vitals, members) = (&self.context.vitals, self.peers.members());
        let silent = Vec::from_iter(members.iter().filter(|member| !member.reachable));
        if let Some((name, why)) = silent.iter().find_map(|it| Some((&it.name, vitals.refusal(it.node)?))) {
            return Some(Problem::Warning(format!("{name} is refused: {why}")));
        }
        if let Some(names) = listed(silent.iter().map(|member| member.name.clone()).collect()) {
            return Some(Problem::Warning(format!(
                "cannot reach the nodes {names}: start them, or check the network. Only if one is lost for \
                 good, `statehouse member remove` it, which gives up its copies and its votes"
            )));
        }
        let names =
            listed(vitals.poorly_linked().into_iter().map(|node| self.catalog.node_name(node)).collect())?;
        Some(Problem::Warning(format!(
            "answers of the nodes {names} are often late: check the network for lost packets, and their load"
        )))
    }

    /// Compares the machines that this node leads with the cluster's time.
    pub fn time_problems(&self) -> Vec<HealthCheck> {
        let clock = &self.context.cluster_clock;
        if let Some(step_ms) = clock.pending_step_ms() {
            let problem = format!(
                "most clocks have just jumped {} by {}: if that is wrong, correct them. The cluster's time \
                 follows once the jump has lasted {} s",
                if step_ms > 0 { "forward" } else { "back" },
                HumanDuration(Duration::from_millis(step_ms.unsigned_abs())),
                STEP_HOLD_MS / 1_000
            );
            let fails = step_ms.unsigned_abs() > WRONG_TIME_MS;
            return vec![HealthCheck { name: "machine_time".into(), problem, fails }];
        }
        let machines = self.registry.all();
        let offsets = machines.iter().filter_map(|machine| {
            let replica = machine.replica().filter(|it| it.is_leader() && it.halted().is_none())?;
            Some((&machine.record.name, replica.ahead_ms(&self.context)))
        });
        let wrong = offsets.filter(|(_, ahead_ms)| ahead_ms.unsigned_abs() > MACHINE_OFFSET_MS_MAX);
        let (ahead, behind): (Vec<_>, Vec<_>) = wrong.partition(|(_, ahead_ms)| *ahead_ms > 0);
        let (ahead, tied): (Vec<_>, Vec<_>) =
            ahead.into_iter().partition(|(_, ahead_ms)| clock.is_surely_ahead(*ahead_ms));
        let check = |machines: Vec<(&String, i64)>, rest: &str| {
            let most_ms = machines.iter().map(|(_, ahead_ms)| ahead_ms.unsigned_abs()).max()?;
            let names = listed(machines.into_iter().map(|(name, _)| name.clone()).collect())?;
            let problem =
                format!("the time of {names} is {} {rest}", HumanDuration(Duration::from_millis(most_ms)));
            Some(HealthCheck { name: "machine_time".into(), problem, fails: most_ms > WRONG_TIME_MS })
        };
        let ahead =
            check(ahead, "ahead of most clocks: if those are right, run `statehouse machine rewind --all`");
        let behind =
            check(behind, "behind most clocks: it follows in seconds once all nodes run this release");
        let tied = check(
            tied,
            "ahead of some clocks, but no majority confirms that: start all nodes, and run NTP on them",
        );
        let tied = tied.map(|check| HealthCheck { fails: false, ..check });
        ahead.into_iter().chain(behind).chain(tied).collect()
    }
}

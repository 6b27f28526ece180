//! Reports the guards of upgrades that have fired.
//!
//! A node examines only the machines that it leads, so each alarm is reported once.

use super::{Health, listed};
use crate::machine::versions::{GuardAlarm, Safeguards};
use crate::node::replica::machine::Machine;
use crate::node::types::HealthCheck;

impl Health {
    /// A warning for guards that have rolled back, and a failure for those that could not. They are no part
    /// of [`checks`](Health::checks), because they say nothing about this node. Blocks.
    pub fn guard_problems(&self) -> Vec<HealthCheck> {
        let machines = self.registry.all();
        let alarms: Vec<(&String, GuardAlarm)> =
            machines.iter().filter_map(|machine| Some((&machine.record.name, alarm(machine)?))).collect();
        let check = |(check, fails): (&str, bool)| {
            let mut found = alarms.iter().filter(|(_, alarm)| alarm.has_failed == fails);
            let mut problem = found.next().map(|(name, alarm)| describe(name, alarm))?;
            if let Some(others) = listed(found.map(|(name, _)| name.to_string()).collect()) {
                problem += &format!(". The same goes for {others}");
            }
            Some(HealthCheck { name: check.into(), problem, fails })
        };
        [("guard_failed", true), ("guard_fired", false)].into_iter().filter_map(check).collect()
    }
}

fn alarm(machine: &Machine) -> Option<GuardAlarm> {
    let open =
        machine.open.as_ref().ok().filter(|it| it.replica.is_leader() && !it.has_nothing_to_report())?;
    // A view that cannot be read shows elsewhere.
    Safeguards::read(&*open.replica.read_state().view).ok()?.alarm
}

fn describe(name: &str, alarm: &GuardAlarm) -> String {
    let GuardAlarm { index, crashes, .. } = alarm;
    match alarm.has_failed {
        true => format!(
            "the guard of {name} could not return to the previous module at index {index} (crashes: \
             {crashes}), so the new one still runs: find the reason in the node's log, then run `statehouse \
             machine rollback {name} --state` or `statehouse machine upgrade {name}`"
        ),
        false => format!(
            "the guard of {name} returned to the previous module at index {index} (crashes: {crashes}): find \
             the traces in the node's log, and upgrade to a fixed module, or clear this with `statehouse \
             machine confirm {name}`"
        ),
    }
}

//! Reports the faults of machines' modules: guards that have fired, rows that cannot be read or converted,
//! queries that crash, and snapshots that fail.
//!
//! The leader reports the problems that are in a machine's state. Each replica reports its own queries and
//! snapshots. No text quotes a key or a guest's message if the reader may have no right to see it.

use std::collections::BTreeMap;

use super::{Health, listed};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::settings::Setting;
use crate::machine::versions::{GuardAlarm, History, Safeguards, progress_row};
use crate::messages::HealthCheck;
use crate::node::replica::machine::OpenMachine;
use crate::node::replica::query_crashes::QueryFailure;
use crate::node::replica::snapshot_findings::{Finding, brief, way_out};
use crate::node::tables::unconverted_rows;

/// An older crash of a query is not reported.
const QUERY_CRASH_AGE_MS_MAX: u64 = 60 * 60 * 1_000;

/// Warns of a resident machine that has taken three quarters of its memory.
fn memory_problem(name: &str, bytes: u64, bytes_max: u64) -> Option<HealthCheck> {
    if bytes == 0 || bytes < bytes_max / 4 * 3 {
        return None;
    }
    let remedy = match Setting::MEMORY_BYTES.max {
        most if bytes_max >= most => "no machine can have more, so split it".into(),
        most => {
            let raised_mib = (2 * bytes.max(bytes_max)).min(most) >> 20;
            format!("raise the limit with `statehouse machine set {name} memory_bytes={raised_mib}MiB`")
        }
    };
    let problem = format!(
        "{name} has taken {} of its {} MiB of memory, and a command that needs more will crash: {remedy}",
        bytes >> 20,
        bytes_max >> 20
    );
    Some(HealthCheck { name: "machine_memory".into(), problem, fails: false })
}

impl Health {
    /// The checks of modules that find a problem. They are no part of [`checks`](Health::checks), because
    /// they say nothing about this node. Blocks.
    pub fn guard_problems(&self) -> Vec<HealthCheck> {
        // For each check: the problem of the first machine, and the names of the others.
        let mut found: BTreeMap<String, (HealthCheck, Vec<String>)> = BTreeMap::new();
        for machine in self.registry.all().iter() {
            let (name, Ok(open)) = (&machine.record.name, &machine.open) else { continue };
            let memory_bytes = open.replica.usage.lock().memory_bytes;
            let of_replica = [
                self.crashed_query(name, open, QueryFailure::Trapped),
                self.crashed_query(name, open, QueryFailure::Exhausted),
                self.snapshot_problem(name, open),
                memory_problem(name, memory_bytes, machine.memory_bytes_max()),
            ];
            let of_state = self.state_problems(name, open).unwrap_or_default();
            for check in of_replica.into_iter().chain(of_state).flatten() {
                let entry = found.entry(check.name.clone());
                entry.and_modify(|(_, others)| others.push(name.clone())).or_insert((check, Vec::new()));
            }
        }
        let merge = |(mut check, others): (HealthCheck, Vec<String>)| {
            check.problem.extend(listed(others).map(|others| format!(". The same check reports {others}")));
            check
        };
        found.into_values().map(merge).collect()
    }

    fn snapshot_problem(&self, name: &str, open: &OpenMachine) -> Option<HealthCheck> {
        let finding = open.replica.snapshot_findings.about(open.replica.read_state().applied.module?)?;
        let remedy = way_out(name);
        let (check, summary, reason) = match &finding {
            Finding::Oddity(warning) => {
                let problem = format!(
                    "the snapshots of {name} count, but {warning}: see with `statehouse module check` \
                     whether its module keeps the whole state"
                );
                return Some(HealthCheck { name: "snapshot_bytes".into(), problem, fails: false });
            }
            Finding::Failure(why) if open.replica.snapshot_findings.is_log_too_long() => {
                ("snapshots", "gets no new snapshot, and refuses commands because its log is too long", why)
            }
            Finding::Failure(why) => ("snapshots", "gets no new snapshot, so its log grows", why),
            Finding::Unrestorable(why) => ("unrestorable", "cannot be rebuilt from its snapshot", why),
        };
        let reason = match self.catalog.load().rules.settings.enabled {
            true => format!("`statehouse machine logs {name}` has the reason"),
            false => format!("The reason: {}", brief(reason)),
        };
        Some(HealthCheck {
            name: check.into(),
            problem: format!("{name} {summary}: {remedy}. {reason}"),
            fails: true,
        })
    }

    fn crashed_query(&self, name: &str, open: &OpenMachine, failure: QueryFailure) -> Option<HealthCheck> {
        let (module, at_ms) = open.replica.query_crashes.last(failure)?;
        let age_ms = self.context.clock.now().monotonic_ms.saturating_sub(at_ms);
        if age_ms > QUERY_CRASH_AGE_MS_MAX || open.replica.read_state().applied.module != Some(module) {
            return None;
        }
        let (check, verb, remedy) = match failure {
            QueryFailure::Trapped => ("query_crashes", "crashed", "find the trace in the node's log, and"),
            QueryFailure::Exhausted => (
                "query_budget",
                "used up its budget",
                "ask for less, raise `guests.query_fuel` and `guests.query_time_ms`, or",
            ),
        };
        let problem =
            format!("a query of {name} {verb} {} s ago: {remedy} upgrade to a fixed module", age_ms / 1_000);
        Some(HealthCheck { name: check.into(), problem, fails: failure == QueryFailure::Trapped })
    }

    /// `None` on a follower, and if the view cannot be read, which shows elsewhere.
    fn state_problems(&self, name: &str, open: &OpenMachine) -> Option<[Option<HealthCheck>; 4]> {
        if !open.replica.is_leader() || open.has_nothing_to_report() {
            return None;
        }
        let state = open.replica.read_state();
        let safeguards = Safeguards::read(&*state.view).ok()?;
        let has_kept_state = safeguards.kept_at(state.applied.time.0).is_some();
        let has_versions = progress_row(&*state.view).ok()?.is_some();
        let machine = UpgradedMachine { name, has_kept_state, has_versions };
        let alarm = safeguards.alarm.as_ref().map(|alarm| machine.alarm(alarm));
        let indexes = super::indexes::problem(name, &*state.view).ok()?;
        if !has_versions {
            return Some([alarm, indexes, None, None]);
        }
        // The search runs the module, so it is made only for a while after the return to a former one.
        let changes = History::read(&*state.view).ok()?.changes;
        let is_former = |module: &Digest| changes.iter().any(|change| change.previous == module.0);
        let returned_to =
            state.applied.module.filter(is_former).filter(|_| has_kept_state || alarm.is_some());
        let unreadable = returned_to.and_then(|module| machine.unreadable(open.rows_too_new_for(module)));
        let rows = unconverted_rows(&*state.view, state.applied.module, &self.module_cache).ok()?;
        Some([alarm, indexes, unreadable, unconverted(name, rows)])
    }
}

/// The facts on which the advice about a machine depends.
struct UpgradedMachine<'a> {
    name: &'a str,
    has_kept_state: bool,
    /// Whether any of its tables has had a version above 1.
    has_versions: bool,
}

impl UpgradedMachine<'_> {
    fn alarm(&self, alarm: &GuardAlarm) -> HealthCheck {
        let (name, GuardAlarm { index, crashes, .. }, remedy) = (self.name, alarm, self.remedy());
        if alarm.has_failed {
            let rule = if self.has_versions { " (it never returns to one that would lose data)" } else { "" };
            let retry = if alarm.retry_until_ms.is_some() { " while the guard keeps trying" } else { "" };
            let problem = format!(
                "the guard of {name} could not return to the previous module{rule} at index {index} \
                 (crashes: {crashes}), so the new one still runs{retry}: find the reason in the node's log, \
                 and {remedy}"
            );
            return HealthCheck { name: "guard_failed".into(), problem, fails: true };
        }
        let mut problem = format!(
            "the guard of {name} returned to the previous module at index {index} (crashes: {crashes}), and \
             revoked any grants that followed the upgrade: find the traces in the node's log, and {remedy}"
        );
        problem += &match self.has_kept_state {
            true => format!(". Do not run `statehouse machine confirm {name}` while you may need that state"),
            false => format!(", or clear this with `statehouse machine confirm {name}`"),
        };
        HealthCheck { name: "guard_fired".into(), problem, fails: false }
    }

    fn unreadable(&self, found: Result<Option<String>, Error>) -> Option<HealthCheck> {
        let (name, fails) = (self.name, found.is_ok());
        let problem = match found {
            Ok(rows) => {
                format!("{name} has returned to a module that cannot read {}: {}", rows?, self.remedy())
            }
            Err(_) => format!("the module of {name} did not report the versions of its tables: try again"),
        };
        let check = if fails { "unreadable_rows" } else { "table_versions" };
        Some(HealthCheck { name: check.into(), problem, fails })
    }

    fn remedy(&self) -> String {
        let mut remedy = "upgrade to a fixed module".to_owned();
        if self.has_kept_state {
            remedy += &format!(
                ", or consider the state from before the upgrade: `statehouse machine rollback {} --state \
                 --dry-run`",
                self.name
            );
        }
        remedy
    }
}

fn unconverted(name: &str, rows: u32) -> Option<HealthCheck> {
    (rows > 0).then(|| {
        let problem = format!(
            "the last migration of {name} could not convert some rows ({rows}): list them with `statehouse \
             query {name} '{{\"$migrations\":{{}}}}'`, and upgrade to a module that converts them"
        );
        HealthCheck { name: "unconverted_rows".into(), problem, fails: false }
    })
}

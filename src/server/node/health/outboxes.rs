//! Finds the problems of outboxes, and recent crashes of inputs that no client sent.
//!
//! A node examines only the machines that it leads, so each problem is reported once.

use super::{Health, USED_PERCENT_MAX, listed};
use crate::machine::outbox::{Entry, Lane, due, find, is_limit, summary};
use crate::machine::view::View;
use crate::messages::{HealthCheck, OutboxObstacle, OutboxStatus, UnattendedCrashes};
use crate::node::replica::machine::Machine;

/// An older crash is not reported.
const CRASH_AGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// This many of the next timers and replies are searched for one that a limit blocks.
const SEARCHED_TIMERS_MAX: usize = 1_000;

/// A machine that has an outbox or a recent crash.
struct Examined {
    name: String,
    outbox: OutboxStatus,
    /// The repeating timers whose last tick was refused.
    refused: u64,
    /// A timer or reply whose last attempt exceeded a limit.
    limited: Option<Entry>,
    crash: Option<UnattendedCrashes>,
}

/// A kind of problem.
struct Rule {
    name: &'static str,
    fails: bool,
    /// Describes the problem of a machine, with the remedy, if it has one.
    problem: fn(&Examined) -> Option<String>,
}

const RULES: [Rule; 7] = [
    Rule { name: "crashes", fails: true, problem: crashed },
    Rule { name: "outbox_failed", fails: true, problem: failed },
    Rule { name: "outbox_refused", fails: true, problem: refused },
    Rule { name: "outbox_blocked", fails: true, problem: blocked },
    Rule { name: "outbox_limited", fails: true, problem: limited },
    Rule { name: "outbox_paused", fails: false, problem: paused },
    Rule { name: "outbox_size", fails: false, problem: nearly_full },
];

impl Health {
    /// The checks of outboxes that find a problem. They are no part of [`checks`](Health::checks), because
    /// they say nothing about this node. Blocks.
    pub fn outbox_problems(&self) -> Vec<HealthCheck> {
        let machines = self.registry.all();
        let examined: Vec<Examined> = machines.iter().filter_map(|machine| self.examine(machine)).collect();
        let check = |rule: &Rule| {
            let mut found = examined.iter().filter_map(|machine| Some((machine, (rule.problem)(machine)?)));
            let (_, mut problem) = found.next()?;
            if let Some(others) = listed(found.map(|(machine, _)| machine.name.clone()).collect()) {
                problem += &format!(". The same goes for {others}");
            }
            Some(HealthCheck { name: rule.name.into(), problem, fails: rule.fails })
        };
        RULES.iter().filter_map(check).collect()
    }

    fn examine(&self, machine: &Machine) -> Option<Examined> {
        let open = machine.open.as_ref().ok()?;
        if !open.replica.is_leader() || open.has_nothing_to_report() {
            return None;
        }
        let state = open.replica.read_state();
        let is_current = |crash: &UnattendedCrashes| {
            let age_ms = open.replica.time_ms(&state, &self.context.clock).saturating_sub(crash.time_ms);
            let still_runs = state.applied.module.is_some_and(|module| module.to_string() == crash.module);
            age_ms <= CRASH_AGE_MS_MAX && still_runs
        };
        // A view that cannot be read shows elsewhere.
        let (outbox, crash) = (open.outbox_status(&state).ok()?, open.crashes().ok()?.filter(is_current));
        let refused = summary(&*state.view).ok()?.map_or(0, |summary| summary.refused);
        let has_retries = outbox.as_ref().is_some_and(|outbox| outbox.retrying > 0 && outbox.timers > 0);
        let limited = if has_retries { find_limited(&*state.view) } else { None };
        (outbox.is_some() || crash.is_some()).then(|| Examined {
            name: machine.record.name.clone(),
            outbox: outbox.unwrap_or_default(),
            refused,
            limited,
            crash,
        })
    }
}

fn find_limited(view: &dyn View) -> Option<Entry> {
    let next = due(view, &Lane::Timers, (0, u64::MAX), SEARCHED_TIMERS_MAX).ok()?;
    let mut entries = next.into_iter().filter_map(|place| find(view, place.id).ok().flatten());
    entries.find(|entry| is_limit(entry.reason.as_bytes()))
}

fn crashed(Examined { name, crash, .. }: &Examined) -> Option<String> {
    let UnattendedCrashes { kind, index, .. } = crash.as_ref()?;
    Some(format!(
        "{name} crashed in a {kind} input at index {index}, within the last 24 hours: find the trace in the \
         node's log, fix the module, and run `statehouse machine upgrade {name}`"
    ))
}

fn failed(Examined { name, outbox, .. }: &Examined) -> Option<String> {
    (outbox.failed > 0).then(|| {
        format!(
            "the outbox of {name} has failed entries ({}): see `statehouse outbox list {name} --failed`, \
             then `statehouse outbox retry` or `statehouse outbox drop`",
            outbox.failed
        )
    })
}

fn refused(Examined { name, refused, .. }: &Examined) -> Option<String> {
    (*refused > 0).then(|| {
        format!(
            "{name} refuses the ticks of repeating timers ({refused}): see `statehouse outbox list {name} \
             --waiting`, then fix the module or run `statehouse outbox drop`"
        )
    })
}

fn blocked(Examined { name, outbox, .. }: &Examined) -> Option<String> {
    let (obstacle, others) = outbox.obstacles.split_first()?;
    let others = listed(others.iter().map(OutboxObstacle::lane).collect());
    let others = others.map(|lanes| format!(", and so are its {lanes}")).unwrap_or_default();
    Some(format!(
        "the {} of {name} are blocked ({}){others}: remove the cause; see `statehouse outbox list {name} \
         --waiting`",
        obstacle.lane(),
        obstacle.reason
    ))
}

fn limited(Examined { name, limited, .. }: &Examined) -> Option<String> {
    let entry = limited.as_ref()?;
    Some(format!(
        "the {} {} of {name} is blocked, because {}: see `statehouse outbox list {name} --waiting` and the \
         node's log, raise the limit, then run `statehouse outbox retry`",
        entry.kind().name(),
        entry.id,
        entry.reason
    ))
}

fn paused(Examined { name, outbox, .. }: &Examined) -> Option<String> {
    outbox.paused.then(|| {
        format!(
            "the outbox of {name} is paused, so no timer fires and nothing is delivered: run `statehouse \
             outbox resume {name}`"
        )
    })
}

fn nearly_full(Examined { name, outbox, .. }: &Examined) -> Option<String> {
    let (bytes, bytes_max) = (outbox.bytes, outbox.bytes_max);
    (bytes.saturating_mul(100) > bytes_max.saturating_mul(USED_PERCENT_MAX)).then(|| {
        format!(
            "the outbox of {name} has {bytes} of {bytes_max} bytes: see `statehouse outbox list {name}`, and \
             drop entries or raise the setting `outbox_bytes`"
        )
    })
}

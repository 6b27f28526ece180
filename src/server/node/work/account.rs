//! The work of one stranger at this node. Work fades, so an account needs no periodic task.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use super::memory::AccountMemory;
use super::turn::OwnQueues;
use super::{MS_NS, NodeWork};
use crate::messages::calls::UserLoad;

/// In these times, work fades by the factor e: for turns, and for reports.
const RECENT_NS: f64 = 1e9;
const REPORTED_NS: f64 = 30e9;
/// The recent work of a heavy account: a steady tenth of a core.
const HEAVY_NS: u64 = 100 * MS_NS;
/// Work far below this hardly changes an account's rank.
const RANKED_NS: f64 = 20e6;
/// The work of a call outside its guest.
const CALL_NS: u64 = 50_000;
/// How long a light account counts as active, and the longest rest of a heavy one.
const ACTIVE_NS: u64 = 1_000 * MS_NS;
/// Timers are too coarse for shorter rests, so those add up first.
const REST_NS_MIN: u64 = 2 * MS_NS;
/// The most functions whose cost an account remembers.
const COSTS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(in crate::node) enum WorkKind {
    Command,
    Query,
    Live,
    Timer,
}

/// The account of an end user, or of the anonymous callers at an address.
pub(crate) struct WorkAccount {
    pub(super) name: Box<str>,
    pub(super) node: Arc<NodeWork>,
    /// For an address: the account under which the log has its commands.
    pub(super) logged_as: Option<Arc<WorkAccount>>,
    pub(super) queues: OwnQueues,
    pub(super) memory: AccountMemory,
    work: Mutex<FadingWork>,
    /// The recent cost of commands and timers by their function, the latest last.
    costs: Mutex<Vec<(u64, u64)>>,
}

#[derive(Clone, Copy, Default)]
struct FadingWork {
    charged_at_ns: u64,
    recent_ns: f64,
    /// By [`WorkKind`].
    reported_ns: [f64; 4],
    /// The time at which the account has rested as long as it has worked.
    rested_at_ns: u64,
}

impl FadingWork {
    fn at(self, now_ns: u64) -> FadingWork {
        let passed_ns = now_ns.saturating_sub(self.charged_at_ns) as f64;
        let [recent, reported] = [RECENT_NS, REPORTED_NS].map(|period_ns| (-passed_ns / period_ns).exp());
        let reported_ns = self.reported_ns.map(|work_ns| work_ns * reported);
        FadingWork { recent_ns: self.recent_ns * recent, reported_ns, ..self }
    }

    fn add(&mut self, kind: WorkKind, work_ns: u64, now_ns: u64) {
        *self = FadingWork { charged_at_ns: now_ns, ..self.at(now_ns) };
        self.recent_ns += work_ns as f64;
        self.reported_ns[kind as usize] += work_ns as f64;
        let rested_at_ns = self.rested_at_ns.max(now_ns.saturating_sub(work_ns)) + 2 * work_ns;
        // Rests that were not needed must not pile up.
        let latest_ns = now_ns + (2 * work_ns + 10 * REST_NS_MIN).min(ACTIVE_NS);
        self.rested_at_ns = self.rested_at_ns.max(rested_at_ns.min(latest_ns));
    }
}

impl WorkAccount {
    pub(super) fn new(name: &str, node: Arc<NodeWork>, logged_as: Option<Arc<WorkAccount>>) -> WorkAccount {
        let (queues, memory, work, costs) = Default::default();
        WorkAccount { name: name.into(), node, logged_as, queues, memory, work, costs }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.node.clock.elapsed_ns()
    }

    /// Charges one call that has just ended.
    pub(super) fn charge(&self, kind: WorkKind, work_ns: u64) {
        let (mut work, now_ns) = (self.work.lock(), self.now_ns());
        work.add(kind, work_ns + CALL_NS, now_ns);
        if work.recent_ns < HEAVY_NS as f64 {
            self.node.light_until_ns.store(now_ns + ACTIVE_NS, Ordering::Relaxed);
        }
    }

    pub(in crate::node) fn recent_ns(&self) -> u64 {
        self.work.lock().at(self.now_ns()).recent_ns as u64
    }

    pub(in crate::node) fn is_heavy(&self) -> bool {
        self.recent_ns() >= HEAVY_NS
    }

    /// Whether it is heavy while a light account is active.
    pub(super) fn gives_way(&self) -> bool {
        let NodeWork { light_until_ns, light_commands, .. } = &*self.node;
        (self.now_ns() < light_until_ns.load(Ordering::Relaxed) || Arc::strong_count(light_commands) > 1)
            && self.is_heavy()
    }

    /// Its rank in a queue: the time at which its work will have faded to [`RANKED_NS`]. So later
    /// arrivals overtake a heavy waiter for only a few seconds, and a light one for a fraction of a second.
    pub(super) fn rank(&self) -> u64 {
        self.now_ns() + ((self.recent_ns() as f64 / RANKED_NS).ln_1p() * RECENT_NS) as u64
    }

    /// The time for which it has to rest before its next call.
    pub(in crate::node) fn rest(&self) -> Option<Duration> {
        let rest_ns = self.work.lock().rested_at_ns.saturating_sub(self.now_ns());
        (rest_ns >= REST_NS_MIN && self.gives_way()).then(|| Duration::from_nanos(rest_ns))
    }

    /// The expected work for a command or timer of this function, if it has run lately.
    pub(in crate::node) fn cost_ns(&self, function: u64) -> Option<u64> {
        let costs = self.logged_as.as_deref().unwrap_or(self).costs.lock();
        costs.iter().find(|(known, _)| *known == function).map(|(_, cost_ns)| *cost_ns)
    }

    pub(super) fn note_cost(&self, function: u64, cost_ns: u64) {
        let mut costs = self.logged_as.as_deref().unwrap_or(self).costs.lock();
        let former = costs.iter().position(|(known, _)| *known == function).map(|at| costs.remove(at));
        if costs.len() == COSTS_MAX {
            costs.remove(0);
        }
        // One cheap call must not hide the expensive ones around it.
        costs.push((function, cost_ns.max(former.map_or(0, |(_, former_ns)| former_ns / 4 * 3))));
    }

    /// Whether neither turns nor reports would miss it.
    pub(super) fn is_idle(&self) -> bool {
        let work = self.work.lock().at(self.now_ns());
        work.recent_ns < (CALL_NS / 10) as f64
            && work.reported_ns.iter().sum::<f64>() < HEAVY_NS as f64
            && self.memory.bytes() == 0
    }

    pub(super) fn load(&self) -> UserLoad {
        let reported_ns = self.work.lock().at(self.now_ns()).reported_ns;
        let [commands, queries, live, timers] = reported_ns.map(|work_ns| work_ns / REPORTED_NS);
        let (user, memory_bytes) = (self.name.to_string(), self.memory.bytes() as u64);
        UserLoad { user, commands, queries, live, timers, memory_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;
    use crate::node::work::WorkAccounts;
    use crate::time::Clock;

    /// On an overloaded node, one earlier query of 2 ms made a user wait for over a second.
    #[test]
    fn only_much_work_moves_an_account_far_back_in_a_queue() {
        let accounts = WorkAccounts::new(Clock::start());
        let delay_ms = |name, work_ns| {
            let account = accounts.named(name);
            account.charge(WorkKind::Query, work_ns);
            account.rank().saturating_sub(account.now_ns()) / MS_NS
        };
        assert!(delay_ms("light", 2 * MS_NS) < 150);
        assert!(delay_ms("heavy", 10 * HEAVY_NS) > 2_000);
    }

    #[tokio::test]
    async fn a_heavy_account_gives_way_however_long_a_light_command_has_waited() {
        let accounts = WorkAccounts::new(Clock::start());
        let [heavy, light] = ["heavy", "light"].map(|name| accounts.named(name));
        heavy.charge(WorkKind::Command, 1_000_000 * HEAVY_NS);
        let turn = light.command_turn(GroupId(1), None, 0).await.unwrap();
        assert!(heavy.gives_way());
        drop(turn);
        assert!(!heavy.gives_way());
    }
}

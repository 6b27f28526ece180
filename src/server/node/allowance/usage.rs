//! The counters of the strangers, or of the users with limits, that have used this node lately.
//!
//! Promise: counters that have returned to zero are forgotten, so the memory follows the issuers' limits, and
//! not the number of their users.

use std::collections::HashMap;

use crate::limit::{Limit, Permit, Rate, SECOND_NS};

/// The table is not searched for idle counters before it has this many.
const SWEEP_ENTRIES_MIN: usize = 1_024;
/// The most crashed functions that are remembered. With so many, all functions count as crashed.
const FUNCTIONS_MAX: usize = 8;

/// The counters of an end user, of an issuer, of an address, or of all anonymous callers.
pub(super) struct StrangerCounters {
    pub commands: Rate,
    pub queries: Rate,
    pub crashes: Rate<{ 60 * SECOND_NS }>,
    /// The hashes of the functions that have crashed since that bucket was last full.
    crashed: Vec<u64>,
    pub subscriptions: Limit,
    pub streams: Limit,
}

impl StrangerCounters {
    fn new() -> StrangerCounters {
        StrangerCounters {
            commands: Rate::default(),
            queries: Rate::default(),
            crashes: Rate::default(),
            crashed: Vec::new(),
            subscriptions: Limit::new(usize::MAX),
            streams: Limit::new(usize::MAX),
        }
    }

    pub fn has_crashed(&self, function: u64, now_ns: u64) -> bool {
        !self.crashes.is_full(now_ns)
            && (self.crashed.len() == FUNCTIONS_MAX || self.crashed.contains(&function))
    }

    pub fn count_crash(&mut self, function: u64, max: u64, now_ns: u64) {
        if self.crashes.is_full(now_ns) {
            self.crashed.clear();
        }
        if !self.has_crashed(function, now_ns) {
            self.crashed.push(function);
        }
        self.crashes.charge(1, max, now_ns);
    }

    fn is_idle(&self, now_ns: u64) -> bool {
        self.commands.is_full(now_ns)
            && self.queries.is_full(now_ns)
            && self.crashes.is_full(now_ns)
            && self.subscriptions.used() + self.streams.used() == 0
    }
}

/// The counters by name. That of an issuer has no colon, and that of all anonymous callers is empty.
#[derive(Default)]
pub(in crate::node) struct UsageTable {
    by_name: HashMap<Box<str>, StrangerCounters>,
    /// The size at which idle counters are dropped next.
    sweep_at: usize,
}

impl UsageTable {
    pub(super) fn find(&self, name: &str) -> Option<&StrangerCounters> {
        self.by_name.get(name)
    }

    /// Counts a command of a user of the cluster, unless that exceeds the rate.
    pub fn take_command(&mut self, user: &str, rate: u64, now_ns: u64) -> bool {
        self.entry(user, now_ns).commands.take(rate, now_ns)
    }

    /// Counts a watch of such a user. The error has the number of open ones.
    pub fn take_stream(&mut self, user: &str, max: u64, now_ns: u64) -> Result<Permit, usize> {
        self.entry(user, now_ns).streams.take_up_to(1, max)
    }

    pub(super) fn entry(&mut self, name: &str, now_ns: u64) -> &mut StrangerCounters {
        if self.by_name.len() >= self.sweep_at {
            self.by_name.retain(|_, usage| !usage.is_idle(now_ns));
            self.sweep_at = (2 * self.by_name.len()).max(SWEEP_ENTRIES_MIN);
            self.by_name.shrink_to(self.sweep_at);
        }
        self.by_name.entry(name.into()).or_insert_with(StrangerCounters::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_million_users_leave_only_the_counters_that_are_in_use() {
        let mut table = UsageTable::default();
        let _stream = table.entry("shop:reader", 0).streams.take(1).unwrap();
        table.entry("shop:crasher", 0).count_crash(7, 1, 0);
        for number in 0..1_000_000 {
            let now_ns = number * 50_000;
            table.entry(&number.to_string(), now_ns).commands.charge(1, 50, now_ns);
            assert!(table.by_name.len() <= SWEEP_ENTRIES_MIN);
        }
        assert_eq!(table.find("shop:reader").unwrap().streams.used(), 1);
        assert!(table.find("shop:crasher").unwrap().has_crashed(7, 50_000_000_000));
    }
}

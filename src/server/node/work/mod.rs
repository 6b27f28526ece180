//! Keeps an account of each stranger's work at this node, by which strangers take turns.
//!
//! Work is processor time, whether commands, queries, live queries or timers of any machine use it. A call
//! first waits behind those of its own account, so an account has few calls in any shared queue. There the
//! account with the least recent work goes first. A *heavy* account also rests while light ones are active.
//!
//! Promises: trusted callers have no account, and take no lock here. Only the time and the order of calls
//! depend on accounts, never a result in the log.
//!
//! # Layout
//! - `account`: the work of one stranger; `memory`: its waiting calls and unsent answers
//! - `turn`: its waits before a query or a command; `queue`: the queues that accounts share

mod account;
mod memory;
mod queue;
mod turn;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;

pub(crate) use self::account::WorkAccount;
pub(in crate::node) use self::account::WorkKind;
use self::queue::TurnQueue;
pub(in crate::node) use self::turn::{MachineTurns, WorkTurn};
use super::allowance::function_id;
use crate::limit::Limit;
use crate::machine::input_records::{CallKind, MeasuredInput};
use crate::machine::principal::{CallerKind, Principal};
use crate::messages::calls::UserLoad;
use crate::time::Clock;

/// The account of anonymous callers whose address is not known, as in timers. An address follows after `@`.
pub(in crate::node) const ANONYMOUS: &str = "anonymous";

const MS_NS: u64 = 1_000_000;
/// The work for each byte that is logged or sent.
const BYTE_NS: u64 = 10;
/// The table is not searched for idle accounts before it has this many.
const SWEEP_ACCOUNTS_MIN: usize = 1_024;
/// The most users in a report.
const REPORTED_MAX: usize = 20;

/// The state that all accounts of a node share.
struct NodeWork {
    clock: Clock,
    cores: usize,
    /// Until when a light account counts as active.
    light_until_ns: AtomicU64,
    /// Has one more reference for each light account's command in a log, where it may wait for long.
    light_commands: Arc<()>,
    /// The time from which the updates of live queries are within their share of the cores again.
    updates_resume_ns: AtomicU64,
    large_updates: TurnQueue,
    unsent: Limit,
}

/// The accounts of the strangers that have used this node lately.
pub(in crate::node) struct WorkAccounts {
    node: Arc<NodeWork>,
    anonymous: Arc<WorkAccount>,
    table: Mutex<AccountTable>,
}

#[derive(Default)]
struct AccountTable {
    by_name: HashMap<Box<str>, Arc<WorkAccount>>,
    /// The size at which idle accounts are dropped next.
    sweep_at: usize,
}

impl WorkAccounts {
    pub fn new(clock: Clock) -> WorkAccounts {
        let node = Arc::new(NodeWork {
            clock,
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            light_until_ns: AtomicU64::new(0),
            light_commands: Arc::default(),
            updates_resume_ns: AtomicU64::new(0),
            large_updates: TurnQueue::new(1),
            unsent: Limit::new(usize::MAX),
        });
        let anonymous = Arc::new(WorkAccount::new(ANONYMOUS, node.clone(), None));
        WorkAccounts { node, anonymous, table: Mutex::default() }
    }

    /// The account of an end user, or of the anonymous callers at an address.
    pub fn named(&self, name: &str) -> Arc<WorkAccount> {
        if name == ANONYMOUS {
            return self.anonymous.clone();
        }
        let mut table = self.table.lock();
        if let Some(account) = table.by_name.get(name) {
            return account.clone();
        }
        if table.by_name.len() >= table.sweep_at {
            table.by_name.retain(|_, account| Arc::strong_count(account) > 1 || !account.is_idle());
            table.sweep_at = (2 * table.by_name.len()).max(SWEEP_ACCOUNTS_MIN);
        }
        let logged_as = address_in(name).map(|_| self.anonymous.clone());
        let account = Arc::new(WorkAccount::new(name, self.node.clone(), logged_as));
        table.by_name.insert(name.into(), account.clone());
        account
    }

    /// The account for the text of a user, if that is a stranger.
    #[inline]
    pub fn of_user(&self, user: &str) -> Option<Arc<WorkAccount>> {
        let principal = Principal::of(user);
        match principal.kind {
            CallerKind::Trusted => None,
            CallerKind::EndUser => Some(self.named(principal.name)),
            CallerKind::Anonymous => Some(self.anonymous.clone()),
        }
    }

    /// Charges an input that a replica has applied to the stranger `payer`.
    pub fn charge_input(&self, machine: &str, payer: &str, input: &MeasuredInput) {
        let Some(account) = self.of_user(payer) else { return };
        // The time includes that in which other threads had the core, so the fuel bounds it.
        let guest_ns = input.cost.time_ns.min(input.cost.fuel.saturating_mul(2).saturating_add(MS_NS / 5));
        let work_ns = guest_ns + input.command.len() as u64 * BYTE_NS;
        account.note_cost(function_id(machine, &input.command), work_ns);
        match input.kind {
            // The node that has received the command charges its address.
            CallKind::Command if Arc::ptr_eq(&account, &self.anonymous) => {}
            CallKind::Command => account.charge(WorkKind::Command, work_ns),
            _ => account.charge(WorkKind::Timer, work_ns),
        }
    }

    /// The queues for a machine that runs this many long queries at a time.
    pub fn turns_of_machine(&self, long_queries: usize) -> MachineTurns {
        MachineTurns::new(long_queries, (self.node.cores / 2).max(2))
    }

    pub fn heaviest(&self) -> Vec<UserLoad> {
        let accounts = Vec::from_iter(self.table.lock().by_name.values().cloned());
        heaviest(accounts.iter().chain([&self.anonymous]).map(|account| account.load()))
    }
}

/// The address in the name of an account of anonymous callers.
pub(in crate::node) fn address_in(name: &str) -> Option<&str> {
    name.strip_prefix(ANONYMOUS)?.strip_prefix('@')
}

/// The users with the most work and memory, in this order. 200 MB weigh as much as a core.
pub(in crate::node) fn heaviest(loads: impl Iterator<Item = UserLoad>) -> Vec<UserLoad> {
    let weight = |load: &UserLoad| load.cores() + load.memory_bytes as f64 / 2e8;
    let mut loads = Vec::from_iter(loads.filter(|load| weight(load) > 1e-6));
    loads.sort_unstable_by(|a, b| weight(b).total_cmp(&weight(a)));
    loads.truncate(REPORTED_MAX);
    loads
}

//! Finds the replicas with watches or live queries that no longer follow their leaders.
//!
//! Must not wake an idle group while all its nodes answer. If one does not, the leader that a sleeping
//! replica knows may have been replaced, so only a read index shows that it is current.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::{ROUND, Supervision};
use crate::id::{GroupId, NodeId};
use crate::node::replica::Replica;

/// Streams end when their replica has been in doubt for this long, which is more than an election takes.
const DOUBT_MS_MAX: u64 = 3_500;

/// The read indexes that are asked for at the same time, and the wait for each.
const CHECKS_MAX: usize = 512;
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A read index is asked for no more often.
const CONFIRMED_MS: u64 = 2_000;

/// The result of the last check of a replica.
#[derive(Clone, Copy)]
enum LastCheck {
    ConfirmedAt(u64),
    DoubtedSince(u64),
}

impl Supervision {
    /// Runs until it is dropped.
    pub async fn guard_streams(self: Arc<Self>) {
        let mut contacts = HashMap::new();
        loop {
            let (doubtful, last) = (self.doubtful_replicas(&contacts), &contacts);
            let checks =
                doubtful.iter().map(|replica| self.check_contact(replica, last.get(&replica.group).copied()));
            let checks = stream::iter(Vec::from_iter(checks)).buffered(CHECKS_MAX).collect::<Vec<_>>();
            let (checked, ()) = tokio::join!(checks, tokio::time::sleep(ROUND));
            contacts = doubtful.iter().map(|replica| replica.group).zip(checked).collect();
        }
    }

    /// The replicas that need a check. Forgets those without streams.
    fn doubtful_replicas(&self, contacts: &HashMap<GroupId, LastCheck>) -> Vec<Arc<Replica>> {
        let (unresponsive, mut doubtful): (Vec<NodeId>, _) = (self.context.vitals.unresponsive(), Vec::new());
        self.context.streamed.lock().retain(|group| {
            let Some(machine) = self.registry.by_group(*group) else { return false };
            let Ok(open) = &machine.open else { return false };
            let is_doubted = matches!(contacts.get(group), Some(LastCheck::DoubtedSince(_)));
            let is_calm = self.may_follow(&open.replica)
                && !machine.record.replicas.iter().any(|replica| unresponsive.contains(&replica.node()))
                && !self.context.vitals.is_slow();
            if is_doubted || !is_calm {
                doubtful.push(open.replica.clone());
            }
            is_doubted || open.watches.used() > 0
        });
        doubtful
    }

    /// Whether a replica knows a leader or needs none, and waits for neither a snapshot nor a module. In a
    /// fenced cluster, none follows the history any more.
    fn may_follow(&self, replica: &Replica) -> bool {
        (self.context.following.is_standby() || replica.role().is_some_and(|role| role.leader.is_some()))
            && self.catalog.check_unfenced().is_ok()
            && replica.missing_module().is_none()
            && !self.context.incoming.lock().contains(&replica.group)
    }

    async fn check_contact(&self, replica: &Replica, last: Option<LastCheck>) -> LastCheck {
        let (group, begun_ms) = (replica.group, self.now_ms());
        self.router.wake_if_orphaned(group);
        let yields = self.router.yields(group);
        let since_ms = match last {
            Some(last @ LastCheck::ConfirmedAt(at_ms)) if !yields && begun_ms < at_ms + CONFIRMED_MS => {
                return last;
            }
            Some(LastCheck::DoubtedSince(since_ms)) => since_ms,
            _ => begun_ms,
        };
        let read = tokio::time::timeout(READ_TIMEOUT, self.router.read_point(group, false));
        if !yields && self.may_follow(replica) && matches!(read.await, Ok(Ok(_))) {
            replica.set_cut_off(false);
            return LastCheck::ConfirmedAt(begun_ms);
        }
        // One check is too few: this process may have been stopped during it.
        if yields || since_ms < begun_ms && self.now_ms() >= since_ms + DOUBT_MS_MAX {
            self.context.streamed.lock().insert(group);
            replica.set_cut_off(true);
        }
        LastCheck::DoubtedSince(since_ms)
    }
}

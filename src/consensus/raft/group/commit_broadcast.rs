//! Delays the commit-index broadcast, so that it can ride on the next append.
//!
//! While commands keep coming, the next append is never far, and a message for each commit, with its
//! response, would be half of the traffic between replicas. So a busy leader delays the broadcast for a
//! moment. A leader whose commands are rare, or whose delays often bring no append, broadcasts at once. A
//! read index need not wait: the heartbeats that confirm it carry the commit index as well.

use super::Group;
use crate::id::Index;
use crate::raft::config::StepContext;

/// The state of a leader's commit-index broadcast.
#[derive(Default)]
pub(super) struct CommitBroadcast {
    /// The commit index in the last message that went to all other replicas.
    announced: Index,
    /// The latest commit index, and when it was noticed.
    latest: (Index, u64),
    /// Rises with each append that comes soon after a commit, and falls with each that does not.
    soon: u32,
    /// Since when a broadcast is delayed.
    kept_since_ms: Option<u64>,
}

/// A broadcast is delayed only after this many appends came soon after a commit.
const SOON_MIN: u32 = 8;
/// More of them are not counted, so that a lasting change of the load is noticed.
const SOON_MAX: u32 = 24;
/// An expired delay cancels this many of them, and so does a late append. On a busy computer some are late.
const LATE_WEIGHT: u32 = 2;
/// A pause of this many delays cancels all of them.
const PAUSE_DELAYS: u64 = 5;

impl CommitBroadcast {
    /// Starts a new leadership: the first append carries the commit index.
    pub(super) fn lead(&mut self, committed: Index) {
        (self.announced, self.soon, self.kept_since_ms) = (committed, 0, None);
    }

    /// Notes an append to all other replicas, which carries the commit index.
    pub(super) fn appended(&mut self, committed: Index, now_ms: u64, delay_ms: u64) {
        self.soon = match now_ms.saturating_sub(self.latest.1) {
            pause_ms if pause_ms < delay_ms => SOON_MAX.min(self.soon + 1),
            pause_ms if pause_ms < PAUSE_DELAYS * delay_ms => self.soon.saturating_sub(LATE_WEIGHT),
            _ => 0,
        };
        (self.announced, self.kept_since_ms) = (committed, None);
    }
}

impl Group {
    /// Broadcasts the commit index, or delays the broadcast.
    pub(super) fn broadcast_commit(&mut self, context: &mut StepContext) {
        let committed = self.committed();
        if committed <= self.commit_broadcast.announced || !self.leads() || !self.has_peers() {
            return;
        }
        let (now_ms, delay_ms) = (context.now.monotonic_ms, context.config.news_delay_ms);
        if committed > self.commit_broadcast.latest.0 {
            self.commit_broadcast.latest = (committed, now_ms);
        }
        match self.commit_broadcast.kept_since_ms {
            None if self.commit_broadcast.soon < SOON_MIN => self.send_commit_index(committed),
            Some(since_ms) if now_ms >= since_ms + delay_ms => {
                self.commit_broadcast.soon = self.commit_broadcast.soon.saturating_sub(LATE_WEIGHT);
                self.send_commit_index(committed);
            }
            _ => {
                let since_ms = *self.commit_broadcast.kept_since_ms.get_or_insert(now_ms);
                self.visit_by(since_ms + delay_ms, context);
            }
        }
    }

    fn send_commit_index(&mut self, committed: Index) {
        self.node.raft.bcast_append();
        (self.commit_broadcast.announced, self.commit_broadcast.kept_since_ms) = (committed, None);
    }

    pub(super) fn committed(&self) -> Index {
        Index(self.node.raft.raft_log.committed)
    }
}

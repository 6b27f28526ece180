//! The memory that a stranger takes: for waiting calls, for live queries, and for unsent answers.
//!
//! A share is a part of the memory that is still free. So one user may take much while there is much, and
//! many users together still leave some.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::WorkAccount;
use crate::error::Error;
use crate::limit::{Limit, Permit};
use crate::memory::Share;
use crate::node::allowance::described;

/// The system takes smaller answers at once.
const UNSENT_BYTES_MIN: usize = 4 << 10;
/// The calls of a stranger without room are refused once it has taken no answer for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const ROOM_INTERVAL: Duration = Duration::from_millis(10);
/// The calls in progress of an end user, and of an address.
const USER_CALLS_MAX: usize = 1_000;
const ADDRESS_CALLS_MAX: usize = 3_000;
/// A call counts once more for each this many bytes.
const CALL_BYTES: usize = 64 << 10;
/// The memory for live queries that a stranger may take whatever the others do.
const LIVE_BYTES_MIN: usize = 256 << 10;

pub(super) struct AccountMemory {
    calls: Limit,
    live: Limit,
    unsent: Limit,
    /// When an answer was last added or taken.
    moved_ns: AtomicU64,
}

impl Default for AccountMemory {
    fn default() -> AccountMemory {
        let [calls, live, unsent] = [usize::MAX; 3].map(Limit::new);
        AccountMemory { calls, live, unsent, moved_ns: AtomicU64::new(0) }
    }
}

impl AccountMemory {
    pub fn bytes(&self) -> usize {
        self.live.used() + self.unsent.used()
    }
}

struct UnsentAnswer {
    bytes: Bytes,
    account: Arc<WorkAccount>,
    _permits: [Option<Permit>; 2],
}

impl AsRef<[u8]> for UnsentAnswer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnsentAnswer {
    fn drop(&mut self) {
        self.account.memory.moved_ns.store(self.account.now_ns(), Ordering::Relaxed);
    }
}

impl WorkAccount {
    /// Counts an answer as unsent, until the returned bytes and all their slices are dropped.
    pub fn count_unsent(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.len() < UNSENT_BYTES_MIN {
            return bytes;
        }
        self.memory.moved_ns.store(self.now_ns(), Ordering::Relaxed);
        let _permits = [&self.memory.unsent, &self.node.unsent].map(|limit| limit.take(bytes.len()).ok());
        Bytes::from_owner(UnsentAnswer { bytes, account: self.clone(), _permits })
    }

    /// Waits until its unsent answers are within its share. Only the first call of a queue waits here.
    pub(super) async fn wait_for_room(&self) -> Result<(), Error> {
        loop {
            let unsent = self.memory.unsent.used();
            // Beyond the node's share, each stranger has to take one answer before it gets another.
            let share = Share::UnsentAnswers.bytes().saturating_sub(self.node.unsent.used()) / 8;
            if unsent <= share {
                return Ok(());
            }
            let stalled_ns = self.now_ns().saturating_sub(self.memory.moved_ns.load(Ordering::Relaxed));
            if Duration::from_nanos(stalled_ns) >= STALL_TIMEOUT {
                return Err(Error::LimitReached(format!(
                    "{unsent} bytes of answers have waited {STALL_TIMEOUT:?} for {}, the limit is {share}: \
                     read them, or close their connections",
                    described(&self.name)
                )));
            }
            tokio::time::sleep(ROOM_INTERVAL).await;
        }
    }

    /// Counts a call of this size as in progress.
    pub(in crate::node) fn begin_call(&self, bytes: usize) -> Result<Permit, Error> {
        let max = if self.logged_as.is_some() { ADDRESS_CALLS_MAX } else { USER_CALLS_MAX };
        self.memory.calls.take_up_to((1 + bytes / CALL_BYTES).min(max), max as u64).map_err(|open| {
            Error::LimitReached(format!(
                "the limit for {} is {max} calls in progress at a node, where each {CALL_BYTES} bytes count \
                 as one more, and there are {open}: wait for their answers",
                described(&self.name)
            ))
        })
    }

    /// Counts a run of a live query that replaces one of `former` bytes. Strangers have `free` bytes left.
    pub(in crate::node) fn count_run(
        &self,
        bytes: usize,
        former: usize,
        free: usize,
    ) -> Result<Permit, Error> {
        let share = (free / 2).max(LIVE_BYTES_MIN);
        let max = if bytes <= former { usize::MAX } else { share + former + bytes };
        self.memory.live.take_up_to(bytes, max as u64).map_err(|used| {
            Error::LimitReached(format!(
                "the live queries of {} take {used} bytes on this node, and its share is {share}: end some, \
                 ask for less, or raise `limits.watch_queue_bytes_max`",
                described(&self.name)
            ))
        })
    }
}

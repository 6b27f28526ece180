//! Keeps entries in the log until a backup has archived them. A hold ends unless it is renewed.

use std::collections::HashMap;

use parking_lot::{Mutex, MutexGuard};

use crate::id::{GroupId, Index};
use crate::time::Clock;

/// How long a hold lasts.
const HOLD_MS: u64 = 300_000;

/// For each group, the last index that may be truncated, and the monotonic time at which the hold ends.
type Holds = HashMap<GroupId, (Index, u64)>;

/// The holds on the logs of a node.
pub struct LogHolds {
    clock: Clock,
    holds: Mutex<Holds>,
}

impl LogHolds {
    pub fn new(clock: Clock) -> LogHolds {
        LogHolds { clock, holds: Mutex::default() }
    }

    /// Holds the entries after `index`, unless earlier ones are held already.
    pub fn begin(&self, group: GroupId, index: Index) {
        self.live().entry(group).or_insert((index, self.end_ms()));
    }

    /// Holds only the entries after `index`.
    pub fn advance(&self, group: GroupId, index: Index) {
        self.holds.lock().insert(group, (index, self.end_ms()));
    }

    /// Renews all holds: the first backup must end before its log is archived.
    pub fn renew_all(&self) {
        let end_ms = self.end_ms();
        self.live().values_mut().for_each(|hold| hold.1 = end_ms);
    }

    /// The last index of the group that may be truncated, if it has a hold.
    pub fn limit(&self, group: GroupId) -> Option<Index> {
        let hold = self.holds.lock().get(&group).copied();
        hold.filter(|(_, end_ms)| *end_ms > self.clock.now().monotonic_ms).map(|(index, _)| index)
    }

    fn live(&self) -> MutexGuard<'_, Holds> {
        let (mut holds, now_ms) = (self.holds.lock(), self.clock.now().monotonic_ms);
        holds.retain(|_, (_, end_ms)| *end_ms > now_ms);
        holds
    }

    fn end_ms(&self) -> u64 {
        self.clock.now().monotonic_ms + HOLD_MS
    }
}

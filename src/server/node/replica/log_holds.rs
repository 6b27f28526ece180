//! Keeps entries in the log until every archiver has them. A hold ends unless it is renewed.
//!
//! An archiver reads from one replica, which shares its hold with the others. So the archive goes on without
//! a gap when that replica fails or moves.
//!
//! Holds move too often to be stored, so the node stores only its archivers. After a restart, each of them
//! holds every log whole, until it has moved that hold or its time is over.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::id::{GroupId, Index};
use crate::storage::directory::Directory;
use crate::time::Clock;

/// How long a hold lasts.
const HOLD_MS: u64 = 300_000;
/// The unit in which the rest of that time is stored.
const MINUTE_MS: u64 = 60_000;
/// An archiver counts as running for this long after it has read the log.
const RUNNING_MS: u64 = 30_000;
/// The least time after which a hold is shared again: if it has moved, and if it has not.
const SHARE_MOVED_MS: u64 = 10_000;
const SHARE_UNMOVED_MS: u64 = HOLD_MS / 3;
/// The least time between two renewals of all holds of an archiver.
const RENEW_MS: u64 = 10_000;
/// The most holds on one log. Another one replaces the hold that would end first.
const HOLDS_MAX: usize = 32;

/// An archiver's hold on a log. The times are monotonic.
struct Hold {
    archiver: u64,
    /// The last index that may be truncated.
    index: Index,
    end_ms: u64,
    /// Until when the archiver counts as running.
    running_ms: u64,
    /// The index that was last shared with the other replicas, and when.
    shared: Option<(Index, u64)>,
}

type Holds = HashMap<GroupId, Vec<Hold>>;

/// The minutes for which the holds of each archiver still last. A stored format.
pub type Archivers = BTreeMap<u64, u64>;

/// The holds on the logs of a node.
pub struct LogHolds {
    clock: Clock,
    holds: Mutex<Holds>,
    /// The archivers whose holds were renewed lately, and when.
    renewals: Mutex<HashMap<u64, u64>>,
    /// The archivers from before the node's start, each with the end of its holds.
    inherited: HashMap<u64, u64>,
    /// The result of the last call of [`archivers`](Self::archivers).
    listed: Mutex<Archivers>,
    /// Notified when an archiver appears that was not listed.
    pub new_archiver: Notify,
}

impl LogHolds {
    /// Takes over the holds of the stored archivers.
    pub fn load(clock: Clock, directory: &Directory) -> LogHolds {
        let parse = |line: String| serde_json::from_str(&line).map_err(|why| why.to_string());
        let line = directory.read_log_holds().map_err(|why| why.to_string());
        let stored = line.and_then(|line| line.map_or(Ok(Archivers::new()), parse));

        let archivers = stored.unwrap_or_else(|why| {
            tracing::warn!(why, "cannot read the stored archivers: all logs are kept for five minutes");
            Archivers::from([(0, HOLD_MS / MINUTE_MS)])
        });
        LogHolds::new(clock, archivers)
    }

    fn new(clock: Clock, archivers: Archivers) -> LogHolds {
        let now_ms = clock.now().monotonic_ms;
        let ends = archivers.iter().map(|(archiver, minutes)| (*archiver, now_ms + minutes * MINUTE_MS));
        LogHolds {
            clock,
            holds: Mutex::default(),
            renewals: Mutex::default(),
            inherited: ends.collect(),
            listed: Mutex::new(archivers),
            new_archiver: Notify::new(),
        }
    }

    /// The archivers that have holds. Visits all holds.
    pub fn archivers(&self) -> Archivers {
        let all = self.live();
        let now_ms = self.now_ms();
        let held = all.values().flatten().map(|hold| (hold.archiver, hold.end_ms));
        let inherited = self.inherited.iter().map(|(archiver, end_ms)| (*archiver, *end_ms));

        let mut archivers = Archivers::new();
        for (archiver, end_ms) in held.chain(inherited).filter(|(_, end_ms)| *end_ms > now_ms) {
            let minutes = archivers.entry(archiver).or_default();
            *minutes = (end_ms - now_ms).div_ceil(MINUTE_MS).max(*minutes);
        }
        self.listed.lock().clone_from(&archivers);
        archivers
    }

    /// Whether the node has started with stored archivers.
    pub fn has_inherited(&self) -> bool {
        !self.inherited.is_empty()
    }

    /// Holds the entries after `index`, unless the archiver holds earlier ones already.
    pub fn begin(&self, group: GroupId, archiver: u64, index: Index) {
        self.renew(archiver);
        let (mut all, now_ms) = (self.holds.lock(), self.now_ms());
        let holds = all.entry(group).or_default();
        holds.retain(|hold| hold.end_ms > now_ms);
        if !holds.iter().any(|hold| hold.archiver == archiver) {
            let is_inherited = self.inherited.get(&archiver).is_some_and(|end_ms| *end_ms > now_ms);
            let index = if is_inherited { Index(0) } else { index };
            self.add(holds, Hold { archiver, index, end_ms: now_ms + HOLD_MS, running_ms: 0, shared: None });
        }
    }

    /// Moves the archiver's hold to the entries after `index`. The greatest index ends the hold.
    pub fn advance(&self, group: GroupId, archiver: u64, index: Index, is_standby: bool) {
        let (mut all, now_ms) = (self.holds.lock(), self.now_ms());
        let running_ms = if is_standby { 0 } else { now_ms + RUNNING_MS };
        let holds = all.entry(group).or_default();
        let shared =
            holds.extract_if(.., |hold| hold.archiver == archiver).next().and_then(|hold| hold.shared);
        if index.0 < u64::MAX {
            self.add(holds, Hold { archiver, index, end_ms: now_ms + HOLD_MS, running_ms, shared });
        }
    }

    /// The index of the archiver's hold, if it is time to share it with the other replicas.
    pub fn take_share(&self, group: GroupId, archiver: u64) -> Option<Index> {
        let (mut all, now_ms) = (self.holds.lock(), self.now_ms());
        let hold = all.get_mut(&group)?.iter_mut().find(|hold| hold.archiver == archiver)?;
        let due_ms = hold.shared.map_or(0, |(index, shared_ms)| {
            shared_ms + if index == hold.index { SHARE_UNMOVED_MS } else { SHARE_MOVED_MS }
        });
        (now_ms >= due_ms).then(|| hold.shared.insert((hold.index, now_ms)).0)
    }

    /// Renews the holds of an archiver: its first backup must end before its log is archived.
    /// Most calls do nothing, because a renewal visits all holds.
    pub fn renew(&self, archiver: u64) {
        let (mut renewals, now_ms) = (self.renewals.lock(), self.now_ms());
        renewals.retain(|_, at_ms| now_ms < *at_ms + RENEW_MS);
        let Entry::Vacant(renewal) = renewals.entry(archiver) else { return };
        renewal.insert(now_ms);
        let (mut all, end_ms) = (self.live(), now_ms + HOLD_MS);
        let own = all.values_mut().flatten().filter(|hold| hold.archiver == archiver);
        own.for_each(|hold| hold.end_ms = end_ms);
    }

    /// The last index of the group that may be truncated, if it has a hold.
    pub fn limit(&self, group: GroupId) -> Option<Index> {
        if self.awaits_archiver(group) { Some(Index(0)) } else { self.least(group, |hold| hold.end_ms) }
    }

    /// Whether an archiver from before the node's start has yet to say how much of a log it has.
    fn awaits_archiver(&self, group: GroupId) -> bool {
        let all = self.holds.lock();
        let now_ms = self.now_ms();
        let has_hold =
            |archiver: u64| all.get(&group).into_iter().flatten().any(|it| it.archiver == archiver);
        group != GroupId::CATALOG
            && self.inherited.iter().any(|(archiver, end_ms)| *end_ms > now_ms && !has_hold(*archiver))
    }

    /// The last index that all running archivers of the group have, if there are any.
    pub fn archived(&self, group: GroupId) -> Option<Index> {
        self.least(group, |hold| hold.running_ms)
    }

    /// The greatest index that a holder of the group's log is known to have, wherever it reads.
    pub fn furthest(&self, group: GroupId) -> Option<Index> {
        let (all, now_ms) = (self.holds.lock(), self.now_ms());
        all.get(&group)?.iter().filter(|hold| hold.end_ms > now_ms).map(|hold| hold.index).max()
    }

    /// The least index of the group's holds whose `end_ms` has not passed.
    fn least(&self, group: GroupId, end_ms: fn(&Hold) -> u64) -> Option<Index> {
        let (all, now_ms) = (self.holds.lock(), self.now_ms());
        all.get(&group)?.iter().filter(|hold| end_ms(hold) > now_ms).map(|hold| hold.index).min()
    }

    fn live(&self) -> MutexGuard<'_, Holds> {
        let (mut all, now_ms) = (self.holds.lock(), self.now_ms());
        all.values_mut().for_each(|holds| holds.retain(|hold| hold.end_ms > now_ms));
        all.retain(|_, holds| !holds.is_empty());
        all
    }

    fn now_ms(&self) -> u64 {
        self.clock.now().monotonic_ms
    }

    fn add(&self, holds: &mut Vec<Hold>, hold: Hold) {
        if !self.listed.lock().contains_key(&hold.archiver) {
            self.new_archiver.notify_one();
        }

        holds.sort_by_key(|hold| std::cmp::Reverse(hold.end_ms));
        holds.truncate(HOLDS_MAX - 1);
        // Most logs have one hold.
        holds.reserve_exact(1);
        holds.push(hold);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_archiver_holds_the_log_and_only_running_ones_are_awaited() {
        let (holds, group) = (LogHolds::new(Clock::start(), Archivers::new()), GroupId(1));
        holds.advance(group, 1, Index(10), false);
        holds.advance(group, 2, Index(20), false);
        holds.begin(group, 1, Index(30));
        assert_eq!((holds.limit(group), holds.archived(group)), (Some(Index(10)), Some(Index(10))));
        holds.advance(group, 1, Index(15), true);
        assert_eq!((holds.limit(group), holds.archived(group)), (Some(Index(15)), Some(Index(20))));
        assert_eq!(holds.limit(GroupId(2)), None);
        holds.advance(group, 1, Index(u64::MAX), true);
        holds.advance(group, 2, Index(u64::MAX), true);
        assert_eq!(holds.limit(group), None);
    }

    #[test]
    fn a_new_hold_is_shared_at_once_and_not_again_with_each_move() {
        let (holds, group) = (LogHolds::new(Clock::start(), Archivers::new()), GroupId(1));
        holds.begin(group, 1, Index(10));
        assert_eq!([holds.take_share(group, 1), holds.take_share(group, 2)], [Some(Index(10)), None]);
        holds.advance(group, 1, Index(20), false);
        assert_eq!(holds.take_share(group, 1), None);
    }
}

//! The states that a node keeps for exports. They hold disk space, so their number and time are bounded.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::Error;
use crate::id::GroupId;
use crate::time;

/// The most snapshots of a node, and of one machine there.
const SNAPSHOTS_MAX: usize = 64;
const MACHINE_SNAPSHOTS_MAX: usize = 8;
const IDLE_MINUTES_MAX: u32 = 5;
const AGE_HOURS_MAX: u32 = 6;

/// The snapshots of a node, by machine and number.
pub(in crate::node) struct TableSnapshots<S>(Mutex<HashMap<(GroupId, u64), HeldState<S>>>);

struct HeldState<S> {
    state: S,
    idle_minutes: u32,
    age_minutes: u32,
}

impl<S: Clone> TableSnapshots<S> {
    pub(super) fn new() -> Self {
        TableSnapshots(Mutex::default())
    }

    /// Keeps a state, and returns its number.
    pub(super) fn open(&self, group: GroupId, state: S) -> Result<u64, Error> {
        let mut held = self.0.lock();
        let own = held.keys().filter(|(of, _)| *of == group).count();
        if own >= MACHINE_SNAPSHOTS_MAX || held.len() >= SNAPSHOTS_MAX {
            return Err(Error::Overloaded(format!(
                "this node runs {} exports, {own} of them of this machine; the limits are {SNAPSHOTS_MAX} \
                 and {MACHINE_SNAPSHOTS_MAX}: try again later. An abandoned one ends after \
                 {IDLE_MINUTES_MAX} minutes",
                held.len()
            )));
        }
        let number = time::seed();
        held.insert((group, number), HeldState { state, idle_minutes: 0, age_minutes: 0 });
        Ok(number)
    }

    pub(super) fn get(&self, group: GroupId, number: u64) -> Result<S, Error> {
        let mut held = self.0.lock();
        let found = held.get_mut(&(group, number)).ok_or_else(|| {
            Error::FailedPrecondition(format!(
                "the snapshot has ended: its node has restarted, or it was unused for {IDLE_MINUTES_MAX} \
                 minutes or open for {AGE_HOURS_MAX} hours. Begin again"
            ))
        })?;
        found.idle_minutes = 0;
        Ok(found.state.clone())
    }

    pub(super) fn close(&self, group: GroupId, number: u64) {
        self.0.lock().remove(&(group, number));
    }

    /// Ends all snapshots, because the node stops.
    pub fn close_all(&self) {
        self.0.lock().clear();
    }

    /// Ends idle and old snapshots. Runs until it is dropped.
    pub async fn expire(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_secs(60)).await;
            self.count_minute();
        }
    }

    fn count_minute(&self) {
        self.0.lock().retain(|_, held| {
            held.idle_minutes += 1;
            held.age_minutes += 1;
            held.idle_minutes <= IDLE_MINUTES_MAX && held.age_minutes <= 60 * AGE_HOURS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_belong_to_their_machine_and_are_bounded_in_number_and_time() {
        let (snapshots, group) = (TableSnapshots::new(), GroupId(1));
        let numbers = Vec::from_iter((0..MACHINE_SNAPSHOTS_MAX).map(|_| snapshots.open(group, ()).unwrap()));
        assert!(snapshots.open(group, ()).is_err() && snapshots.get(GroupId(2), numbers[0]).is_err());
        let others = (2..100).filter(|other| snapshots.open(GroupId(*other), ()).is_ok()).count();
        assert_eq!(others + numbers.len(), SNAPSHOTS_MAX);
        for minute in 0..=60 * AGE_HOURS_MAX {
            snapshots.get(group, numbers[0]).unwrap();
            assert_eq!(snapshots.0.lock().len() == 1, minute > IDLE_MINUTES_MAX);
            snapshots.count_minute();
        }
        assert!(snapshots.get(group, numbers[0]).is_err());
    }
}

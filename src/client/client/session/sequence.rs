//! Assigns sequence numbers to the commands of a session, no more in flight than the window, and tracks up to
//! which number all outcomes have arrived. They may arrive in any order.
//!
//! Promises: a number in flight is never acknowledged; all settled numbers below the first in flight are.
//! Dropping a [`Number`] settles it, because its outcome will not be asked for again.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The numbers of one session.
pub struct Numbers {
    state: Mutex<State>,
    /// A permit for each number that may still be assigned: the window, less the assigned numbers that
    /// are not acknowledged.
    room: Semaphore,
}

#[derive(Default)]
struct State {
    /// The last number that was assigned.
    last: u64,
    /// All numbers up to this one are settled.
    acknowledged: u64,
    /// Settled numbers above `acknowledged`.
    settled: BTreeSet<u64>,
}

/// A number in flight, which is settled when it is dropped.
pub struct Number<'n> {
    numbers: &'n Numbers,
    pub number: u64,
}

impl Numbers {
    /// Assigns numbers that are at most `window` ahead of the acknowledged one.
    pub fn new(window: u64) -> Numbers {
        let room = usize::try_from(window).unwrap_or(usize::MAX).clamp(1, Semaphore::MAX_PERMITS);
        Numbers { state: Mutex::default(), room: Semaphore::new(room) }
    }

    /// Returns the next number, once there is room in the window. Callers are served in order.
    pub async fn next(&self) -> Option<Number<'_>> {
        // The permit is returned when numbers are acknowledged.
        self.room.acquire().await.ok()?.forget();
        let mut state = self.state.lock();
        state.last += 1;
        Some(Number { numbers: self, number: state.last })
    }

    /// All numbers up to this one are settled.
    pub fn acknowledged(&self) -> u64 {
        self.state.lock().acknowledged
    }

    /// Stops assigning numbers. Callers that wait for one receive `None`.
    pub fn end(&self) {
        self.room.close();
    }

    /// Whether it has stopped assigning numbers.
    pub fn has_ended(&self) -> bool {
        self.room.is_closed()
    }

    fn settle(&self, number: u64) {
        let mut state = self.state.lock();
        state.settled.insert(number);
        let before = state.acknowledged;
        while state.settled.first() == Some(&(state.acknowledged + 1)) {
            state.settled.pop_first();
            state.acknowledged += 1;
        }
        let freed = (state.acknowledged - before) as usize;
        drop(state);
        self.room.add_permits(freed);
    }
}

impl Drop for Number<'_> {
    fn drop(&mut self) {
        self.numbers.settle(self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_largest_number_below_which_all_are_settled_is_acknowledged() {
        let numbers = Numbers::new(10);
        let mut given = Vec::new();
        for expected in 1..=4 {
            let number = numbers.next().await.unwrap();
            assert_eq!((number.number, numbers.acknowledged()), (expected, 0));
            given.push(number);
        }
        for (settled, acknowledged) in [(2, 0), (1, 2), (4, 2), (3, 4)] {
            given.retain(|number| number.number != settled);
            assert_eq!(numbers.acknowledged(), acknowledged, "after {settled}");
        }
    }

    #[tokio::test]
    async fn numbers_stay_within_the_window_and_waiters_are_served_in_order() {
        let numbers = Numbers::new(2);
        let first = numbers.next().await.unwrap();
        let second = numbers.next().await.unwrap();
        let (mut third, mut fourth) = (Box::pin(numbers.next()), Box::pin(numbers.next()));
        assert!((&mut third).now_or_never().is_none() && (&mut fourth).now_or_never().is_none());
        // The first is still in flight: three numbers would be one ahead of the window.
        drop(second);
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        assert_eq!(third.now_or_never().expect("there is room").unwrap().number, 3);
        assert_eq!(fourth.now_or_never().expect("there is room").unwrap().number, 4);
    }

    #[tokio::test]
    async fn waiters_fail_when_the_session_ends() {
        let numbers = Numbers::new(1);
        let first = numbers.next().await.unwrap();
        let mut waiting = Box::pin(numbers.next());
        assert!((&mut waiting).now_or_never().is_none());
        numbers.end();
        assert!(waiting.now_or_never().expect("the end wakes the waiting call").is_none());
        drop(first);
        assert!(numbers.next().await.is_none() && numbers.has_ended());
    }
}

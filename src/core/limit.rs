//! Limits on what is in use at the same time (bytes, instances, watches), and on how often something is done.
//!
//! Promises: never blocks; the amount in use never exceeds the limit; a permit that is dropped frees its
//! amount; a rate allows no more than twice its number in any second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A limit. Clones share the amount in use.
#[derive(Clone, Debug)]
pub struct Limit {
    max: usize,
    used: Arc<AtomicUsize>,
}

/// An amount in use, until this is dropped.
#[derive(Debug)]
pub struct Permit {
    amount: usize,
    used: Arc<AtomicUsize>,
}

impl Limit {
    /// Allows an amount of `max` at the same time.
    pub fn new(max: usize) -> Limit {
        Limit { max, used: Arc::default() }
    }

    /// The limit.
    pub fn max(&self) -> usize {
        self.max
    }

    /// The amount in use.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Takes `amount`.
    ///
    /// # Errors
    /// It would exceed the limit. Returns the amount in use.
    pub fn take(&self, amount: usize) -> Result<Permit, usize> {
        self.take_up_to(amount, self.max as u64)
    }

    /// Like [`take`](Limit::take), with the limit `max` instead.
    pub fn take_up_to(&self, amount: usize, max: u64) -> Result<Permit, usize> {
        let fits = |used: usize| used.checked_add(amount).filter(|sum| *sum as u64 <= max);
        self.used.fetch_update(Ordering::AcqRel, Ordering::Relaxed, fits)?;
        Ok(Permit { amount, used: self.used.clone() })
    }
}

/// How often something was done lately. After a pause, as much is allowed at once as in a second.
#[derive(Debug, Default)]
pub struct Rate {
    /// When everything so far would have been done at the allowed rate, in nanoseconds.
    due_ns: AtomicU64,
}

impl Rate {
    /// Counts one more, at the time `now_ns`. Returns whether `a_second` allow it.
    pub fn take(&self, a_second: u64, now_ns: u64) -> bool {
        const SECOND_NS: u64 = 1_000_000_000;
        let interval_ns = SECOND_NS / a_second.max(1);
        let counted = |due_ns: u64| {
            let due_ns = due_ns.max(now_ns) + interval_ns;
            (due_ns <= now_ns + SECOND_NS).then_some(due_ns)
        };
        self.due_ns.fetch_update(Ordering::AcqRel, Ordering::Relaxed, counted).is_ok()
    }
}

impl Permit {
    /// Frees all but `amount`.
    pub fn shrink(&mut self, amount: usize) {
        let spare = self.amount.saturating_sub(amount);
        self.amount -= spare;
        self.used.fetch_sub(spare, Ordering::AcqRel);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.used.fetch_sub(self.amount, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_allows_its_number_at_once_and_then_as_many_a_second() {
        const MS: u64 = 1_000_000;
        for a_second in [1, 3, 100, 10_000] {
            let rate = Rate::default();
            let taken = |from_ms: u64, to_ms: u64| {
                let times = (from_ms * 100..to_ms * 100).map(|hundredth| hundredth * MS / 100);
                times.filter(|now_ns| rate.take(a_second, *now_ns)).count() as u64
            };
            let at_once =
                std::iter::repeat_with(|| rate.take(a_second, 0)).take_while(|taken| *taken).count();
            assert_eq!(at_once as u64, a_second);
            assert!((4 * a_second - 1..=4 * a_second).contains(&taken(0, 4_000)), "{a_second}");
        }
        assert!((0..10_000).all(|_| Rate::default().take(u64::MAX, 5)));
    }

    #[test]
    fn the_amount_in_use_never_exceeds_the_limit_and_comes_back() {
        let limit = Limit::new(100);
        let first = limit.take(60).unwrap();
        assert_eq!(limit.clone().take(41).unwrap_err(), 60);
        assert_eq!(limit.take(usize::MAX).unwrap_err(), 60);
        let mut second = limit.take(40).unwrap();
        second.shrink(10);
        second.shrink(20);
        assert_eq!((limit.used(), limit.max()), (70, 100));
        drop(first);
        assert_eq!(limit.used(), 10);
        drop(second);
        assert_eq!(limit.used(), 0);
    }
}

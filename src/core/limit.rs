//! Limits on what is in use at the same time (bytes, instances, watches), and on how often something is done.
//!
//! Promises: never blocks; the amount in use never exceeds the limit; a permit that is dropped frees its
//! amount; `Rate::take` allows no more than twice its number in any period.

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

/// The default period of a [`Rate`].
pub const SECOND_NS: u64 = 1_000_000_000;

/// A token bucket that holds `max` tokens, and gains as many in each period.
///
/// It stores only the time at which it is full again (the generic cell rate algorithm of ITU-T I.371). The
/// caller provides the time and `max`, so a changed setting takes effect at once.
#[derive(Debug, Default)]
pub struct Rate<const PERIOD_NS: u64 = SECOND_NS> {
    full_ns: AtomicU64,
}

impl<const PERIOD_NS: u64> Rate<PERIOD_NS> {
    /// The time in which the bucket gains `count` tokens.
    pub fn refill_ns(count: u64, max: u64) -> u64 {
        let ns = u128::from(count) * u128::from(PERIOD_NS) / u128::from(max.max(1));
        u64::try_from(ns).unwrap_or(u64::MAX)
    }

    /// Whether no token is missing.
    pub fn is_full(&self, now_ns: u64) -> bool {
        self.full_ns.load(Ordering::Relaxed) <= now_ns
    }

    /// Whether the bucket has a token.
    pub fn has_room(&self, max: u64, now_ns: u64) -> bool {
        self.full_ns.load(Ordering::Relaxed).saturating_sub(now_ns) <= PERIOD_NS - Self::refill_ns(1, max)
    }

    /// Takes a token, and returns whether there was one.
    pub fn take(&self, max: u64, now_ns: u64) -> bool {
        let token_ns = Self::refill_ns(1, max);
        let taken = |full_ns: u64| {
            let full_ns = full_ns.max(now_ns) + token_ns;
            (full_ns <= now_ns + PERIOD_NS).then_some(full_ns)
        };
        self.full_ns.fetch_update(Ordering::AcqRel, Ordering::Relaxed, taken).is_ok()
    }

    /// Takes `count` tokens, also those that are missing. Returns the time until the bucket is full again.
    pub fn reserve(&mut self, count: u64, max: u64, now_ns: u64) -> u64 {
        let full_ns = self.full_ns.get_mut();
        *full_ns = now_ns.max(*full_ns).saturating_add(Self::refill_ns(count, max));
        *full_ns - now_ns
    }

    /// Like [`reserve`](Rate::reserve), but goes into debt for at most one period.
    pub fn charge(&mut self, count: u64, max: u64, now_ns: u64) {
        let until_full_ns = self.reserve(count, max, now_ns);
        *self.full_ns.get_mut() = now_ns + until_full_ns.min(2 * PERIOD_NS);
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
            let rate: Rate = Rate::default();
            let taken = |from_ms: u64, to_ms: u64| {
                let times = (from_ms * 100..to_ms * 100).map(|hundredth| hundredth * MS / 100);
                times.filter(|now_ns| rate.take(a_second, *now_ns)).count() as u64
            };
            let at_once =
                std::iter::repeat_with(|| rate.take(a_second, 0)).take_while(|taken| *taken).count();
            assert_eq!(at_once as u64, a_second);
            assert!((4 * a_second - 1..=4 * a_second).contains(&taken(0, 4_000)), "{a_second}");
        }
        assert!((0..10_000).all(|_| <Rate>::default().take(u64::MAX, 5)));
    }

    #[test]
    fn a_charge_leaves_a_debt_of_at_most_one_period() {
        let mut rate: Rate = Rate::default();
        rate.charge(1_000, 10, 0);

        assert!(!rate.has_room(10, SECOND_NS) && rate.has_room(10, SECOND_NS + SECOND_NS / 10));
        assert!(!rate.is_full(2 * SECOND_NS - 1) && rate.is_full(2 * SECOND_NS));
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

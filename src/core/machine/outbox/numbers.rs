//! A set of message numbers that takes bounded space. Part of the format of the state.

use prost::Message;

/// The most ranges of a set. Each fork, and each run of messages that were not applied, begins a new one.
const RANGES_MAX: usize = 128;

/// A set that grows at its upper end. Of its oldest ranges, it keeps only the size.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NumberSet {
    /// The first and the last number of each range, in ascending order.
    #[prost(uint64, repeated, tag = "1")]
    bounds: Vec<u64>,
    /// Up to this number, the members are only counted.
    #[prost(uint64, tag = "2")]
    pub horizon: u64,
    #[prost(uint64, tag = "3")]
    count_to_horizon: u64,
}

impl NumberSet {
    /// The greatest member; 0 if there is none.
    pub fn last(&self) -> u64 {
        self.bounds.last().copied().unwrap_or(0)
    }

    /// Adds a number, if it is above all members and above 0.
    pub fn push(&mut self, number: u64) {
        if number <= self.last() {
            return;
        }
        match self.bounds.last_mut() {
            Some(last) if *last + 1 == number => *last = number,
            _ => self.bounds.extend([number, number]),
        }
        if self.bounds.len() > 2 * RANGES_MAX {
            self.horizon = self.bounds[1];
            self.count_to_horizon += self.bounds[1] - self.bounds[0] + 1;
            self.bounds.drain(..2);
        }
    }

    /// Whether a number is a member; `None` unless it is above the horizon.
    pub fn contains(&self, number: u64) -> Option<bool> {
        (number > self.horizon).then(|| self.count_between(number - 1, number) == 1)
    }

    /// Counts the members up to `last`, which must not be below the horizon.
    pub fn count_to(&self, last: u64) -> u64 {
        self.count_to_horizon + self.count_between(0, last)
    }

    /// Counts the members above `after` that `other` lacks. `after` must not be below either horizon.
    pub fn count_missing_in(&self, other: &NumberSet, after: u64) -> u64 {
        let shared = self.ranges().map(|(before, last)| other.count_between(before.max(after), last));
        self.count_between(after, u64::MAX).saturating_sub(shared.sum())
    }

    /// The greatest member above both horizons that `other` has too; 0 if there is none.
    pub fn last_shared_with(&self, other: &NumberSet) -> u64 {
        let ends = self.ranges().chain(other.ranges()).map(|(_, last)| last);
        let is_shared = |end: &u64| self.contains(*end) == Some(true) && other.contains(*end) == Some(true);
        ends.filter(is_shared).max().unwrap_or(0)
    }

    fn count_between(&self, after: u64, until: u64) -> u64 {
        self.ranges().map(|(before, last)| last.min(until).saturating_sub(before.max(after))).sum()
    }

    /// The number before each range, and its last.
    fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        self.bounds.as_chunks::<2>().0.iter().map(|[first, last]| (first.saturating_sub(1), *last))
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn of(numbers: impl IntoIterator<Item = u64>) -> NumberSet {
        let mut set = NumberSet::default();
        numbers.into_iter().for_each(|number| set.push(number));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_equal_those_of_bit_sets() {
        let set = |bits: u64| NumberSet::of((1..=6).filter(|number| (bits >> (number - 1)) & 1 == 1));
        for (own, other) in (0..64 * 64_u64).map(|both| (both / 64, both % 64)) {
            for after in 0..=6 {
                let expected = u64::from(((own & !other) >> after).count_ones());
                assert_eq!(set(own).count_missing_in(&set(other), after), expected);
            }
        }
    }

    #[test]
    fn the_oldest_ranges_are_only_counted() {
        let even = NumberSet::of((1..=1_000).map(|half| 2 * half));
        assert_eq!((even.bounds.len(), even.count_to(2_000)), (2 * RANGES_MAX, 1_000));
        assert_eq!([2, 1_999, 2_000].map(|number| even.contains(number)), [None, Some(false), Some(true)]);
    }
}

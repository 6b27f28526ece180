//! The rate limiter for all files that this node sends.
//!
//! A sender takes all the tokens that it needs at once, and waits for those that were missing. So senders are
//! served in the order in which they asked.

use crate::limit::Rate;

/// A [`Rate`] of bytes whose senders wait instead of being refused.
pub(super) struct Throttle {
    /// 0: no limit.
    bytes_per_s: u64,
    burst_ns: u64,
    rate: Rate,
}

impl Throttle {
    /// Creates a full bucket that holds `burst_bytes`.
    pub(super) fn new(bytes_per_s: u64, burst_bytes: u64) -> Throttle {
        Throttle { bytes_per_s, burst_ns: <Rate>::refill_ns(burst_bytes, bytes_per_s), rate: Rate::default() }
    }

    /// Takes tokens for `bytes`, and returns for how many nanoseconds to wait before sending them.
    pub(super) fn take(&mut self, now_ns: u64, bytes: u64) -> u64 {
        if self.bytes_per_s == 0 {
            return 0;
        }
        self.rate.reserve(bytes, self.bytes_per_s, now_ns).saturating_sub(self.burst_ns)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::limit::SECOND_NS;

    #[test]
    fn a_full_bucket_goes_at_once_and_later_bytes_at_the_rate() {
        let mut throttle = Throttle::new(1_000, 500);
        assert_eq!(throttle.take(0, 500), 0);
        assert_eq!(throttle.take(0, 1_000), SECOND_NS);
        assert_eq!(throttle.take(0, 1_000), 2 * SECOND_NS);
        // Unused tokens do not accumulate beyond the size of the bucket.
        assert_eq!(throttle.take(100 * SECOND_NS, 500), 0);
        assert_eq!(throttle.take(100 * SECOND_NS, 500), SECOND_NS / 2);
    }

    #[test]
    fn no_limit_never_waits() {
        let mut throttle = Throttle::new(0, 500);
        assert!((0..100).all(|_| throttle.take(0, u64::MAX / 200) == 0));
    }

    proptest! {
        #[test]
        fn no_stretch_of_time_carries_more_than_the_rate_and_one_bucket(
            takes in prop::collection::vec((0..SECOND_NS, 1..5_000u64), 1..40)
        ) {
            let (rate, burst) = (1_000, 5_000);
            let mut throttle = Throttle::new(rate, burst);
            let (mut now, mut sent) = (0, Vec::new());
            for (pause, bytes) in takes {
                now += pause;
                sent.push((now + throttle.take(now, bytes), bytes));
            }
            for first in 0..sent.len() {
                let mut bytes = 0;
                for (at, more) in &sent[first..] {
                    bytes += more;
                    let filled = (at - sent[first].0) * rate / SECOND_NS + 1;
                    prop_assert!(bytes <= filled + burst, "{bytes} bytes, {filled} filled in");
                }
            }
        }
    }
}

//! The monotonic clock that times the machines, slowed down when it runs faster than the cluster's clocks.
//!
//! A machine that falls behind takes a step forward. One that gets ahead cannot step back by itself, because
//! guests rely on a time that only rises. So its clock runs slower until it has lost its lead.

use std::sync::Arc;

use arc_swap::ArcSwap;

/// A correction takes this many times its own length. So the clock keeps three quarters of its rate.
const CORRECTION_FACTOR: u64 = 4;

/// Converts readings of the monotonic clock. The result never goes back.
#[derive(Debug, Default)]
pub struct SteadyClock(ArcSwap<Correction>);

/// From `since_ms` on, the time that is left out rises from `from_ms` to `to_ms`.
#[derive(Debug, Default)]
struct Correction {
    since_ms: u64,
    from_ms: u64,
    to_ms: u64,
}

impl Correction {
    fn at(&self, monotonic_ms: u64) -> u64 {
        self.to_ms.min(self.from_ms + monotonic_ms.saturating_sub(self.since_ms) / CORRECTION_FACTOR)
    }
}

impl SteadyClock {
    /// How much of the monotonic time is left out by now.
    pub fn drift_ms(&self, monotonic_ms: u64) -> u64 {
        self.0.load().at(monotonic_ms)
    }

    pub fn read(&self, monotonic_ms: u64) -> u64 {
        monotonic_ms.saturating_sub(self.drift_ms(monotonic_ms))
    }

    /// Begins to lose a further `by_ms`. Only one thread at a time may call this.
    pub fn slow_down(&self, by_ms: u64, monotonic_ms: u64) {
        let former = self.0.load();
        let from_ms = former.at(monotonic_ms);
        self.0.store(Arc::new(Correction { since_ms: monotonic_ms, from_ms, to_ms: former.to_ms + by_ms }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_loses_time_without_going_back() {
        let clock = SteadyClock::default();
        let mut readings_ms = Vec::new();
        for monotonic_ms in 0..=1_000 {
            if [100, 150].contains(&monotonic_ms) {
                clock.slow_down(50, monotonic_ms);
            }
            readings_ms.push(clock.read(monotonic_ms));
        }
        assert!(readings_ms.is_sorted());
        assert_eq!([100, 140, 1_000].map(|at| readings_ms[at]), [100, 130, 900]);
    }
}

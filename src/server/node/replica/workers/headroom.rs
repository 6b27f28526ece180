//! Pauses the workers of heavy machines, so that the node leaves a core idle for light ones.
//!
//! A low priority is not enough: a heavy machine also keeps the network, the log and RocksDB busy, and a
//! thread that wakes while all cores are taken may wait for milliseconds. That work follows the machine's
//! batches, so a pause between them slows all of it.
//!
//! Promise: a worker runs for at least a fifth of the time, also if other work alone takes all cores.

use std::time::Duration;

/// A pause is at most this many times as long as the pass before it.
const PAUSE_FACTOR_MAX: u32 = 4;

/// More excess than this is forgotten, which also limits a pause.
const EXCESS_MAX: Duration = Duration::from_millis(20);

/// A reading of the node's clock, and of the processor time that the process has used.
#[derive(Clone, Copy)]
pub(in crate::node::replica) struct ProcessTimes {
    pub elapsed: Duration,
    pub processor: Duration,
}

/// Computes one worker's pauses.
pub(in crate::node::replica) struct Headroom {
    /// The number of cores that the process may keep busy.
    cores: u32,
    last: ProcessTimes,
    /// The processor time beyond these cores that no pause has made up for.
    excess: Duration,
}

impl Headroom {
    /// Leaves one of the computer's cores idle. `None` if it has no other.
    pub(in crate::node::replica) fn new(computer_cores: usize, now: ProcessTimes) -> Option<Headroom> {
        let cores = u32::try_from(computer_cores - 1).ok().filter(|cores| *cores > 0)?;
        Some(Headroom { cores, last: now, excess: Duration::ZERO })
    }

    /// The pause after a pass of this length.
    pub(in crate::node::replica) fn pause(&mut self, pass: Duration, now: ProcessTimes) -> Duration {
        let last = std::mem::replace(&mut self.last, now);
        let used = now.processor.saturating_sub(last.processor);
        let allowed = now.elapsed.saturating_sub(last.elapsed) * self.cores;
        self.excess = (self.excess + used).saturating_sub(allowed).min(EXCESS_MAX * self.cores);
        (self.excess / self.cores).min(pass * PAUSE_FACTOR_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASS: Duration = Duration::from_millis(1);

    /// Runs a worker whose passes each cost `pass_cores`, beside other work on `other_cores`. Returns the
    /// process's use of one core and the worker's share of the time, both in percent.
    fn percents(computer_cores: usize, pass_cores: f64, other_cores: f64) -> [u32; 2] {
        const PASSES: u32 = 10_000;
        let mut now = ProcessTimes { elapsed: Duration::ZERO, processor: Duration::ZERO };
        let (mut headroom, mut pause) = (Headroom::new(computer_cores, now).unwrap(), Duration::ZERO);
        for _ in 0..PASSES {
            now.elapsed += pause + PASS;
            now.processor += PASS.mul_f64(pass_cores) + (pause + PASS).mul_f64(other_cores);
            pause = headroom.pause(PASS, now);
        }
        [now.processor, PASS * PASSES].map(|time| (100.0 * time.div_duration_f64(now.elapsed)).round() as u32)
    }

    #[test]
    fn pauses_leave_one_core_idle_and_no_more() {
        assert_eq!(percents(2, 2.0, 0.0), [100, 50]);
        assert_eq!(percents(2, 1.5, 0.5), [100, 33]);
        assert_eq!(percents(16, 2.0, 14.0), [1_500, 50]);
    }

    #[test]
    fn a_worker_never_pauses_while_a_core_is_idle() {
        assert_eq!(percents(2, 0.9, 0.0), [90, 100]);
        assert_eq!(percents(16, 3.0, 11.0), [1_400, 100]);
    }

    #[test]
    fn a_worker_keeps_a_fifth_of_the_time_beside_any_other_work() {
        assert_eq!(percents(2, 0.1, 1.9)[1], 20);
    }

    #[test]
    fn neither_a_busy_nor_an_idle_past_is_remembered_for_long() {
        let at = |elapsed_ms, processor_ms| ProcessTimes {
            elapsed: Duration::from_millis(elapsed_ms),
            processor: Duration::from_millis(processor_ms),
        };
        let (mut headroom, long_pass) = (Headroom::new(2, at(0, 0)).unwrap(), Duration::from_secs(60));
        assert_eq!(headroom.pause(long_pass, at(60_000, 120_000)), EXCESS_MAX);
        assert_eq!(headroom.pause(PASS, at(120_000, 120_000)), Duration::ZERO);
        assert_eq!(headroom.pause(PASS, at(120_001, 120_002)), PASS);
    }

    #[test]
    fn a_single_core_is_not_left_idle() {
        assert!(Headroom::new(1, ProcessTimes { elapsed: PASS, processor: PASS }).is_none());
    }
}

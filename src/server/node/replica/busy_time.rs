//! Measures the share of the last minute in which a replica was applying.
//!
//! A machine applies one batch at a time, so this share bounds its rate, however many cores the node has.
//! Waits for the disk count too, because they bound it just as well.

const SLOT_NS: u64 = 10_000_000_000;
/// The slots of a minute, and the one in progress.
const SLOTS: u64 = 7;

/// The times in which one replica was busy. All times are on the node's clock.
#[derive(Default)]
pub(in crate::node) struct BusyTime {
    /// The microseconds in each slot, by its number modulo their count.
    slots: [u32; SLOTS as usize],
    /// The number of the latest slot that was written.
    latest: u64,
    total_ns: u64,
}

impl BusyTime {
    pub fn add(&mut self, begun_ns: u64, ended_ns: u64) {
        let last = ended_ns / SLOT_NS;
        let oldest = last.saturating_sub(SLOTS - 1);
        for slot in (self.latest + 1).max(oldest)..=last {
            self.slots[(slot % SLOTS) as usize] = 0;
        }
        for slot in (begun_ns / SLOT_NS).max(oldest)..=last {
            let busy_ns = ended_ns.min((slot + 1) * SLOT_NS) - begun_ns.max(slot * SLOT_NS);
            self.slots[(slot % SLOTS) as usize] += ((busy_ns + 500) / 1_000) as u32;
        }
        self.latest = self.latest.max(last);
        self.total_ns += ended_ns - begun_ns;
    }

    /// From 0 to 1.
    pub fn share(&self, now_ns: u64) -> f64 {
        let known = (now_ns / SLOT_NS).max(self.latest).saturating_sub(SLOTS - 1)..=self.latest;
        let busy_us: u64 = known.map(|slot| u64::from(self.slots[(slot % SLOTS) as usize])).sum();
        // Before the node's start the machine counts as idle, so that a replay at the start causes no
        // warning.
        let window_ns =
            (SLOTS - 1) * SLOT_NS + if now_ns < (SLOTS - 1) * SLOT_NS { 0 } else { now_ns % SLOT_NS };
        (1e3 * busy_us as f64 / window_ns as f64).min(1.0)
    }

    /// The time since the replica was opened.
    pub fn total_ms(&self) -> u64 {
        self.total_ns / 1_000_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    fn percent(busy: &BusyTime, at_s: u64) -> u32 {
        (100.0 * busy.share(at_s * SECOND)).round() as u32
    }

    #[test]
    fn the_share_covers_the_last_minute_and_then_fades() {
        let mut busy = BusyTime::default();
        for second in 0..205 {
            busy.add(second * SECOND, second * SECOND + SECOND / 10 * 8);
            assert!(second != 29 || percent(&busy, 30) == 40);
        }
        assert_eq!([205, 240, 270].map(|at_s| percent(&busy, at_s)), [80, 33, 0]);
        assert_eq!(busy.total_ms(), 164_000);
    }

    #[test]
    fn a_batch_of_minutes_fills_the_share_and_a_pause_leaves_nothing_behind() {
        let mut busy = BusyTime::default();
        busy.add(3 * SECOND, 304 * SECOND);
        assert_eq!(percent(&busy, 304), 100);
        busy.add(994 * SECOND, 1_000 * SECOND);
        assert_eq!(percent(&busy, 1_000), 10);
    }
}

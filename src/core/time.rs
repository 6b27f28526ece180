//! Reads clocks and generates seeds. No other code of the project does.
//!
//! Other code receives a [`Now`] or a seed, so that a run can be repeated with the same values.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use prost::Message;

/// A reading of the monotonic clock and the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since the [`Clock`] was started. Never goes back: for timeouts and intervals.
    pub monotonic_ms: u64,
    /// Milliseconds since the Unix epoch, by the operating system's clock. May jump.
    pub wall_ms: u64,
}

/// Reads the clocks of this computer. Copies share one origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts a clock whose monotonic time is zero now.
    pub fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// Reads both clocks.
    pub fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now { monotonic_ms: self.origin.elapsed().as_millis() as u64, wall_ms: wall.as_millis() as u64 }
    }

    /// Nanoseconds since the clock was started: for measuring, never for decisions that replicas share.
    pub fn elapsed_ns(&self) -> u64 {
        self.origin.elapsed().as_nanos() as u64
    }
}

/// The wall clock's offset from the timestamp of a batch, for restores to a time of day. The two differ once
/// a computer's clock was corrected, because the log's clock does not go back by itself.
///
/// It is encoded as a further field of the batch, which machines do not decode.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct WallOffset {
    #[prost(sint64, tag = "15")]
    offset_ms: i64,
}

impl WallOffset {
    /// Smaller offsets are noise, and are not recorded.
    const MIN_MS: u64 = 10;

    /// Adds the offset to an encoded batch with the timestamp `stamp_ms`, unless the time of day is unknown.
    pub fn append(batch: &mut Vec<u8>, stamp_ms: u64, now: Now) {
        if now.wall_ms > 0 && now.wall_ms.abs_diff(stamp_ms) >= WallOffset::MIN_MS {
            let field = WallOffset { offset_ms: now.wall_ms.wrapping_sub(stamp_ms) as i64 }.encode_to_vec();
            batch.reserve_exact(field.len());
            batch.extend(field);
        }
    }

    /// The leader's wall clock when it wrote an encoded batch with the timestamp `stamp_ms`.
    pub fn wall_ms(batch: &[u8], stamp_ms: u64) -> Result<u64, prost::DecodeError> {
        Ok(stamp_ms.saturating_add_signed(WallOffset::decode(batch)?.offset_ms))
    }
}

/// Returns a random number from the operating system, for node ids and seeds.
///
/// # Panics
/// If the operating system provides no entropy: a node must not run without a unique id.
pub fn seed() -> u64 {
    getrandom::u64().expect("the operating system gives entropy")
}

/// Returns 32 random bytes from the operating system, for a secret.
pub fn secret() -> [u8; 32] {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system gives entropy");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_differ() {
        assert_ne!(seed(), seed());
    }

    #[test]
    fn the_monotonic_side_never_goes_back() {
        let clock = Clock::start();
        let first = clock.now().monotonic_ms;
        assert!(clock.now().monotonic_ms >= first);
    }
}

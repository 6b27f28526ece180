//! Parses times: numbers with units, such as `500ms`, `10s`, `1m30s`, `1.5h` or `30d`.
//!
//! A number without a unit is refused, so that a user who means seconds does not get milliseconds. Only
//! `--timeout` accepts one, as seconds.

use std::time::Duration;

use crate::kv::TTL_MS_MAX;
use crate::machine::lease;

/// The longest timeout of a request: one day.
const TIMEOUT_MS_MAX: u64 = 86_400_000;

/// The units in which times are shown, with their length in milliseconds.
const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Parses a key's time to live, from 1 ms to 10 years, and returns milliseconds.
pub fn ttl_ms(text: &str) -> Result<u64, String> {
    within(text, TTL_MS_MAX, "3650d, 10 years")
}

/// Parses a lease's time to live, from 1 ms to 100 years, and returns milliseconds.
pub fn lease_ttl_ms(text: &str) -> Result<u64, String> {
    within(text, lease::TTL_MS_MAX, "36500d, 100 years")
}

/// Parses a lock's time to live, from 500 ms to one day, and returns milliseconds. A shorter time would not
/// suffice to renew the lock.
pub fn lock_ttl_ms(text: &str) -> Result<u64, String> {
    match milliseconds(text)? {
        ms if crate::client::LOCK_TTL_MS.contains(&ms) => Ok(ms),
        _ => Err(format!("a time to live of {text} for a lock: it may be 500ms to 1d")),
    }
}

/// Parses the timeout of a request, from 1 ms to one day. A number without a unit is in seconds.
pub fn timeout(text: &str) -> Result<Duration, String> {
    match milliseconds(&if is_number(text) { format!("{text}s") } else { text.to_owned() })? {
        ms if (1..=TIMEOUT_MS_MAX).contains(&ms) => Ok(Duration::from_millis(ms)),
        _ => Err(format!("a timeout of {text}: it may be 1ms to 1d")),
    }
}

fn within(text: &str, ms_max: u64, max: &str) -> Result<u64, String> {
    match milliseconds(text)? {
        ms if (1..=ms_max).contains(&ms) => Ok(ms),
        _ => Err(format!("a time to live of {text}: it may be 1ms to {ms_max}ms ({max})")),
    }
}

/// Parses a time and returns milliseconds. A time that is too long for a `u64` becomes [`u64::MAX`].
pub fn milliseconds(text: &str) -> Result<u64, String> {
    if is_number(text) {
        return Err(format!(
            "{text:?} has no unit: write {text}s for seconds; other times are 500ms, 10s, 1m30s or 2h"
        ));
    }

    // humantime would read `5M` as five months, and `1 30s` as 130 seconds.
    let is_ambiguous = text.contains(|c: char| c == 'M' || c.is_whitespace());
    match humantime::parse_duration(text) {
        Ok(time) if !is_ambiguous && time.subsec_nanos().is_multiple_of(1_000_000) => {
            Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
        }
        // A fraction that is too fine gives the same error.
        Err(humantime::DurationError::NumberOverflow) if !text.contains('.') => Ok(u64::MAX),
        _ => Err(format!(
            "{text:?} is not a time: write it as 500ms, 1.5s, 1m30s, 2h or 30d, with no part of a \
             millisecond"
        )),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Formats milliseconds in the largest unit that leaves a whole number.
pub fn shown(ms: u64) -> String {
    let fits = |unit: &&(&str, u64)| ms.is_multiple_of(unit.1);
    let (name, unit_ms) = UNITS.iter().rfind(fits).unwrap_or(&UNITS[0]);
    format!("{}{name}", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_shown_as_it_can_be_written() {
        for text in ["1ms", "1500ms", "90s", "5m", "36h", "2d"] {
            assert_eq!(shown(milliseconds(text).unwrap()), text);
        }
        assert_eq!(shown(24 * 3_600_000), "1d");
    }

    #[test]
    fn each_unit_is_understood() {
        for (text, ms) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("1m30s", 90_000),
            ("1d2h3m4s5ms", 93_784_005),
            ("1.5h", 5_400_000),
            ("2weeks", 1_209_600_000),
        ] {
            assert_eq!(ttl_ms(text), Ok(ms), "{text}");
        }
        assert_eq!(ttl_ms("3650d"), Ok(TTL_MS_MAX));
    }

    #[test]
    fn a_timeout_may_leave_out_the_seconds() {
        for (text, ms) in
            [("30", 30_000), ("30s", 30_000), ("1m30s", 90_000), ("250ms", 250), ("1d", 86_400_000)]
        {
            assert_eq!(timeout(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["0", "0s", "86401", "2d"] {
            assert!(timeout(text).unwrap_err().contains("1ms to 1d"), "{text}");
        }
        for text in ["", "-1", "soon", "1.5"] {
            assert!(timeout(text).unwrap_err().contains("is not a time"), "{text}");
        }
    }

    #[test]
    fn invalid_and_out_of_range_durations_are_quoted_in_the_error() {
        for text in ["", "s", "-1s", "1 30s", "10S", "5M", "ten", "1m30", "1mm", "1.5ms", "0.0001h"] {
            let message = ttl_ms(text).unwrap_err();
            assert!(message.contains(&format!("{text:?}")) && message.contains("1m30s"), "{message}");
        }
        let message = ttl_ms("10").unwrap_err();
        assert!(message.contains("\"10\" has no unit") && message.contains("10s"), "{message}");
        for text in ["0s", "3651d", "99999999999999999999ms", "315360000001ms", "3650d1ms"] {
            let message = ttl_ms(text).unwrap_err();
            assert!(message.contains(text) && message.contains("3650d"), "{message}");
        }
    }
}

//! Parses times: whole numbers with units, such as `500ms`, `10s`, `1m30s`, `2h` or `30d`.
//!
//! A number without a unit is refused, so that a user who means seconds does not get milliseconds. Only
//! `--timeout`, which has always been in seconds, accepts one.

use std::time::Duration;

use crate::kv::TTL_MS_MAX;
use crate::machine::lease;

/// The longest timeout of a request: one day.
const TIMEOUT_MS_MAX: u64 = 86_400_000;

/// The units, with their length in milliseconds.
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

/// Parses a time and returns milliseconds: one or more numbers, each with a smaller unit than the one before.
/// A time that is too long for a `u64` becomes [`u64::MAX`].
pub fn milliseconds(text: &str) -> Result<u64, String> {
    let refused = || match is_number(text) {
        true => format!(
            "{text:?} has no unit: write {text}s for seconds; other times are 500ms, 10s, 1m30s or 2h"
        ),
        false => format!("{text:?} is not a time: write it as 500ms, 10s, 1m30s, 2h or 30d"),
    };
    let (mut rest, mut total_ms, mut last_ms) = (text, 0u64, u64::MAX);
    while !rest.is_empty() || last_ms == u64::MAX {
        let (number, behind) = split_off(rest, |c| c.is_ascii_digit());
        let (unit, behind) = split_off(behind, |c| !c.is_ascii_digit());
        let unit = UNITS.iter().find(|(name, unit_ms)| *name == unit && *unit_ms < last_ms);
        let (false, Some((_, unit_ms))) = (number.is_empty(), unit) else { return Err(refused()) };
        total_ms = total_ms.saturating_add(number.parse().unwrap_or(u64::MAX).saturating_mul(*unit_ms));
        (rest, last_ms) = (behind, *unit_ms);
    }
    Ok(total_ms)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Splits off the leading characters for which `fits` is true.
fn split_off(text: &str, fits: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !fits(c)).unwrap_or(text.len()))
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
        for text in ["", "s", "-1s", "1.5h", "10 s", "10S", "ten", "30s1m", "1m1m", "1m30", "1mm"] {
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

//! Reads and writes the text of timestamps, dates, decimals and UUIDs.

use std::ops::RangeInclusive;

use jiff::SignedDuration;
use jiff::civil::Date;

use super::Type;
use super::scan::is_number;

/// The aliases of `string` that stand for these types in WIT, sorted.
pub(super) static ALIASES: [(&str, Type); 4] = [
    ("statehouse-date", Type::Date),
    ("statehouse-decimal", Type::Decimal),
    ("statehouse-timestamp", Type::Timestamp),
    ("statehouse-uuid", Type::Uuid),
];

/// Maximum number of digits in a decimal, on both sides of its point.
pub(super) const DECIMAL_DIGITS_MAX: usize = 100;

/// The years 0001 to 9999, in days since 1970.
const DAYS: RangeInclusive<i64> = -719_162..=2_932_896;
const EPOCH: Date = Date::constant(1970, 1, 1);
const SECOND_US: i64 = 1_000_000;
const DAY_US: i64 = 86_400 * SECOND_US;

/// Returns the alias of an everyday type; `None` for other types.
pub(super) fn alias(ty: &Type) -> Option<&'static str> {
    ALIASES.iter().find(|(_, aliased)| aliased == ty).map(|(name, _)| *name)
}

/// Returns the canonical text of a value of an everyday type; `None` if `text` is no such value.
pub(crate) fn canonical(ty: &Type, text: &str) -> Option<String> {
    match ty {
        Type::Timestamp => timestamp_text(parse_timestamp(text)?),
        Type::Date => date_text(parse_date(text)?),
        Type::Decimal => canonical_decimal(text).map(str::to_owned),
        Type::Uuid => parse_uuid(text).map(|bytes| uuid_text(&bytes)),
        _ => None,
    }
}

/// Whether `text` is `layout` with any digit for each `0`.
fn has_layout(text: &str, layout: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| byte == wanted || (wanted == b'0' && byte.is_ascii_digit());
    text.len() == layout.len() && text.bytes().zip(layout.bytes()).all(fits)
}

/// Reads a date as days since 1970.
pub(crate) fn parse_date(text: &str) -> Option<i64> {
    if !has_layout(text, "0000-00-00") {
        return None;
    }
    let date: Date = text.parse().ok()?;
    Some(date.duration_since(EPOCH).as_hours() / 24).filter(|days| DAYS.contains(days))
}

pub(crate) fn date_text(days: i64) -> Option<String> {
    if !DAYS.contains(&days) {
        return None;
    }
    Some(EPOCH.checked_add(SignedDuration::from_hours(days * 24)).ok()?.to_string())
}

/// Reads RFC 3339 as microseconds since 1970. `jiff::Timestamp` ends before the last day of 9999, and its
/// parser accepts more than the guest libraries do, such as leap seconds and times without seconds.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, "0"));
    if fraction.is_empty() || !has_layout(&format!("{fraction:0<9}"), "000000000") {
        return None;
    }
    let offset = match zone.split_at(1) {
        ("Z" | "z", "") => 0,
        ("+", offset) => parse_clock(&format!("{offset}:00"))?,
        ("-", offset) => -parse_clock(&format!("{offset}:00"))?,
        _ => return None,
    };
    let fraction_us: i64 = format!("{fraction:0<6.6}").parse().ok()?;
    Some(parse_date(date)? * DAY_US + (parse_clock(clock)? - offset) * SECOND_US + fraction_us)
}

/// Reads a time of day as seconds.
fn parse_clock(text: &str) -> Option<i64> {
    if !has_layout(text, "00:00:00") {
        return None;
    }
    let part = |at: usize, end: i64| text[at..at + 2].parse::<i64>().ok().filter(|number| *number < end);
    Some(part(0, 24)? * 3_600 + part(3, 60)? * 60 + part(6, 60)?)
}

pub(crate) fn timestamp_text(time_us: i64) -> Option<String> {
    let (date, seconds) = (date_text(time_us.div_euclid(DAY_US))?, time_us.rem_euclid(DAY_US) / SECOND_US);
    let fraction = match time_us.rem_euclid(SECOND_US) {
        0 => String::new(),
        fraction_us if fraction_us % 1_000 == 0 => format!(".{:03}", fraction_us / 1_000),
        fraction_us => format!(".{fraction_us:06}"),
    };
    Some(format!("{date}T{:02}:{:02}:{:02}{fraction}Z", seconds / 3_600, seconds / 60 % 60, seconds % 60))
}

fn canonical_decimal(text: &str) -> Option<&str> {
    let digits = || text.bytes().filter(u8::is_ascii_digit);
    let is_valid = is_number(text) && !text.contains(['e', 'E']) && digits().count() <= DECIMAL_DIGITS_MAX;
    is_valid.then(|| if digits().all(|digit| digit == b'0') { text.trim_start_matches('-') } else { text })
}

pub(crate) fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    if !text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
        return None;
    }
    hex::decode(text.replace('-', "")).ok()?.try_into().ok()
}

pub(crate) fn uuid_text(bytes: &[u8; 16]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(&bytes[group])).join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of stored rows hold these numbers.
    #[test]
    fn dates_keep_their_numbers_and_texts() {
        for (text, days) in [
            ("0001-01-01", -719_162),
            ("1582-10-10", -141_432),
            ("1969-12-31", -1),
            ("1970-01-01", 0),
            ("2000-02-29", 11_016),
            ("2100-03-01", 47_541),
            ("9999-12-31", 2_932_896),
        ] {
            assert_eq!(parse_date(text), Some(days), "{text}");
            assert_eq!(date_text(days).as_deref(), Some(text));
        }

        for text in ["0000-12-31", "1900-02-29", "2024-00-01", "2024-13-01", "2024-04-31", "20240401"] {
            assert_eq!(parse_date(text), None, "{text}");
        }
        for days in [i64::MIN, -719_163, 2_932_897, i64::MAX] {
            assert_eq!(date_text(days), None, "{days}");
        }
    }

    #[test]
    fn timestamps_keep_their_numbers_and_texts() {
        for (text, time_us) in [
            ("0001-01-01T00:00:00Z", -62_135_596_800_000_000),
            ("1969-12-31T23:59:59.999999Z", -1),
            ("1970-01-01T00:00:00.500Z", 500_000),
            ("9999-12-31T23:59:59.999999Z", 253_402_300_799_999_999),
        ] {
            assert_eq!(parse_timestamp(text), Some(time_us), "{text}");
            assert_eq!(timestamp_text(time_us).as_deref(), Some(text));
        }

        let canonical = |text| canonical(&Type::Timestamp, text);
        assert_eq!(canonical("2024-03-01 00:30:00.1234567+01:00").unwrap(), "2024-02-29T23:30:00.123456Z");
        for text in ["2016-12-31T23:59:60Z", "2024-03-01T00:30Z", "0001-01-01T00:00:00+01:00"] {
            assert_eq!(canonical(text), None, "{text}");
        }
    }
}

//! Timestamps and dates, which count microseconds and days since 1970, in the years 1 to 9999.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use crate::sortable::{Everyday, read_signed};
use crate::{Error, Reader, Shape, Type};

const SECOND_US: i64 = 1_000_000;
const DAY_US: i64 = 86_400 * SECOND_US;
const DAYS: Range<i64> = -719_162..2_932_897;
const MICROSECONDS: Range<i64> = DAYS.start * DAY_US..DAYS.end * DAY_US;
/// The days from 1 March of the year 0 to 1970. Years that begin in March end with their leap day.
const EPOCH_DAYS: i64 = 719_468;

/// The encoding of timestamps or of dates.
struct Format {
    name: &'static str,
    expected: &'static str,
    range: Range<i64>,
    parse: fn(&[u8]) -> Option<i64>,
    write: fn(i64, &mut Vec<u8>),
}

const TIMESTAMP: Format = Format {
    name: "timestamp",
    expected: r#"timestamp with an offset, such as "2027-01-01T10:00:00Z""#,
    range: MICROSECONDS,
    parse: parse_timestamp,
    write: write_timestamp,
};

#[cfg(feature = "chrono")]
const DATE: Format = Format {
    name: "date",
    expected: r#"date, such as "2027-01-31""#,
    range: DAYS,
    parse: parse_date,
    write: write_date,
};

impl Format {
    fn checked(&self, number: i64) -> i64 {
        assert!(
            self.range.contains(&number),
            "a {} is outside the years 1 to 9999: use `None` for \"never\"",
            self.name
        );
        number
    }
}

/// Implements the traits for a type, with functions that convert it to its number and back.
macro_rules! time {
    ($time:ty, $format:ident, $to_number:expr, $from_number:expr) => {
        impl Type for $time {
            const SHAPE: Shape = Shape::Primitive($format.name);

            fn write(&self, to: &mut Vec<u8>) {
                to.push(b'"');
                ($format.write)($format.checked($to_number(self)), to);
                to.push(b'"');
            }

            fn read(reader: &mut Reader) -> Result<Self, Error> {
                let number = reader.converted(&$format.expected, |text| ($format.parse)(text.as_bytes()))?;
                $from_number(number).ok_or_else(|| Error::new(BEFORE_1970))
            }

            fn write_sortable(&self, to: &mut Vec<u8>) {
                $format.checked($to_number(self)).write_sortable(to);
            }
        }

        impl Everyday for $time {
            fn read_sortable(bytes: &mut &[u8]) -> Option<Self> {
                read_signed(bytes).filter(|number| $format.range.contains(number)).and_then($from_number)
            }
        }
    };
}

time!(SystemTime, TIMESTAMP, system_time_us, system_time);
#[cfg(feature = "chrono")]
time!(chrono::DateTime<chrono::Utc>, TIMESTAMP, Self::timestamp_micros, Self::from_timestamp_micros);
#[cfg(feature = "chrono")]
time!(chrono::NaiveDate, DATE, naive_date_days, naive_date);

/// The limit of WebAssembly's `SystemTime`, which tests have too. chrono's types hold all values.
const BEFORE_1970: &str = "a `SystemTime` holds no timestamp before 1970: use chrono's `DateTime<Utc>`";

fn system_time_us(time: &SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).expect(BEFORE_1970);
    since.as_micros().try_into().unwrap_or(i64::MAX)
}

fn system_time(time_us: i64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(time_us.try_into().ok()?))
}

#[cfg(feature = "chrono")]
fn naive_date_days(date: &chrono::NaiveDate) -> i64 {
    i64::from(chrono::Datelike::num_days_from_ce(date)) - 1 + DAYS.start
}

#[cfg(feature = "chrono")]
fn naive_date(days: i64) -> Option<chrono::NaiveDate> {
    chrono::NaiveDate::from_num_days_from_ce_opt((days - DAYS.start + 1).try_into().ok()?)
}

/// Reads up to nine digits, whose value must be in a range.
#[inline(always)]
fn number(digits: &[u8], range: Range<i64>) -> Option<i64> {
    let add = |sum: i64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + i64::from(digit - b'0'));
    digits.iter().try_fold(0, add).filter(|number| range.contains(number))
}

#[inline(always)]
fn write_digits(mut number: i64, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
    }
}

fn parse_date(text: &[u8]) -> Option<i64> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = text else { return None };
    let (year, month) = (number(&text[..4], 1..10_000)?, number(&text[5..7], 1..13)?);
    let last_day = match month {
        2 => 28 + i64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    let day = number(&text[8..], 1..last_day + 1)?;
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    Some(year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1 - EPOCH_DAYS)
}

fn write_date(days: i64, to: &mut Vec<u8>) {
    // In quarters of a day, a century has 146,097 and a year 1,461.
    let quarters = 4 * (days + EPOCH_DAYS) + 3;
    let (century, quarters) = (quarters / 146_097, (quarters % 146_097) | 3);
    let (year, day) = (100 * century + quarters / 1_461, quarters % 1_461 / 4);
    let month = (5 * day + 2) / 153;
    let mut text = *b"0000-00-00";
    write_digits(year + month / 10, &mut text[..4]);
    write_digits((month + 2) % 12 + 1, &mut text[5..7]);
    write_digits(day - (153 * month + 2) / 5 + 1, &mut text[8..]);
    to.extend_from_slice(&text);
}

/// Reads `HH:MM` as seconds.
fn parse_clock(text: &[u8]) -> Option<i64> {
    let [_, _, b':', _, _] = text else { return None };
    Some(number(&text[..2], 0..24)? * 3_600 + number(&text[3..], 0..60)? * 60)
}

fn parse_timestamp(text: &[u8]) -> Option<i64> {
    let [b'T' | b't' | b' ', _, _, _, _, _, b':', _, _, rest @ ..] = text.get(10..)? else { return None };
    let (fraction, offset_s) = match rest {
        [fraction @ .., b'Z' | b'z'] => (fraction, 0),
        _ => match rest.split_last_chunk::<6>()? {
            (fraction, [b'+', clock @ ..]) => (fraction, parse_clock(clock)?),
            (fraction, [b'-', clock @ ..]) => (fraction, -parse_clock(clock)?),
            _ => return None,
        },
    };
    let fraction_ns = match fraction {
        [] => 0,
        [b'.', digits @ ..] if (1..=9).contains(&digits.len()) => {
            number(digits, 0..i64::MAX)? * 10_i64.pow(9 - digits.len() as u32)
        }
        _ => return None,
    };
    let seconds = parse_clock(&text[11..16])? + number(&text[17..19], 0..60)? - offset_s;
    let time_us = parse_date(&text[..10])? * DAY_US + seconds * SECOND_US + fraction_ns / 1_000;
    MICROSECONDS.contains(&time_us).then_some(time_us)
}

fn write_timestamp(time_us: i64, to: &mut Vec<u8>) {
    write_date(time_us.div_euclid(DAY_US), to);
    let (seconds, fraction_us) = (time_us.rem_euclid(DAY_US) / SECOND_US, time_us.rem_euclid(SECOND_US));
    let mut text = *b"T00:00:00.000000";
    write_digits(seconds / 3_600, &mut text[1..3]);
    write_digits(seconds / 60 % 60, &mut text[4..6]);
    write_digits(seconds % 60, &mut text[7..9]);
    write_digits(fraction_us, &mut text[10..]);
    let unused = match fraction_us {
        0 => ".000000",
        _ if fraction_us % 1_000 == 0 => "000",
        _ => "",
    };
    to.extend_from_slice(&text);
    to.truncate(to.len() - unused.len());
    to.push(b'Z');
}

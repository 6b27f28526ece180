//! Rewrites local dates and times as in RFC 3339. The type's own check then refuses days that do not exist.
//!
//! `None` stands for a text in no known notation.

use clap::{Args, ValueEnum};
use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::interface::words::{number, offset, shifted, time_of_day};

const MONTHS: &str = "january february march april may june july august september october november december";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    Dmy,
    Mdy,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RepeatedHour {
    First,
    Second,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum UnixUnit {
    S,
    Ms,
    Us,
    Ns,
}

#[derive(Debug, Args)]
pub struct TimeNotation {
    /// The order of day and month, for dates such as 01/02/2027
    #[arg(long, value_name = "ORDER", ignore_case = true)]
    pub date_order: Option<DateOrder>,
    /// The offset of the times that have none, such as +01:00 or UTC
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = offset)]
    utc_offset: Option<String>,
    /// The zone of the times that have no offset, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", conflicts_with = "utc_offset", value_parser = time_zone)]
    time_zone: Option<TimeZone>,
    /// The meaning of a local time that occurs twice, when clocks go back
    #[arg(long, value_name = "WHICH")]
    repeated_hour: Option<RepeatedHour>,
    /// The unit of dates and times that are numbers since 1970
    #[arg(long, value_name = "UNIT")]
    unix_time: Option<UnixUnit>,
}

impl TimeNotation {
    /// Reads a date, which may have the time of midnight.
    pub fn date(&self, text: &str) -> Result<Option<String>, String> {
        if let Some(instant) = self.instant(text)? {
            let time = TimeZone::UTC.to_datetime(instant);
            return match time.time() == Time::MIN {
                true => Ok(Some(time.date().to_string())),
                false => Err(format!("which is {instant}, and not midnight: check --unix-time")),
            };
        }
        let (day, clock) = split(text);
        let clock = ["Z", "+00", "+00:00"].iter().find_map(|utc| clock.strip_suffix(utc)).unwrap_or(clock);
        let is_midnight = time_of_day(clock).is_some_and(|time| time.chars().all(|c| "0:.".contains(c)));
        if is_midnight { calendar_day(&day, self.date_order) } else { Ok(None) }
    }

    pub fn timestamp(&self, text: &str) -> Result<Option<String>, String> {
        if let Some(instant) = self.instant(text)? {
            return Ok(Some(instant.to_string()));
        }
        // An abbreviation such as CST is ambiguous.
        let last_word = text.rsplit_once(' ').filter(|(_, name)| name.contains('/'));
        let (local, named) = last_word.and_then(|(local, name)| Some((local, time_zone(name).ok()?))).unzip();
        let (day, rest) = split(local.unwrap_or(text));
        let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z', 'U', 'G']).unwrap_or(rest.len()));
        let (Some(day), Some(time)) = (calendar_day(&day, self.date_order)?, time_of_day(clock)) else {
            return Ok(None);
        };
        let zone = match (zone, named.as_ref().or(self.time_zone.as_ref())) {
            ("", Some(zone)) => return self.in_zone(&format!("{day}T{time}"), zone),
            ("", None) => self.utc_offset.as_deref().ok_or(
                "which has no time zone: add --utc-offset with UTC or a value such as +01:00, or --time-zone \
                 with a name such as Europe/Berlin",
            )?,
            // PostgreSQL writes the offsets of former centuries with seconds.
            (zone, _) if zone.matches(':').count() == 2 => {
                return Ok(format!("{day}T{time}{zone}")
                    .parse::<Timestamp>()
                    .ok()
                    .map(|instant| instant.to_string()));
            }
            (zone, _) => zone,
        };
        Ok(offset(zone).ok().map(|offset| format!("{day}T{time}{offset}")))
    }

    fn in_zone(&self, local: &str, zone: &TimeZone) -> Result<Option<String>, String> {
        let Ok(local) = local.parse::<DateTime>() else { return Ok(None) };
        let candidates = zone.to_ambiguous_timestamp(local);
        let instant = match (candidates.offset(), self.repeated_hour) {
            (AmbiguousOffset::Gap { .. }, _) => {
                return Err(
                    "which the zone skips when clocks go forward: correct it, or give it an offset".into()
                );
            }
            (AmbiguousOffset::Fold { .. }, None) => {
                return Err(
                    "which the zone has twice: add --repeated-hour first or --repeated-hour second".into()
                );
            }
            (_, Some(RepeatedHour::Second)) => candidates.later(),
            _ => candidates.earlier(),
        };
        Ok(instant.ok().map(|instant| instant.to_string()))
    }

    /// Reads a Unix time to the nearest microsecond, since it may have been a float.
    fn instant(&self, text: &str) -> Result<Option<Timestamp>, String> {
        if text.parse::<f64>().is_err() || text.contains(char::is_alphabetic) {
            return Ok(None);
        }
        let power = match self
            .unix_time
            .ok_or("which may be a Unix time: add --unix-time s (sqlite3), ms (pandas), us or ns")?
        {
            UnixUnit::S => 9,
            UnixUnit::Ms => 6,
            UnixUnit::Us => 3,
            UnixUnit::Ns => 0,
        };
        let parse = || {
            let nanoseconds = shifted(text, power)?.split('.').next()?.parse::<i128>().ok()?;
            Timestamp::from_microsecond(nanoseconds.checked_add(500)?.div_euclid(1_000).try_into().ok()?).ok()
        };
        parse().map(Some).ok_or_else(|| "which is beyond the year 9999: check --unix-time".into())
    }
}

fn time_zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name).map_err(|_| "expected the name of a zone, such as Europe/Berlin".into())
}

/// The order of day and month, if a date or time allows only one.
pub fn evident_order(text: &str) -> Option<DateOrder> {
    let (day, _) = split(text);
    let mut parts = day.split(['-', '/', '.']).map(number);
    match (parts.next()??, parts.next()??, parts.next()??) {
        (13..=31, 1..=12, 1000..) => Some(DateOrder::Dmy),
        (1..=12, 13..=31, 1000..) => Some(DateOrder::Mdy),
        _ => None,
    }
}

/// The day in digits, and the text after it.
fn split(text: &str) -> (String, &str) {
    let (day, rest) = text.split_once([' ', 'T', 't']).unwrap_or((text, ""));
    split_named_month(text).unwrap_or_else(|| (day.trim_end_matches(',').to_owned(), rest))
}

/// Splits a text that begins with `5 Nov 2027`, `5-Nov-2027` or `November 5, 2027`.
fn split_named_month(text: &str) -> Option<(String, &str)> {
    let mut words = text.splitn(4, [' ', '-']).map(|word| word.trim_end_matches([',', '.']));
    let (first, second, year) = (words.next()?, words.next()?, words.next()?);
    let (day, name) = if number(first).is_some() { (first, second) } else { (second, first) };
    let name = (name.len() >= 3 && day.len() <= 2).then(|| name.to_ascii_lowercase())?;
    let month = MONTHS.split(' ').position(|month| month.starts_with(&name))? + 1;
    Some((format!("{year}-{month}-{day}"), words.next().unwrap_or_default()))
}

fn calendar_day(text: &str, order: Option<DateOrder>) -> Result<Option<String>, String> {
    let parts = Vec::from_iter(text.split(['-', '/', '.']));
    let numbers = Vec::from_iter(parts.iter().map(|part| number(part)));
    let [Some(first), Some(second), Some(third)] = numbers[..] else { return Ok(None) };
    let (year, month, day) = match order {
        _ if parts[0].len() == 4 => (first, second, third),
        _ if parts[2].len() != 4 => return Err("whose year is ambiguous: write it with four digits".into()),
        Some(DateOrder::Dmy) => (third, second, first),
        Some(DateOrder::Mdy) => (third, first, second),
        None if first > 12 || first == second => (third, second, first),
        None if second > 12 => (third, first, second),
        None => {
            return Err("whose day and month are ambiguous: add --date-order dmy or --date-order mdy".into());
        }
    };
    Ok(Some(format!("{year:04}-{month:02}-{day:02}")))
}

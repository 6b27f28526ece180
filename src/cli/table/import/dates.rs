//! Rewrites local dates and times as in RFC 3339. The type's own check then refuses days that do not exist.
//!
//! `None` stands for a text in no known notation.

use clap::ValueEnum;

const MONTHS: &str = "january february march april may june july august september october november december";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DateOrder {
    Dmy,
    Mdy,
}

/// Reads a date, which may have the time of midnight.
pub fn date(text: &str, order: Option<DateOrder>) -> Result<Option<String>, String> {
    let (day, clock) = split(text);
    let is_midnight = time_of_day(clock).is_some_and(|time| time.chars().all(|c| "0:.".contains(c)));
    if is_midnight { calendar_day(&day, order) } else { Ok(None) }
}

pub fn timestamp(
    text: &str,
    order: Option<DateOrder>,
    assumed: Option<&str>,
) -> Result<Option<String>, String> {
    let (day, rest) = split(text);
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'z', 'U', 'G']).unwrap_or(rest.len()));
    let (Some(day), Some(time)) = (calendar_day(&day, order)?, time_of_day(clock)) else { return Ok(None) };
    let zone = match zone {
        "" => assumed.ok_or("which has no time zone: add --utc-offset with UTC or a value such as +01:00")?,
        zone => zone,
    };
    Ok(offset(zone).ok().map(|offset| format!("{day}T{time}{offset}")))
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

/// Parses an offset from UTC.
pub fn offset(text: &str) -> Result<String, String> {
    if ["Z", "UTC", "GMT", "0"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok("Z".into());
    }
    let parse = || {
        let digits = text.strip_prefix(['+', '-'])?;
        let compact = digits.split_at_checked(2).filter(|_| digits.len() == 4);
        let (hours, minutes) = digits.split_once(':').or(compact).unwrap_or((digits, "0"));
        let (hours, minutes) = (number(hours)?, number(minutes)?);
        (hours < 24 && minutes < 60).then(|| format!("{}{hours:02}:{minutes:02}", &text[..1]))
    };
    parse().ok_or_else(|| "expected UTC, or an offset such as +01:00".into())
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

fn number(digits: &str) -> Option<u32> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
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

/// Reads `14:30`, `2:30:15.5 PM`, or nothing as midnight.
fn time_of_day(text: &str) -> Option<String> {
    let text = if text.is_empty() { "0:00".to_owned() } else { text.trim().to_ascii_uppercase() };
    let half_day = text.strip_suffix("AM").or_else(|| text.strip_suffix("PM"));
    let (hours, rest) = half_day.unwrap_or(&text).trim_end().split_once(':')?;
    let hours = match (number(hours)?, half_day) {
        (hours, None) => hours,
        (hours @ 1..=12, Some(_)) => hours % 12 + if text.ends_with("PM") { 12 } else { 0 },
        _ => return None,
    };
    Some(format!("{hours:02}:{}{}", rest.replace(',', "."), if rest.contains(':') { "" } else { ":00" }))
}

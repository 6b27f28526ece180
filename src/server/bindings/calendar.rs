//! The occurrences of a cron expression in a time zone.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::access::v1::Schedule;

const CRON_BYTES_MAX: usize = 256;

/// The fields of an expression with seconds: their names, the unit above each, and the number of its values.
const FIELDS: [(&str, &str, u64); 6] = [
    ("second", "minute", 60),
    ("minute", "hour", 60),
    ("hour", "day", 24),
    ("day", "month", 31),
    ("month", "year", 12),
    ("weekday", "week", 7),
];

/// A parsed schedule. Times are milliseconds since the Unix epoch.
pub struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

/// Checks the name of a time zone, and returns it.
pub fn check_zone(name: &str) -> Result<String, String> {
    zone(name).map(|_| name.to_owned())
}

fn zone(name: &str) -> Result<TimeZone, String> {
    TimeZone::get(name)
        .map_err(|_| format!("unknown time zone {name:?}: expected UTC, or a name such as Europe/Berlin"))
}

/// Refuses an expression that cannot mean what it says, and returns warnings about one that may not. It must
/// have been parsed. A stored schedule runs without this check, as it did in its release.
pub fn check_meaning(cron: &str) -> Result<Vec<String>, String> {
    let fields = Vec::from_iter(cron.split_whitespace());
    let mut warnings = Vec::new();
    for (field, (name, period, size)) in fields.iter().rev().zip(FIELDS.into_iter().rev()) {
        for (range, step) in field.split(',').filter_map(|item| item.split_once('/')) {
            let Ok(step) = step.parse::<u64>() else { continue };
            let bounds =
                range.split_once('-').and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
            let values = bounds.map_or(size, |(first, last): (u64, u64)| last.saturating_sub(first) + 1);
            // Months differ in length, so a step of 31 days is not monthly.
            if step > values || step == values && name == "day" && values == size {
                return Err(format!(
                    "`{range}/{step}` does not mean every {step} {name}s: the count begins again in each \
                     {period}, so only the first {name} matches. List the times, or let a repeating timer \
                     keep the interval"
                ));
            }
            if values == size && step > 1 && (name == "day" || size % step != 0) {
                warnings.push(format!(
                    "`{range}/{step}` begins again in each {period}, so one interval is shorter"
                ));
            }
        }
    }
    if let [.., day, _, weekday] = fields[..] {
        let is_any = |field: &str| ["*", "?"].contains(&field);
        if !is_any(day) && !is_any(weekday) && !weekday.starts_with('+') {
            return Err(format!(
                "it does not say whether `{day}` and `{weekday}` must both match a day, or either. For both, \
                 write `+{weekday}`; for either, use two schedules"
            ));
        }
    }
    Ok(warnings)
}

impl Calendar {
    pub fn new(schedule: &Schedule) -> Result<Calendar, String> {
        let text = &schedule.cron;
        if text.len() > CRON_BYTES_MAX {
            return Err(format!(
                "the expression has {} bytes, the limit is {CRON_BYTES_MAX}: use ranges",
                text.len()
            ));
        }
        // As in Vixie cron, `30 2,14 * * *` runs twice a day also when summer time begins or ends.
        let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
        let cron = parser.build().parse(text).map_err(|why| {
            format!(
                "{text:?} is not a cron expression ({why}): give the minute, hour, day, month and weekday, \
                 as in \"0 8 * * MON-FRI\""
            )
        })?;
        let calendar = Calendar { cron, zone: zone(&schedule.zone)? };
        match calendar.next_after(0) {
            Some(_) => Ok(calendar),
            None => Err(format!("{text:?} never occurs: check its day and month")),
        }
    }

    /// The first occurrence after a time.
    pub fn next_after(&self, time_ms: u64) -> Option<u64> {
        milliseconds(&self.cron.find_next_occurrence(&self.zoned(time_ms)?, false).ok()?)
    }

    /// The occurrences after a time.
    pub fn all_after(&self, time_ms: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(self.next_after(time_ms), |last_ms| self.next_after(*last_ms))
    }

    /// The occurrence that `count` others follow up to `now_ms`, if it is after `after_ms`.
    pub fn before_latest(&self, count: usize, after_ms: u64, now_ms: u64) -> Option<u64> {
        let earlier = self.cron.iter_before(self.zoned(now_ms + 1_000)?);
        earlier.map_while(|time| milliseconds(&time).filter(|time_ms| *time_ms > after_ms)).nth(count)
    }

    /// A time in the schedule's zone, for people.
    pub fn shown(&self, time_ms: u64) -> String {
        self.zoned(time_ms).map(|time| time.to_string()).unwrap_or_default()
    }

    /// The whole second of a time.
    fn zoned(&self, time_ms: u64) -> Option<ZonedDateTime> {
        let time = Timestamp::from_second((time_ms / 1_000).try_into().ok()?).ok()?;
        Some(time.to_zoned_datetime(self.zone.clone()))
    }
}

fn milliseconds(time: &ZonedDateTime) -> Option<u64> {
    time.timestamp().as_millisecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misleading_expression_is_refused() {
        for (cron, expected) in [
            ("*/15 */6 * */3 *", Ok(0)),
            ("*/60 */24 * * */7", Ok(0)),
            ("0 9-17/3 1-15/7 * ?", Ok(0)),
            ("0 9 1-7 * +SUN", Ok(0)),
            ("@daily", Ok(0)),
            ("*/45 0 */2 * *", Ok(2)),
            ("0 9 1-7 * MON", Err("`+MON`")),
            ("*/90 * * * *", Err("every 90 minutes")),
            ("5,*/90 * * * * *", Err("every 90 seconds")),
            ("0 */36 * * *", Err("every 36 hours")),
            ("10-20/30 * * * *", Err("every 30 minutes")),
            ("0 0 */31 * *", Err("every 31 days")),
            ("0 0 1 */18 *", Err("every 18 months")),
            ("0 0 * * */14", Err("every 14 weekdays")),
            ("0 16 */2 * SAT", Err("`+SAT`")),
            ("0 9 1-7 * */7", Err("`+*/7`")),
        ] {
            match (check_meaning(cron), expected) {
                (Ok(warnings), Ok(count)) => assert_eq!(warnings.len(), count, "{cron}"),
                (Err(why), Err(part)) => assert!(why.contains(part), "{why}"),
                (result, _) => panic!("{cron}: {result:?}"),
            }
        }
    }
}

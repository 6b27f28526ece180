//! Parses and prints the settings of machines: `NAME=VALUE`.
//!
//! Ages need a unit (`1h`), bytes may have one (`64MiB`, or the decimal `64MB`), and `default` resets a
//! setting.

use std::fmt;

use serde_json::{Value, json};

use super::{duration, output};
use crate::machine::settings::{Setting, Settings, Unit};

/// The units in which bytes are shown.
const BYTES: [(&str, u64); 6] =
    [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40), ("PiB", 1 << 50), ("", 1)];

/// The names of the settings that limit one input.
const INPUT_LIMITS: [&str; 2] = [Setting::INPUT_FUEL.name, Setting::INPUT_WRITE_BYTES.name];

/// A setting with its new value.
#[derive(Clone, Copy, Debug)]
pub struct Assignment {
    setting: Setting,
    /// 0 stands for the default.
    value: u64,
}

impl Assignment {
    /// The value that a machine has for a setting.
    pub fn of(setting: Setting, settings: Settings) -> Assignment {
        Assignment { setting, value: setting.settled(settings).unwrap_or_default() }
    }

    /// Whether a machine in memory has the setting too.
    pub fn is_input_limit(&self) -> bool {
        INPUT_LIMITS.contains(&self.setting.name)
    }
}

impl PartialEq for Assignment {
    fn eq(&self, other: &Assignment) -> bool {
        (self.setting.name, self.value) == (other.setting.name, other.value)
    }
}

/// Writes the form that [`assignment`] reads.
impl fmt::Display for Assignment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            0 => write!(formatter, "{}=default", self.setting.name),
            value => write!(formatter, "{}={}", self.setting.name, shown(&self.setting, value)),
        }
    }
}

/// Parses `NAME=VALUE`.
pub fn assignment(text: &str) -> Result<Assignment, String> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| format!("{text:?} has no value: NAME=VALUE is expected"))?;
    let setting = Setting::named(name).ok_or_else(|| {
        let names: Vec<&str> = Setting::all().map(|setting| setting.name).collect();
        format!("there is no setting {name:?}; valid names: {}", names.join(", "))
    })?;
    if value == "default" {
        return Ok(Assignment { setting, value: 0 });
    }
    match read(setting.unit, value) {
        Some(number) if (setting.min..=setting.max).contains(&number) => {
            Ok(Assignment { setting, value: number })
        }
        _ => Err(format!("{name} cannot be {value:?}: it may be {}, or `default`", bounds(&setting))),
    }
}

/// Parses `NAME=VALUE` for a machine in memory, which has only the limits of an input.
pub fn input_limit(text: &str) -> Result<Assignment, String> {
    match text.split_once('=') {
        Some((name, _)) if !INPUT_LIMITS.contains(&name) => {
            let names = INPUT_LIMITS.join(", ");
            Err(format!("a machine in memory has no setting {name:?}; valid names: {names}"))
        }
        _ => assignment(text),
    }
}

/// Combines assignments. If several name the same setting, the last one counts.
pub fn settings(assignments: &[Assignment]) -> Settings {
    let mut settings = Settings::default();
    for Assignment { setting, value } in assignments {
        setting.settle(&mut settings, *value);
    }
    settings
}

pub fn read(unit: Unit, text: &str) -> Option<u64> {
    match unit {
        Unit::Count => text.parse().ok(),
        Unit::Milliseconds => duration::milliseconds(text).ok(),
        // parse-size would round `1.024` to one byte.
        Unit::Bytes if text.ends_with(|c: char| c.is_ascii_digit()) => text.parse().ok(),
        Unit::Bytes => parse_size::parse_size(text).ok(),
    }
}

fn bounds(setting: &Setting) -> String {
    match setting.unit {
        Unit::Count => format!("{} to {}", setting.min, setting.max),
        Unit::Milliseconds => {
            format!("a time such as 90s, 12h or 7d, up to {}", duration::shown(setting.max))
        }
        Unit::Bytes if setting.min > 1 => format!("{} to {}", bytes(setting.min), bytes(setting.max)),
        Unit::Bytes => format!("a number of bytes such as 64MiB, up to {}", bytes(setting.max)),
    }
}

/// Formats a number of bytes in the largest unit that leaves a whole number.
pub fn bytes(number: u64) -> String {
    let fits = |unit: &&(&str, u64)| number.is_multiple_of(unit.1);
    let (name, factor) = BYTES.iter().filter(fits).max_by_key(|unit| unit.1).unwrap_or(&("", 1));
    format!("{}{name}", number / factor)
}

fn shown(setting: &Setting, value: u64) -> String {
    match setting.unit {
        Unit::Count => value.to_string(),
        Unit::Milliseconds => duration::shown(value),
        Unit::Bytes => bytes(value),
    }
}

/// Prints one line for each setting, and marks defaults.
pub fn show(settings: &Settings, in_force: &Settings) -> anyhow::Result<()> {
    for setting in Setting::all() {
        let value = shown(&setting, setting.in_force(in_force));
        let mark = if setting.settled(*settings).is_none() { " (default)" } else { "" };
        output::line(format_args!("{:<18}{value}{mark}", setting.name))?;
    }
    Ok(())
}

/// Converts the settings in force to a JSON object by name. Defaults are marked; ages are in milliseconds.
pub fn as_json(settings: &Settings, in_force: &Settings) -> Value {
    let entry = |setting: Setting| {
        let name = match setting.unit {
            Unit::Milliseconds => format!("{}_ms", setting.name),
            Unit::Count | Unit::Bytes => setting.name.to_owned(),
        };
        let default = setting.settled(*settings).is_none();
        (name, json!({ "value": setting.in_force(in_force), "default": default }))
    };
    Value::Object(Setting::all().map(entry).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_is_read_and_shown() {
        for (text, value, shown_as) in [
            ("leases_max=5", 5, "5"),
            ("session_window=4096", 4_096, "4096"),
            ("history_age=90m", 5_400_000, "90m"),
            ("history_age=2h", 7_200_000, "2h"),
            ("history_bytes=100", 100, "100"),
            ("history_bytes=64MiB", 64 << 20, "64MiB"),
            ("history_bytes=1024MiB", 1 << 30, "1GiB"),
            ("history_bytes=1.5GiB", 3 << 29, "1536MiB"),
            ("history_bytes=2kB", 2_000, "2000"),
            ("state_bytes_max=2TiB", 2 << 40, "2TiB"),
            ("idempotency_ttl=7d", 604_800_000, "7d"),
        ] {
            let Assignment { setting, value: read } = assignment(text).unwrap();
            assert_eq!((read, shown(&setting, read).as_str()), (value, shown_as), "{text}");
        }
        let assigned = ["leases_max=5", "leases_max=default"].map(|text| assignment(text).unwrap());
        assert_eq!(settings(&assigned), Settings { leases_max: Some(0), ..Settings::default() });
    }

    #[test]
    fn invalid_names_and_values_are_refused_with_the_valid_ones() {
        for (text, words) in [
            ("leases_max", "NAME=VALUE"),
            ("leases=5", "leases_max, sessions_max"),
            ("leases_max=0", "1 to 1000000000"),
            ("leases_max=many", "1 to"),
            ("session_window=4097", "1 to 4096"),
            ("input_fuel=999999", "1000000 to 1000000000000"),
            ("input_write_bytes=1MiB", "16MiB to 1GiB"),
            ("history_age=60", "up to 36500d"),
            ("history_age=36501d", "up to 36500d"),
            ("history_bytes=1.024", "64MiB"),
            ("history_bytes=1XB", "64MiB"),
            ("history_bytes=99999999999GiB", "up to 1PiB"),
        ] {
            let message = assignment(text).unwrap_err();
            assert!(message.contains(words), "{text}: {message}");
        }
    }

    #[test]
    fn default_values_are_marked() {
        let settings = Settings { history_ms: Some(5), ..Settings::default() };
        let object = as_json(&settings, &settings);
        assert_eq!(object["history_age_ms"], json!({ "value": 5, "default": false }));
        assert_eq!(object["session_window"], json!({ "value": 256, "default": true }));
    }
}

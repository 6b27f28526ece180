//! Reads and prints the limits of end users and anonymous callers.

use clap::Args;
use serde_json::{Value, json};

use crate::access::{StrangerLimit, StrangerLimits};
use crate::cli::{Usage, settings};
use crate::machine::settings::Unit;

#[derive(Debug, Args)]
pub struct LimitOptions {
    /// Change a limit, such as command-rate=10; the value can also be `default` or `none` (repeatable)
    #[arg(long = "limit", id = "limit", value_name = "NAME=VALUE", value_delimiter = ',')]
    #[arg(value_parser = assignment)]
    pub changes: Vec<(String, Option<u64>)>,
}

/// Reads `NAME=VALUE`. The default has no value.
pub fn assignment(text: &str) -> Result<(String, Option<u64>), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as command-rate=10")?;
    let size = || settings::read(Unit::Bytes, value).filter(|_| name == StrangerLimit::STATE_BYTES.name);
    let value = match value {
        "default" => None,
        "none" => Some(u64::MAX),
        _ => {
            Some(value.parse().ok().or_else(size).ok_or("the value is a whole number, `default` or `none`")?)
        }
    };
    Ok((name.to_owned(), value))
}

impl LimitOptions {
    pub fn apply(&self, limits: &mut Option<StrangerLimits>, is_anonymous: bool) -> Result<(), Usage> {
        let limits = limits.get_or_insert_default();
        self.changes
            .iter()
            .try_for_each(|(name, value)| limits.set(name, *value, is_anonymous))
            .map_err(Usage)
    }
}

/// The limits in force, as JSON and as lines of text.
pub fn describe(limits: Option<&StrangerLimits>, is_anonymous: bool) -> (Value, String) {
    let (mut object, mut text) = (json!({}), String::from("limits:"));
    for (name, value) in limits.cloned().unwrap_or_default().in_force(is_anonymous) {
        let value = Some(value).filter(|value| *value < u64::MAX);
        object[name] = json!(value);
        text += &format!("\n  {name}={}", value.map_or("none".into(), |value| value.to_string()));
    }
    (object, text)
}

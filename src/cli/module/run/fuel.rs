//! The command `fuel` of `module run`: measures the work of a typed call.

use anyhow::bail;
use bytes::Bytes;
use serde_json::json;

use super::super::super::{Usage, output, typed};
use super::Prompt;
use crate::interface::FunctionKind;
use crate::machine::outcome::Outcome;

const CALLS_MAX: usize = 1_000;

impl Prompt {
    /// Repeats a call and prints its mean fuel. The calls take effect, and each must succeed.
    pub(super) fn fuel(&mut self, rest: &str) -> anyhow::Result<()> {
        let (count, call) = rest.split_once(char::is_whitespace).unwrap_or_default();
        let Ok(count @ 1..=CALLS_MAX) = count.parse::<usize>() else {
            let text = format!("write `fuel COUNT FUNCTION [ARGUMENTS]`, with a count of 1 to {CALLS_MAX}");
            return Err(Usage(text).into());
        };
        let Some(interface) = self.interface.clone() else {
            bail!("this component has no interface: `statehouse module check` reports its fuel");
        };
        let (kind, _, request) = typed::read_call(&interface, call.trim()).map_err(anyhow::Error::msg)?;
        let fuel = match kind {
            FunctionKind::Command => self.fuel_of_commands(request.into(), count)?,
            FunctionKind::Query => self.fuel_of_queries(&request, count)?,
        };
        let mean = fuel / count as u64;
        self.say(&mean.to_string(), || json!({ "calls": count, "fuel": mean }))
    }

    fn fuel_of_commands(&mut self, command: Bytes, count: usize) -> anyhow::Result<u64> {
        if self.sender.is_some() {
            bail!("`fuel` measures the commands of clients: write `sender` without a name first");
        }
        let (done, fuel) = self.host.measure_batch(command, count)?;
        self.show_effects(&done)?;
        for each in &done.outcomes {
            output::answer(&each.outcome)?;
        }
        Ok(fuel)
    }

    fn fuel_of_queries(&mut self, request: &[u8], count: usize) -> anyhow::Result<u64> {
        let mut total = 0;
        for _ in 0..count {
            let (answered, fuel) = self.host.measure_query(request)?;
            let outcome: Outcome = answered.outcome.into();
            output::answer(&outcome)?;
            total += fuel;
        }
        Ok(total)
    }
}

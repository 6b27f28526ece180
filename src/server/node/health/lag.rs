//! Finds the replicas on this node that are slow to apply committed entries.

use std::cmp::Reverse;

use super::{Health, Problem, listed};

/// A larger lag causes a warning. By default, reads fail at twice as much.
const LAG_MS_MAX: u64 = 5_000;

impl Health {
    /// The replicas that lag, with the milliseconds, the worst first.
    pub(super) fn lags(&self) -> Vec<(String, u64)> {
        let (now_ms, machines) = (self.context.clock.elapsed_ns() / 1_000_000, self.registry.all());
        let replicas = machines.iter().filter_map(|it| Some((it.record.name.as_str(), it.replica()?)));
        let mut lags: Vec<_> = replicas
            .chain([("the catalog", &self.catalog.replica)])
            .map(|(name, replica)| (name, replica.lag_ms(now_ms)))
            .filter(|(_, lag_ms)| *lag_ms > 0)
            .map(|(name, lag_ms)| (name.to_owned(), lag_ms))
            .collect();
        lags.sort_by_key(|(_, lag_ms)| Reverse(*lag_ms));
        lags
    }

    pub(super) fn lagging_replicas(&self) -> Option<Problem> {
        let late = self.lags().into_iter().filter(|(_, lag_ms)| *lag_ms > LAG_MS_MAX);
        let names = listed(late.map(|(name, ms)| format!("{name} ({:.1} s)", ms as f64 / 1e3)).collect())?;
        Some(Problem::Warning(format!(
            "the replicas of {names} lag by more than {} s, so reads on this node wait or fail: check its \
             processors and disk, or lower the machines' `command_rate`",
            LAG_MS_MAX / 1_000
        )))
    }
}

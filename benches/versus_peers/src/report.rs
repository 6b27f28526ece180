//! The figures of a run, and their medians and ranges.

/// The result of one run of a load.
#[derive(Clone, Copy)]
pub struct Figures {
    pub requests: usize,
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// Processor time for one operation.
    pub servers_us: f64,
    pub generator_us: f64,
}

/// Summarizes the rates of runs. Each ratio compares two runs of the same round.
pub fn rates(rates: &[f64], reference: &[Figures]) -> String {
    let [rate_min, rate, rate_max] = spread(rates.iter().copied());
    let [min, ratio, max] = spread(rates.iter().zip(reference).map(|(rate, run)| rate / run.per_second));
    format!("{rate:>7.0}/s ({rate_min:.0} to {rate_max:.0}), ratio {ratio:.2} ({min:.2} to {max:.2})")
}

/// Summarizes the runs of a server.
pub fn line(runs: &[Figures], reference: &[Figures]) -> String {
    let of = |figure: fn(&Figures) -> f64| spread(runs.iter().map(figure));
    format!(
        "{}; p50 {:.2} ms, p99 {:.1} ms; CPU {:.1} us, generator {:.1} us",
        rates(&Vec::from_iter(runs.iter().map(|run| run.per_second)), reference),
        of(|run| run.p50_ms)[1],
        of(|run| run.p99_ms)[1],
        of(|run| run.servers_us)[1],
        of(|run| run.generator_us)[1],
    )
}

/// The minimum, the median and the maximum.
fn spread(values: impl Iterator<Item = f64>) -> [f64; 3] {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    [values[0], values[values.len() / 2], values[values.len() - 1]]
}

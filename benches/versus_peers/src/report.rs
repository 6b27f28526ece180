//! The figures of a run, and their medians and ranges.

/// The result of one run of a load.
#[derive(Clone, Copy)]
pub struct Figures {
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// Processor time for one operation.
    pub servers_us: f64,
    pub generator_us: f64,
}

/// Summarizes the runs of a server. Each ratio compares two runs of the same round.
pub fn line(runs: &[Figures], reference: &[Figures]) -> String {
    let of = |figure: fn(&Figures) -> f64| spread(runs.iter().map(figure));
    let [rate_min, rate, rate_max] = of(|run| run.per_second);
    let [min, ratio, max] =
        spread(runs.iter().zip(reference).map(|(run, reference)| run.per_second / reference.per_second));
    format!(
        "{rate:>7.0}/s ({rate_min:.0} to {rate_max:.0}), ratio {ratio:.2} ({min:.2} to {max:.2}); p50 {:.2} \
         ms, p99 {:.1} ms; CPU {:.1} us, generator {:.1} us",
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

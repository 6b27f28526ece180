//! The figures by function in `statehouse machine show`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::output;
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::messages::calls::{FunctionFigures, GetFiguresResponse};

/// Returns `None` if the user may not read the figures.
pub async fn read(client: &Client, machine: &str) -> Result<Option<GetFiguresResponse>, Error> {
    match client.function_figures(machine).await {
        Err(Error::Denied(_)) => Ok(None),
        figures => figures.map(Some),
    }
}

pub fn to_json(figures: &GetFiguresResponse) -> Value {
    let function = |row: &FunctionFigures| {
        json!({
            "function": (!row.function.is_empty()).then_some(&row.function),
            "kind": row.kind,
            "calls": row.calls,
            "refusals": row.refusals,
            "crashes": row.crashes,
            "fuel": row.fuel,
            "time_ns": row.time_ns,
            "p99_ns": row.p99_ns,
        })
    };
    json!({
        "functions": Vec::from_iter(figures.functions.iter().map(function)),
        "since_ms": (figures.since_ms != 0).then_some(figures.since_ms),
        "missing_nodes": figures.missing_nodes,
        "core_share": figures.core_share,
    })
}

/// The line with the share of its core that the machine uses.
pub fn core_line(figures: &GetFiguresResponse) -> Option<String> {
    figures.core_share.map(|share| format!("core      {:.0} % busy in the last minute", 100.0 * share))
}

/// Prints the table after an empty line, if there have been any calls.
pub fn show(figures: &GetFiguresResponse) -> anyhow::Result<()> {
    if figures.functions.is_empty() {
        return Ok(());
    }
    let missing = match figures.missing_nodes.join(", ") {
        nodes if nodes.is_empty() => nodes,
        nodes => format!(", without the queries on {nodes}"),
    };
    output::line(format_args!("\ncalls since {}{missing}:", output::time(LogTime(figures.since_ms))))?;
    let heading = ["FUNCTION", "KIND", "CALLS", "REFUSALS", "CRASHES", "MEAN FUEL", "MEAN TIME", "P99"];
    output::table_of(&heading, &figures.functions, |row| {
        let mean = |sum: u64| sum / row.calls.max(1);
        let function = if row.function.is_empty() { "(unnamed)" } else { &row.function };
        let mut cells = vec![function.to_owned(), row.kind.clone()];
        cells.extend([row.calls, row.refusals, row.crashes, mean(row.fuel)].map(|number| number.to_string()));
        let [time, p99] = [mean(row.time_ns), row.p99_ns].map(Duration::from_nanos);
        cells.extend([format!("{time:.1?}"), format!("<{p99:.1?}")]);
        cells
    })
}

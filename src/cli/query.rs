//! `statehouse query`: sends one query.

use std::ffi::OsString;

use clap::{Args, ValueEnum};

use super::{Global, Usage, output, payload, typed};
use crate::id::Index;
use crate::messages::Consistency;

/// Query a machine
#[derive(Debug, Args)]
#[command(
    after_help = format!("{}\n\nThe guest's answer goes to standard output. {} Exits with 1 \
        if the guest refuses the query or fails.\n\nExamples:\n  \
        statehouse query notes all\n  \
        statehouse query notes all --consistency local --min-index 17\n  \
        statehouse query counter 00 --hex", payload::HELP, output::RAW_HELP)
)]
pub struct Query {
    /// Name of the machine
    #[arg(value_name = "NAME")]
    machine: String,
    /// The query for the guest
    #[arg(value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    request: OsString,
    /// Read the query and print the answer as hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    freshness: Freshness,
}

/// Options for the consistency of reads.
#[derive(Debug, Args)]
pub struct Freshness {
    /// How fresh the answer must be
    #[arg(long, value_enum, default_value_t = Mode::Linearizable)]
    consistency: Mode,
    /// With `--consistency local`: wait until this index is applied
    #[arg(long, value_name = "INDEX")]
    min_index: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Reflects every change acknowledged before the request
    Linearizable,
    /// The same, as long as the nodes' clocks run at nearly the same rate
    Lease,
    /// Reflects what the node has applied so far, which may be stale
    Local,
}

impl Freshness {
    /// Returns the requested consistency.
    ///
    /// # Errors
    /// A usage error if the two options contradict each other.
    pub fn consistency(&self) -> anyhow::Result<Consistency> {
        match (self.consistency, self.min_index) {
            (Mode::Local, min_index) => {
                Ok(Consistency::Local { min_index: Index(min_index.unwrap_or_default()) })
            }
            (_, Some(_)) => Err(Usage("--min-index needs --consistency local".into()).into()),
            (Mode::Linearizable, None) => Ok(Consistency::Linearizable),
            (Mode::Lease, None) => Ok(Consistency::Lease),
        }
    }
}

impl Query {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let consistency = self.freshness.consistency()?;
        let request = payload::read(&self.request, self.hex)?;
        let client = global.client()?;
        let answered = client.query(&self.machine, request, consistency).await?;
        let outcome = answered.outcome.into();
        if !global.json {
            typed::suggest_call(&client, &self.machine, &outcome).await;
        }
        output::outcome(&outcome, (answered.index, answered.revision), global.json, self.hex)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minimum_index_is_for_local_reads_only() {
        let asked = |consistency, min_index| Freshness { consistency, min_index }.consistency();
        assert_eq!(asked(Mode::Local, Some(4)).unwrap(), Consistency::Local { min_index: Index(4) });
        assert_eq!(asked(Mode::Local, None).unwrap(), Consistency::Local { min_index: Index(0) });
        assert_eq!(asked(Mode::Lease, None).unwrap(), Consistency::Lease);
        assert!(asked(Mode::Lease, Some(1)).unwrap_err().downcast_ref::<Usage>().is_some());
    }
}

//! `statehouse init`: founds a cluster.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::{Global, lifecycle, output};
use crate::node::founding;

/// Found a new cluster in an empty directory; `serve` then starts its first node there
#[derive(Debug, Args)]
#[command(
    after_help = "Run it once for a cluster, and never from a unit or a start script: a node that has lost \
        its disk would begin a second cluster. The other nodes need no `init`; they start with \
        --join.\n\nExamples:\n  statehouse init --data-dir /var/lib/statehouse"
)]
pub struct Init {
    /// Directory for all data of the first node; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

impl Init {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let data_dir = std::path::absolute(self.data_dir)?;
        lifecycle::prepare_for(&data_dir)?;
        founding::found(&data_dir)?;

        if !global.json {
            output::notice(format_args!(
                "founded a cluster in {}: start its first node with `statehouse serve`",
                data_dir.display()
            ));
        }
        global.print_if_json(json!({ "data_dir": data_dir }))
    }
}

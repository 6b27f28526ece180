//! `statehouse man`: writes the manual pages.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

/// Write a manual page for each command
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  statehouse man ~/.local/share/man/man1")]
pub struct Man {
    /// Directory for the pages; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

impl Man {
    pub fn run(self) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.directory)
            .and_then(|()| clap_mangen::generate_to(super::definition(), &self.directory))
            .with_context(|| format!("cannot write manual pages to {}", self.directory.display()))
    }
}

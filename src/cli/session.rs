//! `statehouse session`: opens and closes sessions, for scripts and to try out what a client library does.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use super::{Global, duration};

/// Open and close sessions, whose commands are applied exactly once
#[derive(Debug, Subcommand)]
#[command(
    after_help = "A command with --session and --number is applied once, however often it is sent. Sending \
        it again returns its first outcome, until that is acknowledged.\n\nExamples:\n  statehouse session \
        open --ttl 5m\n  statehouse apply notes 'milk=two pints' --session 7 --number 1\n  statehouse apply \
        notes 'eggs=six' --session 7 --number 2 --acknowledged 1\n  statehouse session close 7"
)]
pub enum SessionCommand {
    /// Open a session and print its id
    #[command(after_help = "A session is a lease: it expires if it is not renewed within its time to live \
            (`statehouse lease renew`).\n\nExamples:\n  statehouse session open\n  statehouse session open \
            --ttl 1h --machine notes")]
    Open {
        /// Time to live without renewal
        #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::lease_ttl_ms)]
        ttl: u64,
        /// Name of the machine
        #[arg(long, value_name = "NAME", default_value = "kv")]
        machine: String,
    },
    /// Close a session; none of its commands is applied afterwards
    #[command(after_help = "Examples:\n  statehouse session close 7 --machine notes")]
    Close {
        /// Id of the session
        #[arg(value_name = "ID")]
        session: u64,
        /// Name of the machine
        #[arg(long, value_name = "NAME", default_value = "kv")]
        machine: String,
    },
}

impl SessionCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            SessionCommand::Open { ttl, machine } => {
                let opened = client.open_session(&machine, Duration::from_millis(ttl)).await?;
                let ttl_ms = opened.ttl.as_millis() as u64;
                let result = json!({ "session": opened.session, "ttl_ms": ttl_ms, "window": opened.window });
                global.print(result, opened.session)
            }
            SessionCommand::Close { session, machine } => {
                client.close_session(&machine, session).await?;
                global.print_if_json(json!({ "closed": session }))
            }
        }
    }
}

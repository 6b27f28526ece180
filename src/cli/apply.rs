//! `statehouse apply`: sends one command.

use std::ffi::OsString;

use bytes::Bytes;
use clap::Args;

use super::{Global, output, payload, typed};
use crate::client::{Client, SessionOptions};
use crate::error::Error;
use crate::machine::batch::SequenceInfo;
use crate::messages::Applied;

/// Send a command to a machine, exactly once
#[derive(Debug, Args)]
#[command(
    after_help = format!("{}\n\nThe guest's answer goes to standard output. {} Exits with 1 \
        if the guest refuses the command or fails.\n\nExamples:\n  \
        statehouse apply notes 'milk=two pints'\n  \
        statehouse apply notes @command.bin\n  \
        echo 5 | statehouse apply counter -\n  \
        echo 01ff | statehouse apply counter - --hex\n  \
        statehouse apply counter 5 --idempotency-key order-4711\n  \
        statehouse apply counter 5 --session 7 --number 1", payload::HELP, output::RAW_HELP)
)]
pub struct Apply {
    /// Name of the machine
    #[arg(value_name = "NAME")]
    machine: String,
    /// The command for the guest
    #[arg(value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    command: OsString,
    /// Read the command and print the answer as hexadecimal digits
    #[arg(long)]
    hex: bool,
    /// Id of the session of the command, which is then applied once, however often it is sent
    #[arg(long, value_name = "ID", requires = "number")]
    session: Option<u64>,
    /// Sequence number of the command in its session, from 1
    #[arg(long, value_name = "N", requires = "session")]
    number: Option<u64>,
    /// Acknowledge the outcomes of the session's commands up to this number: they can be deleted
    #[arg(long, value_name = "N", requires = "session", default_value_t = 0)]
    acknowledged: u64,
    /// Apply the command once, however often it is sent with this key (1 to 255 bytes; kept for 24 hours by
    /// default). The command is retried until --timeout is over
    #[arg(long, value_name = "KEY", conflicts_with = "session")]
    idempotency_key: Option<String>,
}

impl Apply {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let command = payload::read(&self.command, self.hex)?;
        let client = global.client()?;
        let numbered = |(session, number)| SequenceInfo { session, number, acknowledged: self.acknowledged };
        let numbered = self.session.zip(self.number).map(numbered);
        let (applied, reason) = match numbered {
            Some(_) => client.apply_explained(&self.machine, command, numbered).await?,
            None => {
                apply_once(global, &client, &self.machine, command, self.idempotency_key.as_deref()).await?
            }
        };
        if !global.json {
            typed::suggest_call(&client, &self.machine, &applied.outcome).await;
        }
        let at = (applied.index, applied.revision);
        output::explained_outcome(&applied.outcome, reason.as_deref(), at, global.json, self.hex)
    }
}

/// Applies a command exactly once, also if an answer is lost. Also returns why the host ended it, if it did.
pub(super) async fn apply_once(
    global: &Global,
    client: &Client,
    machine: &str,
    command: Bytes,
    idempotency_key: Option<&str>,
) -> Result<(Applied, Option<String>), Error> {
    if let Some(key) = idempotency_key {
        return client.apply_idempotent_explained(machine, command, key).await;
    }

    // Renewals wait behind a long input, so the session must outlast the whole wait without them.
    let options = SessionOptions::default();
    let options = options.with_ttl(options.ttl + global.timeout).with_patience(global.timeout);
    let session = client.auto_session(machine, options);
    let applied = session.apply_explained(command).await;
    // Closing also keeps a command whose time ran out from being applied later.
    if let Err(why) = session.close().await {
        tracing::debug!(%why, "cannot close the session; it will expire");
    }
    applied
}

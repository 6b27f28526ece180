//! `statehouse call`: calls a function of a typed machine.

use std::ffi::OsString;

use anyhow::bail;
use clap::Args;

use super::query::Freshness;
use super::{Global, Usage, payload, typed};
use crate::client::{Client, SessionOptions};
use crate::interface::FunctionKind;
use crate::node::types::{Applied, Consistency};

/// Call a command or query of a typed machine
#[derive(Debug, Args)]
#[command(
    after_help = "Give arguments in order, or as NAME=VALUE. Strings, characters, base64 and cases without a \
        value are bare words; all else is JSON. Leave out an option for none. After `--`, words may begin \
        with a hyphen.\n\nA command is applied exactly once, also if nodes fail meanwhile. The answer goes \
        to standard output. Exits with 1 if the machine refuses or fails, and with 2 if the arguments do not \
        fit. `statehouse machine describe NAME` lists the functions.\n\nExamples:\n  \
        statehouse call bank transfer A B 30\n  \
        statehouse call bank transfer source=A target=B amount=30\n  \
        statehouse call bank deposit A 100 --idempotency-key order-4711\n  \
        statehouse call bank balance A --consistency local\n  \
        statehouse call shop order --arguments @order.json"
)]
pub struct CallCommand {
    /// Name of the machine
    #[arg(value_name = "NAME")]
    machine: String,
    /// Name of the command or query
    function: String,
    /// The arguments
    #[arg(value_name = "VALUE|NAME=VALUE", allow_negative_numbers = true)]
    words: Vec<String>,
    /// All arguments as one JSON object
    #[arg(long, value_name = "TEXT|@FILE|-", conflicts_with = "words")]
    arguments: Option<OsString>,
    /// Apply a command once, however often it is called with this key (1 to 255 bytes; kept for 24 hours by
    /// default)
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    freshness: Freshness,
}

impl CallCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let consistency = self.freshness.consistency()?;
        let object = self.arguments.as_ref().map(|argument| payload::read(argument, false)).transpose()?;
        let client = global.client()?;
        let is_local = matches!(consistency, Consistency::Local { .. });
        let interface = typed::interface(&client, &self.machine, is_local).await?;
        let (kind, function) = interface.function(&self.function).map_err(Usage)?;
        let request = match object {
            Some(object) => function.encode_arguments(&object),
            None => function.encode_command_line(&self.words),
        };
        let request = request.map_err(|why| Usage(typed::with_signature(&why, function)))?;
        let (applied, reason) = match kind {
            FunctionKind::Command if consistency != Consistency::Linearizable => {
                bail!(Usage(format!("`{}` is a command: leave out --consistency", function.name)));
            }
            FunctionKind::Command => self.apply(global, &client, request).await?,
            FunctionKind::Query if self.idempotency_key.is_some() => {
                bail!(Usage(format!("`{}` is a query: leave out --idempotency-key", function.name)));
            }
            FunctionKind::Query => {
                let answered = client.query_with_retries(&self.machine, request, consistency).await?;
                let (index, revision) = (answered.index, answered.revision);
                (Applied { index, revision, outcome: answered.outcome.into() }, None)
            }
        };
        let at = (applied.index, applied.revision);
        typed::print_outcome(function, &applied.outcome, reason.as_deref(), at, global.json)
    }

    /// Applies a command exactly once. Also returns why the host ended it, if it did.
    async fn apply(
        &self,
        global: &Global,
        client: &Client,
        command: Vec<u8>,
    ) -> anyhow::Result<(Applied, Option<String>)> {
        if let Some(key) = &self.idempotency_key {
            return Ok(client.apply_idempotent_explained(&self.machine, command.into(), key).await?);
        }
        let options = SessionOptions::default().with_patience(global.timeout);
        let session = client.auto_session(&self.machine, options);
        let applied = session.apply_explained(command).await;
        // Closing also keeps a command whose time ran out from being applied later.
        if let Err(why) = session.close().await {
            tracing::debug!(%why, "cannot close the session; it will expire");
        }
        Ok(applied?)
    }
}

//! `statehouse call`: calls a function of a typed machine.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::bail;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;

use super::query::Freshness;
use super::{AlreadyPrinted, Global, Usage, dev, duration, output, payload, typed};
use crate::client::Client;
use crate::error::Error;
use crate::interface::{Function, FunctionKind, Type};
use crate::machine::outcome::Outcome;
use crate::messages::{Applied, Consistency};
use crate::tables::{DUPLICATE_CODE, INDEX_NOT_READY_CODE};
use crate::toolchain::terminal::text;

/// Call a command or query of a typed machine
#[derive(Debug, Args)]
#[command(
    after_help = "Give arguments in order, or as NAME=VALUE. Strings, characters, base64, timestamps, \
        dates, UUIDs and cases without a value are bare words; all else is JSON. Leave out an option for \
        none. After `--`, words may begin with a hyphen.\n\n\
        A command is applied exactly once, also if nodes fail meanwhile. Within --timeout, a call waits for \
        an index that is being built, and for a limit on the rate. The answer goes \
        to standard output. Exits with 1 if the machine refuses or fails, and with 2 if the arguments do not \
        fit. `statehouse machine describe NAME` lists the functions.\n\nExamples:\n  \
        statehouse call bank transfer A B 30\n  \
        statehouse call bank transfer source=A target=B amount=30\n  \
        statehouse call bank deposit A 100 --idempotency-key order-4711\n  \
        statehouse call bank balance A --consistency local\n  \
        statehouse call bank balance A --watch\n  \
        statehouse call shop my-orders --as ann\n  \
        statehouse call db execute --file sql=schema.sql\n  \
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
    /// Read an argument from a file, or with NAME=- from standard input (repeatable). Bytes are taken as they
    /// are; text loses its byte-order mark, and a single line its line end
    #[arg(long = "file", value_name = "NAME=FILE", value_parser = named_file, conflicts_with = "arguments")]
    files: Vec<(String, String)>,
    /// All arguments as one JSON object
    #[arg(long, value_name = "TEXT|@FILE|-", conflicts_with = "words")]
    arguments: Option<OsString>,
    /// Apply a command once, however often it is called with this key (1 to 255 bytes; kept for 24 hours by
    /// default)
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Keep a query live: print its answer again whenever it changes. Refusals and crashes are printed too
    #[arg(long, conflicts_with = "idempotency_key")]
    watch: bool,
    /// With --watch, exit after this many answers, with the exit code of the last one
    #[arg(long, value_name = "COUNT", requires = "watch", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// With --watch, also run the query at this interval, such as 500ms
    #[arg(long, value_name = "TIME", requires = "watch", value_parser = duration::timeout)]
    refresh: Option<Duration>,
    /// Call as this end user of the login for development (`statehouse dev`, `statehouse module dev`)
    #[arg(long = "as", value_name = "NAME")]
    as_user: Option<String>,
    /// Further claims of that user's token, as a JSON object
    #[arg(long, value_name = "JSON", requires = "as_user")]
    claims: Option<String>,
    #[command(flatten)]
    freshness: Freshness,
}

fn named_file(word: &str) -> Result<(String, String), &'static str> {
    let pair = word.split_once('=').filter(|(name, file)| !name.is_empty() && !file.is_empty());
    pair.map(|(name, file)| (name.into(), file.into())).ok_or("write NAME=FILE, or NAME=- for standard input")
}

/// Reads a file as the word for an argument of the type `ty`.
fn read_word(ty: &Type, file: &str) -> anyhow::Result<String> {
    if let Type::Option(inner) = ty {
        return read_word(inner, file);
    }
    let (bytes, name) = match file {
        "-" => (text::read_stdin()?, "standard input"),
        _ => (text::read_file(file.as_ref())?, file),
    };
    if *ty == Type::Bytes {
        return Ok(BASE64.encode(bytes));
    }
    let content = text::decode(bytes, name)?;
    let mut lines = content.lines();
    Ok(lines.next().filter(|_| lines.next().is_none()).unwrap_or(&content).to_owned())
}

impl CallCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let consistency = self.freshness.consistency()?;
        let object = self.arguments.as_deref().map(payload::text).transpose()?;
        let client = self.client(global).await?;
        let is_local = matches!(consistency, Consistency::Local { .. });
        let interface = typed::interface(&client, &self.machine, is_local).await?;
        let (kind, function) = interface.function(&self.function).map_err(|why| self.mismatch(why))?;
        let request = match object {
            Some(object) => function.encode_arguments(object.as_bytes()),
            None => function.encode_command_line(&self.all_words(function)?),
        };
        let request = request.map_err(|why| self.mismatch(typed::with_signature(&why, function)))?;
        let (applied, reason) = match kind {
            FunctionKind::Command if self.watch => {
                bail!(Usage(format!("`{}` is a command: only a query takes --watch", function.name)));
            }
            FunctionKind::Query if self.watch && consistency != Consistency::Linearizable => {
                bail!(Usage("a live query begins with a linearizable read: leave out --consistency".into()));
            }
            FunctionKind::Query if self.watch => {
                return self.follow(global, &client, function, request).await;
            }
            FunctionKind::Command if consistency != Consistency::Linearizable => {
                bail!(Usage(format!("`{}` is a command: leave out --consistency", function.name)));
            }
            FunctionKind::Command => {
                let key = self.idempotency_key.as_deref();
                super::apply::apply_once(global, &client, &self.machine, request.into(), key).await?
            }
            FunctionKind::Query if self.idempotency_key.is_some() => {
                bail!(Usage(format!("`{}` is a query: leave out --idempotency-key", function.name)));
            }
            FunctionKind::Query => {
                let answered = client.query_with_retries(&self.machine, request, consistency).await?;
                let (index, revision) = (answered.index, answered.revision);
                (Applied { index, revision, outcome: answered.outcome.into() }, None)
            }
        };
        let reason = match &applied.outcome {
            Outcome::Refused(refusal) => self.explain_refusal(&client, refusal.code).await,
            _ => reason,
        };
        let at = (applied.index, applied.revision);
        typed::print_outcome(function, &applied.outcome, reason.as_deref(), at, global.json)
    }

    async fn client(&self, global: &Global) -> anyhow::Result<Client> {
        let Some(name) = self.as_user.clone() else { return global.client() };
        let (anonymous, claims) = (global.anonymous()?, self.claims.clone().unwrap_or_default());
        if !self.watch {
            let token = dev::token_for(&anonymous, "--as", &name, &claims).await?.token;
            return Ok(anonymous.with_token(&token)?);
        }
        // A stream outlasts its token.
        Ok(anonymous.clone().with_token_source(move || {
            let (anonymous, name, claims) = (anonymous.clone(), name.clone(), claims.clone());
            let convert =
                |why: anyhow::Error| why.downcast().unwrap_or_else(|why| Error::Invalid(format!("{why:#}")));
            async move {
                dev::token_for(&anonymous, "--as", &name, &claims)
                    .await
                    .map(|issued| issued.token)
                    .map_err(convert)
            }
        }))
    }

    /// Prints the answers of a live query.
    async fn follow(
        &self,
        global: &Global,
        client: &Client,
        function: &Function,
        request: Vec<u8>,
    ) -> anyhow::Result<()> {
        let (mut live, mut left) = (client.live(&self.machine).subscribe(request, self.refresh), self.limit);
        while let Some(response) = live.next().await {
            left = left.map(|left| left - 1);
            let (printed, is_answer) = match response {
                Ok(response) => {
                    let (at, is_answer) = ((response.index, response.revision), response.outcome.is_ok());
                    (
                        typed::print_outcome(function, &response.outcome.into(), None, at, global.json),
                        is_answer,
                    )
                }
                Err(why @ Error::Guest(_)) => (Err(why.into()), false),
                Err(why) => return Err(why.into()),
            };
            match printed {
                last if left == Some(0) => return last,
                // The output is closed.
                Err(why) if is_answer => return Err(why),
                Err(why) if !why.is::<AlreadyPrinted>() => {
                    output::notice(output::printable_lines(&format!("{why:#}")))
                }
                _ => {}
            }
        }
        bail!("the live query has ended")
    }

    /// Returns the reason of a refusal that comes from an index or a count, and prints the remedy.
    async fn explain_refusal(&self, client: &Client, code: u32) -> Option<String> {
        if !matches!(code, DUPLICATE_CODE | INDEX_NOT_READY_CODE) {
            return None;
        }
        // The refusal is reported even if this request fails.
        let reason = typed::description(client, &self.machine).await.ok()??.refusal_reason(code)?;
        if code == INDEX_NOT_READY_CODE {
            output::notice(format_args!(
                "note: nothing was changed. Call again after `statehouse table list {} --wait`",
                self.machine
            ));
        }
        Some(reason.into())
    }

    /// The words of the command line, and one for each `--file`.
    fn all_words(&self, function: &Function) -> anyhow::Result<Vec<String>> {
        if self.files.iter().filter(|(_, file)| file == "-").count() > 1 {
            bail!(Usage("only one --file can read standard input: put the others into files".into()));
        }
        let mut words = self.words.clone();
        for (name, file) in &self.files {
            let parameter =
                function.parameter(name).map_err(|why| self.mismatch(format!("--file: {why}")))?;
            words.push(format!("{name}={}", read_word(&parameter.ty, file)?));
        }
        Ok(words)
    }

    /// The error for a call that does not fit the machine's present interface.
    fn mismatch(&self, why: String) -> Usage {
        let Some(key) = &self.idempotency_key else { return Usage(why) };
        Usage(format!(
            "{why}\nNothing was sent. If the interface has changed, an earlier call with the key {key:?} may \
             have been applied: keep the key"
        ))
    }
}

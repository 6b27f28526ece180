//! `statehouse kv`: commands for the key-value machine, named as in etcd.

mod export;
mod import;
mod lock;
mod txn;

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::interface::BAD_CALL_CODE;
use crate::json::bytes_json;
use crate::kv::Call;
use crate::kv::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, KeyValue, PutRequest, RangeRequest,
    RangeResponse,
};
use anyhow::Context;
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};

use super::query::Freshness;
use super::{AlreadyPrinted, ExitCode, Global, duration, lease_id, output, payload};
use crate::client::{self, KvError, revision_of, span};

/// Use a machine of the module `builtin:kv`: a key-value store with revisions, like etcd
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse kv put colour green\n  \
        statehouse kv get colour\n  \
        statehouse kv get user/ --prefix --json\n  \
        statehouse kv --machine settings del user/ --prefix")]
pub struct Kv {
    /// The machine
    #[arg(long, value_name = "NAME", default_value = "kv", global = true)]
    machine: String,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Write a key; prints the revision
    #[command(after_help = format!("{}\n\n\
            Examples:\n  \
            statehouse kv put colour green\n  \
            statehouse kv put temperature -4\n  \
            statehouse kv put cert @server.pem\n  \
            date | statehouse kv put started -\n  \
            statehouse kv put owner @@alice             # the text @alice\n  \
            statehouse kv put session/7 open --ttl 30s", payload::VALUE_HELP))]
    Put(Put),
    /// Read a key; prints its value, or with --prefix a line for each key
    #[command(after_help = format!("Exits with 1 if the key does not exist; a prefix may have none.\n{}\n\n\
            Examples:\n  \
            statehouse kv get colour\n  \
            statehouse kv get cert > server.pem\n  \
            statehouse kv get user/ --prefix --limit 10\n  \
            statehouse kv get user/ --prefix --limit 10 --after user/bob   # the next page\n  \
            statehouse kv get user/ --prefix --keys-only\n  \
            statehouse kv get user/ --prefix --count\n  \
            statehouse kv get colour --rev 4 --json", output::RAW_HELP))]
    Get(Get),
    /// Delete a key; prints the number of deleted keys
    #[command(after_help = "A prefix is deleted at one revision, however many keys it has.\n\n\
            Examples:\n  \
            statehouse kv del colour\n  \
            statehouse kv del user/ --prefix\n  \
            statehouse kv del '' --prefix            # everything")]
    Del {
        /// The key
        key: OsString,
        /// Delete all keys that begin with it
        #[arg(long)]
        prefix: bool,
    },
    /// Compare and write in one transaction; prints the results as JSON
    #[command(after_help = txn::HELP)]
    Txn(txn::Txn),
    /// Wait for a lock, and run a command while holding it
    #[command(after_help = lock::HELP)]
    Lock(lock::Lock),
    /// Print keys and values as JSON lines, all from one revision
    #[command(after_help = export::HELP)]
    Export(export::KvExport),
    /// Write keys and values from JSON lines; prints the number of written keys
    #[command(after_help = import::HELP)]
    Import(import::KvImport),
    /// Delete the history before a revision
    #[command(after_help = "Examples:\n  statehouse kv compact 1000")]
    Compact {
        /// The oldest revision that can still be read
        #[arg(value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
        revision: i64,
    },
}

#[derive(Debug, Args)]
struct Put {
    /// The key; any bytes
    key: OsString,
    /// The value; any bytes
    #[arg(value_name = "TEXT|@FILE|-", allow_negative_numbers = true)]
    value: OsString,
    /// Delete the key after this time, unless it is written again: 500ms, 10s, 1m30s, 2h, 30d
    #[arg(long, value_name = "TIME", value_parser = duration::ttl_ms)]
    ttl: Option<u64>,
    /// Attach the key to this lease: it is deleted when the lease ends
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    #[arg(value_parser = lease_id::parse, allow_negative_numbers = true)]
    lease: Option<u64>,
}

#[derive(Debug, Args)]
struct Get {
    /// The key
    key: OsString,
    /// Read all keys that begin with it
    #[arg(long)]
    prefix: bool,
    /// Read the store as it was at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    rev: Option<i64>,
    /// Maximum number of keys
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(i64).range(1..))]
    limit: Option<i64>,
    /// Begin after this key: the last one of the page before
    #[arg(long, value_name = "KEY", requires = "prefix")]
    after: Option<OsString>,
    /// Print keys without their values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["limit", "keys_only"])]
    count: bool,
    #[command(flatten)]
    freshness: Freshness,
}

impl Kv {
    pub async fn run(self, global: &Global) -> anyhow::Result<ExitCode> {
        let machine = self.machine.clone();
        let result = self.send(global).await;
        if let Err(why) = &result
            && !global.json
            && why.to_string().starts_with(&format!("refused with code {BAD_CALL_CODE}"))
            && let Ok(Some(_)) = global.client()?.interface(&machine).await
        {
            anyhow::bail!(
                "the machine {machine:?} is typed, and `kv` is for machines of builtin:kv: use `statehouse \
                 table list {machine}` or `statehouse call {machine} FUNCTION`"
            );
        }
        result
    }

    async fn send(self, global: &Global) -> anyhow::Result<ExitCode> {
        let store = Store { global, machine: self.machine };
        match self.action {
            Action::Put(put) => store.put(put).await?,
            Action::Get(get) => store.get(get).await?,
            Action::Del { key, prefix } => store.delete(key.into_vec(), prefix).await?,
            Action::Export(export) => export.run(global, &store.machine).await?,
            Action::Import(import) => import.run(global, &store.machine).await?,
            Action::Lock(lock) => return lock.run(global, &store.machine).await,
            Action::Txn(txn) => output::json(&txn::answer_json(&store.apply(&txn.request()?).await?))?,
            Action::Compact { revision } => {
                let answer = store.apply(&CompactionRequest { revision, physical: false }).await?;
                let now = revision_of(answer.header.as_ref());
                global.print_if_json(json!({ "revision": now, "compacted": revision }))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// A machine of the module `builtin:kv`.
struct Store<'g> {
    global: &'g Global,
    machine: String,
}

impl Store<'_> {
    fn kv(&self) -> anyhow::Result<client::Kv> {
        Ok(client::Kv::without_retries(&self.global.client()?, &self.machine))
    }

    /// Sends a request through the log.
    async fn apply<C: Call>(&self, request: &C) -> anyhow::Result<C::Answer> {
        self.checked(self.kv()?.apply(request).await)
    }

    /// With `--json`, prints a refusal as data, like `apply` and `query`.
    fn checked<T>(&self, answer: Result<T, KvError>) -> anyhow::Result<T> {
        if let (true, Err(KvError::Refused(applied))) = (self.global.json, &answer) {
            output::outcome(&applied.outcome, (applied.index, applied.revision), true, false)?;
        }
        answer.map_err(describe)
    }

    async fn put(&self, put: Put) -> anyhow::Result<()> {
        let request = PutRequest::new(put.key.into_vec(), payload::value(&put.value)?);
        let request = PutRequest { ttl_ms: put.ttl, ..request.with_lease(put.lease.unwrap_or_default()) };
        let revision = revision_of(self.apply(&request).await?.header.as_ref());
        self.global.print(json!({ "revision": revision }), revision)
    }

    async fn delete(&self, key: Vec<u8>, prefix: bool) -> anyhow::Result<()> {
        let (key, range_end) = span(key, prefix);
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let kv = self.kv()?;
        let (answer, parts) = match kv.delete_range(&request).await {
            Err(why) if prefix && why.asks_for_parts() => self.delete_in_parts(&kv, request).await?,
            answer => (self.checked(answer)?, 1),
        };
        let revision = revision_of(answer.header.as_ref());
        let mut result = json!({ "revision": revision, "deleted": answer.deleted });
        if parts > 1 {
            result["parts"] = json!(parts);
        }
        self.global.print(result, answer.deleted)
    }

    /// Deletes a range with several commands, and shows the progress. Also returns the number of parts.
    async fn delete_in_parts(
        &self,
        kv: &client::Kv,
        request: DeleteRangeRequest,
    ) -> anyhow::Result<(DeleteRangeResponse, u64)> {
        if !self.global.json {
            output::notice(
                "this machine's module cannot delete so many keys at once, so they are deleted in parts: \
                 `statehouse machine upgrade NAME --module builtin:kv` mends that",
            );
        }
        let (progress, mut parts) = (progress("deleted")?, 0);
        let count = |keys| {
            parts += 1;
            progress.inc(keys);
        };
        let whole = kv.delete_in_parts(request, count).await.map_err(describe).with_context(|| {
            format!("stopped after deleting {} keys (repeat the command for the rest)", progress.position())
        })?;
        Ok((whole, parts))
    }

    async fn get(&self, get: Get) -> anyhow::Result<()> {
        let consistency = get.freshness.consistency()?;
        let (first, range_end) = span(get.key.as_bytes(), get.prefix);
        let after = get.after.as_ref().map(|after| [after.as_bytes(), &[0]].concat());
        let request = RangeRequest {
            key: after.map_or(first.clone(), |after| after.max(first)),
            range_end,
            limit: get.limit.unwrap_or_default(),
            revision: get.rev.unwrap_or_default(),
            keys_only: get.keys_only,
            count_only: get.count,
            ..RangeRequest::default()
        };
        let kv = self.kv()?.with_consistency(consistency);
        let found = match kv.query(&request, consistency).await {
            Err(why) if get.prefix && why.asks_for_parts() => {
                kv.range_in_pages(request).await.map_err(describe)?
            }
            answer => self.checked(answer)?.0,
        };
        if get.count {
            let result = json!({ "revision": found.revision(), "count": found.count });
            return self.global.print(result, found.count);
        }
        if self.global.json {
            output::json(&range_json(&found, get.keys_only))?;
        } else if get.prefix || get.keys_only {
            show_lines(&found, get.keys_only)?;
        } else if let Some(pair) = found.kvs.first() {
            output::raw(&pair.value)?;
        }
        match found.kvs.is_empty() && !get.prefix {
            true if self.global.json => Err(AlreadyPrinted.into()),
            true => {
                let key = output::printable(get.key.as_bytes());
                Err(anyhow::anyhow!("no key \"{key}\" in machine {:?}", self.machine))
            }
            false => Ok(()),
        }
    }
}

/// Converts a failure to the error that the command prints.
fn describe(error: KvError) -> anyhow::Error {
    match error {
        KvError::Failed(error) => error.into(),
        KvError::Refused(applied) => output::answer(&applied.outcome).expect_err("a refusal has no answer"),
    }
}

fn show_lines(found: &RangeResponse, keys_only: bool) -> anyhow::Result<()> {
    for pair in &found.kvs {
        let key = output::printable(&pair.key);
        match keys_only {
            true => output::line(key)?,
            false => output::line(format_args!("{key}\t{}", output::printable(&pair.value)))?,
        }
    }
    if found.more {
        let (shown, all) = (found.kvs.len(), found.count);
        output::notice(format_args!(
            "{shown} of {all} keys; --limit excluded the others: continue with --after and the last key"
        ));
    }
    Ok(())
}

/// Counts keys on standard error if that is a terminal, until the result is dropped.
fn progress(verb: &'static str) -> anyhow::Result<ProgressBar> {
    let style = ProgressStyle::with_template("{spinner} {elapsed} {human_pos} keys {msg}")?;
    Ok(ProgressBar::new_spinner().with_style(style).with_message(verb).with_finish(ProgressFinish::AndClear))
}

fn pair_json(pair: &KeyValue) -> Value {
    json!({
        "key": bytes_json(&pair.key),
        "value": bytes_json(&pair.value),
        "create_revision": pair.create_revision,
        "mod_revision": pair.mod_revision,
        "version": pair.version,
        "lease": pair.lease,
        "expires_at_ms": (pair.expires_at_ms != 0).then_some(pair.expires_at_ms),
    })
}

fn range_json(found: &RangeResponse, keys_only: bool) -> Value {
    let pair = |pair: &KeyValue| {
        let mut shown = pair_json(pair);
        if let Some(shown) = shown.as_object_mut().filter(|_| keys_only) {
            shown.remove("value");
        }
        shown
    };
    json!({
        "revision": found.revision(),
        "count": found.count,
        "more": found.more,
        "kvs": found.kvs.iter().map(pair).collect::<Vec<_>>(),
    })
}

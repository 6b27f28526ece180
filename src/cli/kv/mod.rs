//! `statehouse kv`: commands for the key-value machine, named as in etcd.

mod export;
mod import;
mod lock;
mod parts;
mod txn;

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::json::bytes_json;
use crate::kv::Call;
use crate::kv::messages::{
    CompactionRequest, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse, ResponseHeader,
};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};

use self::parts::Parts;
use super::query::Freshness;
use super::{AlreadyPrinted, Global, duration, lease_id, output, payload};
use crate::cli::ExitCode;
use crate::machine::outcome::Outcome;
use crate::node::types::Applied;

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
    #[command(after_help = "A prefix with too many keys for one command is deleted in parts, in key order, \
            with a notice on standard error. Each part is atomic; the whole is not.\n\n\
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
        let store = Store { global, machine: self.machine };
        if let Action::Lock(lock) = self.action {
            return lock.run(global, &store.machine).await;
        }
        store.act(self.action).await.map(|()| ExitCode::SUCCESS)
    }
}

/// A machine of the module `builtin:kv`.
struct Store<'g> {
    global: &'g Global,
    machine: String,
}

impl Store<'_> {
    async fn act(&self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Put(put) => self.put(put).await,
            Action::Get(get) => self.get(get).await,
            Action::Del { key, prefix } => self.delete(key.into_vec(), prefix).await,
            Action::Export(export) => export.run(self.global, &self.machine).await,
            Action::Import(import) => import.run(self.global, &self.machine).await,
            Action::Lock(_) => unreachable!("`run` handles this command"),
            Action::Txn(txn) => {
                let answer = self.apply(&txn.request()?).await?;
                output::json(&txn::answer_json(&answer))?;
                Ok(())
            }
            Action::Compact { revision } => {
                let answer = self.apply(&CompactionRequest { revision, physical: false }).await?;
                let now = revision_of(answer.header.as_ref());
                if self.global.json {
                    output::json(&json!({ "revision": now, "compacted": revision }))?;
                }
                Ok(())
            }
        }
    }

    /// Sends a request through the log.
    async fn apply<C: Call>(&self, request: &C) -> anyhow::Result<C::Answer> {
        let applied = self.global.client()?.apply(&self.machine, request.to_envelope()).await?;
        self.answer::<C>(&applied)
    }

    fn answer<C: Call>(&self, applied: &Applied) -> anyhow::Result<C::Answer> {
        self.check(&applied.outcome, || {
            output::outcome(&applied.outcome, (applied.index, applied.revision), true, false)
        })?;
        Ok(C::answer(output::answer(&applied.outcome)?)?)
    }

    /// With `--json`, prints a refusal as data, like `apply` and `query`.
    fn check(&self, outcome: &Outcome, show: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let refused = !matches!(outcome, Outcome::Ok(_));
        if self.global.json && refused { show() } else { Ok(()) }
    }

    async fn put(&self, put: Put) -> anyhow::Result<()> {
        let request = PutRequest {
            key: put.key.into_vec(),
            value: payload::value(&put.value)?.into(),
            // The same 64 bits, as etcd has them.
            lease: put.lease.unwrap_or_default() as i64,
            ttl_ms: put.ttl,
            ..PutRequest::default()
        };
        let answer = self.apply(&request).await?;
        let revision = revision_of(answer.header.as_ref());
        if self.global.json {
            output::json(&json!({ "revision": revision }))?;
        } else {
            output::line(revision)?;
        }
        Ok(())
    }

    async fn delete(&self, key: Vec<u8>, prefix: bool) -> anyhow::Result<()> {
        let (key, range_end) = span(key, prefix);
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let client = self.global.client()?;
        let applied = client.apply(&self.machine, request.to_envelope()).await?;
        let (answer, parts) = match prefix && parts::asks_for_parts(&applied.outcome) {
            true => {
                if !self.global.json {
                    output::tell("too many keys for one command: deleting in parts, each of them atomic");
                }
                Parts::of(&client, &self.machine).delete(request).await?
            }
            false => (self.answer::<DeleteRangeRequest>(&applied)?, 1),
        };
        let revision = revision_of(answer.header.as_ref());
        if self.global.json {
            let mut result = json!({ "revision": revision, "deleted": answer.deleted });
            if parts > 1 {
                result["parts"] = json!(parts);
            }
            output::json(&result)?;
        } else {
            output::line(answer.deleted)?;
        }
        Ok(())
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
        let client = self.global.client()?;
        let answered = client.query(&self.machine, request.to_envelope(), consistency).await?;
        let outcome = answered.outcome.into();
        let found = if get.prefix && parts::asks_for_parts(&outcome) {
            Parts::of(&client, &self.machine).range(request, consistency).await?
        } else {
            let at = (answered.index, answered.revision);
            self.check(&outcome, || output::outcome(&outcome, at, true, false))?;
            RangeRequest::answer(output::answer(&outcome)?)?
        };
        if get.count {
            let (revision, count) = (revision_of(found.header.as_ref()), found.count);
            return match self.global.json {
                true => Ok(output::json(&json!({ "revision": revision, "count": count }))?),
                false => Ok(output::line(count)?),
            };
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
        output::tell(format_args!(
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

fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map(|header| header.revision).unwrap_or_default()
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
        "revision": revision_of(found.header.as_ref()),
        "count": found.count,
        "more": found.more,
        "kvs": found.kvs.iter().map(pair).collect::<Vec<_>>(),
    })
}

/// Returns the key and the end of a range: a single key with an empty end, or all keys with a prefix.
fn span(key: impl Into<Vec<u8>>, prefix: bool) -> (Vec<u8>, Vec<u8>) {
    let key = key.into();
    if !prefix {
        return (key, Vec::new());
    }
    let mut end = key.clone();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    // Two empty values would be a missing key. In etcd, one zero byte is the first key, or no end.
    let or_zero = |bytes: Vec<u8>| if bytes.is_empty() { vec![0] } else { bytes };
    (or_zero(key), or_zero(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_first_key_without_it() {
        assert_eq!(span("ab", false), (b"ab".to_vec(), vec![]));
        assert_eq!(span("ab", true), (b"ab".to_vec(), b"ac".to_vec()));
        assert_eq!(span([b'a', 0xff], true), (vec![b'a', 0xff], b"b".to_vec()));
        assert_eq!(span([0xff, 0xff], true), (vec![0xff, 0xff], vec![0]));
        assert_eq!(span("", true), (vec![0], vec![0]));
    }
}

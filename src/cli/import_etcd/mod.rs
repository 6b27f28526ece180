//! `statehouse import-etcd`: imports the keys and leases of an etcd into a kv machine.
//!
//! Promises: nothing is written before all data was read and checked against the limits; all written data is
//! read back and compared before the import succeeds; and repeating an import does no harm. Must never skip a
//! key silently: the keys that are left out are counted.
//!
//! # Layout
//! - `source`: the data to import, from a file or an etcd; `endpoint`: reads a running etcd
//! - `target`: writes to the machine; `verify`: compares both sides

mod endpoint;
mod source;
mod target;
mod verify;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use self::source::ImportData;
use self::target::Target;
use self::verify::Compared;
use super::{Global, Usage, output};
use crate::address;
use crate::client::Dialer;
use crate::kv::messages::RangeRequest;
use crate::tls::TlsFiles;

/// Import the keys and leases of an etcd into a kv machine
#[derive(Debug, Args)]
#[command(after_help = "Imported are all current keys with their values and leases, and all leases with \
        their ids and times to live, which start again. Keys are created in the order in which etcd created \
        them, so locks, elections and queues keep their order.\n\n\
        Not imported are older versions of keys, the numbers of revisions and versions, members, users, \
        roles and alarms. Revisions continue above those of etcd, so watches must start again.\n\n\
        Stop all writes to the etcd and to the machine during the import. At the end both sides are read and \
        compared. If the import is interrupted, run it again with --merge.\n\n\
        Examples:\n  \
        etcdctl snapshot save etcd.db && statehouse import-etcd etcd.db\n  \
        statehouse import-etcd 10.0.0.1:2379 --machine settings\n  \
        statehouse import-etcd /var/lib/etcd/member/snap/db    # of a stopped etcd")]
pub struct ImportEtcd {
    /// A snapshot or a database file of etcd, or the client address of a running etcd: HOST:PORT or
    /// https://HOST:PORT
    source: String,
    /// Connect to the etcd with TLS, and trust this authority (PEM)
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// Certificate with which to connect to an etcd that asks for one (PEM)
    #[arg(long, value_name = "FILE")]
    etcd_cert: Option<PathBuf>,
    /// Private key of --etcd-cert
    #[arg(long, value_name = "FILE")]
    etcd_key: Option<PathBuf>,
    /// The machine to import into, which runs the module builtin:kv
    #[arg(long, value_name = "NAME", default_value = "kv")]
    machine: String,
    /// Import into a machine that has keys or leases already; keys with the same name are overwritten
    #[arg(long)]
    merge: bool,
}

impl ImportEtcd {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let mut target = Target::open(global.client()?, &self.machine, self.merge).await?;
        let source = self.read(global).await?;
        target.check(&source)?;
        target.skip_revisions(&source).await?;
        let order = source.in_order_of_creation();
        let compared = {
            let bring = async {
                target.grant(&source).await?;
                target.put(&source, &order).await?;
                verify::compare(&target, &source, &order).await
            };
            tokio::select! {
                compared = bring => compared?,
                // The shortest lease must not expire before its keys are written.
                ended = target.keep_alive(&source) => return Err(ended),
            }
        };
        self.report(global, &source, &compared)
    }

    async fn read(&self, global: &Global) -> anyhow::Result<ImportData> {
        let is_url = ["http://", "https://"].iter().any(|scheme| self.source.starts_with(scheme));
        let path = Path::new(&self.source);
        if !is_url && path.exists() {
            return ImportData::of_file(path).with_context(|| format!("cannot import {}", path.display()));
        }
        let address = match address::server(&self.source) {
            Ok(address) => address,
            Err(why) if is_url => bail!(Usage(why)),
            Err(_) => {
                let source = output::printable(self.source.as_bytes());
                bail!("there is no file {source}, and it is not the HOST:PORT of an etcd either");
            }
        };
        let tls = TlsFiles {
            certificate: self.etcd_cert.clone(),
            key: self.etcd_key.clone(),
            authorities: self.etcd_ca.iter().cloned().collect(),
        };
        endpoint::read(Dialer::new(tls).peer(&address)?, global.timeout).await
    }

    fn report(&self, global: &Global, source: &ImportData, compared: &Compared) -> anyhow::Result<()> {
        let (keys, leases, hash) = (source.keys.len(), source.leases.len(), compared.hash.to_hex());
        if global.json {
            return Ok(output::json(&json!({
                "machine": self.machine,
                "keys": keys,
                "leases": leases,
                "blake3": hash.as_str(),
                "machine_revision": compared.revision,
                "etcd_revision": source.revision,
                "keys_of_ended_leases": source.ended,
                "keys_without_their_lease": source.unleased,
                "other_keys_of_machine": compared.others,
            }))?);
        }
        output::line(format_args!(
            "{keys} keys and {leases} leases of revision {} are in machine {:?}, and the same on both sides:",
            source.revision, self.machine
        ))?;
        output::line(format_args!("blake3 {hash}"))?;
        let notes = [
            (source.ended, "keys were left out, because their leases ended while etcd was read"),
            (source.unleased, "keys were imported without their lease, which etcd no longer had"),
            (compared.others, "other keys were in the machine already, and are unchanged"),
        ];
        for (count, text) in notes.into_iter().filter(|(count, _)| *count > 0) {
            output::notice(format_args!("{count} {text}"));
        }
        Ok(())
    }
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() }
}

/// Creates a progress bar, which is visible only on a terminal.
fn bar(total: usize, unit: &str, doing: &str) -> anyhow::Result<ProgressBar> {
    let template = match unit {
        "bytes" => "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {wide_msg}".to_owned(),
        // The total is unknown.
        unit if total == 0 => format!("{{spinner}} {{human_pos}} {unit} {{per_sec}} {{wide_msg}}"),
        unit => format!("{{bar:30}} {{human_pos}}/{{human_len}} {unit} {{per_sec}} {{wide_msg}}"),
    };
    let style = ProgressStyle::with_template(&template)?;
    Ok(ProgressBar::new(total as u64).with_style(style).with_message(doing.to_owned()))
}

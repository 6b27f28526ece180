//! `statehouse lease`: grants, renews, revokes and shows leases.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{AlreadyPrinted, Global, duration, lease_id, output};
use crate::client::Client;
use crate::error::Error;
use crate::json::bytes_json;
use crate::messages::LeaseInfo;

/// Grant, renew, revoke and show leases of a machine
#[derive(Debug, Args)]
#[command(
    after_help = "A lease expires after its time to live, unless it is renewed before. The kv machine then \
    deletes the keys that are attached to it.\n\n\
    An ID has decimal digits, as this program prints it, or 16 hexadecimal digits, as etcdctl does.\n\n\
    Examples:\n  \
    statehouse lease grant --ttl 30s\n  \
    statehouse kv put worker/1 up --lease 7\n  \
    statehouse lease keep-alive 7\n  \
    statehouse lease show 7"
)]
pub struct LeaseCommand {
    /// Name of the machine
    #[arg(long, value_name = "NAME", default_value = "kv", global = true)]
    machine: String,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Grant a lease and print its id
    #[command(after_help = "Examples:\n  \
        statehouse lease grant\n  \
        statehouse lease grant --ttl 30s --id 7 --machine kv")]
    Grant {
        /// Time to live without renewal: 500ms, 10s, 5m, 2h, 30d
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::lease_ttl_ms)]
        ttl: u64,
        /// Id of the lease, which no other lease may have [default: a random id]
        #[arg(long, value_name = "ID", value_parser = lease_id::parse, allow_negative_numbers = true)]
        id: Option<u64>,
    },
    /// Renew leases once, and print the time to live of each
    #[command(after_help = "Exits with 1 if one of them has ended.\n\n\
        Examples:\n  statehouse lease renew 7 8")]
    Renew(Leases),
    /// Renew leases until interrupted; exits with 1 if one of them ends
    #[command(after_help = "Examples:\n  statehouse lease keep-alive 7")]
    KeepAlive(Leases),
    /// Revoke a lease, which ends it at once
    #[command(after_help = "Examples:\n  statehouse lease revoke 7")]
    Revoke {
        /// Id of the lease
        #[arg(value_parser = lease_id::parse, allow_negative_numbers = true)]
        id: u64,
    },
    /// Show a lease with its remaining time and its keys
    #[command(after_help = "Examples:\n  statehouse lease show 7 --json")]
    Show {
        /// Id of the lease
        #[arg(value_parser = lease_id::parse, allow_negative_numbers = true)]
        id: u64,
    },
    /// List all leases
    #[command(after_help = "Examples:\n  statehouse lease list --machine kv")]
    List,
}

#[derive(Debug, Args)]
struct Leases {
    /// Ids of the leases
    #[arg(value_name = "ID", required = true, value_parser = lease_id::parse, allow_negative_numbers = true)]
    ids: Vec<u64>,
}

impl LeaseCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let (client, machine) = (global.client()?, &self.machine);
        match self.action {
            Action::Grant { ttl, id } => {
                let id = client.grant_lease(machine, Duration::from_millis(ttl), id).await?;
                global.print(json!({ "id": id as i64, "ttl_ms": ttl }), lease_id::shown(id))
            }
            Action::Renew(Leases { ids }) => {
                let lives = client.renew_leases(machine, &ids).await?;
                show_renewed(global, &ids, &lives)
            }
            Action::KeepAlive(Leases { ids }) => keep_alive(&client, machine, &ids).await,
            Action::Revoke { id } => {
                client.revoke_lease(machine, id).await?;
                global.print_if_json(json!({ "revoked": id as i64 }))
            }
            Action::Show { id } => show(global, &client.lease(machine, id).await?),
            Action::List => list(global, &client.leases(machine).await?),
        }
    }
}

fn show_renewed(global: &Global, ids: &[u64], lives: &[Option<Duration>]) -> anyhow::Result<()> {
    if global.json {
        let ttls_ms = lives.iter().map(|ttl| ttl.map(|ttl| ttl.as_millis() as u64));
        let rows = ids.iter().zip(ttls_ms).map(|(id, ttl_ms)| json!({ "id": *id as i64, "ttl_ms": ttl_ms }));
        output::json(&Value::Array(rows.collect()))?;
        return if lives.contains(&None) { Err(AlreadyPrinted.into()) } else { Ok(()) };
    }
    for (id, ttl) in ids.iter().zip(lives) {
        if let Some(ttl) = ttl {
            output::line(format_args!("{}\t{ttl:?}", lease_id::shown(*id)))?;
        }
    }
    check_alive(ids, lives)
}

/// Renews leases at a third of their shortest time to live, until one of them has ended. Retries after
/// all errors except those that repeating cannot cure: `NotFound`, `Invalid`, `TooLarge`.
async fn keep_alive(client: &Client, machine: &str, ids: &[u64]) -> anyhow::Result<()> {
    loop {
        let pause = match client.renew_leases(machine, ids).await {
            Ok(lives) => {
                check_alive(ids, &lives)?;
                lives.into_iter().flatten().min().unwrap_or_default() / RENEWALS
            }
            Err(why @ (Error::NotFound(_) | Error::Invalid(_) | Error::TooLarge(_))) => {
                return Err(why.into());
            }
            Err(why) => {
                tracing::warn!(%why, "cannot renew the leases; retrying");
                PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Renewals within the time to live of a lease.
const RENEWALS: u32 = 3;

/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(200);

/// Fails if a renewal found that some of the leases have ended.
fn check_alive(ids: &[u64], lives: &[Option<Duration>]) -> anyhow::Result<()> {
    let ended = ids.iter().zip(lives).filter(|(_, ttl)| ttl.is_none());
    let ended: Vec<String> = ended.map(|(&id, _)| lease_id::shown(id)).collect();
    anyhow::ensure!(
        ended.is_empty(),
        "cannot renew leases that have ended, never existed, or belong to the machine: {}",
        ended.join(", ")
    );
    Ok(())
}

fn show(global: &Global, lease: &LeaseInfo) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&lease_json(lease, true))?);
    }
    output::line(format_args!("id         {}", lease_id::shown(lease.id)))?;
    output::line(format_args!("ttl        {}", seconds(lease.ttl_ms)))?;
    output::line(format_args!("remaining  {}", seconds(lease.remaining_ms)))?;
    output::line(format_args!("kind       {}", kind(lease)))?;
    if !lease.owner.is_empty() {
        output::line(format_args!("owner      {}", output::printable(lease.owner.as_bytes())))?;
    }
    for key in &lease.keys {
        output::line(format_args!("key        {}", output::printable(key)))?;
    }
    if lease.more_keys {
        output::notice(format_args!("the lease has more keys than these {}", lease.keys.len()));
    }
    Ok(())
}

fn list(global: &Global, leases: &[LeaseInfo]) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&leases.iter().map(|lease| lease_json(lease, false)).collect())?);
    }
    let row = |lease: &LeaseInfo| {
        let (ttl, left) = (seconds(lease.ttl_ms), seconds(lease.remaining_ms));
        vec![lease_id::shown(lease.id), ttl, left, kind(lease).to_owned()]
    };
    output::table_of(&["ID", "TTL", "REMAINING", "KIND"], leases, row)
}

fn kind(lease: &LeaseInfo) -> &'static str {
    match (lease.of_machine, lease.is_session) {
        (true, _) => "machine",
        (false, true) => "session",
        (false, false) => "client",
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03}s", ms / 1_000, ms % 1_000)
}

fn lease_json(lease: &LeaseInfo, with_keys: bool) -> Value {
    let mut value = json!({
        "id": lease.id as i64,
        "ttl_ms": lease.ttl_ms,
        "remaining_ms": lease.remaining_ms,
        "kind": kind(lease),
    });
    if !lease.owner.is_empty() {
        value["owner"] = json!(lease.owner);
    }
    if with_keys {
        value["keys"] = lease.keys.iter().map(|key| bytes_json(key)).collect();
        value["more_keys"] = json!(lease.more_keys);
    }
    value
}

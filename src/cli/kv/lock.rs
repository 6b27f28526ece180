//! `statehouse kv lock`: runs a command while holding a lock, with a fencing token.
//!
//! A lock is lost if its lease could not be renewed within its time to live. The command then receives
//! SIGTERM: at the latest when, by this computer's clock, the time to live has passed since the last
//! successful renewal was sent, and so before another client can get the lock. If this process is paused, the
//! signal is late: the token protects against that.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use crate::cli::signals::Signals;
use clap::Args;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use super::describe;
use crate::cli::{ExitCode, Global, duration, output};
use crate::client::{Kv, KvError, LockTicket};
use crate::error::Error;

pub const HELP: &str = "\
The command's environment has STATEHOUSE_LOCK_KEY, STATEHOUSE_LOCK_TOKEN and STATEHOUSE_LOCK_LEASE.
Tokens increase from holder to holder, so a resource that remembers the highest token can refuse a holder
that has lost the lock without noticing. The kv machine can compare key and token in a transaction:
  {\"compare\": [{\"key\": \"$STATEHOUSE_LOCK_KEY\", \"target\": \"mod_revision\", \"is\": \"=\",
               \"value\": $STATEHOUSE_LOCK_TOKEN}],
   \"success\": [{\"put\": {\"key\": \"result\", \"value\": \"mine\"}}]}

Exits with the exit code of the command, or with 1 if the lock was lost; the command then receives SIGTERM.

Examples:
  statehouse kv lock nightly -- ./report.sh
  statehouse kv lock migration --ttl 30s --wait 5m -- ./migrate --all";

#[derive(Debug, Args)]
pub struct Lock {
    /// Name of the lock; any bytes
    name: OsString,
    /// Time after which another client can get the lock if this one stops renewing it: 500ms, 10s, 5m
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration::lock_ttl_ms)]
    ttl: u64,
    /// Give up if the lock is not free within this time [default: never]
    #[arg(long, value_name = "TIME", value_parser = duration::ttl_ms)]
    wait: Option<u64>,
    /// The command to run while holding the lock
    #[arg(value_name = "COMMAND", required = true, last = true)]
    command: Vec<OsString>,
}

impl Lock {
    pub async fn run(self, global: &Global, machine: &str) -> anyhow::Result<ExitCode> {
        let ttl = Duration::from_millis(self.ttl);
        let kv = Kv::without_retries(&global.client()?, machine);
        let ticket = LockTicket::new(&kv, self.name.as_bytes(), ttl).await?;
        let held = self.take_and_run(&ticket).await;
        if let Err(why) = ticket.release().await {
            tracing::warn!(%why, "cannot release the lock; it is free when its lease expires");
        }
        held
    }

    async fn take_and_run(&self, ticket: &LockTicket) -> anyhow::Result<ExitCode> {
        let mut signals = Signals::catch()?;
        let timeout = self.wait.map(Duration::from_millis);
        let token = tokio::select! {
            token = ticket.acquire() => token.map_err(not_acquired)?,
            () = no_longer_than(timeout) => anyhow::bail!(
                "the lock \"{}\" was not free within {} ms: try again, or use a longer --wait",
                output::printable(self.name.as_bytes()),
                self.wait.unwrap_or_default()
            ),
            signal = signals.next() => return Ok(ExitCode::from(128 + signal.as_raw() as u8)),
        };
        let child = self.start(ticket, token)?;
        watch_over(child, ticket, &mut signals).await
    }

    fn start(&self, ticket: &LockTicket, token: i64) -> anyhow::Result<Child> {
        let (program, arguments) = self.command.split_first().expect("the command line requires one");
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("STATEHOUSE_LOCK_KEY", OsStr::from_bytes(ticket.key()))
            .env("STATEHOUSE_LOCK_TOKEN", token.to_string())
            .env("STATEHOUSE_LOCK_LEASE", ticket.lease().id().to_string());
        let shown = output::printable(program.as_bytes());
        command.spawn().map_err(|e| anyhow::anyhow!("cannot run {shown}: {e}"))
    }
}

/// Converts the failure to get a lock. Other temporary errors are retried, so `Unavailable` means that the
/// place in the queue was lost, which `--json` reports as `FAILED`.
fn not_acquired(why: KvError) -> anyhow::Error {
    match why {
        KvError::Failed(Error::Unavailable(lost)) => anyhow::anyhow!(lost),
        why => describe(why),
    }
}

async fn no_longer_than(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}

/// Waits until the command ends, and forwards SIGTERM to it. If the lock is lost, ends the command.
async fn watch_over(
    mut child: Child,
    ticket: &LockTicket,
    signals: &mut Signals,
) -> anyhow::Result<ExitCode> {
    let lost = loop {
        tokio::select! {
            ended = child.wait() => return Ok(code_of(ended?)),
            why = ticket.lease().ended() => break why,
            // A terminal sends SIGINT to the command as well.
            signal = signals.next() => if signal == Signal::TERM { send_signal(&child, signal) },
        }
    };
    output::notice(format_args!("the lock was lost: {lost}; sending SIGTERM to the command"));
    send_signal(&child, Signal::TERM);
    loop {
        tokio::select! {
            ended = child.wait() => { ended?; break }
            signal = signals.next() => send_signal(&child, signal),
        }
    }
    Err(anyhow::anyhow!("the lock was lost while the command ran: {lost}"))
}

fn send_signal(child: &Child, signal: Signal) {
    let Some(id) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else { return };
    // The command was not waited for yet, so no other process can have its id.
    if let Err(why) = rustix::process::kill_process(id, signal) {
        tracing::warn!(%why, "cannot send a signal to the command");
    }
}

/// The exit code that a shell would return.
fn code_of(status: ExitStatus) -> ExitCode {
    match (status.code(), status.signal()) {
        (Some(code), _) => ExitCode::from(code as u8),
        (None, signal) => ExitCode::from(128u8.saturating_add(signal.unwrap_or_default() as u8)),
    }
}

//! The signals that ask a command to end, SIGTERM and SIGINT, and SIGHUP, which a node ignores.

use anyhow::Context;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};

/// Catches both signals until this is dropped.
pub struct Signals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl Signals {
    pub fn catch() -> anyhow::Result<Signals> {
        let catch = |kind| signal(kind).context("cannot catch signals");
        Ok(Signals { terminate: catch(SignalKind::terminate())?, interrupt: catch(SignalKind::interrupt())? })
    }

    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}

/// Keeps SIGHUP from ending the process. Supervisors send it to ask for a reload.
pub fn ignore_hangups() -> anyhow::Result<()> {
    let mut hangups = signal(SignalKind::hangup()).context("cannot catch signals")?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::info!(
                "SIGHUP: certificates are reloaded when they change; other settings need a restart"
            );
        }
    });
    Ok(())
}

/// The signal's name, for messages.
pub fn name(signal: Signal) -> &'static str {
    if signal == Signal::TERM { "SIGTERM" } else { "SIGINT" }
}

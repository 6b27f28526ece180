//! Starts the program again in its own process, after a node has stopped because its state or code is
//! damaged, or its disk has failed a read. The start then heals it, also without a supervisor.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::ExitCode;
use super::signals::{self, Signals};
use crate::node::Node;
use crate::toolchain::compiler::THIS_PROGRAM;

/// The number of restarts in a row. Set in a process that has started again.
const VARIABLE: &str = "STATEHOUSE_RESTARTED";

/// A node that has served for this long begins the count again.
const STABLE: Duration = Duration::from_secs(60);

/// The first restart follows at once. The pause before each further one doubles, up to 8 s.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_DOUBLINGS: u32 = 3;

pub fn has_restarted() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Returns `error` if a restart cannot heal it, or after a signal. It has ended a node that had `served`.
pub async fn if_healable(error: anyhow::Error, served: Duration) -> anyhow::Result<ExitCode> {
    let text = format!("{error:#}");
    if !Node::heals_at_start(&text) {
        return Err(error);
    }
    let restarts = std::env::var(VARIABLE).ok().and_then(|count| count.parse::<u32>().ok());
    let restarts = restarts.filter(|_| served < STABLE).unwrap_or(0);
    let pause =
        restarts.checked_sub(1).map_or(Duration::ZERO, |more| PAUSE * (1 << more.min(PAUSE_DOUBLINGS)));
    let attempt = restarts.saturating_add(1);
    tracing::warn!(error = text, attempt, ?pause, "starting again to heal the damage");
    let mut signals = Signals::catch()?;
    if let Ok(signal) = tokio::time::timeout(pause, signals.next()).await {
        return Err(error.context(format!("received {} before the next start", signals::name(signal))));
    }
    // The process is named after this path, which is gone if the program's file was replaced.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or(THIS_PROGRAM.into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let refusal = command.env(VARIABLE, attempt.to_string()).exec();
    tracing::error!(error = %refusal, "cannot start again");
    Err(error)
}

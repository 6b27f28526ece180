//! Starts the program again in its own process, after a node has stopped because its state is damaged. The
//! start then heals it, also without a supervisor.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::error::Error;
use crate::node::Node;
use crate::time::Clock;
use crate::toolchain::compiler::THIS_PROGRAM;

/// Counts the restarts in quick succession.
const COUNT_VARIABLE: &str = "STATEHOUSE_RESTARTS";

/// A node that fails this often in a row, each time within the second number's time, stays down.
const RESTARTS_MAX: u32 = 3;
const QUICK_FAILURE_MS: u64 = 60_000;

/// The restarts that have led to this run.
pub fn count() -> u32 {
    std::env::var(COUNT_VARIABLE).ok().and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// Does not return if `error` has ended a run, since `begun`, whose damage a restart can heal.
pub fn if_damaged(error: &anyhow::Error, data_dir: &Path, begun: Clock) {
    let restarts = if begun.now().monotonic_ms < QUICK_FAILURE_MS { count() } else { 0 };
    // `Damaged` is the verdict of a start that has tried.
    let is_final = matches!(error.downcast_ref(), Some(Error::Damaged(_))) || restarts >= RESTARTS_MAX;
    if is_final || !Node::needs_salvage(data_dir) {
        return;
    }
    tracing::warn!(error = format!("{error:#}"), "starting again to heal the damaged state");
    // The process is named after this path, which is gone if the program's file was replaced.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or(THIS_PROGRAM.into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = command.env(COUNT_VARIABLE, (restarts + 1).to_string()).exec();
    tracing::error!(%error, "cannot start again");
}

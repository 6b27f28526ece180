//! Starts the program again in its own process, after a node has stopped because its state or code is
//! damaged. The start then heals it, also without a supervisor.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::error::Error;
use crate::node::Node;
use crate::toolchain::compiler::THIS_PROGRAM;

/// Set in a process that has started again.
const VARIABLE: &str = "STATEHOUSE_RESTARTED";

pub fn has_restarted() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Does not return if `error` has ended a run whose damage a restart can heal.
pub fn if_damaged(error: &anyhow::Error, data_dir: &Path) {
    let text = format!("{error:#}");
    let is_healable = Node::needs_salvage(data_dir) || Node::needs_compilation(&text);
    // `Damaged` is the verdict of a start that has tried.
    if matches!(error.downcast_ref(), Some(Error::Damaged(_))) || !is_healable {
        return;
    }
    tracing::warn!(error = text, "starting again to heal the damage");
    // The process is named after this path, which is gone if the program's file was replaced.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or(THIS_PROGRAM.into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = command.env(VARIABLE, "1").exec();
    tracing::error!(%error, "cannot start again");
}

//! Runs a build or a check as a child process that can be cancelled together with the tools that it started.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group, umask};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::toolchain::compiler::this_program;

/// Time for the tools of a cancelled job to clean up, before they are killed.
const GRACE: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_millis(5);

/// Creates the commands of jobs.
#[derive(Clone)]
pub struct Launcher {
    program: PathBuf,
    /// The user's file mode mask. The node narrows that of this process.
    mask: Mode,
    /// Whether jobs compile to draft code.
    is_draft: bool,
}

impl Launcher {
    /// Must be called before the node starts.
    pub fn new() -> anyhow::Result<Launcher> {
        let mask = umask(Mode::RWXG | Mode::RWXO);
        umask(mask);
        Ok(Launcher { program: this_program()?, mask, is_draft: false })
    }

    pub fn with_draft(self, is_draft: bool) -> Launcher {
        Launcher { is_draft, ..self }
    }

    /// Creates the command `statehouse module SUBCOMMAND`, in a process group of its own.
    pub fn command(&self, subcommand: &str) -> Command {
        let mut command = self.tool(std::process::Command::new(&self.program));
        command.arg0("statehouse").args(["module", subcommand]).stdin(Stdio::null());
        command.args(self.is_draft.then_some("--draft"));
        command
    }

    /// Gives any command a process group of its own, and the user's mask.
    pub fn tool(&self, command: std::process::Command) -> Command {
        let mut command = Command::from(command);
        command.process_group(0);
        let mask = self.mask;
        let prepare = move || -> io::Result<()> {
            umask(mask);
            #[cfg(target_os = "linux")]
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            Ok(())
        };
        // SAFETY: between fork and exec, the closure makes only system calls: it neither allocates nor locks.
        unsafe { command.pre_exec(prepare) };
        command
    }
}

/// A running job. Dropping it ends all its processes, and blocks until they are gone.
pub struct Job {
    child: Child,
}

impl Job {
    /// Starts a command of a [`Launcher`].
    pub fn start(command: &mut Command) -> anyhow::Result<Job> {
        Ok(Job { child: command.spawn().context("cannot start a child process")? })
    }

    /// Takes the job's standard input and output, if both are piped.
    pub fn take_pipes(&mut self) -> Option<(ChildStdin, ChildStdout)> {
        self.child.stdin.take().zip(self.child.stdout.take())
    }

    /// Waits for the job's end, and returns whether it succeeded. Cancel safe.
    pub async fn succeeded(&mut self) -> anyhow::Result<bool> {
        Ok(self.child.wait().await.context("cannot wait for a child process")?.success())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // A job that has ended has no id.
        let Some(group) = self.child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) else { return };
        // These calls fail only if the processes are gone already.
        let _ = kill_process_group(group, Signal::TERM);
        for _ in 0..GRACE.as_millis() / LOOK_INTERVAL.as_millis() {
            if !matches!(self.child.try_wait(), Ok(None)) && test_kill_process_group(group).is_err() {
                return;
            }
            std::thread::sleep(LOOK_INTERVAL);
        }
        let _ = kill_process_group(group, Signal::KILL);
    }
}

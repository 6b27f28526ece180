//! The loop of `module dev`: builds, deploys and checks, and begins again after a save.

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Stdio;

use super::checks::Checks;
use super::job::{Job, Launcher};
use super::machine::DevMachine;
use super::sources::{Edit, EditKind, Sources};
use super::workspace::Workspace;
use crate::time::Clock;

/// A project with its machine.
pub struct DevSession<'a> {
    /// The project's directory, as an absolute path.
    pub project: PathBuf,
    pub workspace: &'a Workspace,
    pub sources: Sources,
    pub launcher: Launcher,
    pub machine: DevMachine,
    /// `None` if they are turned off.
    pub checks: Option<Checks>,
    /// Whether the user has seen how to call the machine.
    pub has_shown_examples: bool,
}

/// The end of a build.
enum BuildEnd {
    /// A source file changed during the build.
    Cancelled(Edit),
    /// With a change that the build may have missed, if there was one.
    Finished { has_succeeded: bool, missed: Option<Edit> },
}

impl DevSession<'_> {
    /// Runs until the future is dropped, which ends all child processes.
    pub async fn run(mut self) -> anyhow::Result<Infallible> {
        self.machine.resume_events().await;
        self.machine.reporter.building(None)?;
        let mut saved = Clock::start();
        loop {
            let edit = self.round(saved).await?;
            self.sources.settle().await?;
            self.machine
                .reporter
                .building(Some(edit.path.strip_prefix(&self.project).unwrap_or(&edit.path)))?;
            saved = edit.since;
        }
    }

    /// Builds, deploys and checks the project. Returns the change that begins the next round.
    async fn round(&mut self, saved: Clock) -> anyhow::Result<Edit> {
        let (has_succeeded, missed) = match self.build().await? {
            BuildEnd::Cancelled(edit) => return Ok(edit),
            BuildEnd::Finished { has_succeeded, missed } => (has_succeeded, missed),
        };
        let is_deployed = if has_succeeded {
            self.deploy(saved).await?
        } else {
            self.machine.reporter.failed("build", "see the errors above", self.machine.module().is_some())?;
            false
        };
        self.show_examples().await;
        if let Some(edit) = missed {
            return Ok(edit);
        }
        if let Some(checks) = self.checks.as_ref().filter(|_| is_deployed) {
            tokio::select! {
                checked = checks.run(&self.launcher, self.workspace, &self.machine.reporter) => checked?,
                edit = self.sources.next() => return edit,
            }
        }
        self.sources.next().await
    }

    /// Runs `module build`. The tools themselves may write lock files, and rewrite other files with the same
    /// content. Neither cancels the build, or it would never end.
    async fn build(&mut self) -> anyhow::Result<BuildEnd> {
        let mut command = self.launcher.command("build");
        command.arg(&self.project).args(["--quick", "--out"]).arg(self.workspace.component());
        command.args(self.machine.reporter.json.then_some("--json")).stdout(Stdio::null());
        let (mut job, mut missed) = (Job::start(&mut command)?, None);
        let has_succeeded = loop {
            tokio::select! {
                has_succeeded = job.succeeded() => break has_succeeded?,
                edit = self.sources.next() => {
                    let edit = edit?;
                    match edit.kind {
                        EditKind::Source => return Ok(BuildEnd::Cancelled(edit)),
                        EditKind::LockFile => missed = Some(edit),
                        EditKind::Touched => {}
                    }
                }
            }
        };
        Ok(match self.sources.scan()? {
            Some(edit) if edit.kind == EditKind::Source => BuildEnd::Cancelled(edit),
            Some(edit) if edit.kind == EditKind::LockFile => {
                BuildEnd::Finished { has_succeeded, missed: Some(edit) }
            }
            _ => BuildEnd::Finished { has_succeeded, missed },
        })
    }

    /// Deploys the last build, and returns whether the machine runs it.
    async fn deploy(&mut self, saved: Clock) -> anyhow::Result<bool> {
        self.machine.resume_events().await;
        let deployed = self.machine.deploy(&self.workspace.component()).await;
        let reporter = &self.machine.reporter;
        match &deployed {
            Ok((deployed, module)) => reporter.deployed(*deployed, *module, saved)?,
            Err(why) => {
                let exists = self.machine.module().is_some();
                reporter.failed(if exists { "upgrade" } else { "creation" }, &format!("{why:#}"), exists)?;
            }
        }
        self.machine.remove_old_modules().await;
        Ok(deployed.is_ok())
    }

    /// Shows how to call the machine, the first time that it exists.
    async fn show_examples(&mut self) {
        let DevMachine { node, reporter, .. } = &self.machine;
        if !self.has_shown_examples
            && let Ok(interface) = node.interface(&reporter.machine).await
        {
            reporter.examples(interface.as_deref());
            self.has_shown_examples = true;
        }
    }
}

//! Runs the slow checks of a build: the project's scenario, and the determinism check.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::Context;
use tokio::process::Command;

use super::job::{Job, Launcher};
use super::report::Reporter;
use super::workspace::Workspace;
use crate::cli::module::check::COUNT_DEFAULT;
use crate::cli::settings::Assignment;

/// The inputs of the checks.
pub struct Checks {
    /// A script for `module run`. The project need not have one.
    pub scenario: PathBuf,
    /// Examples for `module check`.
    pub commands: Option<PathBuf>,
    /// The machine's limits on one input.
    pub limits: Vec<Assignment>,
    /// Whether the machine is deployed with shared instances.
    pub shares_instances: bool,
}

impl Checks {
    /// Checks the component of the last build, and reports the results. Dropping the future cancels the
    /// checks. With `roles`, an end user with those sends the commands of the determinism check.
    pub async fn run(
        &self,
        launcher: &Launcher,
        workspace: &Workspace,
        reporter: &Reporter,
        roles: &[String],
    ) -> anyhow::Result<()> {
        let command = |subcommand| {
            let (mut command, mut init) = (launcher.command(subcommand), OsString::from("--init=@"));
            init.push(workspace.init(&reporter.machine));
            command.arg(workspace.component(&reporter.machine)).arg(init);
            command.args(self.limits.iter().map(|limit| format!("--set={limit}")));
            command
        };
        match File::open(&self.scenario) {
            Ok(script) => {
                let mut run = command("run");
                run.stdin(script).stdout(Stdio::null());
                let (has_passed, output) = finish(&mut run, create_output(workspace)?, workspace).await?;
                // The error follows the machine's log and the expected failures.
                let error = output.rfind("\nerror: ").map_or(&*output, |start| &output[start + 1..]);
                reporter.checked("scenario", has_passed, if has_passed { "" } else { error })?;
            }
            Err(why) if why.kind() == std::io::ErrorKind::NotFound => {}
            Err(why) => {
                reporter.checked("scenario", false, &format!("{}: {why}", self.scenario.display()))?
            }
        }
        let (mut check, file) = (command("check"), create_output(workspace)?);
        check.args(["--quick", "--count", &COUNT_DEFAULT.to_string()]).stdout(file.try_clone()?);
        if self.shares_instances {
            check.arg("--share-instances");
        }
        if !roles.is_empty() {
            check.arg("--as=dev:ann").args(roles.iter().map(|role| format!("--role={role}")));
        }
        if let Some(commands) = &self.commands {
            check.arg("--commands").arg(commands);
        }
        let (has_passed, output) = finish(&mut check, file, workspace).await?;
        Ok(reporter.checked("determinism", has_passed, &output)?)
    }
}

fn create_output(workspace: &Workspace) -> anyhow::Result<File> {
    let path = workspace.check_output();
    File::create(&path).with_context(|| format!("cannot write {}", path.display()))
}

/// Runs a check with `file` as its standard error. Returns whether it passed, and its output.
async fn finish(command: &mut Command, file: File, workspace: &Workspace) -> anyhow::Result<(bool, String)> {
    let has_passed = Job::start(command.stderr(file))?.succeeded().await?;
    let path = workspace.check_output();
    let output = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((has_passed, String::from_utf8_lossy(&output).trim_end().to_owned()))
}

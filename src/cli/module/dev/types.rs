//! Checks the types of a TypeScript project beside its upgrades, in a process that outlasts each check.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::Context;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};

use super::job::{Job, Launcher};
use crate::toolchain::type_checker;

/// The type check of one project.
pub struct TypeCheck {
    project: PathBuf,
    process: Option<CheckerProcess>,
    /// Whether the last build still lacks its result.
    is_due: bool,
}

/// A process that answers each line with the project's errors, as a JSON string.
struct CheckerProcess {
    _job: Job,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    unanswered: usize,
}

impl TypeCheck {
    pub fn new(project: PathBuf) -> TypeCheck {
        TypeCheck { project, process: None, is_due: false }
    }

    /// Begins the check of a build that has ended. Only a successful one shows that the tools are installed.
    pub async fn begin(&mut self, has_succeeded: bool) {
        self.is_due = has_succeeded || self.process.is_some();
        // A new process takes seconds of processor time, so `errors` starts it after the upgrade.
        if let Some(process) = &mut self.process
            && process.request().await.is_err()
        {
            self.process = None;
        }
    }

    /// Waits for the errors of the last build. `None` if no check is due. Cancel safe.
    pub async fn errors(&mut self, launcher: &Launcher) -> Option<String> {
        if !self.is_due {
            return None;
        }
        let answer = self.last_answer(launcher).await;
        self.is_due = false;
        Some(answer.unwrap_or_else(|why| {
            self.process = None;
            format!("the types were not checked: {why:#}; save a file to try again")
        }))
    }

    /// Ends the process, and so frees its memory. The next check starts another.
    pub fn stop(&mut self) {
        self.process = None;
    }

    async fn last_answer(&mut self, launcher: &Launcher) -> anyhow::Result<String> {
        let process = match &mut self.process {
            Some(process) => process,
            absent @ None => {
                let mut command = launcher.tool(type_checker(&self.project));
                let mut job = Job::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
                let (requests, answers) = job.take_pipes().expect("both streams are piped");
                let answers = BufReader::new(answers).lines();
                absent.insert(CheckerProcess { _job: job, requests, answers, unanswered: 0 })
            }
        };
        if process.unanswered == 0 {
            process.request().await?;
        }
        loop {
            let line = process.answers.next_line().await?.context("the checker's process has ended")?;
            process.unanswered -= 1;
            if process.unanswered == 0 {
                return Ok(serde_json::from_str(&line)?);
            }
        }
    }
}

impl CheckerProcess {
    async fn request(&mut self) -> std::io::Result<()> {
        self.requests.write_all(b"\n").await?;
        self.unanswered += 1;
        Ok(())
    }
}

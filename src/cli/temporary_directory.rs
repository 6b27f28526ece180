//! A directory in `TMPDIR` that is removed however the command ends, also by Ctrl-C or SIGKILL.
//!
//! A child process, `statehouse hold-directory`, creates the directory, and removes it when the child's
//! standard input closes.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use clap::Args;

use super::signals::Signals;
use crate::toolchain::compiler::this_program;

/// Removes the directory when dropped.
pub struct TemporaryDirectory {
    pub path: PathBuf,
    holder: Child,
}

impl TemporaryDirectory {
    pub fn create() -> anyhow::Result<TemporaryDirectory> {
        let mut command = Command::new(this_program()?);
        command.arg("hold-directory").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // A terminal sends its signals to the command's process group.
        let mut holder = command.process_group(0).spawn().context("cannot start a process")?;
        let mut line = String::new();
        BufReader::new(holder.stdout.take().expect("it is piped")).read_line(&mut line)?;
        match line.strip_suffix('\n') {
            Some(name) => Ok(TemporaryDirectory { path: std::env::temp_dir().join(name), holder }),
            None => {
                let printed = String::from_utf8(holder.wait_with_output()?.stderr)?;
                anyhow::bail!("cannot create a directory: {}", printed.trim_start_matches("error: ").trim())
            }
        }
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        // Waiting closes the child's standard input.
        if !self.holder.wait().is_ok_and(|status| status.success()) {
            tracing::warn!("cannot remove the temporary directory {}", self.path.display());
        }
    }
}

/// Create a temporary directory, print its name, and remove it when standard input closes
#[derive(Debug, Args)]
pub struct HoldDirectory;

impl HoldDirectory {
    pub fn run(self) -> anyhow::Result<()> {
        // A supervisor may send its signal to all processes of the command.
        let _caught = Signals::catch()?;
        let directory = tempfile::Builder::new().prefix("statehouse-").tempdir()?;
        let name = directory.path().file_name().expect("the path ends with a random name");
        writeln!(io::stdout(), "{}", name.display())?;
        io::copy(&mut io::stdin(), &mut io::sink())?;
        Ok(directory.close()?)
    }
}

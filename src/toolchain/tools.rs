//! Finds and runs the tools of each language: searches the project, then `PATH`, and runs them in the
//! project's folder.
//!
//! The output of a tool goes to standard error, because standard output is for data. The error for a missing
//! tool lists the commands that install it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail};

use crate::library;
use crate::machine::guest::World;
use crate::project::{Language, Project};
use crate::project_build::Built;

/// The folder for intermediate files.
pub(super) const SCRATCH: &str = "build";

/// Builds the project in `directory`, which must be absolute.
pub fn run(directory: &Path, project: &Project, quick: bool) -> anyhow::Result<Built> {
    let tools = Tools { directory, project, world: project.world.into(), quick };
    let built = match project.language {
        Language::Rust => tools.rust(),
        Language::Go => tools.go(),
        Language::Js | Language::Ts => tools.javascript(project.language.name()),
        Language::Python => tools.python().map(Built::Component),
        Language::C => tools.c(),
        Language::Zig => tools.zig(),
        Language::Other => tools.other(),
    };
    // Also after a failure, whose cause it may be.
    library::check_selected(directory, project)?;
    built
}

pub(super) struct Tools<'a> {
    pub directory: &'a Path,
    pub project: &'a Project,
    pub world: World,
    /// Whether the build is for `module dev`, where its time matters more than the component's size.
    pub quick: bool,
}

impl Tools<'_> {
    /// Returns the path of an intermediate file, and creates its folder if necessary.
    pub(super) fn scratch(&self, name: &str) -> anyhow::Result<PathBuf> {
        let folder = self.directory.join(SCRATCH);
        std::fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(folder.join(name))
    }

    pub(super) fn find(&self, tool: &str) -> Option<PathBuf> {
        find_for(self.directory, tool)
    }

    /// Runs a tool in the project's folder, and fails if it does.
    pub(super) fn finish(&self, command: &mut Command) -> anyhow::Result<()> {
        let program = PathBuf::from(command.get_program());
        let name = program.file_name().unwrap_or(program.as_os_str()).to_string_lossy();
        command.current_dir(self.directory).stdin(Stdio::null()).stdout(std::io::stderr());
        let status = command.status().with_context(|| format!("cannot run {}", program.display()))?;
        if !status.success() {
            bail!("`{name}` failed ({status}); its output is above");
        }
        Ok(())
    }
}

/// Finds a program among a project's packages, or in `PATH`.
pub(super) fn find_for(project: &Path, tool: &str) -> Option<PathBuf> {
    find(tool, ["node_modules/.bin", ".venv/bin"].map(|folder| project.join(folder)))
}

/// Finds a program in one of the folders `first`, or in `PATH`.
pub fn find(tool: &str, first: impl IntoIterator<Item = PathBuf>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = first.into_iter().chain(std::env::split_paths(&path));
    folders.map(|folder| folder.join(tool)).find(|file| file.is_file())
}

/// Whether a tool has at least this version.
pub(super) fn is_at_least(least: (u32, u32), tool: &Path, arguments: &[&str]) -> bool {
    let Ok(output) = Command::new(tool).args(arguments).output() else { return false };
    version(&String::from_utf8_lossy(&output.stdout)).is_some_and(|version| version >= least)
}

/// The first two numbers of a version such as `v20.9.0` or `go1.24`.
pub(super) fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.trim().trim_start_matches(|c: char| !c.is_ascii_digit()).split('.');
    let mut next = || {
        let part = numbers.next().unwrap_or("0");
        part.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    };
    Some((next()?, next()?))
}

/// The error for a missing tool, with the ways to install it.
pub fn missing(subject: &str, ways: &[&str]) -> anyhow::Error {
    anyhow!("{subject} is missing; install it in one of these ways:\n  {}", ways.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for (text, expected) in
            [("go1.26.8\n", (1, 26)), ("v20.9.0", (20, 9)), ("go1.25rc1", (1, 25)), ("22", (22, 0))]
        {
            assert_eq!(version(text), Some(expected), "{text}");
        }
        assert_eq!(version("unknown"), None);
        assert!(version("go1.9.7") < Some((1, 24)));
        assert!(!is_at_least((1, 0), Path::new("/nowhere/go"), &[]));
    }
}

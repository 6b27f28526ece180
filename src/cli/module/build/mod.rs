//! `statehouse module build`: builds a project's component with the tools of its language.
//!
//! This program itself turns core modules into components. It then runs the checks that a node runs at an
//! upload, so that errors are found here, where they can name the cause in the sources. Must never download
//! anything itself: that is left to the languages' package managers.
//!
//! # Layout
//! - `toolchain`: finds and runs the tools, with a file for each language; `rust`: finds a compiler
//! - `component`: turns a core module into a component; `origin`: finds where the project uses an import
//! - `import_time`: finds code that takes the time or random numbers before the first input
//! - `quick`: builds Python for `module dev`, without compiling CPython each time

mod component;
mod import_time;
mod origin;
mod quick;
mod rust;
mod toolchain;

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use serde_json::json;

use self::origin::Import;
use super::compiler;
use super::project::{Language, Project, ProjectWorld};
use crate::cli::progress::Progress;
use crate::cli::{Global, output};
use crate::id::Digest;
use crate::interface::{Interface, section};
use crate::trial::Inspected;
use crate::wasm::compile::Compiler;
use crate::wasm::validate::{self, Limits, Rejected, inspect};

/// The output of a language's tools.
pub enum Built {
    /// A core module, with or without the metadata of its world.
    Core(PathBuf),
    /// A component.
    Component(PathBuf),
}

/// Build a project's component with its language's tools; prints its digest and size
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
        statehouse module build\n  \
        statehouse module build rate-limiter\n  \
        statehouse machine create limits --module rate-limiter/rate-limiter.component.wasm")]
pub struct Build {
    /// The project's folder
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// World of the component [default: the project's]
    #[arg(long)]
    world: Option<ProjectWorld>,
    /// Write the component to this file [default: NAME.component.wasm in the project]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// For `module dev`: build in the least time, and leave the compiled code in the cache
    #[arg(long, hide = true, requires = "out")]
    quick: bool,
    /// For `module dev`: compile without optimisation
    #[arg(long, hide = true)]
    draft: bool,
}

impl Build {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let mut project = Project::of(&self.directory)?;
        project.world = self.world.unwrap_or(project.world);
        let _lock = lock(&self.directory);
        super::update::check(&self.directory, &project)?;
        let (bytes, interface) = import_time::allow_unless_strict(&project, |allows_at_import| {
            build(&self.directory, &project, self.quick, self.draft, allows_at_import)
        })?;
        let file =
            self.out.unwrap_or_else(|| self.directory.join(format!("{}.component.wasm", project.name)));
        super::file::write(&file, &bytes)?;
        let digest = Digest::of(&bytes);
        if global.json {
            let summary = json!({
                "file": file.display().to_string(),
                "digest": digest.to_string(),
                "bytes": bytes.len(),
                "language": project.language.name(),
                "world": project.world.name(),
                "interface": interface.as_ref().map(|interface| &interface.package),
            });
            return Ok(output::json(&summary)?);
        }
        output::line(format_args!("file    {}", file.display()))?;
        output::line(format_args!("digest  {digest}"))?;
        output::line(format_args!("bytes   {}", bytes.len()))?;
        output::line(format_args!("world   {}", project.world.name()))?;
        if let Some(interface) = &interface {
            let names: Vec<&str> =
                interface.functions().map(|(_, function)| function.name.as_str()).collect();
            output::line(format_args!("typed   {}", names.join(", ")))?;
        }
        Ok(())
    }
}

/// Waits for other builds of the project, such as that of `module dev`: they write the same intermediate
/// files. `None` on a file system without locks.
pub(super) fn lock(directory: &Path) -> Option<File> {
    // The build that holds the lock waits for an installation, one of whose scripts has started this build.
    if std::env::var_os("STATEHOUSE_INSTALLING") == Some(directory.canonicalize().ok()?.into_os_string()) {
        return None;
    }
    let file = File::open(directory).ok()?;
    let _progress = Progress::start("waiting for another build of the project");
    file.lock().ok().map(|()| file)
}

/// Builds a project's component, adds its interface if it has one, and checks that nodes would accept it.
fn build(
    directory: &Path,
    project: &Project,
    quick: bool,
    draft: bool,
    allows_at_import: bool,
) -> anyhow::Result<(Vec<u8>, Option<Interface>)> {
    // The tools run in the project's folder, where a path relative to the current one would be wrong.
    let directory =
        directory.canonicalize().with_context(|| format!("cannot enter {}", directory.display()))?;
    let supplied = super::interface::supplied(&directory, project)?;
    let origin = |import: Import| origin::describe(import, &directory, project.language);
    let bytes = match toolchain::run(&directory, project, quick, allows_at_import)? {
        Built::Component(file) => read(&file)?,
        Built::Core(file) => component::of(&read(&file)?, project, origin)?,
    };
    let inspected = check(&bytes, project, origin)?;
    let interface = if project.typed {
        Some(super::interface::ask(&inspected, &compiler::cached()?.with_draft(draft))?)
    } else {
        if project.language == Language::Go && !project.strict && !allows_at_import {
            import_time::run_initializers(&inspected)?;
        }
        if quick {
            compiler::compile_quickly(&compiler::cached()?.with_draft(draft), &inspected.component)?;
        }
        supplied
    };
    let bytes = interface.map_or(bytes, |interface| section::write(&inspected.component, &interface));
    let interface = validate::interface(&bytes)?;
    Ok((bytes, interface))
}

/// Runs the checks of an upload, and compares the component's world with the project's.
fn check(bytes: &[u8], project: &Project, origin: impl Fn(Import) -> String) -> anyhow::Result<Inspected> {
    let inspected = inspect(bytes, &Limits::default(), &Compiler::InProcess).map_err(|why| {
        let describe = |why: &Rejected| match why {
            Rejected::Import { name, .. } => {
                format!("{why}{}", origin(Import { module: name, function: "" }))
            }
            _ => why.to_string(),
        };
        match why.each() {
            [why] => anyhow!("the component was built, but nodes would reject it: {}", describe(why)),
            all => anyhow!(
                "the component was built, but nodes would reject it for {} reasons:\n  {}",
                all.len(),
                all.iter().map(describe).collect::<Vec<_>>().join("\n  ")
            ),
        }
    })?;
    if inspected.world.name() != project.world.name() {
        bail!(
            "the component has the world `{}`, but the project has `{}`: change `world` in {} or the \
             component's exports",
            inspected.world.name(),
            project.world.name(),
            super::project::FILE
        );
    }
    Ok(Inspected::new(inspected))
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file)
        .with_context(|| format!("the tools succeeded, but their output {} cannot be read", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTES: &[u8] = include_bytes!("../../../../guests/notes/notes.component.wasm");

    fn rejection(bytes: &[u8], world: ProjectWorld) -> String {
        let project = Project::new("tally", Language::Rust, world, false);
        let origin = |import: Import| format!("; {} is asked for here", import.module);
        check(bytes, &project, origin).unwrap_err().to_string()
    }

    #[test]
    fn a_component_of_another_world_than_its_project_is_reported() {
        let message = rejection(NOTES, ProjectWorld::Resident);
        for part in
            ["has the world `stored`", "the project has `resident`", "change `world` in statehouse.toml"]
        {
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn a_component_that_nodes_would_reject_is_reported_with_the_origin_of_the_import() {
        let component = wat::parse_str("(component (import \"wasi:http/types@0.2.3\" (instance)))").unwrap();
        let message = rejection(&component, ProjectWorld::Stored);
        for part in ["nodes would reject it", "the import wasi:http/types@0.2.3", "is asked for here"] {
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn an_oversized_component_is_reported_with_the_limit() {
        let mut large = NOTES.to_vec();
        large.resize((64 << 20) + 1, 0);
        let message = rejection(&large, ProjectWorld::Stored);
        assert!(message.contains("67108865 bytes") && message.contains("67108864"), "{message}");
    }
}

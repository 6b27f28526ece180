//! The steps of a build that all languages share.
//!
//! This program itself turns core modules into components. It then runs the checks that a node runs at an
//! upload, so that errors are found here, where they can name the cause in the sources.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};

use super::compiler;
use super::project::{Language, Project};
use crate::component;
use crate::interface::{Interface, section};
use crate::origin;
use crate::origin::Import;
use crate::terminal::progress::Progress;
use crate::trial::Inspected;
use crate::wasm::compile::Compiler;
use crate::wasm::validate::{self, Limits, Rejected, inspect};
use crate::{go, program, project_interface, project_tables, tables, tools};

/// The output of a language's tools.
pub enum Built {
    /// A core module, with or without the metadata of its world.
    Core(PathBuf),
    /// A component.
    Component(PathBuf),
}

/// Replaces the file atomically, so that an incomplete component is never uploaded.
pub fn write(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let unfinished = file.with_extension("wasm.unfinished");
    std::fs::write(&unfinished, bytes).with_context(|| format!("cannot write {}", unfinished.display()))?;
    std::fs::rename(&unfinished, file).with_context(|| format!("cannot write {}", file.display()))
}

/// Waits for other builds of the project, such as that of `module dev`: they write the same intermediate
/// files. `None` on a file system without locks.
pub fn lock(directory: &Path) -> Option<File> {
    // The build that holds the lock waits for an installation, one of whose scripts has started this build.
    if std::env::var_os("STATEHOUSE_INSTALLING") == Some(directory.canonicalize().ok()?.into_os_string()) {
        return None;
    }
    let file = File::open(directory).ok()?;
    let _progress = Progress::start("waiting for another build of the project");
    file.lock().ok().map(|()| file)
}

/// Builds the project in `directory`, and returns its component and interface. A `quick` build takes the
/// least time, and leaves the compiled code in the cache. A `draft` is compiled without optimisation.
pub fn run(
    directory: &Path,
    project: &Project,
    quick: bool,
    draft: bool,
) -> anyhow::Result<(Vec<u8>, Option<Interface>)> {
    // The tools run in the project's folder, where a path relative to the current one would be wrong.
    let directory =
        directory.canonicalize().with_context(|| format!("cannot enter {}", directory.display()))?;
    let supplied = project_interface::supplied(&directory, project)?;
    let mut supplied_tables = project_tables::supplied(&directory)?;
    let origin = |import: Import| origin::describe(import, &directory, project.language);
    let bytes = match tools::run(&directory, project, quick)? {
        Built::Component(file) => read(&file)?,
        Built::Core(file) => match read(&file)? {
            core if project.language == Language::Other && program::is_program(&core) => {
                let description = supplied_tables.get_or_insert_default();
                description.is_editable = true;
                program::build(&core, project, supplied.as_ref(), description)?
            }
            core => component::of(&core, project, origin)?,
        },
    };
    let mut inspected = check(&bytes, project, origin)?;
    // The component then changes, so optimised code of this one would be of no use.
    let saves_memory = !quick && !draft && go::preinit::is_possible(project);
    let draft = draft || saves_memory;
    let (interface, description) = if project.typed {
        let mut host = project_interface::start(&inspected, &compiler::cached()?.with_draft(draft))?;
        (Some(project_interface::ask(&mut host)?), project_tables::ask(&mut host, supplied_tables)?)
    } else {
        if quick {
            compiler::compile_quickly(&compiler::cached()?.with_draft(draft), &inspected.component)?;
        }
        (supplied, supplied_tables)
    };
    if saves_memory {
        inspected = check(&go::preinit::run(inspected.component)?, project, origin)?;
    }
    let bytes = match (&interface, &description) {
        (None, None) => bytes,
        _ => embed(inspected.component, interface.as_ref(), description.as_ref()),
    };
    validate::description(&bytes)?;
    let interface = validate::interface(&bytes)?;
    Ok((bytes, interface))
}

/// Replaces a component's interface and the description of its tables, if they are given.
pub fn embed(
    mut component: Vec<u8>,
    interface: Option<&Interface>,
    description: Option<&tables::Description>,
) -> Vec<u8> {
    if let Some(interface) = interface {
        component = section::write(&component, interface);
    }
    if let Some(description) = description {
        component = tables::section::write(&component, description);
    }
    component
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

pub(super) fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file)
        .with_context(|| format!("the tools succeeded, but their output {} cannot be read", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::ProjectWorld;

    const NOTES: &[u8] = include_bytes!("../../guests/notes/notes.component.wasm");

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

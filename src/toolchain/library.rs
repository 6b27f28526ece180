//! Finds a guest library that is a package instead of a copy, and compares its version with this program's.
//!
//! An earlier library keeps working, as an earlier copy does. A later one may need imports, and steps of the
//! build, that this program lacks.

use std::cmp::Ordering;
use std::path::Path;

use anyhow::bail;

use crate::project::{Language, Project};
use crate::terminal::{output, text};
use crate::tools;

const PROGRAM_VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version in each copy of the crate. `deploy/libraries` gives its packages that of the program.
const COPIED_CRATE_VERSION: &str = "0.1.0";

/// Whether a project of Python or JavaScript has a copy of the library.
pub fn has_copy(directory: &Path) -> bool {
    let files = ["statehouse/__init__.py", "statehouse/guest.js"];
    files.iter().any(|file| directory.join(file).exists() || directory.join("src").join(file).exists())
}

/// Checks the package that cargo or npm has just selected for a project.
pub fn check_selected(directory: &Path, project: &Project) -> anyhow::Result<()> {
    let nearest = |name: &str| directory.ancestors().find_map(|folder| text::file(&folder.join(name)).ok());
    let version = match project.language {
        Language::Rust => nearest("Cargo.lock").and_then(|lock| crate_version(&lock)),
        Language::Js | Language::Ts if project.typed && !has_copy(directory) => {
            let manifest = nearest("node_modules/statehouse/package.json").unwrap_or_default();
            let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap_or_default();
            manifest["version"].as_str().map(str::to_owned)
        }
        _ => None,
    };
    version.map_or(Ok(()), |version| check_version(&version))
}

/// The version of the crate in a lock file, unless the members of its workspace have several.
fn crate_version(lock: &str) -> Option<String> {
    let lock: toml::Table = lock.parse().ok()?;
    let packages = lock.get("package")?.as_array()?.iter();
    let mut named =
        packages.filter(|each| each.get("name").and_then(toml::Value::as_str) == Some("statehouse-guest"));
    let version = named.next()?.get("version")?.as_str()?;
    (named.next().is_none() && version != COPIED_CRATE_VERSION).then(|| version.to_owned())
}

/// Refuses a package of a later release, and warns of an earlier one. Patch releases fit each other.
pub fn check_version(version: &str) -> anyhow::Result<()> {
    let shown = output::printable(version.as_bytes());
    let found = format!("the project depends on version {shown} of the guest library");
    match tools::version(version).cmp(&tools::version(PROGRAM_VERSION)) {
        Ordering::Equal => {}
        Ordering::Less => output::notice(format_args!(
            "warning: {found}, without the corrections and checks of {PROGRAM_VERSION}: depend on that \
             version, and run `statehouse module update`"
        )),
        Ordering::Greater => bail!(
            "{found}, but this program is {PROGRAM_VERSION}: install statehouse {shown}, or depend on \
             version {PROGRAM_VERSION} of the library"
        ),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::ProjectWorld;

    #[test]
    fn only_a_package_of_a_later_release_is_refused() {
        let workspace = tempfile::tempdir().unwrap();
        let package = workspace.path().join("node_modules/statehouse");
        std::fs::create_dir_all(&package).unwrap();
        for (version, fits) in [("0.1.0", true), (PROGRAM_VERSION, true), ("99.0.0", false)] {
            let lock = format!("[[package]]\nname = 'statehouse-guest'\nversion = '{version}'");
            std::fs::write(workspace.path().join("Cargo.lock"), lock).unwrap();
            std::fs::write(package.join("package.json"), format!(r#"{{"version":"{version}"}}"#)).unwrap();
            for language in [Language::Rust, Language::Ts] {
                let project = Project::new("bank", language, ProjectWorld::Stored, true);
                assert_eq!(check_selected(&workspace.path().join("bank"), &project).is_ok(), fits);
            }
        }
    }
}

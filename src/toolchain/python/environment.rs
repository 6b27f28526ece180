//! Finds the packages of a Python project in its environment.
//!
//! Must never use the packages of the system or of another environment without saying so.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, bail};
use serde_json::Value;

use super::installer::Declared;
use super::list;
use crate::terminal::output;
use crate::tools::Tools;

pub const VENV: &str = ".venv";
/// The folder in `build` for the copies that `editable.py` makes.
pub const HOOKED: &str = "editable";

/// The packages that a machine may import.
pub struct Environment {
    pub root: Option<PathBuf>,
    pub site_packages: Vec<PathBuf>,
    /// The folders of editable packages, other than the project's own folder.
    pub editable: Vec<PathBuf>,
    /// Advice for a missing package. `NAME` stands for the package.
    pub how_to_add: &'static str,
}

impl Environment {
    /// Finds the project's environment, after its tool has installed the declared packages.
    pub fn prepare(tools: &Tools) -> anyhow::Result<Environment> {
        let declared = Declared::read(tools.directory)?;
        let installed = if tools.project.installs() { declared.install(tools)? } else { None };
        if let Some(root) = installed.as_deref().filter(|_| declared.tool.is_none()) {
            check_namesakes(tools, &site_packages(root)?)?;
        }
        let mut how_to_add = declared.advice();
        let Some(root) = installed.or_else(|| existing(tools.directory)) else {
            return Ok(Environment {
                root: None,
                site_packages: Vec::new(),
                editable: Vec::new(),
                how_to_add,
            });
        };
        // An installer takes a package of the system as installed.
        if setting(&root, "include-system-site-packages").as_deref() == Some("true") {
            how_to_add = "the system's packages are not used, so run `.venv/bin/pip install -I NAME`";
        }
        let site = site_packages(&root)?;
        let mut editable = editable(&site);
        editable.retain(|folder| folder != tools.directory);
        editable.extend(copy_hooked(tools, &root, &site)?);
        Ok(Environment { root: Some(root), site_packages: vec![site], editable, how_to_add })
    }

    /// The version of the installed library for typed machines.
    pub fn library_version(&self) -> Option<String> {
        self.site_packages.iter().flat_map(|site| list(site)).find_map(|folder| {
            let name = folder.file_name()?.to_str()?;
            name.strip_prefix("statehouse-")?.strip_suffix(".dist-info").map(str::to_owned)
        })
    }
}

/// Selects an environment that the build has not installed.
fn existing(project: &Path) -> Option<PathBuf> {
    Some(project.join(VENV)).filter(|own| own.exists()).or_else(|| {
        active().inspect(|root| {
            output::notice(format_args!(
                "warning: the project has no {VENV}, so its packages are those of the active environment, {}",
                root.display()
            ));
        })
    })
}

fn active() -> Option<PathBuf> {
    Path::new(&std::env::var_os("VIRTUAL_ENV")?).canonicalize().ok()
}

/// Refuses a package from an index whose name the user knows as that of a local one. pip has no workspaces,
/// so such siblings are installed by hand, in the active environment or in one above the project.
fn check_namesakes(tools: &Tools, site: &Path) -> anyhow::Result<()> {
    let mut from_index = distributions(site);
    from_index.retain(|(_, folder)| !folder.join("direct_url.json").exists());
    for root in tools.directory.ancestors().skip(1).map(|folder| folder.join(VENV)).chain(active()) {
        let local = site_packages(&root).map(|site| local_packages(&site)).unwrap_or_default();
        let is_namesake = |package: &&LocalPackage| from_index.iter().any(|(name, _)| *name == package.name);
        if let Some(package) = local.iter().filter(|package| package.source.is_dir()).find(is_namesake) {
            let (name, source, root) = (&package.name, package.source.display(), root.display());
            anyhow::bail!(
                "the project's {VENV} has `{name}` from a package index, but {root} has it from {source}: \
                 add `-e {source}` to requirements.txt, or uninstall it from {root}"
            );
        }
    }
    Ok(())
}

/// A package that was installed from a folder or an archive on this computer.
#[derive(PartialEq, Eq)]
pub struct LocalPackage {
    pub name: String,
    pub source: PathBuf,
    pub is_editable: bool,
    installed: Option<SystemTime>,
}

/// Lists the installed distributions, each with its normalized name and the folder of its metadata.
fn distributions(site: &Path) -> Vec<(String, PathBuf)> {
    let named = list(site).into_iter().filter_map(|folder| {
        let (name, _) = folder.file_name()?.to_str()?.strip_suffix(".dist-info")?.split_once('-')?;
        Some((name.to_lowercase().replace('.', "_"), folder))
    });
    named.collect()
}

/// Reads the origins that installers record, by PEP 610.
pub fn local_packages(site: &Path) -> Vec<LocalPackage> {
    let local = distributions(site).into_iter().filter_map(|(name, folder)| {
        let file = folder.join("direct_url.json");
        let origin: Value = serde_json::from_slice(&std::fs::read(&file).ok()?).ok()?;
        let url =
            origin["url"].as_str().filter(|url| url.starts_with("file:") && origin["vcs_info"].is_null())?;
        let mut source = url::Url::parse(url).ok()?.to_file_path().ok()?;
        source.extend(origin["subdirectory"].as_str());
        let installed = file.metadata().and_then(|metadata| metadata.modified()).ok();
        Some(LocalPackage { name, source, is_editable: origin["dir_info"]["editable"] == true, installed })
    });
    local.collect()
}

/// Copies the editable packages that no `.pth` file names. Returns their folder, if there are any.
fn copy_hooked(tools: &Tools, root: &Path, site: &Path) -> anyhow::Result<Option<PathBuf>> {
    let folder = tools.scratch(HOOKED)?;
    if folder.exists() {
        std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    let mut packages = local_packages(site);
    packages.retain(|package| package.is_editable);
    if !packages.is_empty() {
        let mut command = Command::new(root.join("bin/python"));
        command.args(["-I", "-c", include_str!("editable.py")]).arg(&folder).arg(tools.directory);
        tools.finish(command.args(packages.iter().map(|package| &package.name)))?;
    }
    Ok(folder.exists().then_some(folder))
}

/// The lines of a file, without comments and empty lines. A file that cannot be read has none.
pub fn lines(file: &Path) -> Vec<String> {
    let bytes = std::fs::read(file).unwrap_or_default();
    // Installers accept UTF-16, which PowerShell writes. An invalid byte must not hide the other lines.
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    let lines = text.lines().map(|line| line.split(" #").next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Reads a value of an environment's `pyvenv.cfg`.
fn setting(root: &Path, name: &str) -> Option<String> {
    lines(&root.join("pyvenv.cfg")).iter().find_map(|line| {
        let (key, value) = line.split_once('=')?;
        (key.trim() == name).then(|| value.trim().to_owned())
    })
}

/// Finds the packages of an environment. One that was created again with another Python has several folders.
pub fn site_packages(root: &Path) -> anyhow::Result<PathBuf> {
    let version = setting(root, "version").or_else(|| setting(root, "version_info")).unwrap_or_default();
    let minor = version.split('.').take(2).collect::<Vec<_>>().join(".");
    let mut folders = list(&root.join("lib"));
    folders.retain(|folder| folder.join("site-packages").is_dir());
    let current =
        folders.iter().find(|folder| folder.to_string_lossy().trim_end_matches('t').ends_with(&minor));
    let Some(folder) = current.or(folders.first()) else {
        bail!(
            "{} has no lib/python*/site-packages: remove it, and run `python3 -m venv {VENV}`",
            root.display()
        );
    };
    Ok(folder.join("site-packages"))
}

/// Returns the folders that the `.pth` files of editable packages add to Python's path.
fn editable(site_packages: &Path) -> Vec<PathBuf> {
    let files =
        list(site_packages).into_iter().filter(|path| path.extension().is_some_and(|end| end == "pth"));
    let folders = files.flat_map(|file| lines(&file)).map(|line| site_packages.join(line));
    folders.filter_map(|folder| folder.canonicalize().ok()).filter(|folder| folder.is_dir()).collect()
}

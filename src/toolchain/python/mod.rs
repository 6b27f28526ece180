//! Builds a project of Python.
//!
//! componentize-py imports the entry module with some folders mounted as `/0`, `/1` and so on, and saves the
//! interpreter's memory. The package `statehouse_runtime` does most of the work there. It reads its settings
//! from a file, and writes its messages to another.
//!
//! # Layout
//! - `installer`: has the project's tool install its packages; `environment`: finds them
//! - `time_zones`: reads this computer's database
//! - `immortal`: spares the objects of the import their counts of references
//! - `imports`: finds the optional imports that the project uses

mod environment;
mod immortal;
mod imports;
mod installer;
mod quick;
mod time_zones;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use serde::Deserialize;
use serde_json::json;

use self::environment::Environment;
use crate::library;
use crate::project_build;
use crate::python::quick::{QuickBuild, QuickEnd};
use crate::terminal::progress::Progress;
use crate::terminal::{output, text};
use crate::tools::Tools;
use crate::wasm::prepare::link;

/// The module that componentize-py imports.
const ENTRY: &str = "statehouse_entry";

/// A list of the files of `statehouse_runtime`, each with its text.
macro_rules! runtime {
    ($($name:literal)*) => {
        &[$((concat!($name, ".py"), include_str!(concat!("statehouse_runtime/", $name, ".py")))),*]
    };
}

const RUNTIME: &[(&str, &str)] = runtime! {
    "__init__" "archive" "bindings" "build" "builtin" "contents" "determinism" "errors" "files" "heap"
    "importer" "layout" "scan" "standard_library" "strftime" "unsupported"
};

/// A larger component whose build has compiled packages is built again, with their bytecode from the cache.
const UNCOMPACTED_BYTES_MAX: u64 = 40 << 20;

/// The messages of `statehouse_runtime`.
#[derive(Default, Deserialize)]
struct Report {
    error: Option<String>,
    warnings: Vec<String>,
    /// The archives that were not in the cache. Compiling them has left garbage in the component's memory.
    #[serde(default)]
    made: Vec<String>,
}

impl Tools<'_> {
    pub(super) fn python(&self) -> anyhow::Result<PathBuf> {
        let environment = Environment::prepare(self)?;
        if self.project.typed
            && !library::has_copy(self.directory)
            && let Some(version) = environment.library_version()
        {
            library::check_version(&version)?;
        }
        let own = environment.root.iter().map(|root| root.join("bin"));
        let tool = crate::tools::find("componentize-py", own)
            .map_or_else(|| installer::cached_componentize(self), Ok)?;
        let (mut built, mut report) = self.import_python(&tool, &environment)?;
        let is_small = |file: &PathBuf| file.metadata().is_ok_and(|it| it.len() <= UNCOMPACTED_BYTES_MAX);
        if !report.made.is_empty() && !built.as_ref().is_ok_and(is_small) {
            (built, report) = self.import_python(&tool, &environment)?;
        }
        for warning in report.warnings {
            output::notice(format_args!("warning: {warning}"));
        }
        if let Some(error) = report.error {
            bail!("{error}");
        }
        built
    }

    /// Imports the machine. Returns the component or the tool's failure, and the messages of the import.
    fn import_python(
        &self,
        tool: &Path,
        environment: &Environment,
    ) -> anyhow::Result<(anyhow::Result<PathBuf>, Report)> {
        let scratch = self.scratch("statehouse")?;
        write(&scratch.join(format!("{ENTRY}.py")), include_str!("entry.py"))?;
        for (name, text) in RUNTIME {
            write(&scratch.join("statehouse_runtime").join(name), text)?;
        }
        let used = imports::used(self.directory, &environment.editable, self.project.typed);
        let folders = self.write_python_settings(&scratch, environment, &used)?;
        let component = self.scratch("machine.wasm")?;

        let report = scratch.join("report.json");
        write(&report, "")?;
        let lasting = scratch.join("lasting.bin");
        write(&lasting, "")?;
        let built = self.python_component(tool, &used, &folders, &component);
        let built = built.and_then(|()| immortal::mark_file(&component, &lasting));
        // The report stays empty if the tool fails before it imports the machine.
        let report: Report = serde_json::from_slice(&std::fs::read(report)?).unwrap_or_default();
        Ok((built.map(|()| component), report))
    }

    /// Writes the component: from the base of quick builds if that is possible, and else with
    /// componentize-py.
    fn python_component(
        &self,
        tool: &Path,
        used: &[&str],
        folders: &[PathBuf],
        output: &Path,
    ) -> anyhow::Result<()> {
        // A base has all imports, so that it lasts.
        let (contract, world) = self.python_world(None)?;
        let (directory, program, unused) = (self.directory, ENTRY, &imports::unused(used));
        let quick =
            QuickBuild { directory, tool, contract: &contract, world, folders, unused, program, output };
        if self.quick || quick.has_base()? {
            match quick.run(|folders, base| self.componentize_py(tool, &contract, world, folders, base))? {
                QuickEnd::Built => return Ok(()),
                QuickEnd::Impossible(why) => {
                    output::notice(format_args!("a full build is needed, which takes half a minute: {why}"));
                }
            }
        }
        let (contract, world) = self.python_world(Some(used))?;
        self.componentize_py(tool, &contract, world, folders, output)?;
        // Separate libraries are the same in each build, so `module dev` finds their code in the cache.
        if self.quick { Ok(()) } else { link_libraries(output, &[]) }
    }

    /// Returns the folder of the contract and the name of a world with the optional imports `used`, or with
    /// all.
    fn python_world(&self, used: Option<&[&str]>) -> anyhow::Result<(PathBuf, &'static str)> {
        let (own, extended) = (self.directory.join("wit"), self.world.extended_name());
        let Some(used) = used else { return Ok((own, extended)) };
        if used.is_empty() {
            return Ok((own, self.world.name()));
        }

        let contract = text::file(&own.join("machine.wit"))?;
        let narrowed = self.scratch("contract")?;
        write(&narrowed.join("machine.wit"), imports::narrow(&contract, used))?;
        Ok((narrowed, extended))
    }

    /// Writes the settings of `statehouse_runtime`, and returns the folders to mount.
    fn write_python_settings(
        &self,
        scratch: &Path,
        environment: &Environment,
        used: &[&str],
    ) -> anyhow::Result<Vec<PathBuf>> {
        let mut folders = vec![self.directory.to_owned(), scratch.to_owned()];
        let mut mount = |folder: PathBuf| {
            folders.push(folder);
            format!("/{}/", folders.len() - 1)
        };
        let mut sources = serde_json::Map::from_iter([("/0/".to_owned(), json!(""))]);
        let (machine, src) = find_machine(self.directory)?;
        // It precedes the packages, which may have an older copy of it.
        if let Some(src) = &src {
            sources.insert(mount(src.clone()), json!("src/"));
        }
        let packages = Vec::from_iter(environment.site_packages.iter().cloned().map(&mut mount));
        let hooked = self.scratch(environment::HOOKED)?;
        for folder in environment.editable.iter().filter(|folder| Some(*folder) != src.as_ref()) {
            let shown = format!("{}/", folder.strip_prefix(self.directory).unwrap_or(folder).display());
            sources.insert(mount(folder.clone()), json!(if *folder == hooked { "" } else { shown.as_str() }));
        }
        let settings = json!({
            "machine": machine,
            "random_at_import": self.project.random_at_import,
            "unused_imports": imports::unused(used),
            "sources": sources,
            "packages": packages,
            "time_zones": time_zones::copy(&scratch.join("time-zones"))?,
            "how_to_add": environment.how_to_add,
        });
        write(&scratch.join("settings.json"), settings.to_string())?;
        // For `inputs`, which gives no fingerprint if a path is not UTF-8.
        write(&scratch.join("folders.json"), serde_json::to_vec(&folders).unwrap_or_default())?;
        Ok(folders)
    }

    /// Runs componentize-py with exactly these folders. Its output is part of the error if it fails.
    fn componentize_py(
        &self,
        tool: &Path,
        contract: &Path,
        world: &str,
        folders: &[PathBuf],
        component: &Path,
    ) -> anyhow::Result<()> {
        // Without an active environment, the tool adds the packages of pipenv or of the system.
        let empty = self.scratch("statehouse/empty-environment")?;
        write(&empty.join("lib/site-packages/.keep"), "")?;
        let mut command = Command::new(tool);
        command.arg("-d").arg(contract).args(["-w", world, "componentize", ENTRY, "-o"]).arg(component);
        for folder in folders {
            command.arg("-p").arg(folder);
        }
        command.env("VIRTUAL_ENV", empty).current_dir(self.directory).stdin(Stdio::null());
        let _progress = Progress::start("running componentize-py");
        let done = command.output().with_context(|| format!("cannot run {}", tool.display()))?;
        if !done.status.success() {
            let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
            if printed.contains("fuel allocated for hostcalls has been exhausted") {
                bail!(
                    "the machine and its packages fill more than 128 MiB of memory at import, the most that \
                     componentize-py can save: import fewer or smaller packages"
                );
            }
            bail!("`componentize-py` failed ({}):\n{}", done.status, printed.trim_end());
        }
        Ok(())
    }
}

/// Links the shared libraries of a component, which makes its instances cheaper. `kept` stay exported.
fn link_libraries(component: &Path, kept: &[&str]) -> anyhow::Result<()> {
    let progress = Progress::start("linking Python's libraries");
    let separate = project_build::read(component)?;
    let linked = link::has_libraries(&separate).then(|| link::link_keeping(&separate, kept));
    drop(progress);
    match linked {
        None => {}
        Some(Ok(linked)) => project_build::write(component, &linked)?,
        Some(Err(why)) => output::notice(format_args!(
            "warning: each fresh instance may take a millisecond longer, because the component's libraries \
             cannot be linked into one module: {why:#}"
        )),
    }
    Ok(())
}

/// Returns the name of the machine's module, and the folder `src` if the project imports modules from there.
fn find_machine(project: &Path) -> anyhow::Result<(String, Option<PathBuf>)> {
    let has_machine =
        |folder: &Path| ["machine.py", "machine/__init__.py"].iter().any(|name| folder.join(name).is_file());
    let src = project.join("src");
    if !has_machine(project) {
        let packages = Vec::from_iter(list(&src).into_iter().filter(|folder| has_machine(folder)));
        match packages.as_slice() {
            _ if has_machine(&src) => return Ok(("machine".into(), Some(src))),
            // An editable package may have it.
            [] => {}
            [package] => {
                return Ok((format!("{}.machine", package.strip_prefix(&src)?.display()), Some(src)));
            }
            [first, second, ..] => bail!(
                "the machine could be in {} or in {}: import one of them in a new ./machine.py",
                first.display(),
                second.display()
            ),
        }
    }
    let is_root =
        src.is_dir() && project.join("pyproject.toml").is_file() && !src.join("__init__.py").exists();
    Ok(("machine".into(), is_root.then_some(src)))
}

/// Writes a file and creates its folder, unless the file already has this content.
fn write(file: &Path, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    if std::fs::read(file).is_ok_and(|present| present == content.as_ref()) {
        return Ok(());
    }
    let created = file.parent().map_or(Ok(()), std::fs::create_dir_all);
    created
        .and_then(|()| std::fs::write(file, content))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Lists a folder in the order of names. A folder that cannot be read is empty.
fn list(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

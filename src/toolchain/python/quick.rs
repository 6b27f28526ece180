//! Quick builds of Python projects, for `statehouse module dev` and for the builds that follow it.
//!
//! componentize-py compiles CPython for half a minute in every build, only to run the program's imports and
//! save the memory. A quick build lets it make a base without a program, once, and then runs the imports
//! itself, with compiled code from the cache.
//!
//! Promises: the imports see the same files at the same paths as in a full build. A project that needs more
//! than the base has gets a full build, and the user is told why.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use crate::compiler;
use crate::id::Digest;
use crate::project_build;
use crate::terminal::output;
use crate::terminal::progress::Progress;
use crate::time::Clock;
use crate::wasm::Codegen;
use crate::wasm::prepare::narrow::narrow;
use crate::wasm::prepare::preinit::{Initialization, PreinitError, preinitialize};

/// The program of the base.
const BASE: &str = include_str!("quick/base.py");
/// The project's folder for bases. It keeps only the latest.
const BASES: &str = ".statehouse/python";
const BASE_COMPONENT: &str = "base.wasm";
/// The folders beside it, which `base.py` copies from componentize-py.
const BASE_FOLDERS: [&str; 3] = ["python", "world", "bundled"];

/// The releases of componentize-py whose runtime `base.py` imitates.
const TOOL_SERIES: &str = "0.25.";
/// The functions that this runtime calls after an import.
const RESETS: [&str; 2] = ["reset_adapter_state", "__wasilibc_reset_preopens"];

/// The arguments of one run of componentize-py.
pub struct QuickBuild<'a> {
    /// The project's folder.
    pub directory: &'a Path,
    pub tool: &'a Path,
    /// The folder of the WIT files that declare the world.
    pub contract: &'a Path,
    pub world: &'a str,
    /// The folders with modules.
    pub folders: &'a [PathBuf],
    /// The optional imports of the world that the component must not have.
    pub unused: &'a [&'a str],
    /// The module that has the exports.
    pub program: &'a str,
    pub output: &'a Path,
}

/// The result of a quick build.
pub enum QuickEnd {
    Built,
    /// The project needs a full build, for this reason.
    Impossible(String),
}

impl QuickBuild<'_> {
    /// Whether an earlier quick build has left a base that fits.
    pub fn has_base(&self) -> anyhow::Result<bool> {
        Ok(self.directory.join(BASES).exists()
            && self.base_folder(&self.tool_version()?)?.join(BASE_COMPONENT).is_file())
    }

    /// Writes the component. `componentize` runs componentize-py with other folders and another output.
    pub fn run(
        &self,
        componentize: impl Fn(&[PathBuf], &Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<QuickEnd> {
        let in_full = |why: &str| Ok(QuickEnd::Impossible(why.to_owned()));
        // componentize-py leaves out missing folders before it numbers the others.
        let folders = self.folders.iter().map(|folder| self.directory.join(folder));
        let folders: Vec<PathBuf> = folders.filter(|folder| folder.exists()).collect();
        let version = self.tool_version()?;
        if !version.starts_with(TOOL_SERIES) {
            return in_full(&format!("quick builds need componentize-py {TOOL_SERIES}x, not {version}"));
        }
        if let Some(file) = folders.iter().find_map(|folder| linked_file(folder)) {
            return in_full(&format!("componentize-py must link {}", file.display()));
        }
        let base = self.base(&version, &componentize)?;
        let unused = Vec::from_iter(self.unused.iter().map(|name| format!("statehouse:machine/{name}")));
        match self.import(&base, folders)?.map(|component| narrow(&component, &unused)) {
            Ok(Ok(component)) => project_build::write(self.output, &component).map(|()| QuickEnd::Built),
            Ok(Err(why)) => in_full(&format!("the unused imports cannot be removed: {why:#}")),
            Err(PreinitError::Unsupported(why)) => in_full(&why),
            Err(PreinitError::Compile(why)) => bail!("Python's runtime cannot be compiled: {why}"),
            Err(PreinitError::Failed(text)) => {
                bail!("the import failed:\n{}", output::printable_lines(&text))
            }
        }
    }

    fn tool_version(&self) -> anyhow::Result<String> {
        let answer = Command::new(self.tool).arg("--version").output();
        let answer = answer.with_context(|| format!("cannot run {}", self.tool.display()))?;
        let text = String::from_utf8_lossy(&answer.stdout);
        Ok(text.split_whitespace().last().unwrap_or("an unknown version").to_owned())
    }

    /// Returns the folder of the base for this tool and contract.
    fn base_folder(&self, version: &str) -> anyhow::Result<PathBuf> {
        let mut inputs =
            [BASE, env!("CARGO_PKG_VERSION"), version, self.world, self.program].join("\0").into_bytes();
        for file in files(self.contract) {
            inputs.extend(fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?);
        }
        Ok(self.directory.join(BASES).join(hex::encode(&Digest::of(&inputs).0[..8])))
    }

    /// Returns that folder, and builds the base if it is missing.
    fn base(
        &self,
        version: &str,
        componentize: impl Fn(&[PathBuf], &Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<PathBuf> {
        let (bases, base) = (self.directory.join(BASES), self.base_folder(version)?);
        if base.join(BASE_COMPONENT).is_file() {
            return Ok(base);
        }
        output::notice("building Python's runtime for this project, which takes half a minute once");
        let create = || {
            if bases.exists() {
                fs::remove_dir_all(&bases)?;
            }
            fs::create_dir_all(&base)?;
            fs::write(base.join(format!("{}.py", self.program)), BASE)
        };
        create().with_context(|| format!("cannot create {}", base.display()))?;
        // The component gets its name last, so that an interrupted build leaves no base.
        let partial = base.join("partial.wasm");
        componentize(std::slice::from_ref(&base), &partial)?;
        super::link_libraries(&partial, &RESETS)?;
        fs::rename(&partial, base.join(BASE_COMPONENT))
            .with_context(|| format!("cannot rename {}", partial.display()))?;
        Ok(base)
    }

    /// Imports the program in the base.
    fn import(&self, base: &Path, folders: Vec<PathBuf>) -> anyhow::Result<Result<Vec<u8>, PreinitError>> {
        let mut mounts: Vec<_> = BASE_FOLDERS.map(|name| (name.to_owned(), base.join(name))).into();
        let mut request = self.program.to_owned();
        for (number, folder) in folders.into_iter().enumerate() {
            request += &format!(" /{number}");
            mounts.push((number.to_string(), folder));
        }
        let time_ms = Clock::start().now().wall_ms;
        let initialization = Initialization { request: request.as_bytes(), mounts, time_ms, resets: &RESETS };
        let component = crate::project_build::read(&base.join(BASE_COMPONENT))?;
        let compiler = compiler::cached()?;
        let mut importing = None;
        Ok(preinitialize(&component, &initialization, |component| {
            let compiling = Progress::start("compiling Python's runtime");
            let code = compiler.compile_quickly(component, Codegen::Optimised);
            drop(compiling);
            importing.replace(Progress::start("importing the machine"));
            code
        }))
    }
}

/// Finds a file that makes componentize-py add libraries or bindings to a component.
fn linked_file(folder: &Path) -> Option<PathBuf> {
    let is_wasm = |file: &Path| {
        let mut magic = [0; 4];
        fs::File::open(file).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *b"\0asm"
    };
    files(folder).into_iter().find(|file| {
        file.ends_with("componentize-py.toml") || (file.extension() == Some("so".as_ref()) && is_wasm(file))
    })
}

/// Lists the files in a folder and below it, in order. Leaves out folders that cannot be read.
fn files(folder: &Path) -> Vec<PathBuf> {
    let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_folder { &mut folders } else { &mut files }.push(entry.path());
        }
    }
    files.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_libraries_for_webassembly_need_a_full_build() {
        let folder = tempfile::tempdir().unwrap();
        let package = folder.path().join("numbers");
        fs::create_dir(&package).unwrap();
        fs::write(package.join("native.abi3.so"), "\x7fELF").unwrap();
        assert_eq!(linked_file(folder.path()), None);
        let library = package.join("core.cpython-314-wasm32-wasi.so");
        fs::write(&library, "\0asm").unwrap();
        assert_eq!(linked_file(folder.path()), Some(library));
    }
}

//! `statehouse module update`: replaces a project's copy of the guest library with this program's.
//!
//! The files of earlier releases are known by their digests; any other content is a local edit. Promises: no
//! edit is lost, each file is replaced atomically, and a project whose update was interrupted is not built.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;

use crate::cli::atomic_file::replace;
use crate::cli::{Global, application, output};
use crate::id::Digest;
use crate::toolchain::generate::Sdk;
use crate::toolchain::project::{Language, Project};
use crate::toolchain::terminal::text;

/// A line for each released file: the release, the language, the path and the start of the digest.
const RELEASED: &str = include_str!("released.txt");
/// The starts of the paths of a library, with its contract and its bindings.
const LIBRARY_PATHS: [&str; 6] =
    ["statehouse/", "statehouse-guest/", "wit/", "gen/", "exports_wasm.go", "machine/exports_wasm.go"];
const CONTRACT: &str = "wit/machine.wit";
/// The world that a build of Python needs in the contract.
const EXTENDED_WORLD: &str = "stored-extended";
/// The releases whose libraries this program does not build.
const EARLY_RELEASES: [&str; 3] = ["0.1", "0.2.0", "0.3.0"];
/// The files in which a project of Python or JavaScript may name the library as a package.
const MANIFESTS: [&str; 4] = ["requirements.txt", "pyproject.toml", "Pipfile", "package.json"];
const NO_COPY: &str = "the project has no copy of a guest library";
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The start of the imports of a project's own packages in the templates for Go.
const GO_IMPORT: &str = "\"example.com/machine-name/";
/// The file that a project has during an update.
const UNFINISHED: &str = ".statehouse-update";

/// Replace a project's copy of the guest library with that of this program; prints the changed files
#[derive(Debug, Args)]
#[command(after_help = "A newer library may refuse code that an earlier one accepted, so run the project's \
        tests afterwards.\n\n\
        Examples:\n  \
        statehouse module update\n  \
        statehouse module update --dry-run\n  \
        statehouse module update bank --force")]
pub struct UpdateLibrary {
    /// The folder of a project, or of an application with several
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Also replace the files that you have edited or formatted, and keep each as FILE.orig
    #[arg(long)]
    force: bool,
    /// Print the changes, and make none
    #[arg(long)]
    dry_run: bool,
}

impl UpdateLibrary {
    pub fn run(self, global: &Global) -> anyhow::Result<()> {
        let folders = application::project_folders(&self.directory)?;
        if folders.is_empty() && !global.json {
            output::notice("nothing to update: each machine has a `module`, and none a project's `path`");
        }
        // An edit in any project stops the update of all.
        let mut planned = Vec::new();
        for folder in &folders {
            let library = LibraryCopy::of(folder, &Project::of(folder)?)?;
            let changes = library.as_ref().map(|library| library.plan(self.force)).transpose()?;
            planned.push((folder, library, changes.unwrap_or_default()));
        }
        let mut files = Vec::new();
        for (folder, library, mut changes) in planned {
            let mut summary = NO_COPY.to_owned();
            if let Some(library) = library {
                if !self.dry_run {
                    let _lock = crate::toolchain::project_build::lock(folder);
                    changes = library.update(self.force)?;
                }
                summary = library.summary(&changes, self.dry_run);
            }
            for (path, change) in changes {
                let path = folder.strip_prefix(&self.directory).unwrap_or(folder).join(path);
                files.push(json!({ "path": path.display().to_string(), "change": change.name() }));
                if !global.json {
                    output::line(format_args!("{:8}  {}", change.name(), path.display()))?;
                }
            }
            if !global.json {
                let place = if folders.len() > 1 { format!("{}: ", folder.display()) } else { String::new() };
                output::notice(format_args!("{place}{summary}"));
            }
        }
        if global.json {
            output::json(&json!({ "files": files }))?;
        }
        Ok(())
    }
}

/// Warns before a build if the project's library is of an earlier release. Fails if the library is too
/// old, or a mixture.
pub fn check(directory: &Path, project: &Project) -> anyhow::Result<()> {
    let command = format!("statehouse module update {}", directory.display());
    ensure!(
        !directory.join(UNFINISHED).exists(),
        "the update of the project's library was interrupted: run `{command}` again"
    );
    let Some(library) = LibraryCopy::of(directory, project)? else { return Ok(()) };
    let folder = library.folder.display();
    ensure!(
        library.is_only_contract() || directory.join(&library.folder).is_dir(),
        "the project lacks {folder}/, its copy of the guest library: `{command}` writes it"
    );

    let subject = if library.is_only_contract() {
        format!("{CONTRACT} is the contract")
    } else {
        format!("{folder}/ is the guest library")
    };
    ensure!(
        !library.is_too_old(),
        "{subject} of release 0.3.0 or earlier, which is too old for {VERSION} to build: `{command}` \
         replaces it"
    );

    if library.is_outdated()? {
        output::notice(format_args!(
            "warning: {subject} of an earlier release, without the corrections and checks of {VERSION}: \
             `{command}` replaces it"
        ));
    }
    Ok(())
}

/// The effect of an update on a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileChange {
    Add,
    Replace,
    ReplaceEdited,
    Remove,
}

impl FileChange {
    fn name(self) -> &'static str {
        match self {
            FileChange::Add => "added",
            FileChange::Replace | FileChange::ReplaceEdited => "replaced",
            FileChange::Remove => "removed",
        }
    }
}

/// A project's copy of its guest library.
struct LibraryCopy<'a> {
    directory: &'a Path,
    /// Relative to the project.
    folder: PathBuf,
    /// This program's texts, by their paths.
    current: BTreeMap<&'a str, &'a str>,
    /// The digests that each path has had in releases.
    released: BTreeMap<&'a str, Vec<&'a str>>,
    /// The paths that the [`EARLY_RELEASES`] had.
    early_paths: BTreeSet<&'a str>,
    /// The project's spelling of [`GO_IMPORT`].
    go_import: String,
    /// Whether the project uses a library. One of Python on bytes has only the contract.
    uses_library: bool,
}

impl<'a> LibraryCopy<'a> {
    fn of(directory: &'a Path, project: &Project) -> anyhow::Result<Option<LibraryCopy<'a>>> {
        let (sdk, language, folder) = match project.language {
            Language::Rust => (Sdk::Rust, "rust", "statehouse-guest"),
            Language::Go if project.typed => (Sdk::Go, "go", "statehouse"),
            Language::Js | Language::Ts if project.typed => (Sdk::Js, "js", "statehouse"),
            Language::Python => (Sdk::Python, "python", "statehouse"),
            _ => return Ok(None),
        };
        let places = [PathBuf::from(folder), Path::new("src").join(folder)];
        let present = places.into_iter().find(|place| directory.join(place).is_dir());
        if present.is_none() && matches!(sdk, Sdk::Rust | Sdk::Go) {
            return Ok(None);
        }
        // A project may keep both the copy and the contract out of version control.
        let uses_library = project.typed || sdk == Sdk::Rust;
        let has_copy = uses_library
            && (present.is_some() || !(directory.join(CONTRACT).exists() || names_package(directory)));
        let starts: &[&str] = if has_copy { &LIBRARY_PATHS } else { &[CONTRACT] };
        let is_included = |path: &str| starts.iter().any(|start| path.starts_with(start));
        let folder = present.unwrap_or_else(|| folder.into());
        let mut current = BTreeMap::from_iter(sdk.project());
        current.retain(|path, _| is_included(path));
        let mut released: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let mut early_paths = BTreeSet::new();
        for line in RELEASED.lines() {
            if let [release, of_language, path, digest] = line.split(' ').collect::<Vec<_>>()[..]
                && of_language == language
                && is_included(path)
            {
                released.entry(path).or_default().push(digest);
                if EARLY_RELEASES.contains(&release) {
                    early_paths.insert(path);
                }
            }
        }
        let go_import = if sdk == Sdk::Go { go_import(directory)? } else { GO_IMPORT.to_owned() };
        Ok(Some(LibraryCopy { directory, folder, current, released, early_paths, go_import, uses_library }))
    }

    /// Whether the project has no library, or has it from elsewhere, such as a package.
    fn is_only_contract(&self) -> bool {
        self.current.keys().all(|path| *path == CONTRACT)
    }

    /// Describes an update, and the user's next step.
    fn summary(&self, changes: &[(&str, FileChange)], is_dry_run: bool) -> String {
        if !self.uses_library {
            return format!("{NO_COPY}, only {CONTRACT}");
        }
        if self.is_only_contract() {
            return format!(
                "{NO_COPY}, only {CONTRACT}: depend on version {VERSION} of the package, or create the \
                 folder {}/ and run this again",
                self.folder.display()
            );
        }
        let notes = "CHANGELOG.md has the differences under \"Guest libraries\"";
        let vendor =
            if self.directory.join("vendor/modules.txt").exists() { "`go mod vendor` and " } else { "" };
        match changes {
            [] => "the project's library is up to date".to_owned(),
            _ if is_dry_run => {
                format!("nothing was changed; this would be the library of {VERSION}: {notes}")
            }
            _ => format!(
                "the library is now that of {VERSION}: {notes}\nnext: run {vendor}the project's tests, and \
                 build it again"
            ),
        }
    }

    fn file(&self, path: &str) -> PathBuf {
        match path.split_once('/') {
            Some((first, rest)) if self.folder.ends_with(first) => {
                self.directory.join(&self.folder).join(rest)
            }
            _ => self.directory.join(path),
        }
    }

    /// The digest of a file as a template, whatever line ends Git has given it. `None` if it is missing.
    fn digest(&self, path: &str) -> anyhow::Result<Option<String>> {
        let file = self.file(path);
        if !file.exists() {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&text::read_file(&file)?).replace("\r\n", "\n");
        Ok(Some(digest_of(&text.trim_start_matches('\u{feff}').replace(&self.go_import, GO_IMPORT))))
    }

    fn changes(&self) -> anyhow::Result<Vec<(&'a str, FileChange)>> {
        let mut changes = Vec::new();
        for path in BTreeSet::from_iter(self.current.keys().chain(self.released.keys()).copied()) {
            let released = self.released.get(path).map(Vec::as_slice).unwrap_or_default();
            let (present, wanted) = (self.digest(path)?, self.current.get(path).copied().map(digest_of));
            let is_released = present.as_deref().is_some_and(|digest| released.contains(&digest));
            let change = match wanted.as_deref() {
                _ if present == wanted => continue,
                _ if present.is_none() => FileChange::Add,
                None if is_released => FileChange::Remove,
                Some(_) if is_released => FileChange::Replace,
                // An edited file stays if this program has nothing new for it.
                None => continue,
                Some(wanted) if released == [wanted] => continue,
                Some(_) => FileChange::ReplaceEdited,
            };
            changes.push((path, change));
        }
        Ok(changes)
    }

    /// Whether the copy is of one of the [`EARLY_RELEASES`]. This uses no digests, which a formatter changes.
    fn is_too_old(&self) -> bool {
        if self.is_only_contract() {
            return text::file(&self.file(CONTRACT)).is_ok_and(|contract| !contract.contains(EXTENDED_WORLD));
        }

        let paths = self.current.keys().filter(|path| **path != CONTRACT);
        let present = Vec::from_iter(paths.filter(|path| self.file(path).exists()));
        !present.is_empty() && present.iter().all(|path| self.early_paths.contains(**path))
    }

    /// Whether the copy has an earlier release's version of a file, or lacks a file that came after 0.3.0.
    /// The second shows also after a formatter has changed all files.
    fn is_outdated(&self) -> anyhow::Result<bool> {
        Ok(self.changes()?.into_iter().any(|(path, change)| match change {
            FileChange::Replace | FileChange::Remove => true,
            FileChange::Add => !self.early_paths.contains(path),
            FileChange::ReplaceEdited => false,
        }))
    }

    /// Returns the changes of an update, or refuses it because of local edits.
    fn plan(&self, force: bool) -> anyhow::Result<Vec<(&'a str, FileChange)>> {
        let changes = self.changes()?;
        let edited = changes.iter().filter(|(_, change)| *change == FileChange::ReplaceEdited);
        let edited = Vec::from_iter(edited.map(|(path, _)| *path));
        if !force && !edited.is_empty() {
            bail!(
                "nothing was changed, because these files in {} have local edits, or are of a later \
                 release:\n  {}\n--force replaces them, and keeps each as FILE.orig",
                std::path::absolute(self.directory)?.display(),
                edited.join("\n  ")
            );
        }
        Ok(changes)
    }

    fn update(&self, force: bool) -> anyhow::Result<Vec<(&'a str, FileChange)>> {
        let changes = self.plan(force)?;
        for (path, _) in changes.iter().filter(|(_, change)| *change == FileChange::ReplaceEdited) {
            let kept = self.file(&format!("{path}.orig"));
            let bytes = text::read_file(&self.file(path))?;
            let is_free = !kept.exists() || text::read_file(&kept)? == bytes;
            ensure!(is_free, "{} has the edits of an earlier update: move it away", kept.display());
            replace(&kept, &bytes).with_context(|| format!("cannot write {}", kept.display()))?;
        }
        let marker = self.directory.join(UNFINISHED);
        fs::write(&marker, "").with_context(|| format!("cannot write {}", marker.display()))?;
        for (path, _) in &changes {
            let file = self.file(path);
            let changed = match self.current.get(path) {
                Some(text) => replace(&file, text.replace(GO_IMPORT, &self.go_import).as_bytes()),
                None => fs::remove_file(&file).map(|()| remove_empty_folders(&file)),
            };
            changed.with_context(|| format!("cannot change {}", file.display()))?;
        }
        fs::remove_file(&marker).with_context(|| format!("cannot remove {}", marker.display()))?;
        Ok(changes)
    }
}

/// Removes the folders that had no other file than this one.
fn remove_empty_folders(file: &Path) {
    for folder in file.ancestors().skip(1) {
        if fs::remove_dir(folder).is_err() {
            break;
        }
    }
}

/// Whether a manifest names the package `statehouse`.
fn names_package(directory: &Path) -> bool {
    MANIFESTS.iter().filter_map(|name| text::file(&directory.join(name)).ok()).any(|manifest| {
        match serde_json::from_str::<serde_json::Value>(&manifest) {
            Ok(npm) => {
                ["dependencies", "devDependencies"].iter().any(|list| npm[list]["statehouse"].is_string())
            }
            Err(_) => manifest.lines().any(|line| {
                !line.starts_with("name")
                    && line.split('#').next().is_some_and(|code| code.contains("statehouse"))
            }),
        }
    })
}

fn digest_of(text: &str) -> String {
    hex::encode(&Digest::of(text.as_bytes()).0[..8])
}

/// The start of the imports of a Go project's own packages. The project may be a part of a larger module.
fn go_import(directory: &Path) -> anyhow::Result<String> {
    let directory = directory.canonicalize()?;
    let root = directory.ancestors().find(|folder| folder.join("go.mod").is_file()).unwrap_or(&directory);
    let manifest = text::file(&root.join("go.mod"))?;
    let module =
        manifest.lines().find_map(|line| line.trim().strip_prefix("module")?.split_whitespace().next());
    let module = module.context("go.mod has no line `module PATH`")?.trim_matches('"');
    Ok(format!("\"{}", Path::new(module).join(directory.strip_prefix(root)?).join("").display()))
}

#[cfg(test)]
mod tests {
    use super::FileChange::{Add, Remove, Replace, ReplaceEdited};
    use super::*;

    /// Runs a test on a released copy, of which this program changes `b`, adds `c/new` and drops `d`.
    fn with_released_copy(test: impl Fn(&LibraryCopy, &Path)) {
        let (folder, old) = (tempfile::tempdir().unwrap(), digest_of("old\n"));
        let released = ["a", "b", "d"].map(|path| {
            fs::write(folder.path().join(path), "\u{feff}old\r\n").unwrap();
            (path, vec![old.as_str()])
        });
        let library = LibraryCopy {
            directory: folder.path(),
            folder: "statehouse".into(),
            current: [("a", "old\n"), ("b", "new\n"), ("c/new", GO_IMPORT)].into(),
            released: released.into(),
            early_paths: ["a", "b", "d"].into(),
            go_import: "\"shop/".into(),
            uses_library: true,
        };
        test(&library, folder.path());
    }

    #[test]
    fn an_update_changes_the_released_files_once() {
        with_released_copy(|library, folder| {
            assert!(library.is_outdated().unwrap());
            assert_eq!(library.update(false).unwrap(), [("b", Replace), ("c/new", Add), ("d", Remove)]);
            assert_eq!(fs::read_to_string(folder.join("c/new")).unwrap(), "\"shop/");
            assert!(library.update(false).unwrap().is_empty() && !library.is_outdated().unwrap());
        });
    }

    #[test]
    fn no_local_edit_is_lost() {
        with_released_copy(|library, folder| {
            for path in ["a", "b", "d"] {
                fs::write(folder.join(path), "mine").unwrap();
            }
            assert!(library.update(false).unwrap_err().to_string().contains(":\n  b\n--force"));
            assert_eq!(library.update(true).unwrap(), [("b", ReplaceEdited), ("c/new", Add)]);
            fs::write(folder.join("b"), "mine too").unwrap();
            assert!(library.update(true).unwrap_err().to_string().contains("move it away"));
            for path in ["a", "b.orig", "d"] {
                assert_eq!(fs::read_to_string(folder.join(path)).unwrap(), "mine");
            }
        });
    }

    #[test]
    fn an_interrupted_update_stops_builds_until_it_is_repeated() {
        with_released_copy(|library, folder| {
            // A file in the place of a folder ends the update after its first change.
            fs::write(folder.join("c"), "").unwrap();
            fs::write(folder.join("machine.py"), "").unwrap();
            library.update(false).unwrap_err();
            let project = Project::of(folder).unwrap();
            assert!(check(folder, &project).unwrap_err().to_string().contains("interrupted"));
            fs::remove_file(folder.join("c")).unwrap();
            assert_eq!(library.update(false).unwrap(), [("c/new", Add), ("d", Remove)]);
            check(folder, &project).unwrap();
        });
    }
}

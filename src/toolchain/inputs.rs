//! Finds the sources of a project's last build: as a fingerprint, and as paths to watch.
//!
//! Two builds of one source can differ: Python and JavaScript save the memory of an interpreter, and Rust
//! includes absolute paths. The fingerprint identifies such a build by the files that its tools report to
//! have read. Promises: it does not depend on the project's place, on times, or on other files. Where the
//! sources are not fully known there is no fingerprint, and only the component's digest identifies the build.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::id::Digest;
use crate::project::{Language, Project};
use crate::tools::SCRATCH;

/// The list of files in the folder of a generated client.
pub const GENERATED_LIST: &str = ".statehouse-generated";

/// Files that the builds leave in a project.
const BUNDLE: &str = "build/statehouse/bundle.js";
const CARGO_DEPENDENCIES: &str = "build/core.d";
const PYTHON_FOLDERS: &str = "build/statehouse/folders.json";
const PYTHON_REPORT: &str = "build/statehouse/report.json";

/// Files that a build in any language may read.
const SHARED_FILES: [&str; 3] = ["interface.wit", "tables.json", "wit/machine.wit"];
/// Files that make their folder a package, and may name others by their paths.
const MANIFESTS: [&str; 7] =
    ["Cargo.toml", "go.mod", "go.work", "package.json", "pyproject.toml", "requirements.txt", "setup.py"];
/// The settings beside a `Cargo.toml`, and the beginnings of the variables that change the compiler's output.
const CARGO_FILES: [&str; 5] =
    ["Cargo.toml", "Cargo.lock", ".cargo/config.toml", "rust-toolchain", "rust-toolchain.toml"];
const CARGO_VARIABLES: [&str; 4] =
    ["RUSTFLAGS", "CARGO_BUILD_RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_PROFILE_RELEASE_"];

/// Files by a name that is the same in every checkout.
type NamedFiles = BTreeMap<PathBuf, PathBuf>;

/// Returns the fingerprint of the build that has just succeeded in `directory`, which must be canonical.
/// `started` is of a file from just before the build: a source that was saved since may not be in the
/// component.
pub fn fingerprint(directory: &Path, project: &Project, started: &fs::Metadata) -> Option<Digest> {
    let Project { language, world, typed, .. } = project;
    let mut summary = format!("{} {language:?} {world:?} {typed}\n", env!("CARGO_PKG_VERSION"));
    let mut files = match language {
        Language::Js | Language::Ts => NamedFiles::from([(BUNDLE.into(), directory.join(BUNDLE))]),
        Language::Python => python_files(directory)?,
        Language::Rust => {
            let variables = std::env::vars_os().filter(|(name, _)| {
                CARGO_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start))
            });
            summary += &format!("{:?}\n", BTreeMap::from_iter(variables));
            rust_files(directory).filter(|files| !files.values().any(|file| has_hidden_inputs(file)))?
        }
        Language::Go | Language::C | Language::Zig | Language::Other => return None,
    };
    let shared = SHARED_FILES.iter().map(|name| (PathBuf::from(name), directory.join(name)));
    files.extend(shared.filter(|(_, file)| file.is_file()));
    for (name, file) in files {
        summary += &format!("{name:?} {}\n", Digest::of(&fs::read(&file).ok()?));
        let is_of_build =
            file.starts_with(directory.join(SCRATCH)) || is_installed(&file) || file.ends_with("Cargo.lock");
        let changed = |metadata: &fs::Metadata| (metadata.ctime(), metadata.ctime_nsec());
        if !is_of_build && changed(&file.metadata().ok()?) > changed(started) {
            return None;
        }
    }
    Some(Digest::of(summary.as_bytes()))
}

/// Lists the files and folders outside `directory`, which must be canonical, on which its project depends:
/// those that its manifests name, and those that its last build has read.
pub fn local_dependencies(directory: &Path, language: Language) -> BTreeSet<PathBuf> {
    let files = match language {
        Language::Js | Language::Ts => bundled_files(directory),
        Language::Python => python_files(directory).unwrap_or_default().into_values().collect(),
        Language::Rust => rust_files(directory).unwrap_or_default().into_values().collect(),
        Language::Go | Language::C | Language::Zig | Language::Other => Vec::new(),
    };
    let is_output = |file: &Path| file.ancestors().any(|folder| folder.join("CACHEDIR.TAG").exists());
    let outside =
        files.iter().filter(|file| !file.starts_with(directory) && !is_installed(file) && !is_output(file));
    let mut found: BTreeSet<PathBuf> = outside.map(|file| package_of(file, directory).to_owned()).collect();
    let workspace =
        directory.ancestors().find(|folder| language == Language::Go && folder.join("go.work").is_file());
    let mut pending = Vec::from_iter([directory].into_iter().chain(workspace).map(Path::to_owned));
    while let Some(folder) = pending.pop() {
        for package in named_packages(&folder) {
            if !package.starts_with(directory) && found.insert(package.clone()) {
                pending.push(package);
            }
        }
    }
    found
}

fn is_installed(file: &Path) -> bool {
    file.iter().any(|part| part == "node_modules" || part == "site-packages")
}

fn is_package(folder: &Path) -> bool {
    MANIFESTS.iter().any(|name| folder.join(name).is_file())
}

/// The package of a file, or the file itself if that package has the whole project.
fn package_of<'a>(file: &'a Path, project: &Path) -> &'a Path {
    let mut folders = file.ancestors().take_while(|folder| !project.starts_with(folder));
    folders.find(|folder| is_package(folder)).unwrap_or(file)
}

/// The packages whose paths occur in the manifests of a folder, in any syntax.
fn named_packages(folder: &Path) -> Vec<PathBuf> {
    let texts =
        Vec::from_iter(MANIFESTS.iter().filter_map(|name| fs::read_to_string(folder.join(name)).ok()));
    let words = texts.iter().flat_map(|text| text.split(|c: char| c.is_whitespace() || "\"':=[".contains(c)));
    let paths = words.filter(|word| word.starts_with(['.', '/']) && !word.trim_matches('/').is_empty());
    paths
        .filter_map(|path| folder.join(path).canonicalize().ok())
        .filter(|path| path != folder && is_package(path))
        .collect()
}

/// The files outside the project that a bundle has. The bundler begins each with its path as a comment.
fn bundled_files(directory: &Path) -> Vec<PathBuf> {
    let bundle = fs::read_to_string(directory.join(BUNDLE)).unwrap_or_default();
    let paths =
        bundle.lines().filter_map(|line| line.strip_prefix("// ")).filter(|path| path.starts_with("../"));
    paths.filter_map(|path| directory.join(path).canonicalize().ok()).collect()
}

/// The files of a Python build, by their paths in the mounted folders: `/0/machine.py`.
#[derive(Deserialize)]
struct PythonInputs {
    /// The files that the import has opened or looked for.
    opened: Vec<String>,
    /// The files that the component can open later.
    packed: Vec<String>,
}

fn python_files(directory: &Path) -> Option<NamedFiles> {
    let folders: Vec<PathBuf> =
        serde_json::from_slice(&fs::read(directory.join(PYTHON_FOLDERS)).ok()?).ok()?;
    let inputs: PythonInputs = serde_json::from_slice(&fs::read(directory.join(PYTHON_REPORT)).ok()?).ok()?;
    let locate = |path: &String| {
        let (mount, rest) = path.strip_prefix('/')?.split_once('/')?;
        // The second folder is the build's own. Installers record the paths of this computer.
        let is_volatile = mount == "1"
            || rest.contains("__pycache__/")
            || (rest.contains(".dist-info/") && !rest.ends_with("/METADATA"));
        let file = folders.get(mount.parse::<usize>().ok()?)?.join(rest);
        (!is_volatile && file.is_file()).then(|| (PathBuf::from(path), file))
    };
    // A client in the project is generated after the build, so a fresh clone lacks it.
    let is_generated = |file: &Path| {
        let mut folders = file.ancestors().take_while(|folder| !directory.starts_with(folder));
        folders.any(|folder| folder.join(GENERATED_LIST).is_file())
    };
    let packed = inputs.packed.iter().filter_map(locate).filter(|(_, file)| !is_generated(file));
    Some(inputs.opened.iter().filter_map(locate).chain(packed).collect())
}

/// The sources of the local crates, with their manifests. `Cargo.lock` stands for the other crates.
fn rust_files(directory: &Path) -> Option<NamedFiles> {
    let rule = fs::read_to_string(directory.join(CARGO_DEPENDENCIES)).ok()?.replace("\\ ", "\0");
    let paths = rule.lines().next()?.split_once(": ")?.1.split(' ');
    let sources = paths.map(|path| directory.join(path.replace('\0', " ")).canonicalize().ok());
    let sources: Vec<PathBuf> = sources.collect::<Option<_>>()?;
    // Folders above the project's workspace, or above the crate of a dependency, are not of this build.
    let root = directory.ancestors().find(|folder| folder.join("Cargo.lock").is_file())?;
    let crates =
        sources.iter().filter_map(|file| file.ancestors().find(|it| it.join("Cargo.toml").is_file()));
    let settings = [root, directory].into_iter().flat_map(|folder| CARGO_FILES.map(|name| folder.join(name)));
    let manifests =
        crates.map(|folder| folder.join("Cargo.toml")).chain(settings).filter(|file| file.is_file());
    Some(manifests.chain(sources.iter().cloned()).map(|file| (relative(&file, directory), file)).collect())
}

/// Whether a source of Rust can bring in data that cargo does not list.
fn has_hidden_inputs(file: &Path) -> bool {
    let reads_variables =
        |text: String| text.split("env!(").skip(1).any(|rest| !rest.starts_with("\"CARGO_"));
    file.ends_with("build.rs") || fs::read_to_string(file).is_ok_and(reads_variables)
}

fn relative(file: &Path, directory: &Path) -> PathBuf {
    let shared = file.iter().zip(directory).take_while(|(own, other)| own == other).count();
    let upwards: PathBuf = directory.iter().skip(shared).map(|_| "..").collect();
    upwards.join(PathBuf::from_iter(file.iter().skip(shared)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project::ProjectWorld;

    /// The fingerprint and the dependencies of the project `m` in a new checkout, whose path replaces `$`.
    fn examine(language: Language, files: &[(&str, &str)]) -> (Option<Digest>, Vec<PathBuf>) {
        let checkout = tempfile::tempdir().unwrap();
        let root = checkout.path().canonicalize().unwrap();
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text.replace('$', root.to_str().unwrap())).unwrap();
        }
        let (directory, project) = (root.join("m"), Project::new("m", language, ProjectWorld::Stored, true));
        let found = local_dependencies(&directory, language);
        let started = fs::File::create(root.join("started")).unwrap().metadata().unwrap();
        (
            fingerprint(&directory, &project, &started),
            found.iter().map(|path| relative(path, &root)).collect(),
        )
    }

    fn assert_inputs(language: Language, files: &[(&str, &str)], inputs: &[&str], others: &[&str]) {
        let (original, dependencies) = examine(language, files);
        assert_eq!(dependencies, [Path::new("lib")]);
        for name in inputs.iter().chain(others) {
            let (changed, _) = examine(language, &[files, &[(*name, "changed")]].concat());
            assert_eq!(changed.unwrap() != original.unwrap(), inputs.contains(name), "{name}");
        }
    }

    #[test]
    fn rust_is_identified_by_the_files_that_cargo_lists_unless_it_reads_variables() {
        let files = [
            ("m/build/core.d", "$/m/target/m.wasm: $/m/src/lib.rs $/lib/src/a\\ b.rs\n"),
            ("m/Cargo.toml", ""),
            ("m/Cargo.lock", ""),
            ("m/src/lib.rs", ""),
            ("lib/Cargo.toml", ""),
            ("lib/src/a b.rs", ""),
        ];
        let inputs = ["m/src/lib.rs", "m/Cargo.lock", "lib/Cargo.toml", "lib/src/a b.rs", "m/interface.wit"];
        assert_inputs(Language::Rust, &files, &inputs, &["m/README.md", "lib/Cargo.lock"]);
        assert_eq!(
            examine(Language::Rust, &[&files[..], &[("m/src/lib.rs", "env!(\"FEE\")")]].concat()).0,
            None
        );
    }

    #[test]
    fn python_is_identified_by_the_files_that_it_opens_or_packs() {
        let report = r#"{"opened": ["/0/rates.csv", "/1/settings.json", "/2/fees.py", "/python/os.py"],
            "packed": ["/0/machine.py", "/0/client/a.py"]}"#;
        let files = [
            ("m/build/statehouse/report.json", report),
            ("m/build/statehouse/folders.json", r#"["$/m", "$/m/build/statehouse", "$/lib"]"#),
            ("m/build/statehouse/settings.json", "$"),
            ("m/client/.statehouse-generated", ""),
            ("lib/pyproject.toml", ""),
            ("lib/fees.py", ""),
        ];
        let inputs = ["m/machine.py", "m/rates.csv", "lib/fees.py"];
        assert_inputs(Language::Python, &files, &inputs, &["m/client/a.py", "m/notes.txt"]);
    }

    #[test]
    fn javascript_is_identified_by_its_bundle() {
        let bundle = "m/build/statehouse/bundle.js";
        let files = [(bundle, "// ../lib/src/a.ts\n"), ("lib/src/a.ts", ""), ("lib/package.json", "")];
        assert_inputs(Language::Ts, &files, &[bundle], &["m/machine.test.ts"]);
    }

    #[test]
    fn the_paths_in_manifests_are_followed_before_any_build() {
        let files = [
            ("m/go.mod", "replace a => ../a\n"),
            ("a/go.mod", "replace b => ../b // x\n"),
            ("b/go.mod", "../a"),
        ];
        assert_eq!(examine(Language::Go, &files), (None, vec!["a".into(), "b".into()]));
    }
}

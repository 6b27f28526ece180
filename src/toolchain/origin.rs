//! Finds where a project uses an import that machines cannot use: the file and the line, and for Rust the
//! crate with its path of dependencies. Searches the sources, because the built module has no debug
//! information.
//!
//! Must never guess: if no source contains the import's name, messages do not name a place.

use std::collections::{HashMap, VecDeque};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::project::Language;
use crate::rust::compiler::Toolchain;

/// Maximum number of files to search, and maximum size of each.
const FILES_MAX: usize = 20_000;
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Folders without sources of the project.
const NOT_SOURCES: &[&str] = &["target", "build", "node_modules", "wit"];

/// An import of a core module, or of a component, where `function` is empty.
#[derive(Clone, Copy)]
pub struct Import<'a> {
    pub module: &'a str,
    pub function: &'a str,
}

impl Import<'_> {
    /// The texts to search for in the sources. Undefined functions are imported from `env`.
    fn traces(&self) -> Vec<String> {
        let Import { module, function } = self;
        match *module {
            "env" => [" ", "*"].map(|before| format!("{before}{function}(")).to_vec(),
            _ => vec![format!("\"{module}\""), format!("go:wasmimport {module} ")],
        }
    }
}

/// Describes where the project uses an import, as the continuation of a message. Empty if no place is found.
pub fn describe(import: Import, directory: &Path, language: Language) -> String {
    let place = match language {
        Language::Rust => in_crates(import, directory),
        Language::Go => in_packages(import, directory),
        _ => line_with(directory, &import.traces(), directory),
    };
    place.map(|place| format!("; it is used in {place}")).unwrap_or_default()
}

/// Names the first line in `folder` with one of these texts, in the order of paths. The path is relative to
/// the project's `directory` if the file is inside it.
pub fn line_with(folder: &Path, texts: &[impl AsRef<str>], directory: &Path) -> Option<String> {
    sources(folder).into_iter().find_map(|file| {
        let source = std::fs::read_to_string(&file).ok()?;
        let at = source.lines().position(|line| texts.iter().any(|text| line.contains(text.as_ref())))?;
        Some(format!("{}:{}", file.strip_prefix(directory).unwrap_or(&file).display(), at + 1))
    })
}

/// Lists the source files of a folder, in the order of their paths.
pub fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    collect(folder, &mut files);
    files.sort();
    files
}

/// Collects the source files of a folder, in no order.
fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        let Ok(metadata) = entry.metadata() else { continue };
        let is_source = ["rs", "go", "c", "h", "cc", "cpp", "hpp", "zig", "js", "ts", "py"]
            .iter()
            .any(|end| path.extension().is_some_and(|found| found == *end));
        if metadata.is_dir() && !name.starts_with('.') && !NOT_SOURCES.contains(&name.as_str()) {
            collect(&path, files);
        } else if is_source && metadata.len() <= FILE_BYTES_MAX && files.len() < FILES_MAX {
            files.push(path);
        }
    }
}

/// Asks cargo for the graph of a project's dependencies.
fn crate_graph(directory: &Path) -> Option<Value> {
    let mut command = Toolchain::find().ok()?.cargo();
    command.args(["metadata", "--offline", "--format-version", "1", "--filter-platform"]);
    let output = command.arg(crate::rust::compiler::TARGET).current_dir(directory).output().ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// Names the shortest chain of dependencies from the project to a crate, such as `tally -> rand ->
/// getrandom`.
pub fn chain(name: &str, directory: &Path) -> Option<String> {
    let graph = crate_graph(directory)?;
    let ways = ways(&graph, &directory.join("Cargo.toml"))?;
    let chains = ways.values().map(|way| names(&graph, way)).filter(|names| names.last() == Some(&name));
    Some(chains.min_by_key(|names| (names.len(), names.clone()))?.join(" -> "))
}

/// The names of the packages with these ids.
fn names<'a>(graph: &'a Value, ids: &[&str]) -> Vec<&'a str> {
    let name = |id: &&str| graph["packages"].as_array()?.iter().find(|p| p["id"] == *id)?["name"].as_str();
    ids.iter().filter_map(name).collect()
}

/// Searches the crates that are compiled into the machine, the project's own first.
fn in_crates(import: Import, directory: &Path) -> Option<String> {
    let graph = crate_graph(directory)?;
    let packages = graph["packages"].as_array()?;
    let ways = ways(&graph, &directory.join("Cargo.toml"))?;
    let mut reached: Vec<&Vec<&str>> = ways.values().collect();
    reached.sort_by_key(|way| way.len());
    reached.into_iter().find_map(|way| {
        let package = packages.iter().find(|package| package["id"].as_str() == way.last().copied())?;
        let folder = Path::new(package["manifest_path"].as_str()?).parent()?;
        let place = line_with(&folder.join("src"), &import.traces(), directory)?;
        if way.len() == 1 {
            return Some(place);
        }
        let names = names(&graph, way);
        let (name, version) = (package["name"].as_str()?, package["version"].as_str()?);
        Some(format!("{place}, of the crate {name} {version} ({})", names.join(" -> ")))
    })
}

/// Returns the package with this manifest and all its dependencies, each with the shortest path to it.
fn ways<'a>(graph: &'a Value, manifest: &Path) -> Option<HashMap<&'a str, Vec<&'a str>>> {
    let of_manifest = |package: &&Value| package["manifest_path"].as_str().map(Path::new) == Some(manifest);
    let root = graph["packages"].as_array()?.iter().find(of_manifest)?["id"].as_str()?;
    let nodes = graph["resolve"]["nodes"].as_array()?;
    let mut ways = HashMap::from([(root, vec![root])]);
    let mut next = VecDeque::from([root]);
    while let Some(id) = next.pop_front() {
        let way = ways[id].clone();
        let node = nodes.iter().find(|node| node["id"].as_str() == Some(id));
        let needed = node.and_then(|node| node["deps"].as_array()).into_iter().flatten();
        // Dependencies of builds and tests are not in the machine.
        let is_linked = |dependency: &&Value| {
            dependency["dep_kinds"].as_array().is_some_and(|kinds| kinds.iter().any(|k| k["kind"].is_null()))
        };
        for id in needed.filter(is_linked).filter_map(|dependency| dependency["pkg"].as_str()) {
            if !ways.contains_key(id) {
                ways.insert(id, way.iter().copied().chain([id]).collect());
                next.push_back(id);
            }
        }
    }
    Some(ways)
}

/// Searches the packages that Go compiles, the project's own first.
fn in_packages(import: Import, directory: &Path) -> Option<String> {
    if let Some(place) = line_with(directory, &import.traces(), directory) {
        return Some(place);
    }
    let mut command = Command::new(crate::tools::find("go", [])?);
    command.args(["list", "-deps", "-f", "{{if not .Standard}}{{.Dir}} {{.ImportPath}}{{end}}", "."]);
    let output = command.env("GOOS", "wasip1").env("GOARCH", "wasm").current_dir(directory).output().ok()?;
    String::from_utf8_lossy(&output.stdout).lines().find_map(|line| {
        let (folder, package) = line.rsplit_once(' ')?;
        let place = line_with(Path::new(folder), &import.traces(), directory)?;
        Some(format!("{place}, of the package {package}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_that_declares_an_import_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = directory.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        };
        write("machine.c", "int f;\n\n__attribute__((import_module(\"other:thing/api\")))\nvoid g(void);\n");
        write("build/copy.c", "\"elsewhere\"\n");
        write("net/dial.zig", "extern fn dial(i32) i32;\n");
        let origin =
            |module, function, language| describe(Import { module, function }, directory.path(), language);
        assert_eq!(origin("other:thing/api", "g", Language::C), "; it is used in machine.c:3");
        assert_eq!(origin("env", "dial", Language::Zig), "; it is used in net/dial.zig:1");
        assert_eq!(origin("elsewhere", "", Language::C), "", "generated files are not searched");
    }

    #[test]
    fn the_path_to_a_crate_is_the_shortest_and_skips_dev_dependencies() {
        let graph = serde_json::json!({
            "packages": [{ "id": "me", "manifest_path": "/me/Cargo.toml" }],
            "resolve": { "nodes": [
                { "id": "me", "deps": [
                    { "pkg": "a", "dep_kinds": [{ "kind": null }] },
                    { "pkg": "t", "dep_kinds": [{ "kind": "dev" }] },
                ] },
                { "id": "a", "deps": [{ "pkg": "b", "dep_kinds": [{ "kind": "build" }, { "kind": null }] }] },
                { "id": "b", "deps": [{ "pkg": "a", "dep_kinds": [{ "kind": null }] }] },
                { "id": "t", "deps": [{ "pkg": "b", "dep_kinds": [{ "kind": null }] }] },
            ] },
        });
        let ways = ways(&graph, Path::new("/me/Cargo.toml")).unwrap();
        assert_eq!(ways["b"], ["me", "a", "b"]);
        assert!(!ways.contains_key("t"));
    }
}

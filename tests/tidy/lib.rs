//! Lints the source code: dependencies between modules, where external libraries may be used, the sizes of
//! files, functions and lines, and the reasons that risky code must give. Also compares the protocol with
//! former releases.
//!
//! Every finding names the file, the line and the remedy. Where exceeding a size makes the code plainer, say
//! why in a comment that starts with `tidy: long function:` or `tidy: long file:`, right above the function
//! or among the file's first lines.

#![cfg(test)]

mod ci;
mod docs;
mod features;
mod interfaces;
mod rules;
mod source;
mod vocabulary;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use source::Source;

/// The directories with the project's own Rust code.
const ROOTS: [&str; 6] = ["src", "sdk/rust", "tests", "benches", "examples", "guests"];

/// The root of the repository.
fn project() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this package is in tests/tidy")
}

/// Reads all Rust files under `directory`, except for links and cargo's output.
fn read_all(project: &Path, directory: &Path, sources: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.map(|entry| entry.expect("a directory of the project can be listed")) {
        let path = entry.path();
        if path.is_symlink() {
            continue;
        }
        if path.is_dir() && entry.file_name() != "target" {
            read_all(project, &path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source file is readable UTF-8");
            let relative = path.strip_prefix(project).expect("the file is inside the project");
            sources.push(Source::read(&relative.to_string_lossy(), &text));
        }
    }
}

/// Marks the files of modules that are declared under `#[cfg(test)]`.
fn mark_test_modules(sources: &mut [Source]) {
    let mut stems = BTreeSet::new();
    for source in &*sources {
        let directory = rules::directory_of_submodules(&source.path);
        stems.extend(source.test_modules().into_iter().map(|name| format!("{directory}/{name}")));
    }
    for source in sources {
        let is_below = |stem: &String| {
            source.path.strip_prefix(stem.as_str()).is_some_and(|r| r == ".rs" || r.starts_with('/'))
        };
        source.is_test |= stems.iter().any(is_below);
    }
}

fn project_sources() -> Vec<Source> {
    let project = project();
    let mut sources = Vec::new();
    for root in ROOTS {
        read_all(project, &project.join(root), &mut sources);
    }
    mark_test_modules(&mut sources);
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources
}

#[test]
fn the_project_keeps_its_rules() {
    let sources = project_sources();
    assert!(sources.len() > 20, "only {} files found: are the roots still right?", sources.len());
    let of_files = sources.iter().flat_map(rules::check);
    let findings: Vec<String> =
        of_files.chain(rules::repeated_type_names(&sources)).map(|finding| finding.to_string()).collect();
    assert!(findings.is_empty(), "{} findings:\n{}\n", findings.len(), findings.join("\n"));
}

/// A file that breaks every rule, each at the line that its comment names.
const BAD: &str = r####"use crate::time::Clock; // 1: arrow, no header
use super::super::entry::Entry; // 2: arrow through super
use crate::{id::Index, channel::{Sender, Receiver}}; // 3: two arrows
use tokio::sync; // 4: not pure
use std::time::Instant; // 5: not pure

struct Registry_Manager { at: Instant } // 7: name

impl Registry_Manager {
    fn run(&mut self) {
        self.at = Instant::now(); // 11: clock
        self.value.unwrap();
        self.value.expect("");
        unsafe { std::hint::unreachable_unchecked() }
        let text = "unsafe { crate::wasm } // not code";
        let raw = r#"todo!() "quoted" "#;
        todo!();
    }
}

#[allow(dead_code)]
fn long() {
LONG
}

fn fine(c: char) -> bool {
    // Reason: the caller checked.
    let checked = unsafe { check(c) };
    let found = "x".find(c).expect("the caller looked for it before");
    matches!(c, '"' | '\'' | '{') && checked
}

#[cfg(test)]
mod tests {
    use crate::api::Server;
    fn allowed_here() { Some(1).unwrap(); }
}
"####;

#[test]
fn a_bad_file_is_caught_at_every_line() {
    let bad = BAD.replace("LONG", &"    step();\n".repeat(80)) + "// " + &"w".repeat(120) + "\n";
    let source = Source::read("src/core/machine/bad.rs", &bad);
    let found: BTreeSet<(usize, &str)> = rules::check(&source).iter().map(|f| (f.line, f.rule)).collect();
    let long = bad.lines().count();
    let expected = BTreeSet::from([
        (1, "header"),
        (1, "arrow"),
        (2, "arrow"),
        (3, "arrow"),
        (4, "library"),
        (5, "library"),
        (7, "name"),
        (11, "library"),
        (12, "reason"),
        (13, "reason"),
        (14, "reason"),
        (17, "unfinished"),
        (21, "reason"),
        (22, "long function"),
        (long, "long line"),
    ]);
    assert_eq!(found, expected);
}

#[test]
fn sizes_of_files_are_caught_and_tests_do_not_count() {
    let rules_of = |path: &str, text: &str| -> Vec<&'static str> {
        rules::check(&Source::read(path, text)).iter().map(|finding| finding.rule).collect()
    };
    let code = "//! A file.\n".to_owned() + &"fn f() {}\n".repeat(1_000);
    assert_eq!(rules_of("src/server/node/replica/long.rs", &code), ["long file"]);
    assert_eq!(rules_of("src/main.rs", &code), ["long file"]);
    assert_eq!(rules_of("src/server/node/replica/tests/long.rs", &code), [""; 0]);
    let reason = code.replace("//! A file.", "//! A file.\n//!\n//! tidy: long file: it is one table.");
    assert_eq!(rules_of("src/server/node/replica/long.rs", &reason), [""; 0]);
    let tests = "//! A file.\n#[cfg(test)]\nmod tests {\n".to_owned() + &"fn f() {}\n".repeat(1_000) + "}\n";
    assert_eq!(rules_of("src/server/node/replica/long.rs", &tests), [""; 0]);
}

/// The lines at which a file with this text breaks a rule.
fn lines_found(path: &str, text: &str) -> Vec<usize> {
    rules::check(&Source::read(path, text)).iter().map(|finding| finding.line).collect()
}

#[test]
fn parts_of_the_node_depend_on_each_other_in_one_direction() {
    let text = "//! A file.\nuse crate::node::router::find;\nuse super::super::leases::expiry;\n\
        use crate::node::Node;\nuse super::applier::Applier;\nuse crate::node::rpc::RpcMethod;\n\
        #[cfg(test)]\nmod tests {\n    use crate::node::router::find;\n}\n";
    assert_eq!(lines_found("src/server/node/replica/sweep.rs", text), [2, 3, 4]);
    assert_eq!(
        lines_found("src/server/node/replica/mod.rs", text),
        [2, 4],
        "`super::super` is the crate there"
    );
    assert_eq!(lines_found("src/server/node/rpc/mod.rs", text), [2, 4]);
    assert_eq!(
        lines_found("src/server/node/watches/remote.rs", text),
        [3, 4],
        "parts of one layer do not use each other"
    );
    assert_eq!(lines_found("src/server/node/backups/import.rs", text), [4]);
    assert_eq!(lines_found("src/server/node/facade/leases.rs", text), [0; 0]);
    assert_eq!(lines_found("src/server/node/unlisted.rs", text), [1]);
    assert_eq!(lines_found("src/server/unlisted.rs", text), [1]);
    assert_eq!(lines_found("src/server/node/outbox/delivery/http.rs", text), [4]);
}

#[test]
fn only_the_facade_adds_methods_to_the_node() {
    let text = "//! A file.\nimpl Node {}\nimpl JoinTarget for Node {}\nimpl NodeParts {}\n";
    assert_eq!(lines_found("src/server/node/leases/mod.rs", text), [2, 3]);
    assert_eq!(lines_found("src/server/node/facade/leases.rs", text), [0; 0]);
}

#[test]
fn a_type_name_may_be_used_twice_but_not_three_times() {
    let source = |path: &str, text: &str| Source::read(path, &format!("//! A file.\n{text}"));
    let mut sources = vec![
        source("src/a.rs", "struct Step;\n"),
        source("src/b.rs", "pub enum Step {}\n#[cfg(test)]\nmod tests {\n    struct Step;\n}\n"),
        source("tests/c.rs", "struct Step;\n"),
    ];
    assert!(rules::repeated_type_names(&sources).is_empty());
    sources.push(source("src/d.rs", "trait Step {}\n"));
    let found = rules::repeated_type_names(&sources);
    assert_eq!(found.len(), 1);
    assert!(found[0].message.contains("src/a.rs:2, src/b.rs:2, src/d.rs:2"), "{}", found[0]);
}

#[test]
fn a_library_is_allowed_in_its_own_file() {
    let text = "//! A file.\nuse rocksdb::DB;\nuse ::raft::RawNode;\nuse crate::raft::Shard;\n";
    assert_eq!(lines_found("src/disk/storage/db.rs", text), [3]);
    assert_eq!(lines_found("src/server/node/mod.rs", text), [2, 3]);
    assert_eq!(lines_found("src/consensus/raft/group.rs", text), [2]);
}

#[test]
fn modules_declared_for_tests_are_tests() {
    let mut sources = vec![
        Source::read("src/consensus/raft/mod.rs", "//! x\n#[cfg(test)]\nmod simulation;\nmod shard;\n"),
        Source::read("src/consensus/raft/simulation.rs", "//! x\n"),
        Source::read("src/consensus/raft/simulation/fault.rs", "//! x\n"),
        Source::read("src/consensus/raft/shard.rs", "//! x\n"),
    ];
    mark_test_modules(&mut sources);
    let tests: Vec<bool> = sources.iter().map(|source| source.is_test).collect();
    assert_eq!(tests, [false, true, true, false]);
}

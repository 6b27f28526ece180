//! Checks which packages and features are compiled for a client, for the program, and for unit tests.

use std::collections::BTreeSet;
use std::process::Command;

/// Large dependencies that only nodes and the command line need.
const OF_THE_SERVER: [&str; 9] = [
    "axum",
    "clap",
    "cranelift-codegen",
    "librocksdb-sys",
    "object_store",
    "opentelemetry",
    "raft",
    "tikv-jemalloc-sys",
    "wasmtime",
];

/// The packages that a build compiles with these options, one on each line with its features.
fn tree(options: &[&str]) -> String {
    let output = Command::new(option_env!("CARGO").unwrap_or("cargo"))
        .args(["tree", "--locked", "--edges", "normal,build", "--prefix", "none"])
        .args(["--format", "{p} [{f}]"])
        .args(options)
        .current_dir(super::project())
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn compiled_packages(options: &[&str]) -> BTreeSet<String> {
    tree(options).lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

#[test]
fn a_client_compiles_neither_rocksdb_nor_wasmtime() {
    let (server, client) = (compiled_packages(&[]), compiled_packages(&["--no-default-features"]));
    assert!(client.contains("tonic"), "{client:?}");
    for name in OF_THE_SERVER {
        assert!(server.contains(name), "{name} is no longer a dependency: remove it from this test");
        assert!(!client.contains(name), "a client compiles {name}: make it a part of the feature `server`");
    }
}

#[test]
fn the_tests_of_raft_and_of_machines_compile_neither_rocksdb_nor_wasmtime() {
    for package in ["statehouse-internal-consensus", "statehouse-internal-core"] {
        let compiled = compiled_packages(&["--edges", "dev", "--package", package]);
        assert!(compiled.contains("prost"), "{compiled:?}");
        assert!(!compiled.contains("librocksdb-sys") && !compiled.contains("wasmtime"), "{compiled:?}");
    }
}

#[test]
fn only_tests_compile_the_feature_testing() {
    let has_them = |options: &[&str]| {
        tree(options).lines().any(|line| line.starts_with("statehouse-internal") && line.contains("testing]"))
    };
    assert!(has_them(&["--edges", "dev"]) && !has_them(&[]) && !has_them(&["--all-features"]));
}

#[test]
fn the_tests_of_each_member_use_the_dependencies_that_the_workspace_has_compiled() {
    let dependencies = |selection: &str| -> BTreeSet<String> {
        // With a target, cargo lists the dependencies of build scripts apart from those of programs.
        let text = tree(&["--edges", "dev", "--target", "host-tuple", selection]);
        text.lines().skip(1).map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let all = dependencies("--workspace");
    let members = compiled_packages(&[]).into_iter().filter(|name| name.starts_with("statehouse"));
    for member in members {
        let own = dependencies(&format!("--package={member}"));
        let different: Vec<&String> = own.difference(&all).collect();
        assert!(
            different.is_empty(),
            "{member} has fewer features of {different:#?}: add the rest to tests/shared-features/Cargo.toml"
        );
    }
}

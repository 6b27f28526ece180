//! Checks what a program compiles that uses the library without the feature `server`.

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

/// The names of the packages that a build of the library compiles with these options.
fn compiled_packages(options: &[&str]) -> BTreeSet<String> {
    let output = Command::new(option_env!("CARGO").unwrap_or("cargo"))
        .args(["tree", "--locked", "--offline", "--edges", "normal,build", "--prefix", "none"])
        .args(options)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout);
    lines.lines().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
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

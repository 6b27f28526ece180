//! Components of stock toolchains, with all the WASI imports that these add, and not built by `module build`:
//! they run unchanged, and their three replicas stay identical.

use std::path::Path;
use std::process::Command;

use wasi_preview1_component_adapter_provider as adapter;
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

use super::gallery::plays;
use super::languages::{new_project, path};
use crate::harness::process::{directory, finish, write_file};
use crate::module::dev::insert;

/// Runs a tool in a project, and checks that it succeeds.
fn run(project: &Path, tool: &str, arguments: &[&str], environment: &[(&str, &str)]) {
    let mut command = Command::new(tool);
    command.args(arguments).current_dir(project).env("PATH", path()).envs(environment.iter().copied());
    finish(&mut command).ok();
}

/// Turns a core module that names its world into a component, like `wasm-tools component new` with the
/// published adapter.
fn adapted(core: &[u8]) -> Vec<u8> {
    let encoder = ComponentEncoder::default().module(core).unwrap();
    let (name, bytes) =
        (adapter::WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, adapter::WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER);
    encoder.adapter(name, bytes).unwrap().encode().unwrap()
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn a_component_of_go_and_the_published_adapter_plays_the_counters_scenario() {
    let directory = directory();
    let project = new_project(directory.path(), "go", "stored");
    let target = [("GOOS", "wasip1"), ("GOARCH", "wasm")];
    run(&project, "go", &["build", "-buildmode=c-shared", "-o", "core.wasm", "."], &target);
    let mut core = std::fs::read(project.join("core.wasm")).unwrap();
    let mut resolve = Resolve::default();
    let (package, _) = resolve.push_path(project.join("wit")).unwrap();
    let world = resolve.select_world(&[package], Some("stored")).unwrap();
    embed_component_metadata(&mut core, &resolve, world, StringEncoding::UTF8).unwrap();
    plays("counter", &write_file(directory.path(), "adapted.wasm", adapted(&core)), "40");
}

#[test]
#[ignore = "needs componentize-js: make test-guests"]
fn a_component_of_componentize_js_with_clocks_randomness_and_streams_plays_the_counters_scenario() {
    let directory = directory();
    let project = new_project(directory.path(), "js", "stored");
    let arguments =
        ["machine.js", "-w", "wit", "-n", "stored", "-d", "http", "fetch-event", "-o", "full.wasm"];
    run(&project, "componentize-js", &arguments, &[]);
    plays("counter", &project.join("full.wasm").display().to_string(), "40");
}

/// Code that Python's machine also runs for each input. Checks that its clock is the log's, and stores random
/// bytes: if these differed between replicas, so would the hashes at the scenario's end.
const CLOCK_AND_CHANCE_IN_PYTHON: &str = "        import os, time
        assert time.time_ns() // 1_000_000 == context.time
        store.set(b\"drawn\", os.urandom(8))
";

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_component_of_componentize_py_with_all_of_wasi_plays_the_counters_scenario() {
    let directory = directory();
    let project = new_project(directory.path(), "python", "stored");
    let apply = "def apply(self, context: Context, input: Input) -> bytes:\n";
    insert(&project.join("machine.py"), apply, CLOCK_AND_CHANCE_IN_PYTHON);
    let arguments = ["-d", "wit", "-w", "stored", "componentize", "machine", "-o", "full.wasm"];
    run(&project, "componentize-py", &arguments, &[]);
    plays("counter", &project.join("full.wasm").display().to_string(), "40");
}

/// The same for each command in Rust, through the standard library, with its standard error and arguments as
/// well.
const CLOCK_AND_CHANCE_IN_RUST: &str = "        use std::hash::{BuildHasher, RandomState};
        const DRAWN: Table<(), i64> = Table::new(b\"drawn\");
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(since.as_millis(), u128::from(change.time_ms()));
        eprintln!(\"it is {since:?}, {:?}\", std::env::args());
        DRAWN.set(store, &(), &(RandomState::new().hash_one(step) as i64));
";

/// Builds a Rust project for WASI 0.2, with rustup's target, or else with the standard library compiled from
/// Debian's source.
fn rust_for_wasi(project: &Path) -> Vec<u8> {
    const TARGET: &str = "wasm32-wasip2";
    // Kept for later runs: the standard library takes a minute to compile.
    let kept = concat!(env!("CARGO_TARGET_TMPDIR"), "/machines");
    let build = ["build", "--release", "--target", TARGET, "--target-dir", kept];
    let built = Path::new(kept).join(TARGET).join("release/tally.wasm");
    let libraries = Command::new("rustc").args(["--print", "target-libdir", "--target", TARGET]).output();
    let libraries = String::from_utf8(libraries.unwrap().stdout).unwrap();
    if Path::new(libraries.trim()).is_dir() {
        run(project, "cargo", &build, &[]);
        return std::fs::read(built).unwrap();
    }
    const WASI_LIBC: &str = "-C linker-flavor=wasm-ld -C link-self-contained=no -L /usr/lib/wasm32-wasi \
                             -C link-arg=/usr/lib/wasm32-wasi/crt1-reactor.o -C link-arg=-lc";
    let environment = [
        ("RUSTC", "/usr/bin/rustc"),
        ("RUSTC_BOOTSTRAP", "1"),
        ("CARGO_TARGET_WASM32_WASIP2_LINKER", "wasm-ld"),
        ("CARGO_TARGET_WASM32_WASIP2_RUSTFLAGS", WASI_LIBC),
    ];
    let with_std: Vec<&str> = build.into_iter().chain(["-Zbuild-std=std,panic_abort"]).collect();
    run(project, "/usr/bin/cargo", &with_std, &environment);
    adapted(&std::fs::read(built).unwrap())
}

#[test]
#[ignore = "needs Rust's standard library for WASI: make test-guests"]
fn a_component_of_rust_with_its_standard_library_plays_the_counters_scenario() {
    let directory = directory();
    let project = new_project(directory.path(), "rust", "stored");
    insert(&project.join("src/lib.rs"), "counter::command(command)?;\n", CLOCK_AND_CHANCE_IN_RUST);
    plays("counter", &write_file(directory.path(), "wasi.wasm", rust_for_wasi(&project)), "40");
}

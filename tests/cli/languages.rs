//! Machines in all languages: `module new` creates a counter, `module build` builds its component, the
//! project's own tests pass, and on a node its answers equal those of all others byte for byte.
//!
//! Rust and C are always tested. The others need tools that `tests/guests/install` installs (`make
//! test-guests`).

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::harness::process::{
    Done, Node, assert_has, directory, finish, json_lines, program, run_with, write_file,
};
use crate::harness::wait::Wait;

mod edits;
mod go;
mod identity;
mod javascript;
mod large_snapshots;
mod messages;
mod other;
mod python;
mod python_layouts;
mod quick;
mod runtime;
mod rust;
mod table_versions;
mod update;

/// Commands for a counter that starts at 40, in order, each with its answer or the code of its refusal.
const SCENARIO: &[(&str, Result<&str, u32>)] = &[
    ("2", Ok("42")),
    ("two", Err(1)),
    ("", Err(1)),
    (" 5", Err(1)),
    // The command line removes the line end of a single line, which the shell added, but not several.
    ("5\n\n", Err(1)),
    ("1_0", Err(1)),
    ("0x10", Err(1)),
    ("--5", Err(1)),
    ("12345678901234567890", Err(1)),
    ("9223372036854775808", Err(1)),
    ("9223372036854775807", Err(2)),
    ("+8", Ok("50")),
    ("-0", Ok("50")),
    ("0000000000000000000", Ok("50")),
    ("-9223372036854775808", Ok("-9223372036854775758")),
    ("-9223372036854775808", Err(2)),
    ("9223372036854775807", Ok("49")),
    ("1", Ok("50")),
    ("5 for 0", Err(3)),
    ("5 for x", Err(3)),
    ("5 for 86400001", Err(3)),
    ("5 for 3 for 4", Err(3)),
    ("x for 5", Err(1)),
    ("5 for 400", Ok("55")),
];

/// The message of each refusal code.
const MESSAGES: [&str; 3] = [
    "a whole number between -2^63 and 2^63-1 is expected, like 5 or -5",
    "the sum would leave the range of -2^63 to 2^63-1",
    "the time is a whole number of milliseconds from 1 to 86400000",
];

/// Where `tests/guests/install` puts the tools.
fn tools() -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).expect("a home");
    let tools = std::env::var_os("STATEHOUSE_TOOLS");
    tools.map_or(home.join(".cache/statehouse-tools"), PathBuf::from).join("guests")
}

/// `PATH` with these tools.
pub fn path() -> OsString {
    let ours = ["py/bin", "js/node_modules/.bin"].map(|folder| tools().join(folder));
    let path = std::env::var_os("PATH").expect("a path");
    std::env::join_paths(ours.into_iter().chain(std::env::split_paths(&path))).expect("no colons in them")
}

/// `PATH` with these tools and the program.
fn path_with_program() -> OsString {
    let program = Path::new(env!("CARGO_BIN_EXE_statehouse")).parent().expect("a folder");
    let tools = path();
    let folders = [program.to_owned()].into_iter().chain(std::env::split_paths(&tools));
    std::env::join_paths(folders).expect("no colons in them")
}

/// Creates a counter in `parent`. Returns the folder of its project.
pub fn new_project(parent: &Path, language: &str, world: &str) -> PathBuf {
    let arguments = ["module", "new", "tally", "--lang", language, "--world", world];
    assert!(run_with(program().args(arguments).current_dir(parent), b"").ok().contains("tally/README.md"));
    parent.join("tally")
}

/// Creates a typed project in `parent`. Returns its folder.
fn new_typed_project(parent: &Path, language: &str) -> PathBuf {
    let arguments = ["module", "new", "tally", "--lang", language, "--typed"];
    run_with(program().args(arguments).current_dir(parent), b"").ok();
    parent.join("tally")
}

/// Locks the target directory that projects in Rust share. Hold it from creating a project to its last test:
/// they all have one name, so `cargo test` takes the newer output of another project as up to date.
fn lock_target(language: &str) -> Option<MutexGuard<'static, ()>> {
    static RUST_TARGET: Mutex<()> = Mutex::new(());
    (language == "rust").then(|| RUST_TARGET.lock())
}

/// Prepares a command to run in a project, with the languages' tools, which its author would have.
fn in_project<'a>(command: &'a mut Command, project: &Path, path: OsString) -> &'a mut Command {
    command.current_dir(project).env("PATH", path);
    // Rust machines of both worlds share compiled dependencies: the standard library takes a minute to
    // compile.
    command.env("CARGO_TARGET_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).join("machines"));
    // Settings for building these tests must not reach the project.
    for name in ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "RUSTC", "RUSTC_WRAPPER"] {
        command.env_remove(name);
    }
    command
}

/// Builds the project, without a time limit for the language's tools. Returns the path of the component.
fn build(project: &Path) -> String {
    let built = finish(in_project(program().args(["--json", "module", "build"]), project, path()));
    assert!(built.code == 0 && !built.stderr.contains("cannot be linked"), "{}", built.stderr);
    let component = project.join("tally.component.wasm");
    assert_eq!(built.json()["bytes"], std::fs::metadata(&component).expect("a component").len());
    component.display().to_string()
}

/// Creates and builds a counter in `parent`. Returns the path of its component.
pub fn built(parent: &Path, language: &str, world: &str) -> String {
    build(&new_project(parent, language, world))
}

/// The optional interfaces that a component imports.
fn optional_imports(component: &[u8]) -> Vec<&'static str> {
    let decoded = wit_component::decode(component).expect("a component");
    let wit_component::DecodedWasm::Component(resolve, world) = decoded else { panic!("it is only WIT") };
    let imports = Vec::from_iter(resolve.worlds[world].imports.keys().map(|key| resolve.name_world_key(key)));
    let is_imported = |name: &&str| imports.contains(&format!("statehouse:machine/{name}@0.1.0"));
    ["identity", "messages"].into_iter().filter(is_imported).collect()
}

/// Runs a project's own tests, as its README says: the lines of its first code block, except those that
/// install the tools and build the component, which exists already.
fn run_tests(project: &Path) {
    let readme = std::fs::read_to_string(project.join("README.md")).expect("a README");
    let lines = readme.lines().skip_while(|line| !line.starts_with("    "));
    let block = lines.take_while(|line| line.starts_with("    ")).map(str::trim);
    let tests: Vec<&str> =
        block.filter(|line| !line.contains(" module build ") && !line.contains("pip install")).collect();
    assert_eq!(tests.len(), 2, "the language's own tests, and the component's: {readme}");
    // PyPI's Zig has another name, as the README says.
    let shell = "command -v zig >/dev/null || zig() { python-zig \"$@\"; }\n";
    let path = path_with_program();
    for test in tests {
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &format!("{shell}{test}")]);
        let done = finish(in_project(&mut command, project, path.clone()));
        let printed = format!("{}{}", done.text(), done.stderr);
        assert_eq!(done.code, 0, "{test}: {printed}");
        let none = ["running 0 tests", "no test files", "Ran 0 tests", "tests 0"];
        let ran = test.contains("module run") || none.iter().all(|none| !printed.contains(none));
        assert!(ran, "{test} tested nothing: {printed}");
    }
}

/// Settings with more time for compiling. A JavaScript guest nearly reaches the default on a shared computer.
pub const SLOW_COMPILE_SETTINGS: &str = "[guests]\ncompile_seconds_max = 600\n";

fn the_counter_answers(language: &str) {
    for world in ["stored", "resident"] {
        let directory = directory();
        let target = lock_target(language);
        let component = built(directory.path(), language, world);
        let bytes = std::fs::read(&component).expect("a component");
        assert_eq!(optional_imports(&bytes), [""; 0], "clusters of earlier releases could not run it");
        let libraries = bytes.windows(9).filter(|part| part == b"\x08dylink.0").count();
        assert!(libraries <= 1, "{libraries} shared libraries are not linked into one module");
        run_tests(&directory.path().join("tally"));
        drop(target);
        follow(&serve(&component, world));
    }
}

/// Starts a node with the machine `tally`. Its creation has a long time limit, because its component is
/// compiled first.
fn serve(component: &str, world: &str) -> Node {
    let node = Node::configured(SLOW_COMPILE_SETTINGS, &[]);
    let mut command = node.command(["--timeout", "900", "machine", "create", "tally", "--init", "40"]);
    assert_has(finish(command.args(["--module", component])).ok(), &[world]);
    node
}

fn follow(node: &Node) {
    let mut seen = vec!["40".to_owned()];
    for (command, expected) in SCENARIO {
        // Passed as an argument, because a piped line loses its line end.
        let done = node.run(["apply", "tally", "--json", "--", command]).json();
        match expected {
            Ok(answer) => {
                assert_eq!(done["ok"], *answer, "{command:?}: {done}");
                seen.push((*answer).to_owned());
            }
            Err(code) => {
                assert_eq!(done["refused"]["code"], *code, "{command:?}: {done}");
                assert_eq!(done["refused"]["message"], MESSAGES[*code as usize - 1], "{command:?}");
            }
        }
    }
    // A client's own lease holds nothing of the counter, so its end causes no event: the revisions below show
    // this.
    let lease = node.run(["lease", "--machine", "tally", "grant", "--ttl", "10m"]);
    node.run(["lease", "--machine", "tally", "revoke", lease.ok()]).ok();
    // The end of the counter's own lease takes back the last 5.
    Wait::up_to(Duration::from_secs(60))
        .every_ms(50)
        .until("the lease ends", || node.run(["query", "tally", "whatever"]).ok() == "50");
    seen.push("50".to_owned());
    let count = seen.len().to_string();
    let watched = node.run(["watch", "tally", "--from", "2", "--limit", &count, "--json"]);
    let events = json_lines(watched.text());
    assert_eq!(events.len(), seen.len(), "{watched:?}");
    for (at, (event, value)) in events.iter().zip(&seen).enumerate() {
        assert_eq!((&event["key"], &event["value"]), (&"sum".into(), &value.as_str().into()), "{event}");
        assert_eq!(event["revision"], at + 2, "{event}");
    }
}

#[test]
fn a_counter_in_rust_answers_like_all_others() {
    the_counter_answers("rust");
}

#[test]
fn a_counter_in_c_answers_like_all_others() {
    the_counter_answers("c");
}

#[test]
fn a_project_in_any_language_supplies_its_interface_by_hand() {
    let directory = directory();
    let project = new_project(directory.path(), "c", "stored");
    let wit = "package my:tally;\n\ninterface commands {\n  /// Adds.\n  add: func(step: s64) -> s64;\n}";
    std::fs::write(project.join("interface.wit"), wit).unwrap();
    std::fs::write(project.join("tables.json"), r#"{"format": 1, "tasks": [{"name": "reset"}]}"#).unwrap();
    let node = Node::temporary(&[]).with_machine("tally", &build(&project));
    assert_eq!(node.run(["machine", "describe", "tally"]).ok(), format!("{wit}\n\n// task reset()"));
}

#[test]
#[ignore = "needs Zig: make test-guests"]
fn a_counter_in_zig_answers_like_all_others() {
    the_counter_answers("zig");
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn a_counter_in_go_answers_like_all_others() {
    the_counter_answers("go");
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn a_counter_in_javascript_answers_like_all_others() {
    the_counter_answers("js");
}

#[test]
#[ignore = "needs Node.js and TypeScript: make test-guests"]
fn a_counter_in_typescript_answers_like_all_others() {
    the_counter_answers("ts");
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_counter_in_python_answers_like_all_others() {
    the_counter_answers("python");
}

#[test]
fn invalid_projects_are_refused_and_nothing_is_overwritten() {
    let directory = directory();
    let run = |arguments: &[&str]| {
        let mut command = program();
        command.env("STATEHOUSE_CACHE_DIR", directory.path().join("cache"));
        // This `PATH` has no tool of any language.
        command.args(["module"]).args(arguments).current_dir(directory.path()).env("PATH", directory.path());
        run_with(&mut command, b"")
    };
    run(&["new", "Tally", "--lang", "go"]).failed(1, &["\"Tally\"", "a-z", "rate-limiter"]);
    run(&["new", "tally", "--lang", "cobol"]).failed(2, &["cobol", "rust", "python", "zig"]);
    run(&["new", "tally", "--lang", "go"]).ok();
    run(&["new", "tally", "--lang", "c"]).failed(1, &["tally", "already exists"]);
    run(&["build"]).failed(1, &["statehouse.toml", "module new"]);
    run(&["build", "nowhere"]).failed(1, &["nowhere", "not a directory"]);
    run(&["build", "tally"]).failed(1, &["Go 1.24", "missing", "https://go.dev/dl"]);
    run(&["new", "other", "--lang", "python"]).ok();
    run(&["build", "other"]).failed(1, &["componentize-py", "apt-get install python3-venv"]);
    for (language, expected) in [
        ("js", ["Node.js 20", "https://nodejs.org"]),
        ("ts", ["Node.js 20", "https://nodejs.org"]),
        ("c", ["a C compiler for WebAssembly", "pip install ziglang"]),
        ("zig", ["Zig 0.17 or newer", "https://ziglang.org"]),
    ] {
        run(&["new", language, "--lang", language]).ok();
        run(&["build", language]).failed(1, &expected);
    }
    for language in ["c", "zig"] {
        let words = ["gen/resident.h", "the world `stored`", "change `world` in statehouse.toml"];
        run(&["build", language, "--world", "resident"]).failed(1, &words);
    }
}

/// Tools that are too old or incomplete are reported like missing ones.
#[test]
fn unsuitable_tools_are_reported_with_suitable_ones() {
    for (language, tool, says, expected) in [
        ("go", "go", "go1.23.4", ["Go 1.24", "https://go.dev/dl"]),
        ("js", "node", "v18.20.0", ["Node.js 20", "https://nodejs.org"]),
        ("zig", "zig", "0.16.0", ["Zig 0.17 or newer", "pip install ziglang==0.17.0"]),
        // Its output for any arguments, also when asked for the path of its linker.
        ("c", "clang", "wasm-ld", ["a C compiler for WebAssembly", "apt-get install clang lld"]),
    ] {
        let directory = directory();
        write_script(directory.path(), tool, &format!("echo {says}"));
        new_project(directory.path(), language, "stored");
        let mut build = program();
        build.args(["module", "build", "tally"]).current_dir(directory.path());
        run_with(build.env("PATH", directory.path()), b"").failed(1, &expected);
    }
}

/// Creates and builds a project with more `files`. The text for a file that exists is appended.
fn with_files(parent: &Path, language: &str, files: &[(&str, &str)]) -> Done {
    let _target = lock_target(language);
    let project = new_project(parent, language, "stored");
    for (name, text) in files {
        append(&project, name, text);
    }
    try_build(&project)
}

/// Appends text to a file of a project, and creates the file if necessary.
fn append(project: &Path, name: &str, text: &str) {
    let before = std::fs::read_to_string(project.join(name)).unwrap_or_default();
    write_file(project, name, before + text);
}

/// Writes an executable shell script.
fn write_script(directory: &Path, name: &str, script: &str) {
    let file = write_file(directory, name, format!("#!/bin/sh\n{script}\n"));
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o755)).expect("ours");
}

/// Copies the files of a folder in `tests/cli/languages` over those of a project.
fn copy_fixture(name: &str, project: &Path) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/languages").join(name).join(".");
    run_with(Command::new("cp").arg("-R").arg(files).arg(project), b"").ok();
}

/// Checks that a component gives the answers in its project's `scenario.txt`.
fn plays_its_scenario(project: &Path, component: &str) {
    let scenario = std::fs::read(project.join("scenario.txt")).expect("a scenario");
    run_with(program().args(["module", "run", component]), &scenario).ok();
}

/// Runs a build that may fail.
fn try_build(project: &Path) -> Done {
    finish(&mut build_command(project))
}

fn build_command(project: &Path) -> Command {
    let mut command = program();
    in_project(command.args(["module", "build"]), project, path());
    command
}

/// The lines of a build's standard error, without those that only a first or slow build prints.
fn messages_of(build: &Done) -> Vec<&str> {
    let is_progress = |line: &str| line.starts_with("installing ") || line.ends_with(" s so far)");
    build.stderr.lines().filter(|line| !is_progress(line)).collect()
}

#[test]
fn an_import_from_a_crate_is_reported_with_its_line_and_dependency_path() {
    let files = [
        ("Cargo.toml", "\n[dependencies.dialer]\npath = \"dialer\"\n"),
        ("src/lib.rs", "\n#[unsafe(no_mangle)]\nextern \"C\" fn call() -> i32 {\n    dialer::call()\n}\n"),
        (
            "dialer/Cargo.toml",
            "[package]\nname = \"dialer\"\nversion = \"0.1.0\"\nedition = \"2021\"\n\
             [dependencies]\nwires = { path = \"../wires\" }\n",
        ),
        ("dialer/src/lib.rs", "pub fn call() -> i32 {\n    unsafe { wires::dial(7) }\n}\n"),
        ("wires/Cargo.toml", "[package]\nname = \"wires\"\nversion = \"0.3.1\"\nedition = \"2021\"\n"),
        (
            "wires/src/lib.rs",
            "// Sockets.\n\n#[link(wasm_import_module = \"net\")]\nextern \"C\" {\n    pub fn dial(port: \
             i32) -> i32;\n}\n",
        ),
    ];
    let directory = directory();
    let expected = [
        "`dial` from `net`",
        "wires/src/lib.rs:3",
        "wires 0.3.1",
        "tally -> dialer -> wires",
        "do without it",
    ];
    with_files(directory.path(), "rust", &files).failed(1, &expected);
}

#[test]
#[ignore = "needs Go: make test-guests"]
fn an_import_from_a_go_package_is_reported_with_its_line() {
    let files = [
        ("go.mod", "\nrequire example.com/wires v0.0.0\nreplace example.com/wires => ../wires\n"),
        (
            "call.go",
            "package main\n\nimport \"example.com/wires\"\n\n//go:wasmexport call\nfunc call() int32 { \
             return wires.Dial(7) }\n",
        ),
        ("../wires/go.mod", "module example.com/wires\n\ngo 1.24\n"),
        (
            "../wires/wires.go",
            "package wires\n\n//go:wasmimport net dial\nfunc dial(port int32) int32\n\n\
             func Dial(port int32) int32 { return dial(port) }\n",
        ),
    ];
    let directory = directory();
    let expected =
        ["`dial` from `net`", "wires/wires.go:3", "the package example.com/wires", "do without it"];
    with_files(directory.path(), "go", &files).failed(1, &expected);
}

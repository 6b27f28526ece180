//! Machines in JavaScript and TypeScript with npm packages, `Intl` and the globals of the web, and the errors
//! for features that machines lack. The machines are in the folder `javascript`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{build, in_project, messages_of, new_project, new_typed_project, optional_imports, path};
use crate::harness::process::{Done, assert_has, directory, finish, program, write_file};

/// A project of `module new`.
struct Project {
    folder: PathBuf,
    _parent: TempDir,
}

impl Project {
    fn new(language: &str, world: &str) -> Project {
        let parent = directory();
        Project { folder: new_project(parent.path(), language, world), _parent: parent }
    }

    fn typed(language: &str) -> Project {
        let parent = directory();
        Project { folder: new_typed_project(parent.path(), language), _parent: parent }
    }

    /// Replaces files of the project with those of a machine in the folder `javascript`.
    fn with(self, machine: &str) -> Project {
        let machines = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/languages/javascript");
        let files = std::fs::read_dir(machines.join(machine)).unwrap().map(|entry| entry.unwrap().path());
        for file in files.chain([machines.join("cases.js")]) {
            std::fs::copy(&file, self.folder.join(file.file_name().unwrap())).unwrap();
        }
        self
    }

    fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        write_file(&self.folder, name, contents);
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.join(name)).unwrap()
    }

    /// Sets a member of `package.json`, as an editor would: nothing is installed.
    fn declare(&self, member: &str, value: Value) {
        let mut manifest: Value = serde_json::from_str(&self.read("package.json")).unwrap();
        manifest[member] = value;
        self.write("package.json", manifest.to_string());
    }

    fn run(&self, command: &mut Command) -> Done {
        finish(in_project(command, &self.folder, path()))
    }

    /// Checks that the build fails with one line that has all `parts`.
    fn is_refused(&self, parts: &[&str]) {
        let done = self.run(program().args(["module", "build"]));
        done.failed(1, parts);
        assert_eq!(messages_of(&done).len(), 1, "{}", done.stderr);
    }

    /// The optional interfaces that the built component imports.
    fn optional_imports(&self) -> Vec<&'static str> {
        optional_imports(&std::fs::read(self.folder.join("tally.component.wasm")).unwrap())
    }

    /// Builds the project and plays its scenario, then `more`, then commands that must crash, each with a
    /// part of its reason. Returns the standard error of that.
    fn plays(&self, more: &str, crashes: &[(&str, &str)]) -> String {
        let failing: String = crashes.iter().map(|(command, _)| format!("! apply {command}\n")).collect();
        self.write("script.txt", [&self.read("scenario.txt"), more, &failing].concat());
        let script = std::fs::File::open(self.folder.join("script.txt")).unwrap();
        let done = self.run(program().args(["module", "run", &build(&self.folder)]).stdin(script));
        assert_eq!(done.code, 0, "{}", done.stderr);
        for (command, reason) in crashes {
            assert!(done.stderr.contains(reason), "{command} lacks {reason:?}: {}", done.stderr);
        }
        done.stderr
    }
}

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn popular_packages_and_intl_answer_like_node_or_fail_by_name() {
    let project = Project::new("js", "stored").with("packages");
    let packages = json!({
        "decimal.js": "10.6.0",
        "lodash": "4.18.1",
        "luxon": "3.7.2",
        "uuid": "14.0.3",
        "zod": "4.6.7",
    });
    project.declare("dependencies", packages);
    project.declare("statehouse", json!({"locales": ["en-GB", "ja-JP", "th"]}));
    let crashes = [
        ("debounce", "setTimeout is not available, because a machine never waits: set a timer"),
        ("zone Mars/Olympus", "RangeError"),
        ("date sv-SE", "the locale sv-SE is not in this machine: add it to package.json"),
        ("number de-CH", "the locale de-CH is not in this machine"),
        ("date th", "the calendar buddhist is not available"),
        ("calendar hebrew", "the calendar hebrew is not available"),
        ("sort б а", "know only Latin letters"),
        ("collate sv", "not sv: compare with < and >"),
        ("upper tr", "toLocaleUpperCase lacks the rules of tr"),
        ("segments", "Intl.Segmenter is not available"),
    ];
    project.plays("", &crashes);

    let scenario = project.read("scenario.txt");
    let commands: Vec<&str> = scenario.lines().filter_map(|line| line.strip_prefix("apply ")).collect();
    project.write("commands.txt", commands.join("\n"));
    let check = ["module", "check", "tally.component.wasm", "--commands", "commands.txt", "--count", "30"];
    let done = project.run(program().args(check));
    assert!(done.text().contains("deterministic: no difference"), "{}{}", done.text(), done.stderr);
}

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn the_globals_answer_like_node_and_a_resident_machine_stays_within_its_memory() {
    let project = Project::new("js", "resident").with("runtime");
    let reference = "import { standard } from './standard.js';
        for (const [name, run] of Object.entries(standard)) console.log(`apply ${name}\\n= ${await run()}`);";
    let node = project.run(Command::new("node").args(["--input-type=module", "--eval", reference]));
    assert_eq!(node.ok().lines().count(), 10);
    project.write("large.txt", format!("length {}", "x".repeat(1_500_000)));
    project.write("wide.txt", format!("echo {}", "é€".repeat(100_000)));
    // Unless their garbage is freed, the repeated commands exceed the 256 MiB of a machine.
    let more = [
        node.ok(),
        "\napply print\napply @wide.txt\n= 500000\n",
        &"apply @large.txt\n= 1500000\n".repeat(60),
        &"apply cycles\n".repeat(80),
    ];
    let crashes = [
        ("call fetch", "fetch is not available, because a machine cannot use the network: let a client"),
        ("call setInterval", "setInterval is not available"),
        ("grant -1", "a whole number from 0 to 2^64-1, and was given -1n"),
        ("forever", "a promise that never settles"),
        ("forgotten", "Error: nobody waits"),
    ];
    let log = project.plays(&more.concat(), &crashes);
    assert!(log.contains("line 63 {\"big\":\"1n\"}") && !log.contains("line 64"), "{log}");
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn imports_and_calls_that_cannot_work_are_refused_in_one_line() {
    let project = Project::new("js", "stored");
    project.write("node_modules/logger/index.js", "require('sink');");
    project.write("node_modules/sink/index.js", "require('fs');\nrequire('os');");
    project.write("node_modules/hasher/index.js", "require('./build/hasher.node');");
    project.write("node_modules/hasher/build/hasher.node", "\x7fELF");
    project.write("node_modules/sqlite/index.js", "require(require('path').join(__dirname, 'addon'));");
    project.write("node_modules/sqlite/binding.gyp", "{}");
    for (source, parts) in [
        ("import 'node:fs';", ["machine.js:2 imports \"node:fs\"", "keep state in the store"]),
        ("import 'crypto';", ["a module of Node.js", "@noble/hashes"]),
        ("import 'logger';", ["machine.js imports the package logger", "node_modules/sink/index.js:1"]),
        ("import 'hasher';", ["the package hasher, which needs a native addon", "plain JavaScript"]),
        ("import 'sqlite';", ["the package sqlite, which needs a native addon", "plain JavaScript"]),
        ("import 'zod/v4';", ["machine.js:2 imports \"zod/v4\"", "run `npm install zod`"]),
        ("import './gone.js';", ["\"./gone.js\", which does not exist", "correct the path"]),
        ("import 'statehouse:machine/snapshot-stream@0.1.0';", ["machine.js:2", "the world stored has no"]),
        ("export const f = () => fetch('/');", ["machine.js:2: fetch is not available", "as a command"]),
        ("export const f = () => setTimeout(f, 1);", ["machine.js:2: setTimeout", "set a timer"]),
        ("export const f = () => crypto.subtle.digest();", ["machine.js:2: crypto.subtle", "@noble/hashes"]),
        ("await 1;", ["machine.js:2: `await` outside a function", "move it into a command"]),
        ("const = 1;", ["machine.js:2", "Expected identifier"]),
        ("export const pattern = /(/;", ["a regular expression is invalid", "SyntaxError"]),
        ("import { fetch } from 'statehouse:machine/store@0.1.0'; fetch();", ["'fetch'", "machine/store"]),
        ("null.length;", ["machine.js:2: TypeError", "'length' of null"]),
        ("throw 7;", ["uncaught", "7"]),
        ("export const behavior = {};", ["must export `behavior`", "the function `apply`"]),
    ] {
        project.write("machine.js", format!("\u{feff}// With a byte order mark.\r\n{source}"));
        project.is_refused(&parts);
    }
    project.write("machine.js", b"\xff\xfe;\0");
    project.is_refused(&["machine.js is in UTF-16: save it as UTF-8"]);
}

#[test]
#[ignore = "needs Node.js, pnpm and Yarn: make test-guests"]
fn workspaces_and_other_layouts_bundle_the_declared_code() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/languages/javascript");
    let done = finish(in_project(Command::new("node").args(["--test", "layouts.test.js"]), &folder, path()));
    assert_eq!(done.code, 0, "{}{}", done.text(), done.stderr);
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn the_clock_randomness_and_the_host_are_refused_at_import() {
    let project = Project::new("js", "stored");
    let counter = project.read("machine.js");
    for (source, part) in [
        ("export const begun = new Date();", "machine.js:1: new Date() is called at import"),
        ("export const seed = Math.random();", "machine.js:1: Math.random() is called at import"),
        (
            "export const kept = get(Uint8Array.of(1));",
            "`get` of statehouse:machine/store is called at import",
        ),
    ] {
        project.write("machine.js", format!("{source}\n{counter}"));
        project.is_refused(&[part, "call it in a command or a query"]);
    }
}

#[test]
#[ignore = "needs Node.js and npm's registry: make test-guests"]
fn a_typed_machine_in_typescript_imports_a_package_and_has_its_types_checked() {
    let project = Project::typed("ts");
    project.declare("dependencies", json!({"zod": "4.6.7"}));
    let added = "import { z } from \"zod\";
        export const valid = query({ args: { text: t.string }, returns: t.bool }, ({ text }) => {
          return z.email().safeParse(text).success;
        });\n";
    let machine = project.read("machine.ts") + added;
    project.write("machine.ts", &machine);
    project.plays("call valid ann@example.com\n= true\ncall valid ann\n= false\n", &[]);

    project.write("machine.ts", format!("{machine}accounts.get(\"ann\");\n"));
    let line = format!("machine.ts:{}: ", machine.lines().count() + 1);
    project.is_refused(&[&line, "table accounts is used outside of a command"]);

    project.write("machine.ts", machine + "export const count: number = \"one\";\n");
    project.run(program().args(["module", "build"])).failed(1, &["`tsc` failed", "machine.ts(", "TS2322"]);
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn the_engine_converts_the_values_of_the_host_and_hides_its_garbage_collection() {
    let project = Project::new("js", "stored").with("host");
    let crashes = [
        ("wrong key", "the host takes bytes, such as a Uint8Array, and was given a string"),
        ("wrong keys", "the host takes bytes, such as a Uint8Array, and was given number"),
        ("wrong kind", "the host takes one of put, delete, and was given set"),
        ("wrong limit", "from 0 to 2^32-1, and was given 4294967296"),
        ("wrong answer", "apply returned number"),
        ("job", "Error: in a job"),
    ];
    project.plays("", &crashes);
    assert_eq!(project.optional_imports(), [""; 0]);
}

/// The machine `messages` shows the values that the engine passes to it.
#[test]
#[ignore = "needs Node.js: make test-guests"]
fn a_machine_on_bytes_uses_messages() {
    let project = Project::new("js", "stored").with("messages");
    let log = project.plays("", &[("wrong", "the host takes bytes")]);
    let lines = [
        "bigint:1 undefined:undefined undefined:undefined",
        "undefined:undefined undefined:undefined bigint:3 string:refused number:4294967295 string:sold out",
        "bigint:4 string:unknown-receiver number:0 string:gone",
    ];
    assert_has(&log, &lines);
    assert_eq!(project.optional_imports(), ["messages"]);
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn a_project_with_componentize_js_is_refused_with_the_tools_of_a_new_one() {
    let project = Project::new("js", "stored");
    let manifest: Value = serde_json::from_str(&project.read("package.json")).unwrap();
    let esbuild = manifest["devDependencies"]["esbuild"].as_str().unwrap();

    project.declare("devDependencies", json!({"@bytecodealliance/componentize-js": "0.23.0"}));
    project.is_refused(&[
        "`npm uninstall @bytecodealliance/componentize-js @bytecodealliance/preview2-shim`",
        &format!("`npm install --save-dev -E esbuild@{esbuild}`"),
    ]);

    project.declare("devDependencies", json!({"esbuild": esbuild}));
    build(&project.folder);
}

#[test]
#[ignore = "needs Node.js: make test-guests"]
fn a_typed_machine_imports_messages_only_if_it_uses_them() {
    let project = Project::typed("js");
    let bank = project.read("machine.js");
    build(&project.folder);
    assert_eq!(project.optional_imports(), ["identity"]);
    for added in [
        "export const from = command({ returns: t.bool }, (_, { sender }) => sender !== undefined);",
        "import { task as job } from './statehouse/guest.js';\nexport const pending = job({}, () => {});",
    ] {
        project.write("machine.js", format!("{bank}{added}"));
        build(&project.folder);
        assert_eq!(project.optional_imports(), ["identity", "messages"], "{added}");
    }
}

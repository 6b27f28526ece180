//! The files of new projects: those of `guests/templates` and `sdk/rust`, which `embedded` links to.

use clap::ValueEnum;
use heck::ToUpperCamelCase;

use super::project::{Language, ProjectWorld};
use crate::generate::{File, GO_BINDINGS, Sdk, embedded, files};

/// The contract, for readers and for the tools of the languages.
const CONTRACT: File = ("wit/machine.wit", include_str!("embedded/machine.wit"));

/// The `AGENTS.md` of every new project.
pub const AGENT_NOTES: &str = embedded!("templates/agent-notes.md");

/// The files of a new project, without its README.
pub fn of(language: Language, world: ProjectWorld) -> Vec<File> {
    let (both, of_world): (&[File], &[File]) = match (language, world) {
        (Language::Rust, ProjectWorld::Stored) => (RUST, RUST_STORED),
        (Language::Rust, ProjectWorld::Resident) => (RUST, RUST_RESIDENT),
        (Language::Go, ProjectWorld::Stored) => (GO, GO_STORED),
        (Language::Go, ProjectWorld::Resident) => (GO, GO_RESIDENT),
        (Language::Js, ProjectWorld::Stored) => (JS, JS_STORED),
        (Language::Js, ProjectWorld::Resident) => (JS, JS_RESIDENT),
        (Language::Ts, ProjectWorld::Stored) => (TS, TS_STORED),
        (Language::Ts, ProjectWorld::Resident) => (TS, TS_RESIDENT),
        (Language::Python, ProjectWorld::Stored) => (PYTHON, PYTHON_STORED),
        (Language::Python, ProjectWorld::Resident) => (PYTHON, PYTHON_RESIDENT),
        (Language::C, ProjectWorld::Stored) => (C, C_STORED),
        (Language::C, ProjectWorld::Resident) => (C, C_RESIDENT),
        (Language::Zig, ProjectWorld::Stored) => (ZIG, ZIG_STORED),
        (Language::Zig, ProjectWorld::Resident) => (ZIG, ZIG_RESIDENT),
        (Language::Other, _) => (&[], &[]),
    };
    // A project in Rust has a copy of the crate `statehouse-guest`, which contains the contract.
    let is_library = |(path, _): &File| path.starts_with("statehouse-guest/");
    let library = match language {
        Language::Rust => Sdk::Rust.project().into_iter().filter(is_library).collect(),
        Language::Go => [GO_BINDINGS, &[CONTRACT]].concat(),
        _ => vec![CONTRACT],
    };
    let ignore = (".gitignore", embedded!("templates/gitignore"));
    let scenario = ("scenario.txt", embedded!("templates/scenario.txt"));
    [both, of_world, &library, &[ignore, scenario]].concat()
}

/// A template of a WASI program. Its project has `language = "other"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProgramTemplate {
    Kotlin,
    Assemblyscript,
    #[value(alias = "c++")]
    Cpp,
    Lua,
    /// The skeleton for any other compiler
    Program,
}

impl ProgramTemplate {
    /// The files of a new project, without its settings.
    pub fn files(self) -> Vec<File> {
        let own = match self {
            ProgramTemplate::Kotlin => KOTLIN,
            ProgramTemplate::Assemblyscript => ASSEMBLYSCRIPT,
            ProgramTemplate::Cpp => CPP,
            ProgramTemplate::Lua => LUA,
            ProgramTemplate::Program => SKELETON,
        };
        [PROGRAM, own].concat()
    }
}

/// The files of a web application, without the settings of its project, which is in the folder `machine`.
pub fn web(name: &str) -> Vec<(String, String)> {
    let of_bank = ["README.md", "machine.ts", "machine.test.js", "scenario.txt"];
    let project = Sdk::Ts.project().into_iter().filter(|(path, _)| !of_bank.contains(path));
    let project = project.map(|(path, text)| (format!("machine/{path}"), text.to_owned()));
    let class = name.to_upper_camel_case();
    let own = WEB.iter().map(|(path, text)| ((*path).to_owned(), text.replace("MachineName", &class)));
    project.chain(own).collect()
}

/// The README: the part of the language, then the common part.
pub fn readme(language: Language) -> String {
    let of_language = match language {
        Language::Rust => embedded!("templates/rust/README.md"),
        Language::Go => embedded!("templates/go/README.md"),
        Language::Js => embedded!("templates/js/README.md"),
        Language::Ts => embedded!("templates/ts/README.md"),
        Language::Python => embedded!("templates/python/README.md"),
        Language::C => embedded!("templates/c/README.md"),
        Language::Zig => embedded!("templates/zig/README.md"),
        Language::Other => "",
    };
    format!("{of_language}\n{}", embedded!("templates/README.md"))
}

const RUST: &[File] = files! {
    "Cargo.toml" <- "templates/rust/cargo.toml",
    "Cargo.lock" <- "templates/rust/cargo.lock",
    ".cargo/config.toml" <- "templates/rust/cargo-config.toml",
    "src/counter.rs" <- "templates/rust/counter.rs",
};
const RUST_STORED: &[File] = files! {
    "src/lib.rs" <- "templates/rust/stored/lib.rs",
    "src/tests.rs" <- "templates/rust/stored/tests.rs",
};
const RUST_RESIDENT: &[File] = files! {
    "src/lib.rs" <- "templates/rust/resident/lib.rs",
    "src/tests.rs" <- "templates/rust/resident/tests.rs",
};

const GO: &[File] = files! {
    "go.mod" <- "templates/go/go.mod.txt",
    "counter/counter.go" <- "templates/go/counter/counter.go",
    "counter/counter_test.go" <- "templates/go/counter/counter_test.go",
    "gen/wit/runtime/runtime.go" <- "templates/go/gen/wit/runtime/runtime.go",
    "gen/wit/types/types.go" <- "templates/go/gen/wit/types/types.go",
    "gen/statehouse_machine_types/wit_bindings.go" <-
        "templates/go/gen/statehouse_machine_types/wit_bindings.go",
};
const GO_STORED: &[File] = files! {
    "wit_exports.go" <- "templates/go/stored/wit_exports.go",
    "machine/machine.go" <- "templates/go/stored/machine/machine.go",
    "gen/statehouse_machine_access/empty.s" <- "templates/go/stored/gen/statehouse_machine_access/empty.s",
    "gen/statehouse_machine_access/wit_bindings.go" <-
        "templates/go/stored/gen/statehouse_machine_access/wit_bindings.go",
    "gen/statehouse_machine_cursors/empty.s" <- "templates/go/stored/gen/statehouse_machine_cursors/empty.s",
    "gen/statehouse_machine_cursors/wit_bindings.go" <-
        "templates/go/stored/gen/statehouse_machine_cursors/wit_bindings.go",
    "gen/statehouse_machine_store/empty.s" <- "templates/go/stored/gen/statehouse_machine_store/empty.s",
    "gen/statehouse_machine_store/wit_bindings.go" <-
        "templates/go/stored/gen/statehouse_machine_store/wit_bindings.go",
};
const GO_RESIDENT: &[File] = files! {
    "wit_exports.go" <- "templates/go/resident/wit_exports.go",
    "machine/machine.go" <- "templates/go/resident/machine/machine.go",
    "stream/stream.go" <- "templates/go/resident/stream/stream.go",
    "gen/statehouse_machine_snapshot_stream/empty.s" <-
        "templates/go/resident/gen/statehouse_machine_snapshot_stream/empty.s",
    "gen/statehouse_machine_snapshot_stream/wit_bindings.go" <-
        "templates/go/resident/gen/statehouse_machine_snapshot_stream/wit_bindings.go",
};

const JS: &[File] = files! {
    "package.json" <- "templates/js/package.json",
    "package-lock.json" <- "templates/js/package-lock.json",
    "counter.js" <- "templates/js/counter.js",
    "test/host.js" <- "templates/js/test/host.js",
    "test/repeat.js" <- "sdk-typescript/repeat.js",
    "test/imports.js" <- "templates/js/test/imports.js",
    "test/machine.test.js" <- "templates/js/test/machine.test.js",
};
const JS_STORED: &[File] = files! { "machine.js" <- "templates/js/stored/machine.js" };
const JS_RESIDENT: &[File] = files! {
    "machine.js" <- "templates/js/resident/machine.js",
    "stream.js" <- "templates/js/resident/stream.js",
};

const TS: &[File] = files! {
    "package.json" <- "templates/ts/package.json",
    "package-lock.json" <- "templates/ts/package-lock.json",
    "tsconfig.json" <- "templates/ts/tsconfig.json",
    "contract.d.ts" <- "templates/ts/contract.d.ts",
    "counter.ts" <- "templates/ts/counter.ts",
    "test/host.js" <- "templates/js/test/host.js",
    "test/repeat.js" <- "sdk-typescript/repeat.js",
    "test/imports.js" <- "templates/js/test/imports.js",
    "test/machine.test.js" <- "templates/js/test/machine.test.js",
};
const TS_STORED: &[File] = files! { "machine.ts" <- "templates/ts/stored/machine.ts" };
const TS_RESIDENT: &[File] = files! {
    "machine.ts" <- "templates/ts/resident/machine.ts",
    "stream.ts" <- "templates/ts/resident/stream.ts",
};

const WEB: &[File] = files! {
    ".gitignore" <- "templates/web/gitignore",
    "README.md" <- "templates/web/README.md",
    "package.json" <- "templates/web/package.json",
    "package-lock.json" <- "templates/web/package-lock.json",
    "statehouse.toml" <- "templates/web/statehouse.toml",
    "machine/machine.ts" <- "templates/web/machine/machine.ts",
    "machine/machine.test.js" <- "templates/web/machine/machine.test.js",
    "web/App.tsx" <- "templates/web/web/App.tsx",
    "web/index.html" <- "templates/web/web/index.html",
    "web/main.tsx" <- "templates/web/web/main.tsx",
    "web/style.css" <- "templates/web/web/style.css",
    "web/tsconfig.json" <- "templates/web/web/tsconfig.json",
    "web/vite.config.js" <- "templates/web/web/vite.config.js",
};

const PYTHON: &[File] = files! {
    "counter.py" <- "templates/python/counter.py",
    "host.py" <- "templates/python/host.py",
    "test_machine.py" <- "templates/python/test_machine.py",
};
const PYTHON_STORED: &[File] = files! { "machine.py" <- "templates/python/stored/machine.py" };
const PYTHON_RESIDENT: &[File] = files! {
    "machine.py" <- "templates/python/resident/machine.py",
    "stream.py" <- "templates/python/resident/stream.py",
};

const C: &[File] = files! {
    "counter.c" <- "templates/c/counter.c",
    "counter.h" <- "templates/c/counter.h",
};
const C_STORED: &[File] = files! {
    "machine.c" <- "templates/c/stored/machine.c",
    "world.h" <- "templates/c/stored/world.h",
    "test.c" <- "templates/c/stored/test.c",
    "gen/stored.c" <- "templates/c/stored/gen/stored.c",
    "gen/stored.h" <- "templates/c/stored/gen/stored.h",
};
const C_RESIDENT: &[File] = files! {
    "machine.c" <- "templates/c/resident/machine.c",
    "stream.h" <- "templates/c/resident/stream.h",
    "world.h" <- "templates/c/resident/world.h",
    "test.c" <- "templates/c/resident/test.c",
    "gen/resident.c" <- "templates/c/resident/gen/resident.c",
    "gen/resident.h" <- "templates/c/resident/gen/resident.h",
};

const ZIG: &[File] = files! {
    "counter.zig" <- "templates/zig/counter.zig",
};
const ZIG_STORED: &[File] = files! {
    "machine.zig" <- "templates/zig/stored/machine.zig",
    "gen/stored.c" <- "templates/c/stored/gen/stored.c",
    "gen/stored.h" <- "templates/c/stored/gen/stored.h",
};
const ZIG_RESIDENT: &[File] = files! {
    "machine.zig" <- "templates/zig/resident/machine.zig",
    "stream.zig" <- "templates/zig/resident/stream.zig",
    "gen/resident.c" <- "templates/c/resident/gen/resident.c",
    "gen/resident.h" <- "templates/c/resident/gen/resident.h",
};

const PROGRAM: &[File] = files! {
    ".gitignore" <- "templates/gitignore",
    "README.md" <- "templates/program/README.md",
    "interface.wit" <- "templates/program/interface.wit",
    "scenario.txt" <- "templates/program/scenario.txt",
    "tables.json" <- "templates/program/tables.json",
};
const SKELETON: &[File] = files! {
    "build.sh" <- "templates/program/build.sh",
};
const KOTLIN: &[File] = files! {
    "build.sh" <- "templates/program/kotlin/build.sh",
    "pom.xml" <- "templates/program/kotlin/pom.xml",
    "src/Json.kt" <- "templates/program/kotlin/Json.kt",
    "src/Main.kt" <- "templates/program/kotlin/Main.kt",
};
const ASSEMBLYSCRIPT: &[File] = files! {
    "build.sh" <- "templates/program/assemblyscript/build.sh",
    "package.json" <- "templates/program/assemblyscript/package.json",
    "assembly/json.ts" <- "templates/program/assemblyscript/json.ts.txt",
    "assembly/lines.ts" <- "templates/program/assemblyscript/lines.ts.txt",
    "assembly/main.ts" <- "templates/program/assemblyscript/main.ts.txt",
};
const CPP: &[File] = files! {
    "build.sh" <- "templates/program/cpp/build.sh",
    "main.cpp" <- "templates/program/cpp/main.cpp",
    "zig.sh" <- "templates/program/zig.sh",
};
const LUA: &[File] = files! {
    "build.sh" <- "templates/program/lua/build.sh",
    "json.lua" <- "templates/program/lua/json.lua",
    "main.lua" <- "templates/program/lua/main.lua",
    "start.c" <- "templates/program/lua/start.c",
    "zig.sh" <- "templates/program/zig.sh",
};

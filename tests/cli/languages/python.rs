//! Machines in Python: packages, the standard library, and the messages for what a machine cannot do.
//!
//! A build takes half a minute, so each project in `python/` has many cases.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{
    append, copy_fixture, in_project, messages_of, new_project, path, plays_its_scenario, write_script,
};
use crate::harness::process::{assert_has, directory, finish, program, write_file};

/// Creates a project in `parent`, with the files of a fixture.
fn project(parent: &Path, fixture: &str) -> PathBuf {
    let project = new_project(parent, "python", "stored");
    copy_fixture(fixture, &project);
    project
}

fn build(project: &Path) -> Command {
    let mut command = program();
    in_project(command.args(["module", "build"]), project, path()).env_remove("VIRTUAL_ENV");
    command
}

/// The functions of `impossible.py`, each with a part of the reason of its crash.
const IMPOSSIBLE: &[(&str, &str)] = &[
    ("event_loop", "impossible.py:7: a machine has no event loop for asyncio"),
    ("thread", "impossible.py:11: a machine cannot start threads"),
    ("socket", "impossible.py:15: a machine has no network"),
    ("process", "impossible.py:19: a machine cannot start processes"),
    ("sleep", "impossible.py:23: a machine cannot sleep"),
    ("read", "impossible.py:27: cannot read requirements.txt: the component does not have this file"),
    ("write", "impossible.py:31: cannot write notes.txt"),
    ("wait", "a machine has one thread and cannot wait"),
    ("temporary_file", "a machine has no disk for temporary files"),
    ("native", "`yaml._yaml` is a native extension"),
    ("tls", "Python for WebAssembly has no module `ssl`"),
    ("unknown", "the component has no module `pip`; import it at the top of machine.py"),
    ("clock_at_import", "stamped.py:3: this line reads the clock at import"),
];

#[test]
#[ignore = "needs componentize-py and PyPI: make test-guests"]
fn packages_and_the_standard_library_answer_as_in_an_ordinary_python() {
    let directory = directory();
    let project = project(directory.path(), "python/libraries");
    // The project's environment has another version than the declared one, and so has the active environment.
    let python = project.join(".venv/bin/python");
    finish(in_project(Command::new("python3").args(["-m", "venv", ".venv"]), &project, path())).ok();
    finish(Command::new(&python).args(["-m", "pip", "install", "sortedcontainers==2.3.0"])).ok();
    let active = directory.path().join("active");
    write_file(&active, "lib/python3.11/site-packages/sortedcontainers.py", "raise SystemExit");
    let built = finish(build(&project).env("VIRTUAL_ENV", &active));
    built.ok();
    assert!(built.stderr.contains("warning: dateutil/parser/_parser.py:"), "{}", built.stderr);

    let component = project.join("tally.component.wasm").display().to_string();
    let node = super::serve(&component, "stored");
    let apply = |command: &str| node.run(["apply", "tally", "--json", command]).json();
    let expected = finish(Command::new(&python).arg("portable.py").current_dir(&project));
    assert!(expected.ok().contains("versions ('2.4.0', '26.1.0')"), "{expected:?}");
    for (name, result) in expected.ok().lines().map(|line| line.split_once(' ').expect("a result")) {
        let done = apply(&format!("portable.{name}"));
        assert_eq!(done["ok"], result, "{name}: {done}");
    }
    for (name, part) in IMPOSSIBLE {
        let done = apply(&format!("impossible.{name}"));
        let reason = done["reason"].as_str().unwrap_or_default();
        assert!(reason.lines().next().is_some_and(|line| line.contains(part)), "{name}: {done}");
    }
    // A traceback is shortened to the limit of a message.
    let done = apply("impossible.long_message");
    assert!(done["reason"].as_str().is_some_and(|reason| reason.contains("in long_message")), "{done}");
    for name in ["inputs.seeded", "inputs.clocks"] {
        assert_eq!(apply(name)["ok"], "True", "{name}");
    }
    assert_ne!(apply("inputs.draw")["ok"], apply("inputs.draw")["ok"]);

    // An input's result does not depend on the imports and random numbers of earlier inputs in its instance.
    let commands = "inputs.draw\ninputs.seeded\ninputs.draw\nportable.codecs\n".repeat(3);
    let commands = write_file(directory.path(), "commands.txt", commands);
    let checked =
        finish(program().args(["module", "check", &component, "--count", "12", "--commands", &commands]));
    assert!(checked.ok().contains("deterministic: no difference"), "{checked:?}");
}

#[test]
#[ignore = "needs componentize-py and PyPI: make test-guests"]
fn the_build_refuses_each_impossible_line_with_its_cause_and_remedy() {
    let directory = directory();
    let project = project(directory.path(), "python/refused");
    let expected = [
        "machine.py:13: `pydantic_core._pydantic_core` is a native extension, which a machine cannot load",
        "machine.py:14: there is no module `absent` in the project or its .venv; add the package to `depend",
        "machine.py:15: Python for WebAssembly has no module `ssl`",
        "at_import/clock.py:3: this line reads the clock at import",
        "at_import/date.py:3: this line reads the clock at import",
        "at_import/random.py:3: this line draws a random number at import",
        "at_import/generator.py:3: this line draws a random number at import",
        "at_import/identifier.py:3: this line draws a random number at import",
        "at_import/host.py:3: this line calls the host at import",
        "at_import/file.py:1: cannot open ../rates.json",
        "at_import/syntax.py:2: SyntaxError: '(' was never closed",
        "machine.py:24: `asyncio.run`: a machine has no event loop",
        "machine.py:25: `threading.Thread`: a machine cannot start threads",
        "machine.py:26: `socket.socket`: a machine has no network",
        "machine.py:27: `subprocess.run`: a machine cannot start processes",
    ];
    let refused = finish(&mut build(&project));
    refused.failed(1, &expected);
    let (_, error) = refused.stderr.split_once("error: ").expect("an error");
    assert_eq!(error.lines().count(), expected.len(), "{error}");
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_package_of_the_system_is_not_taken() {
    let directory = directory();
    let project = new_project(directory.path(), "python", "stored");
    // The tools' own environment, which is first in `PATH`, has pip.
    write_file(&project, "machine.py", "\u{feff}import json\r\nimport pip\r\n");
    let refused = finish(&mut build(&project));
    let line = "machine.py:2: there is no module `pip` in the project or its .venv; add the package to \
                requirements.txt";
    assert_eq!((refused.code, messages_of(&refused)), (1, vec![format!("error: {line}").as_str()]));
}

#[test]
#[ignore = "needs componentize-py: make test-guests"]
fn a_package_draws_random_numbers_at_import_only_with_permission() {
    let directory = directory();
    let project = new_project(directory.path(), "python", "stored");
    let build = || finish(super::build_command(&project).env_remove("VIRTUAL_ENV"));
    finish(
        std::process::Command::new("python3")
            .args(["-m", "venv", "--without-pip"])
            .arg(project.join(".venv")),
    )
    .ok();
    let site = std::fs::read_dir(project.join(".venv/lib")).unwrap().next().unwrap().unwrap().path();
    write_file(&site, "site-packages/ids/__init__.py", "import os\nSALT = os.urandom(5)\n");
    append(&project, "machine.py", "\nimport ids\n");
    build().failed(1, &["ids/__init__.py:2 draws a random number", r#"random_at_import = ["ids"]"#]);
    append(&project, "statehouse.toml", "random_at_import = ['ids']\n");
    build().ok();
    plays_its_scenario(&project, &project.join("tally.component.wasm").display().to_string());
}

/// A project whose tools are scripts that print their arguments. Its componentize-py always fails.
struct Mocked {
    directory: tempfile::TempDir,
    project: PathBuf,
}

impl Mocked {
    fn new() -> Mocked {
        let directory = directory();
        let mocked = Mocked { project: new_project(directory.path(), "python", "stored"), directory };
        mocked.tool("componentize-py", "echo \"in $VIRTUAL_ENV: $*\"; exit 1");
        mocked.tool("uv", "echo \"ran uv $*\"");
        mocked
    }

    fn tool(&self, name: &str, script: &str) {
        write_script(self.directory.path(), name, script);
    }

    fn write(&self, name: &str, text: &str) {
        write_file(&self.project, name, text);
    }

    /// Returns the messages of a build.
    fn build(&self, active: Option<&Path>) -> String {
        let mut command = build(&self.project);
        command.env("PATH", self.directory.path()).envs(active.map(|root| ("VIRTUAL_ENV", root)));
        finish(&mut command).stderr
    }
}

#[test]
fn only_the_projects_own_tool_installs_its_packages() {
    let mocked = Mocked::new();
    mocked.write(".venv/lib/python3.13/site-packages/a-1.dist-info/RECORD", "");
    mocked.write("requirements.txt", "\u{feff}-r more/base.txt # shared\r\n");
    mocked.write("pyproject.toml", "[project]\ndependencies = [\"b>=2\"]");
    for _ in 0..2 {
        assert_has(&mocked.build(None), &["ran uv pip install", "bin/python -r requirements.txt b>=2"]);
    }
    mocked.tool("uv", "exit 1");
    assert_has(&mocked.build(None), &["-r requirements.txt 'b>=2'`", "`install = false`"]);

    write_file(mocked.directory.path(), "kept/lib/python3.13/site-packages/b.py", "");
    let kept = mocked.directory.path().join("kept");
    for (file, text, tool) in [
        ("../pyproject.toml", "[tool.uv.workspace]", "uv"),
        ("Pipfile.lock", "", "pipenv"),
        ("pdm.lock", "", "pdm"),
        ("poetry.lock", "", "poetry"),
    ] {
        mocked.write(file, text);
        mocked.tool(tool, &format!("[ $1 = run ] && echo {kept:?} || echo ran {tool} $1"));
        let printed = mocked.build(None);
        assert_has(&printed, &[&format!("ran {tool} "), "kept/lib/python3.13/site-packages"]);
        assert_eq!(printed.matches("\nran ").count(), 1, "{printed}");
    }
    append(&mocked.project, "statehouse.toml", "install = false\n");
    let printed = mocked.build(None);
    assert!(!printed.contains("ran ") && printed.contains(".venv/lib/python3.13"), "{printed}");
    mocked.write("pyproject.toml", "[project]\ndependencies = \"b\"");
    assert_has(&mocked.build(None), &["`dependencies` in pyproject.toml must be a list of strings"]);
}

#[test]
fn another_environment_is_used_only_without_a_venv_and_never_in_silence() {
    let mocked = Mocked::new();
    let active = mocked.directory.path().join("active");
    write_file(&active, "lib/python3.12/site-packages/a.py", "");
    let alone = mocked.build(None);
    assert_has(&alone, &["empty-environment: -d "]);
    assert_eq!(alone.matches(" -p ").count(), 2, "{alone}");

    let borrowed = mocked.build(Some(&active));
    assert_has(&borrowed, &["warning: the project has no .venv, so its packages are those of the active"]);
    assert_has(&borrowed, &["active/lib/python3.12/site-packages"]);
    mocked.write("poetry.lock", "");
    assert_has(&mocked.build(None), &["error: poetry manages the project's packages, but is not in PATH"]);
    std::fs::remove_file(mocked.project.join("poetry.lock")).unwrap();

    mocked.write(".venv/pyvenv.cfg", "version = 3.9.18");
    assert_has(&mocked.build(None), &["has no lib/python*/site-packages: remove it"]);
    mocked.write(".venv/lib/python3.10/site-packages/stale.py", "");
    mocked.write("src/shop/__init__.py", "");
    mocked.write(".venv/lib/python3.9/site-packages/shop.pth", &mocked.project.join("src").to_string_lossy());
    let own = mocked.build(Some(&active));
    assert_has(&own, &[".venv/lib/python3.9/site-packages -p "]);
    assert!(own.trim_end().ends_with("tally/src") && !own.contains("active"), "{own}");
}

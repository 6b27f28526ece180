//! `module update` on the projects of releases, and the warning and the refusal that name it. Nothing is
//! built.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::{append, new_project, new_typed_project};
use crate::harness::process::{assert_has, directory, finish, program, write_file};
use crate::released::later_releases;

const RELEASE_0_3_0: &str = "dc1bfd4";
const RELEASE_0_4_0: &str = "f40e177";
/// The error that ends a build before it runs any tool, if a typed project has a file `interface.wit`.
const BEFORE_TOOLS: &str = "the project has two interfaces";

fn unpack(archive: &Path) -> TempDir {
    let released = directory();
    write_file(released.path(), "all.tar", zstd::decode_all(std::fs::File::open(archive).unwrap()).unwrap());
    finish(Command::new("tar").args(["-xmof", "all.tar"]).current_dir(released.path())).ok();
    released
}

fn projects_of(commit: &str) -> TempDir {
    unpack(&Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{commit}/projects.tar.zst")))
}

/// The library of the last release may still be the present library.
#[test]
fn the_library_of_each_release_is_updated_without_force() {
    let archives = later_releases().into_iter().map(|release| release.join("projects.tar.zst"));
    let archives = Vec::from_iter(archives.filter(|archive| archive.exists()));
    assert!(archives.len() > 1, "0.3.0 and 0.4.0 have projects");
    for archive in archives {
        let released = unpack(&archive);
        for language in ["go", "js", "python", "rust", "ts"] {
            let project = released.path().join(language).join("typed/tally");
            let run = |verb: &str| finish(program().args(["module", verb]).current_dir(&project));
            // This ends a build before it runs any tool.
            append(&project, "interface.wit", "");
            let is_reported = run("build").stderr.contains("`statehouse module update .`");
            assert_eq!(is_reported, !run("update").ok().is_empty(), "{language} in {}", archive.display());

            let parent = directory();
            let new = new_typed_project(parent.path(), language);
            let folder = if language == "rust" { "statehouse-guest" } else { "statehouse" };
            finish(Command::new("diff").arg("-r").args([project.join(folder), new.join(folder)])).ok();
        }
    }
}

#[test]
fn a_released_library_is_reported_after_a_formatter_has_changed_all_its_files() {
    for (release, parts) in
        [(RELEASE_0_3_0, &["too old"][..]), (RELEASE_0_4_0, &["of an earlier release", BEFORE_TOOLS])]
    {
        let released = projects_of(release);
        let project = released.path().join("ts/typed/tally");
        let files =
            finish(Command::new("find").args(["statehouse", "wit", "-type", "f"]).current_dir(&project));
        for file in files.ok().lines().chain(["interface.wit"]) {
            append(&project, file, "\n");
        }

        finish(program().args(["module", "build"]).current_dir(&project)).failed(1, parts);
    }
}

#[test]
fn a_library_that_is_too_old_is_refused_and_becomes_that_of_a_new_project() {
    let released = projects_of(RELEASE_0_3_0);
    for (language, folder, file) in [
        ("go", "statehouse", "guest/table.go"),
        ("python", "statehouse", "table.py"),
        ("rust", "statehouse-guest", "src/typed/table.rs"),
        ("ts", "statehouse", "table.js"),
    ] {
        let project = released.path().join(language).join("typed/tally");
        let run = |arguments: &[&str]| finish(program().arg("module").args(arguments).current_dir(&project));
        // This ends a build before it runs any tool.
        append(&project, "interface.wit", "");
        run(&["build"]).failed(1, &["too old", "`statehouse module update .`"]);

        let file = format!("{folder}/{file}");
        let text = std::fs::read_to_string(project.join(&file)).unwrap();
        append(&project, &file, "mine");
        run(&["update"]).failed(1, &["nothing was changed", &format!(":\n  {file}\n--force")]);
        write_file(&project, &file, text.replace('\n', "\r\n"));
        let planned = run(&["update", "--dry-run"]);
        assert_has(planned.ok(), &[&format!("replaced  {file}")]);
        assert_eq!(run(&["update"]).ok(), planned.ok());

        let parent = directory();
        let new = new_typed_project(parent.path(), language);
        finish(Command::new("diff").arg("-r").args([project.join(folder), new.join(folder)])).ok();
        assert_eq!(run(&["update"]).ok(), "");
        let built = run(&["build"]);
        built.failed(1, &[BEFORE_TOOLS]);
        assert!(!built.stderr.contains("warning"), "{language}");
    }
}

#[test]
fn a_contract_of_python_that_is_too_old_is_refused_and_replaced() {
    let parent = directory();
    let project = new_project(parent.path(), "python", "stored");
    let run = |arguments: &[&str]| finish(program().arg("module").args(arguments).current_dir(&project));
    let contract = || std::fs::read_to_string(project.join("wit/machine.wit")).unwrap();
    let current = contract();

    write_file(&project, "wit/machine.wit", current.replace("-extended", "-other"));
    run(&["build"]).failed(1, &["wit/machine.wit", "too old", "`statehouse module update .`"]);

    assert_eq!(run(&["update", "--force"]).ok(), "replaced  wit/machine.wit");
    assert_eq!(contract(), current);
    assert!(!project.join("statehouse").exists());
}

#[test]
fn the_projects_of_an_application_get_the_files_that_they_lack_unless_one_has_edits() {
    let application = directory();
    let root = application.path();
    let run = |arguments: &[&str]| finish(program().arg("module").args(arguments).current_dir(root));
    let mut machines = String::new();
    for name in ["cloned", "depending", "edited"] {
        run(&["new", name, "--lang", "python", "--typed"]).ok();
        machines += &format!("[machines.{name}]\npath = '{name}'\n");
    }
    write_file(root, "statehouse.toml", machines);
    for folder in ["cloned/statehouse", "cloned/wit", "depending/statehouse", "depending/wit"] {
        std::fs::remove_dir_all(root.join(folder)).unwrap();
    }
    write_file(root, "depending/requirements.txt", "./statehouse-0.4.0-py3-none-any.whl");
    append(root, "edited/statehouse/table.py", "mine");

    run(&["update"]).failed(1, &["edited have local edits"]);
    run(&["build", "cloned"]).failed(1, &["`statehouse module update cloned` writes it"]);
    assert_has(
        run(&["update", "--force"]).ok(),
        &["added     cloned/statehouse/table.py", "added     depending/wit/machine.wit", "replaced  edited/"],
    );
    assert!(!root.join("depending/statehouse").exists());
    assert_eq!(run(&["update"]).ok(), "");
}

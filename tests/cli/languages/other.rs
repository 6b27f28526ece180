//! Languages without a template: the example of docs/guests/other-languages.md, and the rules for its script.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::{append, in_project, path_with_program, try_build};
use crate::harness::process::{assert_has, directory, finish};

const PAGE: &str = include_str!("../../../docs/guests/other-languages.md");

/// Turns the page's code blocks into one shell script. A block is a file if the text before it ends with the
/// file's name and a colon. The other blocks are commands.
fn script_of_page() -> String {
    let parts: Vec<&str> = PAGE.split("```").collect();
    let step = |pair: &[&str]| {
        let (_, block) = pair[1].split_once('\n').expect("a language and a block");
        match pair[0].trim_end().strip_suffix("`:").and_then(|text| text.rsplit_once('`')) {
            Some((_, file)) => format!("cat >{file} <<'END'\n{block}END\n"),
            None => block.to_owned(),
        }
    };
    parts.chunks_exact(2).map(step).collect()
}

#[test]
#[ignore = "needs clang and libc++ for WASI: make test-guests"]
fn the_documented_counter_in_cpp_answers_like_all_others() {
    let directory = directory();
    let mut shell = Command::new("sh");
    shell.args(["-e", "-c", &script_of_page()]);
    let done = finish(in_project(&mut shell, directory.path(), path_with_program()));
    assert_has(done.ok(), &["deterministic: no difference"]);
    let built = directory.path().join("tally/tally.component.wasm");
    super::follow(&super::serve(built.to_str().unwrap(), "stored"));
}

#[test]
fn a_script_supplies_a_component_or_is_refused_with_the_remedy() {
    let directory = directory();
    let project = directory.path();
    append(project, "statehouse.toml", "name = \"tally\"\nlanguage = \"other\"\nworld = \"stored\"\n");
    try_build(project).failed(1, &["needs a script build.sh"]);
    let build_with = |text: &str, mode| {
        std::fs::write(project.join("build.sh"), text).unwrap();
        std::fs::set_permissions(project.join("build.sh"), std::fs::Permissions::from_mode(mode)).unwrap();
        try_build(project)
    };
    let notes = concat!(env!("CARGO_MANIFEST_DIR"), "/guests/notes/notes.component.wasm");
    let copy = format!("#!/bin/sh\ncp '{notes}' \"$1\"\n");
    build_with(&copy, 0o644).failed(1, &["not executable", "chmod +x"]);
    build_with(&copy.replace('\n', "\r\n"), 0o755).failed(1, &["LF line ends"]);
    build_with(&format!("\u{feff}{copy}"), 0o755).failed(1, &["byte-order mark"]);
    build_with(&copy, 0o755).ok();
    assert!(std::fs::read(project.join("tally.component.wasm")).unwrap() == std::fs::read(notes).unwrap());
    build_with("#!/bin/sh\n", 0o755).failed(1, &["did not write its argument"]);
    build_with("#!/bin/sh\necho no compiler\nexit 3\n", 0o755)
        .failed(1, &["no compiler", "`build.sh` failed"]);
    build_with("#!/bin/sh\necho text >\"$1\"\n", 0o755).failed(1, &["cannot be read"]);
}

//! Machines in Rust: popular crates, random numbers under the user's own flags, and the refusal of code that
//! cannot work.

use std::path::Path;

use super::{append, build_command, copy_fixture, lock_target, new_project, plays_its_scenario, try_build};
use crate::harness::process::{Done, assert_has, directory, finish, program, run_with, write_file};
use crate::module::dev::insert;

/// Flags that the fixture `rust/crates` requires.
const FLAGS: &str = "--cfg=users_flag";

#[test]
#[ignore = "compiles many crates: make test-guests"]
fn popular_crates_work_wherever_the_user_has_set_flags() {
    let directory = directory();
    let _target = lock_target("rust");
    let project = new_project(directory.path(), "rust", "stored");
    copy_fixture("rust/crates", &project);
    finish(build_command(&project).env("RUSTFLAGS", FLAGS)).ok();
    plays_its_scenario(&project, &project.join("tally.component.wasm").display().to_string());
    // The flags are the same each time, so cargo compiles the crates again only if the build adds to them.
    finish(build_command(&project).env("CARGO_ENCODED_RUSTFLAGS", FLAGS)).ok();
    for table in ["build", "target.wasm32-unknown-unknown"] {
        write_file(&project, ".cargo/config.toml", format!("[{table}]\nrustflags = \"{FLAGS}\"\n"));
        try_build(&project).ok();
    }
}

/// Builds a counter with one more dependency, and an exported function that evaluates `expression`.
fn build_with(parent: &Path, dependency: &str, expression: &str) -> Done {
    let project = new_project(parent, "rust", "stored");
    insert(&project.join("Cargo.toml"), "[dependencies]\n", &format!("{dependency}\n"));
    let call = format!("let _ = std::hint::black_box({expression});");
    let function = format!("#[unsafe(no_mangle)]\nextern \"C\" fn call() {{\n    {call}\n}}\n");
    append(&project, "src/lib.rs", &function);
    try_build(&project)
}

#[test]
#[ignore = "compiles many crates: make test-guests"]
fn a_crate_that_needs_another_feature_gets_advice_that_fits_machines() {
    let _target = lock_target("rust");
    let random = ["tally -> getrandom", "enable the feature `random` of statehouse-guest"];
    for (dependency, expression, parts) in [
        ("getrandom = \"=0.2.17\"", "getrandom::getrandom(&mut [0])", random),
        ("getrandom = \"=0.3.4\"", "getrandom::u64()", random),
        (
            "uuid = { version = \"1\", features = [\"v4\"] }",
            "uuid::Uuid::new_v4()",
            ["tally -> uuid", "its feature `rng-getrandom`"],
        ),
        (
            "chrono = \"0.4\"",
            "chrono::Utc::now()",
            ["tally -> chrono -> wasm-bindgen", "default-features = false"],
        ),
    ] {
        let done = build_with(directory().path(), dependency, expression);
        done.failed(1, &parts);
        assert_eq!(done.stderr.matches("\nerror[").count(), 0, "{done:?}");
        assert!(!done.stderr.contains("you may need to enable"));
    }
}

#[test]
#[ignore = "builds three times: make test-guests"]
fn the_clocks_and_the_sleep_of_the_standard_library_are_refused_unless_allowed() {
    let _target = lock_target("rust");
    let sleep = "std::thread::sleep(std::time::Duration::from_secs(1))";
    build_with(directory().path(), "", sleep).failed(1, &["`thread::sleep`", "use a lease"]);
    let directory = directory();
    let parts = ["`SystemTime::now`", "see src/lib.rs:", "`time_ms()`", "allow-std-time = true"];
    build_with(directory.path(), "", "std::time::SystemTime::now()").failed(1, &parts);
    let project = directory.path().join("tally");
    append(&project, "Cargo.toml", "\n[package.metadata.statehouse]\nallow-std-time = true\n");
    try_build(&project).ok();
}

#[test]
#[ignore = "builds three times: make test-guests"]
fn a_quick_build_works_and_leaves_the_full_build_as_it_was() {
    let directory = directory();
    let _target = lock_target("rust");
    let component = super::built(directory.path(), "rust", "stored");
    let (project, full) = (directory.path().join("tally"), std::fs::read(&component).unwrap());
    let quick = finish(build_command(&project).args(["--quick", "--out", &component]));
    quick.ok();
    assert!(!quick.stderr.contains("Compiling wit-parser"), "the macros were compiled again: {quick:?}");
    assert!(std::fs::read(&component).unwrap() != full);
    plays_its_scenario(&project, &component);
    assert!(std::fs::read(super::build(&project)).unwrap() == full);
}

/// Cargo took the newer output of the first project for that of the second.
#[test]
#[ignore = "builds twice: make test-guests"]
fn projects_of_one_name_share_a_target_directory_and_keep_their_own_code() {
    let (parents, _target) = ([directory(), directory()], lock_target("rust"));
    let [first, second] = parents.each_ref().map(|parent| new_project(parent.path(), "rust", "stored"));
    append(&second, "src/lib.rs", "compile_error!(\"the second is compiled\");\n");
    try_build(&first).ok();
    try_build(&second).failed(1, &["the second is compiled"]);
}

#[test]
#[ignore = "compiles with another profile: make test-guests"]
fn a_member_of_a_workspace_keeps_its_overflow_checks() {
    let (root, _target) = (directory(), lock_target("rust"));
    let project = super::new_typed_project(root.path(), "rust");
    let manifest = std::fs::read_to_string(project.join("Cargo.toml")).unwrap();
    write_file(&project, "Cargo.toml", manifest.replace("[workspace]", ""));
    let profile = &manifest[manifest.find("[profile.release]").unwrap()..];
    let workspace = profile.replace("overflow-checks = true", "") + "members = ['tally']\nresolver = '3'\n";
    write_file(root.path(), "Cargo.toml", workspace);
    std::fs::rename(project.join("Cargo.lock"), root.path().join("Cargo.lock")).unwrap();
    insert(&project.join("src/lib.rs"), ".checked_add(amount", " * 2");
    try_build(&project).ok();
    let script = b"! call deposit ann 9223372036854775807\n";
    let ran = run_with(program().args(["module", "run"]).arg(project.join("tally.component.wasm")), script);
    assert_has(&ran.stderr, &["multiply with overflow"]);
}

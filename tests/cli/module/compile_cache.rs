//! The cache of compiled code that `module run`, `module check` and `module build` share, and the priority
//! of their compiler.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, getpriority_process};

use crate::harness::process::{Done, component, directory, program, run_with, wait};

/// A command that runs an example guest with its cache in `cache`.
fn run_command(cache: &Path, guest: &str) -> Command {
    let mut command = program();
    command.env("STATEHOUSE_CACHE_DIR", cache).args(["module", "run", &component(guest)]);
    command
}

/// Runs a script on the guest `notes`, and checks its answers.
fn run_notes(command: &mut Command) -> Done {
    let done = run_with(command, b"apply a=1\n= 1\nquery a\n= 1\n");
    done.ok();
    done
}

/// Returns a component that behaves like `component`, but has another digest for each version.
pub fn variant(component: &[u8], version: u8) -> Vec<u8> {
    [component, &[0, 3, 1, b'v', version]].concat()
}

/// The files of a cache, with their inodes. An entry that is compiled again has another inode.
pub fn entries(cache: &Path) -> Vec<(PathBuf, u64)> {
    let files = fs::read_dir(cache.join("compiled")).expect("a cache").map(|entry| entry.unwrap().path());
    let mut entries: Vec<_> = files.map(|path| (path.clone(), path.metadata().unwrap().ino())).collect();
    entries.sort();
    entries
}

#[test]
fn concurrent_and_later_commands_share_one_entry() {
    let cache = directory();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| run_notes(&mut run_command(cache.path(), "notes")));
        }
    });
    let first = entries(cache.path());
    assert_eq!(first.len(), 1, "{first:?}");
    let mut check = program();
    check.env("STATEHOUSE_CACHE_DIR", cache.path());
    run_with(check.args(["module", "check", &component("notes"), "--count", "5"]), b"").ok();
    let second = entries(cache.path());
    assert!(second.len() == 2 && second.contains(&first[0]), "only the plain code is new: {second:?}");
    run_with(&mut check, b"").ok();
    assert_eq!(entries(cache.path()), second);
}

#[test]
fn damaged_and_foreign_entries_are_replaced_and_never_loaded() {
    let (cache, other) = (directory(), directory());
    run_with(&mut run_command(other.path(), "counter"), b"").ok();
    run_notes(&mut run_command(cache.path(), "notes"));
    let entry = entries(cache.path()).remove(0).0;
    let intact = fs::read(&entry).unwrap();
    let is_replaced = |reason: &str| {
        let done = run_notes(&mut run_command(cache.path(), "notes"));
        assert!(done.stderr.contains("compiling again") && done.stderr.contains(reason), "{done:?}");
        let metadata = entry.symlink_metadata().unwrap();
        assert!(
            metadata.is_file() && metadata.mode() & 0o777 == 0o600 && fs::read(&entry).unwrap() == intact
        );
    };
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let of_another_component = fs::read(entries(other.path()).remove(0).0).unwrap();
    for damaged in [flipped, Vec::new(), of_another_component] {
        fs::write(&entry, damaged).unwrap();
        is_replaced("damaged");
    }
    fs::set_permissions(&entry, Permissions::from_mode(0o666)).unwrap();
    is_replaced("other users can write to it");
    fs::rename(&entry, other.path().join("moved")).unwrap();
    std::os::unix::fs::symlink(other.path().join("moved"), &entry).unwrap();
    is_replaced("symbolic link");
    // Only root can give a file away.
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(&entry, Some(65_534), None).unwrap();
        is_replaced("belongs to another user");
    }
}

#[test]
fn a_directory_that_others_can_write_to_is_not_used() {
    let cache = directory();
    fs::create_dir(cache.path().join("compiled")).unwrap();
    fs::set_permissions(cache.path().join("compiled"), Permissions::from_mode(0o777)).unwrap();
    let done = run_notes(&mut run_command(cache.path(), "notes"));
    assert!(done.stderr.contains("not cached") && done.stderr.contains("STATEHOUSE_CACHE_DIR"), "{done:?}");
    assert_eq!(entries(cache.path()), []);
}

#[test]
fn the_least_recently_used_entry_makes_room() {
    let (cache, files) = (directory(), directory());
    let notes = fs::read(component("notes")).unwrap();
    let run = |version: u8, bytes_max: &str| {
        let file = files.path().join("notes.wasm");
        fs::write(&file, variant(&notes, version)).unwrap();
        let mut command = program();
        command.env("STATEHOUSE_CACHE_DIR", cache.path()).env("STATEHOUSE_CACHE_BYTES_MAX", bytes_max);
        run_with(command.args(["module", "run"]).arg(file), b"")
    };
    run(1, "lots").failed(2, &["STATEHOUSE_CACHE_BYTES_MAX", "\"lots\"", "0 to turn"]);
    run(1, "0").ok();
    assert!(!cache.path().join("compiled").exists());
    run(1, "").ok();
    let first = entries(cache.path()).remove(0);
    let room_for_two = (first.0.metadata().unwrap().len() * 5 / 2).to_string();
    for version in [2, 1, 3] {
        run(version, &room_for_two).ok();
    }
    let kept = entries(cache.path());
    assert!(kept.len() == 2 && kept.contains(&first), "{kept:?}");
}

/// At the lowest priority, `module run` got 2 s of processor time in 381 s on a busy computer.
#[test]
fn the_compiler_has_the_priority_of_its_caller() {
    let mut command = program();
    command.args(["compile-module", "compile", "3000000000", "60"]).stdin(Stdio::piped());
    let mut compiler = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // More than a pipe holds, so the process has set its limits and is reading when this returns.
    let mut input = compiler.stdin.take().unwrap();
    input.write_all(&vec![0; 4 << 20]).unwrap();
    let niceness = getpriority_process(Some(Pid::from_child(&compiler)));
    drop(input);
    wait(&mut compiler);
    assert_eq!(niceness.unwrap(), getpriority_process(None).unwrap());
}

#[test]
fn draft_code_gives_the_same_answers_and_is_never_taken_for_optimised_code() {
    let cache = directory();
    run_notes(run_command(cache.path(), "notes").arg("--draft"));
    run_notes(&mut run_command(cache.path(), "notes"));
    assert_eq!(entries(cache.path()).len(), 2);
}

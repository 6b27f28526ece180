//! An interrupted restore never looks finished, and a finished command leaves no folder that a power failure
//! could remove.

use std::os::unix::fs::MetadataExt;

use super::*;

#[test]
fn a_restore_that_was_killed_early_leaves_no_copy_and_can_be_neither_served_nor_recovered() {
    let root = directory();
    let (location, library) = (path(root.path(), "backups"), shared_library(root.path(), "fatal_sync"));
    with_counter(root.path(), "a", &[]).run(["backup", &location]).ok();
    let (temporary, mut with_identity) = (directory(), 0);
    for sync in 1.. {
        let place = directory();
        let (data, mut doomed) = (path(place.path(), "b"), program());
        doomed.args(["restore", &location, "--data-dir", &data, "--name", "b"]);
        doomed.env("TMPDIR", temporary.path()).env("LD_PRELOAD", &library);
        let killed = run_with(doomed.env("FATAL_SYNC", sync.to_string()), b"");
        assert_eq!(killed.code, -1, "sync {sync}: {killed:?}");
        // The first syncs are those of the temporary node that tries the resident machine.
        WAIT.until("TMPDIR is empty", || temporary.path().read_dir().unwrap().next().is_none());
        if Path::new(&data).join("identity").exists() {
            assert!(Path::new(&data).join("unfinished").exists(), "sync {sync}");
            offline(&["recover", "--data-dir", &data, "--yes"]).failed(1, &["its restore did not finish"]);
            with_identity += 1;
        }
        if Path::new(&data).join("unfinished").exists() {
            run_with(&mut serve(place.path(), "b", &["--bootstrap"]), b"")
                .failed(1, &["restore did not finish"]);
        }
        if with_identity == 2 {
            break;
        }
    }
}

#[test]
fn a_backup_and_a_restore_sync_the_names_of_all_their_new_folders() {
    let root = directory();
    let (node, library) = (with_counter(root.path(), "a", &[]), shared_library(root.path(), "listed_syncs"));
    let (location, data) = (path(root.path(), "x/y/backups"), path(root.path(), "v/w/data"));
    let assert_syncs = |arguments: &[&str], folders: [&str; 3]| {
        let done = run_with(program().args(arguments).env("LD_PRELOAD", &library), b"");
        for folder in folders {
            let line = format!("synced {}", root.path().join(folder).metadata().unwrap().ino());
            assert!(
                done.ok().lines().any(|printed| printed == line),
                "{arguments:?} left {folder:?} unsynced"
            );
        }
    };
    assert_syncs(&["backup", &location, "--endpoints", &node.client], ["", "x", "x/y"]);
    assert_syncs(&["restore", &location, "--data-dir", &data], ["", "v", "v/w"]);
}

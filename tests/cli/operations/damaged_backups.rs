//! Damage in a location: it is found, and it affects only the backups that need the damaged object.

use std::fs;

use super::*;

fn damage(file: &str) {
    let mut bytes = fs::read(file).unwrap();
    bytes[0] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[test]
fn a_new_backup_writes_damaged_chunks_again() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    node.run(["apply", "sum", "4"]).ok();
    node.run(["backup", &location]).ok();
    // A backup of one machine is another series: it finds the chunks only by their hashes.
    for options in [&[][..], &["--machine", "sum"]] {
        files(&format!("{location}/chunks")).iter().for_each(|chunk| damage(chunk));
        offline(&["backup", &location, "--verify"]).failed(1, &["is damaged"]);
        run_with(&mut node.command([&["backup", &location], options].concat()), b"").ok();
        offline(&["backup", &location, "--verify"]).ok();
        assert_eq!(restored_sum(&node, &location, &[]), "4");
    }
}

#[test]
fn a_schedule_repairs_damage_where_possible_and_reports_the_rest() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let old = node.run(["backup", &location, "--json"]).json()["id"].as_str().unwrap().to_owned();
    let chunks = files(&format!("{location}/chunks"));
    chunks.iter().for_each(|chunk| damage(chunk));
    node.run(["apply", "sum", "4"]).ok();
    node.stop();
    let schedule = ["--backup", &location, "--backup-every", "1s", "--backup-keep", "1000"];
    let node = start(root.path(), "a", &schedule);
    // The cluster still has the module, but not the former state.
    WAIT.until("the damage shows", || node.run(["doctor"]).text().contains(&chunks[0]));
    assert_eq!(metric(&node, "backup_damaged_objects"), 1);
    let restore = ["restore", &location, "--data-dir", &path(root.path(), "b")];
    offline(&restore).ok();
    offline(&["backup", &location, "--delete", &old, "--yes"]).ok();
    WAIT.until("the damage is gone", || node.page("/readyz?verbose").1.contains("[+]backup ok"));
    assert_eq!(metric(&node, "backup_damaged_objects"), 0);
}

#[test]
fn a_damaged_manifest_blocks_only_the_restores_that_may_need_it() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let back_up = |keep: &str| {
        node.run(["apply", "sum", "1"]).ok();
        node.run(["backup", &location, "--keep", keep, "--json"]).json()["id"].as_str().unwrap().to_owned()
    };
    let manifest = |id: &str| format!("{location}/backups/{id}.manifest");
    let (first, second) = (back_up("9"), back_up("9"));
    damage(&manifest(&first));
    let list = offline(&["backup", &location, "--list"]);
    assert!(list.ok().contains(&second) && list.stderr.contains(&format!("--delete {first}")), "{list:?}");
    offline(&["backup", &location, "--verify"]).failed(1, &[&manifest(&first)]);
    let third = back_up("2");
    assert_eq!(restored_sum(&node, &location, &[]), "3");

    damage(&manifest(&third));
    node.run(["restore", &location, "--machine", "sum", "--as", "copy"]).failed(1, &[&third, "--id"]);
    assert_eq!(restored_sum(&node, &location, &["--id", &second]), "2");
    offline(&["backup", &location, "--delete", &third, "--yes"]).ok();
    // As if a copy had replaced it: pruning has kept its data.
    damage(&manifest(&first));
    assert_eq!(restored_sum(&node, &location, &["--id", &first]), "1");
    offline(&["backup", &location, "--verify"]).ok();
}

#[test]
fn stray_files_are_no_locks_and_a_backup_names_the_lock_that_it_waits_for() {
    let root = directory();
    let (location, node) =
        (path(root.path(), "backups"), start(root.path(), "a", &["--bootstrap", "--no-machine"]));
    let [stray, lock] =
        [".DS_Store", "00000000000000ff"].map(|name| format!("{location}/locks/write/{name}"));
    fs::create_dir_all(format!("{location}/locks/write")).unwrap();
    fs::write(&stray, "").unwrap();
    let backup = node.run(["backup", &location]);
    assert!(backup.code == 0 && backup.stderr.is_empty() && Path::new(&stray).exists(), "{backup:?}");

    fs::write(&lock, "").unwrap();
    let log = path(root.path(), "log");
    let backup =
        Background::start(node.command(["backup", &location]).stderr(fs::File::create(&log).unwrap()));
    WAIT.until("the backup says why it waits", || fs::read_to_string(&log).unwrap().contains(&lock));
    fs::remove_file(&lock).unwrap();
    backup.succeeds();
}

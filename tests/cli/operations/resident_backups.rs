//! Backups of resident machines whose `save` or `restore` is faulty: one that is called good can be restored,
//! and a corrected module brings back all commands of any other.
//!
//! Release 0.5.0 backed up a snapshot without a proof, called it intact, and then could not restore it.

use serde_json::json;
use tempfile::TempDir;

use super::archive::{archiver, moment, wait_covered};
use super::*;
use crate::harness::process::{Done, assert_has, write_file};
use crate::released::extract_from;

/// The faulty machines in the unproven backup, with their failures.
const FAULTY: [(&str, &str); 3] = [
    ("drops", "drops a part of the state"),
    ("fails", "the list is too long to restore"),
    ("stops", "stops early"),
];

/// The backup that `tests/released/record-faulty` has made, and its location.
fn unproven_backup() -> (TempDir, String) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/faulty.tar.zst");
    let backup = extract_from(&archive, "backups");
    let location = backup.path().to_str().unwrap().to_owned();
    (backup, location)
}

fn empty_node(root: &Path) -> Node {
    start(root, "a", &["--bootstrap", "--no-machine"])
}

fn run(node: &Node, arguments: &[&[&str]]) -> Done {
    run_with(&mut node.command(arguments.concat()), b"")
}

fn create(node: &Node, name: &str, fault: &str) {
    node.run(["machine", "create", name, "--module", &component("fragile"), "--init", fault]).ok();
}

fn add(node: &Node, machine: &str, items: std::ops::RangeInclusive<u32>) {
    for item in items {
        node.run(["apply", machine, &format!("add item-{item}")]).ok();
    }
}

/// Asserts that a machine runs this guest, and has exactly the items up to `last`.
#[track_caller]
fn assert_list(node: &Node, machine: &str, guest: &str, last: u32) {
    let items = Vec::from_iter((1..=last).map(|item| format!("item-{item}")));
    assert_eq!(node.run(["query", machine, "list"]).ok(), items.join("\n"), "{machine}");
    assert_eq!(node.run(["query", machine, "version"]).ok(), guest, "{machine}");
}

fn machines(node: &Node) -> String {
    node.run(["machine", "list"]).ok().to_owned()
}

#[test]
fn an_unproven_backup_fails_by_name_and_comes_back_with_corrected_modules() {
    let (_backup, location) = unproven_backup();
    let verified = offline(&["backup", &location, "--verify"]);
    let root = directory();
    let data_dir = path(root.path(), "a");
    let restore = ["restore", &location, "--data-dir", &data_dir, "--name", "a"];
    let refused = offline(&restore);
    for (name, failure) in FAULTY {
        for done in [&verified, &refused] {
            done.failed(1, &[failure, &format!("--module {name}=CORRECTED.wasm")]);
            assert!(!done.stderr.contains("sound"), "{done:?}");
        }
    }
    assert!(!Path::new(&data_dir).exists());

    let modules = FAULTY.map(|(name, _)| format!("--module={name}={}", component("mended")));
    let restored = offline(&[&restore[..], &modules.each_ref().map(String::as_str)].concat());
    restored.ok();
    assert_has(&restored.stderr, &["has no hash for the entries", "of \"fails\""]);
    let node = start(root.path(), "a", &[]);
    assert_list(&node, "sound", "fragile", 13);
    for (name, _) in FAULTY {
        assert_list(&node, name, "mended", 13);
        add(&node, name, 14..=14);
    }
    node.kill();

    let node = start(root.path(), "a", &[]);
    FAULTY.iter().for_each(|(name, _)| assert_list(&node, name, "mended", 14));
    let again = path(root.path(), "again");
    assert_eq!(node.run(["backup", &again, "--json"]).json()["warnings"], json!([]));
    assert_eq!(offline(&["backup", &again, "--verify", "--json"]).json()["started_snapshots"], 4);
}

#[test]
fn a_running_cluster_takes_a_faulty_snapshot_only_with_a_module_that_reads_it() {
    let (_backup, location) = unproven_backup();
    let root = directory();
    let node = empty_node(root.path());
    let before = machines(&node);
    let id = listed(&location)["backups"][0]["id"].as_str().unwrap().to_owned();
    let snapshot = ["restore", &location, "--id", &id, "--keep-history"];
    let (mended, hasty) = (component("mended"), component("hasty"));

    run(&node, &[&snapshot]).failed(1, &["\"fails\"", "\"stops\"", "Nothing was restored"]);
    run(&node, &[&snapshot, &["--machine", "fails", "--module", &hasty]])
        .failed(1, &["the corrected module fails", "stops early"]);
    // Without a trial on this computer, the node refuses the snapshot.
    for (name, failure) in FAULTY {
        let mut restore = node.command([&snapshot[..], &["--machine", name]].concat());
        run_with(restore.env("TMPDIR", path(root.path(), "missing")), b"").failed(1, &[failure, "--module"]);
    }
    for (options, message) in [
        (&["--module", &mended][..], "names no machine"),
        (&["--module", "other=x.wasm"], "has no machine \"other\""),
        (&["--machine", "fails", "--module", "stops=x.wasm"], "only \"fails\" is restored"),
        (&["--machine", "fails", "--module", &mended, "--module", &mended], "twice"),
        (&["--machine", "fails", "--module", &component("notes")], "give a resident one"),
    ] {
        run(&node, &[&snapshot, options]).failed(2, &[message]);
    }
    assert_eq!(machines(&node), before);

    let restored = run(&node, &[&snapshot, &["--machine", "stops", "--as", "copy", "--module", &mended]]);
    assert!(restored.code == 0 && restored.stderr.is_empty(), "{restored:?}");
    assert_list(&node, "copy", "mended", 10);
    run(&node, &[&snapshot, &["--machine", "drops", "--accept-data-loss"]]).ok();
    assert_list(&node, "drops", "fragile", 1);
}

#[test]
fn a_machine_that_cannot_be_saved_is_backed_up_with_its_log() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), empty_node(root.path()));
    let _follower = start(root.path(), "c", &["--join", &node.client]);
    create(&node, "old", "restore-fails 60");
    wait_replicated(&node, "old", 2);
    add(&node, "old", 1..=2);
    node.run(["backup", &location]).ok();
    add(&node, "old", 3..=8);
    // This one never gets a snapshot.
    create(&node, "new", "save-fails 60");
    add(&node, "new", 1..=8);
    node.run(["apply", "new", "crash"]);
    for last in [9, 10] {
        add(&node, "old", last..=last);
        add(&node, "new", last..=last);
        let backup = node.run(["backup", &location, "--keep", "1"]);
        backup.ok();
        assert_has(
            &backup.stderr,
            &["too long to restore", "upgrade old", "too long to save", "upgrade new"],
        );
    }
    assert_has(offline(&["backup", &location, "--verify"]).ok(), &["are intact", "from 2 snapshots"]);
    offline(&["restore", &location, "--data-dir", &path(root.path(), "b"), "--name", "b"]).ok();
    let restored = start(root.path(), "b", &[]);
    assert_list(&restored, "old", "fragile", 10);
    assert_list(&restored, "new", "fragile", 10);

    let single = path(root.path(), "single");
    let restore = |name| {
        node.run(["restore", &single, "--machine", "new", "--as", name, "--module", &component("mended")])
    };
    node.run(["backup", &single, "--machine", "new"]).ok();
    let checked = restore("copy");
    assert!(checked.code == 0 && !checked.stderr.contains("no hash"), "{checked:?}");
    assert_list(&node, "copy", "mended", 10);
    // The corrected module has another answer to this command.
    node.run(["apply", "new", "version"]).ok();
    node.run(["backup", &single, "--machine", "new"]).ok();
    restore("other").failed(1, &["the replay of its log fails", "hash"]);
    assert!(!machines(&node).contains("other"));
}

#[test]
fn a_machine_without_any_good_snapshot_fails_the_backup_and_the_others_are_saved() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    node.run(["machine", "create", "list", "--module", &component("hasty"), "--init", "none 99999999999"])
        .ok();
    node.run(["apply", "sum", "4"]).ok();
    let backup = node.run(["backup", &location]);
    assert_eq!(backup.code, 1, "{backup:?}");
    assert_has(&backup.stderr, &["\"list\"", "after its creation", "machine upgrade list --module"]);
    assert_has(node.run(["backup", &location, "--verify"]).ok(), &["could not save every machine"]);
    assert_eq!(restored_sum(&node, &location, &[]), "4");
}

#[test]
fn verification_starts_each_snapshot_once_or_says_that_it_has_not() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), empty_node(root.path()));
    create(&node, "list", "unstable 0");
    node.run(["machine", "create", "notes", "--module", &component("notes")]).ok();
    for items in [1..=1, 2..=2] {
        add(&node, "list", items);
        node.run(["backup", &location]).ok();
        node.run(["backup", &location]).ok();
    }
    let verify = ["backup", &location, "--verify"];
    let verified = offline(&[&verify[..], &["--json"]].concat()).json();
    assert_eq!(
        verified,
        json!({ "intact": true, "started_snapshots": 2, "not_started": [], "incomplete": [] })
    );
    let untried = run_with(program().args(verify).env("TMPDIR", path(root.path(), "missing")), b"");
    assert_has(untried.ok(), &["unknown whether", "\"list\" in 2 backups", "was not started", "TMPDIR"]);
    assert!(!untried.text().contains("intact"), "{untried:?}");
}

#[test]
fn an_archived_log_checks_a_corrected_module_and_brings_its_own() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), empty_node(root.path()));
    create(&node, "list", "restore-fails 60");
    add(&node, "list", 1..=2);
    let archiver = archiver(&node, &location);
    add(&node, "list", 3..=8);
    let before = moment();
    node.run(["machine", "upgrade", "list", "--module", &component("mended")]).ok();
    add(&node, "list", 9..=10);
    wait_covered(&location, &moment());
    drop(archiver);

    let restore = ["restore", &location, "--machine", "list", "--as"];
    run(&node, &[&restore, &["then", "--to", &before, "--module", &component("mended")]]).ok();
    assert_list(&node, "then", "mended", 8);
    let restored = offline(&["restore", &location, "--data-dir", &path(root.path(), "b"), "--name", "b"]);
    assert!(restored.code == 0 && !restored.stderr.contains("warning"), "{restored:?}");
    assert_list(&start(root.path(), "b", &[]), "list", "mended", 10);
}

#[test]
fn an_export_is_imported_with_another_module() {
    let root = directory();
    let node = empty_node(root.path()).with_machine("notes", &component("notes"));
    node.run(["apply", "notes", "milk=two pints"]).ok();
    let module =
        node.run(["machine", "show", "notes", "--json"]).json()["module"].as_str().unwrap().to_owned();
    let export = node.run(["machine", "export", "notes"]).text().replace(&module, &"0".repeat(64));
    let import = ["machine", "import", "copy", &write_file(root.path(), "notes.jsonl", export)];
    assert_ne!(run(&node, &[&import]).code, 0);
    run(&node, &[&import, &["--module", &component("mended")]]).failed(1, &["has no rows"]);
    run(&node, &[&import, &["--module", &component("notes")]]).ok();
    assert_eq!(node.run(["query", "copy", "milk"]).ok(), "two pints");
}

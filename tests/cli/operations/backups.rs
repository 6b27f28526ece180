//! Backups and restores.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde_json::Value;

use super::*;
use crate::faults::value;
use crate::users;

/// Puts a value of 1.2 MB that does not compress.
fn put_large(node: &Node, number: usize) -> Vec<u8> {
    let large: Vec<u8> = (0..20).flat_map(|part| value(20 * number + part)).collect();
    run_with(&mut node.command(["kv", "put", &format!("large-{number}"), "-"]), &large).ok();
    large
}

/// Takes a backup while a client puts keys. Returns it, and how many puts were acknowledged before it began.
fn back_up_under_load(writer: &Node, node: &Node, location: &str) -> (Value, usize) {
    let (acknowledged, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..10_000).take_while(|_| !done.load(SeqCst)) {
                writer.run(["kv", "put", &format!("load-{number:04}"), "v"]).ok();
                acknowledged.fetch_add(1, SeqCst);
            }
        });
        WAIT.until("the load runs", || acknowledged.load(SeqCst) > 20);
        let before = acknowledged.load(SeqCst);
        let backup = node.run(["backup", location, "--json"]);
        done.store(true, SeqCst);
        (backup.json(), before)
    })
}

#[test]
fn restore_drill() {
    let (old, new) = (directory(), directory());
    let (location, [a, b, c]) = (path(new.path(), "backups"), three_nodes(old.path()));
    let (counter, notes) = (component("counter"), component("notes"));
    a.run(["machine", "create", "sum", "--module", &counter, "--init", "40", "--set", "leases_max=77"]).ok();
    a.run(["machine", "create", "tally", "--module", &counter, "--init", "7"]).ok();
    // At least one of them has no replica on the node that takes the backup.
    for name in ["notes-1", "notes-2"] {
        a.run(["machine", "create", name, "--module", &notes, "--replicas", "1", "--init", "milk=2"]).ok();
    }
    let session = a.run(["session", "open", "--machine", "sum", "--ttl", "1h"]).ok().to_owned();
    let add_two = ["apply", "sum", "2", "--session", &session, "--number", "1"];
    a.run(add_two).ok();
    let lease = a.run(["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    a.run(["kv", "put", "leased", "v", "--lease", &lease]).ok();
    let large = put_large(&a, 0);
    let (backup, acknowledged) = back_up_under_load(&a, &b, &location);
    [a, b, c].into_iter().for_each(Node::kill);
    drop(old);

    offline(&["restore", &location, "--data-dir", &path(new.path(), "x"), "--name", "x", "--keep-history"])
        .ok();
    let x = start(new.path(), "x", &[]);
    assert_eq!(backup["machines"].as_array().unwrap().len(), 5);
    // A new leader extends leases at once, with a batch that changes the hash.
    let has_leases = |machine: &Value| machine["name"] == "kv" || machine["name"] == "sum";
    for machine in backup["machines"].as_array().unwrap().iter().filter(|machine| !has_leases(machine)) {
        let shown = x.run(["machine", "show", machine["name"].as_str().unwrap(), "--json"]);
        assert!(shown.ok().contains(machine["hash"].as_str().unwrap()), "{machine} became {}", shown.text());
    }
    let [y, _z] = ["y", "z"].map(|name| start(new.path(), name, &["--join", &x.client]));
    wait_replicated(&x, "kv", 3);
    wait_replicated(&x, "sum", 3);
    let keys = y.run(["kv", "get", "load-", "--prefix"]);
    assert!((0..acknowledged).all(|number| keys.text().contains(&format!("load-{number:04}"))), "{keys:?}");
    assert!(y.run(["kv", "get", "large-0"]).stdout == large);
    assert_eq!(y.run(add_two).ok(), "42", "the session's command was applied again");
    assert!(y.run(["machine", "set", "sum", "history_age=1h"]).ok().contains(" 77"));
    assert!(y.run(["lease", "show", &lease]).ok().contains("leased"));
    assert!(["notes-1", "notes-2"].iter().all(|name| y.run(["query", name, "milk"]).ok() == "2"));

    y.run(["restore", &location]).failed(1, &["has a machine \"kv\" already", "--as"]);
    y.run(["restore", &location, "--machine", "sum", "--as", "copy"]).ok();
    wait_replicated(&x, "copy", 3);
    y.stop();
    x.run(["apply", "copy", "1", "--session", &session, "--number", "2", "--json"])
        .failed(1, &["SESSION_EXPIRED"]);
    assert_eq!(x.run(["apply", "copy", "1"]).ok(), "43");
}

#[test]
fn later_backups_store_only_changes_and_damage_is_never_restored() {
    let root = directory();
    let (location, node) = (path(root.path(), "my backups"), start(root.path(), "a", &["--bootstrap"]));
    let added = |keep| {
        node.run(["backup", &location, "--keep", keep, "--json"]).json()["added_bytes"].as_u64().unwrap()
    };
    (0..24).for_each(|number| drop(put_large(&node, number)));
    let first = added("2");
    assert_eq!(added("2"), 0);
    node.run(["kv", "put", "large-1a", "small"]).ok();
    assert!((1..first / 4).contains(&added("2")));
    assert_eq!(offline(&["backup", &location, "--list"]).ok().lines().count(), 3);
    let before = files(&location).len();
    fs::write(format!("{location}/chunks/notes.txt"), "not ours").unwrap();
    added("1");
    assert!(files(&location).len() < before && Path::new(&location).join("chunks/notes.txt").exists());
    offline(&["backup", &location, "--verify"]).ok();

    let chunk = files(&location).pop().unwrap();
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[1_000] ^= 1;
    fs::write(&chunk, bytes).unwrap();
    offline(&["backup", &location, "--verify"]).failed(1, &[&chunk, "is damaged"]);
    node.run(["restore", &location, "--machine", "kv", "--as", "copy"]).failed(1, &[&chunk]);
    assert!(!node.run(["machine", "list"]).ok().contains("copy"));
    offline(&["restore", &location, "--data-dir", &path(root.path(), "b"), "--name", "b"])
        .failed(1, &[&chunk]);
    run_with(&mut serve(root.path(), "b", &[]), b"").failed(1, &["its restore did not finish"]);

    fs::remove_file(&chunk).unwrap();
    added("1");
    node.run(["restore", &location, "--machine", "kv", "--as", "copy"]).ok();
    assert_eq!(node.run(["kv", "--machine", "copy", "get", "large-1a"]).ok(), "small");
}

#[test]
fn the_rows_of_a_stored_machine_move_as_json_lines() {
    let root = directory();
    let node = start(root.path(), "a", &["--bootstrap", "--no-machine"]);
    node.run(["machine", "create", "notes", "--module", &component("notes"), "--init", "milk=2"]).ok();
    let mut lines = node.run(["machine", "export", "notes", "--no-trailer"]).ok().to_owned();
    assert_eq!(lines.lines().nth(1), Some(r#"{"key":"milk","value":"2"}"#));
    // More than one piece of a transfer.
    for number in 10..40 {
        lines +=
            &format!("\n{{\"key\":\"n{number}\",\"value\":{{\"hex\":\"{}\"}}}}", hex::encode(value(number)));
    }
    let import =
        |lines: &str| run_with(&mut node.command(["machine", "import", "copy", "-"]), lines.as_bytes());
    import(&lines.replace("milk", "tea")).failed(2, &["line 3", "sort the rows"]);
    import(&format!("\u{feff}{}\r\n", lines.replace('\n', "\r\n"))).ok();
    import(&lines).failed(1, &["there is a machine \"copy\" already"]);
    let copied = node.run(["machine", "export", "copy", "--no-trailer"]);
    assert!(copied.ok().lines().skip(1).eq(lines.lines().skip(1)));
    node.run(["apply", "copy", "tea=1"]).ok();
    assert_eq!(node.run(["query", "copy", "milk"]).ok(), "2");
}

#[test]
fn users_come_back_with_their_passwords_and_roles() {
    let root = directory();
    let (location, node) = (path(root.path(), "backups"), start(root.path(), "a", &["--bootstrap"]));
    let token = users::enable(&node);
    let ann = users::add(&node, &token, "ann", &[&["read", "write", "--prefix", "/ann/"]]);
    users::run_as(&node, &ann, &["backup", &location]).failed(1, &["administer"]);
    users::run_as(&node, &token, &["backup", &location]).ok();
    let other = start(root.path(), "b", &["--bootstrap", "--no-machine"]);
    other.run(["restore", &location]).ok();
    assert_eq!(other.run(["kv", "put", "/ann/a", "1"]).code, 1);
    let token = run_with(&mut other.command(["login", "root"]), b"correct horse").ok().to_owned();
    let ann = users::run_as(&other, &token, &["token", "create", "ann"]).ok().to_owned();
    let put = |key| users::run_as(&other, &ann, &["kv", "put", key, "1"]).code;
    assert_eq!((put("/ann/a"), put("/bob/a")), (0, 1));
}

#[test]
fn a_node_archives_its_log_and_any_moment_can_be_restored() {
    let root = directory();
    let (location, config) = (path(root.path(), "backups"), path(root.path(), "config.toml"));
    // Without a hold, the log would be truncated before it is archived.
    let settings = format!("[storage]\nflush_interval_ms = 100\n[backup]\nto = '{location}'\n");
    fs::write(&config, settings + "archive_log = true\n").unwrap();
    let node = start(root.path(), "a", &["--bootstrap", "--no-machine", "--config", &config]);
    WAIT.until("the first backup", || metric(&node, "backup_last_success_timestamp_seconds") > 0);
    node.run(["machine", "create", "sum", "--module", &component("counter")]).ok();
    node.run(["machine", "create", "notes", "--module", &component("notes")]).ok();
    WAIT.until("the new machines are saved", || {
        node.run(["restore", &location, "--machine", "notes", "--as", "probe"]).code == 0
    });
    // With a key, each command is one entry of the log.
    let add = |number| node.run(["apply", "sum", number, "--json", "--idempotency-key", number]).json();
    let index = add("1")["index"].as_u64().unwrap();
    node.run(["apply", "notes", "milk=good"]).ok();
    add("10");
    let moment =
        statehouse::backup::timestamp(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 + 20);
    std::thread::sleep(Duration::from_millis(100));
    node.run(["apply", "notes", "milk=sour"]).ok();
    add("100");

    let to_index = |name, index: u64| {
        node.run(["restore", &location, "--machine", "sum", "--as", name, "--to-index", &index.to_string()])
    };
    WAIT.until("the log is archived", || to_index("all", index + 2).code == 0);
    to_index("first", index).ok();
    assert_eq!(["all", "first"].map(|name| node.run(["apply", name, "0"]).ok().to_owned()), ["111", "1"]);
    to_index("future", index + 3).failed(1, &[&format!("ends at index {}", index + 2)]);
    node.run(["restore", &location, "--to", "2020-01-01T00:00:00Z"])
        .failed(1, &["no backup from before 2020"]);
    node.run(["restore", &location, "--to", "yesterday"]).failed(2, &["with its zone"]);
    node.stop();

    offline(&["restore", &location, "--to", &moment, "--data-dir", &path(root.path(), "b"), "--name", "b"])
        .ok();
    let node = start(root.path(), "b", &[]);
    assert_eq!(
        (node.run(["query", "notes", "milk"]).ok(), node.run(["apply", "sum", "0"]).ok()),
        ("good", "11")
    );
}

#[test]
fn a_node_keeps_its_last_backups_and_reports_failures() {
    let root = directory();
    let location = path(root.path(), "backups");
    let schedule =
        ["--bootstrap", "--no-machine", "--backup", &location, "--backup-every", "1s", "--backup-keep", "2"];
    let node = start(root.path(), "a", &schedule);
    let mut seen = std::collections::BTreeSet::new();
    WAIT.until("two of four backups are left", || {
        let manifests = manifests(&location);
        seen.extend(manifests.clone());
        seen.len() >= 4 && manifests.len() == 2
    });
    let lock = format!("{location}/locks/write");
    WAIT.until("a file blocks the lock", || {
        fs::remove_dir(&lock).and_then(|()| fs::write(&lock, "")).is_ok()
    });
    WAIT.until("the failure shows", || node.run(["doctor"]).text().contains(&lock));
    assert!(metric(&node, "backup_failures_total") > 0);
    fs::remove_file(&lock).unwrap();
    WAIT.until("backups continue", || node.page("/readyz?verbose").1.contains("[+]backup ok"));
}

#[test]
fn another_node_takes_over_the_backups_of_one_that_was_killed() {
    let root = directory();
    let location = path(root.path(), "backups");
    let scheduled = |name, arguments: &[&str]| {
        start(root.path(), name, &[arguments, &["--backup", &location, "--backup-every", "1s"]].concat())
    };
    let takes_backups = |node: &Node| metric(node, "backup_last_success_timestamp_seconds") > 0;
    let a = scheduled("a", &["--bootstrap"]);
    WAIT.until("the first backup", || takes_backups(&a));
    let others = ["b", "c"].map(|name| scheduled(name, &["--join", &a.client]));
    wait_replicated(&a, "kv", 3);
    assert!(!others.iter().any(takes_backups));

    drop(a);
    WAIT.until("another node leads", || others[0].run(["kv", "put", "late", "yes"]).code == 0);
    let before = manifests(&location).len();
    expire_locks(&location);
    WAIT.until("backups continue", || manifests(&location).len() > before + 1);
    assert_eq!(others.iter().filter(|node| takes_backups(node)).count(), 1);
    others[0].run(["restore", &location, "--machine", "kv", "--as", "copy"]).ok();
    assert_eq!(others[0].run(["kv", "--machine", "copy", "get", "late"]).ok(), "yes");
}

#[test]
fn a_location_with_several_clusters_needs_a_choice_and_backups_can_be_deleted() {
    let root = directory();
    let location = path(root.path(), "backups");
    let back_up = |node: &Node| node.run(["backup", &location, "--json"]).json();
    let lost = with_counter(root.path(), "a", &[]);
    let first = back_up(&lost);
    lost.run(["apply", "sum", "7"]).ok();
    let ours = back_up(&lost)["cluster"].as_str().unwrap().to_owned();
    drop(lost);
    let empty = start(root.path(), "b", &["--bootstrap", "--no-machine", "--backup", &location]);
    WAIT.until("the empty cluster takes a backup", || manifests(&location).len() == 3);
    let theirs = listed(&location)["backups"][2]["cluster"].as_str().unwrap().to_owned();

    let new = path(root.path(), "c");
    offline(&["restore", &location, "--data-dir", &new]).failed(1, &["--cluster", &ours, &theirs]);
    assert!(!Path::new(&new).exists());
    empty.run(["restore", &location, "--machine", "sum"]).failed(1, &["--cluster"]);
    empty.run(["restore", &location, "--cluster", "1"]).failed(1, &["no backup of the cluster", &ours]);
    assert_eq!(restored_sum(&empty, &location, &["--id", first["id"].as_str().unwrap()]), "0");
    assert!(empty.run(["restore", &location, "--cluster", &ours]).ok().contains(&ours));
    assert_eq!(empty.run(["apply", "sum", "0"]).ok(), "7");

    let delete = |options: &[&str]| offline(&[&["backup", &location], options].concat());
    delete(&["--delete-cluster", &theirs]).failed(1, &["nothing was deleted", "--yes"]);
    delete(&["--delete-cluster", &theirs, "--yes"]).failed(1, &["a schedule that runs"]);
    empty.stop();
    delete(&["--delete-cluster", &theirs, "--yes"]).ok();
    delete(&["--delete", "../x", "--yes"]).failed(1, &["no such backup"]);
    let before = files(&location).len();
    delete(&["--delete", first["id"].as_str().unwrap(), "--yes"]).ok();
    assert_eq!(files(&location).len(), before - 2, "its manifest, and the chunk of its state");
    delete(&["--verify"]).ok();
    assert!(offline(&["restore", &location, "--data-dir", &new]).ok().contains(&ours));
}

#[test]
fn pruning_waits_for_a_running_restore() {
    let root = directory();
    let (location, source) = (path(root.path(), "backups"), with_counter(root.path(), "a", &[]));
    let target = start(root.path(), "b", &["--bootstrap", "--no-machine"]);
    source.run(["apply", "sum", "1"]).ok();
    let id = source.run(["backup", &location, "--json"]).json()["id"].as_str().unwrap().to_owned();
    target.signal(Signal::STOP);
    let restore =
        Background::start(&mut target.command(["restore", &location, "--id", &id, "--timeout", "2m"]));
    WAIT.until("the restore reads", || files(&location).iter().any(|file| file.ends_with(".reader")));
    source.run(["apply", "sum", "1"]).ok();
    let backup = source.run(["backup", &location, "--keep", "1"]);
    assert!(backup.code == 0 && backup.stderr.contains("old backups are deleted later"), "{backup:?}");
    offline(&["backup", &location, "--delete", &id, "--yes"]).failed(1, &["is reading"]);
    target.signal(Signal::CONT);
    restore.succeeds();
    assert_eq!(target.run(["apply", "sum", "0"]).ok(), "1");
    source.run(["backup", &location, "--keep", "1"]).ok();
    assert_eq!(manifests(&location).len(), 1);
}

#[test]
#[ignore = "needs minio in PATH: make test-s3"]
fn backups_go_to_s3_and_come_back() {
    let (root, address) = (directory(), free_address());
    fs::create_dir_all(root.path().join("s3/bucket")).unwrap();
    let mut minio = Command::new("minio");
    minio.envs([
        ("MINIO_ROOT_USER", "tester"),
        ("MINIO_ROOT_PASSWORD", "a secret"),
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
    ]);
    minio.args(["server", "--quiet", "--address", &address, &path(root.path(), "s3")]);
    let _server = Background::start(minio.env("HOME", root.path()));
    let node = start(root.path(), "a", &["--bootstrap"]);
    let run = |secret: &str, arguments: &[&str]| {
        let (mut command, url) = (node.command(arguments), format!("http://{address}"));
        command.envs([
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_ENDPOINT_URL", &url),
        ]);
        run_with(command.env_remove("AWS_ENDPOINT_URL_S3").env_remove("AWS_SESSION_TOKEN"), b"")
    };
    let location = "s3://bucket/of/cluster/";
    WAIT.until("the server answers", || run("a secret", &["backup", location, "--unencrypted"]).code == 0);
    let large = put_large(&node, 0);
    run("a secret", &["backup", location, "--keep", "1"]).ok();
    assert_eq!(run("a secret", &["backup", location, "--list"]).ok().lines().count(), 2);
    run("a secret", &["backup", location, "--verify"]).ok();
    run("a secret", &["restore", location, "--machine", "kv", "--as", "copy"]).ok();
    assert!(node.run(["kv", "--machine", "copy", "get", "large-0"]).stdout == large);

    let (encrypted, key) = ("s3://bucket/encrypted", encryption::key_file(root.path(), "key"));
    run("a secret", &["backup", encrypted, "--key-file", &key]).ok();
    let showing = |prefix| encryption::files_showing(&path(root.path(), prefix), &large[100_000..100_016]);
    assert!(showing("s3/bucket/of") > 0 && showing("s3/bucket/encrypted") == 0);
    run("a secret", &["restore", encrypted, "--machine", "kv", "--as", "opened"])
        .failed(1, &["is encrypted"]);
    run("a secret", &["restore", encrypted, "--machine", "kv", "--as", "opened", "--key-file", &key]).ok();
    assert!(node.run(["kv", "--machine", "opened", "get", "large-0"]).stdout == large);
    run("wrong", &["backup", location]).failed(1, &["s3://bucket/of/cluster", "SignatureDoesNotMatch"]);
    run("a secret", &["backup", "s3://missing"]).failed(1, &["NoSuchBucket"]);
}

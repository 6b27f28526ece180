//! Disks that fill up.

use statehouse::Client;
use statehouse::error::Error;

use super::*;
use crate::faults::{put, value};
use crate::harness::damage::bytes_of_files;
use crate::harness::process::write_file;
use crate::harness::small_disk::{SmallDisk, occupy};

/// Puts keys at about 30 MB a second until they are refused, and returns the reason.
fn fill(node: &Node, machine: &str) -> String {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([&node.client]).unwrap();
        for number in 0..100_000 {
            match client.apply(machine, put(number)).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                // A compaction may fill the disk for a moment.
                Err(Error::LimitReached(_)) if number < 3_000 => {
                    tokio::time::sleep(Duration::from_millis(20)).await
                }
                Err(Error::LimitReached(why)) => return why,
                Err(why) => panic!("put {number}: {why}"),
            }
        }
        panic!("the disk did not fill up");
    })
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn deleting_and_compacting_free_a_full_disk() {
    let root = directory();
    let _disk = SmallDisk::mount(root.path(), "1g");
    let node = start(root.path(), "a", &["--bootstrap"]);
    assert!(fill(&node, "kv").contains("the disk of the node \"a\" is full"));
    // An idle machine must not keep the deleted rows on the disk.
    node.stop();
    let node = start(root.path(), "a", &[]);
    WAIT.until("all keys are deleted", || {
        let deleted = node.run(["kv", "del", "k", "--prefix"]);
        assert!(deleted.code == 0 || deleted.stderr.contains("compact, then delete more"), "{deleted:?}");
        let revision = node.run(["kv", "get", "none", "--prefix", "--json"]).json()["revision"].to_string();
        node.run(["kv", "compact", &revision]);
        deleted.code == 0
    });
    WAIT.until("puts are accepted", || node.run(["kv", "put", "after", "1"]).code == 0);
    // The freed space holds about as much again.
    fill(&node, "kv");
    assert!(node.run(["kv", "get", "k", "--prefix", "--count"]).ok().parse::<u32>().unwrap() > 1_500);
    node.stop();
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn a_node_starts_on_a_disk_without_a_free_byte_and_deletes_a_machine() {
    let root = directory();
    let _disk = SmallDisk::mount(root.path(), "2g");
    let node = start(root.path(), "a", &["--bootstrap"]);
    node.run(["machine", "create", "large", "--module", "builtin:kv"]).ok();
    fill(&node, "large");
    node.kill();
    occupy(&root.path().join("other"), 0);
    let node = start(root.path(), "a", &[]);
    node.run(["kv", "put", "k", "v"]).failed(1, &["is full", "storage.disk_free_bytes_min"]);
    node.run(["machine", "create", "more", "--module", "builtin:kv"]).failed(1, &["is full"]);
    assert_eq!(node.run(["kv", "--machine", "large", "get", "k7"]).stdout, value(7));
    node.run(["machine", "delete", "large", "--yes"]).ok();
    WAIT.until("puts are accepted", || node.run(["kv", "put", "k", "v"]).code == 0);
    WAIT.until("the reserve is back", || root.path().join("a/reserve").exists());
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn the_full_disk_of_a_follower_stops_puts_until_it_has_room() {
    let (root, small) = (directory(), directory());
    let _disk = SmallDisk::mount(small.path(), "256m");
    let a = start(root.path(), "a", &["--bootstrap"]);
    let b = start(small.path(), "b", &["--join", &a.client]);
    a.run(["kv", "put", "k", "v"]).ok();
    occupy(&small.path().join("other"), 50 << 20);
    WAIT.until("puts are refused", || a.run(["kv", "put", "k", "v"]).stderr.contains("node \"b\" is full"));
    assert_eq!(a.run(["kv", "del", "k"]).ok(), "1");
    assert!(a.run(["status"]).ok().contains("b: the disk is full"));
    assert!(b.page("/readyz").1.contains("[-]disk failed"));
    assert!(metric(&b, "disk_full") == 1 && metric(&b, "disk_used_percent") > 75);
    std::fs::remove_file(small.path().join("other")).unwrap();
    WAIT.until("puts are accepted", || a.run(["kv", "put", "k", "v"]).code == 0);
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn on_a_full_disk_timers_wait_and_a_machine_can_be_rolled_back() {
    let root = directory();
    let _disk = SmallDisk::mount(root.path(), "256m");
    let (node, courier) = (start(root.path(), "a", &["--bootstrap"]), component("courier"));
    for name in ["timed", "upgraded"] {
        node.run(["machine", "create", name, "--module", &courier, "--init", name, "--timeout", "600"]).ok();
    }
    node.run(["machine", "upgrade", "upgraded", "--module", &courier]).ok();
    node.run(["apply", "upgraded", "add 5"]).ok();
    node.run(["outbox", "pause", "timed"]).ok();
    node.run(["apply", "timed", "after 1 send timed add 1"]).ok();
    occupy(&root.path().join("other"), 50 << 20);
    WAIT.until("puts are refused", || node.run(["kv", "put", "k", "v"]).stderr.contains("is full"));

    node.run(["outbox", "resume", "timed"]).ok();
    WAIT.until("the timer waits", || node.run(["outbox", "list", "timed"]).ok().contains("is full"));
    assert_eq!(node.run(["query", "timed", "count"]).ok(), "0");
    node.run(["machine", "rollback", "upgraded", "--state", "--yes"]).ok();
    assert_eq!(node.run(["query", "upgraded", "count"]).ok(), "0");

    std::fs::remove_file(root.path().join("other")).unwrap();
    WAIT.until("the outbox drains", || node.run(["outbox", "list", "timed", "--json"]).json()["bytes"] == 0);
    assert_eq!(node.run(["query", "timed", "count"]).ok(), "1");
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn deleting_rows_frees_the_full_disk_of_a_typed_machine() {
    let root = directory();
    let _disk = SmallDisk::mount(root.path(), "512m");
    let node = start(root.path(), "a", &["--bootstrap"]).with_machine("shop", &component("lots"));
    aging::import_lots(&node, 0..6_000).unwrap();
    // Restarts remove the rows from the log. Later, that alone would free the disk. A node leaves a log of
    // this size to RocksDB, which compacts at the fourth table file, and each start adds one.
    node.stop();
    let log = root.path().join("a/log");
    let is_small = || bytes_of_files(&log, "sst") + bytes_of_files(&log, "log") < 4 << 20;
    WAIT.until("the log is small", || {
        let node = start(root.path(), "a", &[]);
        node.run(["kv", "put", "k", "v"]).ok();
        // A running compaction holds space too.
        node.stop();
        is_small()
    });
    occupy(&root.path().join("other"), 120 << 20);
    let node = start(root.path(), "a", &[]);
    let refusal = || aging::import_lots(&node, 0..1).expect_err("the disk is full");
    assert!(refusal().contains("statehouse table delete"));
    aging::delete_lots(&node, 0..10);
    assert!(refusal().contains("is full"));
    assert_eq!(
        node.run(["table", "clear", "shop", "lots", "--yes", "--timeout=600"]).ok(),
        "rows deleted: 5990"
    );
    WAIT.until("rows are accepted", || aging::import_lots(&node, 0..1).is_ok());
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn a_snapshot_waits_for_room_instead_of_filling_the_disk() {
    let (root, small) = (directory(), directory());
    let disk = SmallDisk::mount(small.path(), "128m");
    let settings = "[storage]\nlog_keep_entries = 0\ndisk_free_bytes_min = 1048576\n";
    let config = write_file(root.path(), "settings.toml", settings);
    let a = start(root.path(), "a", &["--bootstrap", "--config", &config]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([&a.client]).unwrap();
        for number in 0..700 {
            client.apply("kv", put(number)).await.unwrap();
        }
    });
    a.stop();
    let a = start(root.path(), "a", &["--config", &config]);
    let b = start(small.path(), "b", &["--join", &a.client, "--config", &config]);
    WAIT.until("`doctor` names the disk", || a.run(["doctor"]).text().contains("more on the disk of b"));
    a.run(["kv", "put", "meanwhile", "1"]).ok();
    disk.resize("512m");
    WAIT.until("the replica has its copy", || {
        bytes_of_files(&small.path().join("b/state"), "sst") > 40 << 20
    });
    assert_eq!(b.run(["kv", "get", "k699"]).stdout, value(699));
    b.stop();
}

#[test]
#[ignore = "mounts a file system: make test-disks"]
fn a_machine_without_snapshots_refuses_commands_before_its_log_fills_the_disk() {
    let (root, small) = (directory(), directory());
    let _disk = SmallDisk::mount(small.path(), "512m");
    let config = write_file(root.path(), "settings.toml", "[storage]\ndisk_free_bytes_min = 1048576\n");
    let node = start(small.path(), "a", &["--bootstrap", "--config", &config]);
    node.run(["machine", "create", "m", "--module", &component("fragile"), "--init", "save-fails 10"]).ok();
    node.run(["apply", "m", "add first"]).ok();
    let refusal = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Client::new([&node.client]).unwrap();
        for number in 0..10_000 {
            match client.apply("m", [b"drop ", &value(number)[..]].concat()).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(2)).await,
                Err(why) => return why.to_string(),
            }
        }
        panic!("no command was refused");
    });
    assert!(
        refusal.contains("larger than the free space") && refusal.contains("CORRECTED.wasm"),
        "{refusal}"
    );
    assert!(node.run(["doctor"]).text().contains("refuses commands because its log is too long"));
    node.run(["kv", "put", "k", "v"]).ok();
    assert_eq!(node.run(["query", "m", "count"]).ok(), "1");
    node.run(["machine", "upgrade", "m", "--module", &component("mended"), "--timeout=600"]).ok();
    WAIT.until("commands are accepted", || node.run(["apply", "m", "add second"]).code == 0);
    assert_eq!(node.run(["query", "m", "list"]).ok(), "first\nsecond");
}

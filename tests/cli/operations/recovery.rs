//! Two of three nodes are lost for good.

use std::io::{BufRead, BufReader};

use super::*;

#[test]
fn one_survivor_reports_the_loss_and_becomes_a_new_cluster() {
    let root = directory();
    let (data, [a, b, c]) = (path(root.path(), "c"), three_nodes(root.path()));
    a.run(["machine", "create", "sum", "--module", &component("counter"), "--init", "40"]).ok();
    for name in ["alone-1", "alone-2", "alone-3"] {
        a.run(["machine", "create", name, "--module", "builtin:kv", "--replicas", "1"]).ok();
    }
    let session = a.run(["session", "open", "--machine", "sum", "--ttl", "1h"]).ok().to_owned();
    a.run(["apply", "sum", "2", "--session", &session, "--number", "1"]).ok();
    let revision = a.run(["kv", "put", "leased", "kept", "--ttl", "1h"]).ok().to_owned();
    wait_replicated(&c, "sum", 3);
    wait_replicated(&c, "kv", 3);
    assert_eq!(c.page("/readyz").0, 200);
    a.kill();
    b.kill();

    WAIT.until("the node is not ready", || c.page("/readyz").0 == 503);
    assert!(c.page("/readyz?verbose").1.contains("[-]majority failed"));
    WAIT.until("status tells the truth", || c.run(["status"]).ok().matches("serving").count() == 1);
    let doctor = c.run(["doctor"]);
    assert!(doctor.code == 1 && doctor.text().contains("reaches 1 of 3"), "{doctor:?}");
    assert_eq!((metric(&c, "leader_known"), metric(&c, "groups_without_majority")), (0, 5));
    offline(&["recover", "--data-dir", &data, "--yes"]).failed(1, &["in use by process"]);
    let peer =
        c.run(["member", "list", "--json"]).json()["members"][2]["peer_address"].as_str().unwrap().to_owned();
    c.kill();

    let unconfirmed = offline(&["recover", "--data-dir", &data]);
    assert!(unconfirmed.code == 1 && unconfirmed.stderr.contains("--yes"), "{unconfirmed:?}");
    let plan = offline(&["recover", "--data-dir", &data, "--dry-run", "--json"]).json();
    assert_eq!(plan["removed_nodes"].as_array().unwrap().len(), 2);
    assert_eq!(plan["lost_machines"].as_array().unwrap().len(), 2, "{plan}");
    for _ in 0..2 {
        offline(&["recover", "--data-dir", &data, "--yes"]).ok();
    }

    let c = start(root.path(), "c", &["--peer", &peer]);
    assert_eq!(c.run(["kv", "get", "leased"]).ok(), "kept");
    c.run(["apply", "sum", "1", "--session", &session, "--number", "2", "--json"])
        .failed(1, &["SESSION_EXPIRED"]);
    c.run(["watch", "kv", "--from", &revision, "--json"]).failed(1, &["COMPACTED"]);
    assert!(c.run(["kv", "put", "after", "1"]).ok().parse::<u64>().unwrap() > 1_000_000_000);
    assert_turned_away(root.path(), "a");

    let new = directory();
    let [a, _b] = ["a", "b"].map(|name| start(new.path(), name, &["--join", &c.client]));
    wait_replicated(&c, "kv", 3);
    wait_replicated(&c, "sum", 3);
    c.stop();
    assert_eq!(a.run(["apply", "sum", "1"]).ok(), "43");
}

fn assert_turned_away(root: &Path, name: &str) {
    let mut node = serve(root, name, &[]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let (log, pid) = (BufReader::new(node.stderr.take().unwrap()), rustix::process::Pid::from_child(&node));
    let ending = std::thread::spawn(move || wait(&mut node));
    assert!(log.lines().map_while(Result::ok).any(|line| line.contains("After `statehouse recover`")));
    rustix::process::kill_process(pid, Signal::TERM).unwrap();
    assert!(ending.join().unwrap().success());
}

#[test]
fn a_recovery_that_was_killed_at_any_sync_can_be_repeated() {
    let root = directory();
    let ([a, b, c], library) = (three_nodes(root.path()), shared_library(root.path(), "fatal_sync"));
    a.run(["kv", "put", "colour", "blue"]).ok();
    wait_replicated(&c, "kv", 3);
    for node in [c, b, a] {
        node.kill();
    }
    let mut unfinished = 0;
    for sync in 1.. {
        let copy = directory();
        let data = path(copy.path(), "c");
        run_with(Command::new("cp").args(["-a", &path(root.path(), "c"), &data]), b"").ok();
        let (recover, mut doomed) = (["recover", "--data-dir", &data, "--yes"], program());
        doomed.args(recover).env("LD_PRELOAD", &library).env("FATAL_SYNC", sync.to_string());
        let first = run_with(&mut doomed, b"");
        if first.code == 0 {
            break;
        }
        assert_eq!(first.code, -1, "sync {sync}: {first:?}");
        if Path::new(&data).join("unfinished").exists() {
            unfinished += 1;
            run_with(&mut serve(copy.path(), "c", &[]), b"").failed(1, &["`statehouse recover` again"]);
        }
        offline(&recover).ok();
        let node = start(copy.path(), "c", &[]);
        node.run(["kv", "put", "after", "1"]).ok();
        assert_eq!(node.run(["kv", "get", "colour"]).ok(), "blue", "sync {sync}");
    }
    assert!(unfinished >= 3, "only {unfinished} kills fell between the first and the last change");
}

#[test]
fn a_directory_of_no_node_is_not_recovered() {
    let root = directory();
    offline(&["recover", "--data-dir", &path(root.path(), "typo"), "--yes"])
        .failed(1, &["not the data directory"]);
    assert!(!root.path().join("typo").exists());
}

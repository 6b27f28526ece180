//! At no time do two clusters acknowledge commands of one history: through promotions, recoveries and
//! restores.

mod drill;
mod rivals;

use std::fs;

use self::rivals::{Rivals, cluster_id};
use super::archive::{archiver, moment, wait_covered};
use super::standby::{read, standing, wait_current};
use super::*;
use crate::delivery::receiver::{Receiver, response};
use crate::harness::process::assert_has;
use crate::released::hold::data_of_version_10;

const FENCED: [&str; 2] = ["is fenced", "cluster unfence"];

/// Checks that a standby has a command that a cluster acknowledges now.
#[track_caller]
fn assert_follows(standby: &Node, source: &Node) {
    let cluster = cluster_id(source);
    WAIT.until("the standby follows the cluster", || standing(standby)["followed_cluster"] == cluster);
    wait_current(standby);
}

#[track_caller]
fn sum(node: &Node) -> usize {
    node.run(["apply", "sum", "0"]).ok().parse().unwrap()
}

#[test]
fn a_promotion_beside_a_running_cluster_stops_it_first_and_loses_nothing() {
    let (rivals, first) = Rivals::new();
    let [standby, second] =
        ["standby", "second-standby"].map(|it| rivals.start(it, &["--follow", &rivals.location]));
    assert_eq!(standby.run(["cluster", "promote", "--json"]).json()["warnings"], serde_json::json!([]));
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "standby"]);
    let acknowledged = rivals.acknowledged_count();
    assert!(sum(&standby) >= acknowledged);

    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    first.run(["machine", "delete", "sum", "--yes"]).failed(1, &FENCED);
    assert_has(first.run(["doctor"]).text(), &FENCED);
    assert_eq!(first.page("/readyz").0, 503);
    second.run(["cluster", "promote"]).failed(1, &["another standby was promoted"]);

    first.kill();
    let first = rivals.start("first", &[]);
    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    rivals.restore("restored");
    let restored = rivals.start_archiving("restored", &[]);
    restored.run(["apply", "sum", "1"]).failed(1, &FENCED);
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "standby"]);

    let forced = second.run(["cluster", "promote", "--accept-data-loss", "--json"]).json();
    assert_has(&forced["warnings"].to_string(), &["another standby was promoted", "keep it stopped"]);
}

#[test]
fn a_recovered_cluster_fences_the_nodes_that_return_and_keeps_the_standby() {
    let (rivals, first) = Rivals::new();
    let standby = rivals.start("standby", &["--follow", &rivals.location]);
    first.stop();
    rivals.recover("first", "recovered");

    let recovered = rivals.start_archiving("recovered", &[]);
    rivals.wait_serving("recovered");
    let first = rivals.start_archiving("first", &[]);
    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    assert_follows(&standby, &recovered);
    standby.run(["doctor"]).ok();

    standby.run(["cluster", "promote"]).ok();
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "recovered", "standby"]);
    let acknowledged = rivals.acknowledged_count();
    assert!(sum(&standby) >= acknowledged);
}

#[test]
fn a_restored_cluster_takes_over_only_from_one_that_has_stopped() {
    let (rivals, first) = Rivals::new();
    let standby = rivals.start("standby", &["--follow", &rivals.location]);
    rivals.restore("copy");
    let copy = rivals.start_archiving("copy", &[]);
    copy.run(["apply", "sum", "1"]).failed(1, &FENCED);
    rivals.wait_serving("first");
    assert_follows(&standby, &first);

    first.kill();
    rivals.restore("restored");
    let restored = rivals.start_archiving("restored", &[]);
    rivals.wait_serving("restored");
    let first = rivals.start_archiving("first", &[]);
    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    assert_follows(&standby, &restored);
    assert_follows(&rivals.start("late-standby", &["--follow", &rivals.location]), &restored);
    rivals.assert_turns(&["first", "restored"]);
}

#[test]
fn a_fence_from_the_command_line_binds_all_nodes_until_it_is_lifted() {
    let root = directory();
    let location = path(root.path(), "archive");
    let [a, b, c] = three_nodes(root.path());
    let receiver = Receiver::start(|_, _| Some(response(200, "", "")));
    super::cuts::open_account(&a, "shop");
    a.run(["destination", "set", "pay", &receiver.url, "--machine=shop"]).ok();
    a.run(["apply", "shop", "every 100 post pay tick"]).ok();
    a.run(["kv", "put", "a", "1"]).ok();
    let lease = a.run(["lease", "grant", "--ttl", "1h"]).ok().to_owned();
    WAIT.until("a webhook arrives", || !receiver.requests().is_empty());
    let _archiver = archiver(&a, &location);
    let standby = start(root.path(), "standby", &["--follow", &location]);

    c.kill();
    standby.run(["cluster", "promote"]).ok();
    let sent = receiver.requests().len();
    let c = start(root.path(), "c", &["--join", &a.client]);
    for node in [&a, &b, &c] {
        node.run(["kv", "put", "a", "2"]).failed(1, &FENCED);
        node.run(["kv", "get", "a"]).failed(1, &FENCED);
        node.run(["lease", "show", &lease]).failed(1, &FENCED);
        node.run(["table", "rows", "shop", "any"]).failed(1, &FENCED);
        assert_eq!(read(node, "a"), "1");
    }
    assert_eq!(receiver.requests().len(), sent);

    standby.kill();
    b.run(["cluster", "unfence"]).failed(1, &["still fenced", "--yes"]);
    assert_has(b.run(["cluster", "unfence", "--yes"]).ok(), &["the fence is lifted"]);
    assert_has(b.run(["cluster", "unfence", "--yes"]).ok(), &["not fenced"]);
    WAIT.until("webhooks leave again", || receiver.requests().len() > sent);
    WAIT.until("the cluster has claimed its history", || {
        files(&location).iter().any(|it| it.ends_with(".settled"))
    });
    c.run(["kv", "put", "a", "2"]).ok();
    let standby = start(root.path(), "next-standby", &["--follow", &location]);
    WAIT.until("a new standby follows it", || read(&standby, "a") == "2");
    standby.run(["doctor"]).ok();
}

#[test]
fn a_fence_that_cannot_be_written_is_reported_early_and_is_written_later() {
    let (rivals, first) = Rivals::new();
    let obstacle = format!("{}/fences", rivals.location);
    fs::write(&obstacle, "").unwrap();
    let following = ["--follow", &rivals.location];
    let standby = rivals.start("standby", &following);
    WAIT.until("doctor fails", || {
        standby.run(["doctor"]).text().contains("could not fence the first cluster")
    });
    first.kill();

    standby.run(["cluster", "promote"]).failed(1, &["cannot fence the first cluster", "--accept-data-loss"]);
    assert_has(&standby.run(["cluster", "promote", "--accept-data-loss"]).stderr, &["is not fenced"]);
    standby.kill();
    fs::remove_file(&obstacle).unwrap();
    let _standby = rivals.start("standby", &following);
    WAIT.until("the fence is written", || files(&rivals.location).iter().any(|it| it.ends_with(".promoted")));

    let first = rivals.start_archiving("first", &[]);
    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "standby"]);
}

#[test]
fn a_promoted_node_puts_its_fence_back_and_reports_a_rival() {
    let (rivals, first) = Rivals::new();
    let standby = rivals.start("standby", &["--follow", &rivals.location]);
    standby.run(["cluster", "promote"]).ok();
    // The node puts back only a fence that it has seen.
    let fence = || files(&rivals.location).into_iter().find(|it| it.ends_with(".promoted"));
    let (path, content) = fence().map(|path| (path.clone(), fs::read(path).unwrap())).unwrap();
    WAIT.until("a deleted fence is back", || {
        fs::write(&path, &content).unwrap();
        std::thread::sleep(Duration::from_secs(1));
        fs::remove_file(&path).unwrap();
        std::thread::sleep(Duration::from_secs(3));
        fence().is_some()
    });
    standby.run(["doctor"]).ok();

    first.run(["cluster", "unfence", "--yes"]).ok();
    WAIT.until("doctor fails", || standby.run(["doctor"]).text().contains("both may take commands"));
}

#[test]
fn a_node_that_returns_to_an_empty_location_warns_until_its_next_start() {
    let (rivals, first) = Rivals::new();
    let remembered = Path::new(&rivals.data_dir("first")).join("archive");
    WAIT.until("the node has seen a backup", || remembered.exists());
    first.stop();
    fs::rename(&rivals.location, format!("{}-unmounted", rivals.location)).unwrap();

    let first = rivals.start_archiving("first", &[]);
    wait_covered(&rivals.location, &moment());
    assert_has(first.run(["doctor"]).text(), &["may miss a fence: mount its volume"]);
    first.stop();
    assert!(!rivals.start_archiving("first", &[]).run(["doctor"]).text().contains("fence"));
}

#[test]
fn neither_a_restore_nor_a_promotion_overlooks_a_missing_manifest() {
    let (rivals, first) = Rivals::new();
    let location = &rivals.location;
    let following = ["--follow", location];
    rivals.start("standby", &following).stop();
    let first = first.with_machine("later", &component("counter"));
    wait_covered(location, &moment());
    first.stop();
    let newest = manifests(location).into_iter().max().unwrap();
    fs::remove_file(&newest).unwrap();

    let missing = [".manifest is missing", "--delete"];
    let verified = offline(&["backup", location, "--verify"]);
    assert!(verified.code == 1 && format!("{verified:?}").contains("is missing"), "{verified:?}");
    offline(&["restore", location, "--data-dir", &rivals.data_dir("restored")]).failed(1, &missing);
    rivals.start("standby", &following).run(["cluster", "promote"]).failed(1, &missing);

    let id = Path::new(&newest).file_stem().unwrap().to_str().unwrap();
    offline(&["backup", location, "--delete", id, "--yes"]).ok();
    offline(&["backup", location, "--verify"]).ok();
}

#[test]
fn a_promotion_is_refused_while_a_cluster_that_holds_an_earlier_version_archives() {
    let root = directory();
    let location = path(root.path(), "archive");
    let data = data_of_version_10("stopped");
    let archiving = ["--backup", &location, "--archive-log", "--archive-every=200ms"];
    let first = Node::serve(data.path(), &archiving);
    wait_covered(&location, &moment());
    let standby = start(root.path(), "standby", &["--follow", &location]);

    standby.run(["cluster", "promote", "--accept-data-loss"]).failed(1, &["still grows", "is withdrawn"]);
    WAIT.until("the first cluster is ready", || {
        first.run(["status", "--json"]).json()["not_ready"].is_null()
    });

    first.stop();
    standby.run(["cluster", "promote"]).ok();
    let first = Node::serve(data.path(), &archiving);
    first.run(["kv", "put", "a", "1"]).failed(1, &FENCED);
}

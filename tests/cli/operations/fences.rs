//! At no time do two clusters acknowledge commands of one history: through promotions, recoveries and
//! restores.

use std::fs;
use std::sync::{Arc, Mutex};

use statehouse::Client;

use super::archive::{archiver, moment, wait_covered};
use super::standby::{read, standing, wait_current};
use super::*;
use crate::delivery::receiver::{Receiver, response};
use crate::harness::process::assert_has;
use crate::released::hold::data_of_version_10;

const FENCED: [&str; 2] = ["is fenced", "cluster unfence"];

/// Clusters of one node with the same location. A client adds to `sum` at each one's address all the time,
/// also while the node is down or starts.
struct Rivals {
    root: tempfile::TempDir,
    location: String,
    addresses: Vec<(&'static str, String)>,
    /// The cluster of each acknowledged command, in the order of the answers.
    acknowledged: Arc<Mutex<Vec<&'static str>>>,
    clients: tokio::runtime::Runtime,
}

impl Rivals {
    /// Also starts the cluster `first`.
    fn new(names: &[&'static str]) -> (Rivals, Node) {
        let root = directory();
        let rivals = Rivals {
            location: path(root.path(), "archive"),
            root,
            addresses: names.iter().map(|name| (*name, free_address())).collect(),
            acknowledged: Arc::default(),
            clients: tokio::runtime::Runtime::new().unwrap(),
        };
        for (name, address) in rivals.addresses.clone() {
            let acknowledged = rivals.acknowledged.clone();
            rivals.clients.spawn(async move {
                loop {
                    // A new client does not wait before it connects again.
                    let client =
                        Client::new([address.as_str()]).unwrap().with_timeout(Duration::from_secs(2));
                    if client.apply("sum", "1").await.is_ok() {
                        acknowledged.lock().unwrap().push(name);
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            });
        }

        let first = rivals.start_archiving("first", &["--bootstrap", "--no-machine"]);
        let first = first.with_machine("sum", &component("counter"));
        rivals.wait_serving("first");
        wait_covered(&rivals.location, &moment());
        (rivals, first)
    }

    /// All nodes have one name, so that a copy of a directory can be started.
    fn start(&self, name: &str, options: &[&str]) -> Node {
        let (_, address) = self.addresses.iter().find(|(it, _)| *it == name).unwrap();
        start(&self.root.path().join(name), "node", &[&["--client", address], options].concat())
    }

    fn start_archiving(&self, name: &str, options: &[&str]) -> Node {
        let archiving = ["--backup", &self.location, "--archive-log", "--archive-every=200ms"];
        self.start(name, &[&archiving, options].concat())
    }

    fn data_dir(&self, name: &str) -> String {
        fs::create_dir_all(self.root.path().join(name)).unwrap();
        path(&self.root.path().join(name), "node")
    }

    fn restore(&self, name: &str) {
        let cluster = listed(&self.location)["backups"][0]["cluster"].as_str().unwrap().to_owned();
        let data_dir = self.data_dir(name);
        offline(&["restore", &self.location, "--cluster", &cluster, "--data-dir", &data_dir, "--name=node"])
            .ok();
    }

    /// Waits until a cluster has acknowledged some more commands.
    #[track_caller]
    fn wait_serving(&self, name: &str) {
        let count = || self.acknowledged.lock().unwrap().iter().filter(|it| **it == name).count();
        let before = count();
        WAIT.until("the cluster acknowledges commands", || count() >= before + 5);
    }

    /// Checks that these clusters have acknowledged commands one after another, and no others have.
    #[track_caller]
    fn assert_turns(&self, names: &[&str]) {
        let mut turns = self.acknowledged.lock().unwrap().clone();
        turns.dedup();
        assert_eq!(turns, names);
    }
}

/// Checks that a standby has a command that a cluster acknowledges now.
#[track_caller]
fn assert_follows(standby: &Node, source: &Node) {
    let cluster = source.run(["member", "list", "--json"]).json()["cluster"].take();
    WAIT.until("the standby follows the cluster", || standing(standby)["followed_cluster"] == cluster);
    wait_current(standby);
}

#[track_caller]
fn sum(node: &Node) -> usize {
    node.run(["apply", "sum", "0"]).ok().parse().unwrap()
}

#[test]
fn a_promotion_beside_a_running_cluster_stops_it_first_and_loses_nothing() {
    let (rivals, first) = Rivals::new(&["first", "standby", "second-standby", "restored"]);
    let [standby, second] =
        ["standby", "second-standby"].map(|it| rivals.start(it, &["--follow", &rivals.location]));
    assert_eq!(standby.run(["cluster", "promote", "--json"]).json()["warnings"], serde_json::json!([]));
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "standby"]);
    let acknowledged = rivals.acknowledged.lock().unwrap().len();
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
}

#[test]
fn a_recovered_cluster_fences_the_nodes_that_return_and_keeps_the_standby() {
    let (rivals, first) = Rivals::new(&["first", "recovered", "standby"]);
    let standby = rivals.start("standby", &["--follow", &rivals.location]);
    first.stop();
    let data_dir = rivals.data_dir("recovered");
    run_with(Command::new("cp").args(["-a", &rivals.data_dir("first"), &data_dir]), b"").ok();
    offline(&["recover", "--data-dir", &data_dir, "--yes"]).ok();

    let recovered = rivals.start_archiving("recovered", &[]);
    rivals.wait_serving("recovered");
    let first = rivals.start_archiving("first", &[]);
    first.run(["apply", "sum", "1"]).failed(1, &FENCED);
    assert_follows(&standby, &recovered);
    standby.run(["doctor"]).ok();

    standby.run(["cluster", "promote"]).ok();
    rivals.wait_serving("standby");
    rivals.assert_turns(&["first", "recovered", "standby"]);
    let acknowledged = rivals.acknowledged.lock().unwrap().len();
    assert!(sum(&standby) >= acknowledged);
}

#[test]
fn a_restored_cluster_takes_over_only_from_one_that_has_stopped() {
    let (rivals, first) = Rivals::new(&["first", "copy", "restored", "standby", "late-standby"]);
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
    let (rivals, first) = Rivals::new(&["first", "standby"]);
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

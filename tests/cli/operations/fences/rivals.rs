//! Clusters of one history, with clients that record which of them acknowledges each command.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use statehouse::{Client, Outcome};

use crate::operations::archive::{moment, wait_covered};
use crate::operations::*;

/// Clusters of one node each. A client adds to `sum` at each one's address all the time, also while the node
/// is down or starts.
pub struct Rivals {
    root: tempfile::TempDir,
    /// The location of the first cluster.
    pub location: String,
    addresses: Mutex<BTreeMap<String, String>>,
    /// In the order of the answers.
    acknowledged: Arc<Mutex<Vec<Acknowledgement>>>,
    clients: tokio::runtime::Runtime,
}

struct Acknowledgement {
    cluster: String,
    /// The sum after the command.
    sum: u64,
}

/// The options of a node that archives its log in `location`.
pub fn archiving(location: &str) -> [&str; 4] {
    ["--backup", location, "--archive-log", "--archive-every=200ms"]
}

#[track_caller]
pub fn cluster_id(node: &Node) -> String {
    node.run(["member", "list", "--json"]).json()["cluster"].as_str().unwrap().to_owned()
}

impl Rivals {
    /// Also starts the cluster `first`.
    pub fn new() -> (Rivals, Node) {
        let root = directory();
        let rivals = Rivals {
            location: path(root.path(), "archive"),
            root,
            addresses: Mutex::default(),
            acknowledged: Arc::default(),
            clients: tokio::runtime::Runtime::new().unwrap(),
        };

        let first = rivals.start_archiving("first", &["--bootstrap", "--no-machine"]);
        let first = first.with_machine("sum", &component("counter"));
        rivals.wait_serving("first");
        wait_covered(&rivals.location, &moment());
        (rivals, first)
    }

    /// The address of a cluster. Its first use starts the cluster's client.
    fn address(&self, name: &str) -> String {
        let mut addresses = self.addresses.lock().unwrap();
        let address = addresses.entry(name.to_owned()).or_insert_with(|| {
            let address = free_address();
            self.clients.spawn(keep_adding(name.to_owned(), address.clone(), self.acknowledged.clone()));
            address
        });
        address.clone()
    }

    /// All nodes have one name, so that a copy of a directory can be started.
    pub fn serve(&self, name: &str, options: &[&str]) -> Command {
        let address = self.address(name);
        serve(&self.root.path().join(name), "node", &[&["--client", &address], options].concat())
    }

    pub fn start(&self, name: &str, options: &[&str]) -> Node {
        Node::start(&mut self.serve(name, options))
    }

    pub fn start_archiving(&self, name: &str, options: &[&str]) -> Node {
        self.start(name, &[&archiving(&self.location), options].concat())
    }

    pub fn data_dir(&self, name: &str) -> String {
        fs::create_dir_all(self.root.path().join(name)).unwrap();
        path(&self.root.path().join(name), "node")
    }

    /// Restores the first cluster under another name.
    pub fn restore(&self, name: &str) {
        let cluster = listed(&self.location)["backups"][0]["cluster"].as_str().unwrap().to_owned();
        self.restore_from(&self.location, &cluster, name);
    }

    pub fn restore_from(&self, location: &str, cluster: &str, name: &str) {
        let data_dir = self.data_dir(name);
        offline(&["restore", location, "--cluster", cluster, "--data-dir", &data_dir, "--name=node"]).ok();
    }

    /// Recovers a copy of a stopped cluster's directory, so that the former cluster can return.
    pub fn recover(&self, former: &str, name: &str) {
        let data_dir = self.data_dir(name);
        run_with(Command::new("cp").args(["-a", &self.data_dir(former), &data_dir]), b"").ok();
        offline(&["recover", "--data-dir", &data_dir, "--yes"]).ok();
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Waits until a cluster has acknowledged some more commands.
    #[track_caller]
    pub fn wait_serving(&self, name: &str) {
        let count = || self.acknowledged.lock().unwrap().iter().filter(|it| it.cluster == name).count();
        let before = count();
        WAIT.until("the cluster acknowledges commands", || count() >= before + 5);
    }

    /// Checks that these clusters have acknowledged commands one after another, and no others have.
    #[track_caller]
    pub fn assert_turns(&self, names: &[&str]) {
        let mut turns = Vec::from_iter(self.acknowledged.lock().unwrap().iter().map(|it| it.cluster.clone()));
        turns.dedup();
        assert_eq!(turns, names);
    }

    /// The clusters that have lacked an acknowledged command, so that the sum has not risen.
    pub fn forgetful(&self) -> Vec<String> {
        let acknowledged = self.acknowledged.lock().unwrap();
        let falls = acknowledged.windows(2).filter(|pair| pair[1].sum <= pair[0].sum);
        falls.map(|pair| pair[1].cluster.clone()).collect()
    }
}

async fn keep_adding(name: String, address: String, acknowledged: Arc<Mutex<Vec<Acknowledgement>>>) {
    loop {
        // A new client does not wait before it connects again.
        let client = Client::new([address.as_str()]).unwrap().with_timeout(Duration::from_secs(2));
        if let Ok(applied) = client.apply("sum", "1").await {
            let Outcome::Ok(answer) = applied.outcome else { panic!("{applied:?}") };
            let sum = str::from_utf8(&answer).unwrap().parse().unwrap();
            acknowledged.lock().unwrap().push(Acknowledgement { cluster: name.clone(), sum });
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

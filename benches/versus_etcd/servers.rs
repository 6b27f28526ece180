//! Starts the nodes of etcd or Statehouse as processes on this computer, with synced disks.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use statehouse::client::Client;
use statehouse::proto::etcd::etcdserverpb::StatusRequest;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::transport::Channel;

use crate::harness::etcd::{etcd_command, ready_addresses, tools};
use crate::harness::process::{LoggedProcess, directory, free_ports};

/// Timeout for starting the nodes.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(50);

/// The nodes of one database. They are killed when this is dropped.
pub struct Servers {
    /// The leader's address for clients of etcd.
    pub leader: String,
    nodes: Vec<LoggedProcess>,
}

impl Servers {
    /// Starts etcd. `tests/etcd/install` builds it first, unless it is installed.
    pub async fn etcd(count: usize) -> Servers {
        install_etcd();
        let ports = free_ports(2 * count);
        let (clients, peers) = ports.split_at(count);
        let member = |number: usize| format!("n{number}=http://127.0.0.1:{}", peers[number]);
        let members = Vec::from_iter((0..count).map(member)).join(",");
        let start = |number: usize| {
            let directory = directory();
            let data = directory.path().join("data");
            let mut command = etcd_command(&format!("n{number}"), clients[number], peers[number], &data);
            command.args(["--log-level", "warn", "--initial-cluster", &members]);
            // Puts fill the default of 2 GiB within minutes.
            LoggedProcess::spawn(command.args(["--quota-backend-bytes", "8589934592"]), directory)
        };
        let nodes = (0..count).map(start).collect();
        let addresses: Vec<String> = clients.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Servers { leader: leader(&addresses).await, nodes }
    }

    /// Starts a build of Statehouse.
    pub async fn statehouse(program: &str, count: usize) -> Servers {
        let (mut nodes, mut ready) = (Vec::new(), Vec::<Value>::new());
        for number in 0..count {
            let directory = directory();
            let mut command = Command::new(program);
            command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
            command.args(["--etcd", "127.0.0.1:0", "--name", &format!("n{number}")]);
            match ready.first() {
                Some(first) => command.arg("--join").arg(address(first, "client")),
                None => {
                    let mut init = Command::new(program);
                    // Releases before `init` fail here, and found their cluster by --bootstrap.
                    init.args(["init", "--data-dir"])
                        .arg(directory.path().join("data"))
                        .output()
                        .expect("it runs");
                    command.arg("--bootstrap")
                }
            };
            command.arg("--data-dir").arg(directory.path().join("data"));
            let mut node = LoggedProcess::spawn(&mut command, directory);
            ready.push(ready_addresses(&mut node));
            nodes.push(node);
        }
        let client = Client::connect([address(&ready[0], "client")]).await.expect("the node serves");
        replicated(&client, count).await;
        let addresses: Vec<String> = ready.iter().map(|ready| address(ready, "etcd").to_owned()).collect();
        Servers { leader: leader(&addresses).await, nodes }
    }

    /// The processor time that the nodes have used so far, in microseconds.
    pub fn cpu_us(&self) -> u64 {
        self.nodes.iter().map(|node| node.process.cpu_us()).sum()
    }
}

fn install_etcd() {
    if !tools().join("bin/etcd").exists() {
        let install = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/etcd/install");
        let installed = Command::new(install).arg("go").status().expect("the script runs");
        assert!(installed.success(), "`{install} go` did not install etcd");
    }
}

fn address<'a>(ready: &'a Value, name: &str) -> &'a str {
    ready[name].as_str().expect("the ready line has the address")
}

/// Waits until every node has a replica that agrees with the leader's.
async fn replicated(client: &Client, nodes: usize) {
    let begun = Instant::now();
    loop {
        let verified = client.verify_machine("kv").await;
        if let Ok(verified) = &verified
            && verified.replicas.len() == nodes
            && verified.replicas.iter().all(|replica| replica.standing.is_ok())
        {
            return;
        }
        assert!(
            begun.elapsed() < START_TIMEOUT,
            "fewer than {nodes} replicas agree after {START_TIMEOUT:?}: {verified:?}"
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits for a leader, and returns its address.
async fn leader(addresses: &[String]) -> String {
    let begun = Instant::now();
    while begun.elapsed() < START_TIMEOUT {
        for address in addresses {
            let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
            let Ok(channel) = endpoint.connect().await else { continue };
            let Ok(status) = MaintenanceClient::new(channel).status(StatusRequest {}).await else { continue };
            let status = status.into_inner();
            let own = status.header.unwrap_or_default().member_id;
            if status.leader == own && own != 0 {
                return address.clone();
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    panic!("no node leads after {START_TIMEOUT:?}");
}

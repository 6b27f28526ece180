//! Starts the nodes of etcd or Statehouse as processes on this computer, with synced disks.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use statehouse::client::Client;
use statehouse::proto::etcd::etcdserverpb::StatusRequest;
use statehouse::proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use tempfile::TempDir;
use tonic::transport::Channel;

/// Timeout for starting the nodes.
const PATIENCE: Duration = Duration::from_secs(300);

/// Pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(50);

/// The nodes of one database. They are killed when this is dropped.
pub struct Servers {
    /// The leader's address for clients of etcd.
    pub leader: String,
    processes: Vec<Child>,
    directory: TempDir,
}

impl Servers {
    fn new() -> Servers {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Servers { leader: String::new(), processes: Vec::new(), directory }
    }

    /// Starts etcd. `tests/etcd/install` builds it first, unless it is installed.
    pub async fn etcd(nodes: usize) -> Servers {
        let mut servers = Servers::new();
        let ports = free_ports(2 * nodes);
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peers: Vec<String> = ports[nodes..]
            .iter()
            .enumerate()
            .map(|(number, port)| format!("n{number}={}", url(*port)))
            .collect();
        for number in 0..nodes {
            let (client, peer) = (url(ports[number]), url(ports[nodes + number]));
            let mut command = Command::new(etcd_program());
            command.args(["--name", &format!("n{number}"), "--log-level", "warn"]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--initial-cluster", &peers.join(",")]);
            // Puts fill the default of 2 GiB within minutes.
            command.args(["--quota-backend-bytes", "8589934592", "--data-dir"]);
            servers.spawn(&mut command, number);
        }
        let addresses: Vec<String> = ports[..nodes].iter().map(|port| format!("127.0.0.1:{port}")).collect();
        servers.leader = leader(&addresses).await;
        servers
    }

    /// Starts this build of Statehouse.
    pub async fn statehouse(nodes: usize) -> Servers {
        let mut servers = Servers::new();
        let mut ready: Vec<Value> = Vec::new();
        for number in 0..nodes {
            let mut command = Command::new(env!("CARGO_BIN_EXE_statehouse"));
            command.args(["serve", "--json", "--client", "127.0.0.1:0", "--peer", "127.0.0.1:0"]);
            command.args(["--etcd", "127.0.0.1:0", "--name", &format!("n{number}")]);
            match ready.first() {
                Some(first) => command.arg("--join").arg(address(first, "client")),
                None => command.arg("--bootstrap"),
            };
            servers.spawn(command.arg("--data-dir"), number);
            ready.push(servers.ready_line(number).await);
        }
        let client = Client::connect([address(&ready[0], "client")]).await.expect("the node serves");
        replicated(&client, nodes).await;
        let addresses: Vec<String> = ready.iter().map(|ready| address(ready, "etcd").to_owned()).collect();
        servers.leader = leader(&addresses).await;
        servers
    }

    /// Starts a node in its own directory.
    fn spawn(&mut self, command: &mut Command, number: usize) {
        let open = |name: &str| File::create(self.path(name, number)).expect("a new file");
        command.arg(self.path("data", number));
        command.stdin(Stdio::null()).stdout(open("stdout")).stderr(open("stderr"));
        self.processes.push(command.spawn().expect("the program starts"));
    }

    fn path(&self, name: &str, number: usize) -> PathBuf {
        self.directory.path().join(format!("{name}-{number}"))
    }

    /// Waits for the first line that a node of Statehouse prints.
    async fn ready_line(&mut self, number: usize) -> Value {
        let begun = Instant::now();
        loop {
            let ended = self.processes[number].try_wait().expect("the node is a child of this process");
            let read = |name: &str| fs::read_to_string(self.path(name, number)).unwrap_or_default();
            if let Some(status) = ended {
                panic!("a node has ended with {status}: {}", read("stderr"));
            }
            if let Some((line, _)) = read("stdout").split_once('\n') {
                return serde_json::from_str(line).expect("the ready line is JSON");
            }
            assert!(begun.elapsed() < PATIENCE, "a node is not ready after {PATIENCE:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The processor time that the nodes have used so far, in microseconds.
    pub fn cpu_us(&self) -> u64 {
        self.processes.iter().map(|process| cpu_us(process.id())).sum()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn etcd_program() -> PathBuf {
    let home = std::env::var("HOME").expect("a home directory");
    let tools = std::env::var("STATEHOUSE_TOOLS").unwrap_or(format!("{home}/.cache/statehouse-tools"));
    let path = Path::new(&tools).join("etcd-3.7.3/bin/etcd");
    if !path.exists() {
        let install = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/etcd/install");
        let installed = Command::new(install).arg("go").status().expect("the script runs");
        assert!(installed.success() && path.exists(), "`{install} go` did not install {}", path.display());
    }
    path
}

fn address<'a>(ready: &'a Value, name: &str) -> &'a str {
    ready["ready"][name].as_str().expect("the ready line has the address")
}

/// Finds ports that are free now. All are bound at the same time, so that they differ.
fn free_ports(count: usize) -> Vec<u16> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
    listeners.iter().map(|listener| listener.local_addr().expect("the listener is bound").port()).collect()
}

/// Waits until every node has a replica that agrees with the leader's.
async fn replicated(client: &Client, nodes: usize) {
    let begun = Instant::now();
    loop {
        let verified = client.verify_machine("kv").await;
        let agreed = verified.as_ref().map(|verified| {
            verified.replicas.len() == nodes
                && verified.replicas.iter().all(|replica| replica.standing.is_ok())
        });
        if matches!(agreed, Ok(true)) {
            return;
        }
        assert!(
            begun.elapsed() < PATIENCE,
            "fewer than {nodes} replicas agree after {PATIENCE:?}: {verified:?}"
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Waits for a leader, and returns its address.
async fn leader(addresses: &[String]) -> String {
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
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
    panic!("no node leads after {PATIENCE:?}");
}

fn cpu_us(process: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).expect("the node runs");
    let fields: Vec<&str> = stat.rsplit(')').next().expect("fields").split_whitespace().collect();
    let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().expect("ticks")).sum();
    // The kernel's unit in /proc is a hundredth of a second on every Linux.
    ticks * 10_000
}

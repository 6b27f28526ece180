//! A cluster of processes of the program under test. Each node has its own addresses within
//! 127.0.0.0/8, so that it restarts on the same ones and no other program can have taken its port.
//!
//! Unlike the clusters of `harness`, its nodes reach each other through proxies, and can have wrong clocks.
//! The standard error of the nodes goes to files beside their data. A test that fails keeps both.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use statehouse::Client;
use statehouse::error::Error;
use statehouse::id::{Index, NodeId, StateHash};
use statehouse::kv::Call;
use statehouse::kv::messages::RangeRequest;
use statehouse::messages::Consistency;
use tempfile::TempDir;

use super::hardware::Hardware;
use super::links::Links;
use crate::harness::cluster::start_all;
use crate::harness::process::{Node, Process, directory, program};
use crate::harness::wait::Wait;

/// Timeout of every wait. Generous: the computers that run the tests are slow and busy.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
pub const WAIT: Wait = Wait::up_to(WAIT_TIMEOUT).every_ms(10);

/// Nodes of a cluster that does not grow.
pub const NODES: usize = 3;

/// The name of the machine under test.
pub const MACHINE: &str = "kv";

const CLIENT_PORT: u16 = 7070;
const PEER_PORT: u16 = 7071;
const HTTP_PORT: u16 = 7072;

/// Numbers the clusters of this process, because each has its own addresses.
static CLUSTERS: AtomicUsize = AtomicUsize::new(0);

/// A command that runs a release, or without one the program under test.
pub fn program_of(release: Option<&Path>) -> Command {
    let Some(release) = release else { return program() };
    let mut command = Command::new(release);
    for name in ["ENDPOINTS", "LOG", "CA", "CLIENT_CERT", "CLIENT_KEY", "COMPILER"] {
        command.env_remove(format!("STATEHOUSE_{name}"));
    }
    command
}

pub struct Cluster {
    members: Vec<Member>,
    pub links: Links,
    /// The program with which nodes start, if it is not the one under test.
    pub release: Option<PathBuf>,
    /// The archive that the next first node follows.
    followed: Option<PathBuf>,
    /// None: all nodes use the computer's clock and disk.
    hardware: Option<Hardware>,
    /// Kept on disk if the test fails, to find the cause.
    directory: Option<TempDir>,
}

struct Member {
    name: String,
    data: PathBuf,
    /// The host on which it listens.
    host: String,
    /// The host that other nodes use, where the proxies of `links` listen.
    advertised: String,
    zone: Option<String>,
    /// Its configuration file, if it has other settings than the defaults.
    config: Option<PathBuf>,
    process: Option<Node>,
    id: Option<NodeId>,
}

impl Cluster {
    /// Starts three nodes and a machine with three replicas, and waits until it serves.
    pub async fn start() -> Cluster {
        Cluster::start_in(directory(), None).await
    }

    /// Starts a cluster whose clocks are shifted by `shifts_s` seconds.
    pub async fn start_with_clocks(shifts_s: [i64; NODES]) -> Cluster {
        let directory = directory();
        let hardware = Hardware::shifted(directory.path(), shifts_s.into());
        Cluster::start_in(directory, Some(hardware)).await
    }

    async fn start_in(directory: TempDir, hardware: Option<Hardware>) -> Cluster {
        let mut cluster = Cluster::new(directory, NODES, hardware).await;
        for node in 0..NODES {
            cluster.begin(&[node]);
        }
        cluster.settle().await;
        cluster
    }

    /// Prepares the addresses and links of up to ten nodes, and starts none.
    pub async fn new(directory: TempDir, nodes: usize, hardware: Option<Hardware>) -> Cluster {
        let cluster = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let id = std::process::id() as usize;
        // The last byte has room for twelve clusters.
        let (block, first) = (id / 250 + cluster / 12 * 50, 1 + cluster % 12 * 20);
        let host = |node| format!("127.{}.{}.{}", 1 + block % 250, 1 + id % 250, first + node);
        let member = |node: usize| Member {
            name: format!("n{}", node + 1),
            data: directory.path().join(format!("n{}", node + 1)),
            host: host(node),
            advertised: host(10 + node),
            zone: None,
            config: None,
            process: None,
            id: None,
        };
        let members: Vec<Member> = (0..nodes).map(member).collect();
        let links = Links::default();
        for (node, member) in members.iter().enumerate() {
            let listens: SocketAddr = format!("{}:{PEER_PORT}", member.host).parse().expect("an address");
            let advertised = format!("{}:{PEER_PORT}", member.advertised);
            links.open(node, &advertised, listens).await.expect("no other program uses the address");
        }
        Cluster { members, links, release: None, followed: None, hardware, directory: Some(directory) }
    }

    /// Takes effect at the node's next start.
    pub fn set_zone(&mut self, node: usize, zone: String) {
        self.members[node].zone = Some(zone);
    }

    /// Gives a node a configuration file from its next start on.
    pub fn configure(&mut self, node: usize, settings: &str) {
        let file = self.members[node].data.with_extension("toml");
        std::fs::write(&file, settings).expect("writable");
        self.members[node].config = (!settings.is_empty()).then_some(file);
    }

    pub fn hardware(&self) -> &Hardware {
        self.hardware.as_ref().expect("the cluster has clocks and disks of its own")
    }

    /// Waits until all nodes are members, and creates the machine.
    async fn settle(&mut self) {
        let client = self.client();
        WAIT.until_async("all nodes are members", async || {
            let members = client.members().await;
            members.is_ok_and(|(_, members)| members.iter().filter(|m| m.voter).count() == NODES)
        })
        .await;
        for member in client.members().await.expect("the members were just listed").1 {
            let known = self.members.iter_mut().find(|known| known.name == member.name);
            known.expect("every member is a node of this cluster").id = Some(member.node);
        }
        let create = client.create_replicated(MACHINE, "builtin:kv", "", NODES as u32);
        // The machine may be created although the request fails: an election, or a compilation
        // on a busy computer, can delay the answer for too long.
        let created = create.await;
        let done = matches!(created, Ok(_) | Err(Error::AlreadyExists(_) | Error::Unknown(_)));
        assert!(done, "{created:?}");
        WAIT.until_async("the machine serves", async || {
            let get = RangeRequest { key: b"nothing".to_vec(), ..Default::default() }.to_envelope();
            client.query(MACHINE, get, Consistency::Linearizable).await.is_ok()
        })
        .await;
        self.together().await;
    }

    /// Starts the processes of `nodes` in parallel, and waits until they are ready.
    pub fn begin(&mut self, nodes: &[usize]) {
        let started = start_all(nodes.iter().copied(), |node| self.start_process(node));
        for (&node, process) in nodes.iter().zip(started) {
            self.members[node].process = Some(process);
        }
    }

    /// Starts the first node of an empty cluster as a standby, and waits until it has data.
    pub fn begin_standby(&mut self, node: usize, archive: &Path) {
        self.followed = Some(archive.into());
        self.begin(&[node]);
        self.followed = None;
    }

    /// Starts a node that cannot write files larger than `file_bytes_max`, which imitates a full disk without
    /// root privileges. It may fail before it is ready.
    pub fn begin_on_full_disk(&self, node: usize, file_bytes_max: u64) -> tokio::process::Child {
        let mut command = Command::new("sh");
        let limited = format!("ulimit -f {}; trap '' XFSZ; exec \"$0\" \"$@\"", file_bytes_max / 512);
        command.args(["-c", &limited]).arg(program().get_program());
        self.serve(node, &mut command);
        let log = std::fs::File::create(self.members[node].data.with_extension("log")).expect("writable");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = tokio::process::Command::from(command).kill_on_drop(true).spawn();
        let child = child.expect("the program starts");
        self.links.set_process(node, child.id().expect("the process was just started"));
        child
    }

    fn start_process(&self, node: usize) -> Node {
        let mut command = program_of(self.release.as_deref());
        let member = &self.members[node];
        assert!(member.process.is_none(), "{} is already running", member.name);
        self.serve(node, &mut command);
        Node::start_noting(&mut command, self.log_file(node), |process| self.links.set_process(node, process))
    }

    fn log_file(&self, node: usize) -> Stdio {
        let log = self.members[node].data.with_extension("log");
        std::fs::File::options().create(true).append(true).open(log).expect("writable").into()
    }

    /// Starts the nodes again that have ended by themselves, as systemd does. Does not wait until they are
    /// ready.
    pub fn supervise(&mut self) {
        for node in self.running() {
            let running = self.members[node].process.as_mut().expect("the node was started");
            let Some(status) = running.process.0.try_wait().expect("our own child") else { continue };
            // The unit in `deploy/systemd` gives up after these two.
            assert!(
                !matches!(status.code(), Some(0 | 2)),
                "{} has ended for good: {status}",
                self.name(node)
            );
            let mut command = program_of(self.release.as_deref());
            self.serve(node, &mut command);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(self.log_file(node));
            let process = Process::spawn(&mut command);
            self.links.set_process(node, process.0.id());
            self.members[node].process.as_mut().expect("the node was started").process = process;
        }
    }

    /// Adds the arguments with which a node serves to `command`.
    pub fn serve(&self, node: usize, command: &mut Command) {
        let member = &self.members[node];
        if let Some(hardware) = &self.hardware {
            hardware.show(node, &member.data, command);
        }
        command.args(["serve", "--json", "--name", &member.name, "--advertise", &member.advertised]);
        command.args(["--client", &self.address(node)]);
        command.args(["--peer", &format!("{}:{PEER_PORT}", member.host)]);
        command.args(["--http", &self.http_address(node)]);
        command.args(member.zone.iter().flat_map(|zone| ["--zone", zone]));
        if let Some(config) = &member.config {
            command.arg("--config").arg(config);
        }
        command.arg("--data-dir").arg(&member.data);
        let others = self.with_data().into_iter().filter(|&other| other != node);
        let others: Vec<String> = others.map(|other| self.address(other)).collect();
        if !others.is_empty() {
            command.args(["--join", &others.join(",")]);
        } else if let Some(archive) = &self.followed {
            command.arg("--follow").arg(archive);
        } else if !member.data.exists() {
            // The former release could not open a directory that this build has founded.
            if self.release.is_none() {
                crate::harness::process::found(&member.data);
            }
            command.args(["--bootstrap", "--no-machine"]);
        }
    }

    /// The time of day, in seconds, of the first line in the log of a node, by its own clock.
    pub fn began_s(&self, node: usize) -> i64 {
        let log = self.log_text(node);
        let stamp = log.split_once(r#""timestamp":""#).expect("the log has a line").1;
        let part = |from: usize| stamp[from..from + 2].parse::<i64>().expect("a time of day");
        part(11) * 3_600 + part(14) * 60 + part(17)
    }

    /// The address on which a node serves clients.
    pub fn address(&self, node: usize) -> String {
        format!("{}:{CLIENT_PORT}", self.members[node].host)
    }

    pub fn http_address(&self, node: usize) -> String {
        format!("{}:{HTTP_PORT}", self.members[node].host)
    }

    /// A client of all nodes.
    pub fn client(&self) -> Client {
        self.client_from(0)
    }

    /// A client of all nodes, which tries the node `first` before the others.
    pub fn client_from(&self, first: usize) -> Client {
        let addresses = (first..first + NODES).map(|node| self.address(node % NODES));
        Client::new(addresses).expect("addresses")
    }

    /// A client of one node.
    pub fn client_of(&self, node: usize) -> Client {
        Client::new([self.address(node)]).expect("an address")
    }

    pub fn data(&self, node: usize) -> &PathBuf {
        &self.members[node].data
    }

    /// The whole log of a node.
    pub fn log_text(&self, node: usize) -> String {
        std::fs::read_to_string(self.members[node].data.with_extension("log")).expect("the node has a log")
    }

    pub fn name(&self, node: usize) -> &str {
        &self.members[node].name
    }

    pub fn process(&self, node: usize) -> &Node {
        self.members[node].process.as_ref().expect("the node is running")
    }

    /// The running nodes.
    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&node| self.members[node].process.is_some()).collect()
    }

    /// The nodes that have a data directory, whether they run or not.
    pub fn with_data(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|&node| self.members[node].data.exists()).collect()
    }

    /// Waits until a node has stopped by itself.
    pub fn wait_for_end(&mut self, node: usize) {
        self.members[node].process.take().expect("the node was running").end();
    }

    /// Kills nodes with SIGKILL: signals all of them before it waits for the first.
    pub fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|&node| self.process(node).signal(Signal::KILL));
        for &node in nodes {
            self.members[node].process.take().expect("the node is running").kill();
        }
    }

    /// Stops a node cleanly.
    pub fn stop(&mut self, node: usize) {
        self.members[node].process.take().expect("the node is running").stop();
    }

    /// Stops nodes cleanly: signals all of them before it waits for the first.
    pub fn stop_together(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|&node| self.process(node).signal(Signal::TERM));
        for &node in nodes {
            let (code, _) = self.members[node].process.take().expect("the node is running").end();
            assert_eq!(code, Some(0), "{} does not stop cleanly", self.name(node));
        }
    }

    /// The leader of the machine, according to the running nodes: the newest term counts.
    pub async fn leader(&self) -> usize {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let mut newest = None;
            for node in self.running() {
                let client = self.client_of(node).with_timeout(Duration::from_secs(1));
                let Ok(machine) = client.machine(MACHINE).await else { continue };
                let Some(replica) = machine.replica else { continue };
                let led = replica.leader.map(|leader| (replica.term, leader));
                newest = newest.max(led);
            }
            let led = newest.and_then(|(_, id)| self.members.iter().position(|m| m.id == Some(id)));
            match led {
                Some(node) if self.members[node].process.is_some() => return node,
                _ => assert!(Instant::now() < deadline, "the machine has no leader after {WAIT_TIMEOUT:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until every replica has applied what the leader has applied by now. For clusters under load,
    /// where replicas that are asked one after the other never have the same index.
    pub async fn together_under_load(&self) {
        let leader = self.leader().await;
        let newest = self.client_of(leader).machine(MACHINE).await.ok().and_then(|machine| machine.replica);
        let newest = newest.expect("the leader has a replica").applied;
        WAIT.until_async("every replica has caught up with the leader", async || {
            for node in self.running() {
                let replica = self.client_of(node).machine(MACHINE).await.ok().and_then(|m| m.replica);
                if replica.is_none_or(|replica| replica.applied < newest) {
                    return false;
                }
            }
            true
        })
        .await;
    }

    /// Removes the data directory of a node that is not running.
    pub fn empty(&self, node: usize) {
        assert!(self.members[node].process.is_none(), "the node is running");
        std::fs::remove_dir_all(&self.members[node].data).expect("the directory can be removed");
    }

    /// Waits until all replicas have applied the same index, and checks that their hashes are equal.
    pub async fn together(&self) -> StateHash {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let mut stand: Vec<(Index, StateHash)> = Vec::new();
            let mut machines = Vec::new();
            for node in 0..NODES {
                let machine = self.client_of(node).machine(MACHINE).await;
                // A halted replica does not count: it waits for its module, or has halted for good.
                let replica = machine.as_ref().ok().and_then(|machine| machine.replica.clone());
                let serving = replica.filter(|replica| replica.halted.is_none());
                stand.extend(serving.map(|replica| (replica.applied, replica.hash)));
                machines.push(machine);
            }
            if stand.len() == NODES && stand.iter().all(|(index, _)| *index == stand[0].0) {
                assert!(stand.iter().all(|(_, hash)| *hash == stand[0].1), "the replicas differ: {stand:?}");
                return stand[0].1;
            }
            assert!(Instant::now() < deadline, "the replicas do not reach the same index: {machines:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(directory) = self.directory.take()
        {
            eprintln!("the data and logs of the nodes are kept in {}", directory.keep().display());
        }
    }
}

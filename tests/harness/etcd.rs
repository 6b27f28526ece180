//! The servers that are compared, each in its own process: a real etcd, and Statehouse with its etcd API.
//!
//! Promises: the operating system chooses the ports, data is in a temporary directory, dropping a server
//! kills its process, and every wait has a timeout.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tonic::transport::Channel;

use super::process::{LoggedProcess, directory, free_ports, program, serve_arguments};
use super::wait::Wait;

/// For a server to get ready. It may compile a module.
const READY: Wait = Wait::up_to(Duration::from_secs(300));

/// The version of etcd that Statehouse is compared with.
pub const VERSION: &str = "3.7.3";

/// The directory into which `tests/etcd/install` installs programs and clients.
pub fn tools() -> PathBuf {
    let home = std::env::var("HOME").expect("a home directory");
    let tools = std::env::var("STATEHOUSE_TOOLS").unwrap_or(format!("{home}/.cache/statehouse-tools"));
    Path::new(&tools).join(format!("etcd-{VERSION}"))
}

/// The path of an installed program.
pub fn tool(name: &str) -> PathBuf {
    let path = tools().join("bin").join(name);
    assert!(path.exists(), "{} is missing: run tests/etcd/install", path.display());
    path
}

/// The command of a member of etcd, which listens on these ports of 127.0.0.1. etcd cannot use port 0,
/// because its JSON gateway connects to the configured address.
pub fn etcd_command(name: &str, client: u16, peer: u16, data: &Path) -> Command {
    let [client, peer] = [client, peer].map(|port| format!("http://127.0.0.1:{port}"));
    let mut command = Command::new(tool("etcd"));
    command.args(["--name", name, "--data-dir"]).arg(data);
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command
}

/// Waits until a node of Statehouse is ready, and returns its addresses by the names of their ports.
pub fn ready_addresses(node: &mut LoggedProcess) -> Value {
    wait_ready("statehouse", node, |node| {
        let line: Value = serde_json::from_str(node.read("stdout").lines().next()?).ok()?;
        Some(line["ready"].clone())
    })
}

/// Waits until `ready` finds a value in the output of a server, which must not end meanwhile.
fn wait_ready<T>(name: &str, server: &mut LoggedProcess, ready: impl Fn(&LoggedProcess) -> Option<T>) -> T {
    READY.until_ok(&format!("{name} is ready"), || {
        server.assert_runs(name);
        ready(server).ok_or_else(|| server.tail())
    })
}

/// A running server. Dropping it kills the process.
pub struct Server {
    pub name: &'static str,
    /// The address for clients of etcd.
    pub address: String,
    logged: LoggedProcess,
}

impl Server {
    /// Starts a real etcd with one member.
    pub fn etcd() -> Server {
        let (directory, ports) = (directory(), free_ports(2));
        let mut command = etcd_command("etcd", ports[0], ports[1], &directory.path().join("data"));
        command.args(["--log-level", "info"]);
        command.args(["--initial-cluster", &format!("etcd=http://127.0.0.1:{}", ports[1])]);
        let mut logged = LoggedProcess::spawn(&mut command, directory);
        Server { name: "etcd", address: wait_ready("etcd", &mut logged, address_of_etcd), logged }
    }

    /// Starts Statehouse with a new data directory and its etcd API.
    pub fn statehouse() -> Server {
        let (directory, mut command) = (directory(), program());
        serve_arguments(&mut command, &directory.path().join("data"));
        let mut logged = LoggedProcess::spawn(command.args(["--etcd", "127.0.0.1:0"]), directory);
        let addresses = ready_addresses(&mut logged);
        let address = addresses["etcd"].as_str().expect("the ready line has the etcd address").to_owned();
        Server { name: "statehouse", address, logged }
    }

    /// Panics with the end of the log if the process has ended.
    #[track_caller]
    pub fn still_runs(&mut self) {
        self.logged.assert_runs(self.name);
    }

    pub fn process(&self) -> u32 {
        self.logged.process.0.id()
    }

    pub async fn channel(&self) -> Channel {
        let endpoint = Channel::from_shared(format!("http://{}", self.address)).expect("an address");
        endpoint.connect().await.unwrap_or_else(|why| panic!("{} does not answer: {why}", self.name))
    }
}

/// Finds the address of etcd in its log, once it is ready.
fn address_of_etcd(etcd: &LoggedProcess) -> Option<String> {
    let log = etcd.read("stderr");
    let line = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()).find(|line| {
        line["msg"].as_str().is_some_and(|text| text.starts_with("serving client traffic insecurely"))
    })?;
    line["address"].as_str().map(str::to_owned)
}

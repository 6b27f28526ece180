//! Clusters of nodes as real processes. A node that is killed restarts on its own addresses.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tempfile::TempDir;

use super::process::{Node, directory, found, program};
use super::wait::Wait;

/// Free addresses for one node, which listens on them again after a restart.
pub struct Ports {
    pub client: SocketAddr,
    pub peer: SocketAddr,
}

/// Lets the system choose ports that stay free until the node binds them: they are on a loopback address that
/// nothing else uses, if the system has more than one.
pub fn ports() -> Ports {
    static TAKEN: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let own = Ipv4Addr::new(127, high | 128, low, TAKEN.fetch_add(1, Ordering::Relaxed));
    let free = || TcpListener::bind((own, 0)).or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let (client, peer) = (free().expect("a free port"), free().expect("a free port"));
    let address = |listener: TcpListener| listener.local_addr().expect("a bound address");
    Ports { client: address(client), peer: address(peer) }
}

/// The command of the node `nNUMBER`. The first one founds a cluster without a machine.
pub fn serve(root: &Path, number: usize, ports: &[Ports]) -> Command {
    let mut command = serve_with_kv(root, number, ports);
    command.args((number == 0).then_some("--no-machine"));
    command
}

/// Like [`serve`], for a cluster that creates the machine `kv` by itself.
pub fn serve_with_kv(root: &Path, number: usize, ports: &[Ports]) -> Command {
    let mut command = program();
    command.args(["serve", "--json", "--name", &format!("n{number}"), "--data-dir"]);
    command.arg(root.join(format!("n{number}")));
    command.args(["--client", &ports[number].client.to_string()]);
    command.args(["--peer", &ports[number].peer.to_string()]);
    match number {
        0 => {
            found(&root.join("n0"));
            command.arg("--bootstrap")
        }
        _ => command.args(["--join", &ports[0].client.to_string()]),
    };
    command
}

/// Starts nodes at the same time, because none is ready before a majority runs.
pub fn start(root: &Path, numbers: impl IntoIterator<Item = usize>, ports: &[Ports]) -> Vec<Node> {
    start_all(numbers, |number| Node::start(&mut serve(root, number, ports)))
}

/// Calls `start` for all `numbers` at the same time.
pub fn start_all(
    numbers: impl IntoIterator<Item = usize>,
    start: impl Fn(usize) -> Node + Sync,
) -> Vec<Node> {
    let start = &start;
    std::thread::scope(|scope| {
        let starting = Vec::from_iter(numbers.into_iter().map(|number| scope.spawn(move || start(number))));
        starting.into_iter().map(|node| node.join().expect("the node starts")).collect()
    })
}

/// Waits until a machine has a replica on each of three nodes.
pub fn wait_for_replicas(node: &Node, machine: &str) {
    // A replica whose module is still being compiled is in the list, but has no state yet.
    Wait::up_to(Duration::from_secs(600)).every_ms(100).until_ok(
        &format!("{machine} has three replicas"),
        || {
            let verified = node.run(["machine", "verify", machine]);
            let agree = verified.code == 0 && verified.text().matches("in lockstep").count() == 3;
            if agree { Ok(()) } else { Err(verified.text().to_owned()) }
        },
    );
}

/// Transfers the leadership of a machine to a node. Retries while this is refused, because the node's replica
/// has no vote yet or has not caught up.
pub fn lead(node: &Node, machine: &str, to: &str) {
    Wait::up_to(Duration::from_secs(60)).every_ms(100).until(&format!("{to} leads {machine}"), || {
        node.run(["member", "transfer-leader", "--machine", machine, "--to", to]).code == 0
    });
}

/// Builds the command of a node from the cluster's directory and the node's number.
type ServeCommand = Box<dyn Fn(&Path, usize) -> Command + Send + Sync>;

/// Three nodes, which can be killed and restarted.
pub struct ThreeNodes {
    nodes: [Option<Node>; 3],
    serve: ServeCommand,
    pub directory: TempDir,
}

impl ThreeNodes {
    /// A cluster in which no node runs yet.
    pub fn new(serve: impl Fn(&Path, usize) -> Command + Send + Sync + 'static) -> ThreeNodes {
        ThreeNodes { nodes: [None, None, None], serve: Box::new(serve), directory: directory() }
    }

    /// Starts all three, one after the other.
    pub fn start_with(serve: impl Fn(&Path, usize) -> Command + Send + Sync + 'static) -> ThreeNodes {
        let mut three = ThreeNodes::new(serve);
        (0..3).for_each(|number| three.restart(number));
        three
    }

    /// Starts all three without a machine, each with more `arguments`.
    pub fn start_empty(arguments: &[&str]) -> ThreeNodes {
        let ports = [ports(), ports(), ports()];
        let arguments: Vec<String> = arguments.iter().copied().map(String::from).collect();
        ThreeNodes::start_with(move |root, number| {
            let mut command = serve(root, number, &ports);
            command.args(&arguments);
            command
        })
    }

    /// Creates a machine that the first node leads, and waits until each replica has a vote.
    pub fn create(&self, machine: &str, module: &str) {
        let first = self.node(0);
        first.run(["machine", "create", machine, "--module", module, "--timeout", "600"]).ok();
        wait_for_replicas(first, machine);
        ["n1", "n2", "n0"].into_iter().for_each(|to| lead(first, machine, to));
    }

    /// Starts all three with the machine `kv`, and waits until each replica has a vote: any one of them may
    /// then be killed.
    pub fn start() -> ThreeNodes {
        let ports = [ports(), ports(), ports()];
        let three = ThreeNodes::start_with(move |root, number| serve(root, number, &ports));
        let first = three.node(0);
        first.run(["machine", "create", "kv", "--module", "builtin:kv", "--timeout", "120"]).ok();
        wait_for_replicas(first, "kv");
        ["n1", "n2", "n0"].into_iter().for_each(|to| lead(first, "kv", to));
        three
    }

    pub fn node(&self, number: usize) -> &Node {
        self.nodes[number].as_ref().expect("the node runs")
    }

    pub fn is_running(&self, number: usize) -> bool {
        self.nodes[number].is_some()
    }

    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// The client addresses of the running nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.running().map(|node| node.client.clone()).collect()
    }

    /// Hands a running node over to the caller.
    pub fn take(&mut self, number: usize) -> Node {
        self.nodes[number].take().expect("the node runs")
    }

    pub fn kill(&mut self, number: usize) {
        self.take(number).kill();
    }

    /// Starts a node, for the first time or after it was killed.
    pub fn restart(&mut self, number: usize) {
        assert!(!self.is_running(number), "n{number} is already running");
        self.nodes[number] = Some(Node::start(&mut (self.serve)(self.directory.path(), number)));
    }

    /// Starts several nodes at the same time.
    pub fn restart_all(&mut self, numbers: Range<usize>) {
        let start = |number| Node::start(&mut (self.serve)(self.directory.path(), number));
        for (number, node) in numbers.clone().zip(start_all(numbers, start)) {
            self.nodes[number] = Some(node);
        }
    }
}

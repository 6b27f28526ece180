//! A cluster of three Statehouse processes with the etcd API. A killed node restarts on its own addresses.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::etcdctl::etcdctl;
use crate::harness::cluster::{Ports, ThreeNodes, serve_with_kv};
use crate::harness::process::free_ports;
use crate::harness::wait::Wait;

/// For replicas to catch up, and for nodes to serve. A new replica compiles the machine, which has a low
/// priority.
pub const WAIT: Wait = Wait::up_to(Duration::from_secs(300)).every_ms(50);

/// The nodes, each with a replica of the machine `kv`.
pub struct Three {
    pub nodes: ThreeNodes,
    /// The addresses of all nodes for clients of etcd.
    pub endpoints: [String; 3],
}

impl Three {
    pub fn start() -> Three {
        let free = free_ports(9);
        let address = |index: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, free[index]));
        let ports = [0, 1, 2].map(|node| Ports { client: address(node), peer: address(3 + node) });
        let etcd = [6, 7, 8].map(address);
        let nodes = ThreeNodes::start_with(move |root, node| {
            let mut command = serve_with_kv(root, node, &ports);
            command.args(["--etcd", &etcd[node].to_string()]);
            command
        });
        let three = Three { nodes, endpoints: etcd.map(|address| address.to_string()) };
        let machine = || three.nodes.node(0).run(["machine", "show", "kv", "--json"]).json();
        let replicas = || Some(machine()["replicas"].as_array()?.len());
        WAIT.until("kv has three replicas", || replicas() == Some(3));
        three.agree();
        for endpoint in &three.endpoints {
            WAIT.until("the endpoint is healthy", || {
                etcdctl(std::slice::from_ref(endpoint), &["endpoint", "health"]).code == 0
            });
        }
        three
    }

    /// Waits until all three replicas are equal.
    pub fn agree(&self) {
        let node = self.nodes.running().next().expect("a node is running");
        let same = || node.run(["machine", "verify", "kv"]).text().matches("in lockstep").count();
        WAIT.until("three replicas in lockstep", || same() == 3);
    }
}

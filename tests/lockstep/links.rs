//! Proxies between the nodes of a cluster of processes. Each direction of a link can be cut alone.
//!
//! Each node listens on one address within 127.0.0.0/8 and advertises another, on which a proxy listens and
//! forwards everything. The proxy identifies the connecting node by the process that owns the socket, and
//! does not read the messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::harness::random::Random;

/// How a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Connections stay open, but nothing passes. Data in flight arrives late.
    Silent,
    /// Connections break, and so do new ones. Data in flight is lost.
    Broken,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// Nothing passes from the first node of a pair to the second.
    silent: BTreeSet<(usize, usize)>,
    /// Connections between the nodes of a pair break, whichever node opened them.
    broken: BTreeSet<(usize, usize)>,
    /// Packets from and to this node are lost, so that TCP has to repeat them.
    lossy: Option<usize>,
}

impl State {
    fn broken(&self, one: usize, other: usize) -> bool {
        self.broken.contains(&(one, other)) || self.broken.contains(&(other, one))
    }
}

/// All links between the nodes of a cluster.
#[derive(Default)]
pub struct Links {
    state: watch::Sender<State>,
    /// The current process id of each node.
    processes: Arc<Mutex<BTreeMap<usize, u32>>>,
}

impl Links {
    /// Records the new process of a node.
    pub fn set_process(&self, node: usize, process: u32) {
        self.processes.lock().insert(node, process);
    }

    /// Starts the proxy of `node`: forwards connections from `advertised`, the address that other nodes use,
    /// to `listens`, the address of the node.
    pub async fn open(&self, node: usize, advertised: &str, listens: SocketAddr) -> io::Result<()> {
        let listener = TcpListener::bind(advertised).await?;
        let (processes, state) = (self.processes.clone(), self.state.subscribe());
        tokio::spawn(async move {
            while let Ok((near, from)) = listener.accept().await {
                let Ok(to) = near.local_addr() else { continue };
                let (processes, state) = (processes.clone(), state.clone());
                // On a busy computer, the search takes long enough to make the other links time out.
                tokio::task::spawn_blocking(move || {
                    // A process that has ended needs no connection.
                    if let Some(from) = owner(&processes, from, to) {
                        tokio::spawn(pass(near, listens, (from, node), state));
                    }
                });
            }
        });
        Ok(())
    }

    /// Cuts the links from the first node to the second of each pair.
    pub fn cut(&self, ways: &[(usize, usize)], how: Cut) {
        self.state.send_modify(|state| {
            state.silent.extend(ways);
            if how == Cut::Broken {
                state.broken.extend(ways);
            }
        });
    }

    /// Loses one in five of the packets from and to a node.
    pub fn lose_packets(&self, node: usize) {
        self.state.send_modify(|state| state.lossy = Some(node));
    }

    /// Repairs all links.
    pub fn heal(&self) {
        self.state.send_replace(State::default());
    }
}

/// Forwards bytes in both directions between `near`, the connection from the first node of `ends`, and the
/// second node, which listens on `to`.
async fn pass(near: TcpStream, to: SocketAddr, ends: (usize, usize), state: watch::Receiver<State>) {
    let (from, node) = ends;
    let mut breaking = state.clone();
    let both = async {
        let Ok(far) = TcpStream::connect(to).await else { return };
        // Without `TCP_NODELAY`, the proxy would add the delay of a slow network.
        if near.set_nodelay(true).and(far.set_nodelay(true)).is_err() {
            return;
        }
        let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
        tokio::select! {
            () = one_way(near_read, far_write, (from, node), state.clone()) => {}
            () = one_way(far_read, near_write, (node, from), state) => {}
        }
    };
    tokio::select! {
        // Also ends when the cluster is dropped.
        _ = breaking.wait_for(|state| state.broken(from, node)) => {}
        () = both => {}
    }
}

async fn one_way(
    mut read: impl AsyncReadExt + Unpin,
    mut write: impl AsyncWriteExt + Unpin,
    way: (usize, usize),
    mut state: watch::Receiver<State>,
) {
    let (mut buffer, mut random) = (vec![0; 64 << 10], Random::new((10 * way.0 + way.1) as u64));
    loop {
        let Ok(bytes @ 1..) = read.read(&mut buffer).await else { return };
        if state.wait_for(|state| !state.silent.contains(&way)).await.is_err() {
            return;
        }
        let (is_lossy, mut timeout_ms) =
            (state.borrow().lossy.is_some_and(|node| [way.0, way.1].contains(&node)), 200);
        while is_lossy && timeout_ms <= 1_600 && random.below(5) == 0 {
            tokio::time::sleep(Duration::from_millis(timeout_ms)).await;
            timeout_ms *= 2;
        }
        if write.write_all(&buffer[..bytes]).await.is_err() {
            return;
        }
    }
}

/// The node whose process connected from `from` to `to`.
fn owner(processes: &Mutex<BTreeMap<usize, u32>>, from: SocketAddr, to: SocketAddr) -> Option<usize> {
    let inode = socket_inode(from, to)?;
    processes.lock().iter().find(|(_, process)| owns(**process, &inode)).map(|(node, _)| *node)
}

/// The inode of the socket that is connected from `from` to `to`, from `/proc/net/tcp`.
fn socket_inode(from: SocketAddr, to: SocketAddr) -> Option<String> {
    /// The table, and when its reading began. Connections that arrive together share one reading.
    static TABLE: Mutex<(String, Option<Instant>)> = Mutex::new((String::new(), None));
    let asked = Some(Instant::now());
    let (table, read) = &mut *TABLE.lock();
    if *read < asked {
        *read = Some(Instant::now());
        *table = std::fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
    }
    let (_, fields) = table.split_once(&format!("{} {}", kernel_form(from), kernel_form(to)))?;
    fields.split_whitespace().nth(6).map(String::from)
}

fn kernel_form(address: SocketAddr) -> String {
    let SocketAddr::V4(address) = address else { panic!("{address} is not an IPv4 address") };
    // The kernel prints the address as a number in this computer's byte order.
    format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port())
}

/// Whether a process has the socket with this inode.
fn owns(process: u32, inode: &str) -> bool {
    let Ok(open) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let name = format!("socket:[{inode}]");
    open.flatten().any(|file| std::fs::read_link(file.path()).is_ok_and(|to| to == Path::new(&name)))
}

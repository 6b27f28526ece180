//! Connections between nodes: TCP with frames of its own, because one unary gRPC call costs more than a whole
//! frame with messages of many groups.
//!
//! A node opens one connection to each other node. It carries the messages of all groups' replicas and the
//! requests to that node, and their responses back. The other node does the same in its direction. Each file
//! has a connection of its own.
//!
//! # Promises
//! - Senders never wait. Send queues are bounded; messages over the limit are dropped and counted, and Raft
//!   sends them again.
//! - Messages are lost, delayed or reordered only when a connection ends; they are never altered.
//! - All input is checked: checksums, lengths before memory is allocated, counts, kinds. Invalid input closes
//!   the connection that it came from, with a warning that names the peer and the error, and affects nothing
//!   else.
//! - Each request ends with its response, or with an [`RpcError`] that says whether it may have been handled.
//! - When a node with a known address falls silent, the [`PeerHandler`] is notified, once each time.
//!
//! # Layout
//! - `frame`: lengths and checksums; `wire`: the encoding of Raft's messages. Both are pure
//! - `handshake`: the handshake, and the reasons to reject a peer
//! - `stream`: TCP with or without TLS; `socket`: a connection as frames
//! - `send_queue`: the send queue of a connection
//! - `link`: the outgoing connection to a peer; `peers`: all of them, and detection of silent nodes
//! - `accept`: connections from other nodes
//! - `rpc`: requests and their responses
//! - `file_server`, `fetch`: sending and fetching files; `throttle`: their rate limit
//! - `config`, `counters`: settings, and traffic counters

mod accept;
mod config;
mod counters;
mod fetch;
mod file_server;
mod frame;
mod handshake;
mod link;
mod peers;
mod rpc;
mod send_queue;
mod socket;
mod stream;
mod throttle;
mod wire;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use self::accept::{PeerConnections, PeerListener};
pub use self::config::NetConfig;
pub use self::counters::{NetCounters, PeerCounters};
pub use self::fetch::{Download, DownloadError, DownloadTarget, FetchError};
use self::file_server::FileServer;
pub use self::file_server::{BulkSource, FileId};
use self::handshake::{ConnectError, Identity, Purpose};
pub use self::handshake::{DataAge, HandshakeRefusal};
use self::peers::Peers;
pub use self::rpc::RpcError;
use self::socket::ConnectionError;
use crate::address;
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, NodeId};
use crate::raft::message::PeerMessage;
use crate::raft::output::PeerOut;
use crate::time::{self, Clock};
use crate::tls::{TlsClient, TlsServer, TlsStatus};

/// Longest time that a shutdown waits for queued data to be sent, and for peers to disconnect.
const LEAVE_MS: u64 = 500;

/// Handles what other nodes send. Called on tokio's threads; must not block for long.
pub trait PeerHandler: Send + Sync + 'static {
    /// Handles messages of a node's replicas, in the order in which they were sent on one connection.
    fn messages(&self, from: NodeId, messages: Vec<(GroupId, PeerMessage)>);

    /// Handles a request. Called in order with the messages of the connection; the returned future runs as a
    /// task of its own, and is dropped when the requesting node's connection ends.
    fn ask(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Called when nothing has arrived from a node with a known address for a while: once, until data arrives
    /// again.
    fn silent(&self, node: NodeId);

    /// Decides whether a node may connect with this rollback counter, or stay connected after the counter has
    /// increased.
    fn admit(&self, node: NodeId, age: DataAge) -> Result<(), AdmissionError>;

    /// Decides whether a node whose newest supported cluster version is `newest` may connect.
    fn check_version(&self, _node: NodeId, _newest: ClusterVersion) -> Result<(), AdmissionError> {
        Ok(())
    }

    /// Called with the address that an admitted node advertises; it is empty from the first release. The host
    /// can pass it to [`Net::relocate`].
    fn announced(&self, _node: NodeId, _address: &str) {}

    /// Called when a node rejects the connection of this one: once, and again only for another reason or
    /// after a successful connection.
    fn turned_away(&self, by: NodeId, refusal: HandshakeRefusal);

    /// Called when a panic has ended a task that accepts, keeps or watches connections.
    fn task_died(&self, _name: &str) {}

    /// Opens a file to send. Returns [`Error::NotFound`] if it is not here. Called on a thread that may
    /// block.
    fn open_bulk(&self, from: NodeId, name: FileId) -> Result<BulkSource, Error>;
}

/// Why a node may not connect. The node receives the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionError {
    /// The node must not connect again: it receives [`HandshakeRefusal::Removed`].
    ForGood(String),
    /// The node may try again soon: it receives [`HandshakeRefusal::Busy`].
    ForNow(String),
}

/// TLS for connections that this node makes, and for those that it accepts.
struct TlsEnds {
    client: TlsClient,
    server: TlsServer,
    /// Whether nodes without TLS are accepted and reached too, as while a cluster is closed node by node.
    is_optional: bool,
}

/// State that all connections share.
struct Context {
    config: NetConfig,
    tls: Option<TlsEnds>,
    is_insecure: bool,
    me: Identity,
    advertised: String,
    age: AtomicU64,
    host: Arc<dyn PeerHandler>,
    clock: Clock,
    runtime: Handle,
    greetings_refused: AtomicU64,
    bulk_received_bytes: AtomicU64,
}

impl Context {
    /// This node's identity, with the current rollback counter.
    fn me(&self) -> Identity {
        Identity { age: self.age.load(Ordering::Relaxed), ..self.me }
    }

    /// Runs a task, and reports to the host if it panics.
    async fn supervise(self: Arc<Self>, name: &'static str, task: impl Future<Output = ()>) {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            self.host.task_died(name);
        }
    }
}

/// This node's connections to all others. See the module's documentation.
///
/// Keeps the [`PeerHandler`] alive until it is dropped, so the host must not own it, directly or indirectly.
pub struct Net {
    context: Arc<Context>,
    peers: Arc<Peers>,
    guests: Arc<PeerConnections>,
    file_server: Arc<FileServer>,
    address: SocketAddr,
    unlocated_dropped: AtomicU64,
    tasks: Mutex<JoinSet<()>>,
}

impl Net {
    /// Binds the address and starts to accept connections. No address of another node is known yet.
    pub async fn start(config: NetConfig, host: Arc<dyn PeerHandler>) -> Result<Net, Error> {
        Net::start_with(config, host, false).await
    }

    /// Like [`start`](Net::start). An insecure node also talks to nodes without TLS.
    pub(crate) async fn start_with(
        config: NetConfig,
        host: Arc<dyn PeerHandler>,
        is_insecure: bool,
    ) -> Result<Net, Error> {
        config.check()?;
        let tls = match config.tls.clone() {
            None => None,
            Some(files) => Some(TlsEnds {
                client: TlsClient::for_peers(files.clone(), config.peer_names.clone())?,
                server: TlsServer::for_peers(files, config.peer_names.clone())?,
                is_optional: is_insecure,
            }),
        };
        let (listener, address) = bind(&config.listen).await?;
        let advertised = advertised(&config, address)?;
        let me = Identity {
            cluster: config.cluster,
            node: config.node,
            incarnation: time::seed(),
            frame_bytes_max: config.frame_bytes_max,
            age: config.age,
            life: config.life,
        };
        let context = Arc::new(Context {
            age: AtomicU64::new(config.age),
            config,
            tls,
            is_insecure,
            me,
            advertised,
            host,
            clock: Clock::start(),
            runtime: Handle::current(),
            greetings_refused: AtomicU64::new(0),
            bulk_received_bytes: AtomicU64::new(0),
        });
        let peers = Arc::new(Peers::new(context.clone()));
        let guests = Arc::new(PeerConnections::default());
        let file_server = Arc::new(FileServer::new(context.clone()));
        let reception = PeerListener {
            context: context.clone(),
            peers: peers.clone(),
            file_server: file_server.clone(),
            guests: guests.clone(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(context.clone().supervise("listener for peers", reception.run(listener)));
        let listening = peers.clone();
        let detect = async move { listening.listen_for_silence().await };
        tasks.spawn(context.clone().supervise("detector of silent peers", detect));
        Ok(Net {
            context,
            peers,
            guests,
            file_server,
            address,
            unlocated_dropped: AtomicU64::new(0),
            tasks: Mutex::new(tasks),
        })
    }

    /// The rollback counter that this node reports to the others.
    pub fn age(&self) -> DataAge {
        let Identity { incarnation, life, age, .. } = self.context.me();
        DataAge { incarnation, life, age }
    }

    /// Reports an increased rollback counter to the other nodes, now and in later handshakes.
    pub fn set_rollback_count(&self, age: u64) {
        self.context.age.store(age, Ordering::Relaxed);
        for link in self.peers.all() {
            link.send_rollback_count(age);
        }
    }

    /// The certificates in use for accepting and for making connections; none without TLS.
    pub(crate) fn tls_status(&self) -> Vec<TlsStatus> {
        self.context.tls.iter().flat_map(|ends| [ends.server.status(), ends.client.status()]).collect()
    }

    /// Whether the operator has opened this node to nodes that prove nothing.
    pub(crate) fn is_insecure(&self) -> bool {
        self.context.is_insecure
    }

    /// The address that this node listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The address that this node advertises to the others, as `host:port`.
    pub fn advertised(&self) -> &str {
        &self.context.advertised
    }

    /// Sets the address of a node, as `host:port`, and connects to it. `None` forgets the node, and closes
    /// the connections to it and from it. The name is resolved again for each connection.
    pub fn locate(&self, node: NodeId, address: Option<String>) {
        let forgotten = address.is_none();
        self.peers.locate(node, address);
        if forgotten {
            self.guests.disconnect(node);
        }
    }

    /// Tries a newer address of a known node, unless the node is connected. The address takes precedence over
    /// that of [`locate`](Net::locate) until the node is silent and is located elsewhere.
    pub fn relocate(&self, node: NodeId, address: String) {
        self.peers.relocate(node, address);
    }

    /// Checks that a node answers at an address, whether that address is known already or not. A node that is
    /// starting answers, too.
    ///
    /// # Errors
    /// `Unavailable` if no node answers; `FailedPrecondition` if another node answers, or one that rejects
    /// this node.
    pub async fn check_reachable(&self, node: NodeId, address: &str) -> Result<(), Error> {
        let failed = |why: &dyn std::fmt::Display| {
            format!(
                "this node cannot reach node {node} at {address} ({why}): set its --peer or --advertise to \
                 an address at which the other nodes can reach it"
            )
        };
        match link::connect(&self.context, node, address, Purpose::Bulk).await {
            Ok(_) | Err(ConnectError::Refused(HandshakeRefusal::Busy(_))) => Ok(()),
            Err(ConnectError::Trouble(why @ (ConnectionError::Tls(_) | ConnectionError::NoTls))) => {
                Err(Error::FailedPrecondition(format!(
                    "this node cannot connect to node {node} at {address}: {why}"
                )))
            }
            Err(ConnectError::Trouble(why)) => Err(Error::Unavailable(failed(&why))),
            Err(why) => Err(Error::FailedPrecondition(failed(&why))),
        }
    }

    /// Sends messages, from any thread. Never waits: messages that cannot be sent are dropped and counted.
    pub fn send(&self, messages: Vec<PeerOut>) {
        for (to, messages) in by_node(messages) {
            match self.peers.get(to) {
                Some(link) => link.send(messages),
                None => {
                    self.unlocated_dropped.fetch_add(messages.len() as u64, Ordering::Relaxed);
                }
            }
        }
    }

    /// Sends a request to another node, and waits for the response no longer than `timeout`, whatever the
    /// state of the connection.
    pub async fn ask(&self, to: NodeId, request: Bytes, timeout: Duration) -> Result<Bytes, RpcError> {
        match self.peers.get(to) {
            Some(link) => link.ask(request, timeout).await,
            None => Err(RpcError::NotSent(format!("this node does not know the address of node {to}"))),
        }
    }

    /// Fetches a file from another node, starting at `offset`.
    pub async fn fetch(&self, from: NodeId, name: FileId, offset: u64) -> Result<Download, FetchError> {
        let link = self.peers.get(from).ok_or(FetchError::Unlocated(from))?;
        Download::open(self.context.clone(), from, &link.address, name, offset).await
    }

    /// Fetches a whole file from another node. Resumes after an interruption, up to `resumes_max` times in a
    /// row without progress.
    pub async fn download<T: DownloadTarget>(
        &self,
        from: NodeId,
        name: FileId,
        target: &mut T,
        resumes_max: u32,
    ) -> Result<(), DownloadError<T::Error>> {
        fetch::resume(target, resumes_max, |offset| self.fetch(from, name, offset)).await
    }

    /// Returns the traffic counters of all connections.
    pub fn counters(&self) -> NetCounters {
        let now_ms = self.context.clock.now().monotonic_ms;
        let mut peers: Vec<_> = self.peers.all().iter().map(|link| link.counters(now_ms)).collect();
        peers.sort_by_key(|peer| peer.node);
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        NetCounters {
            peers,
            bulk_sent_bytes: read(&self.file_server.sent_bytes),
            bulk_received_bytes: read(&self.context.bulk_received_bytes),
            unlocated_dropped: read(&self.unlocated_dropped),
            greetings_refused: read(&self.context.greetings_refused),
        }
    }

    /// Shuts down gracefully: accepts no more requests, and waits for a short time until those in progress
    /// are answered and the queues are sent. Nodes learn which of their requests were not accepted. Then
    /// closes all connections and drops the requests that are still in progress. Later messages are dropped,
    /// and later requests fail as not sent.
    pub async fn shutdown(&self) {
        let deadline_ms = self.context.clock.now().monotonic_ms + LEAVE_MS;
        self.guests.leave();
        while (self.guests.has_links() || self.peers.all().iter().any(|link| !link.is_idle()))
            && self.context.clock.now().monotonic_ms < deadline_ms
        {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        self.peers.end(&"this node is shutting down".into());
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        self.peers.end(&"this node is shutting down".into());
    }
}

async fn bind(listen: &str) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |error: std::io::Error| {
        let text = format!("cannot listen for peers on {listen:?}: {error}");
        match error.kind() {
            std::io::ErrorKind::AddrInUse => Error::AlreadyExists(format!("{text}; choose another address")),
            _ => Error::Invalid(format!("{text}; give an address of this computer, as host:port")),
        }
    };
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

/// The address to advertise to other nodes.
fn advertised(config: &NetConfig, address: SocketAddr) -> Result<String, Error> {
    match &config.advertise {
        Some(advertise) => address::host_and_port(advertise).map_err(Error::Invalid),
        None if address.ip().is_unspecified() => Err(Error::Invalid(format!(
            "{:?} is a wildcard for all addresses of this computer, and other nodes need one of them: set \
             `listen.advertise` (--advertise) to a host at which they can reach this node",
            config.listen
        ))),
        None => Ok(address.to_string()),
    }
}

/// Groups messages by the node that they go to, in their order.
fn by_node(messages: Vec<PeerOut>) -> Vec<(NodeId, Vec<(GroupId, PeerMessage)>)> {
    let mut sorted: Vec<(NodeId, Vec<_>)> = Vec::new();
    for PeerOut { to, group, message } in messages {
        // There are few nodes: a linear search costs less than a map.
        match sorted.iter_mut().find(|(node, _)| *node == to) {
            Some((_, messages)) => messages.push((group, message)),
            None => sorted.push((to, vec![(group, message)])),
        }
    }
    sorted
}

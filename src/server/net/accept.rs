//! Accepts connections from other nodes, and handles their messages and requests.
//!
//! Promises: nothing is handled before the handshake has succeeded; messages that a node sends on one
//! connection reach the [`PeerHandler`](super::PeerHandler) in that order; a newer connection of a node
//! replaces its older one. Requests run as tasks of their own, limited in number and bytes; a request over
//! the limit is refused at once, so that it never holds back the messages behind it. A node that shuts down
//! sends a farewell on each link once all requests that it accepted are answered, so that its peers know that
//! their other requests were not handled. Invalid input closes the connection that it came from, with a
//! warning that names the node and the error, and affects nothing else.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::JoinSet;

use super::file_server::FileServer;
use super::frame::{Frame, FrameKind};
use super::handshake::{self, AgeFrame, DataAge, Hello, PAYLOAD_BYTES_MAX, Purpose, RejectReason};
use super::peers::Peers;
use super::rpc::{Answer, AskFrame, InFlightLimits};
use super::send_queue::{LastReceived, NotQueued, Outgoing, SendQueue};
use super::socket::{ConnectionError, Socket};
use super::stream::PeerStream;
use super::wire;
use super::{AdmissionError, Context};
use crate::id::{ClusterVersion, GroupId, NodeId};
use crate::raft::message::PeerMessage;

/// Limit of connections in the handshake; more are closed.
const GREETING_MAX: usize = 64;
/// Pause after the system refused to accept a connection.
const REST: Duration = Duration::from_millis(100);

/// Accepts connections from other nodes. Clones share everything.
#[derive(Clone)]
pub(super) struct PeerListener {
    pub(super) context: Arc<Context>,
    pub(super) peers: Arc<Peers>,
    pub(super) file_server: Arc<FileServer>,
    pub(super) guests: Arc<PeerConnections>,
}

impl PeerListener {
    /// Accepts connections until the node shuts down, then waits until those that are open have ended.
    /// Dropping the future closes all of them.
    pub(super) async fn run(self, listener: TcpListener) {
        let hello = Arc::new(Semaphore::new(GREETING_MAX));
        let mut connections = JoinSet::new();
        let mut leaving = self.guests.leaving.subscribe();
        loop {
            while connections.try_join_next().is_some() {}
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = leaving.wait_for(|leaving| *leaving) => break,
            };
            // A peer that received the farewell may connect again before this task notices the shutdown.
            if *leaving.borrow() {
                break;
            }
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection from a peer");
                    tokio::time::sleep(REST).await;
                    continue;
                }
            };
            let Ok(place) = hello.clone().try_acquire_owned() else {
                self.context.greetings_refused.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%address, "closed a new connection: {GREETING_MAX} others have not completed \
                    the handshake, which is the limit");
                continue;
            };
            connections.spawn(self.clone().receive(stream, address, place));
        }
        // New attempts to connect fail at once, instead of waiting for a handshake.
        drop(listener);
        while connections.join_next().await.is_some() {}
    }

    /// Serves one connection, from the handshake to its end.
    async fn receive(self, stream: TcpStream, address: SocketAddr, place: OwnedSemaphorePermit) {
        let timeout = Duration::from_millis(self.context.config.connect_timeout_ms);
        let greeted = async {
            let stream = PeerStream::accept(stream, self.context.tls.as_ref()).await?;
            let mut socket = Socket::new(stream, PAYLOAD_BYTES_MAX);
            let hello = handshake::receive(&mut socket).await?;
            Ok::<_, ConnectionError>((socket, hello))
        };
        let waited_ms = self.context.config.connect_timeout_ms;
        let greeted =
            tokio::time::timeout(timeout, greeted).await.unwrap_or(Err(ConnectionError::Quiet { waited_ms }));
        let (socket, hello) = match greeted {
            Ok(greeted) => greeted,
            Err(trouble) => {
                self.context.greetings_refused.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%address, %trouble, "the handshake of a connection failed");
                return;
            }
        };
        let node = NodeId(hello.from);
        let trouble = match self.examine(&hello) {
            Ok(admission) => {
                drop(place);
                self.serve_admitted(socket, hello, admission, timeout).await
            }
            Err(objection) => {
                self.context.greetings_refused.fetch_add(1, Ordering::Relaxed);
                match objection {
                    // The node tries again in a moment.
                    RejectReason::Busy(_) => tracing::debug!(%node, %address, %objection, "rejected for now"),
                    _ => tracing::warn!(%node, %address, %objection, "rejected a node"),
                }
                // A node that does not receive the reason tries again.
                let _ = socket.send(FrameKind::Refusal, &self.context.me.refusal(&objection), timeout).await;
                return;
            }
        };
        match trouble {
            None | Some(ConnectionError::Closed) => {
                tracing::debug!(%node, %address, "a peer's connection has ended")
            }
            Some(trouble) => tracing::warn!(%node, %address, %trouble, "a peer's connection has ended"),
        }
    }

    /// Decides whether to accept a connection.
    fn examine(&self, hello: &Hello) -> Result<Admission, RejectReason> {
        let purpose = self.context.me.check(hello)?;
        let node = NodeId(hello.from);
        if let Some(link) = self.peers.get(node)
            && !hello.address.is_empty()
            && hello.address != link.address
            && link.connected_to().is_some_and(|process| process != hello.incarnation)
        {
            // A copy of a data directory must not displace the node that it was copied from.
            return Err(RejectReason::Busy(format!(
                "node {node} is still running at {}: stop it before its data is used at {}",
                link.address, hello.address
            )));
        }
        self.context.host.admit(node, hello.data_age())?;
        let newest = ClusterVersion::reported(hello.newest_version);
        self.context.host.check_version(node, newest)?;
        // Not for good, or the nodes of a working cluster would stop when one node is upgraded too far.
        super::handshake::check_release(node, newest).map_err(RejectReason::Busy)?;
        match purpose {
            Purpose::Link => Ok(Admission::Link),
            Purpose::Bulk => self.file_server.permit().map(Admission::Bulk).map_err(RejectReason::Busy),
        }
    }

    /// Serves an accepted connection. Returns `None` if it ended normally.
    async fn serve_admitted(
        self,
        mut socket: Socket,
        hello: Hello,
        admission: Admission,
        timeout: Duration,
    ) -> Option<ConnectionError> {
        let node = NodeId(hello.from);
        let (stay, replaced) = self.guests.enter(node, &admission, hello.incarnation);
        if let Err(trouble) = socket.send(FrameKind::Welcome, &self.context.me.welcome(), timeout).await {
            return Some(trouble);
        }
        self.context.host.announced(node, &hello.address);
        if let Some(link) = self.peers.get(node) {
            link.reconnect_now();
        }
        socket.raise_limit(self.context.config.frame_bytes_max);
        let serve = async {
            match admission {
                Admission::Link => Some(self.serve(socket, &hello).await),
                Admission::Bulk(rpc_limit) => self.file_server.serve(rpc_limit, socket, node).await.err(),
            }
        };
        let trouble = tokio::select! {
            trouble = serve => trouble,
            why = replaced => Some(ConnectionError::Ended(why.unwrap_or_else(|_| "the node shuts \
                down".into()))),
        };
        drop(stay);
        trouble
    }

    /// Handles messages and requests until the connection ends.
    async fn serve(&self, socket: Socket, hello: &Hello) -> ConnectionError {
        let config = &self.context.config;
        let node = NodeId(hello.from);
        let bounds = InFlightLimits { count_max: config.asks_max, bytes_max: config.ask_bytes_max };
        let traffic = self.peers.get(node).map(|link| link.traffic.clone()).unwrap_or_default();
        let send_queue = Arc::new(SendQueue::new(config.queue_bytes_max, bounds, traffic));
        let bytes_max = usize::try_from(hello.frame_bytes_max).unwrap_or(usize::MAX);
        send_queue.open(socket.stream().clone(), bytes_max.min(config.frame_bytes_max));
        let life = LastReceived::new(self.context.clock);
        let mut visit = ConnectionHandler {
            reception: self,
            node,
            age: hello.data_age(),
            send_queue: send_queue.clone(),
            rpc_limit: Arc::new(RpcLimit { bounds, load: Mutex::default() }),
            leaving: self.guests.leaving.subscribe(),
            leaves: DrainPhase::Not,
            running: JoinSet::new(),
            messages: Vec::new(),
        };
        let trouble = tokio::select! {
            // Data that has arrived is read before the check for silence.
            biased;
            trouble = visit.read(socket, &life) => trouble,
            trouble = send_queue.pump() => trouble,
            trouble = send_queue.heartbeat(config.beat_ms, config.silent_after_ms, &life) => trouble,
        };
        // Before the running requests are dropped, because their responses can no longer be sent.
        send_queue.close(&trouble.to_string().into());
        trouble
    }
}

/// What a connection was accepted for.
enum Admission {
    Link,
    Bulk(OwnedSemaphorePermit),
}

/// Serves one connection from another node.
struct ConnectionHandler<'a> {
    reception: &'a PeerListener,
    node: NodeId,
    /// The rollback counter in the node's handshake.
    age: DataAge,
    send_queue: Arc<SendQueue>,
    rpc_limit: Arc<RpcLimit>,
    /// Whether this node is shutting down, and how far this connection is with it.
    leaving: watch::Receiver<bool>,
    leaves: DrainPhase,
    /// The running requests. They end with the connection.
    running: JoinSet<()>,
    /// Messages that were read, but not passed to the host yet.
    messages: Vec<(GroupId, PeerMessage)>,
}

/// Progress of a connection's graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DrainPhase {
    /// This node is not shutting down.
    Not,
    /// No more requests are accepted; those in progress are being answered.
    Answering,
    /// The farewell is sent; the peer closes the connection.
    Said,
}

impl ConnectionHandler<'_> {
    async fn read(&mut self, mut socket: Socket, life: &LastReceived) -> ConnectionError {
        let mut counted = socket.received_bytes;
        loop {
            // The first frames may have arrived together with the handshake.
            let taken = self.take_all(&mut socket);
            // Messages before an invalid frame are valid.
            self.hand_over();
            let frames = match taken {
                Ok(frames) => frames,
                Err(trouble) => return trouble,
            };
            if let Some(link) = self.reception.peers.get(self.node) {
                link.heard();
                link.traffic.received(frames, socket.received_bytes - counted);
            }
            counted = socket.received_bytes;
            while self.running.try_join_next().is_some() {}
            self.send_goodbye();
            tokio::select! {
                filled = socket.fill() => {
                    if let Err(trouble) = filled {
                        return trouble;
                    }
                    life.heard();
                }
                _ = self.leaving.wait_for(|leaving| *leaving), if self.leaves == DrainPhase::Not => {
                    self.leaves = DrainPhase::Answering;
                }
                Some(_) = self.running.join_next(), if self.leaves == DrainPhase::Answering => {}
            }
        }
    }

    /// Sends the farewell when this node is shutting down and all accepted requests are answered. The peer
    /// then closes the connection, so that no data in transit is lost.
    fn send_goodbye(&mut self) {
        if self.leaves == DrainPhase::Answering && self.running.is_empty() {
            self.leaves = DrainPhase::Said;
            // If it cannot be queued, the peer notices the end of the connection instead.
            let _ = self.send_queue.push(Outgoing::GoAway);
        }
    }

    /// Handles all frames that have arrived, and returns their number.
    fn take_all(&mut self, socket: &mut Socket) -> Result<u64, ConnectionError> {
        let mut frames = 0;
        while let Some(frame) = socket.take()? {
            self.take(frame)?;
            frames += 1;
        }
        Ok(frames)
    }

    fn take(&mut self, frame: Frame) -> Result<(), ConnectionError> {
        match frame.kind {
            FrameKind::Messages => wire::read(frame.payload, &mut self.messages)?,
            FrameKind::Ask => {
                let ask = handshake::decode("a request", frame.payload)?;
                // Earlier messages first: the host receives everything in the order in which it was sent.
                self.hand_over();
                self.start_request(ask);
            }
            FrameKind::Heartbeat => {}
            FrameKind::Age => {
                let AgeFrame { age } = handshake::decode("a rollback counter", frame.payload)?;
                self.note_age(DataAge { age, ..self.age })?;
            }
            other => return Err(ConnectionError::Misplaced(other)),
        }
        Ok(())
    }

    /// Checks an increased rollback counter. If the node may not stay, the connection ends, and the node
    /// learns the reason when it connects again.
    fn note_age(&self, age: DataAge) -> Result<(), ConnectionError> {
        self.reception.context.host.admit(self.node, age).map_err(|why| match why {
            AdmissionError::ForGood(why) | AdmissionError::ForNow(why) => ConnectionError::Ended(why.into()),
        })
    }

    fn hand_over(&mut self) {
        if !self.messages.is_empty() {
            self.reception.context.host.messages(self.node, std::mem::take(&mut self.messages));
        }
    }

    /// Passes a request to the host, or refuses it.
    fn start_request(&mut self, ask: AskFrame) {
        let AskFrame { id, request } = ask;
        if self.leaves != DrainPhase::Not {
            // The farewell says the same, and after it the peer reads no more responses.
            answer(&self.send_queue, id, Answer::Refused("the node is shutting down".into()));
            return;
        }
        if let Err(why) = self.rpc_limit.take(request.len()) {
            answer(&self.send_queue, id, Answer::Refused(why));
            return;
        }
        let work = Work {
            send_queue: self.send_queue.clone(),
            rpc_limit: self.rpc_limit.clone(),
            id,
            bytes: request.len(),
            answered: false,
        };
        // Called here and not in the task, so that the host receives the request in order with the messages.
        let asked = self.reception.context.host.ask(self.node, request);
        self.running.spawn(async move { work.answer(asked.await) });
    }
}

/// Sends a response. If the queue has no room for it, tells the requesting node that the response is lost.
fn answer(send_queue: &SendQueue, id: u64, given: Answer) {
    if let Err(full @ NotQueued::Full { .. }) = send_queue.push(Outgoing::Answer { id, answer: given }) {
        let lost = Answer::Lost(full.to_string());
        if let Err(full @ NotQueued::Full { .. }) = send_queue.push(Outgoing::Answer { id, answer: lost }) {
            send_queue.close(&format!("the node does not read its responses: {full}").into());
        }
    }
}

/// Limits the running requests of one connection.
struct RpcLimit {
    bounds: InFlightLimits,
    /// The number of running requests, and their bytes.
    load: Mutex<(usize, usize)>,
}

impl RpcLimit {
    fn take(&self, bytes: usize) -> Result<(), String> {
        let mut load = self.load.lock();
        self.bounds.admit(load.0, load.1, bytes)?;
        *load = (load.0 + 1, load.1 + bytes);
        Ok(())
    }
}

/// A running request. However it ends, the requesting node gets a response, and the request no longer counts
/// towards the limit.
struct Work {
    send_queue: Arc<SendQueue>,
    rpc_limit: Arc<RpcLimit>,
    id: u64,
    bytes: usize,
    answered: bool,
}

impl Work {
    fn answer(mut self, given: bytes::Bytes) {
        self.answered = true;
        answer(&self.send_queue, self.id, Answer::Given(given));
    }
}

impl Drop for Work {
    fn drop(&mut self) {
        let mut load = self.rpc_limit.load.lock();
        *load = (load.0 - 1, load.1 - self.bytes);
        drop(load);
        if !self.answered {
            answer(&self.send_queue, self.id, Answer::Lost("the request handler failed".into()));
        }
    }
}

/// The open connections from other nodes. A newer connection replaces an older one, and the connections of a
/// node can be closed.
#[derive(Default)]
pub(super) struct PeerConnections {
    inside: Mutex<ConnectionTable>,
    /// Whether this node is shutting down.
    leaving: watch::Sender<bool>,
}

#[derive(Default)]
struct ConnectionTable {
    last: u64,
    guests: HashMap<u64, PeerConnection>,
}

struct PeerConnection {
    node: NodeId,
    incarnation: u64,
    is_link: bool,
    disconnect: oneshot::Sender<Arc<str>>,
}

/// Keeps a connection registered until it is dropped.
struct ConnectionGuard {
    guests: Arc<PeerConnections>,
    number: u64,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.guests.inside.lock().guests.remove(&self.number);
    }
}

impl PeerConnections {
    /// Registers a connection, and closes those that it replaces: the node's previous link, and all
    /// connections of an earlier process of the node. The receiver gets the reason when the new connection is
    /// to be closed.
    fn enter(
        self: &Arc<PeerConnections>,
        node: NodeId,
        admission: &Admission,
        incarnation: u64,
    ) -> (ConnectionGuard, oneshot::Receiver<Arc<str>>) {
        let is_link = matches!(admission, Admission::Link);
        let (disconnect, disconnected) = oneshot::channel();
        let mut inside = self.inside.lock();
        inside.disconnect("a newer connection of the node replaces this one", |guest| {
            guest.node == node && (guest.incarnation != incarnation || (guest.is_link && is_link))
        });
        inside.last += 1;
        let number = inside.last;
        inside.guests.insert(number, PeerConnection { node, incarnation, is_link, disconnect });
        (ConnectionGuard { guests: self.clone(), number }, disconnected)
    }

    /// Starts the shutdown: no more connections and requests are accepted.
    pub(super) fn leave(&self) {
        self.leaving.send_replace(true);
        self.inside.lock().disconnect("this node is shutting down", |guest| !guest.is_link);
    }

    /// Whether a link is still open.
    pub(super) fn has_links(&self) -> bool {
        self.inside.lock().guests.values().any(|guest| guest.is_link)
    }

    /// Closes the connections that a node has made. It may connect again if it is admitted.
    pub(super) fn disconnect(&self, node: NodeId) {
        self.inside.lock().disconnect("the node is no longer a known peer", |guest| guest.node == node);
    }
}

impl ConnectionTable {
    fn disconnect(&mut self, why: &str, selects: impl Fn(&PeerConnection) -> bool) {
        for (_, guest) in self.guests.extract_if(|_, guest| selects(guest)) {
            // The connection may have ended already.
            let _ = guest.disconnect.send(why.into());
        }
    }
}

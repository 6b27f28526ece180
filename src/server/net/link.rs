//! The outgoing connection to one peer. It carries messages and requests to the peer, and their responses
//! back.
//!
//! One task keeps it open: it resolves the address, connects, completes the handshake, and starts again, with
//! growing and jittered pauses, when that fails or the connection ends.
//!
//! Promises: while the first connection is being made, and right after an established one has ended, messages
//! and requests are queued; once an attempt has failed, messages are dropped (Raft sends them again), and
//! requests fail at once as not sent, with the reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::Context;
use super::counters::{PeerCounters, Traffic};
use super::frame::FrameKind;
use super::handshake::{self, ConnectError, HandshakeRefusal, HelloResponse, PAYLOAD_BYTES_MAX, Purpose};
use super::rpc::{ENVELOPE_BYTES, InFlightLimits, RpcError};
use super::send_queue::{LastReceived, Outgoing, SendQueue};
use super::socket::{ConnectionError, Socket};
use super::stream::PeerStream;
use crate::id::{ClusterVersion, GroupId, NodeId};
use crate::raft::message::PeerMessage;
use crate::time;

/// The pause after the first failure. It doubles with each further one.
const PAUSE_MIN_MS: u64 = 50;
/// The longest pause.
const PAUSE_MAX_MS: u64 = 1_000;
/// The longest pause while the peer answers, but does not accept this node yet.
const PAUSE_BUSY_MS: u64 = 200;
/// After a connection of at least this duration, the pauses start from the shortest again.
const GOOD_AFTER_MS: u64 = 1_000;

/// The outgoing connection to one peer. See the module's documentation.
pub(super) struct Link {
    pub(super) node: NodeId,
    pub(super) address: String,
    context: Arc<Context>,
    /// The current send queue. Each connection has another.
    send_queue: ArcSwap<SendQueue>,
    pub(super) traffic: Arc<Traffic>,
    /// When data last arrived on the connection that the node made to this one.
    heard_ms: AtomicU64,
    /// Whether the node was reported as silent.
    silent: AtomicBool,
    state: Mutex<LinkState>,
    /// Ends the pause between attempts, because the node is up.
    reconnect: Notify,
    closed: AtomicBool,
}

#[derive(Default)]
struct LinkState {
    connected: bool,
    /// The process at the other end of the last connection.
    incarnation: u64,
    newest_version: ClusterVersion,
    trouble: Option<String>,
    task: Option<JoinHandle<()>>,
}

impl Link {
    /// Starts to connect to a node.
    pub(super) fn start(context: Arc<Context>, node: NodeId, address: String) -> Arc<Link> {
        let traffic = Arc::new(Traffic::default());
        let link = Arc::new(Link {
            node,
            address,
            send_queue: ArcSwap::from(send_queue(&context, &traffic)),
            traffic,
            heard_ms: AtomicU64::new(context.clock.now().monotonic_ms),
            silent: AtomicBool::new(false),
            state: Mutex::default(),
            reconnect: Notify::new(),
            closed: AtomicBool::new(false),
            context,
        });
        let keep = link.context.clone().supervise("connection to a peer", link.clone().keep());
        let task = link.context.runtime.spawn(keep);
        link.state.lock().task = Some(task);
        link
    }

    /// Closes the link for good.
    pub(super) fn close(&self, why: &Arc<str>) {
        self.closed.store(true, Ordering::SeqCst);
        let task = {
            let mut state = self.state.lock();
            state.connected = false;
            state.task.take()
        };
        if let Some(task) = task {
            task.abort();
        }
        self.send_queue.load().close(why);
    }

    /// Queues messages, and sends what can be sent.
    pub(super) fn send(&self, messages: Vec<(GroupId, PeerMessage)>) {
        self.send_queue.load().queue(messages);
        self.send_queue.load().flush();
    }

    /// Reports this node's rollback counter. If it cannot be sent now, the next handshake contains it.
    pub(super) fn send_rollback_count(&self, age: u64) {
        let send_queue = self.send_queue.load();
        if !send_queue.is_closed() {
            let _ = send_queue.push(Outgoing::Age(age));
        }
    }

    /// Whether everything queued has been passed to the system, or cannot be.
    pub(super) fn is_idle(&self) -> bool {
        self.send_queue.load().is_idle()
    }

    /// Records that data has arrived from the node.
    pub(super) fn heard(&self) {
        self.heard_ms.store(self.context.clock.now().monotonic_ms, Ordering::Relaxed);
        if self.silent.load(Ordering::Relaxed) && self.silent.swap(false, Ordering::Relaxed) {
            tracing::info!(node = %self.node, "peer is no longer silent");
        }
    }

    /// Restarts the silence timer after a pause of this process: data may have arrived that is not read yet.
    pub(super) fn reset_silence(&self) {
        self.heard_ms.store(self.context.clock.now().monotonic_ms, Ordering::Relaxed);
    }

    /// Whether the node has just fallen silent. Returns true once each time.
    pub(super) fn falls_silent(&self, now_ms: u64, silent_after_ms: u64) -> bool {
        let quiet_ms = now_ms.saturating_sub(self.heard_ms.load(Ordering::Relaxed));
        quiet_ms > silent_after_ms && !self.silent.swap(true, Ordering::Relaxed)
    }

    /// Whether the node was reported as silent, and has sent nothing since.
    pub(super) fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    /// The incarnation of the process at the other end, while the link is connected.
    pub(super) fn connected_to(&self) -> Option<u64> {
        let state = self.state.lock();
        state.connected.then_some(state.incarnation)
    }

    /// Connects without further pause, because the node has just connected to this one.
    pub(super) fn reconnect_now(&self) {
        if !self.state.lock().connected {
            self.reconnect.notify_one();
        }
    }

    /// Sends a request to the node, and waits for the response no longer than `timeout`.
    pub(super) async fn ask(&self, request: Bytes, timeout: Duration) -> Result<Bytes, RpcError> {
        let bytes_max = self.context.config.frame_bytes_max - ENVELOPE_BYTES;
        if request.len() > bytes_max {
            let text = format!("its size is {} bytes, and the limit is {bytes_max}", request.len());
            return Err(RpcError::NotSent(text));
        }
        let send_queue = self.send_queue.load_full();
        let (id, answer) = send_queue.rpcs.begin(request.len())?;
        // Forgets the request, also when the caller drops this future.
        let asked = Asked { send_queue: &send_queue, id };
        if let Err(error) = send_queue.push(Outgoing::Ask { id, request }) {
            return Err(RpcError::NotSent(error.to_string()));
        }
        match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(RpcError::Unknown("the connection was closed".into())),
            Err(_) if asked.send_queue.withdraw(id) => {
                let text = format!("it was still queued after {} ms", timeout.as_millis());
                Err(RpcError::NotSent(text))
            }
            Err(_) => {
                let text = format!("no response arrived within {} ms", timeout.as_millis());
                Err(RpcError::Unknown(text))
            }
        }
    }

    /// Keeps the connection open, until the link is closed.
    async fn keep(self: Arc<Link>) {
        let mut backoff = Backoff::default();
        let mut logged = None;
        loop {
            let began_ms = self.context.clock.now().monotonic_ms;
            match connect(&self.context, self.node, &self.address, Purpose::Link).await {
                Ok((socket, welcome)) => {
                    logged = None;
                    let trouble = self.run_connection(socket, welcome).await;
                    match trouble {
                        ConnectionError::GoAway => {
                            tracing::info!(node = %self.node, "peer is shutting down")
                        }
                        _ => {
                            let address = &self.address;
                            tracing::warn!(node = %self.node, address, %trouble, "disconnected from peer");
                        }
                    }
                    let lived_ms = self.context.clock.now().monotonic_ms - began_ms;
                    if lived_ms >= GOOD_AFTER_MS {
                        backoff = Backoff::default();
                    }
                }
                Err(error) => {
                    if matches!(error, ConnectError::Refused(HandshakeRefusal::Busy(_))) {
                        backoff.shorten(PAUSE_BUSY_MS);
                    }
                    self.not_connected(error, &mut logged);
                }
            }
            tokio::select! {
                () = tokio::time::sleep(backoff.next()) => {}
                () = self.reconnect.notified() => {}
            }
        }
    }

    /// Sends and receives until the connection ends.
    async fn run_connection(&self, mut socket: Socket, welcome: HelloResponse) -> ConnectionError {
        let config = &self.context.config;
        let mut current = self.send_queue.load_full();
        if current.is_closed() {
            current = send_queue(&self.context, &self.traffic);
            self.send_queue.store(current.clone());
        }
        socket.raise_limit(config.frame_bytes_max);
        let bytes_max = usize::try_from(welcome.frame_bytes_max).unwrap_or(usize::MAX);
        self.traffic.connects.fetch_add(1, Ordering::Relaxed);
        self.state.lock().newest_version = ClusterVersion::reported(welcome.newest_version);
        self.state.lock().incarnation = welcome.incarnation;
        self.set_standing(true, None);
        current.open(socket.stream().clone(), bytes_max.min(config.frame_bytes_max));
        tracing::info!(node = %self.node, address = self.address, "connected to peer");
        let life = LastReceived::new(self.context.clock);
        let trouble = tokio::select! {
            // Data that has arrived is read before the check for silence.
            biased;
            trouble = read_answers(&mut socket, &current, &self.traffic, &life) => trouble,
            trouble = current.pump() => trouble,
            trouble = current.heartbeat(config.beat_ms, config.silent_after_ms, &life) => trouble,
        };
        let why = trouble.to_string();
        self.set_standing(false, Some(why.clone()));
        current.close(&why.into());
        self.send_queue.store(send_queue(&self.context, &self.traffic));
        if self.closed.load(Ordering::SeqCst) {
            self.send_queue.load().close(&"the node is no longer a known peer".into());
        }
        trouble
    }

    fn not_connected(&self, error: ConnectError, logged: &mut Option<HandshakeRefusal>) {
        let why = error.to_string();
        let is_new = self.state.lock().trouble.as_ref() != Some(&why);
        if is_new {
            tracing::warn!(node = %self.node, address = self.address, error = why, "cannot connect to peer");
        }
        let text = format!("node {} cannot be reached at {}: {why}", self.node, self.address);
        self.send_queue.load().close(&text.into());
        self.set_standing(false, Some(why));
        if let ConnectError::Refused(refusal) = error
            && logged.as_ref() != Some(&refusal)
        {
            self.context.host.turned_away(self.node, refusal.clone());
            *logged = Some(refusal);
        }
    }

    fn set_standing(&self, connected: bool, trouble: Option<String>) {
        let mut state = self.state.lock();
        (state.connected, state.trouble) = (connected, trouble);
    }

    /// The state and the counters of the link.
    pub(super) fn counters(&self, now_ms: u64) -> PeerCounters {
        let (connected, newest_version, trouble) = {
            let state = self.state.lock();
            (state.connected, state.newest_version, state.trouble.clone())
        };
        let send_queue = self.send_queue.load();
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerCounters {
            node: self.node,
            address: self.address.clone(),
            connected,
            newest_version,
            trouble,
            heard_ms_ago: now_ms.saturating_sub(read(&self.heard_ms)),
            silent: self.silent.load(Ordering::Relaxed),
            frames_sent: read(&self.traffic.frames_sent),
            bytes_sent: read(&self.traffic.bytes_sent),
            frames_received: read(&self.traffic.frames_received),
            bytes_received: read(&self.traffic.bytes_received),
            messages_dropped: read(&self.traffic.messages_dropped),
            connects: read(&self.traffic.connects),
            queued_bytes: send_queue.queued_bytes() as u64,
            asks_under_way: send_queue.rpcs.len() as u64,
        }
    }
}

/// A request in flight. Dropping it forgets the request, because its response is no longer needed.
struct Asked<'a> {
    send_queue: &'a SendQueue,
    id: u64,
}

impl Drop for Asked<'_> {
    fn drop(&mut self) {
        self.send_queue.rpcs.forget(self.id);
    }
}

/// Connects to a node and completes the handshake, within `connect_timeout_ms`.
pub(super) async fn connect(
    context: &Context,
    to: NodeId,
    address: &str,
    purpose: Purpose,
) -> Result<(Socket, HelloResponse), ConnectError> {
    let timeout = Duration::from_millis(context.config.connect_timeout_ms);
    let connecting = async {
        let stream = PeerStream::connect(address, context.tls.as_ref()).await?;
        let mut socket = Socket::new(stream, PAYLOAD_BYTES_MAX);
        let welcome =
            handshake::greet(&mut socket, &context.me(), &context.advertised, to, purpose, timeout).await?;
        // Such a node could take a rise of the cluster's version, and would then stop.
        handshake::check_release(to, ClusterVersion::reported(welcome.newest_version))
            .map_err(|why| ConnectError::Refused(HandshakeRefusal::Busy(why)))?;
        Ok((socket, welcome))
    };
    let waited_ms = context.config.connect_timeout_ms;
    tokio::time::timeout(timeout, connecting).await.map_err(|_| ConnectionError::Quiet { waited_ms })?
}

fn send_queue(context: &Context, traffic: &Arc<Traffic>) -> Arc<SendQueue> {
    let config = &context.config;
    let bounds = InFlightLimits { count_max: config.asks_max, bytes_max: config.ask_bytes_max };
    Arc::new(SendQueue::new(config.queue_bytes_max, bounds, traffic.clone()))
}

/// Passes responses to the requests that wait for them, until the connection ends.
async fn read_answers(
    socket: &mut Socket,
    send_queue: &SendQueue,
    traffic: &Traffic,
    life: &LastReceived,
) -> ConnectionError {
    let mut counted = socket.received_bytes;
    loop {
        // The first frames may have arrived together with the handshake.
        match take_answers(socket, send_queue) {
            Ok(frames) => traffic.received(frames, socket.received_bytes - counted),
            Err(trouble) => return trouble,
        }
        counted = socket.received_bytes;
        if let Err(trouble) = socket.fill().await {
            return trouble;
        }
        life.heard();
    }
}

/// Handles all frames that have arrived, and returns their number.
fn take_answers(socket: &mut Socket, send_queue: &SendQueue) -> Result<u64, ConnectionError> {
    let mut frames = 0;
    while let Some(frame) = socket.take()? {
        match frame.kind {
            FrameKind::Answer => send_queue.rpcs.answered(handshake::decode("a response", frame.payload)?),
            FrameKind::Heartbeat => {}
            FrameKind::GoAway => {
                send_queue.close_after_goodbye(&"the node is shutting down".into());
                return Err(ConnectionError::GoAway);
            }
            other => return Err(ConnectionError::Misplaced(other)),
        }
        frames += 1;
    }
    Ok(frames)
}

/// Exponential backoff between attempts to connect.
struct Backoff {
    next_ms: u64,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { next_ms: PAUSE_MIN_MS }
    }
}

impl Backoff {
    /// The next pause: between half of its length and all of it, so that nodes that wait for the same peer do
    /// not connect at the same time.
    fn next(&mut self) -> Duration {
        let pause_ms = self.next_ms;
        self.next_ms = (pause_ms * 2).min(PAUSE_MAX_MS);
        Duration::from_millis(pause_ms / 2 + time::seed() % (pause_ms / 2 + 1))
    }

    /// Limits the length of the next pause.
    fn shorten(&mut self, pause_max_ms: u64) {
        self.next_ms = self.next_ms.min(pause_max_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_limit() {
        let mut backoff = Backoff::default();
        for limit in [50, 100, 200, 400, 800, 1_000, 1_000] {
            let pause = backoff.next().as_millis() as u64;
            assert!((limit / 2..=limit).contains(&pause), "{pause} of {limit}");
        }
        backoff.shorten(200);
        for limit in [200, 400] {
            assert!((limit / 2..=limit).contains(&(backoff.next().as_millis() as u64)));
        }
    }
}

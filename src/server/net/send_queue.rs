//! The send queue of a connection.
//!
//! A thread that queues something also writes it, if no other thread is writing: handing it to a task would
//! cost more than the write. What is queued during a write goes out together in the next one, and messages of
//! all groups share frames. When the socket accepts no more, or more keeps coming, the connection's pump task
//! writes the rest.
//!
//! Promises: data is sent in the order in which it was queued; senders never wait; the queue is limited in
//! bytes, and messages over the limit are dropped and counted. When the connection ends, requests that are
//! still queued fail as not sent, and the result of all others is unknown; unless the peer has sent a
//! farewell, which means that it accepted none of them.
//!
//! Must never report a request as not sent once it was taken out of the queue to be written.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::counters::Traffic;
use super::frame::{self, FrameKind};
use super::handshake::AgeFrame;
use super::rpc::{Answer, AnswerFrame, AskFrame, ENVELOPE_BYTES, InFlightLimits, PendingRpcs, RpcError};
use super::socket::ConnectionError;
use super::stream::PeerStream;
use super::wire;
use crate::id::GroupId;
use crate::raft::message::PeerMessage;
use crate::time::Clock;

/// Bytes that one write takes out of the queue, about.
const WRITE_BYTES: usize = 1 << 20;
/// A frame of messages ends before it grows over this size, so that the peer can start to handle it.
const FRAME_BYTES: usize = 256 << 10;
/// Writes by a thread that queued something, before the pump takes over.
const TURNS_MAX: usize = 2;
/// A larger buffer is not kept for the next write.
const SPARE_BYTES_MAX: usize = 256 << 10;
/// Memory that an element of the queue takes besides its data, about.
const OUT_BYTES: usize = 128;

/// An element of the send queue.
#[derive(Debug)]
pub(super) enum Outgoing {
    Message(GroupId, PeerMessage),
    Ask {
        id: u64,
        request: Bytes,
    },
    Answer {
        id: u64,
        answer: Answer,
    },
    Heartbeat,
    /// All accepted requests are answered, and no more are accepted.
    GoAway,
    /// This node's increased rollback counter.
    Age(u64),
}

impl Outgoing {
    fn bytes(&self) -> usize {
        match self {
            Outgoing::Message(_, message) => wire::bytes_of(message),
            Outgoing::Ask { request, .. } => OUT_BYTES + request.len(),
            Outgoing::Answer { answer: Answer::Given(bytes), .. } => OUT_BYTES + bytes.len(),
            Outgoing::Answer { answer: Answer::Refused(text) | Answer::Lost(text), .. } => {
                OUT_BYTES + text.len()
            }
            Outgoing::Heartbeat | Outgoing::GoAway | Outgoing::Age(_) => OUT_BYTES,
        }
    }
}

/// Why something was not queued.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NotQueued {
    #[error("{bytes} bytes are queued already, and the limit is {bytes_max}: try again later")]
    Full { bytes: usize, bytes_max: usize },
    #[error("{0}")]
    Closed(Arc<str>),
}

/// The send queue of a connection. See the module's documentation.
pub(super) struct SendQueue {
    /// Requests sent on this connection that wait for a response.
    pub(super) rpcs: PendingRpcs,
    traffic: Arc<Traffic>,
    queue_bytes_max: usize,
    state: Mutex<State>,
    /// Wakes the pump when it has something to write.
    pump: Notify,
}

#[derive(Default)]
struct State {
    phase: Phase,
    queue: VecDeque<Outgoing>,
    queued_bytes: usize,
    /// Whether a thread is writing: the one that took the last turn, or the pump with the bytes in `left`.
    writing: bool,
    /// Bytes that the socket did not accept, for the pump.
    left: Option<BytesMut>,
    /// Whether anything was written since the last check for a keepalive.
    wrote: bool,
    /// Buffers to reuse for the next turn.
    spare: (VecDeque<Outgoing>, BytesMut),
}

#[derive(Default)]
enum Phase {
    /// There is no connection yet.
    #[default]
    Waiting,
    /// Frames with payloads up to `bytes_max` may be written.
    Open { stream: Arc<PeerStream>, bytes_max: usize },
    /// Nothing more is sent, for this reason.
    Closed(Arc<str>),
}

/// One write: the elements, and the socket.
struct SocketWrite {
    stream: Arc<PeerStream>,
    bytes_max: usize,
    batch: VecDeque<Outgoing>,
    buffer: BytesMut,
}

impl SendQueue {
    /// Creates an empty queue without a connection.
    pub(super) fn new(queue_bytes_max: usize, bounds: InFlightLimits, traffic: Arc<Traffic>) -> SendQueue {
        SendQueue {
            rpcs: PendingRpcs::new(bounds),
            traffic,
            queue_bytes_max,
            state: Mutex::default(),
            pump: Notify::new(),
        }
    }

    /// Starts to write to a connection, in frames with payloads up to `bytes_max`; unless the queue was
    /// closed.
    pub(super) fn open(&self, stream: Arc<PeerStream>, bytes_max: usize) {
        let mut state = self.state.lock();
        if matches!(state.phase, Phase::Waiting) {
            state.phase = Phase::Open { stream, bytes_max };
        }
        drop(state);
        self.flush();
    }

    /// Queues messages, which are sent with the next `flush`. Those over the limit are dropped and counted.
    pub(super) fn queue(&self, messages: impl IntoIterator<Item = (GroupId, PeerMessage)>) {
        let mut dropped = 0;
        let mut state = self.state.lock();
        for (group, message) in messages {
            if state.push(Outgoing::Message(group, message), self.queue_bytes_max).is_err() {
                dropped += 1;
            }
        }
        drop(state);
        self.traffic.dropped(dropped);
    }

    /// Queues one element, and sends what can be sent.
    pub(super) fn push(&self, out: Outgoing) -> Result<(), NotQueued> {
        self.state.lock().push(out, self.queue_bytes_max)?;
        self.flush();
        Ok(())
    }

    /// Removes a request from the queue. Returns false if it is no longer there: then it may have been sent.
    pub(super) fn withdraw(&self, ask: u64) -> bool {
        let mut state = self.state.lock();
        let found = state.queue.iter().position(|out| matches!(out, Outgoing::Ask { id, .. } if *id == ask));
        let Some(at) = found else { return false };
        let out = state.queue.remove(at).expect("the position was just found");
        state.queued_bytes -= out.bytes();
        true
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state.lock().phase, Phase::Closed(_))
    }

    /// Bytes that are not written yet.
    pub(super) fn queued_bytes(&self) -> usize {
        let state = self.state.lock();
        state.queued_bytes + state.left.as_ref().map_or(0, BytesMut::len)
    }

    /// Whether everything queued has been passed to the system, or cannot be.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.writing && (state.queue.is_empty() || !matches!(state.phase, Phase::Open { .. }))
    }

    /// Writes what is queued, unless another thread is writing already.
    pub(super) fn flush(&self) {
        for _ in 0..TURNS_MAX {
            let Some(write) = self.take_turn() else { return };
            if !self.write(write) {
                return;
            }
        }
        if !self.state.lock().queue.is_empty() {
            self.pump.notify_one();
        }
    }

    /// Takes the elements of the next write; `None` if a thread is writing, or there is nothing to write.
    fn take_turn(&self) -> Option<SocketWrite> {
        let mut state = self.state.lock();
        if state.writing || state.queue.is_empty() {
            return None;
        }
        let Phase::Open { stream, bytes_max } = &state.phase else { return None };
        let (stream, bytes_max) = (stream.clone(), *bytes_max);
        let (mut batch, buffer) = std::mem::take(&mut state.spare);
        if state.queued_bytes <= WRITE_BYTES {
            std::mem::swap(&mut batch, &mut state.queue);
            state.queued_bytes = 0;
        } else {
            let mut bytes = 0;
            while bytes < WRITE_BYTES
                && let Some(out) = state.queue.pop_front()
            {
                bytes += out.bytes();
                batch.push_back(out);
            }
            state.queued_bytes -= bytes;
        }
        (state.writing, state.wrote) = (true, true);
        Some(SocketWrite { stream, bytes_max, batch, buffer })
    }

    /// Writes a turn as far as the socket accepts it. Returns true if that was everything: then any thread
    /// may write next. Otherwise the pump writes the rest.
    fn write(&self, write: SocketWrite) -> bool {
        let SocketWrite { stream, bytes_max, mut batch, mut buffer } = write;
        let mut packer =
            Packer { out: &mut buffer, bytes_max, open: None, rpcs: &self.rpcs, traffic: &self.traffic };
        batch.drain(..).for_each(|out| packer.put(out));
        packer.end_messages();
        self.traffic.sent(buffer.len());
        match write_some(&stream, &mut buffer) {
            Ok(true) => {
                self.end_turn(batch, buffer);
                true
            }
            Ok(false) => {
                self.state.lock().left = Some(buffer);
                self.pump.notify_one();
                false
            }
            Err(error) => {
                self.close(&ConnectionError::Io(error).to_string().into());
                false
            }
        }
    }

    fn end_turn(&self, batch: VecDeque<Outgoing>, mut buffer: BytesMut) {
        buffer.clear();
        let mut state = self.state.lock();
        state.writing = false;
        if buffer.capacity() <= SPARE_BYTES_MAX {
            state.spare = (batch, buffer);
        }
    }

    /// Writes what the sending threads have left. Returns when the connection ends.
    pub(super) async fn pump(&self) -> ConnectionError {
        loop {
            if let Err(trouble) = self.write_on().await {
                return trouble;
            }
            self.pump.notified().await;
        }
    }

    /// Writes until the pump has nothing left to write.
    async fn write_on(&self) -> Result<(), ConnectionError> {
        loop {
            let (stream, left) = {
                let mut state = self.state.lock();
                match &state.phase {
                    Phase::Open { stream, .. } => (stream.clone(), state.left.take()),
                    Phase::Waiting => return Ok(()),
                    Phase::Closed(why) => return Err(ConnectionError::Ended(why.clone())),
                }
            };
            if let Some(mut left) = left {
                while !write_some(&stream, &mut left)? {
                    stream.writable().await?;
                }
                self.end_turn(VecDeque::new(), left);
            }
            let Some(write) = self.take_turn() else { return Ok(()) };
            self.write(write);
            // Lets other tasks on this thread run.
            tokio::task::yield_now().await;
        }
    }

    /// Sends a keepalive when nothing else was sent for a while. Returns when nothing has arrived for too
    /// long.
    pub(super) async fn heartbeat(
        &self,
        beat_ms: u64,
        quiet_ms_max: u64,
        life: &LastReceived,
    ) -> ConnectionError {
        let mut ticks = tokio::time::interval(Duration::from_millis(beat_ms));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_ms = life.clock.now().monotonic_ms;
        loop {
            ticks.tick().await;
            let now_ms = life.clock.now().monotonic_ms;
            if now_ms - last_ms > quiet_ms_max / 2 {
                // This process was paused: data that arrived meanwhile is not read yet.
                life.heard();
            }
            last_ms = now_ms;
            let waited_ms = life.quiet_ms();
            if waited_ms > quiet_ms_max {
                return ConnectionError::Quiet { waited_ms };
            }
            let idle = {
                let mut state = self.state.lock();
                !std::mem::take(&mut state.wrote) && !state.writing
            };
            // A full queue needs no keepalive.
            if idle && let Err(NotQueued::Closed(why)) = self.push(Outgoing::Heartbeat) {
                return ConnectionError::Ended(why);
            }
        }
    }

    /// Closes the queue. Queued requests fail as not sent; the result of those sent before is unknown.
    pub(super) fn close(&self, why: &Arc<str>) {
        self.end(why, RpcError::Unknown);
    }

    /// Closes the queue after the peer's farewell: the peer did not accept the requests that it has not
    /// answered.
    pub(super) fn close_after_goodbye(&self, why: &Arc<str>) {
        self.end(why, RpcError::Refused);
    }

    /// Closes the queue. Requests that were sent fail with the error `unanswered`.
    fn end(&self, why: &Arc<str>, unanswered: fn(String) -> RpcError) {
        let queue = {
            let mut state = self.state.lock();
            let before = std::mem::replace(&mut state.phase, Phase::Closed(why.clone()));
            if matches!(before, Phase::Closed(_)) {
                return;
            }
            (state.queued_bytes, state.left) = (0, None);
            std::mem::take(&mut state.queue)
        };
        let mut dropped = 0;
        for out in queue {
            match out {
                Outgoing::Ask { id, .. } => self.rpcs.finish(id, Err(RpcError::NotSent(why.to_string()))),
                Outgoing::Message(..) => dropped += 1,
                Outgoing::Answer { .. } | Outgoing::Heartbeat | Outgoing::GoAway | Outgoing::Age(_) => {}
            }
        }
        self.traffic.dropped(dropped);
        self.pump.notify_one();
        self.rpcs.give_up(|| unanswered(why.to_string()));
    }
}

impl State {
    fn push(&mut self, out: Outgoing, bytes_max: usize) -> Result<(), NotQueued> {
        if let Phase::Closed(why) = &self.phase {
            return Err(NotQueued::Closed(why.clone()));
        }
        let bytes = out.bytes();
        // A single element may be larger: frames have a limit of their own.
        if self.queued_bytes > 0 && self.queued_bytes + bytes > bytes_max {
            return Err(NotQueued::Full { bytes: self.queued_bytes, bytes_max });
        }
        self.queued_bytes += bytes;
        self.queue.push_back(out);
        Ok(())
    }
}

/// Writes as much as the socket accepts. Returns true if that was everything.
fn write_some(stream: &PeerStream, buffer: &mut BytesMut) -> io::Result<bool> {
    let mut written = 0;
    let all = loop {
        if written == buffer.len() {
            break true;
        }
        match stream.try_write(&buffer[written..]) {
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    };
    if !all {
        bytes::Buf::advance(buffer, written);
    }
    Ok(all)
}

/// Packs the elements of the queue into frames.
struct Packer<'a> {
    out: &'a mut BytesMut,
    bytes_max: usize,
    /// The current frame of messages, which may take more, and the number of its rows.
    open: Option<(frame::OpenFrame, usize)>,
    rpcs: &'a PendingRpcs,
    traffic: &'a Traffic,
}

impl Packer<'_> {
    fn put(&mut self, out: Outgoing) {
        match out {
            Outgoing::Message(group, message) => self.put_message(group, message),
            Outgoing::Ask { id, request } if request.len() + ENVELOPE_BYTES > self.bytes_max => {
                let problem = format!("its size is {} bytes", request.len());
                let text =
                    format!("{problem}, and the peer accepts frames of {} bytes at most", self.bytes_max);
                self.rpcs.finish(id, Err(RpcError::NotSent(text)));
            }
            Outgoing::Ask { id, request } => self.put_frame(FrameKind::Ask, &AskFrame { id, request }),
            Outgoing::Answer { id, answer } => {
                let answer = Some(self.fitting(answer));
                self.put_frame(FrameKind::Answer, &AnswerFrame { id, answer });
            }
            Outgoing::Heartbeat => self.put_frame(FrameKind::Heartbeat, &()),
            Outgoing::GoAway => self.put_frame(FrameKind::GoAway, &()),
            Outgoing::Age(age) => self.put_frame(FrameKind::Age, &AgeFrame { age }),
        }
    }

    fn put_frame(&mut self, kind: FrameKind, message: &impl prost::Message) {
        self.end_messages();
        frame::put(self.out, kind, message);
        self.traffic.frame_sent();
    }

    /// Replaces a response that is too large with an error.
    fn fitting(&self, answer: Answer) -> Answer {
        match answer {
            Answer::Given(bytes) if bytes.len() + ENVELOPE_BYTES > self.bytes_max => Answer::Lost(format!(
                "the response has {} bytes, and the requesting node accepts frames of {} bytes at most",
                bytes.len(),
                self.bytes_max
            )),
            answer => answer,
        }
    }

    fn put_message(&mut self, group: GroupId, message: PeerMessage) {
        if wire::bytes_of(&message) <= self.bytes_max && wire::rows_of(&message) <= wire::ROWS_MAX {
            return self.put_piece(group, message);
        }
        match wire::cut(message, self.bytes_max) {
            Ok(pieces) => pieces.into_iter().for_each(|piece| self.put_piece(group, piece)),
            Err(error) => self.unsendable(group, &error),
        }
    }

    /// Puts a message that fits into a frame.
    fn put_piece(&mut self, group: GroupId, message: PeerMessage) {
        let (bytes, more) = (wire::bytes_of(&message), wire::rows_of(&message));
        let aim = self.bytes_max.min(FRAME_BYTES);
        let full = self.open.as_ref().is_some_and(|(open, rows)| {
            open.payload_bytes(self.out) + bytes > aim || rows + more > wire::ROWS_MAX
        });
        if full {
            self.end_messages();
        }
        let (_, rows) = self.open.get_or_insert_with(|| (frame::begin(self.out), 0));
        *rows += more;
        if let Err(error) = wire::put(self.out, group, message) {
            self.unsendable(group, &error);
        }
    }

    fn unsendable(&self, group: GroupId, error: &wire::Unsendable) {
        tracing::error!(%group, %error, "dropped a message to a peer, because it cannot be sent");
        self.traffic.dropped(1);
    }

    fn end_messages(&mut self) {
        if let Some((open, _)) = self.open.take() {
            open.end(self.out, FrameKind::Messages);
            self.traffic.frame_sent();
        }
    }
}

/// Measures how long nothing has arrived on a connection.
pub(super) struct LastReceived {
    clock: Clock,
    heard_ms: AtomicU64,
}

impl LastReceived {
    /// Starts the measurement now.
    pub(super) fn new(clock: Clock) -> LastReceived {
        LastReceived { clock, heard_ms: AtomicU64::new(clock.now().monotonic_ms) }
    }

    /// Records that data has arrived.
    pub(super) fn heard(&self) {
        self.heard_ms.store(self.clock.now().monotonic_ms, Ordering::Relaxed);
    }

    /// Milliseconds since data last arrived.
    pub(super) fn quiet_ms(&self) -> u64 {
        self.clock.now().monotonic_ms.saturating_sub(self.heard_ms.load(Ordering::Relaxed))
    }
}

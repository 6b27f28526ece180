//! Watches of machines without a replica here: repeatedly asks a node that has one for the next events.
//!
//! Each request names the next revision, and its answer the one after it. So a lost answer or a failed node
//! costs a request, but no event. The promises of local watches hold here too.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::Notify;

use super::{MachineId, SourceUpdate, Staleness, WatchServer};
use crate::error::Error;
use crate::id::Revision;
use crate::machine::event::Event;
use crate::node::rpc::{RpcMethod, RpcResult, WatchPoll, WatchPollResponse};
use crate::watch::{RevisionEvents, Selection};

/// How long the other node waits for events, in milliseconds.
const WAIT_MS: u64 = 5_000;

/// Additional time for the other node's answer.
const ANSWER_MARGIN: Duration = Duration::from_secs(10);

/// Approximate bytes of events in an answer: whole revisions, at least one.
const ANSWER_BYTES: usize = 256 << 10;

/// Pause after no node has answered.
const PAUSE: Duration = Duration::from_millis(200);

/// How often all nodes are asked without an answer before the watch ends.
const ROUNDS_MAX: u32 = 25;

/// A watch of a machine without a replica here.
pub(in crate::node) struct RemoteWatch {
    server: Arc<WatchServer>,
    machine: String,
    machine_id: MachineId,
    selection: Selection,
    /// The next revision to return.
    pub(super) next: Revision,
    buffered: VecDeque<RevisionEvents>,
    /// The revision after those in `buffered`.
    after_buffered: Revision,
    /// Notified to request progress.
    pub(super) asked: Arc<Notify>,
    /// Whether progress was requested.
    progress_wanted: bool,
    /// How often all nodes are asked without an answer.
    rounds_max: u32,
}

impl RemoteWatch {
    /// Starts a watch at a node that has a replica.
    ///
    /// # Errors
    /// See [`Node::watch`](crate::Node::watch).
    pub async fn begin(
        server: Arc<WatchServer>,
        machine: &str,
        machine_id: MachineId,
        selection: Selection,
        from: Option<Revision>,
        staleness: Staleness,
    ) -> Result<RemoteWatch, Error> {
        let next = from.unwrap_or_default();
        let mut watch = RemoteWatch {
            server,
            machine: machine.to_owned(),
            machine_id,
            selection,
            next,
            buffered: VecDeque::new(),
            after_buffered: next,
            asked: Arc::default(),
            progress_wanted: false,
            rounds_max: ROUNDS_MAX,
        };
        let answer = watch.ask(0).await?;
        if let Staleness::Waits = staleness {
            watch.rounds_max = u32::MAX;
        }
        if next == Revision::default() {
            // The watch starts now: the answer names its first revision.
            watch.next = answer.begun();
        }
        watch.take(answer);
        Ok(watch)
    }

    /// Waits for the next update. Cancel safe: none is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<SourceUpdate, Error> {
        loop {
            if let Some(revised) = self.buffered.pop_front() {
                self.next = revised.revision.next();
                return Ok(SourceUpdate::Events(revised));
            }
            self.next = self.next.max(self.after_buffered);
            if self.asked.notified().now_or_never().is_some() {
                self.progress_wanted = true;
            }
            let asked = self.asked.clone();
            let wait_ms = if self.progress_wanted { 0 } else { WAIT_MS };
            let answer = tokio::select! {
                answer = self.ask(wait_ms) => answer?,
                // Ask again, this time without waiting for events.
                () = asked.notified() => {
                    self.progress_wanted = true;
                    continue;
                }
            };
            let complete = answer.complete;
            self.take(answer);
            if self.buffered.is_empty() && complete && std::mem::take(&mut self.progress_wanted) {
                self.next = self.next.max(self.after_buffered);
                return Ok(SourceUpdate::Progress(Revision(self.next.0 - 1)));
            }
        }
    }

    fn take(&mut self, answer: WatchPollResponse) {
        self.after_buffered = self.after_buffered.max(answer.next());
        self.buffered = answer.revised().filter(|revised| revised.revision >= self.next).collect();
    }

    /// Asks the nodes that have a replica, one after another.
    async fn ask(&self, wait_ms: u64) -> Result<WatchPollResponse, Error> {
        let mut last = Error::Unavailable(format!("no other node has a replica of {:?}", self.machine));
        for round in 0..self.rounds_max {
            if round > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            let machine = self.server.router.find(&self.machine).await?;
            self.machine_id.check(&machine.record)?;
            for node in self.server.peers.replicas_elsewhere(&machine.record) {
                let mut words = WatchPoll::new(&self.machine, &self.selection, self.next, wait_ms);
                words.machine_id = self.machine_id.to_string();
                let timeout = Duration::from_millis(wait_ms) + ANSWER_MARGIN;
                match self.server.router.ask(node, RpcMethod::Watch(words), timeout).await {
                    Ok(answer) => return answer.watched(),
                    Err(
                        why @ (Error::NotLeader { .. }
                        | Error::Unavailable(_)
                        | Error::Unknown(_)
                        | Error::DeadlineExceeded(_)),
                    ) => {
                        last = why;
                    }
                    Err(why) => return Err(why),
                }
            }
        }
        Err(Error::Unavailable(format!(
            "no node with a replica of {:?} answers: {last}; resume the watch from the next revision",
            self.machine
        )))
    }
}

impl WatchServer {
    /// Answers another node's request for the next events of a watch.
    pub async fn watch_for_other(self: &Arc<Self>, words: WatchPoll) -> Result<RpcResult, Error> {
        let found = self.find(&words.machine, MachineId::parse(&words.machine_id)).await?;
        if found.is_read_elsewhere() || found.serving().is_err() {
            return Err(Error::NotLeader { leader: None });
        }
        let mut watch = self.watch_here(&found, words.selection()?, words.from(), Staleness::Ends).await?;
        let begun = watch.first;
        let (mut revisions, mut bytes, mut next, mut complete) = (Vec::new(), 0, begun, false);
        let wait = Duration::from_millis(words.wait_ms.min(WAIT_MS));
        let mut over = std::pin::pin!(tokio::time::sleep(wait));
        let mut leaves = std::pin::pin!(self.lifecycle.request_tracker.draining_started());
        while !complete && bytes < ANSWER_BYTES {
            let word = tokio::select! {
                biased;
                word = watch.next() => word?,
                () = leaves.as_mut() => return Err(Error::NotLeader { leader: None }),
                () = over.as_mut(), if revisions.is_empty() => {
                    over.as_mut().set(tokio::time::sleep(ANSWER_MARGIN));
                    watch.asker.want_progress();
                    continue;
                }
            };
            match word {
                SourceUpdate::Events(revised) => {
                    if revisions.is_empty() {
                        // Add the other events that there are, up to a progress report.
                        watch.asker.want_progress();
                    }
                    next = revised.revision.next();
                    let size = |event: &Event| event.key.len() + event.value.len() + 64;
                    bytes += revised.events.iter().map(size).sum::<usize>();
                    revisions.push(revised);
                }
                SourceUpdate::Progress(revision) => (next, complete) = (revision.next(), true),
            }
        }
        Ok(RpcResult::Watched(WatchPollResponse::new(begun, revisions, next, complete)))
    }
}

//! The streams of live queries that gRPC and HTTP share: rights, tokens, limits, heartbeats and upgrades.
//!
//! Promises: every round uses the caller's present rights and roles, and calls that were encoded for the
//! module that runs them. A round begins only when the client can take its update, so no old answer waits.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior};

use super::auth::{Caller, RightsChanges};
use super::{ServiceContext, Stopping};
use crate::error::Error;
use crate::id::Index;
use crate::interface::{Function, FunctionKind};
use crate::limit::Permit;
pub(super) use crate::messages::live::CALLS_MAX;
use crate::messages::live::{LiveAnswer, LiveUpdate};
use crate::node::watches::MachineId;
use crate::node::{
    AcceptedEncodings, AnswerSyntax, EncodedUpdate, LiveCall, LiveFeed, LivePermit, UpdateEncoder,
};
use crate::time::Clock;

const CALL_BYTES_MAX: usize = 64 << 10;
const HASH_BYTES_MAX: usize = 64;
const REFRESH_MS_MIN: u64 = 100;
const REFRESH_MS_MAX: u64 = 86_400_000;
/// The most refreshes a second in a stream of an end user or an anonymous caller.
const STRANGER_REFRESH_RATE_MAX: f64 = 10.0;
/// A client that takes no update for this long loses its stream.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time between two updates, also during a slow query.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(4);
const CHECK_INTERVAL_NS: u64 = 2_500_000_000;

/// Checks a call's arguments against a function, and returns the machine's input.
pub(super) type Encode = Box<dyn Fn(&Function) -> Result<Bytes, Error> + Send + Sync>;

pub(super) enum CallInput {
    Function { name: String, encode: Encode },
    Bytes(Bytes),
}

pub(super) struct StreamCall {
    pub input: CallInput,
    pub syntax: AnswerSyntax,
    /// The hash of the answer that the client has; empty if it has none.
    pub hash: String,
    pub refresh_ms: Option<u64>,
}

pub(super) struct StreamRequest {
    pub machine: String,
    pub calls: Vec<StreamCall>,
    /// The position of an earlier stream, or empty.
    pub after: String,
    pub min_index: Index,
    pub accepted: AcceptedEncodings,
}

/// An open stream. Its rounds run in a task of their own, because other streams may wait for their results.
pub(super) struct LiveStream {
    updates: mpsc::Receiver<Box<EncodedUpdate>>,
    /// Asks the task for one update.
    demand: Arc<Notify>,
    has_asked: bool,
    task: JoinHandle<Error>,
    machine_id: MachineId,
    /// The last update, without its answers.
    progress: LiveUpdate,
    heartbeat: Interval,
    /// The task owns them, so that they end with it.
    permits: Weak<StreamPermits>,
    feed_permit: Weak<Mutex<Option<Permit>>>,
}

type StreamPermits = Mutex<Option<(LivePermit, Option<Permit>)>>;

impl LiveStream {
    /// Opens a stream, and returns its first update. It takes over the room and the runs of a `replaced` one.
    pub async fn open(
        context: &Arc<ServiceContext>,
        caller: Caller,
        request: StreamRequest,
        replaced: Option<LiveStream>,
    ) -> Result<(LiveStream, EncodedUpdate), Error> {
        if let Some(permits) = replaced.as_ref().and_then(|replaced| replaced.permits.upgrade()) {
            *permits.lock() = None;
        }
        if let Some(permit) = replaced.as_ref().and_then(|replaced| replaced.feed_permit.upgrade()) {
            *permit.lock() = None;
        }
        let machine = request.machine.clone();
        let opened = Box::pin(LiveStream::begin(context, caller.clone(), request)).await;
        opened.map_err(|why| caller.redact(&context.node, &machine, why))
    }

    async fn begin(
        context: &Arc<ServiceContext>,
        caller: Caller,
        StreamRequest { machine, calls, after, min_index, accepted }: StreamRequest,
    ) -> Result<(LiveStream, EncodedUpdate), Error> {
        let node = &context.node;
        let rights = RightsChanges::new(node, &caller);
        caller.check_known(node, &machine)?;
        check_calls(&calls)?;
        node.check_majority()?;
        let of_user = if caller.is_stranger() { None } else { caller.count_watch(node)? };
        let _permits =
            Arc::new(Mutex::new(Some((caller.through(node).count_subscriptions(calls.len())?, of_user))));
        let mut encoder = caller.through(node).update_encoder(&machine, accepted);
        calls.iter().for_each(|call| encoder.add_call(call.syntax, &call.hash));
        let feed = caller.through(node).live(&machine, &after, min_index).await?;
        let (machine_id, permits, feed_permit) =
            (feed.machine_id(), Arc::downgrade(&_permits), feed.permit());
        let mut rounds = Box::new(StreamRounds {
            context: context.clone(),
            caller,
            machine,
            calls,
            feed,
            encoder,
            admitted: Vec::new(),
            rejected: Vec::new(),
            rules_revision: 0,
            is_throttled: false,
            demand: Arc::default(),
            is_asked: false,
            since_check: Clock::start(),
            _permits,
        });
        let first = rounds.first().await?;
        let (demand, (sender, updates)) = (rounds.demand.clone(), mpsc::channel(1));
        let task = tokio::spawn(rounds.serve(rights, sender, context.stopping()));
        let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeat.reset();
        let progress = progress_of(&first.update);
        Ok((
            LiveStream {
                updates,
                demand,
                has_asked: false,
                task,
                machine_id,
                progress,
                heartbeat,
                permits,
                feed_permit,
            },
            first,
        ))
    }

    pub fn machine_id(&self) -> MachineId {
        self.machine_id
    }

    /// Waits for the next update. Cancel safe. It must not be called again after an error.
    pub async fn next(&mut self) -> Result<EncodedUpdate, Error> {
        if !std::mem::replace(&mut self.has_asked, true) {
            self.demand.notify_one();
            // A slow client gets the answer that it has missed before a heartbeat.
            self.heartbeat.reset();
        }
        let received = tokio::select! {
            biased;
            received = self.updates.recv() => received,
            _ = self.heartbeat.tick() => {
                return Ok(EncodedUpdate { update: self.progress.clone(), encodings: Vec::new() });
            }
        };
        let Some(update) = received else {
            let failed = |_| Error::Unavailable("the live queries have failed: subscribe again".into());
            return Err((&mut self.task).await.unwrap_or_else(failed));
        };
        self.has_asked = false;
        self.progress = progress_of(&update.update);
        Ok(*update)
    }
}

impl Drop for LiveStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn progress_of(update: &LiveUpdate) -> LiveUpdate {
    LiveUpdate { position: update.position.clone(), is_reset: false, answers: Vec::new(), ..*update }
}

fn check_calls(calls: &[StreamCall]) -> Result<(), Error> {
    if !(1..=CALLS_MAX).contains(&calls.len()) {
        let count = calls.len();
        return Err(Error::Invalid(format!(
            "a stream takes 1 to {CALLS_MAX} calls, and this one has {count}"
        )));
    }
    match calls.iter().map(|call| call.hash.len()).find(|bytes| *bytes > HASH_BYTES_MAX) {
        None => Ok(()),
        Some(bytes) => Err(Error::Invalid(format!(
            "a hash has {bytes} bytes, the limit is {HASH_BYTES_MAX}: send that of an earlier answer, or none"
        ))),
    }
}

/// The state of a stream's task.
struct StreamRounds {
    context: Arc<ServiceContext>,
    caller: Caller,
    machine: String,
    calls: Vec<StreamCall>,
    feed: LiveFeed,
    encoder: UpdateEncoder,
    /// For each call of the feed: its position in `calls`, and its request.
    admitted: Vec<(usize, Bytes)>,
    /// The errors of the other calls, until they are sent.
    rejected: Vec<LiveAnswer>,
    /// The revision of the rules before the calls were last checked.
    rules_revision: u64,
    /// Whether a call was rejected only for now, because the caller has caused too many crashes.
    is_throttled: bool,
    demand: Arc<Notify>,
    /// Whether the client waits for an update.
    is_asked: bool,
    /// Runs since the last check of the majority and of throttled calls.
    since_check: Clock,
    _permits: Arc<StreamPermits>,
}

impl StreamRounds {
    /// Runs the first round. Only its crashes count against a stranger, who does not cause the later runs.
    async fn first(&mut self) -> Result<EncodedUpdate, Error> {
        let node = self.caller.through(&self.context.node);
        loop {
            self.admit().await?;
            let Some(update) = self.authorized_round().await? else { continue };
            for answer in update.answers.iter().filter(|it| matches!(it.outcome, Err(Error::Guest(_)))) {
                node.count_crash(&self.machine, &self.admitted[answer.call].1);
            }
            let update = self.complete(update);
            return self.encoder.encode(update).await;
        }
    }

    /// Sends updates until the stream ends, and returns why it has.
    async fn serve(
        mut self: Box<Self>,
        mut rights: RightsChanges,
        updates: mpsc::Sender<Box<EncodedUpdate>>,
        mut stopping: Stopping,
    ) -> Error {
        loop {
            let result = tokio::select! {
                biased;
                () = &mut stopping => Err(stopped()),
                result = self.step(&mut rights, &updates) => result,
            };
            if let Err(why) = result {
                return self.caller.redact(&self.context.node, &self.machine, why);
            }
            // Under steady writes, a step may never wait.
            tokio::task::yield_now().await;
        }
    }

    async fn step(
        &mut self,
        rights: &mut RightsChanges,
        updates: &mpsc::Sender<Box<EncodedUpdate>>,
    ) -> Result<(), Error> {
        if !self.is_asked && tokio::time::timeout(SEND_TIMEOUT, self.demand.notified()).await.is_err() {
            return Err(Error::Unavailable(format!(
                "the client took no answer for {SEND_TIMEOUT:?}: resume"
            )));
        }
        self.is_asked = true;
        let has_new_rules = tokio::select! {
            biased;
            () = rights.changed() => true,
            () = self.feed.changed() => rights.changed().now_or_never().is_some(),
        };
        let is_check_due = self.since_check.elapsed_ns() >= CHECK_INTERVAL_NS;
        if is_check_due {
            self.since_check = Clock::start();
            // A node that is cut off would report its old state forever.
            self.context.node.check_majority()?;
        }
        if has_new_rules || self.feed.needs_calls() || is_check_due && self.is_throttled {
            Box::pin(self.admit()).await?;
        }
        // Boxed, so that a stream that waits takes little memory.
        if let Some(update) = Box::pin(self.authorized_round()).await? {
            self.is_asked = false;
            let update = self.complete(update);
            let encoded = Box::pin(self.encoder.encode(update)).await?;
            updates.send(Box::new(encoded)).await.map_err(|_| stopped())?;
        }
        Ok(())
    }

    /// Runs a round. It may wait for its turn, so it is repeated if the rules have changed meanwhile.
    async fn authorized_round(&mut self) -> Result<Option<LiveUpdate>, Error> {
        loop {
            let Some(update) = self.feed.round().await? else { return Ok(None) };
            if self.caller.has_expired(&self.context.node) {
                self.caller.check_user(&self.context.node)?;
            }
            if self.context.node.rules_revision() == self.rules_revision {
                return Ok(Some(update));
            }
            self.feed.take_back(&update);
            Box::pin(self.admit()).await?;
        }
    }

    /// Checks and encodes all calls, and passes the good ones to the feed. Fails if the caller has lost the
    /// right to all of them.
    async fn admit(&mut self) -> Result<(), Error> {
        self.rules_revision = self.context.node.rules_revision();
        self.caller.check_known(&self.context.node, &self.machine)?;
        let node = self.caller.through(&self.context.node);
        let (mut admitted, mut rejected, mut calls, mut lost) = (Vec::new(), Vec::new(), Vec::new(), None);
        let mut refresh_rate = 0.0;
        for (position, call) in self.calls.iter().enumerate() {
            let was_admitted = self.admitted.binary_search_by_key(&position, |(other, _)| *other).is_ok();
            let checked = self.count_refreshes(call, &mut refresh_rate);
            let request = match checked.and(self.request_of(call).await) {
                Ok(request) if !was_admitted => node.check_crashes(&self.machine, &request).map(|()| request),
                request => request,
            };
            match request {
                Ok(request) => {
                    admitted.push((position, request.clone()));
                    calls.push(LiveCall { request, hash: call.hash.clone(), refresh_ms: call.refresh_ms });
                }
                Err(why) if !is_about_call(&why) => return Err(why),
                Err(why) => {
                    if was_admitted && matches!(why, Error::Denied(_) | Error::Unauthenticated(_)) {
                        lost = Some(why.clone());
                    }
                    rejected.push(LiveAnswer::new(position, Err(why)));
                }
            }
        }
        if let Some(why) = lost.filter(|_| calls.is_empty()) {
            return Err(why);
        }
        let bytes: usize = calls.iter().map(|call| call.request.len()).sum();
        let bytes_max = self.context.limits.query_bytes_max;
        if bytes as u64 > bytes_max {
            return Err(Error::TooLarge(format!(
                "the calls of the stream have {bytes} bytes, the limit is {bytes_max}: use several streams, \
                 or raise `limits.query_bytes_max`"
            )));
        }
        self.is_throttled = rejected.iter().any(|it| matches!(it.outcome, Err(Error::LimitReached(_))));
        (self.admitted, self.rejected) = (admitted, rejected);
        self.feed.set_calls(node.principal(&self.machine), calls);
        Ok(())
    }

    /// Checks the refresh interval of a call, and adds it to the stream's runs a second.
    fn count_refreshes(&self, call: &StreamCall, rate: &mut f64) -> Result<(), Error> {
        let Some(refresh_ms) = call.refresh_ms else { return Ok(()) };
        if !(REFRESH_MS_MIN..=REFRESH_MS_MAX).contains(&refresh_ms) {
            return Err(Error::Invalid(format!(
                "the refresh interval is {refresh_ms} ms: choose from {REFRESH_MS_MIN} to {REFRESH_MS_MAX}"
            )));
        }
        let sum = *rate + 1_000.0 / refresh_ms as f64;
        if sum > STRANGER_REFRESH_RATE_MAX && self.caller.is_stranger() {
            return Err(Error::Invalid(format!(
                "with this call, the stream would refresh {sum:.1} answers a second, the limit is \
                 {STRANGER_REFRESH_RATE_MAX}: use longer intervals"
            )));
        }
        *rate = sum;
        Ok(())
    }

    /// The machine's input for a call, if the caller may make it.
    async fn request_of(&self, call: &StreamCall) -> Result<Bytes, Error> {
        let (node, machine) = (&self.context.node, &self.machine);
        let request = match &call.input {
            CallInput::Bytes(request) => self.caller.admit_query(node, machine, request.clone()).await?,
            CallInput::Function { name, encode } => {
                let interface = node.module_interface(self.feed.module()).await?.ok_or_else(|| {
                    Error::FailedPrecondition(format!("the machine {machine:?} has no interface: send bytes"))
                })?;
                let (kind, function) = interface.function(name).map_err(Error::NotFound)?;
                if kind != FunctionKind::Query {
                    return Err(Error::Invalid(format!("`{name}` is a command: only a query can be live")));
                }
                self.caller.check_call(node, machine, kind, &function.name)?;
                encode(function)?
            }
        };
        match request.len() {
            ..=CALL_BYTES_MAX => Ok(request),
            bytes => Err(Error::TooLarge(format!(
                "the query has {bytes} bytes, the limit for a live one is {CALL_BYTES_MAX}: ask for less"
            ))),
        }
    }

    /// Turns an update of the feed into one for the client.
    fn complete(&mut self, mut update: LiveUpdate) -> LiveUpdate {
        update.answers.iter_mut().for_each(|answer| answer.call = self.admitted[answer.call].0);
        update.answers.append(&mut self.rejected);
        update.answers.sort_by_key(|answer| answer.call);
        update.answers.retain_mut(|answer| {
            // The hash must not reveal the hidden text either.
            if let Err(why) = &answer.outcome {
                let shown = self.caller.redact(&self.context.node, &self.machine, why.clone());
                *answer = LiveAnswer::new(answer.call, Err(shown));
            }
            std::mem::replace(&mut self.calls[answer.call].hash, answer.hash.clone()) != answer.hash
        });
        update
    }
}

/// Whether an error is the answer of one call. Any other ends the stream.
fn is_about_call(why: &Error) -> bool {
    matches!(
        why,
        Error::Invalid(_)
            | Error::NotFound(_)
            | Error::TooLarge(_)
            | Error::LimitReached(_)
            | Error::FailedPrecondition(_)
            | Error::Denied(_)
            | Error::Unauthenticated(_)
    )
}

fn stopped() -> Error {
    Error::Unavailable("the node is stopping: continue at another node".into())
}

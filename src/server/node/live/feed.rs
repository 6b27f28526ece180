//! One stream of live queries. It follows its machine when the replica moves to or from this node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::relay::is_transient;
use super::subscription::LocalSubscription;
use super::{LiveServer, PROGRESS_INTERVAL};
use crate::error::Error;
use crate::id::{Digest, Index};
use crate::limit::Permit;
use crate::messages::live::LiveUpdate;
use crate::node::rpc::{LiveCall, LivePoll, LiveRound};
use crate::node::watches::MachineId;
use crate::node::work::WorkAccount;

/// How long an open stream waits for a replica that serves it, and the pause between its attempts.
const RETRY_MS_MAX: u64 = 4_000;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The least time between two relayed rounds, each of which sends all calls.
const RELAY_PAUSE: Duration = Duration::from_millis(10);

/// A stream. Its owner alternates between [`round`](Self::round) and [`changed`](Self::changed).
pub(crate) struct LiveFeed {
    server: Arc<LiveServer>,
    /// That of a stranger.
    account: Option<Arc<WorkAccount>>,
    poll: LivePoll,
    machine_id: MachineId,
    module: Digest,
    source: Option<FeedSource>,
    /// Counts the stream as a watch of the machine, or as a relayed one.
    permit: Arc<Mutex<Option<Permit>>>,
    /// Keeps the runs of the former calls until the next round.
    former: Option<LocalSubscription>,
    /// The result of a relayed poll that `round` has yet to return.
    relayed: Option<Result<LiveRound, Error>>,
    is_reset: bool,
    /// When the next update is due even without changes, on the node's clock; 0 before the first.
    progress_at_ms: u64,
}

enum FeedSource {
    Here(LocalSubscription),
    Elsewhere,
}

impl LiveServer {
    /// Opens a stream without calls. `after` is the position of an earlier one, or empty.
    pub async fn open(
        self: &Arc<Self>,
        account: Option<Arc<WorkAccount>>,
        machine: &str,
        after: &str,
        min_index: Index,
    ) -> Result<LiveFeed, Error> {
        let _inside = self.lifecycle.enter()?;
        let (expected, after) = (!after.is_empty()).then(|| parse_position(after)).transpose()?.unzip();
        let found = self.find(machine, expected).await?;
        let incarnation = self.incarnation(&found);
        let is_reset = expected.is_some_and(|expected| expected != incarnation);
        let (after, min_index) = if is_reset { (None, 0) } else { (after, min_index.0) };
        Ok(LiveFeed {
            server: self.clone(),
            account,
            poll: LivePoll { machine: machine.into(), incarnation, after, min_index, ..LivePoll::default() },
            machine_id: MachineId::of(&found.record),
            module: found.module,
            source: None,
            permit: Arc::default(),
            former: None,
            relayed: None,
            is_reset,
            progress_at_ms: 0,
        })
    }
}

/// Reads the incarnation and the index of a position.
fn parse_position(text: &str) -> Result<(u64, u64), Error> {
    let parts = text.split_once('-');
    let parsed = parts.and_then(|(index, id)| u64::from_str_radix(id, 16).ok().zip(index.parse().ok()));
    parsed.ok_or_else(|| {
        let start: String = text.chars().take(64).collect();
        Error::Invalid(format!(
            "{start:?} is not a position of live queries: send a stream's last one, or none"
        ))
    })
}

impl LiveFeed {
    pub fn machine_id(&self) -> MachineId {
        self.machine_id
    }

    /// The permit that a stream releases when it replaces this one.
    pub fn permit(&self) -> Weak<Mutex<Option<Permit>>> {
        Arc::downgrade(&self.permit)
    }

    /// The module for which the calls must be encoded.
    pub fn module(&self) -> Digest {
        self.module
    }

    /// Whether the next round needs [`set_calls`](Self::set_calls) first.
    pub fn needs_calls(&self) -> bool {
        self.poll.module != self.module.0
    }

    /// Sets the calls, and their user as guests see it. The next round returns an update in any case.
    pub fn set_calls(&mut self, user: String, calls: Vec<LiveCall>) {
        (self.poll.user, self.poll.module, self.poll.calls) = (user, self.module.0.to_vec(), calls);
        self.poll.waits = false;
        self.detach();
    }

    /// Takes back an update that was not sent. The next round needs [`set_calls`](Self::set_calls) first.
    pub fn take_back(&mut self, update: &LiveUpdate) {
        self.is_reset |= update.is_reset;
    }

    fn detach(&mut self) {
        self.relayed = None;
        *self.permit.lock() = None;
        if let Some(FeedSource::Here(subscription)) = self.source.take() {
            self.former = Some(subscription);
        }
    }

    /// Waits until a round is due. Cancel safe.
    pub async fn changed(&mut self) {
        match &self.source {
            _ if self.needs_calls() || self.relayed.is_some() => {}
            Some(FeedSource::Here(subscription)) => subscription.changed(self.progress_at_ms).await,
            Some(FeedSource::Elsewhere) => {
                tokio::time::sleep(RELAY_PAUSE).await;
                self.relayed = Some(Box::pin(self.server.poll_elsewhere(&self.poll)).await);
            }
            None => {}
        }
    }

    /// Advances to a recent state. Returns `None` if there is nothing to send, or if the module has changed.
    pub async fn round(&mut self) -> Result<Option<LiveUpdate>, Error> {
        let LiveRound { index, revision, module, answers } = self.round_with_retries().await?;
        self.is_reset |= self.poll.after.is_some_and(|after| index.0 < after);
        (self.poll.after, self.poll.min_index, self.module, self.former) = (Some(index.0), 0, module, None);
        self.poll.has_begun = true;
        let now_ms = self.server.now_ms();
        if self.needs_calls() || answers.is_empty() && self.poll.waits && now_ms < self.progress_at_ms {
            return Ok(None);
        }
        (self.poll.waits, self.progress_at_ms) = (true, now_ms + PROGRESS_INTERVAL.as_millis() as u64);
        for answer in &answers {
            self.poll.calls[answer.call].hash.clone_from(&answer.hash);
        }
        self.server.context.metrics.live.answers.inc_by(answers.len() as u64);
        let position = format!("{index}-{:x}", self.poll.incarnation);
        Ok(Some(LiveUpdate {
            position,
            index,
            revision,
            is_reset: std::mem::take(&mut self.is_reset),
            answers,
        }))
    }

    async fn round_with_retries(&mut self) -> Result<LiveRound, Error> {
        // A client that is only opening its stream tries another node sooner.
        let deadline_ms = if self.progress_at_ms == 0 { 0 } else { self.server.now_ms() + RETRY_MS_MAX };
        loop {
            match self.attempt().await {
                Err(why)
                    if is_transient(&why) && self.server.now_ms() < deadline_ms && !self.is_cut_off() =>
                {
                    self.detach()
                }
                Err(why) if is_transient(&why) => {
                    let name = &self.poll.machine;
                    return Err(Error::Unavailable(format!(
                        "no replica of {name:?} serves live queries: {why}"
                    )));
                }
                result => return result,
            }
            self.poll.waits = false;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether the stream has already waited long enough for its replica's leader.
    fn is_cut_off(&self) -> bool {
        let machine = self.server.router.find_local(&self.poll.machine);
        machine.is_ok_and(|machine| machine.replica().is_some_and(|replica| replica.check_current().is_err()))
    }

    async fn attempt(&mut self) -> Result<LiveRound, Error> {
        self.server.lifecycle.check_alive()?;
        if self.source.is_none() {
            let (source, permit) = Box::pin(self.attach()).await?;
            self.source = Some(source);
            *self.permit.lock() = Some(permit);
        }
        match (&mut self.source, self.relayed.take()) {
            (Some(FeedSource::Here(subscription)), _) => subscription.round(&self.poll).await,
            (_, Some(relayed)) => relayed,
            _ => Box::pin(self.server.poll_elsewhere(&self.poll)).await,
        }
    }

    async fn attach(&self) -> Result<(FeedSource, Permit), Error> {
        let found = self.server.find_same(&self.poll).await?;
        if found.is_read_elsewhere() {
            return Ok((FeedSource::Elsewhere, self.server.begin_relay(&self.poll).await?));
        }
        let (subscription, permit) =
            LocalSubscription::begin(&self.server, &found, &self.poll, self.account.clone()).await?;
        Ok((FeedSource::Here(subscription), permit))
    }
}

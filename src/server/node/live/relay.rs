//! Live queries of machines without a replica here: each round is a request to a node that has one.
//!
//! A request has the whole state of its stream, so a lost answer or a failed node costs only a request.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::subscription::LocalSubscription;
use super::{LiveServer, PROGRESS_INTERVAL};
use crate::error::Error;
use crate::limit::Permit;
use crate::node::replica::machine::Machine;
use crate::node::rpc::{LivePoll, LiveRound, RpcMethod, RpcResult};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node keeps the runs of a poll for the next one.
const LINGER_MS: u64 = 1_000;
/// A stream counts once more for each this many bytes of its poll, which forwarded commands compete with.
const PERMIT_BYTES: usize = 16 << 10;

impl LiveServer {
    /// Counts a stream that this node relays.
    pub(super) async fn begin_relay(&self, poll: &LivePoll) -> Result<Permit, Error> {
        self.relayed.take(1 + poll.encoded_len() / PERMIT_BYTES).map_err(|open| {
            Error::LimitReached(format!(
                "this node relays {open} streams of live queries, the limit is {}: use a node with a replica \
                 (`statehouse machine show`), or raise `limits.remote_watches_max`",
                self.relayed.max()
            ))
        })
    }

    /// Finds the machine of a poll.
    pub(super) async fn find_same(&self, poll: &LivePoll) -> Result<Arc<Machine>, Error> {
        let found = self.find(&poll.machine, Some(poll.incarnation)).await?;
        if self.incarnation(&found) == poll.incarnation {
            return Ok(found);
        }
        Err(Error::Unavailable(format!("the machine {:?} was replaced: subscribe again", poll.machine)))
    }

    /// Asks the nodes with a replica for a round, one after another.
    pub(super) async fn poll_elsewhere(&self, poll: &LivePoll) -> Result<LiveRound, Error> {
        let found = self.find_same(poll).await?;
        let mut last = Error::NotLeader { leader: None };
        if found.is_read_elsewhere() {
            for node in self.peers.replicas_elsewhere(&found.record) {
                match self.router.ask(node, RpcMethod::Live(Box::new(poll.clone())), ANSWER_TIMEOUT).await {
                    Err(why) if is_transient(&why) => last = why,
                    answer => return answer?.live_round(poll),
                }
            }
        }
        Err(last)
    }

    /// Answers the poll of another node.
    pub async fn answer(self: &Arc<Self>, poll: Box<LivePoll>) -> Result<RpcResult, Error> {
        let found = self.find_same(&poll).await?;
        if found.is_read_elsewhere() || found.serving().is_err() {
            return Err(Error::NotLeader { leader: None });
        }
        let deadline_ms = self.now_ms() + if poll.waits { PROGRESS_INTERVAL.as_millis() as u64 } else { 0 };
        let account = self.context.work.of_user(&poll.user);
        let (mut subscription, _permit) = LocalSubscription::begin(self, &found, &poll, account).await?;
        loop {
            let round = subscription.round(&poll).await?;
            if !round.answers.is_empty() || poll.module != round.module.0 || self.now_ms() >= deadline_ms {
                drop(self.lifecycle.spawn(subscription.linger(self.now_ms() + LINGER_MS)));
                return Ok(round.into());
            }
            tokio::task::yield_now().await;
            tokio::select! {
                () = subscription.changed(deadline_ms) => {}
                () = self.lifecycle.request_tracker.draining_started() => {
                    return Err(Error::NotLeader { leader: None });
                }
            }
        }
    }
}

/// Whether a round may succeed at another replica, or a moment later.
pub fn is_transient(why: &Error) -> bool {
    matches!(why, Error::NotLeader { .. } | Error::Unavailable(_) | Error::Unknown(_))
}

//! The rounds of one stream on this node's replica.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::LiveServer;
use super::execution::reserve_resident;
use super::runs::{LiveRun, RoundPosition, SharedRuns, SubscribedCall};
use crate::error::Error;
use crate::id::Index;
use crate::limit::Permit;
use crate::machine::batch::AppliedState;
use crate::machine::versions;
use crate::messages::Consistency;
use crate::messages::live::LiveAnswer;
use crate::node::replica::machine::Machine;
use crate::node::rpc::{LiveCall, LivePoll, LiveRound};
use crate::node::work::WorkAccount;

/// The limit on all answers of a stream together.
const ANSWERS_BYTES_MAX: usize = 4 << 20;
/// Once the runs of a stream take this much memory, its further calls do not run.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// The calls of a stream, with their latest runs.
pub struct LocalSubscription {
    runs: Arc<SharedRuns>,
    calls: Vec<SubscribedCall>,
    /// The index of the last round.
    index: Index,
}

impl LocalSubscription {
    /// Subscribes, and waits until the replica has the state that the first round must see.
    /// The permit counts the stream as one of the machine's watches.
    pub async fn begin(
        server: &Arc<LiveServer>,
        machine: &Arc<Machine>,
        poll: &LivePoll,
        account: Option<Arc<WorkAccount>>,
    ) -> Result<(LocalSubscription, Permit), Error> {
        match machine.read_here(LocalSubscription::subscribe(server, machine, poll, account)).await {
            // The replica is halted, and another one may serve.
            Err(Error::FailedPrecondition(why)) => Err(Error::Unavailable(why)),
            begun => begun,
        }
    }

    async fn subscribe(
        server: &Arc<LiveServer>,
        machine: &Arc<Machine>,
        poll: &LivePoll,
        account: Option<Arc<WorkAccount>>,
    ) -> Result<(LocalSubscription, Permit), Error> {
        let open = machine.serving()?;
        open.replica.check_current()?;
        let (replica, permit) = (&open.replica, open.count_watch(&machine.record.name, &server.context)?);
        let is_behind = |after| replica.read_state().applied.index.0 < after;
        let is_standby = server.context.following.is_standby();
        if !is_standby && (!poll.has_begun || poll.after.is_some_and(is_behind)) {
            server.router.wait_current(replica, Consistency::Linearizable).await?;
        }
        // If it is still behind, the indexes are from another history, such as a later copy of the disk.
        if !poll.after.is_some_and(is_behind) {
            server.router.wait_applied(replica, Index(poll.min_index)).await?;
        }
        let now_ns = server.context.clock.elapsed_ns();
        let user: Arc<str> = poll.user.as_str().into();
        let subscribe = |call: &LiveCall| SubscribedCall {
            // A run must not keep the whole message that its request came in.
            request: call.request.to_vec().into(),
            digest: blake3::hash(&call.request),
            user: user.clone(),
            account: account.clone(),
            refresh_ms: call.refresh_ms,
            not_before_ns: if poll.has_begun && !call.hash.is_empty() { 0 } else { now_ns },
            run: None,
            verdict: None,
            second_part: None,
        };
        let calls = poll.calls.iter().map(subscribe).collect();
        Ok((LocalSubscription { runs: SharedRuns::of(server, machine)?, calls, index: Index(0) }, permit))
    }

    /// Waits until an answer may have changed, at most until `deadline_ms` on the node's clock. Cancel safe.
    pub async fn changed(&self, deadline_ms: u64) {
        let (mut wake_ms, mut outdated) = (deadline_ms, FuturesUnordered::new());
        for part in self.calls.iter().flat_map(SubscribedCall::parts) {
            let Some(run) = &part.run else { continue };
            wake_ms =
                [part.refresh_at_ms(run), run.end_at_ms()].into_iter().flatten().fold(wake_ms, u64::min);
            outdated.push(run.reads.outdated());
        }
        let wait_ms = wake_ms.saturating_sub(self.runs.server.now_ms());
        tokio::select! {
            Some(()) = outdated.next() => {}
            () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
        }
    }

    /// Brings all calls to one recent state, and returns the answers whose hashes differ from the poll's.
    pub async fn round(&mut self, poll: &LivePoll) -> Result<LiveRound, Error> {
        let result = self.advance(poll).await;
        // After the runs, so that a later halt finds their read sets.
        if let Some(why) = self.runs.replica.halted() {
            return Err(Error::Unavailable(format!("the machine is not served on this node: {why}")));
        }
        self.runs.replica.check_current()?;
        let applied = result?;
        let module =
            applied.module.ok_or_else(|| Error::Unavailable("the machine is being created".into()))?;
        let answers = if has_module(&applied, poll) { self.changes(poll, &applied) } else { Vec::new() };
        self.index = applied.index;
        Ok(LiveRound { index: applied.index, revision: applied.revision, module, answers })
    }

    async fn advance(&mut self, poll: &LivePoll) -> Result<AppliedState, Error> {
        let runs = self.runs.clone();
        let published = runs.replica.read_state().applied.index;
        if runs.machine.is_read_elsewhere() || published < self.index {
            return Err(Error::NotLeader { leader: None });
        }
        // A resident machine's streams take turns, and one of them may have run these calls meanwhile.
        let account = self.calls.first().and_then(|call| call.account.as_ref());
        let reserved = reserve_resident(&runs.machine, account).await?;
        let latest = *runs.latest.lock();
        if reserved.is_some() && latest.index >= published && self.adopt_runs_at(latest.index) {
            return Ok(latest);
        }
        let pinned = runs.choose_state(&self.calls, self.index.next());
        if pinned.state.applied.is_rolling_back {
            return Err(versions::rolling_back());
        }
        if has_module(&pinned.state.applied, poll) {
            let (position, mut has_run, mut bytes) = (runs.position(&pinned.state), false, 0);
            for call in &mut self.calls {
                let mut next = if bytes > MEMORY_BYTES_MAX { call.set_run(None) } else { Some(call) };
                while let Some(part) = next {
                    let found = runs.find(part, position);
                    if found.is_none() && std::mem::replace(&mut has_run, true) {
                        tokio::task::yield_now().await;
                    }
                    let run = match found {
                        Some(run) => run,
                        None => Box::pin(runs.run(part, &pinned, position)).await?,
                    };
                    bytes += run.bytes;
                    next = part.set_run(Some(run));
                }
            }
        }
        Ok(pinned.state.applied)
    }

    /// Takes finished runs of a resident machine, if all calls have one at `index`.
    fn adopt_runs_at(&mut self, index: Index) -> bool {
        // Its runs have neither verdicts nor ends.
        let position = RoundPosition { index, time_ms: 0 };
        let found: Option<Vec<_>> = self.calls.iter().map(|call| self.runs.find(call, position)).collect();
        let Some(found) = found else { return false };
        self.calls.iter_mut().zip(found).for_each(|(call, run)| call.run = Some(run));
        true
    }

    fn changes(&self, poll: &LivePoll, applied: &AppliedState) -> Vec<LiveAnswer> {
        let (mut room, mut changes) = (ANSWERS_BYTES_MAX, Vec::new());
        for (position, (call, known)) in self.calls.iter().zip(&poll.calls).enumerate() {
            let run = call.answering_run().filter(|run| run.answer.size_bytes() <= room);
            room -= run.map_or(0, |run| run.answer.size_bytes());
            let answer = if let Some(run) = run { &run.answer } else { &no_room() };
            if answer.hash != known.hash {
                if let Some(run) = run {
                    self.runs.report_crash(run, applied, &call.user);
                }
                changes.push(LiveAnswer { call: position, ..answer.clone() });
            }
        }
        changes
    }

    /// Keeps the current runs until `deadline_ms`, for a stream that will subscribe again.
    pub async fn linger(mut self, deadline_ms: u64) {
        for call in &mut self.calls {
            call.refresh_ms = None;
            call.second_part.iter_mut().for_each(|part| part.refresh_ms = None);
        }
        while !self.calls.is_empty() && self.runs.server.now_ms() < deadline_ms {
            self.changed(deadline_ms).await;
            let now_ms = self.runs.server.now_ms();
            let is_current = |run: &LiveRun| {
                !run.reads.is_outdated() && run.end_at_ms().is_none_or(|end_ms| now_ms < end_ms)
            };
            self.calls.retain(|call| call.parts().all(|part| part.run.as_deref().is_some_and(is_current)));
        }
    }
}

fn has_module(applied: &AppliedState, poll: &LivePoll) -> bool {
    applied.module.is_some_and(|module| poll.module == module.0)
}

fn no_room() -> LiveAnswer {
    let why = format!(
        "with this call, the stream exceeds {ANSWERS_BYTES_MAX} bytes of answers, or {MEMORY_BYTES_MAX} with \
         the keys that they read: ask for less, or use several streams"
    );
    LiveAnswer::new(0, Err(Error::TooLarge(why)))
}

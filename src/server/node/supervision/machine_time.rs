//! Takes machines to the cluster's time: forward by itself, and back for an operator.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};

use super::{AT_A_TIME, ROUND, Supervision};
use crate::error::Error;
use crate::id::GroupId;
use crate::machine::clock_step::{self, ClockStep};
use crate::machine::outcome::Outcome;
use crate::messages::Consistency;
use crate::node::background;
use crate::node::cluster_clock::{MACHINE_OFFSET_MS_MAX, STEP_HOLD_MS, offset_ms};
use crate::node::replica::Replica;
use crate::node::requester::Requester;
use crate::node::rpc::{RewindEffects, RpcMethod, RpcResult};

/// A machine that is further behind takes a step.
const BEHIND_MS_MAX: i64 = 2_000;

/// All machines are compared this often, and whenever the cluster's time has jumped.
const COMPARISON_INTERVAL_MS: u64 = 30_000;

/// A machine that is stuck delays the others no longer.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl Supervision {
    /// Runs until it is dropped.
    pub async fn follow_time(self: Arc<Self>) {
        let (mut compared_offset_ms, mut due_ms) = (0, 0);
        loop {
            let now = self.context.cluster_clock.now();
            let is_due =
                now.monotonic_ms >= due_ms || (offset_ms(now) - compared_offset_ms).abs() > BEHIND_MS_MAX / 2;
            if is_due {
                let mut led = self.router.led_replicas();
                // The machines in use come first.
                led.sort_by_cached_key(|replica| Reverse(replica.read_state().at_ms));
                let steps = stream::iter(led).map(|replica| self.step_if_due(replica));
                let is_done = steps.buffer_unordered(AT_A_TIME).fold(true, async |all, one| all && one).await;
                compared_offset_ms = offset_ms(now);
                due_ms = if is_done { now.monotonic_ms + COMPARISON_INTERVAL_MS } else { 0 };
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    /// Returns false if a step has to be tried again.
    async fn step_if_due(&self, replica: Arc<Replica>) -> bool {
        let (group, ahead_ms) = (replica.group, replica.ahead_ms(&self.context));
        // The catalog has no timers or leases about which an operator would have to decide.
        let rewinds = group == GroupId::CATALOG && ahead_ms > MACHINE_OFFSET_MS_MAX as i64;
        if ahead_ms >= -BEHIND_MS_MAX && !rewinds || replica.halted().is_some() {
            return true;
        }
        let is_tied = rewinds && !self.context.cluster_clock.is_surely_ahead(ahead_ms);
        if is_tied || replica.read_state().applied.is_rolling_back {
            return false;
        }
        tracing::info!(%group, ahead_ms, "a machine follows the cluster's time, which has jumped");
        let step = async {
            self.router.propose_here(group, &ClockStep::operation(rewinds)).await?;
            // The replica's estimate is late by the time that the step took.
            self.router
                .read_point(group, true)
                .await
                .map(|point| replica.note_time(point, &self.context.clock))
        };
        matches!(tokio::time::timeout(STEP_TIMEOUT, step).await, Ok(Ok(())))
    }

    /// Describes the rewind of a machine, and makes it unless this `is_preview` or the machine needs none.
    pub async fn rewind(
        &self,
        requester: &Requester,
        name: &str,
        is_preview: bool,
    ) -> Result<RewindEffects, Error> {
        let machine = self.router.find_ready(name).await?;
        if self.context.cluster_clock.pending_step_ms().is_some() {
            return Err(Error::FailedPrecondition(format!(
                "most clocks have just jumped, and the cluster's time follows once that has lasted {} s: try \
                 again then",
                STEP_HOLD_MS / 1_000
            )));
        }
        let group = machine.record.group();
        let preview = match machine.is_read_elsewhere() {
            false => self.preview_rewind_here(group).await?,
            true => self.router.ask_any(&machine.record, RpcMethod::PreviewRewind(group.0)).await?,
        };
        let RpcResult::Rewind(effects) = preview else {
            return Err(Error::Unavailable("another node sent an unexpected answer".into()));
        };
        if is_preview || effects.ahead_ms == 0 {
            return Ok(effects);
        }
        match self.router.propose(requester, group, ClockStep::operation(true)).await?.outcome {
            Outcome::Ok(_) => Ok(effects),
            outcome => Err(Error::FailedPrecondition(format!("the rewind of {name:?} ended as {outcome:?}"))),
        }
    }

    /// Describes a rewind by this node's replica. While the clocks disagree, no machine needs one.
    pub async fn preview_rewind_here(&self, group: GroupId) -> Result<RpcResult, Error> {
        let replica = self.registry.replica_of(group).filter(|replica| replica.halted().is_none());
        let replica = replica.ok_or(Error::NotLeader { leader: None })?;
        self.router.wait_consistent(&replica, Consistency::Linearizable).await?;
        let (state, cluster_time_ms) = (replica.read_state(), self.context.cluster_clock.wall_ms());
        if state.applied.is_rolling_back {
            return Err(crate::machine::versions::rolling_back());
        }
        let ahead_ms = replica.ahead_ms(&self.context);
        if !self.context.cluster_clock.is_surely_ahead(ahead_ms) {
            return Ok(RpcResult::Rewind(RewindEffects { cluster_time_ms, ..Default::default() }));
        }
        let ahead_ms = ahead_ms.unsigned_abs();
        let count = move || {
            let (moved_timers, kept_timers) = clock_step::count_timers(&*state.view, cluster_time_ms)?;
            Ok(RpcResult::Rewind(RewindEffects {
                cluster_time_ms,
                ahead_ms,
                moved_timers,
                kept_timers,
                leases: state.applied.leases.live,
            }))
        };
        background::blocking("counting timers", count).await?
    }
}

//! Steps of a machine's time: forward after most clocks of the cluster have jumped, or back for an operator.
//!
//! | | forward | back |
//! | --- | --- | --- |
//! | leases and sessions | keep their remaining time | keep their remaining time |
//! | timers | keep their date | keep their remaining time if they were set in the future, else their date |
//! | keys, history, the kept state, a guard | keep their age: see `aging` | keep their age |
//!
//! Before cluster version 11, a step forward ages all of those, and a step back drops the kept state.

use std::ops::ControlFlow;

use prost::Message;

use super::apply::{BatchRun, done};
use super::batch::{Act, Batch, Operation};
use super::outcome::{HostCode, Outcome};
use super::versions::{VersionAct, VersionStep};
use super::view::View;
use super::{lease, outbox};
use crate::error::Fault;
use crate::id::ClusterVersion;

/// The parameters of [`VersionAct::StepClock`]. The leader sets both times as it stamps the batch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClockStep {
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    #[prost(uint64, tag = "2")]
    pub to_ms: u64,
    /// Whether the leader may choose an earlier time.
    #[prost(bool, tag = "3")]
    pub may_rewind: bool,
}

impl ClockStep {
    /// An operation that takes a machine to the cluster's time.
    pub fn operation(may_rewind: bool) -> Operation {
        VersionAct::StepClock(ClockStep { may_rewind, ..ClockStep::default() }).into()
    }

    /// The step that these operations of a batch consist of.
    pub fn among(operations: &mut [Operation]) -> Option<&mut ClockStep> {
        let [Operation { act: Some(Act::Version(version)), .. }] = operations else { return None };
        match &mut version.step {
            Some(VersionAct::StepClock(step)) => Some(step),
            _ => None,
        }
    }

    pub fn is_in(batch: &Batch) -> bool {
        let [Operation { act: Some(Act::Version(version)), .. }] = &batch.operations[..] else {
            return false;
        };
        matches!(version, VersionStep { step: Some(VersionAct::StepClock(_)) })
    }

    /// Its length, which is negative for a rewind.
    pub(super) fn by_ms(&self) -> i64 {
        self.to_ms.wrapping_sub(self.from_ms) as i64
    }

    /// The time that is as far from the step's end as `time_ms` is from its start.
    pub(super) fn shift(&self, time_ms: u64) -> u64 {
        time_ms.saturating_add(self.to_ms).saturating_sub(self.from_ms)
    }
}

/// Counts the waiting timers that a rewind to `to_ms` moves, and those that keep their dates.
pub fn count_timers(view: &dyn View, to_ms: u64) -> Result<(u64, u64), Fault> {
    let (mut moved, mut kept) = (0, 0);
    outbox::list(view, false, 0, |entry| {
        if entry.kind() == outbox::Kind::Timer {
            *(if entry.keeps_date(to_ms) { &mut kept } else { &mut moved }) += 1;
        }
        ControlFlow::Continue(())
    })?;
    Ok((moved, kept))
}

impl BatchRun<'_> {
    /// Applies [`VersionAct::StepClock`].
    pub(super) fn step_clock(&mut self, step: &ClockStep) -> Result<Outcome, Fault> {
        // After a refused rewind, the leader's clock is behind the machine's.
        let step = ClockStep { from_ms: step.from_ms.max(self.before.time.0), ..*step };
        let is_rewind = step.to_ms < step.from_ms;
        if !self.is_alone || is_rewind && !step.may_rewind {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        self.time_ms = step.to_ms;
        self.term_began_ms = if self.begins_term { step.to_ms } else { step.shift(self.term_began_ms) };
        if step.to_ms != step.from_ms {
            lease::shift_all(self.host_rows().0, |time_ms| step.shift(time_ms))?;
        }
        if is_rewind {
            self.rewind_outbox(&step)?;
            self.safeguards.prepare_rewind(step.from_ms);
            if self.version >= ClusterVersion::ELAPSED_TIME {
                self.keep_ages(&step)?;
            } else {
                self.keys().shift(step.by_ms())?;
                self.safeguards.discard_state();
                self.safeguards.shift(&step);
            }
        }
        Ok(done())
    }
}

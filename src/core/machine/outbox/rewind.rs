//! Reschedules the waiting entries when the machine's time goes back.

use std::ops::ControlFlow;

use super::entry::{Entry, Kind};
use super::rows;
use crate::error::Fault;
use crate::machine::apply::BatchRun;
use crate::machine::clock_step::ClockStep;

impl Entry {
    /// Whether it is a timer that was set before `now_ms`, and does not wait for another attempt.
    pub(in crate::machine) fn keeps_date(&self, now_ms: u64) -> bool {
        self.kind() == Kind::Timer && self.created_ms <= now_ms && self.attempts == 0
    }

    fn rewound(&self, step: &ClockStep) -> Entry {
        let mut entry = self.clone();
        // A webhook's id, by which its receiver detects a repetition, depends on its creation.
        if self.kind() == Kind::Timer && self.created_ms > step.to_ms {
            entry.created_ms = step.shift(self.created_ms);
            entry.start_ms = step.shift(self.start_ms);
        }
        if let Some(request) = &mut entry.request {
            request.deadline_ms = step.shift(request.deadline_ms);
        }
        if !self.keeps_date(step.to_ms) {
            entry.due_ms = step.shift(self.due_ms);
        } else if self.interval_ms > 0 {
            let ticks = step.to_ms.saturating_sub(self.start_ms).div_ceil(self.interval_ms);
            entry.due_ms = self.due_ms.min(self.start_ms + ticks * self.interval_ms);
        }
        entry
    }
}

impl BatchRun<'_> {
    /// The batch must have written no entry.
    pub(in crate::machine) fn rewind_outbox(&mut self, step: &ClockStep) -> Result<(), Fault> {
        let mut entries = Vec::new();
        for is_failed in [false, true] {
            rows::list(self.host_rows().0.base(), is_failed, 0, |entry| {
                entries.push(entry);
                ControlFlow::Continue(())
            })?;
        }
        for entry in entries {
            let rewound = entry.rewound(step);
            if rewound != entry {
                self.outbox().remove(&entry)?;
                self.outbox().insert(rewound)?;
            }
        }
        Ok(())
    }
}

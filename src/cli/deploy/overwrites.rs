//! Makes one of two deployments notice if an unconditional step of one overwrites the other's change.
//!
//! A step overwrites a change unseen only if that falls into its window: the time from the start of the last
//! reading to the step's response. So a deployment reads the cluster once more when all short windows around
//! its own changes have closed, and warns of each long window of its own. Only durations are compared, so the
//! computers' clocks need not agree.
//!
//! A lease as a lock would need a further right and an existing machine, would delay the run after an
//! interruption, and could not stop a request that is under way.

use std::time::Duration;

use crate::time::Clock;

/// The longest window without a warning. Deployments of other releases rely on it.
const WINDOW_MS_MAX: u64 = 3_000;
/// The time from an unconditional step to the last reading, with a margin for a node that is behind.
const WAIT_MS: u64 = WINDOW_MS_MAX + 1_000;

/// Times the unconditional steps of a deployment.
#[derive(Default)]
pub struct OverwriteTimer {
    since_last_step: Option<Clock>,
}

impl OverwriteTimer {
    /// Records a step's response. Returns a warning if another deployment may have ended without seeing it.
    pub fn record(&mut self, subject: &str, since_reading: Clock) -> Option<String> {
        self.since_last_step = Some(Clock::start());
        let window_ms = since_reading.now().monotonic_ms;
        (window_ms > WINDOW_MS_MAX).then(|| {
            format!(
                "this may have overwritten another deployment's change of the {subject}: reading and \
                 writing took {window_ms} ms, more than {WINDOW_MS_MAX}. If another one ran meanwhile, \
                 deploy the newest sources again"
            )
        })
    }

    /// Waits until any other deployment that still overwrites a recorded step will warn of it.
    pub async fn wait(&self) {
        if let Some(clock) = self.since_last_step {
            tokio::time::sleep(Duration::from_millis(WAIT_MS.saturating_sub(clock.now().monotonic_ms))).await;
        }
    }
}

//! Watches whether the location of the node's schedule has a backup that can be restored, for the health
//! checks. Only the node that takes the backups does so.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;

use super::Backups;
use crate::backup::{Repository, ScheduleEvent};
use crate::time::Clock;

/// Pause between two looks at the location, unless a backup succeeds or fails before.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// A look is followed by a rest of this many times its duration, because a large location has long listings.
const REST_FACTOR: u32 = 20;

/// Follows the events of a schedule, and looks at its location.
pub(in crate::node) struct ReadinessWatch<'a> {
    backups: &'a Backups,
    repository: &'a Repository,
    /// Whether this node has taken or tried a backup, and no other has taken over. Sent at each attempt.
    is_in_charge: watch::Sender<bool>,
}

impl<'a> ReadinessWatch<'a> {
    pub fn new(backups: &'a Backups, repository: &'a Repository) -> ReadinessWatch<'a> {
        ReadinessWatch { backups, repository, is_in_charge: watch::Sender::new(false) }
    }

    pub fn note(&self, event: &ScheduleEvent) {
        match event {
            ScheduleEvent::StandingBy => {
                self.is_in_charge.send_replace(false);
                self.record(None);
            }
            ScheduleEvent::Saved(_) => {
                self.is_in_charge.send_replace(true);
                self.record(None);
            }
            ScheduleEvent::Resumed(_) | ScheduleEvent::Failed(_) => {
                self.is_in_charge.send_replace(true);
            }
            _ => {}
        }
    }

    /// Runs until it is dropped.
    pub async fn run(&self) -> Infallible {
        let mut attempts = self.is_in_charge.subscribe();
        loop {
            if *attempts.borrow_and_update() {
                let rest = self.look().await;
                tokio::time::sleep(rest).await;
            }
            let _ = tokio::time::timeout(LOOK_INTERVAL, attempts.changed()).await;
        }
    }

    /// Looks at the location, and returns the least time until the next look.
    async fn look(&self) -> Duration {
        let clock = Clock::start();
        let cluster = self.backups.peers.cluster();
        let version = self.backups.catalog.load().version();
        match self.repository.why_unrestorable(cluster, version).await {
            Ok(None) => {
                self.record(None);
                Duration::from_nanos(clock.elapsed_ns()) * REST_FACTOR
            }
            Ok(Some(why)) => {
                if *self.is_in_charge.borrow() {
                    self.record(Some(why));
                }
                Duration::ZERO
            }
            // The last verdict stays. The schedule reports a location that cannot be used.
            Err(why) => {
                tracing::debug!(%why, "cannot tell whether a backup can be restored");
                Duration::ZERO
            }
        }
    }

    fn record(&self, loss: Option<String>) {
        let mut known = self.backups.context.metrics.health.backup_loss.lock();
        if let (None, Some(why)) = (&*known, &loss) {
            tracing::error!(why, "no backup can be restored");
        }
        *known = loss;
    }
}

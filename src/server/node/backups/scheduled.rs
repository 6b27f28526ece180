//! Shows the events of the node's schedule of backups in the log, the metrics and the health checks, and
//! probes the schedule of a standby.

use std::time::Duration;

use super::Backups;
use super::takeover::PROBE_INTERVAL_MS;
use crate::backup::{BackupEndpoint, Repository, Schedule, ScheduleEvent};
use crate::error::Error;
use crate::messages::backup::Manifest;
use crate::node::following::LocationUse;
use crate::time::Clock;

/// How often the schedule of a standby looks whether it was promoted, and repeats a probe that has failed.
const PROMOTION_INTERVAL: Duration = Duration::from_secs(1);

impl Backups {
    /// Returns once the node is no standby. Meanwhile probes whether its schedule could begin.
    pub async fn await_promotion(
        &self,
        node: &impl BackupEndpoint,
        repository: &Repository,
        schedule: &Schedule,
    ) {
        let following = &self.context.following;
        let probing = async {
            let mut probed: Option<Clock> = None;
            loop {
                if probed.is_none_or(|clock| clock.now().monotonic_ms >= PROBE_INTERVAL_MS) {
                    let failure = schedule.probe(node, repository).await.err();
                    // Only a standby with data knows which cluster's location it must not use.
                    probed = (failure.is_none() && following.check_restored().is_ok()).then(Clock::start);
                    let problem = failure.map(|why| format!("after a promotion, backups would fail: {why}"));
                    following.note_location(LocationUse::Backups, problem);
                }
                tokio::time::sleep(PROMOTION_INTERVAL).await;
            }
        };
        let promoted = async {
            while following.is_standby() {
                tokio::time::sleep(PROMOTION_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            () = promoted => following.note_location(LocationUse::Backups, None),
            never = Box::pin(probing) => never,
        }
    }

    /// Records an event of the schedule.
    pub fn record_backup(&self, event: ScheduleEvent) {
        let metrics = &self.context.metrics.health;
        let succeeded = |backup: &Manifest| {
            *metrics.backup_error.lock() = None;
            metrics.backup_last_success.set((backup.moment_ms() / 1_000) as i64);
        };
        match event {
            ScheduleEvent::StandingBy => {
                *metrics.backup_error.lock() = None;
                self.record_damage(&[]);
            }
            ScheduleEvent::Resumed(backup) => succeeded(backup),
            ScheduleEvent::Saved(summary) => {
                let id = summary.manifest.id();
                tracing::info!(id, added_bytes = summary.added_bytes, "took a backup");
                summary.warnings.iter().for_each(|warning| tracing::warn!(id, "{warning}"));
                succeeded(&summary.manifest);
            }
            ScheduleEvent::Failed(why) => {
                tracing::error!(%why, "a backup failed; retrying");
                metrics.backup_failures.inc();
                *metrics.backup_error.lock() = Some(why.to_string());
            }
            ScheduleEvent::Verified(damage) => self.record_damage(damage),
            ScheduleEvent::Archived(until_ms) => {
                metrics.backup_archived_until.set((until_ms / 1_000) as i64);
            }
            ScheduleEvent::Gap { machine, after, until } => {
                tracing::warn!(machine, after, until, "the archived log has a gap");
                metrics.backup_archive_gaps.inc();
            }
        }
    }

    fn record_damage(&self, damage: &[Error]) {
        let metrics = &self.context.metrics.health;
        metrics.backup_damaged.set(damage.len() as i64);
        let text = damage.first().map(|first| match damage.len() {
            1 => format!("not all backups can be restored: {first}"),
            count => format!("not all backups can be restored: {first} (the first of {count} problems)"),
        });
        if let Some(text) = &text {
            tracing::error!("{text}");
        }
        *metrics.backup_damage.lock() = text;
    }
}

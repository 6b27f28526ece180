//! Shows the events of the node's schedule of backups in the log, the metrics and the health checks.

use super::Backups;
use crate::backup::ScheduleEvent;
use crate::error::Error;
use crate::messages::backup::Manifest;

impl Backups {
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

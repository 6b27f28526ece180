//! Runs the node's schedule of backups, and shows its news in the log, the metrics and the health checks.

use crate::backup::messages::Manifest;
use crate::backup::{Repository, Schedule, ScheduleEvent};
use crate::error::Error;
use crate::node::Node;

impl Node {
    /// Takes backups until the node stops. Failures show in the log, the metrics and the health checks.
    pub fn schedule_backups(&self, repository: Repository, schedule: Schedule) {
        tracing::info!(location = repository.location(), "backups are scheduled");
        self.inner.context.metrics.health.backup_interval.set(schedule.every.as_secs() as i64);
        let (node, mut stopping) = (self.clone(), self.inner.stopping.subscribe());
        let task = self.spawn_to_end(async move {
            let stop = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
            let report = |event: ScheduleEvent| node.record_backup(event);
            if let Err(why) = schedule.run_until(&node, &repository, node.id().0, &report, stop).await {
                tracing::warn!(%why, "the backups may lack the last changes before the stop");
            }
        });
        self.inner.tasks.lock().push(task);
    }

    fn record_backup(&self, event: ScheduleEvent) {
        let metrics = &self.inner.context.metrics.health;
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
        let metrics = &self.inner.context.metrics.health;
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

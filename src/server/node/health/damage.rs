//! The check of the disk's contents.

use super::{Health, Problem, listed};
use crate::error::REPAIR;
use crate::id::GroupId;
use crate::node::replica::damage::{Damage, RESTORE};
use crate::storage::damage::is_read_error;
use crate::storage::state::set_aside::SetAside;

impl Health {
    pub(super) fn damage(&self) -> Option<Problem> {
        let mut damage = self.context.damage.lock().clone();
        let catalog = self.catalog.load();
        let name =
            |group: &GroupId| catalog.machine_of(*group).map_or("the catalog", |it| &it.name).to_owned();
        // During a start, the catalog has machines whose replicas are not open yet.
        let exists = |group| self.registry.replica_of(group).is_some() || catalog.machine_of(group).is_some();
        damage.replicas.retain(|group, _| exists(*group));
        let Damage { state, obstacle, log, replicas, attempts, snapshots } = damage;
        let mut problems = Vec::from_iter(self.module_cache.damaged().into_values().take(1));
        problems.extend(log.map(|problem| match is_read_error(&problem) {
            true => format!("the log cannot be read ({problem}): see to the disk. The node reads it again"),
            false => format!("the log is damaged ({problem}). {REPAIR}"),
        }));
        problems.extend(state.map(|problem| {
            let next = obstacle.as_deref().unwrap_or("the node reads its files again");
            format!("the state is damaged ({problem}): {next}")
        }));
        let attempts_of = |group| attempts.get(group).cloned().unwrap_or_default();
        if let Some(names) = listed(replicas.keys().map(name).collect())
            && let Some((group, why)) = replicas.iter().max_by_key(|(group, _)| attempts_of(*group).count)
        {
            let attempts = attempts_of(group);
            problems.push(match attempts.are_exhausted() {
                true => format!(
                    "{names}: {why}. For {}, {} attempts have failed: {}. If that lasts, {RESTORE}",
                    name(group),
                    attempts.count,
                    attempts.why
                ),
                false => format!("{names}: {why}"),
            });
        }
        problems.extend(snapshots.iter().take(1).map(|(group, problem)| {
            format!(
                "{} runs, but cannot start again ({problem}): the node takes a copy once another replica is \
                 whole. Otherwise, {RESTORE}",
                name(group)
            )
        }));
        (!problems.is_empty()).then(|| Problem::Failure(problems.join(". Also, ")))
    }

    pub(super) fn kept_files(&self) -> Option<Problem> {
        let kept = SetAside::of(&self.directory.state()).kept();
        let paths = listed(kept.iter().map(|path| path.display().to_string()).collect())?;
        Some(Problem::Warning(format!(
            "{paths} may have the last rows of a machine that was given up while it was damaged. The node \
             does not use or remove these files: move them off its disk"
        )))
    }
}

//! Reports the passes over tables that have not completed their indexes and counts.

use crate::error::Fault;
use crate::machine::view::{Table, View};
use crate::messages::HealthCheck;
use crate::tables::{IndexProgress, PROGRESS_KEY, index_progress};

/// The gravest problem of a machine's indexes, if there is one.
pub(super) fn problem(name: &str, view: &dyn View) -> Result<Option<HealthCheck>, Fault> {
    let passes = index_progress(&view.get(Table::Store, PROGRESS_KEY)?.unwrap_or_default());
    let sum = |count: fn(&IndexProgress) -> u64| passes.iter().map(count).fold(0, u64::saturating_add);
    let (failed, duplicates) = (sum(|pass| pass.failed), sum(|pass| pass.duplicates));
    if failed > 0 || duplicates > 0 {
        let problem = format!(
            "the indexes of {name} have failed rows ({failed}) or duplicates ({duplicates}): find them with \
             `statehouse table list {name}`, correct them, and run `statehouse table reindex {name} TABLE`"
        );
        return Ok(Some(HealthCheck { name: "index_failures".into(), problem, fails: true }));
    }
    Ok(passes.iter().any(|pass| !pass.is_done).then(|| {
        let problem = format!(
            "{name} has not finished building its indexes and counts, and refuses calls that need a new one: \
             see `statehouse table list {name}`"
        );
        HealthCheck { name: "index_builds".into(), problem, fails: false }
    }))
}

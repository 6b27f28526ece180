//! Builds the new module's indexes in a copy before its upgrade, as the leader will.

use std::sync::Arc;

use super::report::RowProgress;
use super::{Candidate, Observer, batch_of};
use crate::error::Error;
use crate::machine::batch::AppliedState;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::versions::{IndexBuild, Safeguards, VersionAct};
use crate::machine::view::View;
use crate::tables::TableDescription;
use crate::tables::build::{BuildProgress, IndexBuilder, RawRow};
use crate::trial::shadow::Shadow;

/// Like [`ReadRows`](crate::tables::build::ReadRows), on the given state. It must not keep the view.
pub type ReadRowsAt = dyn Fn(
        AppliedState,
        Arc<dyn View>,
        &TableDescription,
        &[RawRow],
        bool,
    ) -> Result<Vec<Result<String, String>>, Error>
    + Send;

pub(super) enum BuildEnd {
    /// With the id of the build, or 0 if none is needed.
    Complete(u64),
    /// The leader would refuse the upgrade for this reason.
    Refused(String),
    Stopped,
}

pub(super) fn build(
    shadow: &mut Shadow,
    candidate: &Candidate,
    time_ms: u64,
    observe: &Observer,
    rows: &mut RowProgress,
) -> Result<BuildEnd, Error> {
    let Some(read_rows) = &candidate.read_rows else { return Ok(BuildEnd::Complete(0)) };
    let plan = |builder: &IndexBuilder| Ok((builder.plan("")?, builder.planned_rows()?));
    let (Some(planned), total) = with_builder(shadow, candidate, read_rows, plan)? else {
        return Ok(BuildEnd::Complete(0));
    };
    let apply = |shadow: &mut Shadow, act: VersionAct| {
        let mut done = shadow.apply(shadow.applied().index.next(), &batch_of(act.into(), time_ms))?;
        shadow.spill_if_large(&candidate.spill_space).map(|()| done.outcomes.remove(0).outcome)
    };
    // A kept state would get an undo row for each entry, and those stay in memory.
    apply(shadow, VersionAct::Confirm(()))?;
    let present = shadow.applied().module.map(|module| module.0.to_vec()).unwrap_or_default();
    let mut act = VersionAct::BeginBuild(Box::new(IndexBuild { present, ..planned }));
    loop {
        let outcome = apply(shadow, act)?;
        let work = Safeguards::read(&*shadow.view())?.indexes.unwrap_or_default();
        let build = match (outcome, &work.build) {
            (Outcome::Ok(_), Some(build)) => build,
            (Outcome::Host(HostCode::StateFull), _) => {
                return Ok(BuildEnd::Refused("the new indexes exceed the setting `state_bytes_max`".into()));
            }
            _ => return Ok(BuildEnd::Refused("the machine cannot build indexes now".into())),
        };
        *rows = RowProgress { tried: BuildProgress::of(build).visited_rows(), total };
        if observe(*rows).is_break() {
            return Ok(BuildEnd::Stopped);
        }
        act = if work.swept_prefixes().any(|prefix| build.added.contains(prefix)) {
            VersionAct::Continue(())
        } else if build.is_complete() {
            return Ok(BuildEnd::Complete(build.id));
        } else {
            match with_builder(shadow, candidate, read_rows, |builder| builder.step(build)) {
                // The remedy is on a further line.
                Err(Error::FailedPrecondition(why)) => {
                    return Ok(BuildEnd::Refused(why.lines().take(1).collect()));
                }
                step => VersionAct::Build(Box::new(step?)),
            }
        };
    }
}

fn with_builder<T>(
    shadow: &Shadow,
    candidate: &Candidate,
    read_rows: &ReadRowsAt,
    work: impl FnOnce(&IndexBuilder) -> Result<T, Error>,
) -> Result<T, Error> {
    let (change, view) = (&candidate.change, shadow.view());
    let [present, next] =
        [&change.present, &change.next].map(|own| own.description.clone().unwrap_or_default());
    work(&IndexBuilder {
        machine: "",
        view: &*view,
        present: &present,
        next: &next,
        is_upgrade: true,
        accepts_data_loss: false,
        names_rows: true,
        read_rows: &|table, rows, is_isolated| {
            read_rows(*shadow.applied(), view.clone(), table, rows, is_isolated)
        },
    })
}

//! Upgrades a shadow, runs the timers that the upgrade sets, and reports the rows that they change.
//!
//! Later batches name timers and leases by the ids that they got without the upgrade. So the migration draws
//! its ids from far ahead, and the counters are set back afterwards. The entries that it leaves never fire.

use std::ops::ControlFlow;

use serde::Deserialize;

use super::inputs::{outcome_text, reason_text};
use super::report::{FindingExample, FindingKind, MigrationReport, quote, quote_key};
use super::values::{self, Fields};
use super::{Candidate, StateAt};
use crate::error::{Error, Fault};
use crate::id::ClusterVersion;
use crate::machine::apply::Note;
use crate::machine::batch::{Act, AppliedState, Batch, Operation, Upgrade};
use crate::machine::call::CallState;
use crate::machine::guest::{Ending, QueryView, World};
use crate::machine::lease::LeaseCounts;
use crate::machine::outbox::{self, Entry, Ids, Kind, Step};
use crate::machine::outcome::Outcome;
use crate::machine::view::{Table, View};
use crate::trial::shadow::Shadow;

/// How far ahead the ids of the migration's timers and leases are.
const ID_GAP: u64 = 1_000_000_000_000;
/// A timer belongs to the migration if it is due within this time after the step before it.
const TIMER_DELAY_MS_MAX: u64 = 10_000;
/// No further timer runs after this many, or after this much fuel or this many written bytes.
const TIMERS_MAX: u64 = 1_000;
const FUEL_MAX: u64 = 1_000_000_000;
const WRITTEN_BYTES_MAX: usize = 16 << 20;

/// The query that the guest libraries answer with the progress of their migrations.
const MIGRATIONS_QUERY: &[u8] = br#"{"$migrations":{}}"#;

/// Upgrades a copy of `state`. Returns the copy unless the upgrade itself fails.
pub(super) fn run(
    candidate: &Candidate,
    state: &StateAt,
    time_ms: u64,
) -> Result<(MigrationReport, Option<Shadow>), Error> {
    let (applied, mut shadow) = (state.applied, candidate.shadow(state.clone()));
    let last_id = outbox::summary(&*state.view)?.map_or(0, |summary| summary.last_id);
    let leases = LeaseCounts { last: applied.leases.last + ID_GAP, ..applied.leases };
    let ahead = outbox::write_last_id(&*state.view, last_id + ID_GAP)?;
    shadow.amend(AppliedState { leases, ..applied }, vec![ahead])?;

    let mut report = MigrationReport { index: applied.index.0, ..MigrationReport::default() };
    let (module, argument) = (candidate.module.0.to_vec(), candidate.argument.clone());
    let upgrade = Act::Upgrade(Upgrade { module, argument, ..Upgrade::default() });
    step(&mut shadow, Operation { user: candidate.user.clone(), ..upgrade.into() }, time_ms, &mut report)?;
    if report.failure.is_some() {
        return Ok((report, None));
    }
    run_timers(&mut shadow, last_id + ID_GAP, &mut report)?;
    compare_rows(&shadow, &*state.view, candidate.is_typed, &mut report)?;
    if report.timers > 0 && candidate.world == World::Stored {
        add_unreadable_rows(candidate, &shadow, &mut report)?;
    }

    let upgraded = *shadow.applied();
    let leases = LeaseCounts { last: applied.leases.last, ..upgraded.leases };
    let back = outbox::write_last_id(&*shadow.view(), last_id)?;
    match shadow.amend(AppliedState { module: upgraded.module, leases, ..applied }, vec![back]) {
        Ok(()) => Ok((report, Some(shadow))),
        Err(Error::Guest(why)) => Ok((MigrationReport { failure: Some(reason_text(&why)), ..report }, None)),
        Err(why) => Err(why),
    }
}

/// Applies an operation in a batch of its own, and records its fuel and its failure.
fn step(
    shadow: &mut Shadow,
    operation: Operation,
    time_ms: u64,
    report: &mut MigrationReport,
) -> Result<(), Error> {
    let (operations, version) = (vec![operation], ClusterVersion::NEWEST.0);
    let batch = Batch { time_ms, operations, begins_term: false, version };
    let done = shadow.apply(shadow.applied().index.next(), &batch)?;
    report.fuel += done.inputs.iter().map(|record| record.fuel).sum::<u64>();
    let failed = done.inputs.iter().find(|record| !matches!(record.outcome, Outcome::Ok(_)));
    report.failure = failed.map(|record| outcome_text(record, &done));
    // A resident machine's upgrade can fail before its input.
    if failed.is_none() && done.outcomes.iter().any(|at| !matches!(at.outcome, Outcome::Ok(_))) {
        let reason = done.notes.iter().find_map(|note| match note {
            Note::Ended(_, why) => Some(reason_text(why)),
            _ => None,
        });
        report.failure = Some(reason.unwrap_or_else(|| "the machine cannot be upgraded now".into()));
    }
    Ok(())
}

/// Fires the timers whose ids are above `after`, in the order of their ids.
fn run_timers(shadow: &mut Shadow, mut after: u64, report: &mut MigrationReport) -> Result<(), Error> {
    let is_paused = outbox::summary(&*shadow.view())?.is_some_and(|summary| summary.is_paused);
    while let Some(timer) = next_timer(shadow, after)? {
        let is_spent = report.fuel >= FUEL_MAX || shadow.kept_bytes() >= WRITTEN_BYTES_MAX;
        if is_paused || is_spent || report.timers >= TIMERS_MAX {
            report.is_partial = true;
            break;
        }
        after = timer.id;
        report.timers += 1;
        step(shadow, Step::Fire(Ids { ids: vec![timer.id] }).into(), timer.due_ms, report)?;
        if let Some(failure) = &mut report.failure {
            *failure = format!("its timer {}: {failure}", quote(&timer.payload));
            break;
        }
    }
    Ok(())
}

fn next_timer(shadow: &Shadow, after: u64) -> Result<Option<Entry>, Fault> {
    let (until_ms, mut found) = (shadow.applied().time.0 + TIMER_DELAY_MS_MAX, None);
    outbox::list(&*shadow.view(), false, after, |entry| {
        if entry.kind() != Kind::Timer || entry.interval_ms > 0 || entry.due_ms > until_ms {
            return ControlFlow::Continue(());
        }
        found = Some(entry);
        ControlFlow::Break(())
    })?;
    Ok(found)
}

fn compare_rows(
    shadow: &Shadow,
    base: &dyn View,
    is_typed: bool,
    report: &mut MigrationReport,
) -> Result<(), Fault> {
    for (key, after) in shadow.written(Table::Store).filter(|(key, _)| !is_bookkeeping(key)) {
        let before = base.get(Table::Store, key)?;
        let (before, after) = (before.as_deref(), after.map(|value| &value[..]));
        let Some(fields) = values::compare(before, after) else { continue };
        let kind = match (before, after) {
            (None, _) => FindingKind::AddedKey,
            (_, None) => FindingKind::DeletedKey,
            _ => FindingKind::Key,
        };
        let table = key.iter().position(|byte| *byte == 0).filter(|_| is_typed);
        let table = table.map_or_else(|| "(keys)".into(), |end| quote(&key[..end]));
        report.changed_keys += 1;
        report.findings.add(kind, &table, fields, || FindingExample {
            key: Some(quote_key(key)),
            before: before.map(quote),
            after: after.map(quote),
            ..FindingExample::default()
        });
    }
    Ok(())
}

/// Whether the key is one in which a guest library records the progress of its migrations.
pub(super) fn is_bookkeeping(key: &[u8]) -> bool {
    key.starts_with(b"\0") && key.ends_with(b"migrations")
}

/// A guest library's report on the migration of one table.
#[derive(Deserialize)]
struct TableProgress {
    table: String,
    failures: Vec<RowFailure>,
}

#[derive(Deserialize)]
struct RowFailure {
    key: serde_json::Value,
    reason: String,
}

/// Reports the rows that the new module's library has skipped. Other modules refuse the query.
fn add_unreadable_rows(
    candidate: &Candidate,
    shadow: &Shadow,
    report: &mut MigrationReport,
) -> Result<(), Fault> {
    let Ok(mut guest) = (candidate.components)().component(candidate.module) else {
        return Err(Fault::new("the module of a rehearsal is no longer available"));
    };
    let applied = shadow.applied();
    let seen = QueryView { index: applied.index.0, time: applied.time.0, revision: applied.revision.0 };
    let call_state = CallState::for_query(shadow.view(), seen, applied);
    let (_, Ending::Answer(answer)) = guest.instance()?.query(call_state, seen, MIGRATIONS_QUERY) else {
        return Ok(());
    };
    for TableProgress { table, failures } in serde_json::from_slice::<Vec<_>>(&answer).unwrap_or_default() {
        for RowFailure { key, reason } in failures {
            let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            report.findings.add(FindingKind::Unreadable, &quote(table.as_bytes()), Fields::whole(), || {
                let (key, after) = (Some(quote(key.as_bytes())), Some(quote(reason.as_bytes())));
                FindingExample { key, after, ..FindingExample::default() }
            });
        }
    }
    Ok(())
}

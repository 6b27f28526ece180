//! Upgrades a shadow, runs the timers that the upgrade sets, and reports the rows that they change.
//!
//! Later batches name timers and leases by the ids that they got without the upgrade. So the migration draws
//! its ids from far ahead, and the counters are set back afterwards. The entries that it leaves never fire.

use std::ops::ControlFlow;

use super::indexes::{self, BuildEnd};
use super::inputs::{outcome_text, reason_text};
use super::passes::{self, PassMeter};
use super::report::{FindingExample, FindingKind, MigrationReport, quote, quote_key};
use super::values::Fields;
use super::{Candidate, Observer, StateAt, batch_of};
use crate::error::{Error, Fault};
use crate::interface::migrations::{TableMigration, table_migrations};
use crate::machine::apply::Note;
use crate::machine::batch::{Act, AppliedState, Operation, Upgrade};
use crate::machine::guest::Input;
use crate::machine::indexing::INDEX_STEP;
use crate::machine::lease::LeaseCounts;
use crate::machine::outbox::{self, Entry, Ids, Kind, MIGRATION_STEP, Origin, Step};
use crate::machine::outcome::Outcome;
use crate::machine::versions::{CheckedUpgrade, PROGRESS_KEYS, VersionAct, progress_row};
use crate::machine::view::{Table, View};
use crate::tables::{IndexProgress, PROGRESS_KEY, index_progress};
use crate::trial::shadow::{InputRecord, Shadow};

/// How far ahead the ids of the migration's timers and leases are.
const ID_GAP: u64 = 1_000_000_000_000;
/// A timer belongs to the migration if it is due within this time after the step before it.
const TIMER_DELAY_MS_MAX: u64 = 10_000;
/// No further timer of the machine's own code runs after this many, or this much fuel, or these written
/// bytes. A pass of its library may take as many steps, and one more for each row.
const TIMERS_MAX: u64 = 1_000;
const FUEL_MAX: u64 = 1_000_000_000;
const WRITTEN_BYTES_MAX: usize = 16 << 20;

/// Upgrades a copy of `state`. Returns the copy unless the upgrade itself fails.
pub(super) fn run(
    candidate: &Candidate,
    state: &StateAt,
    time_ms: u64,
    observe: &Observer,
) -> Result<(MigrationReport, Option<Shadow>), Error> {
    let mut shadow = candidate.shadow(state.clone());
    let mut report = MigrationReport { index: state.applied.index.0, ..MigrationReport::default() };
    match indexes::build(&mut shadow, candidate, time_ms, observe, &mut report.rows)? {
        BuildEnd::Complete(build) => migrate((shadow, build), candidate, state, time_ms, observe, report),
        BuildEnd::Stopped => Ok((MigrationReport { is_partial: true, ..report }, None)),
        // A build ends at the first faulty row, whereas the library's own pass counts all.
        BuildEnd::Refused(why) => {
            shadow = candidate.shadow(state.clone());
            let (mut report, upgraded) = migrate((shadow, 0), candidate, state, time_ms, observe, report)?;
            if upgraded.is_none() || !report.has_failed() {
                report.failure = Some(why);
            }
            Ok((report, upgraded))
        }
    }
}

/// Upgrades a copy that has completed a build of indexes, or none if that id is 0.
fn migrate(
    (mut shadow, build): (Shadow, u64),
    candidate: &Candidate,
    state: &StateAt,
    time_ms: u64,
    observe: &Observer,
    mut report: MigrationReport,
) -> Result<(MigrationReport, Option<Shadow>), Error> {
    let (applied, built_bytes) = (state.applied, shadow.kept_bytes());
    let last_id = outbox::summary(&*state.view)?.map_or(0, |summary| summary.last_id);
    let leases = LeaseCounts { last: applied.leases.last + ID_GAP, ..applied.leases };
    let ahead = outbox::write_last_id(&*state.view, last_id + ID_GAP)?;
    shadow.amend(AppliedState { leases, ..*shadow.applied() }, vec![ahead])?;

    let (module, argument) = (candidate.module.0.to_vec(), candidate.argument.clone());
    let upgrade = Upgrade { module, argument, ..Upgrade::default() };
    let upgrade: Operation = match applied.module.filter(|_| build > 0).map(|present| present.0.to_vec()) {
        Some(present) => {
            VersionAct::Upgrade(Box::new(CheckedUpgrade { upgrade, present, tripwire: 0, build })).into()
        }
        None => Act::Upgrade(upgrade).into(),
    };
    step(&mut shadow, Operation { user: candidate.user.clone(), ..upgrade }, time_ms, &mut report)?;
    if report.failure.is_some() {
        return Ok((report, None));
    }
    // The timers of a paused machine, such as a restored copy, will run once it is resumed.
    let is_paused = outbox::summary(&*shadow.view())?.is_some_and(|summary| summary.is_paused);
    let pause = |is_paused| batch_of(Step::Pause(is_paused).into(), time_ms);
    shadow.apply(shadow.applied().index.next(), &pause(false))?;
    let (fuel, bytes) = (report.fuel, shadow.kept_bytes().saturating_sub(built_bytes));
    if run_passes(&mut shadow, candidate, last_id + ID_GAP, observe, &mut report)?.is_break() {
        return Ok((MigrationReport { is_partial: true, ..report }, None));
    }
    if report.failure.is_none() {
        let budget = (FUEL_MAX.saturating_sub(fuel), WRITTEN_BYTES_MAX.saturating_sub(bytes));
        run_timers(&mut shadow, last_id + ID_GAP, budget, &mut report)?;
    } else if let Some(description) = &candidate.change.next.description {
        // A conversion that crashes leaves no record of its row.
        super::rows::read_unconverted(&shadow, description, &mut report.findings)?;
    }
    shadow.apply(shadow.applied().index.next(), &pause(is_paused))?;
    let has_converted = compare_rows(&shadow, &*state.view, candidate, &mut report)?;
    if has_converted && report.failure.is_none() {
        add_unreadable_rows(&*shadow.view(), &mut report)?;
    }
    report.failure = report.failure.take().or(index_failure(&*shadow.view())?);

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
    let done = shadow.apply(shadow.applied().index.next(), &batch_of(operation, time_ms))?;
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

/// Runs the library's passes over all rows, unless `observe` breaks. The entries of former indexes stay.
fn run_passes(
    shadow: &mut Shadow,
    candidate: &Candidate,
    after: u64,
    observe: &Observer,
    report: &mut MigrationReport,
) -> Result<ControlFlow<()>, Error> {
    let mut meter = PassMeter::start(&*shadow.view())?;
    for command in [INDEX_STEP, MIGRATION_STEP] {
        let (mut after, mut steps) = (after, 0);
        while report.failure.is_none()
            && (command != INDEX_STEP || !passes::indexing(&*shadow.view())?.is_empty())
        {
            let Some(timer) = next_timer(shadow, after, |own| own == command)? else { break };
            fire(shadow, &timer, report)?;
            shadow.spill_if_large(&candidate.spill_space)?;
            (after, steps, report.rows) = (timer.id, steps + 1, meter.read(&*shadow.view())?);
            if steps > TIMERS_MAX + report.rows.total {
                report.failure =
                    Some(format!("its timer {} has not finished after {steps} steps", quote(command)));
            }
            if observe(report.rows).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Fires the machine's own timers whose ids are above `after`, in the order of their ids.
fn run_timers(
    shadow: &mut Shadow,
    mut after: u64,
    (fuel, bytes): (u64, usize),
    report: &mut MigrationReport,
) -> Result<(), Error> {
    let (fuel_max, bytes_max, timers_max) =
        (report.fuel + fuel, shadow.kept_bytes() + bytes, report.timers + TIMERS_MAX);
    while report.failure.is_none()
        && let Some(timer) = next_timer(shadow, after, |command| !outbox::is_library_step(command))?
    {
        if report.fuel >= fuel_max || shadow.kept_bytes() >= bytes_max || report.timers >= timers_max {
            report.is_partial = true;
            break;
        }
        after = timer.id;
        fire(shadow, &timer, report)?;
    }
    Ok(())
}

fn fire(shadow: &mut Shadow, timer: &Entry, report: &mut MigrationReport) -> Result<(), Error> {
    report.timers += 1;
    step(shadow, Step::Fire(Ids { ids: vec![timer.id] }).into(), timer.due_ms, report)?;
    if let Some(failure) = &mut report.failure {
        *failure = format!("its timer {}: {failure}", quote(&timer.payload));
    }
    Ok(())
}

fn next_timer(
    shadow: &Shadow,
    after: u64,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Option<Entry>, Fault> {
    let (until_ms, mut found) = (shadow.applied().time.0 + TIMER_DELAY_MS_MAX, None);
    outbox::list(&*shadow.view(), false, after, |entry| {
        if entry.kind() != Kind::Timer
            || entry.interval_ms > 0
            || entry.due_ms > until_ms
            || !is_wanted(&entry.payload)
        {
            return ControlFlow::Continue(());
        }
        found = Some(entry);
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Reports the changed rows. Returns whether the library has begun a conversion.
fn compare_rows(
    shadow: &Shadow,
    base: &dyn View,
    candidate: &Candidate,
    report: &mut MigrationReport,
) -> Result<bool, Fault> {
    let mut has_converted = false;
    let (is_typed, description) = (candidate.is_typed, candidate.change.next.description.as_deref());
    for row in shadow.written_store() {
        let row = row?;
        let (key, after) = (&row.key[..], row.value.as_deref());
        has_converted |= PROGRESS_KEYS.contains(&key);
        if is_bookkeeping(key) {
            continue;
        }
        let before = base.get(Table::Store, key)?;
        let before = before.as_deref();
        let Some(fields) = super::rows::compare(description, key, before, after) else { continue };
        let kind = match (before, after) {
            (None, _) => FindingKind::AddedKey,
            (_, None) => FindingKind::DeletedKey,
            _ => FindingKind::Key,
        };
        let table = key.iter().position(|byte| *byte == 0).filter(|_| is_typed);
        let table = table.map_or_else(|| "(keys)".into(), |end| quote(&key[..end]));
        report.changed_keys += 1;
        report.findings.add(kind, &table, fields, || FindingExample {
            key: Some(quote_key(key, description)),
            before: before.map(quote),
            after: after.map(quote),
            ..FindingExample::default()
        });
    }
    Ok(has_converted)
}

/// Whether an input is a step of a guest library's migration.
pub(super) fn is_step(record: &InputRecord) -> bool {
    matches!(record.origin, Origin::Timer(_))
        && matches!(&record.input, Input::Command(own) if outbox::is_library_step(own))
}

/// Counts the timers that such steps have set in a batch, and that the upgraded copy will not set: before the
/// first entry of another input, and after it.
pub(super) fn ids_of_steps(
    inputs: &[InputRecord],
    present: &Shadow,
    upgraded: &Shadow,
) -> Result<[u64; 2], Fault> {
    let (mut counts, mut is_after) = ([0u64; 2], false);
    for record in inputs {
        let has_added = outbox::changed_by(&record.writes)?.iter().any(|(_, entry)| entry.is_some());
        match record.origin {
            Origin::Timer(id) if is_step(record) => {
                // The repetition of an upgrade leaves its migration running.
                let runs_in_both = present.applied().module == upgraded.applied().module
                    && outbox::find(&*upgraded.view(), id)?.is_some();
                counts[usize::from(is_after)] += u64::from(has_added && !runs_in_both);
            }
            _ => is_after |= has_added,
        }
    }
    Ok(counts)
}

/// Leaves the next `count` ids of a copy's outbox unused.
pub(super) fn skip_ids(shadow: &mut Shadow, count: u64) -> Result<(), Error> {
    if count == 0 {
        return Ok(());
    }
    let last_id = outbox::summary(&*shadow.view())?.map_or(0, |summary| summary.last_id);
    let (applied, ahead) = (*shadow.applied(), outbox::write_last_id(&*shadow.view(), last_id + count)?);
    shadow.amend(applied, vec![ahead])
}

/// Whether the key is one in which a guest library keeps an index, a count, or its progress.
pub(super) fn is_bookkeeping(key: &[u8]) -> bool {
    let is_derived =
        ["\0i\0", "\0ready\0", "\0count\0"].iter().any(|prefix| key.starts_with(prefix.as_bytes()));
    is_derived || key == PROGRESS_KEY || PROGRESS_KEYS.contains(&key)
}

/// Describes the first table whose indexes have duplicates or failed rows.
fn index_failure(view: &dyn View) -> Result<Option<String>, Fault> {
    let passes = index_progress(&view.get(Table::Store, PROGRESS_KEY)?.unwrap_or_default());
    Ok(passes.iter().find_map(|IndexProgress { table, failed, duplicates, failures, .. }| {
        let (key, reason) = failures.first()?;
        let [table, key, reason] = [table, key, reason].map(|text| quote(text.as_bytes()));
        Some(format!(
            "the indexes of {table} have failed rows ({failed}) or duplicates ({duplicates}), such as the \
             row {key}: {reason}"
        ))
    }))
}

/// Reports the rows that the new module's library has skipped.
fn add_unreadable_rows(view: &dyn View, report: &mut MigrationReport) -> Result<(), Fault> {
    for migration in table_migrations(&progress_row(view)?.unwrap_or_default()) {
        let TableMigration { table, failed, failures, .. } = migration;
        // The library lists only the first rows.
        let mut unlisted = failed.saturating_sub(failures.len() as u64);
        for (key, reason) in failures {
            let example = || {
                let (key, after) = (Some(quote(key.as_bytes())), Some(quote(reason.as_bytes())));
                FindingExample { key, after, ..FindingExample::default() }
            };
            let table = quote(table.as_bytes());
            let finding = report.findings.add(FindingKind::Unreadable, &table, Fields::whole(), example);
            finding.count = finding.count.saturating_add(std::mem::take(&mut unlisted));
        }
    }
    Ok(())
}

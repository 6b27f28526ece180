//! Event retention: finds the revision up to which a leader trims a machine's history.
//!
//! History is limited by number of revisions, by age in elapsed time and by bytes of events, whichever limit
//! is reached first. The leader proposes the trim, so it happens at the same revision on all replicas. Only
//! whole rows are trimmed, and only once a limit is exceeded by an eighth: so a trim takes few reads, and a
//! machine that writes constantly is not trimmed constantly.
//!
//! Must never be used to decide anything at apply time: the result depends on the caller's clock.

use std::ops::ControlFlow;

use super::aging::HistoryShifts;
use super::batch::AppliedState;
use super::event::{self, RowHead};
use super::view::View;
use crate::error::Fault;
use crate::id::Revision;

/// The result of a leader's check of a machine's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A limit is exceeded: events before this revision are no longer needed.
    Cut(Revision),
    /// No limit is exceeded. Without new events, none will be until this log time.
    Within {
        /// Milliseconds since the Unix epoch; `u64::MAX` if there is no history.
        until_ms: u64,
    },
}

/// The limits of a machine's history at a point in time. Rows beyond any of them can be discarded.
struct HistoryLimits<'a> {
    shifts: &'a HistoryShifts,
    /// Rows with only revisions before this one are beyond the limit on revisions.
    first: Revision,
    /// Rows from before this log time are too old.
    since_ms: u64,
    /// Rows with fewer bytes of events before them are beyond the limit on bytes.
    after_bytes: u64,
}

impl<'a> HistoryLimits<'a> {
    /// The limits at `now_ms`, each raised by `more` eighths.
    fn of(applied_state: &AppliedState, shifts: &'a HistoryShifts, now_ms: u64, more: u64) -> Self {
        let kept = applied_state.settings.in_force();
        let with_more = |kept: u64| kept.saturating_add((kept / 8).saturating_mul(more));
        let revisions = with_more(kept.history_revisions);
        HistoryLimits {
            shifts,
            first: Revision(applied_state.revision.next().0.saturating_sub(revisions)),
            since_ms: now_ms.saturating_sub(with_more(kept.history_ms)),
            after_bytes: applied_state.event_bytes.saturating_sub(with_more(kept.history_bytes)),
        }
    }

    /// Whether all of a row can be discarded. The row ends where `next` begins.
    fn can_skip(&self, row: &RowHead, next: Revision) -> bool {
        let time_ms = self.shifts.shifted_ms(row.first, row.time_ms);
        next <= self.first || time_ms < self.since_ms || row.bytes_before < self.after_bytes
    }
}

/// Checks the history of a machine at `applied_state`, with the tables `view`, at the log time
/// `now_ms`.
pub fn look(view: &dyn View, applied_state: &AppliedState, now_ms: u64) -> Result<Found, Fault> {
    let Some(first) = first_row(view, applied_state)? else {
        return Ok(Found::Within { until_ms: u64::MAX });
    };
    let shifts = HistoryShifts::read(view)?;
    if !can_skip_row(view, applied_state, &first, &HistoryLimits::of(applied_state, &shifts, now_ms, 1))? {
        let kept_ms = applied_state.settings.in_force().history_ms;
        let time_ms = shifts.shifted_ms(first.first, first.time_ms);
        let until_ms = time_ms.saturating_add(kept_ms).saturating_add(kept_ms / 8).saturating_add(1);
        return Ok(Found::Within { until_ms });
    }
    let cut = first_kept(view, applied_state, first, &HistoryLimits::of(applied_state, &shifts, now_ms, 0))?;
    Ok(Found::Cut(cut))
}

/// The first row with events that are kept.
fn first_row(view: &dyn View, applied_state: &AppliedState) -> Result<Option<RowHead>, Fault> {
    let first = applied_state.history_first;
    if first > applied_state.revision {
        return Ok(None);
    }
    // The revision of a fork has no events: the row before it is not kept.
    let mut kept = None;
    event::visit_from(view, first, &mut |event| {
        kept = Some(event.revision);
        ControlFlow::Break(())
    })?;
    kept.map_or(Ok(None), |kept| event::row_holding(view, kept))
}

/// Whether all of a row can be discarded.
fn can_skip_row(
    view: &dyn View,
    applied_state: &AppliedState,
    row: &RowHead,
    bounds: &HistoryLimits,
) -> Result<bool, Fault> {
    let next = event::row_after(view, row.first)?.map_or(applied_state.revision.next(), |next| next.first);
    Ok(bounds.can_skip(row, next))
}

/// The first revision of the first row to keep, or the machine's next revision if there is none. A binary
/// search, because the rows to discard come before all others. `low` is one of them.
fn first_kept(
    view: &dyn View,
    applied_state: &AppliedState,
    low: RowHead,
    bounds: &HistoryLimits,
) -> Result<Revision, Fault> {
    // All rows up to the one that holds `gone` are discarded. The one that begins with `kept` stays, if there
    // is one.
    let (mut gone, mut kept) = (low.first, applied_state.revision.next());
    while gone.next() < kept {
        let middle = Revision(gone.0 + (kept.0 - gone.0) / 2);
        match event::row_holding(view, middle)?.filter(|row| row.first > gone) {
            Some(row) if can_skip_row(view, applied_state, &row, bounds)? => gone = middle,
            Some(row) => kept = row.first,
            // `middle` is in the same row as `gone`.
            None => gone = middle,
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::event::{EventKind, EventRows, row_key};
    use crate::machine::outcome::Context;
    use crate::machine::settings::Settings;
    use crate::machine::view::{MemoryView, Table};
    use proptest::prelude::*;

    /// A row: its first revision, its time, and the bytes before it.
    type Row = (u64, u64, u64);

    /// A machine after `batches`, and its rows. A batch has a number of revisions, the bytes of each value,
    /// and the milliseconds since the batch before.
    fn machine(batches: &[(u8, u16, u16)], settings: Settings) -> (MemoryView, AppliedState, Vec<Row>) {
        let (mut view, mut rows) = (MemoryView::default(), Vec::new());
        let mut applied_state = AppliedState { settings, ..AppliedState::default() };
        let mut time_ms = 1_000_000;
        for &(revisions, bytes, later_ms) in batches {
            time_ms += u64::from(later_ms);
            let mut events = EventRows::after(applied_state.event_bytes);
            for _ in 0..revisions {
                applied_state.revision = applied_state.revision.next();
                events.savepoint();
                let context =
                    Context { index: 1, offset: 0, time: time_ms, revision: applied_state.revision.0 };
                events.push(&context, EventKind::Put, b"k".to_vec(), vec![b'v'; usize::from(bytes)]);
            }
            let before = applied_state.event_bytes;
            applied_state.event_bytes = events.bytes();
            for (number, (key, row)) in events.into_rows().enumerate() {
                let first = u64::from_be_bytes(key[..].try_into().unwrap());
                let bytes_before = if number == 0 { before } else { u64::MAX };
                rows.push((first, time_ms, bytes_before));
                view.put(Table::Events, key, Some(row));
            }
        }
        (view, applied_state, rows)
    }

    fn keep(revisions: u64, ms: u64, bytes: u64) -> Settings {
        Settings {
            history_revisions: Some(revisions),
            history_ms: Some(ms),
            history_bytes: Some(bytes),
            ..Settings::default()
        }
    }

    const LONG: u64 = 1 << 40;

    #[test]
    fn history_is_cut_by_each_of_its_bounds_and_only_well_over_it() {
        // Forty rows of one revision and about 100 bytes, ten milliseconds apart.
        let batches = [(1, 93, 10); 40];
        let look_at = |settings, later_ms| {
            let (view, applied_state, rows) = machine(&batches, settings);
            look(&view, &applied_state, rows[39].1 + later_ms).unwrap()
        };
        assert_eq!(look_at(keep(16, LONG, LONG), 0), Found::Cut(Revision(26)));
        assert_eq!(look_at(keep(36, LONG, LONG), 0), Found::Within { until_ms: 1_000_011 + LONG / 8 * 9 });
        assert_eq!(look_at(keep(LONG, 100, LONG), 0), Found::Cut(Revision(31)));
        assert!(matches!(look_at(keep(LONG, 360, LONG), 0), Found::Within { .. }));
        assert_eq!(look_at(keep(LONG, 100, LONG), 101), Found::Cut(Revision(42)));
        let Found::Cut(cut) = look_at(keep(LONG, LONG, 1_000), 0) else { panic!("over the byte limit") };
        assert!((31..=33).contains(&cut.0), "{cut}");
        assert!(matches!(look_at(keep(LONG, LONG, 4_000), 0), Found::Within { .. }));
        assert_eq!(look_at(Settings::default(), 0), Found::Within { until_ms: 1_000_011 + 97_200_000 });
    }

    #[test]
    fn a_machine_without_history_is_left_alone_for_ever() {
        let (view, applied_state, _) = machine(&[], keep(1, 1, 1));
        assert_eq!(look(&view, &applied_state, LONG).unwrap(), Found::Within { until_ms: u64::MAX });
        let (view, mut applied_state, _) = machine(&[(3, 10, 10)], keep(1, 1, 1));
        applied_state.history_first = applied_state.revision.next();
        assert_eq!(look(&view, &applied_state, LONG).unwrap(), Found::Within { until_ms: u64::MAX });
    }

    proptest! {
        #[test]
        fn a_cut_takes_all_rows_that_are_over_the_bounds_and_no_other(
            batches in proptest::collection::vec((1..5_u8, 0..200_u16, 0..50_u16), 1..60),
            (revisions, ms, bytes) in (1..100_u64, 1..1_000_u64, 1..6_000_u64),
            (trimmed, later_ms) in (0..40_u64, 0..200_u64),
        ) {
            let (view, mut applied_state, rows) = machine(&batches, keep(revisions, ms, bytes));
            applied_state.history_first = Revision((trimmed + 1).min(applied_state.revision.next().0));
            let now_ms = rows.last().unwrap().1 + later_ms;
            let end = applied_state.revision.next().0;
            let next = |number: usize| rows.get(number + 1).map_or(end, |row| row.0);
            let over = |number: usize, eighths: u64| {
                let more = |kept: u64| kept + kept / 8 * eighths;
                let (_, time_ms, bytes_before) = rows[number];
                next(number) + more(revisions) <= end
                    || time_ms + more(ms) < now_ms
                    || bytes_before + more(bytes) < applied_state.event_bytes
            };
            let kept = (0..rows.len()).find(|number| next(*number) > applied_state.history_first.0);
            match (look(&view, &applied_state, now_ms).unwrap(), kept) {
                (Found::Cut(cut), Some(first)) => {
                    prop_assert!(over(first, 1));
                    let due = (first..rows.len()).find(|number| !over(*number, 0));
                    prop_assert_eq!(cut.0, due.map_or(end, |number| rows[number].0));
                }
                (Found::Cut(cut), None) => panic!("there is no history, but a trim at {cut}"),
                (Found::Within { until_ms }, Some(first)) => {
                    prop_assert!(!over(first, 1));
                    prop_assert_eq!(until_ms, rows[first].1 + ms + ms / 8 + 1);
                }
                (Found::Within { until_ms }, None) => prop_assert_eq!(until_ms, u64::MAX),
            }
        }
    }

    #[test]
    fn the_row_that_holds_the_first_kept_revision_stays() {
        let (view, applied_state, rows) = machine(&[(3, 10, 10), (3, 10, 10)], Settings::default());
        assert_eq!((rows[0].0, rows[1].0, applied_state.revision), (2, 5, Revision(7)));
        for (first, end) in [(1, 2), (2, 2), (4, 2), (5, 5), (7, 5), (8, 5)] {
            assert_eq!(
                event::rows_end(&view, Revision(first)).unwrap(),
                Some(row_key(Revision(end)).to_vec())
            );
        }
    }
}

//! Seeded histories in which writes and queries overlap. Each answer that holds must equal a fresh one.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::*;
use crate::machine::batch::AppliedState;
use crate::machine::view::{Direction, MemoryView, Span, View};
use crate::node::replica::read_set::RecordingView;

const KEYS: u8 = 24;

/// A planted fault.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    AbsentKeysAreNotRecorded,
    ScansRecordOnlyTheirRows,
    LeasesAreNotRecorded,
    WritesDuringARunAreIgnored,
}

/// Reads a key, and then two rows from the key that it names. `plain` has the same rows, and records nothing.
fn query(key: u8, view: &dyn View, plain: &dyn View, bug: Option<Bug>) -> Vec<u8> {
    let table = if key.is_multiple_of(3) { Table::Leases } else { Table::Store };
    let is_hidden = bug == Some(Bug::LeasesAreNotRecorded) && table == Table::Leases
        || bug == Some(Bug::AbsentKeysAreNotRecorded) && plain.get(table, &[key]).unwrap().is_none();
    let reader = if is_hidden { plain } else { view };
    let Some(bound) = reader.get(table, &[key]).unwrap() else { return Vec::new() };
    let (span, direction) = match key % 2 {
        0 => (Span { start: &bound, end: None }, Direction::Forward),
        _ => (Span { start: &[], end: Some(&bound) }, Direction::Backward),
    };
    let (mut answer, is_sparse) = (bound.clone(), bug == Some(Bug::ScansRecordOnlyTheirRows));
    let reader = if is_sparse { plain } else { view };
    let scanned = reader.scan(Table::Store, span, direction, &mut |key, value| {
        if is_sparse {
            view.get(Table::Store, key).unwrap();
        }
        answer.extend([key[0], value[0]]);
        if answer.len() < 5 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    scanned.map(|()| answer).unwrap()
}

fn state(index: usize, rows: &MemoryView) -> Arc<ReadState> {
    let applied = AppliedState { index: Index(index as u64), ..AppliedState::default() };
    let view = Arc::new(rows.clone());
    Arc::new(ReadState { applied, term: Default::default(), is_term_empty: false, view, at_ms: 0 })
}

/// Returns how often an answer held at a later state, or the first wrong one.
fn play(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut random = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
    let (slot, mut rows) = (TrackerSlot::default(), MemoryView::default());
    let (tracker, mut states) = (slot.get_or_start(|| seed), vec![state(0, &rows)]);
    let (mut running, mut answers) = (Vec::new(), Vec::new());
    for _ in 0..300 {
        let mut drawn = [0; 4];
        random.fill(&mut drawn);
        let [step, key, value, choice] = drawn.map(|byte| byte % KEYS);
        match step {
            0..=4 => running.push(tracker.pin(|| states[states.len() - 1].clone())),
            5..=11 if !running.is_empty() => {
                let mut pinned = running.swap_remove(usize::from(choice) % running.len());
                let view = RecordingView::new(pinned.state.view.clone());
                let answer = query(key, &view, &*pinned.state.view, bug);
                if bug == Some(Bug::WritesDuringARunAreIgnored) {
                    pinned.changes = tracker.state.lock().changes;
                }
                answers.push((key, answer, pinned.track(view.finish())));
            }
            _ => {
                let table = if choice < 6 { Table::Leases } else { Table::Store };
                let value = (!choice.is_multiple_of(3)).then(|| Bytes::from(vec![value]));
                let packed = Arc::new(PackedRows::new([(table, &[key][..], value.as_deref())].into_iter()));
                rows.put(table, vec![key], value);
                let written =
                    if step == 12 && choice < 8 { Written::Everything } else { Written::Rows(&packed) };
                slot.change(Index(states.len() as u64), written, || states.push(state(states.len(), &rows)));
            }
        }
    }
    let mut reused = 0;
    for (key, answer, reads) in answers {
        for held in states.iter().filter(|state| reads.holds_at(state.applied.index)) {
            if answer != query(key, &*held.view, &*held.view, None) {
                return Err(format!("seed {seed}: query {key} is stale at index {}", held.applied.index));
            }
            reused += usize::from(held.applied.index > reads.from);
        }
    }
    drop(running);
    let left = tracker.state.lock();
    assert!(left.tracked.is_empty() && left.missed.is_empty());
    assert!(left.matchers.iter().all(|matcher| matcher.iter().next().is_none()));
    Ok(reused)
}

#[test]
fn an_answer_holds_only_while_a_fresh_query_gives_the_same() {
    let reused: usize = (0..200).map(|seed| play(seed, None).unwrap()).sum();
    assert!(reused > 50_000, "answers were reused only {reused} times");
}

#[test]
fn planted_faults_in_the_read_set_are_caught() {
    for bug in [
        Bug::AbsentKeysAreNotRecorded,
        Bug::ScansRecordOnlyTheirRows,
        Bug::LeasesAreNotRecorded,
        Bug::WritesDuringARunAreIgnored,
    ] {
        assert!((0..20).any(|seed| play(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn a_run_that_has_missed_too_many_writes_is_outdated() {
    let slot = TrackerSlot::default();
    let pinned = slot.get_or_start(|| 0).pin(|| state(1, &MemoryView::default()));
    let value = vec![0; MISSED_BYTES_MAX];
    let rows = Arc::new(PackedRows::new([(Table::Store, &b"k"[..], Some(&value[..]))].into_iter()));
    slot.change(Index(2), Written::Rows(&rows), || ());
    let reads = pinned.track(ReadSet::default());
    assert!(reads.holds_at(Index(1)) && !reads.holds_at(Index(2)));
}

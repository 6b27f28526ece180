//! Deleted rows: scans skip them, and their space returns.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::time::Clock;

const GROUP: GroupId = GroupId(1);

fn key(number: u32) -> String {
    format!("{number:07}")
}

fn write(state: &StateDb, numbers: impl Iterator<Item = u32>, value: Option<&[u8]>) {
    state.write(GROUP, numbers.map(|number| (Table::Store, key(number), value)), &applied_at(1)).unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn old_and_new_views_equal_a_model_whatever_gaps_their_scans_have_found(
        steps in prop::collection::vec((0..20_u8, 0..600_u32, 1..300_u32), 300),
    ) {
        let ((_place, state), mut model) = (new_state(), BTreeSet::new());
        let mut views = vec![(state.snapshot_view(GROUP), model.clone())];
        for (kind, from, count) in steps {
            let (all, few) = (from..from + count, (from..from + count).step_by(70));
            match kind {
                0..3 => {
                    write(&state, few.clone(), Some(b"v"));
                    model.extend(few.map(key));
                }
                3..6 => {
                    write(&state, all.clone(), None);
                    model.retain(|it| !all.contains(&it.parse().unwrap()));
                }
                6..9 => state.buffers.drain().unwrap(),
                9 if count < 30 => drop(state.flush().unwrap()),
                9 if count < 60 => {
                    state.drop_group(GROUP).unwrap();
                    model.clear();
                }
                9..12 => views.insert(0, (state.snapshot_view(GROUP), model.clone())),
                _ => {
                    let (view, model) = &views[count as usize % views.len().min(4)];
                    let (start, end) = (key(from / 2), key(from + count));
                    let span = Span { start: start.as_bytes(), end: Some(end.as_bytes()) };
                    let mut expected = Vec::from_iter(model.range(start.clone()..end.clone()).cloned());
                    let direction = if kind < 16 { Direction::Forward } else { Direction::Backward };
                    if kind >= 16 {
                        expected.reverse();
                    }
                    prop_assert_eq!(keys(&**view, span, direction), expected);
                }
            }
        }
    }
}

#[test]
fn only_the_first_scan_crosses_deleted_rows_also_while_the_queue_moves() {
    const DELETED: u32 = 200_000;
    for direction in [Direction::Forward, Direction::Backward] {
        let (_place, state) = new_state();
        write(&state, 1..DELETED, None);
        let scans_ns = (DELETED..DELETED + 9).map(|last| {
            write(&state, [0, last + 1].into_iter(), Some(b"v"));
            write(&state, [last].into_iter(), None);
            state.buffers.drain().unwrap();
            let clock = Clock::start();
            assert_eq!(keys(&*state.view(GROUP), ALL, direction).len(), 2);
            clock.elapsed_ns()
        });
        let mut scans_ns = Vec::from_iter(scans_ns);
        scans_ns[1..].sort_unstable();
        assert!(scans_ns[4] * 20 < scans_ns[0], "{scans_ns:?}");
    }
}

#[test]
fn a_table_is_compacted_only_if_its_deletions_hold_much_space() {
    let (_place, state) = new_state();
    let value = Vec::from_iter((0..625_u32).flat_map(|part| *blake3::hash(&part.to_be_bytes()).as_bytes()));
    let after = |numbers, value| {
        write(&state, numbers, value);
        state.flush().unwrap();
        state.wasteful_tables().unwrap()
    };
    assert_eq!([after(0..400, Some(&value)), after(0..5, None)], [[], []]);
    assert_eq!(after(0..200, None), [Table::Store]);
    state.compact_table(Table::Store).unwrap();
    assert!(state.file_bytes(GROUP) < 5 << 20 && state.wasteful_tables().unwrap().is_empty());
    state.drop_group(GROUP).unwrap();
    assert_eq!(after(0..0, None), [Table::Store]);
}

#[test]
fn the_space_of_deleted_ranges_is_found_again_after_a_restart() {
    let (place, state) = new_state();
    let value = Vec::from_iter((0..625_u32).flat_map(|part| *blake3::hash(&part.to_be_bytes()).as_bytes()));
    for (group, table) in (1..=3).flat_map(|group| [(group, Table::Store), (group, Table::Events)]) {
        let rows = (0..200).map(|number| (table, key(number), Some(&value)));
        state.write(GroupId(group), rows, &applied_at(1)).unwrap();
    }
    state.flush().unwrap();
    let wasteful_after_restart = |state: StateDb| {
        state.flush().unwrap();
        drop(state);
        let (state, _) = open(place.path());
        state.recount_deleted().unwrap();
        let tables = state.wasteful_tables().unwrap();
        tables.iter().for_each(|table| state.compact_table(*table).unwrap());
        (state, tables)
    };
    state.remove_before(GROUP, Table::Events, key(2).as_bytes()).unwrap();
    let (state, tables) = wasteful_after_restart(state);
    assert_eq!(tables, []);
    state.remove_before(GROUP, Table::Events, key(190).as_bytes()).unwrap();
    let (state, tables) = wasteful_after_restart(state);
    assert_eq!(tables, [Table::Events]);
    state.drop_group(GroupId(2)).unwrap();
    let (state, tables) = wasteful_after_restart(state);
    assert_eq!(tables, [Table::Store, Table::Events]);
    assert!(state.file_bytes(GroupId(2)) < 1 << 20 && state.file_bytes(GroupId(3)) > 7 << 20);
}

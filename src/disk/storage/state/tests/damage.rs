//! Scrubs and salvages.

use std::fs;

use super::holes::{self, Holes, KeyRange, Page};
use super::salvage::{Remedy, Salvage};
use super::salvage_space::OldFiles;
use super::set_aside::SetAside;
use super::*;

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

/// A state with three machines, whose rows share one file. Returns that file too.
fn filled(path: &Path) -> (StateDb, std::path::PathBuf) {
    let (state, _) = open(path);
    for group in GROUPS {
        let keys = (0..2_000_u32).map(|row| blake3::hash(&row.to_be_bytes()).to_string());
        state.write(group, keys.map(|key| (Table::Store, key, Some("v"))), &applied_at(7)).unwrap();
    }
    state.flush().unwrap();
    let files = path.read_dir().unwrap().map(|entry| entry.unwrap().path());
    (state, files.max_by_key(|file| file.metadata().unwrap().len()).unwrap())
}

fn flip(file: &Path, percent: usize) {
    let mut bytes = fs::read(file).unwrap();
    let at = (bytes.len() - 1) * percent / 100;
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

fn scrub(state: &StateDb, group: Option<GroupId>) -> Result<(), Error> {
    let mut scrub = state.scrub(group);
    while !scrub.is_done() {
        scrub.advance(100_000)?;
    }
    Ok(())
}

#[test]
fn a_scrub_names_a_damaged_file_although_its_blocks_are_cached() {
    let place = tempfile::tempdir().unwrap();
    let (state, file) = filled(place.path());
    all_keys(&*state.view(GROUPS[1]));
    scrub(&state, None).unwrap();
    flip(&file, 50);
    assert_eq!(GROUPS.map(|group| scrub(&state, Some(group)).is_ok()), [true, false, true]);
    let found = scrub(&state, None).unwrap_err();
    assert!(matches!(&found, Error::Damaged(why) if why.contains(file.to_str().unwrap())), "{found}");
}

#[test]
fn a_scrub_names_a_missing_or_cut_file() {
    for is_cut in [false, true] {
        let place = tempfile::tempdir().unwrap();
        let (state, file) = filled(place.path());
        if is_cut { fs::write(&file, "cut") } else { fs::remove_file(&file) }.unwrap();
        let found = scrub(&state, None).unwrap_err();
        assert!(matches!(&found, Error::Damaged(why) if why.contains(file.to_str().unwrap())), "{found}");
    }
}

#[test]
fn a_scrub_finds_a_damaged_footer_in_a_file_of_the_right_length() {
    let place = tempfile::tempdir().unwrap();
    let (state, file) = filled(place.path());
    flip(&file, 100);
    assert!(matches!(scrub(&state, None), Err(Error::Damaged(_))));
}

#[test]
fn a_problem_ends_with_the_file_that_it_names() {
    let place = tempfile::tempdir().unwrap();
    let (state, file) = filled(place.path());
    let is_over = |place: &str| state.has_replaced_file_of(&format!("Corruption: in {place}")).unwrap();
    assert_eq!([file.to_str().unwrap(), "999999.sst", "memory"].map(is_over), [false, true, false]);
}

#[test]
fn a_bad_block_fails_the_read_of_a_snapshot_alone_and_stops_the_database_at_a_read_of_the_latest_rows() {
    let place = tempfile::tempdir().unwrap();
    let file = filled(place.path()).1;
    flip(&file, 50);
    let (state, _) = open(place.path());
    let scan = |view: Arc<dyn View>| {
        view.scan(Table::Store, ALL, Direction::Forward, &mut |_, _| ControlFlow::Continue(()))
    };
    scan(state.snapshot_view(GROUPS[1])).unwrap_err();
    assert!(state.take_bad_read().unwrap().contains(file.to_str().unwrap()));
    scan(state.view(GROUPS[0])).unwrap();
    scan(state.view(GROUPS[1])).unwrap_err();
    assert!(state.failure().is_some() && place.path().join("DAMAGED").exists());
}

#[test]
fn a_missing_pointer_to_the_list_of_files_is_written_again() {
    let place = tempfile::tempdir().unwrap();
    drop(filled(place.path()));
    fs::remove_file(place.path().join("CURRENT")).unwrap();
    assert_eq!(all_keys(&*open(place.path()).0.view(GROUPS[2])).len(), 2_000);
}

fn begin(path: &Path) -> Salvage {
    Salvage::begin(path, StateSizes::default(), GROUPS.into_iter(), OldFiles::Removable).unwrap()
}

fn finish(salvage: Salvage) {
    salvage.finish(|_, _| Remedy::Halt(b"damaged".into(), Index(5))).unwrap();
}

fn holes_of(state: &StateDb, group: GroupId) -> Holes {
    Holes::read(&*state.view(group)).unwrap().unwrap_or_default()
}

/// The rows of a machine that the files that were set aside have in its holes.
fn rows_in_holes(path: &Path, state: &StateDb, group: GroupId) -> usize {
    let mut rows = 0;
    for hole in holes_of(state, group).list {
        let mut rest = Some(hole.range);
        while let Some(range) = rest {
            let read = SetAside::of(path).read(hole.set_aside, group, |files| Ok(Page::read(files, &range)));
            let page = read.unwrap();
            assert_eq!(page.problem, None);
            rows += if range.table() == Table::Store { page.rows.len() } else { 0 };
            rest = range.after(&page.range);
        }
    }
    rows
}

#[test]
fn a_salvage_that_keeps_the_old_files_uses_only_the_directory_of_release_0_5_0() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("state");
    let (state, file) = filled(&path);
    drop(state);
    flip(&file, 50);
    let salvage = Salvage::begin(&path, StateSizes::default(), GROUPS.into_iter(), OldFiles::Kept).unwrap();
    assert!(path.with_extension("salvaged").exists() && !path.with_extension("salvaging").exists());
    finish(salvage);
    // After a crash between its two renames, the node's start creates an empty directory.
    fs::rename(&path, path.with_extension("salvaged")).unwrap();
    fs::create_dir(&path).unwrap();
    salvage::settle(&path).unwrap();
    assert_eq!(all_keys(&*open(&path).0.view(GROUPS[2])).len(), 2_000);
}

#[test]
fn a_salvage_loses_only_the_rows_of_the_bad_block_and_a_scrub_foresees_them() {
    for (percent, damaged) in [(0, &GROUPS[..1]), (50, &GROUPS[1..2]), (100, &GROUPS)] {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("state");
        let (state, file) = filled(&path);
        flip(&file, percent);
        let mut scrub = state.scrub(None);
        let mut skipped = Vec::new();
        while !scrub.is_done() {
            if scrub.advance(100_000).is_err() {
                skipped.extend(scrub.skip_damage().unwrap());
            }
        }
        let foreseen = GROUPS.map(|group| state.foreseen_holes(group, &skipped));
        drop(state);
        // The first attempt is interrupted.
        drop(begin(&path));
        salvage::settle(&path).unwrap();
        finish(begin(&path));
        // So is the second, between its two renames.
        fs::rename(&path, path.with_extension("salvaging")).unwrap();

        let (state, opened) = open(&path);
        assert_eq!(Vec::from_iter(opened.halted.into_keys()), damaged);
        // The error passes.
        flip(&SetAside::of(&path).directory(1).join(file.file_name().unwrap()), percent);
        for (group, foreseen) in GROUPS.into_iter().zip(foreseen) {
            let kept = all_keys(&*state.view(group)).len();
            assert_eq!(kept + rows_in_holes(&path, &state, group), 2_000);
            assert_eq!(opened.heads[&group].index, Index(7));
            if percent < 100 {
                assert!(kept > 1_700, "{kept}");
                let ranges = |holes: Holes| Vec::from_iter(holes.list.into_iter().map(|hole| hole.range));
                assert_eq!(ranges(foreseen), ranges(holes_of(&state, group)));
            }
        }
    }
}

#[test]
fn a_machine_whose_head_is_unreadable_keeps_its_other_rows_without_an_index() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("state");
    let (state, _) = filled(&path);
    let head = state.db.table_files().unwrap().into_iter().find(|file| file.family == "head").unwrap();
    drop(state);
    flip(&path.join(head.name), 0);
    finish(begin(&path));
    let (state, opened) = open(&path);
    let view = state.view(GROUPS[0]);
    assert_eq!(holes_of(&state, GROUPS[0]).of_head().unwrap().range, KeyRange::whole(Table::Head));
    assert_eq!((opened.heads[&GROUPS[0]].index, holes::applied_state(&*view).unwrap()), (Index(5), None));
    assert_eq!(all_keys(&*view).len(), 2_000);
}

#[test]
fn files_that_were_set_aside_with_a_hole_do_not_show_it_as_empty() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("state");
    flip(&filled(&path).1, 50);
    finish(begin(&path));
    finish(begin(&path));
    let hole = holes_of(&open(&path).0, GROUPS[1]).list.remove(0);
    let read = SetAside::of(&path).read(2, GROUPS[1], |files| Ok(Page::read(files, &hole.range)));
    assert!(read.unwrap().problem.is_some());
}

#[test]
fn a_machine_without_rows_in_a_damaged_file_has_no_hole() {
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("state");
    flip(&filled(&path).1, 0);
    let damaged = salvage::damaged_among(&path, [GroupId::CATALOG, GROUPS[0]].into_iter()).unwrap();
    assert_eq!(Vec::from_iter(damaged.into_keys()), [GROUPS[0]]);
}

/// The files of this process below `path` that are removed, and still take their space.
fn removed_but_open(path: &Path) -> usize {
    let targets =
        fs::read_dir("/proc/self/fd").into_iter().flatten().flatten().flat_map(|fd| fs::read_link(fd.path()));
    targets
        .filter(|target| target.starts_with(path) && target.to_string_lossy().ends_with(".sst (deleted)"))
        .count()
}

fn bytes_below(path: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |file| file.len()),
    };
    path.read_dir().unwrap().flatten().map(size).sum()
}

#[test]
fn a_salvage_on_a_full_disk_removes_copied_files_and_goes_on_after_each_crash() {
    const ROWS: usize = 12_000;
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("state");
    let (state, _) = open(&path);
    let row = |number: usize| {
        let mut value = vec![0; 500];
        blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut value);
        (number.to_be_bytes(), value)
    };
    // A replaced machine has another key prefix, and each of these files goes to the last level.
    state.replace(GROUPS[0], Index(7)).unwrap().finish(&applied_at(7)).unwrap();
    for group in GROUPS {
        state.write(group, NONE, &applied_at(7)).unwrap();
        for first in (0..ROWS).step_by(1_000) {
            let mut file = state.db.sorted_file(family(Table::Store)).unwrap();
            for (key, value) in (first..first + 1_000).map(row) {
                file.put(&state.place(group).now().key(&key), &value).unwrap();
            }
            state.db.ingest(family(Table::Store), &[file.finish().unwrap()]).unwrap();
        }
    }
    state.flush().unwrap();
    let files = state.db.table_files().unwrap();
    let bad = files.iter().filter(|file| file.family == "store").nth(5).unwrap().name.clone();
    drop(state);
    flip(&path.join(&bad), 50);

    let before_bytes = bytes_below(place.path());
    let mut crashes = 0;
    loop {
        let mut salvage = begin(&path).in_steps_of(1 << 20);
        let mut steps = 0;
        let goes_on = || {
            assert!(bytes_below(place.path()) < before_bytes / 4 * 5);
            assert_eq!(removed_but_open(&path), 0);
            steps += 1;
            steps < 3
        };
        salvage.copy_while(goes_on).unwrap();
        if steps < 3 {
            break finish(salvage);
        }
        drop(salvage);
        crashes += 1;
        salvage::settle(&path).unwrap();
        assert!(matches!(StateDb::open(&path, StateSizes::default()), Err(Error::FailedPrecondition(_))));
    }
    let set_aside = SetAside::of(&path).directory(1);
    assert!(crashes >= 4 && bytes_below(&set_aside) < before_bytes / 8, "{crashes}");

    let (state, opened) = open(&path);
    assert_eq!(Vec::from_iter(opened.halted.into_keys()), [GROUPS[1]]);
    flip(&set_aside.join(bad), 50);
    for group in GROUPS {
        let view = state.view(group);
        let is_kept =
            |(key, value): &([u8; 8], Vec<u8>)| view.get(Table::Store, key).unwrap().as_ref() == Some(value);
        let missing = ROWS - (0..ROWS).map(row).filter(is_kept).count();
        assert_eq!((missing, missing < 40), (rows_in_holes(&path, &state, group), true));
    }
}

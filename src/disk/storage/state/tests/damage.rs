//! Scrubs and salvages.

use std::fs;

use super::salvage::Salvage;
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
fn a_salvage_has_each_machine_whole_or_not_at_all_wherever_the_damage_is() {
    for (percent, lost) in [(0, &GROUPS[..1]), (50, &GROUPS[1..2]), (100, &GROUPS)] {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("state");
        let file = filled(&path).1;
        flip(&file, percent);
        let damaged = fs::read(&file).unwrap();
        let copy = || Salvage::copy(&path, StateSizes::default(), GROUPS.into_iter()).unwrap();
        // The first attempt is interrupted.
        drop(copy());
        salvage::settle(&path).unwrap();
        let second = copy();
        assert_eq!(Vec::from_iter(second.lost.keys().copied()), lost);
        second.commit().unwrap();
        // So is the second, between its two renames.
        fs::rename(&path, path.with_extension("salvaged")).unwrap();

        let (state, opened) = open(&path);
        for group in GROUPS {
            let expected = if lost.contains(&group) { (0, false) } else { (2_000, true) };
            assert_eq!((all_keys(&*state.view(group)).len(), opened.heads.contains_key(&group)), expected);
        }
        assert!(
            fs::read(salvage::damaged_copies(&path)[0].join(file.file_name().unwrap())).unwrap() == damaged
        );
    }
}

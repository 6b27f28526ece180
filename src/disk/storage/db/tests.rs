//! Both databases side by side.

use std::thread;
use std::time::{Duration, Instant};

use super::*;

const SIZES: DbOptions =
    DbOptions { write_buffer_bytes: 8 << 20, block_cache_bytes: 1 << 20, open_files_max: 64 };
const DEFAULT: [FamilyName; 1] = [FamilyName::DEFAULT];

/// Flushes a file with values of 1 KiB that do not compress.
fn add_file(db: &Db, rows: u32) {
    let mut changes = db.changes(&DEFAULT).unwrap();
    for row in 0..rows {
        let mut value = [0; 1_024];
        blake3::Hasher::new().update(&row.to_be_bytes()).finalize_xof().fill(&mut value);
        changes.put(FamilyName::DEFAULT, &row.to_be_bytes(), &value);
    }
    db.write(changes, Durability::Buffered).unwrap();
    db.flush(&DEFAULT).unwrap();
}

fn number(db: &Db, property: &str) -> u64 {
    db.db.property_int_value(property).unwrap().unwrap()
}

#[test]
fn the_log_is_compacted_during_a_long_compaction_of_the_state() {
    let place = tempfile::tempdir().unwrap();
    let open_state =
        |options| Db::open("state", &place.path().join("state"), FamilyOptions::from(options), &[]).unwrap();
    let state = open_state(state_options(SIZES, &BlockCaches::new(SIZES.block_cache_bytes)).unwrap());
    // Two files with the same keys have to be merged.
    add_file(&state, 2_000);
    add_file(&state, 2_000);
    drop(state);
    let mut slow = state_options(SIZES, &BlockCaches::new(SIZES.block_cache_bytes)).unwrap();
    // Eight seconds: other tests use the same threads, so the log may have to wait for theirs.
    slow.set_ratelimiter(256 << 10, 100_000, 10);
    let state = open_state(slow);
    let log = Db::open_log(&place.path().join("log"), SIZES).unwrap();
    thread::scope(|scope| {
        let compaction = scope.spawn(|| state.db.compact_range(None::<&[u8]>, None::<&[u8]>));
        let is_running = || number(&state, "rocksdb.num-running-compactions") > 0;
        let begun = Instant::now();
        while !is_running() {
            assert!(begun.elapsed() < Duration::from_secs(60), "the state is not compacted");
            thread::sleep(Duration::from_millis(1));
        }
        (0..4).for_each(|_| add_file(&log, 10));
        while number(&log, "rocksdb.num-files-at-level0") > 0 {
            assert!(is_running() && !compaction.is_finished(), "the log waited for the state");
            thread::sleep(Duration::from_millis(1));
        }
    });
}

//! Returns the space of deleted rows to the disk, and keeps compactions small enough to fit on it.

use std::path::Path;

use rocksdb::{BottommostLevelCompaction, CompactOptions, Env, LiveFile, Options, Range, ReadOptions};

use super::options::compaction_threads;
use super::{Changes, Compactions, Db, FamilyName, LOG_THREADS};
use crate::error::Fault;
use crate::priority::threads_give_way;
use crate::storage::space::DiskSpace;

/// RocksDB's own size of a file. Its first level holds four of them.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The most files that one compaction rewrites.
const COMPACTED_FILES_MAX: u64 = 12;

/// The numbers of files in the first level from which RocksDB delays writes, and stops them: its defaults.
const BACKLOG_FILES: [&str; 2] = ["20", "36"];
/// The same while the disk is short of space. A compaction of that level begins at four files.
const SHORT_BACKLOG_FILES: [&str; 2] = ["5", "6"];

/// A compaction pays if it frees this much, and one part in this many of the files that it rewrites.
const WASTE_BYTES_MIN: u64 = 1 << 20;
const WASTE_SHARE: u64 = 8;

/// The length of the prefix that all keys of one machine share.
const PREFIX_BYTES: usize = 8;

/// Scales files and levels down on a disk of less than 16 GiB. A compaction needs free space for all that it
/// rewrites.
pub(super) fn fit_to_disk(options: &mut Options, path: &Path) {
    let file_bytes = file_bytes_on(path);
    options.set_target_file_size_base(file_bytes);
    options.set_max_bytes_for_level_base(4 * file_bytes);
    options.set_max_compaction_bytes(COMPACTED_FILES_MAX * file_bytes);
}

fn file_bytes_on(path: &Path) -> u64 {
    let disk = path.ancestors().find_map(DiskSpace::of);
    disk.map_or(FILE_BYTES_MAX, |space| space.total_bytes / 256).clamp(1 << 20, FILE_BYTES_MAX)
}

/// The first and the last key of the files that contain deletions.
fn deleted_keys(files: &[LiveFile]) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
    let files = || files.iter().filter(|file| file.num_deletions > 0);
    (
        files().filter_map(|file| file.start_key.clone()).min(),
        files().filter_map(|file| file.end_key.clone()).max(),
    )
}

impl Db {
    /// The size of the files that a compaction writes on this disk.
    pub fn new_file_bytes(&self) -> u64 {
        file_bytes_on(&self.path)
    }

    /// Makes writes wait for compactions sooner, or as usual again. One compaction rewrites the whole first
    /// level, so a backlog from a busy computer could take the rest of the disk. An error does not stop the
    /// database.
    pub(in crate::storage) fn limit_backlog(&self, family: FamilyName, is_short: bool) -> Result<(), Fault> {
        self.check()?;
        let [delay, stop] = if is_short { SHORT_BACKLOG_FILES } else { BACKLOG_FILES };
        let options = [("level0_slowdown_writes_trigger", delay), ("level0_stop_writes_trigger", stop)];
        let changed = self.db.set_options_cf(self.family(family)?, &options);
        changed.map_err(|e| Fault::new(format!("changing the options of {} failed: {e}", self.describe())))
    }

    /// The number of compaction threads whose work fits into `free_bytes`, with room to spare.
    pub(in crate::storage) fn fitting_threads(&self, free_bytes: u64) -> i32 {
        let (wanted, each_bytes) = (compaction_threads(), COMPACTED_FILES_MAX * self.new_file_bytes());
        let fitting = i32::try_from(free_bytes / each_bytes / 2).unwrap_or(i32::MAX).max(1);
        // The log's thread would also serve the state, if that wants more than it has.
        if fitting >= wanted { wanted + LOG_THREADS } else { fitting }
    }

    /// Sets the number of compaction threads of all databases.
    pub(in crate::storage) fn set_compaction_threads(&self, count: i32) -> Result<(), Fault> {
        let mut threads =
            Env::new().map_err(|e| Fault::new(format!("cannot reach RocksDB's threads: {e}")))?;
        threads.set_background_threads(count);
        threads_give_way("rocksdb:low");
        Ok(())
    }

    /// Adds the deletion of a range to `changes`, and remembers the space that it covers.
    pub fn delete_range(&self, changes: &mut Changes, family: FamilyName, start: &[u8], end: &[u8]) {
        let bytes = self.file_bytes(family, start, end);
        *self.deleted_bytes.lock().entry(family).or_default() += bytes;
        changes.delete_range(family, start, end);
    }

    /// Measures the space of deleted ranges, which only memory remembers. RocksDB counts a range as one
    /// deletion.
    ///
    /// Each deleted range of the state begins with a prefix. So it lies between the end of one live prefix
    /// and the first live key of the next, and one seek for each machine finds all. An error does not stop
    /// the database.
    pub(in crate::storage) fn recount_deleted(&self, family: FamilyName) -> Result<(), Fault> {
        let files = self.files_of(family)?;
        if files.iter().all(|file| file.num_deletions == 0) {
            return Ok(());
        }
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut rows = self.db.raw_iterator_cf_opt(self.family(family)?, options);
        let (mut prefix, mut bytes) = (0_u64, 0);
        loop {
            let start = prefix.to_be_bytes();
            rows.seek(start);
            rows.status().map_err(|e| Fault::new(format!("reading {} failed: {e}", self.describe())))?;
            bytes += self.file_bytes(family, &start, rows.key().unwrap_or(&[0xff; PREFIX_BYTES + 1]));
            let live = rows.key().and_then(|key| key.first_chunk().copied()).map(u64::from_be_bytes);
            match live.and_then(|live| live.checked_add(1)) {
                Some(next) => prefix = next,
                None => break,
            }
        }
        let mut deleted_bytes = self.deleted_bytes.lock();
        let known = deleted_bytes.entry(family).or_default();
        *known = bytes.max(*known);
        Ok(())
    }

    /// Whether [`compact_deleted`](Self::compact_deleted) would pay. Assumes that the largest rows were
    /// deleted.
    pub fn is_wasteful(&self, family: FamilyName) -> Result<bool, Fault> {
        let mut files = self.files_of(family)?;
        let (first @ Some(_), last) = deleted_keys(&files) else { return Ok(false) };
        files.retain(|file| file.start_key <= last && first <= file.end_key);
        let row_bytes = |file: &LiveFile| file.size as u64 / file.num_entries.max(1);
        files.sort_by_key(row_bytes);
        let mut deletions: u64 = files.iter().map(|file| file.num_deletions).sum();
        let mut waste_bytes = self.deleted_bytes.lock().get(&family).copied().unwrap_or(0);
        for file in files.iter().rev() {
            let deleted = deletions.min(file.num_entries.saturating_sub(file.num_deletions));
            deletions -= deleted;
            waste_bytes += (deleted + file.num_deletions) * row_bytes(file);
        }
        let bytes: u64 = files.iter().map(|file| file.size as u64).sum();
        Ok(waste_bytes.min(bytes) >= WASTE_BYTES_MIN.max(bytes / WASTE_SHARE))
    }

    fn files_of(&self, family: FamilyName) -> Result<Vec<LiveFile>, Fault> {
        self.check()?;
        let mut files = self.db.live_files().map_err(|e| self.stop("listing the files of", &e))?;
        files.retain(|file| file.column_family_name == family.0);
        Ok(files)
    }

    /// Compacts the keys of `family` for which files contain deletions. Blocks, for long on a large database.
    pub fn compact_deleted(&self, family: FamilyName) -> Result<(), Fault> {
        let (first, last) = deleted_keys(&self.files_of(family)?);
        if first.is_some() && self.compactions == Compactions::On {
            let mut options = CompactOptions::default();
            // Rows that a snapshot kept alive may have reached the last level together with their deletions.
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            self.db.compact_range_cf_opt(self.family(family)?, first, last, &options);
            if self.files_of(family)?.iter().all(|file| file.num_deletions == 0) {
                self.deleted_bytes.lock().remove(&family);
            }
        }
        Ok(())
    }

    /// Ends running compactions. The database can only be read afterwards.
    pub fn end_compactions(&self) {
        self.db.cancel_all_background_work(false);
    }

    /// Estimates the bytes that the keys from `start` to `end` take in files.
    pub fn file_bytes(&self, family: FamilyName, start: &[u8], end: &[u8]) -> u64 {
        let sizes = |family| self.db.get_approximate_sizes_cf(family, &[Range::new(start, end)]);
        self.family(family).map_or(0, |family| sizes(family).iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::storage::db::DbOptions;

    /// The limits on the first level in the latest file of options that RocksDB has written.
    fn limits(path: &Path) -> Vec<String> {
        let files = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        let latest = files.filter(|file| file.to_string_lossy().contains("/OPTIONS-")).max().unwrap();
        let options = fs::read_to_string(latest).unwrap();
        let lines = options.lines().filter(|line| line.contains("_writes_trigger="));
        let mut limits: Vec<String> = lines.map(|line| line.trim().to_owned()).collect();
        limits.sort();
        limits
    }

    #[test]
    fn the_backlog_is_limited_and_then_returns_to_the_default() {
        let directory = tempfile::tempdir().unwrap();
        let sizes = DbOptions { write_buffer_bytes: 1 << 20, block_cache_bytes: 1 << 20, open_files_max: 64 };
        let db = Db::open_state(directory.path(), &[], sizes, Compactions::On).unwrap();
        let defaults = limits(directory.path());
        db.limit_backlog(FamilyName::DEFAULT, true).unwrap();
        assert_eq!(
            limits(directory.path()),
            ["level0_slowdown_writes_trigger=5", "level0_stop_writes_trigger=6"]
        );
        db.limit_backlog(FamilyName::DEFAULT, false).unwrap();
        assert_eq!(limits(directory.path()), defaults);
    }
}

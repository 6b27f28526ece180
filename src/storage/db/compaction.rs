//! Returns the space of deleted rows to the disk, and keeps compactions small enough to fit on it.

use std::path::Path;

use rocksdb::{BottommostLevelCompaction, CompactOptions, Options, Range};

use super::{Db, FamilyName};
use crate::error::Fault;
use crate::storage::space::DiskSpace;

/// RocksDB's own size of a file. Its first level holds four of them.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Scales files and levels down on a disk of less than 16 GiB. A compaction needs free space for all that it
/// rewrites.
pub(super) fn fit_to_disk(options: &mut Options, path: &Path) {
    let file_bytes = DiskSpace::of(path).map_or(FILE_BYTES_MAX, |space| space.total_bytes / 256);
    let file_bytes = file_bytes.clamp(1 << 20, FILE_BYTES_MAX);
    options.set_target_file_size_base(file_bytes);
    options.set_max_bytes_for_level_base(4 * file_bytes);
    options.set_max_compaction_bytes(12 * file_bytes);
}

impl Db {
    /// Compacts the keys of `family` for which files contain deletions. Blocks, for long on a large database.
    pub fn compact_deleted(&self, family: FamilyName) -> Result<(), Fault> {
        self.check()?;
        let mut files = self.db.live_files().map_err(|e| self.stop("listing the files of", &e))?;
        files.retain(|file| file.column_family_name == family.0 && file.num_deletions > 0);
        let first = files.iter().filter_map(|file| file.start_key.as_ref()).min();
        let last = files.iter().filter_map(|file| file.end_key.as_ref()).max();
        if first.is_some() {
            let mut options = CompactOptions::default();
            // Rows that a snapshot kept alive may have reached the last level together with their deletions.
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            self.db.compact_range_cf_opt(self.family(family)?, first, last, &options);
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

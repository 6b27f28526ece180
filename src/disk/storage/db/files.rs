//! Reads a database's files past its caches, and goes on after a damaged block: for scrubs and salvages.
//!
//! Must never write. The database may be open meanwhile, and delete files.

use std::path::Path;

use rocksdb::{BlockBasedOptions, DB, DBRecoveryMode, Options, ReadOptions};

use super::FamilyName;
use crate::machine::view::Visitor;

/// RocksDB's minimum. It then opens files, and checks their indexes, only as they are read.
const OPEN_FILES_MAX: i32 = 20;

/// Why files could not be read, in RocksDB's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    Damaged(String),
    /// A later attempt may succeed.
    Other(String),
}

impl From<rocksdb::Error> for FileError {
    fn from(error: rocksdb::Error) -> FileError {
        let text = error.into_string();
        if is_damage(&text) || text.contains("No such file") {
            FileError::Damaged(text)
        } else {
            FileError::Other(text)
        }
    }
}

/// Whether an error of RocksDB means that stored bytes are wrong, or that the disk cannot read them.
pub(super) fn is_damage(error: &str) -> bool {
    error.starts_with("Corruption") || error.contains("While pread") && error.contains("Input/output error")
}

/// The rows that a database had in its files when this was opened.
pub struct FileReader(DB);

impl FileReader {
    pub fn open(path: &Path, families: &[FamilyName]) -> Result<FileReader, FileError> {
        let (mut options, mut blocks) = (Options::default(), BlockBasedOptions::default());
        blocks.disable_cache();
        options.set_block_based_table_factory(&blocks);
        options.set_paranoid_checks(false);
        options.set_skip_stats_update_on_db_open(true);
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_max_file_opening_threads(1);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let families = families.iter().map(|family| (family.0, options.clone()));
        Ok(FileReader(DB::open_cf_with_opts_for_read_only(&options, path, families, false)?))
    }

    /// Visits the rows from `start` to `end`, until the visitor breaks.
    pub fn scan(
        &self,
        family: FamilyName,
        (start, end): (&[u8], &[u8]),
        visit: &mut Visitor,
    ) -> Result<(), FileError> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(end);

        let family = self.0.cf_handle(family.0).expect("the reader was opened with the family");
        let mut rows = self.0.raw_iterator_cf_opt(family, options);
        rows.seek(start);
        while rows.item().is_some_and(|(key, value)| visit(key, value).is_continue()) {
            rows.next();
        }
        Ok(rows.status()?)
    }
}

//! Reads a database's files past its caches, and goes on after a damaged block: for scrubs and salvages.
//!
//! Must never change the database.

use std::path::Path;

use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DB, DBRecoveryMode, InfoLogger, LiveFile, LogLevel, Options,
    ReadOptions,
};

use super::{Db, FamilyName};
use crate::error::Fault;
use crate::machine::view::{Direction, Visitor};
use crate::storage::damage::is_damage;
use crate::storage::manifest;

/// RocksDB's minimum. It then opens files, and checks their indexes, only as they are read.
const OPEN_FILES_MAX: i32 = 20;

/// Why files could not be read, in RocksDB's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    Damaged(String),
    /// The files are not to blame, as when the process may open no more.
    Other(String),
}

impl FileError {
    pub fn text(&self) -> &str {
        let (FileError::Damaged(text) | FileError::Other(text)) = self;
        text
    }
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

/// A table file of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    pub name: String,
    pub family: String,
    pub level: i32,
    pub bytes: u64,
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
}

impl TableFile {
    fn overlaps(&self, family: FamilyName, start: &[u8], end: &[u8]) -> bool {
        self.family == family.0 && self.first_key[..] < *end && self.last_key[..] >= *start
    }
}

/// Orders the files by family, level and key.
fn table_files(files: Vec<LiveFile>) -> Vec<TableFile> {
    let mut files = Vec::from_iter(files.into_iter().map(|file| TableFile {
        name: file.name.trim_start_matches('/').to_owned(),
        family: file.column_family_name,
        level: file.level,
        bytes: file.size as u64,
        first_key: file.start_key.unwrap_or_default(),
        last_key: file.end_key.unwrap_or_default(),
    }));
    files.sort_by_cached_key(|file| (file.family.clone(), file.level, file.first_key.clone()));
    files
}

impl Db {
    /// Whether a file may have keys from `start` to `end`.
    pub fn has_files_in(&self, family: FamilyName, start: &[u8], end: &[u8]) -> bool {
        self.table_files().map_or(true, |files| files.iter().any(|file| file.overlaps(family, start, end)))
    }

    /// Whether the list of files on the disk may already lack some of the [files](Self::table_files).
    pub fn may_be_removing_files(&self) -> bool {
        // A compaction runs until the database has taken its result.
        let compactions = self.db.property_int_value("rocksdb.num-running-compactions");
        !matches!(compactions, Ok(Some(0))) || self.dropping_files.is_locked()
    }

    pub fn table_files(&self) -> Result<Vec<TableFile>, Fault> {
        self.check()?;
        self.db.live_files().map(table_files).map_err(|e| self.stop("listing the files of", &e))
    }
}

/// The rows that a database had in its files when this was opened.
pub struct FileReader(DB);

impl FileReader {
    /// Opens a database that is not running. RocksDB leaves a read-only instance undefined beside a writer.
    pub fn of_closed(path: &Path, families: &[FamilyName]) -> Result<FileReader, FileError> {
        check_list(path)?;
        let options = reader_options();
        let families = families.iter().map(|family| (family.0, options.clone()));
        Ok(FileReader(DB::open_cf_with_opts_for_read_only(&options, path, families, false)?))
    }

    /// Opens a secondary instance of a running database. Its reads fail if a compaction removes their file.
    /// If a file is missing already, it has an earlier set of [files](Self::table_files).
    pub fn of_running(path: &Path, families: &[FamilyName]) -> Result<FileReader, FileError> {
        check_list(path)?;
        let mut options = reader_options();
        // A directory without write-ahead logs: the database overwrites its own while they are read.
        options.set_wal_dir(path.parent().unwrap_or(path));
        let families = families.iter().map(|family| ColumnFamilyDescriptor::new(family.0, options.clone()));
        // With a logger of its own, the instance writes nothing to its directory.
        Ok(FileReader(DB::open_cf_descriptors_as_secondary(&options, path, &path.join("reader"), families)?))
    }

    pub fn table_files(&self) -> Result<Vec<TableFile>, FileError> {
        Ok(table_files(self.0.live_files()?))
    }

    /// Visits the rows from `start` to `end`, until the visitor breaks.
    pub fn scan(
        &self,
        name: FamilyName,
        (start, end): (&[u8], &[u8]),
        direction: Direction,
        visit: &mut Visitor,
    ) -> Result<(), FileError> {
        if start >= end {
            return Ok(());
        }
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(start);
        options.set_iterate_upper_bound(end);
        let family = self.0.cf_handle(name.0).expect("the reader was opened with the family");
        let mut rows = self.0.raw_iterator_cf_opt(family, options);
        match direction {
            Direction::Forward => rows.seek_to_first(),
            Direction::Backward => rows.seek_to_last(),
        }
        while rows.item().is_some_and(|(key, value)| visit(key, value).is_continue()) {
            match direction {
                Direction::Forward => rows.next(),
                Direction::Backward => rows.prev(),
            }
        }
        let Err(error) = rows.status() else { return Ok(()) };
        // A scan also reads the first block after its range.
        if self.table_files()?.iter().any(|file| file.overlaps(name, start, end)) {
            Err(error.into())
        } else {
            Ok(())
        }
    }
}

/// RocksDB takes a damaged list of files for an earlier one, or hangs.
fn check_list(path: &Path) -> Result<(), FileError> {
    match manifest::damage(path) {
        Ok(None) => Ok(()),
        Ok(Some(problem)) => Err(FileError::Damaged(problem)),
        Err(e) => {
            let text = format!("reading the list of files in {} failed: {e}", path.display());
            Err(if is_damage(&text) { FileError::Damaged(text) } else { FileError::Other(text) })
        }
    }
}

fn reader_options() -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.disable_cache();
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_paranoid_checks(false);
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_max_file_opening_threads(1);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    options
}

//! Bulk loading: writes sorted rows to an SST file, which the database then ingests unchanged, without using
//! memory for its rows or merging it with other files.
//!
//! Must never leave a file behind: dropping an unfinished file removes it, and opening the database removes
//! those of a crash.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rocksdb::{IngestExternalFileOptions, LiveFile, SstFileWriter};

use super::{Db, FamilyName};
use crate::error::Fault;
use crate::storage::access;
use crate::storage::writeback::Writeback;

/// Subdirectory of the database in which these files are written.
const PLACE: &str = "incoming";

/// An SST file that is being written, with rows of one column family.
pub struct SortedFile<'a> {
    db: &'a Db,
    path: IncomingFile,
    writer: SstFileWriter<'a>,
    /// Another handle of the file, to write it to the disk meanwhile.
    file: File,
    writeback: Writeback,
}

/// The path of an SST file for the database. Unless it was ingested, dropping this removes the file.
pub struct IncomingFile(PathBuf);

/// Creates the directory for these files, without files of a former run.
pub(super) fn prepare(database: &Path) -> std::io::Result<()> {
    let place = database.join(PLACE);
    match std::fs::remove_dir_all(&place) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
        _ => access::create_directory(&place),
    }
}

impl Db {
    /// Creates a file for rows of one column family.
    pub fn sorted_file(&self, family: FamilyName) -> Result<SortedFile<'_>, Fault> {
        self.check()?;
        let number = self.sorted_files.fetch_add(1, Ordering::Relaxed);
        let path = IncomingFile(self.path.join(PLACE).join(format!("{number}.sst")));
        let writer = SstFileWriter::create(self.options.of(family));
        writer.open(&path.0).map_err(|e| self.stop("writing a file for", &e))?;
        let file = File::open(&path.0).map_err(|e| self.stop("writing a file for", &e))?;
        Ok(SortedFile { db: self, path, writer, file, writeback: Writeback::default() })
    }

    /// Adds the rows of all `files` to `family`, atomically and durably. Their keys must not overlap.
    pub fn ingest(&self, family: FamilyName, files: &[IncomingFile]) -> Result<(), Fault> {
        self.check()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let paths = files.iter().map(|file| &file.0).collect();
        let ingested = self.db.ingest_external_file_cf_opts(self.family(family)?, &options, paths);
        ingested.map_err(|e| self.stop("adding a file to", &e))
    }

    /// Drops up to `most` of the files whose keys are all from `start` to `end`, inclusive. Files of the
    /// uppermost level and files that are being compacted remain. Earlier snapshots lose the rows, too.
    /// Returns whether there were such files.
    pub fn drop_some_files(&self, start: &[u8], end: &[u8], most: usize) -> Result<bool, Fault> {
        let _dropping = self.dropping_files.lock();
        let files = self.files_between(start, end)?;
        for file in files.iter().take(most) {
            let (Some(first), Some(last)) = (&file.start_key, &file.end_key) else { continue };
            let family = self.db.cf_handle(&file.column_family_name);
            let family = family.ok_or_else(|| self.stop("dropping a file of", &"its family is unknown"))?;
            let dropped = self.db.delete_file_in_range_cf(family, first, last);
            dropped.map_err(|e| self.stop("dropping a file of", &e))?;
        }
        Ok(!files.is_empty())
    }

    /// Lists the files below the uppermost level whose keys are all from `start` to `end`, inclusive.
    pub fn files_between(&self, start: &[u8], end: &[u8]) -> Result<Vec<LiveFile>, Fault> {
        self.check()?;
        let files = self.db.live_files().map_err(|e| self.stop("listing the files of", &e))?;
        let within = files.into_iter().filter(|file| {
            let (first, last) = (file.start_key.as_deref(), file.end_key.as_deref());
            file.level > 0 && first.is_some_and(|key| key >= start) && last.is_some_and(|key| key <= end)
        });
        Ok(within.collect())
    }
}

impl SortedFile<'_> {
    /// Adds a row. Its key must be greater than those before.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        self.writer.put(key, value).map_err(|e| self.db.stop("writing a file for", &e))?;
        let Some(due) = self.writeback.due(self.size_bytes()) else { return Ok(()) };
        due.write(&self.file).map_err(|e| self.db.stop("writing a file for", &e))
    }

    /// The size of the file so far.
    pub fn size_bytes(&self) -> u64 {
        self.writer.file_size()
    }

    /// Completes the file. There must be at least one row.
    pub fn finish(mut self) -> Result<IncomingFile, Fault> {
        self.writer.finish().map_err(|e| self.db.stop("writing a file for", &e))?;
        Ok(self.path)
    }
}

impl Drop for IncomingFile {
    fn drop(&mut self) {
        // An ingested file has been moved. If this fails, the next start removes the file.
        let _ = std::fs::remove_file(&self.0);
    }
}

//! Files that exist completely or not at all: written under a temporary name, synced, renamed; then their
//! directory is synced.
//!
//! Promises: after [`NewFile::persist`] returns, the file is on the disk under its name with all its bytes,
//! also after a power failure; before that, only the temporary file exists. Must never rename a file before
//! its bytes are synced.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::access::{self, FILE_MODE};
use super::writeback::{DueParts, Writeback};
use crate::error::Fault;

/// Suffix of incomplete files, by which [`remove_leftovers`] finds them.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// A file being written. Dropping it before [`persist`](NewFile::persist) removes it.
pub struct NewFile {
    file: File,
    temporary: PathBuf,
    kept: bool,
    bytes: u64,
    writeback: Writeback,
}

impl NewFile {
    /// Creates a temporary file in `directory`. `label` distinguishes files that are written there at the
    /// same time.
    pub fn create(directory: &Path, label: &str) -> io::Result<NewFile> {
        let temporary = directory.join(format!("{label}{TEMPORARY_SUFFIX}"));
        let file = OpenOptions::new().write(true).create_new(true).mode(FILE_MODE).open(&temporary)?;
        Ok(NewFile { file, temporary, kept: false, bytes: 0, writeback: Writeback::default() })
    }

    /// The number of bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Its temporary name.
    pub fn path(&self) -> &Path {
        &self.temporary
    }

    /// Returns the parts of the file that should be written to the disk now, if there are any, with a handle
    /// of the file. The caller does that where it may block.
    pub fn due_parts(&mut self) -> io::Result<Option<(File, DueParts)>> {
        let due = self.writeback.due(self.bytes);
        due.map(|due| Ok((self.file.try_clone()?, due))).transpose()
    }

    /// Makes the file durable as `name`, in the same directory, and replaces an existing file of that name.
    pub fn persist(mut self, name: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        std::fs::rename(&self.temporary, name)?;
        self.kept = true;
        sync_directory(name.parent().unwrap_or(Path::new(".")))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the next start removes the file.
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}

/// Makes the names in `directory` durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Removes a file, unless it does not exist.
pub fn remove_if_there(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The fault for a failed operation on a file or directory.
pub fn io_fault(doing: &str, path: &Path, error: &io::Error) -> Fault {
    Fault::new(format!("{doing} {} failed: {error}", path.display()))
}

/// Removes files that a crash left incomplete.
pub fn remove_leftovers(directory: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(TEMPORARY_SUFFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Creates `directory` durably, for this user alone. If it exists, other users' permissions are removed.
pub fn make_directory(directory: &Path) -> io::Result<()> {
    match access::create_directory(directory) {
        Ok(()) => sync_directory(directory.parent().unwrap_or(Path::new("."))),
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => access::close_directory(directory).map(drop),
        Err(e) => Err(e),
    }
}

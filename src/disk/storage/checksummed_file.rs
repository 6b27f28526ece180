//! Small files that describe the data directory: one line and its checksum.
//!
//! Promises: a write is durable and replaces the whole file; a file that differs from what was written is
//! refused.

use std::io::{self, Write};
use std::path::Path;

use super::atomic_file::NewFile;
use super::directory::{DirectoryError, io_error};

const SUM_PREFIX: &str = "blake3 ";

/// Reads the line in a file of the directory; `None` if the file does not exist. `doing` names the operation
/// in errors.
///
/// # Errors
/// `Damaged` if the file is not as it was written.
pub(super) fn read(
    root: &Path,
    file: &'static str,
    doing: &'static str,
) -> Result<Option<String>, DirectoryError> {
    let bytes = match std::fs::read(root.join(file)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(root, doing)(error)),
    };
    let text = String::from_utf8(bytes).map_err(|_| damaged(root, file, "it is not text"))?;
    let (line, sum) = text.split_once('\n').ok_or_else(|| damaged(root, file, "it is cut short"))?;
    if sum != checksum(line) {
        return Err(damaged(root, file, "its checksum does not match"));
    }
    Ok(Some(line.to_owned()))
}

/// Replaces the line in a file of the directory, durably.
pub(super) fn write(root: &Path, file: &str, line: &str) -> io::Result<()> {
    let mut new = NewFile::create(root, file)?;
    write!(new, "{line}\n{}", checksum(line))?;
    new.persist(&root.join(file))
}

/// The error for a damaged file; `problem` says what is wrong with it.
pub(super) fn damaged(root: &Path, file: &'static str, problem: &str) -> DirectoryError {
    DirectoryError::Damaged { file, path: root.display().to_string(), what: problem.to_owned() }
}

fn checksum(line: &str) -> String {
    format!("{SUM_PREFIX}{}\n", blake3::hash(line.as_bytes()).to_hex())
}

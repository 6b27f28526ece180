//! Watermark: records in a small file beside the database how far the log was acknowledged.
//!
//! After a power failure, the write-ahead log may end with an incomplete write, and a damaged record can look
//! the same. The watermark distinguishes them: a log that ends before it has lost acknowledged writes. It is
//! written after syncs of the log and not synced itself, so after a power failure it may be older than the
//! log, and then proves less; it is never ahead. Must never be written before the sync that it records.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::storage::access::FILE_MODE;
use crate::storage::atomic_file::sync_directory;

/// "statehouse log mark, form 1".
const MAGIC: [u8; 8] = *b"shlogmk1";
const MARK_BYTES: usize = MAGIC.len() + 8 + 4;

/// The watermark's file, open for writing.
pub struct Watermark {
    file: File,
    path: PathBuf,
}

/// What the file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// No watermark: as far as is known, no write was acknowledged yet.
    Nothing,
    /// The log held at least this many changes.
    UpTo(u64),
    /// The file is not as it was written.
    Damaged,
}

impl Watermark {
    pub fn read(path: &Path) -> io::Result<Reading> {
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Reading::Nothing),
            Err(e) => return Err(e),
        };
        // A power failure can leave a new file empty or full of zeros. Nothing was acknowledged before it had
        // content.
        if bytes.iter().all(|&byte| byte == 0) {
            return Ok(Reading::Nothing);
        }
        let Ok(bytes) = <[u8; MARK_BYTES]>::try_from(bytes) else { return Ok(Reading::Damaged) };
        let sequence =
            u64::from_le_bytes(*bytes[8..].first_chunk().expect("a watermark has 8 bytes after its magic"));
        Ok(if bytes == form(sequence) { Reading::UpTo(sequence) } else { Reading::Damaged })
    }

    /// Opens the watermark at `path` for a log that holds `sequence` durably, and creates it if it does not
    /// exist. It is synced, so that the file has its final length: later writes replace it within one sector,
    /// and a power failure leaves the old or the new value.
    pub fn open(path: &Path, sequence: u64) -> io::Result<Watermark> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
        let mark = Watermark { file, path: path.to_owned() };
        mark.raise(sequence)?;
        mark.file.sync_all()?;
        sync_directory(path.parent().unwrap_or(Path::new(".")))?;
        Ok(mark)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records that the log is synced up to `sequence`.
    pub fn raise(&self, sequence: u64) -> io::Result<()> {
        self.file.write_all_at(&form(sequence), 0)
    }

    /// Syncs the file, when the node stops.
    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

fn form(sequence: u64) -> [u8; MARK_BYTES] {
    let mut bytes = [0; MARK_BYTES];
    bytes[..8].copy_from_slice(&MAGIC);
    bytes[8..16].copy_from_slice(&sequence.to_le_bytes());
    let sum = crc32fast::hash(&bytes[..16]);
    bytes[16..].copy_from_slice(&sum.to_le_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::corruption::flips;

    #[test]
    fn a_mark_reads_back_and_every_flipped_bit_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        assert_eq!(Watermark::read(&path).unwrap(), Reading::Nothing);
        let mark = Watermark::open(&path, 7).unwrap();
        assert_eq!(Watermark::read(&path).unwrap(), Reading::UpTo(7));
        mark.raise(1_000).unwrap();
        mark.raise(70_000).unwrap();
        assert_eq!(Watermark::read(&path).unwrap(), Reading::UpTo(70_000));
        let whole = std::fs::read(&path).unwrap();
        for (bit, flipped) in flips(&whole).enumerate() {
            std::fs::write(&path, flipped).unwrap();
            assert_eq!(Watermark::read(&path).unwrap(), Reading::Damaged, "bit {bit}");
        }
    }
}

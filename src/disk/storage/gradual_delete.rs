//! Gradual removal of large files, which may still have readers.
//!
//! On a file system that reports free blocks to the disk (`discard`), removing a file delays every sync, also
//! the log's: by a quarter of a second for a gigabyte. So the space of a large file is freed in pieces.
//!
//! Promises: a removed file disappears from its name at once; a reader that opened it by [`open`] can read it
//! to the end. Must never truncate a file that has a reader or another name.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::atomic_file::TEMPORARY_SUFFIX;
use crate::priority::lower_priority;

/// Bytes that are freed at a time, which takes a few milliseconds.
const PIECE_BYTES: u64 = 8 << 20;
/// Pause after each piece, in which others can use the disk.
const PIECE_INTERVAL: Duration = Duration::from_millis(20);

/// Opens a file that [`remove`] may remove at any time.
///
/// # Errors
/// `NotFound` if it is being removed.
pub fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    match file.try_lock_shared() {
        // It may have been removed before it was locked.
        Ok(()) if file.metadata()?.nlink() > 0 => Ok(file),
        Ok(()) | Err(TryLockError::WouldBlock) => Err(io::ErrorKind::NotFound.into()),
        Err(TryLockError::Error(e)) => Err(e),
    }
}

/// Removes a file from its name, and frees its space on a thread of its own. If the node stops before that is
/// done, the next start removes the rest.
pub fn remove(path: &Path) -> io::Result<()> {
    static REMOVED: AtomicU64 = AtomicU64::new(0);
    let number = REMOVED.fetch_add(1, Ordering::Relaxed);
    let doomed = path.with_extension(format!("{number}{TEMPORARY_SUFFIX}"));
    std::fs::rename(path, &doomed)?;
    let file = OpenOptions::new().write(true).open(&doomed)?;
    let found = file.metadata()?;
    let alone = found.nlink() == 1 && file.try_lock().is_ok();
    if !alone || found.len() <= PIECE_BYTES {
        return std::fs::remove_file(&doomed);
    }
    let mut left = found.len();
    let by_pieces = {
        let doomed = doomed.clone();
        move || {
            lower_priority();
            while left > 0 {
                left = left.saturating_sub(PIECE_BYTES);
                // If this fails, all of it is freed at once.
                let _ = file.set_len(left);
                std::thread::sleep(PIECE_INTERVAL);
            }
            if let Err(why) = std::fs::remove_file(&doomed) {
                tracing::warn!(file = %doomed.display(), %why, "cannot remove the file; the next start \
                    removes it");
            }
        }
    };
    match std::thread::Builder::new().name("file removal".into()).spawn(by_pieces) {
        Ok(_) => Ok(()),
        Err(why) => {
            tracing::warn!(file = %doomed.display(), %why, "cannot start a thread to remove the file in \
                pieces: removing it at once, which delays syncs");
            std::fs::remove_file(&doomed)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::path::PathBuf;

    use super::*;

    const LARGE: u64 = 3 * PIECE_BYTES;

    fn large_file(place: &Path) -> PathBuf {
        let path = place.join("large");
        File::create(&path).unwrap().set_len(LARGE).unwrap();
        path
    }

    fn left(place: &Path) -> usize {
        std::fs::read_dir(place).unwrap().count()
    }

    #[test]
    fn a_large_file_is_gone_at_once_from_under_its_name_and_soon_from_the_disk() {
        let place = tempfile::tempdir().unwrap();
        let path = large_file(place.path());
        remove(&path).unwrap();
        assert!(!path.exists());
        assert_eq!(remove(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
        // A new file of the same name is left alone.
        std::fs::write(&path, "new").unwrap();
        while left(place.path()) > 1 {
            std::thread::yield_now();
        }
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn an_open_or_hard_linked_file_stays_whole() {
        let place = tempfile::tempdir().unwrap();
        let path = large_file(place.path());
        let other = place.path().join("other");
        std::fs::hard_link(&path, &other).unwrap();
        remove(&path).unwrap();
        let mut reader = open(&other).unwrap();
        remove(&other).unwrap();
        assert_eq!(left(place.path()), 0);
        let mut whole = Vec::new();
        reader.read_to_end(&mut whole).unwrap();
        assert_eq!(whole.len() as u64, LARGE);
        assert_eq!(open(&other).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_file_that_is_just_being_removed_cannot_be_opened() {
        let place = tempfile::tempdir().unwrap();
        let path = large_file(place.path());
        let remover = OpenOptions::new().write(true).open(&path).unwrap();
        remover.try_lock().unwrap();
        assert_eq!(open(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

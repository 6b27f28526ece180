//! Writes a growing file to the disk in the background.
//!
//! A sync of the log waits for unwritten data of other files on the same disk, which must not be a whole
//! snapshot. Syncing such a file often would do, but each sync waits until the disk has emptied its own
//! cache.
//!
//! Makes nothing durable: the file must be synced at its end.

use std::fs::File;
use std::io;
use std::ops::Range;

/// Size of the parts that are written one after another. At most three of them are unwritten at any time.
const PART_BYTES: u64 = 1 << 20;

/// The progress of writing a growing file to the disk.
#[derive(Default)]
pub struct Writeback {
    /// The part that was due last. Everything before it is written.
    last: Range<u64>,
}

/// Parts of a file that should be written to the disk now.
#[derive(Debug, PartialEq, Eq)]
pub struct DueParts {
    /// The part before, which must be written when this is done.
    last: Range<u64>,
    next: Range<u64>,
}

impl Writeback {
    /// Returns what is due now that the file has `size_bytes`.
    pub fn due(&mut self, size_bytes: u64) -> Option<DueParts> {
        if size_bytes - self.last.end < PART_BYTES {
            return None;
        }
        let next = self.last.end..size_bytes;
        Some(DueParts { last: std::mem::replace(&mut self.last, next.clone()), next })
    }
}

impl DueParts {
    /// Starts to write the next part, and waits until the one before is written.
    pub fn write(&self, file: &File) -> io::Result<()> {
        let started = start(file, &self.next).and_then(|()| finish(file, &self.last));
        match started {
            // Some file systems cannot write parts of a file.
            Err(e) if matches!(e.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL | libc::ESPIPE)) => {
                file.sync_data()
            }
            result => result,
        }
    }
}

#[cfg(target_os = "linux")]
fn start(file: &File, part: &Range<u64>) -> io::Result<()> {
    write_part(file, part, libc::SYNC_FILE_RANGE_WRITE)
}

#[cfg(target_os = "linux")]
fn finish(file: &File, part: &Range<u64>) -> io::Result<()> {
    if part.is_empty() {
        // A length of 0 would mean the whole file.
        return Ok(());
    }
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    write_part(file, part, flags)
}

#[cfg(target_os = "linux")]
fn write_part(file: &File, part: &Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    let (offset, bytes) = (part.start as i64, (part.end - part.start) as i64);
    // SAFETY: the call only takes numbers, and `file` keeps the descriptor open.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
use portable::{finish, start};

/// Other systems cannot write a part of a file, so the whole file is synced.
#[cfg(any(test, not(target_os = "linux")))]
mod portable {
    use super::{File, Range, io};

    pub fn start(_: &File, _: &Range<u64>) -> io::Result<()> {
        Ok(())
    }

    pub fn finish(file: &File, _: &Range<u64>) -> io::Result<()> {
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn every_byte_is_due_in_one_part() {
        let mut writeback = Writeback::default();
        let due = |last, next| Some(DueParts { last, next });
        assert_eq!(writeback.due(PART_BYTES - 1), None);
        assert_eq!(writeback.due(PART_BYTES + 5), due(0..0, 0..PART_BYTES + 5));
        assert_eq!(writeback.due(2 * PART_BYTES), None);
        let (first, second) = (PART_BYTES + 5, 3 * PART_BYTES);
        assert_eq!(writeback.due(second), due(0..first, first..second));
    }

    #[test]
    fn a_part_may_end_after_the_file_and_a_file_without_parts_is_synced() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&vec![7; PART_BYTES as usize]).unwrap();
        let mut writeback = Writeback::default();
        for size in [PART_BYTES, 3 * PART_BYTES] {
            writeback.due(size).unwrap().write(&file).unwrap();
        }
        // This device has no parts. It is synced as a whole, which fails too.
        let device = File::open("/dev/null").unwrap();
        assert!(Writeback::default().due(PART_BYTES).unwrap().write(&device).is_err());
    }

    #[test]
    fn the_portable_fallback_syncs_only_when_a_part_is_finished() {
        let part = 0..PART_BYTES;
        portable::finish(&tempfile::tempfile().unwrap(), &part).unwrap();
        // This device refuses a sync.
        let device = File::open("/dev/null").unwrap();
        portable::start(&device, &part).unwrap();
        assert!(portable::finish(&device, &part).is_err());
    }
}

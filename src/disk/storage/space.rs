//! The free space of a disk, and the reserve: a file that holds space back until the disk is full.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;

use super::access::FILE_MODE;
use super::atomic_file::remove_if_there;

/// The reserve's name in the data directory.
const RESERVE_FILE: &str = "reserve";

/// The size of a disk, and how much of it this user can still write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The used and the free bytes, without those that the file system keeps for other users.
    pub total_bytes: u64,
    /// The free bytes.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// The space of the disk that holds `path`; `None` if its file system does not report any.
    pub fn of(path: &Path) -> Option<DiskSpace> {
        let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
        let free_bytes = disk.f_bavail.checked_mul(disk.f_frsize)?;
        let used_bytes = disk.f_blocks.saturating_sub(disk.f_bfree).checked_mul(disk.f_frsize)?;
        Some(DiskSpace { total_bytes: used_bytes.saturating_add(free_bytes), free_bytes })
    }
}

/// The reserve of a data directory. It contains no data.
pub struct Reserve(PathBuf);

impl Reserve {
    /// The reserve of the data directory `root`, whether it exists or not.
    pub fn of(root: &Path) -> Reserve {
        Reserve(root.join(RESERVE_FILE))
    }

    /// The space that it holds.
    pub fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |file| file.len())
    }

    /// Makes it hold exactly `bytes`.
    pub fn set_aside(&self, bytes: u64) -> io::Result<()> {
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(&self.0)?;
        if bytes > 0 {
            rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        }
        Ok(())
    }

    /// Frees its space.
    pub fn release(&self) -> io::Result<()> {
        remove_if_there(&self.0)
    }
}

//! File permissions: only the user that runs a node can access its data.
//!
//! Every directory is created with mode 0700. Other users can then reach nothing in it, whatever modes
//! RocksDB gives its files. Wider permissions, left by an earlier version or set by hand, are removed at the
//! next start.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

/// The mode of new files.
pub const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// The permission bits of the group and of all other users.
const OTHERS: u32 = 0o077;

/// Creates a directory that only this user can access.
pub fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new().mode(DIRECTORY_MODE).create(directory)
}

/// Removes the permissions of the group and of other users from a directory. Returns the former mode if there
/// were any. Only the owner can do that: a directory of another user stays as it is, with a warning.
pub fn close_directory(directory: &Path) -> io::Result<Option<u32>> {
    let found = std::fs::metadata(directory)?;
    let mode = found.mode() & 0o7777;
    if mode & OTHERS == 0 {
        return Ok(None);
    }
    if let Err(why) = std::fs::set_permissions(directory, PermissionsExt::from_mode(mode & !OTHERS)) {
        let (path, mode, owner) = (directory.display(), format!("{mode:04o}"), found.uid());
        tracing::warn!(%path, mode, owner, %why, "cannot remove other users' permissions from the directory");
        return Ok(None);
    }
    Ok(Some(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn an_open_directory_is_closed_and_keeps_its_owners_rights() {
        let place = tempfile::tempdir().unwrap();
        let directory = place.path().join("d");
        create_directory(&directory).unwrap();
        assert_eq!(mode(&directory), 0o700);
        for (before, after) in [(0o755, 0o700), (0o2770, 0o2700), (0o500, 0o500), (0o707, 0o700)] {
            std::fs::set_permissions(&directory, PermissionsExt::from_mode(before)).unwrap();
            let was = close_directory(&directory).unwrap();
            assert_eq!((was, mode(&directory)), ((before != after).then_some(before), after), "{before:o}");
        }
    }
}

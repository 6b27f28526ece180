//! Founds a cluster: `statehouse init` marks a data directory, and the next start in it begins the cluster.
//!
//! The permission to begin a cluster is a file in the directory, not a setting. So a node that has lost its
//! volume has lost the permission too, and cannot begin a second cluster beside the first.

use std::path::Path;

use crate::error::Error;
use crate::storage::directory::Directory;
use crate::tls::ClusterAuthority;

/// What a data directory holds before a node starts in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryContents {
    /// Whether a node has started in it.
    pub has_node: bool,
    /// Whether `statehouse init` has prepared it, and no start has been completed since.
    pub is_founding: bool,
}

impl DirectoryContents {
    /// Looks at a directory without locking or creating it.
    pub fn of(data_dir: &Path) -> Result<DirectoryContents, Error> {
        let has_node = data_dir.is_dir() && Directory::identity_in(data_dir)?.is_some();
        Ok(DirectoryContents { has_node, is_founding: Directory::is_founding(data_dir) })
    }

    /// Whether the directory belongs to no cluster, and begins none.
    pub fn is_empty(self) -> bool {
        !self.has_node && !self.is_founding
    }
}

/// Fails unless a new node could start in a directory that has none. Creates the directory if it is missing.
pub fn check_usable(data_dir: &Path) -> Result<(), Error> {
    Directory::open(data_dir, "")?.check_finished()
}

/// Prepares an empty directory as that of the first node of a new cluster.
pub fn found(data_dir: &Path) -> Result<(), Error> {
    if !DirectoryContents::of(data_dir)?.is_empty() {
        return Err(Error::AlreadyExists(format!(
            "{} belongs to a cluster already, and a cluster is founded once: start its node with `statehouse \
             serve`, or give an empty directory",
            data_dir.display()
        )));
    }

    let directory = Directory::open(data_dir, "")?;
    directory.check_finished()?;
    ClusterAuthority::of(data_dir).create_if_missing()?;
    Ok(directory.mark_founding()?)
}

/// The error for a start in an empty directory that is to join no cluster.
pub fn not_founded(data_dir: &Path) -> Error {
    let path = data_dir.display().to_string();
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let argument = if is_plain { path.clone() } else { format!("'{}'", path.replace('\'', r"'\''")) };
    Error::FailedPrecondition(format!(
        "the data directory {path} is empty. If this node has run before, mount its volume. To add it to a \
         cluster, start it with --join and the client address of a member. To found a new cluster, run this \
         once:\n  statehouse init --data-dir {argument}"
    ))
}

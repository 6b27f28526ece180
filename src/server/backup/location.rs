//! The location of backups as a user writes it: a directory, or a prefix in a bucket.
//!
//! Must never take a mistyped URL or the address of another computer for a local directory: its backups
//! would be lost together with the node.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::error::Error;

/// Where backups are.
#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    /// An absolute path.
    Directory(PathBuf),
    Bucket {
        bucket: String,
        prefix: String,
    },
}

impl Location {
    /// Reads `DIR` or `s3://BUCKET/PREFIX`.
    pub fn parse(text: &str) -> Result<Location, Error> {
        let refused = |why: &str| {
            Error::Invalid(format!("cannot use {:?} for backups: {why}", without_credentials(text)))
        };
        if text.is_empty() || text.trim() != text || text.contains(char::is_control) {
            return Err(refused("give a directory or s3://BUCKET/PREFIX, without white space around it"));
        }
        if let Some(address) = text.strip_prefix("s3://") {
            let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
            if bucket.is_empty() || !is_name(bucket) {
                return Err(refused(
                    "s3://BUCKET/PREFIX is expected, with letters, digits, `-` and `.` in the bucket's name; \
                     keys and the server go into the variables AWS_*",
                ));
            }
            let prefix = prefix.trim_end_matches('/').to_owned();
            return Ok(Location::Bucket { bucket: bucket.to_owned(), prefix });
        }
        if let Some(why) = mistake(text) {
            return Err(refused(&format!("{why}. For a local folder of this name, begin it with `./`")));
        }
        let path = std::path::absolute(text).map_err(|why| refused(&why.to_string()))?;
        Ok(Location::Directory(path.components().collect()))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => write!(f, "{}", path.display()),
            Location::Bucket { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::Bucket { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// Whether a text has only the characters of the name of a bucket or a region.
pub fn is_name(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// Why a relative path was hardly meant as one.
fn mistake(text: &str) -> Option<&'static str> {
    let first = text.split('/').next().unwrap_or_default();
    let lower = text.to_ascii_lowercase();
    if lower.starts_with("s3:") || lower.starts_with("s3//") {
        Some("a bucket is written s3://BUCKET/PREFIX")
    } else if first.starts_with(['~', '$']) {
        Some("`~` and variables are not expanded here: give the absolute path")
    } else if first.starts_with(['"', '\'']) {
        Some("the quotes would be part of the name: leave them out")
    } else if first.contains(':') || first.starts_with('\\') {
        Some(
            "a directory or s3://BUCKET/PREFIX is expected: mount the other computer's directory, and give \
             its local path",
        )
    } else {
        None
    }
}

/// Hides the `KEY:SECRET` of `SCHEME://KEY:SECRET@HOST` and of `KEY:SECRET@HOST`.
fn without_credentials(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + "://".len()));
    match rest.rsplit_once('@') {
        Some((user, host)) if user.contains(':') => format!("{scheme}...@{host}"),
        _ => text.to_owned(),
    }
}

/// Makes the name of a directory durable, with those of its parents on the same file system. Blocks.
///
/// It syncs all of them, because an interrupted backup may have created any. It skips those that this user
/// may not read, and therefore cannot sync.
pub(super) fn sync_parents(directory: &Path) -> std::io::Result<()> {
    let directory = directory.canonicalize()?;
    let device = directory.metadata()?.dev();
    for parent in directory.ancestors().skip(1) {
        if parent.metadata()?.dev() != device {
            break;
        }
        match std::fs::File::open(parent) {
            Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

/// Fails if the backups in a directory belong to another user. Files are private, so that user's next backup
/// would fail on those of this program. Blocks.
pub fn check_owner(directory: &Path) -> Result<(), Error> {
    // A file system may give new files another owner than their writer, as NFS does for root. If no file can
    // be created, the first write reports that.
    let Ok(own) = tempfile::tempfile_in(directory).and_then(|file| file.metadata()) else { return Ok(()) };
    let used = ["backups", "locks"].iter().find_map(|folder| directory.join(folder).metadata().ok());
    // A new location may be shared, as a volume of Kubernetes is, but root would take it from its owner.
    let owned = used.or_else(|| directory.metadata().ok().filter(|_| own.uid() == 0));
    let (own, Some(owner)) = (own.uid(), owned.map(|folder| folder.uid())) else { return Ok(()) };
    if owner == own {
        return Ok(());
    }
    let directory = directory.display();
    Err(Error::FailedPrecondition(format!(
        "the backups in {directory} belong to the user {owner}, who could not read files of the user {own}: \
         run the command with `sudo -u '#{owner}'`, or take them over with `chown -R {own} {directory}`"
    )))
}

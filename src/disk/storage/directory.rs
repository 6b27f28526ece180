//! The data directory: its lock, its identity and its layout.
//!
//! Promises: only one process uses it at a time; it is never used by another node than the one that created
//! it, nor by a version that does not know its format; each reason for a refusal has an error of its own;
//! other users never have access. Must never initialise a directory that already contains something.
//!
//! # Layout
//! ```text
//! D/LOCK         locked while a process uses the directory; contains its process id
//! D/identity     the node that owns the directory: one line of JSON, one line with its blake3
//! D/age          the rollback counter, likewise with a checksum (see `age`)
//! D/log/         the log database            D/state/   the state database
//! D/modules/     components, by digest       D/modules/compiled/   their compiled artefacts
//! D/snapshots/   snapshots of machines
//! D/reserve      space that is freed when the disk is full (see `space`)
//! D/hold         for how long this release has run, while the cluster's version is held
//! D/archive      the location in which the node has seen the archive of its cluster
//! D/log-holds    the archivers for which the node keeps its logs
//! D/standby      what a standby has copied from another cluster; from format 9 on
//! D/ties         the machines whose replicas differ without a majority; from format 9 on
//! D/founding     exists from `statehouse init` until the end of the node's first start
//! D/tls/         the cluster's authority, and the node's certificate
//! D/admin-token  the token of an administrator, on a node with TLS and users
//! D/unfinished   exists during a recovery or a restore; says what to do if that is interrupted
//! ```

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::access::{self, FILE_MODE};
use super::atomic_file::{make_directory, remove_if_there, remove_leftovers, sync_directory};
use super::checksummed_file;
use super::space::Reserve;
use crate::error::{Error, Fault, REPAIR};
use crate::id::{ClusterVersion, NodeId};

/// The format of everything in the directory. Raised with every change that older versions cannot read.
///
/// 2: the events of a batch share rows. 3: each replacement of a machine's rows has a key prefix of its own.
/// 4: the same, in a cluster whose version was raised: its logs have entries that earlier releases would
/// apply wrongly. A directory gets format 4 when its node learns of the version; until then, those releases
/// open it. 5: likewise, from cluster version 7 on. 6: from version 8 on. 7: from version 9 on.
/// 8: from version 10 on. 9: from version 11 on. 10: from version 12 on.
const FORMAT: u32 = 3;
/// The newest format that this version reads.
const FORMAT_MAX: u32 = 10;
/// The oldest format that this version reads. Opening such a directory raises it to [`FORMAT`].
const FORMAT_MIN: u32 = 2;

const ARCHIVE_FILE: &str = "archive";
const FOUNDING_FILE: &str = "founding";
const HOLD_FILE: &str = "hold";
const IDENTITY_FILE: &str = "identity";
const LOCK_FILE: &str = "LOCK";
const LOG_HOLDS_FILE: &str = "log-holds";
const STANDBY_FILE: &str = "standby";
const TIES_FILE: &str = "ties";
const UNFINISHED_FILE: &str = "unfinished";

/// Entries that only a node with an identity has.
const DATA_ENTRIES: [&str; 5] = ["log", "state", "modules", "snapshots", "age"];
/// Entries that a new directory may have: those that a node writes before its identity, and those that file
/// systems, file managers and version control put into empty directories.
const HARMLESS_ENTRIES: [&str; 19] = [
    LOCK_FILE,
    FOUNDING_FILE,
    "founding.tmp",
    UNFINISHED_FILE,
    "unfinished.tmp",
    "identity.tmp",
    "tls",
    "lost+found",
    ".snapshot",
    ".snapshots",
    ".zfs",
    ".DS_Store",
    ".directory",
    "Thumbs.db",
    "desktop.ini",
    ".gitkeep",
    ".gitignore",
    ".keep",
    ".placeholder",
];

/// The node that owns a data directory. Written when the node first starts, and completed when the cluster
/// admits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's number, drawn at random.
    pub node: u64,
    /// The node's name, given by its operator.
    pub name: String,
    /// The id of the cluster, drawn at random by its first node.
    pub cluster: u64,
    /// The id of the node's replica in the catalog's group; 0 until the cluster has admitted the node.
    pub replica: u64,
    /// The cluster's nodes at that time. The node gets the catalog from them until it has a copy of its own.
    pub contacts: Vec<Contact>,
}

/// The lock of a data directory. Released when the last clone is dropped, also if the process is killed.
#[derive(Clone, Debug)]
pub struct DirectoryLock(
    #[cfg_attr(not(test), expect(dead_code, reason = "held for its `Drop`"))] Arc<LockedFile>,
);

#[derive(Debug)]
struct LockedFile(File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // Closing is not enough while another thread starts a process, which has a copy of the descriptor
        // until it runs its program.
        let _ = self.0.unlock();
    }
}

/// Address of another node, as given to a node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Its id.
    pub node: u64,
    /// The id of its replica in the catalog's group.
    pub replica: u64,
    /// The address at which other nodes reach it.
    pub peer_address: String,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct Directory {
    root: PathBuf,
    identity: Option<Identity>,
    format: u32,
    lock: DirectoryLock,
}

/// Gives a data directory the format of a cluster whose version was raised.
#[derive(Clone, Debug)]
pub struct FormatUpgrade {
    root: PathBuf,
    identity: Identity,
    /// The format that the directory had when it was opened.
    present: u32,
}

impl FormatUpgrade {
    /// Writes the newest format durably. Earlier releases refuse the directory from then on.
    pub fn write(&self) -> Result<(), DirectoryError> {
        self.write_for(ClusterVersion::NEWEST)
    }

    /// Writes the format of a raised `version` durably. Releases that support it still open the directory.
    pub fn write_for(&self, version: ClusterVersion) -> Result<(), DirectoryError> {
        let format = format_of(version);
        if format <= self.present {
            return Ok(());
        }
        write_identity(&self.root, &self.identity, format).map_err(io_error(&self.root, "writing its format"))
    }
}

/// The format of the directories of a cluster whose version was raised.
fn format_of(version: ClusterVersion) -> u32 {
    if version >= ClusterVersion::FENCES {
        10
    } else if version >= ClusterVersion::CHECKED_COPIES {
        9
    } else if version >= ClusterVersion::AGREED_TIME {
        8
    } else if version >= ClusterVersion::SECRET_SEEDS {
        7
    } else if version >= ClusterVersion::IDEMPOTENCY_KEYS {
        6
    } else if version >= ClusterVersion::OWNERS {
        5
    } else {
        4
    }
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process uses it.
    #[error(
        "the data directory {path} is in use{holder}: stop that process, or give this node another --data-dir"
    )]
    InUse {
        /// The directory.
        path: String,
        /// ` by process N`, if it is known.
        holder: String,
    },
    /// It belongs to a node with another name.
    #[error(
        "the data directory {path} belongs to node {found:?}, not {expected:?}: start with --name {found}, \
         or give this node another --data-dir"
    )]
    OtherNode {
        /// The directory.
        path: String,
        /// The name in it.
        found: String,
        /// The name that was asked for.
        expected: String,
    },
    /// A later version wrote it.
    #[error(
        "the data directory {path} has format {found}, and this version knows formats up to {FORMAT_MAX}: \
         use the newer version that wrote it"
    )]
    NewerFormat {
        /// The directory.
        path: String,
        /// The format in it.
        found: u32,
    },
    /// An earlier version wrote it, in a format that this version cannot read.
    #[error(
        "the data directory {path} has format {found}, and this version knows formats from {FORMAT_MIN} on: \
         use the version that wrote it, or empty the directory to start without its data"
    )]
    OlderFormat {
        /// The directory.
        path: String,
        /// The format in it.
        found: u32,
    },
    /// It contains data, but no identity.
    #[error(
        "the data directory {path} holds data ({what}) but no identity: the file {path}/identity was \
         removed. {REPAIR}"
    )]
    NoIdentity {
        /// The directory.
        path: String,
        /// What was found in it.
        what: String,
    },
    /// The identity or the rollback counter is damaged.
    #[error("the file {path}/{file} is damaged ({what}). {REPAIR}")]
    Damaged {
        /// The damaged file.
        file: &'static str,
        /// The directory.
        path: String,
        /// What is wrong with it.
        what: String,
    },
    /// An operation on the disk failed.
    #[error("the data directory {path} cannot be used: {doing} failed: {source}")]
    Io {
        /// The directory.
        path: String,
        /// The operation that failed.
        doing: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// It has no node's data, but other files.
    #[error(
        "{path} is not the data directory of a node, and is not empty (it has {what:?}): give --data-dir a \
         new or empty directory"
    )]
    NotEmpty {
        /// The directory.
        path: String,
        /// One of its entries.
        what: String,
    },
}

impl From<DirectoryError> for Error {
    fn from(error: DirectoryError) -> Error {
        let problem = error.to_string();
        match error {
            DirectoryError::InUse { .. } | DirectoryError::NotEmpty { .. } => {
                Error::FailedPrecondition(problem)
            }
            DirectoryError::Io { .. } => Error::Fault(Fault::new(problem)),
            _ => Error::Damaged(problem),
        }
    }
}

/// The first line of the file `identity`.
#[derive(Serialize, Deserialize)]
struct IdentityLine {
    format: u32,
    #[serde(flatten)]
    identity: Identity,
}

/// Read before the rest, which may be different in a later format.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

impl Directory {
    /// Locks `root` for this process and the node called `name`. Creates the directory if it does not exist.
    pub fn open(root: &Path, name: &str) -> Result<Directory, DirectoryError> {
        let failed = |doing| io_error(root, doing);
        if root.exists() && !root.is_dir() {
            return Err(failed("opening it")(io::ErrorKind::NotADirectory.into()));
        }
        make_root(root).map_err(failed("creating it"))?;
        // Before anything is written or removed: a directory that was named by mistake stays as it is.
        refuse_leftover_data(root)?;
        let lock = LockedFile(take_lock(root)?);
        remove_leftovers(root).map_err(failed("removing incomplete files"))?;
        let (stored_format, mut identity) = read_identity(root)?.unzip();
        let format = stored_format.unwrap_or(FORMAT).max(FORMAT);
        match &mut identity {
            // The cluster has not admitted the node, perhaps because another one has its name. If it has, and
            // the answer was lost, it takes the new name with the next request to join.
            Some(found) if found.name != name && found.replica == 0 => {
                name.clone_into(&mut found.name);
                write_identity(root, found, format).map_err(failed("writing its identity"))?;
            }
            Some(found) if found.name != name => {
                return Err(DirectoryError::OtherNode {
                    path: root.display().to_string(),
                    found: found.name.clone(),
                    expected: name.to_owned(),
                });
            }
            Some(found) if stored_format < Some(FORMAT) => {
                write_identity(root, found, FORMAT).map_err(failed("writing its identity"))?;
            }
            _ => {}
        }
        let former_mode = access::close_directory(root).map_err(failed("restricting its permissions"))?;
        // An empty directory contained nothing to read.
        if let Some(mode) = former_mode.filter(|_| identity.is_some()) {
            let (path, mode) = (root.display(), format!("{mode:04o}"));
            tracing::warn!(%path, mode, "other users had access to the data directory: their permissions \
                were removed");
        }
        let directory =
            Directory { root: root.to_owned(), identity, format, lock: DirectoryLock(Arc::new(lock)) };
        if directory.identity.is_some() {
            directory.make_places()?;
        }
        Ok(directory)
    }

    /// Locks the directory of any node. Creates nothing if `root` is not one.
    pub fn open_existing(root: &Path) -> Result<Directory, Error> {
        let (_, identity) = read_identity(root)?.ok_or_else(|| {
            Error::NotFound(format!(
                "{} is not the data directory of a node: it has no file `identity`",
                root.display()
            ))
        })?;
        Ok(Directory::open(root, &identity.name)?)
    }

    /// Reads the identity in a directory without locking it. `None` if it has none.
    pub fn identity_in(root: &Path) -> Result<Option<Identity>, DirectoryError> {
        Ok(read_identity(root)?.map(|(_, identity)| identity))
    }

    /// Makes the node the first one of a new cluster, durably.
    pub fn begin_new_cluster(
        &mut self,
        cluster: u64,
        replica: u64,
        version: ClusterVersion,
    ) -> Result<(), DirectoryError> {
        // During the hold, release 0.6.0 reads all that a recovery writes. Earlier releases do not.
        self.format = self.format.max(format_of(version.max(ClusterVersion::CHECKED_COPIES)));
        self.identity =
            self.identity.take().map(|own| Identity { cluster, replica, contacts: Vec::new(), ..own });
        self.identity.clone().map_or(Ok(()), |identity| self.complete(identity))
    }

    /// Lets the first node that starts in this directory begin a new cluster.
    pub fn mark_founding(&self) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, FOUNDING_FILE, "the next start begins a new cluster")
            .map_err(io_error(&self.root, "marking it"))
    }

    /// Whether a directory has the mark of [`mark_founding`](Self::mark_founding).
    pub fn is_founding(root: &Path) -> bool {
        root.join(FOUNDING_FILE).exists()
    }

    /// Removes that mark, durably.
    pub fn end_founding(&self) -> Result<(), DirectoryError> {
        remove_if_there(&self.root.join(FOUNDING_FILE))
            .and_then(|()| sync_directory(&self.root))
            .map_err(io_error(&self.root, "marking it"))
    }

    /// Keeps a node from starting until [`mark_finished`](Self::mark_finished), with `why` as its error.
    /// In a new directory, this must precede [`establish`](Self::establish).
    pub fn mark_unfinished(&self, why: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, UNFINISHED_FILE, why).map_err(io_error(&self.root, "marking it"))
    }

    /// Reverts [`mark_unfinished`](Self::mark_unfinished).
    pub fn mark_finished(&self) -> Result<(), DirectoryError> {
        let removed = std::fs::remove_file(self.root.join(UNFINISHED_FILE));
        removed.and_then(|()| sync_directory(&self.root)).map_err(io_error(&self.root, "marking it"))
    }

    /// Fails if a recovery or a restore was interrupted.
    pub fn check_finished(&self) -> Result<(), Error> {
        self.check_finished_except(None)
    }

    /// The same, but accepts the mark of the work that the caller is about to repeat.
    pub fn check_finished_except(&self, repeated: Option<&str>) -> Result<(), Error> {
        let mark = checksummed_file::read(&self.root, UNFINISHED_FILE, "reading it")?;
        let Some(why) = mark.filter(|why| Some(why.as_str()) != repeated) else { return Ok(()) };
        Err(Error::FailedPrecondition(format!(
            "the data directory {} cannot be used: {why}",
            self.root.display()
        )))
    }

    /// Reads the line that [`write_ties`](Self::write_ties) has stored, if there is one.
    pub fn read_ties(&self) -> Result<Option<String>, DirectoryError> {
        checksummed_file::read(&self.root, TIES_FILE, "reading its ties")
    }

    /// Stores the line that describes the tied votes of this node's replicas, durably.
    pub fn write_ties(&self, line: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, TIES_FILE, line).map_err(io_error(&self.root, "writing its ties"))
    }

    /// Reads the line that [`write_hold`](Self::write_hold) has stored, if there is one.
    pub fn read_hold(&self) -> Result<Option<String>, DirectoryError> {
        checksummed_file::read(&self.root, HOLD_FILE, "reading its hold")
    }

    /// Stores the line that says for how long the cluster's version has been held, durably. Earlier releases
    /// ignore the file.
    pub fn write_hold(&self, line: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, HOLD_FILE, line).map_err(io_error(&self.root, "writing its hold"))
    }

    /// Removes that line durably, which also works on a full disk.
    pub fn remove_hold(&self) -> Result<(), DirectoryError> {
        remove_if_there(&self.root.join(HOLD_FILE))
            .and_then(|()| sync_directory(&self.root))
            .map_err(io_error(&self.root, "removing its hold"))
    }

    /// Reads the location that [`write_archive`](Self::write_archive) has stored, if there is one.
    pub fn read_archive(&self) -> Result<Option<String>, DirectoryError> {
        checksummed_file::read(&self.root, ARCHIVE_FILE, "reading the location of its archive")
    }

    /// Stores the line that names a location with backups, durably. Earlier releases ignore the file.
    pub fn write_archive(&self, line: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, ARCHIVE_FILE, line)
            .map_err(io_error(&self.root, "writing the location of its archive"))
    }

    /// Reads the line that [`write_log_holds`](Self::write_log_holds) has stored, if there is one.
    pub fn read_log_holds(&self) -> Result<Option<String>, DirectoryError> {
        checksummed_file::read(&self.root, LOG_HOLDS_FILE, "reading the holds on its logs")
    }

    /// Stores the line that names the archivers of the node's logs, durably. Earlier releases ignore the
    /// file.
    pub fn write_log_holds(&self, line: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, LOG_HOLDS_FILE, line)
            .map_err(io_error(&self.root, "writing the holds on its logs"))
    }

    /// Reads the line that [`write_standby`](Self::write_standby) has stored, if there is one.
    pub fn read_standby(&self) -> Result<Option<String>, DirectoryError> {
        checksummed_file::read(&self.root, STANDBY_FILE, "reading the record of its standby")
    }

    /// Stores the record of a standby, durably.
    pub fn write_standby(&self, line: &str) -> Result<(), DirectoryError> {
        checksummed_file::write(&self.root, STANDBY_FILE, line)
            .map_err(io_error(&self.root, "writing the record of its standby"))
    }

    /// Whether the directory had the format of a cluster version when it was opened. Releases without that
    /// version refuse such a directory.
    pub fn had_format_of(&self, version: ClusterVersion) -> bool {
        self.format >= format_of(version)
    }

    /// The lock of the directory. Everything that keeps files open in it holds a clone.
    pub fn hold(&self) -> DirectoryLock {
        self.lock.clone()
    }

    /// The identity; `None` before [`establish`](Self::establish).
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The node's id, if the directory has an identity.
    pub fn node(&self) -> Option<NodeId> {
        self.identity.as_ref().map(|identity| NodeId(identity.node))
    }

    /// Writes the identity durably, and creates the subdirectories. Must come before any other write to the
    /// directory.
    pub fn establish(&mut self, identity: Identity) -> Result<(), DirectoryError> {
        if let Some(found) = &self.identity {
            return Err(DirectoryError::OtherNode {
                path: self.root.display().to_string(),
                found: found.name.clone(),
                expected: identity.name,
            });
        }
        write_identity(&self.root, &identity, self.format)
            .map_err(io_error(&self.root, "writing its identity"))?;
        self.identity = Some(identity);
        self.make_places()
    }

    /// Stores the identity durably, as completed by the cluster that admitted the node.
    ///
    /// # Errors
    /// `OtherNode` if `identity` is of another node than the one that owns the directory.
    pub fn complete(&mut self, identity: Identity) -> Result<(), DirectoryError> {
        match &self.identity {
            Some(found) if (found.node, found.cluster) == (identity.node, identity.cluster) => {}
            found => {
                return Err(DirectoryError::OtherNode {
                    path: self.root.display().to_string(),
                    found: found.as_ref().map(|found| found.name.clone()).unwrap_or_default(),
                    expected: identity.name,
                });
            }
        }
        write_identity(&self.root, &identity, self.format)
            .map_err(io_error(&self.root, "writing its identity"))?;
        self.identity = Some(identity);
        Ok(())
    }

    /// The change to the newest format, unless the directory had it when it was opened.
    pub fn format_upgrade(&self) -> Option<FormatUpgrade> {
        let identity = self.identity.clone().filter(|_| self.format < FORMAT_MAX)?;
        Some(FormatUpgrade { root: self.root.clone(), identity, present: self.format })
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The path of the log database.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The path of the state database.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    /// The path of the modules.
    pub fn modules(&self) -> PathBuf {
        self.root.join("modules")
    }

    /// The path of the snapshots.
    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    fn make_places(&self) -> Result<(), DirectoryError> {
        for place in [self.log(), self.state(), self.modules(), self.snapshots()] {
            make_directory(&place).map_err(io_error(&self.root, "creating its subdirectories"))?;
        }
        Ok(())
    }
}

pub(super) fn io_error(root: &Path, doing: &'static str) -> impl Fn(io::Error) -> DirectoryError {
    let path = root.display().to_string();
    move |source| DirectoryError::Io { path: path.clone(), doing, source }
}

/// Creates the directory for this user alone. Missing parents get the usual permissions, because they may be
/// for others, too.
fn make_root(root: &Path) -> io::Result<()> {
    if let Some(parent) = root.parent() {
        std::fs::create_dir_all(parent)?;
    }
    match access::create_directory(root) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        made => made,
    }
}

fn take_lock(root: &Path) -> Result<File, DirectoryError> {
    let failed = |doing| io_error(root, doing);
    let path = root.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    let mut lock = options.open(path).map_err(failed("opening LOCK"))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // Only to tell the operator more: the directory is refused either way.
            let known = lock.read_to_string(&mut holder).is_ok() && holder.trim().parse::<u32>().is_ok();
            let holder = if known { format!(" by process {}", holder.trim()) } else { String::new() };
            return Err(DirectoryError::InUse { path: root.display().to_string(), holder });
        }
        Err(TryLockError::Error(e)) => return Err(failed("locking LOCK")(e)),
    }
    if root.join(IDENTITY_FILE).exists() {
        // Before the first write, so that the node starts on a full disk. It sets the space aside again.
        Reserve::of(root).release().map_err(failed("freeing its reserve"))?;
    }
    lock.set_len(0).map_err(failed("writing LOCK"))?;
    writeln!(lock, "{}", std::process::id()).map_err(failed("writing LOCK"))?;
    Ok(lock)
}

/// Returns the identity and the format that it was written in.
fn read_identity(root: &Path) -> Result<Option<(u32, Identity)>, DirectoryError> {
    let Some(line) = checksummed_file::read(root, IDENTITY_FILE, "reading its identity")? else {
        return Ok(None);
    };
    let damaged = |problem| checksummed_file::damaged(root, IDENTITY_FILE, problem);
    let FormatOnly { format } = serde_json::from_str(&line).map_err(|_| damaged("it has no format"))?;
    let path = || root.display().to_string();
    if format > FORMAT_MAX {
        return Err(DirectoryError::NewerFormat { path: path(), found: format });
    }
    if format < FORMAT_MIN {
        return Err(DirectoryError::OlderFormat { path: path(), found: format });
    }
    let read: IdentityLine = serde_json::from_str(&line).map_err(|_| damaged("a part of it is missing"))?;
    Ok(Some((format, read.identity)))
}

fn write_identity(root: &Path, identity: &Identity, format: u32) -> io::Result<()> {
    let line = serde_json::to_string(&IdentityLine { format, identity: identity.clone() })?;
    checksummed_file::write(root, IDENTITY_FILE, &line)?;
    sync_parents(root)
}

/// Makes the name of a directory durable, with those of its parents on the same file system.
///
/// It syncs all of them, because an interrupted command may have created any. It skips those that this user
/// may not read, and therefore cannot sync.
fn sync_parents(directory: &Path) -> io::Result<()> {
    let directory = directory.canonicalize()?;
    let device = directory.metadata()?.dev();
    for parent in directory.ancestors().skip(1) {
        if parent.metadata()?.dev() != device {
            break;
        }
        match sync_directory(parent) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Without an identity the directory must be empty: data of unknown origin must not be overwritten.
fn refuse_leftover_data(root: &Path) -> Result<(), DirectoryError> {
    let failed = io_error(root, "listing it");
    let mut others = Vec::new();
    for entry in std::fs::read_dir(root).map_err(&failed)? {
        others.push(entry.map_err(&failed)?.file_name().to_string_lossy().into_owned());
    }
    // After the listing, because another process may have established the directory meanwhile.
    if root.join(IDENTITY_FILE).try_exists().map_err(&failed)? {
        return Ok(());
    }
    others.retain(|name| !HARMLESS_ENTRIES.contains(&name.as_str()));
    others.sort();
    let path = root.display().to_string();
    // One of these names alone is common elsewhere, as in `/var/log`.
    let data: Vec<&str> =
        DATA_ENTRIES.into_iter().filter(|name| others.iter().any(|it| it == name)).collect();
    match others.first() {
        None => Ok(()),
        Some(_) if data.len() > 1 => Err(DirectoryError::NoIdentity { path, what: data.join(", ") }),
        Some(other) => Err(DirectoryError::NotEmpty { path, what: other.clone() }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::corruption::{cuts, flips};
    use super::*;
    use crate::id::GroupId;
    use crate::storage::log::LogDb;
    use crate::storage::state::{StateDb, StateSizes};

    fn identity() -> Identity {
        Identity { node: u64::MAX - 1, name: "n1".to_owned(), cluster: 42, replica: 1, contacts: Vec::new() }
    }

    fn established() -> tempfile::TempDir {
        let place = tempfile::tempdir().unwrap();
        Directory::open(place.path(), "n1").unwrap().establish(identity()).unwrap();
        place
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_directory_locked() {
        let place = established();
        let directory = Directory::open(place.path(), "n1").unwrap();
        let _inherited = directory.lock.0.0.try_clone().unwrap();
        drop(directory);
        Directory::open(place.path(), "n1").unwrap();
    }

    #[test]
    fn an_established_directory_is_found_again_with_its_parts() {
        let place = established();
        let directory = Directory::open(place.path(), "n1").unwrap();
        assert_eq!(directory.identity(), Some(&identity()));
        for part in [directory.log(), directory.state(), directory.modules(), directory.snapshots()] {
            assert!(part.is_dir(), "{}", part.display());
        }
    }

    #[test]
    fn no_other_user_can_reach_its_files_even_if_an_earlier_version_left_it_open() {
        use std::os::unix::fs::{MetadataExt, PermissionsExt};
        let place = tempfile::tempdir().unwrap();
        let root = place.path().join("new/data");
        Directory::open(&root, "n1").unwrap().establish(identity()).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!(mode(&root), 0o700);
        assert_eq!((mode(&root.join(LOCK_FILE)), mode(&root.join(IDENTITY_FILE))), (0o600, 0o600));
        let parts = [root.clone(), root.join("log"), root.join("state"), root.join("modules")];
        for part in &parts {
            std::fs::set_permissions(part, PermissionsExt::from_mode(0o755)).unwrap();
        }
        Directory::open(&root, "n1").unwrap();
        assert!(parts.iter().all(|part| mode(part) == 0o700));
    }

    #[test]
    fn a_second_holder_is_refused_with_the_path_and_the_process() {
        let place = established();
        let held = Directory::open(place.path(), "n1").unwrap();
        let error = Directory::open(place.path(), "n1").unwrap_err();
        assert!(matches!(error, DirectoryError::InUse { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains(&std::process::id().to_string()), "{text}");
        assert!(text.contains(&place.path().display().to_string()), "{text}");
        drop(held);
        Directory::open(place.path(), "n1").unwrap();
    }

    #[test]
    fn it_is_unlocked_when_the_last_reader_of_its_databases_is_gone() {
        let place = established();
        let directory = Directory::open(place.path(), "n1").unwrap();
        let (log, _) = LogDb::open(&directory.log()).unwrap();
        let (state, _) = StateDb::open(&directory.state(), StateSizes::default()).unwrap();
        log.hold(directory.hold());
        state.hold(directory.hold());
        let (reader, view) = (log.reader(), state.snapshot(GroupId(1)));
        drop((directory, log, state));
        let is_free = || Directory::open(place.path(), "n1").is_ok();
        assert!(!is_free());
        drop(reader);
        assert!(!is_free());
        drop(view);
        assert!(is_free());
    }

    #[test]
    fn another_nodes_directory_is_refused_with_both_names() {
        let place = established();
        let error = Directory::open(place.path(), "n2").unwrap_err();
        assert!(matches!(&error, DirectoryError::OtherNode { .. }), "{error}");
        let text = error.to_string();
        assert!(text.contains("\"n1\"") && text.contains("\"n2\""), "{text}");
    }

    /// The error for a directory of another format.
    fn refusal_of_format(format: u32) -> DirectoryError {
        let place = established();
        let line = format!(r#"{{"format":{format},"soul":"?"}}"#);
        checksummed_file::write(place.path(), IDENTITY_FILE, &line).unwrap();
        Directory::open(place.path(), "n1").unwrap_err()
    }

    #[test]
    fn a_newer_format_is_refused_with_both_numbers() {
        let error = refusal_of_format(99);
        assert!(matches!(error, DirectoryError::NewerFormat { found: 99, .. }), "{error}");
        assert!(
            error
                .to_string()
                .contains(&format!("format 99, and this version knows formats up to {FORMAT_MAX}")),
            "{error}"
        );
    }

    #[test]
    fn a_format_that_is_read_is_written_as_the_present_one() {
        let place = established();
        let line = serde_json::to_string(&IdentityLine { format: FORMAT_MIN, identity: identity() }).unwrap();
        checksummed_file::write(place.path(), IDENTITY_FILE, &line).unwrap();
        assert_eq!(Directory::open(place.path(), "n1").unwrap().identity(), Some(&identity()));
        // Raised before anything is written that an older version could not read.
        assert_eq!(read_identity(place.path()).unwrap(), Some((FORMAT, identity())));
    }

    #[test]
    fn the_format_rises_only_as_far_as_the_cluster_version_requires() {
        let place = established();
        let upgrade = Directory::open(place.path(), "n1").unwrap().format_upgrade().unwrap();
        let formats = [
            (ClusterVersion::BACKUPS, 4),
            (ClusterVersion::OWNERS, 5),
            (ClusterVersion::MESSAGES, 6),
            (ClusterVersion::AGREED_TIME, 8),
            (ClusterVersion::CHECKED_COPIES, 9),
            (ClusterVersion::NEWEST, FORMAT_MAX),
        ];
        for (version, format) in formats {
            upgrade.write_for(version).unwrap();
            assert_eq!(read_identity(place.path()).unwrap(), Some((format, identity())));
        }
    }

    #[test]
    fn an_older_format_is_refused_with_both_numbers() {
        let error = refusal_of_format(1);
        assert!(matches!(error, DirectoryError::OlderFormat { found: 1, .. }), "{error}");
        assert!(error.to_string().contains("format 1") && error.to_string().contains("from 2"), "{error}");
    }

    #[test]
    fn every_flipped_bit_and_every_cut_of_the_identity_is_refused() {
        let place = established();
        let path = place.path().join(IDENTITY_FILE);
        let whole = std::fs::read(&path).unwrap();
        for changed in flips(&whole).chain(cuts(&whole)) {
            std::fs::write(&path, &changed).unwrap();
            let error = Directory::open(place.path(), "n1").unwrap_err();
            assert!(matches!(error, DirectoryError::Damaged { .. }), "{error} for {changed:?}");
        }
    }

    #[test]
    fn data_without_an_identity_is_refused_and_left_alone() {
        let place = established();
        std::fs::remove_file(place.path().join(IDENTITY_FILE)).unwrap();
        let error = Directory::open(place.path(), "n1").unwrap_err();
        assert!(matches!(error, DirectoryError::NoIdentity { .. }), "{error}");
        assert!(place.path().join("log").is_dir());
    }

    #[test]
    fn placeholders_leave_a_directory_empty() {
        let place = tempfile::tempdir().unwrap();
        for name in [".gitkeep", ".DS_Store"] {
            std::fs::write(place.path().join(name), "").unwrap();
        }
        assert_eq!(Directory::open(place.path(), "n1").unwrap().identity(), None);
    }

    #[test]
    fn a_directory_with_other_files_is_refused_and_left_as_it_is() {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("draft.tmp"), "text").unwrap();
        std::fs::create_dir(place.path().join("log")).unwrap();
        let error = Directory::open(place.path(), "n1").unwrap_err();
        assert!(
            matches!(&error, DirectoryError::NotEmpty { what: problem, .. } if problem == "draft.tmp"),
            "{error}"
        );
        assert_eq!(std::fs::read_dir(place.path()).unwrap().count(), 2);
    }

    #[test]
    fn a_node_that_was_not_admitted_keeps_its_id_under_another_name() {
        let place = tempfile::tempdir().unwrap();
        let refused = Identity { replica: 0, ..identity() };
        Directory::open(place.path(), "n1").unwrap().establish(refused.clone()).unwrap();
        let renamed = Identity { name: "n2".into(), ..refused };
        assert_eq!(Directory::open(place.path(), "n2").unwrap().identity(), Some(&renamed));
        assert_eq!(read_identity(place.path()).unwrap(), Some((FORMAT, renamed)));
    }

    #[test]
    fn an_identity_that_was_not_completed_does_not_count() {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("identity.tmp"), "half").unwrap();
        let directory = Directory::open(place.path(), "n1").unwrap();
        assert_eq!(directory.identity(), None);
    }
}

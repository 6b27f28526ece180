//! Backups: copies machines, modules and users from a running cluster to a directory or an object store, and
//! back. The same code runs in the command line and in a node.
//!
//! Promises: a backup exists only once all of it is stored and was read back; it has every command that was
//! acknowledged before it began; a machine is restored whole or not at all; the machines of a cluster are
//! restored to a consistent cut.
//!
//! # Layout
//! - `location`: where backups are; `store`: checksummed objects; `lock`: keeps programs apart
//! - `follow`: reads the archive for a standby
//! - `claims`: say which cluster continues a history; `fence`: makes a cluster obey them
//! - `cipher`: encrypts objects; `keys`: the keys of a location
//! - `repository`: the objects of backups; `rows`: the format of a machine's state
//! - `coverage`: the times that can be restored; `verify`: finds damage; `prune`: deletes backups
//! - `renewal`: keeps shared objects young; `readiness`: whether any backup can be restored
//! - `save`: takes a backup; `chunks`: stores its data; `archive`: copies the log; `schedule`: repeats both
//! - `cut`: consistent cuts; `tails`: adds one to a backup; `host_rows`: reads the references in a state
//! - `selection`: chooses the backup for a restore; `plan`: and the end of each log; `restore`: brings it
//!   back; `known_indexes`: shows whether it reaches the requested time; `bindings`: restores hooks and sites
//! - `unsaved`: backs up a resident machine that cannot be saved; `corrections`: restores one with another
//!   module

mod archive;
mod bindings;
mod chunks;
mod cipher;
pub(crate) mod claims;
mod corrections;
mod coverage;
mod cut;
pub(crate) mod fence;
pub(crate) mod follow;
mod host_rows;
mod keys;
mod known_indexes;
mod location;
mod lock;
mod plan;
mod prune;
mod readiness;
mod renewal;
mod repository;
mod restore;
pub mod rows;
mod save;
mod schedule;
mod selection;
mod store;
mod tails;
#[cfg(test)]
mod tests;
mod unsaved;
mod verify;

pub(crate) use self::archive::DELETION_WAIT;
pub use self::cipher::BackupKey;
pub use self::corrections::Correction;
pub(crate) use self::corrections::ResidentOptions;
pub use self::coverage::Period;
pub use self::plan::RestorePlan;
pub use self::repository::Repository;
pub use self::restore::{Restored, RestoredMachine, restore};
pub use self::save::{SaveOptions, Summary, save};
pub use self::schedule::{Schedule, ScheduleEvent};
pub use self::selection::{RestoreOptions, RestorePoint};
pub(crate) use self::unsaved::LAST_GOOD_SNAPSHOT;
pub use crate::messages::backup as messages;
pub use crate::messages::backup_steps::{
    BackupEndpoint, ExportStep, FenceChange, ImportStep, STEP_BYTES_MAX, timestamp,
};

use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::Manifest;

/// The size of the pieces in which data leaves and enters a cluster.
pub const PIECE_BYTES: usize = 1 << 20;
/// The most logs in one step that holds them.
pub(crate) const HELD_LOGS_MAX: usize = 10_000;
/// A machine is saved again when this much log follows its state. A restore holds the log in memory.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A state of up to this size is small: many such machines are saved or restored at a time.
pub(crate) const SMALL_STATE_BYTES_MAX: usize = 64 << 10;

/// Receives the name of a machine or module, and a number of its bytes that were just copied.
pub type OnProgress<'a> = &'a (dyn Fn(&str, u64) + Sync);

/// A further field after the record of a machine that is restored. It must not enter the catalog.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct SeenIds {
    /// The last id that other machines have received from it. The clock alone may not skip that far.
    #[prost(uint64, tag = "1000")]
    pub last: u64,
}

/// The step of a request.
pub fn step<S>(step: Option<S>) -> Result<S, Error> {
    step.ok_or_else(|| Error::Invalid("the request has no step that this release knows".into()))
}

/// What the cluster has at present: a manifest without contents.
pub async fn describe(cluster: &impl BackupEndpoint) -> Result<Manifest, Error> {
    Ok(describe_marked(cluster).await?.0)
}

/// The same, with the [deletion mark](cut::Cut::deletion_mark).
async fn describe_marked(cluster: &impl BackupEndpoint) -> Result<(Manifest, u64), Error> {
    let described = cluster.export(ExportStep::Describe(messages::Describe {})).await?;
    let manifest = described.manifest.unwrap_or_default();
    ClusterVersion(manifest.cluster_version).check_served().map_err(Error::FailedPrecondition)?;
    Ok((manifest, described.applied))
}

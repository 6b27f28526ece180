//! Backups: copies machines, modules and users from a running cluster to a directory or an object store, and
//! back. The same code runs in the command line and in a node.
//!
//! Promises: a backup exists only once all of it is stored and was read back; it has every command that was
//! acknowledged before it began; a machine is restored whole or not at all; the machines of a cluster are
//! restored to a consistent cut.
//!
//! # Layout
//! - `location`: where backups are; `store`: checksummed objects; `lock`: keeps programs apart
//! - `repository`: the objects of backups; `rows`: the format of a machine's state
//! - `coverage`: the times that can be restored; `verify`: finds damage; `prune`: deletes backups
//! - `save`: takes a backup; `chunks`: stores its data; `archive`: copies the log; `schedule`: repeats both
//! - `cut`: consistent cuts; `tails`: adds one to a backup; `host_rows`: reads the references in a state
//! - `selection`: chooses the backup for a restore; `plan`: and the end of each log; `restore`: brings it
//!   back; `known_indexes`: shows whether it reaches the requested time

mod archive;
mod chunks;
mod coverage;
mod cut;
mod host_rows;
mod known_indexes;
mod location;
mod lock;
pub mod messages;
mod plan;
mod prune;
mod repository;
mod restore;
pub(crate) mod rows;
mod save;
mod schedule;
mod selection;
mod store;
mod tails;
#[cfg(test)]
mod tests;
mod verify;

pub(crate) use self::coverage::Period;
pub(crate) use self::plan::RestorePlan;
pub use self::repository::Repository;
pub use self::restore::{Restored, RestoredMachine, restore};
pub use self::save::{SaveOptions, Summary, save};
pub use self::schedule::{Schedule, ScheduleEvent};
pub use self::selection::{RestoreOptions, RestorePoint};

use self::messages::{Manifest, SavedMachine, StepResponse, export_request, import_request};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::machine::batch::AppliedState;
use crate::machine::outbox::Accounts;
use crate::time::Clock;

/// A step of a backup.
pub type ExportStep = export_request::Step;
/// A step of a restore.
pub type ImportStep = import_request::Step;

/// The size of the pieces in which data leaves and enters a cluster.
pub const PIECE_BYTES: usize = 1 << 20;
/// The largest request or response of a step, which bounds the users and roles in a backup.
pub const STEP_BYTES_MAX: usize = 256 << 20;
/// The most logs in one step that holds them.
pub(crate) const HELD_LOGS_MAX: usize = 10_000;
/// A machine is saved again when this much log follows its state. A restore holds the log in memory.
const LOG_BYTES_MAX: u64 = 1 << 30;
/// A state of up to this size is small: many such machines are saved or restored at a time.
pub(crate) const SMALL_STATE_BYTES_MAX: usize = 64 << 10;

/// Receives the name of a machine or module, and a number of its bytes that were just copied.
pub type OnProgress<'a> = &'a (dyn Fn(&str, u64) + Sync);

/// A way into a cluster: a client, or a node of this process.
pub trait BackupEndpoint: Sync {
    /// Takes one step of a backup.
    fn export(&self, step: ExportStep) -> impl Future<Output = Result<StepResponse, Error>> + Send;

    /// Takes one step of a restore.
    fn import(&self, step: ImportStep) -> impl Future<Output = Result<StepResponse, Error>> + Send;

    /// The accounts of other machines with these, and the reasons why some may be missing.
    #[doc(hidden)]
    fn read_accounts(
        &self,
        _machines: Vec<String>,
    ) -> impl Future<Output = Result<(Vec<Accounts>, Vec<String>), Error>> + Send {
        let why = "only a `Client` or a `Node` can read the ids that other machines have received";
        std::future::ready(Err(Error::FailedPrecondition(why.into())))
    }
}

/// A further field after the record of a machine that is restored. The released messages cannot gain one.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct SeenIds {
    /// The last id that other machines have received from it. The clock alone may not skip that far.
    #[prost(uint64, tag = "1000")]
    pub last: u64,
}

/// The step of a request.
pub(crate) fn step<S>(step: Option<S>) -> Result<S, Error> {
    step.ok_or_else(|| Error::Invalid("the request has no step that this release knows".into()))
}

/// What the cluster has at present: a manifest without contents.
pub(crate) async fn describe(cluster: &impl BackupEndpoint) -> Result<Manifest, Error> {
    let described = cluster.export(ExportStep::Describe(messages::Describe {})).await?;
    let mut manifest = described.manifest.unwrap_or_default();
    // Nodes of release 0.2.0 do not send their clock.
    if manifest.wall_ms == 0 {
        manifest.wall_ms = Clock::start().now().wall_ms;
    }
    Ok(manifest)
}

/// Formats milliseconds since the Unix epoch as RFC 3339.
pub fn timestamp(time_ms: u64) -> String {
    let at = ::time::OffsetDateTime::from_unix_timestamp((time_ms / 1_000) as i64);
    at.map_or(time_ms.to_string(), |at| {
        let (hour, minute, second) = at.to_hms();
        format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", at.date(), time_ms % 1_000)
    })
}

/// The name of a backup that was finished at this time. Names sort like their times.
fn id_at(time_ms: u64) -> String {
    timestamp(time_ms).replace(['-', ':'], "")
}

impl Manifest {
    /// The name of the backup: the time at which it was finished.
    pub fn id(&self) -> String {
        id_at(self.time_ms)
    }

    /// The time of day from which on the backup serves for a restore.
    pub(crate) fn moment_ms(&self) -> u64 {
        if self.wall_ms == 0 { self.time_ms } else { self.wall_ms }
    }

    /// Whether the archived log after the backup is kept for it. A single machine that was saved without an
    /// archive keeps none: no schedule would ever prune that backup.
    fn keeps_log(&self) -> bool {
        let is_unknown = self.wall_ms == 0;
        self.only.is_empty() || self.archives_log || is_unknown
    }

    /// Whether all nodes know the steps for many machines, which release 0.2.0 lacks.
    fn has_bulk_steps(&self) -> bool {
        ClusterVersion(self.cluster_version) > ClusterVersion::BACKUPS
    }

    /// Whether both have the same machines, modules, destinations, users and roles.
    fn has_catalog_of(&self, other: &Manifest) -> bool {
        let groups = |of: &Manifest| Vec::from_iter(of.machines.iter().map(|machine| machine.group));
        let digests = |of: &Manifest| Vec::from_iter(of.modules.iter().map(|module| module.digest.clone()));
        groups(self) == groups(other)
            && digests(self) == digests(other)
            && self.destinations == other.destinations
            && (&self.rules, self.cluster_version) == (&other.rules, other.cluster_version)
    }

    /// The size of all states and components, before compression.
    pub fn bytes(&self) -> u64 {
        self.contents().map(|content| content.bytes).sum()
    }

    fn contents(&self) -> impl Iterator<Item = &messages::Content> {
        let states = self.machines.iter().filter_map(|machine| machine.state.as_ref());
        states.chain(self.modules.iter().filter_map(|module| module.component.as_ref()))
    }

    /// Whether both are of the same cluster, and of the same machine if they have only one.
    fn is_in_series_with(&self, other: &Manifest) -> bool {
        (self.cluster, &self.only) == (other.cluster, &other.only)
    }

    /// Fails if a machine could not be read.
    pub fn check_complete(&self) -> Result<(), Error> {
        let Some((name, why)) = self.failures.first_key_value() else { return Ok(()) };
        Err(Error::FailedPrecondition(format!(
            "the backup {} has an older state, or none, of {} of the machines; {name:?} could not be read: \
             {why}",
            self.id(),
            self.failures.len()
        )))
    }
}

impl SavedMachine {
    /// The applied state at which the machine was saved.
    pub fn head(&self) -> Result<AppliedState, Error> {
        let damaged = |_| Error::Invalid(format!("the backup of {:?} has no valid applied state", self.name));
        AppliedState::decode(&self.head).map_err(damaged)
    }
}

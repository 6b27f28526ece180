//! The steps of backups and restores, and the methods of their messages.

use super::backup::{
    Content, FenceStatus, Manifest, SavedMachine, StepResponse, change_fence_request, export_request,
    import_request,
};
use crate::error::Error;
use crate::machine::batch::AppliedState;
use crate::machine::outbox::Accounts;

/// A step of a backup.
pub type ExportStep = export_request::Step;

/// A step of a restore.
pub type ImportStep = import_request::Step;

/// A change of a cluster's fence.
pub type FenceChange = change_fence_request::Change;

/// The largest request or response of a step, which bounds the users and roles in a backup.
pub const STEP_BYTES_MAX: usize = 256 << 20;

/// A way into a cluster: a client, or a node of this process.
pub trait BackupEndpoint: Sync {
    /// Takes one step of a backup.
    fn export(&self, step: ExportStep) -> impl Future<Output = Result<StepResponse, Error>> + Send;

    /// Takes one step of a restore.
    fn import(&self, step: ImportStep) -> impl Future<Output = Result<StepResponse, Error>> + Send;

    /// The accounts of other machines with these, and the reasons why some may be missing.
    fn read_accounts(
        &self,
        _machines: Vec<String>,
    ) -> impl Future<Output = Result<(Vec<Accounts>, Vec<String>), Error>> + Send {
        let why = "only a `Client` or a `Node` can read the ids that other machines have received";
        std::future::ready(Err(Error::FailedPrecondition(why.into())))
    }

    /// The cluster's fence and history; with `confirm`, as a majority knows them.
    fn describe_fence(&self, _confirm: bool) -> impl Future<Output = Result<FenceStatus, Error>> + Send {
        std::future::ready(Err(without_fences()))
    }

    /// Changes them, and returns the result.
    fn change_fence(&self, _change: FenceChange) -> impl Future<Output = Result<FenceStatus, Error>> + Send {
        std::future::ready(Err(without_fences()))
    }
}

fn without_fences() -> Error {
    Error::FailedPrecondition("only a `Client` or a `Node` can reach the fence of a cluster".into())
}

/// Formats milliseconds since the Unix epoch as RFC 3339.
pub fn timestamp(time_ms: u64) -> String {
    let at = i64::try_from(time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| time_ms.to_string(), |at| format!("{at:.3}"))
}

/// The name of a backup that was finished at this time. Names sort like their times.
pub fn id_at(time_ms: u64) -> String {
    timestamp(time_ms).replace(['-', ':'], "")
}

impl Manifest {
    /// The name of the backup: the time at which it was finished.
    pub fn id(&self) -> String {
        id_at(self.time_ms)
    }

    /// The time of day from which on the backup serves for a restore.
    pub fn moment_ms(&self) -> u64 {
        if self.wall_ms == 0 { self.time_ms } else { self.wall_ms }
    }

    /// Whether the archived log after the backup is kept for it. A single machine that was saved without an
    /// archive keeps none: no schedule would ever prune that backup.
    pub fn keeps_log(&self) -> bool {
        let is_unknown = self.wall_ms == 0;
        self.only.is_empty() || self.archives_log || is_unknown
    }

    /// Whether both have the same machines, modules, destinations, users and roles.
    pub fn has_catalog_of(&self, other: &Manifest) -> bool {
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

    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        let states = self.machines.iter().filter_map(|machine| machine.state.as_ref());
        states.chain(self.modules.iter().filter_map(|module| module.component.as_ref()))
    }

    /// Whether both are of the same cluster, and of the same machine if they have only one.
    pub fn is_in_series_with(&self, other: &Manifest) -> bool {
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

//! Chooses the backup from which a restore starts.
//!
//! Must never guess: not between clusters, and not around a backup that cannot be read.

use super::repository::{Inventory, Repository};
use crate::error::Error;
use crate::id::ClusterVersion;
use crate::messages::backup::{Manifest, SavedMachine};
use crate::messages::backup_steps::{id_at, timestamp};

/// The moment to go back to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest backup, and all of the log that was archived after it.
    #[default]
    Latest,
    /// The backup with this id, without the log.
    Backup(String),
    /// This time of the cluster's wall clock, in milliseconds since the Unix epoch.
    Time(u64),
    /// This index of the machine's log.
    Index(u64),
}

/// What to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// The moment to go back to.
    pub point: RestorePoint,
    /// Only the machine with the first name, under the second.
    pub machine: Option<(String, String)>,
    /// Lets sessions and watches continue. Only right if no client has seen a later state.
    pub keep_history: bool,
    /// The id of the cluster whose backup is restored. Needed if the repository has several.
    pub cluster: Option<u64>,
}

impl RestoreOptions {
    /// The backup to start from: the newest that fits. One of the whole cluster is preferred unless a machine
    /// is asked for.
    ///
    /// # Errors
    /// `FailedPrecondition` if there are backups of several clusters, and the options name none: the newest
    /// may be that of an empty cluster which started after a disaster.
    pub fn choose<'b>(
        &self,
        repository: &Repository,
        backups: &'b [Manifest],
    ) -> Result<&'b Manifest, Error> {
        self.check_cluster(repository, backups)?;
        let fits = |backup: &&Manifest| {
            let machines = self.machines_of(backup);
            let is_early_enough = match &self.point {
                RestorePoint::Latest => true,
                RestorePoint::Backup(id) => backup.id() == *id,
                RestorePoint::Time(time_ms) => backup.moment_ms() <= *time_ms,
                RestorePoint::Index(index) => machines
                    .iter()
                    .all(|machine| machine.head().is_ok_and(|applied_state| applied_state.index.0 <= *index)),
            };
            let is_of_cluster = self.cluster.is_none_or(|cluster| cluster == backup.cluster);
            is_early_enough && is_of_cluster && (self.machine.is_none() || !machines.is_empty())
        };
        let rank = |backup: &&Manifest| (self.machine.is_some() || backup.only.is_empty(), backup.time_ms);
        let backup = backups.iter().filter(fits).max_by_key(rank).ok_or_else(|| {
            let location = &repository.objects.location;
            let of = self
                .machine
                .as_ref()
                .map(|(name, _)| format!(" of the machine {name:?}"))
                .unwrap_or_default();
            let when = match &self.point {
                RestorePoint::Latest => String::new(),
                RestorePoint::Backup(id) => format!(" with the id {id:?}"),
                RestorePoint::Time(time_ms) => format!(" from before {}", timestamp(*time_ms)),
                RestorePoint::Index(index) => format!(" from before index {index}"),
            };
            Error::NotFound(format!(
                "there is no backup{of}{when} in {location}: see `statehouse backup {location} --list`"
            ))
        })?;
        if backup.cluster_version > ClusterVersion::NEWEST.0 {
            return Err(Error::FailedPrecondition(format!(
                "the backup {} is of cluster version {}, and this release supports versions up to {}: use a \
                 later release",
                backup.id(),
                backup.cluster_version,
                ClusterVersion::NEWEST
            )));
        }
        Ok(backup)
    }

    /// Like [`choose`](RestoreOptions::choose), but fails if a backup that cannot be read may be the right
    /// one.
    pub fn select<'b>(
        &self,
        repository: &Repository,
        inventory: &'b Inventory,
    ) -> Result<&'b Manifest, Error> {
        let chosen = self.choose(repository, &inventory.backups);
        let after = match &chosen {
            Ok(backup) => backup.id(),
            Err(Error::NotFound(_)) => String::new(),
            Err(_) => return chosen,
        };
        let may_fit = |id: &String| match &self.point {
            RestorePoint::Backup(wanted) => id == wanted,
            // Not the name of a backup.
            _ if id.len() != id_at(0).len() || !id.starts_with(|c: char| c.is_ascii_digit()) => false,
            RestorePoint::Time(time_ms) => *id > after && *id <= id_at(*time_ms),
            RestorePoint::Latest => *id > after,
            // An index is reached from any earlier backup, or the restore fails.
            RestorePoint::Index(_) => chosen.is_err(),
        };
        match inventory.unreadable.iter().rfind(|(id, _)| may_fit(id)) {
            Some((id, why)) => Err(Error::Damaged(format!(
                "the backup {id} may be the one to restore, but {why}. Or choose another with --id or --to"
            ))),
            None => chosen,
        }
    }

    /// Fails unless it is clear which cluster is meant. The id of a backup is unique among all clusters.
    fn check_cluster(&self, repository: &Repository, backups: &[Manifest]) -> Result<(), Error> {
        let mut clusters: Vec<Vec<&Manifest>> = Vec::new();
        for backup in backups {
            match clusters.iter_mut().find(|known| known[0].cluster == backup.cluster) {
                Some(known) => known.push(backup),
                None => clusters.push(vec![backup]),
            }
        }
        let listed = || String::from_iter(clusters.iter().map(|backups| cluster_line(backups)));
        let location = repository.location();
        match self.cluster {
            Some(cluster) if !backups.iter().any(|backup| backup.cluster == cluster) => Err(Error::NotFound(
                format!("{location} has no backup of the cluster {cluster:016x}{}", listed()),
            )),
            None if clusters.len() > 1 && !matches!(self.point, RestorePoint::Backup(_)) => {
                Err(Error::FailedPrecondition(format!(
                    "{location} has backups of {} clusters: choose one with --cluster{}",
                    clusters.len(),
                    listed()
                )))
            }
            _ => Ok(()),
        }
    }

    /// The machines to restore, under their new names.
    pub(super) fn machines_of(&self, backup: &Manifest) -> Vec<SavedMachine> {
        let Some((name, new_name)) = &self.machine else { return backup.machines.clone() };
        let found = backup.machines.iter().filter(|machine| machine.name == *name);
        found.map(|machine| SavedMachine { name: new_name.clone(), ..machine.clone() }).collect()
    }
}

/// Describes a cluster by its backups, on a line of its own.
fn cluster_line(backups: &[&Manifest]) -> String {
    let (Some(first), Some(last)) = (backups.first(), backups.last()) else { return String::new() };
    let whole = backups.iter().rfind(|backup| backup.only.is_empty()).unwrap_or(last);
    let revisions: u64 =
        whole.machines.iter().filter_map(|machine| Some(machine.head().ok()?.revision.0)).sum();
    format!(
        "\n  {:016x}  backups from {} to {}; machines: {}, revisions: {revisions}, bytes: {}",
        first.cluster,
        timestamp(first.moment_ms()),
        timestamp(last.moment_ms()),
        whole.machines.len(),
        whole.bytes()
    )
}

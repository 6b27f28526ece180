//! Changes the settings, seeds, revisions and sharing of machines through their logs.
//!
//! Promises: settings that are read after a change include the change.

use super::Machines;
use crate::error::Error;
use crate::id::{ClusterVersion, GroupId, Index};
use crate::machine::batch::{Act, Operation};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::settings::Settings;
use crate::machine::versions::VersionAct;
use crate::messages::{MachineInfo, World};
use crate::node::module_cache::builtin::{is_kv, kv_modules};
use crate::node::replica::machine::memory_bytes_max;
use crate::node::requester::Requester;
use crate::time;

/// Checks that a machine of this world can have the settings.
pub(super) fn check_world(change: &Settings, world: World) -> Result<(), Error> {
    if world == World::Stored || change.state_bytes_max.unwrap_or_default() == 0 {
        return Ok(());
    }
    Err(Error::Invalid(
        "the setting `state_bytes_max` is for machines of the world `stored`: this one keeps its state in \
         its own memory, which the setting `memory_bytes` limits"
            .into(),
    ))
}

impl Machines {
    /// Checks a new limit on the memory of a machine that was created with `least_bytes`.
    pub(super) async fn check_memory(&self, change: &Settings, least_bytes: usize) -> Result<(), Error> {
        let Some(bytes) = change.memory_bytes.filter(|bytes| *bytes > 0) else { return Ok(()) };
        self.catalog.check_version(ClusterVersion::IMAGES, "settings of a machine's memory").await?;
        if bytes >= least_bytes as u64 {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "memory_bytes cannot be {bytes}: it can only raise the {least_bytes} bytes that the machine gets \
             at its creation, from `guests.memory_bytes_max`"
        )))
    }

    /// Gives a machine a new secret seed for its random numbers. Returns the index of that change.
    pub async fn seed_random(&self, requester: &Requester, name: &str) -> Result<Index, Error> {
        let group = self.router.find_ready(name).await?.record.group();
        self.propose_change(requester, group, VersionAct::Seed(time::secret().to_vec())).await
    }

    /// Marks a fork in a machine of `builtin:kv`, so that its revisions exceed those of any store that it
    /// replaces.
    pub async fn skip_revisions(&self, requester: &Requester, name: &str) -> Result<(), Error> {
        self.catalog.check_version(ClusterVersion::SAFE_DEFAULTS, "imports from etcd").await?;
        let record = self.router.find_ready(name).await?.record.clone();
        let catalog = self.catalog.load();
        if !record.module().is_ok_and(|module| is_kv(&catalog, module)) {
            return Err(Error::Invalid(format!("the machine {name:?} does not run builtin:kv")));
        }
        for act in [Act::Fork(()), Act::Compact(kv_modules(&catalog))] {
            self.propose_change(requester, record.group(), act).await?;
        }
        Ok(())
    }

    /// Sets whether the inputs of a batch share an instance. Returns the index of that change.
    pub async fn share_instances(
        &self,
        requester: &Requester,
        name: &str,
        is_on: bool,
    ) -> Result<Index, Error> {
        let found = self.router.find_ready(name).await?;
        if found.world == World::Resident {
            return Err(Error::Invalid(format!(
                "the machine {name:?} is resident, so its memory is its state: only a stored machine can \
                 have separate instances"
            )));
        }
        self.propose_change(requester, found.record.group(), VersionAct::ShareInstances(is_on)).await
    }

    async fn propose_change(
        &self,
        requester: &Requester,
        group: GroupId,
        act: impl Into<Operation>,
    ) -> Result<Index, Error> {
        let applied = self.router.propose(requester, group, act.into()).await?;
        match applied.outcome {
            Outcome::Ok(_) => Ok(applied.index),
            outcome => Err(Error::FailedPrecondition(format!("the change ended as {outcome:?}"))),
        }
    }

    /// Changes the settings of a machine that `change` names; zero resets a setting to its default.
    pub async fn configure_machine(
        &self,
        requester: &Requester,
        name: &str,
        change: Settings,
    ) -> Result<MachineInfo, Error> {
        change.check().map_err(Error::Invalid)?;
        let found = self.router.find_ready(name).await?;
        check_world(&change, found.world)?;
        self.check_memory(&change, memory_bytes_max(&found.record)?).await?;
        if let (Some(bytes), World::Resident) = (change.memory_bytes, found.world)
            && let Some(present) = self.router.settings_of(&found, Index(0)).await?.memory_bytes
            && bytes.max(memory_bytes_max(&found.record)? as u64) < present
        {
            return Err(Error::Invalid(format!(
                "the memory of the resident machine {name:?} never shrinks, so memory_bytes must stay at \
                 least {present}"
            )));
        }
        let applied =
            self.router.propose(requester, found.record.group(), Act::Configure(change).into()).await?;
        match applied.outcome {
            Outcome::Ok(_) => {}
            Outcome::Host(HostCode::NotCreated) => {
                return Err(Error::Unavailable(format!("the machine {name:?} is being created: try again")));
            }
            outcome => {
                return Err(Error::FailedPrecondition(format!("changing settings ended as {outcome:?}")));
            }
        }
        let settings = Some(self.router.settings_of(&found, applied.index).await?);
        Ok(found.info_with(settings))
    }
}

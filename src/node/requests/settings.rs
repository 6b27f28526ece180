//! Changes the settings of machines through their logs, and reads them, also on nodes without a replica.
//!
//! Promises: settings that are read after a change include the change. Must never return defaults for unknown
//! settings.

use crate::error::Error;
use crate::id::{GroupId, Index};
use crate::machine::batch::Act;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::settings::Settings;
use crate::node::Node;
use crate::node::replica::machine::Machine;
use crate::node::rpc::{LogPosition, RpcMethod};
use crate::node::types::{MachineInfo, World};

/// Checks that a machine of this world can have the settings.
pub(super) fn check_world(change: &Settings, world: World) -> Result<(), Error> {
    if world == World::Stored || change.state_bytes_max.unwrap_or_default() == 0 {
        return Ok(());
    }
    Err(Error::Invalid(
        "the setting `state_bytes_max` is for machines of the world `stored`: this one keeps its state in \
         its own memory, which `guests.memory_bytes_max` limits"
            .into(),
    ))
}

/// Settings of machines.
impl Node {
    /// Changes the settings of a machine that `change` names; zero resets a setting to its default.
    ///
    /// # Errors
    /// `Invalid` names the setting and its range; otherwise see [`apply`](Node::apply).
    pub async fn configure_machine(&self, name: &str, change: Settings) -> Result<MachineInfo, Error> {
        change.check().map_err(Error::Invalid)?;
        let found = self.find_ready(name).await?;
        check_world(&change, found.world)?;
        self.check_version(change.needed_version(), "these settings").await?;
        let applied = self.propose(found.record.group(), Act::Configure(change).into()).await?;
        match applied.outcome {
            Outcome::Ok(_) => {}
            Outcome::Host(HostCode::NotCreated) => {
                return Err(Error::Unavailable(format!("the machine {name:?} is being created: try again")));
            }
            outcome => {
                return Err(Error::FailedPrecondition(format!("changing settings ended as {outcome:?}")));
            }
        }
        let settings = Some(self.settings_of(&found, applied.index).await?);
        Ok(found.info_with(settings))
    }

    /// The settings of a machine at `index` or later, from the replica here or from one on another node.
    pub(in crate::node) async fn settings_of(
        &self,
        machine: &Machine,
        index: Index,
    ) -> Result<Settings, Error> {
        if let Some(replica) = machine.replica() {
            self.wait_applied(replica, index).await?;
            return Ok(replica.read_state().head.settings);
        }
        let question = RpcMethod::Settings(LogPosition { group: machine.record.group, index: index.0 });
        self.ask_any(&machine.record, question).await?.settings()
    }

    /// The settings of a group's machine at `index` or later, from the replica here.
    pub(in crate::node) async fn settings_here(
        &self,
        group: GroupId,
        index: Index,
    ) -> Result<Settings, Error> {
        let machine = self.inner.registry.by_group(group);
        let replica = machine.as_ref().and_then(|machine| machine.replica());
        let replica = replica.ok_or(Error::NotLeader { leader: None })?;
        self.wait_applied(replica, index).await?;
        Ok(replica.read_state().head.settings)
    }
}

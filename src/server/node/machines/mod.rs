//! Creates, upgrades, describes and deletes machines.
//!
//! # Layout
//! - `settings`: changes their settings, seeds and sharing; `upgrade`: changes their modules

mod settings;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use self::settings::check_world;
pub(crate) use self::upgrade::{AppliedUpgrade, UpgradeOptions};
use super::base::Base;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::modules::{Modules, Quorum};
use super::replica::machine::{Machine, NotOpen};
use super::replica::registry::Registry;
use super::requester::Requester;
use super::router::Router;
use crate::catalog::{Change, MachineRecord, MachineUpgraded};
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index, Term};
use crate::machine::batch::Operation;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::settings::Settings;
use crate::messages::{MachineInfo, ReplicaInfo};
use crate::time;

/// How long a creation waits for the first election before it asks the nodes about the module.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// Manages machines, from their creation to their deletion.
pub(in crate::node) struct Machines {
    config: Arc<NodeConfig>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    modules: Arc<Modules>,
}

impl Machines {
    pub fn new(base: &Base, router: &Arc<Router>, modules: &Arc<Modules>) -> Machines {
        Machines {
            config: base.config.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            modules: modules.clone(),
        }
    }

    /// Creates a machine with settings other than the defaults.
    pub async fn create_settled(
        self: &Arc<Self>,
        requester: &Requester,
        name: &str,
        module: Digest,
        configuration: Bytes,
        replicas: u32,
        settings: Option<Settings>,
    ) -> Result<MachineInfo, Error> {
        settings.unwrap_or_default().check().map_err(Error::Invalid)?;
        crate::catalog::check_full_name(name).map_err(Error::Invalid)?;
        crate::catalog::check_replicas(replicas).map_err(Error::Invalid)?;
        crate::catalog::check_room(self.catalog.load().machines.len()).map_err(Error::LimitReached)?;
        self.router.check_disks()?;
        if let Some(settings) = &settings {
            check_world(settings, self.modules.find_module(module).await?.world)?;
            self.check_memory(settings, self.config.memory_bytes_max).await?;
        }
        let record = MachineRecord {
            creator: requester.name().to_owned(),
            replicas_wanted: replicas,
            name: name.to_owned(),
            module: module.0.to_vec(),
            configuration,
            input_fuel: self.config.input_fuel,
            engine: String::new(),
            memory_bytes_max: self.config.memory_bytes_max as u64,
            settings,
            ..MachineRecord::default()
        };
        let (machines, requester) = (self.clone(), requester.clone());
        // In a task of its own, so that it finishes even if the caller is dropped.
        let created = tokio::spawn(async move {
            let answer = machines.router.change_catalog(&requester, Change::CreateMachine(record)).await?;
            let record = MachineRecord::decode(answer)
                .map_err(|e| Fault::new(format!("the catalog's answer does not decode: {e}")))?;
            machines.create_compiled(&requester, record).await.map_err(begun)
        });
        created.await.map_err(|e| Fault::new(format!("creating a machine panicked: {e}")))?
    }

    /// Finishes a creation once enough replicas have compiled the module to elect a leader. Deletes the
    /// machine if they cannot compile it.
    async fn create_compiled(
        &self,
        requester: &Requester,
        record: MachineRecord,
    ) -> Result<MachineInfo, Error> {
        let group = record.group();
        self.registry.wait_for(group, |machine| machine.is_some()).await;
        // Usually the module is compiled already, and an election shows that without a question to the nodes.
        if !self.router.is_led_within(group, ELECTION_TIME).await {
            match self.modules.wait_replicas_compiled(record.module()?, &record, Quorum::Majority).await {
                Err(unfit @ Error::Invalid(_)) => return self.remove(requester, group).await.and(Err(unfit)),
                waited => waited?,
            }
        }
        let known = self.registry.by_group(group);
        let known = known.ok_or_else(|| Error::NotFound("the machine was deleted".into()))?;
        self.finish_creation(requester, &known, record).await
    }

    /// Finishes an interrupted creation.
    pub async fn end_creation(&self, record: MachineRecord) {
        let name = record.name.clone();
        let known = self.registry.wait(|registry| registry.by_group(record.group())).await;
        if let Err(why) = self.finish_creation(Requester::NONE, &known, record).await {
            tracing::warn!(machine = name, %why, "could not finish an interrupted machine creation");
        }
    }

    /// Proposes the machine's first input and records the result in the catalog.
    async fn finish_creation(
        &self,
        requester: &Requester,
        known: &Machine,
        record: MachineRecord,
    ) -> Result<MachineInfo, Error> {
        let (group, module) = (record.group(), record.module()?);
        let created = match &known.open {
            // There is no other replica that could open it: retries would never end.
            Err(NotOpen::Broken(why)) if record.replicas.len() == 1 => Err(why.clone()),
            _ => {
                let creation = Operation::create_settled(module, record.configuration, record.settings)
                    .with_seed(time::secret());
                // Another node may finish an interrupted creation.
                let creator = Requester::user(record.creator.into());
                self.router.propose_explained(&creator, group, creation).await
            }
        };
        let failure = match created.map(|proposed| (proposed.applied.outcome, proposed.reason)) {
            Ok((Outcome::Ok(_), _)) => {
                self.router.change_catalog(requester, Change::MachineReady(record.group)).await?;
                // Wait until this node serves it. If it was deleted meanwhile, the look-up below says so.
                self.registry.wait_for(group, |machine| machine.is_none_or(|it| it.record.ready)).await;
                // The replica here may lag, or be on another node.
                let settings = Settings::default().with(&record.settings.unwrap_or_default());
                return Ok(self.router.find_local(&record.name)?.info_with(Some(settings)));
            }
            Ok((Outcome::Refused(refusal), _)) => Error::Invalid(format!(
                "the machine refused its configuration with code {}: {}",
                refusal.code, refusal.message
            )),
            Ok((Outcome::Host(code), reason)) => Error::Guest(format!(
                "the machine could not be created: its first input {}",
                ended(code, reason)
            )),
            Err(unknown @ (Error::Unknown(_) | Error::Unavailable(_))) => return Err(unknown),
            Err(why) => why,
        };
        self.remove(requester, group).await?;
        Err(failure)
    }

    /// Records in the catalog which module a machine runs.
    pub async fn note_upgraded(
        &self,
        requester: &Requester,
        group: GroupId,
        module: Digest,
    ) -> Result<(), Error> {
        let upgraded = MachineUpgraded { group: group.0, module: module.0.to_vec() };
        self.router.change_catalog(requester, Change::MachineUpgraded(upgraded)).await.map(drop)
    }

    /// All machines, by name.
    pub fn machines(&self) -> Vec<MachineInfo> {
        self.registry.all().iter().map(|machine| machine.info()).collect()
    }

    /// Up to `count` machines, by name, that follow the name `after` and are `listed`.
    pub fn page(&self, after: &str, count: usize, listed: impl Fn(&str) -> bool) -> Vec<MachineInfo> {
        let (mut found, mut after) = (Vec::new(), after.to_owned());
        while found.len() < count {
            let page = self.registry.page(&after, count.max(100));
            let Some(last) = page.last() else { break };
            after.clone_from(&last.record.name);
            let listed = page.iter().filter(|machine| listed(&machine.record.name));
            found.extend(listed.take(count - found.len()).map(|machine| machine.info()));
        }
        found
    }

    /// One machine, with its settings.
    pub async fn find_machine(&self, name: &str) -> Result<MachineInfo, Error> {
        let found = self.router.find(name).await?;
        let info = found.info();
        if info.settings.is_some() || !found.record.ready {
            return Ok(info);
        }
        // If no replica can be asked, the rest is still returned.
        Ok(found.info_with(self.router.settings_of(&found, Index(0)).await.ok()))
    }

    /// One machine, as this node knows it.
    pub fn machine(&self, name: &str) -> Result<MachineInfo, Error> {
        self.lifecycle.check_alive()?;
        Ok(self.router.find_local(name)?.info())
    }

    /// State of this node's replica of a machine; `None` if it has none.
    pub fn replica(&self, name: &str) -> Result<Option<ReplicaInfo>, Error> {
        Ok(self.router.find_local(name)?.replica_info())
    }

    /// The Raft term of this node's replica of a machine.
    pub fn term(&self, name: &str) -> Option<Term> {
        Some(self.registry.get(name)?.replica()?.role()?.term)
    }

    /// Removes a machine from the catalog and waits until it is closed here.
    pub async fn remove(&self, requester: &Requester, group: GroupId) -> Result<(), Error> {
        self.router.change_catalog(requester, Change::RemoveMachine(group.0)).await?;
        self.registry.wait_for(group, |machine| machine.is_none()).await;
        Ok(())
    }
}

/// Error of a creation that stopped after the catalog had recorded the machine. It continues in the
/// background, so the error must not say that it was not done.
fn begun(why: Error) -> Error {
    match why {
        Error::Unavailable(_) | Error::NotLeader { .. } | Error::Overloaded(_) => Error::Unknown(format!(
            "the machine is in the catalog, and its creation continues in the background: see `statehouse \
             machine show`. It was interrupted because: {why}"
        )),
        why => why,
    }
}

/// Describes how the host ended an input, with the reason if it is known.
pub(in crate::node) fn ended(code: HostCode, reason: Option<String>) -> String {
    let how = match code {
        HostCode::Trapped => "trapped".to_owned(),
        HostCode::Exhausted => "used up its budget".to_owned(),
        other => format!("ended as {other:?}"),
    };
    match reason {
        Some(reason) => format!("{how}: {reason}"),
        None => format!("{how}; see the log of the node that leads the machine"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ongoing_creation_is_never_reported_as_not_done() {
        let passing = [
            Error::Unavailable("no leader".into()),
            Error::NotLeader { leader: None },
            Error::Overloaded("full".into()),
        ];
        for why in passing {
            let error = begun(why.clone());
            assert!(matches!(&error, Error::Unknown(text) if text.contains(&why.to_string())), "{error:?}");
        }
        let refused = begun(Error::Invalid("its configuration".into()));
        assert!(matches!(refused, Error::Invalid(_)), "{refused:?}");
    }
}

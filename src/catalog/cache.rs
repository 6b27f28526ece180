//! The in-memory copy of the catalog on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;

use super::destinations::Destination;
use super::keys;
use super::record::{MachineRecord, ModuleRecord, NodeRecord, digest_of};
use crate::access::{RoleRecord, Rules, Settings, UserRecord};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, GroupId, NodeId};
use crate::machine::overlay::Write;
use crate::machine::view::{Direction, Span, Table, View};

/// The in-memory copy of the catalog, as of an applied batch. Each batch clones the last copy and changes it,
/// so machine records, of which there are many, are shared.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catalog {
    /// By digest.
    pub modules: BTreeMap<Digest, ModuleRecord>,
    /// The modules that a deletion has marked.
    pub(crate) marked_modules: BTreeSet<Digest>,
    /// By name.
    pub machines: BTreeMap<Arc<str>, Arc<MachineRecord>>,
    /// Machines by group.
    groups: BTreeMap<GroupId, Arc<MachineRecord>>,
    /// By id.
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// Removed nodes, whose ids are not accepted again.
    pub removed: BTreeSet<NodeId>,
    /// Users and roles.
    pub rules: Arc<Rules>,
    /// The destinations of webhooks, by name.
    pub(crate) destinations: BTreeMap<Arc<str>, Arc<Destination>>,
    /// The cluster's version, if it was ever raised.
    raised: Option<ClusterVersion>,
}

impl Catalog {
    /// Reads the whole catalog.
    pub fn load(view: &dyn View) -> Result<Catalog, Fault> {
        let mut catalog = Catalog::default();
        let mut result = Ok(());
        let span = Span { start: &[], end: None };
        view.scan(Table::Store, span, Direction::Forward, &mut |key, value| {
            result = catalog.row(key, Some(value));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result.map(|()| catalog)
    }

    /// Applies the writes of a batch.
    pub fn absorb(&mut self, writes: &[Write]) -> Result<(), Fault> {
        let mut own = writes.iter().filter(|write| write.table == Table::Store);
        own.try_for_each(|write| self.row(&write.key, write.value.as_deref()))
    }

    fn row(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Fault> {
        let damaged = || Fault::new(format!("the catalog row {} is damaged", hex::encode(key)));
        let node_of =
            |name: &[u8]| name.try_into().map(|id| NodeId(u64::from_be_bytes(id))).map_err(|_| damaged());
        let Some((prefix, name)) = key.split_first() else { return Err(damaged()) };
        match (*prefix, value) {
            (keys::MODULES, Some(value)) => {
                let record = ModuleRecord::decode(value).map_err(|_| damaged())?;
                self.modules.insert(record.digest()?, record);
            }
            (keys::MODULES, None) => drop(self.modules.remove(&digest_of(name)?)),
            (keys::REMOVAL_MARKS, Some(_)) => drop(self.marked_modules.insert(digest_of(name)?)),
            (keys::REMOVAL_MARKS, None) => drop(self.marked_modules.remove(&digest_of(name)?)),
            (keys::MACHINES, Some(value)) => {
                self.insert_machine(MachineRecord::decode(value).map_err(|_| damaged())?);
            }
            (keys::MACHINES, None) => {
                let name = std::str::from_utf8(name).map_err(|_| damaged())?;
                if let Some(record) = self.machines.remove(name) {
                    self.groups.remove(&record.group());
                }
            }
            (keys::NODES, Some(value)) => {
                let record = NodeRecord::decode(value).map_err(|_| damaged())?;
                self.nodes.insert(node_of(name)?, record);
            }
            (keys::NODES, None) => drop(self.nodes.remove(&node_of(name)?)),
            (keys::USERS | keys::ROLES, _) => self.access_row(*prefix, name, value).ok_or_else(damaged)?,
            (keys::DESTINATIONS, Some(value)) => {
                let destination = Destination::decode(value).map_err(|_| damaged())?;
                self.destinations.insert(destination.name.as_str().into(), Arc::new(destination));
            }
            (keys::DESTINATIONS, None) => drop(self.destinations.remove(&*String::from_utf8_lossy(name))),
            (keys::REMOVED_NODES, Some(_)) => drop(self.removed.insert(node_of(name)?)),
            _ if key == keys::ACCESS => {
                let settings = value.and_then(|value| Settings::decode(value).ok()).ok_or_else(damaged)?;
                Arc::make_mut(&mut self.rules).settings = settings;
            }
            _ if key == keys::VERSION => {
                let version = value.and_then(|value| value.try_into().ok()).ok_or_else(damaged)?;
                self.raised = Some(ClusterVersion(u64::from_be_bytes(version)));
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies the row of a user or a role. `None`: it is damaged.
    fn access_row(&mut self, prefix: u8, name: &[u8], value: Option<&[u8]>) -> Option<()> {
        let (rules, name) = (Arc::make_mut(&mut self.rules), std::str::from_utf8(name).ok()?);
        match (prefix, value) {
            (keys::USERS, Some(value)) => {
                rules.users.insert(name.to_owned(), Arc::new(UserRecord::decode(value).ok()?));
            }
            (keys::USERS, None) => drop(rules.users.remove(name)),
            (_, Some(value)) => {
                rules.roles.insert(name.to_owned(), Arc::new(RoleRecord::decode(value).ok()?));
            }
            (_, None) => drop(rules.roles.remove(name)),
        }
        Some(())
    }

    /// The cluster's version.
    pub fn version(&self) -> ClusterVersion {
        self.raised.unwrap_or(ClusterVersion::FIRST)
    }

    /// Adds a machine, or replaces the one with its name.
    pub fn insert_machine(&mut self, record: MachineRecord) {
        let record = Arc::new(record);
        self.groups.insert(record.group(), record.clone());
        if let Some(before) = self.machines.insert(record.name.as_str().into(), record.clone())
            && before.group() != record.group()
        {
            self.groups.remove(&before.group());
        }
    }

    /// The machine of a group.
    pub fn machine_of(&self, group: GroupId) -> Option<&MachineRecord> {
        self.groups.get(&group).map(AsRef::as_ref)
    }

    /// The node of this name.
    pub fn node_named(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.values().find(|record| record.name == name)
    }
}

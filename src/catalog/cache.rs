//! The in-memory copy of the catalog on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;

use super::balance::{BalanceSettings, MachinePlacement, NodePlacement};
use super::destinations::Destination;
use super::keys;
use super::record::{MachineRecord, ModuleRecord, NodeRecord, ReplicaRecord, digest_of};
use crate::access::{RoleRecord, Rules, Settings, UserRecord};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, GroupId, NodeId};
use crate::machine::overlay::Write;
use crate::machine::view::{Direction, Span, Table, View};

/// The in-memory copy of the catalog, as of an applied batch. Each batch makes a new copy, so machine
/// records, of which there are many, are shared.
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
    /// The balancer's settings.
    pub(crate) balance: BalanceSettings,
    node_placements: BTreeMap<NodeId, NodePlacement>,
    pub(crate) placements: BTreeMap<GroupId, MachinePlacement>,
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
            (keys::NODE_PLACEMENTS | keys::MACHINE_PLACEMENTS, _) => {
                self.placement_row(*prefix, name, value).ok_or_else(damaged)?;
            }
            _ if key == keys::BALANCE => {
                self.balance = BalanceSettings::decode(value.unwrap_or_default()).map_err(|_| damaged())?;
            }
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

    /// Applies the row of a node's or a machine's placement. `None`: it is damaged.
    fn placement_row(&mut self, prefix: u8, name: &[u8], value: Option<&[u8]>) -> Option<()> {
        let id = u64::from_be_bytes(name.try_into().ok()?);
        match (prefix, value) {
            (keys::NODE_PLACEMENTS, Some(value)) => {
                self.node_placements.insert(NodeId(id), NodePlacement::decode(value).ok()?);
            }
            (keys::NODE_PLACEMENTS, None) => drop(self.node_placements.remove(&NodeId(id))),
            (_, Some(value)) => {
                drop(self.placements.insert(GroupId(id), MachinePlacement::decode(value).ok()?))
            }
            (_, None) => drop(self.placements.remove(&GroupId(id))),
        }
        Some(())
    }

    /// The groups whose machines or placements the writes concern, as far as this copy knows them.
    pub(super) fn groups_in(&self, writes: &[Write]) -> impl Iterator<Item = GroupId> {
        let rows = writes.iter().filter(|write| write.table == Table::Store);
        rows.filter_map(|write| match write.key.split_first()? {
            (&keys::MACHINES, name) => Some(self.machines.get(std::str::from_utf8(name).ok()?)?.group()),
            (&keys::MACHINE_PLACEMENTS, id) => Some(GroupId(u64::from_be_bytes(id.try_into().ok()?))),
            _ => None,
        })
    }

    /// Turns a former copy into one of `present`. Their machines may differ only in the `changed` groups.
    pub(super) fn catch_up(self, present: &Catalog, changed: &[GroupId]) -> Catalog {
        let Catalog { mut machines, mut groups, mut placements, .. } = self;
        // First all removals: a name may have passed from one group to another.
        for group in changed {
            placements.remove(group);
            if let Some(former) = groups.remove(group) {
                machines.remove(former.name.as_str());
            }
        }
        for group in changed {
            placements.extend(present.placements.get(group).map(|placement| (*group, placement.clone())));
            if let Some(record) = present.groups.get(group) {
                groups.insert(*group, record.clone());
                machines.insert(record.name.as_str().into(), record.clone());
            }
        }
        Catalog {
            machines,
            groups,
            placements,
            modules: present.modules.clone(),
            marked_modules: present.marked_modules.clone(),
            nodes: present.nodes.clone(),
            removed: present.removed.clone(),
            rules: present.rules.clone(),
            destinations: present.destinations.clone(),
            balance: present.balance,
            node_placements: present.node_placements.clone(),
            raised: present.raised,
        }
    }

    /// The zone of a node, if it has one.
    pub(crate) fn zone_of(&self, node: NodeId) -> Option<&str> {
        Some(self.node_placements.get(&node)?.zone.as_str()).filter(|zone| !zone.is_empty())
    }

    /// Whether a node has been silent for so long that its replicas are rebuilt elsewhere.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.node_placements.get(&node).is_some_and(|placement| placement.is_lost)
    }

    /// The former replicas of a machine whose nodes may still have their data.
    pub(crate) fn leftovers(&self, group: GroupId) -> &[ReplicaRecord] {
        self.placements.get(&group).map_or(&[], |placement| &placement.leftovers)
    }

    /// The node to which an operator has pinned a machine's leader.
    pub(crate) fn pinned(&self, group: GroupId) -> Option<NodeId> {
        Some(NodeId(self.placements.get(&group)?.pinned)).filter(|node| node.0 != 0)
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

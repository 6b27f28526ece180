//! The in-memory copy of the catalog on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;

use super::balance::{BalanceSettings, MachinePlacement, NodePlacement};
use super::destinations::Destination;
use super::keys;
use super::record::{MachineRecord, ModuleRecord, NodeRecord, ReplicaRecord, digest_of};
use super::succession::Succession;
use crate::access::v1::{EnvironmentHost, ReservedFunctions, UserBan};
use crate::access::{AnonymousAccess, ApplicationRecord, Binding, EnvironmentRole, Issuer, Rules, Settings};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, GroupId, NodeId};
use crate::machine::overlay::Write;
use crate::machine::view::{Span, Table, View};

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
    /// The bans of end users, by name.
    pub(crate) bans: Arc<BTreeMap<String, UserBan>>,
    /// Users and roles.
    pub rules: Arc<Rules>,
    /// The identities of removed issuers, by name.
    pub(crate) removed_issuers: Arc<BTreeMap<String, Issuer>>,
    /// The issuers of end users, by name.
    pub(crate) issuers: BTreeMap<String, Arc<Issuer>>,
    /// The role and the limits of callers without a token.
    pub(crate) anonymous: Arc<AnonymousAccess>,
    /// Their roles in environments, by the environment's name.
    pub(crate) environment_roles: Arc<BTreeMap<String, EnvironmentRole>>,
    /// The records of applications, by name.
    pub(crate) applications: Arc<BTreeMap<String, ApplicationRecord>>,
    /// Hooks, schedules and sites, by their kind and name, as in `hook payments`.
    pub(crate) bindings: Arc<BTreeMap<String, Arc<Binding>>>,
    /// By the host.
    pub(crate) environment_hosts: Arc<BTreeMap<String, EnvironmentHost>>,
    /// By the machine's name.
    pub(crate) reserved_functions: Arc<BTreeMap<String, ReservedFunctions>>,
    /// The destinations of webhooks, by name.
    pub destinations: BTreeMap<Arc<str>, Arc<Destination>>,
    /// The balancer's settings.
    pub(crate) balance: BalanceSettings,
    /// The cluster that this one follows as its standby, or has followed.
    pub(crate) followed: Option<u64>,
    /// The history that the cluster continues, and its fence.
    pub(crate) succession: Succession,
    node_placements: BTreeMap<NodeId, NodePlacement>,
    pub(crate) placements: BTreeMap<GroupId, MachinePlacement>,
    /// The cluster's version, if it was ever raised.
    raised: Option<ClusterVersion>,
}

impl Catalog {
    /// Reads the whole catalog.
    pub fn load(view: &dyn View) -> Result<Catalog, Fault> {
        let mut catalog = Catalog::default();
        let span = Span { start: &[], end: None };
        view.try_scan(Table::Store, span, |key, value| {
            catalog.row(key, Some(value)).map(ControlFlow::Continue)
        })?;
        Ok(catalog)
    }

    /// Applies the writes of a batch.
    pub fn absorb(&mut self, writes: &[Write]) -> Result<(), Fault> {
        let mut own = writes.iter().filter(|write| write.table == Table::Store);
        own.try_for_each(|write| self.row(&write.key, write.value.as_deref()))
    }

    fn row(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Fault> {
        let damaged = || damaged(key);
        let Some((prefix, name)) = key.split_first() else { return Err(damaged()) };
        let id = || name.try_into().map(u64::from_be_bytes).map_err(|_| damaged());
        let text = || std::str::from_utf8(name).map(str::to_owned).map_err(|_| damaged());
        let number = || value.and_then(|it| it.try_into().ok()).map(u64::from_be_bytes).ok_or_else(damaged);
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
                if let Some(record) = self.machines.remove(text()?.as_str()) {
                    self.groups.remove(&record.group());
                }
            }
            (keys::NODES, _) => set(&mut self.nodes, NodeId(id()?), decode(key, value)?),
            (keys::BANS, _) => set(Arc::make_mut(&mut self.bans), text()?, decode(key, value)?),
            (keys::USERS, _) => {
                set(&mut Arc::make_mut(&mut self.rules).users, text()?, decode(key, value)?.map(Arc::new))
            }
            (keys::ROLES, _) => {
                set(&mut Arc::make_mut(&mut self.rules).roles, text()?, decode(key, value)?.map(Arc::new))
            }
            (keys::DESTINATIONS, _) => {
                set(&mut self.destinations, text()?.into(), decode(key, value)?.map(Arc::new))
            }
            (keys::REMOVED_NODES, Some(_)) => drop(self.removed.insert(NodeId(id()?))),
            (keys::NODE_PLACEMENTS, _) => set(&mut self.node_placements, NodeId(id()?), decode(key, value)?),
            (keys::MACHINE_PLACEMENTS, _) => set(&mut self.placements, GroupId(id()?), decode(key, value)?),
            (keys::REMOVED_ISSUERS, _) => {
                set(Arc::make_mut(&mut self.removed_issuers), text()?, decode(key, value)?)
            }
            (keys::ISSUERS, _) => set(&mut self.issuers, text()?, decode(key, value)?.map(Arc::new)),
            (keys::ENVIRONMENT_ROLES, _) => {
                set(Arc::make_mut(&mut self.environment_roles), text()?, decode(key, value)?)
            }
            (keys::BINDINGS, _) => {
                set(Arc::make_mut(&mut self.bindings), text()?, decode(key, value)?.map(Arc::new))
            }
            (keys::ENVIRONMENT_HOSTS, _) => {
                set(Arc::make_mut(&mut self.environment_hosts), text()?, decode(key, value)?)
            }
            (keys::RESERVED_FUNCTIONS, _) => {
                set(Arc::make_mut(&mut self.reserved_functions), text()?, decode(key, value)?)
            }
            (keys::APPLICATIONS, _) => {
                set(Arc::make_mut(&mut self.applications), text()?, decode(key, value)?)
            }
            _ if key == keys::ANONYMOUS => self.anonymous = Arc::new(decode(key, value)?.unwrap_or_default()),
            _ if key == keys::BALANCE => self.balance = decode(key, value)?.unwrap_or_default(),
            _ if key == keys::ACCESS => {
                let settings = value.and_then(|value| Settings::decode(value).ok()).ok_or_else(damaged)?;
                Arc::make_mut(&mut self.rules).settings = settings;
            }
            _ if key == keys::FOLLOWED => self.followed = Some(number()?),
            _ if key == keys::SUCCESSION => self.succession = decode(key, value)?.unwrap_or_default(),
            _ if key == keys::VERSION => self.raised = Some(ClusterVersion(number()?)),
            _ => {}
        }
        Ok(())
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
            bans: present.bans.clone(),
            removed: present.removed.clone(),
            removed_issuers: present.removed_issuers.clone(),
            rules: present.rules.clone(),
            issuers: present.issuers.clone(),
            anonymous: present.anonymous.clone(),
            environment_roles: present.environment_roles.clone(),
            applications: present.applications.clone(),
            bindings: present.bindings.clone(),
            environment_hosts: present.environment_hosts.clone(),
            reserved_functions: present.reserved_functions.clone(),
            destinations: present.destinations.clone(),
            balance: present.balance,
            followed: present.followed,
            succession: present.succession,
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

    /// Whether a node has joined a cluster with zones, and has yet to report its own.
    pub(crate) fn is_zone_pending(&self, node: NodeId) -> bool {
        self.node_placements.get(&node).is_some_and(|placement| placement.is_zone_pending)
    }

    /// How often a replica of a machine has stopped leaving.
    pub(crate) fn reversals(&self, group: GroupId) -> u64 {
        self.placements.get(&group).map_or(0, |placement| placement.reversals)
    }

    /// The former replicas of a machine whose nodes may still have their data.
    pub(crate) fn leftovers(&self, group: GroupId) -> &[ReplicaRecord] {
        self.placements.get(&group).map_or(&[], |placement| &placement.leftovers)
    }

    /// The node to which an operator has pinned a machine's leader.
    pub(crate) fn pinned(&self, group: GroupId) -> Option<NodeId> {
        Some(NodeId(self.placements.get(&group)?.pinned)).filter(|node| node.0 != 0)
    }

    /// The zones in which a machine's leader should be, the best first: its own, or else the cluster's.
    pub(crate) fn preferred_zones(&self, group: GroupId) -> &[String] {
        let lists = [group, GroupId::CATALOG].into_iter().filter_map(|group| self.placements.get(&group));
        lists.map(|placement| &placement.preferred_zones[..]).find(|zones| !zones.is_empty()).unwrap_or(&[])
    }

    /// All preferences of zones, each with the name of its machine. That of the cluster is first, without
    /// one.
    pub(crate) fn zone_preferences(&self) -> impl Iterator<Item = (Option<&str>, &[String])> {
        let stated = self.placements.iter().filter(|(_, placement)| !placement.preferred_zones.is_empty());
        stated.map(|(group, placement)| {
            (self.machine_of(*group).map(|record| record.name.as_str()), &placement.preferred_zones[..])
        })
    }

    /// The zones of the nodes that stay.
    pub(crate) fn zones(&self) -> BTreeSet<&str> {
        self.nodes
            .values()
            .filter(|node| !node.leaving)
            .filter_map(|node| self.zone_of(node.node()))
            .collect()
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

    /// The same, for a caller that keeps the record.
    pub(crate) fn shared_machine_of(&self, group: GroupId) -> Option<&Arc<MachineRecord>> {
        self.groups.get(&group)
    }

    /// The node of this name.
    pub fn node_named(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.values().find(|record| record.name == name)
    }
}

/// Sets or removes an entry.
fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

fn decode<R: Message + Default>(key: &[u8], value: Option<&[u8]>) -> Result<Option<R>, Fault> {
    value.map(R::decode).transpose().map_err(|_| damaged(key))
}

pub(super) fn damaged(key: &[u8]) -> Fault {
    Fault::new(format!("the catalog row {} is damaged", hex::encode(key)))
}

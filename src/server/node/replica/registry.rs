//! The machines that are open on this node, by name and by group.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use parking_lot::{RwLock, RwLockUpgradableReadGuard};
use tokio::sync::{Notify, watch};

use super::Replica;
use super::machine::Machine;
use crate::error::Error;
use crate::id::GroupId;
use crate::messages::World;

/// The groups are spread over this many signals, so that a change wakes few tasks that wait for others.
const SIGNALS: u64 = 1_024;

/// The machines that this node knows. Looked up on every request; changes are rare and quick, so readers
/// hardly wait.
pub struct Registry {
    catalog_replica: OnceLock<Arc<Replica>>,
    open: RwLock<Machines>,
    /// Counts changes, to wake those that wait for one.
    changes: watch::Sender<u64>,
    group_changes: Box<[Notify]>,
}

#[derive(Default)]
struct Machines {
    by_name: HashMap<Arc<str>, Arc<Machine>, RandomState>,
    by_group: HashMap<GroupId, Arc<Machine>, RandomState>,
    sorted: BTreeMap<Arc<str>, Arc<Machine>>,
    resident: BTreeMap<GroupId, Arc<Machine>>,
    /// All machines, sorted by name. `None` from a change until the next scan.
    all: Option<Arc<Vec<Arc<Machine>>>>,
}

impl Machines {
    /// Returns the group of the removed machine.
    fn remove(&mut self, name: &str) -> Option<GroupId> {
        let group = self.by_name.remove(name)?.record.group();
        self.sorted.remove(name);
        self.by_group.remove(&group);
        self.resident.remove(&group);
        Some(group)
    }
}

impl Default for Registry {
    fn default() -> Registry {
        Registry {
            catalog_replica: OnceLock::new(),
            open: RwLock::default(),
            changes: watch::Sender::new(0),
            group_changes: (0..SIGNALS).map(|_| Notify::new()).collect(),
        }
    }
}

impl Registry {
    /// Adds the replica of the catalog, which belongs to no machine.
    pub fn set_catalog_replica(&self, replica: &Arc<Replica>) {
        self.catalog_replica.get_or_init(|| replica.clone());
    }

    /// All replicas on this node, that of the catalog first.
    pub fn replicas(&self) -> Vec<Arc<Replica>> {
        let machines = self.all();
        let replicas = machines.iter().filter_map(|machine| machine.replica());
        self.catalog_replica.get().into_iter().chain(replicas).cloned().collect()
    }

    /// The machine of this name.
    pub fn get(&self, name: &str) -> Option<Arc<Machine>> {
        self.open.read().by_name.get(name).cloned()
    }

    /// The machine of this group.
    pub fn by_group(&self, group: GroupId) -> Option<Arc<Machine>> {
        self.open.read().by_group.get(&group).cloned()
    }

    /// All machines, by name.
    pub fn all(&self) -> Arc<Vec<Arc<Machine>>> {
        if let Some(all) = &self.open.read().all {
            return all.clone();
        }
        // Requests go on meanwhile.
        let open = self.open.upgradable_read();
        let all = Arc::new(open.sorted.values().cloned().collect());
        RwLockUpgradableReadGuard::upgrade(open).all.insert(all).clone()
    }

    /// Up to `count` machines, by name, that follow the name `after`.
    pub(in crate::node) fn page(&self, after: &str, count: usize) -> Vec<Arc<Machine>> {
        let open = self.open.read();
        let following = open.sorted.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        following.map(|(_, machine)| machine.clone()).take(count).collect()
    }

    /// The machines of the world `resident`.
    pub(in crate::node) fn resident(&self) -> Vec<Arc<Machine>> {
        self.open.read().resident.values().cloned().collect()
    }

    /// The replica of a group on this node, also that of the catalog.
    pub(in crate::node) fn replica_of(&self, group: GroupId) -> Option<Arc<Replica>> {
        match group {
            GroupId::CATALOG => self.catalog_replica.get().cloned(),
            group => self.open.read().by_group.get(&group)?.replica().cloned(),
        }
    }

    /// The same, or an error if it cannot serve.
    pub(in crate::node) fn serving(&self, group: GroupId) -> Result<Arc<Replica>, Error> {
        match self.by_group(group) {
            Some(machine) => Ok(machine.serving()?.replica.clone()),
            None => self
                .replica_of(group)
                .filter(|it| it.halted().is_none())
                .ok_or(Error::NotLeader { leader: None }),
        }
    }

    /// Adds a machine, or replaces the one of its name.
    pub(in crate::node) fn insert(&self, machine: Arc<Machine>) {
        let (name, group) = (Arc::<str>::from(machine.record.name.as_str()), machine.record.group());
        self.change(|open| {
            let replaced = open.remove(&name);
            open.by_name.insert(name.clone(), machine.clone());
            open.sorted.insert(name.clone(), machine.clone());
            open.by_group.insert(group, machine.clone());
            if machine.world == World::Resident {
                open.resident.insert(group, machine.clone());
            }
            [replaced, Some(group)]
        });
    }

    /// Removes a machine.
    pub(in crate::node) fn remove(&self, name: &str) {
        self.change(|open| [open.remove(name), None]);
    }

    /// Makes a change, which returns the groups that it concerns.
    fn change(&self, change: impl FnOnce(&mut Machines) -> [Option<GroupId>; 2]) {
        let mut open = self.open.write();
        let groups = change(&mut open);
        let outdated = open.all.take();
        drop(open);
        drop(outdated);
        self.changes.send_modify(|count| *count += 1);
        groups.into_iter().flatten().for_each(|group| self.signal(group).notify_waiters());
    }

    /// The number of changes so far.
    pub(in crate::node) fn changes(&self) -> u64 {
        *self.changes.borrow()
    }

    fn signal(&self, group: GroupId) -> &Notify {
        &self.group_changes[(group.0 % SIGNALS) as usize]
    }

    /// Waits until a condition holds for the machine of a group, or for its absence.
    pub(in crate::node) async fn wait_for(&self, group: GroupId, holds: impl Fn(Option<&Machine>) -> bool) {
        loop {
            // Receives every notification from here on.
            let changed = self.signal(group).notified();
            if holds(self.by_group(group).as_deref()) {
                return;
            }
            changed.await;
        }
    }

    /// Waits until `found` returns something.
    pub(in crate::node) async fn wait<T>(&self, mut found: impl FnMut(&Registry) -> Option<T>) -> T {
        let mut changes = self.changes.subscribe();
        loop {
            if let Some(found) = found(self) {
                return found;
            }
            changes.changed().await.expect("the registry holds the sender");
        }
    }
}

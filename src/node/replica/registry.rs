//! The machines that are open on this node, by name and by group.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tokio::sync::watch;

use super::Replica;
use super::machine::Machine;
use crate::id::GroupId;

/// The machines that this node knows. Looked up on every request; changes are rare and quick, so readers
/// hardly wait.
pub struct Registry {
    catalog_replica: OnceLock<Arc<Replica>>,
    open: RwLock<Machines>,
    /// Counts changes, to wake those that wait for one.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct Machines {
    by_name: HashMap<String, Arc<Machine>>,
    by_group: HashMap<GroupId, Arc<Machine>>,
    /// All machines, sorted by name, for threads that scan them several times a second. `None` from a change
    /// until the next scan.
    all: Option<Arc<Vec<Arc<Machine>>>>,
}

impl Default for Registry {
    fn default() -> Registry {
        Registry { catalog_replica: OnceLock::new(), open: RwLock::default(), changes: watch::Sender::new(0) }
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
        let mut open = self.open.write();
        let mut all: Vec<Arc<Machine>> = open.by_name.values().cloned().collect();
        all.sort_unstable_by(|a, b| a.record.name.cmp(&b.record.name));
        open.all.insert(Arc::new(all)).clone()
    }

    /// Adds a machine, or replaces the one of its name.
    pub(in crate::node) fn insert(&self, machine: Arc<Machine>) {
        let mut open = self.open.write();
        open.by_group.insert(machine.record.group(), machine.clone());
        if let Some(before) = open.by_name.insert(machine.record.name.clone(), machine.clone())
            && before.record.group() != machine.record.group()
        {
            open.by_group.remove(&before.record.group());
        }
        open.all = None;
        drop(open);
        self.notify_change();
    }

    /// Removes a machine.
    pub(in crate::node) fn remove(&self, name: &str) {
        let mut open = self.open.write();
        if let Some(machine) = open.by_name.remove(name) {
            open.by_group.remove(&machine.record.group());
        }
        open.all = None;
        drop(open);
        self.notify_change();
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

    fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

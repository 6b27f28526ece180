//! This node's copy of the catalog: keeps it up to date, and answers look-ups without asking other nodes.
//!
//! # Layout
//! - `uncommitted`: finds the addresses of nodes in entries that are not committed yet
//! - `fence`: decides whether this node obeys a fence
//! - `issuers`: looks up issuers, with that of the login for development

mod fence;
mod issuers;
pub(in crate::node) mod uncommitted;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::uncommitted::foreseen;
use super::module_cache::builtin;
use super::replica::Replica;
use super::replica::applier::{Changed, Executor, OnChange};
use super::replica::context::NodeContext;
use super::replica::open::{ReplicaStart, StartupState, open_replica};
use super::replica::raft_loop::{RaftHandle, RaftRequest};
use crate::access::{Issuer, Rules, UserRecord};
use crate::catalog::{Catalog, CatalogGuest, FOUNDER, NodeRecord, SpareCopies};
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, GroupId, NodeId, ReplicaId};
use crate::machine::quota::Quota;
use crate::machine::stored::Stored;
use crate::machine::view::{MemoryView, View};
use crate::messages::backup::Fence;
use crate::raft::Input;
use crate::storage::directory::{Contact, Directory, FormatUpgrade};

/// How long a request that needs the next version of the cluster waits for it.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The groups whose machines have changed since the last look; `None` if any may have.
type ChangedGroups = Arc<Mutex<Option<BTreeSet<GroupId>>>>;

/// The catalog on this node, as of its last applied batch.
pub(in crate::node) struct LocalCatalog {
    current: Arc<ArcSwap<Catalog>>,
    /// Counts the changes of the catalog, and the modules that have become ready for its machines.
    pub changes: Arc<watch::Sender<u64>>,
    changed_groups: ChangedGroups,
    /// The revision of the rules for users.
    rules_changes: Arc<watch::Sender<u64>>,
    /// The login for development, which only this node's memory has. It is off while it has no keys.
    development: ArcSwap<Issuer>,
    /// The fence that this node has last found in its location for backups.
    sighted_fence: ArcSwapOption<Fence>,
    /// This node's replica of the catalog's group.
    pub replica: Arc<Replica>,
}

impl LocalCatalog {
    /// The present catalog, for a short look.
    pub fn load(&self) -> Guard<Arc<Catalog>> {
        self.current.load()
    }

    /// The present catalog, to be kept.
    pub fn load_full(&self) -> Arc<Catalog> {
        self.current.load_full()
    }

    /// Takes the groups whose machines have changed since the last call; `None` if any may have. A catalog
    /// that is loaded afterwards has these changes.
    pub fn take_changed_groups(&self) -> Option<BTreeSet<GroupId>> {
        self.changed_groups.lock().replace(BTreeSet::new())
    }

    /// Fails unless the cluster has the version that `feature` needs. Waits a moment first, because this
    /// node may not have learned yet that it has risen.
    pub async fn check_version(&self, needed: ClusterVersion, feature: &str) -> Result<(), Error> {
        if self.current.load().version() >= needed {
            return Ok(());
        }
        let mut changes = self.changes.subscribe();
        let is_supported = |_: &u64| self.current.load().version() >= needed;
        let risen = tokio::time::timeout(VERSION_TIMEOUT, changes.wait_for(is_supported)).await;
        if matches!(risen, Ok(Ok(_))) {
            return Ok(());
        }
        let catalog = self.current.load();
        let nodes = catalog.nodes.values().map(|node| format!("{} {}", node.name, node.version));
        Err(Error::FailedPrecondition(format!(
            "{}. The nodes are {}",
            needed.missing(feature, catalog.version()),
            nodes.collect::<Vec<_>>().join(", ")
        )))
    }

    /// Whether a machine runs `builtin:kv`, of any release.
    pub fn is_kv(&self, machine: &str) -> bool {
        let catalog = self.current.load();
        let module = catalog.machines.get(machine).and_then(|machine| machine.module().ok());
        module.is_some_and(|module| builtin::is_kv(&catalog, module))
    }

    /// Finds a node by its name or id.
    pub fn member(&self, name: &str) -> Result<NodeRecord, Error> {
        let catalog = self.current.load();
        let by_id = || catalog.nodes.get(&NodeId(name.parse().ok()?));
        catalog.node_named(name).or_else(by_id).cloned().ok_or_else(|| {
            let mut names: Vec<&str> = catalog.nodes.values().map(|node| node.name.as_str()).collect();
            names.sort_unstable();
            Error::NotFound(format!("no node is called {name:?}; there are {}", names.join(", ")))
        })
    }

    /// A node's name, or its id if the catalog lacks it.
    pub fn node_name(&self, node: NodeId) -> String {
        let catalog = self.current.load();
        catalog.nodes.get(&node).map_or_else(|| node.to_string(), |record| record.name.clone())
    }

    /// The users and roles, as of the last change that this node has applied.
    pub fn rules(&self) -> Arc<Rules> {
        self.current.load().rules.clone()
    }

    /// Whether requests are checked by users and roles.
    pub fn has_rules(&self) -> bool {
        self.current.load().rules.settings.enabled
    }

    /// Rises with each change of users, roles, issuers or bans.
    pub fn rules_revision(&self) -> u64 {
        self.current.load().rules.settings.revision
    }

    /// Receives the revision of the rules whenever it changes.
    pub fn rules_changes(&self) -> watch::Receiver<u64> {
        self.rules_changes.subscribe()
    }

    /// The record of a user whose requests are checked.
    pub fn checked_user(&self, name: &str) -> Option<Arc<UserRecord>> {
        let catalog = self.current.load();
        catalog.rules.users.get(name).filter(|_| catalog.rules.settings.enabled).cloned()
    }

    /// Fails with the message for a banned end user.
    pub fn check_ban(&self, user: &str) -> Result<(), String> {
        match self.current.load().bans.contains_key(user) {
            true => Err(format!("the user {user:?} is banned: ask the operator of this application")),
            false => Ok(()),
        }
    }

    /// The limits of a user in each machine, if there are any.
    pub fn quota_of(&self, user: &str) -> Option<Quota> {
        let UserRecord { leases_max, state_bytes_max, .. } = *self.checked_user(user)?;
        leases_max.or(state_bytes_max).map(|_| Quota { leases_max, state_bytes_max })
    }
}

/// Opens group 0, the catalog's. Also returns the catalog as if its whole log were committed.
pub(in crate::node) fn open(
    context: &Arc<NodeContext>,
    directory: &Directory,
    found: &mut StartupState,
) -> Result<(LocalCatalog, Catalog), Fault> {
    let view = context.state.view(GroupId::CATALOG);
    // A catalog with holes counts as empty until they are filled.
    let no_rows = MemoryView::default();
    let rows: &dyn View = if found.salvaged.contains(&GroupId::CATALOG) { &no_rows } else { &*view };
    let known = Catalog::load(rows)?;
    let format_upgrade = directory.format_upgrade();
    enter_version(known.version(), format_upgrade.as_ref(), &context.raft_loop)?;
    let catalog = Arc::new(ArcSwap::from_pointee(known));
    let catalog_changes = Arc::new(watch::Sender::new(0));
    let rules_changes = Arc::new(watch::Sender::new(catalog.load().rules.settings.revision));
    let foreseen = foreseen(found, rows)?;
    let contacts = directory.identity().map_or(&[][..], |identity| &identity.contacts);
    let replica = ReplicaStart {
        group: GroupId::CATALOG,
        machine: "catalog".into(),
        replica: directory.identity().map_or(FOUNDER, |identity| ReplicaId(identity.replica)),
        founders: vec![FOUNDER.0],
        nodes: catalog_nodes(&foreseen, contacts),
    };
    let changed_groups = ChangedGroups::default();
    let on_change = keep_catalog(
        view,
        (catalog.clone(), changed_groups.clone()),
        (catalog_changes.clone(), rules_changes.clone()),
        (format_upgrade, context.raft_loop.clone()),
    );
    let executor = Executor::Stored(Stored::new(Box::new(CatalogGuest)));
    let replica = open_replica(context, found, replica, executor, Some(on_change));
    let development = ArcSwap::default();
    Ok((
        LocalCatalog {
            current: catalog,
            changes: catalog_changes,
            changed_groups,
            rules_changes,
            development,
            sighted_fence: ArcSwapOption::empty(),
            replica,
        },
        foreseen,
    ))
}

/// Brings the cluster's version into use on this node. Before anything else is written, the data directory
/// gets the format that earlier releases refuse.
fn enter_version(
    version: ClusterVersion,
    format_upgrade: Option<&FormatUpgrade>,
    raft_loop: &RaftHandle,
) -> Result<(), Fault> {
    if version == ClusterVersion::FIRST {
        return Ok(());
    }
    if version > ClusterVersion::NEWEST {
        return Err(Fault::new(format!(
            "the cluster has version {version}, and this release supports versions up to {}: start the node \
             with a later release",
            ClusterVersion::NEWEST
        )));
    }
    if let Some(upgrade) = format_upgrade {
        upgrade.write_for(version).map_err(|why| Fault::new(why.to_string()))?;
    }
    raft_loop.send(RaftRequest::Input(Input::Version(version)));
    Ok(())
}

/// Returns a callback that keeps the node's copy of the catalog up to date.
fn keep_catalog(
    view: Arc<dyn View>,
    (catalog, changed_groups): (Arc<ArcSwap<Catalog>>, ChangedGroups),
    (changes, rules_changes): (Arc<watch::Sender<u64>>, Arc<watch::Sender<u64>>),
    (format_upgrade, raft_loop): (Option<FormatUpgrade>, RaftHandle),
) -> OnChange {
    let spares = Mutex::new(SpareCopies::default());
    Box::new(move |changed| {
        let (next, groups) = match changed {
            Changed::Rows(writes) => {
                let (next, groups) = spares.lock().next(catalog.load_full(), writes)?;
                (next, Some(groups))
            }
            Changed::All => {
                *spares.lock() = SpareCopies::default();
                (Catalog::load(&*view)?, None)
            }
        };
        if next.version() > catalog.load().version() {
            enter_version(next.version(), format_upgrade.as_ref(), &raft_loop)?;
        }
        let rules = next.rules.settings.revision;
        catalog.store(Arc::new(next));
        match (&mut *changed_groups.lock(), groups) {
            (Some(known), Some(groups)) => known.extend(groups),
            (known, _) => *known = None,
        }
        changes.send_modify(|count| *count += 1);
        rules_changes.send_if_modified(|known| std::mem::replace(known, rules) != rules);
        Ok(())
    })
}

/// The node of each replica of the catalog's group: from the catalog, or, while that is empty here, from the
/// addresses that this node received when it joined.
fn catalog_nodes(catalog: &Catalog, contacts: &[Contact]) -> Vec<(ReplicaId, NodeId)> {
    if catalog.nodes.is_empty() {
        return contacts.iter().map(|contact| (ReplicaId(contact.replica), NodeId(contact.node))).collect();
    }
    catalog.nodes.values().map(|node| (node.replica(), node.node())).collect()
}

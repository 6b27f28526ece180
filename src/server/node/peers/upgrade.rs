//! Describes an upgrade of Statehouse that is not finalized: the nodes and the time that it waits for.

use super::Peers;
use crate::catalog::NodeRecord;
use crate::id::ClusterVersion;
use crate::messages::ClusterUpgrade;

/// The main features of each cluster version that a release has had.
const FEATURES: [(ClusterVersion, &str); 6] = [
    (ClusterVersion::BACKUPS, "users, limits and backups"),
    (ClusterVersion::MESSAGES, "timers, messages, webhooks, idempotency keys, rollbacks and balancing"),
    (ClusterVersion::END_USERS, "end users, indexes and consistent cuts"),
    (ClusterVersion::BINDINGS, "requests, environments, hooks, schedules and sites"),
    (
        ClusterVersion::SEPARATION,
        "a separate instance for each end user, access functions, encrypted backups, preferred zones, \
         routes, programs, corrected modules, aging by elapsed time and salvages in little space",
    ),
    (ClusterVersion::FENCES, "fences that bind all nodes"),
];

impl Peers {
    /// The state of the upgrade, as far as this node knows it. Sends no request.
    pub fn upgrade(&self) -> ClusterUpgrade {
        let catalog = self.catalog.load();
        let version = catalog.version();
        let mut upgrade = ClusterUpgrade::default();
        upgrade.version = version.0;
        upgrade.next_version = ClusterVersion::NEWEST.0;
        if version >= ClusterVersion::NEWEST {
            return upgrade;
        }
        let features = FEATURES.into_iter().filter(|(needed, _)| *needed > version);
        upgrade.waiting_features = features.map(|(_, features)| features.to_owned()).collect();
        let vitals = &self.context.vitals;
        let peers = self.context.net.as_ref().map(|net| net.counters().peers).unwrap_or_default();
        // A node that is away may return with an earlier release.
        let is_upgraded = |node: &NodeRecord| {
            let mut upgraded =
                peers.iter().filter(|it| it.connected && it.newest_version >= ClusterVersion::NEWEST);
            upgraded.any(|peer| peer.node == node.node())
        };
        upgrade.hold_left_ms = *vitals.hold_left_ms.lock();
        for node in catalog.nodes.values().filter(|node| node.node() != self.id) {
            if !is_upgraded(node) {
                upgrade.awaited_nodes.push(format!("{} ({})", node.name, node.version));
            }
            let left_ms = vitals.peer_hold_left_ms(node.node()).filter(|_| is_upgraded(node));
            upgrade.hold_left_ms = upgrade.hold_left_ms.zip(left_ms).map(|(one, other)| one.max(other));
        }
        upgrade.awaited_nodes.sort_unstable();
        upgrade
    }
}

//! Describes an upgrade of Statehouse that is not finalized: the nodes and the time that it waits for.

use super::Peers;
use crate::catalog::NodeRecord;
use crate::id::ClusterVersion;
use crate::messages::ClusterUpgrade;

/// The main features that wait for the newest cluster version.
const WAITING_FEATURES: [&str; 4] =
    ["fences that bind all nodes", "sealed cursors", "pristine inputs", "the safe defaults"];

impl Peers {
    /// The state of the upgrade, as far as this node knows it. Sends no request.
    pub fn upgrade(&self) -> ClusterUpgrade {
        let catalog = self.catalog.load();
        let version = catalog.version();
        let mut upgrade = ClusterUpgrade {
            version: version.0,
            next_version: ClusterVersion::NEWEST.0,
            ..ClusterUpgrade::default()
        };
        if version >= ClusterVersion::NEWEST {
            return upgrade;
        }
        upgrade.waiting_features = WAITING_FEATURES.map(String::from).into();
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

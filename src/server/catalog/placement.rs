//! Chooses the nodes for the replicas of machines, and the voters of the catalog. Pure, so that all replicas
//! of the catalog choose the same.
//!
//! Without zones and lost nodes, every choice must stay that of the earlier releases.

use std::collections::{BTreeMap, BTreeSet};

use super::VOTERS_MAX;
use super::balance::NodePlacement;
use super::record::{MachineRecord, NodeRecord, ReplicaRecord};
use super::store::{ChangeError, Store};

/// The nodes that can take replicas: those that are not leaving.
pub(super) struct Load {
    by_node: BTreeMap<u64, Candidate>,
}

struct Candidate {
    /// Without those that are being removed.
    replicas: u64,
    placement: NodePlacement,
}

impl Load {
    pub(super) fn of(store: &Store) -> Result<Load, ChangeError> {
        let staying = store.nodes()?.into_iter().filter(|node| !node.leaving);
        let counted = staying.map(|NodeRecord { node, .. }| {
            let (replicas, placement) = (store.replica_count(node)?, store.node_placement(node)?);
            Ok((node, Candidate { replicas, placement }))
        });
        Ok(Load { by_node: counted.collect::<Result<_, ChangeError>>()? })
    }

    /// Whether the node is in the cluster, and is not leaving.
    pub(super) fn has(&self, node: u64) -> bool {
        self.by_node.contains_key(&node)
    }

    /// Whether the node stays, and is not lost.
    pub(super) fn is_usable(&self, node: u64) -> bool {
        self.by_node.get(&node).is_some_and(|candidate| !candidate.placement.is_lost)
    }

    /// Chooses the node for the next replica of `machine`, and counts it. Of the nodes with neither a replica
    /// nor `leftovers` of the machine, it prefers those that are not lost and have reported their zones, then
    /// the zone with the fewest of the machine's replicas, then the emptiest node, then the lowest id.
    pub(super) fn place(&mut self, machine: &MachineRecord, leftovers: &[ReplicaRecord]) -> Option<u64> {
        let is_free = |node: &u64| machine.replicas.iter().chain(leftovers).all(|other| other.node != *node);
        let node = self.by_node.keys().copied().filter(is_free).min_by_key(|node| {
            let Candidate { replicas, placement } = &self.by_node[node];
            (placement.is_lost, placement.is_zone_pending, self.zone_mates(machine, *node), *replicas, *node)
        })?;
        self.by_node.get_mut(&node)?.replicas += 1;
        Some(node)
    }

    /// Chooses the node whose replica `machine` misses least: a `silent` or lost one, or else a full one in a
    /// crowded zone, but not the `pinned` one.
    pub(super) fn surplus(&self, machine: &MachineRecord, silent: &[u64], pinned: u64) -> Option<u64> {
        let staying = machine.replicas.iter().filter(|replica| !replica.leaving).map(|replica| replica.node);
        staying.max_by_key(|node| {
            let replicas = self.by_node.get(node).map(|candidate| candidate.replicas);
            let is_away = silent.contains(node) || !self.is_usable(*node);
            (is_away, *node != pinned, self.zone_mates(machine, *node), replicas)
        })
    }

    /// The number of a machine's replicas on other nodes of the zone of `node`.
    fn zone_mates(&self, machine: &MachineRecord, node: u64) -> usize {
        let zone_of = |node| Some(&self.by_node.get(&node)?.placement.zone).filter(|zone| !zone.is_empty());
        let Some(zone) = zone_of(node) else { return 0 };
        let others = machine.replicas.iter().filter(|replica| !replica.leaving && replica.node != node);
        others.filter(|replica| zone_of(replica.node) == Some(zone)).count()
    }
}

/// Gives the catalog's votes to nodes of different zones. Changes nothing while no node has a zone or is
/// lost.
pub(super) fn spread_voters(store: &mut Store) -> Result<(), ChangeError> {
    let mut nodes = Vec::new();
    for record in store.nodes()?.into_iter().filter(|record| !record.leaving) {
        nodes.push((store.node_placement(record.node)?, record));
    }
    nodes.retain(|(placement, _)| !placement.is_zone_pending);
    let has_vacancy = nodes.iter().filter(|(_, record)| record.voter).count() < nodes.len().min(VOTERS_MAX);
    if !has_vacancy && nodes.iter().all(|(placement, _)| placement.zone.is_empty() && !placement.is_lost) {
        return Ok(());
    }
    let voters = choose_voters(&nodes);
    for (at, (_, record)) in nodes.into_iter().enumerate() {
        if record.voter != voters.contains(&at) {
            store.put_node(&NodeRecord { voter: !record.voter, ..record })?;
        }
    }
    Ok(())
}

/// The positions of the voters among `nodes`. The zones take turns; present voters come first, and then the
/// nodes that joined first. With three zones or more, none has half of the votes.
fn choose_voters(nodes: &[(NodePlacement, NodeRecord)]) -> Vec<usize> {
    let zone = |at: usize| Some(&nodes[at].0.zone).filter(|zone| !zone.is_empty());
    let votes_of_zone = |voters: &[usize], at: usize| {
        voters.iter().filter(|voter| zone(at).is_some() && zone(**voter) == zone(at)).count()
    };
    let mut voters = Vec::new();
    for _ in 0..VOTERS_MAX {
        let next = (0..nodes.len()).filter(|at| !voters.contains(at)).min_by_key(|at| {
            let (placement, record) = &nodes[*at];
            (placement.is_lost, votes_of_zone(&voters, *at), !record.voter, record.replica)
        });
        voters.extend(next);
    }
    if voters.iter().filter_map(|at| zone(*at)).collect::<BTreeSet<_>>().len() >= 3 {
        while let Some(last) = voters.iter().rposition(|at| 2 * votes_of_zone(&voters, *at) >= voters.len()) {
            voters.remove(last);
        }
    }
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The zones of the voters, for a node with each letter. A capital stands for a lost node.
    fn voters(zones: &str) -> String {
        let node = |(replica, zone): (u64, char)| {
            let (is_lost, zone) = (zone.is_uppercase(), zone.to_ascii_lowercase().into());
            (
                NodePlacement { zone, is_lost, is_zone_pending: false },
                NodeRecord { replica, ..NodeRecord::default() },
            )
        };
        let mut voters = choose_voters(&Vec::from_iter((1..).zip(zones.chars()).map(node)));
        voters.sort_unstable();
        voters.into_iter().map(|at| &zones[at..=at]).collect()
    }

    #[test]
    fn no_zone_of_three_has_half_of_the_votes() {
        for (nodes, expected) in [
            ("aab", "aab"),
            ("aabc", "abc"),
            ("aaaaaaabc", "abc"),
            ("aabbc", "aabbc"),
            ("aaaabbc", "aabbc"),
            ("aaabbbccc", "aaabbcc"),
            ("AaabbbCcc", "aabbbcc"),
            ("aaabbbCCC", "aaabbbC"),
        ] {
            assert_eq!(voters(nodes), expected, "of {nodes}");
        }
    }
}

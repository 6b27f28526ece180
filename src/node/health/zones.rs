//! Reports replicas and voters that the loss of one zone would take together.
//!
//! Only the catalog's leader examines them, so each problem is reported once.

use std::collections::BTreeSet;

use super::{Health, listed};
use crate::catalog::{Catalog, MachineRecord};
use crate::id::NodeId;
use crate::node::types::HealthCheck;

impl Health {
    /// Warnings about zones, if any node has one. Takes time for each machine.
    pub fn zone_problems(&self) -> Vec<HealthCheck> {
        if !self.catalog.replica.is_leader() {
            return Vec::new();
        }
        let warning = |problem| HealthCheck { name: "zones".into(), problem, fails: false };
        problems(&self.catalog.load_full()).into_iter().map(warning).collect()
    }
}

fn problems(catalog: &Catalog) -> Vec<String> {
    let nodes = || catalog.nodes.values().filter(|node| !node.leaving);
    let zones = BTreeSet::from_iter(nodes().filter_map(|node| catalog.zone_of(node.node())));
    if zones.is_empty() {
        return Vec::new();
    }
    let fullest_zone = |nodes: &[NodeId]| {
        let count = |zone: &&str| nodes.iter().filter(|node| catalog.zone_of(**node) == Some(zone)).count();
        zones.iter().map(count).max().unwrap_or(0)
    };
    let is_crowded = |record: &MachineRecord| {
        let nodes = Vec::from_iter(record.replicas.iter().filter(|it| !it.leaving).map(|it| it.node()));
        fullest_zone(&nodes) > nodes.len().div_ceil(zones.len().max(3))
    };
    let remedy = match zones.len() {
        1 | 2 => "start nodes in three zones",
        _ => "the balancer moves them once nodes of other zones can take them, see `statehouse balance show`",
    };
    let mut problems = Vec::new();
    let unzoned = nodes().filter(|node| catalog.zone_of(node.node()).is_none()).map(|node| node.name.clone());
    if let Some(names) = listed(unzoned.collect()) {
        problems.push(format!("some nodes have a zone, but not {names}: restart them with --zone"));
    }
    let crowded = catalog.machines.values().filter(|record| is_crowded(record)).map(|it| it.name.clone());
    if let Some(names) = listed(crowded.collect()) {
        problems.push(format!("replicas of {names} share a zone: {remedy}"));
    }
    let voters = Vec::from_iter(nodes().filter(|node| node.voter).map(|node| node.node()));
    if voters.len() > 1 && 2 * fullest_zone(&voters) >= voters.len() {
        let (most, all) = (fullest_zone(&voters), voters.len());
        problems.push(format!(
            "one zone has {most} of the catalog's {all} voters, so its loss would stop the cluster: start \
             nodes in other zones"
        ));
    }
    problems
}

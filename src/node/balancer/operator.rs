//! Lets operators see what moves, change the balancer's settings, and change the number of a machine's
//! replicas.

use prost::Message;

use super::Balancer;
use crate::catalog::{
    self, BalanceChange, BalanceSettings, LeaderPin, MachineRecord, MoveReason, ReplicaCount, ReplicaRecord,
};
use crate::error::{Error, Fault};
use crate::id::NodeId;
use crate::node::requester::Requester;

/// The most moves and pins that a report lists.
const LISTED_MAX: usize = 20;

const DAY_MS: u64 = 86_400_000;

/// The state of the balancing, as the catalog has it. Machines and nodes are named by their names.
pub(crate) struct BalanceReport {
    pub settings: BalanceSettings,
    /// The number of replicas that are leaving their nodes, and the first of them.
    pub moving: u64,
    pub moves: Vec<MoveReport>,
    /// The number of pinned leaders, and the first machines with their nodes.
    pub pinned: u64,
    pub pins: Vec<(String, String)>,
    pub lost_nodes: Vec<String>,
}

/// A replica that is leaving its node.
pub(crate) struct MoveReport {
    pub machine: String,
    pub from: String,
    /// The node of a newer replica; empty if there is none.
    pub to: String,
    pub reason: MoveReason,
}

impl Balancer {
    pub fn report(&self) -> BalanceReport {
        let catalog = self.catalog.load_full();
        let name = |node: NodeId| self.catalog.node_name(node);
        let describe = |(record, leaving): (&MachineRecord, &ReplicaRecord)| {
            let reason =
                catalog.placements.get(&record.group()).map_or(MoveReason::Removal, |it| it.reason());
            let newest = record.replicas.last().filter(|it| !it.leaving && reason != MoveReason::Surplus);
            let to = newest.map(|replica| name(replica.node())).unwrap_or_default();
            MoveReport { machine: record.name.clone(), from: name(leaving.node()), to, reason }
        };
        let mut leaving = catalog.machines.values().flat_map(|record| {
            record.replicas.iter().filter(|replica| replica.leaving).map(move |replica| (&**record, replica))
        });
        let moves = Vec::from_iter(leaving.by_ref().take(LISTED_MAX).map(describe));
        let pin = |group| Some((&catalog.machine_of(group)?.name, catalog.pinned(group)?));
        let pins = || catalog.placements.keys().copied().filter_map(pin);
        BalanceReport {
            settings: catalog.balance,
            moving: (moves.len() + leaving.count()) as u64,
            moves,
            pinned: pins().count() as u64,
            pins: pins().take(LISTED_MAX).map(|(machine, node)| (machine.clone(), name(node))).collect(),
            lost_nodes: catalog
                .nodes
                .keys()
                .copied()
                .filter(|node| catalog.is_lost(*node))
                .map(name)
                .collect(),
        }
    }

    /// Changes the settings that `change` has.
    pub async fn configure(&self, requester: &Requester, change: BalanceSettings) -> Result<(), Error> {
        let _inside = self.lifecycle.enter()?;
        check(&change).map_err(Error::Invalid)?;
        self.router.change_balance(requester, BalanceChange::Configure(change)).await.map(drop)
    }

    /// Lets the balancer move a machine's leader again.
    pub async fn unpin(&self, requester: &Requester, machine: &str) -> Result<(), Error> {
        let _inside = self.lifecycle.enter()?;
        let group = self.router.find(machine).await?.record.group;
        self.router
            .change_balance(requester, BalanceChange::Pin(LeaderPin { group, node: 0 }))
            .await
            .map(drop)
    }

    /// Sets the number of a machine's replicas. Returns the names of the nodes that are to have one.
    pub async fn set_replicas(
        &self,
        requester: &Requester,
        machine: &str,
        replicas: u32,
    ) -> Result<Vec<String>, Error> {
        let _inside = self.lifecycle.enter()?;
        catalog::check_replicas(replicas).map_err(Error::Invalid)?;
        let found = self.router.find_ready(machine).await?;
        if replicas > found.record.replicas_wanted {
            self.router.check_disks()?;
        }
        let silent =
            self.peers.members().into_iter().filter(|it| !it.reachable).map(|it| it.node.0).collect();
        let count = ReplicaCount { group: found.record.group, replicas, silent };
        let answer = self.router.change_balance(requester, BalanceChange::Replicas(count)).await?;
        if answer.is_empty() {
            return Err(Error::NotFound("the machine was deleted".into()));
        }
        let record = MachineRecord::decode(answer)
            .map_err(|why| Fault::new(format!("the catalog's answer does not decode: {why}")))?;
        let staying = record.replicas.iter().filter(|replica| !replica.leaving);
        Ok(staying.map(|replica| self.catalog.node_name(replica.node())).collect())
    }
}

fn check(change: &BalanceSettings) -> Result<(), String> {
    for (name, value, range, bounds) in [
        ("the number of moves", change.moves_max, 1..=1_000, "1 to 1000"),
        ("the bandwidth in bytes a second", change.bytes_per_second, 1 << 10..=1 << 40, "1KiB to 1TiB"),
        ("the milliseconds before a repair", change.repair_after_ms, 1_000..=3_650 * DAY_MS, "1s to 3650d"),
        ("the milliseconds to settle", change.settle_ms, 0..=DAY_MS, "0s to 1d"),
    ] {
        if let Some(value) = value.filter(|value| !range.contains(value)) {
            return Err(format!("{name} cannot be {value}: choose {bounds}"));
        }
    }
    Ok(())
}

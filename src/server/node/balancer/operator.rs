//! Lets operators see what moves, change the balancer's settings, and change the number of a machine's
//! replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use prost::Message;

use super::Balancer;
use crate::catalog::{
    self, BalanceChange, BalanceSettings, LeaderPin, MachineRecord, MoveReason, ReplicaCount, ReplicaMove,
    ReplicaRecord, ZonePreference,
};
use crate::config;
use crate::error::{Error, Fault};
use crate::id::{GroupId, NodeId};
use crate::node::requester::Requester;
use crate::node::rpc::{LeaderMoves, RpcMethod, RpcResult};

/// The most moves and pins that a report lists.
const LISTED_MAX: usize = 20;

/// A leader moves within milliseconds, so reports have the last round's for this long.
const LEADER_MOVES_SHOWN_MS: u64 = 60_000;
/// A report waits this long for the catalog's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The most zones of one preference.
const PREFERRED_ZONES_MAX: usize = 8;

const DAY_MS: u64 = 86_400_000;

/// The state of the balancing. Machines and nodes are named by their names.
pub(crate) struct BalanceReport {
    pub settings: BalanceSettings,
    /// The number of replicas that are leaving their nodes, and the first of them.
    pub moving: u64,
    pub moves: Vec<MoveReport>,
    /// The number of leaders that the last such round began to move, the first of them, and the time since.
    pub leaders_moved: u64,
    pub leader_moves: Vec<MoveReport>,
    pub leader_moves_age_ms: u64,
    /// The number of pinned leaders, and the first machines with their nodes.
    pub pinned: u64,
    pub pins: Vec<(String, String)>,
    pub lost_nodes: Vec<String>,
}

/// A replica or a leadership that is leaving its node.
pub(crate) struct MoveReport {
    pub machine: String,
    pub from: String,
    /// The node of the next leader or of a newer replica; empty if there is none.
    pub to: String,
    pub reason: MoveReason,
}

impl Balancer {
    pub async fn report(&self) -> BalanceReport {
        let leaders = self.leader_moves().await;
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
        let describe_leader = |it: &ReplicaMove| {
            let machine = catalog.machine_of(GroupId(it.group))?.name.clone();
            let (from, to) = (name(NodeId(it.from)), name(NodeId(it.to)));
            Some(MoveReport { machine, from, to, reason: it.reason() })
        };
        let pin = |group| Some((&catalog.machine_of(group)?.name, catalog.pinned(group)?));
        let pins = || catalog.placements.keys().copied().filter_map(pin);
        BalanceReport {
            settings: catalog.balance,
            moving: (moves.len() + leaving.count()) as u64,
            moves,
            leaders_moved: leaders.count,
            leader_moves: leaders.first.iter().filter_map(describe_leader).collect(),
            leader_moves_age_ms: leaders.age_ms,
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

    /// Keeps the leaders that a round begins to move, if there are any, for reports.
    pub(super) fn note_leader_moves(&self, moves: &[ReplicaMove]) {
        if !moves.is_empty() {
            let first = moves[..moves.len().min(LISTED_MAX)].to_vec();
            *self.leader_moves.lock() =
                (LeaderMoves { count: moves.len() as u64, first, age_ms: 0 }, self.now_ms());
        }
    }

    /// The leaders that this node's balancer has just moved.
    pub fn leader_moves_here(&self) -> LeaderMoves {
        let (moves, at_ms) = self.leader_moves.lock().clone();
        let age_ms = self.now_ms() - at_ms;
        let is_shown = moves.count > 0 && age_ms < LEADER_MOVES_SHOWN_MS;
        if is_shown { LeaderMoves { age_ms, ..moves } } else { LeaderMoves::default() }
    }

    /// The same of the catalog's leader; empty if that is silent, since a report must work without a
    /// majority.
    async fn leader_moves(&self) -> LeaderMoves {
        let leader = self.catalog.replica.role().and_then(|role| role.leader);
        let Some(node) = leader.filter(|node| *node != self.id) else { return self.leader_moves_here() };
        match self.router.ask(node, RpcMethod::LeaderMoves(()), LEADER_TIMEOUT).await {
            Ok(RpcResult::LeaderMoves(moves)) => moves,
            Ok(_) | Err(_) => LeaderMoves::default(),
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

    /// Sets the zones in which the leader of a machine should be, or without one those of all machines.
    pub async fn prefer_zones(
        &self,
        requester: &Requester,
        machine: Option<&str>,
        zones: Vec<String>,
    ) -> Result<(), Error> {
        let _inside = self.lifecycle.enter()?;
        self.router.confirm_catalog().await?;
        check_zones(&zones, &self.catalog.load().zones()).map_err(Error::Invalid)?;
        let group = match machine {
            Some(name) => self.router.find(name).await?.record.group,
            None => GroupId::CATALOG.0,
        };
        let change = BalanceChange::Prefer(ZonePreference { group, zones });
        self.router.change_balance(requester, change).await.map(drop)
    }

    /// The number of preferences, and the first of them. That of the cluster has an empty name.
    pub fn zone_preferences(&self) -> (u64, Vec<(String, Vec<String>)>) {
        let catalog = self.catalog.load_full();
        let first = catalog.zone_preferences().take(LISTED_MAX);
        let first = first.map(|(machine, zones)| (machine.unwrap_or_default().to_owned(), zones.to_vec()));
        (catalog.zone_preferences().count() as u64, first.collect())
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

fn check_zones(zones: &[String], known: &BTreeSet<&str>) -> Result<(), String> {
    if zones.len() > PREFERRED_ZONES_MAX {
        return Err(format!(
            "{} zones were given, and the limit is {PREFERRED_ZONES_MAX}: name fewer",
            zones.len()
        ));
    }
    for (at, zone) in zones.iter().enumerate() {
        config::zone(zone)?;
        if known.is_empty() {
            return Err(format!(
                "no node is in the zone {zone:?}, or in any other: start the nodes with --zone"
            ));
        }
        if !known.contains(zone.as_str()) {
            let known = Vec::from_iter(known.iter().copied()).join(", ");
            return Err(format!("no node is in the zone {zone:?}: choose among {known}"));
        }
        if zones[..at].contains(zone) {
            return Err(format!("the zone {zone:?} is named twice: name each once, the best first"));
        }
    }
    Ok(())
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

//! The records and commands for balancing: zones, lost nodes, moves of replicas, pinned leaders, preferred
//! zones, and the balancer's settings. From `ClusterVersion::BALANCING` on.
//!
//! A node that a replica has left keeps a *leftover* until it reports that it has durably deleted the data.
//! It gets no new replica of that machine before, so the data of two replicas never mix.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::command::CatalogCommand;
use super::placement::{Load, spread_voters};
use super::record::{MachineRecord, RefusalCode, ReplicaGone, ReplicaRecord};
use super::store::{ChangeError, Store, refuse};
use super::{check_replicas, keys, machines};
use crate::id::GroupId;

/// The zone of a node, and whether it is lost.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct NodePlacement {
    /// Empty if it has none.
    #[prost(string, tag = "1")]
    pub zone: String,
    /// Whether it has been silent for so long that its replicas are rebuilt elsewhere.
    #[prost(bool, tag = "2")]
    pub is_lost: bool,
    /// Whether it has joined a cluster with zones, and has yet to report its own. It gets no vote before.
    #[prost(bool, tag = "3")]
    pub is_zone_pending: bool,
}

/// What the balancing of a machine needs besides its record. Most machines have none.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct MachinePlacement {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The node to which an operator has transferred the leadership; 0 if there is none.
    #[prost(uint64, tag = "2")]
    pub pinned: u64,
    /// Former replicas whose nodes may still have their data.
    #[prost(message, repeated, tag = "3")]
    pub leftovers: Vec<ReplicaRecord>,
    /// Why a replica is leaving.
    #[prost(enumeration = "MoveReason", tag = "4")]
    pub reason: i32,
    /// How often a replica has stopped leaving: see [`Departure`].
    #[prost(uint64, tag = "5")]
    pub reversals: u64,
    /// The zones in which its leader should be, the best first. Those of the catalog's group apply to all
    /// machines without their own.
    #[prost(string, repeated, tag = "6")]
    pub preferred_zones: Vec<String>,
}

/// A leader's report that a leaving replica is no longer in its group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Departure {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// The machine's reversals that the leader knew. After another one the report has no effect, because the
    /// replica may vote again.
    #[prost(uint64, tag = "3")]
    pub reversals: u64,
}

/// Why a replica or a leadership moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(crate) enum MoveReason {
    /// An operator has removed its node.
    Removal = 0,
    /// An operator has lowered the number of replicas.
    Surplus = 1,
    /// Its node is lost.
    Repair = 2,
    /// Its zone has too many replicas of the machine.
    Zone = 3,
    /// Its node has more work, more bytes, or more machines than another.
    Load = 4,
    Size = 5,
    Count = 6,
    /// The machine prefers another zone.
    Preference = 7,
}

impl MoveReason {
    pub fn name(self) -> &'static str {
        match self {
            MoveReason::Removal => "removal",
            MoveReason::Surplus => "surplus",
            MoveReason::Repair => "repair",
            MoveReason::Zone => "zone",
            MoveReason::Load => "load",
            MoveReason::Size => "size",
            MoveReason::Count => "count",
            MoveReason::Preference => "preference",
        }
    }
}

/// The balancer's settings, or a change of some. The accessors give the defaults for absent ones.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct BalanceSettings {
    #[prost(bool, optional, tag = "1")]
    pub paused: Option<bool>,
    /// The most replicas that a node sends or receives at the same time.
    #[prost(uint64, optional, tag = "2", default = "32")]
    pub moves_max: Option<u64>,
    /// The size of the replicas that begin to move in a second, in the whole cluster.
    #[prost(uint64, optional, tag = "3", default = "67108864")]
    pub bytes_per_second: Option<u64>,
    /// A node that is silent for this long is lost.
    #[prost(uint64, optional, tag = "4", default = "600000")]
    pub repair_after_ms: Option<u64>,
    /// Balancing waits this long after a node has joined, returned or fallen silent.
    #[prost(uint64, optional, tag = "5", default = "60000")]
    pub settle_ms: Option<u64>,
}

/// A replica that is to move to another node.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ReplicaMove {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(enumeration = "MoveReason", tag = "4")]
    pub reason: i32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReplicaMoves(#[prost(message, repeated, tag = "1")] pub Vec<ReplicaMove>);

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeletedReplicas(#[prost(message, repeated, tag = "1")] pub Vec<ReplicaGone>);

/// Sets the fields of a node's [`NodePlacement`] that are present.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct NodeUpdate {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    #[prost(string, optional, tag = "2")]
    pub zone: Option<String>,
    #[prost(bool, optional, tag = "3")]
    pub is_lost: Option<bool>,
}

/// Sets the number of a machine's replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReplicaCount {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint32, tag = "2")]
    pub replicas: u32,
    /// The nodes that the sender cannot reach. Their replicas are removed first.
    #[prost(uint64, repeated, tag = "3")]
    pub silent: Vec<u64>,
}

/// Pins a machine's leader to a node; with 0, to none.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct LeaderPin {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// Sets the preferred zones of a machine, or with the catalog's group those of the cluster. The proposing
/// node has checked them.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ZonePreference {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(string, repeated, tag = "2")]
    pub zones: Vec<String>,
}

/// A command for balancing. Each can be repeated, and has no effect on a machine or node that is gone.
///
/// It is encoded as further fields of the catalog's command, like the changes of destinations.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub(crate) enum BalanceChange {
    #[prost(message, tag = "120")]
    Configure(BalanceSettings),
    #[prost(message, tag = "121")]
    Node(NodeUpdate),
    /// Begins those of the moves that are still possible.
    #[prost(message, tag = "122")]
    Move(ReplicaMoves),
    /// Reports leftovers as deleted.
    #[prost(message, tag = "123")]
    Deleted(DeletedReplicas),
    /// Its answer is the machine's record.
    #[prost(message, tag = "124")]
    Replicas(ReplicaCount),
    #[prost(message, tag = "125")]
    Pin(LeaderPin),
    /// Goes on with a join or a removal of a node that concerns too many machines for one command.
    #[prost(message, tag = "126")]
    Continue(()),
    /// Lets the replica's node delete it. From `ClusterVersion::SAFE_MOVES` on.
    #[prost(message, tag = "127")]
    Departed(Departure),
    /// From `ClusterVersion::PREFERRED_ZONES` on.
    #[prost(message, tag = "128")]
    Prefer(ZonePreference),
}

impl BalanceChange {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { balance: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        match self {
            BalanceChange::Configure(change) => configure(store, change)?,
            BalanceChange::Node(update) => update_node(store, update)?,
            BalanceChange::Move(ReplicaMoves(moves)) => {
                let load = Load::of(store)?;
                moves.into_iter().try_for_each(|wanted| begin_move(store, &load, wanted))?;
            }
            BalanceChange::Deleted(DeletedReplicas(deleted)) => {
                let mut load = Load::of(store)?;
                deleted.into_iter().try_for_each(|gone| forget_leftover(store, &mut load, gone))?;
            }
            BalanceChange::Replicas(count) => return set_replicas(store, &count),
            BalanceChange::Pin(LeaderPin { group, node }) => {
                if store.machine_of(group)?.is_some() {
                    store.change_placement(group, |placement| placement.pinned = node)?;
                }
            }
            BalanceChange::Prefer(ZonePreference { group, zones }) => {
                if group == GroupId::CATALOG.0 || store.machine_of(group)?.is_some() {
                    store.change_placement(group, |placement| placement.preferred_zones = zones)?;
                }
            }
            BalanceChange::Continue(()) => machines::follow_nodes(store)?,
            BalanceChange::Departed(Departure { group, replica, reversals }) => {
                if store.machine_placement(group)?.reversals == reversals {
                    machines::replica_gone(store, group, replica)?;
                }
            }
        }
        Ok(Bytes::new())
    }
}

fn configure(store: &mut Store, change: BalanceSettings) -> Result<(), ChangeError> {
    let present: BalanceSettings = store.record(keys::BALANCE)?.unwrap_or_default();
    let settings = BalanceSettings {
        paused: change.paused.or(present.paused),
        moves_max: change.moves_max.or(present.moves_max),
        bytes_per_second: change.bytes_per_second.or(present.bytes_per_second),
        repair_after_ms: change.repair_after_ms.or(present.repair_after_ms),
        settle_ms: change.settle_ms.or(present.settle_ms),
    };
    store.put_unless_empty(keys::BALANCE.to_vec(), &settings)
}

fn update_node(store: &mut Store, update: NodeUpdate) -> Result<(), ChangeError> {
    if store.node(update.node)?.is_none() {
        return Ok(());
    }
    let present = store.node_placement(update.node)?;
    let is_zone_pending = present.is_zone_pending && update.zone.is_none();
    let (zone, is_lost) = (update.zone.unwrap_or(present.zone), update.is_lost.unwrap_or(present.is_lost));
    store.put_node_placement(update.node, &NodePlacement { zone, is_lost, is_zone_pending })?;
    spread_voters(store)
}

/// Marks a replica as leaving, and adds its successor. A machine has one move at a time, except from a lost
/// node. Such a move may also end at a replica that was leaving, which then stays.
fn begin_move(store: &mut Store, load: &Load, wanted: ReplicaMove) -> Result<(), ChangeError> {
    let ReplicaMove { group, from, to, reason } = wanted;
    let Some(mut record) = store.machine_of(group)?.filter(|record| record.ready) else { return Ok(()) };
    let stays = |node| record.replicas.iter().any(|replica| replica.node == node && !replica.leaving);
    let may_begin = record.staying() == record.replicas.len() || !load.is_usable(from);
    let has_leftover = store.machine_placement(group)?.leftovers.iter().any(|leftover| leftover.node == to);
    if !may_begin || !stays(from) || stays(to) || !load.is_usable(to) || has_leftover {
        return Ok(());
    }
    mark_leaving(&mut record, from);
    match record.replicas.iter_mut().find(|replica| replica.node == to) {
        Some(replica) => machines::keep(store, group, replica)?,
        None => {
            let replica = store.next_id(keys::LAST_REPLICA)?;
            record.replicas.push(ReplicaRecord { replica, node: to, leaving: false });
        }
    }
    store.change_placement(group, |placement| placement.reason = reason)?;
    store.put_machine(&record)
}

fn forget_leftover(store: &mut Store, load: &mut Load, gone: ReplicaGone) -> Result<(), ChangeError> {
    let Some(mut record) = store.machine_of(gone.group)? else { return Ok(()) };
    store.change_placement(gone.group, |it| {
        it.leftovers.retain(|leftover| leftover.replica != gone.replica)
    })?;
    if machines::fill(store, load, &mut record)? {
        store.put_machine(&record)?;
    }
    Ok(())
}

fn set_replicas(store: &mut Store, count: &ReplicaCount) -> Result<Bytes, ChangeError> {
    check_replicas(count.replicas).or_else(|message| refuse(RefusalCode::Malformed, message))?;
    let Some(mut record) = store.machine_of(count.group)? else { return Ok(Bytes::new()) };
    let (mut load, pinned) = (Load::of(store)?, store.machine_placement(count.group)?.pinned);
    record.replicas_wanted = count.replicas;
    while record.staying() > count.replicas as usize
        && let Some(node) = load.surplus(&record, &count.silent, pinned)
    {
        mark_leaving(&mut record, node);
        store.change_placement(count.group, |placement| placement.set_reason(MoveReason::Surplus))?;
    }
    machines::fill(store, &mut load, &mut record)?;
    store.put_machine(&record)?;
    Ok(record.encode_to_vec().into())
}

fn mark_leaving(record: &mut MachineRecord, node: u64) {
    record.replicas.iter_mut().filter(|replica| replica.node == node).for_each(|it| it.leaving = true);
}

//! Requests, responses and status types of a node, shared by the library and the gRPC API.
//!
//! # Layout
//! - `outbox`, `versions`, `message_effects`: reports on outboxes, upgrades, and lost or repeated messages
//! - `divergence`: reports on replicas that differ; `watch_filter`: the filter of a watch
//! - `backup`, `backup_steps`: the messages and steps of backups; `tables`: the messages about tables
//! - `live`: the messages of live queries; `patch`: the difference between two answers

pub mod backup;
#[cfg(feature = "server")]
pub mod backup_steps;
pub mod calls;
pub mod divergence;
pub mod live;
mod message_effects;
mod outbox;
pub mod patch;
pub mod tables;
mod versions;
pub mod watch_filter;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost::Message;

pub use self::message_effects::{MessageEffects, PairEffect};
pub use self::outbox::{
    OutboxChange, OutboxEntry, OutboxObstacle, OutboxPage, OutboxStatus, OutboxSweep, UnattendedCrashes,
};
pub use self::versions::{
    AlarmStatus, ExternalEffects, GuardStatus, HistoryEntry, KeptStateStatus, LostKey, LostKeys,
    OutboxEffects, RollbackPreview, VersionStatus,
};
pub use self::watch_filter::{KeySpan, Selection};
use crate::error::Error;
use crate::id::{
    ClusterVersion, Digest, GroupId, Index, LogTime, NodeId, ReplicaId, Revision, StateHash, Term,
};
use crate::machine::event::EventKind;
pub use crate::machine::guest::World;
use crate::machine::idempotency::STORED_BYTES_DEFAULT;
/// The outcome of a command.
pub use crate::machine::outcome::OutcomeAt as Applied;
use crate::machine::outcome::Refusal;
use crate::machine::settings::{Setting, Settings};
pub use crate::messages::divergence::{Difference, Explanation, OperationInfo, Side};

/// How fresh a query's view must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Sees everything that was acknowledged before the query began, without relying on clocks.
    #[default]
    Linearizable,
    /// Linearizable if the nodes' clocks run at nearly the same rate. Needs no round trip.
    Lease,
    /// Whatever this replica has applied, but at least `min_index`.
    Local {
        /// Wait until this index is applied; 0 does not wait.
        min_index: Index,
    },
}

/// A session that was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Its id, which is that of its lease: renewing the lease keeps the session alive.
    pub session: u64,
    /// How long it lives without being renewed.
    pub ttl: Duration,
    /// How far its sequence numbers may run ahead of the acknowledged ones, by the machine's present
    /// settings.
    pub window: u64,
}

/// A query's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResponse {
    /// The index of the last batch that was applied to the state it was read from.
    pub index: Index,
    /// The machine's revision there.
    pub revision: Revision,
    /// The guest's answer, or its refusal. A guest that failed is an [`Error::Guest`](crate::error::Error).
    pub outcome: Result<Bytes, Refusal>,
}

/// What a watch of a machine is to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchSpec {
    /// Which events to send.
    pub selection: Selection,
    /// The first revision to send; `None` for the next one.
    pub from: Option<Revision>,
    /// Whether to send the revision up to which the watch is complete, when there have been no events for a
    /// while.
    pub progress: bool,
    /// Whether to send the previous value of each key with its event. Only for machines of `builtin:kv`.
    pub previous: bool,
}

impl WatchSpec {
    /// All events of these keys from now on.
    pub fn of(span: KeySpan) -> WatchSpec {
        WatchSpec { selection: Selection::of(span), from: None, progress: false, previous: false }
    }
}

/// An item of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched {
    /// The events of one revision.
    Events(WatchEvents),
    /// All events up to this revision have been sent.
    Progress(Revision),
}

/// The events of one revision that a watch selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvents {
    /// The revision.
    pub revision: Revision,
    /// The index of the batch that they came from.
    pub index: Index,
    /// The log's time of that batch.
    pub time: LogTime,
    /// In order; at least one.
    pub events: Vec<WatchEvent>,
}

/// An event of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// What happened to the key.
    pub kind: EventKind,
    /// The key, as the guest names it.
    pub key: Bytes,
    /// The value, as the guest writes it.
    pub value: Bytes,
    /// The previous value of the key, in the same form. Only on request.
    pub previous: Option<Bytes>,
}

/// A module of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModuleInfo {
    /// The sha256 of its bytes, which identifies it.
    pub digest: Digest,
    /// Its size.
    pub bytes: u64,
    /// Its world.
    pub world: World,
    /// The label that it was pushed with; `builtin:kv` for that module of any release, and for no other.
    pub label: String,
    /// When it was pushed.
    pub pushed: LogTime,
    /// Whether this node has its compiled artefact ready.
    pub compiled: bool,
}

/// A machine of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineInfo {
    /// Its name.
    pub name: String,
    /// The Raft group that orders its inputs.
    pub group: GroupId,
    /// The module that it runs.
    pub module: Digest,
    /// Its world.
    pub world: World,
    /// When it was created.
    pub created: LogTime,
    /// Fuel of each of its inputs: its setting `input_fuel` if that is known, or the fuel it was created
    /// with.
    pub input_fuel: u64,
    /// The fingerprint of the engine that runs it on this node. Other nodes may have another one.
    pub engine: String,
    /// The most memory of one instance, in bytes, fixed when it was created.
    pub memory_bytes_max: u64,
    /// The state of this node's replica; `None` if it has none.
    pub replica: Option<ReplicaInfo>,
    /// The nodes that have a replica, or will have one.
    pub replicas: Vec<NodeId>,
    /// How many replicas it should have.
    pub replicas_wanted: u32,
    /// Its settings; `None` if they are not known here.
    pub settings: Option<Settings>,
}

impl MachineInfo {
    /// The value of every setting, defaults included; `None` if the settings are not known.
    #[doc(hidden)]
    pub fn settings_in_force(&self) -> Option<Settings> {
        let (settings, mut all) = (self.settings?, Settings::default());
        Setting::all().for_each(|setting| setting.settle(&mut all, setting.in_force(&settings)));
        if self.world == World::Stored {
            all.idempotency_bytes = settings.idempotency_bytes.or(Some(STORED_BYTES_DEFAULT));
        }
        Some(Settings { input_fuel: Some(self.input_fuel), memory_bytes: Some(self.memory_bytes_max), ..all })
    }
}

/// The state of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// The term it knows.
    pub term: Term,
    /// The leader it knows.
    pub leader: Option<NodeId>,
    /// The last applied index.
    pub applied: Index,
    /// The machine's revision.
    pub revision: Revision,
    /// The rolling hash at `applied`.
    pub hash: StateHash,
    /// Why it does not serve, if it does not.
    pub halted: Option<String>,
    /// The size of the machine's state, if that has a limit.
    pub state_bytes: Option<u64>,
    /// The memory that a resident machine has taken. Unknown until the node has applied an input.
    pub memory_bytes: Option<u64>,
    /// How often the node has rewound an instance of a stored machine, since it opened the replica.
    pub rewinds: u64,
    /// How often it needed a fresh instance instead, by the reason.
    pub fresh_instances: std::collections::BTreeMap<String, u64>,
}

/// A comparison of a machine's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The log index of the leader's hash.
    pub index: Index,
    /// Each replica.
    pub replicas: Vec<VerifiedReplica>,
}

/// A replica that was compared with its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedReplica {
    /// Its node.
    pub node: NodeId,
    /// Its applied index and hash, once it has applied the leader's hash and agrees with it; otherwise the
    /// reason why not.
    pub standing: Result<(Index, StateHash), String>,
}

/// A node's request to join a cluster, or to update its addresses there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// Where clients of etcd reach it; empty if it does not serve them.
    pub etcd_address: String,
    /// The version of `statehouse` that it runs.
    pub version: String,
    /// The newest cluster version that it supports; 0 from the first release.
    pub newest_version: u64,
}

/// The response to a node that was admitted to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    /// Its replica of the catalog's group.
    pub replica: ReplicaId,
    /// The other nodes.
    pub contacts: Vec<Contact>,
}

/// The ids and the address of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Its id.
    pub node: NodeId,
    /// Its replica of the catalog's group.
    pub replica: ReplicaId,
    /// Where other nodes reach it.
    pub peer_address: String,
}

/// A cluster that a node can join: through a client of one of its nodes, or through such a node in the same
/// process.
pub trait JoinTarget: Send + Sync {
    /// The id of the cluster.
    fn cluster(&self) -> BoxFuture<'_, Result<u64, Error>>;

    /// Asks the cluster to admit a node. A known node gets the same response again.
    fn introduce(&self, node: JoinRequest) -> BoxFuture<'_, Result<JoinResponse, Error>>;

    /// The nodes of `cluster` that the target can reach, itself included. Empty if it does not answer.
    fn reachable_members(&self, _cluster: u64) -> BoxFuture<'_, Vec<MemberInfo>> {
        Box::pin(async { Vec::new() })
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// Where clients of etcd reach it; empty if it does not serve them.
    pub etcd_address: String,
    /// The version of `statehouse` that it last started with.
    pub version: String,
    /// When it joined.
    pub joined: LogTime,
    /// Whether it votes in the catalog's group, once it has caught up.
    pub voter: bool,
    /// Whether it is being removed from the cluster.
    pub leaving: bool,
    /// Whether it leads the catalog's group, as far as the answering node knows.
    pub leader: bool,
    /// Whether the answering node can reach it.
    pub reachable: bool,
    /// Its zone; empty if it has none.
    pub zone: String,
}

/// The status of a node, for operators.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node's id.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The version of `statehouse`.
    pub version: &'static str,
    /// The fingerprint of the engine that runs machines here; it begins with wasmtime's version.
    pub engine: String,
    /// How long it has been serving.
    pub uptime: Duration,
    /// Its data directory.
    pub data_dir: std::path::PathBuf,
    /// All machines, by name.
    pub machines: Vec<MachineInfo>,
    /// How many modules the catalog holds.
    pub modules: usize,
    /// The formats and rules that the cluster uses.
    pub cluster_version: ClusterVersion,
    /// Machines of `builtin:kv` that run the component of another release.
    pub outdated_machines: Vec<String>,
}

/// A node's report on itself. Nodes also send it to each other: keep the tags.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct NodeReport {
    /// How long it has been serving, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub uptime_ms: u64,
    /// Raft groups of which it has a replica: its machines' and the catalog's.
    #[prost(uint64, tag = "2")]
    pub groups: u64,
    /// Raft groups that it leads.
    #[prost(uint64, tag = "3")]
    pub leading: u64,
    /// Raft groups that are idle and cost nothing.
    #[prost(uint64, tag = "4")]
    pub asleep: u64,
    /// Machines whose replica on it is halted.
    #[prost(uint64, tag = "5")]
    pub halted: u64,
    /// The largest number of entries that one of its replicas has yet to apply.
    #[prost(uint64, tag = "6")]
    pub unapplied: u64,
    /// How far other nodes are behind in the groups that it leads.
    #[prost(message, repeated, tag = "7")]
    pub behind: Vec<Behind>,
    /// The disk use of its data directory.
    #[prost(message, optional, tag = "8")]
    pub disk: Option<DiskUse>,
    /// The results of its health checks.
    #[prost(message, repeated, tag = "9")]
    pub checks: Vec<HealthCheck>,
    /// Its clock, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "10")]
    pub clock_ms: u64,
    /// How far its clock is at least ahead of that of the node that collected the reports; negative: behind.
    #[prost(sint64, tag = "11")]
    pub clock_offset_ms: i64,
}

/// The result of one of a node's health checks. Nodes also send it to each other: keep the tags.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct HealthCheck {
    /// The name of the check.
    #[prost(string, tag = "1")]
    pub name: String,
    /// What is wrong, with the remedy; empty if the check passes.
    #[prost(string, tag = "2")]
    pub problem: String,
    /// Whether requests fail because of the problem. Otherwise it is a warning.
    #[prost(bool, tag = "3")]
    pub fails: bool,
}

impl HealthCheck {
    /// `ok`, `warning` or `failed`.
    pub fn verdict(&self) -> &'static str {
        match self.fails {
            true => "failed",
            false if self.problem.is_empty() => "ok",
            false => "warning",
        }
    }
}

/// How far a node is behind a leader. Nodes also send it to each other: keep the tags.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Behind {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The largest number of entries that one of its replicas lacks, as far as the leader knows.
    #[prost(uint64, tag = "2")]
    pub entries: u64,
}

/// An upgrade of Statehouse, as one node knows it. It is finalized if both versions are equal.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ClusterUpgrade {
    /// The cluster's version.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// The newest one that the node supports.
    #[prost(uint64, tag = "2")]
    pub next_version: u64,
    /// The nodes that run an earlier release or are not connected, each as `NAME (RELEASE)`.
    #[prost(string, repeated, tag = "3")]
    pub awaited_nodes: Vec<String>,
    /// The time until the version rises by itself; `None` while a node is awaited or starting.
    #[prost(uint64, optional, tag = "4")]
    pub hold_left_ms: Option<u64>,
    /// The main features that wait for the next version, in words.
    #[prost(string, repeated, tag = "5")]
    pub waiting_features: Vec<String>,
}

/// The disk use of a data directory, in bytes. Nodes also send it to each other: keep the tags.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct DiskUse {
    /// The log database.
    #[prost(uint64, tag = "1")]
    pub log_bytes: u64,
    /// The state database.
    #[prost(uint64, tag = "2")]
    pub state_bytes: u64,
    /// Snapshots, including those that are being sent or received.
    #[prost(uint64, tag = "3")]
    pub snapshots_bytes: u64,
    /// Modules, and what was compiled from them.
    #[prost(uint64, tag = "4")]
    pub modules_bytes: u64,
    /// Free bytes on the disk; absent if unknown.
    #[prost(uint64, optional, tag = "5")]
    pub free_bytes: Option<u64>,
}

/// The state of a replica in its group's log. Nodes also send it to each other: keep the tags.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ReplicaLog {
    /// The Raft term it knows.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// `leader`, `follower`, `candidate` or `learner`.
    #[prost(string, tag = "2")]
    pub role: String,
    /// The index before the first entry that its log keeps.
    #[prost(uint64, tag = "3")]
    pub start: u64,
    /// The index of the last entry.
    #[prost(uint64, tag = "4")]
    pub last: u64,
    /// The index of the last entry that it knows to be committed.
    #[prost(uint64, tag = "5")]
    pub committed: u64,
    /// The index of the last entry that it has applied.
    #[prost(uint64, tag = "6")]
    pub applied: u64,
    /// Whether its group is idle and costs nothing.
    #[prost(bool, tag = "7")]
    pub asleep: bool,
    /// Why it does not serve, if it does not.
    #[prost(string, optional, tag = "8")]
    pub halted: Option<String>,
}

/// A lease of a machine. Nodes also send it to each other: keep the tags.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LeaseInfo {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The time to live that it was granted, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub ttl_ms: u64,
    /// How long it still lives without a renewal, in milliseconds; 0 if its end is about to enter the log.
    #[prost(uint64, tag = "3")]
    pub remaining_ms: u64,
    /// Whether the machine granted it to itself: then clients cannot renew or revoke it.
    #[prost(bool, tag = "4")]
    pub of_machine: bool,
    /// Whether it is a session.
    #[prost(bool, tag = "5")]
    pub is_session: bool,
    /// A page of the keys that are attached to it, in order. Only if the lease was requested by its id.
    #[prost(bytes = "bytes", repeated, tag = "6")]
    pub keys: Vec<Bytes>,
    /// Whether there are more keys.
    #[prost(bool, tag = "7")]
    pub more_keys: bool,
    /// The user that the session belongs to; empty if there is none, and for other leases.
    #[prost(string, tag = "8")]
    pub owner: String,
}

/// A page of a machine's leases. Nodes also send it to each other: keep the tags.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LeasePage {
    /// The leases, by id.
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<LeaseInfo>,
    /// Whether there are more after the last one.
    #[prost(bool, tag = "2")]
    pub more: bool,
}

/// A node of the cluster, with its own report.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeOverview {
    /// The node, as the answering node knows it.
    pub member: MemberInfo,
    /// Its own report, or why there is none.
    pub report: Result<NodeReport, String>,
}

/// A replica of a machine, with the state of its log.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaReport {
    /// Its node.
    pub node: NodeId,
    /// The state of its log, or why it is unknown.
    pub log: Result<ReplicaLog, String>,
}

/// A module to upload.
#[derive(Clone, Debug)]
pub struct Push {
    /// The sha256 that the client computed of the bytes it sends.
    pub digest: Digest,
    /// A label for people: a file name.
    pub label: String,
    /// The bytes.
    pub bytes: Bytes,
}

//! The records of the catalog, and the commands that change them. Part of the format of the log and the
//! state.

use bytes::Bytes;
use prost::Message;

use super::command::CatalogCommand;
use crate::access;
use crate::error::{Fault, REPAIR};
use crate::id::{Digest, GroupId, NodeId, ReplicaId};
use crate::machine::settings::Settings;

/// A registered module, which every node can run.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ModuleRecord {
    /// The sha256 of the component.
    #[prost(bytes = "vec", tag = "1")]
    pub digest: Vec<u8>,
    /// Its size in bytes.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Whether it keeps its state in its own memory.
    #[prost(bool, tag = "3")]
    pub resident: bool,
    /// The name of the uploaded file, for display.
    #[prost(string, tag = "4")]
    pub label: String,
    /// Log time of the registration.
    #[prost(uint64, tag = "5")]
    pub pushed_ms: u64,
    /// Whether it is the `builtin:kv` of a release, as the registering node found by its digest. Recorded
    /// from cluster version 7 on.
    #[prost(bool, tag = "6")]
    pub is_kv: bool,
}

/// A machine and its replicas.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MachineRecord {
    /// Its name, unique among existing machines.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The Raft group that orders its inputs, never reused.
    #[prost(uint64, tag = "2")]
    pub group: u64,
    /// The module that it runs. Its own log decides: the catalog is notified of upgrades.
    #[prost(bytes = "vec", tag = "3")]
    pub module: Vec<u8>,
    /// The configuration given at its creation, kept until it is ready.
    #[prost(bytes = "bytes", tag = "4")]
    pub configuration: Bytes,
    /// Log time of its creation.
    #[prost(uint64, tag = "5")]
    pub created_ms: u64,
    /// Whether its first input was applied.
    #[prost(bool, tag = "6")]
    pub ready: bool,
    /// Fuel for each input. It affects outcomes, so it is fixed at the creation: replicas use this value,
    /// whatever their own settings are.
    #[prost(uint64, tag = "7")]
    pub input_fuel: u64,
    /// If `memory_bytes_max` is 0, the rules that its inputs run under, as the first release named them: by a
    /// fingerprint of its engine. `wasm::rules` reads it.
    #[prost(string, tag = "8")]
    pub engine: String,
    /// The desired replicas, and those that are being removed. The group's leader changes the membership to
    /// match.
    #[prost(message, repeated, tag = "9")]
    pub replicas: Vec<ReplicaRecord>,
    /// The replicas that its group began with: the membership before the first log entry. Never changes.
    #[prost(uint64, repeated, tag = "10")]
    pub founders: Vec<u64>,
    /// Desired number of replicas. It has fewer while the cluster has fewer nodes.
    #[prost(uint32, tag = "11")]
    pub replicas_wanted: u32,
    /// Its initial settings, kept until it is ready.
    #[prost(message, optional, tag = "12")]
    pub settings: Option<Settings>,
    /// The most memory of one instance, in bytes. 0 if the machine was created while a node ran the first
    /// release: then `engine` has it.
    #[prost(uint64, tag = "13")]
    pub memory_bytes_max: u64,
    /// The user that created it, kept until it is ready. Empty if there is none, and in clusters before
    /// [`ClusterVersion::IDENTITY`](crate::id::ClusterVersion::IDENTITY).
    #[prost(string, tag = "14")]
    pub creator: String,
    /// Whether the node of its only replica is restoring it from a backup. No node opens it meanwhile.
    #[prost(bool, tag = "15")]
    pub restoring: bool,
    /// For a restored machine, the group in which it was created; otherwise 0.
    #[prost(uint64, tag = "16")]
    pub original_group: u64,
}

/// A replica of a machine.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReplicaRecord {
    /// Its id, never reused in the cluster.
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// The node that holds it.
    #[prost(uint64, tag = "2")]
    pub node: u64,
    /// Whether it is being removed from the group. It serves until then.
    #[prost(bool, tag = "3")]
    pub leaving: bool,
}

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeRecord {
    /// The id in its data directory.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Its name, unique among the nodes of the cluster.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its address for other nodes. Empty for a node without sockets, which is alone.
    #[prost(string, tag = "3")]
    pub peer_address: String,
    /// Its address for clients.
    #[prost(string, tag = "4")]
    pub client_address: String,
    /// Its replica of the catalog's group.
    #[prost(uint64, tag = "5")]
    pub replica: u64,
    /// Log time at which it joined.
    #[prost(uint64, tag = "6")]
    pub joined_ms: u64,
    /// Whether it votes in the catalog's group, once it has caught up.
    #[prost(bool, tag = "7")]
    pub voter: bool,
    /// Whether it is being removed from the cluster. It stays until its replicas are removed.
    #[prost(bool, tag = "8")]
    pub leaving: bool,
    /// The version of the program it last started with.
    #[prost(string, tag = "9")]
    pub version: String,
    /// Rollback counter of its data directory, as last reported; 0 if never reported.
    #[prost(uint64, tag = "10")]
    pub age: u64,
    /// Random id of the node's life that reported the counter.
    #[prost(fixed64, tag = "11")]
    pub life: u64,
    /// Its address for etcd clients. Empty if it does not serve them.
    #[prost(string, tag = "12")]
    pub etcd_address: String,
}

impl ModuleRecord {
    /// The module's digest. An error means corruption.
    pub fn digest(&self) -> Result<Digest, Fault> {
        digest_of(&self.digest)
    }
}

impl MachineRecord {
    /// The Raft group that orders the machine's inputs.
    pub fn group(&self) -> GroupId {
        GroupId(self.group)
    }

    /// The group from which the machine's random numbers derive. A restore keeps it, so that the archived log
    /// has the same effects again.
    pub fn seed_group(&self) -> GroupId {
        GroupId(if self.original_group == 0 { self.group } else { self.original_group })
    }

    /// The module that the machine runs, as far as the catalog knows. An error means corruption.
    pub fn module(&self) -> Result<Digest, Fault> {
        digest_of(&self.module)
    }

    /// The machine's replica on a node.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        let found = self.replicas.iter().find(|replica| replica.node == node.0);
        found.map(|replica| ReplicaId(replica.replica))
    }

    /// Number of replicas that are not being removed.
    pub fn staying(&self) -> usize {
        self.replicas.iter().filter(|replica| !replica.leaving).count()
    }
}

impl ReplicaRecord {
    /// The node that holds the replica.
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    /// The replica's id.
    pub fn replica(&self) -> ReplicaId {
        ReplicaId(self.replica)
    }
}

impl NodeRecord {
    /// The node's id.
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    /// The node's replica of the catalog's group.
    pub fn replica(&self) -> ReplicaId {
        ReplicaId(self.replica)
    }
}

pub(super) fn digest_of(bytes: &[u8]) -> Result<Digest, Fault> {
    let damaged = |_| Fault::new(format!("a catalog row is damaged. {REPAIR}"));
    bytes.try_into().map(Digest).map_err(damaged)
}

/// A change to the catalog.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[allow(clippy::large_enum_variant, reason = "changes are rare")]
pub enum Change {
    /// Registers a module that a majority of the nodes has stored. Does nothing if the digest is known.
    #[prost(message, tag = "1")]
    RegisterModule(ModuleRecord),
    /// Creates a machine with this name, module, configuration, settings, fuel, engine and number of
    /// replicas. The catalog fills in the rest and answers with the record.
    #[prost(message, tag = "2")]
    CreateMachine(MachineRecord),
    /// Marks the machine of this group as ready: it has applied its first input.
    #[prost(uint64, tag = "3")]
    MachineReady(u64),
    /// Removes the machine of this group. Does nothing if it was removed already.
    #[prost(uint64, tag = "4")]
    RemoveMachine(u64),
    /// Adds a node with this id, name, addresses and version, or updates a known one. The catalog fills in
    /// the rest and answers with the record.
    #[prost(message, tag = "5")]
    AddNode(NodeRecord),
    /// Starts the removal of this node. Its replicas are replaced on other nodes, if there are any.
    #[prost(uint64, tag = "6")]
    RemoveNode(u64),
    /// Makes this node a voter of the catalog's group.
    #[prost(uint64, tag = "7")]
    PromoteNode(u64),
    /// Records that a group has removed a replica.
    #[prost(message, tag = "8")]
    ReplicaGone(ReplicaGone),
    /// Records that a machine was upgraded.
    #[prost(message, tag = "9")]
    MachineUpgraded(MachineUpgraded),
    /// Raises the cluster's version. Every node supports the new one. Does nothing if it is not higher.
    #[prost(uint64, tag = "10")]
    RaiseVersion(u64),
    /// Changes users and roles. From [`ClusterVersion::USERS`](crate::id::ClusterVersion::USERS) on.
    #[prost(message, tag = "11")]
    Access(access::Change),
    /// Sets the peer address of the node with this id. From
    /// [`ClusterVersion::BACKUPS`](crate::id::ClusterVersion::BACKUPS) on.
    #[prost(message, tag = "12")]
    MoveNode(NodeRecord),
    /// Makes one node the whole cluster. Applied to a stopped node's state, and never in a log.
    #[prost(message, tag = "13")]
    Recover(Survivor),
}

/// The node from which a cluster is recovered.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Survivor {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The groups of the machines whose state it has, in ascending order.
    #[prost(uint64, repeated, tag = "2")]
    pub groups: Vec<u64>,
    /// The digests of the modules that it lacks.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub lost_modules: Vec<Vec<u8>>,
}

/// The module that a machine runs after an upgrade.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MachineUpgraded {
    /// The machine's group.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The sha256 of the component.
    #[prost(bytes = "vec", tag = "2")]
    pub module: Vec<u8>,
}

/// A replica that its group has removed.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReplicaGone {
    /// The group; 0 is the catalog's own.
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The replica.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
}

impl Change {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { change: Some(self), ..CatalogCommand::default() }.to_bytes()
    }
}

/// Why the catalog refused a command. The numbers are part of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum RefusalCode {
    /// The command cannot be decoded, or has an invalid value.
    Malformed = 1,
    /// The name is invalid.
    BadName = 2,
    /// A machine or node with this name exists.
    NameTaken = 3,
    /// There is no such module.
    UnknownModule = 4,
    /// There is no such node.
    UnknownNode = 5,
    /// The node was removed or is being removed. Its id is not accepted again.
    NodeRemoved = 6,
    /// Another node has this address.
    AddressTaken = 7,
    /// The last node cannot be removed.
    LastNode = 8,
    /// The number of voters is at its limit.
    VotersFull = 9,
    /// There is no such user.
    UnknownUser = 10,
    /// There is no such role, or the user does not have it.
    UnknownRole = 11,
    /// Nobody could change the rules any more.
    LastAdministrator = 12,
    /// There are as many users, roles or grants as there may be.
    TooMany = 13,
}

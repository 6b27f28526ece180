//! Configuration of a node.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::config;
use crate::fd_limit;
use crate::memory::Share;
use crate::messages::JoinTarget;
use crate::storage::state::StateSizes;
use crate::tls::TlsFiles;
use crate::wasm::compile::CompileLimits;
use crate::wasm::{Budget, Compiler, EngineSettings, GuestSettings};

/// How a module is compiled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompileIn {
    /// In a separate process, with limits on memory and time. `program` is the `statehouse` binary, or a
    /// program that passes the subcommand `compile-module` to `statehouse::wasm::compile::child`.
    Process(PathBuf),
    /// In this process, without limits: for programs that embed a node and run only trusted modules.
    ThisProcess,
}

/// Limits on what clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest module, in bytes.
    pub module_bytes_max: u64,
    /// Largest command, in bytes.
    pub command_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        let config::Limits { module_bytes_max, command_bytes_max, .. } = config::Limits::default();
        Limits { module_bytes_max, command_bytes_max }
    }
}

/// Addresses for the connections between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Where the node listens for other nodes: `host:port`. With port 0 the system chooses one.
    pub listen: String,
    /// The address for other nodes, if it is not `listen`. Required if the node listens on all addresses of
    /// the computer.
    pub advertise: Option<String>,
}

/// The cluster to join.
#[derive(Clone)]
pub struct Join(pub Arc<dyn JoinTarget>);

impl fmt::Debug for Join {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Join")
    }
}

/// Configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory. Created if it does not exist.
    pub data_dir: PathBuf,
    /// The node's name. A data directory belongs to one name, once a cluster has admitted its node.
    pub name: String,
    /// The node's zone, such as a rack or a data centre. The replicas of a machine go to different zones.
    pub zone: Option<String>,
    /// Begin a new cluster if the data directory is empty. In a cluster of several nodes, set it for one
    /// start only: a node that has lost its disk would begin a second cluster.
    pub bootstrap: bool,
    /// Join a cluster if the data directory is empty.
    pub join: Option<Join>,
    /// Addresses for other nodes. Without them the node runs alone.
    pub peer: Option<PeerConfig>,
    /// The node's certificate for other nodes, and the authorities of theirs. `None`: the connections between
    /// nodes are not encrypted.
    pub peer_tls: Option<TlsFiles>,
    /// With `peer_tls`, the certificates of nodes must have one of these names. Empty: any name is allowed.
    pub peer_names: Vec<String>,
    /// The files with which a server of the program's own serves clients, so that the health checks know when
    /// they expire. Not needed with [`Server`](crate::api::Server), which reports the certificates in use.
    pub client_tls: Option<TlsFiles>,
    /// The address for clients, which other nodes pass on; empty if there is none.
    pub client_address: String,
    /// The address for clients of etcd; empty if there is none.
    pub etcd_address: String,
    /// How modules are compiled.
    pub compile_in: CompileIn,
    /// Limits on what clients send.
    pub limits: Limits,
    /// Threads that apply batches. More are started while slow machines occupy these.
    pub apply_workers: usize,
    /// Flush the state after this many bytes of applied commands. Bounds what a restart replays.
    pub flush_bytes: u64,
    /// Flush the state after this time, if anything was written.
    pub flush_interval_ms: u64,
    /// Take a snapshot of a resident machine after this many entries.
    pub resident_snapshot_entries: u64,
    /// How long a request waits for a leader.
    pub leader_wait_ms: u64,
    /// Bytes of all requests that wait for a leader.
    pub leader_wait_bytes_max: usize,
    /// The time between two Raft ticks. A leader sends a heartbeat every second tick; a follower campaigns
    /// after ten to twenty ticks without one. Must be the same on all nodes.
    pub tick_ms: u64,
    /// Log entries of a machine that are kept for lagging replicas. A replica further behind gets a snapshot.
    pub log_keep_entries: u64,
    /// Approximate limit on the bytes of these entries, for each machine.
    pub log_keep_bytes: u64,
    /// With less free space, commands that grow the state are refused. At most a quarter of the disk applies.
    pub disk_free_bytes_min: u64,
    /// Space that is set aside for a full disk. At most an eighth of the disk applies.
    pub disk_reserve_bytes: u64,
    /// How long a read waits for an index to be applied.
    pub read_wait_ms: u64,
    /// Limit on concurrent watches through this node.
    pub watches_max: usize,
    /// Limit on watches of machines without a replica here. Each keeps a request to another node open.
    pub remote_watches_max: usize,
    /// Bytes of undelivered events of all watches: three quarters in queues, a quarter read from disk. A
    /// watch that finds no room reads from disk, one revision at a time.
    pub watch_queue_bytes_max: usize,
    /// After this time without events, a watch that asked for progress learns up to which revision it is
    /// complete.
    pub watch_progress_ms: u64,
    /// Fuel for one input of machines created here, about one unit for each instruction of the guest.
    /// Recorded with the machine, so existing ones keep theirs.
    pub input_fuel: u64,
    /// Fuel for one query.
    pub query_fuel: u64,
    /// Time for one query.
    pub query_time_ms: u64,
    /// Memory of one instance of machines created here. Recorded with the machine, so existing ones keep
    /// theirs.
    pub memory_bytes_max: usize,
    /// Limit on live instances of all machines. A quarter of them may be kept warm for queries. Each takes 4
    /// GiB of address space: lower it if one process runs many nodes.
    pub instances_max: u32,
    /// Whether used instances are rewound. Fresh ones give the same results more slowly.
    pub rewind: bool,
    /// Memory limit of the process that compiles a module.
    pub compile_memory_bytes_max: u64,
    /// Limit on the processor time of the process that compiles a module.
    pub compile_seconds_max: u64,
}

/// The settings of a start that programs do not give in a [`NodeConfig`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartOptions {
    /// For how long the node runs after an upgrade before the cluster's version may rise.
    pub version_hold: Duration,
    /// Whether a node with a certificate also talks to nodes without one.
    pub is_insecure: bool,
    /// The mark that a new directory gets before any data.
    pub unfinished: Option<&'static str>,
}

impl Default for StartOptions {
    fn default() -> StartOptions {
        StartOptions { version_hold: config::VERSION_HOLD, is_insecure: false, unfinished: None }
    }
}

/// Fuel for the first try of a query, which runs on a network thread: a few milliseconds, which suffice
/// for a page of 20 rows in Python.
pub(super) const SHORT_QUERY_FUEL: u64 = 4_000_000;
/// Time limit of a query's first try, for host calls that cost more than their fuel.
const SHORT_QUERY_TIME: Duration = Duration::from_millis(10);

impl NodeConfig {
    /// A node called `name` in `data_dir`, with defaults for everything else.
    pub fn new(data_dir: impl Into<PathBuf>, name: impl Into<String>) -> NodeConfig {
        let watch_queue_bytes_max = Share::WatchQueues.planned_bytes() as u64;
        let limits = config::Limits { watch_queue_bytes_max, ..config::Limits::default() };
        let guests = config::Guests::default();
        NodeConfig::with_settings(data_dir, name, &limits, &guests, &config::Storage::default())
    }

    /// A node called `name` in `data_dir`, with the settings of a configuration file.
    pub fn with_settings(
        data_dir: impl Into<PathBuf>,
        name: impl Into<String>,
        limits: &config::Limits,
        guests: &config::Guests,
        storage: &config::Storage,
    ) -> NodeConfig {
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        NodeConfig {
            data_dir: data_dir.into(),
            name: name.into(),
            zone: None,
            bootstrap: false,
            join: None,
            peer: None,
            peer_tls: None,
            peer_names: Vec::new(),
            client_tls: None,
            client_address: String::new(),
            etcd_address: String::new(),
            compile_in: CompileIn::ThisProcess,
            limits: Limits {
                module_bytes_max: limits.module_bytes_max,
                command_bytes_max: limits.command_bytes_max,
            },
            apply_workers: guests.apply_threads as usize,
            flush_bytes: storage.flush_bytes,
            flush_interval_ms: storage.flush_interval_ms,
            resident_snapshot_entries: storage.resident_snapshot_entries,
            leader_wait_ms: 10_000,
            leader_wait_bytes_max: Share::Records.planned_bytes().max(2 * to_usize(limits.command_bytes_max)),
            tick_ms: 100,
            log_keep_entries: storage.log_keep_entries,
            log_keep_bytes: storage.log_keep_bytes,
            disk_free_bytes_min: storage.disk_free_bytes_min,
            disk_reserve_bytes: storage.disk_reserve_bytes,
            read_wait_ms: limits.read_wait_ms,
            watches_max: limits.watches_max as usize,
            remote_watches_max: limits.remote_watches_max as usize,
            watch_queue_bytes_max: to_usize(limits.watch_queue_bytes_max),
            watch_progress_ms: limits.watch_progress_ms,
            input_fuel: guests.input_fuel,
            query_fuel: guests.query_fuel,
            query_time_ms: guests.query_time_ms,
            memory_bytes_max: to_usize(guests.memory_bytes_max),
            instances_max: guests.instances_max,
            rewind: guests.rewind == 1,
            compile_memory_bytes_max: guests.compile_memory_bytes_max,
            compile_seconds_max: guests.compile_seconds_max,
        }
    }

    pub(super) fn state_sizes(&self) -> StateSizes {
        // A disk that has just become full must still have room for a flush.
        let room_bytes = usize::try_from(self.disk_free_bytes_min / 4).unwrap_or(usize::MAX);
        let flushed_bytes_max = room_bytes.max(StateSizes::default().write_buffer_bytes);
        StateSizes {
            write_buffer_bytes: Share::StateBuffers.planned_bytes().min(flushed_bytes_max),
            block_cache_bytes: Share::Blocks.planned_bytes(),
            open_files_max: fd_limit::for_state(),
        }
    }

    /// The memory for the answers of repeated queries. It follows a limit on watches that differs from its
    /// default.
    pub(super) fn query_cache_bytes(&self) -> usize {
        match self.watch_queue_bytes_max == Share::WatchQueues.planned_bytes() {
            true => Share::Answers.planned_bytes(),
            false => self.watch_queue_bytes_max.saturating_mul(2),
        }
    }

    pub(super) fn engine_settings(&self) -> EngineSettings {
        EngineSettings {
            memory_bytes_max: self.memory_bytes_max,
            instances_max: self.instances_max,
            query_instances_max: self.instances_max / 4,
            rewinds: self.rewind,
        }
    }

    /// Settings for a machine whose record has these values. The others are local to this node and change no
    /// outcome.
    pub(super) fn guest_settings(&self, input_fuel: u64, memory_bytes_max: usize) -> GuestSettings {
        let query = self.query_budget();
        GuestSettings { input_fuel, memory_bytes_max, query, ..GuestSettings::default() }
    }

    pub(super) fn compiler(&self) -> Compiler {
        match &self.compile_in {
            CompileIn::ThisProcess => Compiler::InProcess,
            CompileIn::Process(program) => Compiler::Process {
                program: program.clone(),
                limits: CompileLimits {
                    memory_bytes_max: self.compile_memory_bytes_max,
                    seconds_max: self.compile_seconds_max,
                },
            },
        }
    }

    pub(super) fn short_query_budget(&self) -> Budget {
        Budget::new(self.query_fuel.min(SHORT_QUERY_FUEL), SHORT_QUERY_TIME)
    }

    pub(super) fn query_budget(&self) -> Budget {
        Budget::new(self.query_fuel, Duration::from_millis(self.query_time_ms))
    }
}

//! A node's metrics, in the Prometheus text format.

mod border;
pub mod functions;
mod live;
mod machines;
mod query_cache;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::encoding::text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use self::border::BorderMetrics;
use self::functions::FunctionMetrics;
use self::live::LiveMetrics;
use self::machines::MachineMetrics;
pub use self::machines::{MachineFigures, MachineUsage};
use self::query_cache::QueryCacheMetrics;
use crate::messages::NodeReport;
use crate::net::NetCounters;
use crate::node::background::DeadTasks;

/// The name and the value of one label.
type Label = [(&'static str, String); 1];

/// A node's metrics. Each is cheap to update from any thread.
pub struct Metrics {
    registry: Mutex<Registry>,
    /// Commands that clients sent.
    pub commands: Counter,
    /// Queries that clients sent.
    pub queries: Counter,
    /// Queries that ran with the full budget.
    pub queries_long: Counter,
    /// Open watches on this node.
    pub watches: Gauge,
    /// Bytes of events that are queued for watches, as of the last scrape.
    pub watch_queue_bytes: Gauge,
    /// Machines in the catalog.
    pub machines: Gauge,
    /// Threads that apply batches, including replaced ones that are still busy.
    pub apply_threads: Gauge,
    /// Flushes of the state.
    pub checkpoints: Counter,
    /// Counts requests whose leader is not on this node.
    pub(super) routed: LeaderWaitCounts,
    /// How long the stages of a request take.
    pub(super) stages: Stages,
    /// Calls of clients that failed, by their gRPC code.
    pub client_errors: Family<Label, Counter>,
    /// The figures behind the health checks.
    pub health: HealthMetrics,
    pub border: BorderMetrics,
    pub live: LiveMetrics,
    /// The reuse of answers.
    pub query_cache: QueryCacheMetrics,
    of_machines: MachineMetrics,
    pub functions: Arc<FunctionMetrics>,
    /// Batches that ran before their commit.
    pub(super) batches_speculated: Counter,
    pub(super) prefetch_trials: Counter,
    /// Writes of the log by the thread of a client's connection.
    pub(super) log_inline_writes: Counter,
    operations_applied: Counter,
    batch_operations: Histogram,
    batch_seconds: Histogram,
    standing: Standing,
    links: Links,
}

/// How long the stages of a request take, in seconds.
#[derive(Clone, Debug)]
pub struct Stages {
    /// From a command's arrival at the node that the client asked to its outcome.
    pub command: Histogram,
    /// From forwarding a command to another node until its answer.
    pub forward: Histogram,
    /// From appending a batch to the leader's log until a majority has it on disk.
    pub commit: Histogram,
    /// From the commit of a batch until a thread begins to apply it.
    pub apply_wait: Histogram,
    /// Finding the read index of a linearizable read.
    pub read_point: Histogram,
    log_write: Histogram,
    log_bytes: Counter,
    /// A moving average of `log_write`, over about 64 writes.
    log_write_ns: Arc<AtomicU64>,
}

impl Default for Stages {
    fn default() -> Stages {
        Stages {
            command: times(),
            forward: times(),
            commit: times(),
            apply_wait: times(),
            read_point: times(),
            log_write: times(),
            log_bytes: Counter::default(),
            log_write_ns: Arc::default(),
        }
    }
}

impl Stages {
    /// Records a synced write to the log.
    pub fn log_written(&self, bytes: usize, took_ns: u64) {
        self.log_bytes.inc_by(bytes as u64);
        self.log_write.observe(seconds(took_ns));
        self.log_write_ns.store((self.recent_log_write_ns() * 63 + took_ns) / 64, Ordering::Relaxed);
    }

    /// How long recent writes to the log took on average.
    pub fn recent_log_write_ns(&self) -> u64 {
        self.log_write_ns.load(Ordering::Relaxed)
    }

    /// The size of all synced writes to the log since the start.
    pub(super) fn logged_bytes(&self) -> u64 {
        self.log_bytes.get()
    }

    fn register(&self, registry: &mut Registry) {
        let Stages { command, forward, commit, apply_wait, read_point, log_write, log_bytes, .. } =
            self.clone();
        let mut stage = |name: &str, help: &str, times: Histogram| {
            registry.register_with_unit(name, help, Unit::Seconds, times);
        };
        stage(
            "command",
            "Time from a command's arrival at the node that the client asked to its outcome",
            command,
        );
        stage("forward", "Time from forwarding a command to another node until its answer", forward);
        stage("log_write", "Time of one write to the log, including the sync", log_write);
        stage("commit", "Time from appending a batch to the log until a majority has it on disk", commit);
        stage("apply_wait", "Time from the commit of a batch until a thread begins to apply it", apply_wait);
        stage("read_point", "Time to find the read index of a linearizable read", read_point);
        registry.register("log_bytes", "Bytes written to the log", log_bytes);
    }
}

/// The figures behind the health checks.
#[derive(Default)]
pub struct HealthMetrics {
    pub leader_known: Gauge,
    pub groups_without_majority: Gauge,
    pub disk_used_percent: Gauge,
    pub disk_full: Gauge,
    pub certificate_expiry: Gauge,
    pub dead_tasks: DeadTasks,
    pub dead_task_count: Gauge,
    pub apply_lag: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub appends_ignored: Counter,
    pub log_write_pending: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub disk_slow: Gauge,
    pub damage: Gauge,
    pub memory_budget_bytes: Gauge,
    pub memory_used_bytes: Gauge,
    pub memory_halvings: Gauge,
    pub memory_part_bytes: Family<Label, Gauge>,
    pub scrubs: Counter,
    pub clock_offset: Gauge<f64, std::sync::atomic::AtomicU64>,
    pub backup_interval: Gauge,
    pub backup_last_success: Gauge,
    pub backup_failures: Counter,
    /// Why the last scheduled backup failed, until one succeeds.
    pub backup_error: Mutex<Option<String>>,
    pub backup_damaged: Gauge,
    pub backup_archived_until: Gauge,
    pub backup_archive_gaps: Counter,
    pub standby_lag: Gauge,
    /// The damage that the last verification of the backups found.
    pub backup_damage: Mutex<Option<String>>,
    /// Why none of the backups can be restored.
    pub backup_loss: Mutex<Option<String>>,
}

impl HealthMetrics {
    fn register(&self, registry: &mut Registry) {
        let mut gauge = |name: &str, help: &str, gauge: &Gauge| registry.register(name, help, gauge.clone());
        gauge("leader_known", "Whether this node can reach a leader of the catalog", &self.leader_known);
        gauge(
            "groups_without_majority",
            "Raft groups of which no majority can be reached",
            &self.groups_without_majority,
        );
        gauge("disk_used_percent", "The used part of the disk", &self.disk_used_percent);
        gauge("memory_budget_bytes", "The node's budget of memory", &self.memory_budget_bytes);
        gauge("memory_used_bytes", "Memory that counts against the budget", &self.memory_used_bytes);
        gauge("memory_halvings", "How often a lack of memory has halved the caches", &self.memory_halvings);
        gauge("disk_full", "Whether the disk is so full that only deletions are accepted", &self.disk_full);
        gauge(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate expires; 0 without TLS",
            &self.certificate_expiry,
        );
        gauge("dead_tasks", "Background tasks that have died since the start", &self.dead_task_count);
        gauge("backup_interval_seconds", "Time between scheduled backups; 0 without", &self.backup_interval);
        gauge(
            "backup_last_success_timestamp_seconds",
            "When the newest backup that this node has seen was finished",
            &self.backup_last_success,
        );
        gauge(
            "backup_damaged_objects",
            "Objects of backups that are damaged or missing",
            &self.backup_damaged,
        );
        gauge(
            "backup_archived_timestamp_seconds",
            "Until when this node has archived the log; 0 if it does not archive",
            &self.backup_archived_until,
        );
        let parts = self.memory_part_bytes.clone();
        registry.register(
            "memory_part_bytes",
            "Memory of each cache and queue, and the `other` memory",
            parts,
        );
        let lag = self.standby_lag.clone();
        registry.register("standby_lag_seconds", "How far a standby is behind; 0 on other nodes", lag);
        let (lag, ignored) = (self.apply_lag.clone(), self.appends_ignored.clone());
        registry.register("apply_lag_seconds", "The longest wait of a committed entry on this node", lag);
        registry.register("appends_ignored", "Appends that followers with a full backlog ignored", ignored);
        let (pending, offset) = (self.log_write_pending.clone(), self.clock_offset.clone());
        registry.register("log_write_pending_seconds", "The age of the unfinished write to the log", pending);
        registry.register("clock_offset_seconds", "How far this clock is ahead of the cluster's", offset);
        registry.register("disk_slow", "1 while the disk is too slow to lead", self.disk_slow.clone());
        registry.register("damage", "1 while damage on the disk is not healed", self.damage.clone());
        registry.register("scrubs", "Complete passes over the checksums on the disk", self.scrubs.clone());
        let gaps = self.backup_archive_gaps.clone();
        registry.register("backup_archive_gaps", "Gaps in the archived log", gaps);
        registry.register("backup_failures", "Scheduled backups that failed", self.backup_failures.clone());
    }
}

/// The node's state, as of the last scrape.
#[derive(Default)]
struct Standing {
    groups: Gauge,
    leading: Gauge,
    asleep: Gauge,
    halted: Gauge,
    unapplied: Gauge,
    disk_bytes: Family<Label, Gauge>,
    disk_free_bytes: Gauge,
}

impl Standing {
    fn register(&self, registry: &mut Registry) {
        let mut gauge = |name: &str, help: &str, gauge: &Gauge| registry.register(name, help, gauge.clone());
        gauge("groups", "Raft groups with a replica here", &self.groups);
        gauge("groups_leading", "Raft groups that this node leads", &self.leading);
        gauge("groups_asleep", "Idle Raft groups, which send no heartbeats", &self.asleep);
        gauge("machines_halted", "Machines whose replica here is halted", &self.halted);
        gauge(
            "entries_unapplied",
            "The largest number of committed entries that a replica has yet to apply",
            &self.unapplied,
        );
        gauge("disk_free_bytes", "Free bytes on the disk", &self.disk_free_bytes);
        registry.register(
            "disk_bytes",
            "Bytes used by each part of the data directory",
            self.disk_bytes.clone(),
        );
    }

    fn set(&self, report: &NodeReport) {
        self.groups.set(report.groups as i64);
        self.leading.set(report.leading as i64);
        self.asleep.set(report.asleep as i64);
        self.halted.set(report.halted as i64);
        self.unapplied.set(report.unapplied as i64);
        let disk = report.disk.unwrap_or_default();
        self.disk_free_bytes.set(disk.free_bytes.unwrap_or_default() as i64);
        let parts = [
            ("log", disk.log_bytes),
            ("state", disk.state_bytes),
            ("snapshots", disk.snapshots_bytes),
            ("modules", disk.modules_bytes),
        ];
        for (part, bytes) in parts {
            self.disk_bytes.get_or_create(&[("part", part.to_owned())]).set(bytes as i64);
        }
    }
}

/// The connections to other nodes, as of the last scrape.
#[derive(Default)]
struct Links {
    connected: Family<Label, Gauge>,
    queued_bytes: Family<Label, Gauge>,
    /// The largest number of entries that a replica on the other node lacks, of the groups led here.
    behind: Family<Label, Gauge>,
    sent_bytes: Family<Label, Counter>,
    received_bytes: Family<Label, Counter>,
    messages_dropped: Family<Label, Counter>,
    snapshots_sent_bytes: Counter,
    snapshots_received_bytes: Counter,
}

impl Links {
    fn register(&self, registry: &mut Registry) {
        let mut gauges = |name: &str, help: &str, family: &Family<Label, Gauge>| {
            registry.register(name, help, family.clone());
        };
        gauges("peer_connected", "Whether a node is connected and not silent", &self.connected);
        gauges("peer_queued_bytes", "Bytes queued for a node", &self.queued_bytes);
        gauges(
            "peer_entries_behind",
            "The largest number of entries that a replica on a node lacks",
            &self.behind,
        );
        let mut counters = |name: &str, help: &str, family: &Family<Label, Counter>| {
            registry.register(name, help, family.clone());
        };
        counters("peer_sent_bytes", "Bytes sent to a node", &self.sent_bytes);
        counters("peer_received_bytes", "Bytes received from a node", &self.received_bytes);
        counters("peer_messages_dropped", "Messages to a node that were dropped", &self.messages_dropped);
        let (sent, received) = (self.snapshots_sent_bytes.clone(), self.snapshots_received_bytes.clone());
        registry.register("bulk_sent_bytes", "Bytes of snapshots and modules sent to nodes", sent);
        registry.register("bulk_received_bytes", "Bytes of snapshots and modules received", received);
    }

    fn set(&self, report: &NodeReport, counters: &NetCounters) {
        self.connected.clear();
        self.queued_bytes.clear();
        self.behind.clear();
        self.sent_bytes.clear();
        self.received_bytes.clear();
        self.messages_dropped.clear();
        for behind in &report.behind {
            self.behind.get_or_create(&[("peer", behind.node.to_string())]).set(behind.entries as i64);
        }
        for link in &counters.peers {
            let peer = [("peer", link.node.to_string())];
            self.connected.get_or_create(&peer).set(i64::from(link.connected && !link.silent));
            self.queued_bytes.get_or_create(&peer).set(link.queued_bytes as i64);
            set_counter(&self.sent_bytes.get_or_create(&peer), link.bytes_sent);
            set_counter(&self.received_bytes.get_or_create(&peer), link.bytes_received);
            set_counter(&self.messages_dropped.get_or_create(&peer), link.messages_dropped);
        }
        set_counter(&self.snapshots_sent_bytes, counters.bulk_sent_bytes);
        set_counter(&self.snapshots_received_bytes, counters.bulk_received_bytes);
    }
}

/// Sets a counter to a value that is counted elsewhere.
fn set_counter(counter: &Counter, count: u64) {
    counter.inner().store(count, Ordering::Relaxed);
}

impl Default for Metrics {
    fn default() -> Metrics {
        let metrics = Metrics {
            registry: Mutex::new(Registry::with_prefix("statehouse")),
            commands: Counter::default(),
            queries: Counter::default(),
            queries_long: Counter::default(),
            watches: Gauge::default(),
            watch_queue_bytes: Gauge::default(),
            machines: Gauge::default(),
            apply_threads: Gauge::default(),
            checkpoints: Counter::default(),
            routed: LeaderWaitCounts::default(),
            stages: Stages::default(),
            client_errors: Family::default(),
            health: HealthMetrics::default(),
            border: BorderMetrics::default(),
            live: LiveMetrics::default(),
            query_cache: QueryCacheMetrics::default(),
            of_machines: MachineMetrics::default(),
            functions: Arc::default(),
            batches_speculated: Counter::default(),
            prefetch_trials: Counter::default(),
            log_inline_writes: Counter::default(),
            operations_applied: Counter::default(),
            batch_operations: Histogram::new(exponential_buckets(1.0, 2.0, 14)),
            batch_seconds: times(),
            standing: Standing::default(),
            links: Links::default(),
        };
        metrics.register();
        metrics
    }
}

impl Metrics {
    fn register(&self) {
        let mut registry = self.registry.lock();
        registry.register("commands", "Commands received", self.commands.clone());
        registry.register("queries", "Queries received", self.queries.clone());
        registry.register("queries_long", "Queries that ran with the full budget", self.queries_long.clone());
        registry.register("watches", "Open watches on this node", self.watches.clone());
        let help = "Bytes of events that are queued for watches";
        registry.register("watch_queue_bytes", help, self.watch_queue_bytes.clone());
        registry.register("machines", "Machines in the catalog", self.machines.clone());
        registry.register("apply_threads", "Threads that apply batches", self.apply_threads.clone());
        registry.register("checkpoints", "Flushes of the state", self.checkpoints.clone());
        let LeaderWaitCounts { held, forwarded, repeated, expired, refused } = self.routed.clone();
        registry.register("requests_held", "Requests that had to wait for a leader", held);
        registry.register("requests_forwarded", "Requests forwarded to another node", forwarded);
        registry.register(
            "requests_repeated",
            "Session commands sent again because their outcome was unknown",
            repeated,
        );
        registry.register("requests_expired", "Requests that found no leader in time", expired);
        registry.register(
            "requests_refused",
            "Requests refused because too many waited for a leader",
            refused,
        );
        registry.register("operations_applied", "Operations applied", self.operations_applied.clone());
        registry.register("batch_operations", "Operations in a batch", self.batch_operations.clone());
        let help = "Batches that a leader ran while it waited for their commit";
        registry.register("batches_speculated", help, self.batches_speculated.clone());
        let help = "Commands that ran once before their turn, to load their rows from a slow disk";
        registry.register("prefetch_trials", help, self.prefetch_trials.clone());
        let help = "Writes of the log by the thread of a lone client's connection";
        registry.register("log_inline_writes", help, self.log_inline_writes.clone());
        let help = "Time to apply a batch, including the state write and the new view";
        registry.register_with_unit("batch_apply", help, Unit::Seconds, self.batch_seconds.clone());
        registry.register("client_errors", "Requests of clients that failed", self.client_errors.clone());
        self.health.register(&mut registry);
        self.border.register(&mut registry);
        self.live.register(&mut registry);
        self.query_cache.register(&mut registry);
        self.of_machines.register(&mut registry);
        registry.register_collector(Box::new(self.functions.clone()));
        self.stages.register(&mut registry);
        self.standing.register(&mut registry);
        self.links.register(&mut registry);
    }

    /// Records an applied batch.
    pub fn batch_applied(&self, operations: usize, took_ns: u64) {
        self.operations_applied.inc_by(operations as u64);
        self.batch_operations.observe(operations as f64);
        self.batch_seconds.observe(seconds(took_ns));
    }

    /// Returns the text for a scrape, with the node's state from `report`, `links` and `machines`.
    pub fn text(&self, report: &NodeReport, links: &NetCounters, machines: Vec<MachineFigures>) -> String {
        // One scrape at a time: each sets the values that it then reads.
        let registry = self.registry.lock();
        self.standing.set(report);
        self.links.set(report, links);
        self.of_machines.set(machines);
        let mut text = String::new();
        text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        text
    }
}

/// Buckets from 20 microseconds to 0.66 seconds, each twice the one before.
fn times() -> Histogram {
    Histogram::new(exponential_buckets(20e-6, 2.0, 16))
}

/// Converts to seconds, the unit that Prometheus expects.
pub fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Counts requests whose leader is not on this node.
#[derive(Clone, Debug, Default)]
pub struct LeaderWaitCounts {
    /// Requests that had to wait.
    pub held: Counter,
    /// Requests that were forwarded to another node.
    pub forwarded: Counter,
    /// Session commands that were sent again because their outcome was unknown.
    pub repeated: Counter,
    /// Requests that found no leader before their deadline.
    pub expired: Counter,
    /// Requests that were refused because too many bytes were waiting already.
    pub refused: Counter,
}

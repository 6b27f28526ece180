//! Status reports of nodes and replicas, for operators. Each node reports on itself; the one that is asked
//! collects the reports of the others.
//!
//! Promises: a node that does not answer in time is listed with an error, and delays the result only until
//! its timeout.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::background;
use super::base::Base;
use super::health::Health;
use super::local_catalog::LocalCatalog;
use super::metrics::{MachineFigures, MachineUsage};
use super::module_cache::ModuleCache;
use super::outbox::delivery::{Deliveries, DestinationTrouble};
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::raft_loop::RaftRequest;
use super::replica::registry::Registry;
use super::replica::sizes::Sizes;
use super::router::Router;
use super::rpc::{RpcMethod, RpcResult};
use super::tables::unconverted_rows;
use crate::catalog::Catalog;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, NodeId};
use crate::machine::versions::Safeguards;
use crate::messages::{Behind, DiskUse, HealthCheck, NodeOverview, NodeReport, ReplicaLog, ReplicaReport};
use crate::raft::{GroupStatus, Role, Survey};
use crate::storage::directory::Directory;

/// Timeout for the report of another node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the parts of a report that read the disk: one that hangs must not delay the rest.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a change of the catalog waits for other nodes to apply it.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two looks at a node.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// Builds this node's reports and metrics, and collects the reports of other nodes.
pub(in crate::node) struct Reports {
    id: NodeId,
    directory: Arc<Directory>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    health: Arc<Health>,
    deliveries: Arc<Deliveries>,
    module_cache: Arc<ModuleCache>,
    sizes: Mutex<Sizes>,
}

impl Reports {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        health: &Arc<Health>,
        deliveries: &Arc<Deliveries>,
    ) -> Reports {
        Reports {
            id: base.id,
            directory: base.directory.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            health: health.clone(),
            deliveries: deliveries.clone(),
            module_cache: base.module_cache.clone(),
            sizes: Mutex::default(),
        }
    }

    /// All nodes of the cluster, by name, each with its own report.
    pub async fn survey(&self) -> Vec<NodeOverview> {
        let asked = self.peers.members().into_iter().map(|member| async move {
            let report = self.report_of(member.node).await.map_err(|why| why.to_string());
            NodeOverview { member, report }
        });
        join_all(asked).await
    }

    /// All replicas of a machine, each with the state of its log as its node reports it.
    pub async fn replicas(&self, machine: &str) -> Result<Vec<ReplicaReport>, Error> {
        let record = self.router.find(machine).await?.record.clone();
        let asked = record.replicas.iter().map(|replica| async {
            let node = replica.node();
            let log = self.replica_log_of(node, record.group()).await.map_err(|why| why.to_string());
            ReplicaReport { node, log }
        });
        Ok(join_all(asked).await)
    }

    async fn report_of(&self, node: NodeId) -> Result<NodeReport, Error> {
        if node == self.id {
            return Ok(self.survey_report().await);
        }
        let wall_ms = || self.context.clock.now().wall_ms;
        let sent_ms = wall_ms();
        match self.ask_for_report(node, RpcMethod::Report(())).await? {
            RpcResult::Report(report) => {
                // The other node read its clock at some time between the request and the response.
                let nearest_ms = report.clock_ms.max(sent_ms).min(wall_ms());
                Ok(NodeReport { clock_offset_ms: report.clock_ms as i64 - nearest_ms as i64, ..report })
            }
            _ => Err(unexpected_response()),
        }
    }

    /// The state of a node's replica in the log of a group.
    pub async fn replica_log_of(&self, node: NodeId, group: GroupId) -> Result<ReplicaLog, Error> {
        if node == self.id {
            return self.replica_log(group).await;
        }
        match self.ask_for_report(node, RpcMethod::ReplicaLog(group.0)).await? {
            RpcResult::ReplicaLog(log) => Ok(log),
            _ => Err(unexpected_response()),
        }
    }

    /// Waits until all nodes have applied the catalog's log up to `index`. Returns the names of the other
    /// nodes that cannot be reached, or are too slow.
    pub async fn wait_catalog_applied(&self, index: Index) -> Result<Vec<String>, Error> {
        self.router.wait_applied(&self.catalog.replica, index).await?;
        let catalog = self.catalog.load_full();
        let others = catalog.nodes.values().filter(|node| node.node() != self.id);
        let late = others.map(|node| async {
            let applied = tokio::time::timeout(APPLY_TIMEOUT, self.wait_applied_at(node.node(), index)).await;
            applied.is_err().then(|| node.name.clone())
        });
        Ok(join_all(late).await.into_iter().flatten().collect())
    }

    /// Waits until a node has applied the catalog's log up to `index`.
    async fn wait_applied_at(&self, node: NodeId, index: Index) {
        loop {
            match self.replica_log_of(node, GroupId::CATALOG).await {
                Ok(log) if log.applied >= index.0 => return,
                Ok(_) | Err(_) => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn ask_for_report(&self, node: NodeId, question: RpcMethod) -> Result<RpcResult, Error> {
        self.router.ask(node, question, REPORT_TIMEOUT).await.map_err(|why| match why {
            Error::NotLeader { .. } => Error::Unavailable("it cannot be reached".into()),
            Error::Unknown(_) => Error::Unavailable("it does not answer".into()),
            why => why,
        })
    }

    /// The report of this node, with the problems of the guards and outboxes of the machines that it leads.
    pub async fn survey_report(&self) -> NodeReport {
        let health = self.health.clone();
        let troubles = self.deliveries.troubles();
        let examine = move || {
            [
                health.guard_problems(),
                health.outbox_problems(),
                destination_problems(troubles),
                health.zone_problems(),
                health.seed_problems(),
                health.heavy_users(),
                health.idempotency_problems(),
                health.access_problems(),
                health.binding_problems(),
                health.hook_problems(),
                health.time_problems(),
                health.upgrade_problems(),
                health.standby_problems(),
            ]
            .concat()
        };
        let examined = background::blocking("examining guards and outboxes", examine);
        let (mut report, problems) =
            tokio::join!(self.report(), tokio::time::timeout(DISK_TIMEOUT, examined));
        let unexamined = |why: String| {
            let problem = format!("the guards and outboxes were not examined ({why}): try again");
            vec![HealthCheck { name: "outboxes".into(), problem, fails: false }]
        };
        let problems = problems.map_err(|_| unexamined("the node is busy, or its disk is slow".into()));
        report.checks.extend(match problems {
            Ok(Ok(problems)) | Err(problems) => problems,
            Ok(Err(fault)) => unexamined(fault.to_string()),
        });
        report
    }

    /// The report of this node.
    pub async fn report(&self) -> NodeReport {
        let (waiter, reply) = oneshot::channel();
        self.context.raft_loop.send(RaftRequest::Survey { waiter });
        // Empty if the node has failed: its raft loop has stopped, and it leads nothing.
        let Survey { groups, omitted, omitted_leaders } = reply.await.unwrap_or_default();
        let leading = groups.iter().filter(|(_, status)| status.standing.role == Role::Leader);
        let unapplied = groups.iter().map(|(_, status)| status.committed.0.saturating_sub(status.applied.0));
        let machines = self.registry.all();
        let replicas = machines.iter().filter_map(|machine| machine.replica());
        NodeReport {
            uptime_ms: self.context.clock.elapsed_ns() / 1_000_000,
            groups: groups.len() as u64 + omitted,
            leading: leading.count() as u64 + omitted_leaders,
            asleep: groups.iter().filter(|(_, status)| !status.awake).count() as u64 + omitted,
            halted: replicas.filter(|replica| replica.halted().is_some()).count() as u64,
            unapplied: unapplied.max().unwrap_or(0),
            behind: behind(&self.catalog.load(), &groups),
            disk: Some(self.disk_use().await),
            checks: self.health.checks(),
            clock_ms: self.context.clock.now().wall_ms,
            clock_offset_ms: 0,
        }
    }

    /// The state of this node's replica in the log of its group.
    pub async fn replica_log(&self, group: GroupId) -> Result<ReplicaLog, Error> {
        let status = self.router.group_status(group).await;
        // Raft also counts the entries that a halted replica skips. The halt is read last, so that the report
        // has every halt up to its index.
        let published = self.registry.replica_of(group).map(|replica| replica.read_state().applied.index);
        let machine = self.registry.by_group(group);
        let halted = machine.and_then(|machine| machine.info().replica).and_then(|replica| replica.halted);
        let halted = halted.or_else(|| self.registry.replica_of(group)?.halted());
        let Some(status) = status else {
            let why = halted.unwrap_or_else(|| "it is not open there yet".into());
            return Err(Error::Unavailable(why));
        };
        Ok(ReplicaLog {
            term: status.standing.term.0,
            role: role(&status).into(),
            start: status.start.0,
            last: status.last.0,
            committed: status.committed.0,
            applied: status.applied.min(published.unwrap_or_default()).0,
            asleep: !status.awake,
            halted,
        })
    }

    /// The figures of each replica on this node, by the name of its machine, the oldest machine first.
    /// Blocks.
    fn machine_usage(&self) -> Vec<MachineFigures> {
        let (context, machines, mut sizes) = (&self.context, self.registry.all(), self.sizes.lock());
        let open = machines
            .iter()
            .filter_map(|it| Some((it.record.group(), &it.record.name, it.open.as_ref().ok()?)));
        let mut open = Vec::from_iter(open);
        open.sort_unstable_by_key(|(group, ..)| *group);
        sizes.begin();
        let figures = open.into_iter().map(|(group, name, open)| {
            let state = open.replica.read_state();
            let state_bytes = sizes.of(group, state.applied.index, || open.file_bytes(context));
            let usage = MachineUsage {
                state_bytes,
                busy_ms: open.replica.busy.lock().total_ms(),
                watches: open.watches.used() as u64,
                ..*open.replica.usage.lock()
            };
            if open.has_nothing_to_report() {
                return (name.clone(), usage, None);
            }
            // A view that cannot be read shows elsewhere.
            let safeguards = Safeguards::read(&*state.view).unwrap_or_default();
            let kept = safeguards.kept_at(state.applied.time.0);
            let (kept_bytes, has_guard_alarm) =
                (kept.map_or(0, |kept| kept.bytes), safeguards.alarm.is_some());
            let unconverted_rows =
                unconverted_rows(&*state.view, state.applied.module, &self.module_cache).unwrap_or_default();
            (
                name.clone(),
                MachineUsage { kept_bytes, has_guard_alarm, unconverted_rows, ..usage },
                open.outbox_status(&state).ok().flatten(),
            )
        });
        figures.collect()
    }

    async fn disk_use(&self) -> DiskUse {
        let directory = &self.directory;
        let (log, state) = (directory.log(), directory.state());
        let (snapshots, modules) = (directory.snapshots(), directory.modules());
        let free_bytes = self.context.state.free_bytes();
        let look = tokio::task::spawn_blocking(move || DiskUse {
            log_bytes: size(&log),
            state_bytes: size(&state),
            snapshots_bytes: size(&snapshots),
            modules_bytes: size(&modules),
            free_bytes,
        });
        match tokio::time::timeout(DISK_TIMEOUT, look).await {
            Ok(Ok(used)) => used,
            Ok(Err(_)) | Err(_) => DiskUse { free_bytes, ..DiskUse::default() },
        }
    }

    /// The node's metrics in the Prometheus text format.
    pub async fn metrics(self: &Arc<Self>) -> String {
        let reports = self.clone();
        let usage = background::blocking("measuring the machines", move || reports.machine_usage());
        let (report, usage) = tokio::join!(self.report(), usage);
        let usage = usage.inspect_err(|why| tracing::error!(%why, "the metrics lack those of machines"));
        let queued = self.context.watch_budget.bytes();
        self.context.metrics.watch_queue_bytes.set(queued as i64);
        let peers = self.context.net.as_ref().map(|net| net.counters()).unwrap_or_default();
        self.health.update_health_metrics();
        let paused = self.deliveries.troubles().into_iter().filter(|it| it.pause.is_some());
        self.context.metrics.border.set_paused(paused.map(|it| it.name));
        self.context.metrics.text(&report, &peers, usage.unwrap_or_default())
    }
}

fn destination_problems(troubles: Vec<DestinationTrouble>) -> Vec<HealthCheck> {
    let mut problems = Vec::new();
    for DestinationTrouble { name, pause, masked } in troubles {
        problems.extend(pause.map(|why| {
            format!(
                "the destination {name} is paused: {why}. Its requests wait, and may reach their deadlines. \
                 `statehouse outbox retry` or a change of the destination ends the pause"
            )
        }));
        if !masked.is_empty() {
            problems.push(format!(
                "responses of the destination {name} contained the value of {}, and were masked. List its \
                 real secrets in `mask`, which may be empty",
                Vec::from_iter(masked).join(", ")
            ));
        }
    }
    problems
        .into_iter()
        .map(|problem| HealthCheck { name: "destinations".into(), problem, fails: false })
        .collect()
}

fn unexpected_response() -> Error {
    Fault::new("it sent an unexpected answer").into()
}

fn role(status: &GroupStatus) -> &'static str {
    match status.standing.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Learner => "learner",
    }
}

/// For each other node, the largest number of entries that one of its replicas lacks, of the groups led here.
fn behind(catalog: &Catalog, groups: &[(GroupId, GroupStatus)]) -> Vec<Behind> {
    let mut most: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (group, status) in groups {
        for (replica, Index(matched)) in &status.matched {
            let Some(node) = catalog.node_of(*group, *replica) else { continue };
            let lacks = status.last.0.saturating_sub(*matched);
            most.entry(node).and_modify(|most| *most = lacks.max(*most)).or_insert(lacks);
        }
    }
    most.into_iter().map(|(node, entries)| Behind { node: node.0, entries }).collect()
}

/// The total size of the files in a directory and below. Files that cannot be read, or are deleted meanwhile,
/// count as 0.
fn size(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() { size(&entry.path()) } else { found.len() })
    });
    bytes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{MachineRecord, NodeRecord, ReplicaRecord};
    use crate::raft::plan::tests::status;

    fn leads(group: GroupId, last: u64, matched: &[(u64, u64)]) -> (GroupId, GroupStatus) {
        (group, GroupStatus { last: Index(last), ..status(&[], &[], matched) })
    }

    #[test]
    fn a_node_is_as_far_behind_as_the_last_of_its_replicas() {
        let mut catalog = Catalog::default();
        for (node, replica) in [(10, 1), (20, 2)] {
            let record = NodeRecord { node, replica, ..NodeRecord::default() };
            catalog.nodes.insert(NodeId(node), record);
        }
        let replicas = [(10, 5), (20, 6), (30, 7)].map(|(node, replica)| ReplicaRecord {
            node,
            replica,
            ..ReplicaRecord::default()
        });
        let record = MachineRecord { group: 3, replicas: replicas.into(), ..MachineRecord::default() };
        catalog.insert_machine(record);
        let groups =
            [leads(GroupId::CATALOG, 9, &[(2, 9)]), leads(GroupId(3), 100, &[(6, 40), (7, 99), (8, 0)])];
        let lagging = behind(&catalog, &groups);
        assert_eq!(lagging, [Behind { node: 20, entries: 60 }, Behind { node: 30, entries: 1 }]);
    }

    #[test]
    fn a_directory_has_the_bytes_of_all_files_below() {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("a"), [0; 10]).unwrap();
        std::fs::create_dir(place.path().join("b")).unwrap();
        std::fs::write(place.path().join("b/c"), [0; 5]).unwrap();
        assert_eq!(size(place.path()), 15);
        assert_eq!(size(&place.path().join("none")), 0);
    }
}

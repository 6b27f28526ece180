//! Runs the balancer's rounds: watches the nodes, builds the planner's picture of the cluster, and begins the
//! planned moves.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Balancer;
use super::loads::{Figures, Sample};
use super::planner::{self, Allowance, Condition, Duty, PlannedMachine, PlannedMove, PlannedNode};
use crate::catalog::{
    BalanceChange, BalanceSettings, Catalog, MachineRecord, NodeUpdate, ReplicaMove, ReplicaMoves,
    ReplicaRecord, STEP_MACHINES_MAX,
};
use crate::error::Error;
use crate::id::{GroupId, NodeId};
use crate::node::background;
use crate::node::requester::Requester;
use crate::node::rpc::{LoadReport, RpcMethod, RpcResult, Transfer, Transfers};

/// Timeout for a node's report, and for its transfers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The least pause after a round in which something moved. Otherwise it is ten times as long.
const PAUSE_MS_MIN: u64 = 500;
/// A round takes time for each machine, so the pause is a millisecond for this many.
const MACHINES_PER_PAUSE_MS: u64 = 20;

/// A node gives or takes this many leaderships in a round for each replica that it may move.
const TRANSFERS_PER_MOVE: usize = 8;
/// Unused bandwidth is saved for at most this long.
const BURST_MS: u64 = 5_000;
/// The most moves in one command of the catalog.
const COMMAND_MOVES_MAX: usize = 2_000;

/// A node as this one sees it: whether it can be reached, whether it is leaving, and its zone.
type NodeSight = (bool, bool, String);

/// The balancer's memory between rounds.
pub struct Rounds {
    balancer: Arc<Balancer>,
    /// Each node, with the time since which it has looked so. All nodes keep this, because any may lead next.
    nodes: BTreeMap<NodeId, (NodeSight, u64)>,
    /// The nodes that this one cannot reach although others can, with the time of the last such report.
    reached_by_others: BTreeMap<NodeId, u64>,
    /// The settings at the last round, and whether the nodes had settled.
    planned_with: Option<(BalanceSettings, bool)>,
    next_round_ms: u64,
    round: usize,
    figures: HashMap<GroupId, Figures>,
    /// The bytes that may begin to move, as of a time. Negative after a large move.
    credit: (i64, u64),
}

impl Rounds {
    pub fn new(balancer: Arc<Balancer>) -> Rounds {
        let (nodes, reached_by_others, planned_with, next_round_ms, round, figures, credit) =
            Default::default();
        Rounds { balancer, nodes, reached_by_others, planned_with, next_round_ms, round, figures, credit }
    }

    /// Looks at the nodes, and runs a round if one is due.
    pub async fn look(&mut self) -> Result<(), Error> {
        self.watch_nodes();
        let settings = self.balancer.catalog.load().balance;
        if !self.balancer.catalog.replica.is_leader() {
            self.figures = HashMap::new();
            return Ok(());
        }
        let now_ms = self.balancer.now_ms();
        let is_settled = self.nodes.values().all(|(_, since_ms)| now_ms >= since_ms + settings.settle_ms());
        let is_new = self.planned_with.replace((settings, is_settled)) != Some((settings, is_settled));
        if self.nodes.len() < 2 || !is_new && now_ms < self.next_round_ms {
            return Ok(());
        }
        let is_active = self.run_round(&settings, is_settled).await?;
        let pause_ms = PAUSE_MS_MIN.max(self.balancer.context.machines() as u64 / MACHINES_PER_PAUSE_MS);
        self.next_round_ms = self.balancer.now_ms() + if is_active { pause_ms } else { 10 * pause_ms };
        Ok(())
    }

    /// Notes the nodes that have changed. A change makes the next round due.
    fn watch_nodes(&mut self) {
        let (now_ms, former) = (self.balancer.now_ms(), std::mem::take(&mut self.nodes));
        for member in self.balancer.peers.members() {
            let sight = (member.reachable, member.leaving, member.zone);
            let since_ms =
                former.get(&member.node).filter(|(seen, _)| *seen == sight).map(|(_, since)| *since);
            self.nodes.insert(member.node, (sight, since_ms.unwrap_or(now_ms)));
        }
        if self.nodes != former {
            self.next_round_ms = 0;
        }
    }

    /// Records in the catalog which nodes have been silent for too long, and which have returned. Most of the
    /// reachable nodes must report the silence, so that one broken link loses no node.
    async fn mark_lost_nodes(
        &mut self,
        settings: &BalanceSettings,
        reports: &BTreeMap<NodeId, LoadReport>,
    ) -> Result<(), Error> {
        let (balancer, now_ms) = (&self.balancer, self.balancer.now_ms());
        let witnesses = self.nodes.values().filter(|((is_reachable, ..), _)| *is_reachable).count();
        self.reached_by_others.retain(|node, _| matches!(self.nodes.get(node), Some(((false, ..), _))));
        for (node, ((is_reachable, ..), since_ms)) in &self.nodes {
            let reaching = reports.values().filter(|report| report.reached.contains(&node.0)).count();
            let is_reached = *is_reachable || 2 * reaching >= witnesses;
            if is_reached && !is_reachable && self.reached_by_others.insert(*node, now_ms).is_none() {
                let node = balancer.catalog.node_name(*node);
                tracing::warn!(node, "cannot reach a node that others reach: check the network to it");
            }
            let silent_since_ms = self.reached_by_others.get(node).unwrap_or(since_ms);
            let is_overdue = now_ms >= silent_since_ms + settings.repair_after_ms()
                && 2 * (reports.len() - reaching) > witnesses;
            let was_lost = balancer.catalog.load().is_lost(*node);
            let is_lost = !is_reached && (was_lost || is_overdue);
            if is_lost == was_lost {
                continue;
            }
            let update = NodeUpdate { node: node.0, zone: None, is_lost: Some(is_lost) };
            balancer.router.change_balance(Requester::NONE, BalanceChange::Node(update)).await?;
            let node = balancer.catalog.node_name(*node);
            match is_lost {
                true => tracing::warn!(node, "a node is lost: its replicas are rebuilt on other nodes"),
                false => tracing::info!(node, "a lost node has returned"),
            }
        }
        Ok(())
    }

    /// Returns whether anything is moving.
    async fn run_round(&mut self, settings: &BalanceSettings, is_settled: bool) -> Result<bool, Error> {
        let reports = if settings.paused() { BTreeMap::new() } else { self.collect_reports().await };
        self.mark_lost_nodes(settings, &reports).await?;
        let (catalog, now_ms) = (self.balancer.catalog.load_full(), self.balancer.now_ms());
        let allowance = self.allowance(settings, is_settled, now_ms);
        let mut figures = std::mem::take(&mut self.figures);
        let plan = move || {
            add_samples(&mut figures, &reports, &catalog, now_ms);
            (Steps::plan(&catalog, &reports, &figures, allowance, now_ms), figures)
        };
        let (steps, figures) = background::blocking("planning moves", plan).await?;
        self.figures = figures;
        self.credit.0 -= steps.bytes as i64;
        let transfers = steps.leader_moves.len();
        let is_planned = transfers + steps.moves.len() > 0;
        if is_planned {
            tracing::info!(leaders = transfers, replicas = steps.moves.len(), "moving leaders and replicas");
        }
        let balancer = &self.balancer;
        let commands =
            steps.moves.chunks(COMMAND_MOVES_MAX).map(|it| BalanceChange::Move(ReplicaMoves(it.into())));
        let continues = steps.is_behind && steps.under_way < STEP_MACHINES_MAX / 2;
        for change in Vec::from_iter(commands.chain(continues.then_some(BalanceChange::Continue(())))) {
            balancer.router.change_balance(Requester::NONE, change).await?;
        }
        balancer.note_leader_moves(&steps.leader_moves);
        let transfer = |(node, transfers)| async move {
            if node == balancer.id {
                balancer.transfer_here(Transfers(transfers)).await;
            } else if let Err(why) =
                balancer.router.ask(node, RpcMethod::Transfers(Transfers(transfers)), ANSWER_TIMEOUT).await
            {
                tracing::debug!(%node, %why, "a node has not transferred its leaderships");
            }
        };
        join_all(steps.transfers.into_iter().map(transfer)).await;
        Ok(is_planned || steps.is_behind || steps.under_way > 0 || self.credit.0 <= 0)
    }

    /// The reports of the nodes that answer.
    async fn collect_reports(&self) -> BTreeMap<NodeId, LoadReport> {
        let balancer = &self.balancer;
        let ask = |node: NodeId| async move {
            if node == balancer.id {
                return Some((node, balancer.load_here().await.ok()?));
            }
            match balancer.router.ask(node, RpcMethod::Load(()), ANSWER_TIMEOUT).await {
                Ok(RpcResult::Load(report)) => Some((node, *report)),
                Ok(_) | Err(_) => None,
            }
        };
        let reachable = self.nodes.iter().filter(|(_, ((is_reachable, ..), _))| *is_reachable);
        join_all(Vec::from_iter(reachable.map(|(node, _)| ask(*node)))).await.into_iter().flatten().collect()
    }

    /// The limits of the next round. Adds the bandwidth since the last one to the credit.
    fn allowance(&mut self, settings: &BalanceSettings, is_settled: bool, now_ms: u64) -> Allowance {
        let bytes_in = |ms: u64| (settings.bytes_per_second().saturating_mul(ms) / 1_000) as i64;
        let bytes = (self.credit.0 + bytes_in(now_ms - self.credit.1)).min(bytes_in(BURST_MS));
        (self.credit, self.round) = ((bytes, now_ms), self.round + 1);
        let moves_max = settings.moves_max() as usize;
        Allowance {
            moves_max,
            transfers_max: TRANSFERS_PER_MOVE * moves_max,
            bytes,
            is_settled,
            round: self.round,
        }
    }
}

fn add_samples(
    figures: &mut HashMap<GroupId, Figures>,
    reports: &BTreeMap<NodeId, LoadReport>,
    catalog: &Catalog,
    at_ms: u64,
) {
    if figures.len() > catalog.machines.len() {
        figures.retain(|group, _| catalog.machine_of(*group).is_some());
    }
    for (&leader, report) in reports {
        for ((group, &work_us), &bytes) in report.groups.iter().zip(&report.work_us).zip(&report.bytes) {
            figures.entry(GroupId(*group)).or_default().add(Sample { leader, at_ms, work_us, bytes });
        }
    }
}

/// The result of a round's planning.
#[derive(Default)]
struct Steps {
    /// By the node that leads now.
    transfers: BTreeMap<NodeId, Vec<Transfer>>,
    /// The same with their reasons.
    leader_moves: Vec<ReplicaMove>,
    moves: Vec<ReplicaMove>,
    /// The size of the replicas in `moves`.
    bytes: u64,
    /// The machines that were moving before.
    under_way: usize,
    /// Whether the catalog has yet to finish the join or the removal of a node.
    is_behind: bool,
}

impl Steps {
    /// Plans a round whose samples were taken at `now_ms`. Without reports nothing moves.
    fn plan(
        catalog: &Catalog,
        reports: &BTreeMap<NodeId, LoadReport>,
        figures: &HashMap<GroupId, Figures>,
        allowance: Allowance,
        now_ms: u64,
    ) -> Steps {
        let picture = Picture::new(catalog, reports);
        let records = Vec::from_iter(catalog.machines.values().filter(|record| record.ready));
        let describe = |record: &MachineRecord| picture.machine(record, figures.get(&record.group()), now_ms);
        let machines = Vec::from_iter(records.iter().map(|record| describe(record)));
        let staying = catalog.nodes.values().filter(|node| !node.leaving).count();
        let is_behind = |(record, machine): (&&Arc<MachineRecord>, &PlannedMachine)| {
            let is_leaving = |node: &usize| picture.nodes[*node].condition == Condition::Leaving;
            let possible = staying.saturating_sub(machine.barred.len()).min(record.replicas_wanted as usize);
            machine.replicas.iter().any(is_leaving) || record.replicas.len() < possible
        };
        let mut steps = Steps {
            under_way: machines.iter().filter(|it| !it.leaving.is_empty() && it.leader.is_some()).count(),
            is_behind: records.iter().zip(&machines).any(is_behind),
            ..Steps::default()
        };
        for PlannedMove { duty, machine, from, to, reason } in
            planner::plan(&picture.nodes, &machines, allowance)
        {
            let (record, from, to) = (records[machine], picture.ids[from], picture.ids[to]);
            let group = record.group;
            let planned = ReplicaMove { group, from: from.0, to: to.0, reason: reason as i32 };
            if duty == Duty::Replica {
                steps.moves.push(planned);
                steps.bytes += machines[machine].bytes;
            } else if let Some(replica) = record.replica_on(to) {
                steps.transfers.entry(from).or_default().push(Transfer { group, to: replica.0 });
                steps.leader_moves.push(planned);
            }
        }
        steps
    }
}

/// Describes the cluster in the planner's terms.
struct Picture<'a> {
    catalog: &'a Catalog,
    /// In ascending order.
    ids: Vec<NodeId>,
    nodes: Vec<PlannedNode>,
    /// The planner's number of each zone: the position of its first node.
    zones: HashMap<&'a str, usize>,
    watched: HashSet<(u64, NodeId)>,
    unfit: HashSet<u64>,
}

impl<'a> Picture<'a> {
    fn new(catalog: &'a Catalog, reports: &BTreeMap<NodeId, LoadReport>) -> Picture<'a> {
        let ids = Vec::from_iter(catalog.nodes.keys().copied());
        let mut zones = HashMap::new();
        let nodes = catalog.nodes.iter().enumerate().map(|(at, (id, record))| {
            let first = catalog.zone_of(*id).map(|zone| *zones.entry(zone).or_insert(at));
            let condition = match reports.get(id) {
                _ if record.leaving => Condition::Leaving,
                Some(report) if report.is_disk_low => Condition::Full,
                Some(_) => Condition::Up,
                None if catalog.is_lost(*id) => Condition::Lost,
                None => Condition::Silent,
            };
            let is_slow = reports.get(id).is_some_and(|report| report.is_slow);
            PlannedNode { zone: first.unwrap_or(at), condition, is_slow }
        });
        let watched =
            reports.iter().flat_map(|(id, it)| it.watched.iter().map(|group| (*group, *id))).collect();
        let unfit = reports.values().flat_map(|report| &report.unfit).copied().collect();
        Picture { catalog, nodes: nodes.collect(), zones, ids, watched, unfit }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.ids.binary_search(&node).ok()
    }

    fn positions(&self, replicas: &[ReplicaRecord], selects: impl Fn(&ReplicaRecord) -> bool) -> Vec<usize> {
        replicas.iter().filter(|it| selects(it)).filter_map(|replica| self.position(replica.node())).collect()
    }

    fn machine(&self, record: &MachineRecord, figures: Option<&Figures>, now_ms: u64) -> PlannedMachine {
        let Figures { last, load, bytes, .. } = figures.copied().unwrap_or_default();
        let leader = Some(last.leader).filter(|_| last.at_ms == now_ms);
        let (pinned, is_unfit) = (self.catalog.pinned(record.group()), self.unfit.contains(&record.group));
        let is_held = |node| is_unfit || pinned == Some(node) || self.watched.contains(&(record.group, node));
        let preferred = self.catalog.preferred_zones(record.group()).iter();
        PlannedMachine {
            replicas: self.positions(&record.replicas, |replica| !replica.leaving),
            leaving: self.positions(&record.replicas, |replica| replica.leaving),
            barred: self.positions(self.catalog.leftovers(record.group()), |_| true),
            held: self.positions(&record.replicas, |replica| is_held(replica.node())),
            leader: leader.and_then(|leader| self.position(leader)),
            preferred_zones: preferred.filter_map(|zone| self.zones.get(zone.as_str()).copied()).collect(),
            is_leader_fixed: is_unfit || pinned == leader,
            load,
            bytes,
        }
    }
}

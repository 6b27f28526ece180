//! The world around the nodes: time, randomness, and the phases of a run: faults, recovery and rest.

use std::collections::{BTreeMap, BTreeSet};

use super::workload::{Tenant, Token};
use crate::entry::GroupLog;
use crate::id::{GroupId, Index, NodeId};
use crate::machine::failed_inputs::FailedInputs;
use crate::raft::config::MultiRaftConfig;
use crate::raft::input::{Input, ProposalId};
use crate::raft::simulation::catalog::{Coming, Lost, first_log};
use crate::raft::simulation::disk::Disk;
use crate::raft::simulation::faults::{Faults, Plot};
use crate::raft::simulation::moves::Moves;
use crate::raft::simulation::network::Network;
use crate::raft::simulation::node::{Life, SimNode};
use crate::raft::simulation::oracle::Oracle;
use crate::raft::simulation::transfer::Transfer;
use crate::raft::simulation::{Bug, Rng};

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now_ms: u64,
    pub(super) ids: Vec<NodeId>,
    pub(super) groups: Vec<GroupId>,
    pub(super) nodes: BTreeMap<NodeId, SimNode>,
    pub(super) network: Network,
    pub(super) transfers: Vec<Transfer>,
    /// When each node last heard from each other one, and whether it has been informed of the silence.
    heard: BTreeMap<(NodeId, NodeId), (u64, bool)>,
    /// Clients are inactive until then.
    pub(super) idle_until_ms: u64,
    /// Clients send commands this many times less often than usual.
    pub(super) command_rarity: u64,
    /// Clients only read at this node until then.
    pub(super) only_read: Option<(NodeId, u64)>,
    /// Planned faults, with their times.
    pub(super) plots: Vec<(u64, Plot)>,
    pub(super) coming: Coming,
    pub(super) moves: Moves,
    pub(super) lost: Option<Lost>,
    /// The log with which every group starts.
    pub(super) first_log: GroupLog,
    pub(super) oracle: Oracle,
    /// The commands that failed in each entry, as the first replica applied it.
    pub(super) failures: BTreeMap<(GroupId, Index), FailedInputs>,
    /// Replicas whose state differs from that in a beacon.
    pub(super) diverged: BTreeSet<(NodeId, GroupId)>,
    /// Whether a state was damaged on purpose.
    pub(super) flipped: bool,
    pub(super) last_id: u64,
    pub(super) config: MultiRaftConfig,
    pub(super) calm: bool,
    /// Whether nearly all faults are plots to replace leaders.
    pub(super) targets_leaders: bool,
    /// How many steps there are between faults, on average: some bugs need many faults at once, others time
    /// to recover.
    pub(super) steps_per_fault: u64,
    pub(super) bug: Option<Bug>,
    pub(super) faults: Faults,
    pub(super) tenant: Option<Box<dyn Tenant>>,
    /// The workload's proposals without an outcome.
    pub(super) tokens: BTreeMap<ProposalId, Token>,
    /// Every output, if `recording`.
    pub(super) record: Vec<String>,
    pub(super) recording: bool,
}

/// The settings of a run. The limits are small enough to be reached.
fn settings(rng: &mut Rng, bug: Option<Bug>) -> MultiRaftConfig {
    MultiRaftConfig {
        batches_in_flight_max: 1 + rng.below(3) as usize,
        batches_unapplied_max: 1 + rng.below(6) as usize,
        batch_operations_max: 1 + rng.below(20) as usize,
        group_held_bytes_max: 2_000 + rng.below(20_000) as usize,
        cache_bytes_max: rng.below(2) as usize * 10_000,
        append_bytes_max: 200 + rng.below(10_000) as usize,
        appends_in_flight_max: 1 + rng.below(8) as usize,
        news_delay_ms: [0, 20, 100][rng.below(3) as usize],
        lag_entries_max: [0, 5, 50][rng.below(3) as usize],
        lag_bytes_max: [0, 1 << 20, 1 << 20][rng.below(3) as usize],
        sleep_after_ticks: [0, 3, 10][rng.below(3) as usize],
        clock_drift_percent_max: [0, 5, 50][rng.below(3) as usize],
        #[cfg(test)]
        bug,
        ..MultiRaftConfig::new(NodeId(0), 0)
    }
}

impl World {
    /// Parking is chosen by the seed itself, so that the kept seeds draw the same numbers.
    pub(super) fn new(seed: u64, bug: Option<Bug>, recording: bool) -> World {
        let mut rng = Rng(seed);
        let size = [1, 1, 2, 3, 3, 3, 5][rng.below(7) as usize];
        let ids: Vec<NodeId> = (1..=size).map(NodeId).collect();
        let groups: Vec<GroupId> = (0..1 + rng.below(3)).map(GroupId).collect();
        let coming = match rng.below(4) {
            0 if size > 2 => Coming::Successors,
            1 | 2 if size > 1 => Coming::Anybody,
            _ => Coming::Nobody,
        };
        let at_first = if coming == Coming::Anybody { 1 + rng.below(size) } else { size };
        let first_log = first_log(&ids[..at_first as usize]);
        let mut oracle = Oracle::default();
        groups.iter().for_each(|&group| oracle.membership(group, Index(0), &first_log.membership.1));
        let mut config = settings(&mut rng, bug);
        if bug.is_none() && seed.is_multiple_of(4) {
            config = MultiRaftConfig {
                crowded_groups: 0,
                #[cfg(test)]
                always_parks: true,
                ..config
            };
        }
        let targets_leaders = size > 2 && rng.one_in(3);
        let steps_per_fault = [8, 25, 100][rng.below(3) as usize];
        let nodes = ids.iter().map(|&id| {
            let node = SimNode {
                drift_permille: rng.drift_permille(config.clock_drift_percent_max),
                wall_offset_ms: rng.below(100_000),
                leaves_staged: bug == Some(Bug::LeaveStaged),
                ..SimNode::new(id, Disk::new(&groups, &first_log))
            };
            (id, node)
        });
        let nodes = nodes.collect();
        World {
            rng,
            now_ms: 1_000_000,
            ids,
            groups,
            nodes,
            network: Network::default(),
            transfers: Vec::new(),
            heard: BTreeMap::new(),
            idle_until_ms: 0,
            command_rarity: 1,
            only_read: None,
            plots: Vec::new(),
            coming,
            moves: Moves::default(),
            lost: None,
            first_log,
            oracle,
            failures: BTreeMap::new(),
            diverged: BTreeSet::new(),
            flipped: false,
            last_id: 0,
            config,
            calm: false,
            targets_leaders,
            steps_per_fault,
            bug,
            faults: Faults::default(),
            tenant: None,
            tokens: BTreeMap::new(),
            record: Vec::new(),
            recording,
        }
    }

    /// Runs the phase with faults.
    pub(super) fn trouble(&mut self, steps: u64) {
        for _ in 0..steps {
            self.step();
        }
    }

    /// Ends all faults and starts all nodes. Then every proposal must get an outcome, and new commands must
    /// succeed.
    pub(super) fn heal(&mut self) {
        self.heal_within(60);
    }

    /// Like [`heal`](World::heal), with another limit on the time that recovery may take.
    pub(super) fn heal_within(&mut self, limit_s: u64) {
        self.calm = true;
        self.network.heal();
        self.plots.clear();
        self.only_read = None;
        for node in self.nodes.values_mut() {
            (node.back_at_ms, node.paused_until_ms, node.slow_until_ms) = (0, 0, 0);
        }
        self.idle_until_ms = 0;
        let (before, last_id) = (self.oracle.acknowledged.len(), self.last_id);
        let committed: Vec<u64> = self.groups.iter().map(|&group| self.oracle.committed(group)).collect();
        self.step_until(limit_s, &format!("no progress within {limit_s} s without faults"), |world| {
            world.settled(last_id, &committed) && world.oracle.acknowledged.len() >= before + 10
        });
        self.faults.count_times("acknowledged", before as u64);
        self.faults.count_times("read answered", self.oracle.reads_answered);
        let made_good = self.nodes.values().map(|node| node.installed_at_start).sum();
        self.faults.count_times("install made good", made_good);
    }

    /// Stops the clients, after which all groups must fall asleep and send nothing. Then a node crashes and
    /// the clients return: the rest of the cluster must serve them.
    pub(super) fn rest_and_wake(&mut self) {
        if self.config.sleep_after_ticks == 0 {
            return;
        }
        self.idle_until_ms = u64::MAX;
        // Entries that crashed leaders left in the logs, membership changes included, are committed or gone
        // by then.
        let end_ms = self.now_ms + 15_000;
        while self.now_ms < end_ms {
            self.step();
        }
        self.close_outsiders();
        self.step_until(60, "still awake after a minute of rest", |world| world.is_quiet());
        self.faults.count("all asleep");
        let quiet_ms = self.now_ms + 10_000;
        while self.now_ms < quiet_ms {
            self.step();
            assert!(self.is_quiet(), "a group woke without a reason: {}", self.describe());
        }
        let victim = self.some_node();
        let back_at_ms = self.now_ms + 10_000 + self.rng.below(10_000);
        self.crash(victim, back_at_ms);
        self.idle_until_ms = 0;
        let before = self.oracle.acknowledged.len();
        self.step_until(60, "no progress within a minute after a crash", |world| {
            world.oracle.acknowledged.len() >= before + 10
        });
    }

    /// Runs until `done`. Panics with the message `failure` if that takes `limit_s` or longer.
    pub(super) fn step_until(&mut self, limit_s: u64, failure: &str, done: impl Fn(&mut World) -> bool) {
        let end_ms = self.now_ms + limit_s * 1_000;
        while !done(self) {
            self.step();
            assert!(self.now_ms < end_ms, "{failure}: {}", self.describe());
        }
    }

    /// Closes replicas that have left their group. They may not know that, and would campaign forever. In a
    /// real cluster the catalog knows, and their nodes close them.
    fn close_outsiders(&mut self) {
        for (&id, &group) in self.ids.iter().flat_map(|id| self.groups.iter().map(move |group| (id, group))) {
            let members = self.oracle.members(group);
            let own = self.nodes[&id].replica().0;
            if !members.voters.contains(&own)
                && !members.learners.contains(&own)
                && let Some(life) = &mut self.nodes.get_mut(&id).unwrap().life
            {
                life.inbox.push(Input::Close(group));
            }
        }
    }

    /// Whether all groups sleep on all nodes, and no message is in flight.
    fn is_quiet(&self) -> bool {
        let awake = |life: &Life| {
            let awake =
                |group: &GroupId| life.multi_raft.group_status(*group).is_some_and(|status| status.awake);
            self.groups.iter().any(awake)
        };
        let all_asleep = self.nodes.values().all(|node| node.life.as_ref().is_some_and(|life| !awake(life)));
        all_asleep && self.network.is_silent()
    }

    /// Informs nodes of each other's silence, as heartbeats between nodes would.
    fn listen(&mut self) {
        const TIMEOUT_MS: u64 = 1_500;
        let awake: Vec<bool> = self.ids.iter().map(|id| self.nodes[id].is_running(self.now_ms)).collect();
        for (&listener, &hears) in self.ids.iter().zip(&awake) {
            for (&speaker, &says) in self.ids.iter().zip(&awake) {
                let heard = self.heard.entry((listener, speaker)).or_insert((self.now_ms, false));
                if hears && says && self.network.carries(speaker, listener, self.now_ms) {
                    *heard = (self.now_ms, false);
                } else if hears && self.now_ms - heard.0 >= TIMEOUT_MS && !heard.1 {
                    heard.1 = true;
                    let life = self.nodes.get_mut(&listener).and_then(|node| node.life.as_mut());
                    life.unwrap().inbox.push(Input::NodeSilent(speaker));
                    self.faults.count("silent node");
                }
            }
        }
    }

    /// The status of every group on every node.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("{} acknowledged, {}", self.oracle.acknowledged.len(), self.faults.describe());
        for (id, node) in &self.nodes {
            let Some(life) = &node.life else { continue };
            for &group in &self.groups {
                text += &format!("\nnode {id}: {:?}", life.multi_raft.group_status(group));
            }
            text += &format!(
                "\n  {} unsynced, {} jobs, open: {:?}",
                life.unsynced.len(),
                life.jobs.len(),
                life.open
            );
        }
        text
    }

    /// Whether every proposal up to `last_id` has an outcome, every member has applied its group up to
    /// `applied`, no membership change is half done, and no lost replica waits for its successor.
    fn settled(&self, last_id: u64, applied: &[u64]) -> bool {
        let done = |node: &SimNode, life: &Life| {
            let mut fates = life.open.keys();
            fates.all(|id| id.0 > last_id)
                && self.groups.iter().zip(applied).all(|(&group, &index)| {
                    let members = self.oracle.members(group);
                    let own = node.replica().0;
                    let member = members.voters.contains(&own) || members.learners.contains(&own);
                    let well = !node.disk.halted.contains(&group) && life.states[&group].applied.0 >= index;
                    members.voters_outgoing.is_empty() && (!member || well)
                })
        };
        let all_done =
            self.nodes.values().all(|node| node.life.as_ref().is_some_and(|life| done(node, life)));
        let tenant_done = self.tenant.as_ref().is_none_or(|tenant| tenant.is_settled());
        self.lost.is_none() && all_done && tenant_done
    }

    pub(super) fn step(&mut self) {
        let elapsed_ms = self.rng.below(20);
        self.now_ms += elapsed_ms;
        self.nodes.values_mut().for_each(|node| node.pass(elapsed_ms));
        if !self.calm {
            self.break_something();
        }
        self.deliver_packets();
        self.move_snapshots();
        self.listen();
        self.replace_lost();
        self.tend_moves();
        self.tend_halted();
        self.tend_short_of_memory();
        for id in self.ids.clone() {
            if self.nodes[&id].life.is_none() && self.nodes[&id].back_at_ms <= self.now_ms {
                self.start(id);
            }
            if self.nodes[&id].is_running(self.now_ms) {
                self.clients_ask(id);
                self.work(id);
                self.call(id);
            }
        }
    }

    fn start(&mut self, id: NodeId) {
        let config = MultiRaftConfig { node: id, seed: self.rng.next(), ..self.config.clone() };
        let replicas = self.replicas();
        let oracle = &self.oracle;
        let node = self.nodes.get_mut(&id).unwrap();
        if self.bug == Some(Bug::ForgetVote) {
            node.disk.logs.values_mut().for_each(|log| log.hard_state.vote = 0);
        }
        if self.bug == Some(Bug::ForgetHalt) {
            node.disk.halted.clear();
        }
        node.start(config, &replicas, |group, index| oracle.stamp_at(group, index));
        let states =
            node.disk.flushed.iter().map(|(group, state)| (*group, state.applied)).collect::<Vec<_>>();
        self.notify_tenant(|tenant| tenant.started(id, &states));
        self.announce(id);
    }

    fn deliver_packets(&mut self) {
        let due = self.network.deliver(self.now_ms);
        self.faults.count_times("lost message", due.lost);
        self.faults.count_times("overtaken message", due.overtaken);
        for packet in due.arrived {
            let (from, out) = (packet.from, packet.out);
            self.queue_input(out.to, Input::Message { from, group: out.group, message: out.message });
        }
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut SimNode {
        self.nodes.get_mut(&id).unwrap()
    }

    /// The process of a node that is running.
    pub(super) fn life(&mut self, id: NodeId) -> &mut Life {
        self.node(id).life.as_mut().expect("the node is up")
    }

    /// Adds an input for a node, if it is running.
    pub(super) fn queue_input(&mut self, node: NodeId, input: Input) {
        if let Some(life) = &mut self.node(node).life {
            life.inbox.push(input);
        }
    }
}

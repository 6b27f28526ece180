//! Measures what idle groups cost: a tick of three nodes, each with a replica of every group.
//!
//! A tick visits only groups that have a deadline, so the rows "asleep" must not grow with the number of
//! groups. At ten ticks a second, a tick of 2 ms would take 2 % of a core. The row "awake" has the cost of
//! 1,000 groups that exchange heartbeats.

use std::collections::VecDeque;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use statehouse::entry::{GroupLog, Membership};
use statehouse::id::{GroupId, Index, LogTime, NodeId, ReplicaId};
use statehouse::raft::{GroupStart, Input, MultiRaft, MultiRaftConfig, Output, PeerOut};
use statehouse::time::Now;

const NODES: u64 = 3;
const SLEEP_AFTER_TICKS: usize = 10;

/// Three nodes with a simulated disk and network that take no time.
struct Cluster {
    multi_rafts: Vec<MultiRaft>,
    groups: u64,
    now: Now,
    packets: VecDeque<(NodeId, PeerOut)>,
}

impl Cluster {
    /// Creates groups that have elected a leader and committed its first entry. The nodes lead in turn.
    fn new(groups: u64, sleep_after_ticks: usize) -> Cluster {
        let config = |node| MultiRaftConfig { sleep_after_ticks, ..MultiRaftConfig::new(NodeId(node), node) };
        let multi_rafts = (1..=NODES).map(|node| MultiRaft::new(config(node))).collect();
        let now = Now { monotonic_ms: 0, wall_ms: 1 };
        let mut cluster = Cluster { multi_rafts, groups, now, packets: VecDeque::new() };
        let voters = (1..=NODES).map(replica).map(|replica| replica.0).collect();
        let membership = Membership { voters, ..Membership::default() };
        for group in (0..groups).map(GroupId) {
            for node in 1..=NODES {
                let start = GroupStart {
                    group,
                    replica: replica(node),
                    log: GroupLog { membership: (Index(0), membership.clone()), ..GroupLog::default() },
                    applied: Index(0),
                    time_floor: LogTime(0),
                    nodes: (1..=NODES).map(|node| (replica(node), NodeId(node))).collect(),
                };
                cluster.give(node, Input::Open(Box::new(start)));
            }
            cluster.give(1 + group.0 % NODES, Input::Campaign { group });
            cluster.settle();
        }
        cluster
    }

    /// Handles one input, and everything that the node's disk and workers report because of it.
    fn give(&mut self, node: u64, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            let mut out = Output::default();
            self.multi_rafts[node as usize - 1].handle(self.now, inputs.drain(..), &mut out);
            let synced = |(group, number)| Input::Persisted { group, number };
            inputs.extend(out.log.iter().map(|write| synced((write.group, write.number))));
            for job in out.apply {
                let last = job.entries.last().expect("a job without a snapshot has entries").index;
                inputs.push(Input::Applied { group: job.group, index: last });
            }
            self.packets.extend(out.messages.into_iter().map(|out| (NodeId(node), out)));
        }
    }

    fn settle(&mut self) {
        while let Some((from, PeerOut { to, group, message })) = self.packets.pop_front() {
            self.give(to.0, Input::Message { from, group, message });
        }
    }

    fn tick(&mut self) {
        self.now.monotonic_ms += 100;
        (1..=NODES).for_each(|node| self.give(node, Input::Tick));
        self.settle();
    }

    fn awake(&self) -> usize {
        let groups = (0..self.groups).map(GroupId);
        let awake =
            |multi_raft: &MultiRaft, group| multi_raft.group_status(group).is_some_and(|status| status.awake);
        groups
            .map(|group| self.multi_rafts.iter().filter(|multi_raft| awake(multi_raft, group)).count())
            .sum()
    }
}

fn replica(node: u64) -> ReplicaId {
    ReplicaId(100 + node)
}

fn tick(c: &mut Criterion) {
    let mut rows = c.benchmark_group("tick of three nodes");
    for groups in [10, 1_000, 10_000] {
        let mut cluster = Cluster::new(groups, SLEEP_AFTER_TICKS);
        (0..5 * SLEEP_AFTER_TICKS).for_each(|_| cluster.tick());
        assert_eq!(cluster.awake(), 0, "all groups are asleep");
        rows.bench_function(BenchmarkId::new("asleep", groups), |bench| bench.iter(|| cluster.tick()));
        assert_eq!(cluster.awake(), 0, "the ticks woke no group");
    }
    let mut cluster = Cluster::new(1_000, 0);
    rows.bench_function(BenchmarkId::new("awake", 1_000), |bench| bench.iter(|| cluster.tick()));
    rows.finish();
}

criterion_group!(benches, tick);
criterion_main!(benches);

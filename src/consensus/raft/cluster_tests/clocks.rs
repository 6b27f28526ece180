//! The time between two terms, and the drift of a leader's clock.

use super::*;
use crate::id::ClusterVersion;
use crate::machine::aging::TimeGap;
use crate::machine::batch::{Act, Batch};
use crate::machine::versions::{VersionAct, VersionStep};

const HOUR_MS: u64 = 3_600_000;

impl Cluster {
    /// A cluster of this version with one batch.
    fn in_version(size: u64, version: ClusterVersion) -> Cluster {
        let mut cluster = Cluster::new(size, size);
        (1..=size).for_each(|node| cluster.give(node, Input::Version(version)));
        cluster.propose(1, 1);
        cluster
    }

    fn pass(&mut self, time_ms: u64) {
        self.now.monotonic_ms += time_ms;
        self.now.wall_ms += time_ms;
    }

    fn hand_over(&mut self, from: u64, to: u64) {
        self.give(from, Input::Transfer { group: G, id: ProposalId(100 + to), to: replica(to) });
        self.settle();
        assert_eq!(self.status(to).standing.role, Role::Leader);
    }

    /// The batches of the first node: the hour of each, and the hour at which it begins if it is a gap.
    fn hours(&self) -> Vec<(u64, Option<u64>)> {
        let entries = self.members[&1].disk.logs[&G].entries.iter().filter(|entry| !entry.data.is_empty());
        let batches = entries.map(|entry| Batch::read(entry.data.clone()).unwrap());
        let gap_hour = |batch: &Batch| {
            let Some(Act::Version(VersionStep { step: Some(VersionAct::Gap(TimeGap { from_ms })), .. })) =
                batch.operations[0].act
            else {
                return None;
            };
            Some(from_ms / HOUR_MS)
        };
        batches.map(|batch| (batch.time_ms / HOUR_MS, gap_hour(&batch))).collect()
    }
}

#[test]
fn idle_time_counts_as_elapsed_however_often_the_leader_changes() {
    let mut cluster = Cluster::in_version(3, ClusterVersion::ELAPSED_TIME);
    for (from, to) in [(1, 2), (2, 3), (3, 1)] {
        cluster.pass(HOUR_MS);
        cluster.hand_over(from, to);
    }
    cluster.propose(1, 2);
    assert_eq!(cluster.hours(), [(0, None), (3, None)]);
}

#[test]
fn a_new_leader_reports_the_time_that_only_the_wall_clock_shows() {
    let with_gap = vec![(0, None), (49, Some(1)), (49, None), (49, None)];
    let without_gap = vec![(0, None), (49, None), (49, None)];
    for (version, hours) in
        [(ClusterVersion::ELAPSED_TIME, with_gap), (ClusterVersion::AGREED_TIME, without_gap)]
    {
        let mut cluster = Cluster::in_version(3, version);
        cluster.pass(HOUR_MS);
        cluster.now.wall_ms += 48 * HOUR_MS;
        cluster.hand_over(1, 2);
        assert_eq!(cluster.hours(), [(0, None)], "an idle machine gets no batch");
        (2..=3).for_each(|id| cluster.propose(2, id));
        assert_eq!(cluster.hours(), hours);
    }
}

#[test]
fn after_a_restart_only_the_time_since_then_counts_as_elapsed() {
    let mut cluster = Cluster::in_version(1, ClusterVersion::ELAPSED_TIME);
    cluster.pass(5 * HOUR_MS);
    cluster.restart(1);
    cluster.give(1, Input::Version(ClusterVersion::ELAPSED_TIME));
    cluster.pass(2 * HOUR_MS);
    cluster.propose(1, 2);
    assert_eq!(cluster.hours(), [(0, None), (7, Some(2)), (7, None)]);
}

#[test]
fn batches_and_reads_leave_out_the_drift() {
    let mut cluster = Cluster::in_version(1, ClusterVersion::ELAPSED_TIME);
    cluster.pass(12 * HOUR_MS);
    cluster.members.get_mut(&1).unwrap().multi_raft.set_drift(HOUR_MS);
    cluster.propose(1, 2);
    cluster.read(1, 1, false);
    assert_eq!(cluster.hours(), [(0, None), (11, None)]);
    assert_eq!(cluster.reads[0].point.as_ref().unwrap().time.0 / HOUR_MS, 11);
}

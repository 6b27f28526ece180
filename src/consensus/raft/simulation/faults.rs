//! Injects faults, and counts them.
//!
//! Everything is counted, because a test whose faults never happen shows nothing.

use std::collections::BTreeMap;

use super::workload::Fate;
use crate::id::{GroupId, NodeId};
use crate::raft::input::Input;
use crate::raft::simulation::Bug;
use crate::raft::simulation::catalog::Coming;
use crate::raft::simulation::world::World;

/// Counts of faults and other events, by name.
#[derive(Default)]
pub(super) struct Faults {
    counts: BTreeMap<&'static str, u64>,
}

/// Events that must all happen in a run over many seeds, in alphabetical order.
const KINDS: [&str; 72] = [
    "acknowledged",
    "all asleep",
    "asleep",
    "beacon agreed",
    "beacon too old",
    "burst of ticks",
    "clock drift",
    "coup by pause",
    "coup by restart",
    "crash",
    "crash before a membership is synced",
    "crash of a halted replica",
    "cut link",
    "cut log",
    "disk lost",
    "doubled message",
    "failing disk",
    "halted",
    "halted leader",
    "install made good",
    "island",
    "isolated node",
    "larger budget asked for",
    "leader change",
    "load from log",
    "lost chunk",
    "lost message",
    "lost proposal",
    "lost write",
    "lull",
    "membership change",
    "membership refused",
    "message after a pause",
    "message held",
    "move by joint change",
    "move of a leader",
    "move waits beside a halted replica",
    "news kept back",
    "out of memory",
    "overtaken message",
    "parked",
    "parked group resumed",
    "passed over",
    "pause",
    "pause between clock and work",
    "read answered",
    "read answered by lease",
    "read by lease asked",
    "replica replaced",
    "reseed that came too late",
    "reseeded",
    "restart",
    "restart of voters",
    "silent node",
    "slow disk",
    "snapshot for a busy node",
    "snapshot for a former replica",
    "snapshot given up",
    "snapshot installed",
    "snapshot staged",
    "snapshot unwanted",
    "snapshot wanted",
    "transfer",
    "transfer and cut",
    "transfer failed",
    "tried again",
    "unknown fate",
    "verdict asked for",
    "verdict obeyed",
    "wall clock jump",
    "write delayed",
    "write synced but not reported",
];

/// The number of choices for a fault. Some faults have more than one.
const FAULTS: u64 = 18;

/// A fault that is planned for later.
pub(super) enum Plot {
    /// Crashes the node, which restarts at once.
    Restart(NodeId),
    /// Isolates the node until this time.
    Isolate(NodeId, u64),
    /// Pauses the node's process until this time.
    Pause(NodeId, u64),
    /// Drops messages from the first node to the second until this time.
    Deafen(NodeId, NodeId, u64),
    /// Lets the node's replica campaign, if it may.
    Campaign(NodeId, GroupId),
}

impl Faults {
    pub(super) fn count(&mut self, kind: &'static str) {
        self.count_times(kind, 1);
    }

    pub(super) fn count_times(&mut self, kind: &'static str, times: u64) {
        if times > 0 {
            *self.counts.entry(kind).or_default() += times;
        }
    }

    pub(super) fn add(&mut self, other: &Faults) {
        other.counts.iter().for_each(|(kind, count)| *self.counts.entry(kind).or_default() += count);
    }

    pub(super) fn assert_all_happened(&self) {
        assert_eq!(self.counts.keys().copied().collect::<Vec<_>>(), KINDS, "{:?}", self.counts);
    }

    pub(super) fn describe(&self) -> String {
        format!("{:?}", self.counts)
    }
}

impl World {
    /// One step of a phase in which everything may fail.
    pub(super) fn break_something(&mut self) {
        self.carry_out_plots();
        if self.targets_leaders {
            return self.plot();
        }
        self.interrupt_installation();
        self.interrupt_change();
        let victim = self.some_node();
        // Lost disks and snapshots in flight are both rare, and would hardly ever coincide.
        if self.coming == Coming::Successors && !self.transfers.is_empty() && self.rng.one_in(100) {
            self.change_members_or_lose_a_disk(victim);
        }
        let long_ms = [300, 2_000, 5_000][self.rng.below(3) as usize];
        let until_ms = self.now_ms + self.rng.below(long_ms);
        match self.rng.below(self.steps_per_fault * FAULTS) {
            0 | 1 if self.nodes[&victim].life.is_some() => self.crash_for_a_while(victim, until_ms),
            2 => self.isolate(victim, until_ms),
            3 => self.cut_link(victim, until_ms),
            4 => self.make_island(until_ms),
            5 => self.pause(victim, until_ms),
            6 => {
                self.node(victim).slow_until_ms = until_ms;
                self.faults.count("slow disk");
            }
            7 => self.fail_disk(victim),
            8 => {
                self.node(victim).wall_offset_ms = self.rng.below(200_000);
                self.faults.count("wall clock jump");
            }
            9 => self.drift(victim),
            10 => {
                let group = self.some_group();
                self.queue_input(victim, Input::Campaign { group });
            }
            11 => self.transfer(),
            12 if self.rng.one_in(3) => {
                self.idle_until_ms = until_ms;
                self.faults.count("lull");
            }
            13 => self.plan_coup(),
            14 => self.halt(victim),
            15..FAULTS => self.change_members_or_lose_a_disk(victim),
            _ => {}
        }
    }

    /// One step of a phase in which nearly everything works, except for plots to replace leaders.
    fn plot(&mut self) {
        if self.only_read.is_some_and(|(_, until_ms)| self.now_ms < until_ms) {
            return;
        }
        match self.rng.below(200) {
            0 => self.plan_coup(),
            1 => self.transfer(),
            2 => {
                let (victim, until_ms) = (self.some_node(), self.now_ms + 3_000);
                self.isolate(victim, until_ms);
            }
            _ => {}
        }
    }

    /// May crash a node after the restart of its log, but before the snapshot is installed: a short moment.
    fn interrupt_installation(&mut self) {
        let staging = self.nodes.values().find(|node| node.life.is_some() && !node.disk.staged.is_empty());
        if let Some(id) = staging.map(|node| node.id)
            && self.rng.one_in(10)
        {
            self.crash(id, self.now_ms);
        }
    }

    /// May crash a node whose state is on disk, but not yet the membership that belongs to it: a short
    /// moment.
    fn interrupt_change(&mut self) {
        let changing = self.nodes.values().find(|node| {
            node.life.as_ref().is_some_and(|life| {
                life.unsynced.iter().any(|write| {
                    let applied = life.states[&write.group].applied;
                    write.membership.as_ref().is_some_and(|(index, _)| *index <= applied)
                })
            })
        });
        if let Some(id) = changing.map(|node| node.id)
            && self.rng.one_in(10)
        {
            self.flush(id);
            self.crash(id, self.now_ms);
            self.faults.count("crash before a membership is synced");
        }
    }

    fn carry_out_plots(&mut self) {
        let now_ms = self.now_ms;
        let due: Vec<_> = self.plots.extract_if(.., |(due_ms, _)| *due_ms <= now_ms).collect();
        for (_, plot) in due {
            match plot {
                Plot::Restart(node) if self.nodes[&node].life.is_some() => {
                    self.faults.count("restart of voters");
                    self.crash(node, now_ms);
                }
                Plot::Restart(_) => {}
                Plot::Isolate(node, until_ms) => self.isolate(node, until_ms),
                Plot::Pause(node, until_ms) => self.pause(node, until_ms),
                Plot::Deafen(from, to, until_ms) => self.network.cut(from, to, until_ms),
                Plot::Campaign(node, group) => self.queue_input(node, Input::Campaign { group }),
            }
        }
    }

    fn crash_for_a_while(&mut self, victim: NodeId, until_ms: u64) {
        if self.rng.one_in(3) {
            self.faults.count("restart");
            self.crash(victim, self.now_ms);
        } else {
            self.crash(victim, until_ms);
        }
    }

    fn isolate(&mut self, victim: NodeId, until_ms: u64) {
        self.network.part(&[victim], &self.ids, until_ms);
        self.faults.count("isolated node");
    }

    fn cut_link(&mut self, from: NodeId, until_ms: u64) {
        let to = self.some_node();
        if to != from {
            self.network.cut(from, to, until_ms);
            self.faults.count("cut link");
        }
    }

    fn make_island(&mut self, until_ms: u64) {
        let island: Vec<NodeId> = self.ids.iter().copied().filter(|_| self.rng.one_in(2)).collect();
        if island.len() > 1 && island.len() < self.ids.len() {
            self.network.part(&island, &self.ids, until_ms);
            self.faults.count("island");
        }
    }

    /// Pauses the process. Inputs that it had already taken are handled after that, with the clocks read
    /// before.
    fn pause(&mut self, victim: NodeId, until_ms: u64) {
        let (now_ms, between) = (self.now_ms, self.rng.one_in(2));
        let node = self.node(victim);
        let now = node.now(now_ms);
        let Some(life) = &mut node.life else { return };
        if between && life.held.is_none() && !life.inbox.is_empty() {
            life.held = Some((now, std::mem::take(&mut life.inbox)));
            self.faults.count("pause between clock and work");
        }
        self.node(victim).paused_until_ms = until_ms;
        self.faults.count("pause");
    }

    /// Fails a write, part of which may be on disk: the node stays down until an operator has intervened.
    fn fail_disk(&mut self, victim: NodeId) {
        let writes = |id: &NodeId| self.nodes[id].life.as_ref().is_some_and(|life| !life.unsynced.is_empty());
        let writing = [victim].into_iter().chain(self.ids.iter().copied()).find(writes);
        if let Some(victim) = writing {
            let back_at_ms = self.now_ms + 2_000 + self.rng.below(5_000);
            self.crash(victim, back_at_ms);
            self.faults.count("failing disk");
        }
    }

    /// Changes the speed of a clock, within the bound that nodes rely on.
    fn drift(&mut self, victim: NodeId) {
        self.node(victim).drift_permille = self.rng.drift_permille(self.config.clock_drift_percent_max);
        self.faults.count("clock drift");
    }

    /// Plans to replace a leader. A rival no longer hears from the leader, but has missed no entry, because
    /// clients only read there. The other voters still hear from the leader, but may forget their promise to
    /// it in a restart or a pause.
    fn plan_coup(&mut self) {
        let Some((leader, group)) = self.some_leader() else { return };
        let rival = self.some_node();
        if rival == leader {
            return;
        }
        let (begin_ms, until_ms) = (self.now_ms + 500, self.now_ms + 4_000);
        self.only_read = Some((leader, until_ms));
        self.plots.push((begin_ms, Plot::Deafen(leader, rival, until_ms)));
        let at_ms = begin_ms + 1_500 + self.rng.below(500);
        let by_pause = self.rng.one_in(2);
        for &other in self.ids.iter().filter(|id| **id != leader && **id != rival) {
            if by_pause {
                self.plots.push((at_ms, Plot::Pause(other, at_ms + 1_300)));
            } else {
                self.plots.push((at_ms, Plot::Restart(other)));
            }
        }
        if !by_pause {
            // So that the leader can neither renew their promise nor learn of its successor.
            self.plots.push((at_ms, Plot::Isolate(leader, until_ms)));
        }
        for late_ms in [0, 300] {
            self.plots.push((at_ms + late_ms + self.rng.below(100), Plot::Campaign(rival, group)));
        }
        self.faults.count(if by_pause { "coup by pause" } else { "coup by restart" });
    }

    /// Crashes the process. Unsynced writes are lost, except for some that the disk had not reported yet.
    pub(super) fn crash(&mut self, id: NodeId, back_at_ms: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let mut life = node.life.take().unwrap();
        node.back_at_ms = back_at_ms;
        self.faults.count("crash");
        let open: Vec<_> = life.open.keys().filter_map(|id| self.tokens.remove(id)).collect();
        self.notify_tenant(|tenant| {
            open.into_iter().for_each(|token| tenant.note_result(token, Fate::Unknown));
            tenant.crashed(id);
        });
        let node = self.nodes.get_mut(&id).unwrap();
        self.faults.count_times("crash of a halted replica", node.disk.halted.len() as u64);
        let kept = self.rng.below(life.unsynced.len() as u64 + 1);
        for write in life.unsynced.drain(..kept as usize) {
            node.disk.sync(write);
            self.faults.count("write synced but not reported");
        }
        self.faults.count_times("lost write", life.unsynced.len() as u64);
        if self.bug == Some(Bug::LoseSynced) {
            node.disk = node.shadow.clone();
        }
    }

    pub(super) fn some_node(&mut self) -> NodeId {
        self.ids[self.rng.below(self.ids.len() as u64) as usize]
    }

    pub(super) fn some_group(&mut self) -> GroupId {
        self.groups[self.rng.below(self.groups.len() as u64) as usize]
    }
}

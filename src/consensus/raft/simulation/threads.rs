//! The threads around a node's Raft core (log, apply, load, tick), and the calls into it.

use super::workload::Fate;
use crate::entry::{Entry, EntryKind};
use crate::id::{GroupId, Index, NodeId};
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::outcome::HostCode;
use crate::machine::verdicts::{Next, Permission};
use crate::raft::input::Input;
use crate::raft::output::{ApplyJob, Output, PeerOut, Role};
use crate::raft::simulation::Bug;
use crate::raft::simulation::node::Stalled;
use crate::raft::simulation::state::{State, overrun_in, verdict};
use crate::raft::simulation::world::World;

impl World {
    /// Lets the node's threads do some of their work: sync, apply, load, flush, tick.
    pub(super) fn work(&mut self, id: NodeId) {
        let (tick_ms, now_ms) = (self.config.tick_ms, self.now_ms);
        let node = self.node(id);
        node.tick(tick_ms);
        let is_slow = node.slow_until_ms > now_ms;
        let inbox = node.life.iter().flat_map(|life| &life.inbox);
        let ticks = inbox.clone().filter(|input| matches!(input, Input::Tick)).count();
        let kept_back = inbox.filter(|input| matches!(input, Input::Due)).count();
        if ticks > 1 {
            self.faults.count("burst of ticks");
        }
        self.faults.count_times("news kept back", kept_back as u64);
        if self.rng.one_in(if is_slow { 60 } else { 2 }) {
            self.sync(id);
        } else if is_slow && !self.life(id).unsynced.is_empty() {
            self.faults.count("write delayed");
        }
        if self.rng.one_in(2) {
            for _ in 0..self.rng.below(self.nodes[&id].life.as_ref().unwrap().jobs.len() as u64 + 1) {
                self.apply(id);
            }
        }
        if self.rng.one_in(4) {
            self.load(id);
        }
        self.ask_for_beacon(id);
        if self.rng.one_in(50) && !is_slow {
            self.flush(id);
        }
        if self.bug == Some(Bug::LoseSynced) && self.rng.one_in(30) {
            let node = self.node(id);
            node.shadow = node.disk.clone();
        }
    }

    /// Syncs some of the writes that the log thread was given.
    fn sync(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let life = node.life.as_mut().unwrap();
        let count = self.rng.below(life.unsynced.len() as u64 + 1);
        for write in life.unsynced.drain(..count as usize) {
            let (group, number) = (write.group, write.number);
            node.disk.sync(write);
            life.inbox.push(Input::Persisted { group, number });
        }
    }

    /// Reads the requested entries from the log.
    fn load(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let life = node.life.as_mut().unwrap();
        for load in life.loads.drain(..) {
            let entries = node.disk.load(load);
            life.inbox.push(Input::Loaded { group: load.group, from: load.from, entries });
            self.faults.count("load from log");
        }
    }

    /// Makes the state database durable, so that the log may be truncated.
    pub(super) fn flush(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        let life = node.life.as_mut().unwrap();
        for (&group, &state) in life.states.iter().filter(|(group, _)| !node.disk.halted.contains(group)) {
            let torn = State { applied: state.applied, ..node.disk.flushed[&group] };
            let whole = self.bug != Some(Bug::TearState);
            node.disk.flushed.insert(group, if whole { state } else { torn });
            let to = Index(state.applied.0.saturating_sub(self.rng.below(20)));
            life.inbox.push(Input::Truncate { group, to });
        }
    }

    /// Does the next job of the apply worker.
    fn apply(&mut self, id: NodeId) {
        let ApplyJob { group, snapshot, entries } = self.life(id).jobs.pop_front().unwrap();
        if let Some(head) = snapshot {
            // The snapshot includes the entries that waited for an exhaustion decision.
            self.pass_over_stalled(id, group);
            self.install(id, group, &head);
            let applied = self.life(id).states[&group].applied;
            self.notify_tenant(|tenant| tenant.installed(id, group, applied));
            self.catch_up(id, group);
        }
        let stalled = self.life(id).stalled.entry(group).or_default();
        entries.into_iter().for_each(|entry| stalled.push(entry));
        self.go_on(id, group);
    }

    /// Applies the waiting entries, up to the first that lacks an exhaustion decision.
    pub(super) fn go_on(&mut self, id: NodeId, group: GroupId) {
        if self.is_halted(id, group) {
            return self.pass_over_stalled(id, group);
        }
        while let Some(entry) = self.life(id).stalled.entry(group).or_default().entries.front().cloned() {
            if let Some(offset) = self.lacks_memory_for(id, &entry) {
                if self.bug != Some(Bug::DenyMemoryAlone) {
                    return self.halt_for_memory(id, group);
                }
                let stalled = self.life(id).stalled.get_mut(&group).unwrap();
                stalled.plans.fail(entry.index, offset, HostCode::Trapped);
            }
            let Some(failed) = self.run_entry(id, group, &entry) else { return };
            self.life(id).stalled.get_mut(&group).unwrap().entries.pop_front();
            let first = self.failures.entry((group, entry.index)).or_insert_with(|| failed.clone());
            assert_eq!(
                *first, failed,
                "{id} at {}: another replica applied it with other outcomes",
                entry.index
            );
            self.apply_entry(id, group, &entry);
        }
        self.life(id).stalled.remove(&group);
    }

    /// Runs the commands of an entry as the real applier does, and returns those that fail. `None` if the log
    /// lacks a decision; then the replica has done what it must to get one.
    fn run_entry(&mut self, id: NodeId, group: GroupId, entry: &Entry) -> Option<FailedInputs> {
        let alone = self.bug == Some(Bug::DecideAlone);
        let life = self.life(id);
        let status = life.multi_raft.group_status(group);
        let leads = status.filter(|status| status.standing.role == Role::Leader);
        let leads = leads.map(|status| status.standing.term);
        let percent = life.cost_percent;
        let Stalled { verdicts, plans, .. } = life.stalled.get_mut(&group).unwrap();
        loop {
            if verdicts.is_awaited() {
                match verdicts.next(leads) {
                    Next::Wait => return None,
                    Next::Propose(wanted) => {
                        self.propose(id, group, |id| verdict(id, wanted));
                        self.faults.count("verdict asked for");
                        return None;
                    }
                    Next::PassOver { index, offset, code } => plans.fail(index, offset, code),
                    Next::Retry { index, budget_factor, one_by_one } => {
                        plans.retry(index, budget_factor, one_by_one);
                    }
                    Next::GiveUp => panic!("a leader applied a command that runs out of every budget"),
                }
            }
            let plan = plans.of(entry.index);
            if let Some(offset) = overrun_in(entry, percent, &plan) {
                match alone {
                    true => plans.fail(entry.index, offset, HostCode::Exhausted),
                    false => {
                        let at = (entry.index, entry.term);
                        verdicts.ran_out(at, offset, HostCode::Exhausted, plan.budget_factor);
                    }
                }
                continue;
            }
            match verdicts.permit(entry.index, leads, false) {
                Permission::Granted => {
                    if verdicts.is_awaited() {
                        verdicts.resolved();
                        self.faults.count("verdict obeyed");
                    }
                    return Some(plan.failed);
                }
                Permission::Propose(wanted) => {
                    self.propose(id, group, |id| verdict(id, wanted));
                    self.faults.count("larger budget asked for");
                    return None;
                }
                Permission::Wait => return None,
            }
        }
    }

    /// Sometimes has the leader of a group send a beacon to a replica that waits for a decision: the leader
    /// may have completed the command, and has no reason to write anything.
    fn ask_for_beacon(&mut self, id: NodeId) {
        let life = self.nodes[&id].life.as_ref().unwrap();
        let is_open = |group: &GroupId| {
            life.multi_raft.group_status(*group).is_some() && !self.has_moved_away(id, *group)
        };
        let mut stalled = life.stalled.iter();
        let waiting = stalled.find(|(group, stalled)| stalled.verdicts.is_awaited() && is_open(group));
        if let Some(group) = waiting.map(|(group, _)| *group)
            && self.rng.one_in(50)
            && let Some(leader) = self.leader_of(group).filter(|leader| *leader != id)
            && !self.is_halted(leader, group)
        {
            self.send_beacon(leader, group);
        }
    }

    fn apply_entry(&mut self, id: NodeId, group: GroupId, entry: &Entry) {
        let life = self.life(id);
        let state = life.states.get_mut(&group).unwrap();
        state.apply(entry);
        let state = *state;
        life.inbox.push(Input::Applied { group, index: state.applied });
        if !self.flipped {
            self.oracle.state(id, group, state);
        }
        self.notify_tenant(|tenant| tenant.applied(id, group, entry.index));
        self.compare(id, group, state, entry);
        self.acknowledge(id, group, entry);
    }

    /// Acknowledges the proposals in an entry that were made on this node.
    fn acknowledge(&mut self, node: NodeId, group: GroupId, entry: &Entry) {
        let key = (group, entry.index, entry.term);
        let life = self.life(node);
        let ids = life.proposed.remove(&key).unwrap_or_default();
        for (offset, id) in ids.into_iter().enumerate() {
            assert_eq!(self.life(node).open.remove(&id), Some(Some(key)), "{id:?}");
            if entry.kind == EntryKind::Membership {
                self.faults.count("membership change");
                continue;
            }
            self.oracle.acknowledge(id, (group, entry.index, offset));
            self.report_fate(id, Fate::Applied(entry.index, offset));
        }
    }

    /// Calls the Raft core of a node, and handles its output.
    pub(super) fn call(&mut self, id: NodeId) {
        let (now, parked) = (self.nodes[&id].now(self.now_ms), self.parked_groups(id));
        let life = self.life(id);
        let held = life.held.take();
        let after_pause = held.is_some();
        let (now, inputs) = held.unwrap_or_else(|| (now, std::mem::take(&mut life.inbox)));
        let opened = |input: &Input| match input {
            Input::Open(start) => Some((start.group, start.applied)),
            _ => None,
        };
        let opened: Vec<(GroupId, Index)> = inputs.iter().filter_map(opened).collect();
        let mut out = Output::default();
        life.multi_raft.handle(now, inputs, &mut out);
        assert!(out.quarantined.is_empty(), "{:?}", out.quarantined);
        if life.multi_raft.holds_messages() {
            self.faults.count("message held");
        }
        let parked_now = self.parked_groups(id);
        self.faults.count_times("parked", parked_now.saturating_sub(parked));
        self.faults.count_times("parked group resumed", parked.saturating_sub(parked_now));
        if after_pause {
            self.faults.count_times("message after a pause", out.messages.len() as u64);
        }
        if self.recording && !out.is_empty() {
            self.record.push(format!("{} {id} {out:?}", self.now_ms));
        }
        self.follow(id, out);
        for (group, applied) in opened {
            if let Some(status) = self.life(id).multi_raft.group_status(group) {
                self.oracle.started_with(group, applied, &status.membership);
            }
        }
    }

    fn parked_groups(&self, id: NodeId) -> u64 {
        if !self.config.parks_among(0) {
            return 0;
        }
        let life = self.nodes[&id].life.as_ref().unwrap();
        self.groups.iter().filter(|group| life.multi_raft.is_parked(**group)).count() as u64
    }

    fn follow(&mut self, id: NodeId, out: Output) {
        for change in &out.roles {
            self.oracle.role(id, change);
            if change.role == Role::Leader {
                self.faults.count("leader change");
                let now_ms = self.now_ms;
                self.notify_tenant(|tenant| tenant.leads(change.group, change.term, now_ms));
            }
        }
        self.note_fates(id, out.proposed, out.refused);
        for transfer in out.transferred {
            self.faults.count("transfer");
            assert_eq!(self.life(id).open.remove(&transfer), Some(None), "a transfer ends once");
        }
        self.note_reads(id, out.reads);
        for write in &out.log {
            if write.truncate.is_some() {
                self.faults.count("cut log");
            }
            if let Some((index, membership)) = &write.membership {
                let before = self.oracle.members(write.group).voters.clone();
                self.oracle.membership(write.group, *index, membership);
                self.moves.assert_checked(write.group, before, self.oracle.members(write.group));
            }
        }
        for (group, index) in out.unwanted {
            self.drop_snapshot(id, group, index);
        }
        let life = self.life(id);
        life.unsynced.extend(out.log);
        life.loads.extend(out.load);
        for job in out.apply {
            self.deliver(id, job);
        }
        for snapshot in out.snapshots {
            self.begin_transfer(id, snapshot);
        }
        for message in out.messages {
            self.send(id, message);
        }
    }

    /// Passes entries to the apply worker, and checks that enough disks hold them.
    fn deliver(&mut self, id: NodeId, job: ApplyJob) {
        if let Some(head) = &job.snapshot
            && self.nodes[&id].disk.logs[&job.group].start.0 == head.index
        {
            self.life(id).delivered.insert(job.group, head.index);
        } else if job.snapshot.is_some() {
            assert!(self.nodes[&id].disk.halted.contains(&job.group), "the log does not begin there");
        }
        for entry in &job.entries {
            let node = self.nodes.get_mut(&id).unwrap();
            let delivered = node.life.as_mut().unwrap().delivered.get_mut(&job.group).unwrap();
            assert_eq!(entry.index, delivered.next(), "jobs follow each other without gaps");
            *delivered = entry.index;
            assert!(node.disk.holds(job.group, entry.index, entry.term), "applied before it is synced here");
            if self.oracle.deliver(job.group, entry) {
                let now_ms = self.now_ms;
                self.notify_tenant(|tenant| tenant.committed(job.group, entry, now_ms));
                let holds = |replica: u64| {
                    let disk = self.disk_of(replica);
                    disk.is_some_and(|disk| disk.holds(job.group, entry.index, entry.term))
                };
                let enough = self.oracle.suffice(job.group, entry.index, holds);
                assert!(enough, "entry {} is applied with too few copies on disk", entry.index);
            }
        }
        self.life(id).jobs.push_back(job);
    }

    /// Sends a message, which may arrive late, twice or never.
    fn send(&mut self, from: NodeId, out: PeerOut) {
        self.oracle.hear(&self.nodes[&from].disk, &out);
        let lost_one_in = if self.targets_leaders { 200 } else { 20 };
        if !self.calm && self.rng.one_in(lost_one_in) {
            self.faults.count("lost message");
            return;
        }
        if !self.calm && self.rng.one_in(30) {
            self.faults.count("doubled message");
            let due_ms = self.now_ms + self.rng.below(500);
            self.network.post(from, out.clone(), due_ms);
        }
        let slow_ms = if self.rng.one_in(20) { 400 } else { 30 };
        let due_ms = self.now_ms + self.rng.below(slow_ms);
        self.network.post(from, out, due_ms);
    }
}

//! Runs many Raft groups on one thread, and isolates a group that fails.
//!
//! A call visits only groups that an input concerns, and a tick only groups that wait for time to pass. If
//! the engine finds a broken invariant, its group is quarantined with the reason, and the other groups are
//! not affected.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::entry::LogWrite;
use crate::id::{GroupId, Index, LogTime, NodeId};
use crate::raft::config::{MultiRaftConfig, StepContext, without_drift};
use crate::raft::early_messages::EarlyMessages;
use crate::raft::group::{CopiedEntries, Group, ParkedGroup, ReceivedSnapshot};
use crate::raft::input::{GroupStart, Input, ProposalId, ReadId};
use crate::raft::output::{GroupStatus, Output, ProposeError, ReadError, ReadReady, SnapshotHead};
use crate::raft::proposals::Proposal;
use crate::raft::wake_queue::{self, WakeQueue};
use crate::time::Now;

/// An idle group is parked after this many ticks.
const PARK_AFTER_TICKS: u64 = 10;

/// A brief survey has the status of at least this many groups.
const SURVEYED_GROUPS: usize = 1_000;

/// The status of a node's groups.
#[derive(Default)]
pub struct Survey {
    pub groups: Vec<(GroupId, GroupStatus)>,
    /// The number of further groups, which sleep and have applied everything, and of those that are led here.
    pub omitted: u64,
    pub omitted_leaders: u64,
}

/// A group that is open, or was until it failed.
enum Slot {
    Open(Box<Group>),
    /// Open, but idle: the next input resumes it.
    Parked(Box<ParkedGroup>),
    Quarantined(Box<str>),
}

/// Hashes without a random key, so that runs are reproducible.
type Groups = HashMap<GroupId, Slot, BuildHasherDefault<DefaultHasher>>;

/// Owns many Raft groups and steps them.
pub struct MultiRaft {
    config: MultiRaftConfig,
    groups: Groups,
    /// Groups to process at the end of this call, each once, in the order of their first input.
    touched: Vec<GroupId>,
    /// Groups that need ticks.
    awake: BTreeSet<GroupId>,
    wake_queue: WakeQueue,
    /// Groups that have become idle, each with the tick at which it is parked if it still is.
    parking: VecDeque<(u64, GroupId)>,
    ticks: u64,
    early_messages: EarlyMessages,
    /// When groups want to be visited, by the monotonic clock.
    deadlines: BTreeSet<(u64, GroupId)>,
    last_write: u64,
    /// Bytes of commands that are not applied yet, of all groups.
    held_bytes: usize,
    drift_ms: u64,
    is_standby: bool,
}

impl MultiRaft {
    /// An instance without groups.
    pub fn new(config: MultiRaftConfig) -> MultiRaft {
        MultiRaft {
            wake_queue: WakeQueue::new(config.election_ticks),
            config,
            groups: Groups::default(),
            touched: Vec::new(),
            awake: BTreeSet::new(),
            parking: VecDeque::new(),
            ticks: 0,
            early_messages: EarlyMessages::default(),
            deadlines: BTreeSet::new(),
            last_write: 0,
            held_bytes: 0,
            drift_ms: 0,
            is_standby: false,
        }
    }

    /// Sets how much of the monotonic time the log clocks leave out, because that clock runs fast. It must
    /// rise more slowly than that time.
    pub fn set_drift(&mut self, drift_ms: u64) {
        self.drift_ms = drift_ms;
    }

    /// Changes the limit on the proposals of all groups. There is always room for two batches.
    pub fn set_held_bytes_max(&mut self, bytes_max: usize) {
        self.config.held_bytes_max = bytes_max.max(2 * self.config.batch_bytes_max);
    }

    /// Sets whether the logs of all groups but the catalog's are [copied](Self::copy) from another cluster.
    /// Those groups do not campaign meanwhile.
    pub fn set_standby(&mut self, is_standby: bool) {
        self.is_standby = is_standby;
    }

    /// Passes entries of another cluster to the groups of a standby, and appends the results to `out`.
    pub fn copy(&mut self, now: Now, copies: impl IntoIterator<Item = CopiedEntries>, out: &mut Output) {
        for copied in copies {
            self.touch(now, copied.group, out, |group, context| group.copy(copied, context));
        }
        self.handle(now, [], out);
    }

    /// Handles what happened since the last call, and appends the results to `out`. Proposals and reads of
    /// one call share batches and rounds.
    pub fn handle(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>, out: &mut Output) {
        for input in inputs {
            self.take_in(now, input, out);
        }
        let mut touched = std::mem::take(&mut self.touched);
        for group in touched.drain(..) {
            self.with(now, group, out, Group::process_ready);
        }
        self.touched = touched;
    }

    fn take_in(&mut self, now: Now, input: Input, out: &mut Output) {
        match input {
            Input::Propose { group, id, operation, bytes, is_private } => {
                self.propose(group, Proposal { id, operation, bytes, is_private }, out)
            }
            Input::Read { group, id, lease } => self.read(now, group, (id, lease), out),
            // A parked group waits for no write.
            Input::Persisted { group, .. } if self.is_parked(group) => {}
            Input::Persisted { group, number } => {
                self.touch(now, group, out, |group, context| group.persisted(number, context));
            }
            Input::Applied { group, index } => {
                self.touch(now, group, out, |group, _| group.applied_to(index))
            }
            Input::Discard { group, to } => {
                self.touch(now, group, out, |group, context| group.discard(to, context))
            }
            Input::Truncate { group, to } => self.truncate(now, group, to, out),
            Input::Message { from, group, message } => {
                self.wake_queue.heard(from);
                match self.groups.contains_key(&group) {
                    true => self.touch(now, group, out, |group, context| group.step(from, message, context)),
                    false => self.early_messages.keep(group, from, message),
                }
            }
            Input::ChangeMembership { group, id, steps } => {
                self.ask(now, group, id, out, |group, context| group.change(id, &steps, context));
            }
            Input::Locate { group, replica, node } => {
                self.touch(now, group, out, |group, _| group.locate(replica, node));
            }
            Input::Transfer { group, id, to } => {
                self.ask(now, group, id, out, |group, context| group.transfer(id, to, context));
            }
            Input::Loaded { group, from, entries } => {
                self.touch(now, group, out, |group, _| group.loaded(from, entries));
            }
            Input::SnapshotSent { group, to, arrived } => {
                self.touch(now, group, out, |group, _| group.snapshot_sent(to, arrived));
            }
            Input::SnapshotReceived { group, from, term, head, time_floor, reseed } => {
                let received = ReceivedSnapshot { from, term, head, time_floor, reseed };
                self.snapshot_received(now, group, received, out);
            }
            Input::Halted { group, halted } => {
                self.touch(now, group, out, |group, _| group.set_halted(halted));
            }
            Input::Campaign { group } => self.touch(now, group, out, Group::campaign),
            Input::Version(version) => self.config.version = self.config.version.max(version),
            Input::NodeSilent(node) => self.node_unreachable(now, node, out),
            Input::Wake(group) => self.with(now, group, out, |group, _| group.wake()),
            Input::Tick => self.tick(now, out),
            Input::Due => self.visit_due(now, out),
            Input::Open(start) => self.open(now, *start, out),
            Input::Close(group) => self.close(group, out),
            Input::Forget(group) => {
                self.close(group, out);
                self.last_write += 1;
                out.log.push(LogWrite {
                    group,
                    number: self.last_write,
                    forget: true,
                    ..LogWrite::default()
                });
            }
        }
    }

    /// Runs `work` on an open group. If it panics, its output is dropped and the group is quarantined.
    fn with(
        &mut self,
        now: Now,
        id: GroupId,
        out: &mut Output,
        work: impl FnOnce(&mut Group, &mut StepContext),
    ) {
        let has_many = self.config.parks_among(self.groups.len());
        let Ok(group) = resumed(&mut self.groups, id, &self.config, out) else { return };
        let held_before = group.held_bytes();
        let mark = Mark::of(out);
        let (last_write, deadlines) = (&mut self.last_write, &mut self.deadlines);
        let is_crowded = self.awake.len() > self.config.crowded_groups;
        let wake_queue = &mut self.wake_queue;
        let mut context = StepContext {
            config: &self.config,
            now,
            drift_ms: self.drift_ms,
            is_standby: self.is_standby,
            is_crowded,
            wake_queue,
            out,
            last_write,
            deadlines,
        };
        // Sound: of a group that panicked half way, only the lists of ids are used again.
        let end = catch_unwind(AssertUnwindSafe(|| work(group, &mut context)));
        match end {
            Ok(()) => {
                self.held_bytes = self.held_bytes - held_before + group.held_bytes();
                if group.needs_ticks() != group.awake {
                    group.awake = !group.awake;
                    let changed = if group.awake { self.awake.insert(id) } else { self.awake.remove(&id) };
                    debug_assert!(changed, "the set of awake groups matches the group");
                }
                if has_many && !group.awake && !std::mem::replace(&mut group.is_parking, true) {
                    self.parking.push_back((self.ticks + PARK_AFTER_TICKS, id));
                }
            }
            Err(panic) => {
                mark.restore(out);
                self.quarantine(id, reason_of(panic.as_ref()), out);
                self.held_bytes -= held_before;
            }
        }
    }

    /// Runs `work` on an open group, and marks the group to be processed at the end of the call.
    fn touch(
        &mut self,
        now: Now,
        id: GroupId,
        out: &mut Output,
        work: impl FnOnce(&mut Group, &mut StepContext),
    ) {
        if let Ok(group) = resumed(&mut self.groups, id, &self.config, out) {
            note(&mut self.touched, group, id);
            self.with(now, id, out, work);
        }
    }

    pub(super) fn is_parked(&self, id: GroupId) -> bool {
        matches!(self.groups.get(&id), Some(Slot::Parked(_)))
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn holds_messages(&self) -> bool {
        self.groups.values().any(|slot| matches!(slot, Slot::Open(group) if group.holds_messages()))
    }

    /// Parks the groups whose time has come. One that has work in progress is queued again when that ends.
    fn park_due(&mut self, out: &mut Output) {
        while let Some((_, id)) = self.parking.pop_front_if(|(due, _)| *due <= self.ticks) {
            let Some(slot) = self.groups.get_mut(&id) else { continue };
            let Slot::Open(group) = slot else { continue };
            group.is_parking = false;
            if group.can_park()
                && let Slot::Open(group) = std::mem::replace(slot, Slot::Quarantined(Box::default()))
            {
                match catch_unwind(AssertUnwindSafe(|| Box::new(group.park(&self.config)))) {
                    Ok(parked) => *slot = Slot::Parked(parked),
                    Err(panic) => self.quarantine(id, reason_of(panic.as_ref()), out),
                }
            }
        }
    }

    fn truncate(&mut self, now: Now, id: GroupId, to: Index, out: &mut Output) {
        let MultiRaft { config, groups, wake_queue, last_write, deadlines, .. } = self;
        let Some(Slot::Parked(parked)) = groups.get_mut(&id) else {
            return self.touch(now, id, out, |group, context| group.truncate(to, context));
        };
        let mut context = StepContext {
            config,
            now,
            drift_ms: self.drift_ms,
            is_standby: self.is_standby,
            is_crowded: false,
            wake_queue,
            out,
            last_write,
            deadlines,
        };
        // Its only output comes last, so a panic leaves none.
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| parked.truncate(to, &mut context))) {
            self.quarantine(id, reason_of(panic.as_ref()), out);
        }
    }

    fn propose(&mut self, id: GroupId, proposal: Proposal, out: &mut Output) {
        let Proposal { id: proposal_id, ref operation, bytes, .. } = proposal;
        let free_bytes = self.config.held_bytes_max.saturating_sub(self.held_bytes);
        let refusal = match resumed(&mut self.groups, id, &self.config, out) {
            Err(reason) => Err(reason.map_or(ProposeError::UnknownGroup, ProposeError::Quarantined)),
            Ok(_) if bytes > free_bytes && !operation.unblocks_machine() => {
                let bytes_max = self.config.held_bytes_max;
                Err(ProposeError::Overloaded { held_bytes: self.held_bytes, bytes_max })
            }
            // No group may hold more than is free. So groups that flood get equal shares, and leave one more.
            Ok(group) if group.held_bytes() > free_bytes && !operation.unblocks_machine() => {
                Err(ProposeError::Overloaded { held_bytes: group.held_bytes(), bytes_max: free_bytes })
            }
            Ok(group) => {
                let before = group.held_bytes();
                note(&mut self.touched, group, id);
                let taken = group.propose(proposal, &self.config);
                self.held_bytes += group.held_bytes() - before;
                taken
            }
        };
        if let Err(error) = refusal {
            out.refused.push((proposal_id, error));
        }
    }

    /// Runs `work` on an open group, or refuses `proposal` if the group is not open.
    fn ask(
        &mut self,
        now: Now,
        id: GroupId,
        proposal: ProposalId,
        out: &mut Output,
        work: impl FnOnce(&mut Group, &mut StepContext),
    ) {
        let refusal = match resumed(&mut self.groups, id, &self.config, out) {
            Err(reason) => reason.map_or(ProposeError::UnknownGroup, ProposeError::Quarantined),
            Ok(_) => return self.touch(now, id, out, work),
        };
        out.refused.push((proposal, refusal));
    }

    fn snapshot_received(&mut self, now: Now, id: GroupId, received: ReceivedSnapshot, out: &mut Output) {
        if resumed(&mut self.groups, id, &self.config, out).is_ok() {
            self.touch(now, id, out, |group, context| group.snapshot_received(received, context));
        } else {
            out.unwanted.push((id, received.head.index));
        }
    }

    fn read(&mut self, now: Now, id: GroupId, (read, lease): (ReadId, bool), out: &mut Output) {
        let refusal = match resumed(&mut self.groups, id, &self.config, out) {
            Err(reason) => reason.map_or(ReadError::UnknownGroup, ReadError::Quarantined),
            Ok(group) if group.reads_waiting() >= self.config.group_reads_max => {
                ReadError::Overloaded { held: group.reads_waiting() }
            }
            Ok(group) => {
                note(&mut self.touched, group, id);
                group.read(read, lease, now);
                return;
            }
        };
        out.reads.push(ReadReady { group: id, ids: vec![read], point: Err(refusal) });
    }

    fn tick(&mut self, now: Now, out: &mut Output) {
        self.ticks += 1;
        self.park_due(out);
        self.early_messages.tick();
        for group in self.wake_queue.tick(self.awake.len()) {
            self.touch(now, group, out, |group, _| group.wake_if_asleep());
        }
        // A copy, because a tick can put a group to sleep and so change the set.
        let awake: Vec<GroupId> = self.awake.iter().copied().collect();
        for group in awake {
            self.touch(now, group, out, Group::tick);
        }
    }

    fn visit_due(&mut self, now: Now, out: &mut Output) {
        while let Some(&(due_ms, group)) = self.deadlines.first()
            && due_ms <= now.monotonic_ms
        {
            self.deadlines.pop_first();
            self.touch(now, group, out, |group, _| group.visited());
        }
    }

    /// Wakes the sleeping groups that have a replica on a silent node. Of many, only those that need another
    /// leader wake: in turn, and the most recently used first.
    fn node_unreachable(&mut self, now: Now, node: NodeId, out: &mut Output) {
        // An idle leader could fall asleep before it next checks its quorum, and then never step down.
        for id in &self.awake {
            if let Some(Slot::Open(group)) = self.groups.get_mut(id)
                && group.has_replica_on(node)
            {
                group.wake();
            }
        }
        let concerned = self.groups.iter().filter_map(|(id, slot)| match slot {
            Slot::Open(group) if !group.awake && group.has_replica_on(node) => {
                Some((Reverse(group.slept_at_ms()), *id, group.is_led_from(node)))
            }
            Slot::Parked(parked) if parked.has_replica_on(node) => {
                Some((Reverse(parked.slept_at_ms()), *id, parked.is_led_from(node)))
            }
            _ => None,
        });
        let mut concerned = Vec::from_iter(concerned);
        if concerned.len() > wake_queue::TICK_GROUPS_MAX {
            concerned.retain(|(_, _, is_orphan)| *is_orphan);
        }
        concerned.sort_unstable();
        for (position, (_, id, _)) in concerned.into_iter().enumerate() {
            if position < wake_queue::TICK_GROUPS_MAX {
                self.with(now, id, out, |group, _| group.wake());
            } else {
                match self.groups.get_mut(&id) {
                    Some(Slot::Parked(parked)) => parked.doubt_leader(&self.config),
                    _ => self.with(now, id, out, |group, _| group.doubt_leader()),
                }
                self.wake_queue.push(id);
            }
        }
    }

    fn open(&mut self, now: Now, start: GroupStart, out: &mut Output) {
        let id = start.group;
        self.close(id, out);
        let mark = Mark::of(out);
        let (last_write, deadlines) = (&mut self.last_write, &mut self.deadlines);
        let is_crowded = self.awake.len() > self.config.crowded_groups;
        let wake_queue = &mut self.wake_queue;
        let mut context = StepContext {
            config: &self.config,
            now,
            drift_ms: self.drift_ms,
            is_standby: self.is_standby,
            is_crowded,
            wake_queue,
            out,
            last_write,
            deadlines,
        };
        let opened = catch_unwind(AssertUnwindSafe(|| Group::open(start, &mut context)))
            .unwrap_or_else(|panic| Err(reason_of(panic.as_ref())));
        match opened {
            Ok(mut group) => {
                if self.config.sleep_after_ticks > 0 && self.awake.len() >= wake_queue::AWAKE_GROUPS_MAX {
                    group.start_asleep();
                    self.wake_queue.push(id);
                }
                self.groups.insert(id, Slot::Open(Box::new(group)));
                let early = self.early_messages.take(id);
                self.touch(now, id, out, |group, context| {
                    early.into_iter().for_each(|(from, message)| group.step(from, message, context));
                });
            }
            Err(reason) => {
                mark.restore(out);
                self.quarantine(id, reason, out);
            }
        }
    }

    fn close(&mut self, id: GroupId, out: &mut Output) {
        self.awake.remove(&id);
        if let Some(Slot::Open(mut group)) = self.groups.remove(&id) {
            self.held_bytes -= group.held_bytes();
            let (never, perhaps) = group.give_up();
            out.refused.extend(never.into_iter().map(|id| (id, ProposeError::UnknownGroup)));
            out.refused.extend(perhaps.into_iter().map(|id| (id, ProposeError::Unknown)));
            refuse_reads(id, group.give_up_reads(), ReadError::UnknownGroup, out);
        }
    }

    fn quarantine(&mut self, id: GroupId, reason: String, out: &mut Output) {
        self.awake.remove(&id);
        let broken = self.groups.insert(id, Slot::Quarantined(reason.as_str().into()));
        if let Some(Slot::Open(mut group)) = broken {
            let (never, perhaps) = group.give_up();
            let refuse = |id| (id, ProposeError::Quarantined(reason.clone()));
            out.refused.extend(never.into_iter().chain(perhaps).map(refuse));
            refuse_reads(id, group.give_up_reads(), ReadError::Quarantined(reason.clone()), out);
        }
        out.quarantined.push((id, reason));
    }

    /// When [`Input::Due`] is needed next, by the monotonic clock. None if nothing waits for it.
    pub fn due_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(due_ms, _)| *due_ms)
    }

    /// The status of a group; none if it is not open.
    pub fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        self.inspect(group, Group::status, ParkedGroup::status)
    }

    /// The status of all groups that are not quarantined.
    pub fn survey(&self) -> Vec<(GroupId, GroupStatus)> {
        let open = |(id, slot): (&GroupId, &Slot)| match slot {
            Slot::Open(group) => Some((*id, group.status())),
            Slot::Parked(parked) => Some((*id, parked.status())),
            Slot::Quarantined(_) => None,
        };
        self.groups.iter().filter_map(open).collect()
    }

    /// The same, but only counts most of the parked groups in which no replica is known to lag.
    pub fn brief_survey(&self) -> Survey {
        let mut survey = Survey::default();
        for (id, slot) in &self.groups {
            match slot {
                Slot::Parked(parked) if survey.groups.len() >= SURVEYED_GROUPS && !parked.has_lag() => {
                    survey.omitted += 1;
                    survey.omitted_leaders += u64::from(parked.leads());
                }
                Slot::Parked(parked) => survey.groups.push((*id, parked.status())),
                Slot::Open(group) => survey.groups.push((*id, group.status())),
                Slot::Quarantined(_) => {}
            }
        }
        survey
    }

    /// The log time of a group that this node leads: the timestamp that a batch would get now.
    pub fn log_time(&self, now: Now, group: GroupId) -> Option<LogTime> {
        let now = without_drift(now, self.drift_ms);
        self.inspect(group, |group| group.log_time(now), |parked| parked.log_time(now))?
    }

    /// The last index of a group reported as applied.
    pub fn applied(&self, group: GroupId) -> Option<Index> {
        self.inspect(group, Group::applied, ParkedGroup::applied)
    }

    /// The metadata for a snapshot of a group's state at this index. None if the index is not applied here,
    /// or the log begins after it. Fix the state first: the membership may be newer than the state, not
    /// older.
    pub fn snapshot_head(&self, group: GroupId, index: Index) -> Option<SnapshotHead> {
        self.inspect(group, |group| group.snapshot_head(index), |parked| parked.snapshot_head(index))?
    }

    /// Bytes of commands that are not applied yet, of all groups.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Reads an open group, and leaves it parked if it is.
    fn inspect<T>(
        &self,
        id: GroupId,
        of_running: impl FnOnce(&Group) -> T,
        of_parked: impl FnOnce(&ParkedGroup) -> T,
    ) -> Option<T> {
        match self.groups.get(&id)? {
            Slot::Open(group) => Some(of_running(group)),
            Slot::Parked(parked) => Some(of_parked(parked)),
            Slot::Quarantined(_) => None,
        }
    }
}

/// An open group, which is resumed if it was parked. Otherwise the reason of its quarantine, if it has one.
fn resumed<'a>(
    groups: &'a mut Groups,
    id: GroupId,
    config: &MultiRaftConfig,
    out: &mut Output,
) -> Result<&'a mut Group, Option<String>> {
    let slot = groups.get_mut(&id).ok_or(None)?;
    if matches!(slot, Slot::Parked(_))
        && let Slot::Parked(parked) = std::mem::replace(slot, Slot::Quarantined(Box::default()))
    {
        match catch_unwind(AssertUnwindSafe(|| Box::new(parked.resume(config)))) {
            Ok(group) => *slot = Slot::Open(group),
            Err(panic) => {
                let reason = reason_of(panic.as_ref());
                *slot = Slot::Quarantined(reason.as_str().into());
                out.quarantined.push((id, reason));
            }
        }
    }
    match slot {
        Slot::Open(group) => Ok(group),
        Slot::Parked(_) => unreachable!("the group was just resumed"),
        Slot::Quarantined(reason) => Err(Some(reason.to_string())),
    }
}

fn note(touched: &mut Vec<GroupId>, group: &mut Group, id: GroupId) {
    if !group.touched {
        group.touched = true;
        touched.push(id);
    }
}

fn refuse_reads(group: GroupId, ids: Vec<ReadId>, error: ReadError, out: &mut Output) {
    if !ids.is_empty() {
        out.reads.push(ReadReady { group, ids, point: Err(error) });
    }
}

fn reason_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").to_owned()
}

/// The lengths of the output's lists before some work, to drop what failed work has added. Refusals and
/// answers to reads are kept: the group has forgotten their ids.
struct Mark {
    log: usize,
    apply: usize,
    proposed: usize,
    messages: usize,
    load: usize,
    snapshots: usize,
    roles: usize,
}

impl Mark {
    fn of(out: &Output) -> Mark {
        Mark {
            log: out.log.len(),
            apply: out.apply.len(),
            proposed: out.proposed.len(),
            messages: out.messages.len(),
            load: out.load.len(),
            snapshots: out.snapshots.len(),
            roles: out.roles.len(),
        }
    }

    fn restore(&self, out: &mut Output) {
        out.log.truncate(self.log);
        out.apply.truncate(self.apply);
        out.proposed.truncate(self.proposed);
        out.messages.truncate(self.messages);
        out.load.truncate(self.load);
        out.snapshots.truncate(self.snapshots);
        out.roles.truncate(self.roles);
    }
}

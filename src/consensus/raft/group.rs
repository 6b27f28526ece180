//! One Raft group on this node: drives the engine, and decides what is written, sent and applied, and when.
//!
//! Promises: nothing is acknowledged to a peer, and nothing goes to the apply worker, before it is synced
//! here. Entries go to the log without gaps. The output depends only on the input, and so do the election
//! timeouts, which the engine would draw at random. The engine panics when an invariant is broken, and so
//! does this file; the caller catches the panic.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::eraftpb::{self, EntryType, MessageType};
use raft::{Config, RaftState, RawNode, StateRole};

use super::leader_lease::{LeaderLease, VotePromise};
use crate::entry::{Entry, LogWrite, Membership};
use crate::id::{ClusterVersion, GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::machine::batch::Batch;
use crate::machine::clock_step::ClockStep;
use crate::raft::config::{MultiRaftConfig, StepContext};
use crate::raft::group::election::ElectionTimeout;
use crate::raft::group::read::Reads;
use crate::raft::input::{GroupStart, ProposalId, ReadId};
use crate::raft::log_cache::{LogCache, MissingEntries, from_engine, stamp_of};
use crate::raft::log_clock::LogClock;
use crate::raft::message::{PeerBody, PeerMessage, from_engine_message, to_engine_message};
use crate::raft::output::{
    ApplyJob, GroupStatus, LogLoad, PeerOut, ProposeError, Proposed, ReadError, Role, RoleChange,
    SnapshotHead,
};
use crate::raft::proposals::{PendingBatch, Proposal, Proposals};
#[cfg(test)]
use crate::raft::simulation::Bug;
use crate::raft::startup_check;
use crate::raft::unsynced::{Synced, Unsynced};
use crate::time::{Now, WallOffset};

mod commit_broadcast;
mod copying;
mod election;
pub(in crate::raft) mod membership;
mod parked;
mod quiesce;
pub(in crate::raft) mod read;
mod snapshot;
mod thrifty;
mod transfer;

pub use self::copying::CopiedEntries;
pub(super) use self::parked::ParkedGroup;
pub(super) use self::snapshot::ReceivedSnapshot;
use crate::raft::group::commit_broadcast::CommitBroadcast;
use crate::raft::group::thrifty::Thrifty;

/// A follower with more writes in progress does not answer heartbeats at once: each answer brings more
/// entries.
const UNSYNCED_WRITES_MAX: usize = 16;

/// One Raft group on this node.
pub(super) struct Group {
    id: GroupId,
    replica: ReplicaId,
    node: RawNode<LogCache>,
    /// This node, and the nodes of the other replicas.
    own_node: NodeId,
    nodes: BTreeMap<ReplicaId, NodeId>,
    proposals: Proposals,
    reads: Reads,
    /// The lease of this replica as a leader, and its promise as a voter.
    lease: LeaderLease,
    vote_promise: VotePromise,
    clock: LogClock,
    unsynced: Unsynced<eraftpb::Message>,
    commit_broadcast: CommitBroadcast,
    thrifty: Thrifty,
    /// The deadline that the group has set for delayed messages.
    visit_ms: Option<u64>,
    /// The membership as of the last change handed out to be applied, with the index of that change.
    membership: (Index, Membership),
    /// The last entry handed out to be applied.
    delivered: Index,
    applied: Index,
    /// A snapshot that replaces the log and the state.
    staged: Option<snapshot::Staged>,
    /// A snapshot that replaces only the state, once all log entries up to its end are handed out.
    reseeding: Option<SnapshotHead>,
    /// Whether the state is unreliable, and for how many ticks in a row that kept this replica from
    /// campaigning.
    halted: bool,
    held_back_ticks: usize,
    /// The leadership transfer in progress: its id, and the next leader.
    transferring: Option<(ProposalId, ReplicaId)>,
    /// Whether this replica needs no ticks until something happens.
    asleep: bool,
    /// When it last fell asleep, by the monotonic clock.
    slept_at_ms: u64,
    /// For how many ticks in a row this leader was idle.
    idle_ticks: usize,
    /// The term and the leader that this replica saw last.
    led_by: (u64, u64),
    election_timeout: ElectionTimeout,
    /// The role, term and leader reported last.
    announced: Option<RoleChange>,
    /// Appends that wait for entries from the log.
    missing_entries: Vec<MissingEntries>,
    /// Whether the group is on the list of groups to process.
    pub(super) touched: bool,
    /// Whether the group is in the set of groups that get ticks.
    pub(super) awake: bool,
    /// Whether the group is in the queue of groups to park.
    pub(super) is_parking: bool,
}

/// Starts the engine as a follower.
fn start_engine(
    replica: ReplicaId,
    applied: Index,
    log: LogCache,
    config: &MultiRaftConfig,
) -> Result<RawNode<LogCache>, String> {
    let quiet = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&engine_config(replica, applied, config), log, &quiet)
        .map_err(|e| format!("the engine refuses the group: {e}"))
}

fn engine_config(replica: ReplicaId, applied: Index, config: &MultiRaftConfig) -> Config {
    Config {
        id: replica.0,
        applied: applied.0,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        max_size_per_msg: config.append_bytes_max as u64,
        max_inflight_msgs: config.appends_in_flight_max,
        check_quorum: true,
        pre_vote: true,
        // Off: otherwise 0.7 adds entries to a waiting *empty* append without a check that they follow its
        // index, and the follower acknowledges entries that it never received (found by simulation, seed 2).
        batch_append: config.batches_appends(),
        // The group broadcasts the commit index itself, sometimes with a delay.
        skip_bcast_commit: true,
        ..Config::default()
    }
}

impl Group {
    /// Opens a group. Returns a reason if the log and the state cannot have been written by a sound node.
    ///
    /// The state on disk may be ahead of the membership on disk. The changes between them are put into force
    /// and written at once: the log drops their entries as soon as the state holds them.
    pub(super) fn open(start: GroupStart, context: &mut StepContext) -> Result<Group, String> {
        let (config, now) = (context.config, context.now);
        let hard_state = startup_check::check(&start)?;
        let late_changes = startup_check::unrecorded_changes(&start);
        let GroupStart { group, replica, log, applied, time_floor, nodes } = start;
        let initial = RaftState {
            hard_state: startup_check::to_engine(hard_state),
            conf_state: membership::to_engine(&log.membership.1),
        };
        let vote_promise = VotePromise::at_start(&log, now.monotonic_ms, config.promise_ms());
        #[cfg(test)]
        let vote_promise =
            if config.bug == Some(Bug::VoteAfterRestart) { VotePromise::none() } else { vote_promise };
        let seed = [config.seed, group.0, replica.0];
        let mut cache = LogCache::new(initial, log.start, time_floor, log.entries);
        cache.set_applied(applied);
        let node = start_engine(replica, applied, cache, config)?;
        let mut group = Group {
            id: group,
            replica,
            node,
            own_node: config.node,
            nodes: nodes.into_iter().collect(),
            proposals: Proposals::default(),
            reads: Reads::new(replica, config.seed),
            lease: LeaderLease::default(),
            vote_promise,
            clock: LogClock::default(),
            unsynced: Unsynced::new(hard_state.term),
            commit_broadcast: CommitBroadcast::default(),
            thrifty: Thrifty::default(),
            visit_ms: None,
            membership: log.membership,
            delivered: applied,
            applied,
            staged: None,
            reseeding: None,
            halted: false,
            held_back_ticks: 0,
            transferring: None,
            asleep: false,
            slept_at_ms: 0,
            idle_ticks: 0,
            led_by: (hard_state.term.0, raft::INVALID_ID),
            election_timeout: ElectionTimeout::new(seed, config.election_ticks, hard_state.term.0),
            announced: None,
            missing_entries: Vec::new(),
            touched: false,
            awake: false,
            is_parking: false,
        };
        group.clock.note_batch(context.steady_now());
        let mut is_changed = false;
        for change in late_changes {
            is_changed |= group.change_membership(change.index, &change.data);
        }
        #[cfg(test)]
        let is_changed = is_changed && config.bug != Some(Bug::ForgetLateChange);
        if is_changed {
            group.write_membership(context);
        }
        group.set_election_timeout();
        group.evict(config);
        Ok(group)
    }

    // Inputs. The resulting work is done in `process_ready`, once for all inputs of a call.

    /// Adds a command to the next batch.
    pub(super) fn propose(
        &mut self,
        proposal: Proposal,
        config: &MultiRaftConfig,
    ) -> Result<(), ProposeError> {
        if self.leads() {
            self.wake();
        }
        self.proposals.gather(proposal, config)
    }

    /// Handles the report that all writes up to `number` are synced.
    pub(super) fn persisted(&mut self, number: u64, context: &mut StepContext) {
        self.install_staged(number, context);
        if let Some(synced) = self.unsynced.synced(number) {
            self.after_sync(synced, context);
            self.evict(context.config);
        }
    }

    fn after_sync(&mut self, synced: Synced<eraftpb::Message>, context: &mut StepContext) {
        self.send(synced.messages, context);
        self.node.on_persist_ready(synced.ready);
    }

    /// Handles the report that all entries up to `index` are applied.
    pub(super) fn applied_to(&mut self, index: Index) {
        assert!(
            index <= self.delivered,
            "index {index} is reported as applied, but only those up to {} were handed out",
            self.delivered
        );
        if index > self.applied {
            self.applied = index;
            self.node.mut_store().set_applied(index);
            self.proposals.applied(index);
        }
    }

    /// Handles a message from another replica.
    pub(super) fn step(&mut self, from: NodeId, message: PeerMessage, step_context: &StepContext) {
        if message.to != self.replica {
            return;
        }
        if let PeerBody::Sleep { last } = message.body {
            self.sleep_with(message.from, message.term, last, step_context.now);
            return;
        }
        if self.leads() && matches!(message.body, PeerBody::RequestVote { trial: true, .. }) {
            self.wake_and_announce();
        } else if self.asleep && self.wakes(&message) {
            self.wake();
        }
        // A replica never moves: its first known node, from the catalog or from a message, stays right.
        self.nodes.entry(message.from).or_insert(from);
        if self.is_stale_rejection(&message)
            || self.breaks_vote_promise(&message, step_context)
            || (self.is_question_for_another(&message) && !step_context.config.passes_questions_on())
        {
            return;
        }
        if self.answer_follower_by_lease(&message, step_context.now.monotonic_ms) {
            return;
        }
        if let PeerBody::ReadIndexReply { time, context, .. } = &message.body {
            self.reads.note_time(context, *time);
        }
        self.note_response(&message);
        let leader = message.body.is_of_leader().then_some((message.term.0, message.from.0));
        // The engine refuses responses from replicas that have left the group: they need no answer.
        let _ = to_engine_message(message).map(|message| self.node.step(message));
        if leader == Some((self.node.raft.term, self.node.raft.leader_id)) {
            self.vote_promise.renew(step_context.now.monotonic_ms, step_context.config.promise_ms());
        }
        self.set_election_timeout();
    }

    /// Whether a follower's rejection was overtaken by its later acknowledgement. 0.7 would go back behind
    /// the acknowledged entries, where the log may already be truncated, and the follower would get a
    /// snapshot that it does not need (found by simulation, seed 227).
    fn is_stale_rejection(&self, message: &PeerMessage) -> bool {
        let PeerBody::Rejected { index, .. } = message.body else { return false };
        let progress = self.node.raft.prs().get(message.from.0);
        self.leads()
            && message.term.0 == self.node.raft.term
            && progress.is_some_and(|progress| index.0 <= progress.matched)
    }

    /// Sets the node of another replica.
    pub(super) fn locate(&mut self, replica: ReplicaId, node: NodeId) {
        self.nodes.insert(replica, node);
    }

    /// Handles entries that were read from the log, and resumes the appends that waited for them.
    pub(super) fn loaded(&mut self, from: Index, entries: Vec<Entry>) {
        let (granted, open) =
            std::mem::take(&mut self.missing_entries).into_iter().partition(|missing| missing.from == from);
        self.missing_entries = open;
        if entries.first().is_some_and(|first| first.index == from) {
            self.node.mut_store().insert_fetched(entries);
        }
        let granted: Vec<MissingEntries> = granted;
        for missing in granted {
            self.node.on_entries_fetched(missing.context);
        }
        self.node.mut_store().clear_fetched();
    }

    /// Handles a tick.
    pub(super) fn tick(&mut self, context: &mut StepContext) {
        let now_ms = context.now.monotonic_ms;
        // A sole voter needs no election timeout, only heartbeats to its learners.
        let waits_for_others = !self.alone() || (self.leads() && self.has_peers());
        if waits_for_others
            && !self.awaits_syncs(context.config.election_ticks)
            && !self.would_campaign_early(context)
            && !self.holds_back(context.config.election_ticks)
        {
            self.node.tick();
            self.set_election_timeout();
            self.look_for_leader(context);
        }
        let wait_ms = context.config.wait_ms;
        let leading = self.leads().then_some(Term(self.node.raft.term));
        let given_up = self.proposals.give_up_doubt(now_ms, wait_ms, leading);
        context.out.refused.extend(given_up.into_iter().map(|id| (id, ProposeError::Unknown)));
        let expired = self.reads.expire(now_ms, wait_ms);
        self.answer(expired, Err(ReadError::NoLeader { waited_ms: wait_ms }), context);
        self.reads.retry(now_ms, context.config.read_retry_ms());
        self.rest(context);
    }

    /// Notes that the group's deadline has passed.
    pub(super) fn visited(&mut self) {
        self.visit_ms = None;
    }

    // Processing.

    /// Does all the work that the inputs of a call made possible.
    pub(super) fn process_ready(&mut self, context: &mut StepContext) {
        self.touched = false;
        if self.alone() && !self.is_copy(context) {
            self.campaign_alone();
        }
        self.take_readies(context);
        self.release_held(context);
        self.end_transfer(context);
        self.fall_asleep(context);
        self.evict(context.config);
        self.ask_for_entries(context);
        self.announce(context);
    }

    /// Has the group processed again at `due_ms`, or earlier.
    fn visit_by(&mut self, due_ms: u64, context: &mut StepContext) {
        if self.visit_ms.is_none_or(|visit_ms| due_ms < visit_ms) {
            if let Some(later_ms) = self.visit_ms.replace(due_ms) {
                context.deadlines.remove(&(later_ms, self.id));
            }
            context.deadlines.insert((due_ms, self.id));
        }
    }

    fn take_readies(&mut self, context: &mut StepContext) {
        loop {
            self.notice_leadership(context);
            self.propose_batches(context);
            self.issue_reads(context);
            if !self.node.has_ready() {
                self.broadcast_commit(context);
            }
            if !self.node.has_ready() {
                break;
            }
            self.take_ready(context);
        }
    }

    /// Handles a change of term or leader: a leader starts its log clock, others refuse commands.
    fn notice_leadership(&mut self, context: &mut StepContext) {
        let term = Term(self.node.raft.term);
        let led_by = (term.0, self.node.raft.leader_id);
        if std::mem::replace(&mut self.led_by, led_by) != led_by && led_by.1 != raft::INVALID_ID {
            // The former leader will not answer the pending reads: ask the new one.
            self.reads.retry(context.now.monotonic_ms, 0);
        }
        if !self.leads() {
            let leader = self.leader_node();
            let refused = self.proposals.give_up_gathered();
            context
                .out
                .refused
                .extend(refused.into_iter().map(|id| (id, ProposeError::NotLeader { leader })));
            self.proposals.mark_uncertain(context.now.monotonic_ms);
        } else if self.clock.term() != term {
            self.clock.start(term, context.steady_now(), self.node.store().last_stamp());
            self.commit_broadcast.lead(self.committed());
        }
    }

    /// Proposes the gathered commands, unless enough batches are in progress. An operation that the machine
    /// waits for is always proposed.
    fn propose_batches(&mut self, context: &mut StepContext) {
        let unsynced = context.config.batches_in_flight_max.saturating_sub(self.unsynced.batches());
        let mut free =
            context.config.batches_unapplied_max.saturating_sub(self.proposals.unapplied()).min(unsynced);
        if !self.leads() || self.node.raft.lead_transferee.is_some() {
            return;
        }
        while let Some(batch) = self.proposals.next_batch(free > 0) {
            free = free.saturating_sub(1);
            // Not at the start of the term, where it would wake every idle machine of a node that starts.
            if let Some(gap) = self.clock.gap(context.steady_now())
                && context.config.version >= ClusterVersion::ELAPSED_TIME
            {
                self.append_batch(PendingBatch::of_group(gap.into()), context);
            }
            self.append_batch(batch, context);
        }
    }

    /// Stamps a batch, and appends it to the log.
    fn append_batch(&mut self, mut batch: PendingBatch, context: &mut StepContext) {
        let (index, term) = (Index(self.node.raft.raft_log.last_index() + 1), Term(self.node.raft.term));
        let held_bytes = batch.held_bytes();
        self.proposals.sent(index, term, batch.ids.clone(), held_bytes);
        if let Some(step) = ClockStep::among(&mut batch.operations) {
            self.clock.step(step, index, context.steady_now());
        }
        let begins_term = self.clock.is_fresh();
        let time_ms = self.clock.stamp(context.steady_now()).0;
        let version = context.config.version.0;
        let mut data = Batch { time_ms, operations: batch.operations, begins_term, version }.encode_to_vec();
        WallOffset::append(&mut data, time_ms, context.now);
        if self.node.propose(Vec::new(), data).is_ok() {
            self.unsynced.add_batch();
            self.thrifty.begin_round(context);
            let committed = self.committed();
            self.commit_broadcast.appended(committed, context.now.monotonic_ms, context.config.news_delay_ms);
            context.out.proposed.push(Proposed { group: self.id, index, term, ids: batch.ids });
        } else {
            // This replica is being removed from the group it still leads.
            let refuse = |id| (id, ProposeError::NotLeader { leader: None });
            context.out.refused.extend(self.proposals.not_sent().into_iter().map(refuse));
        }
    }

    /// Processes one `Ready` of the engine: what it wants written, sent and applied.
    fn take_ready(&mut self, context: &mut StepContext) {
        let mut ready = self.node.ready();
        let number = ready.number();
        let mut now = ready.take_messages();
        let mut after_sync = ready.take_persisted_messages();
        let entries = ready.take_entries();
        let committed = ready.take_committed_entries();
        let read_points = ready.take_read_states();
        let must_sync = ready.must_sync();
        if let Some(changed) = ready.hs() {
            self.unsynced.set_hard_state(startup_check::from_engine(changed));
        }
        if entries.iter().any(|entry| stamp_of(entry).is_some()) {
            self.clock.note_batch(context.steady_now());
        }
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(ready);
        let early = self.node.raft.term > self.unsynced.durable_term().0;
        #[cfg(test)]
        let early = early && context.config.bug != Some(Bug::SpeakInUnsyncedTerm);
        if early {
            // A sole voter leads before its vote for itself is on disk. If it sent entries of that term and
            // then crashed, it could lead the same term again with other entries.
            after_sync.append(&mut now);
        } else if self.staged.is_none() && self.unsynced.len() <= UNSYNCED_WRITES_MAX {
            // These promise nothing about the log. If they waited, slow disks would depose each leader.
            let kinds = [MessageType::MsgHeartbeatResponse, MessageType::MsgReadIndex];
            now.extend(after_sync.extract_if(.., |message| kinds.contains(&message.get_msg_type())));
        }
        #[cfg(test)]
        {
            let hurried = match context.config.bug {
                Some(Bug::AcknowledgeBeforeSync) => MessageType::MsgAppendResponse,
                Some(Bug::VoteBeforeSync) => MessageType::MsgRequestVoteResponse,
                _ => MessageType::MsgUnreachable,
            };
            now.extend(after_sync.extract_if(.., |message| message.get_msg_type() == hurried));
        }
        self.send(now, context);
        self.write(number, must_sync, &entries, after_sync, context);
        self.emit_committed(&committed, context);
        for point in read_points {
            self.confirm_round(&point.request_ctx, Index(point.index), context);
        }
    }

    /// Hands the log thread what must be synced, and holds back the messages that depend on it.
    fn write(
        &mut self,
        ready: u64,
        must_sync: bool,
        entries: &[eraftpb::Entry],
        messages: Vec<eraftpb::Message>,
        context: &mut StepContext,
    ) {
        if must_sync {
            *context.last_write += 1;
            let (number, term) = (*context.last_write, Term(self.node.raft.term));
            context.out.log.push(LogWrite {
                group: self.id,
                number,
                entries: entries.iter().map(from_engine).collect(),
                hard_state: self.unsynced.push(number, ready, term, messages),
                ..LogWrite::default()
            });
        } else if let Some(synced) = self.unsynced.follow(ready, messages) {
            self.after_sync(synced, context);
        }
    }

    fn send(&mut self, messages: Vec<eraftpb::Message>, context: &mut StepContext) {
        for message in messages {
            assert_eq!(message.from, self.replica.0, "a replica sends messages only in its own name");
            if message.get_msg_type() == MessageType::MsgSnapshot {
                self.offer_snapshot(&message, context);
                continue;
            }
            let to = ReplicaId(message.to);
            // An unknown node becomes known when its replica asks for votes, or from the catalog.
            if let Some(&to) = self.nodes.get(&to)
                && let Some(mut message) = from_engine_message(message)
            {
                if let PeerBody::ReadIndexReply { index, time, .. } = &mut message.body {
                    *time = self.time_at(*index, context.steady_now()).unwrap_or_default();
                }
                self.send_or_hold(PeerOut { to, group: self.id, message }, context);
            }
        }
    }

    /// Hands committed entries to the apply worker.
    fn emit_committed(&mut self, committed: &[eraftpb::Entry], context: &mut StepContext) {
        let Some(last) = committed.last() else { return };
        assert_eq!(committed[0].index, self.delivered.0 + 1, "each committed entry is handed out once");

        for entry in committed {
            let lost = self.proposals.commit(Index(entry.index), Term(entry.term));
            context.out.refused.extend(lost.into_iter().map(|id| (id, ProposeError::Lost)));
            if entry.get_entry_type() == EntryType::EntryConfChangeV2
                && self.change_membership(Index(entry.index), &entry.data)
            {
                self.write_membership(context);
            }
        }
        self.delivered = Index(last.index);
        // For the engine, an entry is applied when its membership change is in force. It lets no replica
        // campaign before that, but a machine may need an exhaustion decision from a leader before it applies
        // anything (found by simulation, seed 126).
        self.node.advance_apply_to(last.index);
        context.out.apply.push(ApplyJob {
            group: self.id,
            snapshot: None,
            entries: committed.iter().map(from_engine).collect(),
        });
        self.reseed_if_due(context);
    }

    /// Writes the membership in force. It is synced before any later write, in particular before the log
    /// drops the entries that the membership came from.
    fn write_membership(&mut self, context: &mut StepContext) {
        *context.last_write += 1;
        context.out.log.push(LogWrite {
            group: self.id,
            number: *context.last_write,
            membership: Some(self.membership.clone()),
            ..LogWrite::default()
        });
    }

    /// Evicts entries that are not needed in memory. Without followers, no applied entry is.
    fn evict(&mut self, config: &MultiRaftConfig) {
        let done = self.applied.0.min(self.node.raft.raft_log.persisted);
        let bytes_max = if self.has_peers() { config.cache_bytes_max } else { 0 };
        self.node.mut_store().evict(Index(done), bytes_max);
    }

    /// Requests entries that the engine wants to send but that are no longer in memory, once for each range.
    fn ask_for_entries(&mut self, context: &mut StepContext) {
        for missing in self.node.mut_store().take_missing_entries() {
            let twins = self.missing_entries.iter().filter(|other| other.from == missing.from).count();
            if twins == 0 {
                let (group, from, to) = (self.id, missing.from, missing.to);
                context.out.load.push(LogLoad {
                    group,
                    from,
                    to,
                    bytes_max: context.config.append_bytes_max,
                });
            }
            // The engine asks again at every heartbeat. One waiting append for each replica is enough.
            if twins < self.node.raft.prs().iter().len() {
                self.missing_entries.push(missing);
            }
        }
    }

    fn announce(&mut self, context: &mut StepContext) {
        let standing = self.standing();
        if self.announced != Some(standing) {
            self.announced = Some(standing);
            context.out.roles.push(standing);
        }
    }

    /// Ends all proposals. Returns those that are certainly not done, and those that perhaps are.
    pub(super) fn give_up(&mut self) -> (Vec<ProposalId>, Vec<ProposalId>) {
        let mut never = self.proposals.give_up_gathered();
        never.extend(self.transferring.take().map(|(id, _)| id));
        (never, self.proposals.give_up_in_flight(None))
    }

    /// Ends all reads, and returns them.
    pub(super) fn give_up_reads(&mut self) -> Vec<ReadId> {
        self.reads.take_all()
    }
}

/// The status of the group on this node: its role, its positions in the log, and its load.
impl Group {
    pub(super) fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Whether this replica is the only voter.
    pub(super) fn alone(&self) -> bool {
        self.node.raft.prs().is_singleton() && self.node.raft.promotable()
    }

    pub(super) fn has_peers(&self) -> bool {
        self.node.raft.prs().iter().len() > 1
    }

    pub(super) fn leader_node(&self) -> Option<NodeId> {
        match self.node.raft.leader_id {
            raft::INVALID_ID => None,
            own if own == self.replica.0 => Some(self.own_node),
            other => self.nodes.get(&ReplicaId(other)).copied(),
        }
    }

    pub(super) fn standing(&self) -> RoleChange {
        let role = match self.node.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.node.raft.promotable() => Role::Follower,
            StateRole::Follower => Role::Learner,
        };
        RoleChange {
            group: self.id,
            term: Term(self.node.raft.term),
            role,
            leader: self.leader_node(),
            sole_voter: self.alone(),
        }
    }

    /// Whether the group needs ticks. A sole replica that leads does not, unless something is stuck. Nor does
    /// a sleeping replica, nor one without a vote that hears from no leader: it will not campaign, and its
    /// promise to the last leader has expired.
    pub(in crate::raft) fn needs_ticks(&self) -> bool {
        if self.proposals.is_uncertain() || !self.reads.is_empty() || self.transferring.is_some() {
            return true;
        }
        let settled = self.alone() && self.leads() && !self.has_peers();
        let raft = &self.node.raft;
        let unled = raft.leader_id == raft::INVALID_ID || raft.election_elapsed >= raft.election_timeout();
        let outside = unled && !raft.promotable();
        !(self.asleep || settled || outside)
    }

    /// Bytes of commands that are not applied yet.
    pub(in crate::raft) fn held_bytes(&self) -> usize {
        self.proposals.held_bytes()
    }

    /// How many reads wait for a read index.
    pub(in crate::raft) fn reads_waiting(&self) -> usize {
        self.reads.len()
    }

    /// The last index reported as applied.
    pub(in crate::raft) fn applied(&self) -> Index {
        self.applied
    }

    /// The time of the log clock, if this replica leads.
    pub(in crate::raft) fn log_time(&self, now: Now) -> Option<LogTime> {
        (self.leads() && self.clock.term().0 == self.node.raft.term).then(|| self.clock.read(now))
    }

    /// The same for a read at `index`.
    fn time_at(&self, index: Index, now: Now) -> Option<LogTime> {
        self.log_time(now).map(|_| self.clock.read_at(index, now))
    }

    /// The full status of the group.
    pub(in crate::raft) fn status(&self) -> GroupStatus {
        let log = &self.node.raft.raft_log;
        GroupStatus {
            replica: self.replica,
            standing: self.standing(),
            serving: self.leads() && self.node.raft.commit_to_current_term(),
            start: log.store.start(),
            last: Index(log.last_index()),
            committed: Index(log.committed),
            applied: self.applied,
            membership: self.membership.1.clone(),
            held_bytes: self.held_bytes(),
            cache_bytes: log.store.bytes(),
            awake: self.awake,
            matched: if self.leads() { self.matched() } else { Vec::new() },
        }
    }

    fn matched(&self) -> Vec<(ReplicaId, Index)> {
        let others = self.node.raft.prs().iter().filter(|(id, _)| **id != self.replica.0);
        let mut matched: Vec<_> = others.map(|(id, p)| (ReplicaId(*id), Index(p.matched))).collect();
        matched.sort_unstable();
        matched
    }
}

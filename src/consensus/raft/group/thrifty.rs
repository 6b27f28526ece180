//! Thrifty replication: a busy leader sends at once only to the followers that it needs for a quorum.
//!
//! While small rounds of appends or heartbeats follow each other quickly, the messages for the other voters
//! are held for a moment and sent together. Those voters then wake and sync once for several rounds. A
//! follower that stalls delays a round by that moment. After a slow round, and at regular intervals, a few
//! rounds go to all followers, to find the fastest again.
//!
//! Promises: a follower gets its messages in order, none later than the delay of the commit-index broadcast.
//! Only a heartbeat that another one follows directly is dropped.

use raft::ProgressState;

use super::Group;
use crate::id::ReplicaId;
use crate::raft::config::StepContext;
use crate::raft::message::{PeerBody, PeerMessage};
use crate::raft::output::PeerOut;

/// Messages are held after this many quick rounds in a row.
const QUICK_ROUNDS_MIN: u32 = 4;

/// After this many, the count begins again.
const QUICK_ROUNDS_MAX: u32 = 128;

/// A larger append is not held: its bytes cost more than its sync.
const APPEND_BYTES_MAX: usize = 4 << 10;

/// The state of a leader's thrifty replication.
#[derive(Default)]
pub(super) struct Thrifty {
    /// When the last round began.
    round_ms: u64,
    /// Rounds in a row that began within half the delay after the one before.
    quick_rounds: u32,
    /// The last followers whose responses counted towards a quorum, the latest first.
    fastest: Vec<ReplicaId>,
    /// Whether appends have chosen them during these rounds. Heartbeats do not show a slow disk.
    is_chosen_by_appends: bool,
    held: Vec<PeerOut>,
    /// When the held messages must be sent.
    due_ms: u64,
}

impl Thrifty {
    /// Notes the start of a round of appends or heartbeats.
    pub(super) fn begin_round(&mut self, context: &StepContext) {
        let now_ms = context.now.monotonic_ms;
        let is_quick = 2 * now_ms.saturating_sub(self.round_ms) <= context.config.news_delay_ms;
        self.quick_rounds = if is_quick { (self.quick_rounds + 1) % QUICK_ROUNDS_MAX } else { 0 };
        self.is_chosen_by_appends &= self.quick_rounds > 0;
        self.round_ms = now_ms;
    }

    fn hold(&mut self, out: PeerOut, context: &StepContext) {
        if self.held.is_empty() {
            self.due_ms = context.now.monotonic_ms + context.config.news_delay_ms;
        }
        let is_heartbeat = |out: &PeerOut| matches!(out.message.body, PeerBody::Heartbeat { .. });
        match self.held.iter_mut().rfind(|held| held.message.to == out.message.to) {
            // The response to a heartbeat also confirms the reads of earlier ones.
            Some(last) if is_heartbeat(last) && is_heartbeat(&out) => *last = out,
            _ => self.held.push(out),
        }
    }
}

impl Group {
    /// Sends a message, or holds it if the quorum does not need its receiver.
    pub(super) fn send_or_hold(&mut self, out: PeerOut, context: &mut StepContext) {
        if matches!(out.message.body, PeerBody::ReadIndexReply { .. }) {
            // Clients read from followers, and wait until these have caught up.
            self.thrifty.quick_rounds = 0;
        }
        if self.can_wait(&out.message) {
            return self.thrifty.hold(out, context);
        }
        let earlier = self.thrifty.held.extract_if(.., |held| held.message.to == out.message.to);
        context.out.messages.extend(earlier);
        context.out.messages.push(out);
    }

    /// Sends the held messages if they are due. Otherwise sets a deadline for them.
    pub(super) fn release_held(&mut self, context: &mut StepContext) {
        if !self.holds_messages() {
            return;
        }
        if self.is_thrifty() && context.now.monotonic_ms < self.thrifty.due_ms {
            self.visit_by(self.thrifty.due_ms, context);
        } else {
            context.out.messages.append(&mut self.thrifty.held);
        }
    }

    /// Notes a follower whose response counts towards a quorum. Must precede the engine's step.
    pub(super) fn note_response(&mut self, message: &PeerMessage) {
        let (raft, voters) = (&self.node.raft, &self.membership.1.voters);
        if !self.leads() || message.term.0 != raft.term || !voters.contains(&message.from.0) {
            return;
        }
        let needed = self.followers_needed();
        let counts = match &message.body {
            PeerBody::Appended { index, .. } => {
                let has_entry = |id: u64| raft.prs().get(id).is_some_and(|known| known.matched >= index.0);
                let ahead = voters.iter().filter(|&&id| id != raft.id && has_entry(id)).count();
                let counts = ahead < needed && !has_entry(message.from.0);
                self.thrifty.is_chosen_by_appends |= counts;
                counts
            }
            PeerBody::HeartbeatReply { context, .. } => {
                raft.read_only.pending_read_index.contains_key(&context[..])
                    && !self.thrifty.is_chosen_by_appends
            }
            _ => false,
        };
        if counts {
            self.thrifty.fastest.retain(|id| *id != message.from);
            self.thrifty.fastest.insert(0, message.from);
            self.thrifty.fastest.truncate(needed);
        }
    }

    /// Whether this replica holds messages.
    pub(in crate::raft) fn holds_messages(&self) -> bool {
        !self.thrifty.held.is_empty()
    }

    /// The followers that form a quorum with the leader.
    fn followers_needed(&self) -> usize {
        self.membership.1.voters.len() / 2
    }

    fn is_thrifty(&self) -> bool {
        self.thrifty.quick_rounds >= QUICK_ROUNDS_MIN
            && self.thrifty.fastest.len() == self.followers_needed()
            && self.leads()
            && self.transferring.is_none()
            && self.membership.1.voters_outgoing.is_empty()
    }

    fn can_wait(&self, message: &PeerMessage) -> bool {
        let is_small_round = || match &message.body {
            PeerBody::Append { entries, .. } => {
                matches!(&entries[..], [entry] if entry.data.len() <= APPEND_BYTES_MAX)
            }
            PeerBody::Heartbeat { context, .. } => !context.is_empty(),
            _ => false,
        };
        let progress = || self.node.raft.prs().get(message.to.0);
        self.is_thrifty()
            && !self.thrifty.fastest.contains(&message.to)
            && is_small_round()
            && self.membership.1.voters.contains(&message.to.0)
            && progress().is_some_and(|progress| progress.state == ProgressState::Replicate)
    }
}

//! Messages between the replicas of a group.
//!
//! `net` puts them on the wire in its own encoding. Bytes from the network never reach the engine's protobuf
//! decoder, which can be made to overflow the stack (RUSTSEC-2024-0437). Nor can a peer send messages that
//! only this process may create (proposals, campaigns, reports), because these types cannot express them.

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};

use crate::entry::Entry;
use crate::id::{Index, LogTime, ReplicaId, Term};
use crate::raft::log_cache::{from_engine, to_engine};

/// Marks a vote request in an election that the leader itself asked for. It overrides the leader lease.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// A message from one replica of a group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The sender.
    pub from: ReplicaId,
    /// The receiver. The successor of a lost replica, on the same node, ignores the message.
    pub to: ReplicaId,
    /// The sender's term, or the term that it wants to lead. 0 in read-index requests, valid in any term.
    pub term: Term,
    /// The content.
    pub body: PeerBody,
}

/// The kinds of message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerBody {
    /// Leader to follower: append these entries after `previous`.
    Append {
        /// The entry before them: index and term.
        previous: (Index, Term),
        /// The entries, without gaps; may be empty.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// Follower to leader: all entries up to `index` match the leader's and are synced.
    Appended {
        /// The last entry that matches the leader's.
        index: Index,
        /// The follower's commit index.
        commit: Index,
    },
    /// Follower to leader: the entry before those sent is missing or differs.
    Rejected {
        /// The index of that entry.
        index: Index,
        /// An entry that may match, and its term on the follower.
        hint: (Index, Term),
        /// The follower's commit index.
        commit: Index,
    },
    /// Leader to follower: the leader is active.
    Heartbeat {
        /// The commit index, as far as the follower may use it.
        commit: Index,
        /// Identifies a round of reads; may be empty.
        context: Bytes,
    },
    /// Follower to leader: the response to a heartbeat.
    HeartbeatReply {
        /// The follower's commit index.
        commit: Index,
        /// The context of the heartbeat.
        context: Bytes,
    },
    /// Candidate to voter: asks for a vote.
    RequestVote {
        /// A pre-vote: asks only whether a real request would succeed.
        trial: bool,
        /// The candidate's last entry.
        last: (Index, Term),
        /// The candidate's commit index, and its term.
        commit: (Index, Term),
        /// Whether the leader asked for this election.
        transfer: bool,
    },
    /// Voter to candidate: the response to a request for a vote.
    Vote {
        /// Whether it answers a pre-vote.
        trial: bool,
        /// Whether the vote is granted.
        granted: bool,
        /// The voter's commit index and its term, if the vote is refused.
        commit: (Index, Term),
    },
    /// Leader to follower: campaign now; the leader steps down.
    TimeoutNow,
    /// Leader to follower: sleep. All replicas have everything up to `last` and know that it is committed.
    Sleep {
        /// The last entry.
        last: Index,
    },
    /// Follower to leader: asks for a read index.
    ReadIndex {
        /// Identifies the round of reads.
        context: Bytes,
    },
    /// Leader to follower: the response with the read index.
    ReadIndexReply {
        /// The reads may be served once this index is applied.
        index: Index,
        /// The leader's log time. The engine's message does not carry it.
        time: LogTime,
        /// The context of the request.
        context: Bytes,
    },
}

impl PeerBody {
    /// Whether it is an append or a heartbeat, which only a leader sends to its followers.
    pub(super) fn is_of_leader(&self) -> bool {
        matches!(self, PeerBody::Append { .. } | PeerBody::Heartbeat { .. })
    }
}

/// Converts a message to the engine's form; none if the engine has no such message.
pub(super) fn to_engine_message(message: PeerMessage) -> Option<eraftpb::Message> {
    let (from, to, term) = (message.from.0, message.to.0, message.term.0);
    let mut out = eraftpb::Message { from, to, term, ..eraftpb::Message::default() };
    out.set_msg_type(type_of(&message.body)?);
    match message.body {
        PeerBody::Append { previous, entries, commit } => {
            (out.index, out.log_term, out.commit) = (previous.0.0, previous.1.0, commit.0);
            out.set_entries(entries.into_iter().map(to_engine).collect());
        }
        PeerBody::Appended { index, commit } => (out.index, out.commit) = (index.0, commit.0),
        PeerBody::Rejected { index, hint, commit } => {
            (out.index, out.commit, out.reject) = (index.0, commit.0, true);
            (out.reject_hint, out.log_term) = (hint.0.0, hint.1.0);
        }
        PeerBody::Heartbeat { commit, context } | PeerBody::HeartbeatReply { commit, context } => {
            out.commit = commit.0;
            out.context = context;
        }
        PeerBody::RequestVote { last, commit, transfer, .. } => {
            (out.index, out.log_term) = (last.0.0, last.1.0);
            (out.commit, out.commit_term) = (commit.0.0, commit.1.0);
            if transfer {
                out.context = Bytes::from_static(TRANSFER);
            }
        }
        PeerBody::Vote { granted, commit, .. } => {
            out.reject = !granted;
            (out.commit, out.commit_term) = (commit.0.0, commit.1.0);
        }
        PeerBody::TimeoutNow | PeerBody::Sleep { .. } => {}
        PeerBody::ReadIndex { context } => out.set_entries(vec![marked(context)].into()),
        PeerBody::ReadIndexReply { index, context, .. } => {
            out.index = index.0;
            out.set_entries(vec![marked(context)].into());
        }
    }
    Some(out)
}

fn marked(context: Bytes) -> eraftpb::Entry {
    eraftpb::Entry { data: context, ..eraftpb::Entry::default() }
}

fn type_of(body: &PeerBody) -> Option<MessageType> {
    Some(match body {
        PeerBody::Append { .. } => MessageType::MsgAppend,
        PeerBody::Appended { .. } | PeerBody::Rejected { .. } => MessageType::MsgAppendResponse,
        PeerBody::Heartbeat { .. } => MessageType::MsgHeartbeat,
        PeerBody::HeartbeatReply { .. } => MessageType::MsgHeartbeatResponse,
        PeerBody::RequestVote { trial: true, .. } => MessageType::MsgRequestPreVote,
        PeerBody::RequestVote { trial: false, .. } => MessageType::MsgRequestVote,
        PeerBody::Vote { trial: true, .. } => MessageType::MsgRequestPreVoteResponse,
        PeerBody::Vote { trial: false, .. } => MessageType::MsgRequestVoteResponse,
        PeerBody::TimeoutNow => MessageType::MsgTimeoutNow,
        PeerBody::ReadIndex { .. } => MessageType::MsgReadIndex,
        PeerBody::ReadIndexReply { .. } => MessageType::MsgReadIndexResp,
        PeerBody::Sleep { .. } => return None,
    })
}

/// Converts a message from the engine's form; none if replicas do not exchange such messages here.
pub(super) fn from_engine_message(mut message: eraftpb::Message) -> Option<PeerMessage> {
    let commit = Index(message.commit);
    let commit_at = (commit, Term(message.commit_term));
    let at = (Index(message.index), Term(message.log_term));
    let body = match message.get_msg_type() {
        MessageType::MsgAppend => {
            let entries = message.entries.iter().map(from_engine).collect();
            PeerBody::Append { previous: at, entries, commit }
        }
        MessageType::MsgAppendResponse if message.reject => {
            PeerBody::Rejected { index: at.0, hint: (Index(message.reject_hint), at.1), commit }
        }
        MessageType::MsgAppendResponse => PeerBody::Appended { index: at.0, commit },
        MessageType::MsgHeartbeat => PeerBody::Heartbeat { commit, context: message.take_context() },
        MessageType::MsgHeartbeatResponse => {
            PeerBody::HeartbeatReply { commit, context: message.take_context() }
        }
        kind @ (MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) => PeerBody::RequestVote {
            trial: kind == MessageType::MsgRequestPreVote,
            last: at,
            commit: commit_at,
            transfer: message.context == TRANSFER,
        },
        kind @ (MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse) => {
            PeerBody::Vote {
                trial: kind == MessageType::MsgRequestPreVoteResponse,
                granted: !message.reject,
                commit: commit_at,
            }
        }
        MessageType::MsgTimeoutNow => PeerBody::TimeoutNow,
        MessageType::MsgReadIndex => PeerBody::ReadIndex { context: mark_of(&message)? },
        MessageType::MsgReadIndexResp => {
            PeerBody::ReadIndexReply { index: at.0, time: LogTime(0), context: mark_of(&message)? }
        }
        _ => return None,
    };
    let (from, to) = (ReplicaId(message.from), ReplicaId(message.to));
    Some(PeerMessage { from, to, term: Term(message.term), body })
}

fn mark_of(message: &eraftpb::Message) -> Option<Bytes> {
    message.entries.first().map(|entry| entry.data.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::EntryKind;

    #[test]
    fn every_message_survives_the_way_through_the_engines_form() {
        let at = (Index(7), Term(2));
        let data = Bytes::from_static(b"data");
        let entry = |kind| Entry { index: Index(8), term: Term(3), kind, data: data.clone() };
        let context = Bytes::from_static(b"mark");
        let bodies = [
            PeerBody::Append {
                previous: at,
                entries: vec![entry(EntryKind::Batch), entry(EntryKind::Membership)],
                commit: Index(5),
            },
            PeerBody::Appended { index: Index(8), commit: Index(5) },
            PeerBody::Rejected { index: Index(8), hint: at, commit: Index(5) },
            PeerBody::Heartbeat { commit: Index(5), context: context.clone() },
            PeerBody::HeartbeatReply { commit: Index(5), context: Bytes::new() },
            PeerBody::RequestVote { trial: true, last: at, commit: at, transfer: false },
            PeerBody::RequestVote { trial: false, last: at, commit: at, transfer: true },
            PeerBody::Vote { trial: true, granted: true, commit: (Index(0), Term(0)) },
            PeerBody::Vote { trial: false, granted: false, commit: at },
            PeerBody::TimeoutNow,
            PeerBody::ReadIndex { context: context.clone() },
            PeerBody::ReadIndexReply { index: Index(9), time: LogTime(0), context },
        ];
        for body in bodies {
            let message = PeerMessage { from: ReplicaId(1), to: ReplicaId(2), term: Term(4), body };
            assert_eq!(from_engine_message(to_engine_message(message.clone()).unwrap()), Some(message));
        }
    }

    #[test]
    fn local_messages_have_no_wire_form() {
        for local in [MessageType::MsgHup, MessageType::MsgPropose, MessageType::MsgSnapStatus] {
            let mut message = eraftpb::Message::default();
            message.set_msg_type(local);
            assert_eq!(from_engine_message(message), None);
        }
    }
}

//! Keeps the first messages of a new group until its replica opens here.
//!
//! The nodes learn of a new machine at slightly different times. If the slower ones dropped the first
//! leader's messages, each creation would wait for their repetition. To Raft, a kept message is only late.

use std::collections::BTreeMap;

use crate::id::{GroupId, Index, NodeId, Term};
use crate::raft::message::{PeerBody, PeerMessage};

/// The most groups whose messages are kept.
const GROUPS_MAX: usize = 4_096;

/// A request for a vote, and the first append.
const MESSAGES_MAX: usize = 2;

/// Messages are dropped after this many ticks.
const KEPT_TICKS: u32 = 10;

/// The messages for groups that are not open, with the ticks since the first one.
#[derive(Default)]
pub(super) struct EarlyMessages(BTreeMap<GroupId, (u32, Vec<(NodeId, PeerMessage)>)>);

impl EarlyMessages {
    /// Keeps a message if it begins its group's first term, and has no data.
    pub(super) fn keep(&mut self, group: GroupId, from: NodeId, message: PeerMessage) {
        let is_first = match &message.body {
            PeerBody::RequestVote { .. } => true,
            PeerBody::Append { previous, entries, .. } => {
                previous.0 == Index(0) && matches!(&entries[..], [entry] if entry.data.is_empty())
            }
            _ => false,
        };
        if is_first && message.term == Term(1) && self.0.len() < GROUPS_MAX {
            let (_, kept) = self.0.entry(group).or_default();
            kept.extend((kept.len() < MESSAGES_MAX).then_some((from, message)));
        }
    }

    /// Removes a group's messages, and returns them with their senders in the order of their arrival.
    pub(super) fn take(&mut self, group: GroupId) -> Vec<(NodeId, PeerMessage)> {
        self.0.remove(&group).unwrap_or_default().1
    }

    pub(super) fn tick(&mut self) {
        self.0.retain(|_, (ticks, _)| {
            *ticks += 1;
            *ticks < KEPT_TICKS
        });
    }
}

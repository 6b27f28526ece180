//! The record on disk of why a replica halted and its state must not be used.

use prost::Message;

use super::HaltEnd;
use super::damage::DAMAGED;
use crate::messages::divergence::Explanation;
use crate::node::replica::consistency_check::HashMismatch;

/// The words by which every release reports a replica that has halted over a difference. Other nodes look for
/// them.
pub const DIVERGED: &str = "no longer in lockstep";

/// The same for any other replica that waits for the leader's state.
pub const RESEEDING: &str = "it is being reseeded";

/// The same for a replica against which an operator has decided a tie.
pub const DISCARDED: &str = "an operator has discarded its state";

/// Why a replica halted. Kept until the state is replaced, or its hash wins a vote.
#[derive(Clone, PartialEq, Message)]
pub struct HaltRecord {
    /// The reason, as a sentence.
    #[prost(string, tag = "1")]
    pub why: String,
    /// The index at which the hash differed from the leader's, if that was the reason.
    #[prost(uint64, optional, tag = "2")]
    pub contradicted: Option<u64>,
    /// Where the replica diverged, once that is known.
    #[prost(message, optional, tag = "3")]
    pub explanation: Option<Explanation>,
    /// Whether the disk has damaged the state. Some or all of its rows may be missing.
    #[prost(bool, tag = "4")]
    pub is_damaged: bool,
}

impl HaltRecord {
    /// A record with only a reason.
    pub fn new(why: &str) -> HaltRecord {
        HaltRecord { why: why.to_owned(), ..HaltRecord::default() }
    }

    /// The record of a replica whose hash differs from the leader's.
    pub fn differs(found: &HashMismatch) -> HaltRecord {
        HaltRecord { contradicted: Some(found.at.0), ..HaltRecord::new(&found.why) }
    }

    /// The record of a replica against which an operator has decided a tie.
    pub fn discarded() -> HaltRecord {
        HaltRecord::new(&format!(
            "{DISCARDED} to break a tie; if no copy arrives, run statehouse machine reseed"
        ))
    }

    /// The record of a replica with a damaged file, which `problem` names.
    pub fn damaged(problem: &str) -> HaltRecord {
        let why = format!(
            "{DAMAGED} ({problem}). The node repairs it from its own files or from other replicas, and \
             `statehouse doctor` reports the attempts"
        );
        HaltRecord { is_damaged: true, ..HaltRecord::new(&why) }
    }

    /// The event that ends the halt.
    pub fn end(&self) -> HaltEnd {
        if self.is_damaged { HaltEnd::Healing } else { HaltEnd::Snapshot }
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Decodes a record. One that cannot be decoded still marks the state as unusable.
    pub fn read(bytes: &[u8]) -> HaltRecord {
        HaltRecord::decode(bytes).unwrap_or_else(|e| {
            HaltRecord::new(&format!("its state is marked as unusable, but the reason cannot be read: {e}"))
        })
    }
}

//! The rolling state hash: a blake3 chain over the effects of every batch. Replicas that have the same hash
//! at an index agree on everything before it.

use prost::Message;

use super::batch::AppliedState;
use super::lease::LeaseCounts;
use super::outcome::{Outcome, OutcomeAt};
use super::overlay::Write;
use crate::id::StateHash;

/// The text is hashed in pieces of this size: small enough for the processor's first cache, and large enough
/// for the widest vector instructions of blake3, which take 16 chunks of 1 KiB.
const PIECE_BYTES: usize = 16 << 10;

/// The hash after a batch. `head` is the applied state after it, but still with the hash from before it.
pub fn next(head: &AppliedState, outcomes: &[OutcomeAt], writes: &[Write]) -> StateHash {
    let mut text = Text::new();
    text.raw(&head.hash.0);
    text.number(head.index.0);
    text.number(head.time.0);
    text.number(head.revision.0);
    let LeaseCounts { last, live, sessions } = head.leases;
    let numbers = [last, live, sessions, head.term_began.0, head.history_first.0, head.event_bytes];
    numbers.into_iter().for_each(|number| text.number(number));
    text.bytes(&head.settings.encode_to_vec());
    text.bytes(head.module.as_ref().map_or(&[], |digest| digest.0.as_slice()));
    text.number(outcomes.len() as u64);
    for first in outcomes {
        text.number(first.index.0);
        text.number(first.revision.0);
        text.outcome(&first.outcome);
    }
    text.number(writes.len() as u64);
    for write in writes {
        text.raw(&[write.table as u8]);
        text.bytes(&write.key);
        match &write.value {
            Some(value) => {
                text.raw(&[1]);
                text.bytes(value);
            }
            None => text.raw(&[0]),
        }
    }
    text.finish()
}

/// The bytes to hash. Each part follows its length or tag, so that no two batches give the same bytes.
struct Text {
    hasher: blake3::Hasher,
    /// The bytes that the hasher does not have yet.
    piece: Vec<u8>,
}

impl Text {
    fn new() -> Text {
        Text { hasher: blake3::Hasher::new(), piece: Vec::with_capacity(PIECE_BYTES) }
    }

    fn raw(&mut self, mut bytes: &[u8]) {
        while let Some((filling, rest)) = bytes.split_at_checked(PIECE_BYTES - self.piece.len()) {
            self.piece.extend_from_slice(filling);
            self.hasher.update(&self.piece);
            self.piece.clear();
            bytes = rest;
        }
        self.piece.extend_from_slice(bytes);
    }

    fn finish(mut self) -> StateHash {
        StateHash(*self.hasher.update(&self.piece).finalize().as_bytes())
    }

    fn number(&mut self, number: u64) {
        self.raw(&number.to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.raw(&(bytes.len() as u32).to_be_bytes());
        self.raw(bytes);
    }

    fn outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Ok(answer) => {
                self.raw(&[0]);
                self.bytes(answer);
            }
            Outcome::Refused(refusal) => {
                self.raw(&[1]);
                self.number(u64::from(refusal.code));
                self.bytes(refusal.message.as_bytes());
            }
            Outcome::Host(code) => {
                self.raw(&[2]);
                self.number(*code as u64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_do_not_change_the_hash() {
        let all = Vec::from_iter((0..5 * PIECE_BYTES).map(|at| (at % 251) as u8));
        for part_bytes in [1, 300, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 1] {
            let mut text = Text::new();
            all.chunks(part_bytes).for_each(|part| text.raw(part));
            assert_eq!(text.finish().0, *blake3::hash(&all).as_bytes(), "{part_bytes}");
        }
    }
}

//! The rolling state hash: a blake3 chain over the effects of every batch. Replicas that have the same hash
//! at an index agree on everything before it.

use prost::Message;

use super::batch::AppliedState;
use super::lease::LeaseCounts;
use super::outcome::{Outcome, OutcomeAt};
use super::overlay::Write;
use crate::id::StateHash;

/// The hash after a batch. `applied_state` is the one after it, but still with the hash from before it.
pub fn next(applied_state: &AppliedState, outcomes: &[OutcomeAt], writes: &[Write]) -> StateHash {
    let size: usize = writes.iter().map(|w| 16 + w.key.len() + w.value.as_ref().map_or(0, |v| v.len())).sum();
    let answer_bytes = |it: &OutcomeAt| if let Outcome::Ok(answer) = &it.outcome { answer.len() } else { 0 };
    let size = size + outcomes.iter().map(|it| 32 + answer_bytes(it)).sum::<usize>();
    let mut text = Text(Vec::with_capacity(256 + size));
    text.0.extend_from_slice(&applied_state.hash.0);
    let AppliedState { index, time, revision, term_began, history_first, event_bytes, .. } = *applied_state;
    let LeaseCounts { last, live, sessions } = applied_state.leases;
    let numbers =
        [index.0, time.0, revision.0, last, live, sessions, term_began.0, history_first.0, event_bytes];
    numbers.into_iter().for_each(|number| text.number(number));
    text.bytes(&applied_state.settings.encode_to_vec());
    text.bytes(applied_state.module.as_ref().map_or(&[], |digest| digest.0.as_slice()));
    text.number(outcomes.len() as u64);
    for first in outcomes {
        text.number(first.index.0);
        text.number(first.revision.0);
        text.outcome(&first.outcome);
    }
    text.number(writes.len() as u64);
    for write in writes {
        text.0.push(write.table as u8);
        text.bytes(&write.key);
        match &write.value {
            Some(value) => {
                text.0.push(1);
                text.bytes(value);
            }
            None => text.0.push(0),
        }
    }
    StateHash(*blake3::hash(&text.0).as_bytes())
}

/// The bytes to hash. Each part follows its length or tag, so that no two batches give the same bytes.
struct Text(Vec<u8>);

impl Text {
    fn number(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
        self.0.extend_from_slice(bytes);
    }

    fn outcome(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Ok(answer) => {
                self.0.push(0);
                self.bytes(answer);
            }
            Outcome::Refused(refusal) => {
                self.0.push(1);
                self.number(u64::from(refusal.code));
                self.bytes(refusal.message.as_bytes());
            }
            Outcome::Host(code) => {
                self.0.push(2);
                self.number(*code as u64);
            }
        }
    }
}

//! Identifies an entry by the command that has caused it, so that a repeated command repeats its keys.
//!
//! A restore loses the latest commands, and their clients may send them again. The services that the lost
//! history has called must then see the same idempotency keys, although times and ids differ. So the lineage
//! of an entry derives from the caller, the command's key and arguments, the entry's endpoint, and its
//! position among the input's entries to that endpoint. Timers, replies and messages hand their lineage on in
//! the same way.
//!
//! In recurring work, the content takes the place of the position. A schedule, or a loop of timers or
//! replies, sends whatever is due. After a restore that is something else, which a service must not drop.
//!
//! Promises: two entries have the same lineage only if a command has run twice with the same key and the same
//! arguments, and has sent both to the same endpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::entry::{Entry, Receipt};
use super::request::HttpRequest;
use crate::machine::batch::{Act, Operation};
use crate::machine::idempotency::field::KeyField;
use crate::machine::triggers::Trigger;

const HASH_BYTES: usize = 15;

/// A chain of entries that is longer than this counts as recurring work.
const GENERATIONS_MAX: u8 = 4;

type Hash = [u8; HASH_BYTES];

/// The lineage of an input or an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Lineage {
    /// The length of the chain of entries since the command. That of a schedule begins at the limit.
    generation: u8,
    hash: Hash,
}

/// Counts the equal entries of one input.
#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Siblings(BTreeMap<Hash, u32>);

impl Lineage {
    /// `None` unless the operation is a command with a key, an event of a hook, or an occurrence.
    pub fn of_operation(operation: &Operation) -> Option<Lineage> {
        let Some(Act::Command(command)) = &operation.act else { return None };
        if operation.idempotency_key.is_empty() {
            return None;
        }

        // A key may be used for other arguments once it has expired. A fingerprint stands for the arguments.
        let field = KeyField::of(operation);
        let key = field.key();
        let arguments = key.fingerprint.as_ref().map_or(&command[..], |hash| hash.as_bytes());
        let hash = hash_of(&[operation.account().as_bytes(), key.text.as_bytes(), arguments]);
        let is_scheduled = matches!(field, KeyField::Trigger(_, Trigger::Occurrence { .. }));
        Some(Lineage { generation: if is_scheduled { GENERATIONS_MAX } else { 0 }, hash })
    }

    /// Reads the field of an entry or a message. `None` if the field is empty.
    pub fn read(field: &[u8]) -> Option<Lineage> {
        let (&generation, hash) = field.split_first()?;
        Some(Lineage { generation, hash: hash.try_into().ok()? })
    }

    /// The field of the next entry that an input with this lineage adds.
    pub fn of_entry(self, entry: &Entry, siblings: &mut Siblings) -> Bytes {
        let generation = self.generation.saturating_add(1);
        let whole = entry.request.as_deref().cloned().unwrap_or_default();
        let (request, payload) = if generation > GENERATIONS_MAX {
            // The deadline depends on the time.
            (HttpRequest { deadline_ms: 0, ..whole }, &entry.payload[..])
        } else {
            (HttpRequest { method: whole.method, path: whole.path, ..HttpRequest::default() }, &[][..])
        };

        let (kind, target) = (entry.kind.to_be_bytes(), entry.target.as_bytes());
        let hash = hash_of(&[&self.hash, &kind, target, &request.encode_to_vec(), payload]);
        let position = *siblings.0.entry(hash).and_modify(|position| *position += 1).or_insert(0);
        [&[generation][..], &hash_of(&[&hash, &position.to_be_bytes()])].concat().into()
    }

    /// The lineage of a reply. Another outcome leads to other effects.
    pub fn after(self, receipt: &Receipt) -> Lineage {
        Lineage { hash: hash_of(&[&self.hash, b"reply", &receipt.status.to_be_bytes()]), ..self }
    }

    /// The lineage of a message at its receiver. One client may use the same key at two senders.
    pub fn at_receiver(self, sender: &str) -> Lineage {
        Lineage { hash: hash_of(&[&self.hash, b"message", sender.as_bytes()]), ..self }
    }
}

fn hash_of(parts: &[&[u8]]) -> Hash {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    *hasher.finalize().as_bytes().first_chunk().expect("a hash is longer")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::machine::outbox::Status;

    const COMMAND: Lineage = Lineage { generation: 0, hash: [7; HASH_BYTES] };

    fn request(path: &str, body: &'static str) -> Entry {
        let request = HttpRequest { path: vec![path.into()], ..HttpRequest::default() };
        Entry { request: Some(request.into()), payload: body.into(), ..Entry::default() }
    }

    fn lineages(input: Lineage, entries: &[Entry]) -> Vec<Bytes> {
        let mut siblings = Siblings::default();
        entries.iter().map(|entry| input.of_entry(entry, &mut siblings)).collect()
    }

    #[test]
    fn an_entry_repeats_its_lineage_at_its_endpoint_whatever_the_time() {
        let first = lineages(COMMAND, &[request("charges", "at 1"), request("charges", "fee at 1")]);
        let again = lineages(
            COMMAND,
            &[request("customers", "new"), request("charges", "at 2"), request("charges", "fee at 2")],
        );

        assert_eq!(again[1..], first);
        assert_eq!(BTreeSet::from_iter(again).len(), 3);
        assert_ne!(
            lineages(COMMAND, &[Entry { target: "mail".into(), ..request("charges", "at 1") }])[0],
            first[0]
        );
    }

    #[test]
    fn the_items_of_a_schedule_keep_their_lineages_when_others_are_due() {
        let trigger = Trigger::Occurrence { previous_ms: 0, at_ms: 60_000 };
        let command = Operation::from(Act::Command(Bytes::new()));
        let operation = Operation { idempotency_key: trigger.to_field(), ..command };
        let occurrence = Lineage::of_operation(&operation).unwrap();
        let list = |names: &[&'static str]| {
            lineages(occurrence, &Vec::from_iter(names.iter().map(|name| request("charges", name))))
        };
        let (first, again) = (list(&["ann", "cy", "cy"]), list(&["bob", "ann", "cy", "cy"]));

        assert_eq!(first, [1, 2, 3].map(|position| again[position].clone()));
        assert_eq!(BTreeSet::from_iter(again).len(), 4);
    }

    #[test]
    fn a_loop_repeats_a_lineage_only_with_the_same_content() {
        let mut input = COMMAND;
        for generation in 1..300 {
            let [one, other] = ["one", "other"].map(|body| lineages(input, &[request("events", body)]));
            assert_eq!(one == other, generation <= 4, "{generation}");
            input = Lineage::read(&one[0]).unwrap();
        }
    }

    #[test]
    fn the_outcome_of_a_reply_counts_but_not_its_body() {
        let after = |status, body: &'static str| COMMAND.after(&Receipt::new(1, status, body));

        assert_eq!(after(Status::Answered, "at 1"), after(Status::Answered, "at 2"));
        assert_ne!(after(Status::Answered, ""), after(Status::Refused, ""));
    }
}

//! Identifies an entry by the command that has caused it, so that a repeated command repeats its keys.
//!
//! A restore loses the latest commands, and their clients may send them again. The services that the lost
//! history has called must then see the same idempotency keys, although times and ids differ. So the lineage
//! of an entry derives from the caller, the command's key and arguments, and the entry's endpoint. Timers,
//! replies and messages hand their lineage on in the same way.
//!
//! The content counts only where an endpoint gets many entries from one command: in a list, or in a loop of
//! timers or replies. After a restore those may concern other things, which a service must not drop.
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

const HASH_BYTES: usize = 15;

/// A chain of entries that is longer than this counts as a loop.
const GENERATIONS_MAX: u8 = 4;

type Hash = [u8; HASH_BYTES];

/// The lineage of an input or an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Lineage {
    /// The length of the chain of entries since the command.
    generation: u8,
    hash: Hash,
}

/// The entries of one input so far.
#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Siblings {
    /// For each endpoint that has only one entry: its id, and its field as an item of a list.
    endpoints: BTreeMap<Hash, Option<(u64, Bytes)>>,
    /// The number of entries with each content.
    contents: BTreeMap<Hash, u32>,
}

impl Lineage {
    /// `None` unless the operation is a command with a key, an event of a hook, or an occurrence.
    pub fn of_operation(operation: &Operation) -> Option<Lineage> {
        let Some(Act::Command(command)) = &operation.act else { return None };
        if operation.idempotency_key.is_empty() {
            return None;
        }

        // A key may be used for other arguments once it has expired. A fingerprint stands for the arguments.
        let key = KeyField::of(operation).key();
        let arguments = key.fingerprint.as_ref().map_or(&command[..], |hash| hash.as_bytes());
        let hash = hash_of(&[operation.account().as_bytes(), key.text.as_bytes(), arguments]);
        Some(Lineage { generation: 0, hash })
    }

    /// Reads the field of an entry or a message. `None` if the field is empty.
    pub fn read(field: &[u8]) -> Option<Lineage> {
        let (&generation, hash) = field.split_first()?;
        Some(Lineage { generation, hash: hash.try_into().ok()? })
    }

    /// The field of the entry that an input with this lineage adds under `id`. If that is the second one to
    /// its endpoint, also returns the id and the new field of the first.
    pub fn of_entry(self, id: u64, entry: &Entry, siblings: &mut Siblings) -> (Bytes, Option<(u64, Bytes)>) {
        // The deadline depends on the time.
        let request = HttpRequest { deadline_ms: 0, ..entry.request.as_deref().cloned().unwrap_or_default() };
        let route = HttpRequest {
            method: request.method.clone(),
            path: request.path.clone(),
            ..HttpRequest::default()
        };
        let endpoint = hash_of(&[
            &self.hash,
            &entry.kind.to_be_bytes(),
            entry.target.as_bytes(),
            &route.encode_to_vec(),
        ]);

        let content = hash_of(&[&endpoint, &entry.payload, &request.encode_to_vec()]);
        let equals = *siblings.contents.entry(content).and_modify(|count| *count += 1).or_insert(0);

        let generation = self.generation.saturating_add(1);
        let field = |hash: Hash| Bytes::from([&[generation][..], &hash].concat());
        let as_item = field(hash_of(&[&content, &equals.to_be_bytes()]));
        match siblings.endpoints.get_mut(&endpoint) {
            Some(first) => (as_item, first.take()),
            None if generation > GENERATIONS_MAX => (as_item, None),
            None => {
                siblings.endpoints.insert(endpoint, Some((id, as_item)));
                (field(endpoint), None)
            }
        }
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
        let mut fields = Vec::new();
        for (id, entry) in (0..).zip(entries) {
            let (own, first) = input.of_entry(id, entry, &mut siblings);
            first.into_iter().for_each(|(id, field)| fields[id as usize] = field);
            fields.push(own);
        }
        fields
    }

    #[test]
    fn an_entry_repeats_its_lineage_at_its_endpoint_whatever_the_time() {
        let first = lineages(COMMAND, &[request("charges", "at 1")]);
        let again = lineages(COMMAND, &[request("customers", "new"), request("charges", "at 2")]);

        assert_eq!(again[1], first[0]);
        assert_ne!(again[0], first[0]);
        assert_ne!(
            lineages(COMMAND, &[Entry { target: "mail".into(), ..request("charges", "at 1") }]),
            first
        );
    }

    #[test]
    fn the_items_of_a_list_keep_their_lineages_when_the_list_changes() {
        let list = |names: &[&'static str]| {
            lineages(COMMAND, &Vec::from_iter(names.iter().map(|name| request("charges", name))))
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

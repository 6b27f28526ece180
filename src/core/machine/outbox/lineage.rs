//! Identifies an entry by the command that has caused it, so that a repeated command repeats its keys.
//!
//! A restore loses the latest commands, and their clients may send them again. The services that the lost
//! history has called must then see the same idempotency keys, although times and ids differ. So the lineage
//! of an entry derives from the caller, the command's key, and the entry's position and content. Timers,
//! replies and messages hand their lineage on in the same way.
//!
//! The content counts because the state may differ after a restore, and a command may then send something
//! else. A service would drop that for its key.
//!
//! Promises: two entries have the same lineage only if a command has run twice with the same key and the same
//! arguments, and has sent the same.

use bytes::Bytes;
use prost::Message;

use super::entry::Entry;
use super::request::HttpRequest;
use crate::machine::batch::{Act, Operation};
use crate::machine::idempotency::field::KeyField;

const LINEAGE_BYTES: usize = 16;

/// The lineage of an input or an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Lineage([u8; LINEAGE_BYTES]);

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
        Some(Lineage::derive(&[operation.account().as_bytes(), key.text.as_bytes(), arguments]))
    }

    /// Reads the field of an entry or a message. `None` if the field is empty.
    pub fn read(field: &[u8]) -> Option<Lineage> {
        field.try_into().ok().map(Lineage)
    }

    /// The field of the entry that an input with this lineage adds after `position` others.
    pub fn of_entry(self, position: u32, entry: &Entry) -> Bytes {
        // Its deadline depends on the time.
        let request = entry.request.as_deref().map(|it| HttpRequest { deadline_ms: 0, ..it.clone() });
        let lineage = Lineage::derive(&[
            &self.0,
            &position.to_be_bytes(),
            &entry.kind.to_be_bytes(),
            entry.target.as_bytes(),
            &entry.payload,
            &request.unwrap_or_default().encode_to_vec(),
        ]);
        Bytes::copy_from_slice(&lineage.0)
    }

    /// The lineage of a message at its receiver. One client may use the same key at two senders.
    pub fn at_receiver(self, sender: &str) -> Lineage {
        Lineage::derive(&[&self.0, b"message", sender.as_bytes()])
    }

    fn derive(parts: &[&[u8]]) -> Lineage {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
        }
        let hash = hasher.finalize();
        Lineage(*hash.as_bytes().first_chunk().expect("a hash is longer"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_repeats_its_lineage_only_with_the_same_content() {
        let request = |path: &str, deadline_ms| {
            let request = HttpRequest { path: vec![path.into()], deadline_ms, ..HttpRequest::default() };
            Entry { request: Some(request.into()), ..Entry::default() }
        };
        let of = |entry: &Entry| Lineage([7; LINEAGE_BYTES]).of_entry(0, entry);
        let first = request("7", 100);

        assert_eq!(of(&first), of(&Entry { id: 5, created_ms: 9, ..request("7", 200) }));
        for other in [
            request("8", 100),
            Entry { payload: "invoice 8".into(), ..first.clone() },
            Entry { target: "mail".into(), ..first.clone() },
        ] {
            assert_ne!(of(&first), of(&other));
        }
    }
}

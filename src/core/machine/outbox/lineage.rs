//! Identifies an entry by the command that has caused it, so that a repeated command repeats its keys.
//!
//! A restore loses the latest commands, and their clients may send them again. The services that the lost
//! history has called must then see the same idempotency keys, although times and ids differ. So the lineage
//! of an entry derives from the caller, the command's key, and the entry's position among those of its input.
//! Timers, replies and messages hand their lineage on in the same way.
//!
//! Promises: two entries have the same lineage only if a command has run twice with the same key and the same
//! arguments.

use bytes::Bytes;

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
    pub fn of_entry(self, position: u32) -> Bytes {
        Bytes::copy_from_slice(&Lineage::derive(&[&self.0, &position.to_be_bytes()]).0)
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

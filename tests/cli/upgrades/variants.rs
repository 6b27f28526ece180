//! The versions of `guests/tariff`, which are made by patching its committed component.
//!
//! Its commands are `open account= email=`, `deposit account= amount=`, `charge account= amount=` (answers
//! the fee), `postpone account= amount= ms=` and `close account=`. Its queries are `balance` and `email`.

use std::path::Path;

use crate::harness::process::{component, write_file};

const MARKER: &[u8] = b"tariff-variant:0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    /// The committed component.
    First,
    /// Adds the field `currency` to each account, and answers as the first does.
    Good,
    /// `close` panics with "closing an account is not implemented".
    RareCrash,
    /// Rounds fees up: a charge of 100 costs 2 instead of 1.
    Rounding,
    /// Its migration drops the field `email`.
    DroppedField,
    /// `charge` takes about ten times the fuel.
    Costly,
    /// Drops the field `email` in a chain of timers after the upgrade.
    DroppedFieldLater,
    /// Its interface lacks `close`.
    RemovedFunction,
}

/// Writes the component of a variant into a directory, and returns its path.
pub fn write(directory: &Path, variant: Variant) -> String {
    let mut bytes = std::fs::read(component("tariff")).unwrap();
    let marker = find(&bytes, MARKER);
    bytes[marker + MARKER.len() - 1] += variant as u8;
    if variant == Variant::RemovedFunction {
        // The interface is the last section. A comment takes the place of the function.
        let section = find(&bytes, b"statehouse:interface");
        let function = section + find(&bytes[section..], b"  close: func");
        bytes[function..function + 2].copy_from_slice(b"//");
    }
    write_file(directory, &format!("tariff-{variant:?}.wasm").to_lowercase(), bytes)
}

fn find(bytes: &[u8], part: &[u8]) -> usize {
    let position = bytes.windows(part.len()).position(|window| window == part);
    position.unwrap_or_else(|| panic!("the component lacks {}", part.escape_ascii()))
}

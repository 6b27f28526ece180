//! Reads and writes [`Operation::idempotency_key`], which has five forms.
//!
//! Stored logs have no separate field for this. So the field is either a client's key, or a text that is
//! longer than any such key: a fingerprint in hexadecimal, spaces, `:` and the rest.
//!
//! | form | text | cluster version |
//! | --- | --- | --- |
//! | plain | KEY | 8 |
//! | fingerprinted | FINGERPRINT spaces `:` KEY | 9 |
//! | claimed | FINGERPRINT spaces `#` CLAIMS `:` KEY | 10 |
//! | event | zeros spaces `:` ID | 10 |
//! | occurrence | zeros spaces `:` PREVIOUS space AT | 10 |
//!
//! Add no sixth form. New data belongs in a field of an internal message.

use blake3::Hash;

use super::claims::ClaimsMark;
use super::key::{IdempotencyKey, KEY_BYTES_MAX};
use crate::machine::batch::Operation;
use crate::machine::triggers::Trigger;

/// The fingerprint that marks a trigger. That of a client's call is a hash.
const TRIGGER_MARK: [u8; blake3::OUT_LEN] = [0; blake3::OUT_LEN];

/// The content of [`Operation::idempotency_key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyField<'a> {
    /// A client's key; empty if there is none.
    Plain(&'a str),
    /// The key of a typed call.
    Fingerprinted(&'a str, Hash),
    /// The key of an end user whose token has claims.
    Claimed(&'a str, Hash, ClaimsMark),
    /// An event of a hook or an occurrence of a schedule, with its text for messages.
    Trigger(&'a str, Trigger),
}

impl<'a> KeyField<'a> {
    pub fn of(operation: &'a Operation) -> KeyField<'a> {
        let field = operation.idempotency_key.as_str();
        let packed = (field.len() > KEY_BYTES_MAX).then(|| field.split_once(':')).flatten();
        let Some((header, text)) = packed else { return KeyField::Plain(field) };
        let Some(hex) = header.as_bytes().first_chunk() else { return KeyField::Plain(text) };
        if *hex == [b'0'; 2 * TRIGGER_MARK.len()]
            && let Some(trigger) = decode_trigger(text)
        {
            return KeyField::Trigger(text, trigger);
        }
        match header.split_once('#').and_then(|(_, claims)| decode_claims(claims)) {
            Some(claims) => KeyField::Claimed(text, decode_hash(hex), claims),
            None => KeyField::Fingerprinted(text, decode_hash(hex)),
        }
    }

    pub fn key(self) -> IdempotencyKey<'a> {
        let (text, fingerprint) = match self {
            KeyField::Plain(text) => (text, None),
            KeyField::Fingerprinted(text, hash) | KeyField::Claimed(text, hash, _) => (text, Some(hash)),
            KeyField::Trigger(text, _) => (text, Some(TRIGGER_MARK.into())),
        };
        IdempotencyKey { text, fingerprint }
    }

    pub(super) fn claims(self) -> Option<ClaimsMark> {
        if let KeyField::Claimed(_, _, claims) = self { Some(claims) } else { None }
    }
}

impl IdempotencyKey<'_> {
    /// The value of [`Operation::idempotency_key`].
    pub fn to_field(self) -> String {
        self.fingerprint.map_or_else(|| self.text.to_owned(), |hash| pack(hash, "", self.text))
    }
}

impl ClaimsMark {
    /// The value of [`Operation::idempotency_key`] for a key with this mark.
    pub fn to_field(self, key: IdempotencyKey, command: &[u8]) -> String {
        let fingerprint = key.fingerprint.unwrap_or_else(|| blake3::hash(command));
        pack(fingerprint, &format!("#{:08x}{:016x}", self.names, self.values), key.text)
    }
}

impl Trigger {
    /// The value of [`Operation::idempotency_key`].
    pub fn to_field(self) -> String {
        let text = match self {
            Trigger::Event(id) => id.to_string(),
            Trigger::Occurrence { previous_ms, at_ms } => format!("{previous_ms} {at_ms}"),
        };
        pack(TRIGGER_MARK.into(), "", &text)
    }
}

fn pack(fingerprint: Hash, claims: &str, text: &str) -> String {
    let hex = fingerprint.to_hex();
    let spaces = " ".repeat(KEY_BYTES_MAX.saturating_sub(hex.len() + text.len()));
    [hex.as_str(), &spaces, claims, ":", text].concat()
}

/// Decodes the digits that a node has written. `Hash::from_hex` branches on each, which takes a microsecond.
fn decode_hash(hex: &[u8; 2 * blake3::OUT_LEN]) -> Hash {
    let digit = |at: usize| (hex[at] & 0xf) + 9 * (hex[at] >> 6);
    Hash::from_bytes(std::array::from_fn(|at| (digit(2 * at) << 4) | digit(2 * at + 1)))
}

fn decode_claims(hex: &str) -> Option<ClaimsMark> {
    let both = u128::from_str_radix(hex, 16).ok()?;
    Some(ClaimsMark { names: (both >> 64) as u32, values: both as u64 })
}

fn decode_trigger(text: &str) -> Option<Trigger> {
    Some(match text.split_once(' ') {
        Some((previous, at)) => {
            Trigger::Occurrence { previous_ms: previous.parse().ok()?, at_ms: at.parse().ok()? }
        }
        None => Trigger::Event(text.parse().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn carrying(field: String) -> Operation {
        Operation { idempotency_key: field, ..Operation::default() }
    }

    /// Keys of clients, most of which imitate a part of another form.
    fn client_keys() -> impl Strategy<Value = String> {
        let imitation = "(0{64}|[0-9a-f]{64})? {0,190}(#[0-9a-f]{24})?:?[0-9]{1,9}( [0-9]{1,9})?";
        prop_oneof![imitation, "[ :#0-9aä]{1,255}"].prop_map(|mut text| {
            text.truncate(text.floor_char_boundary(KEY_BYTES_MAX));
            text
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_form_reads_as_another(
            text in client_keys(),
            (names, values, id, previous_ms, at_ms) in any::<(u32, u64, u128, u64, u64)>(),
        ) {
            let hash = blake3::hash(&id.to_be_bytes());
            let claims = ClaimsMark { names, values };
            let plain = IdempotencyKey { text: &text, fingerprint: None };
            let typed = IdempotencyKey { fingerprint: Some(hash), ..plain };
            for (field, expected) in [
                (plain.to_field(), KeyField::Plain(&text)),
                (typed.to_field(), KeyField::Fingerprinted(&text, hash)),
                (claims.to_field(typed, b""), KeyField::Claimed(&text, hash, claims)),
                (claims.to_field(plain, &id.to_be_bytes()), KeyField::Claimed(&text, hash, claims)),
            ] {
                let operation = carrying(field);
                prop_assert_eq!(KeyField::of(&operation), expected);
            }
            for trigger in [Trigger::Event(id), Trigger::Occurrence { previous_ms, at_ms }] {
                let operation = carrying(trigger.to_field());
                let field = KeyField::of(&operation);
                prop_assert_eq!(field, KeyField::Trigger(field.key().text, trigger));
            }
        }
    }

    #[test]
    fn the_forms_have_their_released_bytes() {
        let key = IdempotencyKey { text: "k", fingerprint: Some([0xab; 32].into()) };
        let header = format!("{:254}", "ab".repeat(32));
        let zeros = "0".repeat(64);
        assert_eq!(key.to_field(), format!("{header}:k"));
        let claimed = ClaimsMark { names: 1, values: 2 }.to_field(key, b"");
        assert_eq!(claimed, format!("{header}#000000010000000000000002:k"));
        assert_eq!(Trigger::Event(7).to_field(), format!("{zeros:254}:7"));
        assert_eq!(Trigger::Occurrence { previous_ms: 1, at_ms: 2 }.to_field(), format!("{zeros:252}:1 2"));
    }
}

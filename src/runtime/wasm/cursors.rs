//! Seals the cursors of pages, for the contract's interface `cursors`.
//!
//! A cursor is a position in a list, encrypted with AES-256-GCM-SIV. The list's scope is the associated data.
//! The nonce is constant, which this cipher allows: equal positions must give equal cursors, on every replica
//! and in each run of a live query.
//!
//! Promises: a cursor shows of its position only the length, rounded up; it opens only in its own scope.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// A position is followed by this byte, and then by zeros up to a multiple of [`BLOCK_BYTES`].
const END_MARK: u8 = 0x80;
const BLOCK_BYTES: usize = 32;

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM_SIV, key).expect("the key has the cipher's length"))
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Returns the cursor of a position.
pub(super) fn seal(key: &[u8; 32], scope: &[u8], mut position: Vec<u8>) -> String {
    position.push(END_MARK);
    position.resize(position.len().next_multiple_of(BLOCK_BYTES), 0);
    let sealed = cipher(key).seal_in_place_append_tag(nonce(), Aad::from(scope), &mut position);
    sealed.expect("a guest's arguments are far below the cipher's limit");
    URL_SAFE_NO_PAD.encode(position)
}

/// Returns the position of a cursor, if [`seal`] has made it with this key and scope.
pub(super) fn open(key: &[u8; 32], scope: &[u8], cursor: &str) -> Option<Vec<u8>> {
    let mut sealed = URL_SAFE_NO_PAD.decode(cursor).ok()?;
    let padded = cipher(key).open_in_place(nonce(), Aad::from(scope), &mut sealed).ok()?;
    let end = padded.iter().rposition(|byte| *byte == END_MARK)?;
    Some(padded[..end].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: [u8; 32] = [7; 32];

    #[test]
    fn a_cursor_opens_only_with_its_key_and_scope_and_only_if_it_is_whole() {
        for length in 0..100 {
            let position = Vec::from_iter((0..length).map(|at| [END_MARK, 0, b'a'][at % 3]));
            let cursor = seal(&KEY, b"red", position.clone());
            assert_eq!(open(&KEY, b"red", &cursor), Some(position));
            assert_eq!(open(&KEY, b"blue", &cursor), None);
            assert_eq!(open(&[8; 32], b"red", &cursor), None);
            assert!((0..cursor.len()).all(|end| open(&KEY, b"red", &cursor[..end]).is_none()));
        }
    }

    #[test]
    fn a_cursor_hides_its_position_and_its_exact_length() {
        let [short, long] = ["bob", "bob.private@x.org"].map(|key| seal(&KEY, b"", key.into()));
        assert_eq!(short.len(), long.len());
        assert!(!URL_SAFE_NO_PAD.decode(&long).unwrap().windows(3).any(|part| part == b"bob"));
        // Rows may contain cursors, and commands compute them, so the bytes must never change.
        assert_eq!(short, "WyWUQuuJjv2DeZI65Vz_P6zfiEpoHdV3S0wQ5WttPZL_4Ns0fPTDPfPEWIVNR6et");
    }
}

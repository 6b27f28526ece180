//! Keys of rows that are quick to compare.

use std::cmp::Ordering;

/// The first words of a key usually have the name of a table and most of the row's own key.
const HEAD_WORDS: usize = 3;

/// A key with a copy of its first bytes as numbers. It has the order of its bytes, but most comparisons
/// neither follow a pointer nor call `memcmp`.
#[derive(Clone, Copy, Debug)]
pub struct SortKey<B> {
    head: [u64; HEAD_WORDS],
    pub bytes: B,
}

impl<B: AsRef<[u8]>> SortKey<B> {
    pub fn new(bytes: B) -> SortKey<B> {
        let head = std::array::from_fn(|word| first_word(bytes.as_ref().get(8 * word..).unwrap_or_default()));
        SortKey { head, bytes }
    }
}

impl<B: AsRef<[u8]>> Ord for SortKey<B> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.head.cmp(&other.head).then_with(|| {
            let (own, other) = (self.bytes.as_ref(), other.bytes.as_ref());
            let is_prefix = own.len().min(other.len()) <= 8 * HEAD_WORDS;
            if is_prefix { own.len().cmp(&other.len()) } else { own.cmp(other) }
        })
    }
}

impl<B: AsRef<[u8]>> PartialOrd for SortKey<B> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<B: AsRef<[u8]>> PartialEq for SortKey<B> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<B: AsRef<[u8]>> Eq for SortKey<B> {}

/// The first eight bytes, padded with zeros.
#[inline]
fn first_word(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(word) => u64::from_be_bytes(*word),
        None => bytes.iter().rfold(0, |word, byte| (word >> 8) | (u64::from(*byte) << 56)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn bytes(count_max: usize) -> impl Strategy<Value = Vec<u8>> {
        vec(proptest::sample::select(&[0, 1, 255][..]), 0..count_max)
    }

    proptest! {
        #[test]
        fn keys_have_the_order_of_their_bytes(prefix in bytes(30), ends in vec(bytes(10), 2..20)) {
            let keys = Vec::from_iter(ends.iter().map(|end| [&prefix[..], end].concat()));
            for key in &keys {
                prop_assert_eq!(SortKey::new(key).cmp(&SortKey::new(&keys[0])), key.cmp(&keys[0]));
            }
        }
    }
}

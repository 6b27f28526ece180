//! Damages stored bytes, for tests. Promises: every case is generated, and each differs from the original.

/// Every copy of the bytes with one bit flipped.
pub fn flips(whole: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..whole.len() * 8).map(|bit| {
        let mut flipped = whole.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        flipped
    })
}

/// Every copy of the bytes that is cut short.
pub fn cuts(whole: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..whole.len()).map(|length| whole[..length].to_vec())
}

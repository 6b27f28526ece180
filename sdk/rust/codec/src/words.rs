//! Scans, compares and copies short byte strings eight bytes at a time.
//!
//! In a machine, every iteration of a loop pays for a check of its fuel, and a copy of variable length calls
//! the host. These functions avoid both for the short strings that make up most JSON.

use std::str::Utf8Error;

/// A word with 1 in every byte.
const ONES: u64 = u64::MAX / 0xff;
/// A word with the digit 0 in every byte.
const ZEROS: u64 = ONES * b'0' as u64;
const HUNDRED_MILLION: u64 = 100_000_000;

/// The first eight bytes as a little-endian word, padded with zeros.
#[inline(always)]
fn first_word(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    if let Some(word) = bytes.first_chunk() {
        u64::from_le_bytes(*word)
    } else if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        u64::from(u32::from_le_bytes(*first)) | u64::from(u32::from_le_bytes(*last)) << (8 * (len - 4))
    } else if len > 0 {
        let byte = |at: usize| u64::from(bytes[at]) << (8 * at);
        byte(0) | byte(len / 2) | byte(len - 1)
    } else {
        0
    }
}

/// Sets the top bit of the first byte that is below `limit`, and of no byte before it.
#[inline(always)]
fn below(word: u64, limit: u8) -> u64 {
    word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7)
}

/// The number of bytes before the first that `marks` finds. It must find the zeros that pad the last word.
#[inline(always)]
pub fn len_before(bytes: &[u8], marks: impl Fn(u64) -> u64) -> usize {
    let mut rest = bytes;
    let found = loop {
        let Some((word, after)) = rest.split_first_chunk() else { break marks(first_word(rest)) };
        match marks(u64::from_le_bytes(*word)) {
            0 => rest = after,
            found => break found,
        }
    };
    bytes.len() - rest.len() + found.trailing_zeros() as usize / 8
}

/// Marks the first zero.
#[inline(always)]
pub fn zeros(word: u64) -> u64 {
    below(word, 1)
}

/// Marks the first byte that JSON must escape in a string.
#[inline(always)]
pub fn escapes(word: u64) -> u64 {
    // Flipping one bit moves the quote to just above the control characters, and keeps those among them.
    let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
    let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
    (low | backslashes) & !word & (ONES << 7)
}

/// Whether two strings are equal.
#[inline(always)]
pub fn equal(a: &[u8], b: &[u8]) -> bool {
    /// Compares the first and the last `N` bytes.
    #[inline(always)]
    fn have_equal_ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        (a.first_chunk::<N>() == b.first_chunk()) & (a.last_chunk::<N>() == b.last_chunk())
    }
    match a.len() {
        len if len != b.len() => false,
        4..=8 => have_equal_ends::<4>(a, b),
        9..=16 => have_equal_ends::<8>(a, b),
        ..4 => first_word(a) == first_word(b),
        _ => have_equal_ends::<8>(a, b) && have_equal_words(a, b),
    }
}

/// WebAssembly's `memcmp` compares single bytes.
#[inline(never)]
fn have_equal_words(a: &[u8], b: &[u8]) -> bool {
    a.as_chunks::<8>().0.iter().zip(b.as_chunks().0).all(|(a, b): (_, &[u8; 8])| a == b)
}

/// The bits that any of four words has.
#[inline(always)]
fn union(block: &[u8; 32]) -> u64 {
    first_word(block) | first_word(&block[8..]) | first_word(&block[16..]) | first_word(&block[24..])
}

/// Checks UTF-8, with a shortcut for ASCII.
#[inline(always)]
pub fn utf8(bytes: &[u8]) -> Result<&str, Utf8Error> {
    let all = match bytes.last_chunk() {
        Some(last) => bytes.as_chunks().0.iter().fold(union(last), |all, block| all | union(block)),
        None => {
            let (words, rest) = bytes.as_chunks();
            words.iter().fold(first_word(rest), |all, word| all | u64::from_le_bytes(*word))
        }
    };
    if all & (ONES << 7) != 0 && !is_utf8(bytes) {
        return str::from_utf8(bytes);
    }
    // SAFETY: the bytes are ASCII, or have been checked.
    Ok(unsafe { str::from_utf8_unchecked(bytes) })
}

/// Whether the bytes are UTF-8. Unlike the standard library, it also skips short runs of ASCII at once.
#[inline(never)]
fn is_utf8(mut rest: &[u8]) -> bool {
    loop {
        // The zeros that pad the last word continue no character.
        let word = first_word(rest);
        let len = if word & 0x80 == 0 {
            (word & (ONES << 7)).trailing_zeros() as usize / 8
        } else if word & 0xc0e0 == 0x80c0 && word & 0x1e != 0 {
            2
        } else if word & 0xc0_c0f0 == 0x80_80e0 && !matches!(word & 0x200f, 0 | 0x200d) {
            // Neither overlong nor a surrogate.
            3
        } else if word & 0xc0c0_c0f8 == 0x8080_80f0 && matches!((word & 7) << 2 | (word >> 12) & 3, 1..=16) {
            // In one of the planes 1 to 16.
            4
        } else {
            return false;
        };
        let Some(after) = rest.get(len..) else { return true };
        rest = after;
    }
}

/// Appends `bytes` between two constants of at most 8 bytes each.
#[inline(always)]
pub fn append(before: &[u8], bytes: &[u8], after: &[u8], to: &mut Vec<u8>) {
    match bytes.len() {
        len @ ..=8 => append_words(before, u128::from(first_word(bytes)), len, after, to),
        len @ ..=16 => {
            let words = u128::from(first_word(bytes)) | u128::from(first_word(&bytes[8..])) << 64;
            append_words(before, words, len, after, to);
        }
        _ => append_long([before, bytes, after], to),
    }
}

/// Like [`append`], but only for up to 16 bytes, in which `marks` finds none. Returns whether it has
/// appended.
#[inline(always)]
pub fn append_short(
    before: &[u8],
    bytes: &[u8],
    after: &[u8],
    marks: impl Fn(u64) -> u64,
    to: &mut Vec<u8>,
) -> bool {
    let len = bytes.len();
    let words = match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(first), Some(last)) => {
            let (first, last) = (u64::from_le_bytes(*first), u64::from_le_bytes(*last));
            if len > 16 || marks(first) | marks(last) != 0 {
                return false;
            }
            u128::from(first) | u128::from(last.wrapping_shr(8 * (16 - len as u32))) << 64
        }
        _ => match first_word(bytes) {
            word if marks(word).trailing_zeros() as usize / 8 == len => u128::from(word),
            _ => return false,
        },
    };
    append_words(before, words, len, after, to);
    true
}

/// Appends the first `len` bytes of `words`. It writes more than it keeps, so that all copies have a
/// constant length, and the capacity is checked once.
#[inline(always)]
fn append_words(before: &[u8], words: u128, len: usize, after: &[u8], to: &mut Vec<u8>) {
    let end = before.len() + len.min(16);
    to.reserve(before.len() + 16 + after.len());
    // SAFETY: all three copies lie in the reserved room, and together they fill the added length.
    unsafe {
        let (start, room) = (to.len(), to.spare_capacity_mut().as_mut_ptr().cast::<u8>());
        room.copy_from_nonoverlapping(before.as_ptr(), before.len());
        room.add(before.len()).cast::<[u8; 16]>().write(words.to_le_bytes());
        room.add(end).copy_from_nonoverlapping(after.as_ptr(), after.len());
        to.set_len(start + end + after.len());
    }
}

#[inline(never)]
fn append_long(parts: [&[u8]; 3], to: &mut Vec<u8>) {
    parts.into_iter().for_each(|part| to.extend_from_slice(part));
}

/// Appends a number in decimal, between two constants of at most 8 bytes each.
#[inline(always)]
pub fn append_decimal(before: &[u8], number: u64, after: &[u8], to: &mut Vec<u8>) {
    if number >= HUNDRED_MILLION {
        return append_long_decimal(before, number, after, to);
    }
    let digits = eight_digits(number);
    let leading = (digits | 1 << 56).trailing_zeros() as usize / 8;
    append_words(before, u128::from((digits | ZEROS) >> (8 * leading)), 8 - leading, after, to);
}

#[inline(never)]
fn append_long_decimal(before: &[u8], number: u64, after: &[u8], to: &mut Vec<u8>) {
    append_decimal(before, number / HUNDRED_MILLION, b"", to);
    append(b"", &(eight_digits(number % HUNDRED_MILLION) | ZEROS).to_le_bytes(), after, to);
}

/// The digits of a number below 10^8, one in each byte. Splits the number into halves, quarters and eighths,
/// and divides by multiplying and shifting.
#[inline(always)]
fn eight_digits(number: u64) -> u64 {
    let ten_thousands = (number * 109_951_163) >> 40;
    let halves = ten_thousands | (number - ten_thousands * 10_000) << 32;
    let hundreds = ((halves * 10_486) >> 20) & 0x7f_0000_007f;
    let quarters = hundreds | (halves - hundreds * 100) << 16;
    let tens = ((quarters * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | (quarters - tens * 10) << 8
}

/// Reads up to eight digits at the beginning of `bytes`. Returns their value and number.
#[inline(always)]
pub fn short_decimal(bytes: &[u8]) -> (u64, usize) {
    let digits = first_word(bytes) ^ ZEROS;
    let others = (digits.wrapping_add(ONES * (0x80 - 10)) | digits) & (ONES << 7);
    let len = others.trailing_zeros() as usize / 8;
    // Joins the digits into pairs, then fours, then one number.
    let digits = digits.checked_shl(8 * (8 - len as u32)).unwrap_or(0);
    let pairs = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    ((fours & 0xffff) * 10_000 + (fours >> 32), len)
}

/// Reads the digits at the beginning of `bytes`. Returns their value and number; `None` on overflow.
#[inline(always)]
pub fn decimal(bytes: &[u8]) -> Option<(u64, usize)> {
    let (mut number, mut len) = short_decimal(bytes);
    while let Some(digit) = bytes.get(len).filter(|byte| byte.is_ascii_digit()) {
        // `checked_mul` would call a function for 128 bits in WebAssembly.
        number = (number <= u64::MAX / 10).then(|| number * 10)?.checked_add(u64::from(digit - b'0'))?;
        len += 1;
    }
    Some((number, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_agree_with_the_standard_library() {
        let powers = (0..20).map(|power| 10_u64.pow(power)).flat_map(|power| [power - 1, power, power + 1]);
        let mixed = (0..20_000_u64)
            .flat_map(|n| [n, n * 10_000, n * 10_000 + 9_999, n.wrapping_mul(u64::MAX / 7_919) >> (n % 64)]);
        for number in powers.chain(mixed).chain([u64::MAX]) {
            let mut text = Vec::new();
            append_decimal(b"", number, b"", &mut text);
            assert_eq!(text, number.to_string().as_bytes());
            for end in [&b""[..], b"/1", b":1", b"\xb91", b"\xff1"] {
                assert_eq!(decimal(&[&text, end].concat()), Some((number, text.len())));
            }
        }
        assert_eq!(decimal(b"18446744073709551616"), None);
    }

    #[test]
    fn the_check_of_utf8_agrees_with_the_standard_library() {
        let edges = [0, 0x7f, 0x80, 0xbf, 0xc0];
        let ends = edges.map(|third| edges.map(|fourth| [third, fourth]));
        for (start, end) in
            (0x7f00..=u16::MAX).flat_map(|start| ends.as_flattened().iter().map(move |end| (start, end)))
        {
            let (mut bytes, at) = ([b'a'; 20], usize::from(start % 7));
            bytes[at..at + 2].copy_from_slice(&start.to_be_bytes());
            bytes[at + 2..at + 4].copy_from_slice(end);
            for bytes in [&bytes[..], &bytes[..8]] {
                assert_eq!(is_utf8(bytes), str::from_utf8(bytes).is_ok(), "{bytes:x?}");
            }
        }
    }

    #[test]
    fn every_byte_is_handled_at_every_position() {
        for (len, byte) in
            (1..20).chain([31, 32, 33, 70]).flat_map(|len| (0..=u8::MAX).map(move |byte| (len, byte)))
        {
            for at in 0..len {
                let (plain, mut bytes, mut copy) = (vec![b'!'; len], vec![b'!'; len], vec![1]);
                bytes[at] = byte;
                let is_escaped = matches!(byte, ..0x20 | b'"' | b'\\');
                assert_eq!(len_before(&bytes, escapes), if is_escaped { at } else { len });
                assert_eq!(len_before(&bytes, zeros), if byte == 0 { at } else { len });
                assert_eq!(equal(&bytes, &plain), byte == b'!');
                assert_eq!(utf8(&bytes).is_ok(), byte.is_ascii());
                append(b"<", &bytes, b">", &mut copy);
                assert_eq!(copy, [&b"\x01<"[..], &bytes, b">"].concat());
                let mut short = vec![1];
                let is_short = append_short(b"<", &bytes, b">", escapes, &mut short);
                assert_eq!(is_short, len <= 16 && !is_escaped);
                assert_eq!(short, if is_short { copy } else { vec![1] });
            }
        }
    }
}

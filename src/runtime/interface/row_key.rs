//! Shows the keys of typed machines' rows to people.
//!
//! An interface does not describe tables, so the types of a key's elements are inferred from their bytes. The
//! result is a guess, which is good only for reading and for sample arguments.

/// Returns a key such as `accounts "ann"` or `seats 7`. `None` unless the key is a table's name followed by
/// strings and by integers of at most 48 bits.
pub fn row_key_text(key: &[u8]) -> Option<String> {
    let (table, elements) = row_key_parts(key)?;
    Some(elements.iter().fold(table.to_owned(), |text, element| format!("{text} {element}")))
}

/// Returns the table and the elements of such a key. Strings are in quotes, but not escaped.
pub(crate) fn row_key_parts(key: &[u8]) -> Option<(&str, Vec<String>)> {
    let end = key.iter().position(|byte| *byte == 0).filter(|end| *end > 0)?;
    let (mut elements, mut rest) = (Vec::new(), &key[end + 1..]);
    while !rest.is_empty() {
        let (element, bytes) = integer(rest).or_else(|| string(rest))?;
        elements.push(element);
        rest = &rest[bytes..];
    }
    Some((str::from_utf8(&key[..end]).ok()?, elements))
}

fn integer(bytes: &[u8]) -> Option<(String, usize)> {
    let number = u64::from_be_bytes(*bytes.first_chunk()?);
    match number >> 48 {
        0 => Some((number.to_string(), 8)),
        0x7fff | 0x8000 => Some(((number ^ (1 << 63)).cast_signed().to_string(), 8)),
        _ => None,
    }
}

fn string(bytes: &[u8]) -> Option<(String, usize)> {
    let end = bytes.iter().position(|byte| *byte == 0).filter(|end| bytes.get(end + 1) == Some(&1))?;
    Some((format!("\"{}\"", str::from_utf8(&bytes[..end]).ok()?), end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_integers_are_decoded_and_other_keys_are_not() {
        for (key, text) in [
            (&b"accounts\0ann\0\x01"[..], Some("accounts \"ann\"")),
            (b"total\0", Some("total")),
            (b"seats\0\0\0\0\0\0\0\x01\xff", Some("seats 511")),
            (b"t\0\x7f\xff\xff\xff\xff\xff\xff\xfe\0\x01\x80\0\0\0\0\0\0\x02", Some("t -2 \"\" 2")),
            (b"t\0\xff\0\x01", None),
            (b"t\0ann", None),
            (b"\0migrations", None),
            (b"plain", None),
        ] {
            assert_eq!(row_key_text(key).as_deref(), text, "{}", key.escape_ascii());
        }
    }
}

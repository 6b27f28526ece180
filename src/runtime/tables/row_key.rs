//! Shows the keys of typed machines' rows to people.

use super::{Description, RowType};
use crate::interface::json_elements;

/// Shows the store's key of a row to people, as in `accounts "ann"` or `seats 7`.
pub fn row_key_text(key: &[u8], description: Option<&Description>) -> Option<String> {
    let (table, elements) = row_key_parts(key, description)?;
    Some(elements.iter().fold(table.to_owned(), |text, element| format!("{text} {element}")))
}

/// Returns the table and the elements of the store's key of a row, as JSON with bare integers. The types of
/// a table that is not described are guessed.
pub fn row_key_parts<'a>(
    key: &'a [u8],
    description: Option<&'a Description>,
) -> Option<(&'a str, Vec<String>)> {
    let end = key.iter().position(|byte| *byte == 0).filter(|end| *end > 0)?;
    let stored_name = str::from_utf8(&key[..end]).ok()?;
    match description.and_then(|description| description.stored_table(stored_name)) {
        Some(table) if table.key != RowType::Any => {
            Some((table.name.as_str(), key_elements(&table.key, &table.key.decode_key(&key[end + 1..])?)))
        }
        _ => Some((stored_name, guess_elements(&key[end + 1..])?)),
    }
}

fn key_elements(ty: &RowType, json: &str) -> Vec<String> {
    match ty {
        RowType::Tuple(types) => {
            let elements = types.iter().zip(json_elements(json).unwrap_or_default());
            elements.flat_map(|(ty, json)| key_elements(ty, json)).collect()
        }
        RowType::Scalar(ty) if ty.integer_range().is_some() => vec![json.trim_matches('"').to_owned()],
        _ => vec![json.to_owned()],
    }
}

/// Reads a key as strings, which are not escaped, and integers of at most 48 bits.
fn guess_elements(mut rest: &[u8]) -> Option<Vec<String>> {
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (element, bytes) = integer(rest).or_else(|| string(rest))?;
        elements.push(element);
        rest = &rest[bytes..];
    }
    Some(elements)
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
            assert_eq!(row_key_text(key, None).as_deref(), text, "{}", key.escape_ascii());
        }
    }
}

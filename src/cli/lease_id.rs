//! Parses and prints lease ids: in decimal digits, as `statehouse` prints them, or in 16 hexadecimal digits,
//! as `etcdctl` does.
//!
//! Text that could be either is refused, because the other id may belong to another client's lease.

/// The length of the ids that `etcdctl` prints, including a sign. Large negative ids are one character
/// longer.
const ETCDCTL_WIDTH: usize = 16;

/// Parses an id. A negative number stands for the same 64 bits, as in etcd's API, where ids are signed.
pub fn parse(text: &str) -> Result<u64, String> {
    let id = match text.strip_prefix("0x") {
        Some(digits) => hexadecimal(digits),
        None if is_ambiguous(text) => return Err(both(text)),
        None if is_of_etcdctl(text) => match text.strip_prefix('-') {
            Some(digits) => hexadecimal(digits).map(u64::wrapping_neg),
            None => hexadecimal(text),
        },
        None => decimal(text),
    };
    match id {
        Some(0) => Err("a lease cannot have the id 0".into()),
        Some(id) => Ok(id),
        None => Err(format!(
            "{text:?} is not the id of a lease: write it as `statehouse lease list` does, or with all 16 \
             digits as etcdctl does"
        )),
    }
}

/// Formats an id so that [`parse`] returns it.
pub fn shown(id: u64) -> String {
    let text = (id as i64).to_string();
    if is_ambiguous(&text) { format!("0x{id:x}") } else { text }
}

fn hexadecimal(digits: &str) -> Option<u64> {
    let plain = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    plain.then(|| u64::from_str_radix(digits, 16).ok()).flatten()
}

fn decimal(text: &str) -> Option<u64> {
    match text.starts_with('-') {
        true => text.parse().ok().map(i64::cast_unsigned),
        false => text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten(),
    }
}

/// Whether `text` has the length of the ids that `etcdctl` prints, which are padded with zeros.
fn is_of_etcdctl(text: &str) -> bool {
    let is_large_negative = text.starts_with('-') && !text.starts_with("-0");
    text.len() == ETCDCTL_WIDTH || text.len() == ETCDCTL_WIDTH + 1 && is_large_negative
}

/// Whether both programs could have printed `text`.
fn is_ambiguous(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    is_of_etcdctl(text) && !digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit())
}

fn both(text: &str) -> String {
    let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
    let id = hexadecimal(digits).unwrap_or_default();
    let id = if sign.is_empty() { id } else { id.wrapping_neg() };
    format!(
        "{text} is ambiguous: write {sign}0{digits} if its digits are decimal, 0x{id:x} if they are \
         hexadecimal"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_both_programs_print_them() {
        for (text, id) in [
            ("7", 7),
            ("10", 10),
            ("0000000000000010", 16),
            ("0x10", 16),
            ("694d9b1e3d0a7c0a", 0x694d_9b1e_3d0a_7c0a),
            ("7587870000000000000", 7_587_870_000_000_000_000),
            ("-5", u64::MAX - 4),
            ("-000000000000005", u64::MAX - 4),
            ("-7ffffffffffffffb", (1 << 63) + 5),
            ("18446744073709551611", u64::MAX - 4),
            ("01234567890123456", 1_234_567_890_123_456),
            ("0x1234567890123456", 0x1234_5678_9012_3456),
        ] {
            assert_eq!(parse(text), Ok(id), "{text}");
        }
    }

    #[test]
    fn a_printed_id_parses_back() {
        for id in
            [1, 10, 16, 999_999_999_999_999, 1_234_567_890_123_456, i64::MAX as u64, 1 << 63, u64::MAX - 4]
        {
            assert_eq!(parse(&shown(id)), Ok(id), "{}", shown(id));
        }
        for id in [-123_456_789_012_345_i64, -1_234_567_890_123_456, -12_345_678_901_234_567] {
            let id = id.cast_unsigned();
            assert_eq!(parse(&shown(id)), Ok(id), "{}", shown(id));
        }
    }

    #[test]
    fn an_ambiguous_id_is_refused_with_both_readings() {
        for text in ["1234567890123456", "-123456789012345", "-1234567890123456"] {
            let why = parse(text).unwrap_err();
            let offered: Vec<u64> = why.split([' ', ',']).filter_map(|word| parse(word).ok()).collect();
            assert_eq!(offered.len(), 2, "{why}");
            assert_ne!(offered[0], offered[1]);
            assert_eq!(offered[0] as i64, text.parse::<i64>().unwrap());
        }
    }

    #[test]
    fn an_invalid_id_is_quoted_in_the_error() {
        for text in ["", "x", "694d9b1e", "0x", "+5", "1.0", "99999999999999999999", "694d9b1e3d0a7c0a7"] {
            assert!(parse(text).unwrap_err().contains(&format!("{text:?}")), "{text}");
        }
        for text in ["0", "0x0", "0000000000000000"] {
            assert!(parse(text).unwrap_err().contains("id 0"), "{text}");
        }
    }
}

//! Turns the bytes of a text file into text.

use std::borrow::Cow;

/// Decodes UTF-8, or UTF-16 if a byte-order mark says so, and removes the mark.
///
/// # Errors
/// A message that continues the file's name. It quotes nothing, because the file may hold a secret.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let line = valid.matches('\n').count() + 1;
        return Err(format!("is not {}: line {line} has invalid bytes; save it as UTF-8", encoding.name()));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        for (bytes, text) in [
            (&b"a\r\nb\n"[..], "a\r\nb\n"),
            (b"\xef\xbb\xbfk\xc3\xa4se", "k\u{e4}se"),
            (b"\xff\xfek\0\xe4\0", "k\u{e4}"),
            (b"\xfe\xff\0k\0\xe4", "k\u{e4}"),
            (b"\xef\xbb\xbf", ""),
            (b"", ""),
        ] {
            assert_eq!(decode(bytes).unwrap(), text);
        }
    }

    #[test]
    fn invalid_text_is_refused_with_its_line_and_the_remedy() {
        let latin = decode(b"a\nk\xe4se\n").unwrap_err();
        assert_eq!(latin, "is not UTF-8: line 2 has invalid bytes; save it as UTF-8");

        let cut_off = decode(b"\xff\xfea\0b").unwrap_err();
        assert!(cut_off.starts_with("is not UTF-16LE: line 1"), "{cut_off}");
    }
}

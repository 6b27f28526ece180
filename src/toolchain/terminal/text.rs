//! Reads text files as editors and shells save them.
//!
//! Accepts UTF-8 with or without a byte-order mark, and line ends of Unix or Windows. Refuses UTF-16 and
//! other encodings with advice on how to convert them.

use std::io::{BufRead, Read};
use std::path::Path;

use anyhow::Context;

use crate::terminal::Usage;

/// The size limit of files and standard input: four times the largest command that a node can be configured
/// to accept, so that it also fits as hexadecimal digits with spaces.
const BYTES_MAX: u64 = 64 << 20;

/// The byte-order mark of UTF-8.
pub const MARK: &[u8] = b"\xef\xbb\xbf";

pub fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let name = path.display();
    let file = std::fs::File::open(path).with_context(|| format!("cannot read {name}"))?;
    read_all(file, &name.to_string())
}

pub fn read_stdin() -> anyhow::Result<Vec<u8>> {
    read_all(std::io::stdin().lock(), "standard input")
}

fn read_all(from: impl Read, name: &str) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(BYTES_MAX + 1).read_to_end(&mut bytes).with_context(|| format!("cannot read {name}"))?;
    if bytes.len() as u64 > BYTES_MAX {
        anyhow::bail!("{name} has more than {BYTES_MAX} bytes, the limit for files and standard input");
    }
    Ok(bytes)
}

/// Reads a text file.
pub fn file(path: &Path) -> anyhow::Result<String> {
    Ok(decode(read_file(path)?, &path.display().to_string())?)
}

/// Decodes the bytes of a file or of standard input. `name` is for error messages.
///
/// # Errors
/// If the text is UTF-16, or else with the first line that is not UTF-8.
pub fn decode(bytes: Vec<u8>, name: &str) -> Result<String, Usage> {
    String::from_utf8(without_mark(bytes, name)?).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let line = error.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
        let byte = error.as_bytes()[at];
        Usage(format!("{name} is not UTF-8: line {line} has the byte 0x{byte:02x}; save it as UTF-8"))
    })
}

/// Removes the byte-order mark, if there is one.
///
/// # Errors
/// If the text is UTF-16.
pub fn without_mark(mut bytes: Vec<u8>, name: &str) -> Result<Vec<u8>, Usage> {
    if is_utf16(&bytes) {
        return Err(refuse_utf16(name));
    }
    if bytes.starts_with(MARK) {
        bytes.drain(..MARK.len());
    }
    Ok(bytes)
}

/// Returns the error for text in UTF-16.
pub fn refuse_utf16(name: &str) -> Usage {
    Usage(format!("{name} is UTF-16: save it as UTF-8, or convert it with `iconv -f UTF-16 -t UTF-8`"))
}

/// Whether a text file is UTF-16: it begins with a byte-order mark, or with two ASCII characters of two bytes
/// each, one of them zero.
fn is_utf16(bytes: &[u8]) -> bool {
    let plain = |byte: u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        [low, 0, next, 0, ..] | [0, low, 0, next, ..] => plain(*low) && plain(*next),
        _ => false,
    }
}

/// Whether bytes that may also be binary are UTF-16: they begin with its byte-order mark and decode as text
/// with at least one ASCII character, such as a digit, a space or a line end. Binary data hardly ever does.
pub fn is_marked_utf16(bytes: &[u8]) -> bool {
    let read: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, _, _, ..] => u16::from_le_bytes,
        [0xfe, 0xff, _, _, ..] => u16::from_be_bytes,
        _ => return false,
    };
    let units = bytes.chunks_exact(2).map(|pair| read([pair[0], pair[1]]));
    let mut has_ascii = false;
    let is_text = char::decode_utf16(units).all(|decoded| {
        has_ascii |= decoded.as_ref().is_ok_and(char::is_ascii);
        decoded.is_ok_and(is_shown)
    });
    bytes.len().is_multiple_of(2) && is_text && has_ascii
}

fn is_shown(c: char) -> bool {
    !c.is_control() || "\t\r\n".contains(c)
}

/// Whether bytes are printable text: UTF-8 without control characters other than tabs and line ends.
pub fn is_plain(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_shown))
}

/// Refuses text whose lines end with only a carriage return, because it would count as a single line.
pub fn check_line_ends(text: &[u8], name: &str) -> Result<(), Usage> {
    let line = text.strip_suffix(b"\r").unwrap_or(text);
    if line.contains(&b'\r') && !line.contains(&b'\n') {
        let remedy = "save it with line ends of Unix or Windows";
        return Err(Usage(format!("the lines of {name} end with carriage returns alone: {remedy}")));
    }
    Ok(())
}

/// An iterator over the lines of standard input as they arrive, without their line ends.
pub struct Lines<R> {
    from: R,
    number: usize,
}

impl<R: BufRead> Lines<R> {
    /// Returns all remaining lines of `from`.
    pub fn of(from: R) -> Lines<R> {
        Lines { from, number: 0 }
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = anyhow::Result<String>;

    fn next(&mut self) -> Option<anyhow::Result<String>> {
        let mut line = Vec::new();
        match self.from.by_ref().take(BYTES_MAX + 1).read_until(b'\n', &mut line) {
            Err(error) => return Some(Err(error).context("cannot read standard input")),
            Ok(0) => return None,
            Ok(_) => self.number += 1,
        }
        if line.len() as u64 > BYTES_MAX {
            let number = self.number;
            let text = format!("line {number} of standard input has more than {BYTES_MAX} bytes, the limit");
            return Some(Err(Usage(text).into()));
        }
        if self.number == 1
            && let Err(why) = check_line_ends(&line, "standard input")
        {
            return Some(Err(why.into()));
        }
        if line.ends_with(b"\n") {
            line.pop();
        }
        if line.ends_with(b"\r") {
            line.pop();
        }
        Some(match self.number {
            1 => decode(line, "standard input").map_err(Into::into),
            // Only the first line can have a byte-order mark.
            number => String::from_utf8(line)
                .map_err(|_| Usage(format!("line {number} is not UTF-8: save the file as UTF-8")).into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        for (bytes, text) in [
            (&b"a\r\nb\n"[..], "a\r\nb\n"),
            (b"\xef\xbb\xbfk\xc3\xa4se", "k\u{e4}se"),
            (b"\xef\xbb\xbf", ""),
            (b"", ""),
            (b"a", "a"),
        ] {
            assert_eq!(decode(bytes.to_vec(), "x").unwrap(), text);
        }
    }

    #[test]
    fn other_encodings_are_named_with_the_remedy() {
        for utf16 in [&b"\xff\xfe{\0}\0"[..], b"\xfe\xff\0{\0}", b"{\0}\0", b"\0{\0}", b"\xff\xfe"] {
            let message = decode(utf16.to_vec(), "a.json").unwrap_err().to_string();
            assert!(message.contains("a.json is UTF-16") && message.contains("iconv"), "{message}");
        }
        let message = decode(b"a\nk\xe4se".to_vec(), "a.toml").unwrap_err().to_string();
        assert!(message.contains("a.toml is not UTF-8: line 2 has the byte 0xe4"), "{message}");
    }

    #[test]
    fn lines_come_without_their_ends_and_the_mark() {
        let lines = |bytes: &'static [u8]| Lines::of(bytes).collect::<anyhow::Result<Vec<String>>>();
        assert_eq!(lines(b"\xef\xbb\xbfapply 5\r\n\r\n= 5\n").unwrap(), ["apply 5", "", "= 5"]);
        assert_eq!(lines(b"apply 5").unwrap(), ["apply 5"]);
        assert!(lines(b"\xff\xfea\0\n\0").unwrap_err().to_string().contains("UTF-16"));
        assert_eq!(lines(b"a\rb\r\nc\r").unwrap(), ["a\rb", "c"]);
        assert_eq!(lines(b"a\nb\rc").unwrap(), ["a", "b\rc"]);
        assert!(lines(b"# a\rapply 5\r").unwrap_err().to_string().contains("carriage returns alone"));
        assert!(lines(b"a\n\xe4\n").unwrap_err().to_string().contains("line 2 is not UTF-8"));
    }

    #[test]
    fn a_file_has_a_limit() {
        let message = read_all(std::io::repeat(b'x'), "x").unwrap_err().to_string();
        assert!(message.contains("67108864 bytes"), "{message}");
        let endless = std::io::BufReader::new(std::io::repeat(b'x'));
        let message = Lines::of(endless).next().unwrap().unwrap_err().to_string();
        assert!(message.contains("line 1 of standard input has more than 67108864 bytes"), "{message}");
    }
}

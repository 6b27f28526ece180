//! Reads text files as editors and shells save them.
//!
//! A whole file may be UTF-8, or UTF-16 with a byte-order mark. Input that is read line by line is split
//! before it is decoded, so it must be UTF-8. Lines may end as on Unix or on Windows.

use std::io::{BufRead, Read};
use std::path::Path;

use anyhow::Context;
use encoding_rs::{Encoding, UTF_8};

use crate::terminal::Usage;

/// The size limit of files and standard input: four times the largest command that a node can be configured
/// to accept, so that it also fits as hexadecimal digits with spaces.
const BYTES_MAX: u64 = 64 << 20;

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
/// Names the first line that is not valid text.
pub fn decode(bytes: Vec<u8>, name: &str) -> Result<String, Usage> {
    let text = statehouse_internal_core::text::decode(&bytes);
    text.map(String::from).map_err(|why| Usage(format!("{name} {why}")))
}

/// Removes the byte-order mark from the beginning of input that is split into lines as bytes.
///
/// # Errors
/// If the mark is that of UTF-16.
pub fn without_mark(mut bytes: Vec<u8>, name: &str) -> Result<Vec<u8>, Usage> {
    let (encoding, mark_bytes) = Encoding::for_bom(&bytes).unwrap_or((UTF_8, 0));
    if encoding != UTF_8 {
        let remedy = "save it as UTF-8, or convert it with `iconv -f UTF-16 -t UTF-8`";
        return Err(Usage(format!("{name} is UTF-16: {remedy}")));
    }

    bytes.drain(..mark_bytes);
    Ok(bytes)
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

    /// Converts the line that was read last.
    fn text_of(&self, mut line: Vec<u8>) -> Result<String, Usage> {
        if self.number == 1 {
            line = without_mark(line, "standard input")?;
            check_line_ends(&line, "standard input")?;
        }

        if line.ends_with(b"\n") {
            line.pop();
        }
        if line.ends_with(b"\r") {
            line.pop();
        }
        String::from_utf8(line)
            .map_err(|_| Usage(format!("line {} is not UTF-8: save the file as UTF-8", self.number)))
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
        Some(self.text_of(line).map_err(Into::into))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

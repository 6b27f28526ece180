//! Reads arguments that stand for bytes: `TEXT`, `@FILE`, or `-` for standard input.
//!
//! Applies to every argument that the help shows as `TEXT|@FILE|-`. `@@` at the beginning stands for one `@`.
//! Names and keys are always taken as typed.
//!
//! A value keeps every byte of its file. A command, query or configuration loses the line end of a single
//! line of text, and the byte-order mark of text, because they belong to the file. Bytes that are not text in
//! UTF-8 are never changed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};

use crate::cli::{Usage, output};
use crate::toolchain::terminal::text;

/// Help text for arguments that are values.
pub const VALUE_HELP: &str = "\
@FILE stands for the bytes of a file and - for those of standard input, including a last line end. Write @@ \
for text that begins with @.";

/// Help text for arguments that are commands, queries or configurations.
pub const HELP: &str = "@FILE stands for the bytes of a file and - for those of standard input. A single \
line of text read from there loses its line end, and text its byte-order mark; other bytes are unchanged. \
Write @@ for text that begins with @.";

/// The source of an argument's bytes.
#[derive(Debug, PartialEq, Eq)]
enum PayloadSource<'a> {
    Typed(&'a [u8]),
    Stdin,
    File(&'a Path),
}

impl PayloadSource<'_> {
    fn of(argument: &OsStr) -> Result<PayloadSource<'_>, Usage> {
        match argument.as_bytes() {
            b"-" | b"@-" => Ok(PayloadSource::Stdin),
            b"@" => Err(Usage("@ needs the name of a file: write @FILE, or @@ for the text @".into())),
            [b'@', text @ ..] if text.starts_with(b"@") => Ok(PayloadSource::Typed(text)),
            [b'@', path @ ..] => Ok(PayloadSource::File(Path::new(OsStr::from_bytes(path)))),
            text => Ok(PayloadSource::Typed(text)),
        }
    }

    /// Returns the name for error messages; `None` for typed text.
    fn name(&self) -> Option<String> {
        match self {
            PayloadSource::Typed(_) => None,
            PayloadSource::Stdin => Some("standard input".into()),
            PayloadSource::File(path) => Some(path.display().to_string()),
        }
    }

    fn read(&self) -> anyhow::Result<Vec<u8>> {
        match self {
            PayloadSource::Typed(text) => Ok(text.to_vec()),
            PayloadSource::Stdin => text::read_stdin(),
            PayloadSource::File(path) => text::read_file(path),
        }
    }
}

/// Returns the value that an argument stands for, with every byte.
pub fn value(argument: &OsStr) -> anyhow::Result<Bytes> {
    Ok(PayloadSource::of(argument)?.read()?.into())
}

/// Returns the text that an argument stands for.
pub fn text(argument: &OsStr) -> anyhow::Result<String> {
    let source = PayloadSource::of(argument)?;
    Ok(text::decode(source.read()?, source.name().as_deref().unwrap_or("the argument"))?)
}

/// Returns the command, query or configuration that an argument stands for. With `hex`, decodes it from
/// hexadecimal digits.
pub fn read(argument: impl AsRef<OsStr>, hex: bool) -> anyhow::Result<Bytes> {
    if hex {
        let digits = String::from_iter(text(argument.as_ref())?.split_ascii_whitespace());
        let decoded = hex::decode(digits)
            .map_err(|e| Usage(format!("--hex needs pairs of hexadecimal digits: {e}")))?;
        return Ok(decoded.into());
    }

    let source = PayloadSource::of(argument.as_ref())?;
    let bytes = source.read()?;
    let Some(name) = source.name() else { return Ok(bytes.into()) };

    // Binary data may begin with the same two bytes, so this is no error.
    if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
        output::notice(format_args!(
            "warning: {name} begins with the byte-order mark of UTF-16, and its bytes are sent unchanged: \
             if it is text, save it as UTF-8"
        ));
    }
    Ok(Bytes::copy_from_slice(as_typed(&bytes)))
}

/// Removes from printable text what belongs to its file: a byte-order mark, and the line end of a single
/// line.
fn as_typed(bytes: &[u8]) -> &[u8] {
    let is_printable = |text: &&str| text.chars().all(|c| !c.is_control() || "\t\r\n".contains(c));
    let Some(text) = str::from_utf8(bytes).ok().filter(is_printable) else { return bytes };

    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let line = text.strip_suffix('\n').map_or(text, |line| line.strip_suffix('\r').unwrap_or(line));
    let typed = if line.is_empty() || line.contains('\n') { text } else { line };

    // A binary command may consist of a mark or a line end alone.
    if typed.is_empty() { bytes } else { typed.as_bytes() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(argument: &str) -> Bytes {
        read(argument, false).unwrap()
    }

    #[test]
    fn text_stands_for_itself() {
        assert_eq!(typed("käse"), "käse");
        assert_eq!(typed(""), "");
        assert_eq!(typed("5\n"), "5\n", "typed text is unchanged");
        assert_eq!(value(OsStr::from_bytes(b"\xff@")).unwrap(), b"\xff@"[..]);
    }

    #[test]
    fn two_signs_stand_for_one() {
        assert_eq!(typed("@@home"), "@home");
        assert_eq!(value("@@".as_ref()).unwrap(), "@");
        assert_eq!(text("@@@".as_ref()).unwrap(), "@@");
        for argument in ["-", "@-"] {
            assert_eq!(PayloadSource::of(argument.as_ref()).unwrap(), PayloadSource::Stdin);
        }
        assert!(read("@", false).unwrap_err().downcast_ref::<Usage>().is_some());
    }

    #[test]
    fn hexadecimal_digits_may_have_spaces() {
        assert_eq!(read("00 fF\n1a", true).unwrap(), [0, 255, 26][..]);
        for bad in ["0", "0g"] {
            assert!(read(bad, true).unwrap_err().downcast_ref::<Usage>().is_some(), "{bad}");
        }
    }

    #[test]
    fn a_file_is_read_and_a_missing_one_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), [1, 2, b'\n']).unwrap();
        let argument = format!("@{}", file.path().display());
        assert_eq!(typed(&argument), [1, 2, b'\n'][..]);
        std::fs::write(file.path(), "5\n").unwrap();
        assert_eq!(typed(&argument), "5");
        assert_eq!(value(argument.as_ref()).unwrap(), "5\n", "a value has every byte");
        let error = read("@/nowhere/at/all", false).unwrap_err();
        assert!(format!("{error:#}").contains("/nowhere/at/all"));
    }

    #[test]
    fn a_single_line_of_text_loses_its_end_and_nothing_else_changes() {
        let read = |bytes: &[u8]| as_typed(bytes).to_vec();
        for (bytes, typed) in [
            (&b"5\n"[..], &b"5"[..]),
            (b"5\r\n", b"5"),
            (b"a\tb\n", b"a\tb"),
            (b"\xef\xbb\xbf5\r\n", b"5"),
            (b"\xef\xbb\xbfa\nb\n", b"a\nb\n"),
        ] {
            assert_eq!(read(bytes), typed);
        }
        let every_byte: Vec<u8> = (0..=255).chain(*b"\n").collect();
        let kept = [
            &b""[..],
            b"\n",
            b"a\nb\n",
            b"5\n\n",
            b"\x00\x05\n",
            b"\xffabc\n",
            b"\x0a\x03ab\n",
            b"\xff\xfe",
            b"\xff\xfe5\0\n\0",
            b"\xef\xbb\xbf",
            b"5\x006\x00",
            &every_byte,
        ];
        for bytes in kept {
            assert_eq!(read(bytes), bytes);
        }
        for byte in 0..=255 {
            assert_eq!(read(&[byte]), [byte], "a single byte");
        }
    }
}

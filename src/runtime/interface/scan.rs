//! Splits JSON into tokens. Unlike `serde_json`, it leaves numbers as text, so that they are read exactly.

use std::borrow::Cow;

use super::{QUOTED_BYTES_MAX, shorten};

/// Maximum nesting of arrays and objects.
const NESTING_MAX: usize = 64;

/// A position in a JSON text.
#[derive(Clone, Copy)]
pub(super) struct Scanner<'a> {
    rest: &'a str,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a str) -> Scanner<'a> {
        Scanner { rest: text }
    }

    /// Skips whitespace, and returns the first byte of the next token.
    pub(super) fn peek(&mut self) -> Option<u8> {
        while let [b' ' | b'\t' | b'\n' | b'\r', ..] = self.rest.as_bytes() {
            self.rest = &self.rest[1..];
        }
        self.rest.bytes().next()
    }

    /// Consumes the punctuation `mark` if it is next.
    pub(super) fn eat(&mut self, mark: u8) -> bool {
        let is_next = self.peek() == Some(mark);
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    /// Consumes `null` if it is next.
    pub(super) fn eat_null(&mut self) -> bool {
        let mut ahead = *self;
        let is_next = ahead.peek() == Some(b'n') && ahead.word() == "null";
        if is_next {
            *self = ahead;
        }
        is_next
    }

    /// Consumes a number or a literal such as `true`, valid or not. Empty if something else is next.
    pub(super) fn word(&mut self) -> &'a str {
        self.peek();
        let is_inside = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-._".contains(byte);
        let (word, rest) = self.rest.split_at(self.rest.bytes().take_while(is_inside).count());
        self.rest = rest;
        word
    }

    /// Consumes a string. `None` if something else is next.
    pub(super) fn string(&mut self) -> Result<Option<Cow<'a, str>>, String> {
        if self.peek() != Some(b'"') {
            return Ok(None);
        }
        let length =
            string_length(self.rest.as_bytes()).ok_or("invalid JSON: a string has no closing quote")?;
        let (token, rest) = self.rest.split_at(length);
        self.rest = rest;
        if !token.bytes().any(|byte| byte == b'\\' || byte < b' ') {
            return Ok(Some(Cow::Borrowed(&token[1..length - 1])));
        }
        serde_json::from_str(token).map(|text| Some(Cow::Owned(text))).map_err(|_| {
            format!(
                "invalid JSON: the string {} has a lone surrogate, an unknown escape or an unescaped control \
                 character",
                shorten(token, QUOTED_BYTES_MAX)
            )
        })
    }

    /// Consumes a value without checking its content. `None` if none is next, or it has no end.
    pub(super) fn raw_value(&mut self) -> Option<&'a str> {
        let length = match self.peek()? {
            b'"' => string_length(self.rest.as_bytes())?,
            b'[' | b'{' => depths(self.rest).find(|(_, depth)| *depth == 0)?.0,
            _ => return Some(self.word()).filter(|word| !word.is_empty()),
        };
        let (value, rest) = self.rest.split_at(length);
        self.rest = rest;
        Some(value)
    }

    /// Describes the next value for a message.
    pub(super) fn found(mut self) -> String {
        match self.peek() {
            None => "the end of the text".into(),
            Some(mark @ (b',' | b':' | b']' | b'}')) => format!("`{}`", char::from(mark)),
            Some(_) => shorten(self.raw_value().unwrap_or(self.rest), QUOTED_BYTES_MAX),
        }
    }
}

/// Returns the length of the string at the start of `bytes`, with its quotes.
fn string_length(bytes: &[u8]) -> Option<usize> {
    let mut length = 1;
    loop {
        length += bytes.get(length..)?.iter().position(|byte| matches!(byte, b'"' | b'\\'))?;
        if bytes[length] == b'"' {
            return Some(length + 1);
        }
        length += 2;
    }
}

/// Returns the offset and the nesting after each bracket or brace outside strings.
fn depths(text: &str) -> impl Iterator<Item = (usize, usize)> {
    let (bytes, mut offset, mut depth) = (text.as_bytes(), 0, 0usize);
    std::iter::from_fn(move || {
        loop {
            let byte = *bytes.get(offset)?;
            offset += if byte == b'"' { string_length(&bytes[offset..])? } else { 1 };
            match byte {
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.saturating_sub(1),
                _ => continue,
            }
            return Some((offset, depth));
        }
    })
}

/// Refuses a text that is nested too deeply.
pub(super) fn check_nesting(text: &str) -> Result<(), String> {
    if depths(text).any(|(_, depth)| depth > NESTING_MAX) {
        return Err(format!("the JSON is nested more than {NESTING_MAX} levels deep, the limit"));
    }
    Ok(())
}

/// Whether `word` is a number in the grammar of JSON.
pub(super) fn is_number(word: &str) -> bool {
    let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    [whole, fraction, exponent].into_iter().all(are_digits) && (whole == "0" || !whole.starts_with('0'))
}

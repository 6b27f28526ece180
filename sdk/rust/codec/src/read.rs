//! Reads JSON in one pass, guided by the expected type. Strings without escapes are borrowed.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use crate::{Member, Shape, Type, words};

/// Maximum nesting of arrays and objects.
const DEPTH_MAX: u32 = 64;
/// Errors quote at most this much of a value.
const QUOTED_CHARS_MAX: usize = 40;

/// How a reader treats names that the type does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Refuses them. For arguments.
    Strict,
    /// Skips unknown fields and flags, and keeps an unknown case if the enum has a `#[wit(unknown)]` variant.
    /// For answers, errors, events and rows, which another version of the machine may have written.
    Lenient,
}

/// A mistake in JSON, with the path to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(Box<Mistake>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Mistake {
    path: String,
    message: String,
}

impl Error {
    /// Creates an error. The readers of the enclosing values add the path.
    #[cold]
    pub fn new(message: impl Into<String>) -> Error {
        Error(Box::new(Mistake { path: String::new(), message: message.into() }))
    }

    /// Puts the name of a field or case before the path.
    #[cold]
    #[doc(hidden)]
    pub fn in_field(mut self, name: &str) -> Error {
        self.0.path.insert_str(0, &format!(".{name}"));
        self
    }

    /// Puts the index of an element, or the key of a map, before the path.
    #[cold]
    pub(crate) fn in_element(mut self, index: &dyn fmt::Display) -> Error {
        self.0.path.insert_str(0, &format!("[{index}]"));
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Mistake { path, message } = &*self.0;
        match path.strip_prefix('.').unwrap_or(path) {
            "" => f.write_str(message),
            path => write!(f, "{path}: {message}"),
        }
    }
}

impl std::error::Error for Error {}

/// A case that a newer version of the machine has added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownCase {
    name: String,
    json: String,
}

impl UnknownCase {
    /// The name of the case.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The whole case as it was read. It is also written so.
    pub fn json(&self) -> &str {
        &self.json
    }
}

/// Reads the member of a type that has this index.
type ReadMember<'f, 'a> = &'f mut dyn FnMut(&mut Reader<'a>, usize) -> Result<(), Error>;

/// A position in JSON text.
#[derive(Clone)]
pub struct Reader<'a> {
    json: &'a str,
    at: usize,
    depth: u32,
    mode: Mode,
    accepts_former_names: bool,
}

/// Values.
impl<'a> Reader<'a> {
    /// Starts at the beginning of `json`.
    ///
    /// # Errors
    /// The bytes are not UTF-8.
    #[inline(always)]
    pub fn new(json: &'a [u8], mode: Mode) -> Result<Reader<'a>, Error> {
        match words::utf8(json) {
            Ok(json) => {
                Ok(Reader { json, at: 0, depth: 0, mode, accepts_former_names: mode == Mode::Lenient })
            }
            Err(error) => Err(Error::new(format!("JSON must be UTF-8: {error}"))),
        }
    }

    /// Lets a strict reader accept the former names of fields, as in the arguments of a waiting timer.
    #[doc(hidden)]
    pub fn accept_former_names(&mut self) {
        self.accepts_former_names = true;
    }

    #[doc(hidden)]
    pub fn accepts_former_names(&self) -> bool {
        self.accepts_former_names
    }

    /// Checks that only white space is left.
    #[inline(always)]
    pub fn finish(&mut self) -> Result<(), Error> {
        if self.peek().is_some() { Err(self.expected(&"the end of the JSON")) } else { Ok(()) }
    }

    /// Reads the beginning of `{"NAME":{ARGUMENTS}}`, and returns the name.
    #[inline]
    pub fn begin_call(&mut self) -> Result<Cow<'a, str>, Error> {
        if !self.take(b'{') || self.peek() != Some(b'"') {
            self.at = 0;
            return Err(self.expected(&r#"{"FUNCTION":{ARGUMENTS}}"#));
        }
        self.key()
    }

    /// Reads the rest of a call after its arguments.
    pub fn finish_call(&mut self) -> Result<(), Error> {
        if self.take(b'}') { self.finish() } else { Err(self.expected(&"`}` after the arguments")) }
    }

    /// Reads a string.
    #[inline]
    pub fn text(&mut self) -> Result<Cow<'a, str>, Error> {
        self.string(&"string")
    }

    /// Reads an object with these fields, in any order. `read` reads the value of the field with an index.
    pub fn record(
        &mut self,
        expected: &dyn fmt::Display,
        fields: &[Member],
        read: ReadMember<'_, 'a>,
    ) -> Result<(), Error> {
        self.inlined_record(expected, fields, read)
    }

    /// Like [`record`](Reader::record), with a closure that is not behind a reference.
    #[inline]
    pub fn inlined_record(
        &mut self,
        expected: &dyn fmt::Display,
        fields: &[Member],
        mut read: impl FnMut(&mut Reader<'a>, usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut next = if self.begin_record(expected)? { self.next_field(fields, true)? } else { None };
        while let Some(index) = next {
            read(self, index).map_err(|error| error.in_field(fields[index].name))?;
            next = self.next_field(fields, false)?;
        }
        Ok(())
    }

    /// Enters a record. Returns whether it has a field; if not, it has ended.
    #[doc(hidden)]
    #[inline(never)]
    pub fn begin_record(&mut self, expected: &dyn fmt::Display) -> Result<bool, Error> {
        self.open(b'{', b'}', expected)
    }

    /// Consumes exactly these bytes, if they come next.
    #[doc(hidden)]
    #[inline(always)]
    pub fn take_exactly(&mut self, text: &str) -> bool {
        let end = self.at + text.len();
        let is_next =
            self.json.as_bytes().get(self.at..end).is_some_and(|next| words::equal(next, text.as_bytes()));
        if is_next {
            self.at = end;
        }
        is_next
    }

    /// Reads the key of a record's next known field, and returns its index; `None` after the record's end.
    /// With `is_first`, no comma comes before it.
    #[doc(hidden)]
    #[inline(never)]
    pub fn next_field(&mut self, fields: &[Member], mut is_first: bool) -> Result<Option<usize>, Error> {
        while std::mem::take(&mut is_first) || self.separator(b'}')? {
            match self.any_field(fields)? {
                None => self.skip()?,
                index => return Ok(index),
            }
        }
        Ok(None)
    }

    /// Reads the value of a field into a slot that must be empty.
    #[inline(always)]
    pub fn field<T>(
        &mut self,
        slot: &mut Option<T>,
        read: impl FnOnce(&mut Reader<'a>) -> Result<T, Error>,
    ) -> Result<(), Error> {
        if slot.is_some() {
            return Err(Error::new("duplicate field"));
        }
        *slot = Some(read(self)?);
        Ok(())
    }

    /// Reads a case of a variant or enum. `read` gets the index of the case, and reads its value if it has
    /// one. `unknown` makes the value for other cases, in lenient mode.
    pub fn variant<T>(
        &mut self,
        shape: &Shape,
        unknown: Option<fn(UnknownCase) -> T>,
        read: impl FnOnce(&mut Reader<'a>, usize) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let cases = shape.members();
        let (name, has_value, start) = self.begin_case(shape)?;
        let Some(index) = cases.iter().position(|case| case.name == name) else {
            let unknown = unknown.filter(|_| self.mode == Mode::Lenient);
            let unknown = unknown.ok_or_else(|| unknown_name("case", &name, cases))?;
            if has_value {
                self.skip()?;
                self.finish_case(shape)?;
            }
            return Ok(unknown(UnknownCase { name: name.into(), json: self.json[start..self.at].into() }));
        };
        check_case(&cases[index], has_value)?;
        let value = read(self, index).map_err(|error| error.in_field(&name))?;
        if has_value {
            self.finish_case(shape)?;
        }
        Ok(value)
    }

    /// Reads an array of flags, and sets their elements of `flags`.
    pub fn flags(&mut self, shape: &Shape, flags: &mut [bool]) -> Result<(), Error> {
        self.array(shape, &mut |reader, _| {
            let name = reader.string(&format_args!("a flag of {shape}"))?;
            let index = reader.find("flag", &name, shape.members())?;
            if index.is_some_and(|index| std::mem::replace(&mut flags[index], true)) {
                return Err(Error::new(format!("duplicate flag {}", quoted(&name))));
            }
            Ok(())
        })
    }

    /// Reads an array. `read` reads the element with an index.
    pub fn array(&mut self, expected: &dyn fmt::Display, read: ReadMember<'_, 'a>) -> Result<(), Error> {
        let mut index = 0;
        let mut more = self.open(b'[', b']', expected)?;
        while more {
            read(self, index).map_err(|error| error.in_element(&index))?;
            index += 1;
            more = self.separator(b']')?;
        }
        Ok(())
    }

    /// Reads a tuple, and checks its length.
    #[doc(hidden)]
    pub fn tuple(&mut self, shape: &Shape, len: usize, read: ReadMember<'_, 'a>) -> Result<(), Error> {
        let mut found = 0;
        self.array(shape, &mut |reader, index| {
            found += 1;
            if index < len { read(reader, index) } else { reader.skip() }
        })?;
        if found != len {
            return Err(Error::new(format!("expected {shape} with {len} elements, found {found}")));
        }
        Ok(())
    }

    /// Reads an object with any keys. `read` gets a key and reads its value.
    #[doc(hidden)]
    pub fn map(
        &mut self,
        expected: &dyn fmt::Display,
        read: &mut dyn FnMut(&mut Reader<'a>, &str) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut more = self.open(b'{', b'}', expected)?;
        while more {
            let key = self.key()?;
            read(self, &key).map_err(|error| error.in_element(&quoted(&key)))?;
            more = self.separator(b'}')?;
        }
        Ok(())
    }

    /// Reads a string, and converts it with `convert`.
    pub(crate) fn converted<T>(
        &mut self,
        expected: &dyn fmt::Display,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, Error> {
        let start = self.at;
        convert(&self.string(expected)?).ok_or_else(|| self.expected_at(start, expected))
    }

    /// Like [`converted`](Reader::converted), but also for the text of a number.
    #[cfg(feature = "rust_decimal")]
    pub(crate) fn number_or_string<T>(
        &mut self,
        expected: &dyn fmt::Display,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, Error> {
        let start = self.at;
        let text = if self.peek() == Some(b'"') { self.string(expected)? } else { self.word().into() };
        convert(&text).ok_or_else(|| self.expected_at(start, expected))
    }

    /// Reads an integer: a number, or also a string if `is_wide`.
    #[inline(always)]
    pub(crate) fn integer<T: TryFrom<i128>>(&mut self, shape: &Shape, is_wide: bool) -> Result<T, Error> {
        if let Some((value, len)) = short_integer(&self.json.as_bytes()[self.at..], is_wide) {
            self.at += len;
            return Ok(value);
        }
        self.any_integer(shape, is_wide)
    }

    #[inline(never)]
    fn any_integer<T: TryFrom<i128>>(&mut self, shape: &Shape, is_wide: bool) -> Result<T, Error> {
        let is_quoted = self.peek() == Some(b'"') && is_wide;
        let rest = &self.json.as_bytes()[self.at + usize::from(is_quoted)..];
        if let Some((value, len)) = parse_integer(rest)
            && match rest.get(len) {
                Some(b'"') => is_quoted,
                next => !is_quoted && !next.is_some_and(is_in_word),
            }
        {
            self.at += len + 2 * usize::from(is_quoted);
            return Ok(value);
        } else if !is_quoted {
            return Err(self.expected(shape));
        }
        self.escaped_integer(shape)
    }

    #[cold]
    fn escaped_integer<T: TryFrom<i128>>(&mut self, shape: &Shape) -> Result<T, Error> {
        self.converted(shape, |text| {
            parse_integer(text.as_bytes()).filter(|(_, len)| *len == text.len()).map(|(value, _)| value)
        })
    }

    pub(crate) fn float<F: FromStr + Into<f64> + Copy>(&mut self, shape: &Shape) -> Result<F, Error> {
        if self.peek() == Some(b'"') {
            let is_special = |text: &str| matches!(text, "NaN" | "Infinity" | "-Infinity");
            return self.converted(shape, |text| text.parse().ok().filter(|_| is_special(text)));
        }
        let start = self.at;
        let value = Some(self.word()).filter(|word| is_number(word)).and_then(|word| word.parse().ok());
        value.filter(|value: &F| (*value).into().is_finite()).ok_or_else(|| self.expected_at(start, shape))
    }

    /// Consumes `word` if it comes next.
    #[doc(hidden)]
    #[inline(always)]
    pub fn take_word(&mut self, word: &str) -> bool {
        self.peek() == word.bytes().next()
            && !self.json.as_bytes().get(self.at + word.len()).is_some_and(is_in_word)
            && self.take_exactly(word)
    }

    /// Reads the name of a case. Also returns whether a value follows, and where the case starts.
    pub(crate) fn begin_case(&mut self, shape: &Shape) -> Result<(Cow<'a, str>, bool, usize), Error> {
        let is_bare = self.peek() == Some(b'"');
        let start = self.at;
        if is_bare {
            Ok((self.string(shape)?, false, start))
        } else if self.open(b'{', b'}', shape)? {
            Ok((self.key()?, true, start))
        } else {
            Err(self.expected_at(start, shape))
        }
    }

    pub(crate) fn finish_case(&mut self, shape: &Shape) -> Result<(), Error> {
        if self.separator(b'}')? {
            return Err(Error::new(format!("expected one case of {shape}, found several")));
        }
        Ok(())
    }

    /// Reads the key of a field, and returns the field's index.
    #[inline(never)]
    fn any_field(&mut self, fields: &[Member]) -> Result<Option<usize>, Error> {
        let name = self.key()?;
        self.find("field", &name, fields)
    }

    /// The index of the member with a name; `None` if the name is unknown and the mode allows that.
    fn find(&self, kind: &str, name: &str, members: &[Member]) -> Result<Option<usize>, Error> {
        match members.iter().position(|member| member.name == name) {
            None if self.mode == Mode::Strict => Err(unknown_name(kind, name, members)),
            index => Ok(index),
        }
    }

    /// Skips a value of any type.
    #[doc(hidden)]
    pub fn skip(&mut self) -> Result<(), Error> {
        const ANY: &str = "a JSON value";
        match self.peek() {
            Some(b'"') => self.string(&ANY).map(drop),
            Some(b'[') => self.array(&ANY, &mut |reader, _| reader.skip()),
            Some(b'{') => self.map(&ANY, &mut |reader, _| reader.skip()),
            _ => match (self.at, self.word()) {
                (_, word) if matches!(word, "null" | "true" | "false") || is_number(word) => Ok(()),
                (start, _) => Err(self.expected_at(start, &ANY)),
            },
        }
    }
}

/// Tokens.
impl<'a> Reader<'a> {
    /// Skips white space, and returns the next byte.
    #[inline(always)]
    fn peek(&mut self) -> Option<u8> {
        match self.json.as_bytes().get(self.at) {
            Some(..=b' ') => self.skip_white_space(),
            byte => byte.copied(),
        }
    }

    #[cold]
    fn skip_white_space(&mut self) -> Option<u8> {
        let rest = self.json[self.at..].trim_start_matches([' ', '\t', '\n', '\r']);
        self.at = self.json.len() - rest.len();
        rest.bytes().next()
    }

    #[inline(always)]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.json.as_bytes().get(self.at) == Some(&byte) || self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Enters an array or object. Returns whether it has an element; if not, it has ended.
    #[inline(always)]
    fn open(&mut self, first: u8, last: u8, expected: &dyn fmt::Display) -> Result<bool, Error> {
        if !self.take(first) {
            return Err(self.expected(expected));
        } else if self.depth == DEPTH_MAX {
            return Err(Error::new(format!(
                "the JSON is nested deeper than the limit of {DEPTH_MAX} levels"
            )));
        }
        let is_empty = self.take(last);
        self.depth += u32::from(!is_empty);
        Ok(!is_empty)
    }

    /// Reads a comma or the closing bracket. Returns whether another element follows.
    #[inline(always)]
    fn separator(&mut self, last: u8) -> Result<bool, Error> {
        if self.take(b',') {
            Ok(true)
        } else if self.take(last) {
            self.depth -= 1;
            Ok(false)
        } else {
            Err(self.expected(&format_args!("`,` or `{}`", char::from(last))))
        }
    }

    #[inline]
    fn key(&mut self) -> Result<Cow<'a, str>, Error> {
        let key = self.string(&"a name in quotes")?;
        if self.take(b':') { Ok(key) } else { Err(self.expected(&"`:`")) }
    }

    /// Reads the characters of a number, `true`, `false` or `null`, without checking them.
    fn word(&mut self) -> &'a str {
        self.peek();
        let rest = &self.json[self.at..];
        let len = rest.bytes().take_while(is_in_word).count();
        self.at += len;
        &rest[..len]
    }

    #[inline(always)]
    fn string(&mut self, expected: &dyn fmt::Display) -> Result<Cow<'a, str>, Error> {
        match self.plain_string() {
            Some(text) => Ok(Cow::Borrowed(text)),
            None => self.any_string(expected),
        }
    }

    /// Reads a string without escapes, if one comes next.
    #[inline(never)]
    pub(crate) fn plain_string(&mut self) -> Option<&'a str> {
        let [b'"', rest @ ..] = self.json.as_bytes().get(self.at..)? else { return None };
        let len = words::len_before(rest, words::escapes);
        rest.get(len).filter(|end| **end == b'"')?;
        self.at += len + 2;
        // SAFETY: these bytes lie between two ASCII characters of a `str`.
        Some(unsafe { str::from_utf8_unchecked(&rest[..len]) })
    }

    #[inline(never)]
    fn any_string(&mut self, expected: &dyn fmt::Display) -> Result<Cow<'a, str>, Error> {
        if !self.take(b'"') {
            return Err(self.expected(expected));
        }
        let run = self.unescaped_run();
        if self.json.as_bytes().get(self.at) != Some(&b'"') {
            return self.rest_of_string(run).map(Cow::Owned);
        }
        self.at += 1;
        Ok(Cow::Borrowed(run))
    }

    /// Reads a string from its first escape on.
    #[inline(never)]
    fn rest_of_string(&mut self, first_run: &str) -> Result<String, Error> {
        let mut text = first_run.to_owned();
        loop {
            match self.json.as_bytes().get(self.at) {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(text);
                }
                Some(b'\\') => {
                    text.push(self.escape()?);
                    text.push_str(self.unescaped_run());
                }
                Some(_) => return Err(Error::new("a string contains a control character: escape it")),
                None => return Err(Error::new("the JSON ends inside a string")),
            }
        }
    }

    #[inline(always)]
    fn unescaped_run(&mut self) -> &'a str {
        let start = self.at;
        self.at += words::len_before(&self.json.as_bytes()[start..], words::escapes);
        &self.json[start..self.at]
    }

    /// Reads an escape, from its backslash on.
    fn escape(&mut self) -> Result<char, Error> {
        let character = match self.json.as_bytes().get(self.at + 1) {
            Some(byte @ (b'"' | b'\\' | b'/')) => char::from(*byte),
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            _ => {
                let first = self.code_unit().ok_or_else(|| Error::new("a string has an invalid escape"))?;
                let second = if (0xd800..0xdc00).contains(&first) { self.code_unit() } else { None };
                let character = char::decode_utf16([first].into_iter().chain(second)).next();
                let lone = || Error::new(format!("a string has the lone surrogate \\u{first:04x}"));
                return character.and_then(Result::ok).ok_or_else(lone);
            }
        };
        self.at += 2;
        Ok(character)
    }

    /// Reads `\uXXXX`.
    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.json[self.at..].strip_prefix("\\u")?.get(..4)?;
        let unit = u16::from_str_radix(digits, 16).ok().filter(|_| !digits.starts_with('+'))?;
        self.at += 6;
        Some(unit)
    }

    /// Makes the error for a next value that is not of the expected type.
    pub fn expected(&self, expected: &dyn fmt::Display) -> Error {
        self.expected_at(self.at, expected)
    }

    #[cold]
    fn expected_at(&self, at: usize, expected: &dyn fmt::Display) -> Error {
        let mut reader = Reader { at, ..self.clone() };
        let found = match reader.peek() {
            None => "the end of the JSON".into(),
            Some(_) => shortened(first_value(&self.json[reader.at..])),
        };
        Error::new(format!("expected {expected}, found {found}"))
    }
}

impl Member {
    /// Returns the value of this field, or that of an absent field if its type allows that.
    #[inline]
    pub fn required<T: Type>(&self, value: Option<T>) -> Result<T, Error> {
        value.or_else(T::absent).ok_or_else(|| self.missing())
    }

    /// Makes the error for an object without this field.
    #[cold]
    pub fn missing(&self) -> Error {
        Error::new(format!("missing field: expected {}", self.shape)).in_field(self.name)
    }
}

fn check_case(case: &Member, has_value: bool) -> Result<(), Error> {
    let Member { name, shape, .. } = case;
    match (has_value, matches!(shape, Shape::Unit)) {
        (true, true) => Err(Error::new(format!("the case {name} has no value: write \"{name}\""))),
        (false, false) => {
            Err(Error::new(format!("the case {name} needs a value: write {{\"{name}\":{shape}}}")))
        }
        _ => Ok(()),
    }
}

#[cold]
fn unknown_name(kind: &str, name: &str, members: &[Member]) -> Error {
    let names: Vec<&str> = members.iter().map(|member| member.name).collect();
    let known = if names.is_empty() { "none".into() } else { format!("one of {}", names.join(", ")) };
    Error::new(format!("unknown {kind} {}: expected {known}", quoted(name)))
}

/// Parses the integer at the beginning of `bytes`, and also returns its length. Refuses leading zeros and
/// `-0`.
#[inline(always)]
pub(crate) fn parse_integer<T: TryFrom<i128>>(bytes: &[u8]) -> Option<(T, usize)> {
    let sign_len = usize::from(bytes.first() == Some(&b'-'));
    let (magnitude, len) = words::decimal(&bytes[sign_len..])?;
    if len == 0 || bytes[sign_len] == b'0' && sign_len + len > 1 {
        return None;
    }
    let value = if sign_len == 0 { i128::from(magnitude) } else { -i128::from(magnitude) };
    Some((T::try_from(value).ok()?, sign_len + len))
}

/// Parses the integer at the beginning of `json` if it is positive, has up to eight digits, and is in the
/// form that the libraries write. Also returns its length.
#[inline(always)]
pub(crate) fn short_integer<T: TryFrom<i128>>(json: &[u8], is_wide: bool) -> Option<(T, usize)> {
    let rest = if is_wide { json.strip_prefix(b"\"")? } else { json };
    let (number, len) = words::short_decimal(rest);
    let quotes = match rest.split_at(len) {
        ([b'1'..=b'9', ..], [b'"', ..]) if is_wide => 2,
        ([b'1'..=b'9', ..], [] | [b',' | b'}' | b']', ..]) if !is_wide => 0,
        _ => return None,
    };
    Some((T::try_from(number.into()).ok()?, len + quotes))
}

/// Whether a byte can be part of a number, `true`, `false` or `null`.
fn is_in_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')
}

/// Whether the text is a number by JSON's grammar.
fn is_number(text: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let text = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    (whole == "0" || is_digits(whole) && !whole.starts_with('0'))
        && is_digits(fraction)
        && is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent))
}

/// The value at the beginning of some text, which may be malformed. For messages.
fn first_value(text: &str) -> &str {
    let (mut depth, mut in_string, mut is_escaped) = (0, false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => depth += 1,
            b']' | b'}' if depth > 0 => depth -= 1,
            b']' | b'}' | b',' if depth == 0 => return text[..at.max(1)].trim_end(),
            _ => {}
        }
    }
    text
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", shortened(name))
}

/// The beginning of some text, on one line and without invisible characters.
fn shortened(text: &str) -> String {
    let mut short = String::new();
    for (count, character) in text.chars().enumerate() {
        if count == QUOTED_CHARS_MAX {
            return short + "...";
        } else if character.is_control() || character == '\u{feff}' {
            short.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            short.push(character);
        }
    }
    short
}

//! Writes JSON in the one form that the host and all libraries write.

use std::fmt::LowerExp;
use std::str::FromStr;

use crate::{Shape, Type, words};

/// Writes the fields of a JSON object.
pub struct Object<'a> {
    to: &'a mut Vec<u8>,
    is_empty: bool,
}

impl Object<'_> {
    /// Appends an object with the fields that `fields` adds.
    #[inline(always)]
    pub fn write(to: &mut Vec<u8>, fields: impl FnOnce(&mut Object)) {
        // The first key also writes the opening brace.
        let mut object = Object { to, is_empty: true };
        fields(&mut object);
        if object.is_empty {
            to.push(b'{');
        }
        to.push(b'}');
    }

    /// Adds a key, and returns the JSON to which the caller appends the value. The key is a name of WIT, so
    /// it needs no escapes.
    #[inline(always)]
    pub fn key(&mut self, name: &str) -> &mut Vec<u8> {
        if std::mem::take(&mut self.is_empty) {
            words::append(b"{\"", name.as_bytes(), b"\":", self.to);
        } else {
            words::append(b",\"", name.as_bytes(), b"\":", self.to);
        }
        self.to
    }

    /// Adds a field, unless its value is `None`.
    #[inline(always)]
    pub fn field<T: Type>(&mut self, name: &str, value: &T) {
        if !value.is_absent() {
            write_field(value, self.key(name));
        }
    }

    /// Adds a field with a borrowed string.
    pub fn text(&mut self, name: &str, value: &str) {
        string(value, self.key(name));
    }

    /// Adds a field with a borrowed list.
    pub fn list<T: Type>(&mut self, name: &str, value: &[T]) {
        T::write_list(value.iter(), self.key(name));
    }

    /// Adds an entry of a map, whose key can be any text.
    pub(crate) fn entry<T: Type>(&mut self, key: &str, value: &T) {
        self.to.push(if std::mem::take(&mut self.is_empty) { b'{' } else { b',' });
        string(key, self.to);
        self.to.push(b':');
        value.write(self.to);
    }
}

/// All fields of a type share this function, which keeps the code of large records small.
#[inline(never)]
fn write_field<T: Type>(value: &T, to: &mut Vec<u8>) {
    value.write(to);
}

/// Appends the names of those flags of `shape` that are set.
pub fn write_flags(shape: &Shape, flags: &[bool], to: &mut Vec<u8>) {
    let set = shape.members().iter().zip(flags).filter(|(_, is_set)| **is_set);
    array(set, to, |(flag, _), to| string(flag.name, to));
}

pub(crate) fn array<I: IntoIterator>(elements: I, to: &mut Vec<u8>, write: impl Fn(I::Item, &mut Vec<u8>)) {
    to.push(b'[');
    for (index, element) in elements.into_iter().enumerate() {
        if index > 0 {
            to.push(b',');
        }
        write(element, to);
    }
    to.push(b']');
}

#[inline(always)]
pub(crate) fn string(text: &str, to: &mut Vec<u8>) {
    if !words::append_short(b"\"", text.as_bytes(), b"\"", words::escapes, to) {
        any_string(text.as_bytes(), to);
    }
}

#[inline(never)]
fn any_string(mut rest: &[u8], to: &mut Vec<u8>) {
    to.push(b'"');
    loop {
        let (plain, after) = rest.split_at(words::len_before(rest, words::escapes));
        to.extend_from_slice(plain);
        let [byte, after @ ..] = after else { return to.push(b'"') };
        escape(*byte, to);
        rest = after;
    }
}

fn escape(byte: u8, to: &mut Vec<u8>) {
    let letter = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        0x0c => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => return to.extend(format!("\\u{byte:04x}").bytes()),
    };
    to.extend_from_slice(&[b'\\', letter]);
}

/// Appends a negative integer, whose sign is in `before`. Not inlined, because few integers are negative.
#[inline(never)]
pub(crate) fn negative(before: &[u8], magnitude: u64, after: &[u8], to: &mut Vec<u8>) {
    words::append_decimal(before, magnitude, after, to);
}

/// Appends a float as ECMAScript's `Number::toString` does, except for negative zero.
pub(crate) fn float<F: Copy + Into<f64> + LowerExp + FromStr + PartialEq>(value: F, to: &mut Vec<u8>) {
    let wide: f64 = value.into();
    if wide.is_nan() {
        return to.extend_from_slice(b"\"NaN\"");
    } else if wide.is_infinite() {
        return to.extend_from_slice(if wide > 0.0 { b"\"Infinity\"" } else { b"\"-Infinity\"" });
    } else if wide == 0.0 {
        return to.extend_from_slice(if wide.is_sign_negative() { b"-0.0" } else { b"0" });
    } else if wide < 0.0 {
        to.push(b'-');
    }
    let (digits, exponent) = shortest_digits(value);
    // The number of digits before the decimal point.
    let whole = exponent + 1;
    let text = match whole.unsigned_abs() as usize {
        width if (1..=21).contains(&whole) && digits.len() <= width => format!("{digits:0<width$}"),
        point if (1..=21).contains(&whole) => format!("{}.{}", &digits[..point], &digits[point..]),
        zeros if (-5..=0).contains(&whole) => format!("0.{}{digits}", "0".repeat(zeros)),
        _ if digits.len() == 1 => format!("{digits}e{exponent:+}"),
        _ => format!("{}.{}e{exponent:+}", &digits[..1], &digits[1..]),
    };
    to.extend(text.bytes());
}

/// The fewest digits that identify a float, and the power of ten of the first one.
fn shortest_digits<F: LowerExp + FromStr + PartialEq>(value: F) -> (String, i32) {
    let split = |text: &str| -> (String, i32) {
        let (mantissa, exponent) = text.split_once('e').expect("the format has an exponent");
        (mantissa.replace(['-', '.'], ""), exponent.parse().expect("the exponent is a number"))
    };
    let shortest = split(&format!("{value:e}"));
    // Of two equally close candidates, Rust takes the larger and ECMAScript the even one. With a given
    // precision, Rust also rounds to even.
    let even = format!("{value:.*e}", shortest.0.len() - 1);
    if even.parse().is_ok_and(|read: F| read == value) { split(&even) } else { shortest }
}

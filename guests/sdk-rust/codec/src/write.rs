//! Writes JSON in the one form that the host and all libraries write.

use std::fmt::LowerExp;
use std::str::FromStr;

use crate::{Shape, Type};

/// Writes the fields of a JSON object.
pub struct Object<'a> {
    to: &'a mut String,
    is_empty: bool,
}

impl Object<'_> {
    /// Appends an object with the fields that `fields` adds.
    #[inline]
    pub fn write(to: &mut String, fields: impl FnOnce(&mut Object)) {
        to.push('{');
        fields(&mut Object { to, is_empty: true });
        to.push('}');
    }

    /// Adds a key, and returns the text to which the caller appends the value. The key is a name of WIT, so
    /// it needs no escapes.
    #[inline]
    pub fn key(&mut self, name: &str) -> &mut String {
        self.to.push_str(if self.is_empty { "\"" } else { ",\"" });
        self.is_empty = false;
        self.to.push_str(name);
        self.to.push_str("\":");
        self.to
    }

    /// Adds a field, unless its value is `None`.
    #[inline]
    pub fn field<T: Type>(&mut self, name: &str, value: &T) {
        if !value.is_absent() {
            value.write(self.key(name));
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
        if !std::mem::take(&mut self.is_empty) {
            self.to.push(',');
        }
        string(key, self.to);
        self.to.push(':');
        value.write(self.to);
    }
}

/// Appends the names of those flags of `shape` that are set.
pub fn write_flags(shape: &Shape, flags: &[bool], to: &mut String) {
    let set = shape.members().iter().zip(flags).filter(|(_, is_set)| **is_set);
    array(set, to, |(flag, _), to| string(flag.name, to));
}

pub(crate) fn array<I: IntoIterator>(elements: I, to: &mut String, write: impl Fn(I::Item, &mut String)) {
    to.push('[');
    for (index, element) in elements.into_iter().enumerate() {
        if index > 0 {
            to.push(',');
        }
        write(element, to);
    }
    to.push(']');
}

pub(crate) fn string(mut text: &str, to: &mut String) {
    to.push('"');
    while let Some(at) = text.bytes().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\')) {
        to.push_str(&text[..at]);
        match text.as_bytes()[at] {
            b'"' => to.push_str("\\\""),
            b'\\' => to.push_str("\\\\"),
            0x08 => to.push_str("\\b"),
            0x0c => to.push_str("\\f"),
            b'\n' => to.push_str("\\n"),
            b'\r' => to.push_str("\\r"),
            b'\t' => to.push_str("\\t"),
            control => to.push_str(&format!("\\u{control:04x}")),
        }
        text = &text[at + 1..];
    }
    to.push_str(text);
    to.push('"');
}

pub(crate) fn integer(is_negative: bool, mut magnitude: u64, to: &mut String) {
    let mut digits = [0; 20];
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (magnitude % 10) as u8;
        magnitude /= 10;
        if magnitude == 0 {
            break;
        }
    }
    if is_negative {
        to.push('-');
    }
    for digit in &digits[start..] {
        // The mask tells the compiler that the character takes one byte.
        to.push(char::from(digit & 0x7f));
    }
}

/// Appends a float as ECMAScript's `Number::toString` does, except for negative zero.
pub(crate) fn float<F: Copy + Into<f64> + LowerExp + FromStr + PartialEq>(value: F, to: &mut String) {
    let wide: f64 = value.into();
    if wide.is_nan() {
        return to.push_str("\"NaN\"");
    } else if wide.is_infinite() {
        return to.push_str(if wide > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
    } else if wide == 0.0 {
        return to.push_str(if wide.is_sign_negative() { "-0.0" } else { "0" });
    } else if wide < 0.0 {
        to.push('-');
    }
    let (digits, exponent) = shortest_digits(value);
    // The number of digits before the decimal point.
    let whole = exponent + 1;
    to.push_str(&match whole.unsigned_abs() as usize {
        width if (1..=21).contains(&whole) && digits.len() <= width => format!("{digits:0<width$}"),
        point if (1..=21).contains(&whole) => format!("{}.{}", &digits[..point], &digits[point..]),
        zeros if (-5..=0).contains(&whole) => format!("0.{}{digits}", "0".repeat(zeros)),
        _ if digits.len() == 1 => format!("{digits}e{exponent:+}"),
        _ => format!("{}.{}e{exponent:+}", &digits[..1], &digits[1..]),
    });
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

//! Encodes single values so that their bytes sort like the values, for keys and indexes.

use crate::{Definition, Kind, Mode, Shape, Type, decode, to_json, words};

/// An everyday type, which can be read back from the bytes of [`Type::write_sortable`].
pub trait Everyday: Type {
    /// Removes a value from the front of `bytes`; `None` if they do not begin with one.
    fn read_sortable(bytes: &mut &[u8]) -> Option<Self>;
}

/// The letter for a type's encoding in the definition of an index; `None` if the type has no order.
pub const fn letter(shape: &Shape) -> Option<u8> {
    Some(match shape {
        Shape::Primitive(name) => match name.as_bytes() {
            b"u8" | b"u16" | b"u32" | b"u64" => b'u',
            b"s8" | b"s16" | b"s32" | b"s64" => b'i',
            b"f32" | b"f64" => b'f',
            b"bool" => b'b',
            b"string" | b"char" => b's',
            b"timestamp" => b't',
            b"date" => b'd',
            b"decimal" => b'n',
            b"uuid" => b'g',
            _ => return None,
        },
        Shape::List(Shape::Primitive(name)) if matches!(name.as_bytes(), b"u8") => b'y',
        Shape::Named(Definition { kind: Kind::Enum, .. }) => b's',
        _ => return None,
    })
}

/// The bytes after an encoded value of this type.
pub fn skip<'a>(shape: &Shape, bytes: &'a [u8]) -> Option<&'a [u8]> {
    let first = *bytes.first()?;
    if let Shape::Option(value) = shape {
        return if first == 0 { Some(&bytes[1..]) } else { skip(value, &bytes[1..]) };
    }
    let len = match (letter(shape)?, first) {
        (b'b', _) | (b'n', 2) => 1,
        (b'n', _) => 3 + bytes.get(2..)?.iter().position(|byte| matches!(byte, 0 | 0xff))?,
        (b's' | b'y', _) => 2 + bytes.windows(2).position(|pair| pair == [0, 1])?,
        (b'g', _) => 16,
        _ => 8,
    };
    bytes.get(len..)
}

/// Encodes a value by way of its JSON, which also works for a type without the derive.
pub(crate) fn write_any<T: Type>(value: &T, to: &mut Vec<u8>) {
    fn read<T: Type>(json: &[u8]) -> T {
        decode(json, Mode::Strict).unwrap_or_else(|error| panic!("a value contradicts its `SHAPE`: {error}"))
    }
    let json = &to_json(value);
    match const { letter(&T::SHAPE) } {
        Some(b'u') => read::<u64>(json).write_sortable(to),
        Some(b'i') => read::<i64>(json).write_sortable(to),
        Some(b'f') if T::SHAPE == f32::SHAPE => read::<f32>(json).write_sortable(to),
        Some(b'f') => read::<f64>(json).write_sortable(to),
        Some(b'b') => read::<bool>(json).write_sortable(to),
        Some(b's') => read::<String>(json).write_sortable(to),
        Some(b'y') => write_bytes(&read::<Vec<u8>>(json), to),
        _ => panic!("`{}` cannot be in an index: use a built-in type", std::any::type_name::<T>()),
    }
}

pub(crate) fn write_float(value: f64, to: &mut Vec<u8>) {
    // Adding zero turns -0 into 0.
    let bits = if value.is_nan() { 0x7ff8 << 48 } else { (value + 0.0).to_bits() };
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).write_sortable(to);
}

pub(crate) fn read_signed(bytes: &mut &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*bytes.split_off(..8)?.first_chunk()?) ^ i64::MIN)
}

/// A zero is written as `00 ff`, and the end as `00 01`, so no value is a prefix of another.
#[inline(always)]
pub fn write_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    if !words::append_short(b"", bytes, &[0, 1], words::zeros, to) {
        write_any_bytes(bytes, to);
    }
}

#[inline(never)]
fn write_any_bytes(mut rest: &[u8], to: &mut Vec<u8>) {
    loop {
        let (nonzero, after) = rest.split_at(words::len_before(rest, words::zeros));
        to.extend_from_slice(nonzero);
        let [_, after @ ..] = after else { return to.extend_from_slice(&[0, 1]) };
        to.extend_from_slice(&[0, 0xff]);
        rest = after;
    }
}

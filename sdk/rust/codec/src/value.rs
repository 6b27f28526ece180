//! The trait of encodable types, and its implementations for Rust's own types.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;

use crate::read::{parse_integer, short_integer};
use crate::schema::Detail;
use crate::{Error, Object, Reader, Shape, base64, sortable, to_json, words, write};

/// A type that can be an argument, an answer, an error, an event or a row. Use `#[derive(Type)]` for your own
/// structs and enums.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a type of a machine's interface",
    note = "add `#[derive(Type)]` to your own structs and enums",
    note = "built in are bool, u8 to u64, i8 to i64, f32, f64, char, String, Vec, Option, Result, BTreeMap \
            and tuples; `usize` and `HashMap` would differ between computers",
    note = "`DateTime<Utc>` and `NaiveDate` need the feature `chrono` of statehouse-guest in Cargo.toml, \
            `Decimal` needs `rust_decimal`, and `Uuid` needs `uuid`"
)]
pub trait Type: Sized + 'static {
    /// The type in WIT.
    const SHAPE: Shape;

    /// A detail for each part of the shape, or none at all.
    #[doc(hidden)]
    const DETAILS: &'static [Detail] = &[];

    /// Appends the value as JSON.
    fn write(&self, to: &mut Vec<u8>);

    /// Reads a value.
    fn read(reader: &mut Reader) -> Result<Self, Error>;

    /// Appends the value as an index has it.
    #[doc(hidden)]
    fn write_sortable(&self, to: &mut Vec<u8>) {
        sortable::write_any(self, to);
    }

    /// A shortcut for a whole text, such as a row. `None` means that it needs a [`Reader`].
    #[doc(hidden)]
    #[inline]
    fn decode_short(_json: &[u8]) -> Option<Self> {
        None
    }

    /// The value of a field that is left out, if it may be left out.
    #[doc(hidden)]
    fn absent() -> Option<Self> {
        None
    }

    /// Whether a field with this value is left out.
    #[doc(hidden)]
    fn is_absent(&self) -> bool {
        false
    }

    /// Appends a list of this type. `u8` has its own form.
    #[doc(hidden)]
    fn write_list<'a>(list: impl Iterator<Item = &'a Self>, to: &mut Vec<u8>) {
        write::array(list, to, Self::write);
    }

    /// Reads a list of this type.
    #[doc(hidden)]
    fn read_list(reader: &mut Reader) -> Result<Vec<Self>, Error> {
        let mut list = Vec::new();
        reader
            .array(&Vec::<Self>::SHAPE, &mut |reader, _| Self::read(reader).map(|value| list.push(value)))?;
        Ok(list)
    }

    /// The JSON of a function's answer, or of its error if the function returns a `Result`.
    #[doc(hidden)]
    fn to_outcome(&self) -> Result<Vec<u8>, Vec<u8>> {
        Ok(to_json(self))
    }
}

/// An enum with `#[derive(Type)]`.
#[diagnostic::on_unimplemented(message = "`{Self}` must be an enum with `#[derive(Type)]`")]
pub trait Variant: Type {
    /// The name of the value's case in WIT.
    fn case_name(&self) -> &str;
}

/// A key of a map: a string or an integer.
#[diagnostic::on_unimplemented(message = "the keys of a map must be strings or integers, not `{Self}`")]
pub trait MapKey: Type + Ord {
    /// The key as the name of a JSON field.
    fn to_text(&self) -> Cow<'_, str>;
    /// Parses the name of a JSON field.
    fn from_text(text: &str) -> Option<Self>;
}

/// Implements the traits for an integer. Wide integers are strings, because JavaScript rounds large numbers.
macro_rules! integer {
    ($integer:ty, $name:literal $(, $method:item)*) => {
        impl Type for $integer {
            const SHAPE: Shape = Shape::Primitive($name);

            #[inline(always)]
            fn write(&self, to: &mut Vec<u8>) {
                let value = i128::from(*self);
                let (quote, minus): (&[u8], &[u8]) = match Self::BITS {
                    64 => (b"\"", b"\"-"),
                    _ => (b"", b"-"),
                };
                match u64::try_from(value) {
                    Ok(value) => words::append_decimal(quote, value, quote, to),
                    Err(_) => write::negative(minus, value.unsigned_abs() as u64, quote, to),
                }
            }

            fn read(reader: &mut Reader) -> Result<Self, Error> {
                reader.integer(&Self::SHAPE, Self::BITS == 64)
            }

            #[inline]
            fn write_sortable(&self, to: &mut Vec<u8>) {
                // All widths take 8 bytes, so a type can be widened later. Negative numbers come first.
                let flip = u64::from(Self::MIN != 0) << 63;
                to.extend_from_slice(&(i128::from(*self) as u64 ^ flip).to_be_bytes());
            }

            #[inline]
            fn decode_short(json: &[u8]) -> Option<Self> {
                short_integer(json, Self::BITS == 64).filter(|read| read.1 == json.len()).map(|read| read.0)
            }

            $($method)*
        }

        impl MapKey for $integer {
            fn to_text(&self) -> Cow<'_, str> {
                self.to_string().into()
            }

            fn from_text(text: &str) -> Option<Self> {
                let (value, len) = parse_integer(text.as_bytes())?;
                (len == text.len()).then_some(value)
            }
        }
    };
}

integer!(
    u8,
    "u8",
    fn write_list<'a>(list: impl Iterator<Item = &'a u8>, to: &mut Vec<u8>) {
        to.push(b'"');
        base64::encode(&list.copied().collect::<Vec<u8>>(), to);
        to.push(b'"');
    },
    fn read_list(reader: &mut Reader) -> Result<Vec<u8>, Error> {
        reader.converted(&"list<u8> as padded base64", base64::decode)
    }
);
integer!(u16, "u16");
integer!(u32, "u32");
integer!(u64, "u64");
integer!(i8, "s8");
integer!(i16, "s16");
integer!(i32, "s32");
integer!(i64, "s64");

macro_rules! floats {
    ($($float:ty),*) => {$(
        impl Type for $float {
            const SHAPE: Shape = Shape::Primitive(stringify!($float));

            fn write(&self, to: &mut Vec<u8>) {
                write::float(*self, to);
            }

            fn read(reader: &mut Reader) -> Result<Self, Error> {
                reader.float(&Self::SHAPE)
            }

            fn write_sortable(&self, to: &mut Vec<u8>) {
                sortable::write_float((*self).into(), to);
            }
        }
    )*};
}

floats!(f32, f64);

impl Type for bool {
    const SHAPE: Shape = Shape::Primitive("bool");

    fn write(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(if *self { b"true" } else { b"false" });
    }

    fn read(reader: &mut Reader) -> Result<bool, Error> {
        let value = reader.take_word("true");
        if value || reader.take_word("false") { Ok(value) } else { Err(reader.expected(&Self::SHAPE)) }
    }

    fn write_sortable(&self, to: &mut Vec<u8>) {
        to.push(u8::from(*self));
    }
}

impl Type for char {
    const SHAPE: Shape = Shape::Primitive("char");

    fn write(&self, to: &mut Vec<u8>) {
        write::string(self.encode_utf8(&mut [0; 4]), to);
    }

    fn read(reader: &mut Reader) -> Result<char, Error> {
        reader.converted(&Self::SHAPE, |text| text.parse().ok())
    }
}

impl Type for String {
    const SHAPE: Shape = Shape::Primitive("string");

    fn write(&self, to: &mut Vec<u8>) {
        write::string(self, to);
    }

    fn read(reader: &mut Reader) -> Result<String, Error> {
        match reader.plain_string() {
            Some(text) => Ok(text.to_owned()),
            None => reader.text().map(Cow::into_owned),
        }
    }

    fn write_sortable(&self, to: &mut Vec<u8>) {
        sortable::write_bytes(self.as_bytes(), to);
    }
}

impl MapKey for String {
    fn to_text(&self) -> Cow<'_, str> {
        self.into()
    }

    fn from_text(text: &str) -> Option<String> {
        Some(text.into())
    }
}

impl Type for () {
    const SHAPE: Shape = Shape::Unit;

    fn write(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(b"null");
    }

    fn read(reader: &mut Reader) -> Result<(), Error> {
        if reader.take_word("null") { Ok(()) } else { Err(reader.expected(&"null")) }
    }
}

/// The error of a function that has none.
impl Type for Infallible {
    const SHAPE: Shape = Shape::Unit;

    fn write(&self, _: &mut Vec<u8>) {}

    fn read(reader: &mut Reader) -> Result<Infallible, Error> {
        Err(reader.expected(&"no error"))
    }
}

impl<T: Type> Type for Vec<T> {
    const SHAPE: Shape = Shape::List(&T::SHAPE.of_value());
    const DETAILS: &'static [Detail] = &[Detail::of(T::DETAILS)];

    fn write(&self, to: &mut Vec<u8>) {
        T::write_list(self.iter(), to);
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        T::read_list(reader)
    }
}

impl<T: Type> Type for Option<T> {
    const SHAPE: Shape = Shape::Option(&T::SHAPE.of_optional());
    const DETAILS: &'static [Detail] = &[Detail::of(T::DETAILS)];

    fn write(&self, to: &mut Vec<u8>) {
        match self {
            Some(value) => value.write(to),
            None => to.extend_from_slice(b"null"),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        // Checks the types of rows, too, which are in no interface.
        let _ = const { Self::SHAPE };
        if reader.take_word("null") { Ok(None) } else { T::read(reader).map(Some) }
    }

    fn write_sortable(&self, to: &mut Vec<u8>) {
        to.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.write_sortable(to);
        }
    }

    fn absent() -> Option<Self> {
        Some(None)
    }

    fn is_absent(&self) -> bool {
        self.is_none()
    }
}

impl<T: Type, E: Type> Type for Result<T, E> {
    const SHAPE: Shape = Shape::Result(&T::SHAPE, &E::SHAPE);
    const DETAILS: &'static [Detail] = &[Detail::of(T::DETAILS), Detail::of(E::DETAILS)];

    fn write(&self, to: &mut Vec<u8>) {
        Object::write(to, |object| match self {
            Ok(value) => value.write(object.key("ok")),
            Err(error) => error.write(object.key("err")),
        });
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let start = reader.clone();
        let (name, has_value, _) = reader.begin_case(&Self::SHAPE)?;
        let result = match &*name {
            "ok" if has_value => T::read(reader).map(Ok),
            "err" if has_value => E::read(reader).map(Err),
            _ => {
                return Err(start.expected(&format_args!(
                    r#"{} as {{"ok":..}} or \
                    {{"err":..}}"#,
                    Self::SHAPE
                )));
            }
        };
        let result = result.map_err(|error| error.in_field(&name))?;
        reader.finish_case(&Self::SHAPE)?;
        Ok(result)
    }

    fn to_outcome(&self) -> Result<Vec<u8>, Vec<u8>> {
        self.as_ref().map(to_json).map_err(to_json)
    }
}

impl<K: MapKey, V: Type> Type for BTreeMap<K, V> {
    const SHAPE: Shape = Shape::Map(&K::SHAPE, &V::SHAPE.of_value());
    const DETAILS: &'static [Detail] = &[Detail::of(K::DETAILS), Detail::of(V::DETAILS)];

    fn write(&self, to: &mut Vec<u8>) {
        let mut entries: Vec<_> = self.iter().map(|(key, value)| (key.to_text(), value)).collect();
        // Integers are sorted as text, too.
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Object::write(to, |object| entries.iter().for_each(|(key, value)| object.entry(key, *value)));
    }

    fn read(reader: &mut Reader) -> Result<Self, Error> {
        let mut map = BTreeMap::new();
        reader.map(&Self::SHAPE, &mut |reader, text| {
            let key =
                K::from_text(text).ok_or_else(|| Error::new(format!("expected {} as key", K::SHAPE)))?;
            map.insert(key, V::read(reader)?).map_or(Ok(()), |_| Err(Error::new("duplicate key")))
        })?;
        Ok(map)
    }
}

/// Implements the trait for the tuples that end at each of the given elements.
macro_rules! tuples {
    ([$($done:tt)*]) => {};
    ([$($element:ident $index:tt)*] $next:ident $next_index:tt $($rest:tt)*) => {
        tuples!(@one $($element $index)* $next $next_index);
        tuples!([$($element $index)* $next $next_index] $($rest)*);
    };
    (@one $($element:ident $index:tt)*) => {
        impl<$($element: Type),*> Type for ($($element,)*) {
            const SHAPE: Shape = Shape::Tuple(&[$($element::SHAPE.of_value()),*]);
            const DETAILS: &'static [Detail] = &[$(Detail::of($element::DETAILS)),*];

            fn write(&self, to: &mut Vec<u8>) {
                $(
                    to.push(if $index == 0 { b'[' } else { b',' });
                    self.$index.write(to);
                )*
                to.push(b']');
            }

            fn read(reader: &mut Reader) -> Result<Self, Error> {
                let mut slots = ($(None::<$element>,)*);
                reader.tuple(&Self::SHAPE, [$($index),*].len(), &mut |reader, index| match index {
                    $($index => reader.field(&mut slots.$index, $element::read),)*
                    _ => unreachable!("the reader checks the length"),
                })?;
                Ok(($(slots.$index.expect("the reader checks the length"),)*))
            }
        }
    };
}

tuples!([] A 0 B 1 C 2 D 3 E 4 F 5 G 6 H 7 I 8 J 9 K 10 L 11);

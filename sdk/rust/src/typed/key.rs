//! Encodes the keys of tables so that their bytes sort like their values, as in the other languages.

use statehouse_codec::sortable::{self, Everyday};
use statehouse_codec::{Error, Mode, Reader, Shape, Type, decode, encode, words};

/// The key type of a table: an integer, `bool`, `String`, `Vec<u8>`, a timestamp, date, decimal or UUID, a
/// type with `#[derive(Key)]`, a tuple of up to six of these, or `()` for a table with a single row.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a table",
    note = "keys are integers up to 64 bits, bool, String, Vec<u8>, and tuples of these",
    note = "add `#[derive(Type, Key)]` to an enum without values, or to a struct with one unnamed field",
    note = "`DateTime<Utc>` and `NaiveDate` need the feature `chrono` of statehouse-guest in Cargo.toml, \
            `Decimal` needs `rust_decimal`, and `Uuid` needs `uuid`"
)]
pub trait Key: AsKey<Self> + Sized {
    /// The type for the machine's description; `Unit` if it is unknown.
    #[doc(hidden)]
    const KEY_SHAPE: Shape = Shape::Unit;

    /// Removes a key from the front of `bytes`; `None` if they do not begin with one.
    fn read_key(bytes: &mut &[u8]) -> Option<Self>;

    /// Appends the key as JSON, for messages. Keys that append nothing are shown as bytes.
    #[doc(hidden)]
    fn write_json(&self, _to: &mut Vec<u8>) {}

    /// Reads a key that an operator has given, and appends its bytes.
    #[doc(hidden)]
    fn encode_json(_reader: &mut Reader, _to: &mut Vec<u8>) -> Result<(), Error> {
        Err(Error::new("the key's type has no JSON: give it `#[derive(Type, Key)]`"))
    }
}

/// The hidden items of [`Key`] for a [`Type`].
#[doc(hidden)]
#[macro_export]
macro_rules! key_is_type {
    () => {
        const KEY_SHAPE: $crate::typed::codec::Shape = <Self as $crate::typed::Type>::SHAPE;

        fn write_json(&self, to: &mut ::std::vec::Vec<u8>) {
            $crate::typed::Type::write(self, to);
        }

        fn encode_json(
            reader: &mut $crate::typed::codec::Reader<'_>,
            to: &mut ::std::vec::Vec<u8>,
        ) -> ::core::result::Result<(), $crate::typed::codec::Error> {
            let key = <Self as $crate::typed::Type>::read(reader);
            key.map(|key| $crate::typed::AsKey::<Self>::write_key(&key, to))
        }
    };
}

/// Reads the key of an enum, which is the name of its case.
pub fn read_case<T: Type>(bytes: &mut &[u8]) -> Option<T> {
    decode(encode(&String::read_key(bytes)?).as_bytes(), Mode::Strict).ok()
}

/// A key of type `K`, or a borrowed form of it, such as `&str` for `String`.
#[diagnostic::on_unimplemented(message = "this table's keys are `{K}`, not `{Self}`")]
pub trait AsKey<K> {
    /// Appends the key's bytes.
    fn write_key(&self, to: &mut Vec<u8>);
}

/// The first `N` elements of the tuple `K`: one value, or a shorter tuple.
#[diagnostic::on_unimplemented(message = "`{Self}` is not the beginning of the key `{K}`")]
pub trait Prefix<K, const N: usize> {
    /// Appends the elements' bytes.
    fn write_prefix(&self, to: &mut Vec<u8>);
}

impl<K, T: AsKey<K> + ?Sized> AsKey<K> for &T {
    #[inline(always)]
    fn write_key(&self, to: &mut Vec<u8>) {
        T::write_key(self, to);
    }
}

/// Integers take 8 bytes, big-endian, so their type can be widened later. `$flip` puts negative ones first.
macro_rules! integers {
    ($wide:ty, $flip:expr, $($integer:ty),*) => {$(
        impl AsKey<$integer> for $integer {
            fn write_key(&self, to: &mut Vec<u8>) {
                self.write_sortable(to);
            }
        }

        impl Key for $integer {
            fn read_key(bytes: &mut &[u8]) -> Option<Self> {
                let wide = <$wide>::from_be_bytes(*bytes.split_off(..8)?.first_chunk()?);
                Self::try_from(wide ^ $flip).ok()
            }

            key_is_type!();
        }
    )*};
}

integers!(u64, u64::MIN, u8, u16, u32, u64);
integers!(i64, i64::MIN, i8, i16, i32, i64);

macro_rules! everyday {
    ($($everyday:ty),*) => {$(
        impl AsKey<$everyday> for $everyday {
            fn write_key(&self, to: &mut Vec<u8>) {
                self.write_sortable(to);
            }
        }

        impl Key for $everyday {
            fn read_key(bytes: &mut &[u8]) -> Option<Self> {
                Self::read_sortable(bytes)
            }

            key_is_type!();
        }
    )*};
}

everyday!(std::time::SystemTime);
#[cfg(feature = "chrono")]
everyday!(super::chrono::DateTime<super::chrono::Utc>, super::chrono::NaiveDate);
#[cfg(feature = "rust_decimal")]
everyday!(super::rust_decimal::Decimal);
#[cfg(feature = "uuid")]
everyday!(super::uuid::Uuid);

impl AsKey<bool> for bool {
    fn write_key(&self, to: &mut Vec<u8>) {
        self.write_sortable(to);
    }
}

impl Key for bool {
    fn read_key(bytes: &mut &[u8]) -> Option<bool> {
        bytes.split_off_first().filter(|byte| **byte <= 1).map(|byte| *byte == 1)
    }

    key_is_type!();
}

impl AsKey<Vec<u8>> for [u8] {
    #[inline(always)]
    fn write_key(&self, to: &mut Vec<u8>) {
        sortable::write_bytes(self, to);
    }
}

impl<const N: usize> AsKey<Vec<u8>> for [u8; N] {
    fn write_key(&self, to: &mut Vec<u8>) {
        self[..].write_key(to);
    }
}

impl AsKey<Vec<u8>> for Vec<u8> {
    fn write_key(&self, to: &mut Vec<u8>) {
        self[..].write_key(to);
    }
}

impl Key for Vec<u8> {
    fn read_key(bytes: &mut &[u8]) -> Option<Vec<u8>> {
        let run = |bytes: &[u8]| ..words::len_before(bytes, words::zeros);
        let mut key = bytes.split_off(run(bytes))?.to_vec();
        loop {
            match bytes.split_off(..2)? {
                [0, 1] => return Some(key),
                [0, 0xff] => key.push(0),
                _ => return None,
            }
            key.extend_from_slice(bytes.split_off(run(bytes))?);
        }
    }

    key_is_type!();
}

impl AsKey<String> for str {
    #[inline(always)]
    fn write_key(&self, to: &mut Vec<u8>) {
        <[u8]>::write_key(self.as_bytes(), to);
    }
}

impl AsKey<String> for String {
    #[inline(always)]
    fn write_key(&self, to: &mut Vec<u8>) {
        str::write_key(self, to);
    }
}

impl Key for String {
    fn read_key(bytes: &mut &[u8]) -> Option<String> {
        let key = Vec::read_key(bytes).filter(|key| words::utf8(key).is_ok())?;
        // SAFETY: the line above has checked the bytes.
        Some(unsafe { String::from_utf8_unchecked(key) })
    }

    key_is_type!();
}

impl AsKey<()> for () {
    fn write_key(&self, _: &mut Vec<u8>) {}
}

impl Key for () {
    const KEY_SHAPE: Shape = Shape::Tuple(&[]);

    fn read_key(_: &mut &[u8]) -> Option<()> {
        Some(())
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(b"[]");
    }

    fn encode_json(reader: &mut Reader, _: &mut Vec<u8>) -> Result<(), Error> {
        if reader.take_word("null") { Ok(()) } else { reader.tuple(&Self::KEY_SHAPE, 0, &mut |_, _| Ok(())) }
    }
}

macro_rules! tuple {
    ($($key:ident $given:ident $index:tt),*) => {
        impl<$($key, $given: AsKey<$key>),*> AsKey<($($key,)*)> for ($($given,)*) {
            fn write_key(&self, to: &mut Vec<u8>) {
                $(self.$index.write_key(to);)*
            }
        }

        impl<$($key: Key),*> Key for ($($key,)*) {
            const KEY_SHAPE: Shape = match $(matches!($key::KEY_SHAPE, Shape::Unit))||* {
                true => Shape::Unit,
                false => Shape::Tuple(&[$($key::KEY_SHAPE),*]),
            };

            fn encode_json(reader: &mut Reader, to: &mut Vec<u8>) -> Result<(), Error> {
                let parts = [$($key::encode_json),*];
                reader.tuple(&Self::KEY_SHAPE, parts.len(), &mut |reader, index| parts[index](reader, to))
            }

            fn read_key(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($key::read_key(bytes)?,)*))
            }

            fn write_json(&self, to: &mut Vec<u8>) {
                $(
                    to.push(if $index == 0 { b'[' } else { b',' });
                    self.$index.write_json(to);
                )*
                to.push(b']');
            }
        }
    };
}

tuple!(A U 0, B V 1);
tuple!(A U 0, B V 1, C W 2);
tuple!(A U 0, B V 1, C W 2, D X 3);
tuple!(A U 0, B V 1, C W 2, D X 3, E Y 4);
tuple!(A U 0, B V 1, C W 2, D X 3, E Y 4, F Z 5);

macro_rules! prefixes {
    (($($key:ident),*)) => {};
    (($($key:ident),*) $len:literal $prefix:ty $(, $other_len:literal $other:ty)*) => {
        impl<$($key,)* P: AsKey<$prefix>> Prefix<($($key,)*), $len> for P {
            fn write_prefix(&self, to: &mut Vec<u8>) {
                self.write_key(to);
            }
        }

        prefixes!(($($key),*) $($other_len $other),*);
    };
}

prefixes!((A, B) 1 A);
prefixes!((A, B, C) 1 A, 2 (A, B));
prefixes!((A, B, C, D) 1 A, 2 (A, B), 3 (A, B, C));
prefixes!((A, B, C, D, E) 1 A, 2 (A, B), 3 (A, B, C), 4 (A, B, C, D));
prefixes!((A, B, C, D, E, F) 1 A, 2 (A, B), 3 (A, B, C), 4 (A, B, C, D), 5 (A, B, C, D, E));

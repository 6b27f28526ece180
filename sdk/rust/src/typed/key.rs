//! Encodes the keys of tables so that their bytes sort like their values, as in the other languages.

use statehouse_codec::{Type, words};

/// The key type of a table: an integer, `bool`, `String`, `Vec<u8>`, a tuple of up to six of these, or `()`
/// for a table with a single row.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a table",
    note = "keys are integers up to 64 bits, bool, String, Vec<u8>, and tuples of these"
)]
pub trait Key: AsKey<Self> + Sized {
    /// Removes a key from the front of `bytes`; `None` if they do not begin with one.
    fn read_key(bytes: &mut &[u8]) -> Option<Self>;

    /// Appends the key as JSON, for messages. Keys that append nothing are shown as bytes.
    #[doc(hidden)]
    fn write_json(&self, _to: &mut Vec<u8>) {}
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
                to.extend_from_slice(&(<$wide>::from(*self) ^ $flip).to_be_bytes());
            }
        }

        impl Key for $integer {
            fn read_key(bytes: &mut &[u8]) -> Option<Self> {
                let wide = <$wide>::from_be_bytes(*bytes.split_off(..8)?.first_chunk()?);
                Self::try_from(wide ^ $flip).ok()
            }

            fn write_json(&self, to: &mut Vec<u8>) {
                self.write(to);
            }
        }
    )*};
}

integers!(u64, u64::MIN, u8, u16, u32, u64);
integers!(i64, i64::MIN, i8, i16, i32, i64);

impl AsKey<bool> for bool {
    fn write_key(&self, to: &mut Vec<u8>) {
        to.push(u8::from(*self));
    }
}

impl Key for bool {
    fn read_key(bytes: &mut &[u8]) -> Option<bool> {
        bytes.split_off_first().filter(|byte| **byte <= 1).map(|byte| *byte == 1)
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        self.write(to);
    }
}

/// A zero is written as `00 ff`, and the end as `00 01`, so no key is a prefix of another.
impl AsKey<Vec<u8>> for [u8] {
    #[inline(always)]
    fn write_key(&self, to: &mut Vec<u8>) {
        if !words::append_short(b"", self, &[0, 1], words::zeros, to) {
            write_any_bytes(self, to);
        }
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
        let mut key = Vec::new();
        loop {
            match *bytes.split_off_first()? {
                0 => match bytes.split_off_first()? {
                    1 => return Some(key),
                    0xff => key.push(0),
                    _ => return None,
                },
                byte => key.push(byte),
            }
        }
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        self.write(to);
    }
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
        String::from_utf8(Vec::read_key(bytes)?).ok()
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        self.write(to);
    }
}

impl AsKey<()> for () {
    fn write_key(&self, _: &mut Vec<u8>) {}
}

impl Key for () {
    fn read_key(_: &mut &[u8]) -> Option<()> {
        Some(())
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(b"null");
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

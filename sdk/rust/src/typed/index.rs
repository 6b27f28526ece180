//! Defines indexes at compile time, and encodes their entries as `docs/table-format.md` describes.

use statehouse_codec::schema::Detail;
use statehouse_codec::{Member, Shape, Type, sortable};

use super::layout::{Layout, Upkeep, reserved_key};
use super::{Key, Table, indexing, writes};

/// Appends a value's fields for the index with a number.
pub type WriteFields<V> = fn(&V, usize, &mut Vec<u8>);

/// The beginning of every entry.
const ENTRIES: &str = "\0i\0";
/// Enough for the fields of most entries.
pub(super) const FIELDS_BYTES: usize = 80;

/// An index. An entry is a key without a value: the prefix, the row's fields, and the row's key.
pub struct Index {
    pub prefix: &'static [u8],
    pub fields: &'static [IndexedField],
    pub is_unique: bool,
}

pub struct IndexedField {
    pub(super) member: &'static Member,
    pub(super) detail: &'static Detail,
}

impl Index {
    /// The text that identifies its entries among those of its table, such as `1,seller:s,ends:?t`.
    pub(super) fn definition(&self) -> &'static str {
        let text = self.prefix.rsplit(|byte| *byte == 0).nth(1).and_then(|bytes| str::from_utf8(bytes).ok());
        text.expect("the prefix ends with the definition")
    }

    /// The key of the row that exists once the index is complete.
    pub(super) fn mark(&self) -> Vec<u8> {
        [b"\0ready\0", &self.prefix[ENTRIES.len()..self.prefix.len() - 1]].concat()
    }

    pub(super) fn names(&self) -> Vec<&'static str> {
        self.fields.iter().map(|field| field.member.name).collect()
    }

    /// The row's encoded key, at the end of an entry.
    pub(super) fn encoded_key<'e>(&self, entry: &'e [u8]) -> Option<&'e [u8]> {
        self.fields
            .iter()
            .try_fold(&entry[self.prefix.len()..], |rest, field| sortable::skip(&field.member.shape, rest))
    }

    /// The beginning of an entry that no other row may have. `None` if the entry cannot conflict.
    pub(super) fn unique_part<'e>(&self, entry: &'e [u8]) -> Option<&'e [u8]> {
        let fields = self.is_unique.then(|| &entry[self.prefix.len()..])?;
        let key = self.fields.iter().try_fold(fields, |rest, field| match (&field.member.shape, rest) {
            (Shape::Option(_), [0, ..]) => None,
            (shape, _) => sortable::skip(shape, rest),
        })?;
        Some(&entry[..entry.len() - key.len()])
    }
}

/// The span of a table's entries, or with a definition after its name, of one index's.
pub(super) fn entry_span(names: &[&str]) -> [Vec<u8>; 2] {
    [0, 1].map(|last| [&b"\0i"[..], &reserved_key(names), &[last]].concat())
}

/// Bytes that the compiler joins. `len` also counts those that do not fit, so a first run can measure them.
pub struct Joined<const N: usize> {
    pub bytes: [u8; N],
    pub len: usize,
}

impl<const N: usize> Joined<N> {
    const fn push(&mut self, mut bytes: &[u8]) -> &mut Self {
        while let [byte, rest @ ..] = bytes {
            if self.len < N {
                self.bytes[self.len] = *byte;
            }
            (self.len, bytes) = (self.len + 1, rest);
        }
        self
    }

    const fn push_number(&mut self, number: u32) {
        if number >= 10 {
            self.push_number(number / 10);
        }
        self.push(&[b'0' + (number % 10) as u8]);
    }
}

pub(super) const fn is_equal(a: &str, b: &str) -> bool {
    let mut at = 0;
    while at < a.len() && at < b.len() && a.as_bytes()[at] == b.as_bytes()[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

/// The public methods are only for `#[table]` and `by!`, in constants.
#[doc(hidden)]
impl<K: Key, V: Type> Table<K, V> {
    pub const fn field(&self, ident: &str) -> IndexedField {
        let mut at = 0;
        while at < V::DETAILS.len() && !is_equal(V::DETAILS[at].ident, ident) {
            at += 1;
        }
        assert!(at < V::DETAILS.len(), "an index needs fields of the table's struct with `#[derive(Type)]`");
        IndexedField { member: &V::SHAPE.members()[at], detail: &V::DETAILS[at] }
    }

    pub const fn index_prefix<const N: usize>(&self, mut fields: &[IndexedField]) -> Joined<N> {
        let (Layout { stored_name, version, .. }, mut prefix) =
            (self.layout, Joined { bytes: [0; N], len: 0 });
        prefix.push(ENTRIES.as_bytes()).push(stored_name.as_bytes()).push(&[0]).push_number(version);
        while let [IndexedField { member, detail }, rest @ ..] = fields {
            let name = if let [oldest, ..] = detail.formerly { *oldest } else { member.name };
            let (colon, shape) =
                if let Shape::Option(value) = member.shape { (":?", value) } else { (":", &member.shape) };
            let letter = sortable::letter(shape).expect(
                "an index can have only numbers, bool, text, bytes, enums without values, timestamps, dates, \
                 decimals, UUIDs, and options of these",
            );
            prefix.push(b",").push(name.as_bytes()).push(colon.as_bytes()).push(&[letter]);
            fields = rest;
        }
        prefix.push(&[0]);
        prefix
    }

    pub const fn with_indexes(
        self,
        indexes: &'static [Index],
        is_counted: bool,
        write_fields: WriteFields<V>,
    ) -> Table<K, V> {
        assert!(!self.layout.is_alias, "an alias cannot have an index or a count: use `Table::new`");
        let upkeep = &Upkeep { write: writes::write_indexed, reindex: indexing::restart };
        let layout = Layout { indexes, is_counted, upkeep: Some(upkeep), ..self.layout };
        Table { layout, write_fields, ..self }
    }

    /// The number of the index with exactly these fields.
    pub const fn index_number(&self, idents: &[&str]) -> Option<usize> {
        let mut number = 0;
        while number < self.layout.indexes.len() {
            let (fields, mut at) = (self.layout.indexes[number].fields, 0);
            while at < fields.len() && at < idents.len() && is_equal(fields[at].detail.ident, idents[at]) {
                at += 1;
            }
            if at == fields.len() && at == idents.len() {
                return Some(number);
            }
            number += 1;
        }
        None
    }

    pub(super) fn entries_of(&self, key: &[u8], value: &V) -> Vec<Vec<u8>> {
        entries(&self.layout, key, &|number, to| (self.write_fields)(value, number, to))
    }
}

fn entries(layout: &Layout, key: &[u8], write_fields: &dyn Fn(usize, &mut Vec<u8>)) -> Vec<Vec<u8>> {
    let entry = |(number, index): (usize, &Index)| {
        let mut entry = Vec::with_capacity(index.prefix.len() + FIELDS_BYTES + key.len());
        entry.extend_from_slice(index.prefix);
        write_fields(number, &mut entry);
        entry.extend_from_slice(layout.encoded_key(key));
        entry
    };
    layout.indexes.iter().enumerate().map(entry).collect()
}

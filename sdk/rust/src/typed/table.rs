//! Ordered tables. A row is stored under the table's name, a zero byte and its key; its value is JSON,
//! with a prefix if the table has a version above 1.

use std::borrow::Borrow;
use std::marker::PhantomData;

use statehouse_codec::schema::Schema;
use statehouse_codec::{Error, Mode, Shape, Type, decode, words};

use super::index::WriteFields;
use super::layout::{AnyTable, Layout, NewRow, show_key};
use super::pages::PageRequest;
use super::scan::{Scan, successor};
use super::versions::{Reader, StoredRow, schema_of, write_row};
use super::writes::{clear, write_or_refuse};
use super::{AsKey, Context, Key, Prefix, SharedView};
use crate::after_prefix;
use crate::host::{Map, declaration};

/// An ordered table with keys of type `K` and values of type `V`. Declare it as a constant.
///
/// Unknown fields of a row are ignored, and a missing field is `None` or its `#[wit(default = ..)]`. For
/// other changes of `V`, give the table a version: `#[table(version = 2, from_1 = function)]` in the module
/// of `#[machine]`. Reading panics if a row cannot be read or converted.
pub struct Table<K, V> {
    pub(super) layout: Layout,
    /// Reads a row of any version up to the table's. Tables of version 1 need none.
    pub(super) reader: Option<Reader<V>>,
    pub(super) write_fields: WriteFields<V>,
    pub(super) rows: PhantomData<fn(K) -> V>,
}

const fn checked_name(name: &str) -> &str {
    assert!(!name.is_empty(), "a table needs a name");
    let mut at = 0;
    while at < name.len() {
        assert!(name.as_bytes()[at] != 0, "a table's name must not contain a zero byte");
        at += 1;
    }
    name
}

impl<K: Key, V: Type> Table<K, V> {
    /// Declares a table. Its name identifies its rows, also after an upgrade.
    #[cfg_attr(feature = "strict", track_caller)]
    pub const fn new(name: &'static str) -> Table<K, V> {
        let table = Table::alias(name);
        Table { layout: Layout { declaration: declaration(), is_alias: false, ..table.layout }, ..table }
    }

    /// Declares a table with the name and rows of another one, for example to read them as a former type.
    /// Writing through it panics if the other one has an index or a count.
    pub const fn alias(name: &'static str) -> Table<K, V> {
        let layout = Layout {
            name,
            stored_name: checked_name(name),
            declaration: None,
            version: 1,
            indexes: &[],
            is_counted: false,
            removed: &[],
            is_alias: true,
            upkeep: None,
        };
        Table { layout, reader: None, write_fields: |_, _, _| (), rows: PhantomData }
    }

    /// Gives a renamed table its first name, under which its rows stay.
    pub const fn formerly(mut self, first_name: &'static str) -> Table<K, V> {
        let Layout { name, stored_name, .. } = self.layout;
        assert!(super::index::is_equal(name, stored_name), "`formerly` is given twice: keep the first name");
        self.layout.stored_name = checked_name(first_name);
        self
    }

    /// Names fields that the rows no longer have, such as `note` or `address.zip`. An upgrade then gives up
    /// their stored values.
    pub const fn removed(mut self, fields: &'static [&'static str]) -> Table<K, V> {
        assert!(self.layout.removed.is_empty(), "`removed` is given twice: list all fields in one call");
        self.layout.removed = fields;
        self
    }

    /// Only for `#[table]`, which also starts the conversion in the background.
    #[doc(hidden)]
    pub const fn with_version(self, version: u32, reader: Reader<V>) -> Table<K, V> {
        Table { layout: Layout { version, ..self.layout }, reader: Some(reader), ..self }
    }

    /// A copy of a row's value. After changing it, store it with [`set`](Table::set).
    pub fn get(&self, view: &SharedView, key: impl AsKey<K>) -> Option<V> {
        self.with_key(view, key, |key| view.map().get(key).map(|json| self.value(key, &json)))
    }

    /// Whether a row exists.
    pub fn contains(&self, view: &SharedView, key: impl AsKey<K>) -> bool {
        self.with_key(view, key, |key| view.map().get(key).is_some())
    }

    /// Inserts or replaces a row.
    ///
    /// If another row has the same values in a unique index, the whole call is refused with code 3 when its
    /// function returns. [`try_set`](Table::try_set) returns an error instead.
    pub fn set<E>(&self, ctx: &Context<E>, key: impl AsKey<K>, value: impl Borrow<V>) {
        self.with_key(ctx, key, |buffer| {
            if !self.is_plain() {
                return write_or_refuse(self, ctx, buffer, Some(self.new_row(buffer, value.borrow())));
            }
            let key_len = buffer.len();
            write_row(self.layout.version, value.borrow(), buffer);
            let (key, json) = buffer.split_at(key_len);
            ctx.journal.set(key, json);
        });
    }

    /// Deletes a row, if it exists.
    pub fn delete<E>(&self, ctx: &Context<E>, key: impl AsKey<K>) {
        self.with_key(ctx, key, |key| {
            if self.is_plain() { ctx.journal.delete(key) } else { write_or_refuse(self, ctx, key, None) }
        });
    }

    /// Deletes all rows. Their keys and index entries count towards the 16 MiB that a call may write.
    pub fn clear<E>(&self, ctx: &Context<E>) {
        self.claim(ctx);
        clear(&self.layout, ctx.journal);
    }

    /// Iterates over the rows in the order of their keys. Narrow the iterator with its methods, and reverse
    /// it with `rev`.
    pub fn iter<'a>(&self, view: &'a SharedView) -> Rows<'a, K, V> {
        self.claim(view);
        let scan = Scan::new(view, self.layout.row_key(&[]), self.layout.end());
        Rows { table: Table { ..*self }, scan, key_prefix: Vec::new() }
    }

    /// Up to `limit` rows after a key, or from the first row on. Pass the last key to get the next page.
    pub fn page(&self, view: &SharedView, after: Option<K>, limit: u32) -> Vec<(K, V)> {
        let mut rows = self.iter(view);
        rows.scan.expect_rows(limit);
        let rows = if let Some(key) = after { rows.after(key) } else { rows };
        rows.take(limit as usize).collect()
    }

    /// Whether a write concerns only its row.
    #[inline(always)]
    fn is_plain(&self) -> bool {
        self.layout.upkeep.is_none() && !self.layout.is_alias
    }

    #[inline(never)]
    pub(super) fn new_row(&self, key: &[u8], value: &V) -> NewRow {
        NewRow { stored: self.to_stored(value), entries: self.entries_of(key, value) }
    }

    #[inline(never)]
    pub(super) fn to_stored(&self, value: &V) -> Vec<u8> {
        let mut stored = Vec::with_capacity(256);
        write_row(self.layout.version, value, &mut stored);
        stored
    }

    /// Calls `then` with a buffer that holds a row's key in the store.
    #[inline(always)]
    pub(super) fn with_key<T>(
        &self,
        view: &SharedView,
        key: impl AsKey<K>,
        then: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> T {
        self.claim(view);
        view.with_buffer(|buffer| {
            words::append(b"", self.layout.stored_name.as_bytes(), &[0], buffer);
            key.write_key(buffer);
            then(buffer)
        })
    }

    /// Lets the test host also find two tables with one name outside the machine's module.
    #[inline(always)]
    fn claim(&self, _view: &SharedView) {
        #[cfg(not(target_family = "wasm"))]
        _view.map().claim(&self.layout.row_key(&[]), self.layout.declaration);
    }

    pub(super) fn value(&self, key: &[u8], stored: &[u8]) -> V {
        self.read(stored).unwrap_or_else(|reason| unreadable(self, key, "value", &reason))
    }

    #[inline(always)]
    fn read(&self, stored: &[u8]) -> Result<V, String> {
        match self.reader {
            Some(reader) => reader(StoredRow::parse(stored, self.layout.version)?),
            // The prefix of a later version is not JSON.
            None => decode(stored, Mode::Lenient)
                .map_err(|error| StoredRow::parse(stored, 1).err().unwrap_or_else(|| error.to_string())),
        }
    }

    /// Decodes a row's key in the store.
    fn try_key(&self, stored: &[u8]) -> Option<K> {
        let mut rest = self.layout.encoded_key(stored);
        K::read_key(&mut rest).filter(|_| rest.is_empty())
    }

    pub(super) fn key(&self, stored: &[u8]) -> K {
        self.try_key(stored).unwrap_or_else(|| unreadable(self, stored, "key", "it has another type"))
    }

    fn row(&self, key: &[u8], stored: &[u8]) -> (K, V) {
        (self.key(key), self.value(key, stored))
    }

    /// For the uses whose speed matters less than the size of their code.
    #[inline(never)]
    fn read_shared(&self, stored: &[u8]) -> Result<V, String> {
        self.read(stored)
    }
}

impl<K: Key, V: Type> AnyTable for Table<K, V> {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn key_shape(&self) -> Shape {
        K::KEY_SHAPE
    }

    fn schema(&self, version: u32) -> Schema {
        self.reader.map_or(Schema::of::<V>(), |reader| schema_of(reader, version))
    }

    fn key_json(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut json = Vec::new();
        self.try_key(key)?.write_json(&mut json);
        Some(json)
    }

    fn rewrite(&self, stored: &[u8]) -> Result<Vec<u8>, String> {
        self.read_shared(stored).map(|value| self.to_stored(&value))
    }

    fn entries(&self, key: &[u8], stored: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        self.read_shared(stored).map(|value| self.entries_of(key, &value))
    }

    fn read_key(&self, reader: &mut statehouse_codec::Reader) -> Result<Vec<u8>, Error> {
        let mut key = self.layout.row_key(&[]);
        K::encode_json(reader, &mut key).map(|()| key)
    }

    fn read_row(&self, key: &[u8], reader: &mut statehouse_codec::Reader) -> Result<NewRow, Error> {
        V::read(reader).map(|value| self.new_row(key, &value))
    }
}

#[cold]
fn unreadable(table: &dyn AnyTable, key: &[u8], part: &str, reason: &str) -> ! {
    let (key, table) = (show_key(table, key), table.layout().name);
    panic!("cannot read a {part} of the table {table:?}: {reason} (the key is {key})");
}

/// Returns its argument. It tells `#[machine]` that changes to this copy of a row are not meant to be stored.
pub fn scratch<T>(row: T) -> T {
    row
}

/// An iterator over the rows of a table, which fetches them page by page.
///
/// The table may be changed meanwhile: each step sees the rows as they are then.
/// Bounds refer to the order of the keys, also when iterating in reverse.
#[must_use = "an iterator reads nothing until it is used"]
pub struct Rows<'a, K, V> {
    table: Table<K, V>,
    scan: Scan<'a>,
    /// The encoded first parts that all keys have.
    key_prefix: Vec<u8>,
}

impl<K: Key, V: Type> Rows<'_, K, V> {
    /// Keeps the rows from this key on.
    pub fn start(self, key: impl AsKey<K>) -> Self {
        let start = self.table.with_key(self.scan.view, key, |key| key.clone());
        self.narrow(Some(start), None)
    }

    /// Keeps the rows after this key.
    pub fn after(self, key: impl AsKey<K>) -> Self {
        let start = self.table.with_key(self.scan.view, key, |key| successor(key));
        self.narrow(Some(start), None)
    }

    /// Keeps the rows before this key.
    pub fn end(self, key: impl AsKey<K>) -> Self {
        let end = self.table.with_key(self.scan.view, key, |key| key.clone());
        self.narrow(None, Some(end))
    }

    /// Keeps the rows whose tuple key begins with one value, or with a shorter tuple.
    pub fn prefix<const N: usize>(mut self, prefix: impl Prefix<K, N>) -> Self {
        self.key_prefix.clear();
        prefix.write_prefix(&mut self.key_prefix);
        let start = self.table.layout.row_key(&self.key_prefix);
        let end = after_prefix(&start);
        self.narrow(Some(start), end)
    }

    /// A page of these rows, with the same cursors and result as [`page`](super::IndexLookup::page) of an
    /// index.
    pub fn paginate(self, cursor: Option<String>, limit: u32) -> (Vec<(K, V)>, Option<String>) {
        self.read_page(cursor.as_deref(), limit, false)
    }

    /// Like [`paginate`](Rows::paginate), from the last row to the first.
    pub fn paginate_rev(self, cursor: Option<String>, limit: u32) -> (Vec<(K, V)>, Option<String>) {
        self.read_page(cursor.as_deref(), limit, true)
    }

    fn read_page(self, cursor: Option<&str>, limit: u32, is_reversed: bool) -> (Vec<(K, V)>, Option<String>) {
        let Rows { table, mut scan, key_prefix } = self;
        let prefix = table.layout.row_key(&key_prefix);
        let Some(request) = PageRequest::new(scan.view, &prefix, is_reversed, cursor, limit) else {
            return (Vec::new(), None);
        };
        request.narrow(&mut scan);
        request.read(|| {
            let (key, stored) = if is_reversed { scan.next_back() } else { scan.next() }?;
            Some((table.row(&key, &stored), key))
        })
    }

    fn narrow(mut self, start: Option<Vec<u8>>, end: Option<Vec<u8>>) -> Self {
        self.scan.narrow(start, end);
        self
    }
}

impl<K: Key, V: Type> Iterator for Rows<'_, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.scan.next().map(|(key, stored)| self.table.row(&key, &stored))
    }

    fn last(mut self) -> Option<(K, V)> {
        self.next_back()
    }
}

impl<K: Key, V: Type> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.scan.next_back().map(|(key, stored)| self.table.row(&key, &stored))
    }
}

//! Ordered tables. A row is stored under the table's name, a zero byte and its key; its value is JSON,
//! with a prefix if the table has a version above 1.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::rc::Rc;

use statehouse_codec::{Mode, Type, decode, words};

use super::journal::Unvisited;
use super::versions::{Reader, StoredRow, Versioned, write_row};
use super::{AsKey, Context, Key, Prefix, View};
use crate::host::{Declaration, Map, declaration};
use crate::{Pair, after_prefix};

/// Rows in an iterator's first page. Pages then double, so that stopping early wastes little.
const FIRST_PAGE_ROWS: u32 = 16;
const PAGE_ROWS_MAX: u32 = 1_024;
/// Messages show at most this much of a key.
pub(super) const SHOWN_KEY_BYTES_MAX: usize = 200;

/// An ordered table with keys of type `K` and values of type `V`. Declare it as a constant.
///
/// Unknown fields of a row are ignored, and a missing field is `None` if it is optional. For other changes of
/// `V`, give the table a version: `#[table(version = 2, from_1 = function)]` in the module of `#[machine]`.
/// Reading panics if a row cannot be read or converted.
pub struct Table<K, V> {
    name: &'static str,
    pub(super) declaration: Declaration,
    version: u32,
    /// Reads a row of any version up to the table's. Tables of version 1 need none.
    reader: Option<Reader<V>>,
    rows: PhantomData<fn(K) -> V>,
}

impl<K: Key, V: Type> Table<K, V> {
    /// Declares a table. Its name identifies its rows, also after an upgrade.
    #[cfg_attr(feature = "strict", track_caller)]
    pub const fn new(name: &'static str) -> Table<K, V> {
        Table { declaration: declaration(), ..Table::alias(name) }
    }

    /// Declares a table with the name and rows of another one, for example to read them as a former type.
    pub const fn alias(name: &'static str) -> Table<K, V> {
        assert!(!name.is_empty(), "a table needs a name");
        let mut at = 0;
        while at < name.len() {
            assert!(name.as_bytes()[at] != 0, "a table's name must not contain a zero byte");
            at += 1;
        }
        Table { name, declaration: None, version: 1, reader: None, rows: PhantomData }
    }

    /// Only for `#[table]`, which also starts the conversion in the background.
    #[doc(hidden)]
    pub const fn with_version(self, version: u32, reader: Reader<V>) -> Table<K, V> {
        Table { version, reader: Some(reader), ..self }
    }

    /// A copy of a row's value. After changing it, store it with [`set`](Table::set).
    pub fn get(&self, view: &View, key: impl AsKey<K>) -> Option<V> {
        self.with_key(view, key, |key| view.map().get(key).map(|json| self.value(key, &json)))
    }

    /// Whether a row exists.
    pub fn contains(&self, view: &View, key: impl AsKey<K>) -> bool {
        self.with_key(view, key, |key| view.map().get(key).is_some())
    }

    /// Inserts or replaces a row.
    pub fn set<E>(&self, ctx: &Context<E>, key: impl AsKey<K>, value: impl Borrow<V>) {
        self.with_key(ctx, key, |buffer| {
            let key_len = buffer.len();
            write_row(self.version, value.borrow(), buffer);
            let (key, json) = buffer.split_at(key_len);
            ctx.journal.set(key, json);
        });
    }

    /// Deletes a row, if it exists.
    pub fn delete<E>(&self, ctx: &Context<E>, key: impl AsKey<K>) {
        self.with_key(ctx, key, |key| ctx.journal.delete(key));
    }

    /// Iterates over the rows in the order of their keys. Narrow the iterator with its methods, and reverse
    /// it with `rev`.
    pub fn iter<'a>(&self, view: &'a View) -> Rows<'a, K, V> {
        self.claim(view);
        let name = self.name.as_bytes();
        Rows {
            table: Table { ..*self },
            view,
            start: [name, &[0]].concat(),
            end: [name, &[1]].concat(),
            front: VecDeque::new(),
            back: VecDeque::new(),
            page_rows: FIRST_PAGE_ROWS,
            unvisited: None,
        }
    }

    /// Up to `limit` rows after a key, or from the first row on. Pass the last key to get the next page.
    pub fn page(&self, view: &View, after: Option<K>, limit: u32) -> Vec<(K, V)> {
        let rows = Rows { page_rows: limit.clamp(1, PAGE_ROWS_MAX), ..self.iter(view) };
        let rows = if let Some(key) = after { rows.after(key) } else { rows };
        rows.take(limit as usize).collect()
    }

    /// Calls `then` with a buffer that holds a row's key in the store.
    #[inline(always)]
    pub(super) fn with_key<T>(
        &self,
        view: &View,
        key: impl AsKey<K>,
        then: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> T {
        self.claim(view);
        view.with_buffer(|buffer| {
            words::append(b"", self.name.as_bytes(), &[0], buffer);
            key.write_key(buffer);
            then(buffer)
        })
    }

    /// Lets the test host also find two tables with one name outside the machine's module.
    #[inline(always)]
    fn claim(&self, _view: &View) {
        #[cfg(not(target_family = "wasm"))]
        _view.map().claim(&[self.name.as_bytes(), &[0]].concat(), self.declaration);
    }

    pub(super) fn value(&self, key: &[u8], stored: &[u8]) -> V {
        self.read(stored)
            .unwrap_or_else(|reason| unreadable(self.name, &self.key_text(key), "value", &reason))
    }

    #[inline(always)]
    fn read(&self, stored: &[u8]) -> Result<V, String> {
        match self.reader {
            Some(reader) => reader(StoredRow::parse(stored, self.version)?),
            // The prefix of a later version is not JSON.
            None => decode(stored, Mode::Lenient)
                .map_err(|error| StoredRow::parse(stored, 1).err().unwrap_or_else(|| error.to_string())),
        }
    }

    /// Decodes a row's key in the store.
    fn key(&self, stored: &[u8]) -> Option<K> {
        let mut rest = &stored[self.name.len() + 1..];
        K::read_key(&mut rest).filter(|_| rest.is_empty())
    }

    #[cold]
    fn key_text(&self, stored: &[u8]) -> String {
        let mut json = Vec::new();
        if let Some(key) = self.key(stored) {
            key.write_json(&mut json);
        }
        if json.is_empty() {
            let bytes = stored[self.name.len() + 1..].iter();
            return bytes.fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"));
        }
        String::from_utf8_lossy(&json).into_owned()
    }

    fn row(&self, (stored, json): Pair) -> (K, V) {
        match self.key(&stored) {
            Some(key) => (key, self.value(&stored, &json)),
            None => unreadable(self.name, &self.key_text(&stored), "key", "it has another type"),
        }
    }
}

impl<K: Key, V: Type> Versioned for Table<K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn version(&self) -> u32 {
        self.version
    }

    fn convert(&self, stored: &[u8]) -> Result<Option<Vec<u8>>, String> {
        if StoredRow::parse(stored, self.version)?.version == self.version {
            return Ok(None);
        }
        let mut converted = Vec::with_capacity(2 * stored.len());
        write_row(self.version, &self.read(stored)?, &mut converted);
        Ok(Some(converted))
    }

    fn show_key(&self, stored: &[u8]) -> String {
        self.key_text(stored)
    }
}

#[cold]
fn unreadable(table: &str, key: &str, part: &str, reason: &str) -> ! {
    let key = &key[..key.floor_char_boundary(SHOWN_KEY_BYTES_MAX)];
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
    view: &'a View<'a>,
    /// The span of keys that has not been fetched.
    start: Vec<u8>,
    end: Vec<u8>,
    /// Fetched rows before and after that span, in ascending order.
    front: VecDeque<Pair>,
    back: VecDeque<Pair>,
    page_rows: u32,
    /// Set by the first step, except in a query.
    unvisited: Option<Rc<Unvisited>>,
}

impl<K: Key, V: Type> Rows<'_, K, V> {
    /// Keeps the rows from this key on.
    pub fn start(self, key: impl AsKey<K>) -> Self {
        let start = self.table.with_key(self.view, key, |key| key.clone());
        self.narrow(Some(start), None)
    }

    /// Keeps the rows after this key.
    pub fn after(self, key: impl AsKey<K>) -> Self {
        let start = self.table.with_key(self.view, key, |key| successor(key));
        self.narrow(Some(start), None)
    }

    /// Keeps the rows before this key.
    pub fn end(self, key: impl AsKey<K>) -> Self {
        let end = self.table.with_key(self.view, key, |key| key.clone());
        self.narrow(None, Some(end))
    }

    /// Keeps the rows whose tuple key begins with one value, or with a shorter tuple.
    pub fn prefix<const N: usize>(self, prefix: impl Prefix<K, N>) -> Self {
        let mut start = [self.table.name.as_bytes(), &[0]].concat();
        prefix.write_prefix(&mut start);
        let end = after_prefix(&start);
        self.narrow(Some(start), end)
    }

    fn narrow(mut self, start: Option<Vec<u8>>, end: Option<Vec<u8>>) -> Self {
        if let Some(unvisited) = self.unvisited.take() {
            self.drop_pages(&unvisited);
        }
        let is_inside = |(key, _): &Pair| {
            start.as_ref().is_none_or(|start| key >= start) && end.as_ref().is_none_or(|end| key < end)
        };
        self.front.retain(is_inside);
        self.back.retain(is_inside);
        self.start = start.filter(|start| *start > self.start).unwrap_or(self.start);
        self.end = end.filter(|end| *end < self.end).unwrap_or(self.end);
        self
    }

    fn drop_pages(&mut self, unvisited: &Unvisited) {
        let keys = unvisited.keys.borrow();
        self.start.clone_from(&keys.start);
        self.end.clone_from(&keys.end);
        self.front.clear();
        self.back.clear();
        // A loop that writes ahead at each step would waste any longer page.
        self.page_rows = 1;
    }

    /// Begins a step. Drops the fetched rows if a key that the loop has not visited was written.
    fn catch_up(&mut self) {
        match (&self.unvisited, self.view.journal) {
            (Some(unvisited), _) if unvisited.is_stale.take() => self.drop_pages(&Rc::clone(unvisited)),
            (None, Some(journal)) => {
                self.unvisited = Some(journal.follow(self.start.clone()..self.end.clone()))
            }
            _ => {}
        }
    }

    /// Ends a step with this row.
    fn visit(&self, pair: Pair, backward: bool) -> (K, V) {
        if let Some(unvisited) = &self.unvisited {
            let mut keys = unvisited.keys.borrow_mut();
            if backward {
                keys.end.clone_from(&pair.0);
            } else {
                keys.start.clone_from(&pair.0);
                keys.start.push(0);
            }
        }
        self.table.row(pair)
    }

    /// Fetches a page from one end of the span. A short page may be due to its size in bytes, so only an
    /// empty one ends the span.
    fn fetch(&mut self, backward: bool) -> Vec<Pair> {
        if self.start >= self.end {
            return Vec::new();
        }
        let page = self.view.map().scan(&self.start, Some(&self.end), self.page_rows, backward);
        self.page_rows = PAGE_ROWS_MAX.min(self.page_rows * 2);
        match page.last() {
            Some((key, _)) if backward => self.end.clone_from(key),
            Some((key, _)) => self.start = successor(key),
            None => self.end.clear(),
        }
        page
    }
}

/// The smallest key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

impl<K: Key, V: Type> Iterator for Rows<'_, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.catch_up();
        if self.front.is_empty() {
            self.front = self.fetch(false).into();
        }
        self.front.pop_front().or_else(|| self.back.pop_front()).map(|pair| self.visit(pair, false))
    }

    fn last(mut self) -> Option<(K, V)> {
        self.next_back()
    }
}

impl<K: Key, V: Type> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.catch_up();
        if self.back.is_empty() {
            self.back = self.fetch(true).into_iter().rev().collect();
        }
        self.back.pop_back().or_else(|| self.front.pop_back()).map(|pair| self.visit(pair, true))
    }
}

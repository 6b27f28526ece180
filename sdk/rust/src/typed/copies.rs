//! Refuses a write by which one copy of a row would overwrite the change of another. Only for `#[machine]`.

use std::borrow::Borrow;
use std::cell::RefCell;
use std::ops::Deref;

use statehouse_codec::Type;

use super::layout::show_key;
use super::versions::write_row;
use super::{AsField, AsKey, Context, DuplicateError, IndexLookup, Key, SharedView, Table};

/// The latest run of one `get` in a function's source.
#[derive(Default)]
struct Read {
    key: Vec<u8>,
    row: Option<Vec<u8>>,
    is_stored: bool,
}

/// The reads of one function.
pub struct Copies<const N: usize>([RefCell<Read>; N]);

impl<const N: usize> Default for Copies<N> {
    fn default() -> Self {
        Copies(std::array::from_fn(|_| RefCell::default()))
    }
}

impl<const N: usize> Copies<N> {
    /// Wraps a table for the read with this number, or for the write of its value.
    pub fn track<'a, T>(&'a self, number: usize, table: &'a T) -> Tracked<'a, T> {
        Tracked { table, own: &self.0[number], all: &self.0 }
    }
}

/// A table with checked methods. The macro knows no types, so any other `T` keeps its own methods.
pub struct Tracked<'a, T> {
    table: &'a T,
    own: &'a RefCell<Read>,
    all: &'a [RefCell<Read>],
}

impl<T> Deref for Tracked<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.table
    }
}

impl<K: Key, V: Type> Tracked<'_, Table<K, V>> {
    /// Like [`Table::get`].
    pub fn get(&self, view: &SharedView, key: impl AsKey<K>) -> Option<V> {
        self.table.with_key(view, key, |key| {
            let row = view.map().get(key);
            let value = row.as_ref().map(|row| self.table.value(key, row));
            self.own.replace(Read { key: key.clone(), row, is_stored: false });
            value
        })
    }

    /// Like [`Table::set`].
    pub fn set<E>(&self, ctx: &Context<E>, key: impl AsKey<K>, value: impl Borrow<V>) {
        self.before_write(ctx, &key, value.borrow());
        self.table.set(ctx, key, value);
    }

    /// Like [`Table::try_set`].
    pub fn try_set<E>(
        &self,
        ctx: &Context<E>,
        key: impl AsKey<K>,
        value: impl Borrow<V>,
    ) -> Result<(), DuplicateError<K>> {
        self.before_write(ctx, &key, value.borrow());
        self.table.try_set(ctx, key, value)
    }

    /// It asks the host for more only if two reads had this key.
    fn before_write(&self, view: &SharedView, key: impl AsKey<K>, value: &V) {
        self.table.with_key(view, key, |key| {
            let has_key = |read: &&RefCell<Read>| RefCell::borrow(read).key == *key;
            if has_key(&self.own) && self.all.iter().filter(has_key).count() > 1 {
                self.check(view, value);
            }
        });
    }

    #[cold]
    fn check(&self, view: &SharedView, value: &V) {
        let mut own = self.own.borrow_mut();
        if std::mem::replace(&mut own.is_stored, true) {
            return;
        }
        let encode = |value: &V| {
            let mut row = Vec::new();
            write_row(1, value, &mut row);
            row
        };
        // A stored row may be of an earlier version, or have fields that its type has lost.
        let normalize = |row: &[u8]| encode(&self.table.value(&own.key, row));
        let (former, next) = (own.row.as_deref().map(normalize), Some(encode(value)));
        let present = view.map().get(&own.key).as_deref().map(normalize);
        if present.is_some() && present != former && next != former && next != present {
            panic!(
                "the row {} of the table {:?} was changed through two copies, and the second would overwrite \
                 the first: refuse equal keys, or store one row before reading the next",
                show_key(self.table, &own.key),
                self.table.layout.name
            );
        }
    }
}

impl<K: Key, V: Type, F: Type> Tracked<'_, IndexLookup<K, V, (F, ())>> {
    /// Like [`IndexLookup::get`].
    pub fn get(&self, view: &SharedView, value: impl AsField<F>) -> Option<(K, V)> {
        let (table, found) = (&self.table.table, self.table.clone().get(view, value));
        let read = found.as_ref().map(|(key, value)| Read {
            key: table.with_key(view, key, |key| key.clone()),
            row: Some(table.to_stored(value)),
            is_stored: false,
        });
        self.own.replace(read.unwrap_or_default());
        found
    }
}

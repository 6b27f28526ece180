//! Generates the keys of tables whose keys are integers.

use std::borrow::Borrow;

use statehouse_codec::sortable::letter;
use statehouse_codec::{Shape, Type};

use super::layout::{AnyTable, Layout, read_number, reserved_key, write_number};
use super::{Context, DuplicateError, Key, Table};
use crate::host::Map;

impl<K: Key, V: Type> Table<K, V> {
    /// Stores a row under [`next_id`](Table::next_id), and returns that key. A duplicate refuses the call,
    /// as with [`set`](Table::set).
    pub fn insert<E>(&self, ctx: &Context<E>, value: impl Borrow<V>) -> K {
        let key = self.next_id(ctx);
        self.set(ctx, &key, value);
        key
    }

    /// Like [`insert`](Table::insert), but lets the function handle a duplicate, which uses up no id.
    ///
    /// # Errors
    /// Another row has the same values in a unique index.
    pub fn try_insert<E>(&self, ctx: &Context<E>, value: impl Borrow<V>) -> Result<K, DuplicateError<K>> {
        let (id, key) = self.unused_id(ctx.journal);
        self.try_set(ctx, &key, value)?;
        write_number(ctx.journal, &id_key(&self.layout), id);
        Ok(key)
    }

    /// Reserves a key above all present and all generated ones, for a row that contains its own id.
    ///
    /// # Panics
    /// If the key's type has no greater value.
    pub fn next_id<E>(&self, ctx: &Context<E>) -> K {
        let (id, key) = self.unused_id(ctx.journal);
        write_number(ctx.journal, &id_key(&self.layout), id);
        key
    }

    fn unused_id(&self, map: &dyn Map) -> (u64, K) {
        let zero =
            const { zero_of(&K::KEY_SHAPE).expect("`insert` and `next_id` need a table with integer keys") };
        let layout = &self.layout;
        let greatest = map.scan(&layout.row_key(&[]), Some(&layout.end()), 1, true).pop();
        let greatest = greatest.map(|(key, _)| {
            // Panics if the key has another type, since the greatest id is then unknown.
            self.key(&key);
            id_of(self, &key).unwrap_or(0)
        });
        let last = greatest.max(read_number(map, &id_key(layout))).unwrap_or(0);
        let key = last.checked_add(zero + 1).and_then(|next| K::read_key(&mut &next.to_be_bytes()[..]));
        let Some(key) = key else {
            panic!(
                "the table {:?} has no id after {last}: its keys need a wider type than {}",
                layout.name,
                K::KEY_SHAPE
            );
        };
        (last + 1, key)
    }
}

/// The encoding of the key 0, if keys are integers.
const fn zero_of(shape: &Shape) -> Option<u64> {
    match letter(shape) {
        Some(b'u') => Some(0),
        Some(b'i') => Some(1 << 63),
        _ => None,
    }
}

/// A row's key as a number, unless it is negative or no integer.
fn id_of(table: &dyn AnyTable, key: &[u8]) -> Option<u64> {
    u64::from_be_bytes(*key.last_chunk()?).checked_sub(zero_of(&table.key_shape())?)
}

fn id_key(layout: &Layout) -> Vec<u8> {
    reserved_key(&["id", layout.stored_name])
}

/// Makes sure that no id up to an imported key is generated, even after its row is deleted.
pub(super) fn reserve_through(table: &dyn AnyTable, map: &dyn Map, key: &[u8]) {
    let id_key = id_key(table.layout());
    if let Some(id) = id_of(table, key).filter(|id| *id > read_number(map, &id_key).unwrap_or(0)) {
        write_number(map, &id_key, id);
    }
}

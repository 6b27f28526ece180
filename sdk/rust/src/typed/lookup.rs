//! Reads rows through an index: by equal values, by a range, and in pages.

use std::collections::BTreeSet;
use std::marker::PhantomData;

use statehouse_codec::{Shape, Type, sortable, words};

use super::index::FIELDS_BYTES;
use super::layout::KEY_BYTES_MAX;
use super::pages::PageRequest;
use super::scan::Scan;
use super::writes::not_ready;
use super::{Key, SharedView, Table};
use crate::after_prefix;

/// Begins an [`IndexLookup`] in a table's index with these fields: `by!(LOTS, seller, ends)`. It does not
/// compile unless the table has that index.
#[macro_export]
macro_rules! by {
    (@types $row:ident) => { () };
    (@types $row:ident $first:ident $($field:ident)*) => {
        ($crate::typed::runtime::of_type(&$row.$first), $crate::by!(@types $row $($field)*))
    };
    ($table:path, $($field:ident),+ $(,)?) => {
        $table.lookup(
            {
                const __NUMBER: usize = $table.index_number(&[$(stringify!($field)),+]).expect(concat!(
                    "the table has no index of exactly these fields: name all fields of one, or add ",
                    "`#[table(index(", stringify!($($field),+), "))]` inside the machine's module"
                ));
                __NUMBER
            },
            |row| $crate::by!(@types row $($field)+),
        )
    };
}

/// Lets `by!` name the type of a field.
pub fn of_type<T>(_: &T) -> T {
    unreachable!("only the compiler looks at this call")
}

/// A value for an indexed field of type `F`, or a borrowed form of it. `Some` may be left out.
#[diagnostic::on_unimplemented(message = "this field of the index is a `{F}`, not a `{Self}`")]
pub trait AsField<F> {
    #[doc(hidden)]
    fn write_field(&self, to: &mut Vec<u8>);
}

macro_rules! as_field {
    ([$($generic:tt)*] $given:ty => $field:ty, $write:expr) => {
        impl<$($generic)*> AsField<$field> for $given {
            fn write_field(&self, to: &mut Vec<u8>) {
                $write(self, to);
            }
        }

        impl<$($generic)*> AsField<Option<$field>> for $given {
            fn write_field(&self, to: &mut Vec<u8>) {
                to.push(1);
                $write(self, to);
            }
        }
    };
}

as_field!([T: Type] T => T, T::write_sortable);
as_field!([T: Type] &T => T, T::write_sortable);
as_field!([] &str => String, |text: &str, to| sortable::write_bytes(text.as_bytes(), to));
as_field!([] &[u8] => Vec<u8>, sortable::write_bytes);

/// A selection of rows, in the order of an index and then of their keys. [`by!`] makes one.
///
/// `F` has the types of the fields that are still open, as in `(String, (u32, ()))`. Bounds apply to the
/// first of them, refer to the ascending order, and exclude the rows in which that field is `None`. A bound
/// that is itself `None` is no bound.
///
/// While the index is being built after an upgrade, a lookup finds nothing, and the whole call is refused
/// with code 4 when its function returns.
#[must_use = "a lookup reads nothing until `get`, `iter` or `page`"]
pub struct IndexLookup<K, V, F> {
    pub(super) table: Table<K, V>,
    selection: Selection,
    fields: PhantomData<fn() -> F>,
}

/// The entries with a prefix that are also within both bounds.
#[derive(Clone, Default)]
struct Selection {
    number: usize,
    prefix: Vec<u8>,
    start: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
    is_reversed: bool,
}

impl Selection {
    fn start_at(&mut self, start: Vec<u8>) {
        self.start = self.start.take().max(Some(start));
    }

    fn end_at(&mut self, end: Vec<u8>) {
        self.end = self.end.take().filter(|former| *former < end).or(Some(end));
    }

    fn into_span(self) -> [Vec<u8>; 2] {
        let end = after(&self.prefix);
        let start = self.start.filter(|start| *start > self.prefix).unwrap_or(self.prefix);
        [start, self.end.filter(|bound| *bound < end).unwrap_or(end)].map(|mut bound| {
            // The host refuses a longer bound, and no key lies between the two.
            bound.truncate(KEY_BYTES_MAX + 1);
            bound
        })
    }
}

fn after(prefix: &[u8]) -> Vec<u8> {
    after_prefix(prefix).expect("an entry begins with a zero byte")
}

impl<K: Key, V: Type> Table<K, V> {
    /// Only for `by!`.
    #[doc(hidden)]
    pub fn lookup<F>(&self, number: usize, _: impl FnOnce(&V) -> F) -> IndexLookup<K, V, F> {
        let index = &self.layout.indexes[number];
        let mut prefix = Vec::with_capacity(index.prefix.len() + FIELDS_BYTES);
        prefix.extend_from_slice(index.prefix);
        let selection = Selection { number, prefix, ..Selection::default() };
        IndexLookup { table: Table { ..*self }, selection, fields: PhantomData }
    }
}

impl<K, V, F> Clone for IndexLookup<K, V, F> {
    fn clone(&self) -> Self {
        IndexLookup { table: Table { ..self.table }, selection: self.selection.clone(), fields: PhantomData }
    }
}

impl<K: Key, V: Type, F: Type, Rest> IndexLookup<K, V, (F, Rest)> {
    /// Keeps the rows with this value, and goes on to the next field.
    pub fn equal(mut self, value: impl AsField<F>) -> IndexLookup<K, V, Rest> {
        value.write_field(&mut self.selection.prefix);
        IndexLookup { table: self.table, selection: self.selection, fields: PhantomData }
    }

    /// Keeps the rows from this value on.
    pub fn start(self, value: impl AsField<F>) -> Self {
        self.bound(value, Selection::start_at)
    }

    /// Keeps the rows after this value.
    pub fn after(self, value: impl AsField<F>) -> Self {
        self.bound(value, |selection, bound| selection.start_at(after(&bound)))
    }

    /// Keeps the rows before this value.
    pub fn end(self, value: impl AsField<F>) -> Self {
        self.bound(value, Selection::end_at)
    }

    /// Keeps the rows up to and including this value.
    pub fn through(self, value: impl AsField<F>) -> Self {
        self.bound(value, |selection, bound| selection.end_at(after(&bound)))
    }

    fn bound(mut self, value: impl AsField<F>, apply: fn(&mut Selection, Vec<u8>)) -> Self {
        const {
            let is_enum = matches!(F::SHAPE, Shape::Named(_) | Shape::Option(Shape::Named(_)));
            assert!(!is_enum, "a range of an enum would be alphabetical: use `equal` for each case");
        }
        let (mut bound, len) = (self.selection.prefix.clone(), self.selection.prefix.len());
        value.write_field(&mut bound);
        match (F::SHAPE, bound[len]) {
            (Shape::Option(_), 0) => return self,
            (Shape::Option(_), _) => self.selection.start_at(bound[..=len].to_vec()),
            _ => {}
        }
        apply(&mut self.selection, bound);
        self
    }
}

impl<K: Key, V: Type, F: Type> IndexLookup<K, V, (F, ())> {
    /// The key and a copy of the row with this value in the last field of a unique index.
    /// `None` finds nothing, since any number of rows may have it.
    ///
    /// # Panics
    /// If the index is not unique, or if two rows have had the value since before it became unique.
    pub fn get(self, view: &SharedView, value: impl AsField<F>) -> Option<(K, V)> {
        let (name, index) = (self.table.layout.name, &self.table.layout.indexes[self.selection.number]);
        let subject = || format!("the index of the table {name} by {}", index.names().join(", "));
        assert!(index.is_unique, "{} is not unique: use `equal(..).iter(..)` instead of `get`", subject());
        let lookup = self.equal(value);
        let has_none = index.unique_part(&lookup.selection.prefix).is_none();
        let mut rows = IndexRows { visited: None, ..lookup.iter(view) };
        if has_none {
            return None;
        }
        rows.scan.expect_rows(2);
        let row = rows.next()?;
        assert!(
            rows.next().is_none() || view.is_refused(),
            "{} has two rows with this value: mend the duplicates that `statehouse table list` shows, or \
             use `equal(..).iter(..)`",
            subject()
        );
        Some(row)
    }
}

impl<K: Key, V: Type, F> IndexLookup<K, V, F> {
    /// Reverses the order.
    pub fn rev(mut self) -> Self {
        self.selection.is_reversed ^= true;
        self
    }

    /// Iterates over the keys and copies of the rows.
    pub fn iter<'a>(self, view: &'a SharedView) -> IndexRows<'a, K, V> {
        let IndexLookup { table, selection: Selection { number, is_reversed, .. }, .. } = self;
        let (index, [start, mut end]) = (&table.layout.indexes[number], self.selection.into_span());
        if view.map().get(&index.mark()).is_none() {
            view.refuse(not_ready(&table.layout, Some(index)));
            end.clear();
        }
        let visited = view.journal.map(|_| BTreeSet::new());
        IndexRows {
            table,
            number,
            is_reversed,
            scan: Scan::new(view, start, end),
            visited,
            entry: Vec::new(),
        }
    }

    /// Up to `limit` rows after a cursor, and the next cursor if more rows follow. A cursor is opaque, and
    /// safe in a URL. A cursor of another list, or a limit of 0, refuses the call with code 2.
    /// A page whose cursor also names its end, as those of live lists do, may have twice as many rows.
    pub fn page(
        self,
        view: &SharedView,
        cursor: Option<String>,
        limit: u32,
    ) -> (Vec<(K, V)>, Option<String>) {
        let Selection { prefix, is_reversed, .. } = &self.selection;
        let Some(request) = PageRequest::new(view, prefix, *is_reversed, cursor.as_deref(), limit) else {
            return (Vec::new(), None);
        };
        let mut rows = IndexRows { visited: None, ..self.iter(view) };
        request.narrow(&mut rows.scan);
        request.read(|| rows.next().map(|row| (row, std::mem::take(&mut rows.entry))))
    }
}

/// An iterator over the rows of an [`IndexLookup`].
///
/// The table may be changed meanwhile: each step sees the rows as they are then, and no row comes twice.
#[must_use = "an iterator reads nothing until it is used"]
pub struct IndexRows<'a, K, V> {
    table: Table<K, V>,
    number: usize,
    is_reversed: bool,
    scan: Scan<'a>,
    /// The keys so far, if a write could move a row ahead of the loop.
    visited: Option<BTreeSet<Vec<u8>>>,
    /// The last row's entry.
    entry: Vec<u8>,
}

impl<K: Key, V: Type> IndexRows<'_, K, V> {
    fn step(&mut self, backward: bool) -> Option<(K, V)> {
        loop {
            let (entry, _) = if backward { self.scan.next_back() } else { self.scan.next() }?;
            if let Some(row) = self.visit(&entry) {
                self.entry = entry;
                return Some(row);
            }
        }
    }

    /// An entry's row, unless the entry is outdated or the row has been visited.
    fn visit(&mut self, entry: &[u8]) -> Option<(K, V)> {
        let (table, view) = (&self.table, self.scan.view);
        let index = &table.layout.indexes[self.number];
        let encoded = index.encoded_key(entry)?;
        let key = table.layout.row_key(encoded);
        let value = table.value(&key, &view.map().get(&key)?);
        let is_current = view.with_buffer(|fields| {
            (table.write_fields)(&value, self.number, fields);
            words::equal(fields, &entry[index.prefix.len()..entry.len() - encoded.len()])
        });
        let is_new =
            is_current && self.visited.as_mut().is_none_or(|visited| visited.insert(encoded.to_vec()));
        is_new.then(|| (table.key(&key), value))
    }
}

impl<K: Key, V: Type> Iterator for IndexRows<'_, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.step(self.is_reversed)
    }

    fn last(mut self) -> Option<(K, V)> {
        self.next_back()
    }
}

impl<K: Key, V: Type> DoubleEndedIterator for IndexRows<'_, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.step(!self.is_reversed)
    }
}

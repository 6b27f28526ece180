//! Describes a machine's tables and tasks, for the query `$tables`.

use statehouse_codec::schema::{Detail, Schema, key, write_names, write_parameters};
use statehouse_codec::{Object, Shape, Type};

use super::indexing::insert_sorted;
use super::interface::{Function, Interface};
use super::layout::AnyTable;
use super::{Key, Table};
use crate::host::refuse_shared_rows;

/// A constant that looks like a table to the macro; `None` if it is something else.
pub type Candidate = Option<Box<dyn AnyTable>>;

/// A constant whose type the macro cannot know. For a table, its own method hides that of [`NoTable`].
pub struct MaybeTable<'a, T>(pub &'a T);

impl<K: Key + 'static, V: Type> MaybeTable<'_, Table<K, V>> {
    pub fn table(&self) -> Candidate {
        listed_table(self.0)
    }
}

impl<K: Key + 'static, V: Type> MaybeTable<'_, &Table<K, V>> {
    pub fn table(&self) -> Candidate {
        listed_table(self.0)
    }
}

pub trait NoTable {
    fn table(&self) -> Candidate {
        None
    }
}

impl<T> NoTable for MaybeTable<'_, T> {}

pub fn listed_table<K: Key + 'static, V: Type>(table: &Table<K, V>) -> Candidate {
    Some(Box::new(Table { ..*table }))
}

pub struct Task {
    pub function: Function,
    pub formerly: &'static [&'static str],
    pub details: &'static [Detail],
}

/// A table of the description.
pub(super) struct Described {
    pub table: Box<dyn AnyTable>,
    /// Whether it is also declared with other types, which only a machine without `strict` can do.
    is_ambiguous: bool,
}

impl Interface {
    /// The answer to `$describe`, `$observe` or `$tables`.
    #[inline]
    pub fn describe(&self, query: &[u8]) -> Option<Vec<u8>> {
        if query == br#"{"$describe":{}}"# {
            return Some(self.to_wit().into_bytes());
        } else if query == br#"{"$observe":{}}"# {
            return Some(b"\"observable\"".to_vec());
        }
        (query == br#"{"$tables":{}}"#).then(|| self.description())
    }

    /// Panics if two tables have one name, present or former, unless they may share their rows.
    pub(super) fn check_table_names(&self) {
        let candidates = (self.tables)();
        let layouts = || candidates.iter().flatten().map(|table| table.layout());
        for a in layouts().filter(|layout| !layout.is_alias) {
            for b in layouts() {
                let shares_rows = a.stored_name == b.stored_name;
                if let (Some(first), Some(second)) = (a.declaration, b.declaration)
                    && shares_rows
                    && first != second
                {
                    refuse_shared_rows(a.stored_name.as_bytes(), first, second);
                }
                let indexed = self.indexed.iter().filter(|table| table.layout().stored_name == a.stored_name);
                let is_allowed = match shares_rows {
                    true => {
                        b.is_alias || a.name == b.name && indexed.count() <= usize::from(b.upkeep.is_some())
                    }
                    false => a.name != b.name && a.name != b.stored_name,
                };
                assert!(
                    is_allowed,
                    "the tables {:?} and {:?} share a present or former name: rename one",
                    a.name, b.name
                );
            }
        }
    }

    /// The tables, sorted by name. A table itself hides its aliases, and a later version an earlier one.
    pub(super) fn described(&self) -> Vec<Described> {
        let rank = |table: &dyn AnyTable| (!table.layout().is_alias, table.layout().version);
        let types = |table: &dyn AnyTable| (table.key_shape(), table.schema(table.layout().version).shape);
        let mut tables: Vec<Described> = Vec::new();
        for table in (self.tables)().into_iter().flatten() {
            let stored_name = table.layout().stored_name;
            let at = tables.iter().position(|known| known.table.layout().stored_name == stored_name);
            let described = match at.map(|at| tables.remove(at)) {
                Some(mut known) if rank(&*known.table) >= rank(&*table) => {
                    known.is_ambiguous |=
                        rank(&*known.table) == rank(&*table) && types(&*known.table) != types(&*table);
                    known
                }
                _ => Described { table, is_ambiguous: false },
            };
            insert_sorted(&mut tables, described, |a, b| a.table.layout().name < b.table.layout().name);
        }
        tables
    }

    /// Finds a table for an operator.
    pub(super) fn table(&self, name: &str) -> Result<Box<dyn AnyTable>, String> {
        match self.described().into_iter().find(|known| known.table.layout().name == name) {
            Some(Described { table, is_ambiguous: false }) => Ok(table),
            Some(_) => Err(format!("the table {name} has two types: declare the former with `Table::alias`")),
            None => Err(format!("unknown table {name:?}: see `statehouse table list`")),
        }
    }

    #[cold]
    fn description(&self) -> Vec<u8> {
        self.check_table_names();
        let (tables, mut tasks, mut json) = (self.described(), Vec::new(), Vec::new());
        for task in self.tasks {
            insert_sorted(&mut tasks, task, |a, b| a.function.name < b.function.name);
        }
        Object::write(&mut json, |object| {
            key(object, "format").push(b'1');
            flag(object, "editable", !tables.is_empty());
            objects(object, "tables", tables.len(), &|at, object| tables[at].write(object));
            objects(object, "tasks", tasks.len(), &|at, object| tasks[at].write(object));
        });
        json
    }
}

impl Described {
    fn write(&self, object: &mut Object) {
        let layout = self.table.layout();
        let known =
            |schema| if self.is_ambiguous { Schema { shape: Shape::Unit, details: &[] } } else { schema };
        object.text("name", layout.name);
        if layout.stored_name != layout.name {
            object.text("formerly", layout.stored_name);
        }
        known(Schema { shape: self.table.key_shape(), details: &[] }).write(key(object, "key"));
        objects(object, "versions", layout.version as usize, &|at, object| {
            let version = at as u32 + 1;
            object.field("version", &version);
            known(self.table.schema(version)).write(key(object, "type"));
        });
        objects(object, "indexes", layout.indexes.len(), &|at, object| {
            write_names(&mut layout.indexes[at].names().into_iter(), key(object, "fields"));
            flag(object, "unique", layout.indexes[at].is_unique);
        });
        flag(object, "counted", layout.is_counted);
        if !layout.removed.is_empty() {
            write_names(&mut layout.removed.iter().copied(), key(object, "removed"));
        }
    }
}

impl Task {
    fn write(&self, object: &mut Object) {
        object.text("name", self.function.name);
        if !self.formerly.is_empty() {
            write_names(&mut self.formerly.iter().copied(), key(object, "formerly"));
        }
        if !self.function.parameters.is_empty() {
            write_parameters(self.function.parameters, self.details, key(object, "parameters"));
        }
    }
}

/// Adds a member unless it is false.
fn flag(object: &mut Object, name: &str, is_set: bool) {
    if is_set {
        true.write(key(object, name));
    }
}

/// Adds an array of objects unless it is empty.
#[inline(never)]
fn objects(object: &mut Object, name: &str, count: usize, write: &dyn Fn(usize, &mut Object)) {
    if count > 0 {
        let to = key(object, name);
        for at in 0..count {
            to.push(if at == 0 { b'[' } else { b',' });
            Object::write(to, |element| write(at, element));
        }
        to.push(b']');
    }
}

//! Shows the files of a state database as the tables of one machine.

use std::ops::ControlFlow;
use std::sync::OnceLock;

use super::family;
use super::generation::Generation;
use crate::error::Fault;
use crate::machine::view::{Direction, Span, Table, View, Visitor};
use crate::storage::db::{FamilyName, FileError, FileReader};
use crate::storage::scrub::LAST_KEY;

pub struct FileView<'a> {
    reader: &'a FileReader,
    families: [FamilyName; Table::ALL.len()],
    prefix: Vec<u8>,
    end: Vec<u8>,
    /// The first failure for which the files are not to blame.
    other_failure: OnceLock<Fault>,
}

impl<'a> FileView<'a> {
    pub(super) fn new(reader: &'a FileReader, generation: Generation) -> FileView<'a> {
        FileView {
            reader,
            families: Table::ALL.map(family),
            prefix: generation.start().to_vec(),
            end: generation.end().to_vec(),
            other_failure: OnceLock::new(),
        }
    }

    /// Shows a whole column family as each of the tables.
    pub fn of_family(reader: &'a FileReader, family: FamilyName) -> FileView<'a> {
        FileView {
            reader,
            families: Table::ALL.map(|_| family),
            prefix: Vec::new(),
            end: LAST_KEY.to_vec(),
            other_failure: OnceLock::new(),
        }
    }

    /// Fails if a read has failed although the files may be intact.
    pub fn check(&self) -> Result<(), Fault> {
        self.other_failure.get().cloned().map_or(Ok(()), Err)
    }

    /// The first key of `span` in the database, and the first key after it.
    pub fn keys(&self, span: Span) -> (Vec<u8>, Vec<u8>) {
        let key = |row: &[u8]| [&self.prefix[..], row].concat();
        (key(span.start), span.end.map_or_else(|| self.end.clone(), key))
    }
}

impl View for FileView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        let mut found = None;
        let span = Span { start: key, end: Some(&[key, &[0]].concat()) };
        self.scan(table, span, Direction::Forward, &mut |_, value| {
            found = Some(value.to_vec());
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn scan(&self, table: Table, span: Span, direction: Direction, visit: &mut Visitor) -> Result<(), Fault> {
        let (start, end) = self.keys(span);
        let visit = &mut |key: &[u8], value: &[u8]| visit(&key[self.prefix.len()..], value);
        match self.reader.scan(self.families[table as usize], (&start, &end), direction, visit) {
            Ok(()) => Ok(()),
            Err(FileError::Damaged(problem)) => Err(Fault::new(problem)),
            Err(FileError::Other(why)) => Err(self.other_failure.get_or_init(|| Fault::new(why)).clone()),
        }
    }
}

//! Moves the rows of a snapshot into the state database.
//!
//! Rows are ingested as whole files. That takes two flushes and a file for each table, which is too much for
//! each of thousands of small machines. So a few rows that replace none are stored as an ordinary write.

use super::{Header, SnapshotReader};
use crate::error::{Error, Fault};
use crate::machine::resident::image;
use crate::machine::view::Table;
use crate::storage::state::{Replacement, StateDb};

/// The most memory for rows that are stored as an ordinary write.
const WRITE_BYTES_MAX: usize = 256 << 10;

type Row = (Table, Vec<u8>, Vec<u8>);

/// Replaces a machine's rows with those of a snapshot. They become the machine's only when every byte of the
/// snapshot was checked. When this returns, the rows and the applied state are durable. After a crash during
/// the replacement, [`StateDb::open`] may list the group as interrupted.
pub fn install(state: &StateDb, mut snapshot: SnapshotReader) -> Result<Header, Error> {
    let header = snapshot.header().clone();
    let mut target = Target { state, header: &header, rows: Vec::new(), bytes: 0, replacement: None };
    if state.has_rows(header.group)? {
        target.replacement()?;
    }
    snapshot.rows(&mut |table, key, value| target.put(table, key, value))?;
    snapshot.verify()?;
    target.finish()?;
    Ok(header)
}

/// Collects rows in memory, until they need a replacement.
struct Target<'a> {
    state: &'a StateDb,
    header: &'a Header,
    rows: Vec<Row>,
    bytes: usize,
    replacement: Option<Replacement<'a>>,
}

impl<'a> Target<'a> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        if image::has_row(table, key) {
            return Ok(());
        }
        self.bytes += size_of::<Row>() + key.len() + value.len();
        // A replacement refuses rows that are out of order.
        let is_in_order = self.rows.last().is_none_or(|last| (last.0, &last.1[..]) < (table, key));
        if self.replacement.is_some() || self.bytes > WRITE_BYTES_MAX || !is_in_order {
            return self.replacement()?.put(table, key, value);
        }
        self.rows.push((table, key.to_vec(), value.to_vec()));
        Ok(())
    }

    /// The replacement, which begins with the rows so far.
    fn replacement(&mut self) -> Result<&mut Replacement<'a>, Fault> {
        let replacement = match &mut self.replacement {
            Some(replacement) => replacement,
            none => none.insert(self.state.replace(self.header.group, self.header.head.index)?),
        };
        self.rows.drain(..).try_for_each(|(table, key, value)| replacement.put(table, &key, &value))?;
        Ok(replacement)
    }

    fn finish(self) -> Result<(), Fault> {
        let Header { group, head, .. } = self.header;
        if let Some(replacement) = self.replacement {
            return replacement.finish(head);
        }
        self.state.write(
            *group,
            self.rows.iter().map(|(table, key, value)| (*table, key, Some(value))),
            head,
        )?;
        self.state.flush_group(*group)
    }
}

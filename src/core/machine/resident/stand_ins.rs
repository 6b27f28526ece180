//! Lets a corrected module stand in for one that cannot save or restore its state.
//!
//! An upgrade needs the faulty `save`, and an instance that the faulty `restore` may not give. A
//! [`Replacement`] needs neither: each replica rebuilds its instance with the corrected module, from its last
//! snapshot and its log, and must arrive at the hash that it has. A replica that does not arrive there halts.
//! So the outcome of the entry is the same everywhere, and no acknowledged result can change unnoticed.
//!
//! The stand-in is needed *before* its entry is reached, also by a replica that has halted earlier. So a node
//! notes each committed replacement in a row of `Table::Head` as soon as it sees one. These rows are no part
//! of the hash chain, and go once a snapshot covers their entries.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use crate::error::{Fault, REPAIR};
use crate::id::{Digest, Index};
use crate::machine::batch::{Batch, Operation};
use crate::machine::prefixes::{self, rows_of};
use crate::machine::versions::VersionAct;
use crate::machine::view::{Span, Table, View};

/// The index of the entry follows the prefix, big-endian.
const ROWS: Span = rows_of!(prefixes::STAND_IN);

/// The parameters of [`VersionAct::Replace`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Replacement {
    /// The digest of the corrected module.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    /// The digests of the faulty module, and of its earlier stand-ins. The machine changes its module only if
    /// it runs one of them.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub replaced: Vec<Vec<u8>>,
}

impl Replacement {
    pub fn new(module: Digest, replaced: impl IntoIterator<Item = Digest>) -> Replacement {
        let replaced = replaced.into_iter().map(|faulty| faulty.0.to_vec()).collect();
        Replacement { module: module.0.to_vec(), replaced }
    }

    pub fn module(&self) -> Option<Digest> {
        self.module[..].try_into().map(Digest).ok()
    }

    pub fn replaces(&self, module: Digest) -> bool {
        self.replaced.iter().any(|faulty| *faulty == module.0)
    }

    /// The corrected module if it replaces `module`, and otherwise that one.
    pub fn in_place_of(&self, module: Digest) -> Digest {
        self.module().filter(|_| self.replaces(module)).unwrap_or(module)
    }

    pub fn operation(self) -> Operation {
        VersionAct::Replace(Box::new(self)).into()
    }
}

/// The key and the value of the row for the replacement at `index`.
pub fn row(index: Index, replacement: &Replacement) -> (Vec<u8>, Bytes) {
    (key(index), replacement.encode_to_vec().into())
}

fn key(index: Index) -> Vec<u8> {
    [ROWS.start, &index.0.to_be_bytes()].concat()
}

/// Reads the replacements that this node has noted.
pub fn read(view: &dyn View) -> Result<BTreeMap<Index, Replacement>, Fault> {
    let damaged = || Fault::new(format!("the row of a corrected module is damaged. {REPAIR}"));
    let mut found = BTreeMap::new();
    view.try_scan(Table::Head, ROWS, |key, value| {
        let index = key[ROWS.start.len()..].try_into().map(u64::from_be_bytes).map_err(|_| damaged())?;
        found.insert(Index(index), Replacement::decode(value).map_err(|_| damaged())?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// The keys of the rows that a snapshot at `index` covers.
pub fn keys_up_to(view: &dyn View, index: Index) -> Result<Vec<Vec<u8>>, Fault> {
    Ok(read(view)?.range(..=index).map(|(index, _)| key(*index)).collect())
}

/// The known replacements, by the indexes of their entries.
#[derive(Default)]
pub(super) struct StandIns(BTreeMap<Index, Replacement>);

impl StandIns {
    pub fn extend(&mut self, replacements: BTreeMap<Index, Replacement>) {
        self.0.extend(replacements);
    }

    /// Adds the batch at `index` if it is a replacement. Returns whether that is news.
    pub fn note(&mut self, index: Index, batch: &Batch) -> bool {
        batch.replacement().is_some_and(|replacement| self.0.insert(index, replacement.clone()).is_none())
    }

    /// The index of the last replacement; 0 without one.
    pub fn last(&self) -> Index {
        self.0.last_key_value().map_or(Index(0), |(index, _)| *index)
    }

    /// The module that runs in place of `module` after the entry `index`.
    pub fn resolve(&self, module: Digest, index: Index) -> Digest {
        self.0.range(index.next()..).fold(module, |module, (_, replacement)| replacement.in_place_of(module))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::view::MemoryView;

    const FAULTY: Digest = Digest([1; 32]);
    const FIRST: Digest = Digest([2; 32]);
    const SECOND: Digest = Digest([3; 32]);

    fn two() -> BTreeMap<Index, Replacement> {
        [(Index(5), Replacement::new(FIRST, [FAULTY])), (Index(300), Replacement::new(SECOND, [FIRST]))]
            .into()
    }

    #[test]
    fn a_module_stands_in_only_before_its_entry_and_can_have_a_stand_in_itself() {
        let stand_ins = StandIns(two());
        assert_eq!(stand_ins.resolve(FAULTY, Index(4)), SECOND);
        assert_eq!(stand_ins.resolve(FAULTY, Index(5)), FAULTY);
        assert_eq!(stand_ins.resolve(FIRST, Index(5)), SECOND);
        assert_eq!(stand_ins.resolve(FIRST, Index(300)), FIRST);
    }

    #[test]
    fn rows_read_back_and_go_with_the_snapshot_that_covers_them() {
        let mut view = MemoryView::default();
        for (index, replacement) in two() {
            let (key, value) = row(index, &replacement);
            view.put(Table::Head, key, Some(value));
        }
        assert_eq!(read(&view).unwrap(), two());
        assert_eq!(keys_up_to(&view, Index(299)).unwrap(), [key(Index(5))]);
    }
}

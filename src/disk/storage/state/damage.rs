//! Finds the bad blocks of the running state database, and stops it for a salvage.

use super::holes::{Holes, KeyRange};
use super::{FAMILIES, StateDb, family, generation, salvage};
use crate::error::Fault;
use crate::id::GroupId;
use crate::machine::view::Table;
use crate::storage::scrub::{LAST_KEY, Scrub, Skipped};

impl StateDb {
    /// Begins a pass over the checksums of one machine, or of all.
    #[doc(hidden)]
    pub fn scrub(&self, group: Option<GroupId>) -> Scrub {
        match group.map(|group| self.place(group).now()) {
            Some(generation) => Scrub::new(&self.db, &FAMILIES, generation.start(), &generation.end()),
            None => Scrub::new(&self.db, &FAMILIES, &[], LAST_KEY),
        }
    }

    /// The holes that a salvage would leave in a machine, by the keys that a scrub of all has `skipped`.
    #[doc(hidden)]
    pub fn foreseen_holes(&self, group: GroupId, skipped: &[Skipped]) -> Holes {
        if skipped.iter().any(|keys| keys.family == generation::FAMILY) {
            return Holes::everything(0);
        }
        let generation = self.place(group).now();
        let row = |key: &[u8]| key.strip_prefix(generation.start()).map(<[u8]>::to_vec);
        let overlaps =
            |keys: &&Skipped| keys.start[..] < generation.end()[..] && keys.end[..] > generation.start()[..];
        let mut holes = Holes::default();
        for table in Table::ALL {
            for keys in skipped.iter().filter(overlaps).filter(|keys| keys.family == family(table)) {
                let mut range = KeyRange::whole(table);
                range.start = row(&keys.start).unwrap_or_default();
                range.end = row(&keys.end);
                holes.add(range, 0);
            }
        }
        holes
    }

    /// The bytes that the disk lacks for a salvage.
    #[doc(hidden)]
    pub fn bytes_missing_for_salvage(&self) -> Result<u64, Fault> {
        Ok(salvage::missing_bytes_for(self.db.path(), &self.db.table_files()?))
    }

    /// Takes the problem of the last read of a snapshot view that has met a bad block.
    #[doc(hidden)]
    pub fn take_bad_read(&self) -> Option<String> {
        self.db.take_bad_read()
    }

    /// Keeps the database running when a read of the latest rows meets a bad block.
    #[doc(hidden)]
    pub fn outlast_bad_reads(&self) {
        self.db.outlast_bad_reads();
    }

    /// Stops the database for a salvage if a bad block has caused `fault`. Returns the fault to report.
    #[doc(hidden)]
    pub fn stop_if_bad_read(&self, fault: Fault) -> Fault {
        self.db.stop_if_bad_read(fault)
    }

    /// Stops the database for a salvage.
    #[doc(hidden)]
    pub fn stop_damaged(&self, problem: &str) -> Fault {
        self.db.stop_damaged(problem)
    }
}

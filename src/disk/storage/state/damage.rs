//! Finds the bad blocks of the running state database, and stops it for a salvage.

use std::path::Path;

use super::holes::{Holes, KeyRange};
use super::salvage_space::OldFiles;
use super::{FAMILIES, Opened, StateDb, StateSizes, family, generation, salvage_space};
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::view::Table;
use crate::storage::db::Compactions;
use crate::storage::scrub::{LAST_KEY, Scrub, Skipped};

impl StateDb {
    /// Opens a damaged state that cannot be salvaged yet. A bad block then fails only the reads that meet it.
    pub fn open_damaged(directory: &Path, sizes: StateSizes) -> Result<(StateDb, Opened), Error> {
        StateDb::open_with(directory, sizes, Compactions::Off)
    }

    /// Whether it was opened with [`open_damaged`](Self::open_damaged). Only a restart ends that.
    pub fn runs_damaged(&self) -> bool {
        self.db.compactions() == Compactions::Off
    }

    /// Begins a pass over the checksums of one machine, or of all.
    pub fn scrub(&self, group: Option<GroupId>) -> Scrub {
        match group.map(|group| self.place(group).now()) {
            Some(generation) => Scrub::new(&self.db, &FAMILIES, generation.start(), &generation.end()),
            None => Scrub::new(&self.db, &FAMILIES, &[], LAST_KEY),
        }
    }

    /// The holes that a salvage would leave in a machine, by the keys that a scrub of all has `skipped`.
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
                let start = keys.start.as_slice().max(generation.start());
                if self.db.has_files_in(keys.family, start, keys.end.as_slice().min(&generation.end())) {
                    holes.add(range, 0);
                }
            }
        }
        holes
    }

    /// The bytes that the disk lacks for a salvage, by the keys that a scrub of all has `skipped`.
    pub fn bytes_missing_for_salvage(&self, skipped: &[Skipped], old_files: OldFiles) -> Result<u64, Fault> {
        Ok(match old_files {
            OldFiles::Kept => salvage_space::missing_bytes_for_copy(self.db.path()),
            OldFiles::Removable => {
                salvage_space::missing_bytes_for(self.db.path(), &self.db.table_files()?, skipped)
            }
        })
    }

    /// Takes the problem of the last read of a snapshot view that has met a bad block.
    pub fn take_bad_read(&self) -> Option<String> {
        self.db.take_bad_read()
    }

    /// Whether the `problem` of a read names a table file that the database no longer has.
    pub fn has_replaced_file_of(&self, problem: &str) -> Result<bool, Fault> {
        let files = self.db.table_files()?;
        Ok(problem.contains(".sst") && !files.iter().any(|file| problem.contains(&file.name)))
    }

    /// Stops the database for a salvage if a bad block has caused `fault`. Returns the fault to report.
    pub fn stop_if_bad_read(&self, fault: Fault) -> Fault {
        self.db.stop_if_bad_read(fault)
    }

    /// Stops the database for a salvage.
    pub fn stop_damaged(&self, problem: &str) -> Fault {
        self.db.stop_damaged(problem)
    }
}

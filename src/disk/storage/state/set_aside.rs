//! The damaged databases that salvages have set aside, in directories `state.damaged-N`.
//!
//! Each has at least the files with the rows of its holes, and its list of files. So a range either reads as
//! it did before the salvage, or fails.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::FAMILIES;
use super::file_view::FileView;
use super::generation;
use super::holes::HoleView;
use crate::error::{Error, Fault};
use crate::id::GroupId;
use crate::machine::view::View;
use crate::storage::atomic_file::{io_fault, sync_directory};
use crate::storage::db::{FileError, FileReader};

const EXTENSION: &str = "damaged-";
const KEPT_EXTENSION: &str = ".kept";
const KEEP_FILE: &str = "KEEP";

/// The directories beside the state database at `path`.
pub struct SetAside<'a> {
    path: &'a Path,
}

impl SetAside<'_> {
    pub fn of(path: &Path) -> SetAside<'_> {
        SetAside { path }
    }

    pub fn directory(&self, number: u64) -> PathBuf {
        self.path.with_extension(format!("{EXTENSION}{number}"))
    }

    fn kept_directory(&self, number: u64) -> PathBuf {
        self.path.with_extension(format!("{EXTENSION}{number}{KEPT_EXTENSION}"))
    }

    /// The numbers of those that the node may still read or remove, the latest first.
    pub fn numbers(&self) -> Vec<u64> {
        self.numbers_with("")
    }

    /// The directories that are left to the operator.
    pub fn kept(&self) -> Vec<PathBuf> {
        self.numbers_with(KEPT_EXTENSION).into_iter().map(|number| self.kept_directory(number)).collect()
    }

    fn numbers_with(&self, end: &str) -> Vec<u64> {
        let number = |other: PathBuf| {
            let start = format!("{}.{EXTENSION}", self.path.file_name()?.to_str()?);
            other.file_name()?.to_str()?.strip_prefix(&start)?.strip_suffix(end)?.parse().ok()
        };
        let entries = self.path.parent().into_iter().flat_map(std::fs::read_dir).flatten().flatten();
        let mut numbers: Vec<u64> = entries.filter_map(|entry| number(entry.path())).collect();
        numbers.sort_unstable_by(|one, other| other.cmp(one));
        numbers
    }

    pub(super) fn next_number(&self) -> u64 {
        self.numbers().into_iter().chain(self.numbers_with(KEPT_EXTENSION)).max().unwrap_or(0) + 1
    }

    /// Passes a machine's rows in one of them to `read`.
    pub fn read<T>(
        &self,
        number: u64,
        group: GroupId,
        read: impl FnOnce(&dyn View) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let failed = |error: FileError| Fault::new(error.text());
        let reader = FileReader::of_closed(&self.directory(number), &FAMILIES).map_err(failed)?;
        let generation = generation::read_present(&reader, group).map_err(failed)?;
        // The database may have had holes from an earlier salvage.
        read(&HoleView::of(Arc::new(FileView::new(&reader, generation)))?)
    }

    /// Removes them, but keeps those that are marked. No other may have the last rows of a machine.
    pub fn remove(&self) -> Result<(), Fault> {
        for number in self.numbers() {
            let directory = self.directory(number);
            let failed = |e| io_fault("removing", &directory, &e);
            if directory.join(KEEP_FILE).try_exists().map_err(failed)? {
                rename(&directory, &self.kept_directory(number))?;
            } else {
                std::fs::remove_dir_all(&directory).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Makes [`remove`](Self::remove) keep those that exist now. They can be read until then.
    pub fn mark_to_keep(&self) -> Result<(), Fault> {
        for directory in self.numbers().into_iter().map(|number| self.directory(number)) {
            let marked =
                std::fs::write(directory.join(KEEP_FILE), "").and_then(|()| sync_directory(&directory));
            marked.map_err(|e| io_fault("marking", &directory, &e))?;
        }
        Ok(())
    }

    /// Leaves all to the operator, under names that end with `.kept`.
    pub fn keep(&self) -> Result<(), Fault> {
        let keep = |number| rename(&self.directory(number), &self.kept_directory(number));
        self.numbers().into_iter().try_for_each(keep)
    }
}

/// Renames a directory durably.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Fault> {
    std::fs::rename(from, to).map_err(|e| io_fault("moving", from, &e))?;
    sync_parent(to)
}

pub(super) fn sync_parent(path: &Path) -> Result<(), Fault> {
    path.parent().map_or(Ok(()), sync_directory).map_err(|e| io_fault("syncing the parent of", path, &e))
}

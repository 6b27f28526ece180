//! Copies the intact machines of a damaged state database into a new one.
//!
//! RocksDB cannot drop a damaged file, and stops writing when a compaction meets it. So the whole database is
//! replaced, while it is closed.
//!
//! Promises: a machine is copied whole or not at all. The damaged files do not change, and stay in a
//! directory `state.damaged-N` until [`remove_damaged`]. A crash leaves the old database or the complete new
//! one.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::generation::{self, Generation};
use super::{FAMILIES, HALTED_KEY, StateDb, StateSizes, family};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::batch::AppliedState;
use crate::machine::view::Table;
use crate::storage::atomic_file::{io_fault, sync_directory};
use crate::storage::db::{Durability, FileError, FileReader};
use crate::storage::manifest;
use crate::storage::space::DiskSpace;

const NEW_EXTENSION: &str = "salvaged";
const DAMAGED_EXTENSION: &str = "damaged-";

/// Rows are written in batches of this size.
const BATCH_BYTES: usize = 1 << 20;

/// A new database that is not in use yet.
pub struct Salvage {
    path: PathBuf,
    copy: StateDb,
    /// The machines that could not be read, each with the problem.
    pub lost: BTreeMap<GroupId, String>,
}

impl Salvage {
    /// Copies the machines of `groups`.
    pub fn copy(
        path: &Path,
        sizes: StateSizes,
        groups: impl Iterator<Item = GroupId>,
    ) -> Result<Salvage, Error> {
        let (copy, _) = StateDb::open(&path.with_extension(NEW_EXTENSION), sizes)?;
        let mut salvage = Salvage { path: path.to_owned(), copy, lost: BTreeMap::new() };
        // RocksDB takes a damaged list of files for an earlier one.
        let reader = match manifest::damage(path).map_err(|e| io_fault("reading", path, &e))? {
            Some(problem) => Err(FileError::Damaged(problem)),
            None => twice(|| FileReader::open(path, &FAMILIES)),
        };
        for group in groups {
            match reader
                .as_ref()
                .map_err(FileError::clone)
                .and_then(|reader| twice(|| salvage.copy_group(reader, group)))
            {
                Ok(()) => {}
                Err(FileError::Damaged(problem)) => drop(salvage.lost.insert(group, problem)),
                Err(FileError::Other(why)) => {
                    return Err(Fault::new(format!("salvaging {} failed: {why}", path.display())).into());
                }
            }
        }
        salvage.lost.keys().try_for_each(|group| salvage.copy.drop_group(*group))?;
        Ok(salvage)
    }

    fn copy_group(&self, reader: &FileReader, group: GroupId) -> Result<(), FileError> {
        let (from, to, db) =
            (generation::read_present(reader, group)?, Generation::first(group), &self.copy.db);
        let unwritten = |fault: Fault| FileError::Other(fault.to_string());
        let (mut changes, mut written) = (db.changes(&FAMILIES).map_err(unwritten)?, Ok(()));
        for family in Table::ALL.map(family) {
            reader.scan(family, (from.start(), &from.end()), &mut |key, value| {
                changes.put(family, &to.key(&key[from.start().len()..]), value);
                if changes.size_bytes() >= BATCH_BYTES {
                    let full = db.changes(&FAMILIES).map(|empty| std::mem::replace(&mut changes, empty));
                    written = full.and_then(|full| db.write(full, Durability::Memory));
                }
                if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        written.and_then(|()| db.write(changes, Durability::Memory)).map_err(unwritten)
    }

    /// Gives a lost machine an empty state at `index`. With a `note`, it is halted.
    pub fn put_empty(&self, group: GroupId, index: Index, note: Option<Vec<u8>>) -> Result<(), Fault> {
        let halt = note.map(|note| (Table::Head, HALTED_KEY, Some(note)));
        self.copy.write(group, halt, &AppliedState { index, ..AppliedState::default() })
    }

    /// Puts the new database in place of the damaged one.
    pub fn commit(self) -> Result<(), Fault> {
        let Salvage { path, copy, .. } = self;
        copy.flush()?;
        drop(copy);
        let mut names = (1_u64..).map(|number| path.with_extension(format!("{DAMAGED_EXTENSION}{number}")));
        sync_parent(&path)?;
        rename(&path, &names.find(|name| !name.exists()).expect("some number is free"))?;
        settle(&path)
    }
}

/// Repeats a read that has failed: an error of the disk or the memory may pass.
fn twice<T>(read: impl Fn() -> Result<T, FileError>) -> Result<T, FileError> {
    read().or_else(|_| read())
}

/// Completes a salvage that has moved the damaged database away, and removes any other.
pub fn settle(path: &Path) -> Result<(), Fault> {
    let new = path.with_extension(NEW_EXTENSION);
    let exists = |path: &Path| path.try_exists().map_err(|e| io_fault("looking for", path, &e));
    match (exists(&new)?, exists(path)?) {
        (false, _) => Ok(()),
        (true, false) => rename(&new, path),
        (true, true) => std::fs::remove_dir_all(&new).map_err(|e| io_fault("removing", &new, &e)),
    }
}

/// The bytes that the disk lacks for a salvage. It takes a copy, and a quarter more for compactions.
pub fn missing_bytes(path: &Path) -> u64 {
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    DiskSpace::of(path).map_or(0, |space| (bytes + bytes / 4).saturating_sub(space.free_bytes))
}

/// The damaged databases that salvages have moved away.
pub fn damaged_copies(path: &Path) -> Vec<PathBuf> {
    let start = path.with_extension(DAMAGED_EXTENSION).to_string_lossy().into_owned();
    let is_copy = |other: &PathBuf| {
        other.to_string_lossy().strip_prefix(&start).is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let entries = path.parent().into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    entries.map(|entry| entry.path()).filter(is_copy).collect()
}

/// Removes the [`damaged_copies`]. No machine may have its last rows there.
pub fn remove_damaged(path: &Path) -> Result<(), Fault> {
    let remove = |copy: &PathBuf| std::fs::remove_dir_all(copy).map_err(|e| io_fault("removing", copy, &e));
    damaged_copies(path).iter().try_for_each(remove)
}

/// Leaves the [`damaged_copies`] to the operator, under names that end with `.kept`.
pub fn keep_damaged(path: &Path) -> Result<(), Fault> {
    damaged_copies(path)
        .iter()
        .try_for_each(|copy| rename(copy, Path::new(&format!("{}.kept", copy.display()))))
}

fn rename(from: &Path, to: &Path) -> Result<(), Fault> {
    std::fs::rename(from, to).map_err(|e| io_fault("moving", from, &e))?;
    sync_parent(to)
}

fn sync_parent(path: &Path) -> Result<(), Fault> {
    path.parent().map_or(Ok(()), sync_directory).map_err(|e| io_fault("syncing the parent of", path, &e))
}

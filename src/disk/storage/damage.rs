//! Tells wrong bytes from a disk that does not read, and remembers across restarts that the state database
//! has met either.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use super::atomic_file::{NewFile, io_fault, remove_if_there};
use crate::error::Fault;

const FILE_NAME: &str = "DAMAGED";
/// Has a line for each start in a row that has followed the same failure.
const ATTEMPTS_FILE: &str = "ATTEMPTS";

/// Ends the fault of a node that has stopped with a [`DamageRecord`].
pub const NEXT_START: &str = "the next start reads the files again, and salvages them if they are damaged";

/// Ends the fault of a read that has met a bad block without stopping the database.
pub(super) const READ_ALONE: &str = "The node checks its files, and other nodes may have these rows";

/// Turns such a fault into `None`, for upkeep that can wait until the rows are repaired.
pub fn unless_bad_read<T>(read: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match read {
        Err(fault) if fault.to_string().ends_with(READ_ALONE) => Ok(None),
        read => read.map(Some),
    }
}

/// Whether an error says that the disk has failed a read. The bytes may be intact. RocksDB reports the
/// system's error only as text.
pub fn is_read_error(error: &str) -> bool {
    error.contains("Input/output error") && (error.contains("While pread") || error.contains("reading "))
}

/// Whether an error of RocksDB means that stored bytes are wrong, or that the disk cannot read them.
pub(super) fn is_damage(error: &str) -> bool {
    error.starts_with("Corruption") || is_read_error(error)
}

/// Whether no table file of a database can be read. That is a failure of the disk, not damage of a file.
pub fn reads_nothing(database: &Path) -> bool {
    let paths = std::fs::read_dir(database).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut tables = paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    !tables.any(|path| File::open(path).and_then(|mut file| file.read(&mut [0])).is_ok())
}

/// The record of one database. It leaves together with the damaged files.
pub struct DamageRecord {
    database: PathBuf,
}

impl DamageRecord {
    pub fn of(database: &Path) -> DamageRecord {
        DamageRecord { database: database.to_owned() }
    }

    /// The recorded problem, which names the file.
    pub fn read(&self) -> Result<Option<String>, Fault> {
        let path = self.database.join(FILE_NAME);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(io_fault("reading", &path, &e)),
        }
    }

    pub fn write(&self, problem: &str) -> Result<(), Fault> {
        let path = self.database.join(FILE_NAME);
        // Several threads may meet the damage at once.
        let written = NewFile::create(&self.database, &format!("damage-{}", crate::time::seed())).and_then(
            |mut file| {
                file.write_all(problem.as_bytes())?;
                file.persist(&path)
            },
        );
        written.map_err(|e| io_fault("writing", &path, &e))
    }

    pub fn remove(&self) -> Result<(), Fault> {
        self.remove_file(FILE_NAME)
    }

    /// Counts a start after `problem`, and returns the number of such starts in a row. Read errors in
    /// changing places do not add up: they blame the disk, not a file.
    pub fn count_attempt(&self, problem: &str) -> Result<u64, Fault> {
        let path = self.database.join(ATTEMPTS_FILE);
        let place = problem.find("While pread").map_or("", |at| &problem[at..]);
        let place = place.split(": Input/output error").next().unwrap_or_default();
        let former = std::fs::read_to_string(&path).unwrap_or_default();
        let attempts = former.lines().filter(|line| *line == place).count() + 1;
        std::fs::write(&path, format!("{place}\n").repeat(attempts))
            .map_err(|e| io_fault("writing", &path, &e))?;
        Ok(attempts as u64)
    }

    pub fn forget_attempts(&self) -> Result<(), Fault> {
        self.remove_file(ATTEMPTS_FILE)
    }

    fn remove_file(&self, name: &str) -> Result<(), Fault> {
        let path = self.database.join(name);
        remove_if_there(&path).map_err(|e| io_fault("removing", &path, &e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_errors_in_one_place_add_up() {
        let place = tempfile::tempdir().unwrap();
        let record = DamageRecord::of(place.path());
        let count = |(doing, offset)| {
            let error = format!(
                "{doing} failed: IO error: While pread offset {offset} len 9: 7.sst: Input/output error"
            );
            assert!(is_read_error(&error));
            record.count_attempt(&error).unwrap()
        };
        assert_eq!([("reading", 0), ("writing", 0), ("reading", 9), ("reading", 0)].map(count), [1, 2, 1, 1]);
    }
}

//! Rollback counter: lets the cluster recognise a node that starts from an old copy of its data directory.
//!
//! The directory contains a count that only grows, and a random id for each run of the node. Other nodes
//! remember both.
//!
//! Promises: what is returned is durable; a run id that the cluster knows is not used again by a later start,
//! unless the directory was rolled back; a start that the cluster never learned of does not raise the count,
//! so that an old copy cannot catch up with the remembered count by starting again and again.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::storage::checksummed_file;
use crate::storage::directory::{Directory, DirectoryError, io_error};

/// The file's name in the data directory.
const AGE_FILE: &str = "age";

/// The count and the run id of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackCounter {
    /// Raised with each run that follows one known to the cluster, and regularly while the node runs.
    pub count: u64,
    /// The id of this run, drawn at random.
    pub life: u64,
    /// Whether the cluster knows this run. If so, the next start begins another one.
    known: bool,
}

impl Directory {
    /// Begins a run with the id `life`. If the cluster never learned of the run before, that one continues
    /// instead, with its own id.
    ///
    /// # Errors
    /// `Damaged` if the file is not as it was written.
    pub fn begin_run(&self, life: u64) -> Result<RollbackCounter, DirectoryError> {
        let age = match read(self.root())? {
            Some(before) if !before.known => return Ok(before),
            Some(before) => RollbackCounter { count: before.count + 1, life, known: false },
            None => RollbackCounter { count: 1, life, known: false },
        };
        self.persist(age)
    }

    /// Records that the cluster knows this run.
    ///
    /// # Errors
    /// `Damaged` if the file is not as it was written.
    pub fn mark_run_known(&self) -> Result<(), DirectoryError> {
        match read(self.root())? {
            Some(age) if !age.known => self.persist(RollbackCounter { known: true, ..age }).map(drop),
            _ => Ok(()),
        }
    }

    /// Raises the count. Returns `None` and changes nothing if the cluster does not know this run yet.
    ///
    /// # Errors
    /// `Damaged` if the file is not as it was written.
    pub fn increment_rollback_counter(&self) -> Result<Option<RollbackCounter>, DirectoryError> {
        match read(self.root())? {
            Some(age) if age.known => self.persist(RollbackCounter { count: age.count + 1, ..age }).map(Some),
            _ => Ok(None),
        }
    }

    fn persist(&self, age: RollbackCounter) -> Result<RollbackCounter, DirectoryError> {
        let write = || checksummed_file::write(self.root(), AGE_FILE, &serde_json::to_string(&age)?);
        write().map_err(io_error(self.root(), "writing its rollback counter"))?;
        Ok(age)
    }
}

/// Returns `None` if the directory is new.
fn read(root: &Path) -> Result<Option<RollbackCounter>, DirectoryError> {
    let Some(line) = checksummed_file::read(root, AGE_FILE, "reading its rollback counter")? else {
        return Ok(None);
    };
    let age = serde_json::from_str(&line);
    age.map(Some).map_err(|_| checksummed_file::damaged(root, AGE_FILE, "a part of it is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::corruption::{cuts, flips};
    use crate::storage::directory::Identity;

    fn established(place: &Path) -> Directory {
        let mut directory = Directory::open(place, "n1").unwrap();
        if directory.identity().is_none() {
            let identity =
                Identity { node: 7, name: "n1".into(), cluster: 9, replica: 3, contacts: Vec::new() };
            directory.establish(identity).unwrap();
        }
        directory
    }

    fn stand(age: RollbackCounter) -> (u64, u64) {
        (age.count, age.life)
    }

    #[test]
    fn a_life_that_was_heard_of_is_followed_by_an_older_one_and_another_goes_on() {
        let place = tempfile::tempdir().unwrap();
        let directory = established(place.path());
        assert_eq!(stand(directory.begin_run(70).unwrap()), (1, 70));
        // The cluster does not know of it yet.
        assert_eq!(stand(directory.begin_run(71).unwrap()), (1, 70));
        assert_eq!(directory.increment_rollback_counter().unwrap(), None);
        directory.mark_run_known().unwrap();
        assert_eq!(directory.increment_rollback_counter().unwrap().map(stand), Some((2, 70)));
        directory.mark_run_known().unwrap();
        drop(directory);
        let directory = established(place.path());
        for life in [72, 73, 74] {
            assert_eq!(stand(directory.begin_run(life).unwrap()), (3, 72));
        }
    }

    #[test]
    fn damage_is_refused_wherever_it_is() {
        let place = tempfile::tempdir().unwrap();
        let directory = established(place.path());
        directory.begin_run(70).unwrap();
        let path = place.path().join(AGE_FILE);
        let whole = std::fs::read(&path).unwrap();
        for changed in flips(&whole).chain(cuts(&whole)) {
            std::fs::write(&path, &changed).unwrap();
            let error = directory.begin_run(71).unwrap_err();
            assert!(error.to_string().contains("/age is damaged"), "{error} for {changed:?}");
        }
    }
}

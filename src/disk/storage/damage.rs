//! Remembers across restarts that the state database is damaged, in a file inside its directory.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::atomic_file::{NewFile, io_fault};
use crate::error::Fault;

const FILE_NAME: &str = "DAMAGED";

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
}

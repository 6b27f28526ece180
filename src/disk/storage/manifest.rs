//! Checks RocksDB's list of files (`MANIFEST`) before RocksDB reads it.
//!
//! RocksDB 11.8 reads the list in an endless loop if one flipped bit turns a record's type into that of a
//! recycled log (`Reader::ReadPhysicalRecord` returns "bad record" without advancing): the node would hang at
//! startup without a message. Promises: such a list is reported as damaged, and so is a missing one. All
//! other checks are left to RocksDB, which has checksums. Must never refuse a list that RocksDB would read.
//!
//! # Format of the list
//! Blocks of 32 KiB. A block contains records, none of which crosses its end: checksum (4 bytes), length (2
//! bytes, little-endian), type (1 byte), as many bytes as the length says. Lists have the types 0 to 4.

use std::io::{self, Write};
use std::path::Path;

use super::atomic_file::NewFile;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// Record types of recycled logs, which are written over old ones. A list never is.
const RECYCLED_TYPES: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Returns why RocksDB must not read the list of the database in `directory`; `None` if it may. A database
/// without a list and without tables does not exist yet.
pub fn damage(directory: &Path) -> io::Result<Option<String>> {
    let Some(current) = read_if_there(&directory.join("CURRENT"))? else {
        return Ok(has_tables(directory).then(|| "its file CURRENT is missing".to_owned()));
    };
    let current = String::from_utf8_lossy(&current);
    let name = current.trim_end();
    let Some(list) = read_if_there(&directory.join(name))? else {
        return Ok(Some(format!("its list of files, {name}, is missing")));
    };
    let damaged = list.chunks(BLOCK_BYTES).enumerate().find_map(|(block, bytes)| {
        let at = recycled_record(bytes)?;
        Some(format!("its list of files, {name}, is damaged at byte {}", block * BLOCK_BYTES + at))
    });
    Ok(damaged)
}

/// Writes a missing `CURRENT` again, which only names the list, if the database has tables and one list.
pub fn restore_pointer(directory: &Path) -> io::Result<()> {
    let pointer = directory.join("CURRENT");
    if pointer.try_exists()? || !has_tables(directory) {
        return Ok(());
    }
    let lists = Vec::from_iter(names(directory).filter(|name| name.starts_with("MANIFEST-")));
    let [list] = &lists[..] else { return Ok(()) };
    tracing::warn!(path = %pointer.display(), list, "a file is missing, and is written again");
    let mut file = NewFile::create(directory, "pointer")?;
    writeln!(file, "{list}")?;
    file.persist(&pointer)
}

fn has_tables(directory: &Path) -> bool {
    names(directory).any(|name| name.ends_with(".sst"))
}

fn names(directory: &Path) -> impl Iterator<Item = String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// The offset in a block at which a record of a recycled type begins.
fn recycled_record(block: &[u8]) -> Option<usize> {
    let mut at = 0;
    while let Some(header) = block.get(at..at + HEADER_BYTES) {
        if RECYCLED_TYPES.contains(&header[6]) {
            return Some(at);
        }
        at += HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
    }
    None
}

fn read_if_there(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: u8, length: u16) -> Vec<u8> {
        let mut record = vec![9, 9, 9, 9];
        record.extend_from_slice(&length.to_le_bytes());
        record.push(kind);
        record.resize(HEADER_BYTES + length as usize, 5);
        record
    }

    fn damage_of(list: &[u8]) -> Option<String> {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
        std::fs::write(place.path().join("MANIFEST-000005"), list).unwrap();
        damage(place.path()).unwrap()
    }

    #[test]
    fn a_record_of_a_recycled_type_is_reported_with_its_position_in_any_block() {
        let first = [record(1, 100), record(2, (BLOCK_BYTES - 107 - 7) as u16)].concat();
        assert_eq!(first.len(), BLOCK_BYTES);
        assert_eq!(damage_of(&[&first[..], &record(4, 10), &record(1, 3)].concat()), None);
        let problem = damage_of(&[&first[..], &record(4, 10), &record(5, 3)].concat()).unwrap();
        assert!(problem.contains("MANIFEST-000005") && problem.contains("byte 32785"), "{problem}");
    }

    #[test]
    fn a_missing_manifest_is_detected() {
        let place = tempfile::tempdir().unwrap();
        std::fs::write(place.path().join("CURRENT"), "MANIFEST-000005\n").unwrap();
        assert!(damage(place.path()).unwrap().unwrap().contains("MANIFEST-000005, is missing"));
    }

    #[test]
    fn a_torn_end_and_a_database_that_is_not_there_are_left_to_rocksdb() {
        assert_eq!(damage_of(&record(1, 100)[..50]), None);
        assert_eq!(damage_of(&[record(1, 100), vec![0; 4_096]].concat()), None);
        assert_eq!(damage_of(&[]), None);
        assert_eq!(damage(tempfile::tempdir().unwrap().path()).unwrap(), None);
    }
}

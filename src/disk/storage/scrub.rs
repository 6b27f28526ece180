//! Checks the checksums of a database in use, a slice at a time.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::db::{FamilyName, FileError, FileReader};
use crate::error::{Error, Fault};

/// A reader also fails when a compaction replaces its files. So only an error that comes this often in a row,
/// in the same words, counts.
const REPETITIONS: u32 = 3;

/// A row counts this much besides its bytes, for the time that it takes.
const ROW_BYTES: u64 = 32;

/// Follows every key of both databases.
pub(super) const LAST_KEY: &[u8] = &[0xff; 32];

/// The position of one pass over a range of keys.
pub struct Scrub {
    path: PathBuf,
    families: &'static [FamilyName],
    /// The families that are left, each with its next key.
    left: VecDeque<(FamilyName, Vec<u8>)>,
    end: Vec<u8>,
}

impl Scrub {
    pub(super) fn new(path: &Path, families: &'static [FamilyName], start: &[u8], end: &[u8]) -> Scrub {
        let left = families.iter().map(|family| (*family, start.to_vec())).collect();
        Scrub { path: path.to_owned(), families, left, end: end.to_vec() }
    }

    /// A pass over the tables of the log database.
    pub fn of_log(path: &Path) -> Scrub {
        Scrub::new(path, &[FamilyName::DEFAULT], &[], LAST_KEY)
    }

    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Reads about `bytes_max` more. Blocks.
    ///
    /// # Errors
    /// `Damaged` names the file.
    pub fn advance(&mut self, bytes_max: u64) -> Result<(), Error> {
        let Err(first) = self.read(bytes_max) else { return Ok(()) };
        if !(1..REPETITIONS).all(|_| self.read(bytes_max).as_ref() == Err(&first)) {
            return Ok(());
        }
        Err(match first {
            FileError::Damaged(problem) => Error::Damaged(problem),
            FileError::Other(why) => {
                Fault::new(format!("checking {} failed: {why}", self.path.display())).into()
            }
        })
    }

    fn read(&mut self, mut bytes_left: u64) -> Result<(), FileError> {
        let reader = FileReader::open(&self.path, self.families)?;
        while let Some((family, start)) = self.left.front_mut() {
            let mut next = None;
            reader.scan(*family, (start, &self.end), &mut |key, value| {
                if bytes_left == 0 {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes_left = bytes_left.saturating_sub(ROW_BYTES + (key.len() + value.len()) as u64);
                ControlFlow::Continue(())
            })?;
            if let Some(next) = next {
                *start = next;
                break;
            }
            self.left.pop_front();
        }
        Ok(())
    }
}

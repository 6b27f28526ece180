//! Checks the checksums of a database in use, a slice at a time.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use super::db::{Db, FamilyName, FileError, FileReader, TableFile};
use super::state::file_view::FileView;
use super::state::holes::{KeyRange, Page};
use crate::error::{Error, Fault};
use crate::machine::view::{Direction, Table};

/// A row counts this much besides its bytes, for the time that it takes.
const ROW_BYTES: u64 = 32;

/// Follows every key of both databases.
pub(super) const LAST_KEY: &[u8] = &[0xff; 32];

/// The position of one pass over a range of keys.
pub struct Scrub {
    /// A scrub does not keep the data directory locked.
    db: Weak<Db>,
    families: &'static [FamilyName],
    /// The families that are left, each with its next key.
    left: VecDeque<(FamilyName, Vec<u8>)>,
    end: Vec<u8>,
}

/// Keys of a database that a scrub could not read.
pub struct Skipped {
    pub(super) family: FamilyName,
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
}

impl Skipped {
    /// All keys of a family that `reader` cannot read.
    pub(super) fn all_in(reader: &FileReader, family: FamilyName) -> Vec<Skipped> {
        let mut skipped = Vec::new();
        let mut start = Vec::new();
        while start[..] < *LAST_KEY {
            let (is_readable, end) = first_page(reader, family, (&start, LAST_KEY));
            skipped.extend((!is_readable).then(|| Skipped { family, start, end: end.clone() }));
            start = end;
        }
        skipped
    }
}

/// Whether the first keys of a range can be read, and the key at which that may change.
fn first_page(reader: &FileReader, family: FamilyName, (start, end): (&[u8], &[u8])) -> (bool, Vec<u8>) {
    let mut range = KeyRange::whole(Table::Store);
    range.start = start.to_vec();
    range.end = Some(end.to_vec());
    let page = Page::read(&FileView::of_family(reader, family), &range);
    (page.problem.is_none(), page.range.end.unwrap_or_else(|| end.to_vec()))
}

impl Scrub {
    pub(super) fn new(db: &Arc<Db>, families: &'static [FamilyName], start: &[u8], end: &[u8]) -> Scrub {
        let left = families.iter().map(|family| (*family, start.to_vec())).collect();
        Scrub { db: Arc::downgrade(db), families, left, end: end.to_vec() }
    }

    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Reads about `bytes_max` more. Blocks.
    ///
    /// # Errors
    /// `Damaged` names the file. The next call reads the same block again.
    pub fn advance(&mut self, bytes_max: u64) -> Result<(), Error> {
        let files = self.db()?.table_files()?;
        let Err(error) = self.open(&files)?.and_then(|reader| self.read(&reader, bytes_max)) else {
            return Ok(());
        };
        let db = self.db()?;
        // A reader also fails when a compaction replaces its files.
        if db.table_files()? != files {
            return Ok(());
        }
        Err(match error {
            FileError::Damaged(problem) => Error::Damaged(problem),
            FileError::Other(why) => Fault::new(format!("checking {} failed: {why}", db.describe())).into(),
        })
    }

    /// Moves past the damage that [`advance`](Self::advance) has met. Returns `None` if it has passed.
    /// Blocks.
    pub fn skip_damage(&mut self) -> Result<Option<Skipped>, Error> {
        let reader = self.open(&self.db()?.table_files()?)?;
        let Some((family, start)) = self.left.pop_front() else { return Ok(None) };
        let (is_readable, end) = match reader {
            Ok(reader) => first_page(&reader, family, (&start, &self.end)),
            Err(_) => (false, self.end.clone()),
        };
        if is_readable {
            self.left.push_front((family, start));
            return Ok(None);
        }
        if end < self.end {
            self.left.push_front((family, end.clone()));
        }
        Ok(Some(Skipped { family, start, end }))
    }

    fn db(&self) -> Result<Arc<Db>, Error> {
        self.db.upgrade().ok_or_else(|| Error::Unavailable("the database was closed during a scrub".into()))
    }

    /// Opens a reader that has all of `files`.
    fn open(&self, files: &[TableFile]) -> Result<Result<FileReader, FileError>, Error> {
        let path = self.db()?.path().to_owned();
        let checked = |reader: FileReader| {
            let seen = reader.table_files()?;
            let mut unseen = files.iter().filter(|file| !seen.iter().any(|other| other.name == file.name));
            let is_cut = |file: &&TableFile| {
                path.join(&file.name).metadata().map_or(true, |found| found.len() != file.bytes)
            };
            let Some(file) = unseen.clone().find(is_cut).or_else(|| unseen.next()) else { return Ok(reader) };
            Err(FileError::Damaged(format!("{} is missing or incomplete", path.join(&file.name).display())))
        };
        Ok(FileReader::of_running(&path, self.families).and_then(checked))
    }

    fn read(&mut self, reader: &FileReader, mut bytes_left: u64) -> Result<(), FileError> {
        while let Some((family, start)) = self.left.front_mut() {
            let first = start.clone();
            reader.scan(*family, (&first, &self.end), Direction::Forward, &mut |key, value| {
                start.clear();
                start.extend_from_slice(key);
                start.push(0);
                bytes_left = bytes_left.saturating_sub(ROW_BYTES + (key.len() + value.len()) as u64);
                if bytes_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if bytes_left == 0 {
                break;
            }
            self.left.pop_front();
        }
        Ok(())
    }
}

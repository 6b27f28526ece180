//! Checks the checksums of a database in use, a slice at a time.
//!
//! A second instance reads the files. It learns of them from the list on the disk, which a compaction writes
//! before it changes the running database. So the two can disagree for as long as a sync takes.
//!
//! Promises: a failure counts only if the database had the same files before and after it. A file that the
//! second instance lacks counts only if it is cut or gone, or if nothing is removing files.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::db::{Db, FamilyName, FileError, FileReader, TableFile};
use super::state::file_view::FileView;
use super::state::holes::{KeyRange, Page};
use crate::error::{Error, Fault};
use crate::machine::view::{Direction, Table};

/// A row counts this much besides its bytes, for the time that it takes.
const ROW_BYTES: u64 = 32;

/// The pause while the list of files on the disk may be ahead of the database.
const REMOVAL_PAUSE: Duration = Duration::from_millis(100);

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
            let (read, end) = first_page(reader, family, (&start, LAST_KEY));
            skipped.extend(read.is_err().then(|| Skipped { family, start, end: end.clone() }));
            start = end;
        }
        skipped
    }
}

/// Reads the first keys of a range. Also returns the key at which the result may change.
fn first_page(
    reader: &FileReader,
    family: FamilyName,
    (start, end): (&[u8], &[u8]),
) -> (Result<(), FileError>, Vec<u8>) {
    let mut range = KeyRange::whole(Table::Store);
    range.start = start.to_vec();
    range.end = Some(end.to_vec());

    let view = FileView::of_family(reader, family);
    let page = Page::read(&view, &range);
    let read = match (view.check(), page.problem) {
        (Err(fault), _) => Err(FileError::Other(fault.to_string())),
        (Ok(()), Some(problem)) => Err(FileError::Damaged(problem)),
        (Ok(()), None) => Ok(()),
    };
    (read, page.range.end.unwrap_or_else(|| end.to_vec()))
}

/// Opens a reader that has all of `files`. `None` if it cannot be told yet why the reader lacks one.
fn open(db: &Db, families: &[FamilyName], files: &[TableFile]) -> Result<Option<FileReader>, FileError> {
    let reader = FileReader::of_running(db.path(), families)?;
    let seen = reader.table_files()?;
    let unseen = Vec::from_iter(files.iter().filter(|file| seen.iter().all(|it| it.name != file.name)));
    let Some(first) = unseen.first() else { return Ok(Some(reader)) };

    unseen.iter().try_for_each(|file| check_length(db.path(), file))?;
    if db.may_be_removing_files() {
        return Ok(None);
    }

    // The reader has fallen back on an earlier set of files, as it does for a damaged footer.
    let path = db.path().join(&first.name);
    Err(FileError::Damaged(format!("{} or a file that was written with it cannot be opened", path.display())))
}

fn check_length(directory: &Path, file: &TableFile) -> Result<(), FileError> {
    let path = directory.join(&file.name);
    match path.metadata() {
        Ok(found) if found.len() == file.bytes => Ok(()),
        Err(e) if e.kind() != ErrorKind::NotFound => {
            Err(FileError::Other(format!("cannot look for {}: {e}", path.display())))
        }
        _ => Err(FileError::Damaged(format!("{} is missing or incomplete", path.display()))),
    }
}

impl Scrub {
    pub(super) fn new(db: &Arc<Db>, families: &'static [FamilyName], start: &[u8], end: &[u8]) -> Scrub {
        let left = families.iter().map(|family| (*family, start.to_vec())).collect();
        Scrub { db: Arc::downgrade(db), families, left, end: end.to_vec() }
    }

    pub fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Reads about `bytes_max` more, or nothing while the files change. Blocks.
    ///
    /// # Errors
    /// `Damaged` names the file. The next call reads the same block again.
    pub fn advance(&mut self, bytes_max: u64) -> Result<(), Error> {
        self.attempt(|scrub, reader| scrub.read(reader, bytes_max))
    }

    /// Moves past the damage that [`advance`](Self::advance) has met. Returns `None` if a second reading does
    /// not confirm it. Blocks.
    pub fn skip_damage(&mut self) -> Result<Option<Skipped>, Error> {
        let Some((family, start)) = self.left.front().cloned() else { return Ok(None) };
        let mut end = self.end.clone();
        let attempted = self.attempt(|scrub, reader| {
            let read;
            (read, end) = first_page(reader, family, (&start, &scrub.end));
            read
        });
        if !matches!(attempted, Err(Error::Damaged(_))) {
            return attempted.map(|()| None);
        }

        self.left.pop_front();
        if end < self.end {
            self.left.push_front((family, end.clone()));
        }
        Ok(Some(Skipped { family, start, end }))
    }

    /// Passes a reader to `read`, if there is one now. Returns only a failure that no change of the files
    /// explains.
    fn attempt(
        &mut self,
        read: impl FnOnce(&mut Scrub, &FileReader) -> Result<(), FileError>,
    ) -> Result<(), Error> {
        let files = self.db()?.table_files()?;
        let Some(opened) = open(&*self.db()?, self.families, &files).transpose() else {
            std::thread::sleep(REMOVAL_PAUSE);
            return Ok(());
        };
        let Err(error) = opened.and_then(|reader| read(self, &reader)) else { return Ok(()) };

        // A reader also fails when a compaction replaces its files.
        let db = self.db()?;
        if db.table_files()? != files {
            return Ok(());
        }
        Err(match error {
            FileError::Damaged(problem) => Error::Damaged(problem),
            FileError::Other(why) => Fault::new(format!("checking {} failed: {why}", db.describe())).into(),
        })
    }

    fn db(&self) -> Result<Arc<Db>, Error> {
        self.db.upgrade().ok_or_else(|| Error::Unavailable("the database was closed during a scrub".into()))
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

//! Reloads files that have changed.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::TlsFiles;
use super::contents::TlsContents;
use crate::error::Error;
use crate::time::Clock;

/// Files that were looked at within this time are not looked at again.
const FRESH_MS: u64 = 500;

/// Files that could not be used are read again after this time, even if they are unchanged: a certificate may
/// have become valid, or the system may have been short of file handles.
const RETRY_MS: u64 = 1_000;

/// What one end uses, which may differ from what its files have now.
pub struct TlsStatus {
    /// The contents in use.
    pub contents: Arc<TlsContents>,
    /// Why the present files are not in use.
    pub reload_error: Option<String>,
}

/// Builds a value from the contents of files.
pub type Make<T> = Box<dyn Fn(&TlsContents) -> Result<T, Error> + Send + Sync>;

/// A value that is built from files, and rebuilt when they change.
pub struct Reloaded<T> {
    files: TlsFiles,
    make: Make<T>,
    clock: Clock,
    state: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    value: Arc<T>,
    contents: Arc<TlsContents>,
    /// The files of which the value was made last, or of which making it failed.
    seen: Vec<FileStamp>,
    looked_ms: u64,
    /// Why the last attempt failed, and when.
    failure: Option<(String, u64)>,
}

/// Differs after each change of a file, also if its name leads to another file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    inode: (u64, u64),
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl<T> Reloaded<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// `Invalid` names the file and the reason.
    pub fn new(files: TlsFiles, make: Make<T>) -> Result<Reloaded<T>, Error> {
        let seen = stamps(&files);
        let contents = Arc::new(TlsContents::read(&files)?);
        let value = Arc::new(make(&contents)?);
        let state = Mutex::new(Loaded { value, contents, seen, looked_ms: 0, failure: None });
        Ok(Reloaded { files, make, clock: Clock::start(), state })
    }

    /// Returns the value of the present files, or the last one if they cannot be used.
    pub fn get(&self) -> Arc<T> {
        self.refreshed(FRESH_MS).value.clone()
    }

    /// Returns the contents of which [`get`](Self::get) makes its value.
    pub fn contents(&self) -> Arc<TlsContents> {
        self.refreshed(FRESH_MS).contents.clone()
    }

    /// Reloads the files if they have changed, and returns what the next connection would use.
    pub fn status(&self) -> TlsStatus {
        let state = self.refreshed(0);
        let reload_error = state.failure.as_ref().map(|(why, _)| why.clone());
        TlsStatus { contents: state.contents.clone(), reload_error }
    }

    fn refreshed(&self, fresh_ms: u64) -> MutexGuard<'_, Loaded<T>> {
        let mut state = self.state.lock();
        let now_ms = self.clock.now().monotonic_ms;
        if now_ms < state.looked_ms + fresh_ms {
            return state;
        }
        state.looked_ms = now_ms;
        let seen = stamps(&self.files);
        let is_retry_due = state.failure.as_ref().is_some_and(|(_, at_ms)| now_ms >= at_ms + RETRY_MS);
        if seen == state.seen && !is_retry_due {
            return state;
        }
        state.seen = seen;
        match TlsContents::read(&self.files).and_then(|contents| Ok(((self.make)(&contents)?, contents))) {
            Ok((value, contents)) => {
                (state.value, state.contents, state.failure) = (value.into(), contents.into(), None);
                tracing::info!("certificates were reloaded: {}", names(&self.files));
            }
            Err(why) => {
                let why = why.to_string();
                if state.failure.as_ref().is_none_or(|(former, _)| *former != why) {
                    tracing::warn!(why, "new certificates cannot be used, and the former ones stay in use");
                }
                state.failure = Some((why, now_ms));
            }
        }
        state
    }
}

fn paths(files: &TlsFiles) -> impl Iterator<Item = &Path> {
    let TlsFiles { certificate, key, authorities } = files;
    certificate.iter().chain(key).chain(authorities).map(|path| path.as_path())
}

fn names(files: &TlsFiles) -> String {
    paths(files).map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// The stamps of all files. One that cannot be found has that of an empty file.
fn stamps(files: &TlsFiles) -> Vec<FileStamp> {
    let stamp = |found: Metadata| FileStamp {
        inode: (found.dev(), found.ino()),
        bytes: found.len(),
        modified: (found.mtime(), found.mtime_nsec()),
        changed: (found.ctime(), found.ctime_nsec()),
    };
    let missing = FileStamp { inode: (0, 0), bytes: 0, modified: (0, 0), changed: (0, 0) };
    paths(files).map(|path| std::fs::metadata(path).map_or(missing, stamp)).collect()
}

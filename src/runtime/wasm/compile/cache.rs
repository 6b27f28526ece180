//! A cache of compiled code in a directory that all processes of one user share.
//!
//! Entries are native code: a user who can write one can run code as the cache's owner.
//!
//! Promises: returns only bytes that this user stored under the same key, complete and unchanged; stays
//! within its limit by removing the least recently used entries; concurrent processes compute an entry once.
//! A cache that fails costs time and logs a warning, but never fails the caller.
//!
//! # Layout
//! ```text
//! <key>.code      the checksum of the key and the code, then the code
//! <key>.lock      locked while a process computes the entry
//! <random>.part   an entry that is being written
//! ```

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::time::Clock;

/// How long a process waits for another that computes the same entry. The other one may be suspended.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Locks and unfinished entries of this age belong to processes that were killed.
const LEFTOVER_AGE: Duration = Duration::from_secs(3_600);

/// The name of an entry: the hash of all inputs of the compilation.
pub(crate) type CacheKey = blake3::Hash;

/// A directory with compiled code.
#[derive(Clone, Debug)]
pub struct CodeCache {
    directory: PathBuf,
    bytes_max: u64,
}

impl CodeCache {
    /// Opens the cache in `directory`, and creates it if it is missing.
    ///
    /// # Errors
    /// Also if another user could write to the directory.
    pub fn open(directory: PathBuf, bytes_max: u64) -> io::Result<CodeCache> {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        check_private(&directory.metadata()?)?;
        Ok(CodeCache { directory, bytes_max })
    }

    /// Returns the entry for `key`. Computes and stores it if it is missing or damaged. Blocks.
    pub fn get_or_insert<E>(
        &self,
        key: CacheKey,
        compute: impl FnOnce() -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, E> {
        if let Ok(code) = self.read(key) {
            return Ok(code);
        }
        let _lock = self.lock(key);
        let path = self.path(key, "code");
        match self.read(key) {
            Ok(code) => return Ok(code),
            Err(why) if why.kind() == io::ErrorKind::NotFound => {}
            Err(why) => tracing::warn!("compiling again instead of loading {}: {why}", path.display()),
        }
        let code = compute()?;
        if let Err(why) = self.write(key, &code) {
            tracing::warn!("cannot cache the compiled code in {}: {why}", path.display());
        }
        Ok(code)
    }

    fn path(&self, key: CacheKey, extension: &str) -> PathBuf {
        self.directory.join(format!("{key}.{extension}"))
    }

    /// Checks the file after it is open and the code after it is in memory, so that neither can be replaced
    /// in between.
    fn read(&self, key: CacheKey) -> io::Result<Vec<u8>> {
        let mut file = options().read(true).open(self.path(key, "code"))?;
        let metadata = file.metadata()?;
        check_private(&metadata)?;
        let damaged = || io::Error::other("the file is damaged");
        let sizes = blake3::OUT_LEN as u64..=self.bytes_max;
        if !metadata.is_file() || !sizes.contains(&metadata.len()) {
            return Err(damaged());
        }
        let (mut checksum, mut code) = ([0; blake3::OUT_LEN], Vec::new());
        file.read_exact(&mut checksum)?;
        file.read_to_end(&mut code)?;
        if blake3::keyed_hash(key.as_bytes(), &code) != checksum {
            return Err(damaged());
        }
        // Marks the entry as recently used. A read-only cache works without that.
        let _ = file.set_modified(now());
        Ok(code)
    }

    /// Does not sync the file: the checksum reveals an entry that a power failure has cut.
    fn write(&self, key: CacheKey, code: &[u8]) -> io::Result<()> {
        let bytes = (blake3::OUT_LEN + code.len()) as u64;
        let Some(room) = self.bytes_max.checked_sub(bytes) else { return self.shrink_to(self.bytes_max) };
        self.shrink_to(room)?;
        let mut file = tempfile::Builder::new().prefix("").suffix(".part").tempfile_in(&self.directory)?;
        file.write_all(blake3::keyed_hash(key.as_bytes(), code).as_bytes())?;
        file.write_all(code)?;
        file.persist(self.path(key, "code"))?;
        // Other processes may have added entries meanwhile.
        self.shrink_to(self.bytes_max)
    }

    /// Removes leftovers, and the least recently used entries until the rest has at most `bytes_max` bytes.
    fn shrink_to(&self, bytes_max: u64) -> io::Result<()> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            // Another process may have removed it.
            let Ok(metadata) = path.symlink_metadata() else { continue };
            let used = metadata.modified()?;
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("code") => entries.push((used, metadata.len(), path)),
                Some("lock" | "part") if used + LEFTOVER_AGE < now() => remove(&path)?,
                _ => {}
            }
        }
        entries.sort();
        let mut bytes = 0;
        for (_, length, path) in entries.into_iter().rev() {
            bytes += length;
            if bytes > bytes_max {
                remove(&path)?;
            }
        }
        Ok(())
    }

    /// Waits until no other process computes the entry. The lock only saves work, so the caller goes on
    /// without it after an error or a timeout.
    fn lock(&self, key: CacheKey) -> Option<EntryLock> {
        let path = self.path(key, "lock");
        let file = options().write(true).create(true).open(&path).ok()?;
        for _ in 0..LOCK_TIMEOUT.as_millis() / LOCK_INTERVAL.as_millis() {
            match file.try_lock() {
                Ok(()) => return Some(EntryLock { path, _file: file }),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_INTERVAL),
                Err(TryLockError::Error(_)) => break,
            }
        }
        None
    }
}

/// The lock on one entry, until it is dropped.
struct EntryLock {
    path: PathBuf,
    _file: File,
}

impl Drop for EntryLock {
    fn drop(&mut self) {
        // A file that stays is removed later, as a leftover.
        let _ = remove(&self.path);
    }
}

/// Options that neither follow a symbolic link nor wait for a named pipe.
fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    options
}

/// Checks that only this user can change a file or directory.
fn check_private(metadata: &Metadata) -> io::Result<()> {
    if metadata.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(format!("it belongs to another user, with the id {}", metadata.uid())));
    }
    if metadata.mode() & 0o022 != 0 {
        return Err(io::Error::other(format!(
            "other users can write to it (mode {:o})",
            metadata.mode() & 0o777
        )));
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
        _ => Ok(()),
    }
}

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(Clock::start().now().wall_ms)
}

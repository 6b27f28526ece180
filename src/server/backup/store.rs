//! Objects in a directory or in S3; the only user of `object_store`.
//!
//! An object is the BLAKE3 hash of its content, followed by the content as a zstd frame. In an encrypted
//! location, `cipher` encrypts the two together.
//!
//! Promises: a write returns when the object is durable and was read back; a read never returns a content
//! whose hash does not match.

mod bucket;

use std::fs::DirBuilder;
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW};

use self::bucket::S3Bucket;
use super::keys::Keyring;
use super::location::{self, Location};
use crate::error::Error;

const COMPRESSION_LEVEL: i32 = 1;
/// The largest content of an object: a manifest of more than ten terabytes.
const CONTENT_BYTES_MAX: u64 = 1 << 30;
const READ_BACK_DIFFERS: &str = "other bytes were read back; check the storage";

/// A directory, or a prefix in a bucket.
pub struct Objects {
    store: Backend,
    /// The absolute path, or the URL.
    pub location: String,
    /// `None` if no key was given.
    pub(super) keyring: Option<Keyring>,
}

enum Backend {
    Directory(PathBuf, Arc<dyn ObjectStore>),
    Bucket(Box<S3Bucket>),
}

impl Objects {
    /// Opens `DIR` or `s3://BUCKET/PREFIX`. With `create`, a missing directory is created.
    pub fn open(text: &str, create: bool) -> Result<Objects, Error> {
        let location = Location::parse(text)?;
        let store = match &location {
            Location::Directory(path) => open_directory(path, create),
            Location::Bucket { bucket, prefix } => {
                S3Bucket::open(bucket, prefix).map(Box::new).map(Backend::Bucket)
            }
        };
        let location = location.to_string();
        let store =
            store.map_err(|why| Error::Invalid(format!("cannot use {location:?} for backups: {why}")))?;
        Ok(Objects { store, location, keyring: None })
    }

    /// `None` for a bucket.
    pub(super) fn directory(&self) -> Option<&std::path::Path> {
        match &self.store {
            Backend::Directory(path, _) => Some(path),
            Backend::Bucket(_) => None,
        }
    }

    /// Sends a request for the object or folder `name`.
    async fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        name: &str,
        send: impl Fn(Arc<dyn ObjectStore>, Path) -> F,
    ) -> object_store::Result<T> {
        match &self.store {
            Backend::Directory(_, files) => guarded(send(files.clone(), name.into())).await,
            Backend::Bucket(bucket) => guarded(bucket.request(|client| send(client, name.into()))).await,
        }
    }

    /// Fails if the directory is another user's, who could not read what this program writes.
    pub async fn check_owner(&self) -> Result<(), Error> {
        let Some(directory) = self.directory().map(PathBuf::from) else { return Ok(()) };
        let checked = tokio::task::spawn_blocking(move || location::check_owner(&directory)).await;
        checked.map_err(|why| self.failed("examine", "", why))?
    }

    /// Writes an object, and returns its size.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<u64, Error> {
        self.put_stored(name, self.encode(name, content).await?).await
    }

    /// Makes an intact object with this content as young as a new one, for rules that delete by age.
    pub(super) async fn renew(&self, name: &str, content: Bytes) -> Result<(), Error> {
        let Some(file) = self.directory().map(|directory| directory.join(name)) else {
            return self.replace_stored(name, self.encode(name, content).await?).await;
        };

        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        let touch = move || rustix::fs::utimensat(CWD, file, &times, AtFlags::empty());
        let touched =
            tokio::task::spawn_blocking(touch).await.map_err(|why| self.failed("renew", name, why))?;
        touched.map_err(|why| self.failed("renew", name, why))
    }

    async fn encode(&self, name: &str, content: Bytes) -> Result<Bytes, Error> {
        let (key, own_name) = (self.data_key().await?, name.to_owned());
        let encode = move || match key {
            Some(key) => key.cipher.encrypt(&own_name, pack(&content)?),
            None => pack(&content),
        };
        let stored = tokio::task::spawn_blocking(encode).await.map_err(std::io::Error::other).flatten();
        stored.map(Bytes::from).map_err(|why| self.failed("encode", name, why))
    }

    /// Writes an object of which only the name and the time count. It is never read, and needs no key.
    pub async fn put_mark(&self, name: &str) -> Result<u64, Error> {
        self.put_stored(name, pack(&[]).map_err(|why| self.failed("encode", name, why))?.into()).await
    }

    /// Writes exactly these bytes.
    pub(super) async fn put_stored(&self, name: &str, stored: Bytes) -> Result<u64, Error> {
        if !self.write_and_compare(name, &stored).await? {
            self.delete(name).await?;
            return Err(self.failed("write", name, READ_BACK_DIFFERS));
        }
        Ok(stored.len() as u64)
    }

    /// The same for an object that backups need already. It stays after a failure: the read may be at fault.
    pub(super) async fn replace_stored(&self, name: &str, stored: Bytes) -> Result<(), Error> {
        if !self.write_and_compare(name, &stored).await? {
            return Err(self.failed("write", name, READ_BACK_DIFFERS));
        }
        Ok(())
    }

    /// Writes bytes, and returns whether the same were read back.
    async fn write_and_compare(&self, name: &str, stored: &Bytes) -> Result<bool, Error> {
        let write =
            self.request(name, |store, path| async move { store.put(&path, stored.clone().into()).await });
        write.await.map_err(|why| self.failed("write", name, why))?;
        Ok(self.get_stored(name).await? == *stored)
    }

    /// Reads the content of an object.
    pub async fn get(&self, name: &str) -> Result<Bytes, Error> {
        let stored = self.get_stored(name).await?;
        let Some(key) = self.data_key().await? else {
            return unpack(&stored).ok_or_else(|| self.damaged(name));
        };
        match key.cipher.decrypt(name, &stored) {
            Some(packed) => unpack(&packed).ok_or_else(|| self.damaged(name)),
            None if unpack(&stored).is_some() => {
                Err(self.refused(name, "is not encrypted, unlike its location"))
            }
            None => {
                Err(self
                    .refused(name, "is damaged, or was written under another name or in another location"))
            }
        }
    }

    /// Reads the bytes of an object as they are.
    pub(super) async fn get_stored(&self, name: &str) -> Result<Bytes, Error> {
        let read = self.request(name, |store, path| async move { store.get(&path).await?.bytes().await });
        read.await.map_err(|why| match why {
            object_store::Error::NotFound { .. } => Error::NotFound(format!(
                "{}/{name} is missing: restore it from a copy, or use another backup",
                self.location
            )),
            why => self.failed("read", name, why),
        })
    }

    pub async fn has(&self, name: &str) -> Result<bool, Error> {
        match self.request(name, |store, path| async move { store.head(&path).await }).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(why) => Err(self.failed("read", name, why)),
        }
    }

    /// The names of all objects below `folder`, in order, each with the time of its last write in
    /// milliseconds, by the store's clock.
    pub async fn list(&self, folder: &str) -> Result<Vec<(String, i64)>, Error> {
        self.list_after(folder, None).await
    }

    /// The same, but with `passed` only the names after it.
    pub async fn list_after(&self, folder: &str, passed: Option<&str>) -> Result<Vec<(String, i64)>, Error> {
        let list = self.request(folder, |store, folder| {
            let listed = match passed {
                Some(passed) => store.list_with_offset(Some(&folder), &passed.into()),
                None => store.list(Some(&folder)),
            };
            listed
                .map_ok(|object| (object.location.to_string(), object.last_modified.timestamp_millis()))
                .try_collect()
        });
        let mut names: Vec<(String, i64)> = list.await.map_err(|why| self.failed("list", folder, why))?;
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.request(name, |store, path| async move { store.delete(&path).await }).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(why) => Err(self.failed("delete", name, why)),
        }
    }

    /// The error for an object that is not as it was written.
    pub fn damaged(&self, name: &str) -> Error {
        self.refused(name, "is damaged")
    }

    fn refused(&self, name: &str, problem: &str) -> Error {
        let location = &self.location;
        let remedy = match name.strip_prefix("backups/").map(|file| file.strip_suffix(".manifest")) {
            Some(Some(id)) => format!("delete it with `statehouse backup {location} --delete {id}`"),
            Some(None) => "delete it".to_owned(),
            None => format!("take a backup that does not depend on it: `statehouse backup {location}`"),
        };
        Error::Damaged(format!("{location}/{name} {problem}: replace it with a copy, or {remedy}"))
    }

    pub(super) fn failed(&self, verb: &str, name: &str, why: impl std::fmt::Display) -> Error {
        let (location, why) = (&self.location, why.to_string());
        let remedy = match self.directory().is_some() && why.contains("Permission denied") {
            true => "; all files of a location must belong to one user: run as that user, or use `chown -R`",
            false => "",
        };
        Error::FailedPrecondition(format!("cannot {verb} {location}/{name}: {why}{remedy}"))
    }
}

fn pack(content: &[u8]) -> std::io::Result<Vec<u8>> {
    let frame = zstd::bulk::compress(content, COMPRESSION_LEVEL)?;
    Ok([blake3::hash(content).as_bytes(), &frame[..]].concat())
}

/// Whether these are the bytes of an intact object without encryption.
pub(super) fn is_plain(stored: &[u8]) -> bool {
    unpack(stored).is_some()
}

/// The content of a plain object, if its hash matches.
fn unpack(packed: &[u8]) -> Option<Bytes> {
    let (hash, frame) = packed.split_at_checked(blake3::OUT_LEN)?;
    let mut content = Vec::new();
    zstd::Decoder::with_buffer(frame).ok()?.take(CONTENT_BYTES_MAX).read_to_end(&mut content).ok()?;
    (blake3::hash(&content) == *hash).then(|| content.into())
}

/// Turns a panic into an error. The library panics on a URL or a credential that it cannot put into a
/// request, and credentials also come from files and servers.
async fn guarded<T>(request: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    AssertUnwindSafe(request).catch_unwind().await.unwrap_or_else(|_| {
        let source = "cannot build the request: check the variables AWS_* and the credentials".into();
        Err(object_store::Error::Generic { store: "S3", source })
    })
}

fn open_directory(path: &std::path::Path, create: bool) -> Result<Backend, Box<dyn std::error::Error>> {
    if create {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        location::sync_parents(path)?;
    }
    std::fs::read_dir(path)?;
    Ok(Backend::Directory(path.into(), Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true))))
}

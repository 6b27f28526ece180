//! Objects in a directory or in S3; the only user of `object_store`.
//!
//! An object is the BLAKE3 hash of its content, followed by the content as a zstd frame.
//!
//! Promises: a write returns when the object is durable and was read back; a read never returns a content
//! whose hash does not match.

use std::fs::DirBuilder;
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use crate::error::Error;

const COMPRESSION_LEVEL: i32 = 1;
/// The largest content of an object: a manifest of more than ten terabytes.
const CONTENT_BYTES_MAX: u64 = 1 << 30;
/// How long a request to S3 is repeated.
const RETRY_PATIENCE: Duration = Duration::from_secs(30);

/// A directory, or a prefix in a bucket.
pub struct Objects {
    store: Box<dyn ObjectStore>,
    /// As the user wrote it.
    pub location: String,
}

impl Objects {
    /// Opens `DIR` or `s3://BUCKET/PREFIX`. With `create`, a missing directory is created.
    pub fn open(location: &str, create: bool) -> Result<Objects, Error> {
        let store = match location.split_once("://") {
            None => open_directory(location, create),
            Some(("s3", rest)) => open_bucket(rest),
            Some(_) => Err("a directory or s3://BUCKET/PREFIX is expected".into()),
        };
        let store =
            store.map_err(|why| Error::Invalid(format!("cannot use {location:?} for backups: {why}")))?;
        Ok(Objects { store, location: location.trim_end_matches('/').to_owned() })
    }

    /// Writes an object, and returns its size.
    pub async fn put(&self, name: &str, content: Bytes) -> Result<u64, Error> {
        let seal = move || {
            let frame = zstd::bulk::compress(&content, COMPRESSION_LEVEL)?;
            std::io::Result::Ok(Bytes::from([blake3::hash(&content).as_bytes(), &frame[..]].concat()))
        };
        let sealed = tokio::task::spawn_blocking(seal).await.map_err(std::io::Error::other).flatten();
        let sealed = sealed.map_err(|why| self.failed("compress", name, why))?;
        self.store
            .put(&name.into(), sealed.clone().into())
            .await
            .map_err(|why| self.failed("write", name, why))?;
        if self.get_sealed(name).await? != sealed {
            self.delete(name).await?;
            return Err(self.failed("write", name, "other bytes were read back; check the storage"));
        }
        Ok(sealed.len() as u64)
    }

    /// Reads the content of an object.
    pub async fn get(&self, name: &str) -> Result<Bytes, Error> {
        let sealed = self.get_sealed(name).await?;
        let unsealed = sealed.split_at_checked(blake3::OUT_LEN).and_then(|(hash, frame)| {
            let mut content = Vec::new();
            zstd::Decoder::with_buffer(frame).ok()?.take(CONTENT_BYTES_MAX).read_to_end(&mut content).ok()?;
            (blake3::hash(&content) == *hash).then_some(content)
        });
        unsealed.map(Bytes::from).ok_or_else(|| self.damaged(name))
    }

    async fn get_sealed(&self, name: &str) -> Result<Bytes, Error> {
        let read = async { self.store.get(&name.into()).await?.bytes().await };
        read.await.map_err(|why| match why {
            object_store::Error::NotFound { .. } => Error::NotFound(format!(
                "{}/{name} is missing: restore it from a copy, or use another backup",
                self.location
            )),
            why => self.failed("read", name, why),
        })
    }

    /// The names of all objects below `folder`, in order, each with the time of its last write in
    /// milliseconds, by the store's clock.
    pub async fn list(&self, folder: &str) -> Result<Vec<(String, i64)>, Error> {
        let listed = self.store.list(Some(&folder.into()));
        let listed =
            listed.map_ok(|object| (object.location.to_string(), object.last_modified.timestamp_millis()));
        let mut names: Vec<_> = listed.try_collect().await.map_err(|why| self.failed("list", folder, why))?;
        names.sort();
        Ok(names)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.store.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(why) => Err(self.failed("delete", name, why)),
        }
    }

    /// The error for an object that is not as it was written.
    pub fn damaged(&self, name: &str) -> Error {
        Error::Damaged(format!(
            "{}/{name} is damaged: replace it with a copy, or delete it and take a new backup",
            self.location
        ))
    }

    fn failed(&self, verb: &str, name: &str, why: impl std::fmt::Display) -> Error {
        Error::FailedPrecondition(format!("cannot {verb} {}/{name}: {why}", self.location))
    }
}

type Opening = Result<Box<dyn ObjectStore>, Box<dyn std::error::Error>>;

fn open_directory(path: &str, create: bool) -> Opening {
    if create {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    std::fs::read_dir(path)?;
    Ok(Box::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)))
}

fn open_bucket(address: &str) -> Opening {
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
    if bucket.is_empty() || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        return Err(
            "s3://BUCKET/PREFIX is expected, with letters, digits, `-` and `.` in the bucket's name".into()
        );
    }
    let retry = RetryConfig { retry_timeout: RETRY_PATIENCE, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    let endpoints = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let endpoint = endpoints.iter().find_map(|key| builder.get_config_value(key));
    let allow_http = match endpoint {
        Some(url) if url.starts_with("http://") => true,
        Some(url) if !url.starts_with("https://") => {
            return Err(format!("AWS_ENDPOINT_URL is {url:?}; it must begin with https:// or http://").into());
        }
        _ => false,
    };
    Ok(Box::new(PrefixStore::new(builder.with_allow_http(allow_http).build()?, Path::parse(prefix)?)))
}

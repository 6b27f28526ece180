//! The data of etcd in a bbolt file: keys, leases and metadata.
//!
//! This module only knows how etcd stores its data: the names of buckets, the encoding of revisions, which
//! version of a key is the current one, and the checksum at the end of a saved snapshot.

use std::collections::BTreeMap;
use std::io;

use crate::kv::messages::KeyValue;
use prost::Message;
use sha2::{Digest, Sha256};

use super::{Bucket, Cursor, Database, Error, Source};

/// The bucket of all versions of all keys, by revision.
pub const KEYS: &[u8] = b"key";
/// The bucket of leases, by id.
pub const LEASES: &[u8] = b"lease";
/// The bucket of etcd's metadata.
pub const META: &[u8] = b"meta";
/// All buckets of etcd 3.7, in the order of their names.
pub const BUCKETS: [&[u8]; 10] = [
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    KEYS,
    LEASES,
    b"members",
    b"members_removed",
    META,
];
/// Size of the checksum at the end of a snapshot that was saved over the network: a sha256 of everything
/// before it.
const CHECKSUM_BYTES: u64 = 32;
/// The size of a file without a checksum is a multiple of this: it has only whole pages, which are never
/// smaller.
const PAGES_BYTES: u64 = 512;
/// Number of bytes read at once to compute the checksum.
const STEP_BYTES: usize = 1 << 20;

/// The revision of one version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision {
    /// The revision of the request.
    pub main: i64,
    /// The number of the change within the request, from 0.
    pub sub: i64,
}

impl Revision {
    /// Encodes the revision as a key of the bucket [`KEYS`]. These keys sort as revisions do. `ends` marks a
    /// version that deletes its key.
    pub fn spelled(self, ends: bool) -> Vec<u8> {
        let mark: &[u8] = if ends { b"t" } else { b"" };
        [&self.main.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), mark].concat()
    }

    /// Decodes a key of the bucket [`KEYS`]. Also returns whether the version deletes its key.
    fn parse(bytes: &[u8]) -> Option<(Revision, bool)> {
        let ends = match bytes.len() {
            17 => false,
            18 if bytes[17] == b't' => true,
            _ => return None,
        };
        let number = |place: &[u8]| place.first_chunk().map(|chunk| i64::from_be_bytes(*chunk));
        let (main, sub) = (number(&bytes[..8])?, number(&bytes[9..])?);
        (bytes[8] == b'_' && main >= 0 && sub >= 0).then_some((Revision { main, sub }, ends))
    }
}

/// A lease as etcd stores it (`leasepb.Lease`).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// Its id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Its time to live in seconds. Every keep-alive renews it.
    #[prost(int64, tag = "2")]
    pub ttl_s: i64,
    /// The remaining seconds at the last checkpoint; 0 if there was none.
    #[prost(int64, tag = "3")]
    pub remaining_s: i64,
}

/// The fields of a `KeyValue` that the index needs. Others, such as the value, are skipped.
#[derive(Clone, PartialEq, Message)]
struct KeyMetadata {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(int64, tag = "2")]
    create_revision: i64,
    #[prost(int64, tag = "6")]
    lease: i64,
}

/// The current version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Living {
    /// The revision that created the key.
    pub created: i64,
    /// The revision that wrote this version.
    pub written: Revision,
    /// The lease that the key is attached to; 0 if there is none.
    pub lease: i64,
    /// Encoded size of this version, including its key.
    pub bytes: usize,
}

/// The current keys of a file, and its last revision.
#[derive(Debug, Default)]
pub struct Index {
    /// The current versions, by key.
    pub keys: BTreeMap<Vec<u8>, Living>,
    /// The last revision of all versions, including deletions.
    pub revision: i64,
    /// Number of versions in the file.
    pub versions: u64,
}

/// An open database or snapshot of etcd.
#[derive(Debug)]
pub struct EtcdFile<S> {
    database: Database<S>,
    keys: Bucket,
    leases: Option<Bucket>,
}

impl<S: Source> EtcdFile<S> {
    /// Opens a database or a snapshot of etcd.
    ///
    /// # Errors
    /// `Foreign` if the file is not a bbolt file, or belongs to another program.
    pub fn open(source: S) -> Result<EtcdFile<S>, Error> {
        let database = Database::open(source)?;
        let Some(keys) = database.bucket(KEYS)? else {
            return Err(Error::Foreign("it has no bucket of keys, so another program made it".into()));
        };
        let leases = database.bucket(LEASES)?;
        Ok(EtcdFile { database, keys, leases })
    }

    /// Finds the current version of each key. Holds the keys in memory, as etcd does, without their values.
    /// After each version it calls `progress` with the number of versions so far.
    ///
    /// # Errors
    /// The file is damaged, or a version is not what etcd writes.
    pub fn index(&self, mut progress: impl FnMut(u64)) -> Result<Index, Error> {
        let mut index = Index::default();
        let mut cursor = self.database.walk(&self.keys);
        while let Some(entry) = cursor.next_entry()? {
            let (written, ends) =
                Revision::parse(entry.key).ok_or_else(|| unexpected_bytes("revision", entry.key))?;
            index.revision = index.revision.max(written.main);
            index.versions += 1;
            progress(index.versions);
            if entry.value.is_empty() {
                // `etcdutl snapshot restore --bump-revision` writes an empty version, only for its revision.
                continue;
            }
            let head = KeyMetadata::decode(entry.value)
                .map_err(|_| unexpected_bytes("version of a key at revision", entry.key))?;
            if head.key.is_empty() {
                return Err(unexpected_bytes("key in the version at revision", entry.key));
            }
            if ends {
                index.keys.remove(&head.key);
            } else {
                let (created, bytes) = (head.create_revision, entry.value.len());
                index.keys.insert(head.key, Living { created, written, lease: head.lease, bytes });
            }
        }
        Ok(index)
    }

    /// Returns a reader of versions.
    pub fn versions(&self) -> Versions<'_, S> {
        Versions { cursor: self.database.walk(&self.keys) }
    }

    /// Returns all leases, by id. Some may have expired since.
    ///
    /// # Errors
    /// The file is damaged, or a lease is not what etcd writes.
    pub fn leases(&self) -> Result<Vec<Lease>, Error> {
        let mut leases = Vec::new();
        let Some(bucket) = &self.leases else { return Ok(leases) };
        let mut cursor = self.database.walk(bucket);
        while let Some(entry) = cursor.next_entry()? {
            leases.push(Lease::decode(entry.value).map_err(|_| unexpected_bytes("lease", entry.key))?);
        }
        Ok(leases)
    }
}

/// Reads versions of keys by revision. Ascending revisions are fast.
pub struct Versions<'f, S> {
    cursor: Cursor<'f, S>,
}

impl<S: Source> Versions<'_, S> {
    /// Returns the version that was written at a revision.
    ///
    /// # Errors
    /// The file is damaged, or has no such version.
    pub fn read(&mut self, written: Revision) -> Result<KeyValue, Error> {
        let spelled = written.spelled(false);
        self.cursor.seek(&spelled)?;
        let entry = self.cursor.next_entry()?.filter(|entry| entry.key == spelled);
        let decoded = entry.and_then(|entry| KeyValue::decode(entry.value).ok());
        decoded.ok_or_else(|| unexpected_bytes("version at revision", &spelled))
    }
}

fn unexpected_bytes(subject: &str, bytes: &[u8]) -> Error {
    Error::Content(format!("the file has no valid {subject} {}", bytes.escape_ascii()))
}

/// The result of checking the checksum of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checksum {
    /// The file has none: the database was copied, not saved as a snapshot.
    None,
    /// The checksum is correct.
    Right,
    /// The checksum is wrong: the file is damaged or was truncated.
    Wrong,
}

/// Checks the checksum at the end of a saved snapshot. Reads the whole file, and calls `progress` with the
/// number of bytes read so far.
///
/// # Errors
/// The file cannot be read.
pub fn checksum<S: Source>(source: &S, mut progress: impl FnMut(u64)) -> io::Result<Checksum> {
    let size = source.size();
    if size % PAGES_BYTES != CHECKSUM_BYTES {
        return Ok(Checksum::None);
    }
    let content = size - CHECKSUM_BYTES;
    let (mut hash, mut at, mut step) = (Sha256::new(), 0, vec![0; STEP_BYTES]);
    while at < content {
        let length = (content - at).min(STEP_BYTES as u64);
        // At most the length of `step`.
        let bytes = &mut step[..length as usize];
        source.read_at(at, bytes)?;
        hash.update(&*bytes);
        at += length;
        progress(at);
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    source.read_at(content, &mut stored)?;
    Ok(if hash.finalize()[..] == stored { Checksum::Right } else { Checksum::Wrong })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_spelled_as_etcd_does_and_read_back() {
        let revision = Revision { main: 258, sub: 1 };
        assert_eq!(revision.spelled(false), b"\0\0\0\0\0\0\x01\x02_\0\0\0\0\0\0\0\x01");
        assert_eq!(Revision::parse(&revision.spelled(false)), Some((revision, false)));
        assert_eq!(Revision::parse(&revision.spelled(true)), Some((revision, true)));
        for odd in [&b""[..], b"\0\0\0\0\0\0\x01\x02-\0\0\0\0\0\0\0\x01", &[0xff; 17], &[b'_'; 19]] {
            assert_eq!(Revision::parse(odd), None, "{odd:?}");
        }
    }
}

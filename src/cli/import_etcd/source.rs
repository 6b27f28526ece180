//! The data to import: sorted keys, the positions of their values, and leases.
//!
//! Keys are in memory, as in etcd. Values stay in a file until they are needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use crate::kv::messages::KeyValue;
use anyhow::{Context, bail};
use prost::Message;

use super::bar;
use crate::bbolt::Source as _;
use crate::bbolt::etcd::{Checksum, EtcdFile, Revision, Versions, checksum};

pub struct ImportData {
    /// The revision of etcd at which the data was read.
    pub revision: i64,
    /// The keys, in ascending order.
    pub keys: Vec<Key>,
    /// The times to live of the leases, by id.
    pub leases: BTreeMap<u64, Duration>,
    /// Number of keys that are left out, because their lease ended while etcd was read.
    pub ended: usize,
    /// Number of keys that are imported without their lease, which etcd no longer had.
    pub unleased: usize,
    values: Values,
}

/// A key, and the position of its value.
#[derive(Debug)]
pub struct Key {
    pub key: Vec<u8>,
    /// The revision that created it.
    pub created: i64,
    /// Its lease; 0 if there is none.
    pub lease: u64,
    /// Encoded size of the key-value: slightly more than key and value.
    pub bytes: usize,
    place: ValueLocation,
}

#[derive(Clone, Copy, Debug)]
enum ValueLocation {
    Version(Revision),
    Spooled { offset: u64 },
}

enum Values {
    File(EtcdFile<File>),
    /// Consecutive encoded key-values, in an unnamed temporary file.
    Spool(File),
}

impl Key {
    /// Creates a key whose encoded key-value has `bytes` bytes at `offset` of a spool.
    pub fn spooled(key: Vec<u8>, (created, lease): (i64, u64), (offset, bytes): (u64, usize)) -> Key {
        Key { key, created, lease, bytes, place: ValueLocation::Spooled { offset } }
    }
}

impl ImportData {
    /// Reads a snapshot or a database file.
    pub fn of_file(path: &Path) -> anyhow::Result<ImportData> {
        let file = File::open(path).context("it cannot be opened")?;
        if !file.metadata()?.is_file() {
            bail!("it is not a file; a database of etcd is in its data directory, at member/snap/db");
        }
        // Checks the type of the file first: the checksum of another type takes long and means nothing.
        let etcd = EtcdFile::open(file.try_clone()?)?;
        let progress = bar(usize::try_from(file.size())?, "bytes", "checking the checksum")?;
        let found = checksum(&file, |bytes| progress.set_position(bytes))?;
        progress.finish_and_clear();
        if found == Checksum::Wrong {
            bail!("its checksum is wrong: the snapshot is damaged or truncated; save it again");
        }
        let progress = bar(0, "versions", "finding the current keys")?;
        let index = etcd.index(|versions| progress.set_position(versions))?;
        progress.finish_and_clear();
        let mut leases = BTreeMap::new();
        for lease in etcd.leases()? {
            // An id is the same 64 bits on both sides.
            leases.insert(lease.id as u64, granted(lease.id, lease.ttl_s)?);
        }
        let mut unleased = 0;
        let mut keys = Vec::with_capacity(index.keys.len());
        for (key, living) in index.keys {
            let mut lease = living.lease as u64;
            if lease != 0 && !leases.contains_key(&lease) {
                (lease, unleased) = (0, unleased + 1);
            }
            let (created, bytes, place) =
                (living.created, living.bytes, ValueLocation::Version(living.written));
            keys.push(Key { key, created, lease, bytes, place });
        }
        let revision = index.revision;
        Ok(ImportData { revision, keys, leases, ended: 0, unleased, values: Values::File(etcd) })
    }

    /// Creates a source from the data of a running etcd. Leaves out keys whose lease is not in `leases`: they
    /// were deleted with it.
    pub fn of_spool(
        revision: i64,
        mut keys: Vec<Key>,
        leases: BTreeMap<u64, Duration>,
        spool: File,
    ) -> ImportData {
        let all = keys.len();
        keys.retain(|key| key.lease == 0 || leases.contains_key(&key.lease));
        let ended = all - keys.len();
        ImportData { revision, keys, leases, ended, unleased: 0, values: Values::Spool(spool) }
    }

    /// Returns the positions of the keys, in the order in which etcd created them. Keys of one request are
    /// sorted by name.
    pub fn in_order_of_creation(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.keys.len()).collect();
        order.sort_by_key(|&place| (self.keys[place].created, place));
        order
    }

    pub fn reader(&self) -> ValueReader<'_> {
        match &self.values {
            Values::File(file) => ValueReader::Versions(file.versions()),
            Values::Spool(file) => ValueReader::Spool(file),
        }
    }
}

/// Returns the time to live of a lease of etcd, after checking it.
pub fn granted(id: i64, seconds: i64) -> anyhow::Result<Duration> {
    match u64::try_from(seconds) {
        Ok(seconds) if seconds > 0 && id != 0 => Ok(Duration::from_secs(seconds)),
        _ => bail!("etcd has an invalid lease {id:016x}, with a time to live of {seconds} seconds"),
    }
}

/// Reads values of keys. Ascending revisions are fast.
pub enum ValueReader<'s> {
    Versions(Versions<'s, File>),
    Spool(&'s File),
}

impl ValueReader<'_> {
    pub fn value(&mut self, key: &Key) -> anyhow::Result<Vec<u8>> {
        let pair = match (self, key.place) {
            (ValueReader::Versions(versions), ValueLocation::Version(revision)) => versions.read(revision)?,
            (ValueReader::Spool(file), ValueLocation::Spooled { offset }) => {
                let mut bytes = vec![0; key.bytes];
                file.read_exact_at(&mut bytes, offset).context("cannot read the temporary file of values")?;
                KeyValue::decode(&*bytes).context("the temporary file of values is damaged")?
            }
            (ValueReader::Versions(_), ValueLocation::Spooled { .. })
            | (ValueReader::Spool(_), ValueLocation::Version(_)) => {
                unreachable!("the keys and the reader of a source are of the same kind")
            }
        };
        if pair.key != key.key {
            bail!("etcd has another key where \"{}\" should be", key.key.escape_ascii());
        }
        Ok(pair.value)
    }
}

//! Writes a database that etcd accepts as a snapshot of its own.
//!
//! etcd stores versions of keys in the order of revisions, but callers usually have them in the order of
//! keys. So versions are first written to a spool file, and copied in order at the end: only their positions
//! are in memory. Promises: `etcdutl snapshot restore` accepts the database. The restored etcd begins at the
//! revision of the snapshot and has its keys and leases, without older versions.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::FileExt;

use prost::Message;

use super::etcd::{BUCKETS, KEYS, LEASES, Lease, META, Revision};
use super::{Error, Writer};

/// Size of the buffer for the spool file.
const SPOOL_BYTES: usize = 1 << 20;

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct About<'a> {
    /// The revision of the snapshot. Older ones are marked as compacted.
    pub revision: i64,
    /// The position in the log. Like the term, it is never 0 in an etcd that has started.
    pub index: u64,
    /// The Raft term of that position.
    pub term: u64,
    /// The version of etcd whose schema this is, such as `3.6.0`. Older versions do not start with it. The
    /// members of the new cluster agree on the cluster's version themselves.
    pub version: &'a str,
    /// The leases, by id.
    pub leases: &'a [Lease],
}

/// Collects versions of keys for a snapshot.
pub struct Snapshot {
    spool: BufWriter<File>,
    bytes: u64,
    places: Vec<SpoolPosition>,
}

/// The position of a version in the spool file.
struct SpoolPosition {
    revision: i64,
    offset: u64,
    length: usize,
}

impl Snapshot {
    /// Creates a snapshot that stores versions in `spool`, an empty file that can be read and written.
    pub fn new(spool: File) -> Snapshot {
        Snapshot { spool: BufWriter::with_capacity(SPOOL_BYTES, spool), bytes: 0, places: Vec::new() }
    }

    /// Adds the current version of a key: an encoded `KeyValue`, and the revision that wrote it. Revisions
    /// may come in any order. Versions of one revision become its changes in the order in which they are
    /// added.
    ///
    /// # Errors
    /// The spool cannot be written.
    pub fn add(&mut self, revision: i64, version: &[u8]) -> io::Result<()> {
        self.spool.write_all(version)?;
        self.places.push(SpoolPosition { revision, offset: self.bytes, length: version.len() });
        self.bytes += version.len() as u64;
        Ok(())
    }

    /// Writes the database to the beginning of `out`.
    ///
    /// # Errors
    /// `Io` if either file fails; `Unfit` if leases are not in the order of their ids.
    pub fn write<W: Write + Seek>(self, out: W, about: &About<'_>) -> Result<W, Error> {
        let spool = self.spool.into_inner().map_err(|e| spool_failed(e.into_error()))?;
        let mut places = self.places;
        places.sort_by_key(|place| place.revision);
        let mut writer = Writer::new(out)?;
        for name in BUCKETS {
            writer.bucket(name)?;
            match name {
                KEYS => write_versions(&mut writer, &spool, &places)?,
                LEASES => write_leases(&mut writer, about.leases)?,
                META => write_meta(&mut writer, about)?,
                _ => {}
            }
        }
        writer.finish()
    }
}

fn spool_failed(source: io::Error) -> Error {
    Error::Content(format!("the spool file failed: {source}"))
}

fn write_versions<W: Write + Seek>(
    writer: &mut Writer<W>,
    spool: &File,
    places: &[SpoolPosition],
) -> Result<(), Error> {
    let mut at = Revision { main: -1, sub: 0 };
    let mut version = Vec::new();
    for place in places {
        let sub = if place.revision == at.main { at.sub + 1 } else { 0 };
        at = Revision { main: place.revision, sub };
        version.resize(place.length, 0);
        spool.read_exact_at(&mut version, place.offset).map_err(spool_failed)?;
        writer.put(&at.spelled(false), &version)?;
    }
    Ok(())
}

fn write_leases<W: Write + Seek>(writer: &mut Writer<W>, leases: &[Lease]) -> Result<(), Error> {
    leases.iter().try_for_each(|lease| writer.put(&lease.id.to_be_bytes(), &lease.encode_to_vec()))
}

/// Writes etcd's metadata, in the order of the names.
fn write_meta<W: Write + Seek>(writer: &mut Writer<W>, about: &About<'_>) -> Result<(), Error> {
    let compacted = Revision { main: about.revision, sub: 0 }.spelled(false);
    writer.put(b"consistent_index", &about.index.to_be_bytes())?;
    writer.put(b"finishedCompactRev", &compacted)?;
    writer.put(b"scheduledCompactRev", &compacted)?;
    writer.put(b"storageVersion", about.version.as_bytes())?;
    writer.put(b"term", &about.term.to_be_bytes())
}

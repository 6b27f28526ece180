//! Snapshot files of machines, in one format for both kinds: the host's rows, then the guest's data.
//!
//! Promises: a snapshot exists completely or not at all; each block has a checksum that is verified before
//! its bytes are used, and the whole file has another, so that a missing part is noticed, too; errors name
//! the damaged file. Must never return bytes of a block whose checksum does not match.
//!
//! # Format
//! `snapshots/<group>-<index>.snap`: 8 bytes of magic, then blocks. A block: length of its payload (4 bytes,
//! little-endian), crc32 over section and payload (4 bytes), section (1 byte), payload. Sections come in this
//! order:
//! 1. header: one block, a protobuf message, which includes the machine's applied state
//! 2. rows: a stream, cut into blocks of up to 1 MiB, each compressed with zstd. A row: table (1 byte),
//!    length of the key, length of the value (4 bytes each, little-endian), key, value
//! 3. guest: the data that the guest wrote, cut and compressed in the same way
//! 4. end: one block, the blake3 of everything before it
//!
//! Nothing follows. While a snapshot is sent between nodes, its file has another extension; see `staged`.

mod install;
mod read;
mod staged;
mod write;

use std::path::{Path, PathBuf};

use prost::Message;

pub use self::install::install;
pub use self::read::{GuestSource, SnapshotReader};
pub use self::staged::Staging;
pub use self::write::{GuestSink, SealedSnapshot, SnapshotWriter};
use super::atomic_file::{io_fault, make_directory, remove_leftovers, sync_directory};
use super::gradual_delete;
use super::log::MembershipRow;
use super::state::StateSnapshot;
use crate::entry::Membership;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, Term};
use crate::machine::batch::AppliedState;

/// Extension of snapshots from which a machine can be restored.
const IN_FORCE: &str = "snap";
const MAGIC: [u8; 8] = *b"shsnap\x00\x01";
/// Version of the format after the magic. Raised with every change that older versions cannot read.
const FORMAT: u32 = 1;
/// Size limit of a block before compression.
const BLOCK_BYTES: usize = 1 << 20;
/// Size limit of a block's payload, with room for data that zstd makes longer.
const PAYLOAD_BYTES_MAX: usize = BLOCK_BYTES + BLOCK_BYTES / 64;
/// Size limit of a row's key, and of its value: far more than a machine may write, far less than fits in
/// memory.
const ROW_PART_BYTES_MAX: usize = 64 << 20;
/// A node that sends a snapshot under load has little processor time for it, and zstd's own default would
/// take most of that.
const COMPRESSION_LEVEL: i32 = 1;
/// For blocks that hardly shrink, such as compressed or encrypted values: hardly slower than a copy.
const COMPRESSION_LEVEL_MIN: i32 = -50;
/// The beginning of a block, which tells whether the rest shrinks.
const SAMPLE_BYTES: usize = 32 << 10;

/// The part of a snapshot that a block belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
enum Section {
    Header = 1,
    Rows = 2,
    Guest = 3,
    End = 4,
}

impl Section {
    fn read(byte: u8) -> Option<Section> {
        [Section::Header, Section::Rows, Section::Guest, Section::End].into_iter().find(|&s| s as u8 == byte)
    }
}

/// The kind of machine that a snapshot is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// All state is in the rows.
    Stored,
    /// The guest writes its own state, after the rows.
    Resident,
}

/// Describes the machine and the log position that a snapshot is of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The machine's group.
    pub group: GroupId,
    /// The kind of machine.
    pub kind: Kind,
    /// The machine's applied state.
    pub head: AppliedState,
    /// The term of the entry at the applied index.
    pub term: Term,
    /// The group's members at that index.
    pub membership: Membership,
    /// The rules that the machine runs under, as its record names them; empty if the state does not depend on
    /// them.
    pub engine: String,
}

/// The stored form of [`Header`].
#[derive(Clone, PartialEq, Message)]
struct HeaderRow {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    group: u64,
    #[prost(bool, tag = "3")]
    resident: bool,
    #[prost(bytes = "vec", tag = "4")]
    head: Vec<u8>,
    #[prost(uint64, tag = "5")]
    term: u64,
    #[prost(message, required, tag = "6")]
    membership: MembershipRow,
    #[prost(string, tag = "7")]
    engine: String,
    /// Whether a guest has restored the file before it took effect. Releases up to 0.5.0 ignore this.
    #[prost(bool, tag = "8")]
    is_proved: bool,
}

impl Header {
    fn encode(&self, is_proved: bool) -> Vec<u8> {
        HeaderRow {
            format: FORMAT,
            group: self.group.0,
            resident: self.kind == Kind::Resident,
            head: self.head.encode(),
            term: self.term.0,
            membership: MembershipRow::new(self.head.index, &self.membership),
            engine: self.engine.clone(),
            is_proved,
        }
        .encode_to_vec()
    }

    /// Decodes a header, or returns what is wrong with it.
    fn decode(bytes: &[u8]) -> Result<Header, String> {
        let row = HeaderRow::decode(bytes).map_err(|e| format!("its header does not decode: {e}"))?;
        if row.format > FORMAT {
            return Err(format!(
                "it has format {}, and this version knows formats up to {FORMAT}",
                row.format
            ));
        }
        Ok(Header {
            group: GroupId(row.group),
            kind: if row.resident { Kind::Resident } else { Kind::Stored },
            head: AppliedState::decode(&row.head).map_err(|fault| fault.to_string())?,
            term: Term(row.term),
            membership: row.membership.read().1,
            engine: row.engine,
        })
    }
}

/// The snapshots of a node.
pub struct Snapshots {
    directory: PathBuf,
}

impl Snapshots {
    /// Opens the snapshots in `directory`, and creates it if it does not exist. Files that a crash left
    /// incomplete are removed.
    pub fn open(directory: &Path) -> Result<Snapshots, Fault> {
        let prepared = make_directory(directory).and_then(|()| remove_leftovers(directory));
        prepared.map_err(|e| io_fault("preparing", directory, &e))?;
        let snapshots = Snapshots { directory: directory.to_owned() };
        snapshots.drop_all_outgoing()?;
        Ok(snapshots)
    }

    /// Creates a snapshot. A group may have only one in progress.
    pub fn create(&self, header: &Header) -> Result<SnapshotWriter, Fault> {
        SnapshotWriter::create(&self.directory, self.path(header.group, header.head.index), header, false)
    }

    /// The same for a snapshot that the caller lets a guest restore, before anything relies on it.
    pub fn create_proved(&self, header: &Header) -> Result<SnapshotWriter, Fault> {
        SnapshotWriter::create(&self.directory, self.path(header.group, header.head.index), header, true)
    }

    /// Opens the snapshot of `group` at `index`.
    ///
    /// # Errors
    /// `NotFound` if there is no such snapshot; `Damaged` if its beginning cannot be read.
    pub fn read(&self, group: GroupId, index: Index) -> Result<SnapshotReader, Error> {
        let reader = SnapshotReader::open(&self.path(group, index))?;
        let header = reader.header();
        if (header.group, header.head.index) != (group, index) {
            return Err(Error::Damaged(format!(
                "the snapshot file {} is of group {} at index {}: it was renamed; remove it",
                self.path(group, index).display(),
                header.group,
                header.head.index
            )));
        }
        Ok(reader)
    }

    /// The indexes of the snapshots of `group`, the latest last.
    pub fn list(&self, group: GroupId) -> Result<Vec<Index>, Fault> {
        let mut all = self.list_all()?;
        all.retain(|&(found, _)| found == group);
        Ok(all.into_iter().map(|(_, index)| index).collect())
    }

    /// Groups and indexes of all snapshots, in order.
    pub fn list_all(&self) -> Result<Vec<(GroupId, Index)>, Fault> {
        self.files(IN_FORCE)
    }

    /// Groups and indexes of the files with the extension `ending`, in order.
    fn files(&self, ending: &str) -> Result<Vec<(GroupId, Index)>, Fault> {
        let failed = |e| io_fault("listing", &self.directory, &e);
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.directory).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            let parts =
                name.to_str().and_then(|name| name.strip_suffix(ending)?.strip_suffix('.')?.split_once('-'));
            if let Some((group, index)) = parts
                && let (Ok(group), Ok(index)) = (group.parse(), index.parse())
            {
                found.push((GroupId(group), Index(index)));
            }
        }
        found.sort();
        Ok(found)
    }

    /// The size of the snapshot of `group` at `index`; 0 if there is none.
    pub fn file_bytes(&self, group: GroupId, index: Index) -> u64 {
        self.path(group, index).metadata().map_or(0, |file| file.len())
    }

    /// Reads the checksums of a machine's latest snapshot. Returns its size, or 0 if there is none.
    pub fn verify_latest(&self, group: GroupId) -> Result<u64, Error> {
        let Some(index) = self.latest(group)? else { return Ok(0) };
        match self.read(group, index).and_then(|reader| reader.verify()) {
            // A later snapshot may have replaced it meanwhile.
            Err(why) if self.latest(group)? == Some(index) => Err(why),
            _ => Ok(self.file_bytes(group, index)),
        }
    }

    /// The latest snapshot of `group`.
    pub fn latest(&self, group: GroupId) -> Result<Option<Index>, Fault> {
        Ok(self.list(group)?.pop())
    }

    /// Removes the snapshots of `group` before the one at `keep`.
    pub fn remove_before(&self, group: GroupId, keep: Index) -> Result<(), Fault> {
        self.remove(group, |index| index < keep)
    }

    /// Removes all snapshots of `group`.
    pub fn remove_all(&self, group: GroupId) -> Result<(), Fault> {
        self.remove(group, |_| true)
    }

    fn remove(&self, group: GroupId, which: impl Fn(Index) -> bool) -> Result<(), Fault> {
        let failed = |e| io_fault("removing a snapshot from", &self.directory, &e);
        let mut removed = false;
        for index in self.list(group)? {
            if which(index) {
                match gradual_delete::remove(&self.path(group, index)) {
                    // The snapshotter and the removal of the machine may delete the same file.
                    Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                    result => result.map_err(failed)?,
                }
                removed = true;
            }
        }
        if removed { sync_directory(&self.directory).map_err(failed) } else { Ok(()) }
    }

    fn path(&self, group: GroupId, index: Index) -> PathBuf {
        self.path_of(group, index, IN_FORCE)
    }

    fn path_of(&self, group: GroupId, index: Index, ending: &str) -> PathBuf {
        self.directory.join(format!("{group}-{index}.{ending}"))
    }
}

/// Writes a machine's rows from `state` into a snapshot. For a stored machine this is everything; the guest
/// of a resident machine writes its part afterwards.
pub fn write_rows(writer: &mut SnapshotWriter, state: &StateSnapshot) -> Result<(), Fault> {
    state.rows(&mut |table, key, value| writer.put(table, key, value))
}

#[cfg(test)]
mod tests;

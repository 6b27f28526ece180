//! Snapshots that are sent between nodes.
//!
//! One that is sent is a file of its own (`.out`), so that nothing else removes it. One that is received is
//! staged (`.staged`): complete, verified and durable, but not active until the group's log begins after it.
//! Then it becomes a regular snapshot.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::write::block_front;
use super::{Header, Section, SnapshotReader, SnapshotWriter, Snapshots};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::storage::atomic_file::{NewFile, io_fault, sync_directory};
use crate::storage::gradual_delete;
use crate::storage::writeback::DueParts;

const OUTGOING: &str = "out";
const STAGED: &str = "staged";

/// A snapshot that is being received. Dropping it before [`finish`](Staging::finish) removes the file.
pub struct Staging {
    file: NewFile,
    path: PathBuf,
    group: GroupId,
    index: Index,
    pub(super) sum: FileSum,
}

/// Checks the checksum at the end of a snapshot while its bytes arrive.
#[derive(Default)]
pub(super) struct FileSum {
    /// Checksum of all bytes before `end`.
    sum: blake3::Hasher,
    /// The last bytes so far: as many as the last block has.
    end: Vec<u8>,
}

/// The length of the last block, which contains the checksum of everything before it.
pub(super) const END_BYTES: usize = 9 + blake3::OUT_LEN;

impl FileSum {
    fn update(&mut self, bytes: &[u8]) {
        let (before, last) = bytes.split_at(bytes.len().saturating_sub(END_BYTES));
        if !before.is_empty() {
            self.sum.update(&self.end).update(before);
            self.end.clear();
        }
        self.end.extend_from_slice(last);
        let passed = self.end.len().saturating_sub(END_BYTES);
        self.sum.update(&self.end[..passed]);
        self.end.drain(..passed);
    }

    /// Whether the bytes so far are a whole snapshot.
    pub(super) fn is_whole(&self) -> bool {
        let sum = self.sum.finalize();
        self.end == [&block_front(Section::End, sum.as_bytes())[..], sum.as_bytes()].concat()
    }
}

impl Staging {
    /// The group and index of the snapshot.
    pub fn of(&self) -> (GroupId, Index) {
        (self.group, self.index)
    }

    /// The number of bytes received so far: the offset at which to resume.
    pub fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Adds the next piece. Returns the parts of the file that the caller must have written to the disk,
    /// which may take a while.
    pub fn append(&mut self, piece: &[u8]) -> Result<Option<(File, DueParts)>, Fault> {
        self.sum.update(piece);
        let written = self.file.write_all(piece).and_then(|()| self.file.due_parts());
        written.map_err(|e| io_fault("writing", &self.path, &e))
    }

    /// Makes the snapshot durable. Its bytes were checked as they arrived, and each block is checked again
    /// when it is read.
    ///
    /// # Errors
    /// `Damaged` if a checksum does not match, or if the snapshot is of another group or index: then nothing
    /// is staged.
    pub fn finish(self) -> Result<Header, Error> {
        let Staging { file, path, group, index, sum } = self;
        file.persist(&path).map_err(|e| io_fault("writing", &path, &e))?;
        let read = SnapshotReader::open(&path).and_then(|reader| {
            let header = reader.header().clone();
            if !sum.is_whole() {
                // Finds the damage, for the error.
                reader.verify()?;
            }
            if (header.group, header.head.index) != (group, index) {
                return Err(Error::Damaged(format!(
                    "a snapshot of group {group} at index {index} was requested, and one of group {} at \
                     index {} was received",
                    header.group, header.head.index
                )));
            }
            Ok(header)
        });
        if read.is_err() {
            remove(&path)?;
        }
        read
    }
}

impl Snapshots {
    /// Begins to receive a snapshot. A group may have only one in progress.
    pub fn begin_staging(&self, group: GroupId, index: Index) -> Result<Staging, Fault> {
        let path = self.path_of(group, index, STAGED);
        let file = NewFile::create(&self.directory, &format!("{STAGED}-{group}-{index}"));
        let file = file.map_err(|e| io_fault("making", &path, &e))?;
        Ok(Staging { file, path, group, index, sum: FileSum::default() })
    }

    /// Groups and indexes of all staged snapshots.
    pub fn staged(&self) -> Result<Vec<(GroupId, Index)>, Fault> {
        self.files(STAGED)
    }

    /// Turns a staged snapshot into a regular one, durably, once the group's log begins after it. Does
    /// nothing if it already is one.
    pub fn activate_staged(&self, group: GroupId, index: Index) -> Result<(), Fault> {
        let (staged, path) = (self.path_of(group, index, STAGED), self.path(group, index));
        let renamed = match std::fs::rename(&staged, &path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && path.exists() => Ok(()),
            renamed => renamed.and_then(|()| sync_directory(&self.directory)),
        };
        renamed.map_err(|e| io_fault("renaming", &staged, &e))
    }

    /// Drops a staged snapshot that is not needed.
    pub fn drop_staged(&self, group: GroupId, index: Index) -> Result<(), Fault> {
        remove(&self.path_of(group, index, STAGED))
    }

    /// Drops all staged snapshots of a group.
    pub fn drop_all_staged(&self, group: GroupId) -> Result<(), Fault> {
        let staged = self.staged()?.into_iter().filter(|(other, _)| *other == group);
        staged.into_iter().try_for_each(|(group, index)| self.drop_staged(group, index))
    }

    /// Creates a snapshot that is only meant to be sent.
    pub fn create_outgoing(&self, header: &Header) -> Result<SnapshotWriter, Fault> {
        let path = self.path_of(header.group, header.head.index, OUTGOING);
        SnapshotWriter::create(&self.directory, path, header, false)
    }

    /// Prepares an existing snapshot for sending, independently of its later removal here.
    pub fn copy_outgoing(&self, group: GroupId, index: Index) -> Result<(), Fault> {
        let (path, out) = (self.path(group, index), self.path_of(group, index, OUTGOING));
        match std::fs::hard_link(&path, &out) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked.map_err(|e| io_fault("linking", &out, &e)),
        }
    }

    /// Opens a snapshot for sending.
    ///
    /// # Errors
    /// `NotFound` if there is none: the transfer was given up.
    pub fn open_outgoing(&self, group: GroupId, index: Index) -> Result<File, Error> {
        let path = self.path_of(group, index, OUTGOING);
        match gradual_delete::open(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Err(Error::NotFound(format!(
                "this node is not sending a snapshot of group {group} at index {index}"
            ))),
            opened => opened.map_err(|e| io_fault("reading", &path, &e).into()),
        }
    }

    /// Drops the file of a snapshot whose transfer has ended.
    pub fn drop_outgoing(&self, group: GroupId, index: Index) -> Result<(), Fault> {
        remove(&self.path_of(group, index, OUTGOING))
    }

    /// Drops snapshots that were being sent when the node stopped. Their receivers ask again.
    pub(super) fn drop_all_outgoing(&self) -> Result<(), Fault> {
        self.files(OUTGOING)?.into_iter().try_for_each(|(group, index)| self.drop_outgoing(group, index))
    }
}

fn remove(path: &Path) -> Result<(), Fault> {
    match gradual_delete::remove(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|e| io_fault("removing", path, &e)),
    }
}

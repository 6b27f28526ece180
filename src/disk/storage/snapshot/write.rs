//! Writes snapshots: the bytes of one section after another, cut into blocks.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{
    BLOCK_BYTES, COMPRESSION_LEVEL, COMPRESSION_LEVEL_MIN, Header, MAGIC, ROW_PART_BYTES_MAX, SAMPLE_BYTES,
    Section, SnapshotReader,
};
use crate::error::{Error, Fault};
use crate::machine::view::Table;
use crate::storage::atomic_file::{NewFile, io_fault};

/// A snapshot being written. Dropping it before [`finish`](SnapshotWriter::finish) removes the file.
pub struct SnapshotWriter {
    name: PathBuf,
    blocks: Arc<Mutex<Option<Blocks>>>,
}

/// A whole snapshot that has not taken effect. Dropping it removes the file.
pub struct SealedSnapshot {
    name: PathBuf,
    file: NewFile,
}

/// Receives the state that a resident guest writes. Must not be used after the snapshot is finished.
pub struct GuestSink {
    blocks: Arc<Mutex<Option<Blocks>>>,
}

struct Blocks {
    file: NewFile,
    /// Checksum of all bytes written so far.
    sum: blake3::Hasher,
    section: Section,
    gathered: Vec<u8>,
}

impl SnapshotWriter {
    pub(super) fn create(
        directory: &Path,
        name: PathBuf,
        header: &Header,
        is_proved: bool,
    ) -> Result<SnapshotWriter, Fault> {
        let label = format!("snapshot-{}-{}", header.group, header.head.index);
        let begun = NewFile::create(directory, &label)
            .and_then(|file| Blocks::begin(file, &header.encode(is_proved)));
        let blocks = begun.map_err(|e| io_fault("writing the snapshot", &name, &e))?;
        Ok(SnapshotWriter { name, blocks: Arc::new(Mutex::new(Some(blocks))) })
    }

    /// Adds a row. Rows must come in the order of the tables, and of the keys in each table, and before the
    /// guest's data.
    pub fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), Fault> {
        if key.len().max(value.len()) > ROW_PART_BYTES_MAX {
            return Err(Fault::new(format!(
                "a row of {table:?} has a key of {} and a value of {} bytes; the limit for each is \
                 {ROW_PART_BYTES_MAX} in a snapshot",
                key.len(),
                value.len()
            )));
        }
        let mut blocks = self.blocks.lock();
        let blocks =
            blocks.as_mut().ok_or_else(|| io_fault("writing the snapshot", &self.name, &failed_before()))?;
        let mut front = [0; 9];
        front[0] = table as u8;
        front[1..5].copy_from_slice(&(key.len() as u32).to_le_bytes());
        front[5..].copy_from_slice(&(value.len() as u32).to_le_bytes());
        let added = [&front, key, value].into_iter().try_for_each(|part| blocks.add(Section::Rows, part));
        added.map_err(|e| io_fault("writing the snapshot", &self.name, &e))
    }

    /// The writer for a resident guest's state.
    pub fn guest(&self) -> GuestSink {
        GuestSink { blocks: self.blocks.clone() }
    }

    /// Makes the snapshot durable under its name.
    pub fn finish(self) -> Result<(), Fault> {
        self.seal()?.adopt()
    }

    /// Ends the file, so that it can be read before it takes effect.
    pub fn seal(self) -> Result<SealedSnapshot, Fault> {
        let blocks = self.blocks.lock().take();
        let file = blocks.ok_or_else(failed_before).and_then(Blocks::end);
        let file = file.map_err(|e| io_fault("writing the snapshot", &self.name, &e))?;
        Ok(SealedSnapshot { name: self.name, file })
    }
}

impl SealedSnapshot {
    pub fn read(&self) -> Result<SnapshotReader, Error> {
        SnapshotReader::open(self.file.path())
    }

    /// Makes the snapshot durable under its name.
    pub fn adopt(self) -> Result<(), Fault> {
        self.file.persist(&self.name).map_err(|e| io_fault("writing the snapshot", &self.name, &e))
    }
}

impl Write for GuestSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut blocks = self.blocks.lock();
        let written = blocks.as_mut().ok_or_else(failed_before)?.add(Section::Guest, bytes);
        if written.is_err() {
            // Without the bytes of a failed write, the snapshot would have a gap.
            *blocks = None;
        }
        written.map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        // The whole file is synced when the snapshot is finished.
        Ok(())
    }
}

impl Blocks {
    fn begin(file: NewFile, header: &[u8]) -> io::Result<Blocks> {
        let mut blocks =
            Blocks { file, sum: blake3::Hasher::new(), section: Section::Header, gathered: Vec::new() };
        blocks.append(&MAGIC)?;
        blocks.append_block(Section::Header, header)?;
        Ok(blocks)
    }

    fn add(&mut self, section: Section, mut bytes: &[u8]) -> io::Result<()> {
        if section < self.section {
            return Err(io::Error::other("rows must come before the guest's data"));
        }
        if section > self.section {
            self.close_block()?;
            self.section = section;
        }
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(BLOCK_BYTES - self.gathered.len()));
            self.gathered.extend_from_slice(now);
            if self.gathered.len() == BLOCK_BYTES {
                self.close_block()?;
            }
            bytes = later;
        }
        Ok(())
    }

    fn close_block(&mut self) -> io::Result<()> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        let payload = compress(&self.gathered)?;
        self.gathered.clear();
        self.append_block(self.section, &payload)
    }

    fn end(mut self) -> io::Result<NewFile> {
        self.close_block()?;
        let sum = self.sum.finalize();
        self.append_block(Section::End, sum.as_bytes())?;
        Ok(self.file)
    }

    fn append_block(&mut self, section: Section, payload: &[u8]) -> io::Result<()> {
        self.append(&block_front(section, payload))?;
        self.append(payload)?;
        match self.file.due_parts()? {
            Some((file, due)) => due.write(&file),
            None => Ok(()),
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.file.write_all(bytes)
    }
}

fn compress(block: &[u8]) -> io::Result<Vec<u8>> {
    let sample = &block[..block.len().min(SAMPLE_BYTES)];
    let shrinks = zstd::bulk::compress(sample, COMPRESSION_LEVEL)?.len() < sample.len() / 16 * 15;
    zstd::bulk::compress(block, if shrinks { COMPRESSION_LEVEL } else { COMPRESSION_LEVEL_MIN })
}

/// The bytes before the payload of a block.
pub(super) fn block_front(section: Section, payload: &[u8]) -> [u8; 9] {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&[section as u8]);
    sum.update(payload);
    let mut front = [0; 9];
    front[..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    front[4..8].copy_from_slice(&sum.finalize().to_le_bytes());
    front[8] = section as u8;
    front
}

fn failed_before() -> io::Error {
    io::Error::other("an earlier write failed, or the snapshot is finished")
}

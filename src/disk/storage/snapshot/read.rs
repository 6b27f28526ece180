//! Reads snapshots: checks every block before its bytes are used, and the whole file at its end.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use prost::Message;

use super::{BLOCK_BYTES, Header, HeaderRow, MAGIC, PAYLOAD_BYTES_MAX, ROW_PART_BYTES_MAX, Section};
use crate::error::Error;
use crate::machine::view::Table;
use crate::storage::atomic_file::io_fault;
use crate::storage::gradual_delete;
use crate::storage::state::RowVisitor;

/// A snapshot being read.
pub struct SnapshotReader {
    header: Header,
    is_proved: bool,
    blocks: Blocks,
}

/// The state that a resident guest wrote.
pub struct GuestSource {
    blocks: Blocks,
}

/// The blocks of a file, read and checked one after another.
struct Blocks {
    path: PathBuf,
    file: BufReader<File>,
    /// Checksum of all bytes read so far.
    sum: blake3::Hasher,
    /// The section that `block` belongs to.
    section: Section,
    block: Vec<u8>,
    /// The bytes of `block` that were read.
    read: usize,
}

impl SnapshotReader {
    pub(super) fn open(path: &Path) -> Result<SnapshotReader, Error> {
        let file = match gradual_delete::open(path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                return Err(Error::NotFound(format!("there is no snapshot {}", path.display())));
            }
            Err(e) => return Err(io_fault("reading", path, &e).into()),
        };
        let mut blocks = Blocks {
            path: path.to_owned(),
            file: BufReader::with_capacity(256 << 10, file),
            sum: blake3::Hasher::new(),
            section: Section::Header,
            block: Vec::new(),
            read: 0,
        };
        let header = blocks.begin()?;
        let is_proved = HeaderRow::decode(&blocks.block[..]).is_ok_and(|row| row.is_proved);
        Ok(SnapshotReader { header, is_proved, blocks })
    }

    /// The snapshot's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Whether a guest has restored it before it took effect.
    pub fn is_proved(&self) -> bool {
        self.is_proved
    }

    /// The path of the file.
    pub fn path(&self) -> &Path {
        &self.blocks.path
    }

    /// Visits the rows in the order of the tables, and of the keys in each table.
    pub fn rows(&mut self, visit: &mut RowVisitor) -> Result<(), Error> {
        let (mut key, mut value) = (Vec::new(), Vec::new());
        let (mut last_table, mut last_key) = (None, Vec::new());
        let mut front = [0; 9];
        while self.blocks.more_of(Section::Rows)? {
            self.blocks.fill(Section::Rows, &mut front)?;
            let [table, k0, k1, k2, k3, v0, v1, v2, v3] = front;
            let table = Table::ALL.into_iter().find(|&known| known as u8 == table);
            let table = table.ok_or_else(|| self.blocks.damaged("a row is of an unknown table"))?;
            let (key_bytes, value_bytes) =
                (u32::from_le_bytes([k0, k1, k2, k3]), u32::from_le_bytes([v0, v1, v2, v3]));
            if key_bytes.max(value_bytes) as usize > ROW_PART_BYTES_MAX {
                return Err(self.blocks.damaged("a row is longer than rows can be"));
            }
            key.resize(key_bytes as usize, 0);
            value.resize(value_bytes as usize, 0);
            self.blocks.fill(Section::Rows, &mut key)?;
            self.blocks.fill(Section::Rows, &mut value)?;
            if (last_table, &last_key) >= (Some(table), &key) {
                return Err(self.blocks.damaged("a row is out of order"));
            }
            visit(table, &key, &value)?;
            last_table = Some(table);
            std::mem::swap(&mut last_key, &mut key);
        }
        Ok(())
    }

    /// Returns a reader of the guest's data, which skips rows that were not read. The last read fails if the
    /// file does not end correctly.
    pub fn guest(self) -> GuestSource {
        GuestSource { blocks: self.blocks }
    }

    /// Checks every byte that was not read yet.
    pub fn verify(mut self) -> Result<(), Error> {
        self.rows(&mut |_, _, _| Ok(()))?;
        self.blocks.pass_over(Section::Guest)
    }
}

impl Read for GuestSource {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        let more = self.blocks.pass_over(Section::Rows).and_then(|()| self.blocks.more_of(Section::Guest));
        if !more.map_err(io::Error::other)? {
            return Ok(0);
        }
        Ok(self.blocks.take(into))
    }
}

impl Blocks {
    fn begin(&mut self) -> Result<Header, Error> {
        let mut magic = [0; MAGIC.len()];
        self.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(self.damaged("it does not begin like a snapshot"));
        }
        self.next_block()?;
        if self.section != Section::Header {
            return Err(self.damaged("its header is missing"));
        }
        self.read = self.block.len();
        Header::decode(&self.block).map_err(|problem| self.damaged(&problem))
    }

    /// Whether there are more bytes of `section`. Reads the next block when the current one is used up.
    fn more_of(&mut self, section: Section) -> Result<bool, Error> {
        while self.read == self.block.len() && self.section <= section && self.section != Section::End {
            self.next_block()?;
        }
        Ok(self.section == section && self.read < self.block.len())
    }

    fn pass_over(&mut self, section: Section) -> Result<(), Error> {
        while self.more_of(section)? {
            self.read = self.block.len();
        }
        Ok(())
    }

    /// Fills `into` with bytes of `section`, from as many blocks as it takes.
    fn fill(&mut self, section: Section, mut into: &mut [u8]) -> Result<(), Error> {
        while !into.is_empty() {
            if !self.more_of(section)? {
                return Err(self.damaged("it ends in the middle of a row"));
            }
            let taken = self.take(into);
            into = &mut into[taken..];
        }
        Ok(())
    }

    /// Copies the rest of the block to `into`, as far as it fits. Returns the number of bytes.
    fn take(&mut self, into: &mut [u8]) -> usize {
        let left = &self.block[self.read..];
        let taken = left.len().min(into.len());
        into[..taken].copy_from_slice(&left[..taken]);
        self.read += taken;
        taken
    }

    /// Reads the next block into `block`, and checks it.
    fn next_block(&mut self) -> Result<(), Error> {
        let before = self.sum.finalize();
        let mut front = [0; 9];
        self.read_exact(&mut front)?;
        let [l0, l1, l2, l3, s0, s1, s2, s3, section] = front;
        let length = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(self.damaged("a block is longer than blocks can be"));
        }
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        let mut sum = crc32fast::Hasher::new();
        sum.update(&[section]);
        sum.update(&payload);
        if sum.finalize() != u32::from_le_bytes([s0, s1, s2, s3]) {
            return Err(self.damaged("the checksum of a block does not match"));
        }
        let section = Section::read(section).filter(|&section| section >= self.section);
        self.section = section.ok_or_else(|| self.damaged("a block is out of place"))?;
        self.read = 0;
        self.block = match self.section {
            Section::Header => payload,
            Section::Rows | Section::Guest => {
                let bytes = zstd::bulk::decompress(&payload, BLOCK_BYTES);
                bytes.map_err(|e| self.damaged(&format!("a block cannot be decompressed: {e}")))?
            }
            Section::End => {
                self.check_end(before, &payload)?;
                Vec::new()
            }
        };
        Ok(())
    }

    fn check_end(&mut self, before: blake3::Hash, payload: &[u8]) -> Result<(), Error> {
        if payload != before.as_bytes() {
            return Err(self.damaged("the checksum of the whole file does not match"));
        }
        match self.file.read(&mut [0]) {
            Ok(0) => Ok(()),
            Ok(_) => Err(self.damaged("there is data after its end")),
            Err(e) => Err(self.failed(&e)),
        }
    }

    fn read_exact(&mut self, into: &mut [u8]) -> Result<(), Error> {
        match self.file.read_exact(into) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Err(self.damaged("it is cut short")),
            Err(e) => return Err(self.failed(&e)),
        }
        self.sum.update(into);
        Ok(())
    }

    fn failed(&self, error: &io::Error) -> Error {
        io_fault("reading", &self.path, error).into()
    }

    fn damaged(&self, problem: &str) -> Error {
        Error::Damaged(format!("the snapshot file {} is damaged: {problem}", self.path.display()))
    }
}

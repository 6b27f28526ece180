//! A copy of one linear memory, which follows the memory and to which the memory can return.
//!
//! On Linux the copy is a file in memory, which the instance maps privately. The two then share all pages but
//! those that calls have written since, and both directions cost by the number of those pages.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use crate::memory::FileMemory;
use crate::wasm::rewind::Mapping;

/// The size of a page of WebAssembly.
pub const PAGE_BYTES: usize = 64 << 10;

/// Up to this many bytes of written pages stay private after an update. Copying them again at the next one
/// costs less than their page faults.
const PRIVATE_BYTES_MAX: usize = 4 << 20;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// Whether up to a page of bytes are all zero.
pub fn is_zero(bytes: &[u8]) -> bool {
    *bytes == ZEROS[..bytes.len()]
}

pub enum MemoryCopy {
    File {
        file: File,
        bytes: usize,
        counted: FileMemory,
    },
    /// Each update and each return copies the whole memory.
    Buffer(Vec<u8>),
}

impl MemoryCopy {
    /// An empty copy. `is_mapped`: whether the memory may be mapped anew, and the kernel lists its writes.
    pub fn new(is_mapped: bool) -> io::Result<MemoryCopy> {
        #[cfg(target_os = "linux")]
        if is_mapped {
            let file = rustix::fs::memfd_create("statehouse-memory", rustix::fs::MemfdFlags::CLOEXEC)?.into();
            return Ok(MemoryCopy::File { file, bytes: 0, counted: FileMemory::default() });
        }
        assert!(!is_mapped, "only Linux lists written pages");
        Ok(MemoryCopy::Buffer(Vec::new()))
    }

    pub fn bytes(&self) -> usize {
        match self {
            MemoryCopy::File { bytes, .. } => *bytes,
            MemoryCopy::Buffer(buffer) => buffer.len(),
        }
    }

    /// Adds zeros up to this size.
    pub fn grow(&mut self, size: usize) -> io::Result<()> {
        match self {
            MemoryCopy::File { file, bytes, .. } => file.set_len(size as u64).map(|()| *bytes = size)?,
            MemoryCopy::Buffer(buffer) => buffer.resize(size, 0),
        }
        Ok(())
    }

    /// Tells the node's budget how much a file has taken.
    pub fn count(&mut self) -> io::Result<()> {
        if let MemoryCopy::File { file, counted, .. } = self {
            counted.set(file.metadata()?.blocks() as usize * 512);
        }
        Ok(())
    }

    pub fn read(&self, start: usize, into: &mut [u8]) -> io::Result<()> {
        match self {
            MemoryCopy::File { file, .. } => file.read_exact_at(into, start as u64)?,
            MemoryCopy::Buffer(buffer) => into.copy_from_slice(&buffer[start..][..into.len()]),
        }
        Ok(())
    }

    pub fn write(&mut self, start: usize, bytes: &[u8]) -> io::Result<()> {
        match self {
            MemoryCopy::File { file, .. } => file.write_all_at(bytes, start as u64)?,
            MemoryCopy::Buffer(buffer) => buffer[start..][..bytes.len()].copy_from_slice(bytes),
        }
        Ok(())
    }

    /// Takes over the present content of the memory. After an error, the memory may have lost some of it.
    ///
    /// # Safety
    /// `memory` must be a whole, live memory outside any pool, to whose bytes nothing refers. Unless the copy
    /// is empty, its last update or return must have been for the same memory.
    pub unsafe fn update(&mut self, memory: Mapping) -> io::Result<()> {
        let (former_bytes, is_file) = (self.bytes(), matches!(self, MemoryCopy::File { .. }));
        let whole = 0..memory.bytes;
        let runs = if is_file && former_bytes > 0 { memory.private_runs()? } else { vec![whole] };
        let has_grown = memory.bytes != former_bytes;
        let is_large = runs.iter().map(|run| run.len()).sum::<usize>() > PRIVATE_BYTES_MAX;
        if has_grown {
            self.grow(memory.bytes)?;
        }

        for run in runs {
            for start in run.clone().step_by(PAGE_BYTES) {
                let piece =
                    Mapping { address: memory.address + start, bytes: PAGE_BYTES.min(run.end - start) };
                // SAFETY: the piece lies within the caller's memory.
                let bytes = unsafe { std::slice::from_raw_parts(piece.start(), piece.bytes) };
                if start < former_bytes || !is_zero(bytes) {
                    self.write(start, bytes)?;
                }
                if is_file && is_large && piece.bytes == PAGE_BYTES {
                    // SAFETY: the piece is mapped from the file below. Freeing it now keeps a large memory
                    // from being held twice.
                    unsafe { piece.discard() }?;
                }
            }
        }
        self.count()?;
        // SAFETY: the caller's promises are passed on.
        if is_file && (has_grown || is_large) { unsafe { self.restore(memory, true) } } else { Ok(()) }
    }

    /// Gives the memory the content of the copy. `is_new`: whether any of it is not mapped from the copy yet.
    ///
    /// # Safety
    /// `memory` must be a whole, live memory outside any pool, to whose bytes nothing refers.
    pub unsafe fn restore(&self, memory: Mapping, is_new: bool) -> io::Result<()> {
        assert_eq!(memory.bytes, self.bytes(), "a memory has the size of its copy before it returns to it");
        match self {
            // SAFETY: wasmtime only protects and unmaps such a memory, whatever is mapped there.
            MemoryCopy::File { file, .. } if is_new => unsafe { memory.map_privately(file) },
            // SAFETY: nothing refers to the bytes.
            MemoryCopy::File { .. } => unsafe { memory.discard() },
            MemoryCopy::Buffer(buffer) => {
                // SAFETY: both have the same size, and nothing refers to the memory's bytes.
                unsafe { memory.start().copy_from_nonoverlapping(buffer.as_ptr(), buffer.len()) };
                Ok(())
            }
        }
    }
}

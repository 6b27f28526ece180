//! Reads and writes bbolt files, the format in which etcd stores its data.
//!
//! Used by `import-etcd`, which reads snapshots of etcd, and to write snapshots that etcd's own tools can
//! open. This is not a database: a file is written once, in order, and never changed.
//!
//! Promises: reading and writing hold only a few pages in memory, whatever the size of the file. A damaged
//! file causes an [`Error`] that names the page, never a panic, an endless loop or a huge allocation. Must
//! never guess: inconsistent data is an error.
//!
//! No crate does this. The one for bbolt's format, `bbolt-rs`, is a port of the whole database, with
//! transactions, 25 dependencies, and memory maps, which crash a process whose file is truncated.
//!
//! # The format
//! A file is a sequence of pages of equal size, numbered by their position. All numbers are little-endian, as
//! bbolt writes them on the processors that etcd runs on. A page begins with a header of 16 bytes: its number
//! (8), its kind (2), the count of its elements (2), and the number of overflow pages that follow it (4).
//!
//! - Pages 0 and 1 are meta pages: the size of a page, the root of the tree of buckets, the first unused page
//!   number, a transaction's id and a checksum. Of the intact ones, the later is valid.
//! - A branch page has elements of 16 bytes: the offset of the key from the element (4), the key's length
//!   (4), and the page of the child (8) whose first key it is.
//! - A leaf page has elements of 16 bytes: flags (4), the offset of key and value (4), and their lengths (4
//!   each).
//! - A bucket is a value with flag 1 in a leaf: its root page (8) and a counter (8). A small bucket has root
//!   0, and its only leaf follows inline.
//!
//! # Layout
//! - `page`: parses one page; `meta`: the two meta pages
//! - `read`: buckets and cursors; `write`: writes a file in order; `etcd`: etcd's data in a file; `snapshot`:
//!   writes a snapshot for etcd

pub mod etcd;
mod meta;
mod page;
mod read;
pub mod snapshot;
mod write;

#[cfg(test)]
mod tests;

use std::io;

pub use self::read::{Bucket, Cursor, Database, Source};
pub use self::write::Writer;

/// Why a file could not be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file does not have this format, or neither of its meta pages is intact.
    #[error("this is not an etcd database: {0}")]
    Foreign(String),
    /// The file has this format, but is damaged.
    #[error("page {page} is damaged: {what}")]
    Damaged {
        /// The page's number.
        page: u64,
        /// What is wrong with it.
        what: String,
    },
    /// The data in the file is not what etcd stores.
    #[error("{0}")]
    Content(String),
    /// The data to write does not fit into the format, or comes out of order.
    #[error("{0}")]
    Unfit(String),
    /// The file could not be read or written.
    #[error("page {page}: {source}")]
    Io {
        /// The page's number.
        page: u64,
        /// The system's error.
        source: io::Error,
    },
}

impl Error {
    fn damaged(page: u64, problem: impl Into<String>) -> Error {
        Error::Damaged { page, what: problem.into() }
    }
}

/// Reads the 4 bytes at `at` as a number; 0 if they are out of range.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let taken = bytes.get(at..).and_then(|rest| rest.first_chunk());
    taken.map_or(0, |chunk| u32::from_le_bytes(*chunk))
}

/// Reads the 8 bytes at `at` as a number; 0 if they are out of range.
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let taken = bytes.get(at..).and_then(|rest| rest.first_chunk());
    taken.map_or(0, |chunk| u64::from_le_bytes(*chunk))
}

//! On-disk storage: the data directory, the `log` and `state` databases, snapshots, module files.
//!
//! # Layout
//! - [`directory`]: the data directory: its lock, its identity, the paths in it
//! - [`rollback_counter`]: the rollback counter, which reveals that a node started from an old copy of its
//!   directory
//! - [`log`]: the log database and its single writer thread
//! - [`state`]: the state database: the machines' tables, read through views
//! - `scrub`: checks the databases' checksums; `damage`: remembers that the state is damaged
//! - [`modules`]: module files and their compiled artefacts
//! - [`snapshot`]: snapshots of machines as files; `space`: free space, and the reserve for a full disk
//! - `db`: the only user of RocksDB; `manifest`: a check that must precede RocksDB's own reading of its
//!   files; `atomic_file`: files that exist completely or not at all; `gradual_delete`: gradual removal of
//!   files of gigabytes; `writeback`: gradual writing of such files; `checksummed_file`: small checksummed
//!   files that describe the directory; `access`: file permissions

mod access;
mod atomic_file;
mod checksummed_file;
#[cfg(test)]
mod corruption;
pub mod damage;
mod db;
pub mod directory;
mod gradual_delete;
pub mod log;
mod manifest;
pub mod modules;
pub mod rollback_counter;
pub mod scrub;
pub mod snapshot;
pub mod space;
pub mod state;
mod writeback;

// On macOS, only `F_FULLFSYNC` reaches the disk. Rust's library uses it, but RocksDB only with this flag.
#[cfg(target_os = "macos")]
const _: () = match option_env!("CXXFLAGS_aarch64_apple_darwin") {
    Some(flags) if matches!(flags.as_bytes(), b"-DHAVE_FULLFSYNC") => {}
    _ => panic!("a power failure could lose writes: set CXXFLAGS_aarch64_apple_darwin=-DHAVE_FULLFSYNC"),
};

//! Work in the background that keeps a node small and quick to restart.
//!
//! # Layout
//! - `periodic`: the threads
//! - `checkpoint`: flushes state and truncates the log; `resident_snapshots`: snapshots resident machines
//! - `snapshot_transfer`: sends snapshots to replicas that are behind the log
//! - `retention`: trims event history; `log_expiry`: removes old entries from the logs of quiet machines
//! - `deadlines`: finds expired idempotency keys, unfinished rollbacks, and kept states whose time is over
//! - `machine_gc`: deletes the state of removed machines
//! - `disk_space`: watches the disk, and frees space when it is full; `idle_compaction`: on a quiet node
//! - `memory_use`: shrinks the caches and queues when memory is short

pub(in crate::node) mod checkpoint;
mod deadlines;
pub(in crate::node) mod disk_space;
mod idle_compaction;
mod log_expiry;
pub(in crate::node) mod machine_gc;
pub(in crate::node) mod memory_use;
pub(in crate::node) mod periodic;
pub(in crate::node) mod resident_snapshots;
pub(in crate::node) mod retention;
pub(in crate::node) mod snapshot_transfer;

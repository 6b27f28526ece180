//! Commits and replicas while disks stall, memory runs out and nodes are killed.

mod inline_sync;
mod killed_nodes;
mod many_machines;
pub mod memory;
mod prefetch;
mod speculation;

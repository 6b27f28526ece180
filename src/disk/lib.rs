//! The data directory: the log, the states of machines, snapshots and modules.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

pub mod storage;

use statehouse_internal_core::{channel, entry, error, id, machine, memory, priority, time};

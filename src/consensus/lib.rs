//! Raft for many groups, without threads, disks or sockets.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

pub mod raft;

use statehouse_internal_core::{entry, error, id, machine, time};

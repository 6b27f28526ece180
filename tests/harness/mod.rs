//! Runs nodes and clusters for the integration tests and the benches, each of which includes this module.
//!
//! # Layout
//! - `process`: the program as a real process; `cluster`: three of them; `etcd`: a real etcd beside them
//! - `in_process`: a cluster of nodes in the test's own process
//! - `compiler`: compiles each component once for all nodes; `queries`: parts of components
//! - `wait`: polls a condition; `random`: seeded random numbers; `small_disk`: disks that a test can fill
#![allow(dead_code, reason = "each test program and each bench uses a part of it")]

pub mod cluster;
pub mod compiler;
pub mod damage;
pub mod etcd;
pub mod in_process;
pub mod process;
pub mod queries;
pub mod random;
pub mod small_disk;
pub mod wait;

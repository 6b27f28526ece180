//! Passes the requests of other nodes, and the tasks that this node's threads queue, to the parts.
//!
//! # Layout
//! - `peer_handler`: handles messages and requests of other nodes
//! - `background_tasks`: runs tasks that other threads have queued

pub(in crate::node) mod background_tasks;
pub(in crate::node) mod peer_handler;

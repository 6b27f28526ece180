//! A node: its replicas, catalog, peers, backups and network APIs.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

pub mod api;
pub mod backup;
pub mod bbolt;
pub mod bindings;
pub mod catalog;
pub mod config;
pub mod fd_limit;
mod gzip;
mod http_client;
pub mod net;
pub mod node;
pub mod oidc;
mod responses;
pub mod service;
mod wakeup;
pub mod watch;

use statehouse_internal_client::{access, address, diagnosis, messages, proto, tls, trace};
use statehouse_internal_consensus::raft;
use statehouse_internal_core::{
    channel, entry, error, id, kv, limit, machine, memory, priority, text, thread_safe, time,
};
use statehouse_internal_disk::storage;
use statehouse_internal_runtime::{interface, json, native_kv, tables, trial, wasm};

// The examples and links in the documentation use the paths of the crate `statehouse`.
pub use self::{
    api::Server,
    config::{self as types, Limits, Listen},
    messages::Push,
    node::Node,
    node::config::{Join, NodeConfig, PeerConfig},
    service::{Service, ServiceOptions},
};
pub use statehouse_internal_client::{
    Client, Consistency, Digest, Error, KeySpan, Outcome, WatchSpec, Watched,
};

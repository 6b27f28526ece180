//! The client, and the messages, TLS and access rules that it shares with nodes.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

// The modules that a client shares with nodes have items that only nodes use.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

pub mod access;
pub mod address;
pub mod client;
pub mod diagnosis;
pub mod messages;
pub mod proto;
pub mod tls;
pub mod trace;

use statehouse_internal_core::{error, id, kv_requests, machine, thread_safe, time};

// The examples and links in the documentation use the paths of the crate `statehouse`.
pub use self::{
    client::*,
    diagnosis::Diagnosis,
    messages::{Consistency, KeySpan, WatchSpec, Watched},
    tls::TlsFiles,
};
pub use statehouse_internal_core::{
    error::Error,
    id::{Digest, Index, Revision},
    kv,
    machine::outcome::{Outcome, Refusal},
    machine::settings::Settings,
};

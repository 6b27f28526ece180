//! Statehouse runs replicated state machines: WebAssembly components whose commands are ordered by Raft.
//!
//! | to | use |
//! | --- | --- |
//! | upload modules, create machines, send commands and queries | [`Client`] |
//! | read, write, watch and lock keys | [`Kv`] |
//! | apply each command exactly once, also when nodes fail | [`AutoSession`], [`Session`] |
//! | run a node that serves clients, as `statehouse serve` does | [`Service`], [`Server`], [`NodeConfig`] |
//! | run a node without sockets, or call one in this process | [`Node`] |
//! | learn whether a failed command was applied | [`Error::may_have_been_applied`] |
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let data_dir = directory.path().join("data");
//! use statehouse::{Client, Listen, NodeConfig, Server, Service, ServiceOptions};
//!
//! // A new cluster of one node, with the key-value machine `kv`.
//! let server = Server::bind(&Listen { client: "127.0.0.1:0".into(), ..Listen::default() }).await?;
//! let config = NodeConfig { bootstrap: true, ..NodeConfig::new(data_dir, "a") };
//! let service = Service::start(server, config, ServiceOptions::default()).await?;
//!
//! let kv = Client::new([service.addresses().client.to_string()])?.kv("kv");
//! kv.put("colour", "green").await?;
//! assert_eq!(kv.get("colour").await?.map(|pair| pair.value), Some(b"green".to_vec()));
//! kv.close().await?;
//! service.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! The folder `examples` has whole programs. The default feature `server` contains nodes and the command
//! line: a program that only uses [`Client`] sets `default-features = false`, and then compiles neither
//! RocksDB nor wasmtime.

// Without the feature `server`, the links to its items have no target.
#![cfg_attr(not(feature = "server"), allow(rustdoc::broken_intra_doc_links))]
// The modules that a client shares with nodes have items that only nodes use.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

// The documented interface. docs/architecture.md describes the modules behind it.
pub use self::client::{
    AutoSession, Client, ClientWatch, KeptLease, Kv, KvPages, KvWatch, LockGuard, Session, SessionOptions,
};
pub use self::diagnosis::Diagnosis;
pub use self::error::Error;
pub use self::id::{Digest, Index, Revision};
pub use self::machine::outcome::{Outcome, Refusal};
pub use self::machine::settings::Settings;
pub use self::node::types::{
    Applied, Consistency, KeySpan, MachineInfo, ModuleInfo, QueryResponse, WatchSpec, Watched,
};
pub use self::tls::TlsFiles;
#[cfg(feature = "server")]
pub use self::{
    api::{Running, Server},
    config::{Limits, Listen},
    node::Node,
    node::config::{CompileIn, Join, NodeConfig, PeerConfig},
    node::types::Push,
    node::watches::Watch,
    service::{Service, ServiceOptions},
};

#[path = "../embedded/kv/mod.rs"]
pub mod kv;
pub mod types;

// The other public modules stay for the programs of earlier releases. `--cfg internals` shows them to
// rustdoc, so that `make doc` checks their links and `make test-compatible` their items. New modules are
// private.
#[cfg_attr(not(internals), doc(hidden))]
pub mod access;
mod address;
#[cfg_attr(not(internals), doc(hidden))]
pub mod client;
mod diagnosis;
#[cfg_attr(not(internals), doc(hidden))]
pub mod error;
#[cfg_attr(not(internals), doc(hidden))]
pub mod id;
#[cfg_attr(not(internals), doc(hidden))]
pub mod machine;
#[cfg_attr(not(internals), doc(hidden))]
pub mod proto;
mod thread_safe;
#[cfg_attr(not(internals), doc(hidden))]
pub mod time;
#[cfg_attr(not(internals), doc(hidden))]
pub mod tls;
#[cfg_attr(not(internals), doc(hidden))]
pub mod trace;

#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod api;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod backup;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod bbolt;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod catalog;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod channel;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod cli;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod config;
#[cfg(feature = "server")]
mod fd_limit;
#[cfg(feature = "server")]
mod interface;
#[cfg(feature = "server")]
mod json;
#[cfg(feature = "server")]
mod limit;
#[cfg(feature = "server")]
mod native_kv;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod net;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod node;
#[cfg(feature = "server")]
mod priority;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod raft;
#[cfg(feature = "server")]
mod sdk;
#[cfg(feature = "server")]
mod service;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod storage;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod trial;
#[cfg(feature = "server")]
mod wakeup;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod wasm;
#[cfg(feature = "server")]
#[cfg_attr(not(internals), doc(hidden))]
pub mod watch;

// Of these three modules, a client needs only the types of requests and responses.
#[cfg(not(feature = "server"))]
mod backup {
    pub mod messages;
}
/// The requests and responses of a node. The node itself needs the feature `server`.
#[cfg(not(feature = "server"))]
#[cfg_attr(not(internals), doc(hidden))]
pub mod node {
    mod divergence;
    pub mod types;
}
#[cfg(not(feature = "server"))]
mod watch {
    mod filter;
    pub use self::filter::{KeySpan, Selection};
}

// The former names of modules, for programs that use them.
#[cfg(feature = "server")]
#[doc(hidden)]
pub use crate::channel as inbox;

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

// The documented interface. docs/architecture.md describes the modules behind it.
pub use self::client::{
    AutoSession, Client, ClientWatch, KeptLease, Kv, KvPages, KvWatch, LockGuard, Session, SessionOptions,
};
pub use self::diagnosis::Diagnosis;
pub use self::error::Error;
pub use self::id::{Digest, Index, Revision};
pub use self::machine::outcome::{Outcome, Refusal};
pub use self::machine::settings::Settings;
pub use self::messages::{
    Applied, Consistency, KeySpan, MachineInfo, ModuleInfo, QueryResponse, WatchSpec, Watched,
};
pub use self::tls::TlsFiles;
#[cfg(feature = "server")]
pub use self::{
    api::{Running, Server},
    config::{Limits, Listen},
    messages::Push,
    node::Node,
    node::config::{CompileIn, Join, NodeConfig, PeerConfig},
    node::watches::Watch,
    service::{Service, ServiceOptions},
};
pub use statehouse_internal_client::client::{LiveQueries, LiveQuery};

#[doc(inline)]
pub use statehouse_internal_core::kv;
#[cfg(feature = "server")]
#[doc(inline)]
pub use statehouse_internal_core::memory::set_memory_budget;
pub mod types;

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod cli;

// The modules of the internal crates, for the command line, the tests and the benchmarks. Users are promised
// only `client`, `error`, `id`, `machine::outcome` and `node::types`, which generated clients have named.
#[doc(hidden)]
pub use {
    statehouse_internal_client::{access, address, client, diagnosis, messages, proto, tls, trace},
    statehouse_internal_core::{error, id, machine, time},
};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {
    statehouse_internal_consensus::raft,
    statehouse_internal_core::{channel, entry, memory},
    statehouse_internal_disk::storage,
    statehouse_internal_runtime::{interface, json, tables, trial, wasm},
    statehouse_internal_server::{api, backup, bbolt, catalog, config, fd_limit, net, service, watch},
    statehouse_internal_toolchain as toolchain,
};

#[doc(hidden)]
pub mod node {
    #[cfg(feature = "server")]
    pub use statehouse_internal_server::node::*;

    pub use crate::messages as types;
}

/// Tests the examples in the documentation of the client that need a node.
#[cfg(doctest)]
#[doc = include_str!("client/doc_examples/client.md")]
#[doc = include_str!("client/doc_examples/diagnosis.md")]
#[doc = include_str!("client/doc_examples/session.md")]
struct ClientExamples;

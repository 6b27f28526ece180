//! Statehouse runs replicated state machines: WebAssembly components whose commands are ordered by Raft.
//!
//! [`Node`] embeds a node in a program; [`Client`] connects to a node elsewhere.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let data_dir = directory.path().join("data");
//! # let component = std::fs::read("guests/notes/notes.component.wasm")?;
//! use statehouse::id::Digest;
//! use statehouse::machine::outcome::Outcome;
//! use statehouse::node::types::{Consistency, Push};
//! use statehouse::{Node, NodeConfig};
//!
//! let config = || NodeConfig { bootstrap: true, ..NodeConfig::new(&data_dir, "embedded") };
//! let node = Node::open(config()).await?;
//!
//! // Upload the component `guests/notes` and create a machine that runs it.
//! let push = Push { digest: Digest::of(&component), label: "notes".into(), bytes: component.into() };
//! let module = node.push_module(push).await?;
//! node.create_machine("notes", module.digest, "".into()).await?;
//!
//! // An answered command is durable and applied. A query sees every command acknowledged before it.
//! let applied = node.apply("notes", "milk=two pints".into()).await?;
//! assert_eq!(applied.outcome, Outcome::Ok("two pints".into()));
//! node.shutdown().await;
//! drop(node);
//!
//! // The state is still there when the directory is opened again.
//! let node = Node::open(config()).await?;
//! let answered = node.query("notes", "milk".into(), Consistency::Linearizable).await?;
//! assert_eq!(answered.outcome, Ok("two pints".into()));
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! This node has no sockets. [`api::Server`] serves a node over the network, as the program `statehouse`
//! does; see the example in [`client`].
//!
//! # Features
//! `server`, on by default, contains nodes and the command line. A program that only uses [`Client`] sets
//! `default-features = false`, and then compiles neither RocksDB nor wasmtime.
//!
//! # Layout
//! Dependencies point one way; `tests/tidy/rules.rs` lists the allowed ones.
//! - `id`, `error`, `time`, `channel`, `priority`, `fd_limit`: identifiers, errors, clocks, channels between
//!   threads, thread priorities, the limit on open files; `thread_safe`: shortens compilation; `wakeup`:
//!   saves wake-ups of tasks
//! - `address`, `json`: parsers for network addresses and JSON from outside; `limit`: limits on what is in
//!   use
//! - `tls`: certificates, keys and authorities; `access`: users, roles and tokens
//! - `interface`: the functions and types of typed machines, and the JSON of their values
//! - `machine`: applies committed batches, the core of the host; pure
//! - `storage`: data on disk; `wasm`: running components; neither depends on the other
//! - `trial`: an in-memory host for one machine, to try out a component
//! - `raft`: consensus; pure, driven by its caller
//! - `net`: communication between nodes
//! - `watch`: watchers of a machine, and the delivery of events to them
//! - `catalog`: the cluster's modules, machines and nodes, kept by group 0
//! - `backup`: writes backups to directories and object stores, and restores them
//! - `node`: combines these parts into a node
//! - `kv`: requests and responses of the built-in key-value machine, shared with its own crate; `native_kv`:
//!   runs it without its component
//! - `bbolt`: the file format of etcd's snapshots
//! - `config`, `proto`, `api`, `client`: settings, protobuf messages, the network services and their client
//! - `sdk`: the files of typed projects and generated clients
//! - `cli`: the command line, one file for each command

// The modules that a client shares with nodes have items that only nodes use.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

pub mod access;
mod address;
pub mod client;
pub mod error;
pub mod id;
#[path = "../embedded/kv/mod.rs"]
pub mod kv;
pub mod machine;
pub mod proto;
mod thread_safe;
pub mod time;
pub mod tls;
pub mod trace;

#[cfg(feature = "server")]
pub mod api;
#[cfg(feature = "server")]
pub mod backup;
#[cfg(feature = "server")]
pub mod bbolt;
#[cfg(feature = "server")]
pub mod catalog;
#[cfg(feature = "server")]
pub mod channel;
#[cfg(feature = "server")]
pub mod cli;
#[cfg(feature = "server")]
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
pub mod net;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
mod priority;
#[cfg(feature = "server")]
pub mod raft;
#[cfg(feature = "server")]
mod sdk;
#[cfg(feature = "server")]
pub mod storage;
#[cfg(feature = "server")]
pub mod trial;
#[cfg(feature = "server")]
mod wakeup;
#[cfg(feature = "server")]
pub mod wasm;
#[cfg(feature = "server")]
pub mod watch;

// Of these three modules, a client needs only the types of requests and responses.
#[cfg(not(feature = "server"))]
mod backup {
    pub mod messages;
}
/// The requests and responses of a node. The node itself needs the feature `server`.
#[cfg(not(feature = "server"))]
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

pub use client::Client;
#[cfg(feature = "server")]
pub use node::{Node, config::NodeConfig};

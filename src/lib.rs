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
//! # Layout
//! Dependencies point one way; `tests/tidy/rules.rs` lists the allowed ones.
//! - `id`, `error`, `time`, `channel`, `priority`, `fd_limit`: identifiers, errors, clocks, channels between
//!   threads, thread priorities, the limit on open files; `thread_safe`: shortens compilation; `wakeup`:
//!   saves wake-ups of tasks
//! - `address`, `json`: parsers for network addresses and JSON from outside; `limit`: limits on what is in
//!   use
//! - `tls`: certificates, keys and authorities; `access`: users, roles and tokens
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
//! - `cli`: the command line, one file for each command

pub mod access;
mod address;
pub mod api;
pub mod backup;
pub mod bbolt;
pub mod catalog;
pub mod channel;
pub mod cli;
pub mod client;
pub mod config;
pub mod error;
mod fd_limit;
pub mod id;
mod interface;
mod json;
#[path = "../embedded/kv/mod.rs"]
pub mod kv;
mod limit;
pub mod machine;
mod native_kv;
pub mod net;
pub mod node;
mod priority;
pub mod proto;
pub mod raft;
pub mod storage;
mod thread_safe;
pub mod time;
pub mod tls;
pub mod trace;
pub mod trial;
mod wakeup;
pub mod wasm;
pub mod watch;

// The former names of modules, for programs that use them.
#[doc(hidden)]
pub use crate::channel as inbox;

pub use client::Client;
pub use node::Node;
pub use node::config::NodeConfig;

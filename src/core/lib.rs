//! The replicated rules of machines, and the ids, errors and clocks that all parts share.
//!
//! This crate is internal and promises no compatibility. Programs use the crate `statehouse`.

#[cfg(feature = "server")]
pub mod channel;
pub mod entry;
pub mod error;
pub mod id;
#[path = "embedded/kv/mod.rs"]
pub mod kv;
pub mod kv_requests;
#[cfg(feature = "server")]
pub mod limit;
pub mod machine;
#[cfg(feature = "server")]
pub mod memory;
#[cfg(feature = "server")]
pub mod priority;
#[cfg(feature = "server")]
pub mod text;
pub mod thread_safe;
pub mod time;

//! Typed machines: commands and queries are plain functions, and the library encodes, dispatches and
//! describes them. Needs the feature `typed`.
//!
#![doc = include_str!("../../README.md")]

mod access;
mod context;
#[cfg(feature = "strict")]
#[doc(hidden)]
pub mod copies;
mod description;
mod ids;
mod index;
#[doc(hidden)]
pub mod indexing;
mod interface;
mod journal;
mod key;
mod layout;
mod lookup;
mod messages;
#[doc(hidden)]
pub mod migration;
#[doc(hidden)]
pub mod operator;
mod pages;
mod pending;
#[doc(hidden)]
pub mod runtime;
mod scan;
mod table;
#[cfg(not(target_family = "wasm"))]
mod testing;
#[doc(hidden)]
pub mod versions;
mod writes;

/// The JSON encoding, for use outside of calls and tables.
pub use statehouse_codec as codec;
#[cfg(feature = "chrono")]
pub use statehouse_codec::chrono;
#[cfg(feature = "rust_decimal")]
pub use statehouse_codec::rust_decimal;
#[cfg(feature = "uuid")]
pub use statehouse_codec::uuid;
pub use statehouse_codec::value::Type;
pub use statehouse_macros::{GuestType as Type, Key, machine, remote};

#[cfg(not(target_family = "wasm"))]
pub use self::access::AccessDenied;
pub use self::context::{Context, EndedLease, NoEvents, SharedView, View};
pub use self::key::{AsKey, Key, Prefix};
pub use self::lookup::{AsField, IndexLookup, IndexRows};
pub use self::messages::{Call, RemoteCall};
pub use self::migration::{FailedRow, Migration};
pub use self::table::{Rows, Table, scratch};
pub use self::writes::DuplicateError;
pub use crate::{Outcome, Request, Response, SendFailure, Status, by};

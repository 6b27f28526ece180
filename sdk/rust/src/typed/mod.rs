//! Typed machines: commands and queries are plain functions, and the library encodes, dispatches and
//! describes them. Needs the feature `typed`.
//!
#![doc = include_str!("../../README.md")]

mod context;
#[cfg(feature = "strict")]
#[doc(hidden)]
pub mod copies;
mod interface;
mod journal;
mod key;
mod messages;
#[doc(hidden)]
pub mod migration;
#[doc(hidden)]
pub mod runtime;
mod table;
#[cfg(not(target_family = "wasm"))]
mod testing;
#[doc(hidden)]
pub mod versions;

/// The JSON encoding, for use outside of calls and tables.
pub use statehouse_codec as codec;
pub use statehouse_codec::value::Type;
pub use statehouse_macros::{GuestType as Type, machine, remote};

pub use self::context::{Context, EndedLease, NoEvents, View};
pub use self::key::{AsKey, Key, Prefix};
pub use self::messages::{Call, RemoteCall};
pub use self::migration::{FailedRow, Migration};
pub use self::table::{Rows, Table, scratch};
pub use crate::{Outcome, SendFailure, Status};

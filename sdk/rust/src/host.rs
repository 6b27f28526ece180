//! The host's services, as traits. A component implements them with its imports, and a test with
//! [`TestHost`](crate::TestHost).
//!
//! The map is a separate trait, because a resident component must not import it. So is the outbox, which only
//! the machines that use it may import.

use std::panic::Location;

use crate::messages::{Outcome, SendFailure};

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key has a new value.
    Put,
    /// The key was deleted.
    Delete,
}

/// The reason why an operation on a lease failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseFailure {
    /// The lease has ended, or never existed.
    UnknownLease,
    /// The machine has reached its limit on leases or attached keys.
    TooMany,
}

/// The severity of a line in the node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
}

/// The services of both worlds.
pub trait Host {
    fn emit(&self, kind: EventKind, key: &[u8], value: &[u8]);
    fn grant(&self, ttl_ms: u64) -> Result<u64, LeaseFailure>;
    fn revoke(&self, lease: u64) -> Result<(), LeaseFailure>;
    fn attach(&self, lease: u64, key: &[u8]) -> Result<(), LeaseFailure>;
    fn detach(&self, key: &[u8]);
    fn remaining(&self, lease: u64) -> Result<u64, LeaseFailure>;
    fn log(&self, level: LogLevel, message: &str);
    #[cfg(not(target_family = "wasm"))]
    fn outbox(&self) -> &dyn Outbox;
}

/// The contract's interface `messages`, and in tests also `requests`.
pub trait Outbox {
    fn schedule(&self, command: &[u8], at_ms: u64, interval_ms: u64) -> Result<u64, SendFailure>;
    fn cancel(&self, timer: u64) -> bool;
    fn send(&self, machine: &str, command: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure>;
    fn post(&self, destination: &str, body: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure>;
    fn current_timer(&self) -> Option<u64>;
    fn current_sender(&self) -> Option<String>;
    fn current_outcome(&self) -> Option<Outcome>;
    #[cfg(not(target_family = "wasm"))]
    fn request(&self, destination: &str, request: &crate::Request, reply: &[u8]) -> Result<u64, SendFailure>;
    #[cfg(not(target_family = "wasm"))]
    fn current_response(&self) -> Option<crate::Response>;
}

/// The place where a table is declared. `None` if other tables may share its rows.
pub type Declaration = Option<&'static Location<'static>>;

/// The declaration of the table that the caller creates.
#[cfg_attr(feature = "strict", track_caller)]
pub const fn declaration() -> Declaration {
    if cfg!(feature = "strict") { Some(Location::caller()) } else { None }
}

/// Panics because two tables would share their rows.
#[cfg(any(feature = "typed", not(target_family = "wasm")))]
pub fn refuse_shared_rows(name: &[u8], first: &Location, second: &Location) -> ! {
    let name = String::from_utf8_lossy(name);
    panic!(
        "two tables share the name or prefix {name:?}, at {first} and at {second}: rename one, or declare it \
         with `Table::alias` if it should have the same rows"
    );
}

/// The ordered map of a stored machine.
pub trait Map {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;
    fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>>;
    fn set(&self, key: &[u8], value: &[u8]);
    fn delete(&self, key: &[u8]);
    fn delete_span(&self, start: &[u8], end: Option<&[u8]>);
    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32, backward: bool) -> Vec<(Vec<u8>, Vec<u8>)>;
    /// Reads a value for the library's own use, even if a replay file lacks its row.
    #[cfg(all(feature = "typed", not(target_family = "wasm")))]
    fn peek(&self, key: &[u8]) -> Option<Vec<u8>>;
    /// Notes that a table uses the keys with this prefix. Panics if another table does.
    #[cfg(not(target_family = "wasm"))]
    fn claim(&self, prefix: &[u8], declaration: Declaration);
}

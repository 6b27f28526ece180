//! The host's services, as traits. A component implements them with its imports, and a test with
//! [`TestHost`](crate::TestHost).
//!
//! The map is a separate trait, because a resident component must not import it. So is the outbox, which only
//! the machines that use it may import.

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

/// The contract's interface `messages`.
pub trait Outbox {
    fn schedule(&self, command: &[u8], at_ms: u64, interval_ms: u64) -> Result<u64, SendFailure>;
    fn cancel(&self, timer: u64) -> bool;
    fn send(&self, machine: &str, command: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure>;
    fn post(&self, destination: &str, body: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure>;
    fn current_timer(&self) -> Option<u64>;
    fn current_sender(&self) -> Option<String>;
    fn current_outcome(&self) -> Option<Outcome>;
}

/// The ordered map of a stored machine.
pub trait Map {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;
    fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>>;
    fn set(&self, key: &[u8], value: &[u8]);
    fn delete(&self, key: &[u8]);
    fn delete_span(&self, start: &[u8], end: Option<&[u8]>);
    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32, backward: bool) -> Vec<(Vec<u8>, Vec<u8>)>;
}

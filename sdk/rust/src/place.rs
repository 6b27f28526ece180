//! The context of an input or a query: its position in the machine's log, the time, the user, and access to
//! events, leases and the node's log.

#[cfg(target_family = "wasm")]
use crate::component::{random_u64, user};
use crate::host::{EventKind, Host, LeaseFailure, LogLevel};
#[cfg(not(target_family = "wasm"))]
use crate::testing::{random_u64, user};

/// The context of an input. It is the same on every replica.
pub struct Change<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) index: u64,
    pub(crate) offset: u32,
    pub(crate) time_ms: u64,
    pub(crate) revision: u64,
}

impl Change<'_> {
    /// Position of the batch in the machine's log.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Position of this input within its batch, from 0.
    pub fn offset(&self) -> u32 {
        self.offset
    }

    /// The log's clock: milliseconds since the Unix epoch. Never goes back.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The revision that the events of this input will carry, if it emits any.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user that sent the command, or that created or upgraded the machine. None if the cluster has no
    /// users, when a lease ends, and for a timer or a reply.
    pub fn user(&self) -> Option<String> {
        user()
    }

    /// Random bytes, derived from this input, and the same on every replica.
    ///
    /// In a test they are the same each time.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&random_u64().to_le_bytes()[..chunk.len()]);
        }
        bytes
    }

    /// Tells watchers that `key` has a value.
    pub fn put(&self, key: &[u8], value: &[u8]) {
        self.host.emit(EventKind::Put, key, value);
    }

    /// Tells watchers that `key` was deleted.
    pub fn deleted(&self, key: &[u8]) {
        self.host.emit(EventKind::Delete, key, &[]);
    }

    /// Starts a lease that expires in `ttl_ms` milliseconds, and returns its id.
    ///
    /// # Errors
    /// `TooMany` if the machine has reached its limit on leases.
    pub fn grant(&self, ttl_ms: u64) -> Result<u64, LeaseFailure> {
        self.host.grant(ttl_ms)
    }

    /// Ends a lease and detaches its keys, without calling `lease_ended`.
    ///
    /// # Errors
    /// `UnknownLease`.
    pub fn revoke(&self, lease: u64) -> Result<(), LeaseFailure> {
        self.host.revoke(lease)
    }

    /// Attaches a key to a lease, and detaches it from any other. `lease_ended` will receive the key.
    ///
    /// # Errors
    /// `UnknownLease`, or `TooMany`.
    pub fn attach(&self, lease: u64, key: &[u8]) -> Result<(), LeaseFailure> {
        self.host.attach(lease, key)
    }

    /// Detaches a key from its lease, if it has one.
    pub fn detach(&self, key: &[u8]) {
        self.host.detach(key);
    }

    /// How many milliseconds a lease has left.
    ///
    /// # Errors
    /// `UnknownLease`.
    pub fn remaining_ms(&self, lease: u64) -> Result<u64, LeaseFailure> {
        self.host.remaining(lease)
    }

    /// Writes a line to the node's log. It is not replicated.
    pub fn log(&self, level: LogLevel, message: &str) {
        self.host.log(level, message);
    }
}

/// The context of a query, which reads the state after the batch at `index`.
pub struct View<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) index: u64,
    pub(crate) time_ms: u64,
    pub(crate) revision: u64,
}

impl View<'_> {
    /// Position in the log of the last batch that the query sees.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The time by which leases expire, in milliseconds since the Unix epoch. Never before the batch's time.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The revision of the last input that emitted events; 1 before the first.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user that sent the query. None if the cluster has no users.
    pub fn user(&self) -> Option<String> {
        user()
    }

    /// How many milliseconds a lease has left.
    ///
    /// # Errors
    /// `UnknownLease`.
    pub fn remaining_ms(&self, lease: u64) -> Result<u64, LeaseFailure> {
        self.host.remaining(lease)
    }

    /// Writes a line to the node's log.
    pub fn log(&self, level: LogLevel, message: &str) {
        self.host.log(level, message);
    }
}

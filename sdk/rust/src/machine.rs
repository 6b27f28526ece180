//! The two kinds of machine, with their inputs and answers.
//!
//! A machine is a function of its state and its inputs. It has one method for each kind of input, which
//! answers or refuses. Prefer a refusal to a panic: a panic is slower, and gives the client no code.

use std::fmt;
use std::io::{Read, Write};

use crate::{Change, Store, View};

/// The result of an input or a query: bytes for the client, or a refusal.
pub type Answer = Result<Vec<u8>, Refusal>;

/// Rejects an input or a query, with a reason for the client. The input changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// A code that the machine chooses. Never 0, which counts as a trap.
    pub code: u32,
    /// An explanation of at most 4 KiB.
    pub message: String,
}

impl Refusal {
    /// Creates a refusal.
    ///
    /// # Panics
    /// If the code is 0, which the contract reserves for uncaught exceptions.
    pub fn new(code: u32, message: impl Into<String>) -> Refusal {
        assert!(code != 0, "a refusal's code is never 0: the host would take it for a trap");
        Refusal { code, message: message.into() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "refused with {}: {}", self.code, self.message)
    }
}

impl std::error::Error for Refusal {}

/// A lease that has expired, or that a client has revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseEnd {
    /// Its id, which is never used again.
    pub lease: u64,
    /// The keys that were attached to it, in order. The host does not delete them from the store.
    pub keys: Vec<Vec<u8>>,
}

/// An upgrade of the machine from another component to this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The sha256 of the previous component, in hexadecimal.
    pub previous: String,
    /// The operator's argument for the migration.
    pub argument: Vec<u8>,
}

/// A machine whose state is in the host's ordered map. Nodes reuse or reset an instance at any time, so
/// nothing may be kept in globals; that is why no method has a `self`.
pub trait Stored {
    /// Initializes the machine from its configuration. A refusal cancels the creation.
    fn created(change: &Change, store: &mut Store, configuration: &[u8]) -> Answer {
        let _ = (change, store, configuration);
        Ok(Vec::new())
    }

    /// Applies a client's command.
    fn command(change: &Change, store: &mut Store, command: &[u8]) -> Answer;

    /// Handles the end of a lease. A refusal undoes this method's changes, but the lease stays ended.
    fn lease_ended(change: &Change, store: &mut Store, ended: &LeaseEnd) -> Answer {
        let _ = (change, store, ended);
        Ok(Vec::new())
    }

    /// Migrates the state of the previous component. A refusal cancels the upgrade.
    fn upgraded(change: &Change, store: &mut Store, upgrade: &Upgrade) -> Answer {
        let _ = (change, store, upgrade);
        Ok(Vec::new())
    }

    /// Answers a query without changing the state.
    fn query(view: &View, store: &Store, request: &[u8]) -> Answer;
}

/// A machine that keeps its state in its own memory. It starts from its `Default`. A node undoes the changes
/// of a method that refuses. [`TestHost`](crate::TestHost) runs natively and cannot do that, so it panics
/// instead.
pub trait Resident: Default {
    /// Initializes the machine from its configuration. A refusal cancels the creation.
    fn created(&mut self, change: &Change, configuration: &[u8]) -> Answer {
        let _ = (change, configuration);
        Ok(Vec::new())
    }

    /// Applies a client's command.
    fn command(&mut self, change: &Change, command: &[u8]) -> Answer;

    /// Handles the end of a lease.
    fn lease_ended(&mut self, change: &Change, ended: &LeaseEnd) -> Answer {
        let _ = (change, ended);
        Ok(Vec::new())
    }

    /// Migrates the state, which has been restored from the previous component's snapshot. A refusal cancels
    /// the upgrade.
    fn upgraded(&mut self, change: &Change, upgrade: &Upgrade) -> Answer {
        let _ = (change, upgrade);
        Ok(Vec::new())
    }

    /// Answers a query without changing the state.
    fn query(&self, view: &View, request: &[u8]) -> Answer;

    /// Writes the whole state. Equal states must give equal bytes.
    ///
    /// # Errors
    /// The reason for a failure. The host then keeps the previous snapshot.
    fn save(&self, snapshot: &mut dyn Write) -> Result<(), String>;

    /// Reads a snapshot that [`save`](Resident::save) wrote.
    ///
    /// # Errors
    /// The reason for a failure. The replica then halts this machine.
    fn restore(snapshot: &mut dyn Read) -> Result<Self, String>;
}

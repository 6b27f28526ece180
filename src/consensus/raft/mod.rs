//! The Raft core: orders the inputs of many groups.
//!
//! A [`MultiRaft`] owns many Raft groups. Each call steps it: inputs go in, an [`Output`] comes out, and
//! nothing happens between calls. It has no task, clock, randomness, disk or socket: the same configuration
//! and inputs give the same outputs, so that whole clusters run from a seed (see `simulation`).
//!
//! # Duties of the caller
//! 0. Take the inputs first and read the clocks after that: a leader lease is valid for reads that arrived
//!    before the clocks were read, however late they are answered.
//! 1. Pass everything that arrived since the last call together: inputs of one call share batches and writes.
//! 2. Pass `log` to the log thread, in order. Report [`Input::Persisted`] only when a write is synced.
//! 3. Publish `roles` first, then send `messages` at once: those that had to wait for a sync were held back
//!    until now. This node thus knows that its replica lost a role before others can act on that.
//! 4. Pass `apply` to the group's apply worker, in order. Report [`Input::Applied`] when an index is applied.
//! 5. Remember the index of each proposal (`proposed`), answer it when that index is applied, and forget
//!    proposals that come back in `refused`. Each proposal is either applied at its index or refused, and its
//!    outcome is reported once.
//! 6. Send the snapshots that `snapshots` requests. Stage one that arrives: store and sync it, but do not
//!    install it. Report [`Input::SnapshotReceived`], and install it when an apply job names it. If a group's
//!    log begins after its state at startup, the staged snapshot ends there: install it, then open the group.
//! 7. Send [`Input::Tick`] every `tick_ms`. Sleeping groups ignore ticks and cannot notice a failed node:
//!    watch the other nodes, and report [`Input::NodeSilent`].
//! 8. Ask [`MultiRaft::due_ms`] after each call, and send [`Input::Due`] at the time that it returns.
//!
//! # Layout
//! - [`input`], [`output`]: everything that goes in and comes out
//! - [`multi_raft`]: runs many groups, visits those with work, and isolates a group that fails
//! - `group`: one group around the engine's node: what is written, sent and applied, and when; in its folder
//!   elections, membership changes, read indexes, snapshots, transfers, idle and parked groups, commit
//!   broadcasts and thrifty replication
//! - `plan`: the next step from a group's membership to the wanted one
//! - `wake_queue`: wakes many sleeping groups in turn
//! - `early_messages`: the first messages of groups that are about to open
//! - `unsynced`: messages that wait for the log thread
//! - `proposals`: commands from their arrival to their outcome
//! - `leader_lease`: the leader lease for reads without a round trip, and the voters' promise behind it
//! - `log_cache`: the log entries in memory, as the engine reads them
//! - `entry_sizes`: the size of the log after any index
//! - `log_clock`: the timestamps of batches
//! - [`message`]: messages between replicas
//! - `startup_check`: checks at startup that the log and the state fit together
//!
//! The engine is the `raft` crate 0.7; only the files of this folder name it.

mod config;
pub mod input;
pub mod message;
pub mod multi_raft;
pub mod output;
pub mod plan;

#[cfg(test)]
mod cluster_tests;
mod early_messages;
mod entry_sizes;
mod group;
mod leader_lease;
mod log_cache;
mod log_clock;
mod proposals;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(unused, reason = "its own tests use the rest"))]
pub mod simulation;
mod startup_check;
#[cfg(test)]
mod tests;
mod unsynced;
mod wake_queue;

pub use config::MultiRaftConfig;
pub use group::CopiedEntries;
pub use input::{GroupStart, Input, MembershipStep, ProposalId, ReadId};
pub use message::PeerMessage;
pub use multi_raft::MultiRaft;
pub use multi_raft::Survey;
pub use output::{
    ApplyJob, GroupStatus, LogLoad, Output, PeerOut, ProposeError, Proposed, ReadError, ReadPoint, ReadReady,
    Role, RoleChange, SnapshotHead, SnapshotWanted,
};

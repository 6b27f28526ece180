//! Applies committed batches to machines: the deterministic core.
//!
//! Applying a batch is a pure function from (batch, guest, view of the state) to (outcomes, writes, events,
//! revision, hash). Nothing here reads a clock, a disk, a socket or random numbers: the same inputs give the
//! same bytes on every replica.
//!
//! # Layout
//! - [`batch`]: the content of a Raft entry, and the applied state of a machine after it
//! - [`apply`]: applies one batch; `lease_ops` has the lease operations of clients and the clock, `fork`
//!   those that follow a restore
//! - [`stored`], [`resident`]: apply batches to machines of each world, in the component that each batch
//!   needs
//! - [`verdicts`]: how replicas agree on inputs that run out of fuel or stack; [`plan`]: what they decided
//! - [`failed_inputs`]: the failed inputs that a resident machine skips in a replay
//! - [`overlay`]: the writes of a batch so far; [`chain`]: the rolling hash over them; [`state_size`]: the
//!   size of a machine's state, for its limit; [`quota`]: the leases and bytes of each user
//! - [`event`], [`lease`], [`session`]: their storage as rows; [`settings`]: the settings of each machine;
//!   [`retention`]: how much history is kept
//! - `idempotency`: applies a command with an idempotency key once, and deletes expired keys
//! - [`outbox`]: timers, messages and webhooks; `crashes`: records crashes of inputs that no client sent
//! - [`versions`]: the history of upgrades, the state before the last one, rollbacks and guards
//! - `random`: the secret seed of random numbers; `isolation`: the inputs that share an instance
//! - `indexing`: inputs that wait for an index; `table_editor`: the user of `statehouse table`
//! - `table_edits`: the conditions of that user's writes
//! - `triggers`: applies the events of hooks and the occurrences of schedules once
//! - `clock_step`: moves a machine's time forward or back; `erasure`: removes the host's data of an end user
//! - `aging`: lets keys, history and kept states keep their age when that time jumps
//! - `leak_check`: the former rule for that, which batches of cluster version 10 follow
//! - `observation`: records whether the answer of a query can be reused; `access`: the two parts of a query
//! - `principal`: the kind, name, roles and claims of a caller; `environment`: names such as `shop@staging`
//! - [`guest`]: the interface to a running component; `wasm` implements it, tests have their own
//! - [`view`]: the state that a batch starts from; `storage` implements it; `sort_key`: compares its keys
//! - `prefixes`: the prefixes of all rows of the host
//! - [`call`]: everything that one call into a guest may do to the state, with its limits
//! - [`outcome`]: the results that clients receive; `input_records`: each input with its cost, for operators

pub mod access;
pub mod aging;
pub mod apply;
pub mod batch;
pub mod call;
pub mod chain;
pub mod clock_step;
pub mod crashes;
pub mod environment;
pub mod erasure;
pub mod event;
pub mod failed_inputs;
mod fork;
pub mod guest;
pub mod idempotency;
pub mod indexing;
pub mod input_records;
pub mod isolation;
pub mod leak_check;
pub mod lease;
mod lease_ops;
pub mod observation;
pub mod outbox;
pub mod outcome;
pub mod overlay;
pub mod plan;
pub mod prefixes;
pub mod principal;
pub mod quota;
pub mod random;
pub mod resident;
pub mod retention;
pub mod session;
pub mod settings;
pub mod sort_key;
pub mod state_size;
pub mod stored;
pub mod table_editor;
pub mod table_edits;
pub mod triggers;
pub mod verdicts;
pub mod versions;
pub mod view;

#[cfg(any(test, feature = "testing"))]
pub mod scripted_guest;
#[cfg(test)]
pub mod tests;

//! The determinism certificate: runs the same inputs in several ways and compares the results.
//!
//! # What is compared
//! Replicas of a machine get the same batches, so for them it is enough that a batch is a function of
//! component, state and batch. But a machine is also wrong if its behavior depends on *how inputs were
//! grouped into batches*: that is chance, which nobody can repeat. It must also behave the same when it is
//! restored from a snapshot, beside inputs that fail, and in other machine code. So there are two families of
//! runs.
//!
//! **Ways of one machine** group the inputs into different batches. A machine may use its position in the
//! log: the index and the offset are in the context of each input, and WASI's random bytes are derived from
//! them. Between groupings they rightly differ. So in this family each input *sees* the position that it has
//! in the run of one batch each: index n and offset 0 for the n-th input. Revision and time are the same
//! anyway, because every run also ends a batch wherever the clock moves. With the same context and the same
//! state, each input must have the same outcome, write the same rows, attach the same leases and emit the
//! same events:
//! - *one batch each*: the reference for the others; each input of a stored machine begins pristine
//! - *long batches*: all inputs between two movements of the clock in one batch, and so in one instance if
//!   the machine shares its instances
//! - *snapshots*: batches of random size; at random points the machine is saved and restored into fresh
//!   instances. A resident machine may save other bytes than in the first run, but not far fewer.
//! - *failures*: batches of random size, with additional inputs that are made to fail: by a budget that ends
//!   in the middle, or by a trap at the very end. They must leave no trace, and their neighbours must not be
//!   affected.
//!
//! **Replicas** get the same batches of random size, with the context that a node gives. They must agree in
//! every bit, the fuel and the hash chain included:
//! - *a replica*: the reference for the others; its cost is reported
//! - *another replica*: later, on another thread, in another engine: the host's own clock, entropy and
//!   addresses differ, and must have no effect
//! - *plain code*: compiled without optimisation, with another register allocation and with explicit bounds
//!   checks
//!
//! All runs ask the queries where all of them end a batch, each query twice, and the answers must agree
//! everywhere. A query that tries to write counts as a difference, and so does one that remembers an earlier
//! state or user. Commands come from changing users.
//!
//! A difference is reported at the first input that has one, with both sides. WASI's clock and randomness are
//! deterministic here, so they cannot cause a difference: they are listed as imports instead.
//!
//! The certificate cannot show that a machine is correct, nor anything about inputs that were not tried. So
//! it reports how many inputs were accepted.
//!
//! # Layout
//! - [`action`]: the actions that a test performs on a machine; [`mod@generate`]: generates more of them from
//!   examples and a seed
//! - `recorder`: wraps instances: records each input, sets the position that it sees, makes it fail
//! - `caches`: compares queries in a shared instance and in pristine ones
//! - `run`: one run; [`difference`]: compares two runs; [`certificate`]: performs and compares all runs
//! - `growth`: a test beside the certificate, of a resident machine's snapshots at ever larger sizes

pub mod action;
pub mod certificate;
pub mod difference;
pub mod generate;
pub mod growth;
pub mod users;

mod caches;
pub(super) mod recorder;
mod run;

#[cfg(test)]
mod tests;

pub use action::TestAction;
pub use certificate::{Certificate, CheckedUse, Comparison, Cost, Spread, Tally, certify};

pub use difference::Difference;
pub use generate::{Rng, generate};

//! A machine's outbox: its timers, its messages to other machines, and its webhooks.
//!
//! An input adds entries under its savepoint, so a refusal undoes them. The leader reads the committed
//! entries and acts on them (`node::outbox::delivery`), and every result returns through the log. So a leader
//! may repeat any step, or act late after it has lost its leadership.
//!
//! Promises: a timer fires once, and never before its time on the log's clock. A message is applied at most
//! once, and after the earlier ones to its receiver. An entry ends only by success, by a reply to the
//! machine, or by an operator's decision, apart from the timer of a migration whose module no longer runs.
//!
//! # Layout
//! - `entry`: the entries and their outcomes; `rows`: their storage, and the leader's reads
//! - `calls`: the contract's interface `messages`; `rewind`: follows the machine's time back
//! - `request`: makes a webhook a request, with a deadline; `bounds`: the requests that a destination allows
//! - `steps`: the operations that fire timers, end messages and webhooks, and serve operators
//! - `lineage`: identifies an entry by the command that has caused it
//! - `lost_steps`: sets the timers of indexes and migrations again after an import
//! - `budget`: limits their work in a batch; `ticks`: reports repeating timers that are refused
//! - `inbox`: the receiver's side of messages; `chain`: counts messages that cause each other
//! - `accounts`: the messages that a pair of machines has sent and applied; `numbers`: sets of them

mod accounts;
mod bounds;
mod budget;
mod calls;
mod chain;
mod entry;
mod inbox;
mod lineage;
mod lost_steps;
mod numbers;
mod request;
mod rewind;
mod rows;
mod steps;
mod ticks;

pub use self::accounts::{Accounts, LogPoint, PeerAccount};
pub use self::bounds::{DestinationBounds, RequestRules, is_refusal};
pub(super) use self::budget::DeferredWork;
pub use self::calls::{Origin, SendFailure};
pub use self::chain::hops_after;
pub use self::entry::{Entry, Kind, Lane, Receipt, Receipts, Status};
pub use self::inbox::Delivery;
pub use self::inbox::{Envelope, Inbox};
pub(super) use self::lineage::{Lineage, Siblings};
pub use self::numbers::NumberSet;
pub use self::request::{Field, HttpRequest, HttpResponse};
pub use self::rows::Summary;
pub use self::rows::{
    Due, changed_by, due, entry_in, find, lanes, list, queued_by, rows_for, summary, write_last_id,
};
pub(super) use self::rows::{ENTRY_ROWS, rolled_back};
pub use self::steps::OutboxStep;
pub use self::steps::{Claim, Ids, Postponement, Step, is_limit};

/// The largest command or body of an entry, and the largest answer that returns to a sender.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The part of a destination's response that returns to the machine.
pub const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The longest delay and interval of a timer: 3,650 days.
pub(crate) const DELAY_MS_MAX: u64 = 3_650 * 24 * 60 * 60 * 1_000;
/// The most entries that one operation fires, delivers or changes.
pub const STEP_ENTRIES_MAX: usize = 1_000;

/// The command of the timers with which guest libraries convert rows. `docs/encoding.md` defines it.
pub const MIGRATION_STEP: &[u8] = br#"{"$migrate":{}}"#;

/// Whether a timer's command is one with which a guest library converts rows or builds indexes.
pub fn is_library_step(command: &[u8]) -> bool {
    command == MIGRATION_STEP || command == super::indexing::INDEX_STEP
}

/// The user as whom a machine sends messages, in a cluster with users.
pub fn user_of(machine: &str) -> String {
    format!("machine:{machine}")
}

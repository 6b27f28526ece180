//! Changes of a machine's module: their history, the state before the last upgrade, rollbacks and guards.
//!
//! The rows are in `Table::Leases`, which snapshots of resident machines include. A machine that was never
//! upgraded under cluster version 8 or later has none. No rollback changes a row that begins with `V`, so
//! `random`, `isolation` and `aging` use that prefix too.
//!
//! | row | meaning |
//! | --- | --- |
//! | `Vh` | the `History` |
//! | `Vs` | the `Safeguards`, while there are any |
//! | `Va` | the request and the answer of the last upgrade |
//! | `Vt` | the `Effects` since the kept state, or those of the rollback to it |
//! | `Vu` generation table key | an undo row: the value of that key before the upgrade |
//! | `Vb` id key | the former value of a row that has changed during a build of indexes |
//! | `Vm` number | a chunk of the state that a resident guest saved for the upgrade |
//!
//! Promises: a guard changes only the module, never the state. No command or query sees a state that is
//! partly rolled back. No step takes longer because the machine is large.
//!
//! # Layout
//! - `history`: the list of changes; `safeguards`: the kept state and the guard
//! - `undo`: the undo rows; `undo_index`: their keys in memory; `memory`: the kept state of a resident guest
//! - `upgrade`: sets up the safeguards, and recognizes a repeated upgrade
//! - `effects`: counts the outbox entries and idempotency keys that a rollback affects
//! - `failures`: has the guard count crashed queries and unconverted rows; `culprits`: each end user once
//! - `tripwire`: notices the writes that outdate a check of the data; `conditions`: tests their values
//! - `index_build`: the indexes of the next module
//! - `steps`: the operations

pub mod conditions;
mod culprits;
mod effects;
mod failures;
mod history;
mod index_build;
pub(super) mod memory;
mod safeguards;
mod steps;
mod tripwire;
mod undo;
mod undo_index;
mod upgrade;

use prost::Message;

pub use self::culprits::Culprit;
pub use self::effects::Effects;
pub use self::failures::{CrashedQueries, PROGRESS_KEYS, progress_row, unconverted_rows};
pub use self::history::{CHANGES_MAX, Cause, History};
pub use self::index_build::{BuildStep, CatchUp, FollowedRows, IndexBuild, StoreWrite};
pub use self::safeguards::{GuardAlarm, KeptState, Safeguards, wants_step};
pub(super) use self::steps::Tally;
pub use self::steps::VersionStep;
pub use self::steps::{Rollback, VersionAct};
pub use self::tripwire::{CheckedUpgrade, Tripwire, WritePattern};
#[cfg(feature = "testing")]
pub use self::undo::SMALL_STEPS;
pub use self::undo::{KeptView, KeyChange, changed_keys};
pub use self::undo_index::{UndoIndex, UndoMemory};
use crate::error::{Error, Fault, REPAIR};

/// How long the state before an upgrade is kept, unless the upgrade names a time.
pub const KEEP_MS_DEFAULT: u64 = 24 * 60 * 60 * 1_000;
/// The longest time for which a state is kept or an upgrade is guarded.
pub const KEEP_MS_MAX: u64 = 30 * KEEP_MS_DEFAULT;
/// The number of crashes at which a guard rolls back, unless the upgrade names one.
pub const GUARD_CRASHES_DEFAULT: u32 = 3;

/// The error of a request that arrives while the state is rolled back.
pub fn rolling_back() -> Error {
    Error::Unavailable(
        "the machine's state is being rolled back, so the request was not done: try again".into(),
    )
}

/// Decodes a row. A missing one stands for the default.
fn decode<T: Message + Default>(row: Option<impl AsRef<[u8]>>) -> Result<T, Fault> {
    row.map_or(Ok(T::default()), |row| T::decode(row.as_ref()).map_err(|_| damaged()))
}

fn damaged() -> Fault {
    Fault::new(format!("a row of a machine's upgrades is damaged. {REPAIR}"))
}

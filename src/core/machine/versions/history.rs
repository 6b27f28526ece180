//! The list of a machine's upgrades and rollbacks.

use prost::{Enumeration, Message};

use super::decode;
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest};
use crate::machine::overlay::Overlay;
use crate::machine::prefixes;
use crate::machine::view::{Table, View};

const KEY: &[u8] = prefixes::MODULE_HISTORY;
/// The number of changes that are kept.
pub const CHANGES_MAX: usize = 100;

/// Why a machine's module changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Cause {
    Upgrade = 0,
    Rollback = 1,
    StateRollback = 2,
    Guard = 3,
}

impl Cause {
    pub fn name(self) -> &'static str {
        match self {
            Cause::Upgrade => "upgrade",
            Cause::Rollback => "rollback",
            Cause::StateRollback => "rollback with state",
            Cause::Guard => "rollback by guard",
        }
    }
}

/// One change of a machine's module.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ModuleChange {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Empty if the change had no user.
    #[prost(string, tag = "3")]
    pub user: String,
    /// The digest of the module after the change.
    #[prost(bytes = "vec", tag = "4")]
    pub module: Vec<u8>,
    /// The digest of the module before it.
    #[prost(bytes = "vec", tag = "5")]
    pub previous: Vec<u8>,
    #[prost(enumeration = "Cause", tag = "6")]
    pub cause: i32,
    /// The digest of the module to which a rollback returns after this change; empty if there is none.
    #[prost(bytes = "vec", tag = "7")]
    pub fallback: Vec<u8>,
    /// For a rollback of the state: the index of the upgrade before which that state was kept. From cluster
    /// version 9 on.
    #[prost(uint64, optional, tag = "8")]
    pub kept_index: Option<u64>,
}

/// The latest changes of a machine's module, oldest first. Its creation is not among them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct History {
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<ModuleChange>,
}

impl History {
    pub fn read(view: &dyn View) -> Result<History, Fault> {
        decode(view.get(Table::Leases, KEY)?)
    }

    pub(super) fn of_batch(overlay: &Overlay) -> Result<History, Fault> {
        decode(overlay.get(Table::Leases, KEY)?)
    }

    /// The module to which a rollback of the code returns. Each rollback goes further back.
    pub fn previous(&self) -> Option<Digest> {
        digest(&self.changes.last()?.fallback)
    }

    /// The module before the last change, if that was a rollback of the code.
    pub fn undone(&self) -> Option<Digest> {
        let last =
            self.changes.last().filter(|last| matches!(last.cause(), Cause::Rollback | Cause::Guard))?;
        digest(&last.previous)
    }

    /// The index of the last change; 0 without one.
    pub fn last_index(&self) -> u64 {
        self.changes.last().map_or(0, |change| change.index)
    }

    /// Adds a change, and writes the row.
    pub(super) fn record(mut self, mut change: ModuleChange, version: ClusterVersion, overlay: &mut Overlay) {
        change.fallback = match change.cause() {
            // An upgrade to the present module must not hide the previous one.
            Cause::Upgrade if change.module != change.previous => change.previous.clone(),
            _ if version >= ClusterVersion::REPETITIONS => self.fallback_after(&change),
            _ => {
                let arrival = self.changes.iter().rfind(|earlier| earlier.module == change.module);
                arrival.map(|earlier| earlier.fallback.clone()).unwrap_or_default()
            }
        };
        self.changes.push(change);
        self.changes.drain(..self.changes.len().saturating_sub(CHANGES_MAX));
        overlay.put(Table::Leases, KEY.to_vec(), Some(self.encode_to_vec().into()));
    }

    /// The module before the latest upgrade that no rollback has undone; empty if there is none.
    fn fallback_after(&self, last: &ModuleChange) -> Vec<u8> {
        let (mut changes, mut rollbacks) = (self.changes.iter().chain([last]).rev(), 0);
        while let Some(change) = changes.next() {
            match change.cause() {
                Cause::Upgrade if change.module == change.previous => {}
                Cause::Upgrade if rollbacks == 0 => return change.previous.clone(),
                Cause::Upgrade => rollbacks -= 1,
                Cause::Rollback | Cause::Guard => rollbacks += 1,
                // It has undone all changes from the upgrade of its state on.
                Cause::StateRollback => {
                    let index = change.kept_index.unwrap_or(change.index);
                    changes.find(|earlier| earlier.cause() == Cause::Upgrade && earlier.index <= index);
                }
            }
        }
        Vec::new()
    }
}

pub(super) fn digest(bytes: &[u8]) -> Option<Digest> {
    bytes.try_into().map(Digest).ok()
}

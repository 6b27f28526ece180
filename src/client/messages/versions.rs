//! The descriptions of a machine's upgrades and rollbacks. They are messages of the gRPC API, and nodes also
//! send them to each other: keep the tags. Modules are named by their digests, in hexadecimal digits.

use bytes::Bytes;
use prost::Message;

use super::MessageEffects;

/// The ways back from a machine's last upgrade.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct VersionStatus {
    /// The module that the machine runs.
    #[prost(string, tag = "1")]
    pub module: String,
    /// The module to which a rollback of the code returns; empty if there is none.
    #[prost(string, tag = "2")]
    pub previous_module: String,
    /// The index of the last change of the module; 0 without one.
    #[prost(uint64, tag = "3")]
    pub last_index: u64,
    /// The state before the last upgrade, while it is kept.
    #[prost(message, optional, tag = "4")]
    pub kept_state: Option<KeptStateStatus>,
    /// The guard of the last upgrade, while it lasts.
    #[prost(message, optional, tag = "5")]
    pub guard: Option<GuardStatus>,
    /// Present from the moment that a guard fires until the next change or confirmation.
    #[prost(message, optional, tag = "6")]
    pub alarm: Option<AlarmStatus>,
    /// Whether a rollback of the state is under way. The machine serves no requests meanwhile.
    #[prost(bool, tag = "7")]
    pub rolling_back: bool,
    /// Whether the inputs of a batch share an instance. Tag 8 is reserved.
    #[prost(bool, tag = "9")]
    pub shares_instances: bool,
}

/// The state that is kept from before an upgrade.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct KeptStateStatus {
    /// The index of the upgrade.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The time of the upgrade, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The time at which the state is discarded.
    #[prost(uint64, tag = "3")]
    pub until_ms: u64,
    /// The module that wrote the state.
    #[prost(string, tag = "4")]
    pub module: String,
    /// The commands that have succeeded since, including timers and messages.
    #[prost(uint64, tag = "5")]
    pub commands: u64,
    /// The bytes that keeping it takes on each replica.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
}

/// A guard, which counts the crashes after an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct GuardStatus {
    /// The time at which it ends, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    pub until_ms: u64,
    /// The crashes so far.
    #[prost(uint32, tag = "2")]
    pub crashes: u32,
    /// The number of crashes at which the machine returns to its previous module.
    #[prost(uint32, tag = "3")]
    pub crashes_max: u32,
}

/// The alarm of a guard that has fired.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct AlarmStatus {
    /// The index of the guard's rollback.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Its time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The module that crashed.
    #[prost(string, tag = "3")]
    pub module: String,
    /// The number of its crashes.
    #[prost(uint32, tag = "4")]
    pub crashes: u32,
    /// Whether the rollback failed, so that the machine still runs that module.
    #[prost(bool, tag = "5")]
    pub failed: bool,
}

/// A machine's creation, or a change of its module.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct HistoryEntry {
    /// Its index; 0 for the creation.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Its time, in milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// The user that made the change; empty if there is none, and for the creation.
    #[prost(string, tag = "3")]
    pub user: String,
    /// The module that ran afterwards.
    #[prost(string, tag = "4")]
    pub module: String,
    /// The label of that module; empty if it has none, or was deleted.
    #[prost(string, tag = "5")]
    pub label: String,
    /// `creation`, `upgrade`, `rollback`, `rollback with state` or `rollback by guard`.
    #[prost(string, tag = "6")]
    pub cause: String,
}

/// The keys that a rollback of the state would change. They are counted up to a limit.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LostKeys {
    /// The keys that were added since the upgrade.
    #[prost(uint64, tag = "1")]
    pub added: u64,
    /// The keys that have another value.
    #[prost(uint64, tag = "2")]
    pub changed: u64,
    /// The keys that were deleted.
    #[prost(uint64, tag = "3")]
    pub deleted: u64,
    /// Whether there are more keys than were counted.
    #[prost(bool, tag = "4")]
    pub more: bool,
    /// The first keys, in order.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<LostKey>,
}

impl LostKeys {
    /// The number of all keys that were counted.
    pub fn count(&self) -> u64 {
        self.added + self.changed + self.deleted
    }
}

/// A key that differs from the kept state.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LostKey {
    /// Its first 256 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The length of the whole key.
    #[prost(uint64, tag = "2")]
    pub key_bytes: u64,
    /// `added`, `changed` or `deleted`, since the upgrade.
    #[prost(string, tag = "3")]
    pub change: String,
}

/// The effects that a rollback would have.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct RollbackPreview {
    /// The present status.
    #[prost(message, required, tag = "1")]
    pub versions: VersionStatus,
    /// The module to which the machine would return.
    #[prost(string, tag = "2")]
    pub module: String,
    /// The label of that module.
    #[prost(string, tag = "3")]
    pub label: String,
    /// The changes of the interface that would break clients of the present module.
    #[prost(string, repeated, tag = "4")]
    pub breaking_changes: Vec<String>,
    /// Present for a rollback of a stored machine's state.
    #[prost(message, optional, tag = "5")]
    pub lost_keys: Option<LostKeys>,
    /// Whether the keys are only counted, because the user may not read the whole machine.
    #[prost(bool, tag = "6")]
    pub keys_withheld: bool,
    /// Present for a rollback of the state, unless a replica of an earlier release has answered.
    #[prost(message, optional, tag = "7")]
    pub effects: Option<ExternalEffects>,
}

/// The effects of a rollback of the state, or of a deletion, on other machines, destinations and clients.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ExternalEffects {
    /// The messages that are lost or repeated, by pair of machines.
    #[prost(message, required, tag = "1")]
    pub messages: MessageEffects,
    /// The affected entries of the outbox, by kind and target.
    #[prost(message, repeated, tag = "2")]
    pub outbox: Vec<OutboxEffects>,
    /// The idempotency keys that are forgotten, so that their commands can be applied again.
    #[prost(uint64, tag = "3")]
    pub idempotency_keys: u64,
    /// Whether there may be more entries or keys than were counted.
    #[prost(bool, tag = "4")]
    pub partial: bool,
}

/// The effects on the entries of one kind for one target.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct OutboxEffects {
    /// `timer`, `message`, `webhook` or `reply`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The receiver or the destination; empty for timers, and for all targets after the first 100.
    #[prost(string, tag = "2")]
    pub target: String,
    /// The webhooks that were made since the upgrade, and have ended. The machine forgets them.
    #[prost(uint64, tag = "3")]
    pub sent: u64,
    /// The timers, replies and webhooks that return, though they were tried or ended since the upgrade.
    #[prost(uint64, tag = "4")]
    pub repeated: u64,
    /// The waiting and failed entries that vanish. An attempt of them may have arrived.
    #[prost(uint64, tag = "5")]
    pub discarded: u64,
}

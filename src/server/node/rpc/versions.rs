//! The messages by which a node reads a machine's upgrades from a replica on another node.

use prost::{Enumeration, Message};

use crate::id::Digest;
use crate::machine::outbox::Accounts;
use crate::machine::resident::Replacement;
use crate::machine::versions::Effects;
use crate::messages::{HistoryEntry, LostKeys, VersionStatus};
use crate::tables::build::BuildSurvey;
use crate::tables::compare::Switch;

/// The parameters of [`RpcMethod::Versions`](super::RpcMethod::Versions).
#[derive(Clone, PartialEq, Message)]
pub struct VersionsQuery {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// Answer once this index is applied. Without it, the answer is linearizable.
    #[prost(uint64, optional, tag = "2")]
    pub min_index: Option<u64>,
    /// Return the history.
    #[prost(bool, tag = "3")]
    pub with_history: bool,
    /// Count the keys that differ from the kept state, and list this many of them.
    #[prost(uint32, optional, tag = "4")]
    pub keys_max: Option<u32>,
    /// Count the effects of this step.
    #[prost(enumeration = "EffectsOf", tag = "5")]
    pub effects_of: i32,
    /// Fail if the previous module cannot read the machine's rows.
    #[prost(bool, tag = "6")]
    pub checks_rows: bool,
    /// Fail if an upgrade to this module would make rows unreadable.
    #[prost(string, optional, tag = "7")]
    pub next_module: Option<String>,
    #[prost(message, optional, boxed, tag = "8")]
    pub data: Option<Box<DataQuery>>,
    /// Only for the leader.
    #[prost(message, optional, boxed, tag = "9")]
    pub build: Option<Box<BuildQuery>>,
    #[prost(message, optional, boxed, tag = "10")]
    pub handover: Option<Box<HandoverQuery>>,
    /// A replica that waits for a corrected module answers too, from the state that it has.
    #[prost(bool, tag = "11")]
    pub allows_halted: bool,
}

/// Asks whether another module can take over the state of a resident machine.
#[derive(Clone, PartialEq, Message)]
pub struct HandoverQuery {
    #[prost(string, tag = "1")]
    pub module: String,
    #[prost(enumeration = "HandoverWay", tag = "2")]
    pub way: i32,
    /// For an upgrade: its argument.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub argument: Option<bytes::Bytes>,
    /// Only find the `state_hash` that the module reaches at this index as a stand-in.
    #[prost(uint64, optional, tag = "4")]
    pub state_at: Option<u64>,
    /// Whether the answer may quote the machine's data.
    #[prost(bool, tag = "5")]
    pub shows_data: bool,
}

impl HandoverQuery {
    pub fn new(module: Digest, way: HandoverWay) -> HandoverQuery {
        HandoverQuery { module: module.to_string(), way: way as i32, ..HandoverQuery::default() }
    }
}

/// How the state is to pass from a faulty module to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum HandoverWay {
    /// By a stand-in if possible, because the hash then shows that nothing is lost.
    StandInFirst = 0,
    /// By the saved bytes if possible, because no stand-in can follow.
    BytesFirst = 1,
    /// Another replica has chosen a stand-in.
    OnlyStandIn = 2,
}

/// The answer to a [`HandoverQuery`]. It is empty if an ordinary upgrade keeps the whole state.
#[derive(Clone, PartialEq, Message)]
pub struct HandoverAnswer {
    /// Why the module cannot take over.
    #[prost(string, optional, tag = "1")]
    pub refusal: Option<String>,
    /// What the change would lose.
    #[prost(string, optional, tag = "2")]
    pub loss: Option<String>,
    /// The fault of the present module, if the other one must stand in for it, and can.
    #[prost(string, optional, tag = "3")]
    pub flaw: Option<String>,
    #[prost(message, optional, tag = "4")]
    pub replacement: Option<Replacement>,
    /// With a replacement: the index of the snapshot from which the module has replayed the log.
    #[prost(uint64, tag = "5")]
    pub saved_index: u64,
    /// The hash of the saved bytes, unless they change with each restore.
    #[prost(bytes = "vec", optional, tag = "6")]
    pub state_hash: Option<Vec<u8>>,
}

/// Asks for some work on the indexes of a machine's next module.
#[derive(Clone, PartialEq, Message)]
pub struct BuildQuery {
    #[prost(string, tag = "1")]
    pub present: String,
    #[prost(string, tag = "2")]
    pub next: String,
    #[prost(enumeration = "Switch", tag = "3")]
    pub switch: i32,
    #[prost(bool, tag = "4")]
    pub accepts_data_loss: bool,
    #[prost(bool, tag = "5")]
    pub names_rows: bool,
    /// The id in the last answer.
    #[prost(uint64, tag = "6")]
    pub id: u64,
    #[prost(bool, tag = "7")]
    pub only_describes: bool,
    /// In a description: the survey of the last answer, to be continued.
    #[prost(message, optional, tag = "8")]
    pub survey: Option<BuildSurvey>,
}

/// The answer to a [`BuildQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct BuildAnswer {
    /// The id of the build; 0 if none is needed.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bool, tag = "2")]
    pub is_done: bool,
    /// In a description: the indexes that are built before the change of module, and after it.
    #[prost(string, repeated, tag = "3")]
    pub ahead: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub afterwards: Vec<String>,
    #[prost(uint64, optional, tag = "5")]
    pub visited_rows: Option<u64>,
    #[prost(message, optional, tag = "6")]
    pub survey: Option<BuildSurvey>,
}

/// Asks for the effects that a change of module would have on a machine's data.
#[derive(Clone, PartialEq, Message)]
pub struct DataQuery {
    /// The module that has written the data; `None` to assume nothing about it.
    #[prost(string, optional, tag = "1")]
    pub present: Option<String>,
    #[prost(string, tag = "2")]
    pub next: String,
    #[prost(enumeration = "Switch", tag = "3")]
    pub switch: i32,
    /// Search this page for losses; empty for the first. `None` asks for the indexes to be built.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub cursor: Option<Vec<u8>>,
}

/// The answer to a [`DataQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct DataAnswer {
    #[prost(string, repeated, tag = "1")]
    pub losses: Vec<String>,
    /// The cursor of the next page.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub next: Option<Vec<u8>>,
    #[prost(string, repeated, tag = "3")]
    pub index_builds: Vec<String>,
}

/// The step whose effects a [`VersionsQuery`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum EffectsOf {
    Nothing = 0,
    NextRollback = 1,
    LastRollback = 2,
    Deletion = 3,
}

/// The effects of a step, as far as the machine itself knows them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LocalEffects {
    #[prost(message, required, tag = "1")]
    pub counts: Effects,
    #[prost(message, required, tag = "2")]
    pub present: Accounts,
    /// The accounts of its messages after the step; `None` for a deletion.
    #[prost(message, optional, tag = "3")]
    pub after: Option<Accounts>,
}

/// The answer to a [`VersionsQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct VersionsAnswer {
    #[prost(message, required, tag = "1")]
    pub status: VersionStatus,
    /// Oldest first.
    #[prost(message, repeated, tag = "2")]
    pub history: Vec<HistoryEntry>,
    #[prost(message, optional, tag = "3")]
    pub lost_keys: Option<LostKeys>,
    #[prost(message, optional, boxed, tag = "4")]
    pub effects: Option<Box<LocalEffects>>,
    /// Whether any table has had a version above 1.
    #[prost(bool, tag = "5")]
    pub has_table_versions: bool,
    #[prost(message, optional, boxed, tag = "6")]
    pub data: Option<Box<DataAnswer>>,
    #[prost(message, optional, boxed, tag = "7")]
    pub build: Option<Box<BuildAnswer>>,
    #[prost(message, optional, boxed, tag = "8")]
    pub handover: Option<Box<HandoverAnswer>>,
}

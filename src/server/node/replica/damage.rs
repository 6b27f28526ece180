//! The damage that this node has found on its disk, and has not healed yet.

use std::collections::BTreeMap;

use crate::id::GroupId;

/// The remedy for a machine whose rows no replica can supply. It leaves the damaged machine as it is.
pub const RESTORE: &str = "restore a backup beside it with `statehouse restore LOCATION --machine NAME --as \
    NEW_NAME`; deleting it would give up its readable rows";

/// The words by which a node reports a damaged replica. Other nodes look for them.
pub const DAMAGED: &str = "its state is damaged";

/// Each entry describes its problem, with the file.
#[derive(Clone, Default)]
pub struct Damage {
    /// The state database has failed a read, and is still in use.
    pub state: Option<String>,
    /// Why the node does not restart to salvage it.
    pub obstacle: Option<String>,
    pub log: Option<String>,
    /// The replicas that are halted until they are whole again.
    pub replicas: BTreeMap<GroupId, String>,
    /// The failed attempts to repair those.
    pub attempts: BTreeMap<GroupId, Attempts>,
    /// The resident machines that run, but could not start again.
    pub snapshots: BTreeMap<GroupId, String>,
}

/// The attempts to repair one replica.
#[derive(Clone, Default)]
pub struct Attempts {
    pub count: u32,
    /// Why the last one has failed.
    pub why: String,
    /// The monotonic time of the next one.
    pub due_ms: u64,
}

impl Attempts {
    /// Whether the usual repair has failed. Damaged replicas wait for each other in the attempts before.
    pub fn are_exhausted(&self) -> bool {
        self.count > 6
    }
}

impl Damage {
    pub fn clear_state(&mut self) {
        self.state = None;
        self.obstacle = None;
    }

    pub fn note_snapshot(&mut self, group: GroupId, problem: String) {
        if self.snapshots.insert(group, problem.clone()).is_none() {
            tracing::error!(%group, problem, "a snapshot is damaged");
        }
    }

    /// Whether this node's damaged replica of a group may be whole in a moment.
    pub fn is_under_repair(&self, group: GroupId) -> bool {
        self.replicas.contains_key(&group) && !self.attempts.get(&group).is_some_and(Attempts::are_exhausted)
    }
}

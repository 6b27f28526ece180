//! Reads and writes the catalog's records, for the commands that change them.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::balance::{MachinePlacement, NodePlacement};
use super::keys;
use super::record::{MachineRecord, NodeRecord, RefusalCode};
use crate::error::Fault;
use crate::id::{ClusterVersion, NodeId};
use crate::machine::call::limits::SCAN_BYTES;
use crate::machine::call::{CallError, CallState};
use crate::machine::view::Direction;

/// Why a change was not made.
pub(super) enum ChangeError {
    Refused(RefusalCode, String),
    Call(CallError),
}

impl From<CallError> for ChangeError {
    fn from(error: CallError) -> ChangeError {
        ChangeError::Call(error)
    }
}

/// Refuses a command. The message is part of the state hash, so it must not change between versions.
pub(super) fn refuse<T>(code: RefusalCode, message: impl Into<String>) -> Result<T, ChangeError> {
    Err(ChangeError::Refused(code, message.into()))
}

/// The rows of the catalog during a command.
pub(super) struct Store<'f> {
    pub(super) call_state: &'f mut CallState,
}

impl Store<'_> {
    pub(super) fn has_module(&self, digest: &[u8]) -> Result<bool, ChangeError> {
        Ok(self.call_state.get(&keys::key(keys::MODULES, digest))?.is_some())
    }

    pub(super) fn machine(&self, name: &str) -> Result<Option<MachineRecord>, ChangeError> {
        self.record(&keys::key(keys::MACHINES, name.as_bytes()))
    }

    pub(super) fn put_machine(&mut self, record: &MachineRecord) -> Result<(), ChangeError> {
        let before = self.machine(&record.name)?;
        self.count_replicas(before.as_ref(), Some(record))?;
        if before.is_none() {
            self.call_state
                .set(keys::key(keys::NAMES, &record.group.to_be_bytes()), record.name.clone().into())?;
        }
        Ok(self.call_state.set(keys::key(keys::MACHINES, record.name.as_bytes()), record.encode_to_vec())?)
    }

    pub(super) fn delete_machine(&mut self, record: &MachineRecord) -> Result<(), ChangeError> {
        self.count_replicas(Some(record), None)?;
        super::bindings::forget_machine(self, record)?;
        super::new_grants::note_deletion(self, &record.name)?;
        self.change_placement(record.group, |placement| *placement = MachinePlacement::default())?;
        self.call_state.delete(keys::key(keys::NAMES, &record.group.to_be_bytes()))?;
        Ok(self.call_state.delete(keys::key(keys::MACHINES, record.name.as_bytes()))?)
    }

    /// All machines, by name. There may be very many, so only changes of nodes use this, which are rare.
    pub(super) fn machines(&self) -> Result<Vec<MachineRecord>, ChangeError> {
        self.all(keys::MACHINES)
    }

    pub(super) fn machine_of(&self, group: u64) -> Result<Option<MachineRecord>, ChangeError> {
        let Some(name) = self.call_state.get(&keys::key(keys::NAMES, &group.to_be_bytes()))? else {
            return Ok(None);
        };
        self.record(&keys::key(keys::MACHINES, &name))
    }

    /// Number of replicas on a node that are not being removed.
    pub(super) fn replica_count(&self, node: u64) -> Result<u64, ChangeError> {
        let row = self.call_state.get(&keys::key(keys::REPLICA_COUNTS, &node.to_be_bytes()))?;
        Ok(row.map_or(Ok(0), |count| count[..].try_into().map(u64::from_be_bytes)).map_err(|_| damaged())?)
    }

    /// Updates the replica counts for a change of a machine's record.
    fn count_replicas(
        &mut self,
        before: Option<&MachineRecord>,
        after: Option<&MachineRecord>,
    ) -> Result<(), ChangeError> {
        let staying = |record: Option<&MachineRecord>| -> BTreeSet<u64> {
            let replicas = record.into_iter().flat_map(|record| &record.replicas);
            replicas.filter(|replica| !replica.leaving).map(|replica| replica.node).collect()
        };
        let (before, after) = (staying(before), staying(after));
        for node in before.symmetric_difference(&after) {
            let count = self.replica_count(*node)?;
            let count = if after.contains(node) { Some(count + 1) } else { count.checked_sub(1) };
            let key = keys::key(keys::REPLICA_COUNTS, &node.to_be_bytes());
            match count.ok_or_else(damaged)? {
                0 => self.call_state.delete(key)?,
                count => self.call_state.set(key, count.to_be_bytes().to_vec())?,
            }
        }
        Ok(())
    }

    /// Creates the replica counts and the names by group, which a catalog from an earlier version lacks.
    pub(super) fn migrate_index(&mut self) -> Result<(), ChangeError> {
        if self.call_state.get(keys::INDEXED)?.is_some() {
            return Ok(());
        }
        for record in self.machines()? {
            self.count_replicas(None, Some(&record))?;
            self.call_state.set(keys::key(keys::NAMES, &record.group.to_be_bytes()), record.name.into())?;
        }
        Ok(self.call_state.set(keys::INDEXED.to_vec(), vec![1])?)
    }

    /// All nodes, by id.
    pub(super) fn nodes(&self) -> Result<Vec<NodeRecord>, ChangeError> {
        self.all(keys::NODES)
    }

    pub(super) fn node(&self, node: u64) -> Result<Option<NodeRecord>, ChangeError> {
        self.record(&keys::key(keys::NODES, &node.to_be_bytes()))
    }

    pub(super) fn put_node(&mut self, record: &NodeRecord) -> Result<(), ChangeError> {
        Ok(self.call_state.set(keys::key(keys::NODES, &record.node.to_be_bytes()), record.encode_to_vec())?)
    }

    /// Removes a node and keeps its id as removed.
    pub(super) fn tombstone_node(&mut self, record: &NodeRecord) -> Result<(), ChangeError> {
        let id = record.node.to_be_bytes();
        self.call_state.delete(keys::key(keys::NODES, &id))?;
        self.put_node_placement(record.node, &NodePlacement::default())?;
        for MachinePlacement { group, .. } in self.all(keys::MACHINE_PLACEMENTS)? {
            self.change_placement(group, |placement| {
                placement.leftovers.retain(|leftover| leftover.node != record.node);
                if placement.pinned == record.node {
                    placement.pinned = 0;
                }
            })?;
        }
        Ok(self.call_state.set(keys::key(keys::REMOVED_NODES, &id), record.name.clone().into_bytes())?)
    }

    pub(super) fn put_node_placement(
        &mut self,
        node: u64,
        placement: &NodePlacement,
    ) -> Result<(), ChangeError> {
        self.put_unless_empty(keys::key(keys::NODE_PLACEMENTS, &node.to_be_bytes()), placement)
    }

    pub(super) fn node_placement(&self, node: u64) -> Result<NodePlacement, ChangeError> {
        Ok(self.record(&keys::key(keys::NODE_PLACEMENTS, &node.to_be_bytes()))?.unwrap_or_default())
    }

    pub(super) fn machine_placement(&self, group: u64) -> Result<MachinePlacement, ChangeError> {
        Ok(self.record(&keys::key(keys::MACHINE_PLACEMENTS, &group.to_be_bytes()))?.unwrap_or_default())
    }

    /// Changes the placement of a machine. An empty one has no row.
    pub(super) fn change_placement(
        &mut self,
        group: u64,
        change: impl FnOnce(&mut MachinePlacement),
    ) -> Result<(), ChangeError> {
        let mut placement = self.machine_placement(group)?;
        change(&mut placement);
        placement.group = 0;
        if placement != MachinePlacement::default() {
            placement.group = group;
        }
        self.put_unless_empty(keys::key(keys::MACHINE_PLACEMENTS, &group.to_be_bytes()), &placement)
    }

    /// Writes a record, or deletes its row if the record is empty. Writes nothing if that changes nothing, so
    /// that the writes of a command stay those of earlier releases.
    pub(super) fn put_unless_empty(
        &mut self,
        key: Vec<u8>,
        record: &impl Message,
    ) -> Result<(), ChangeError> {
        let bytes = record.encode_to_vec();
        if self.call_state.get(&key)?.map_or(bytes.is_empty(), |row| row[..] == bytes) {
            return Ok(());
        }
        Ok(if bytes.is_empty() { self.call_state.delete(key) } else { self.call_state.set(key, bytes) }?)
    }

    pub(super) fn is_buried(&self, node: NodeId) -> Result<bool, ChangeError> {
        Ok(self.call_state.get(&keys::key(keys::REMOVED_NODES, &node.0.to_be_bytes()))?.is_some())
    }

    pub(super) fn version(&self) -> Result<ClusterVersion, ChangeError> {
        let Some(row) = self.call_state.get(keys::VERSION)? else { return Ok(ClusterVersion::FIRST) };
        Ok(ClusterVersion(u64::from_be_bytes(row[..].try_into().map_err(|_| damaged())?)))
    }

    /// Raises the cluster's version, if `version` is higher.
    pub(super) fn raise_version(&mut self, version: ClusterVersion) -> Result<(), ChangeError> {
        if version > self.version()? {
            self.call_state.set(keys::VERSION.to_vec(), version.0.to_be_bytes().to_vec())?;
        }
        Ok(())
    }

    /// Increments the counter in `row` and returns it.
    pub(super) fn next_id(&mut self, row: &[u8]) -> Result<u64, ChangeError> {
        let last = self.call_state.get(row)?;
        let next = 1 + last.and_then(|b| b[..].try_into().ok()).map_or(0, u64::from_be_bytes);
        self.call_state.set(row.to_vec(), next.to_be_bytes().to_vec())?;
        Ok(next)
    }

    pub(super) fn record<R: Message + Default>(&self, key: &[u8]) -> Result<Option<R>, ChangeError> {
        self.call_state.get(key)?.map(decode).transpose()
    }

    /// All records of a kind.
    pub(super) fn all<R: Message + Default>(&self, prefix: u8) -> Result<Vec<R>, ChangeError> {
        self.all_in(vec![prefix], &[prefix + 1])
    }

    /// The records from the key `start` up to, but not including, `end`.
    pub(super) fn all_in<R: Message + Default>(
        &self,
        mut start: Vec<u8>,
        end: &[u8],
    ) -> Result<Vec<R>, ChangeError> {
        let mut records = Vec::new();
        loop {
            let pairs = self.call_state.scan(&start, Some(end), 0, Direction::Forward)?;
            let is_full =
                pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() >= SCAN_BYTES;
            let next = pairs.last().filter(|_| is_full).map(|(last, _)| [last.as_slice(), &[0]].concat());
            for (_, bytes) in pairs {
                records.push(decode(bytes.into())?);
            }
            match next {
                Some(next) => start = next,
                None => return Ok(records),
            }
        }
    }
}

fn decode<R: Message + Default>(row: Bytes) -> Result<R, ChangeError> {
    R::decode(row).map_err(|_| damaged().into())
}

fn damaged() -> CallError {
    CallError::Fault(Fault::new("a row of the catalog is damaged"))
}

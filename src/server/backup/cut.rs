//! Consistent cuts: an index for each machine, such that none has a message or an outcome which the other
//! machine has not sent by its own index.
//!
//! Each delivery, and each report of its outcomes, names the entry of the other log on which it depends. So
//! a cut needs no clock, and no machine has to pause for it.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use prost::Message;

use super::repository::SegmentName;
use crate::messages::backup::Manifest;

/// The entries that a backup needs after its states, which were read at different moments.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Cut {
    /// The last needed index, by group. Machines whose state suffices are left out.
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    pub indexes: BTreeMap<u64, u64>,
    /// The segments with these entries. An interim backup also relies on the archived log.
    #[prost(message, repeated, tag = "2")]
    pub tails: Vec<SegmentName>,
    /// Groups that were deleted before the cut. States go on naming them, which need not move the next cut.
    #[prost(uint64, repeated, tag = "3")]
    pub deleted: Vec<u64>,
    /// Changes whenever the cluster deletes a machine, also one that no backup has seen. 0 if it is unknown.
    #[prost(uint64, tag = "4")]
    pub deletion_mark: u64,
    /// The resident machines whose tail takes the place of a new snapshot: by group, the applied state that
    /// could not be saved.
    #[prost(btree_map = "uint64, bytes", tag = "5")]
    pub unsaved: BTreeMap<u64, Vec<u8>>,
}

impl Cut {
    /// Removes the entries of a group.
    pub fn forget(&mut self, group: u64) {
        self.indexes.remove(&group);
        self.tails.retain(|tail| tail.group != group);
        self.unsaved.remove(&group);
    }
}

/// Whether a machine is known to have been deleted between two marks.
pub(super) fn has_deleted(former_mark: u64, mark: u64) -> bool {
    former_mark.min(mark) > 0 && former_mark != mark
}

/// A further field of a stored manifest. Nodes neither send nor read it, so [`Manifest`] lacks it.
#[derive(Clone, PartialEq, Message)]
struct CutField {
    #[prost(message, optional, tag = "1000")]
    cut: Option<Cut>,
}

pub(super) fn encode_manifest(manifest: &Manifest, cut: Option<Cut>) -> Bytes {
    [manifest.encode_to_vec(), CutField { cut }.encode_to_vec()].concat().into()
}

pub(super) fn decode_manifest(stored: Bytes) -> Result<(Manifest, Option<Cut>), prost::DecodeError> {
    Ok((Manifest::decode(stored.clone())?, CutField::decode(stored)?.cut))
}

/// An entry that needs one of another log.
#[derive(Clone, Copy)]
pub(super) struct Dependency {
    pub index: u64,
    pub wall_ms: u64,
    pub source_group: u64,
    pub source_index: u64,
}

/// Lowers the last indexes in `ends` to the latest consistent cut. `logs` has the dependencies of each group
/// in order. Those on a group without an end count as met.
pub(super) fn lower_to_cut(ends: &mut HashMap<u64, u64>, logs: &[(u64, &[Dependency])]) {
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (group, dependencies) in logs {
            let has = |group: u64, index: u64| ends.get(&group).is_none_or(|end| index <= *end);
            let mut included = dependencies.iter().take_while(|entry| has(*group, entry.index));
            let unmet = included.find(|entry| !has(entry.source_group, entry.source_index));
            if let Some(entry) = unmet {
                ends.insert(*group, entry.index - 1);
                has_changed = true;
            }
        }
    }
}

/// Lowers a cut until it has all or none of the entries that depend on each group without an end. Such a
/// machine was deleted before it was saved, so the order of its messages is unknown.
pub(super) fn lower_around_unsaved(ends: &mut HashMap<u64, u64>, logs: &[(u64, &[Dependency])]) {
    loop {
        let known = ends.len();
        for (group, dependencies) in logs {
            let end = ends[group];
            for entry in dependencies.iter().filter(|entry| entry.index > end) {
                ends.entry(entry.source_group).or_insert(0);
            }
        }
        if ends.len() == known {
            return;
        }
        lower_to_cut(ends, logs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_is_left_out_takes_all_its_effects_along() {
        let on =
            |index, source_group, source_index| Dependency { index, wall_ms: 0, source_group, source_index };
        let logs: [(u64, &[Dependency]); 3] = [
            (1, &[on(3, 2, 4), on(7, 2, 6)]),
            (2, &[on(2, 3, 10), on(6, 3, 11)]),
            (3, &[on(5, 1, 6), on(8, 99, 1)]),
        ];
        let mut ends = HashMap::from([(1, 10), (2, 10), (3, 10)]);
        lower_to_cut(&mut ends, &logs);
        assert_eq!(ends, HashMap::from([(1, 6), (2, 5), (3, 10)]));
    }

    #[test]
    fn the_messages_of_an_unsaved_machine_are_kept_or_left_out_together() {
        let on = |index, source_group| Dependency { index, wall_ms: 0, source_group, source_index: 1 };
        let logs: [(u64, &[Dependency]); 2] =
            [(1, &[on(2, 97), on(4, 98), on(8, 99)]), (2, &[on(3, 97), on(5, 99), on(6, 98)])];
        let mut ends = HashMap::from([(1, 7), (2, 10)]);
        lower_around_unsaved(&mut ends, &logs);
        assert_eq!((ends[&1], ends[&2]), (3, 4));
    }
}

//! Lets a corrected module stand in for the one that cannot restore a resident machine's snapshot.
//!
//! The corrected module also replays the log after the snapshot. Its results can be compared with the
//! original ones only up to the last hash that is known, so the plan warns of any entries beyond that.

use bytes::Bytes;
use prost::Message;

use super::plan::{MachinePlan, RestorePlan};
use crate::error::Error;
use crate::id::Digest;
use crate::machine::batch::{Act, Batch, HashCheck};
use crate::messages::backup::{Content, SavedMachine, SavedModule};

/// A replica can compare only the hashes of its latest 2,048 batches.
const CHECK_DISTANCE_MAX: u64 = 2_000;

/// Further fields after the record of a machine that is restored. They must not enter the catalog.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResidentOptions {
    /// The digest of the corrected module. From cluster version 11 on.
    #[prost(bytes = "vec", optional, tag = "1001")]
    pub correction: Option<Vec<u8>>,
    /// A hash that a replay with a corrected module must reach.
    #[prost(message, optional, tag = "1002")]
    pub check: Option<HashCheck>,
    /// Whether the guest may save less after the restore than it has read.
    #[prost(bool, tag = "1003")]
    pub accepts_data_loss: bool,
}

/// A corrected module.
#[derive(Clone)]
pub struct Correction {
    pub label: String,
    pub component: Bytes,
}

impl Correction {
    pub fn digest(&self) -> Digest {
        Digest::of(&self.component)
    }

    /// Its description for an import.
    pub(super) fn module(&self) -> SavedModule {
        SavedModule {
            digest: Bytes::copy_from_slice(&self.digest().0),
            label: self.label.clone(),
            component: Some(Content { bytes: self.component.len() as u64, ..Content::default() }),
        }
    }
}

/// The facts in a machine's log that matter for a replay with another module.
#[derive(Default)]
pub(super) struct ReplayFacts {
    /// The hashes that were stored beside the log.
    pub stored_hashes: Vec<HashCheck>,
    /// The entries with a hash check, each with the index that it checks.
    logged_checks: Vec<(u64, u64)>,
    first_replacement: Option<u64>,
    /// The first entry with an upgrade or a rollback.
    first_upgrade: Option<u64>,
}

impl ReplayFacts {
    pub fn note(&mut self, index: u64, batch: &Batch) {
        if batch.replacement().is_some() {
            self.first_replacement.get_or_insert(index);
        } else if batch.upgrade().is_some() {
            self.first_upgrade.get_or_insert(index);
        }
        for operation in &batch.operations {
            if let Some(Act::Beacon(check)) = &operation.act {
                self.logged_checks.push((index, check.index));
            }
        }
    }
}

impl MachinePlan {
    /// Whether another module than the original one replays the log.
    fn has_stand_in(&self) -> bool {
        self.correction.is_some() || self.facts.first_replacement.is_some_and(|index| index <= self.end)
    }

    /// The last stored hash that the replica can compare at the end of its replay.
    fn final_check(&self) -> Option<&HashCheck> {
        let comparable = self.end.saturating_sub(CHECK_DISTANCE_MAX)..=self.end;
        let hashes = self.facts.stored_hashes.iter().filter(|check| comparable.contains(&check.index));
        hashes.max_by_key(|check| check.index)
    }

    /// The last index at which the replay is compared with the original; 0 if there is none.
    fn checked_index(&self) -> u64 {
        let logged = self.facts.logged_checks.iter().filter(|(entry, _)| *entry <= self.end);
        logged.map(|(_, index)| *index).chain(self.final_check().map(|check| check.index)).max().unwrap_or(0)
    }

    /// The machine as a node receives it.
    pub(super) fn request(&self, accepts_data_loss: bool) -> SavedMachine {
        let options = ResidentOptions {
            correction: self.correction.as_ref().map(|correction| correction.digest().0.to_vec()),
            check: self.final_check().filter(|_| self.has_stand_in()).cloned(),
            accepts_data_loss,
        };
        let record = [self.saved.record.to_vec(), options.encode_to_vec()].concat().into();
        SavedMachine { record, ..self.saved.clone() }
    }
}

impl RestorePlan<'_> {
    /// Has a corrected module stand in for the module of a machine's snapshot.
    pub fn correct(&mut self, position: usize, correction: Correction) {
        let machine = &mut self.machines[position];
        machine.correction = Some(correction);
        if let Some(index) = machine.facts.first_upgrade.filter(|index| *index <= machine.end) {
            self.warnings.push(format!(
                "the log of {name:?} has an upgrade or a rollback at index {index}, and the corrected module \
                 replaces only the module of the snapshot: see `statehouse machine show {name}` for the one \
                 that runs",
                name = machine.saved.name
            ));
        }
    }

    /// Warns of the entries whose replay with a corrected module cannot be compared with the original.
    pub fn warn_of_unchecked_replays(&mut self) -> Result<(), Error> {
        for machine in self.machines.iter().filter(|machine| machine.has_stand_in()) {
            let checked = machine.checked_index().max(machine.saved.head()?.index.0);
            if checked < machine.end {
                self.warnings.push(format!(
                    "the backup has no hash for the entries {} to {} of {:?}, so nothing shows that the \
                     corrected module gives the original results for them: check the machine's state",
                    checked + 1,
                    machine.end,
                    machine.saved.name
                ));
            }
        }
        Ok(())
    }
}

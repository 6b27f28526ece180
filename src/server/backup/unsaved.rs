//! Backs up a resident machine whose new snapshot does not count: its last good snapshot takes the place of
//! its state, and the log since then becomes its tail.
//!
//! The result is an ordinary cut, so every release that knows cuts restores all commands from it.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cut::Cut;
use super::save::{SaveError, Saver};
use super::tails::tail_holder;
use super::{BackupEndpoint, ExportStep};
use crate::error::Error;
use crate::machine::batch::AppliedState;
use crate::messages::backup::{Manifest, ReadMachine, StepResponse};

/// In place of `ReadMachine::unless_head`, asks for the last snapshot that counts. It is no valid head.
pub(crate) const LAST_GOOD_SNAPSHOT: &[u8] = b"last good snapshot";

/// A machine whose present state cannot be saved.
#[derive(Clone)]
pub(super) struct Unsaved {
    /// Its applied state, which the tail must reach.
    pub present: AppliedState,
    /// The node's error, which names the remedy.
    why: String,
}

impl Unsaved {
    /// The failure of the machine if its tail cannot be copied.
    pub fn failure(&self, log_problem: &str) -> String {
        format!("{}. The log after its last good snapshot cannot be copied: {log_problem}", self.why)
    }
}

impl<C: BackupEndpoint> Saver<'_, C> {
    /// Opens the last good snapshot of a machine that cannot be saved for the reason `why`, and notes that
    /// the backup needs the log after it.
    pub async fn open_last_good(&self, group: u64, why: String) -> Result<StepResponse, SaveError> {
        if !self.stores_tails {
            return Err(SaveError::Read(Error::Guest(why)));
        }
        let request = ReadMachine {
            group,
            unless_head: Bytes::from_static(LAST_GOOD_SNAPSHOT),
            hold_log: true,
            archiver: tail_holder(self.holder),
            only_small: false,
        };
        let mut opened = self
            .cluster
            .export(ExportStep::Machine(request))
            .await
            .map_err(|other| SaveError::Read(Error::Guest(format!("{why}. {other}"))))?;
        let present = std::mem::take(&mut opened.data);
        // A node of release 0.5.0 has tried once more to save the present state.
        if !present.is_empty() {
            let present = AppliedState::decode(&present).map_err(|why| SaveError::Read(why.into()))?;
            self.needed.begin_again(group, present.index.0);
            self.unsaved.lock().insert(group, Unsaved { present, why });
        }
        Ok(opened)
    }

    /// Records the unsaved machines in a finished cut. One that has failed keeps what it had in the backup
    /// `before`, whose cut was `former`.
    pub async fn settle_unsaved(
        &self,
        manifest: &mut Manifest,
        cut: &mut Cut,
        before: &Manifest,
        former: &Cut,
    ) {
        let unsaved = self.unsaved.lock().clone();
        let groups = BTreeSet::from_iter(unsaved.keys().chain(former.unsaved.keys()));
        for machine in manifest.machines.iter_mut().filter(|machine| groups.contains(&machine.group)) {
            let group = machine.group;
            if !manifest.failures.contains_key(&machine.name) {
                cut.unsaved.extend(unsaved.get(&group).map(|it| (group, it.present.encode())));
            } else if let Some(earlier) = before.machines.iter().find(|earlier| earlier.group == group)
                && self.has(&earlier.state).await
            {
                *machine = earlier.clone();
                cut.forget(group);
                cut.indexes.extend(former.indexes.get(&group).map(|index| (group, *index)));
                cut.tails.extend(former.tails.iter().filter(|tail| tail.group == group));
                cut.unsaved.extend(former.unsaved.get(&group).map(|head| (group, head.clone())));
            }
        }
        cut.unsaved.retain(|group, _| cut.indexes.contains_key(group));
    }

    /// A warning for each machine of a backup that has a tail in place of a new snapshot.
    pub fn unsaved_warnings(&self, manifest: &Manifest) -> Result<Vec<String>, Error> {
        let unsaved = self.unsaved.lock();
        let mut warnings = Vec::new();
        for machine in manifest.machines.iter().filter(|it| !manifest.failures.contains_key(&it.name)) {
            let Some(Unsaved { present, why }) = unsaved.get(&machine.group) else { continue };
            warnings.push(format!(
                "the backup has all commands of {:?}, but as its snapshot at index {} and the log up to {}, \
                 because {why}",
                machine.name,
                machine.head()?.index,
                present.index
            ));
        }
        Ok(warnings)
    }
}

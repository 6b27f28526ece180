//! Prepares the restore of a resident machine: notes the corrected modules, and proves the snapshot.
//!
//! A replica creates its instance only for its next batch, and releases up to 0.5.0 have backed up snapshots
//! without a proof. So nothing else would keep a machine that cannot start from becoming ready.

use super::{Backups, append_batch, batch_of};
use crate::backup::ResidentOptions;
use crate::catalog::MachineRecord;
use crate::entry::GroupLog;
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, Index};
use crate::machine::batch::{Act, AppliedState, Batch, Operation};
use crate::machine::resident::{Halt, Replacement, Resident, stand_ins};
use crate::machine::verdicts::REPLAY_BUDGET_FACTOR;
use crate::machine::view::Table;
use crate::messages::World;
use crate::node::module_cache::components::MachineComponents;
use crate::node::replica::machine::{halt_error, memory_bytes_max};
use crate::node::replica::replay_source::ReplaySource;
use crate::node::rpc::digest_of;

impl Backups {
    /// Fails unless the corrected module of a restore, if there is one, can run a machine of this world.
    pub(super) async fn check_correction(
        &self,
        name: &str,
        world: World,
        options: &ResidentOptions,
    ) -> Result<(), Error> {
        let Some(module) = &options.correction else { return Ok(()) };
        let module = self.modules.find_module(digest_of(module)?).await?;
        if world == World::Resident && module.world == World::Resident {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "the module {} cannot stand in for that of {name:?}: both must be resident",
            module.digest
        )))
    }

    /// Completes the log of a machine whose state is installed at `applied_state`, and starts the machine
    /// once from its snapshot. Blocks.
    pub(super) fn prepare_resident(
        &self,
        record: &MachineRecord,
        applied_state: &AppliedState,
        log: &mut GroupLog,
        options: &ResidentOptions,
    ) -> Result<(), Error> {
        let mut replacements = Vec::new();
        let mut time_ms = applied_state.time.0;
        for entry in &log.entries {
            let batch = Batch::read(batch_of(entry))?;
            time_ms = time_ms.max(batch.time_ms);
            replacements.extend(batch.replacement().map(|replacement| (entry.index, replacement.clone())));
        }
        let mut append = |operation: Operation| {
            let version = ClusterVersion::STAND_INS.0;
            append_batch(log, &Batch { time_ms, operations: vec![operation], begins_term: false, version })
        };
        if let Some(check) = &options.check {
            append(Act::Beacon(check.clone()).into());
        }
        if let Some(module) = &options.correction {
            let replacement =
                Replacement::new(digest_of(module)?, with_stand_ins(applied_state, &replacements));
            replacements.push((append(replacement.clone().operation()), replacement));
        }
        if options.correction.is_none() {
            // The original module replays its own entries if it can: only it is sure to crash at the same
            // inputs. The replica notes each replacement when it gets there.
            match self.prove_snapshot(record, applied_state, options) {
                Err(Error::Guest(_)) if !replacements.is_empty() => {}
                proved => return proved,
            }
        }
        let rows = replacements.iter().map(|(index, replacement)| stand_ins::row(*index, replacement));
        let rows = rows.map(|(key, value)| (Table::Head, key, Some(value)));
        self.context.state.write(record.group(), rows, applied_state)?;
        self.context.state.flush()?;
        self.prove_snapshot(record, applied_state, options)
    }

    fn prove_snapshot(
        &self,
        record: &MachineRecord,
        applied_state: &AppliedState,
        options: &ResidentOptions,
    ) -> Result<(), Error> {
        let mut settings = self.config.guest_settings(record.input_fuel, memory_bytes_max(record)?);
        let history = ReplaySource::of(&self.context, record.group());
        let resident = |settings| {
            let cache = self.module_cache.clone();
            Resident::new(Box::new(MachineComponents::new(
                cache,
                record.seed_group(),
                World::Resident,
                settings,
            )))
        };
        let proof = if options.accepts_data_loss {
            resident(settings).rebuild_at(&history, applied_state.index).map(|_| None)
        } else {
            // As much time as the replica will have: the former cluster may have had a higher limit.
            settings.snapshot *= REPLAY_BUDGET_FACTOR;
            resident(settings).round_trip(&history).map(Some)
        };
        let (why, alternative) = match proof {
            Ok(None) => return Ok(()),
            Ok(Some(round_trip)) => match round_trip.loss() {
                None => return Ok(()),
                Some(loss) if round_trip.unread_bytes == 0 => (loss, ", or --accept-data-loss"),
                Some(loss) => (loss, ""),
            },
            Err(Halt::CannotRestore(why) | Halt::CannotSave(why)) => (why, ""),
            Err(halt) => return Err(halt_error(halt)),
        };
        let (name, index) = (&record.name, applied_state.index);
        let guest = if options.correction.is_some() { "the corrected module" } else { "its module" };
        Err(Error::Guest(format!(
            "the machine {name:?} cannot be restored, because {guest} fails on the snapshot at index \
             {index}: {why}. Give `statehouse restore` a module that reads this snapshot with --module \
             {name}=CORRECTED.wasm{alternative}"
        )))
    }
}

/// The error for a resident machine that has halted in the log after its snapshot.
pub(super) fn replay_failure(name: &str, why: &str) -> Error {
    Error::Guest(format!(
        "the machine {name:?} cannot be restored, because the replay of its log fails: {why}. Give \
         `statehouse restore` a module that answers the logged commands as the original did with --module \
         {name}=CORRECTED.wasm, or an earlier point with --to-index"
    ))
}

/// The module of a snapshot, and those that stand in for it in the log.
fn with_stand_ins(applied_state: &AppliedState, replacements: &[(Index, Replacement)]) -> Vec<Digest> {
    let mut modules = Vec::from_iter(applied_state.module);
    for (_, replacement) in replacements {
        if modules.iter().any(|module| replacement.replaces(*module)) {
            modules.extend(replacement.module());
        }
    }
    modules
}

//! Finds the modules that this node's replicas need, and ends the needs that only a replay has.
//!
//! A log needs the modules that its entries name, also in upgrades that were refused: a new replica may
//! replay it from its first entry. A resident machine also needs the module of its last snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};

use super::Modules;
use crate::catalog::MachineRecord;
use crate::entry::EntryKind;
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index};
use crate::machine::batch::Batch;
use crate::machine::versions::{History, Safeguards};
use crate::messages::Consistency;
use crate::node::background;
use crate::node::replica::machine::{OpenMachine, QueryExecutor, ResidentQueries};
use crate::node::rpc::{ModuleFinding, ModuleFindings, ModuleSurvey, SurveyStage, digest_of};
use crate::node::upkeep::{checkpoint, resident_snapshots};

/// The modules before and after this many of a machine's last changes stay.
const CHANGES_KEPT: usize = 2;

/// Replicas that ask their leaders at the same time.
const AT_A_TIME: usize = 256;

/// Bytes of entries read from the log at a time.
const READ_BYTES_MAX: usize = 8 << 20;

/// How often and how long a node checks whether its logs are truncated.
const TRUNCATION_INTERVAL: Duration = Duration::from_millis(20);
const TRUNCATION_CHECKS_MAX: u32 = 500;

/// A machine's name, with its replica on this node.
type Named = (String, Arc<OpenMachine>);

/// The modules in question, and the first reason why each is needed.
struct Needs(BTreeMap<Digest, Option<String>>);

impl Needs {
    /// Whether the module is in question, and not needed so far.
    fn is_open(&self, module: Digest) -> bool {
        self.0.get(&module) == Some(&None)
    }

    fn add(&mut self, module: Option<Digest>, reason: impl FnOnce() -> String) {
        if let Some(need @ None) = module.and_then(|module| self.0.get_mut(&module)) {
            *need = Some(reason());
        }
    }
}

impl Modules {
    /// Carries out this node's part of a stage of a deletion.
    pub async fn survey_here(self: &Arc<Self>, survey: ModuleSurvey) -> Result<ModuleFindings, Error> {
        let (stage, candidates) = survey.read()?;
        self.router.confirm_catalog().await?;
        let mut needs = Needs(candidates.iter().map(|module| (*module, None)).collect());
        let replicas = match stage {
            SurveyStage::Look | SurveyStage::Settle => self.replicas_caught_up().await?,
            SurveyStage::Fence | SurveyStage::Release => Vec::new(),
        };
        let modules = self.clone();
        let find = move || -> Result<ModuleFindings, Error> {
            for machine in &replicas {
                modules.find_needs(machine, &mut needs)?;
            }
            match stage {
                SurveyStage::Look => {}
                SurveyStage::Fence => modules.find_switches(&mut needs),
                SurveyStage::Settle => modules.settle(&replicas, &mut needs)?,
                SurveyStage::Release => modules.sweep(&candidates)?,
            }
            let finding = |(module, need)| -> Result<ModuleFinding, Error> {
                Ok(ModuleFinding { need, file_bytes: modules.module_cache.file_bytes(module)? })
            };
            Ok(ModuleFindings { modules: needs.0.into_iter().map(finding).collect::<Result<_, _>>()? })
        };
        background::run_at_normal_priority("module survey", find).await?
    }

    /// The replicas of this node, once they have applied all that was committed before the call.
    async fn replicas_caught_up(&self) -> Result<Vec<Named>, Error> {
        let catalog = self.catalog.load_full();
        let here = catalog.machines.values().filter(|record| record.replica_on(self.id).is_some());
        // A machine that is being created needs only the module in its record.
        let used = here.filter(|record| record.ready || record.restoring);
        let waiting = Vec::from_iter(used.map(|record| self.replica_caught_up(record)));
        let (mut waiting, mut replicas) = (stream::iter(waiting).buffered(AT_A_TIME), Vec::new());
        while let Some(replica) = waiting.next().await {
            replicas.extend(replica?);
        }
        Ok(replicas)
    }

    /// `None` if the machine was deleted meanwhile.
    async fn replica_caught_up(&self, record: &MachineRecord) -> Result<Option<Named>, Error> {
        let caught_up = async {
            let machine = self.registry.by_group(record.group());
            let machine =
                machine.ok_or_else(|| Error::Unavailable("it is not open yet: try again".into()))?;
            self.router.wait_consistent(&machine.serving()?.replica, Consistency::Linearizable).await?;
            Ok::<_, Error>(machine.open.clone().ok())
        };
        match caught_up.await {
            Ok(open) => Ok(open.map(|open| (record.name.clone(), open))),
            Err(_) if self.catalog.load().machine_of(record.group()).is_none() => Ok(None),
            Err(why) => Err(Error::Unavailable(format!(
                "the replica of the machine {:?} is not up to date, so it may need any module: {why}",
                record.name
            ))),
        }
    }

    /// Adds the needs that no snapshot ends. Blocks.
    fn find_needs(&self, (name, open): &Named, needs: &mut Needs) -> Result<(), Fault> {
        let (group, state) = (open.replica.group, open.replica.read_state());
        needs.add(state.applied.module, || format!("the machine {name:?} runs it"));
        let safeguards = Safeguards::read(&*state.view)?;
        // Only a batch ends the state's time. The clock may have jumped since the last one.
        if let Some(kept) = safeguards.kept_at(state.applied.time.0) {
            needs.add(digest_of(&kept.module).ok(), || {
                format!("the machine {name:?} keeps its state from before the last upgrade, which needs it")
            });
        }
        let history = History::read(&*state.view)?;
        needs.add(history.previous(), || format!("a rollback of the machine {name:?} would return to it"));
        for change in history.changes.iter().rev().take(CHANGES_KEPT) {
            needs.add(digest_of(&change.previous).ok(), || {
                format!("the machine {name:?} ran it before one of its last {CHANGES_KEPT} changes of module")
            });
        }
        if let Some(archived) = self.context.log_holds.limit(group) {
            for (module, index) in self.named_in_log(group, archived)? {
                needs.add(Some(module), || {
                    format!(
                        "entry {index} of the machine {name:?} names it, and a backup has yet to archive it"
                    )
                });
            }
        }
        Ok(())
    }

    /// Adds the modules of upgrades and rollbacks that may not be in a log yet.
    fn find_switches(&self, needs: &mut Needs) {
        let catalog = self.catalog.load();
        for used in self.module_cache.uses() {
            if let Some(record) = used.group.and_then(|group| catalog.machine_of(group)) {
                needs.add(Some(used.module), || format!("the machine {:?} is switching to it", record.name));
            }
        }
    }

    /// Makes all states durable, and truncates the entries that name the modules. Blocks.
    fn settle(&self, replicas: &[Named], needs: &mut Needs) -> Result<(), Error> {
        let mut pending = Vec::new();
        for (name, open) in replicas {
            let mut named = self.named_in_log(open.replica.group, Index(0))?;
            named.retain(|module, _| needs.is_open(*module));
            if let QueryExecutor::Resident(resident) = &open.queries {
                self.save_without((name, open, resident), &named, needs)?;
            }
            pending.extend(named.into_iter().map(|(module, index)| (name, open, module, index)));
        }
        checkpoint::checkpoint(&self.context, &self.registry)?;
        for _ in 0..TRUNCATION_CHECKS_MAX {
            let mut left = Vec::new();
            for entry @ (_, open, module, index) in pending {
                let group = open.replica.group;
                let in_log = !self.context.log_reader.entries(group, index, index.next(), 0)?.is_empty();
                if in_log && needs.is_open(module) {
                    self.context.discard_log(group, index.min(self.context.state.durable(group)));
                    left.push(entry);
                }
            }
            pending = left;
            if pending.is_empty() {
                break;
            }
            std::thread::sleep(TRUNCATION_INTERVAL);
        }
        for (name, _, module, index) in pending {
            needs.add(Some(module), || {
                format!("entry {index} of the machine {name:?} names it, and is still in a log: try again")
            });
        }
        Ok(())
    }

    /// Saves a resident machine if its last snapshot or the entries after it need one of the modules. Those
    /// stay needed if it cannot be saved.
    fn save_without(
        &self,
        (name, open, resident): (&str, &OpenMachine, &ResidentQueries),
        named: &BTreeMap<Digest, Index>,
        needs: &mut Needs,
    ) -> Result<(), Error> {
        let (group, no_save_meanwhile) = (open.replica.group, resident.saving());
        let (saved, module) = match self.context.snapshots.latest(group)? {
            Some(index) => (index, self.context.snapshots.read(group, index)?.header().head.module),
            None => (Index(0), None),
        };
        drop(no_save_meanwhile);
        let replayed = named.iter().filter(|(_, index)| **index > saved).map(|(module, _)| *module);
        let replayed = BTreeSet::from_iter(replayed.chain(module).filter(|module| needs.is_open(*module)));
        if !replayed.is_empty()
            && let Err(why) = resident_snapshots::save(&self.context, &self.registry, open, resident)
        {
            for module in replayed {
                needs.add(Some(module), || {
                    format!("the machine {name:?} replays its log with it until its next snapshot: {why}")
                });
            }
        }
        if !named.is_empty() {
            // The instance for queries may be behind the snapshot.
            resident.reset_reader();
        }
        Ok(())
    }

    /// The modules that the entries after `after` name, each with the last such entry. Blocks.
    fn named_in_log(&self, group: GroupId, mut after: Index) -> Result<BTreeMap<Digest, Index>, Fault> {
        let mut named = BTreeMap::new();
        let Some(replica) = self.registry.replica_of(group) else { return Ok(named) };
        let last = replica.read_state().applied.index;
        while after < last {
            let entries =
                self.context.log_reader.entries(group, after.next(), last.next(), READ_BYTES_MAX)?;
            after = entries.last().map_or(last, |entry| entry.index);
            for entry in entries.into_iter().filter(|entry| entry.kind == EntryKind::Batch) {
                for operation in Batch::read(entry.data)?.operations {
                    let module = match operation.creation() {
                        Some(create) => create.module(),
                        None => operation.next_module(),
                    };
                    named.extend(module.map(|module| (module, entry.index)));
                }
            }
        }
        Ok(named)
    }

    /// Removes the files of the modules that have left the catalog, and of those in `deleted` that it lacks.
    /// The first call also removes all other files that it lacks, so the catalog must have caught up. Blocks.
    pub fn sweep(&self, deleted: &BTreeSet<Digest>) -> Result<(), Error> {
        let mut known = self.known.lock();
        let catalog = self.catalog.load_full();
        // A damaged catalog counts as empty until it is healed, and would name no module.
        if catalog.nodes.is_empty() || self.catalog.replica.is_damaged() {
            return Ok(());
        }

        let known = match &mut *known {
            Some(known) => known,
            none => none.insert(self.module_cache.stored()?),
        };
        known.extend(catalog.modules.keys().chain(deleted));
        for module in Vec::from_iter(known.iter().copied().filter(|it| !catalog.modules.contains_key(it))) {
            if self.module_cache.remove_unless_pushed(module)? {
                self.registry.replicas().iter().for_each(|replica| replica.forget_module(module));
                known.remove(&module);
            }
        }
        Ok(())
    }
}

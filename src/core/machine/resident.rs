//! Applies the batches of a resident machine to its instance, which it rebuilds from a snapshot and the log.
//!
//! The instance that applies batches receives inputs and nothing else. The host undoes a refusal or a trap in
//! its memory. If the instance dies all the same, it is rebuilt: a fresh instance takes the last snapshot and
//! replays the log up to the machine's index, skipping inputs that are known to fail. A trap happens on every
//! replica, so each one marks the input as failed by itself. Running out of fuel or stack may not, and needs
//! the leader's decision in the log ([`verdicts`](super::verdicts)).
//!
//! At an upgrade the present component saves the state; the new one restores it and then receives the upgrade
//! as an input. If it refuses, the present instance goes on. Where the host cannot undo `save`, and before
//! cluster version 12, a fresh instance of the present component restores the same bytes instead. A rollback
//! does the same without the input, or returns to the state that was kept at the upgrade.
//!
//! # Layout
//! - `replay`: rebuilds an instance, and lets it follow the log; `reader`: the instance for queries
//! - `image`: the rows of a snapshot that hold the instance's memory
//! - `proof`: tests whether a snapshot can be restored; `upgrade`: hands a state to another component
//! - `stand_ins`: lets a corrected module run in place of one that cannot save or restore

pub mod image;
mod proof;
mod reader;
mod replay;
mod sink;
pub mod stand_ins;
mod upgrade;

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;

use self::image::Image;
pub use self::proof::{Probes, RoundTrip};
pub use self::reader::Reader;
pub use self::replay::Replayed;
pub use self::sink::Sink;
pub use self::stand_ins::Replacement;
use self::stand_ins::StandIns;
use self::upgrade::StateTransfer;
use super::apply::{self, Applied, BatchError, Note};
use super::batch::{AppliedState, Batch, Operation};
use super::guest::{Components, Ending, Instance, Nobody, Unready};
use super::outcome::{HostCode, Outcome, OutcomeAt};
use super::versions::memory;
use super::view::{MemoryView, Table, View};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, Index};
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::plan::{Overrun, Plans};

/// A snapshot of a resident machine.
pub struct Saved {
    /// The applied state at the snapshot.
    pub head: AppliedState,
    /// The host's rows at that time: the machine's leases.
    pub rows: MemoryView,
    /// The state as the guest saved it.
    pub state: Box<dyn Read + Send>,
    /// The guest's memory; empty if the snapshot lacks it.
    pub image: Image,
}

/// The snapshot and the log from which an instance is rebuilt. `node` implements it.
pub trait History {
    /// The last snapshot, if there is one.
    fn saved(&self) -> Result<Option<Saved>, Fault>;

    /// The batches after `after`, up to and including `up_to`, in order. Entries without a batch are left
    /// out.
    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault>;

    /// The failed inputs of the batches after `after`: [`settled::read`](super::failed_inputs::read) of the
    /// machine's rows.
    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault>;

    /// The first of the [`batches`](Self::batches), and the last entry that was read for them. A replay
    /// holds one page in memory at a time.
    fn page(&self, after: Index, up_to: Index) -> Result<(Vec<(Index, Batch)>, Index), Fault> {
        Ok((self.batches(after, up_to)?, up_to))
    }

    /// Whether the snapshot at `index` took effect without a proof, as in releases up to 0.5.0.
    fn is_unproved(&self, _index: Index) -> bool {
        false
    }

    /// The committed replacements that no snapshot covers, also those that are not applied yet.
    fn stand_ins(&self) -> Result<BTreeMap<Index, Replacement>, Fault> {
        Ok(BTreeMap::new())
    }
}

/// Why a machine cannot apply its next batch.
#[derive(Debug)]
pub enum Halt {
    /// This computer failed.
    Fault(Fault),
    /// An input ran out of fuel or stack. Only a decision in the log settles whether it fails.
    NeedsVerdict {
        /// The input's offset in the batch.
        offset: u32,
    },
    /// The guest cannot restore what it saved.
    CannotRestore(String),
    /// The guest cannot save its state.
    CannotSave(String),
    /// This node does not have the bytes of a component that the machine needs yet.
    Lacks(Digest),
    /// This node cannot run one of its components.
    Unfit(String),
}

impl From<Fault> for Halt {
    fn from(fault: Fault) -> Halt {
        Halt::Fault(fault)
    }
}

impl From<Unready> for Halt {
    fn from(unready: Unready) -> Halt {
        match unready {
            Unready::Absent(module) => Halt::Lacks(module),
            Unready::Unfit(why) => Halt::Unfit(why),
            Unready::Fault(fault) => Halt::Fault(fault),
        }
    }
}

/// Why a batch was not applied to an instance. The instance is gone.
enum BatchFailure {
    /// It died at an input.
    Died {
        offset: u32,
        code: HostCode,
        why: String,
    },
    /// An input ran out of fuel or stack.
    Overran {
        offset: u32,
        overrun: Overrun,
    },
    Halt(Halt),
}

impl From<BatchError> for BatchFailure {
    fn from(stop: BatchError) -> BatchFailure {
        match stop {
            BatchError::Fault(fault) => BatchFailure::Halt(Halt::Fault(fault)),
            BatchError::Died { offset, code, why } => BatchFailure::Died { offset, code, why },
            BatchError::Overran { offset, overrun } => BatchFailure::Overran { offset, overrun },
        }
    }
}

impl From<Fault> for BatchFailure {
    fn from(fault: Fault) -> BatchFailure {
        BatchFailure::Halt(fault.into())
    }
}

impl From<Halt> for BatchFailure {
    fn from(halt: Halt) -> BatchFailure {
        BatchFailure::Halt(halt)
    }
}

/// An instance with its applied state.
struct InstanceAt<'h> {
    instance: Box<dyn Instance>,
    applied_state: &'h AppliedState,
    budget: BudgetFactors,
}

/// The budget of each input, as multiples of the usual one.
#[derive(Clone, Copy)]
struct BudgetFactors {
    fuel: u32,
    /// An instance keeps its stack for as long as it lives.
    stack: u32,
}

impl BudgetFactors {
    const USUAL: BudgetFactors = BudgetFactors { fuel: 1, stack: 1 };
}

/// An instance, its applied state, and the host's rows that calls can read at that index.
pub type Rebuilt = (Box<dyn Instance>, AppliedState, MemoryView);

/// A resident machine's instance, with the inputs that it must skip.
pub struct Resident {
    components: Box<dyn Components>,
    instance: Option<Box<dyn Instance>>,
    /// What is known of batches that are not applied yet.
    plans: Plans,
    stand_ins: StandIns,
    /// The index of a snapshot that was found to lose nothing.
    checked_snapshot: Option<Index>,
}

impl Resident {
    /// A machine whose instance is created when first needed.
    pub fn new(components: Box<dyn Components>) -> Resident {
        Resident {
            components,
            instance: None,
            plans: Plans::default(),
            stand_ins: StandIns::default(),
            checked_snapshot: None,
        }
    }

    /// Drops the instance after a snapshot replaced the machine's state. The next batch rebuilds it.
    pub fn forget(&mut self) {
        self.instance = None;
        self.plans.clear();
        self.stand_ins = StandIns::default();
        self.checked_snapshot = None;
    }

    /// Like [`forget`](Self::forget), but rebuilds the instance at once.
    pub fn reload(&mut self, applied_state: &AppliedState, history: &dyn History) -> Result<(), Halt> {
        self.forget();
        self.instance = Some(self.rebuild_as(applied_state, history, 1)?.instance);
        Ok(())
    }

    /// Drops the instance, because its last batch must not take effect yet. The next batch rebuilds it.
    pub fn drop_instance(&mut self) {
        self.instance = None;
    }

    /// Marks an input as failed: it will be skipped, with `code` as its outcome.
    pub fn settle(&mut self, index: Index, offset: u32, code: HostCode) {
        self.plans.fail(index, offset, code);
    }

    /// The size of the instance's memory, if there is an instance and the host can reach it.
    pub fn memory_bytes(&mut self) -> Option<u64> {
        Some(self.instance.as_mut()?.memory()?.size_bytes())
    }

    /// The plans of the batches that are not applied yet.
    pub fn plans(&mut self) -> &mut Plans {
        &mut self.plans
    }

    /// Applies the batch at `index`, rebuilding the instance each time it dies.
    pub fn apply(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
        history: &dyn History,
    ) -> Result<Applied, Halt> {
        let mut died = Vec::new();
        if self.stand_ins.note(index, batch) {
            self.instance = None;
        }
        loop {
            let plan = self.plans.of(index);
            let (mut instance, stack) = match self.instance.take() {
                Some(instance) => (instance, 1),
                None => {
                    let rebuilt = self.rebuild_as(applied_state, history, plan.budget_factor)?;
                    (rebuilt.instance, rebuilt.stack)
                }
            };
            let budget = BudgetFactors { fuel: plan.budget_factor, stack };
            instance.scale_budget(budget.fuel);
            let at = InstanceAt { instance, applied_state, budget };
            match self.step(at, index, batch, view.clone(), &plan.failed) {
                Ok((mut applied, mut instance)) => {
                    instance.scale_budget(1);
                    self.instance = Some(instance);
                    applied.notes.append(&mut died);
                    return Ok(applied);
                }
                Err(BatchFailure::Halt(halt)) => return Err(halt),
                Err(BatchFailure::Overran { offset, overrun }) => {
                    self.plans.overran(index, offset, overrun);
                    return Err(Halt::NeedsVerdict { offset });
                }
                Err(BatchFailure::Died { offset, code, why }) => {
                    died.push(Note::Ended(offset, why));
                    self.settle(index, offset, code);
                }
            }
        }
    }

    /// Applies a batch to an instance. Returns the instance for the next batch.
    fn step(
        &mut self,
        at: InstanceAt,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
        settled: &FailedInputs,
    ) -> Result<(Applied, Box<dyn Instance>), BatchFailure> {
        let InstanceAt { mut instance, applied_state, budget } = at;
        let transfer = StateTransfer {
            view: view.clone(),
            settings: applied_state.settings,
            agreed: batch.has_agreed_endings(),
        };
        let rollback = batch.operations.first().and_then(Operation::rollback);
        let is_due = match rollback {
            Some(rollback) => rollback.is_due(&*view, batch.time_ms.max(applied_state.time.0))?,
            None => !applied_state.is_rolling_back,
        };
        let (mut state, mut former) = (Bytes::new(), None);
        match (applied_state.module, batch.upgrade()) {
            // The instance is one of the corrected module already.
            (Some(_), _) if batch.replacement().is_some() => {}
            (Some(present), Some(next)) if is_due && !settled.contains_key(&0) => {
                let (mut untouched, mut image) = (None, Image::default());
                if rollback.is_some_and(|rollback| rollback.with_state) {
                    (state, image) = memory::read(&*view)?;
                    drop(instance);
                } else {
                    (state, untouched) =
                        transfer.save(instance, batch.version >= ClusterVersion::IMAGES.0)?;
                }
                instance = self.made(next, index, budget)?;
                match instance.memory().filter(|_| image.is_of(self.stand_ins.resolve(next, index))) {
                    Some(memory) => image.load(memory)?,
                    None => transfer.restore(instance.as_mut(), &state)?,
                }
                former = Some((present, untouched));
            }
            // The machine does not exist yet: this batch may create its first instance.
            (None, _) => {
                instance = match batch.component(applied_state) {
                    Some(module) => self.made(module, index, budget)?,
                    None => Box::new(Nobody),
                };
            }
            _ => {}
        }
        let mut applied =
            apply::resident(applied_state, index, batch, view.clone(), instance.as_mut(), settled)?;
        let former_memory = former.as_mut().and_then(|(module, untouched)| {
            Some((untouched.as_mut()?.memory()?, self.stand_ins.resolve(*module, index)))
        });
        memory::update(&mut applied.writes, &*view, &state, former_memory)?;
        // Only an upgrade fails here: a rollback that is due has no input that could.
        if let Some((former, untouched)) = former
            && !matches!(applied.outcomes[..], [OutcomeAt { outcome: Outcome::Ok(_), .. }])
        {
            if let Some(untouched) = untouched {
                return Ok((applied, untouched));
            }
            if batch.version >= ClusterVersion::STAND_INS.0 {
                self.check_way_back(applied_state, &state, budget)?;
            }
            instance = self.made(former, index, budget)?;
            transfer.go_back(instance.as_mut(), &state)?;
        }
        Ok((applied, instance))
    }

    /// A fresh instance of a component, or of its stand-in, for the entries after `index`.
    fn made(
        &mut self,
        module: Digest,
        index: Index,
        budget: BudgetFactors,
    ) -> Result<Box<dyn Instance>, Halt> {
        let module = self.stand_ins.resolve(module, index);
        let mut instance = self.components.component(module)?.instance_with(budget.stack)?;
        instance.scale_budget(budget.fuel);
        Ok(instance)
    }
}

/// Checks how a save or a restore ended. `failure` makes the error for a failure of the guest.
fn check_transfer(ending: Ending, failure: fn(String) -> Halt) -> Result<(), Halt> {
    match ending {
        Ending::Answer(_) => Ok(()),
        Ending::Fault(fault) => Err(Halt::Fault(fault)),
        Ending::Refused(refusal) => Err(failure(refusal.message)),
        Ending::Trapped(why) | Ending::Exhausted(why) => Err(failure(why)),
    }
}

/// Takes back the rows that a call had a view of.
fn alone(view: Arc<MemoryView>) -> Result<MemoryView, Fault> {
    Arc::into_inner(view).ok_or_else(|| Fault::new("internal error: a guest kept its view after a call"))
}

/// Keeps the written rows that later batches can read: leases and idempotency keys. Events are on disk
/// already.
pub fn keep_host_rows(rows: &mut MemoryView, applied: Applied) {
    for write in applied.writes {
        if write.table == Table::Leases {
            rows.put(write.table, write.key, write.value);
        }
    }
}

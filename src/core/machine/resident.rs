//! Applies the batches of a resident machine to its instance, which it rebuilds from a snapshot and the log.
//!
//! The instance that applies batches receives inputs and nothing else. If it dies at an input, it is rebuilt:
//! a fresh instance restores the last snapshot and replays the log up to the machine's index, skipping inputs
//! that are known to fail. A trap happens on every replica, so each one marks the input as failed by itself.
//! Running out of fuel or stack may not, and needs the leader's decision in the log
//! ([`verdicts`](super::verdicts)).
//!
//! At an upgrade the present component saves the state; the new one restores it and then receives the upgrade
//! as an input. If it refuses, a fresh instance of the present component restores the same bytes. So all
//! replicas continue with an instance that was created at this index. A rollback does the same without the
//! input, or restores the bytes that were saved for the upgrade.

mod sink;
mod upgrade;

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;

pub use self::sink::Sink;
use super::apply::{self, Applied, BatchError, Note};
use super::batch::{AppliedState, Batch, Operation};
use super::guest::{Components, Ending, Instance, Nobody, QueryView, Unready};
use super::outcome::{HostCode, Outcome, OutcomeAt};
use super::versions::memory;
use super::view::{MemoryView, Table, View};
use crate::error::Fault;
use crate::id::{Digest, Index};
use crate::machine::call::{CallState, LogLine};
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::plan::{Overrun, Plans};
use crate::machine::verdicts::REPLAY_BUDGET_FACTOR;

/// A snapshot of a resident machine.
pub struct Saved {
    /// The applied state at the snapshot.
    pub head: AppliedState,
    /// The host's rows at that time: the machine's leases.
    pub rows: MemoryView,
    /// The state as the guest saved it.
    pub state: Box<dyn Read + Send>,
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

/// An instance, its applied state, and the host's rows that calls can read at that index.
pub type Rebuilt = (Box<dyn Instance>, AppliedState, MemoryView);

/// A resident machine's instance, with the inputs that it must skip.
pub struct Resident {
    components: Box<dyn Components>,
    instance: Option<Box<dyn Instance>>,
    /// What is known of batches that are not applied yet.
    plans: Plans,
}

impl Resident {
    /// A machine whose instance is created when first needed.
    pub fn new(components: Box<dyn Components>) -> Resident {
        Resident { components, instance: None, plans: Plans::default() }
    }

    /// Drops the instance after a snapshot replaced the machine's state. The next batch rebuilds it.
    pub fn forget(&mut self) {
        self.instance = None;
        self.plans.clear();
    }

    /// Like [`forget`](Self::forget), but rebuilds the instance at once.
    #[doc(hidden)]
    pub fn reload(&mut self, applied_state: &AppliedState, history: &dyn History) -> Result<(), Halt> {
        self.forget();
        self.instance = Some(self.rebuild_as(applied_state, history, 1)?.0);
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
        loop {
            let plan = self.plans.of(index);
            let (mut instance, stack) = match self.instance.take() {
                Some(instance) => (instance, 1),
                None => self.rebuild_as(applied_state, history, plan.budget_factor)?,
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
        let agreed = batch.has_agreed_endings();
        let rollback = batch.operations.first().and_then(Operation::rollback);
        let is_due = match rollback {
            Some(rollback) => rollback.is_due(&*view, batch.time_ms.max(applied_state.time.0))?,
            None => !applied_state.is_rolling_back,
        };
        let (mut state, mut former) = (Bytes::new(), None);
        match (applied_state.module, batch.upgrade()) {
            (Some(present), Some(next)) if is_due && !settled.contains_key(&0) => {
                state = match rollback.is_some_and(|rollback| rollback.with_state) {
                    true => memory::read(&*view)?,
                    false => upgrade::save(instance.as_mut(), view.clone(), agreed)?,
                };
                drop(instance);
                instance = self.made(next, budget)?;
                upgrade::restore(instance.as_mut(), &state, view.clone(), agreed)?;
                former = Some(present);
            }
            // The machine does not exist yet: this batch may create its first instance.
            (None, _) => {
                instance = match batch.component(applied_state) {
                    Some(module) => self.made(module, budget)?,
                    None => Box::new(Nobody),
                };
            }
            _ => {}
        }
        let mut applied =
            apply::resident(applied_state, index, batch, view.clone(), instance.as_mut(), settled)?;
        memory::update(&mut applied.writes, &*view, &state)?;
        // Only an upgrade fails here: a rollback that is due has no input that could.
        if let Some(former) = former
            && !matches!(applied.outcomes[..], [OutcomeAt { outcome: Outcome::Ok(_), .. }])
        {
            instance = self.made(former, budget)?;
            upgrade::go_back(instance.as_mut(), &state, view)?;
        }
        Ok((applied, instance))
    }

    /// A fresh instance of a component.
    fn made(&mut self, module: Digest, budget: BudgetFactors) -> Result<Box<dyn Instance>, Halt> {
        let mut instance = self.components.component(module)?.instance_with(budget.stack)?;
        instance.scale_budget(budget.fuel);
        Ok(instance)
    }

    /// Rebuilds the instance at the machine's index with at least `stack` times the usual stack, and checks
    /// that the hash is the same. Also returns how much stack it has.
    fn rebuild_as(
        &mut self,
        applied_state: &AppliedState,
        history: &dyn History,
        stack: u32,
    ) -> Result<(Box<dyn Instance>, u32), Halt> {
        let ((instance, rebuilt, _), stack) = self.rebuild_with(history, applied_state.index, stack)?;
        if rebuilt.hash != applied_state.hash {
            return Err(Halt::CannotRestore(format!(
                "replaying its log up to index {} gives the hash {}, but the machine has {}: its guest does \
                 not compute the same from the same inputs",
                applied_state.index, rebuilt.hash, applied_state.hash
            )));
        }
        Ok((instance, stack))
    }

    /// Rebuilds an instance at `up_to`, with the host's rows at that index.
    pub fn rebuild(&mut self, history: &dyn History, up_to: Index) -> Result<Rebuilt, Halt> {
        self.rebuild_with(history, up_to, 1).map(|(rebuilt, _)| rebuilt)
    }

    /// Rebuilds an instance with `stack` times the usual stack, or with more if an input of the log needs it.
    ///
    /// Such an instance stays in use until the machine is rebuilt from a later snapshot. Until then, it
    /// completes inputs for which the usual stack is too small, without a decision in the log.
    fn rebuild_with(
        &mut self,
        history: &dyn History,
        up_to: Index,
        stack: u32,
    ) -> Result<(Rebuilt, u32), Halt> {
        match self.rebuild_in(history, up_to, stack)? {
            Some(rebuilt) => Ok((rebuilt, stack)),
            None if stack < REPLAY_BUDGET_FACTOR => self.rebuild_with(history, up_to, REPLAY_BUDGET_FACTOR),
            None => Err(Halt::CannotRestore(
                "an input of its log overflows even the largest stack on this node".into(),
            )),
        }
    }

    /// Returns `None` if an input that once completed, or whose outcome is known, needs a larger stack.
    fn rebuild_in(
        &mut self,
        history: &dyn History,
        up_to: Index,
        stack: u32,
    ) -> Result<Option<Rebuilt>, Halt> {
        let budget = BudgetFactors { fuel: REPLAY_BUDGET_FACTOR, stack };
        let (mut instance, mut applied_state, mut rows) = self.restore(history, budget)?;
        for (index, batch, settled) in replay(history, applied_state.index, up_to)? {
            let view = Arc::new(std::mem::take(&mut rows));
            let at = InstanceAt { instance, applied_state: &applied_state, budget };
            let applied = match self.step(at, index, &batch, view.clone(), &settled) {
                Ok((applied, next)) => {
                    instance = next;
                    applied
                }
                Err(BatchFailure::Halt(halt)) => return Err(halt),
                Err(BatchFailure::Overran { overrun: Overrun { code: HostCode::Trapped, .. }, .. }) => {
                    return Ok(None);
                }
                Err(
                    BatchFailure::Died { offset, why, .. }
                    | BatchFailure::Overran { offset, overrun: Overrun { why, .. } },
                ) => {
                    let problem = "which succeeded when it was first applied, failed in a replay";
                    let why = format!("input {offset} of batch {index}, {problem}: {why}");
                    return Err(Halt::CannotRestore(why));
                }
            };
            rows = alone(view)?;
            applied_state = applied.head;
            keep_host_rows(&mut rows, applied);
        }
        instance.scale_budget(1);
        Ok(Some((instance, applied_state, rows)))
    }

    /// Restores the last snapshot in an instance with this budget. A slower node must be able to restore what
    /// another one restored in time.
    fn restore(&mut self, history: &dyn History, budget: BudgetFactors) -> Result<Rebuilt, Halt> {
        let Some(Saved { head: applied_state, rows, state }) = history.saved()? else {
            return Ok((Box::new(Nobody), AppliedState::default(), MemoryView::default()));
        };
        let mut instance = match applied_state.module {
            Some(module) => self.made(module, budget)?,
            None => Box::new(Nobody),
        };
        let view = Arc::new(rows);
        let (call_state, ending) = instance.restore(CallState::for_restore(view.clone(), state));
        drop(call_state);
        check_transfer(ending, Halt::CannotRestore)?;
        Ok((instance, applied_state, alone(view)?))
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

/// The batches after `after` with their failed inputs.
fn replay(
    history: &dyn History,
    after: Index,
    up_to: Index,
) -> Result<impl Iterator<Item = (Index, Batch, FailedInputs)>, Fault> {
    let batches = history.batches(after, up_to)?;
    let mut settled = history.settled(after)?;
    Ok(batches.into_iter().map(move |(index, batch)| {
        let settled = settled.remove(&index).unwrap_or_default();
        (index, batch, settled)
    }))
}

/// A second instance for queries and saves, which gets the same inputs as the one that applies batches.
/// Queries and saves can change an instance's memory and its use of fuel, and are not replicated.
pub struct Reader {
    resident: Resident,
    at: Option<ReaderAt>,
    /// The lines that the last query printed.
    log_lines: Vec<LogLine>,
    was_user_asked: bool,
}

/// A reader's instance with its applied state.
struct ReaderAt {
    instance: Box<dyn Instance>,
    applied_state: AppliedState,
    rows: MemoryView,
    /// Whether a query or save ran in it, which may have changed its memory.
    touched: bool,
}

impl Reader {
    /// A reader whose instance is created when first needed.
    pub fn new(components: Box<dyn Components>) -> Reader {
        Reader { resident: Resident::new(components), at: None, log_lines: Vec::new(), was_user_asked: false }
    }

    /// Whether the last query asked for its user, roles or claims.
    #[doc(hidden)]
    pub fn was_user_asked(&self) -> bool {
        self.was_user_asked
    }

    /// Takes the lines that the last query printed.
    #[doc(hidden)]
    pub fn take_log_lines(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.log_lines)
    }

    /// Drops the instance after a snapshot replaced the machine's state, which may have another history.
    pub fn forget(&mut self) {
        self.at = None;
    }

    /// Answers a query from the state after `up_to`. `time_ms` is the present time for the guest.
    pub fn query(
        &mut self,
        history: &dyn History,
        up_to: Index,
        time_ms: u64,
        request: &[u8],
    ) -> Result<(AppliedState, Ending), Halt> {
        self.query_for(history, up_to, time_ms, ("", request))
    }

    /// Answers a query of a user; the name is empty if there is none. A query that fails in an instance that
    /// answered others before is retried in a fresh one: they may have used up its memory.
    pub fn query_for(
        &mut self,
        history: &dyn History,
        up_to: Index,
        time_ms: u64,
        request: (&str, &[u8]),
    ) -> Result<(AppliedState, Ending), Halt> {
        let at = self.catch_up(history, up_to)?;
        let was_touched = at.touched;
        let (mut applied_state, mut ending, was_full) = self.query_in(at, time_ms, request);
        if was_touched && (was_full || matches!(ending, Ending::Trapped(_))) {
            self.at = None;
            let fresh = self.catch_up(history, up_to)?;
            (applied_state, ending, _) = self.query_in(fresh, time_ms, request);
        }
        Ok((applied_state, ending))
    }

    /// Runs one query in this instance. Also returns whether one of its memories or tables was full.
    fn query_in(
        &mut self,
        mut at: ReaderAt,
        time_ms: u64,
        (user, request): (&str, &[u8]),
    ) -> (AppliedState, Ending, bool) {
        let seen = QueryView {
            index: at.applied_state.index.0,
            time: time_ms.max(at.applied_state.time.0),
            revision: at.applied_state.revision.0,
        };
        let view = Arc::new(std::mem::take(&mut at.rows));
        let call_state = CallState::for_query(view.clone(), seen, &at.applied_state).with_user(user);
        let (mut call_state, ending) = at.instance.query(call_state, seen, request);
        self.log_lines = call_state.take_log_lines();
        self.was_user_asked = call_state.was_user_asked();
        drop(call_state);
        let (applied_state, was_full) = (at.applied_state, at.instance.was_full());
        if matches!(ending, Ending::Answer(_) | Ending::Refused(_))
            && !was_full
            && let Some(rows) = Arc::into_inner(view)
        {
            self.at = Some(ReaderAt { rows, touched: true, ..at });
        }
        (applied_state, ending, was_full)
    }

    /// Has the guest save its state as of `up_to` to a sink, which `sink_of` creates from the applied state
    /// and the host's rows. Replicas restore this state, so it must come from an instance that has run inputs
    /// and nothing else.
    pub fn save(
        &mut self,
        history: &dyn History,
        up_to: Index,
        sink_of: impl FnOnce(&AppliedState, &MemoryView) -> Result<Box<dyn std::io::Write + Send>, Fault>,
    ) -> Result<AppliedState, Halt> {
        self.at = self.at.take().filter(|at| !at.touched);
        let mut at = self.catch_up(history, up_to)?;
        let sink = sink_of(&at.applied_state, &at.rows)?;
        let view = Arc::new(std::mem::take(&mut at.rows));
        let (mut call_state, ending) = at.instance.save(CallState::for_save(view.clone(), sink));
        call_state.finish_save()?;
        drop(call_state);
        let applied_state = at.applied_state;
        check_transfer(ending, Halt::CannotSave)?;
        if let Some(rows) = Arc::into_inner(view) {
            self.at = Some(ReaderAt { rows, touched: true, ..at });
        }
        Ok(applied_state)
    }

    /// Brings the instance to `up_to`. Rebuilds it if it died, is past that index, or is behind the start of
    /// the log.
    fn catch_up(&mut self, history: &dyn History, up_to: Index) -> Result<ReaderAt, Halt> {
        if let Some(at) = self.at.take().filter(|at| at.applied_state.index <= up_to)
            && let Some(at) = self.feed(at, history, up_to)?
        {
            return Ok(at);
        }
        let (instance, applied_state, rows) = self.resident.rebuild(history, up_to)?;
        Ok(ReaderAt { instance, applied_state, rows, touched: false })
    }

    /// Replays the log up to `up_to` in the instance. `None` if the instance died, or if the log no longer
    /// reaches back to its index.
    fn feed(
        &mut self,
        mut at: ReaderAt,
        history: &dyn History,
        up_to: Index,
    ) -> Result<Option<ReaderAt>, Halt> {
        let Ok(batches) = replay(history, at.applied_state.index, up_to) else { return Ok(None) };
        for (index, batch, settled) in batches {
            let view = Arc::new(std::mem::take(&mut at.rows));
            let standing = InstanceAt {
                instance: at.instance,
                applied_state: &at.applied_state,
                budget: BudgetFactors { fuel: 1, stack: 1 },
            };
            let (applied, instance) =
                match self.resident.step(standing, index, &batch, view.clone(), &settled) {
                    Ok(stepped) => stepped,
                    Err(BatchFailure::Halt(lacks @ Halt::Lacks(_))) => return Err(lacks),
                    Err(_) => return Ok(None),
                };
            let Some(mut rows) = Arc::into_inner(view) else { return Ok(None) };
            let applied_state = applied.head;
            keep_host_rows(&mut rows, applied);
            at = ReaderAt { instance, applied_state, rows, touched: at.touched };
        }
        Ok(Some(at))
    }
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

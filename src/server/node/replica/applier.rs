//! Applies a replica's committed entries: runs each batch, writes and publishes the state, then answers the
//! clients.
//!
//! Promises: clients get an outcome only after the state that contains it is published. A machine that cannot
//! apply an entry halts with the reason, and never skips ahead.

mod halt;
mod repair;
mod speculation;
mod stand_in;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tracing::Span;

pub use self::repair::Repair;
use self::speculation::Speculation;
use super::calls;
use super::crash_reasons::is_crash;
use super::read_tracker::Written;
use super::replay_source::ReplaySource;
use super::{CommittedEntry, HaltEnd, ReadState, Replica};
use crate::entry::{Entry, EntryKind};
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index, Term};
use crate::machine::apply::{Applied, BatchError, Note};
use crate::machine::batch::{Act, AppliedState, Batch, ExhaustionDecision, Operation};
use crate::machine::call::LogLevel;
use crate::machine::clock_step::ClockStep;
use crate::machine::event;
use crate::machine::failed_inputs;
use crate::machine::input_records::InputRecords;
use crate::machine::outbox;
use crate::machine::outcome::{Outcome, OutcomeAt};
use crate::machine::overlay::Write;
use crate::machine::plan::Plans;
use crate::machine::resident::{Halt, Resident, stand_ins};
use crate::machine::stored::Stored;
use crate::machine::verdicts::{Next, Permission, Verdicts};
use crate::machine::versions;
use crate::machine::view::{Table, View};
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::consistency_check::{
    BatchEffects, EffectBudget, EffectHistory, HashAt, HashMismatch,
};
use crate::node::replica::context::NodeContext;
use crate::node::replica::raft_loop::{RaftRequest, Waiter};
use crate::node::rpc::OutcomeWithReason;
use crate::storage::state::PackedRows;
use crate::trace::TraceContext;
use crate::wakeup;
use crate::wasm::instance::take_fuel_used;

/// A change of a machine's rows.
pub enum Changed<'a> {
    /// The rows that a batch wrote.
    Rows(&'a [Write]),
    /// Any row may have changed: a snapshot replaced the state.
    All,
}

/// Called with each change, before clients get the outcomes.
pub type OnChange = Box<dyn Fn(Changed) -> Result<(), Fault> + Send>;

/// How a machine's inputs are executed.
pub enum Executor {
    /// With instances that keep nothing between batches.
    Stored(Stored),
    /// With one instance that is kept between batches.
    Resident(Resident),
}

impl Executor {
    fn apply(
        &mut self,
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
        replay: &ReplaySource,
    ) -> Result<Applied, Halt> {
        match self {
            Executor::Stored(stored) => stored.apply(applied_state, index, batch, view),
            Executor::Resident(resident) => resident.apply(applied_state, index, batch, view, replay),
        }
    }

    /// The plans of the batches that are not applied yet.
    fn plans(&mut self) -> &mut Plans {
        match self {
            Executor::Stored(stored) => stored.plans(),
            Executor::Resident(resident) => resident.plans(),
        }
    }

    /// Takes back a batch that was run, but must not take effect yet.
    fn take_back(&mut self) {
        if let Executor::Resident(resident) = self {
            resident.drop_instance();
        }
    }
}

/// Applies one machine's entries.
pub struct Applier {
    group: GroupId,
    /// The machine's name, for log messages.
    pub(super) machine: String,
    applied_state: AppliedState,
    view: Arc<dyn View>,
    executor: Executor,
    on_change: Option<OnChange>,
    effect_history: EffectHistory,
    /// Entries that wait because the first of them needs a decision on an input that ran out of budget, or a
    /// missing module.
    stalled: VecDeque<CommittedEntry>,
    /// Decisions on inputs that ran out of budget, read from the waiting entries.
    verdicts: Verdicts,
    /// Whether the last batch completed only with a larger budget.
    was_retried: bool,
    /// The last entry that was skipped because the machine is halted.
    passed_over: Index,
    /// How often the entry after `applied_state` was tried again after a fault.
    retries: u32,
    /// Whether such an attempt is in progress. The replica stays halted for all others meanwhile.
    is_retrying: bool,
    /// The last term in which this replica has applied an entry as its leader.
    led_term: Option<Term>,
    /// The result of the next entry, if it has run before its commit.
    speculation: Option<Box<Speculation>>,
    /// The inputs of the next entry, as far as they have run.
    inputs: InputRecords,
    /// The index and the callers of a replacement that was skipped, and is about to end the halt.
    replacing: Option<Box<(Index, Vec<Option<Waiter>>)>>,
}

/// Why an entry was not applied.
enum ApplyError {
    /// The input at this offset ran out of budget.
    NeedsVerdict(u32),
    /// The log has no decision yet on an input that ran out of budget.
    AwaitsVerdict,
    /// This node does not have the module yet.
    Lacks(Digest),
    /// This computer failed, perhaps only for now: for example, it had no memory for the guest.
    Fault(Fault),
    Halt(String),
    /// The module of a resident machine cannot rebuild its instance.
    Unrestorable(String),
    /// The state hash differs from the leader's.
    Differs(HashMismatch),
}

impl From<Fault> for ApplyError {
    fn from(fault: Fault) -> ApplyError {
        ApplyError::Fault(fault)
    }
}

impl From<Halt> for ApplyError {
    fn from(halt: Halt) -> ApplyError {
        match halt {
            Halt::Fault(fault) => fault.into(),
            Halt::NeedsVerdict { offset } => ApplyError::NeedsVerdict(offset),
            Halt::Lacks(module) => ApplyError::Lacks(module),
            Halt::Unfit(why) => ApplyError::Halt(format!("this node cannot run its component: {why}")),
            Halt::CannotRestore(why) | Halt::CannotSave(why) => ApplyError::Unrestorable(why),
        }
    }
}

impl Applier {
    /// An applier for a machine whose state is at `applied_state`, with `view` as its current tables.
    pub fn new(
        group: GroupId,
        applied_state: AppliedState,
        view: Arc<dyn View>,
        executor: Executor,
        on_change: Option<OnChange>,
        memory: EffectBudget,
    ) -> Applier {
        Applier {
            group,
            machine: String::new(),
            applied_state,
            view,
            executor,
            on_change,
            effect_history: EffectHistory::at(&applied_state, memory),
            stalled: VecDeque::new(),
            verdicts: Verdicts::default(),
            was_retried: false,
            passed_over: Index(0),
            retries: 0,
            is_retrying: false,
            led_term: None,
            speculation: None,
            inputs: InputRecords::default(),
            replacing: None,
        }
    }

    /// Sets the machine's name for log messages.
    pub fn named(self, machine: String) -> Applier {
        Applier { machine, ..self }
    }

    /// The last entry that was applied, or skipped while halted. The log must not deliver it or earlier ones
    /// again before a restart.
    pub fn passed(&self) -> Index {
        self.applied_state.index.max(self.passed_over)
    }

    /// Whether the next entry waits for an exhaustion decision.
    pub fn awaits_decision(&self) -> bool {
        self.verdicts.is_awaited()
    }

    /// Rewinds or drops the instance of the last batch. If there `is_time`, also replaces a dropped one.
    pub fn recycle_instance(&mut self, is_time: bool) {
        match &mut self.executor {
            Executor::Stored(stored) if is_time => stored.prepare(),
            Executor::Stored(stored) => stored.release(),
            Executor::Resident(_) => {}
        }
    }

    /// Refuses all waiting entries, because the machine was deleted.
    pub fn refuse_stalled(&mut self, replica: &Replica) {
        self.speculation = None;
        self.refuse_replacing(replica);
        for committed in self.stalled.drain(..) {
            refuse(committed.waiters, &halted_here(&replica.halted().unwrap_or_default()));
        }
        self.verdicts = Verdicts::default();
    }

    /// Deletes the records of failed inputs and of replacements up to `index`, which a snapshot covers now.
    pub fn forget_settled(&self, index: Index, context: &NodeContext) -> Result<(), Fault> {
        let mut keys = failed_inputs::keys_up_to(&*self.view, index)?;
        keys.extend(stand_ins::keys_up_to(&*self.view, index)?);
        if keys.is_empty() {
            return Ok(());
        }
        let rows = keys.into_iter().map(|key| (Table::Head, key, None::<&[u8]>));
        context.state.write(self.group, rows, &self.applied_state)
    }

    /// Applies the next entry, after the entries that already wait.
    pub fn apply_next(&mut self, replica: &Replica, committed: CommittedEntry, context: &NodeContext) {
        if !self.stalled.is_empty() {
            self.read_ahead(&committed.entry);
        }
        self.stalled.push_back(committed);
        if replica.missing_module().is_none() || replica.halted().is_some() {
            self.resume(replica, context);
        }
    }

    /// Applies the waiting entries, as far as possible now.
    pub fn resume(&mut self, replica: &Replica, context: &NodeContext) {
        replica.set_lacks(None);
        while let Some(committed) = self.stalled.pop_front() {
            if let Some(why) = replica.halted().filter(|_| !(self.is_retrying && replica.awaits_retry())) {
                self.passed_over = committed.entry.index;
                if let Some(committed) = self.resume_with_stand_in(replica, committed, context) {
                    refuse(committed.waiters, &halted_here(&why));
                }
                continue;
            }
            match self.decide(replica, context).and_then(|()| self.apply(replica, &committed.entry, context))
            {
                Ok(Some((applied, rows))) => {
                    let reasons = self.reasons(&committed.entry, &applied, context);
                    wakeup::batch(|| answer(committed.waiters, &applied, reasons));
                    wakeup::batch(|| notify_watchers(replica, &applied));
                    self.remember(committed.entry.data, applied, rows, context);
                }
                Ok(None) => self.answer_empty(committed),
                Err(ApplyError::NeedsVerdict(offset)) => {
                    self.ran_out(&committed.entry, offset, replica, context);
                    self.stalled.push_front(committed);
                    continue;
                }
                Err(ApplyError::AwaitsVerdict) => return self.stalled.push_front(committed),
                Err(ApplyError::Lacks(module)) => {
                    let (group, index) = (self.group, committed.entry.index);
                    tracing::warn!(%group, %index, %module, "the machine waits for a missing module");
                    self.stalled.push_front(committed);
                    replica.set_lacks(Some(module));
                    context.background_tasks.submit(BackgroundTask::Fetch(group, module));
                    return;
                }
                Err(ApplyError::Fault(fault)) => {
                    self.stop_at(replica, committed, &fault.to_string(), HaltEnd::Retry, context);
                }
                Err(ApplyError::Halt(why)) => {
                    self.stop_at(replica, committed, &why, HaltEnd::Snapshot, context);
                }
                Err(ApplyError::Unrestorable(why)) => {
                    let why = self.note_unrestorable(replica, &why, context);
                    self.stop_at(replica, committed, &why, HaltEnd::Snapshot, context);
                }
                Err(ApplyError::Differs(found)) => self.halt_diverged(replica, committed, &found, context),
            }
            self.verdicts.resolved();
        }
        self.verdicts = Verdicts::default();
    }

    /// Why operations of an applied entry crashed, by their positions.
    fn reasons(&self, entry: &Entry, applied: &Applied, context: &NodeContext) -> BTreeMap<usize, String> {
        if !applied.outcomes.iter().any(is_crash) {
            return BTreeMap::new();
        }
        let batch = Batch::read(entry.data.clone()).expect("the batch was decoded before it was applied");
        context.crash_reasons.explain(self.group, &batch.operations, applied)
    }

    /// Reads decisions on inputs that ran out of budget from an entry that has to wait.
    fn read_ahead(&mut self, entry: &Entry) {
        let is_batch = entry.kind == EntryKind::Batch;
        // An entry that does not decode halts the machine later, when it is applied.
        let batch = is_batch.then(|| Batch::read(entry.data.clone()).ok()).flatten();
        self.verdicts.read(entry.term, batch.as_ref(), self.executor.plans());
    }

    /// Records an input that ran out of budget. No replica decides its outcome alone.
    fn ran_out(&mut self, entry: &Entry, offset: u32, replica: &Replica, context: &NodeContext) {
        let (group, index) = (self.group, entry.index);
        let plans = self.executor.plans();
        let (code, budget_factor) = (plans.code_of(index, offset), plans.of(index).budget_factor);
        tracing::warn!(%group, %index, offset, budget_factor, "an input ran out of fuel or stack: the \
            machine waits for the leader's decision");
        self.verdicts.ran_out((index, entry.term), offset, code, budget_factor);
        if !replica.is_leader() {
            // The leader may have completed the input, and has no reason to write anything soon.
            context.background_tasks.submit(BackgroundTask::AwaitDecision(group, index));
        }
    }

    /// Checks whether the next entry still needs a decision on an input that ran out of budget. The leader
    /// may propose that decision.
    fn decide(&mut self, replica: &Replica, context: &NodeContext) -> Result<(), ApplyError> {
        if !self.verdicts.is_awaited() {
            return Ok(());
        }
        match self.verdicts.next(replica.leading_term()) {
            Next::Wait => return Err(ApplyError::AwaitsVerdict),
            Next::Propose(decision) => return Err(self.propose_decision(decision, context)),
            Next::PassOver { index, offset, code } => self.executor.plans().fail(index, offset, code),
            Next::Retry { index, budget_factor, one_by_one } => {
                self.executor.plans().retry(index, budget_factor, one_by_one);
            }
            Next::GiveUp => {
                let why = "an input that the leader applied exceeds the replay budget on this node";
                return Err(ApplyError::Halt(why.to_owned()));
            }
        }
        Ok(())
    }

    /// Proposes a decision. The machine waits until it is in the log.
    fn propose_decision(&self, decision: ExhaustionDecision, context: &NodeContext) -> ApplyError {
        let operation = Act::Verdict(decision).into();
        context.raft_loop.send(RaftRequest::of_host(self.group, operation));
        ApplyError::AwaitsVerdict
    }

    /// Keeps the effects of a batch for a while, so that diverged replicas can find their first difference.
    fn remember(&mut self, batch: Bytes, applied: Applied, rows: Arc<PackedRows>, context: &NodeContext) {
        if context.net.is_some() {
            self.effect_history.keep(BatchEffects::new(batch, applied, rows), context.machines());
        }
    }

    /// The hashes and effects of this replica's latest batches.
    pub fn effect_history(&self) -> &EffectHistory {
        &self.effect_history
    }

    /// Drops the component of a stored machine with its instances. The next batch loads it again.
    pub fn unload(&mut self) {
        if let Executor::Stored(stored) = &mut self.executor {
            stored.unload();
        }
    }

    /// Frees the memory that only helps to explain a divergence, or to begin the next batch sooner.
    pub fn shrink(&mut self) {
        self.unload();
        if let Executor::Stored(stored) = &mut self.executor {
            stored.forget_undo_index();
        }
        self.speculation = None;
        self.effect_history.shrink();
        self.stalled.shrink_to_fit();
    }

    /// Applies an entry, and returns its effects with the rows as they were written. Returns `None` if it
    /// carries no batch and only advances the index.
    fn apply(
        &mut self,
        replica: &Replica,
        entry: &Entry,
        context: &NodeContext,
    ) -> Result<Option<(Applied, Arc<PackedRows>)>, ApplyError> {
        let speculation = self.take_speculation(replica, entry);
        if entry.kind != EntryKind::Batch || entry.data.is_empty() {
            self.applied_state.index = entry.index;
            context.state.write(self.group, no_rows(), &self.applied_state)?;
            self.publish(replica, entry, Written::Nothing, context);
            self.signal_outbox(replica, entry.term, (&[], &[]), context);
            return Ok(None);
        }
        let now_ns = context.clock.elapsed_ns();
        let (batch, speculated, begun_ns) = match speculation {
            Some(Speculation { batch, result, took_ns, .. }) => (batch, Some(result), now_ns - took_ns),
            None => (Batch::read(entry.data.clone())?, None, now_ns),
        };
        self.effect_history.check_next(&self.applied_state, &batch).map_err(ApplyError::Differs)?;
        self.note_stand_in(entry.index, &batch, context)?;
        let spans = self.spans(entry.index, &batch, context);
        let applied = self.run(entry.index, &batch, speculated, replica, context)?;
        let rows = applied.writes.iter().map(|write| (write.table, &*write.key, write.value.as_deref()));
        let rows = Arc::new(PackedRows::new(rows));
        context.state.write_packed(self.group, rows.clone(), &applied.head)?;
        self.record(replica, (&entry.data, &batch), &applied, context);
        let trimmed = applied.head.history_first > self.applied_state.history_first;
        let forked = applied.head.history_first > self.applied_state.revision.next();
        if applied.head.module != self.applied_state.module {
            context.check_later([self.group]);
        }
        self.applied_state = applied.head;
        if trimmed {
            self.forget_events(context)?;
        }
        if let Some(on_change) = &self.on_change {
            on_change(Changed::Rows(&applied.writes))?;
        }
        self.log_notes(entry.index, &applied.notes);
        let has_led = self.led_term == Some(entry.term) || replica.leading_term() == Some(entry.term);
        let inputs = self.inputs.take(entry.index);
        replica.calls.record_batch((&entry.data, &batch), (&applied, &inputs), has_led, context);
        replica.hub().announce(self.applied_state.revision);
        self.publish_batch(replica, (entry, &batch), &rows, forked, context);
        if replica.is_leader() && versions::wants_step(&applied.writes) {
            context.background_tasks.submit(BackgroundTask::VersionStep(self.group));
        }
        self.signal_outbox(replica, entry.term, (&batch.operations, &applied.writes), context);
        if forked {
            // Open watches read from disk, and find that their next revision is gone.
            replica.hub().reset(self.applied_state.revision);
        }
        drop(spans);
        self.send_beacon(replica, context);
        replica.usage.lock().count(&batch, entry.data.len(), &applied);
        context.note_written(entry.data.len() as u64);
        context.metrics.batch_applied(batch.operations.len(), context.clock.elapsed_ns() - begun_ns);
        Ok(Some((applied, rows)))
    }

    /// Publishes the state after a batch that has written `rows`.
    fn publish_batch(
        &self,
        replica: &Replica,
        (entry, batch): (&Entry, &Batch),
        rows: &Arc<PackedRows>,
        forked: bool,
        context: &NodeContext,
    ) {
        if forked {
            replica.note_fork();
        }
        if ClockStep::is_in(batch) {
            replica.note_step(&self.applied_state, entry.term, &context.clock);
            self.publish(replica, entry, Written::Everything, context);
            // Afterwards, so that no task keeps a time that it has read from the former state.
            replica.steps.fetch_add(1, Ordering::Release);
            return replica.outbox.wake();
        }
        let is_in_rows = !forked && matches!(self.executor, Executor::Stored(_));
        self.publish(
            replica,
            entry,
            if is_in_rows { Written::Rows(rows) } else { Written::Everything },
            context,
        );
    }

    /// Adds a batch that was written, but is not published yet, to the replica's recent past.
    fn record(&self, replica: &Replica, batch: (&[u8], &Batch), applied: &Applied, context: &NodeContext) {
        match self.executor {
            Executor::Resident(_) => {
                if batch.1.operations.iter().any(Operation::erases_user) {
                    replica.recent_queries.clear();
                }
                replica.recent.record_resident(applied);
            }
            Executor::Stored(_) if self.group == GroupId::CATALOG => {}
            // A fault has kept the state before this batch from being published.
            Executor::Stored(_) if replica.read_state.load().applied.index != self.applied_state.index => {
                replica.recent.forget();
            }
            Executor::Stored(_) => {
                let now_ms = context.clock.now().monotonic_ms;
                replica.recent.record(batch, applied, now_ms, || replica.published());
            }
        }
    }

    /// Reports a published change of the outbox to the task that serves it, if this replica leads. That task
    /// begins after the first entry of the leader's own term, when all earlier entries are applied.
    fn signal_outbox(
        &mut self,
        replica: &Replica,
        term: Term,
        (operations, writes): (&[Operation], &[Write]),
        context: &NodeContext,
    ) {
        if replica.leading_term() != Some(term) {
            return;
        }
        let is_new_term = self.led_term.replace(term) != Some(term);
        let has_inherited = is_new_term && replica.outbox.inherit(&*self.view);
        let queued = outbox::queued_by(writes);
        if (queued.is_some() || has_inherited)
            && replica.outbox.report(term, queued.into_iter().flatten(), operations)
        {
            context.background_tasks.submit(BackgroundTask::Deliver(self.group, term));
        }
    }

    /// The trace spans of the batch's traced operations.
    fn spans(&self, index: Index, batch: &Batch, context: &NodeContext) -> Vec<Span> {
        let traced = batch.operations.iter().filter(|operation| !operation.trace.is_empty());
        let contexts = traced.filter_map(|operation| TraceContext::from_bytes(&operation.trace));
        contexts.map(|trace| trace.apply(&context.name, self.group, index)).collect()
    }

    /// Runs a batch unless it was `speculated`, and returns its effects if they may take place.
    fn run(
        &mut self,
        index: Index,
        batch: &Batch,
        speculated: Option<Result<Applied, BatchError>>,
        replica: &Replica,
        context: &NodeContext,
    ) -> Result<Applied, ApplyError> {
        let (view, replay) = (self.view.clone(), ReplaySource::of(context, replica.group));
        let applied = match (&mut self.executor, speculated) {
            (Executor::Stored(stored), Some(result)) => stored.accept(index, result),
            (executor, _) => {
                let run = || executor.apply(&self.applied_state, index, batch, view, &replay);
                let run = || replica.noting_waits(&context.clock, run);
                calls::measure(&mut self.inputs, (self.group, self.applied_state.module, index), run)
            }
        };
        replica.usage.lock().fuel += take_fuel_used();
        if let Executor::Resident(resident) = &mut self.executor
            && let Some(bytes) = resident.memory_bytes()
        {
            replica.usage.lock().memory_bytes = bytes;
        }
        let mut applied = applied?;
        let refused = match self.verdicts.permit(index, replica.leading_term(), applied.one_by_one) {
            Permission::Granted => {
                self.was_retried = self.executor.plans().of(index).budget_factor > 1;
                self.executor.plans().applied(index, &mut applied);
                return Ok(applied);
            }
            Permission::Propose(decision) => self.propose_decision(decision, context),
            Permission::Wait => ApplyError::AwaitsVerdict,
        };
        self.executor.take_back();
        Err(refused)
    }

    /// Deletes events before the first revision that the machine keeps. Rows that remain after a crash are
    /// deleted the next time.
    fn forget_events(&self, context: &NodeContext) -> Result<(), Fault> {
        match event::rows_end(&*self.view, self.applied_state.history_first)? {
            Some(end) => context.state.remove_before(self.group, Table::Events, &end),
            None => Ok(()),
        }
    }

    /// Answers the callers of an entry without a batch, such as a membership change.
    fn answer_empty(&self, committed: CommittedEntry) {
        for waiter in committed.waiters.into_iter().flatten() {
            let (index, revision) = (self.applied_state.index, self.applied_state.revision);
            // The caller may have gone away.
            let done = OutcomeAt { index, revision, outcome: Outcome::Ok(Bytes::new()) };
            let _ = waiter.send(Ok(done.into()));
        }
    }

    fn publish(&self, replica: &Replica, entry: &Entry, written: Written, context: &NodeContext) {
        let is_term_empty = match entry.kind {
            EntryKind::Batch => entry.data.is_empty(),
            EntryKind::Membership => replica.read_state().is_term_empty,
        };
        self.publish_at(replica, entry.term, is_term_empty, written, context);
    }

    fn publish_at(
        &self,
        replica: &Replica,
        term: Term,
        is_term_empty: bool,
        written: Written,
        context: &NodeContext,
    ) {
        let read_state = ReadState {
            applied: self.applied_state,
            term,
            is_term_empty,
            view: context.state.snapshot_view(self.group),
            at_ms: context.clock.now().monotonic_ms,
        };
        replica.publish(read_state, written);
    }

    /// If this replica leads, begins a hash check at regular intervals. After an input that completed only
    /// with a larger budget it proposes one without a vote, because followers may be waiting for that input's
    /// outcome, unless the last vote was tied.
    fn send_beacon(&mut self, replica: &Replica, context: &NodeContext) {
        self.effect_history.note(&self.applied_state);
        let leads = context.net.is_some() && replica.is_leader();
        if !leads {
            return;
        }
        let due = self.effect_history.due(&self.applied_state, context.machines());
        if self.was_retried && context.disputes.tie(self.group).is_none() {
            let operation = HashAt::of(&self.applied_state).beacon();
            context.raft_loop.send(RaftRequest::of_host(self.group, operation));
        } else if let Some(own) = due {
            context.background_tasks.submit(BackgroundTask::CheckHash(self.group, own));
        }
    }

    fn log_notes(&self, index: Index, notes: &[Note]) {
        let machine = &self.machine;
        for note in notes {
            match note {
                Note::Ended(offset, why) => {
                    tracing::warn!(machine, %index, offset, "the host ended an input: {why}");
                }
                Note::Unattended(offset, kind, _) => {
                    tracing::error!(machine, %index, offset, kind, "an input without a client crashed");
                }
                Note::Line(offset, line) => match line.level {
                    LogLevel::Debug => tracing::debug!(machine, %index, offset, "{}", line.message),
                    LogLevel::Info => tracing::info!(machine, %index, offset, "{}", line.message),
                    LogLevel::Warn => tracing::warn!(machine, %index, offset, "{}", line.message),
                    LogLevel::Error => tracing::error!(machine, %index, offset, "{}", line.message),
                },
            }
        }
    }
}

/// No rows, in the type that a state write takes.
fn no_rows() -> impl Iterator<Item = (Table, &'static [u8], Option<&'static [u8]>)> {
    std::iter::empty()
}

fn answer(waiters: Vec<Option<Waiter>>, applied: &Applied, mut reasons: BTreeMap<usize, String>) {
    for (offset, waiter) in waiters.into_iter().enumerate() {
        let Some(waiter) = waiter else { continue };
        let reason = reasons.remove(&offset);
        // The client may have gone away.
        let _ = waiter.send(Ok(OutcomeWithReason { applied: applied.outcomes[offset].clone(), reason }));
    }
}

/// Publishes a batch's events, after its state: watchers that fall behind read them there.
fn notify_watchers(replica: &Replica, applied: &Applied) {
    let rows = applied.writes.iter().filter(|write| write.table == Table::Events);
    let rows = rows.filter_map(|write| Some((&write.key[..], write.value.as_ref()?)));
    replica.hub().publish(applied.head.revision, rows);
}

fn halted_here(why: &str) -> Error {
    // The entry is in the log: replicas that are not halted apply it, and this one may after a restart.
    Error::Unknown(format!(
        "the machine is halted on this node; whether the command is applied is unknown: {why}"
    ))
}

fn refuse(waiters: Vec<Option<Waiter>>, why: &Error) {
    for waiter in waiters.into_iter().flatten() {
        // The client may have gone away.
        let _ = waiter.send(Err(why.clone()));
    }
}

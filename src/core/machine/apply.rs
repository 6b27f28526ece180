//! Applies one batch: from (batch, guest, view of the state) to (outcomes, writes, events, revision, hash).
//!
//! Inputs run one by one, each with a savepoint. A refusal rolls its own input back. A refusal or a
//! trap of a resident machine is undone in its memory too. Where that is impossible, a trap makes
//! [`resident`](super::resident) rebuild the instance, and skip the faulty input.
//!
//! Each input of a stored machine begins pristine, unless [`isolation`](super::isolation) lets it share an
//! instance. After a trap, a batch with shared instances runs again without sharing, so that only the faulty
//! input fails. A shared instance may also have cached writes that are undone, by a refusal or by a limit on
//! the state. So the next input gets a pristine one.
//!
//! An input that runs out of fuel or stack may complete on another replica. The batch then has no effect here
//! until the log has a decision, which comes back as a [`BatchPlan`].

use std::sync::Arc;

use bytes::Bytes;

use super::batch::{Act, AppliedState, Batch, Create, Operation, SequenceInfo, Upgrade};
use super::chain;
use super::guest::{Ending, Guest, GuestMemory, Input, Instance};
use super::idempotency::field::KeyField;
use super::idempotency::rows::OpenEntry;
use super::input_records::{self, Cost, InputRun};
use super::isolation::Isolation;
use super::leak_check::LeakCheck;
use super::lease::LeaseCounts;
use super::outbox::{DeferredWork, Lineage};
use super::outcome::{Context, HostCode, Outcome, OutcomeAt};
use super::overlay::{Overlay, Write};
use super::principal::Principal;
use super::quota::{Owner, Quota};
use super::session::{self, DedupDecision};
use super::settings::Settings;
use super::state_size::{self, StateSize};
use super::table_editor;
use super::table_edits;
use super::versions::{Safeguards, StoreWrite, Tally, UndoIndex, VersionAct, VersionStep};
use super::view::{Table, View};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, Index, LogTime, Revision};
use crate::machine::call::{CallState, LogLevel, LogLine};
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::plan::{BatchPlan, Overrun};

/// The rows for this many operations are prefetched together. Many more would not stay in the processor's
/// caches.
const PREFETCHED_OPERATIONS: usize = 32;

/// The effects of a batch. None of them are on disk yet.
#[derive(Debug)]
pub struct Applied {
    /// One for each operation, in order.
    pub outcomes: Vec<OutcomeAt>,
    /// The last write to each key, by table and key, without the applied state.
    pub writes: Vec<Write>,
    /// The applied state after the batch.
    pub head: AppliedState,
    /// Log lines of guests, and the reasons why the host ended inputs: for this node's log only.
    pub notes: Vec<Note>,
    /// Whether the inputs of a stored machine ran in instances of their own, because one had failed.
    pub one_by_one: bool,
}

/// A diagnostic message for this node's log. Never replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A line that the guest logged during the input at this offset.
    Line(u32, LogLine),
    /// Why the host ended the input at this offset.
    Ended(u32, String),
    /// The input at this offset crashed, and no client had sent it. The text names its kind.
    Unattended(u32, &'static str, HostCode),
}

/// Why a batch could not be applied.
#[derive(Debug)]
pub enum BatchError {
    /// This computer failed; the batch may be applied again later.
    Fault(Fault),
    /// The resident instance died at this input and must be rebuilt.
    Died {
        /// The input's offset in the batch.
        offset: u32,
        /// `Trapped` or `Exhausted`.
        code: HostCode,
        /// The reason, for this node's log.
        why: String,
    },
    /// An input ran out of fuel or stack. Only a decision in the log settles whether it fails.
    Overran {
        /// The input's offset in the batch.
        offset: u32,
        /// Its outcome if it fails, with the reason.
        overrun: Overrun,
    },
}

impl From<Fault> for BatchError {
    fn from(fault: Fault) -> BatchError {
        BatchError::Fault(fault)
    }
}

/// Applies a batch of a stored machine whose inputs cannot run out of fuel or stack, or whose replicas each
/// decide alone that they did. `guest` is the machine's component or, if the batch is an upgrade, the new
/// one.
pub fn stored(
    applied_state: &AppliedState,
    index: Index,
    batch: &Batch,
    view: Arc<dyn View>,
    guest: &mut dyn Guest,
) -> Result<Applied, Fault> {
    match run_stored(
        applied_state,
        index,
        (batch, false),
        view,
        (guest, &mut UndoIndex::default()),
        &BatchPlan::default(),
    ) {
        Ok(applied) => Ok(applied),
        Err(BatchError::Fault(fault)) => Err(fault),
        Err(BatchError::Died { .. } | BatchError::Overran { .. }) => {
            unreachable!("a stored machine has no resident instance, and this replica decides alone")
        }
    }
}

/// `agreed`: whether an input that runs out of fuel or stack needs a decision in the log.
pub(super) fn run_stored(
    applied_state: &AppliedState,
    index: Index,
    (batch, agreed): (&Batch, bool),
    view: Arc<dyn View>,
    (guest, undo_index): (&mut dyn Guest, &mut UndoIndex),
    plan: &BatchPlan,
) -> Result<Applied, BatchError> {
    let terms = Terms { failed: &plan.failed, budget_factor: plan.budget_factor, agreed };
    let mut run = |one_by_one| {
        let runner = Runner::Stored { guest: &mut *guest, instance: None, calls: 0, one_by_one };
        BatchRun::new(applied_state, index, batch, view.clone(), runner, terms, undo_index).all(batch)
    };
    // With the same failures, every replica must run the inputs in the same instances.
    let ended = match run(plan.one_by_one || !plan.failed.is_empty()) {
        Err(Abort::Again) => run(true),
        ended => ended,
    };
    ended.map_err(|abort| match abort {
        Abort::Stop(stop) => stop,
        Abort::Again => unreachable!("inputs that run one by one do not poison each other"),
    })
}

/// Applies a batch of a resident machine, and skips the inputs in `settled`. `instance` is the machine's or,
/// if the batch is an upgrade, one of the new component that has restored the machine's state.
pub fn resident(
    applied_state: &AppliedState,
    index: Index,
    batch: &Batch,
    view: Arc<dyn View>,
    instance: &mut dyn Instance,
    settled: &FailedInputs,
) -> Result<Applied, BatchError> {
    let terms = Terms { failed: settled, budget_factor: 1, agreed: batch.has_agreed_endings() };
    let runner = Runner::Resident { instance };
    let undo_index = &mut UndoIndex::default();
    BatchRun::new(applied_state, index, batch, view, runner, terms, undo_index).all(batch).map_err(|abort| {
        match abort {
            Abort::Stop(stop) => stop,
            Abort::Again => unreachable!("a resident instance is never run one by one"),
        }
    })
}

/// What the log says about the inputs of a batch.
#[derive(Clone, Copy)]
struct Terms<'a> {
    /// Inputs that are skipped.
    failed: &'a FailedInputs,
    /// For a stored machine: the budget of each input, as a multiple of the usual one.
    budget_factor: u32,
    /// Whether an input that runs out of fuel or stack needs a decision in the log. For a resident machine,
    /// one that runs out of fuel always does.
    agreed: bool,
}

/// The instances in which the inputs of a batch run.
enum Runner<'a> {
    /// A stored machine. `calls` counts its inputs from the first that may share its `instance`. After a trap
    /// they run `one_by_one`, each in a pristine instance.
    Stored { guest: &'a mut dyn Guest, instance: Option<Box<dyn Instance>>, calls: u32, one_by_one: bool },
    /// A resident machine: its one instance.
    Resident { instance: &'a mut dyn Instance },
}

/// Why a run ended early.
pub(super) enum Abort {
    /// Run the batch again, one by one.
    Again,
    Stop(BatchError),
}

impl From<Fault> for Abort {
    fn from(fault: Fault) -> Self {
        Abort::Stop(BatchError::Fault(fault))
    }
}

/// The outcome of a host operation that has no answer.
pub(super) fn done() -> Outcome {
    Outcome::Ok(Bytes::new())
}

/// A batch being applied.
pub(super) struct BatchRun<'a> {
    pub(super) before: AppliedState,
    pub(super) index: Index,
    pub(super) time_ms: u64,
    pub(super) term_began_ms: u64,
    /// The cluster version whose rules apply.
    pub(super) version: ClusterVersion,
    pub(super) module: Option<Digest>,
    /// Whether the batch has one operation.
    pub(super) is_alone: bool,
    /// Whether it is the first batch of its leader's term.
    pub(super) begins_term: bool,
    pub(super) revision: Revision,
    pub(super) history_first: Revision,
    pub(super) settings: Settings,
    pub(super) safeguards: Safeguards,
    pub(super) tally: Tally,
    pub(super) deferred: DeferredWork,
    pub(super) isolation: Isolation,
    pub(super) leak_check: LeakCheck,
    /// The idempotency keys of the latest commands.
    pub(super) key_entry: Option<OpenEntry>,
    /// The offset of the next input.
    offset: u32,
    /// The end of the last recorded input, unless an operation without an input has followed.
    last_reading: Option<Cost>,
    /// `None` while the guest has it.
    call_state: Option<CallState>,
    /// The size of the machine's state, if it has a limit.
    size: Option<StateSize>,
    runner: Runner<'a>,
    terms: Terms<'a>,
    undo_index: &'a mut UndoIndex,
    notes: Vec<Note>,
}

impl<'a> BatchRun<'a> {
    fn new(
        applied_state: &AppliedState,
        index: Index,
        batch: &Batch,
        view: Arc<dyn View>,
        runner: Runner<'a>,
        terms: Terms<'a>,
        undo_index: &'a mut UndoIndex,
    ) -> BatchRun<'a> {
        let time_ms = batch.time_ms.max(applied_state.time.0);
        let term_began = if batch.begins_term { LogTime(time_ms) } else { applied_state.term_began };
        BatchRun {
            before: *applied_state,
            index,
            time_ms,
            term_began_ms: term_began.0,
            version: ClusterVersion(batch.version),
            module: applied_state.module,
            is_alone: batch.operations.len() == 1,
            begins_term: batch.begins_term,
            revision: applied_state.revision,
            history_first: applied_state.history_first,
            settings: applied_state.settings,
            safeguards: Safeguards::default(),
            tally: Tally::default(),
            deferred: DeferredWork::default(),
            isolation: Isolation::default(),
            leak_check: LeakCheck::default(),
            key_entry: None,
            offset: 0,
            last_reading: None,
            call_state: Some(CallState::for_batch(view, &AppliedState { term_began, ..*applied_state })),
            size: None,
            runner,
            terms,
            undo_index,
            notes: Vec::new(),
        }
    }

    fn all(mut self, batch: &Batch) -> Result<Applied, Abort> {
        let mut outcomes = Vec::with_capacity(batch.operations.len());
        self.undo_index.begin();
        self.read_size()?;
        self.safeguards = Safeguards::of_batch(self.host_rows().0)?;
        let had_safeguards = self.safeguards != Safeguards::default();
        self.skip_jump(batch)?;
        self.safeguards.expire(self.time_ms);
        let (version, is_resident) = (self.version, self.is_resident());
        self.call_state().set_rules(version, is_resident);
        self.call_state().read_owners()?;
        self.call_state().expect_inputs(batch.operations.len());
        input_records::expect_inputs(batch.operations.len());
        for operations in batch.operations.chunks(PREFETCHED_OPERATIONS) {
            self.prefetch(operations);
            for operation in operations {
                self.begin_operation(operation);
                let offset = self.offset;
                outcomes.push(self.deduplicated(operation)?);
                if self.offset == offset {
                    self.last_reading = None;
                }
            }
        }
        self.close_key_entry();
        self.write_leak();
        self.write_size()?;
        if had_safeguards || self.is_alone && self.safeguards != Safeguards::default() {
            self.write_safeguards(batch.upgrade().is_some())?;
        }
        let call_state = self.call_state.take().expect("the call state is back after every call");
        let (overlay, leases, event_bytes) = call_state.finish();
        let writes = overlay.into_writes();
        let mut applied_state = AppliedState {
            index: self.index,
            time: LogTime(self.time_ms),
            revision: self.revision,
            hash: self.before.hash,
            module: self.module,
            leases,
            term_began: LogTime(self.term_began_ms),
            history_first: self.history_first,
            event_bytes,
            settings: self.settings,
            is_rolling_back: self.safeguards.is_rolling_back(),
        };
        applied_state.hash = chain::next(&applied_state, &outcomes, &writes);
        self.undo_index.seal(applied_state.hash);
        let one_by_one = matches!(self.runner, Runner::Stored { one_by_one: true, .. });
        Ok(Applied { outcomes, writes, head: applied_state, notes: self.notes, one_by_one })
    }

    /// Applies an operation, unless its sequence number or idempotency key shows that it is a repetition.
    fn deduplicated(&mut self, operation: &Operation) -> Result<OutcomeAt, Abort> {
        if self.safeguards.is_rolling_back() && !operation.runs_during_rollback() {
            return Ok(self.here(Outcome::Host(HostCode::RollingBack)));
        }
        if let (None, Some(Act::Command(command))) = (&operation.numbered, &operation.act)
            && !operation.idempotency_key.is_empty()
        {
            return match KeyField::of(operation) {
                KeyField::Trigger(_, trigger) => self.triggered(operation, trigger),
                field => self.idempotent(operation, field, command),
            };
        }
        self.close_key_entry();
        match &operation.numbered {
            Some(numbered) => self.numbered(operation, numbered),
            None => self.operation(operation).map(|outcome| self.here(outcome)),
        }
    }

    /// Prefetches the rows that commands will read, so that their cache misses overlap.
    fn prefetch(&mut self, operations: &[Operation]) {
        let (Runner::Stored { guest, one_by_one: false, .. }, [_, _, ..]) = (&self.runner, operations) else {
            return;
        };
        let keys = Vec::from_iter(operations.iter().filter_map(|operation| match &operation.act {
            Some(Act::Command(command)) => guest.key_read_by(command),
            _ => None,
        }));
        self.host_rows().0.prefetch(Table::Store, &keys);
    }

    /// Sets the user and the quota for the inputs of an operation.
    fn begin_operation(&mut self, operation: &Operation) {
        let quota = operation.quota.as_deref().filter(|_| operation.is_charged());
        let call_state = self.call_state();
        call_state.set_user(operation.input_principal());
        let quota = quota.copied().unwrap_or_default();
        call_state.set_quota(quota);
        call_state.set_lineage(Lineage::of_operation(operation));
        if let Some(editor) = table_editor::editor_of(&operation.user) {
            call_state.set_owner(Some(&Owner { user: editor.to_owned(), quota }));
        }
        self.blame(&operation.user);
        self.run_for_caller_of(operation);
        self.deferred.has_begun = false;
    }

    /// The outcome of an operation, at the current index and revision.
    pub(super) fn here(&self, outcome: Outcome) -> OutcomeAt {
        OutcomeAt { index: self.index, revision: self.revision, outcome }
    }

    /// Applies a command of a session once, however often it is sent.
    fn numbered(&mut self, operation: &Operation, numbered: &SequenceInfo) -> Result<OutcomeAt, Abort> {
        if !self.lives(numbered.session)? {
            return Ok(self.here(Outcome::Host(HostCode::UnknownSession)));
        }
        if !self.admit(numbered.session, operation.account())? {
            return Ok(self.here(Outcome::Host(HostCode::ForeignSession)));
        }
        let settings = self.settings;
        match session::turn(self.host_rows().0, numbered, &settings)? {
            DedupDecision::Refuse(code) => Ok(self.here(Outcome::Host(code))),
            DedupDecision::Again(first) => Ok(first),
            DedupDecision::Apply => {
                let is_limited = self.version >= ClusterVersion::STRANGER_ROOM
                    && Principal::of(&operation.user).is_stranger();
                let is_full = is_limited
                    && session::held_bytes(self.host_rows().0, operation.account())?
                        >= session::held_bytes_max(Quota::of(operation));
                let outcome =
                    if is_full { Outcome::Host(HostCode::TooManyKeys) } else { self.operation(operation)? };
                let first = self.here(outcome);
                // The command itself may have ended its session.
                if self.lives(numbered.session)? {
                    session::keep(self.host_rows().0, numbered, &first);
                    if is_limited {
                        session::hold(self.host_rows().0, numbered, first.outcome.answer_bytes())?;
                    }
                }
                Ok(first)
            }
        }
    }

    /// Applies an operation, without regard to its sequence number or idempotency key.
    pub(super) fn operation(&mut self, operation: &Operation) -> Result<Outcome, Abort> {
        match &operation.act {
            Some(Act::Create(create)) => self.create(create),
            Some(Act::Version(VersionStep { step: Some(VersionAct::Create(seeded)) })) => {
                self.create_seeded(seeded)
            }
            // Nothing is left to do: a blocked replica has followed the decision already, and hashes are
            // compared before the batch is applied.
            Some(Act::Verdict(_) | Act::Beacon(_)) => Ok(done()),
            None => Ok(Outcome::Host(HostCode::Invalid)),
            Some(act) => match self.module {
                Some(module) => match table_edits::split(operation) {
                    Some((json, terms)) => self.edit_table(module, json, terms),
                    None => self.act(module, act),
                },
                None => Ok(Outcome::Host(HostCode::NotCreated)),
            },
        }
    }

    /// Applies an operation to a machine that runs `module`.
    fn act(&mut self, module: Digest, act: &Act) -> Result<Outcome, Abort> {
        match act {
            Act::Command(payload) => self.input(Input::Command(payload.clone())),
            Act::Expire(expire) => self.expire(expire),
            Act::Grant(grant) => self.grant(grant, false),
            Act::OpenSession(grant) => self.grant(grant, true),
            Act::GrantAs(grant) => self.grant_as(grant),
            Act::Renew(renew) => self.renew(renew),
            Act::Revoke(id) => self.revoke(*id),
            Act::Configure(change) => Ok(self.configure(change)),
            Act::Trim(first) => Ok(self.trim(Revision(*first))),
            Act::Upgrade(upgrade) => self.upgrade(module, upgrade),
            Act::Fork(()) => self.fork(),
            Act::Compact(modules) => self.compact(module, modules),
            Act::ExpireKeys(()) => self.expire_keys(),
            Act::Outbox(step) => self.outbox_step(step),
            Act::Deliver(delivery) => self.deliver(delivery),
            Act::Version(step) => self.version_step(module, step),
            Act::Create(_) | Act::Verdict(_) | Act::Beacon(_) => {
                unreachable!("these are handled before, because they need no machine")
            }
        }
    }

    pub(super) fn create(&mut self, create: &Create) -> Result<Outcome, Abort> {
        if self.module.is_some() {
            return Ok(done());
        }
        let Some(module) = create.module() else {
            return Ok(Outcome::Host(HostCode::Invalid));
        };
        // The first input may grant leases already.
        self.configure(&create.settings.unwrap_or_default());
        let outcome = self.input(Input::Created(create.configuration.clone()))?;
        if matches!(outcome, Outcome::Ok(_)) {
            self.module = Some(module);
        }
        Ok(outcome)
    }

    /// Sends the upgrade to the new component, as its first input. The caller has already put that component
    /// in place of the present one. The machine keeps it if the answer is a success.
    pub(super) fn upgrade(&mut self, previous: Digest, upgrade: &Upgrade) -> Result<Outcome, Abort> {
        let Some(module) = upgrade.module().filter(|_| self.is_alone) else {
            return Ok(Outcome::Host(HostCode::Invalid));
        };
        if let Some(first) = self.repeat_upgrade(upgrade)? {
            return Ok(first);
        }
        let argument = upgrade.argument.clone();
        self.call_state().set_owner(None);
        let outcome = self.input(Input::Upgraded { previous: previous.to_string(), argument })?;
        if let Outcome::Ok(answer) = &outcome {
            self.module = Some(module);
            if self.version >= ClusterVersion::ROLLBACKS {
                self.safeguard(upgrade, previous, answer)?;
            }
        }
        Ok(outcome)
    }

    fn configure(&mut self, change: &Settings) -> Outcome {
        self.settings = self.settings.with(change);
        let settings = self.settings;
        self.call_state().set_limits(&settings);
        if self.settings.state_bytes_max.is_none() {
            self.size = None;
        } else if !self.is_resident() {
            self.size.get_or_insert_with(StateSize::uncounted);
        }
        done()
    }

    /// Reads the size of the machine's state, if it has a limit.
    fn read_size(&mut self) -> Result<(), Fault> {
        if self.settings.state_bytes_max.is_some() && !self.is_resident() {
            self.size = Some(StateSize::before(self.host_rows().0)?);
        }
        Ok(())
    }

    /// Writes the size of the machine's state after the batch. Without a limit, it deletes a former one.
    fn write_size(&mut self) -> Result<(), Fault> {
        let had_limit = self.before.settings.state_bytes_max.is_some();
        let mut size = self.size.take();
        let (overlay, _) = self.host_rows();
        if let Some(size) = &mut size {
            size.count_on(overlay)?;
        }
        if size.is_some() || had_limit && !self.is_resident() {
            StateSize::store(size.as_ref(), self.host_rows().0);
        }
        Ok(())
    }

    /// Goes on with rows that were replaced without any input. Nobody could renew their leases meanwhile.
    pub(super) fn resume_replaced_state(&mut self) -> Result<(), Fault> {
        self.size = self.size.take().map(|_| StateSize::uncounted());
        self.term_began_ms = self.time_ms;
        let time_ms = self.time_ms;
        self.call_state().begin_term(time_ms);
        self.call_state().read_owners()
    }

    /// Writes to the guest's store outside an input. If it `is_limited` and would exceed the limit on the
    /// state, it writes nothing, and returns false.
    pub(super) fn write_store<'w>(
        &mut self,
        writes: impl IntoIterator<Item = &'w StoreWrite>,
        is_limited: bool,
    ) -> Result<bool, Fault> {
        let call_state = self.call_state.as_mut().expect("the call state is here between calls");
        let (overlay, _) = call_state.host_rows();
        overlay.savepoint();
        writes
            .into_iter()
            .for_each(|write| overlay.put(Table::Store, write.key.clone(), write.value.clone()));
        if let (Some(size), Some(limit)) = (&mut self.size, self.settings.state_bytes_max) {
            let bytes = size.after_input(overlay)?;
            if is_limited && bytes > limit.max(size.bytes) {
                overlay.rollback();
                return Ok(false);
            }
            size.bytes = bytes;
        }
        call_state.set_owner(None);
        call_state.charge_rows()
    }

    /// Whether the machine keeps its state in its own memory.
    pub(super) fn is_resident(&self) -> bool {
        matches!(self.runner, Runner::Resident { .. })
    }

    /// Discards the events before `first`. Each replica deletes their rows afterwards.
    pub(super) fn trim(&mut self, first: Revision) -> Outcome {
        self.history_first = self.history_first.max(first.min(self.revision.next()));
        done()
    }

    /// The writes so far and the lease counters, for the host's own operations.
    pub(super) fn host_rows(&mut self) -> (&mut Overlay, &mut LeaseCounts) {
        self.call_state().host_rows()
    }

    pub(super) fn rows_and_undo_index(&mut self) -> (&mut Overlay, &mut UndoIndex) {
        let call_state = self.call_state.as_mut().expect("the call state is here between calls");
        (call_state.host_rows().0, self.undo_index)
    }

    /// The call state, between two calls.
    pub(super) fn call_state(&mut self) -> &mut CallState {
        self.call_state.as_mut().expect("the call state is here between calls")
    }

    /// Runs one input with a savepoint.
    pub(super) fn input(&mut self, input: Input) -> Result<Outcome, Abort> {
        let (offset, earlier_notes, failure) = (self.offset, self.notes.len(), self.skip_failed_input());
        let recorded = InputRun::begin(self.index, offset, failure.is_some(), self.last_reading);
        let is_command = matches!(input, Input::Command(_));
        let outcome = match failure {
            Some(code) => Ok(Outcome::Host(code)),
            None => self.run_input(offset, &input),
        };
        if let (Some(run), Some(call_state)) = (recorded, &self.call_state) {
            self.last_reading =
                Some(run.end(input, call_state, outcome.as_ref().ok(), &self.notes[earlier_notes..]));
        }
        let outcome = outcome?;
        match outcome {
            Outcome::Ok(_) => self.tally.commands += u64::from(is_command),
            Outcome::Host(HostCode::Trapped | HostCode::Exhausted) => {
                // An import finds the size of its steps by running out of fuel.
                let is_edit = self.call_state().user() == Some(table_editor::USER);
                if !is_edit {
                    self.count_crash();
                }
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Takes the offset of the next input. Returns its outcome if it is known to fail.
    pub(super) fn skip_failed_input(&mut self) -> Option<HostCode> {
        let offset = self.offset;
        self.offset += 1;
        let code = *self.terms.failed.get(&offset)?;
        if self.is_resident() {
            self.note_failed(offset, code);
        }
        Some(code)
    }

    /// Lets replays of a resident machine skip an input.
    fn note_failed(&mut self, offset: u32, code: HostCode) {
        let (key, value) = failed_inputs::row(self.index, offset, code);
        self.host_rows().0.put(Table::Head, key, Some(value));
    }

    /// The memory of a resident machine, if the host can undo an input in it.
    fn guest_memory(&mut self) -> Option<&mut dyn GuestMemory> {
        match &mut self.runner {
            Runner::Resident { instance } => instance.memory(),
            Runner::Stored { .. } => None,
        }
    }

    fn run_input(&mut self, offset: u32, input: &Input) -> Result<Outcome, Abort> {
        let context =
            Context { index: self.index.0, offset, time: self.time_ms, revision: self.revision.next().0 };
        // A failed creation or upgrade gives up its instance anyway.
        let is_undoable = matches!(input, Input::Command(_) | Input::LeaseEnded { .. })
            && self.guest_memory().map(|memory| memory.savepoint()).transpose()?.is_some();
        let (ending, overflowed) = self.separated_call(context, input)?;
        if is_undoable && matches!(ending, Ending::Refused(_)) && self.version >= ClusterVersion::IMAGES {
            self.guest_memory().map(|memory| memory.undo()).transpose()?;
        }
        let call_state = self.call_state.as_mut().expect("the call state is back after every call");
        self.notes.extend(call_state.take_log_lines().into_iter().map(|line| Note::Line(offset, line)));
        match ending {
            Ending::Answer(_) if call_state.is_over_timer_quota() => {
                Ok(self.undo(HostCode::TooManyUserLeases))
            }
            Ending::Answer(_) if call_state.is_over_outbox_share() => Ok(self.undo(HostCode::UserStateFull)),
            Ending::Answer(answer) => {
                if !self.is_resident() && !self.call_state().charge_rows()? {
                    return Ok(self.undo(HostCode::UserStateFull));
                }
                if !self.fits(matches!(input, Input::Command(_)))? {
                    return Ok(self.undo(HostCode::StateFull));
                }
                if self.call_state().events() > 0 {
                    self.revision = self.revision.next();
                }
                Ok(Outcome::Ok(answer))
            }
            // The guest cannot tell the user's limit from the machine's, so its message would mislead.
            Ending::Refused(_) if call_state.is_over_lease_quota() => {
                Ok(self.refuse(Outcome::Host(HostCode::TooManyUserLeases)))
            }
            Ending::Refused(refusal) => Ok(self.refuse(Outcome::Refused(refusal))),
            Ending::Trapped(why) if overflowed && self.terms.agreed => {
                self.overran(offset, Overrun { code: HostCode::Trapped, why })
            }
            Ending::Exhausted(why) if self.terms.agreed || matches!(self.runner, Runner::Resident { .. }) => {
                self.overran(offset, Overrun { code: HostCode::Exhausted, why })
            }
            Ending::Trapped(why) if is_undoable => self.undo_trap(offset, why),
            Ending::Trapped(why) => self.ended(offset, HostCode::Trapped, why),
            Ending::Exhausted(why) => self.ended(offset, HostCode::Exhausted, why),
            Ending::Fault(fault) => Err(fault.into()),
        }
    }

    /// Notes why the last input counts as a crash.
    pub(super) fn note_reason(&mut self, why: String) {
        self.notes.push(Note::Ended(self.offset - 1, why));
    }

    /// Notes that the last input, which no client sent, has crashed.
    pub(super) fn note_crash(&mut self, kind: &'static str, code: HostCode) {
        self.notes.push(Note::Unattended(self.offset - 1, kind, code));
    }

    /// Adds a warning of the host to the log lines of the last input.
    pub(super) fn note_warning(&mut self, message: String) {
        self.notes.push(Note::Line(self.offset - 1, LogLine { level: LogLevel::Warn, message }));
    }

    /// Calls the guest in the instance that the runner has for this input. Also returns whether the call
    /// overflowed its stack.
    pub(super) fn call(&mut self, context: Context, input: &Input) -> Result<(Ending, bool), Abort> {
        let is_pristine = self.begins_pristine()?;
        if is_pristine
            || matches!(self.runner, Runner::Stored { instance: Some(_), .. }) && self.is_isolated()?
        {
            self.drop_instance();
        }

        let mut call_state = self.call_state.take().expect("the call state is here between calls");
        call_state.begin(context);
        let budget_factor = self.terms.budget_factor;
        let mut own;
        let instance: &mut dyn Instance = match &mut self.runner {
            Runner::Stored { guest, instance, calls, one_by_one: false } => {
                // If no input of the batch has shared an instance, a second run after a trap would be the
                // same.
                if !is_pristine || *calls > 0 {
                    *calls += 1;
                }
                match instance {
                    Some(instance) => instance.as_mut(),
                    None => instance.insert(guest.instance_with(budget_factor)?).as_mut(),
                }
            }
            Runner::Stored { guest, one_by_one: true, .. } => {
                own = guest.instance_with(budget_factor)?;
                own.as_mut()
            }
            Runner::Resident { instance, .. } => *instance,
        };
        let (call_state, ending) = instance.apply(call_state, context, input);
        let overflowed = instance.overflowed();
        self.call_state = Some(call_state);
        Ok((ending, overflowed))
    }

    /// Undoes an input that the guest accepted, and drops the instance that may remember it. Only stored
    /// machines have such limits.
    fn undo(&mut self, code: HostCode) -> Outcome {
        self.call_state().rollback();
        if self.version >= ClusterVersion::FRESH_AFTER_UNDO {
            self.drop_instance();
        }
        Outcome::Host(code)
    }

    /// Undoes an input that the guest refused. If it made changes, the instance may have cached them.
    fn refuse(&mut self, outcome: Outcome) -> Outcome {
        if self.version >= ClusterVersion::ISOLATION && self.call_state().has_changes() {
            self.drop_instance();
        }
        self.call_state().rollback();
        outcome
    }

    /// The place of the instance that the inputs of a stored machine share.
    pub(super) fn shared_instance(&mut self) -> Option<&mut Option<Box<dyn Instance>>> {
        match &mut self.runner {
            Runner::Stored { instance, .. } => Some(instance),
            Runner::Resident { .. } => None,
        }
    }

    /// Lets the next input of a stored machine begin pristine.
    pub(super) fn drop_instance(&mut self) {
        // `calls` keeps counting: after a later trap, all inputs must run again one by one, as they do on a
        // replica that learns from the log to run them so.
        if let Runner::Stored { instance, .. } = &mut self.runner {
            *instance = None;
        }
    }

    /// Adds the writes of an input to the size of the machine's state, unless it is a command that exceeds
    /// the limit. Returns whether they were added.
    fn fits(&mut self, is_command: bool) -> Result<bool, Fault> {
        let (Some(size), Some(limit)) = (&mut self.size, self.settings.state_bytes_max) else {
            return Ok(true);
        };
        let call_state = self.call_state.as_mut().expect("the call state is back after every call");
        let bytes = size.after_input(call_state.host_rows().0)?;
        let is_growing = is_command && bytes > size.bytes;
        if is_growing && bytes > state_size::allowed(limit, call_state.has_put()) {
            return Ok(false);
        }
        size.bytes = bytes;
        Ok(true)
    }

    /// Ends the run at an input that ran out of fuel or stack. With a larger budget, a stored machine first
    /// checks that the input also does so in an instance of its own.
    fn overran(&self, offset: u32, overrun: Overrun) -> Result<Outcome, Abort> {
        if self.terms.budget_factor > 1 && matches!(self.runner, Runner::Stored { calls: 2.., .. }) {
            return Err(Abort::Again);
        }
        Err(Abort::Stop(BatchError::Overran { offset, overrun }))
    }

    /// Gives a resident machine's trap the same effects as skipping the input.
    fn undo_trap(&mut self, offset: u32, why: String) -> Result<Outcome, Abort> {
        self.call_state().rollback();
        self.guest_memory().map(|memory| memory.undo()).transpose()?;
        self.note_failed(offset, HostCode::Trapped);
        self.notes.push(Note::Ended(offset, why));
        Ok(Outcome::Host(HostCode::Trapped))
    }

    /// Rolls back an input that the host ended. The instance is dead.
    fn ended(&mut self, offset: u32, code: HostCode, why: String) -> Result<Outcome, Abort> {
        self.call_state().rollback();
        match &mut self.runner {
            Runner::Stored { calls: 2.., .. } => return Err(Abort::Again),
            // The first input ran alone in a fresh instance, so it is the faulty one. The others run as they
            // would in a second run.
            Runner::Stored { instance, one_by_one, .. } => (*instance, *one_by_one) = (None, true),
            Runner::Resident { .. } => return Err(Abort::Stop(BatchError::Died { offset, code, why })),
        }
        self.notes.push(Note::Ended(offset, why));
        Ok(Outcome::Host(code))
    }
}

//! Halts a machine that this node cannot continue, and resumes it: another attempt after a fault of this
//! computer or after a vote for its hash, or a snapshot that replaces the state.
//!
//! Promises: a halted machine skips entries, but its log keeps them until they are applied. A replica that
//! leads leaves the leadership to one that is not halted. A replica stays halted during an attempt.

use std::time::Duration;

use super::{Applier, ApplyError, Changed, CommittedEntry, Executor, halted_here, refuse};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Term};
use crate::machine::verdicts::Verdicts;
use crate::node::background;
use crate::node::replica::background_tasks::BackgroundTask;
use crate::node::replica::consistency_check::HashMismatch;
use crate::node::replica::context::NodeContext;
use crate::node::replica::halt_record::HaltRecord;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::read_tracker::Written;
use crate::node::replica::replay_source::ReplaySource;
use crate::node::replica::{HaltEnd, Replica};
use crate::raft::{Input, SnapshotHead};
use crate::storage::snapshot;
use crate::wasm::instance::take_fuel_used;
use crate::wasm::rules;

/// Bytes of log entries read at a time when a machine catches up.
const CATCH_UP_BYTES_MAX: usize = 8 << 20;

/// Pause before an entry is tried again after a fault. It doubles with each attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the pause doubles.
const RETRY_DOUBLINGS: u32 = 6;

impl Applier {
    /// Marks the state as unusable, also after a restart. `note` holds the reason.
    pub fn halt(&mut self, replica: &Replica, note: &HaltRecord, context: &NodeContext) -> Result<(), Fault> {
        let group = self.group;
        // The record comes first: a halt that a client has seen can be explained, and survives a crash. The
        // catalog gets none, because the node needs the catalog to recover.
        let recorded = match group {
            GroupId::CATALOG => Ok(()),
            _ => context.state.note_halted(group, &note.encode()),
        };
        replica.halt(&note.why, note.end());
        recorded?;
        if note.contradicted.is_some() {
            context.disputes.suspect(group);
        }
        for committed in self.stalled.drain(..) {
            self.passed_over = committed.entry.index;
            refuse(committed.waiters, &halted_here(&note.why));
        }
        self.verdicts = Verdicts::default();
        replica.backlog().note_pass(self.passed(), false);
        self.report_halted(true, context);
        Ok(())
    }

    /// Turns a halt over a difference into one that the next attempt ends. That attempt passes the hash
    /// checks in the skipped entries.
    pub fn overrule_halt(&mut self, replica: &Replica, context: &NodeContext) -> Result<(), Fault> {
        context.state.forget_halted(self.group)?;
        let last = self.passed();
        self.effect_history.overrule(&self.applied_state, last);
        replica.halt("its hash has won the vote, and it is about to run again", HaltEnd::Retry);
        Ok(())
    }

    /// Tells the Raft group whether this replica is halted, and has the node check who should lead.
    fn report_halted(&self, halted: bool, context: &NodeContext) {
        context.raft_loop.send(RaftRequest::Input(Input::Halted { group: self.group, halted }));
        context.roles_changed([self.group]);
    }

    /// Halts the machine at an entry that it cannot apply. The next start tries again, if `end` does not
    /// happen before.
    pub(super) fn stop_at(
        &mut self,
        replica: &Replica,
        committed: CommittedEntry,
        why: &str,
        end: HaltEnd,
        context: &NodeContext,
    ) {
        let (group, index) = (self.group, committed.entry.index);
        self.passed_over = index;
        if context.is_interrupted() {
            tracing::warn!(%group, %index, why, "not applied before shutdown; the next start applies it");
            replica.end(why);
            let why = "the node stopped before this command was applied; the next start applies it";
            return refuse(committed.waiters, &Error::Unknown(why.into()));
        }
        self.stop_until(replica, why, end, context);
        refuse(
            committed.waiters,
            &Error::Unknown(format!(
                "the machine halted on this node at this command, and other replicas may apply it: {why}"
            )),
        );
    }

    fn stop_until(&mut self, replica: &Replica, why: &str, end: HaltEnd, context: &NodeContext) {
        let (group, index) = (self.group, self.applied_state.index.next());
        tracing::error!(%group, %index, why, "the machine halts on this node");
        self.is_retrying = false;
        replica.halt(why, end);
        self.refuse_replacing(replica);
        self.report_halted(true, context);
        if let Some(fault) = context.state.failure() {
            context.fail(fault);
        } else if end == HaltEnd::Retry {
            let pause = RETRY_PAUSE * (1 << self.retries.min(RETRY_DOUBLINGS));
            self.retries += 1;
            context.background_tasks.submit(BackgroundTask::Resume(group, pause));
        }
    }

    /// Tries again to apply the entries that a fault of this computer left unapplied. If the fault persists,
    /// the machine stays halted.
    pub fn retry(&mut self, replica: &Replica, context: &NodeContext) {
        if !replica.awaits_retry() || !self.rebuild_instance(replica, context) {
            return;
        }
        self.is_retrying = true;
        let passed_over = self.passed_over;
        if let Err(why) = self.catch_up(replica, context) {
            // A snapshot that is about to be installed may have replaced the log.
            self.passed_over = passed_over;
            self.stop_until(replica, &why.to_string(), HaltEnd::Retry, context);
        }
        self.end_retry(replica, context);
        if replica.halted().is_none() {
            self.retries = 0;
            tracing::info!(group = %self.group, index = %self.applied_state.index, "the machine runs again");
        }
    }

    /// Resumes service if an attempt is in progress, and its fault has not recurred.
    fn end_retry(&mut self, replica: &Replica, context: &NodeContext) {
        if std::mem::take(&mut self.is_retrying) && replica.awaits_retry() {
            replica.serve_again();
            self.report_halted(false, context);
        }
    }

    /// Rebuilds a resident machine's instance, so that a replica without memory for it does not seem to run.
    /// Returns false if that has halted the machine.
    fn rebuild_instance(&mut self, replica: &Replica, context: &NodeContext) -> bool {
        let Executor::Resident(resident) = &mut self.executor else { return true };
        let rebuilt = resident.reload(&self.applied_state, &ReplaySource::of(context, self.group));
        replica.usage.lock().fuel += take_fuel_used();
        let (why, end) = match rebuilt.map_err(ApplyError::from) {
            Err(ApplyError::Fault(fault)) => (fault.to_string(), HaltEnd::Retry),
            Err(ApplyError::Halt(why)) => (why, HaltEnd::Snapshot),
            Err(ApplyError::Unrestorable(why)) => {
                (self.note_unrestorable(replica, &why, context), HaltEnd::Snapshot)
            }
            // The next batch fetches a missing module.
            _ => return true,
        };
        match context.is_interrupted() {
            true => replica.end(&why),
            false => self.stop_until(replica, &why, end, context),
        }
        false
    }

    /// Halts the machine because its state hash differs from the leader's.
    pub(super) fn halt_diverged(
        &mut self,
        replica: &Replica,
        committed: CommittedEntry,
        found: &HashMismatch,
        context: &NodeContext,
    ) {
        let (group, index, why) = (self.group, committed.entry.index, found.why.as_str());
        tracing::error!(%group, %index, why, "the machine halts on this node until it is reseeded");
        self.passed_over = index;
        if let Err(fault) = self.halt(replica, &HaltRecord::differs(found), context) {
            context.fail(fault);
        }
        context.background_tasks.submit(BackgroundTask::Explain(group));
        refuse(committed.waiters, &halted_here(why));
    }

    /// Replaces the state with a staged snapshot, then applies the entries that were skipped since.
    pub fn install(&mut self, replica: &Replica, snapshot: &SnapshotHead, context: &NodeContext) {
        let (group, index) = (self.group, snapshot.index);
        let begun_ns = context.clock.elapsed_ns();
        replica.backlog().install_ms = u64::MAX;
        if !replica.ended() {
            match self.try_install(replica, snapshot, context).and_then(|()| self.catch_up(replica, context))
            {
                Ok(()) => tracing::info!(%group, %index, "a snapshot was installed"),
                Err(why) => {
                    tracing::error!(%group, %index, %why, "cannot install a snapshot: the machine halts \
                        on this node");
                    let why_halted = format!("the snapshot at index {index} was not installed: {why}");
                    // A damaged replica stays so, and its repair goes on.
                    if !replica.is_damaged() {
                        replica.halt(&why_halted, HaltEnd::Snapshot);
                    }
                    self.report_halted(true, context);
                    if let Error::Fault(fault) = why {
                        context.fail(fault);
                    }
                }
            }
        }
        replica.backlog().install_ms = (context.clock.elapsed_ns() - begun_ns) / 1_000_000;
        context.incoming.lock().remove(&group);
    }

    fn try_install(
        &mut self,
        replica: &Replica,
        snapshot: &SnapshotHead,
        context: &NodeContext,
    ) -> Result<(), Error> {
        // A halt may have ended since the snapshot was accepted. The entries after it are then applied again.
        self.passed_over = self.passed();
        // The snapshot contains the effects of all waiting entries.
        replica.set_lacks(None);
        for committed in self.stalled.drain(..) {
            refuse(
                committed.waiters,
                &Error::Unknown("unknown outcome: a snapshot replaced the state".into()),
            );
        }
        self.verdicts = Verdicts::default();
        self.speculation = None;
        self.refuse_replacing(replica);
        replica.recent.forget();
        context.snapshots.activate_staged(self.group, snapshot.index)?;
        let read = context.snapshots.read(self.group, snapshot.index)?;
        rules::check(&read.header().engine)?;
        // On a low-priority thread: to check and write a gigabyte takes a core for seconds.
        let install = || snapshot::install(&context.state, read);
        self.applied_state = background::run_and_wait("snapshot install", install)??.head;
        match &mut self.executor {
            // The rows are the whole state.
            Executor::Stored(_) => context.snapshots.remove_all(self.group)?,
            Executor::Resident(_) => context.snapshots.remove_before(self.group, snapshot.index)?,
        }
        self.serve_new_state(replica, snapshot.term, context)
    }

    /// Ends a halt after any row may have changed. `term` is that of the state's last entry.
    pub(super) fn serve_new_state(
        &mut self,
        replica: &Replica,
        term: Term,
        context: &NodeContext,
    ) -> Result<(), Error> {
        self.effect_history.forget();
        if let Some(on_change) = &self.on_change {
            on_change(Changed::All)?;
        }
        replica.snapshot_findings.clear(replica);
        let runs = self.rebuild_instance(replica, context);
        replica.calls.skip_to(self.applied_state.index);
        // The state may include a rewind.
        replica.note_step(&self.applied_state, term, &context.clock);
        self.publish_at(replica, term, false, Written::Everything, context);
        if runs {
            replica.serve_again();
            context.raft_loop.send(RaftRequest::Input(Input::Halted { group: self.group, halted: false }));
        }
        replica.note_install();
        Ok(())
    }

    /// Applies the entries that were skipped while the machine was halted. The log has them, because it is
    /// never truncated beyond the state.
    pub(super) fn catch_up(&mut self, replica: &Replica, context: &NodeContext) -> Result<(), Error> {
        let to = std::mem::take(&mut self.passed_over);
        let mut at = self.applied_state.index;
        while at < to {
            let entries = context.log_reader.entries(self.group, at.next(), to.next(), CATCH_UP_BYTES_MAX)?;
            let lacks = || Fault::new(format!("the log of group {} lacks entry {}", self.group, at.next()));
            at = entries.last().ok_or_else(lacks)?.index;
            for entry in entries {
                let waiters = self.take_replacing(entry.index);
                self.apply_next(replica, CommittedEntry { entry, waiters }, context);
                self.end_retry(replica, context);
            }
        }
        Ok(())
    }
}

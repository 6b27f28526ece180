//! Snapshots resident machines, on a thread of its own: a guest may take a minute to write a snapshot, and
//! nothing else should wait for it.
//!
//! Promises: a snapshot takes effect only when it has been restored, and when the state is flushed up to it,
//! so that a restart never finds older rows; only then is the log truncated up to it. Saving and proving take
//! at most a quarter of a core for one machine. Nothing remains of a machine that was deleted while it was
//! saved.

use std::collections::HashMap;
use std::sync::Arc;

use super::checkpoint::checkpoint_changed;
use super::periodic::PeriodicThread;
use crate::entry::Membership;
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index};
use crate::machine::resident::{History, Replayed, Resident, RoundTrip};
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::{Machine, OpenMachine, QueryExecutor, ResidentQueries};
use crate::node::replica::registry::Registry;
use crate::node::replica::replay_cost::ReplayCost;
use crate::node::replica::replay_source::{ReplaySource, read_saved};
use crate::node::replica::snapshot_findings::{Finding, way_out};
use crate::node::replica::snapshot_trial::{self, Flaw, TrialError};
use crate::node::replica::{ReadState, Replica};
use crate::storage::snapshot::{Header, Kind, SealedSnapshot};

/// A snapshot is due once a replay would cost this much fuel, which takes about a second.
const REPLAY_FUEL: u64 = 2_000_000_000;
/// A replay may cost this much more for each byte of the last snapshot, so that large states are written
/// seldom.
const FUEL_PER_SAVED_BYTE: u64 = 50;
/// After an attempt, a machine waits for this multiple of the time that saving and proving took.
const REST_FACTOR: u64 = 3;
/// A failed attempt is followed by a replay of the whole log since the last snapshot, so it rests longer.
const REST_FACTOR_AFTER_FAILURE: u64 = 10;
/// A machine whose snapshot has failed is asked again after this time, also if it has not changed:
/// a busy computer may have made the guest run out of time.
const RETRY_MS: u64 = 60_000;
/// Bytes of entries that are read at a time to measure a log.
const MEASURE_BYTES: usize = 8 << 20;

/// Starts the thread. A resident machine is saved at least every `entries` log entries.
pub fn start(
    entries: u64,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
) -> Result<PeriodicThread, Fault> {
    let mut snapshotter = Snapshotter { entries, context: context.clone(), registry, tried: HashMap::new() };
    PeriodicThread::start("snapshotter", context, move |_| snapshotter.round())
}

struct Snapshotter {
    entries: u64,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    tried: HashMap<GroupId, SaveAttempt>,
}

/// The last time that this thread asked a machine to save. The times are monotonic.
#[derive(Clone, Copy, Default)]
struct SaveAttempt {
    index: Index,
    module: Option<Digest>,
    cost: ReplayCost,
    ended_ms: u64,
    rest_until_ms: u64,
    /// The size of the last snapshot.
    saved_bytes: u64,
    /// While snapshots fail: the log since the last one that counts.
    log: Option<MeasuredLog>,
}

#[derive(Clone, Copy)]
struct MeasuredLog {
    after: Index,
    up_to: Index,
    bytes: u64,
}

impl Snapshotter {
    fn round(&mut self) -> Result<(), Fault> {
        self.tried.retain(|group, _| self.registry.replica_of(*group).is_some());
        self.registry.resident().iter().try_for_each(|machine| self.save_if_due(machine))
    }

    fn is_due(&self, replica: &Replica, resident: &ResidentQueries, last: &SaveAttempt) -> bool {
        let applied = replica.read_state().applied;
        let now_ms = self.context.clock.now().monotonic_ms;
        let has_failed = replica.usage.lock().has_failed_save;
        if has_failed && applied.module != last.module {
            return true;
        }
        let entries = applied.index.0.saturating_sub(last.index.max(resident.saved()).0);
        let cost = ReplayCost::of(replica).since(last.cost.max(*resident.cost_at_save.lock()));
        let is_long =
            entries >= self.entries || cost.fuel() >= REPLAY_FUEL + FUEL_PER_SAVED_BYTE * last.saved_bytes;
        let is_retry = has_failed && now_ms >= last.ended_ms + RETRY_MS;
        (entries > 0 && is_long || is_retry) && now_ms >= last.rest_until_ms
    }

    /// Saves a resident machine if a replay since its last snapshot would take long.
    fn save_if_due(&mut self, machine: &Machine) -> Result<(), Fault> {
        let Ok(parts) = machine.serving() else { return Ok(()) };
        let QueryExecutor::Resident(resident) = &parts.queries else { return Ok(()) };
        let (replica, group) = (&*parts.replica, parts.replica.group);
        let mut last = *self.tried.entry(group).or_insert_with(|| {
            try_unproved(&self.context, replica, resident);
            SaveAttempt::default()
        });
        if replica.usage.lock().has_failed_save {
            last.log = Some(self.limit_log(replica, resident, last.log));
            self.tried.insert(group, last);
        }
        if !self.is_due(replica, resident, &last) {
            return Ok(());
        }
        let (applied, cost) = (replica.read_state().applied, ReplayCost::of(replica));
        let mut begun_ms = self.context.clock.now().monotonic_ms;
        let saved = save_timed(&self.context, &self.registry, parts, resident, &mut begun_ms);
        let ended_ms = self.context.clock.now().monotonic_ms;
        let factor = if saved.is_ok() { REST_FACTOR } else { REST_FACTOR_AFTER_FAILURE };
        let attempt = SaveAttempt {
            index: applied.index,
            module: applied.module,
            cost,
            ended_ms,
            rest_until_ms: ended_ms + factor * (ended_ms - begun_ms),
            saved_bytes: self.context.snapshots.file_bytes(group, resident.saved()),
            log: last.log,
        };
        self.tried.insert(group, attempt);
        match saved {
            Ok(_) => Ok(()),
            // The previous snapshot stays, and the log after it.
            Err(Error::Fault(_)) if self.context.is_interrupted() => Ok(()),
            // The machine was deleted meanwhile, and its log with it: the failed read says nothing about the
            // disk.
            Err(Error::Fault(_)) if parts.replica.halted().is_some() => Ok(()),
            Err(Error::Fault(fault)) => {
                // A new snapshot is built from the last one. The node's healing takes over from here.
                let Err(Error::Damaged(problem)) = self.context.snapshots.verify_latest(group) else {
                    return Err(fault);
                };
                self.context.damage.lock().note_snapshot(group, problem);
                Ok(())
            }
            // It is among the replica's findings.
            Err(Error::Guest(_)) => Ok(()),
            Err(why) => {
                let name = &machine.record.name;
                tracing::warn!(machine = name, %why, "cannot save the machine now");
                Ok(())
            }
        }
    }

    /// Has a machine without snapshots refuse commands once its log is larger than the disk's free space. The
    /// other half of that space remains for the other machines, and for the snapshot of a corrected module.
    fn limit_log(
        &self,
        replica: &Replica,
        resident: &ResidentQueries,
        known: Option<MeasuredLog>,
    ) -> MeasuredLog {
        let after = resident.saved();
        let last = replica.read_state().applied.index;
        let mut log =
            known.filter(|log| log.after == after).unwrap_or(MeasuredLog { after, up_to: after, bytes: 0 });
        while log.up_to < last {
            let read =
                self.context.log_reader.entries(replica.group, log.up_to.next(), last.next(), MEASURE_BYTES);
            // The next replay reports a log that cannot be read.
            let entries = read.unwrap_or_default();
            log.up_to = entries.last().map_or(last, |entry| entry.index);
            log.bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        }
        let is_too_long = self.context.state.free_bytes().is_some_and(|free| log.bytes > free);
        replica.snapshot_findings.set_log_too_long(is_too_long);
        log
    }
}

/// Saves a resident machine, unless its last snapshot is up to date, and truncates its log. Returns the index
/// of the snapshot. Blocks for as long as the guest takes.
///
/// # Errors
/// `Guest` if the snapshot does not count. The former one and the log after it stay.
pub(in crate::node) fn save(
    context: &NodeContext,
    registry: &Registry,
    parts: &OpenMachine,
    resident: &ResidentQueries,
) -> Result<Index, Error> {
    save_timed(context, registry, parts, resident, &mut 0)
}

/// Sets `begun_ms` to the time at which the replay has ended, and the guest has begun to save.
fn save_timed(
    context: &NodeContext,
    registry: &Registry,
    parts: &OpenMachine,
    resident: &ResidentQueries,
    begun_ms: &mut u64,
) -> Result<Index, Error> {
    let _one_at_a_time = resident.saving();
    let installs = parts.replica.installs();
    let (group, read_state) = (parts.replica.group, parts.replica.read_state());
    let index = read_state.applied.index;
    let replica = &*parts.replica;
    if resident.saved() >= index && !replica.usage.lock().has_failed_save {
        return Ok(resident.saved());
    }
    let history = ReplaySource::of(context, group);
    if history.stand_ins()?.keys().any(|entry| *entry > index) {
        return Err(Error::Unavailable("a corrected module is taking over: try again".into()));
    }
    let cost = ReplayCost::of(replica);
    let mut executor = resident.executor();
    let written = snapshot_trial::reach(&mut executor, &read_state.applied, &history).and_then(|at| {
        *begun_ms = context.clock.now().monotonic_ms;
        write_and_prove(&mut executor, at, header(replica, resident, &read_state), context)
    });
    replica.check_not_replaced(&installs, context)?;
    let (pending, round_trip) = match written {
        Ok(proved) => proved,
        Err(TrialError::Host(why)) => return Err(why),
        Err(TrialError::Guest(flaw)) => return Err(report(flaw, replica, &read_state, context)),
    };
    // The state is flushed first, so that a restart that finds the snapshot finds no older rows.
    checkpoint_changed(context, registry)?;
    pending.adopt()?;
    // A deleted machine leaves the registry before its data is deleted. So either this check notices that, or
    // the deletion that follows finds the new snapshot too.
    if registry.replica_of(group).is_none() {
        context.snapshots.remove_all(group)?;
        return Err(Error::NotFound("the machine was deleted".into()));
    }
    // Waits until the applier is free: it may be restoring the previous snapshot, and needs the log after it.
    let applier = parts.replica.applier();
    resident.set_saved(index);
    *resident.cost_at_save.lock() = cost;
    context.snapshots.remove_before(group, index)?;
    // A machine that is being deleted is halted first, and its rows are deleted once its applier is free.
    if parts.replica.halted().is_none() {
        applier.forget_settled(index, context)?;
    }
    drop(applier);
    match round_trip.warning() {
        Some(warning) => {
            replica.snapshot_findings.note(replica, &read_state.applied, Finding::Oddity(warning), context)
        }
        None => replica.snapshot_findings.clear(replica),
    }
    context.truncate_log(group, index);
    Ok(index)
}

/// Reports a snapshot of an earlier release that does not give the machine's state, before a call needs it.
fn try_unproved(context: &NodeContext, replica: &Replica, resident: &ResidentQueries) {
    let _no_save_meanwhile = resident.saving();
    let history = ReplaySource::of(context, replica.group);
    if resident.saved() == Index(0) || !history.is_unproved(resident.saved()) {
        return;
    }
    let installs = replica.installs();
    let read_state = replica.read_state();
    let reached = snapshot_trial::reach(&mut resident.executor(), &read_state.applied, &history);
    if let Err(TrialError::Guest(flaw)) = reached
        && replica.check_not_replaced(&installs, context).is_ok()
    {
        report(flaw, replica, &read_state, context);
    }
}

fn header(replica: &Replica, resident: &ResidentQueries, read_state: &ReadState) -> Header {
    Header {
        group: replica.group,
        kind: Kind::Resident,
        head: read_state.applied,
        term: read_state.term,
        // The membership is added when the snapshot is sent: it may have changed by then.
        membership: Membership::default(),
        engine: resident.rules.clone(),
    }
}

/// Writes the image and the saved bytes of an instance to a file, and restores the bytes from there.
fn write_and_prove(
    executor: &mut Resident,
    mut at: Replayed,
    header: Header,
    context: &NodeContext,
) -> Result<(SealedSnapshot, RoundTrip), TrialError> {
    let mut writer = context.snapshots.create_proved(&header)?;
    executor.write_rows(&mut at, &mut |table, key, value| writer.put(table, key, value))?;
    let probes = snapshot_trial::save(executor, at, Box::new(writer.guest()))?;
    let sealed = writer.seal()?;
    let round_trip = snapshot_trial::prove(executor, read_saved(sealed.read())?, &probes)?;
    Ok((sealed, round_trip))
}

/// Records why a snapshot does not count, and returns the error for the caller that wanted it.
fn report(flaw: Flaw, replica: &Replica, read_state: &ReadState, context: &NodeContext) -> Error {
    let remedy = way_out(replica.calls.machine());
    let error = Error::Guest(format!("the machine cannot be saved ({remedy}): {flaw}"));
    let finding = match flaw {
        Flaw::Unrestorable(why) => Finding::Unrestorable(why),
        flaw => Finding::Failure(flaw.to_string()),
    };
    replica.snapshot_findings.note(replica, &read_state.applied, finding, context);
    error
}

//! Finds a snapshot from which the log leads to the present state of a resident machine that cannot be saved.
//!
//! That is its last snapshot. A machine without one is saved as it was right after its creation, when its
//! state was smallest. Promises: a fresh instance has restored the result, replayed the log, and reached the
//! machine's hash.

use std::collections::BTreeMap;
use std::io::{Cursor, Write};

use bytes::Bytes;

use super::Backups;
use super::export::{Producer, not_copied};
use crate::backup::rows::{self, END_OF_ROWS};
use crate::error::{Error, Fault};
use crate::id::Index;
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::failed_inputs::FailedInputs;
use crate::machine::resident::image::Image;
use crate::machine::resident::{Halt, History, Replacement, Resident, Saved, Sink};
use crate::machine::view::MemoryView;
use crate::node::replica::machine::{Machine, QueryExecutor, halt_error};
use crate::node::replica::replay_source::ReplaySource;

/// A snapshot that is ready to be copied.
pub(super) struct LastGood {
    pub applied_state: AppliedState,
    /// The applied state to which the log leads from it.
    pub present: AppliedState,
    pub producer: Producer,
}

impl Backups {
    /// Finds the snapshot, and holds the log after it for an `archiver`. Blocks for a whole replay.
    pub(super) fn last_good(&self, machine: &Machine, archiver: Option<u64>) -> Result<LastGood, Error> {
        let open = machine.serving()?;
        let QueryExecutor::Resident(queries) = &open.queries else {
            return Err(Error::Invalid(format!("{:?} is no resident machine", machine.record.name)));
        };
        let _no_save_meanwhile = queries.saving();
        let group = open.replica.group;
        let present = open.replica.read_state().applied;
        let log = ReplaySource::of(&self.context, group);
        let mut resident = Resident::new(Box::new(open.components.clone()));
        let (applied_state, producer) = if let Some(saved) = self.context.snapshots.latest(group)? {
            prove(&mut resident, &log, &present).map_err(unusable("Its last snapshot"))?;
            self.saved_state(group, saved)?
        } else {
            let first = FirstState::save(&mut resident, log, present.index)
                .and_then(|first| prove(&mut resident, &first, &present).map(|()| first))
                .map_err(unusable("Its state after its creation"))?;
            (first.applied_state, first.producer())
        };
        if let Some(archiver) = archiver {
            self.context.log_holds.begin(group, archiver, applied_state.index);
        }
        Ok(LastGood { applied_state, present, producer })
    }
}

/// Fails unless the snapshot of a history counts, and its log leads to `present`.
fn prove(resident: &mut Resident, history: &dyn History, present: &AppliedState) -> Result<(), Halt> {
    if let Some(loss) = resident.round_trip(history)?.loss() {
        return Err(Halt::CannotRestore(loss));
    }
    resident.reach(present, history).map(drop)
}

fn unusable(snapshot: &str) -> impl Fn(Halt) -> Error {
    move |halt| match halt {
        Halt::CannotSave(why) | Halt::CannotRestore(why) => {
            Error::Guest(format!("{snapshot} is no substitute: {why}"))
        }
        halt => halt_error(halt),
    }
}

/// A snapshot of a machine right after its creation, with the log that follows.
struct FirstState<'a> {
    applied_state: AppliedState,
    rows: MemoryView,
    state: Bytes,
    log: ReplaySource<'a>,
}

impl<'a> FirstState<'a> {
    /// Replays a log without a snapshot until the machine is created, which is by `last` at the latest.
    fn save(resident: &mut Resident, log: ReplaySource<'a>, last: Index) -> Result<FirstState<'a>, Halt> {
        let mut applied_state = AppliedState::default();
        for index in 1..=last.0 {
            (_, applied_state, _) = resident.rebuild(&log, Index(index))?;
            if applied_state.module.is_some() {
                break;
            }
        }
        let replayed = resident.reach(&applied_state, &log)?;
        let rows = replayed.rows().clone();
        let sink = Sink::default();
        resident.save(replayed, Box::new(sink.clone()))?;
        Ok(FirstState { applied_state, rows, state: sink.take(), log })
    }

    fn producer(self) -> Producer {
        let FirstState { rows, state, .. } = self;
        Box::new(move |out: &mut dyn Write| {
            for (table, key, value) in rows.rows() {
                rows::write(out, table, key, value).map_err(not_copied)?;
            }
            Ok(out.write_all(&[END_OF_ROWS]).and_then(|()| out.write_all(&state)).map_err(not_copied)?)
        })
    }
}

impl History for FirstState<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        let state = Box::new(Cursor::new(self.state.clone()));
        Ok(Some(Saved { head: self.applied_state, rows: self.rows.clone(), state, image: Image::default() }))
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        self.log.batches(after, up_to)
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        self.log.settled(after)
    }

    fn page(&self, after: Index, up_to: Index) -> Result<(Vec<(Index, Batch)>, Index), Fault> {
        self.log.page(after, up_to)
    }

    fn stand_ins(&self) -> Result<BTreeMap<Index, Replacement>, Fault> {
        self.log.stand_ins()
    }
}

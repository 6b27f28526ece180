//! A stored or resident machine on one simulated node, with the scripted guest.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Fault;
use crate::id::{Digest, Index};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::failed_inputs::{self, FailedInputs};
use crate::machine::guest::World;
use crate::machine::outcome::OutcomeAt;
use crate::machine::resident::image::Image;
use crate::machine::resident::{History, Reader, Resident, Saved, Sink};
use crate::machine::scripted_guest::{Memory, ScriptedGuest, text_of};
use crate::machine::stored::Stored;
use crate::machine::view::{MemoryView, Table};
use crate::node::simulation::bug::Mistake;

/// The committed batches.
pub(super) type Log = BTreeMap<Index, Batch>;

/// All of a machine that survives a crash, apart from its log and its snapshot.
#[derive(Clone)]
pub(super) struct State {
    pub applied: AppliedState,
    pub rows: Arc<MemoryView>,
}

impl State {
    /// A machine that counts as created before the first entry.
    pub fn created() -> State {
        let applied = AppliedState { module: Some(Digest([7; 32])), ..AppliedState::default() };
        State { applied, rows: Arc::default() }
    }
}

/// The snapshot, the log and the present rows from which a resident instance is rebuilt.
struct Source<'a>(&'a (State, Bytes), &'a Log, &'a MemoryView);

impl History for Source<'_> {
    fn saved(&self) -> Result<Option<Saved>, Fault> {
        let (State { applied, rows }, memory) = self.0;
        let state = Box::new(Cursor::new(memory.clone()));
        Ok(Some(Saved { head: *applied, rows: MemoryView::clone(rows), state, image: Image::default() }))
    }

    fn batches(&self, after: Index, up_to: Index) -> Result<Vec<(Index, Batch)>, Fault> {
        let batches = self.1.range(after.next()..).take_while(|(index, _)| **index <= up_to);
        Ok(batches.map(|(index, batch)| (*index, batch.clone())).collect())
    }

    fn settled(&self, after: Index) -> Result<BTreeMap<Index, FailedInputs>, Fault> {
        failed_inputs::read(self.2, after)
    }
}

pub(super) struct SimulatedReplica {
    pub state: State,
    guest: ScriptedGuest,
    /// For a resident machine.
    resident: Option<Resident>,
    snapshot: (State, Bytes),
}

impl SimulatedReplica {
    /// A replica in this state. A resident one gets a snapshot, for which the whole log is replayed.
    pub fn start(world: World, state: State, log: &Log) -> SimulatedReplica {
        let (guest, mut snapshot) = (ScriptedGuest::default(), (State::created(), Bytes::new()));
        let resident = (world == World::Resident).then(|| Resident::new(Box::new(guest.clone())));
        if resident.is_some() {
            let (sink, mut rows) = (Sink::default(), Arc::default());
            let source = Source(&snapshot, log, &state.rows);
            let saved =
                Reader::new(Box::new(guest.clone())).save(&source, state.applied.index, |_, host_rows| {
                    rows = Arc::new(host_rows.clone());
                    Ok(Box::new(sink.clone()))
                });
            snapshot = (State { applied: saved.expect("the guest saves"), rows }, sink.take());
        }
        SimulatedReplica { state, guest, resident, snapshot }
    }

    pub fn apply(&mut self, index: Index, log: &Log, mistake: Option<Mistake>) -> Vec<OutcomeAt> {
        let (State { applied, rows }, batch) = (&mut self.state, &log[&index]);
        let effects = match &mut self.resident {
            Some(resident) => {
                resident.apply(applied, index, batch, rows.clone(), &Source(&self.snapshot, log, rows))
            }
            None => Stored::new(Box::new(self.guest.clone())).apply(applied, index, batch, rows.clone()),
        };
        let effects = effects.expect("the machine goes on");
        *applied = effects.head;
        for write in effects.writes {
            let is_lost = match mistake {
                Some(Mistake::LoseUndoRows) => write.key.starts_with(b"Vu") && write.key.ends_with(b"k3"),
                Some(Mistake::LoseKeptMemory) => write.key.starts_with(b"Vm"),
                _ => false,
            };
            if write.table != Table::Events && !is_lost {
                Arc::make_mut(rows).put(write.table, write.key, write.value);
            }
        }
        effects.outcomes
    }

    /// The guest's keys and values.
    pub fn data(&self) -> Memory {
        if self.resident.is_some() {
            return self.guest.memory.lock().expect("no thread panics with the memory").clone();
        }
        let rows = self.state.rows.rows().filter(|(table, ..)| *table == Table::Store);
        rows.map(|(_, key, value)| (text_of(key), text_of(value))).collect()
    }
}

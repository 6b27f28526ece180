//! Lets a node build the indexes of the next module while the present one serves. From cluster version 10 on.
//!
//! The node computes the entries beside the log, and proposes them in steps. The machine knows no types. It
//! writes the entries, and lists the rows that change meanwhile, so that the node can index them again. The
//! module changes only while that list is empty.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::decode;
use crate::error::Fault;
use crate::machine::apply::{BatchRun, done};
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::overlay::Overlay;
use crate::machine::prefixes;
use crate::machine::view::{Direction, Span, Table};

/// A build is abandoned after this time without a step.
const IDLE_MS_MAX: u64 = 10 * 60 * 1_000;
/// The most leftover rows that one step deletes, and the most bytes of their keys.
const SWEPT_ROWS_MAX: usize = 100;
const SWEPT_BYTES_MAX: usize = 1 << 20;

/// A write to the guest's store; without a value, a deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoreWrite {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
}

/// The rows whose changes a build follows.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowedRows {
    #[prost(bytes = "vec", tag = "1")]
    pub prefix: Vec<u8>,
    /// The change of their number since the build began.
    #[prost(sint64, tag = "2")]
    pub growth: i64,
}

/// A build in progress.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IndexBuild {
    /// The digest of the module that runs.
    #[prost(bytes = "vec", tag = "1")]
    pub present: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    pub followed: Vec<FollowedRows>,
    /// The prefixes of the entries that only the next module has.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub added: Vec<Vec<u8>>,
    /// Those that only the present module has.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub removed: Vec<Vec<u8>>,
    /// The node's own record, from which another leader can go on.
    #[prost(bytes = "bytes", tag = "5")]
    pub progress: Bytes,
    /// The index at which it began. The machine fills in this field and the following.
    #[prost(uint64, tag = "6")]
    pub id: u64,
    /// The index of its last step.
    #[prost(uint64, tag = "7")]
    pub last_step: u64,
    #[prost(uint64, tag = "8")]
    pub until_ms: u64,
    /// The length of the list of changed rows.
    #[prost(uint64, tag = "9")]
    pub changed_rows: u64,
    /// The writes that come with the change of module. Empty until all rows were visited.
    #[prost(message, repeated, tag = "10")]
    pub completion: Vec<StoreWrite>,
}

impl IndexBuild {
    /// The key in `Table::Leases` that lists a changed row.
    pub fn change_key(&self, key: &[u8]) -> Vec<u8> {
        [prefixes::BUILD_CHANGE, &self.id.to_be_bytes(), key].concat()
    }

    /// Reads the value under such a key: the row before its change, if it existed.
    pub fn former_row(listed: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(decode::<StoreWrite>(Some(listed))?.value)
    }

    pub fn is_complete(&self) -> bool {
        self.changed_rows == 0 && !self.completion.is_empty()
    }
}

/// Takes a row off the list of changed rows, with the writes for its value, unless it has changed again.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CatchUp {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    writes: Vec<StoreWrite>,
}

impl CatchUp {
    pub fn new(key: Vec<u8>, row: Option<&[u8]>, writes: Vec<StoreWrite>) -> CatchUp {
        CatchUp { key, hash: hash_of(row), writes }
    }
}

fn hash_of(row: Option<&[u8]>) -> Vec<u8> {
    row.map(|row| blake3::hash(row).as_bytes().to_vec()).unwrap_or_default()
}

/// One step of a build. The outcome is `Invalid` if another step came in between.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BuildStep {
    #[prost(uint64, tag = "1")]
    pub last_step: u64,
    #[prost(message, repeated, tag = "2")]
    pub writes: Vec<StoreWrite>,
    #[prost(message, repeated, tag = "3")]
    pub catch_ups: Vec<CatchUp>,
    #[prost(bytes = "bytes", tag = "4")]
    pub progress: Bytes,
    #[prost(message, repeated, tag = "5")]
    pub completion: Vec<StoreWrite>,
}

/// Rows that wait for their deletion.
#[derive(Clone, PartialEq, Eq, Message)]
struct Leftover {
    /// Whether they are the entries of an index, or else a list of changed rows.
    #[prost(bool, tag = "1")]
    is_index: bool,
    #[prost(bytes = "vec", tag = "2")]
    prefix: Vec<u8>,
    /// All keys before this one are deleted.
    #[prost(bytes = "vec", tag = "3")]
    next: Vec<u8>,
}

/// A machine's build, and the remains of earlier ones.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct IndexWork {
    #[prost(message, optional, tag = "1")]
    pub build: Option<IndexBuild>,
    #[prost(message, repeated, tag = "2")]
    leftovers: Vec<Leftover>,
}

impl IndexWork {
    /// The prefixes of the entries that are being deleted.
    pub fn swept_prefixes(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.leftovers.iter().filter(|rows| rows.is_index).map(|rows| &rows.prefix)
    }

    /// The time from which the leader must propose a step.
    pub(super) fn next_step_ms(&self) -> Option<u64> {
        if self.leftovers.is_empty() { self.build.as_ref().map(|build| build.until_ms) } else { Some(0) }
    }

    /// Has the entries with these prefixes deleted, before all others.
    pub(super) fn discard(&mut self, prefixes: &[Vec<u8>]) {
        self.leftovers.retain(|rows| !prefixes.contains(&rows.prefix));
        let of = |prefix: &Vec<u8>| Leftover { is_index: true, prefix: prefix.clone(), next: prefix.clone() };
        self.leftovers.extend(prefixes.iter().map(of));
    }

    pub(super) fn abandon_if(&mut self, condition: impl FnOnce(&mut IndexBuild) -> bool) {
        if let Some(build) = self.build.take_if(condition) {
            let prefix = build.change_key(&[]);
            self.leftovers.push(Leftover { is_index: false, next: prefix.clone(), prefix });
            self.discard(&build.added);
        }
    }

    /// Follows a change of the module without a build. The new module may use any of the entries that wait
    /// for their deletion. Those that it does not use only take space.
    pub(super) fn forget_entries(&mut self) {
        self.abandon_if(|_| true);
        self.leftovers.retain(|rows| !rows.is_index);
    }

    /// Adds the rows that a batch has written to the list of changed rows.
    pub(super) fn list_changes(&mut self, overlay: &mut Overlay) -> Result<(), Fault> {
        let Some(build) = &mut self.build else { return Ok(()) };
        let mut listed = Vec::new();
        for (key, row) in overlay.written(Table::Store) {
            let Some(rows) = build.followed.iter_mut().find(|rows| key.starts_with(&rows.prefix)) else {
                continue;
            };
            let former = overlay.base().get(Table::Store, key)?.map(Bytes::from);
            rows.growth += i64::from(row.is_some()) - i64::from(former.is_some());
            if overlay.get(Table::Leases, &build.change_key(key))?.is_none() {
                listed.push((build.change_key(key), StoreWrite { key: Vec::new(), value: former }));
            }
        }
        build.changed_rows += listed.len() as u64;
        for (key, former) in listed {
            overlay.put(Table::Leases, key, Some(former.encode_to_vec().into()));
        }
        Ok(())
    }
}

impl BatchRun<'_> {
    /// Applies [`VersionAct::BeginBuild`](super::VersionAct::BeginBuild).
    pub(super) fn begin_build(&mut self, build: &IndexBuild) -> Outcome {
        if !self.is_alone || self.is_resident() || self.module.is_none_or(|module| build.present != module.0)
        {
            return Outcome::Host(HostCode::Invalid);
        }
        let (id, until_ms) = (self.index.0, self.time_ms.saturating_add(IDLE_MS_MAX));
        let work = self.safeguards.indexes.get_or_insert_default();
        work.abandon_if(|_| true);
        work.discard(&build.added);
        work.build = Some(IndexBuild { id, last_step: id, until_ms, ..build.clone() });
        done()
    }

    /// Applies [`VersionAct::Build`](super::VersionAct::Build).
    pub(super) fn continue_build(&mut self, step: &BuildStep) -> Result<Outcome, Fault> {
        let build =
            self.safeguards.build().filter(|build| self.is_alone && build.last_step == step.last_step);
        let Some(mut build) = build.cloned() else { return Ok(Outcome::Host(HostCode::Invalid)) };
        let (overlay, mut due) = (self.host_rows().0, Vec::new());
        for catch_up in &step.catch_ups {
            if hash_of(overlay.get(Table::Store, &catch_up.key)?.as_deref()) == catch_up.hash {
                due.push(catch_up);
            }
        }
        if !self.write_store(step.writes.iter().chain(due.iter().flat_map(|row| &row.writes)), true)? {
            return Ok(Outcome::Host(HostCode::StateFull));
        }
        for catch_up in due {
            let (overlay, key) = (self.host_rows().0, build.change_key(&catch_up.key));
            if overlay.get(Table::Leases, &key)?.is_some() {
                overlay.put(Table::Leases, key, None);
                build.changed_rows -= 1;
            }
        }
        (build.last_step, build.until_ms) = (self.index.0, self.time_ms.saturating_add(IDLE_MS_MAX));
        (build.progress, build.completion) = (step.progress.clone(), step.completion.clone());
        self.safeguards.indexes.get_or_insert_default().build = Some(build);
        Ok(done())
    }

    /// Changes the module after the last writes of the build `id`, and undoes those if the change fails.
    pub(super) fn switch_with_build<E: From<Fault>>(
        &mut self,
        id: u64,
        switch: impl FnOnce(&mut Self) -> Result<Outcome, E>,
    ) -> Result<Outcome, E> {
        let Some(build) = self.safeguards.build().filter(|build| build.id == id).cloned() else {
            return switch(self);
        };
        let (mut work, mut former) = (self.safeguards.indexes.take().unwrap_or_default(), Vec::new());
        for StoreWrite { key, .. } in &build.completion {
            former.push(StoreWrite { key: key.clone(), value: self.host_rows().0.get(Table::Store, key)? });
        }
        self.write_store(&build.completion, false)?;
        let outcome = switch(self)?;
        work.build = None;
        if let Outcome::Ok(_) = outcome {
            if let Some(kept) = self.safeguards.kept.as_mut().filter(|kept| kept.index == self.index.0) {
                kept.foreign_entries = work.swept_prefixes().cloned().chain(build.added).collect();
            }
            work.discard(&build.removed);
        } else {
            self.write_store(&former, false)?;
            work.discard(&build.added);
        }
        self.safeguards.indexes = Some(work);
        Ok(outcome)
    }

    /// Deletes the next leftover rows.
    pub(super) fn sweep_leftovers(&mut self) -> Result<(), Fault> {
        let Some(rows) = self.safeguards.indexes.as_mut().and_then(|work| work.leftovers.pop()) else {
            return Ok(());
        };
        let table = if rows.is_index { Table::Store } else { Table::Leases };
        let (mut deleted, mut bytes, mut next) = (Vec::new(), 0, None);
        let span = Span { start: &rows.next, end: None };
        self.host_rows().0.scan(table, span, Direction::Forward, &mut |key, _| {
            if !key.starts_with(&rows.prefix) || deleted.len() == SWEPT_ROWS_MAX || bytes >= SWEPT_BYTES_MAX {
                next = key.starts_with(&rows.prefix).then(|| key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += key.len();
            deleted.push(StoreWrite { key: key.to_vec(), value: None });
            ControlFlow::Continue(())
        })?;
        if rows.is_index {
            self.write_store(&deleted, false)?;
        } else {
            deleted.into_iter().for_each(|row| self.host_rows().0.put(table, row.key, None));
        }
        let work = self.safeguards.indexes.get_or_insert_default();
        work.leftovers.extend(next.map(|next| Leftover { next, ..rows }));
        Ok(())
    }
}

//! The rows of an outbox. They are in `Table::Leases`, which snapshots of resident machines include. A
//! machine that has never used its outbox has none.
//!
//! | row | meaning |
//! | --- | --- |
//! | `Oh` | the [`Summary`] |
//! | `Oe` id | an entry that waits |
//! | `Of` id | an entry that has failed |
//! | `Oq` lane time id | the place of a waiting entry in its lane, and of a request among the deadlines |
//!
//! Numbers are big-endian, and a lane is a letter, a name and a zero. No entry is queued for a time before
//! the log's clock. So a reader that has found a lane empty up to some time can begin there from then on, and
//! need not skip the deleted rows before it. Applying a batch never scans.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::entry::{Entry, Kind, Lane};
use crate::error::{Fault, REPAIR};
use crate::id::ClusterVersion;
use crate::machine::overlay::{Overlay, Write};
use crate::machine::prefixes::{self, rows_of};
use crate::machine::view::{Direction, MemoryView, Span, Table, View};

const SUMMARY_KEY: &[u8] = prefixes::OUTBOX_SUMMARY;
const WAITING: &[u8] = prefixes::OUTBOX_WAITING;
const FAILED: &[u8] = prefixes::OUTBOX_FAILED;
const QUEUED: &[u8] = prefixes::OUTBOX_PLACE;
/// The waiting and the failed entries.
pub(in crate::machine) const ENTRY_ROWS: Span = rows_of!(WAITING, FAILED);

/// The counters of an outbox.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Summary {
    /// The log time of its first use. Receivers tell machines of the same name apart by it.
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    #[prost(uint64, tag = "2")]
    pub last_id: u64,
    /// The bytes that all entries count.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// Timers and replies that wait.
    #[prost(uint64, tag = "4")]
    pub timers: u64,
    /// Messages that wait.
    #[prost(uint64, tag = "5")]
    pub messages: u64,
    /// Webhooks that wait.
    #[prost(uint64, tag = "6")]
    pub webhooks: u64,
    /// The waiting entries whose last attempt failed.
    #[prost(uint64, tag = "7")]
    pub retrying: u64,
    #[prost(uint64, tag = "8")]
    pub failed: u64,
    /// Whether no timer fires and nothing is delivered.
    #[prost(bool, tag = "9")]
    pub is_paused: bool,
    /// The id to which the last fork has skipped. From cluster version 9 on.
    #[prost(uint64, tag = "10")]
    pub fork_id: u64,
    /// The last id that an entry had before that fork.
    #[prost(uint64, tag = "11")]
    pub id_before_fork: u64,
    /// The waiting timers that repeat, and whose last tick was refused. They also count as `retrying`.
    #[prost(uint64, tag = "30")]
    pub refused: u64,
    /// The entries that have an owner.
    #[prost(uint64, tag = "31")]
    pub owned: u64,
}

impl Summary {
    /// Continues the ids, and the numbers of messages, after `id` at the earliest.
    pub(super) fn skip_to(&mut self, id: u64) {
        self.id_before_fork = self.last_used_id();
        self.last_id = self.last_id.max(id);
        self.fork_id = self.last_id;
    }

    /// The last id that an entry has had.
    pub(super) fn last_used_id(&self) -> u64 {
        if self.last_id == self.fork_id { self.id_before_fork } else { self.last_id }
    }

    /// Counts an entry that is added (1) or removed (-1).
    fn count(&mut self, entry: &Entry, sign: i64) {
        let counter = match entry.kind() {
            _ if entry.is_failed => &mut self.failed,
            Kind::Timer | Kind::Reply => &mut self.timers,
            Kind::Message => &mut self.messages,
            Kind::Webhook => &mut self.webhooks,
        };
        *counter = counter.saturating_add_signed(sign);
        self.owned = self.owned.saturating_add_signed(sign * i64::from(entry.owner.is_some()));
        if entry.failures() > 0 && !entry.is_failed {
            self.refused = self.refused.saturating_add_signed(sign * i64::from(entry.refusals() > 0));
            self.retrying = self.retrying.saturating_add_signed(sign);
        }
        self.bytes = self.bytes.saturating_add_signed(sign * entry.bytes() as i64);
    }
}

/// The outbox of a machine while a batch is applied.
pub(in crate::machine) struct Outbox<'a> {
    pub overlay: &'a mut Overlay,
    /// The batch's timestamp.
    pub now_ms: u64,
    /// The cluster version whose rules apply.
    pub version: ClusterVersion,
}

impl Outbox<'_> {
    /// The counters; `None` if the outbox was never used.
    pub(super) fn summary(&self) -> Result<Option<Summary>, Fault> {
        self.overlay.get(Table::Leases, SUMMARY_KEY)?.map(decode).transpose()
    }

    pub(super) fn update<T>(&mut self, change: impl FnOnce(&mut Summary) -> T) -> Result<T, Fault> {
        let mut summary = self.summary()?.unwrap_or(Summary { since_ms: self.now_ms, ..Summary::default() });
        let result = change(&mut summary);
        self.overlay.put(Table::Leases, SUMMARY_KEY.to_vec(), Some(summary.encode_to_vec().into()));
        Ok(result)
    }

    /// The entry with this id, whether it waits or has failed.
    pub(super) fn find(&self, id: u64) -> Result<Option<Entry>, Fault> {
        match self.overlay.get(Table::Leases, &entry_key(false, id))? {
            Some(row) => decode(row).map(Some),
            None => self.overlay.get(Table::Leases, &entry_key(true, id))?.map(decode).transpose(),
        }
    }

    /// Stores an entry, and returns its id. An entry without an id gets the next one.
    pub(super) fn insert(&mut self, mut entry: Entry) -> Result<u64, Fault> {
        entry.due_ms = entry.due_ms.max(self.now_ms);
        if let Some(request) = &mut entry.request {
            request.deadline_ms = request.deadline_ms.max(self.now_ms);
        }
        let is_new = entry.id == 0;
        let fork_id = self.update(|summary| {
            if is_new {
                summary.last_id += 1;
                entry.id = summary.last_id;
            }
            summary.count(&entry, 1);
            summary.fork_id
        })?;
        if is_new {
            self.number(&mut entry, fork_id)?;
        }
        if !entry.is_failed {
            for key in queue_keys(&entry) {
                self.overlay.put(Table::Leases, key, Some(Bytes::new()));
            }
        }
        self.count_for_owner(&entry, 1)?;
        let row = entry.encode_to_vec().into();
        self.overlay.put(Table::Leases, entry_key(entry.is_failed, entry.id), Some(row));
        Ok(entry.id)
    }

    /// Deletes a stored entry.
    pub(super) fn remove(&mut self, entry: &Entry) -> Result<(), Fault> {
        if !entry.is_failed {
            for key in queue_keys(entry) {
                self.overlay.put(Table::Leases, key, None);
            }
        }
        self.overlay.put(Table::Leases, entry_key(entry.is_failed, entry.id), None);
        self.count_for_owner(entry, -1)?;
        self.update(|summary| summary.count(entry, -1))
    }

    fn count_for_owner(&mut self, entry: &Entry, sign: i64) -> Result<(), Fault> {
        let Some(owner) = &entry.owner else { return Ok(()) };
        if entry.kind() == Kind::Timer {
            owner.count_timer(self.overlay, sign)?;
        }
        owner.count_outbox_bytes(self.overlay, sign * entry.bytes() as i64)
    }
}

/// The counters of a machine's outbox; `None` if it was never used.
pub fn summary(view: &dyn View) -> Result<Option<Summary>, Fault> {
    view.get(Table::Leases, SUMMARY_KEY)?.map(|row| decode(row.into())).transpose()
}

/// The waiting entry with this id.
pub fn find(view: &dyn View, id: u64) -> Result<Option<Entry>, Fault> {
    view.get(Table::Leases, &entry_key(false, id))?.map(|row| decode(row.into())).transpose()
}

/// Visits the failed or the waiting entries whose id is above `after`, in the order of their ids, until the
/// visitor breaks.
pub fn list(
    view: &dyn View,
    is_failed: bool,
    after: u64,
    mut visit: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<(), Fault> {
    let (start, end) = (entry_key(is_failed, after.saturating_add(1)), entry_key(is_failed, u64::MAX));
    let span = Span { start: &start, end: Some(&end) };
    view.try_scan(Table::Leases, span, |_, row| decode(Bytes::copy_from_slice(row)).map(&mut visit))
}

/// The place of an entry in its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    pub due_ms: u64,
    pub id: u64,
}

/// The first `limit` entries of a lane that are due from `from_ms` up to and including `until_ms`.
pub fn due(
    view: &dyn View,
    lane: &Lane,
    (from_ms, until_ms): (u64, u64),
    limit: usize,
) -> Result<Vec<Due>, Fault> {
    let start = place_key(lane, Due { due_ms: from_ms, id: 0 });
    let end = place_key(lane, Due { due_ms: until_ms, id: u64::MAX });
    let mut found = Vec::new();
    view.try_scan(Table::Leases, Span { start: &start, end: Some(&end) }, |key, _| {
        found.push(split_place(key).ok_or_else(damaged)?.1);
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

/// All lanes that have entries, each with the due time of its first.
pub fn lanes(view: &dyn View) -> Result<Vec<(Lane, u64)>, Fault> {
    let (mut lanes, mut start) = (Vec::new(), QUEUED.to_vec());
    loop {
        let (span, mut first) = (Span { start: &start, end: rows_of!(QUEUED).end }, None);
        view.scan(Table::Leases, span, Direction::Forward, &mut |key, _| {
            first = Some(read_place(key));
            ControlFlow::Break(())
        })?;
        let Some(first) = first else { return Ok(lanes) };
        let (lane, due_ms) = first.ok_or_else(damaged)?;
        start = place_key(&lane, Due { due_ms: u64::MAX, id: u64::MAX });
        lanes.push((lane, due_ms));
    }
}

/// The lanes and due times of the entries that a batch has queued. `None` if it has not changed the outbox.
pub fn queued_by(writes: &[Write]) -> Option<impl Iterator<Item = (Lane, u64)>> {
    // Writes are sorted by table and key, and every change of an outbox changes its summary.
    let find = |key| writes.binary_search_by(|write| (write.table, &*write.key).cmp(&(Table::Leases, key)));
    let later = &writes[find(SUMMARY_KEY).ok()?..];
    let places = later.iter().filter(|write| write.value.is_some() && write.key.starts_with(QUEUED));
    Some(places.filter_map(|write| read_place(&write.key)))
}

/// The waiting entries that some writes have stored, and the ids of those that they have deleted.
pub fn changed_by(writes: &[Write]) -> Result<Vec<(u64, Option<Entry>)>, Fault> {
    let change = |write: &Write| {
        let id = write.key.strip_prefix(WAITING).filter(|_| write.table == Table::Leases)?;
        let id = u64::from_be_bytes(id.try_into().ok()?);
        Some(write.value.clone().map(decode).transpose().map(|entry| (id, entry)))
    };
    writes.iter().filter_map(change).collect()
}

/// The write after which a copy of a machine goes on with the id after `last_id`.
pub fn write_last_id(view: &dyn View, last_id: u64) -> Result<Write, Fault> {
    let row = Summary { last_id, ..summary(view)?.unwrap_or_default() }.encode_to_vec();
    Ok(Write { table: Table::Leases, key: SUMMARY_KEY.to_vec(), value: Some(row.into()) })
}

/// The entry that a row of `Table::Leases` holds, if the row is one.
pub fn entry_in(key: &[u8], row: Bytes) -> Result<Option<Entry>, Fault> {
    (key.starts_with(WAITING) || key.starts_with(FAILED)).then(|| decode(row)).transpose()
}

/// The rows of a new outbox with the entries of an export, which keep their ids and times.
pub fn rows_for(entries: Vec<Entry>, since_ms: u64, version: ClusterVersion) -> Result<Vec<Write>, Fault> {
    let mut overlay = Overlay::over(Arc::new(MemoryView::default()));
    let mut outbox = Outbox { overlay: &mut overlay, now_ms: 0, version };
    for mut entry in entries {
        outbox.update(|summary| {
            summary.since_ms = since_ms;
            summary.last_id = summary.last_id.max(entry.id);
        })?;
        // To its receivers, the imported machine is a new sender.
        outbox.number(&mut entry, 0)?;
        outbox.insert(entry)?;
    }
    Ok(overlay.into_writes())
}

/// The value that a rollback of the state gives a row of the host. The summary keeps its ids and the time of
/// its first use, so that a late outcome cannot end another entry.
pub(in crate::machine) fn rolled_back(
    key: &[u8],
    former: Option<Bytes>,
    present: Option<Bytes>,
) -> Result<Option<Bytes>, Fault> {
    let Some(present) = present.filter(|_| key == SUMMARY_KEY) else { return Ok(former) };
    let Summary { since_ms, last_id, fork_id, id_before_fork, .. } = decode::<Summary>(present)?;
    let former: Summary = decode(former.unwrap_or_default())?;
    Ok(Some(Summary { since_ms, last_id, fork_id, id_before_fork, ..former }.encode_to_vec().into()))
}

fn entry_key(is_failed: bool, id: u64) -> Vec<u8> {
    [if is_failed { FAILED } else { WAITING }, &id.to_be_bytes()].concat()
}

fn queue_keys(entry: &Entry) -> impl Iterator<Item = Vec<u8>> {
    let key = |lane, due_ms| place_key(&lane, Due { due_ms, id: entry.id });
    let deadline = entry.request.as_ref().map(|request| key(Lane::Deadlines, request.deadline_ms));
    deadline.into_iter().chain([key(entry.lane(), entry.due_ms)])
}

fn place_key(lane: &Lane, Due { due_ms, id }: Due) -> Vec<u8> {
    let (letter, name) = match lane {
        Lane::Timers => (b't', ""),
        Lane::Deadlines => (b'd', ""),
        Lane::Machine(name) => (b'm', name.as_str()),
        Lane::Destination(name) => (b'w', name.as_str()),
    };
    [QUEUED, &[letter], name.as_bytes(), &[0], &due_ms.to_be_bytes(), &id.to_be_bytes()].concat()
}

/// Splits the key of a place into its lane, which is still encoded, and the rest.
fn split_place(key: &[u8]) -> Option<(&[u8], Due)> {
    let (rest, id) = key.strip_prefix(QUEUED)?.split_last_chunk()?;
    let (lane, due_ms) = rest.split_last_chunk()?;
    Some((lane, Due { due_ms: u64::from_be_bytes(*due_ms), id: u64::from_be_bytes(*id) }))
}

fn read_place(key: &[u8]) -> Option<(Lane, u64)> {
    let (lane, due) = split_place(key)?;
    let lane = match lane {
        [b't', 0] => Lane::Timers,
        [b'd', 0] => Lane::Deadlines,
        [b'm', name @ .., 0] => Lane::Machine(str::from_utf8(name).ok()?.to_owned()),
        [b'w', name @ .., 0] => Lane::Destination(str::from_utf8(name).ok()?.to_owned()),
        _ => return None,
    };
    Some((lane, due.due_ms))
}

pub(super) fn decode<T: Message + Default>(row: Bytes) -> Result<T, Fault> {
    T::decode(row).map_err(|_| damaged())
}

fn damaged() -> Fault {
    Fault::new(format!("a row of a machine's outbox is damaged. {REPAIR}"))
}

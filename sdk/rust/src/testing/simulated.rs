//! Keeps a machine's map, leases, events and outbox in memory, and enforces the contract's limits.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Bound;
use std::panic::Location;

use super::coverage::{Coverage, successor};
use super::globals::note;
use super::outbox::{Entries, Entry, EntryKind, next_attempt_ms};
use crate::host::{Declaration, EventKind, Host, LeaseFailure, LogLevel, Map, Outbox, refuse_shared_rows};
use crate::machine::LeaseEnd;
use crate::{Answer, Outcome, Refusal, Request, Response, SendFailure};

const KEY_BYTES_MAX: usize = 64 << 10;
const VALUE_BYTES_MAX: usize = 4 << 20;
const WRITE_BYTES_MAX: usize = 16 << 20;
const EVENTS_MAX: usize = 10_000;
const LEASE_CHANGES_MAX: usize = 10_000;
const OUTBOX_CHANGES_MAX: usize = 10_000;
const GET_MANY_KEYS_MAX: usize = 1_024;
const GET_MANY_BYTES_MAX: usize = 4 << 20;
const SCAN_BYTES: usize = 1 << 20;
const LOG_LINES_MAX: usize = 64;
const LOG_LINE_BYTES_MAX: usize = 4 << 10;
/// The default of a machine's limit on leases.
const LEASES_MAX: usize = 1_000_000;

/// An event, as watchers receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub struct Event {
    pub revision: u64,
    pub kind: EventKind,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    ttl_ms: u64,
    deadline_ms: u64,
    /// Whether the machine granted it. Clients can then neither renew nor revoke it.
    is_own: bool,
    /// Set once it has ended, if the machine awaits an index: the time to report the end again.
    retry_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub map: BTreeMap<Vec<u8>, Vec<u8>>,
    pub events: Vec<Event>,
    leases: BTreeMap<u64, Lease>,
    attached: BTreeMap<Vec<u8>, u64>,
    last_lease: u64,
    entries: Entries,
    index: u64,
    time_ms: u64,
    revision: u64,
    /// After a replay, the keys whose rows are known. Otherwise all are.
    pub coverage: Option<Coverage>,
}

/// The state before an input, without its rows and events, which are too many to copy.
pub struct Checkpoint {
    state: State,
    events: usize,
}

/// The resources that one call has used.
#[derive(Default)]
struct Usage {
    write_bytes: usize,
    events: usize,
    lease_changes: usize,
    outbox_changes: usize,
    log_lines: usize,
    /// The former value of each key that was written, in order.
    overwritten: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

/// The source of the current input.
#[derive(Default)]
pub enum Origin {
    /// A client, or the host.
    #[default]
    Other,
    Timer(u64),
    /// A message from the machine with this name.
    Machine(String),
    Reply(Outcome, Option<Response>),
}

pub struct Simulated {
    origin: RefCell<Origin>,
    state: RefCell<State>,
    usage: RefCell<Usage>,
    lines: RefCell<Vec<(LogLevel, String)>>,
    reads_only: Cell<bool>,
    /// The prefix and the declaration of each table that the present module has used.
    pub tables: RefCell<BTreeMap<Vec<u8>, &'static Location<'static>>>,
}

/// Panics if a limit of the contract is exceeded, where a machine would trap.
pub fn check(what: &str, is: usize, max: usize) {
    assert!(is <= max, "{what}: {is}, the contract allows {max}; the host would trap");
}

fn check_key(key: &[u8]) {
    assert!(!key.is_empty(), "a key is empty, the contract wants 1 byte at least; the host would trap");
    check("bytes of a key", key.len(), KEY_BYTES_MAX);
}

impl Simulated {
    pub fn new(time_ms: u64) -> Simulated {
        let state = State {
            map: BTreeMap::new(),
            events: Vec::new(),
            leases: BTreeMap::new(),
            attached: BTreeMap::new(),
            last_lease: 0,
            entries: Entries::new(),
            index: 0,
            time_ms,
            revision: 1,
            coverage: None,
        };
        Simulated {
            origin: RefCell::default(),
            state: RefCell::new(state),
            usage: RefCell::default(),
            lines: RefCell::default(),
            reads_only: Cell::new(false),
            tables: RefCell::default(),
        }
    }

    /// Index, time and revision.
    pub fn place(&self) -> (u64, u64, u64) {
        let state = self.state.borrow();
        (state.index, state.time_ms, state.revision)
    }

    pub fn state(&self) -> State {
        self.state.borrow().clone()
    }

    pub fn set_state(&self, state: State) {
        self.state.replace(state);
    }

    pub fn entries(&self) -> RefMut<'_, Entries> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.entries)
    }

    pub fn log(&self) -> Vec<(LogLevel, String)> {
        self.lines.borrow().clone()
    }

    /// Removes the lines that the current call has logged.
    pub fn drop_log_lines(&self) {
        let mut lines = self.lines.borrow_mut();
        let earlier = lines.len() - self.usage.borrow().log_lines;
        lines.truncate(earlier);
    }

    /// Begins an input: a batch of its own.
    pub fn begin(&self, origin: Origin) -> (u64, u64, u64) {
        self.origin.replace(origin);
        // A query that panicked has left this set.
        self.reads_only.set(false);
        self.usage.take();
        self.state.borrow_mut().index += 1;
        self.place()
    }

    /// Ends an input that was not refused.
    pub fn finish(&self) {
        if self.usage.borrow().events > 0 {
            self.state.borrow_mut().revision += 1;
        }
    }

    pub fn checkpoint(&self) -> Checkpoint {
        let mut state = self.state.borrow_mut();
        let (map, events) = (take(&mut state.map), take(&mut state.events));
        let checkpoint = Checkpoint { state: state.clone(), events: events.len() };
        (state.map, state.events) = (map, events);
        checkpoint
    }

    /// Ends an input that was refused or crashed: only its place in the log remains.
    pub fn undo(&self, before: Checkpoint) {
        let mut state = self.state.borrow_mut();
        let (mut map, mut events) = (take(&mut state.map), take(&mut state.events));
        events.truncate(before.events);
        for (key, former) in self.usage.take().overwritten.into_iter().rev() {
            match former {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        *state = State { map, events, index: state.index, ..before.state };
    }

    #[cfg(feature = "typed")]
    pub fn reset_usage(&self) {
        self.usage.take();
    }

    /// Sets the index, time and revision after which the next input comes.
    pub fn set_place(&self, index: u64, time_ms: u64, revision: u64) {
        let mut state = self.state.borrow_mut();
        (state.index, state.time_ms, state.revision) = (index, time_ms, revision);
    }

    /// Takes the rows and the last lease id of a replay file.
    pub fn load(&self, map: BTreeMap<Vec<u8>, Vec<u8>>, coverage: Coverage, last_lease: u64) {
        let mut state = self.state.borrow_mut();
        (state.map, state.coverage, state.last_lease) = (map, Some(coverage), last_lease);
    }

    /// Adds a lease of a replay file. Its time to live is unknown, so a renewal gives it the time that it has
    /// left now.
    pub fn load_lease(&self, id: u64, deadline_ms: u64, keys: Vec<Vec<u8>>) {
        let mut state = self.state.borrow_mut();
        let ttl_ms = deadline_ms.saturating_sub(state.time_ms);
        state.leases.insert(id, Lease { ttl_ms, deadline_ms, is_own: false, retry_ms: None });
        state.attached.extend(keys.into_iter().map(|key| (key, id)));
    }

    /// Panics if a read of this span depends on rows that a replay file lacks.
    fn check_known(&self, start: &[u8], end: Option<&[u8]>) {
        let state = self.state.borrow();
        if let Some(coverage) = &state.coverage {
            coverage.check(start, end, &state.map);
        }
    }

    /// Notes that a span has been deleted, so its rows are known.
    fn cover(&self, start: &[u8], end: Option<&[u8]>) {
        if let Some(coverage) = &mut self.state.borrow_mut().coverage {
            coverage.add_deleted(start, end);
        }
    }

    /// Runs a query.
    pub fn reading<T>(&self, query: impl FnOnce() -> T) -> T {
        self.usage.take();
        self.reads_only.set(true);
        let answer = query();
        self.reads_only.set(false);
        answer
    }

    pub fn set_time(&self, time_ms: u64) {
        self.state.borrow_mut().time_ms = time_ms;
    }

    /// The deadline and id of the lease that ends first, if its time is over.
    pub fn next_due(&self, now_ms: u64) -> Option<(u64, u64)> {
        let state = self.state.borrow();
        let due =
            state.leases.iter().filter(|(_, lease)| lease.retry_ms.unwrap_or(lease.deadline_ms) <= now_ms);
        due.map(|(id, lease)| (lease.deadline_ms, *id)).min()
    }

    /// Removes a lease, and returns it with the keys that were attached to it.
    pub fn end(&self, lease: u64) -> Option<(Lease, Vec<Vec<u8>>)> {
        let mut state = self.state.borrow_mut();
        let removed = state.leases.remove(&lease)?;
        let keys = state.attached.extract_if(.., |_, to| *to == lease).map(|(key, _)| key).collect();
        Some((removed, keys))
    }

    /// Puts back a lease that has ended, so that the machine receives its end again.
    pub fn end_later(&self, lease: Lease, end: &LeaseEnd) {
        let mut state = self.state.borrow_mut();
        let deadline_ms = lease.deadline_ms.min(state.time_ms);
        let retry_ms = Some(next_attempt_ms(deadline_ms, state.time_ms));
        state.leases.insert(end.lease, Lease { deadline_ms, retry_ms, ..lease });
        state.attached.extend(end.keys.iter().map(|key| (key.clone(), end.lease)));
    }

    fn live_lease(&self, id: u64) -> Result<Lease, LeaseFailure> {
        let lease = self.state.borrow().leases.get(&id).cloned();
        lease.filter(|lease| lease.retry_ms.is_none()).ok_or(LeaseFailure::UnknownLease)
    }

    pub fn is_client_lease(&self, id: u64) -> bool {
        self.live_lease(id).is_ok_and(|lease| !lease.is_own)
    }

    /// Whether an input was refused for an incomplete index. Machines without indexes have their own code 4.
    pub fn awaits_index(&self, answer: &Answer) -> bool {
        matches!(answer, Err(Refusal { code: 4, .. }))
            && self.state.borrow().map.contains_key(&b"\0indexes"[..])
    }

    pub fn grant_lease(&self, ttl_ms: u64, is_own: bool) -> u64 {
        let mut state = self.state.borrow_mut();
        state.last_lease += 1;
        // A replay file can have leases that clients were granted between its inputs.
        while state.leases.contains_key(&state.last_lease) {
            state.last_lease += 1;
        }
        let (id, deadline_ms) = (state.last_lease, state.time_ms.saturating_add(ttl_ms));
        state.leases.insert(id, Lease { ttl_ms, deadline_ms, is_own, retry_ms: None });
        id
    }

    pub fn renew(&self, lease: u64) -> bool {
        let mut state = self.state.borrow_mut();
        let time_ms = state.time_ms;
        let Some(lease) = state.leases.get_mut(&lease) else { return false };
        lease.deadline_ms = time_ms.saturating_add(lease.ttl_ms);
        true
    }

    pub fn leases(&self) -> Vec<LeaseEnd> {
        let state = self.state.borrow();
        let keys = |lease: u64| {
            let of_it = state.attached.iter().filter(|(_, to)| **to == lease);
            of_it.map(|(key, _)| key.clone()).collect()
        };
        state.leases.keys().map(|lease| LeaseEnd { lease: *lease, keys: keys(*lease) }).collect()
    }

    fn must_not_read_only(&self, what: &str) {
        assert!(!self.reads_only.get(), "{what} in a query; the host would trap");
    }

    fn write(&self, what: &str, bytes: usize) {
        self.must_not_read_only(what);
        let mut usage = self.usage.borrow_mut();
        usage.write_bytes += bytes;
        check("bytes written by one input", usage.write_bytes, WRITE_BYTES_MAX);
    }

    fn change_lease(&self, what: &str) {
        self.must_not_read_only(what);
        let mut usage = self.usage.borrow_mut();
        usage.lease_changes += 1;
        check("lease changes of one input", usage.lease_changes, LEASE_CHANGES_MAX);
    }

    fn change_outbox(&self) {
        let mut usage = self.usage.borrow_mut();
        usage.outbox_changes += 1;
        check("outbox entries and cancellations of one input", usage.outbox_changes, OUTBOX_CHANGES_MAX);
    }

    fn enqueue(&self, entry: Entry) -> Result<u64, SendFailure> {
        self.change_outbox();
        let (bytes, now_ms) = (entry.bytes(), self.place().1);
        let id = self.entries().enqueue(entry, now_ms)?;
        self.write("an entry of the outbox", bytes);
        Ok(id)
    }
}

impl Host for Simulated {
    fn emit(&self, kind: EventKind, key: &[u8], value: &[u8]) {
        note(("emit", kind as u8, key, value));
        self.write("an event", key.len() + value.len());
        check_key(key);
        check("bytes of a value", value.len(), VALUE_BYTES_MAX);
        let mut usage = self.usage.borrow_mut();
        usage.events += 1;
        check("events of one input", usage.events, EVENTS_MAX);
        let mut state = self.state.borrow_mut();
        let revision = state.revision + 1;
        state.events.push(Event { revision, kind, key: key.to_vec(), value: value.to_vec() });
    }

    fn grant(&self, ttl_ms: u64) -> Result<u64, LeaseFailure> {
        note(("grant", ttl_ms));
        self.change_lease("a grant");
        if self.state.borrow().leases.len() >= LEASES_MAX {
            return Err(LeaseFailure::TooMany);
        }
        Ok(self.grant_lease(ttl_ms, true))
    }

    fn revoke(&self, lease: u64) -> Result<(), LeaseFailure> {
        note(("revoke", lease));
        self.change_lease("a revocation");
        self.live_lease(lease).map(|_| _ = self.end(lease))
    }

    fn attach(&self, lease: u64, key: &[u8]) -> Result<(), LeaseFailure> {
        note(("attach", lease, key));
        self.change_lease("an attachment");
        check_key(key);
        self.live_lease(lease)?;
        self.state.borrow_mut().attached.insert(key.to_vec(), lease);
        Ok(())
    }

    fn detach(&self, key: &[u8]) {
        note(("detach", key));
        self.change_lease("a detachment");
        check_key(key);
        self.state.borrow_mut().attached.remove(key);
    }

    fn remaining(&self, lease: u64) -> Result<u64, LeaseFailure> {
        note(("remaining", lease));
        Ok(self.live_lease(lease)?.deadline_ms.saturating_sub(self.place().1))
    }

    fn log(&self, level: LogLevel, message: &str) {
        let mut usage = self.usage.borrow_mut();
        usage.log_lines += 1;
        check("log lines of one call", usage.log_lines, LOG_LINES_MAX);
        check("bytes of a log line", message.len(), LOG_LINE_BYTES_MAX);
        self.lines.borrow_mut().push((level, message.to_owned()));
    }

    fn outbox(&self) -> &dyn Outbox {
        self
    }
}

/// A message or a webhook.
fn outgoing(kind: EntryKind, target: &str, payload: &[u8], reply: Option<&[u8]>) -> Entry {
    let (target, payload, reply) = (target.to_owned(), payload.to_vec(), reply.map(<[u8]>::to_vec));
    Entry { kind, target, payload, reply, ..Entry::default() }
}

impl Outbox for Simulated {
    fn schedule(&self, command: &[u8], at_ms: u64, interval_ms: u64) -> Result<u64, SendFailure> {
        note(("schedule", command, at_ms, interval_ms));
        self.enqueue(Entry { payload: command.to_vec(), start_ms: at_ms, interval_ms, ..Entry::default() })
    }

    fn cancel(&self, timer: u64) -> bool {
        note(("cancel", timer));
        self.change_outbox();
        let due_ms = self.state.borrow().time_ms;
        let mut entries = self.entries();
        let is_open =
            |entry: &Entry| entry.kind == EntryKind::Timer || entry.request.is_some() && !entry.is_cancelled;
        if !entries.get(timer).is_some_and(is_open) {
            return false;
        }
        if let Some(sent) = entries.remove(timer).filter(|entry| entry.request.is_some()) {
            entries.insert(Entry { is_cancelled: true, due_ms, ..sent });
        }
        true
    }

    fn request(&self, destination: &str, request: &Request, reply: &[u8]) -> Result<u64, SendFailure> {
        note(("request", destination, request, reply));
        let start_ms = self.state.borrow().time_ms.saturating_add(request.deadline_ms);
        let webhook = outgoing(EntryKind::Webhook, destination, &request.body, Some(reply));
        self.enqueue(Entry { start_ms, request: Some(request.clone()), ..webhook })
    }

    fn current_response(&self) -> Option<Response> {
        if let Origin::Reply(_, response) = &*self.origin.borrow() { response.clone() } else { None }
    }

    fn send(&self, machine: &str, command: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        note(("send", machine, command, reply));
        self.enqueue(outgoing(EntryKind::Message, machine, command, reply))
    }

    fn post(&self, destination: &str, body: &[u8], reply: Option<&[u8]>) -> Result<u64, SendFailure> {
        note(("post", destination, body, reply));
        self.enqueue(outgoing(EntryKind::Webhook, destination, body, reply))
    }

    fn current_timer(&self) -> Option<u64> {
        if let Origin::Timer(id) = *self.origin.borrow() { Some(id) } else { None }
    }

    fn current_sender(&self) -> Option<String> {
        if let Origin::Machine(name) = &*self.origin.borrow() { Some(name.clone()) } else { None }
    }

    fn current_outcome(&self) -> Option<Outcome> {
        if let Origin::Reply(outcome, _) = &*self.origin.borrow() { Some(outcome.clone()) } else { None }
    }
}

type KeyBound = Bound<Vec<u8>>;

/// The bounds of a span; `None` if the span is empty.
fn bounds(start: &[u8], end: Option<&[u8]>) -> Option<(KeyBound, KeyBound)> {
    check("bytes of a span's start", start.len(), KEY_BYTES_MAX + 1);
    check("bytes of a span's end", end.map_or(0, <[u8]>::len), KEY_BYTES_MAX + 1);
    if end.is_some_and(|end| end <= start) {
        return None;
    }
    let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.to_vec()));
    Some((Bound::Included(start.to_vec()), end))
}

impl Map for Simulated {
    #[cfg(feature = "typed")]
    fn peek(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.state.borrow().map.get(key).cloned()
    }

    fn claim(&self, prefix: &[u8], declaration: Declaration) {
        let mut tables = self.tables.borrow_mut();
        let Some(place) = declaration.filter(|place| tables.get(prefix) != Some(place)) else { return };
        if let Some((other, first)) =
            tables.iter().find(|(other, _)| other.starts_with(prefix) || prefix.starts_with(other))
        {
            let shared = prefix.min(other);
            refuse_shared_rows(shared.strip_suffix(&[0]).unwrap_or(shared), first, place);
        }
        tables.insert(prefix.to_vec(), place);
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        note(("get", key));
        check_key(key);
        self.check_known(key, Some(&successor(key)));
        self.state.borrow().map.get(key).cloned()
    }

    fn get_many(&self, keys: &[Vec<u8>]) -> Vec<Option<Vec<u8>>> {
        check("keys of get-many", keys.len(), GET_MANY_KEYS_MAX);
        let values: Vec<_> = keys.iter().map(|key| self.get(key)).collect();
        let bytes = values.iter().flatten().map(Vec::len).sum();
        check("bytes of get-many's values", bytes, GET_MANY_BYTES_MAX);
        values
    }

    fn set(&self, key: &[u8], value: &[u8]) {
        note(("set", key, value));
        self.write("a set", key.len() + value.len());
        check_key(key);
        check("bytes of a value", value.len(), VALUE_BYTES_MAX);
        let former = self.state.borrow_mut().map.insert(key.to_vec(), value.to_vec());
        self.usage.borrow_mut().overwritten.push((key.to_vec(), former));
    }

    fn delete(&self, key: &[u8]) {
        note(("delete", key));
        self.write("a delete", key.len());
        check_key(key);
        self.cover(key, Some(&successor(key)));
        let former = self.state.borrow_mut().map.remove(key);
        self.usage.borrow_mut().overwritten.push((key.to_vec(), former));
    }

    fn delete_span(&self, start: &[u8], end: Option<&[u8]>) {
        note(("delete_span", start, end));
        let Some(bounds) = bounds(start, end) else { return self.write("a delete", 0) };
        let bytes = self.state.borrow().map.range(bounds.clone()).map(|(key, _)| key.len()).sum();
        self.write("a delete", bytes);
        self.cover(start, end);
        let mut state = self.state.borrow_mut();
        let deleted = state.map.extract_if(bounds, |_, _| true).map(|(key, value)| (key, Some(value)));
        self.usage.borrow_mut().overwritten.extend(deleted);
    }

    fn scan(&self, start: &[u8], end: Option<&[u8]>, limit: u32, backward: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        note(("scan", start, end, limit, backward));
        let Some(bounds) = bounds(start, end) else { return Vec::new() };
        let state = self.state.borrow();
        let range = state.map.range(bounds);
        let pairs: Box<dyn Iterator<Item = _>> =
            if backward { Box::new(range.rev()) } else { Box::new(range) };
        let mut scanned = Vec::new();
        let mut bytes = 0;
        for (key, value) in pairs {
            scanned.push((key.clone(), value.clone()));
            bytes += key.len() + value.len();
            if scanned.len() == limit as usize || bytes >= SCAN_BYTES {
                if backward {
                    self.check_known(key, end);
                } else {
                    self.check_known(start, Some(&successor(key)));
                }
                return scanned;
            }
        }
        self.check_known(start, end);
        scanned
    }
}

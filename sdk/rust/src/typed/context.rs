//! The first parameter of a machine's functions: access to tables, time, user, events and leases.

use std::cell::{OnceCell, RefCell};
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use statehouse_codec::{Error, Reader, Shape, Type, Variant};

use super::journal::{Effect, Journal};
use super::pending::PendingRefusal;
use crate::host::{EventKind, Host, Map};
use crate::{Change, LeaseEnd, LeaseFailure, LogLevel, Refusal, Store};

/// Enough for most keys and rows.
const BUFFER_BYTES: usize = 200;

/// Read access to the machine, without the caller. A query with an access function receives it, and a
/// [`View`] dereferences to it.
pub struct SharedView<'a> {
    place: crate::View<'a>,
    #[cfg_attr(target_family = "wasm", allow(dead_code, reason = "a component has only one store"))]
    map: &'a dyn Map,
    /// `None` in a query.
    pub(super) journal: Option<&'a Journal<'a>>,
    /// Holds keys and JSON on their way to the host, to save allocations.
    buffer: RefCell<Vec<u8>>,
    pub(super) refusal: OnceCell<PendingRefusal>,
}

impl<'a> SharedView<'a> {
    #[inline]
    pub(super) fn new(view: &crate::View<'a>, store: &Store<'a>) -> SharedView<'a> {
        let buffer = RefCell::new(Vec::with_capacity(BUFFER_BYTES));
        SharedView {
            place: crate::View { ..*view },
            map: store.map,
            journal: None,
            buffer,
            refusal: OnceCell::new(),
        }
    }

    /// The log's clock, in milliseconds since the Unix epoch. It stands still during a call.
    pub fn time_ms(&self) -> u64 {
        self.position(b"\0?time", self.place.time_ms())
    }

    /// The log's clock, as a timestamp.
    #[cfg(feature = "chrono")]
    pub fn now(&self) -> super::chrono::DateTime<super::chrono::Utc> {
        super::chrono::DateTime::UNIX_EPOCH + Duration::from_millis(self.time_ms())
    }

    /// Whether the log's clock is before this time, in milliseconds since the Unix epoch. Unlike a query that
    /// reads the clock, one that only asks this can be reused until that time.
    pub fn is_before(&self, time_ms: u64) -> bool {
        let answer = self.is_observed().then(|| self.map().get(format!("\0?before:{time_ms}").as_bytes()));
        answer.flatten().map_or_else(|| self.time_ms() < time_ms, |answer| answer == b"true")
    }

    /// The position of the current batch in the machine's log.
    pub fn index(&self) -> u64 {
        self.position(b"\0?index", self.place.index())
    }

    /// The revision of the last earlier call that emitted events; 1 before the first.
    pub fn revision(&self) -> u64 {
        self.position(b"\0?revision", self.place.revision())
    }

    /// Whether a node observes the query, in order to reuse its answer. Such a query has a blank position,
    /// and asks for each part by reading a reserved key.
    #[inline]
    fn is_observed(&self) -> bool {
        self.place.revision() == 0
    }

    #[inline]
    fn position(&self, question: &[u8], given: u64) -> u64 {
        let append = |number: u64, digit: u8| number * 10 + u64::from(digit - b'0');
        let answer = if self.is_observed() { self.map().get(question) } else { None };
        answer.map_or(given, |digits| digits.into_iter().fold(0, append))
    }

    /// The time that a lease has left; `None` if it has ended or never existed.
    pub fn remaining(&self, lease: u64) -> Option<Duration> {
        self.place.remaining_ms(lease).ok().map(Duration::from_millis)
    }

    /// Writes a line to the node's log.
    pub fn log(&self, level: LogLevel, message: &str) {
        self.place.log(level, message);
    }

    /// Makes the call end with the first such refusal.
    #[cold]
    pub(super) fn refuse(&self, refusal: Refusal) {
        self.refusal.get_or_init(|| PendingRefusal::new(refusal));
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refusal.get().is_some()
    }

    /// The store. A component has only one, so its calls need no lookup in a table.
    #[inline(always)]
    pub(super) fn map(&self) -> &dyn Map {
        #[cfg(target_family = "wasm")]
        return &crate::component::StoreImport;
        #[cfg(not(target_family = "wasm"))]
        self.map
    }

    /// The host, of which a component also has only one.
    #[inline(always)]
    fn host(&self) -> &dyn Host {
        #[cfg(target_family = "wasm")]
        return &crate::component::Imports;
        #[cfg(not(target_family = "wasm"))]
        self.place.host
    }

    /// Lends an empty buffer.
    #[inline(always)]
    pub(super) fn with_buffer<T>(&self, use_it: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let mut buffer = self.buffer.borrow_mut();
        buffer.clear();
        use_it(&mut buffer)
    }
}

/// Read access to the machine, and the caller. Queries and access functions receive it, and a [`Context`]
/// dereferences to it.
pub struct View<'a>(SharedView<'a>);

impl<'a> Deref for View<'a> {
    type Target = SharedView<'a>;

    fn deref(&self) -> &SharedView<'a> {
        &self.0
    }
}

impl<'a> View<'a> {
    #[inline]
    pub(super) fn new(view: &crate::View<'a>, store: &Store<'a>) -> View<'a> {
        View(SharedView::new(view, store))
    }

    /// The user that made the call. `None` if the cluster has no users, for an anonymous caller, when a
    /// lease ends, and for a timer or a reply.
    ///
    /// A query that reads its user runs once for each user. To let users share a run, read the user in an
    /// access function instead:
    ///
    /// ```text
    /// #[query(access = |view| view.user().is_some())]
    /// ```
    pub fn user(&self) -> Option<String> {
        self.place.user()
    }
}

// A path such as `View::time_ms` does not follow `Deref`.
impl View<'_> {
    /// See [`SharedView::time_ms`].
    pub fn time_ms(&self) -> u64 {
        self.0.time_ms()
    }

    /// See [`SharedView::now`].
    #[cfg(feature = "chrono")]
    pub fn now(&self) -> super::chrono::DateTime<super::chrono::Utc> {
        self.0.now()
    }

    /// See [`SharedView::index`].
    pub fn index(&self) -> u64 {
        self.0.index()
    }

    /// See [`SharedView::revision`].
    pub fn revision(&self) -> u64 {
        self.0.revision()
    }

    /// See [`SharedView::remaining`].
    pub fn remaining(&self, lease: u64) -> Option<Duration> {
        self.0.remaining(lease)
    }

    /// See [`SharedView::log`].
    pub fn log(&self, level: LogLevel, message: &str) {
        self.0.log(level, message);
    }
}

/// Write access to the machine, for commands, tasks and hooks. `E` is the machine's enum of events.
///
/// If the function returns an error or panics, its writes, events, and changes to leases and the outbox are
/// undone. An error also undoes a command or task that another function has called.
pub struct Context<'a, E = NoEvents> {
    view: View<'a>,
    pub(super) change: Change<'a>,
    pub(super) journal: &'a Journal<'a>,
    events: PhantomData<fn(E)>,
}

impl<'a, E> Deref for Context<'a, E> {
    type Target = View<'a>;

    fn deref(&self) -> &View<'a> {
        &self.view
    }
}

impl<'a, E> Context<'a, E> {
    pub(super) fn new(journal: &'a Journal<'a>) -> Context<'a, E> {
        let (change, store) = (&journal.change, &Store { map: journal.map() });
        let Change { host, index, time_ms, revision, .. } = *change;
        let view = SharedView::new(&crate::View { host, index, time_ms, revision: revision - 1 }, store);
        let view = View(SharedView { journal: Some(journal), ..view });
        Context { view, change: Change { ..*change }, journal, events: PhantomData }
    }

    /// Random bytes that are the same on every replica.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        self.change.random()
    }

    /// Starts a lease, and returns its id. When it expires, the `#[lease_ended]` function is called.
    ///
    /// # Errors
    /// `TooMany` if the machine has reached its limit on leases.
    pub fn grant(&self, ttl: Duration) -> Result<u64, LeaseFailure> {
        let lease = self.change.grant(milliseconds(ttl))?;
        self.journal.record(Effect::Started(lease, |change, lease| _ = change.revoke(lease)));
        Ok(lease)
    }

    /// Ends a lease without calling the `#[lease_ended]` function.
    ///
    /// # Errors
    /// `UnknownLease`.
    pub fn revoke(&self, lease: u64) -> Result<(), LeaseFailure> {
        self.change.revoke(lease).inspect(|()| self.journal.record(Effect::Final("revoked a lease")))
    }

    /// Attaches a key to a lease, and detaches it from any other. The key must not be empty.
    ///
    /// # Errors
    /// `UnknownLease`, or `TooMany`.
    pub fn attach(&self, lease: u64, key: &str) -> Result<(), LeaseFailure> {
        if self.journal.is_recording() {
            self.change.remaining_ms(lease)?;
            self.journal.record(Effect::Attach(Some(lease), key.into()));
            return Ok(());
        }
        self.change.attach(lease, key.as_bytes())
    }

    /// Detaches a key from its lease, if it has one.
    pub fn detach(&self, key: &str) {
        if self.journal.is_recording() {
            return self.journal.record(Effect::Attach(None, key.into()));
        }
        self.change.detach(key.as_bytes());
    }

    /// The store as bytes, for example to migrate the rows of a machine without types.
    pub fn store(&self) -> Store<'a> {
        Store { map: self.journal }
    }
}

impl<E: Variant> Context<'_, E> {
    /// Sends an event to watchers, with the name of its case as key.
    pub fn emit(&self, event: E) {
        self.emit_keyed("", event);
    }

    /// Sends an event with a key, by which watchers select events. An empty key means the name of the case.
    pub fn emit_keyed(&self, key: &str, event: E) {
        let key = if key.is_empty() { event.case_name() } else { key };
        self.with_buffer(|json| {
            event.write(json);
            if self.journal.is_recording() {
                return self.journal.record(Effect::Emit(key.into(), json.clone()));
            }
            self.host().emit(EventKind::Put, key.as_bytes(), json);
        });
    }
}

/// Rounds up, so that nothing happens early.
#[inline]
pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The event type of a plain `Context`. To emit events, take a `&Context<Event>` with an enum of your own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoEvents {}

impl Type for NoEvents {
    const SHAPE: Shape = Shape::Unit;

    fn write(&self, _: &mut Vec<u8>) {}

    fn read(reader: &mut Reader) -> Result<NoEvents, Error> {
        Err(reader.expected(&"no event"))
    }
}

impl Variant for NoEvents {
    fn case_name(&self) -> &str {
        match *self {}
    }
}

/// A lease that has expired, or that a client has revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedLease {
    /// The lease's id, which is never used again.
    pub id: u64,
    /// The keys that were attached to it, in order. If an earlier version without types attached bytes that
    /// are not UTF-8, they appear as U+FFFD.
    pub keys: Vec<String>,
}

impl From<&LeaseEnd> for EndedLease {
    fn from(end: &LeaseEnd) -> EndedLease {
        let keys = end.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned());
        EndedLease { id: end.lease, keys: keys.collect() }
    }
}

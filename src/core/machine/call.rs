//! The host functions of the contract for one call into a guest, with their limits.
//!
//! The call state moves into an instance for a call, and comes back with the guest's changes. Exceeding a
//! limit gives [`CallError::Limit`], which the instance turns into a trap; the host then rolls the input
//! back.

use std::io::{Read, Write as _};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Fault;
use crate::id::{ClusterVersion, Revision};
use crate::machine::access::{self, QueryPart};
use crate::machine::batch::AppliedState;
use crate::machine::event::{EventKind, EventRows};
use crate::machine::guest::QueryView;
use crate::machine::isolation::{ISOLATION_ROW, InstanceRule};
use crate::machine::lease::{self, Lease, LeaseCounts};
use crate::machine::observation::{Observation, QUESTION_PREFIX};
use crate::machine::outbox::{Entry, Lineage, Origin, Siblings};
use crate::machine::outcome::Context;
use crate::machine::overlay::{Overlay, Write};
use crate::machine::principal::Principal;
use crate::machine::quota::{Owned, Owner, Owners, Quota};
use crate::machine::random::{RandomKey, RecordedKeys, SecretSeed};
use crate::machine::settings::{Setting, Settings};
use crate::machine::state_size;
use crate::machine::view::{Direction, Span, Table, View};

/// The limits of the contract (`wit/machine.wit`), per call.
pub mod limits {
    /// Bytes of a key; at least one.
    pub const KEY_BYTES_MAX: usize = 64 << 10;
    /// Bytes of a value of the store or of an event.
    pub const VALUE_BYTES_MAX: usize = 4 << 20;
    /// Bytes of an answer.
    pub const ANSWER_BYTES_MAX: usize = 4 << 20;
    /// Bytes of a refusal's message.
    pub const REFUSAL_BYTES_MAX: usize = 4 << 10;
    /// Events of one input.
    pub const EVENTS_MAX: u32 = 10_000;
    /// Grants, revocations, attachments and detachments of one input.
    pub const LEASE_CHANGES_MAX: u32 = 10_000;
    /// Timers, messages, webhooks and cancellations of one input.
    pub(crate) const OUTBOX_CHANGES_MAX: u32 = 10_000;
    /// Log lines of one call.
    pub const LOG_LINES_MAX: usize = 64;
    /// Bytes of one log line.
    pub const LOG_LINE_BYTES_MAX: usize = 4 << 10;
    /// Total bytes of the keys and values in sets, deletes and events of one input. Overwritten ones count
    /// again. A machine's setting `input_write_bytes` raises it, except for the events.
    pub const WRITE_BYTES_MAX: usize = 16 << 20;
    /// Keys of one `get-many`.
    pub const GET_MANY_KEYS_MAX: usize = 1_024;
    /// Bytes of the values that one `get-many` returns.
    pub const GET_MANY_BYTES_MAX: usize = 4 << 20;
    /// A scan ends with the pair that reaches this many bytes.
    pub const SCAN_BYTES: usize = 1 << 20;
    /// Bytes of one snapshot chunk.
    pub const CHUNK_BYTES_MAX: usize = 1 << 20;
}

use limits::*;

/// Keys with their values, in the order of a scan.
pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Why a host call did not return to the guest.
#[derive(Clone, Debug)]
pub enum CallError {
    /// The guest broke the contract: it traps. The text is for this node's log.
    Limit(String),
    /// This computer failed.
    Fault(Fault),
}

impl From<Fault> for CallError {
    fn from(fault: Fault) -> CallError {
        CallError::Fault(fault)
    }
}

/// Why a lease call failed, as the guest receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseFailure {
    /// There is no such lease, or it has ended.
    UnknownLease,
    /// The machine or the user has reached the limit on leases.
    TooMany,
}

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// For developers of the guest.
    Debug,
    /// For operators.
    Info,
    /// Something unexpected happened.
    Warn,
    /// Something failed.
    Error,
}

/// A diagnostic line of a guest. Never replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Its level.
    pub level: LogLevel,
    /// The guest's text.
    pub message: String,
}

/// The message for a guest that writes outside `apply`.
pub const ONLY_APPLY_WRITES: &str = "only apply may change the state";

/// The purpose of a call, which decides which functions are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Apply,
    Query,
    Save,
    Restore,
}

/// What a call has used of its limits.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    write_bytes: usize,
    /// How many of the written bytes are those of events.
    event_bytes: usize,
    events: u32,
    /// How many of the events are a `put`.
    puts: u32,
    lease_changes: u32,
    outbox_changes: u32,
    /// Whether a grant failed because of the user's quota.
    over_lease_quota: bool,
    /// Whether a timer was set although the user's quota has no room for it.
    over_timer_quota: bool,
    /// Whether an entry was made although a stranger's share of the outbox has no room for it.
    over_outbox_share: bool,
    /// How often the guest has asked for the user, the roles or the claims.
    user_requests: u32,
}

/// The state of one call into a guest: everything that the call may read and change.
pub struct CallState(Box<CallData>);

/// Boxed, because it moves a dozen times on its way into an instance and back.
struct CallData {
    overlay: Overlay,
    events: EventRows,
    purpose: Purpose,
    context: Context,
    usage: Usage,
    log_lines: Vec<LogLine>,
    /// Lease counters, including the writes so far.
    leases: LeaseCounts,
    /// `leases` when the current input began, for a rollback.
    leases_saved: LeaseCounts,
    /// The limit on leases.
    leases_max: u64,
    /// The limit on the bytes that an input writes.
    write_bytes_max: usize,
    /// The limit on the bytes of the outbox.
    outbox_bytes_max: u64,
    /// The fuel for an input, if the machine's settings have any.
    input_fuel: Option<u64>,
    /// The limit on memory, if the machine's settings have one.
    memory_bytes: Option<u64>,
    /// The start of the leader's term, which can extend leases.
    term_began_ms: u64,
    history_first: Revision,
    /// The text of the request's [`Principal`].
    user: String,
    part: QueryPart,
    observation: Option<Observation>,
    origin: Origin,
    lineage: Option<Lineage>,
    /// The entries of the outbox that have got a lineage in the current call.
    siblings: Siblings,
    owners: Owners,
    /// The cluster version whose rules apply to the batch.
    version: ClusterVersion,
    /// Whether the machine is resident, so that the host cannot undo an input that the guest has accepted.
    is_resident: bool,
    recorded_keys: RecordedKeys,
    save_to: Option<Box<dyn std::io::Write + Send>>,
    restore_from: Option<Box<dyn Read + Send>>,
    /// With short reads: the most bytes that the next one returns.
    short_read_bytes: Option<u32>,
}

/// Functions for the host.
impl CallState {
    /// The call state for the inputs of a batch over `view`, of a machine at `applied_state`.
    pub fn for_batch(view: Arc<dyn View>, applied_state: &AppliedState) -> CallState {
        CallState::new(view, Purpose::Apply, applied_state)
    }

    /// The call state for one query of `view`, of a machine at `applied_state`.
    pub fn for_query(view: Arc<dyn View>, at: QueryView, applied_state: &AppliedState) -> CallState {
        let mut call_state = CallState::new(view, Purpose::Query, applied_state);
        call_state.0.context = Context { index: at.index, offset: 0, time: at.time, revision: at.revision };
        call_state
    }

    /// The same for a request of `user`.
    pub fn with_user(mut self, user: &str) -> CallState {
        self.set_user(user);
        self
    }

    /// The same for the second part of a query.
    pub fn with_verdict(mut self, verdict: Bytes) -> CallState {
        self.0.part = QueryPart::Second(verdict);
        self
    }

    /// The same for a query that gets a blank position.
    pub fn with_observation(mut self, observation: Observation) -> CallState {
        self.0.observation = Some(observation);
        self
    }

    /// The record of a query that is observed.
    pub fn observation(&self) -> Option<&Observation> {
        self.0.observation.as_ref()
    }

    /// Records that the result of the current call may differ for the same rows and the same user.
    pub fn note_volatile(&self) {
        if let Some(observation) = &self.0.observation {
            observation.note_volatile();
        }
    }

    /// Sets the user of the next input; empty if there is none.
    pub(super) fn set_user(&mut self, user: &str) {
        self.0.user.clear();
        self.0.user.push_str(user);
    }

    /// The call state in which a resident guest writes its state to `sink`.
    pub fn for_save(view: Arc<dyn View>, sink: Box<dyn std::io::Write + Send>) -> CallState {
        let mut call_state = CallState::new(view, Purpose::Save, &AppliedState::default());
        call_state.0.save_to = Some(sink);
        call_state
    }

    /// The call state in which a resident guest reads its state from `source`.
    pub fn for_restore(view: Arc<dyn View>, source: Box<dyn Read + Send>) -> CallState {
        let mut call_state = CallState::new(view, Purpose::Restore, &AppliedState::default());
        call_state.0.restore_from = Some(source);
        call_state
    }

    /// Makes each read of the snapshot return less than its limit, to test a guest. The first returns one
    /// byte.
    pub fn with_short_reads(mut self) -> CallState {
        self.0.short_read_bytes = Some(1);
        self
    }

    fn new(view: Arc<dyn View>, purpose: Purpose, applied_state: &AppliedState) -> CallState {
        let in_force = applied_state.settings.in_force();
        CallState(Box::new(CallData {
            overlay: Overlay::over(view),
            events: EventRows::after(applied_state.event_bytes),
            purpose,
            context: Context::default(),
            usage: Usage::default(),
            log_lines: Vec::new(),
            leases: applied_state.leases,
            leases_saved: applied_state.leases,
            leases_max: in_force.leases_max,
            write_bytes_max: in_force.input_write_bytes as usize,
            outbox_bytes_max: in_force.outbox_bytes,
            input_fuel: applied_state.settings.input_fuel,
            memory_bytes: applied_state.settings.memory_bytes,
            term_began_ms: applied_state.term_began.0,
            history_first: applied_state.history_first,
            user: String::new(),
            part: QueryPart::First,
            observation: None,
            origin: Origin::Other,
            lineage: None,
            siblings: Siblings::default(),
            owners: Owners::default(),
            version: ClusterVersion::FIRST,
            is_resident: false,
            recorded_keys: RecordedKeys::default(),
            save_to: None,
            restore_from: None,
            short_read_bytes: None,
        }))
    }

    /// Sets the cluster version of the batch, and the world of the machine.
    pub(super) fn set_rules(&mut self, version: ClusterVersion, is_resident: bool) {
        (self.0.version, self.0.is_resident) = (version, is_resident);
    }

    pub(super) fn version(&self) -> ClusterVersion {
        self.0.version
    }

    /// The bytes of the rows, events and entries that the current call has written.
    pub(super) fn write_bytes(&self) -> usize {
        self.0.usage.write_bytes
    }

    /// A hint that the batch has about this many inputs.
    pub(super) fn expect_inputs(&mut self, inputs: usize) {
        self.0.events.expect_inputs(inputs);
        if !self.0.is_resident {
            self.0.overlay.reserve(Table::Store, 2 * inputs);
        }
    }

    /// Begins an input: sets the savepoint for a rollback, and resets the use of limits.
    pub fn begin(&mut self, context: Context) {
        self.0.overlay.savepoint();
        self.0.events.savepoint();
        self.0.leases_saved = self.0.leases;
        self.0.context = context;
        self.0.usage = Usage::default();
        self.0.siblings = Siblings::default();
        self.0.log_lines.clear();
    }

    /// Undoes everything since [`begin`](CallState::begin). Log lines stay.
    pub fn rollback(&mut self) {
        self.0.overlay.rollback();
        self.0.events.rollback();
        self.0.leases = self.0.leases_saved;
        self.0.usage = Usage::default();
        self.0.siblings = Siblings::default();
    }

    /// The number of events that the current call has emitted.
    pub fn events(&self) -> u32 {
        self.0.usage.events
    }

    /// The events of the current call, as they are stored.
    pub(super) fn encoded_events(&self) -> &[u8] {
        self.0.events.since_savepoint()
    }

    /// Whether the current call has emitted a `put`.
    pub(super) fn has_put(&self) -> bool {
        self.0.usage.puts > 0
    }

    /// Whether the current call has changed rows, events, leases or the outbox.
    pub(super) fn has_changes(&self) -> bool {
        self.0.usage.write_bytes > 0 || self.0.usage.lease_changes > 0 || self.0.usage.outbox_changes > 0
    }

    /// The first revision of the machine's history. Every rollback of the state raises it.
    pub fn history_first(&self) -> Revision {
        self.0.history_first
    }

    /// The calls of the machine that may share an instance.
    pub fn instance_rule(&self) -> Result<InstanceRule, Fault> {
        Ok(InstanceRule::from_row(self.0.overlay.get(Table::Leases, ISOLATION_ROW)?.as_deref()))
    }

    /// The key of the current call's random bytes; `None` if the machine has no secret seed. A query is not
    /// replicated, so its key comes from `entropy`.
    pub fn random_key(&self, entropy: impl FnOnce() -> RandomKey) -> Result<Option<RandomKey>, Fault> {
        let (Context { index, time, .. }, seed) = (self.0.context, || SecretSeed::of_call(&self.0.overlay));
        Ok(match self.0.purpose {
            Purpose::Save | Purpose::Restore => None,
            _ if self.0.recorded_keys.random.is_some() => self.0.recorded_keys.random,
            Purpose::Apply => seed()?.map(|seed| seed.batch_key(index, time)),
            Purpose::Query => seed()?.map(|_| entropy()),
        })
    }

    /// The key of the machine's cursors; `None` if the machine has no secret seed.
    pub fn cursor_key(&self) -> Result<Option<[u8; 32]>, Fault> {
        match self.0.recorded_keys.cursors {
            Some(key) => Ok(Some(key)),
            None => Ok(SecretSeed::of_call(&self.0.overlay)?.map(|seed| seed.cursor_key())),
        }
    }

    /// Records that the current call draws random bytes. Those of a query are for its caller alone.
    pub fn note_random(&mut self) {
        self.note_volatile();
        if self.0.purpose == Purpose::Query && self.verdict().is_none() {
            self.0.usage.user_requests = self.0.usage.user_requests.max(1);
        }
    }

    /// Lets a replayed call get the random bytes and the cursors that it got in production.
    pub fn set_recorded_keys(&mut self, keys: RecordedKeys) {
        self.0.recorded_keys = keys;
    }

    /// The rows that the current call has written, without its events. Used to compare runs.
    pub fn written(&self) -> Vec<Write> {
        self.0.overlay.since_savepoint()
    }

    /// Takes the log lines of the current call.
    pub fn take_log_lines(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.0.log_lines)
    }

    /// Puts the log lines of an earlier call before those of the current one.
    pub fn prepend_log_lines(&mut self, lines: Vec<LogLine>) {
        self.0.log_lines.splice(..0, lines);
    }

    /// The writes so far and the lease counters, for the host's own operations.
    pub(super) fn host_rows(&mut self) -> (&mut Overlay, &mut LeaseCounts) {
        (&mut self.0.overlay, &mut self.0.leases)
    }

    /// Extends clients' leases from this time on, as at the start of a leader's term.
    pub(super) fn begin_term(&mut self, time_ms: u64) {
        self.0.term_began_ms = time_ms;
    }

    /// Takes over the limits of changed settings, from the next input on.
    pub(super) fn set_limits(&mut self, settings: &Settings) {
        let in_force = settings.in_force();
        self.0.leases_max = in_force.leases_max;
        self.0.write_bytes_max = in_force.input_write_bytes as usize;
        self.0.outbox_bytes_max = in_force.outbox_bytes;
        self.0.input_fuel = settings.input_fuel;
        self.0.memory_bytes = settings.memory_bytes;
    }

    /// The same for a machine with these settings.
    pub(super) fn with_limits(mut self, settings: &Settings) -> CallState {
        self.set_limits(settings);
        self
    }

    /// The limit on memory, if the machine's settings raise the one that it was created with.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.0.memory_bytes
    }

    /// The fuel for an input, if the machine's settings replace the fuel that it was created with.
    pub fn input_fuel(&self) -> Option<u64> {
        self.0.input_fuel
    }

    /// The writes of the batch, the lease counters, and the total bytes of all events ever emitted.
    pub(super) fn finish(mut self) -> (Overlay, LeaseCounts, u64) {
        let bytes = self.0.events.bytes();
        for (key, row) in self.0.events.into_rows() {
            self.0.overlay.put(Table::Events, key, Some(row));
        }
        (self.0.overlay, self.0.leases, bytes)
    }

    /// Flushes the sink after a save.
    pub fn finish_save(&mut self) -> Result<(), Fault> {
        match &mut self.0.save_to {
            Some(sink) => sink.flush().map_err(|e| Fault::new(format!("cannot write a snapshot: {e}"))),
            None => Ok(()),
        }
    }
}

/// Quotas of users.
impl CallState {
    /// Finds out whether any leases or rows have an owner. Precedes the operations of a batch.
    pub(super) fn read_owners(&mut self) -> Result<(), Fault> {
        self.0.owners = Owners::read(&self.0.overlay)?;
        Ok(())
    }

    /// Sets the quota of the next operation.
    pub(super) fn set_quota(&mut self, quota: Quota) {
        self.0.owners.set_quota(quota);
    }

    /// Charges the next input, which is a timer, a reply or an upgrade, to `owner`.
    pub(super) fn set_owner(&mut self, owner: Option<&Owner>) {
        if self.0.version >= ClusterVersion::DEFERRED_LIMITS {
            self.0.owners.set_owner(owner);
        }
    }

    /// The stranger to whom the current call is charged.
    pub(super) fn paying_stranger(&self) -> Option<&str> {
        self.0.owners.paying_stranger(&self.0.user)
    }

    /// The owner of the entries that the current call adds to the outbox.
    pub(super) fn owner(&self) -> Option<Box<Owner>> {
        self.0
            .owners
            .owner(&self.0.user)
            .filter(|_| self.0.version >= ClusterVersion::DEFERRED_LIMITS)
            .map(Box::new)
    }

    /// Whether the current call may set a timer. Over the user's quota, a stored machine may too, and the
    /// host undoes its input afterwards. So a guest that expects no failure does not crash.
    pub(super) fn admit_timer(&mut self) -> Result<bool, Fault> {
        if self.0.version < ClusterVersion::DEFERRED_LIMITS
            || self.0.owners.may_grant(&self.0.overlay, &self.0.user)?
        {
            return Ok(true);
        }
        self.0.usage.over_lease_quota |= self.0.is_resident;
        self.0.usage.over_timer_quota = !self.0.is_resident;
        Ok(!self.0.is_resident)
    }

    /// Whether the host must undo the current call, because it has set too many timers.
    pub(super) fn is_over_timer_quota(&self) -> bool {
        self.0.usage.over_timer_quota
    }

    /// Like [`admit_timer`](Self::admit_timer), for a stranger's share of the outbox.
    pub(super) fn admit_outbox_bytes(&mut self, bytes: u64) -> Result<bool, Fault> {
        if self.is_within_share(self.0.outbox_bytes_max, |owned| owned.outbox_bytes + bytes)? {
            return Ok(true);
        }
        self.0.usage.over_outbox_share = !self.0.is_resident;
        Ok(!self.0.is_resident)
    }

    /// Whether the host must undo the current call, because it has added too much to the outbox.
    pub(super) fn is_over_outbox_share(&self) -> bool {
        self.0.usage.over_outbox_share
    }

    /// Whether the user may have another lease.
    pub(super) fn may_grant(&self) -> Result<bool, Fault> {
        Ok(self.0.owners.may_grant(&self.0.overlay, &self.0.user)?
            && self.is_within_share(self.0.leases_max, |owned| owned.granted + 1)?)
    }

    /// Whether that lease may be a session.
    pub(super) fn may_open_session(&self, sessions_max: u64) -> Result<bool, Fault> {
        self.is_within_share(sessions_max, |owned| owned.sessions + 1)
    }

    fn is_within_share(&self, limit: u64, wanted: impl Fn(Owned) -> u64) -> Result<bool, Fault> {
        self.0.owners.is_within_share(&self.0.overlay, &self.0.user, limit, wanted)
    }

    /// Whether a grant of the current call failed because of the user's quota.
    pub(super) fn is_over_lease_quota(&self) -> bool {
        self.0.usage.over_lease_quota
    }

    /// Counts a new lease for the user.
    pub(super) fn charge_lease(&mut self, id: u64, is_session: bool) -> Result<(), Fault> {
        self.0.owners.charge_lease(&mut self.0.overlay, &self.0.user, id, is_session)
    }

    /// Removes a lease, also from its owner's count. Returns the keys that were attached.
    pub(super) fn remove_lease(&mut self, id: u64, lease: &Lease) -> Result<Vec<Vec<u8>>, Fault> {
        self.0.owners.release_lease(&mut self.0.overlay, id, lease.is_session)?;
        lease::remove(&mut self.0.overlay, &mut self.0.leases, id, lease)
    }

    /// Counts the writes of the current call for their owners, and returns whether the user's quota allows
    /// them. A call that emits only deletions is always allowed, so a user far above a lowered limit can get
    /// below it.
    pub(super) fn charge_rows(&mut self) -> Result<bool, Fault> {
        let has_put = self.has_put();
        let is_deletion = self.events() > 0 && !has_put;
        let allowed = |limit| if is_deletion { u64::MAX } else { state_size::allowed(limit, has_put) };
        self.0.owners.charge_rows(&mut self.0.overlay, &self.0.user, self.0.version, allowed)
    }
}

/// The contract's interface `store`.
impl CallState {
    /// The value of `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, CallError> {
        self.check_may_read("store.get")?;
        check_key(key)?;
        if let Some(observation) = &self.0.observation
            && let Some(question) = key.strip_prefix(QUESTION_PREFIX)
        {
            return Ok(observation.reply(question, &self.0.context));
        }
        Ok(self.0.overlay.get(Table::Store, key)?)
    }

    /// The values of `keys`, in the same order.
    pub fn get_many(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, CallError> {
        self.check_may_read("store.get-many")?;
        check("keys of get-many", keys.len(), GET_MANY_KEYS_MAX)?;
        let mut values = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            let value = self.get(key)?;
            bytes += value.as_ref().map_or(0, Bytes::len);
            check("bytes of get-many's values", bytes, GET_MANY_BYTES_MAX)?;
            values.push(value);
        }
        Ok(values)
    }

    /// Sets `key` to `value`.
    pub fn set(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), CallError> {
        self.check_may_write("store.set")?;
        check_key(&key)?;
        check_value(&value)?;
        self.charge_write(key.len() + value.len())?;
        self.0.overlay.put(Table::Store, key, Some(value.into()));
        Ok(())
    }

    /// Deletes `key`, if it is there.
    pub fn delete(&mut self, key: Vec<u8>) -> Result<(), CallError> {
        self.check_may_write("store.delete")?;
        check_key(&key)?;
        self.charge_write(key.len())?;
        self.0.overlay.put(Table::Store, key, None);
        Ok(())
    }

    /// Deletes the keys from `start` up to, not including, `end`, and returns their number. Each one counts
    /// as a separate delete.
    pub fn delete_span(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<u64, CallError> {
        self.check_may_write("store.delete-span")?;
        check_bounds(start, end)?;
        let room = self.0.write_bytes_max.saturating_sub(self.0.usage.write_bytes);
        let mut keys = Vec::new();
        let mut bytes = 0;
        self.0.overlay.scan(Table::Store, Span { start, end }, Direction::Forward, &mut |key, _| {
            bytes += key.len();
            keys.push(key.to_vec());
            if bytes > room { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        self.charge_write(bytes)?;
        let count = keys.len() as u64;
        for key in keys {
            self.0.overlay.put(Table::Store, key, None);
        }
        Ok(count)
    }

    /// The pairs of a span, in key order or reversed: at most `limit` (0: no limit), and none after the pair
    /// that reaches 1 MiB.
    pub fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u32,
        direction: Direction,
    ) -> Result<Pairs, CallError> {
        self.check_may_read("store.scan")?;
        check_bounds(start, end)?;
        if (limit, direction) == (1, Direction::Backward)
            && let Some((key, value)) = self.0.overlay.appended_row(Span { start, end })?
        {
            return Ok(vec![(key.to_vec(), value.to_vec())]);
        }
        let pairs_max = if limit == 0 { usize::MAX } else { limit as usize };
        let mut pairs = Vec::new();
        let mut bytes = 0;
        self.0.overlay.scan(Table::Store, Span { start, end }, direction, &mut |key, value| {
            bytes += key.len() + value.len();
            pairs.push((key.to_vec(), value.to_vec()));
            let full = pairs.len() >= pairs_max || bytes >= SCAN_BYTES;
            if full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(pairs)
    }
}

/// The contract's interface `events`.
impl CallState {
    /// Emits one event under the input's revision.
    pub fn emit(&mut self, kind: EventKind, key: Vec<u8>, value: Vec<u8>) -> Result<(), CallError> {
        self.emit_borrowed(kind, &key, &value)
    }

    /// The same as [`emit`](Self::emit), for a caller that would have to copy its arguments.
    pub fn emit_borrowed(&mut self, kind: EventKind, key: &[u8], value: &[u8]) -> Result<(), CallError> {
        self.check_may_write("events.emit")?;
        check_key(key)?;
        check_value(value)?;
        check("events of one input", self.0.usage.events as usize + 1, EVENTS_MAX as usize)?;
        self.charge_write(key.len() + value.len())?;
        // The events of an input are stored in one row, and sent to watchers together.
        self.0.usage.event_bytes += key.len() + value.len();
        check("bytes of the events of one input", self.0.usage.event_bytes, WRITE_BYTES_MAX)?;
        self.0.events.push_borrowed(&self.0.context, kind, key, value);
        self.0.usage.events += 1;
        self.0.usage.puts += u32::from(kind == EventKind::Put);
        Ok(())
    }
}

/// The contract's interface `leases`.
impl CallState {
    /// Grants the machine a lease of its own, for `ttl_ms` milliseconds from the context's time.
    pub fn grant(&mut self, ttl_ms: u64) -> Result<Result<u64, LeaseFailure>, CallError> {
        self.charge_lease_change("leases.grant")?;
        if self.0.leases.live >= self.0.leases_max {
            return Ok(Err(LeaseFailure::TooMany));
        }
        if !self.may_grant()? {
            self.0.usage.over_lease_quota = true;
            return Ok(Err(LeaseFailure::TooMany));
        }
        let lease = Lease { of_machine: true, ..Lease::granted(self.0.context.time, ttl_ms) };
        let id = lease::insert(&mut self.0.overlay, &mut self.0.leases, lease)?;
        self.charge_lease(id, false)?;
        Ok(Ok(id))
    }

    /// Ends a lease and drops its attachments, without an input.
    pub fn revoke(&mut self, id: u64) -> Result<Result<(), LeaseFailure>, CallError> {
        self.charge_lease_change("leases.revoke")?;
        let Some(lease) = self.living(id)? else { return Ok(Err(LeaseFailure::UnknownLease)) };
        let keys = self.remove_lease(id, &lease)?;
        self.charge_write(keys.iter().map(Vec::len).sum())?;
        Ok(Ok(()))
    }

    /// Attaches `key` to a lease, and detaches it from its former one.
    pub fn attach(&mut self, id: u64, key: &[u8]) -> Result<Result<(), LeaseFailure>, CallError> {
        self.charge_lease_change("leases.attach")?;
        check_key(key)?;
        if self.living(id)?.is_none() {
            return Ok(Err(LeaseFailure::UnknownLease));
        }
        lease::attach(&mut self.0.overlay, id, key)?;
        Ok(Ok(()))
    }

    /// Detaches `key` from its lease, if it has one.
    pub fn detach(&mut self, key: &[u8]) -> Result<(), CallError> {
        self.charge_lease_change("leases.detach")?;
        check_key(key)?;
        Ok(lease::detach(&mut self.0.overlay, key)?)
    }

    /// The milliseconds left of a lease, at the time of the context or view. A query may see a lease with
    /// none left, until its end is in the log.
    pub fn remaining(&self, id: u64) -> Result<Result<u64, LeaseFailure>, CallError> {
        let lease = match self.0.purpose {
            Purpose::Apply => self.living(id)?,
            Purpose::Query => lease::find(&self.0.overlay, id)?,
            purpose => return Err(CallError::Limit(format!("leases.remaining in {purpose:?}"))),
        };
        self.note_volatile();
        let left = |lease: Lease| lease.end_ms(self.0.term_began_ms).saturating_sub(self.0.context.time);
        Ok(lease.map(left).ok_or(LeaseFailure::UnknownLease))
    }

    /// The lease `id`, if it is live.
    fn living(&self, id: u64) -> Result<Option<Lease>, Fault> {
        let found = lease::find(&self.0.overlay, id)?;
        Ok(found.filter(|lease| lease.lives(self.0.context.time, self.0.term_began_ms)))
    }

    fn charge_lease_change(&mut self, call: &str) -> Result<(), CallError> {
        self.check_may_write(call)?;
        self.0.usage.lease_changes += 1;
        check("lease changes of one input", self.0.usage.lease_changes as usize, LEASE_CHANGES_MAX as usize)
    }
}

/// Support for the contract's interface `messages`, which `outbox` implements.
impl CallState {
    /// The source of the current input.
    pub fn origin(&self) -> &Origin {
        &self.0.origin
    }

    pub(super) fn set_origin(&mut self, origin: Origin) {
        self.0.origin = origin;
    }

    pub(super) fn set_lineage(&mut self, lineage: Option<Lineage>) {
        self.0.lineage = lineage;
    }

    /// The lineage of the next entry that the current call adds to the outbox; empty if there is none.
    pub(super) fn next_lineage(&mut self, entry: &Entry) -> Result<Bytes, Fault> {
        let Some(lineage) = self.0.lineage else { return Ok(Bytes::new()) };
        // Only a secret seed tells the keys of this machine from those of another cluster's.
        if self.0.version < ClusterVersion::LINEAGES || self.random_key(RandomKey::default)?.is_none() {
            return Ok(Bytes::new());
        }
        Ok(lineage.of_entry(entry, &mut self.0.siblings))
    }

    pub(super) fn time_ms(&self) -> u64 {
        self.0.context.time
    }

    pub(super) fn outbox_bytes_max(&self) -> u64 {
        self.0.outbox_bytes_max
    }

    pub(super) fn charge_outbox_change(&mut self, call: &str) -> Result<(), CallError> {
        self.check_may_write(call)?;
        self.0.usage.outbox_changes += 1;
        check(
            "outbox changes of one input",
            self.0.usage.outbox_changes as usize,
            OUTBOX_CHANGES_MAX as usize,
        )
    }
}

/// The contract's interface `access`.
impl CallState {
    /// Sets the verdict with which the query continues.
    pub fn grant_access(&mut self, verdict: Vec<u8>) -> Result<(), CallError> {
        match self.0.purpose {
            Purpose::Query => self.0.part.grant(verdict),
            purpose => Err(CallError::Limit(format!("access.grant-access in {purpose:?}: only queries may"))),
        }
    }

    /// The verdict, in the second part of a query.
    pub fn verdict(&self) -> Option<&Bytes> {
        match &self.0.part {
            QueryPart::Second(verdict) => Some(verdict),
            QueryPart::First | QueryPart::Granted(_) => None,
        }
    }

    /// Forgets the verdict that the last call has granted, and returns it.
    pub fn take_grant(&mut self) -> Option<Bytes> {
        self.0.part.take_grant()
    }
}

/// The contract's interfaces `identity`, `profile`, `log` and `snapshot-stream`.
impl CallState {
    /// The user of the request, if there is one.
    pub fn user(&self) -> Option<&str> {
        Some(self.principal().name).filter(|user| !user.is_empty())
    }

    pub(super) fn principal(&self) -> Principal<'_> {
        Principal::of(&self.0.user)
    }

    /// The text of the user, with the roles and claims.
    pub fn packed_user(&self) -> &str {
        &self.0.user
    }

    /// The caller, for a guest that asks for the user, the roles or the claims.
    pub fn ask_for_user(&mut self) -> Result<Principal<'_>, CallError> {
        if self.verdict().is_some() {
            return Err(access::no_caller());
        }
        self.0.usage.user_requests = self.0.usage.user_requests.saturating_add(1);
        Ok(self.principal())
    }

    /// Whether the result of the current call may depend on its caller.
    pub fn was_user_asked(&self) -> bool {
        self.0.usage.user_requests > 0
    }

    /// How often the current call has asked for the user, the roles or the claims.
    pub(super) fn user_requests(&self) -> u32 {
        self.0.usage.user_requests
    }

    /// Logs a diagnostic line.
    pub fn log(&mut self, level: LogLevel, message: String) -> Result<(), CallError> {
        check("log lines of one call", self.0.log_lines.len() + 1, LOG_LINES_MAX)?;
        check("bytes of a log line", message.len(), LOG_LINE_BYTES_MAX)?;
        self.0.log_lines.push(LogLine { level, message });
        Ok(())
    }

    /// Writes one chunk of the snapshot being saved.
    pub fn write_chunk(&mut self, chunk: &[u8]) -> Result<(), CallError> {
        check("bytes of a snapshot chunk", chunk.len(), CHUNK_BYTES_MAX)?;
        let Some(sink) = &mut self.0.save_to else {
            return Err(CallError::Limit("snapshot-stream.write outside save".into()));
        };
        sink.write_all(chunk)
            .map_err(|e| CallError::Fault(Fault::new(format!("cannot write a snapshot: {e}"))))
    }

    /// Reads the next bytes of the snapshot being restored: at most `limit`, empty only at the end.
    pub fn read_chunk(&mut self, limit: u32) -> Result<Vec<u8>, CallError> {
        let Some(source) = &mut self.0.restore_from else {
            return Err(CallError::Limit("snapshot-stream.read outside restore".into()));
        };
        if limit == 0 {
            return Err(CallError::Limit("snapshot-stream.read of 0 bytes; at least 1".into()));
        }
        let mut chunk = Vec::new();
        let mut bytes_max = (limit as usize).min(CHUNK_BYTES_MAX) as u64;
        if let Some(short_bytes) = &mut self.0.short_read_bytes {
            bytes_max = (bytes_max - 1).clamp(1, u64::from(*short_bytes));
            *short_bytes = short_bytes.saturating_mul(3);
        }
        let read = source.by_ref().take(bytes_max).read_to_end(&mut chunk);
        read.map_err(|e| CallError::Fault(Fault::new(format!("cannot read a snapshot: {e}"))))?;
        Ok(chunk)
    }
}

/// Checks of permissions and limits.
impl CallState {
    fn check_may_read(&self, call: &str) -> Result<(), CallError> {
        match self.0.purpose {
            Purpose::Apply | Purpose::Query => Ok(()),
            purpose => Err(CallError::Limit(format!("{call} in {purpose:?}"))),
        }
    }

    fn check_may_write(&self, call: &str) -> Result<(), CallError> {
        match self.0.purpose {
            Purpose::Apply => Ok(()),
            purpose => Err(CallError::Limit(format!("{call} in {purpose:?}: {ONLY_APPLY_WRITES}"))),
        }
    }

    pub(super) fn charge_write(&mut self, bytes: usize) -> Result<(), CallError> {
        self.0.usage.write_bytes += bytes;
        let (written, max) = (self.0.usage.write_bytes, self.0.write_bytes_max);
        if written <= max {
            return Ok(());
        }
        let remedy = Setting::INPUT_WRITE_BYTES.remedy(max as u64);
        Err(CallError::Limit(format!("bytes written by one input: {written}, at most {max}; {remedy}")))
    }
}

fn check(subject: &str, value: usize, max: usize) -> Result<(), CallError> {
    if value <= max { Ok(()) } else { Err(CallError::Limit(format!("{subject}: {value}, at most {max}"))) }
}

fn check_key(key: &[u8]) -> Result<(), CallError> {
    if key.is_empty() {
        return Err(CallError::Limit("an empty key; at least 1 byte".into()));
    }
    check("bytes of a key", key.len(), KEY_BYTES_MAX)
}

fn check_value(value: &[u8]) -> Result<(), CallError> {
    check("bytes of a value", value.len(), VALUE_BYTES_MAX)
}

fn check_bounds(start: &[u8], end: Option<&[u8]>) -> Result<(), CallError> {
    check("bytes of a span's start", start.len(), KEY_BYTES_MAX + 1)?;
    check("bytes of a span's end", end.map_or(0, <[u8]>::len), KEY_BYTES_MAX + 1)
}

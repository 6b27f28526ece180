//! The content of a Raft entry (a timestamp and a list of operations), and the applied state of a machine
//! after it.

use bytes::Bytes;
use prost::Message;

use super::lease::LeaseCounts;
use super::outbox::Step;
use super::outbox::{Delivery, OutboxStep};
use super::outcome::HostCode;
use super::prefixes;
use super::principal::Principal;
use super::quota::Quota;
use super::resident::Replacement;
use super::settings::Settings;
use super::table_editor;
use super::versions::{Rollback, VersionAct, VersionStep};
use crate::error::{Fault, REPAIR};
use crate::id::{ClusterVersion, Digest, Index, LogTime, Revision, StateHash};

/// One Raft entry of a machine's group. The leader fixes it; it is never split or merged afterwards.
///
/// Tag 15 is taken by the wall clock's offset (`time::WallOffset`), which machines must not see.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// The leader's timestamp: milliseconds since the Unix epoch, never below the last batch's.
    #[prost(uint64, tag = "1")]
    pub time_ms: u64,
    /// The operations, in the order in which they are applied.
    #[prost(message, repeated, tag = "2")]
    pub operations: Vec<Operation>,
    /// Whether it is the first of its leader's term: clients' leases are then extended, so that there is time
    /// to renew them.
    #[prost(bool, tag = "3")]
    pub begins_term: bool,
    /// The cluster version whose rules apply to the batch. The first release wrote none.
    #[prost(uint64, tag = "4")]
    pub version: u64,
}

/// A client's command, or an operation that the host itself carries out.
#[derive(Clone, PartialEq, Message)]
pub struct Operation {
    /// The kind. `None` means that a newer version wrote it; the outcome is `HostCode::Invalid`.
    // A variant whose tag is missing here would be written, but read as `None`. A test compares the two.
    #[prost(oneof = "Act", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 17, 19, 21, 22, 23, 24")]
    pub act: Option<Act>,
    /// For a command in a session: its sequence number, which makes it safe to retry.
    #[prost(message, optional, tag = "14")]
    pub numbered: Option<SequenceInfo>,
    /// The trace context, to follow the operation across nodes; usually empty. Guests do not see it.
    #[prost(bytes = "vec", tag = "15")]
    pub trace: Vec<u8>,
    /// The user that sent it; empty if there is none. From cluster version 9 on, it may also have the
    /// roles and claims.
    #[prost(string, tag = "16")]
    pub user: String,
    /// The user's limits in the machine, if there are any. From [`ClusterVersion::BACKUPS`] on.
    #[prost(message, optional, boxed, tag = "18")]
    pub quota: Option<Box<Quota>>,
    /// For a command outside a session: a key that makes it safe to retry; empty if there is none. From
    /// cluster version 8 on.
    #[prost(string, tag = "20")]
    pub idempotency_key: String,
}

/// The kinds of operation.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Act {
    /// A client's command, as the guest will see it.
    #[prost(bytes = "bytes", tag = "1")]
    Command(Bytes),
    /// The machine's first input. Does nothing if the machine was created already.
    #[prost(message, tag = "2")]
    Create(Create),
    /// Ends these leases, whose deadline has passed. Leases that were renewed meanwhile are left alone.
    #[prost(message, tag = "3")]
    Expire(Expire),
    /// The leader's decision on an input that ran out of fuel or stack.
    #[prost(message, tag = "4")]
    Verdict(ExhaustionDecision),
    /// The leader's hash at an earlier index, which replicas compare with their own. Changes nothing.
    #[prost(message, tag = "5")]
    Beacon(HashCheck),
    /// Grants a lease to a client. [`granted`](Operation::granted) reads its id from the outcome.
    #[prost(message, tag = "6")]
    Grant(Grant),
    /// Renews leases for clients. The outcome is a [`RenewOutcome`].
    #[prost(message, tag = "7")]
    Renew(Renew),
    /// Ends a lease for a client. The outcome has no answer.
    #[prost(uint64, tag = "8")]
    Revoke(u64),
    /// Opens a session for a client: a lease with numbered commands. The outcome is that of a grant.
    #[prost(message, tag = "9")]
    OpenSession(Grant),
    /// Changes the machine's settings. The outcome has no answer.
    #[prost(message, tag = "10")]
    Configure(Settings),
    /// Discards the events before this revision, on all replicas.
    #[prost(uint64, tag = "11")]
    Trim(u64),
    /// Switches the machine to another component. It is always alone in its batch.
    #[prost(message, tag = "12")]
    Upgrade(Upgrade),
    /// Grants a lease under an id that the client chose. Any id that no lease has is accepted, even one that
    /// the host assigned before, which [`Grant`](Act::Grant) refuses. The outcome is that of a grant.
    #[prost(message, tag = "13")]
    GrantAs(Grant),
    /// Marks the point after which a restored or recovered machine may differ from the history that its
    /// clients saw. Ends all sessions, discards all events, and skips the revisions and lease ids that the
    /// lost history may have used. From [`ClusterVersion::BACKUPS`] on.
    #[prost(message, tag = "17")]
    Fork(()),
    /// Follows a fork: compacts a machine of `builtin:kv` at its present revision, so that it refuses reads
    /// of the skipped revisions. Does nothing to other machines. From cluster version 7 on.
    #[prost(message, tag = "19")]
    Compact(KvModules),
    /// Deletes a bounded number of expired idempotency keys. From cluster version 8 on.
    #[prost(message, tag = "21")]
    ExpireKeys(()),
    /// Fires timers, ends messages and webhooks, or carries out an operator's change of the outbox. From
    /// cluster version 8 on.
    #[prost(message, tag = "22")]
    Outbox(OutboxStep),
    /// Applies messages from another machine. From cluster version 8 on.
    #[prost(message, tag = "23")]
    Deliver(Delivery),
    /// Rolls the machine back, confirms an upgrade, or continues the work of either. From cluster version 8
    /// on. Also has the operations of later versions.
    #[prost(message, tag = "24")]
    Version(VersionStep),
}

/// How the host treats a kind of operation. The methods of [`Operation`] explain the fields.
#[derive(Clone, Copy)]
struct Handling {
    is_charged: bool,
    is_alone: bool,
    unblocks_machine: bool,
    hides_user: bool,
}

impl Handling {
    const PLAIN: Handling =
        Handling { is_charged: false, is_alone: false, unblocks_machine: false, hides_user: false };

    /// Has no wildcard, so that a new kind of operation does not compile until it is listed here.
    #[inline]
    fn of(operation: &Operation) -> Handling {
        let plain = Handling::PLAIN;
        let Some(act) = &operation.act else { return plain };
        match act {
            Act::Command(_) | Act::Grant(_) | Act::GrantAs(_) | Act::OpenSession(_) | Act::Deliver(_) => {
                Handling { is_charged: true, ..plain }
            }
            Act::Upgrade(_) => Handling { is_alone: true, ..plain },
            Act::Version(version) => version.step.as_ref().map_or(plain, Handling::of_version),
            Act::Verdict(_) => Handling { unblocks_machine: true, ..plain },
            Act::Revoke(_) | Act::Expire(_) | Act::Outbox(_) => Handling { hides_user: true, ..plain },
            Act::Create(_)
            | Act::Configure(_)
            | Act::Fork(())
            | Act::Compact(_)
            | Act::ExpireKeys(())
            | Act::Beacon(_)
            | Act::Renew(_)
            | Act::Trim(_) => plain,
        }
    }

    fn of_version(act: &VersionAct) -> Handling {
        match act {
            VersionAct::Upgrade(_)
            | VersionAct::Rollback(_)
            | VersionAct::BeginBuild(_)
            | VersionAct::Build(_)
            | VersionAct::AbandonBuild(_)
            | VersionAct::Tripwire(_)
            | VersionAct::Seed(_)
            | VersionAct::StepClock(_)
            | VersionAct::Gap(_)
            | VersionAct::Replace(_) => Handling { is_alone: true, ..Handling::PLAIN },
            VersionAct::Confirm(())
            | VersionAct::Continue(())
            | VersionAct::Create(_)
            | VersionAct::Isolate(_)
            | VersionAct::ShareInstances(_)
            | VersionAct::CrashedQueries(_)
            | VersionAct::Erase(_) => Handling::PLAIN,
        }
    }
}

/// The modules that are `builtin:kv`, of any release.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KvModules {
    /// The sha256 of each component.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub digests: Vec<Vec<u8>>,
}

/// The session and the sequence number of a command.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SequenceInfo {
    /// The session's id.
    #[prost(uint64, tag = "1")]
    pub session: u64,
    /// The command's sequence number in the session, from 1.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The client has received the outcomes of all commands up to this number.
    #[prost(uint64, tag = "3")]
    pub acknowledged: u64,
}

/// A request for a lease.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Grant {
    /// The time to live without a renewal, in milliseconds; at least 1.
    #[prost(uint64, tag = "1")]
    pub ttl_ms: u64,
    /// The id that the client wants; 0 for any.
    #[prost(uint64, tag = "2")]
    pub id: u64,
}

/// A request to renew leases.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Renew {
    /// The ids of the leases.
    #[prost(uint64, repeated, tag = "1")]
    pub leases: Vec<u64>,
}

/// The result of a [`Renew`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RenewOutcome {
    /// For each lease the time that it lives from now on, in milliseconds; 0 if there is no such lease or it
    /// is the machine's own.
    #[prost(uint64, repeated, tag = "1")]
    pub ttls_ms: Vec<u64>,
}

/// Creates the machine from `module` with `configuration`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Create {
    /// The sha256 of the component, 32 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    /// The creator's configuration, as given.
    #[prost(bytes = "bytes", tag = "2")]
    pub configuration: Bytes,
    /// The initial settings, if they are not the defaults.
    #[prost(message, optional, tag = "3")]
    pub settings: Option<Settings>,
}

/// Switches the machine to `module`, which receives `argument` with its first input.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Upgrade {
    /// The sha256 of the component, 32 bytes.
    #[prost(bytes = "vec", tag = "1")]
    pub module: Vec<u8>,
    /// The operator's argument for the migration.
    #[prost(bytes = "bytes", tag = "2")]
    pub argument: Bytes,
    /// How long the state before the upgrade is kept for a rollback. From cluster version 8 on.
    #[prost(uint64, tag = "3")]
    pub keep_ms: u64,
    /// How long crashes are counted, to return to the previous module. From cluster version 8 on.
    #[prost(uint64, tag = "4")]
    pub guard_ms: u64,
    /// The number of crashes at which it returns.
    #[prost(uint32, tag = "5")]
    pub guard_crashes: u32,
}

impl Upgrade {
    /// The component; `None` if `module` is not a valid digest.
    pub fn module(&self) -> Option<Digest> {
        self.module.as_slice().try_into().map(Digest).ok()
    }
}

impl Create {
    /// The component; `None` if `module` is not a valid digest.
    pub fn module(&self) -> Option<Digest> {
        self.module.as_slice().try_into().map(Digest).ok()
    }
}

/// Ends leases whose deadline has passed.
#[derive(Clone, PartialEq, Message)]
pub struct Expire {
    /// Their ids. The leases end in the order of their deadlines, then ids.
    #[prost(uint64, repeated, tag = "1")]
    pub leases: Vec<u64>,
}

/// The leader's decision on an input that ran out of fuel or stack.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ExhaustionDecision {
    /// The index of the batch.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The input's offset in it.
    #[prost(uint32, tag = "2")]
    pub offset: u32,
    /// True: the input fails on every replica. False: the whole batch completes with a larger budget.
    #[prost(bool, tag = "3")]
    pub exhausted: bool,
    /// The outcome of an input that fails, a [`HostCode`]; 0 stands for `exhausted`.
    #[prost(uint32, tag = "4")]
    pub code: u32,
    /// For a batch of a stored machine that completes: whether each input needs a fresh instance.
    #[prost(bool, tag = "5")]
    pub one_by_one: bool,
}

impl ExhaustionDecision {
    /// The outcome of an input that fails.
    pub fn outcome(&self) -> HostCode {
        HostCode::read(self.code).unwrap_or(HostCode::Exhausted)
    }
}

/// The index and the hash of the leader when it proposed this.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct HashCheck {
    /// The last index that the leader had applied.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The rolling hash at that index, 32 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
}

impl Batch {
    /// A batch of client commands, for tests and benches.
    pub fn of_commands(time_ms: u64, commands: impl IntoIterator<Item = Bytes>) -> Batch {
        let operations = commands.into_iter().map(Operation::command).collect();
        Batch { time_ms, operations, ..Batch::default() }
    }

    /// The batch that follows the last entry of a restored or recovered machine, under the rules of
    /// [`ClusterVersion::BACKUPS`]: see [`Act::Fork`].
    pub fn fork(time_ms: u64) -> Batch {
        let operations = vec![Act::Fork(()).into()];
        Batch { time_ms, operations, begins_term: true, version: ClusterVersion::BACKUPS.0 }
    }

    /// The same under the rules of cluster version 7.
    pub fn compacting_fork(time_ms: u64, modules: KvModules) -> Batch {
        let operations = vec![Act::Fork(()).into(), Act::Compact(modules).into()];
        Batch { time_ms, operations, begins_term: true, version: ClusterVersion::OWNERS.0 }
    }

    /// Whether replicas agree in the log on inputs that run out of fuel or stack. In clusters with nodes of
    /// the first release each replica of a stored machine decides alone.
    pub fn has_agreed_endings(&self) -> bool {
        self.version >= ClusterVersion::AGREED_ENDINGS.0
    }

    /// The new component, if the batch is an upgrade or a rollback.
    pub fn upgrade(&self) -> Option<Digest> {
        match self.operations.as_slice() {
            [operation] => operation.next_module(),
            _ => None,
        }
    }

    /// Its parameters if the batch replaces a faulty module.
    pub fn replacement(&self) -> Option<&Replacement> {
        match self.operations.as_slice() {
            [operation] => operation.replacement(),
            _ => None,
        }
    }

    /// The component that applies the batch to a machine at `applied_state`. `None` if the machine was not
    /// created, and this batch does not create it.
    pub fn component(&self, applied_state: &AppliedState) -> Option<Digest> {
        let created = || self.operations.iter().find_map(|operation| operation.creation()?.module());
        match applied_state.module {
            Some(present) => Some(self.upgrade().unwrap_or(present)),
            None => created(),
        }
    }

    /// Decodes a committed entry. A failure means corruption: the log has verified the entry's checksum
    /// before.
    pub fn read(bytes: Bytes) -> Result<Batch, Fault> {
        let damaged = |e| Fault::new(format!("cannot decode a committed batch: {e}"));
        let count = BatchOutline::decode(&*bytes).map_err(damaged)?.operations.len();
        let mut batch = Batch { operations: Vec::with_capacity(count), ..Batch::default() };
        batch.merge(bytes).map_err(damaged)?;
        Ok(batch)
    }
}

/// Counts the operations of an encoded [`Batch`]. They are large, and a growing list would copy them.
#[derive(Message)]
struct BatchOutline {
    #[prost(message, repeated, tag = "2")]
    operations: Vec<()>,
}

impl Operation {
    /// A client's command.
    pub fn command(payload: Bytes) -> Operation {
        Act::Command(payload).into()
    }

    /// Its approximate size in the log, in bytes.
    pub fn size(&self) -> usize {
        // Nearly all operations are commands, whose size is known without encoding the message.
        match &self.act {
            Some(Act::Command(payload)) => {
                let numbered = if self.numbered.is_some() { 48 } else { 16 };
                let quota = if self.quota.is_some() { 25 } else { 0 };
                let texts = self.trace.len() + self.user.len() + self.idempotency_key.len();
                payload.len() + texts + numbered + quota
            }
            _ => self.encoded_len(),
        }
    }

    /// The owner of its session or idempotency key.
    pub fn account(&self) -> &str {
        Principal::of(&self.user).account()
    }

    /// The user that the guest sees, with the roles and claims.
    pub(super) fn input_principal(&self) -> &str {
        match table_editor::editor_of(&self.user) {
            _ if Handling::of(self).hides_user => "",
            Some(_) => table_editor::USER,
            None => &self.user,
        }
    }

    /// The module to which it switches the machine.
    pub fn next_module(&self) -> Option<Digest> {
        match (self.upgrade(), self.replacement()) {
            (Some(upgrade), _) => upgrade.module(),
            (_, Some(replacement)) => replacement.module(),
            _ => self.rollback()?.module(),
        }
    }

    /// Its parameters if it replaces a faulty module.
    pub fn replacement(&self) -> Option<&Replacement> {
        match &self.act {
            Some(Act::Version(VersionStep { step: Some(VersionAct::Replace(replacement)) })) => {
                Some(replacement)
            }
            _ => None,
        }
    }

    /// Its parameters if it upgrades the machine, with or without conditions.
    pub fn upgrade(&self) -> Option<&Upgrade> {
        match &self.act {
            Some(Act::Upgrade(upgrade)) => Some(upgrade),
            Some(Act::Version(VersionStep { step: Some(VersionAct::Upgrade(checked)) })) => {
                Some(&checked.upgrade)
            }
            _ => None,
        }
    }

    /// Its parameters if it creates the machine, with or without a seed.
    pub fn creation(&self) -> Option<&Create> {
        match &self.act {
            Some(Act::Create(create)) => Some(create),
            Some(Act::Version(VersionStep { step: Some(VersionAct::Create(seeded)) })) => {
                Some(&seeded.create)
            }
            _ => None,
        }
    }

    pub fn rollback(&self) -> Option<&Rollback> {
        match &self.act {
            Some(Act::Version(VersionStep { step: Some(VersionAct::Rollback(rollback)) })) => Some(rollback),
            _ => None,
        }
    }

    /// Whether it is applied while the machine's state is rolled back.
    pub(super) fn runs_during_rollback(&self) -> bool {
        match &self.act {
            Some(Act::Version(version)) => {
                matches!(version.step, Some(VersionAct::Continue(()) | VersionAct::Replace(_)))
            }
            act => matches!(act, Some(Act::Verdict(_) | Act::Beacon(_))),
        }
    }

    /// The first cluster version at which it may be proposed. A replica of the previous release would
    /// diverge on an operation that it does not understand.
    pub fn needed_version(&self) -> ClusterVersion {
        match &self.act {
            Some(Act::Outbox(OutboxStep { step: Some(Step::KeepOccurrence(_)), .. })) => {
                ClusterVersion::SAFE_DEFAULTS
            }
            _ => ClusterVersion::OLDEST,
        }
    }

    /// Whether a user's quota applies to it.
    pub fn is_charged(&self) -> bool {
        Handling::of(self).is_charged
    }

    /// Whether it is applied once, however often it is sent.
    pub fn is_deduplicated(&self) -> bool {
        self.numbered.is_some() || !self.idempotency_key.is_empty()
    }

    /// Whether it must be alone in its batch: other operations would run in the wrong component.
    pub fn is_alone(&self) -> bool {
        Handling::of(self).is_alone
    }

    /// Whether the machine may be blocked until it is in the log. Limits on queued operations must not delay
    /// it.
    pub fn unblocks_machine(&self) -> bool {
        Handling::of(self).unblocks_machine
    }

    /// A client's command in a session.
    pub fn numbered(payload: Bytes, numbered: SequenceInfo) -> Operation {
        Operation { numbered: Some(numbered), ..Operation::command(payload) }
    }

    /// The machine's first input.
    pub fn create(module: Digest, configuration: Bytes) -> Operation {
        Operation::create_settled(module, configuration, None)
    }

    /// The machine's first input, with initial settings.
    pub fn create_settled(module: Digest, configuration: Bytes, settings: Option<Settings>) -> Operation {
        Act::Create(Create { module: module.0.to_vec(), configuration, settings }).into()
    }

    /// The lease id in the answer to a grant; `None` if it is another answer.
    pub fn granted(answer: &[u8]) -> Option<u64> {
        answer.try_into().map(u64::from_be_bytes).ok()
    }
}

impl From<Act> for Operation {
    fn from(act: Act) -> Operation {
        Operation { act: Some(act), ..Operation::default() }
    }
}

/// The applied state of a machine: its index, hash, settings and counters. Written with every batch, in the
/// same atomic write as the batch's effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedState {
    /// The last applied index of the group's log.
    pub index: Index,
    /// The timestamp of the last batch.
    pub time: LogTime,
    /// The revision of the last input that emitted events.
    pub revision: Revision,
    /// The rolling hash over everything up to `index`.
    pub hash: StateHash,
    /// The component that applies the next input; `None` before the machine is created.
    pub module: Option<Digest>,
    /// Lease counters.
    pub leases: LeaseCounts,
    /// The timestamp of the first batch in the current leader's term.
    pub term_began: LogTime,
    /// Events before this revision are not kept.
    pub history_first: Revision,
    /// Total bytes of all events ever emitted.
    pub event_bytes: u64,
    /// The machine's own settings.
    pub settings: Settings,
    /// Whether the rows are partly those from before the last upgrade. Queries must not read them.
    pub is_rolling_back: bool,
}

impl Default for AppliedState {
    fn default() -> AppliedState {
        AppliedState {
            index: Index(0),
            time: LogTime(0),
            revision: Revision::FIRST,
            hash: StateHash::default(),
            module: None,
            leases: LeaseCounts::default(),
            term_began: LogTime(0),
            history_first: Revision::FIRST,
            event_bytes: 0,
            settings: Settings::default(),
            is_rolling_back: false,
        }
    }
}

/// The stored form of [`AppliedState`].
#[derive(Clone, PartialEq, Message)]
struct HeadRow {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    time_ms: u64,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(bytes = "vec", tag = "4")]
    hash: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "5")]
    module: Option<Vec<u8>>,
    #[prost(uint64, tag = "6")]
    last_lease: u64,
    #[prost(uint64, tag = "7")]
    leases: u64,
    #[prost(uint64, tag = "8")]
    sessions: u64,
    #[prost(uint64, tag = "9")]
    term_began_ms: u64,
    #[prost(uint64, tag = "10")]
    history_first: u64,
    #[prost(uint64, tag = "11")]
    event_bytes: u64,
    #[prost(message, optional, tag = "12")]
    settings: Option<Settings>,
    #[prost(bool, tag = "13")]
    is_rolling_back: bool,
}

impl AppliedState {
    /// The key of this row in `Table::Head`.
    pub const KEY: &'static [u8] = prefixes::APPLIED_STATE;

    /// Encodes the row.
    pub fn encode(&self) -> Vec<u8> {
        HeadRow {
            index: self.index.0,
            time_ms: self.time.0,
            revision: self.revision.0,
            hash: self.hash.0.to_vec(),
            module: self.module.map(|digest| digest.0.to_vec()),
            last_lease: self.leases.last,
            leases: self.leases.live,
            sessions: self.leases.sessions,
            term_began_ms: self.term_began.0,
            history_first: self.history_first.0,
            event_bytes: self.event_bytes,
            settings: (self.settings != Settings::default()).then_some(self.settings),
            is_rolling_back: self.is_rolling_back,
        }
        .encode_to_vec()
    }

    /// Decodes a row. A failure means corruption.
    pub fn decode(bytes: &[u8]) -> Result<AppliedState, Fault> {
        let damaged = || Fault::new(format!("a machine's head row is damaged. {REPAIR}"));
        let row = HeadRow::decode(bytes).map_err(|_| damaged())?;
        let module = row.module.map(|m| m.try_into().map(Digest).map_err(|_| damaged())).transpose()?;
        Ok(AppliedState {
            index: Index(row.index),
            time: LogTime(row.time_ms),
            revision: Revision(row.revision),
            hash: StateHash(row.hash.try_into().map_err(|_| damaged())?),
            module,
            leases: LeaseCounts { last: row.last_lease, live: row.leases, sessions: row.sessions },
            term_began: LogTime(row.term_began_ms),
            history_first: Revision(row.history_first),
            event_bytes: row.event_bytes,
            settings: row.settings.unwrap_or_default(),
            is_rolling_back: row.is_rolling_back,
        })
    }
}

#[cfg(test)]
mod tests {
    use prost::encoding::{WireType, encode_key};

    use super::*;

    #[test]
    fn a_batch_is_read_into_a_list_of_its_exact_size() {
        let operations = vec![Operation::command("pay".into()); 5];
        let batch = Batch { time_ms: 7, operations, begins_term: true, version: 9 };
        let encoded = Bytes::from(batch.encode_to_vec());
        let read = Batch::read(encoded.clone()).unwrap();
        assert_eq!((read.operations.capacity(), read), (5, batch));
        assert!(Batch::read(encoded.slice(..6)).is_err());
    }

    /// Takes the tags from the source, because a list in this test could be forgotten as well.
    #[test]
    fn every_kind_of_operation_is_decoded() {
        let (_, variants) = include_str!("batch.rs").split_once("pub enum Act {").unwrap();
        let (variants, _) = variants.split_once("\n}").unwrap();
        let tags = variants.split("tag = \"").skip(1).map(|rest| rest.split('"').next().unwrap());
        let tags: Vec<u32> = tags.map(|tag| tag.parse().unwrap()).collect();
        assert!(tags.len() >= 16, "{tags:?}");
        for tag in tags {
            let is_decoded = [WireType::Varint, WireType::LengthDelimited].into_iter().any(|wire_type| {
                let mut field = Vec::new();
                encode_key(tag, wire_type, &mut field);
                field.push(0);
                Operation::decode(&field[..]).is_ok_and(|operation| operation.act.is_some())
            });
            assert!(is_decoded, "add {tag} to the tags of `Operation::act`");
        }
    }
}

//! RPC messages between nodes, besides Raft's: our own protobuf, inside the frames of the peer connections.

mod accounts;
mod balance;
mod calls;
mod live;
mod log_ends;
mod modules;
mod outbox;
mod rehearsal;
mod repair;
mod replay;
mod rewind;
mod tables;
mod versions;
mod vitals;
mod watch;

use bytes::Bytes;
use prost::Message;

pub use self::accounts::{AccountsAnswer, AccountsQuery};
pub use self::balance::{LeaderMoves, LoadReport, Transfers};
pub use self::calls::{CallLogPart, CallLogPosition, CallsAnswer, CallsQuery, FunctionCounts, QueryPosition};
pub use self::live::{LiveCall, LivePoll, LiveRound, RelayedRound};
pub use self::log_ends::{LogEnds, Quorums};
pub use self::modules::{ModuleFinding, ModuleFindings, ModuleSurvey, SurveyStage};
pub use self::outbox::{EntryQuery, OutboxAnswer, OutboxPart, OutboxQuery, SweepQuery};
pub use self::rehearsal::{RehearsalAnswer, RehearsalCall, RehearsalOrder, RehearsalPoll, RehearsalStep};
pub use self::repair::{RepairAnswer, RepairQuery};
pub use self::replay::{ReplayAnswer, ReplayQuery};
pub use self::rewind::RewindEffects;
pub use self::tables::{TablesAnswer, TablesCall, TablesQuery};
pub(crate) use self::versions::LocalEffects;
pub use self::versions::{
    BuildAnswer, BuildQuery, DataAnswer, DataQuery, EffectsOf, HandoverAnswer, HandoverQuery, HandoverWay,
    VersionsAnswer, VersionsQuery,
};
pub use self::vitals::NodeVitals;
pub use self::watch::{WatchPoll, WatchPollResponse};
use crate::entry::Membership;
use crate::error::{Error, Fault};
use crate::id::{Digest, GroupId, Index, LogTime, NodeId, ReplicaId, Revision, StateHash, Term};
use crate::machine::batch::Operation;
use crate::machine::outcome::{Outcome, OutcomeRow};
use crate::machine::settings::Settings;
use crate::messages::backup::{ExportRequest, ImportRequest, StepResponse};
use crate::messages::divergence::{Effects, Explanation};
use crate::messages::{Applied, Consistency, LeasePage, NodeReport, QueryResponse, ReplicaLog};
use crate::raft::SnapshotHead;

/// A command's outcome, with the reason that only this node knows.
pub struct OutcomeWithReason {
    /// The same on every replica.
    pub applied: Applied,
    /// Why the host ended the command: for people, and never replicated.
    pub reason: Option<String>,
}

impl From<Applied> for OutcomeWithReason {
    fn from(applied: Applied) -> OutcomeWithReason {
        OutcomeWithReason { applied, reason: None }
    }
}

/// A request to another node.
#[derive(Clone, PartialEq, Message)]
pub struct RpcRequest {
    /// The method; `None` if a newer version sent one that is not known here.
    #[prost(
        oneof = "RpcMethod",
        tags = "1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,20,21,22,23,24,25,26,27,28,29,\
            40,41,43,45,46,47,48,49,50,51,60"
    )]
    pub question: Option<RpcMethod>,
}

/// The methods that nodes call on each other.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RpcMethod {
    /// Append an operation to the log of a group that the receiver leads.
    #[prost(message, tag = "1")]
    Propose(Propose),
    /// Run a query of a machine that has no replica on the sender.
    #[prost(message, tag = "2")]
    Query(Query),
    /// Fetch a module from the sender, and store it: its digest.
    #[prost(bytes = "vec", tag = "3")]
    TakeModule(Vec<u8>),
    /// Fetch a snapshot from the sender.
    #[prost(message, tag = "4")]
    TakeSnapshot(SnapshotOffer),
    /// Transfer the leadership of a group that the receiver leads.
    #[prost(message, tag = "5")]
    Transfer(Transfer),
    /// Write the receiver's hash to the log of this group, which it leads.
    #[prost(uint64, tag = "6")]
    Beacon(u64),
    /// Return the hash of the receiver's replica once it has applied this index.
    #[prost(message, tag = "7")]
    GetHash(LogPosition),
    /// Return the receiver's report on itself.
    #[prost(message, tag = "8")]
    Report(()),
    /// Return the state of the receiver's replica in the log of this group.
    #[prost(uint64, tag = "9")]
    ReplicaLog(u64),
    /// Replace the state of the receiver's replica of this group with the leader's.
    #[prost(uint64, tag = "10")]
    Reseed(u64),
    /// Send the state of a group that the receiver leads to the sender's replica.
    #[prost(message, tag = "11")]
    SnapshotRequest(SnapshotRequest),
    /// Explain why the receiver's replica of this group has halted.
    #[prost(uint64, tag = "12")]
    Explain(u64),
    /// Find where the sender's replica diverged from the receiver's, which leads the group.
    #[prost(message, tag = "13")]
    Compare(Compare),
    /// Return the next events of a watch of a machine that has no replica on the sender.
    #[prost(message, tag = "14")]
    Watch(WatchPoll),
    /// List leases of a machine that has no replica on the sender.
    #[prost(message, tag = "15")]
    Leases(LeaseQuery),
    /// Return the settings of this group's machine once the receiver has applied this index.
    #[prost(message, tag = "16")]
    Settings(LogPosition),
    /// Store and compile a module of the sender, and answer once that is done: its digest.
    #[prost(bytes = "vec", tag = "17")]
    CompileModule(Vec<u8>),
    /// Note that the sender's disk is full: its [`DiskLevel`](crate::node::disk::DiskLevel).
    #[prost(int32, tag = "18")]
    DiskAlarm(i32),
    /// Take a step of a backup.
    #[prost(message, tag = "19")]
    Export(ExportRequest),
    /// Take a step of a restore.
    #[prost(message, tag = "20")]
    Import(ImportRequest),
    /// Read the outbox of a machine that the receiver leads.
    #[prost(message, tag = "21")]
    Outbox(OutboxQuery),
    /// Take part in the deletion of modules.
    #[prost(message, tag = "25")]
    SurveyModules(ModuleSurvey),
    /// Read a machine's upgrades from the receiver's replica.
    #[prost(message, tag = "22")]
    Versions(VersionsQuery),
    /// Record a replay file from the receiver's replica.
    #[prost(message, tag = "23")]
    Replay(ReplayQuery),
    /// Take a step of a rehearsal on the receiver's replica.
    #[prost(message, tag = "24")]
    Rehearsal(RehearsalCall),
    /// Report the machines that the receiver leads, for the balancer.
    #[prost(message, tag = "26")]
    Load(()),
    /// Transfer those of these leaderships whose targets have caught up.
    #[prost(message, tag = "27")]
    Transfers(Transfers),
    /// Report the leaders that the receiver's balancer has just moved.
    #[prost(message, tag = "28")]
    LeaderMoves(()),
    /// Return the stored outcome for an operation's number or key, or `Done`.
    #[prost(message, tag = "29")]
    StoredOutcome(Propose),
    /// Read the accounts that machines keep of their messages.
    #[prost(message, tag = "40")]
    Accounts(AccountsQuery),
    /// Read tables from the receiver's replica, or from its snapshot.
    #[prost(message, tag = "41")]
    Tables(Box<TablesCall>),
    /// Return the next round of a stream of live queries.
    #[prost(message, tag = "43")]
    Live(Box<LivePoll>),
    /// Read the log or the figures of the calls at the receiver's replica.
    #[prost(message, tag = "45")]
    Calls(Box<CallsQuery>),
    /// Confirm that the receiver's logs end at these indexes.
    #[prost(message, tag = "46")]
    ConfirmLogEnds(LogEnds),
    /// Report the clock, the disk and the links.
    #[prost(message, tag = "47")]
    Vitals(()),
    /// Check the checksums of this group's replica.
    #[prost(uint64, tag = "48")]
    Scrub(u64),
    /// Pin the state of a replica for a damaged one, or read its rows.
    #[prost(message, tag = "51")]
    Repair(Box<RepairQuery>),
    /// Describe a rewind of this group's machine.
    #[prost(uint64, tag = "49")]
    PreviewRewind(u64),
    /// Return the hash that the receiver's replica had at this index, or its latest if it lags.
    #[prost(message, tag = "50")]
    VoteOnHash(LogPosition),
    /// Take the vote from a replica in a tie.
    #[prost(message, tag = "60")]
    Discard(Discard),
}

/// The parameters of [`RpcMethod::Discard`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Discard {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The replica's node: the receiver, or a node that is away.
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// The parameters of [`RpcMethod::Leases`].
#[derive(Clone, PartialEq, Message)]
pub struct LeaseQuery {
    /// The machine's name.
    #[prost(string, tag = "1")]
    pub machine: String,
    /// Return only this lease, with its keys; absent: a page of leases.
    #[prost(uint64, optional, tag = "2")]
    pub id: Option<u64>,
    /// Return leases after this id.
    #[prost(uint64, tag = "3")]
    pub after: u64,
    /// Maximum number of leases; 0 for a full page.
    #[prost(uint32, tag = "4")]
    pub limit: u32,
    /// Return the keys of the lease `id` after this one; absent: from the first one on.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub keys_after: Option<Bytes>,
}

/// The parameters of [`RpcMethod::Compare`].
#[derive(Clone, PartialEq, Message)]
pub struct Compare {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The batches that this replica remembers, in order.
    #[prost(uint64, repeated, tag = "2")]
    indexes: Vec<u64>,
    /// The first bytes of the hash after each of these batches.
    #[prost(fixed64, repeated, tag = "3")]
    hashes: Vec<u64>,
}

impl Compare {
    /// The parameters for a replica that remembers these batches.
    pub fn new(group: GroupId, passed: impl Iterator<Item = (Index, u64)>) -> Compare {
        let (indexes, hashes) = passed.map(|(index, hash)| (index.0, hash)).unzip();
        Compare { group: group.0, indexes, hashes }
    }

    /// The remembered batches, with the first bytes of their hashes.
    pub fn passed(&self) -> impl Iterator<Item = (Index, u64)> {
        self.indexes.iter().copied().map(Index).zip(self.hashes.iter().copied())
    }
}

/// The answer to [`RpcMethod::Compare`].
#[derive(Clone, PartialEq, Message)]
pub struct Compared {
    #[prost(uint64, optional, tag = "1")]
    agreed: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    differed: Option<u64>,
    /// The effects of the leader's batch at `differed`, if it remembers them.
    #[prost(message, optional, tag = "3")]
    pub effects: Option<Effects>,
}

impl Compared {
    /// The last index at which both have the same hash, and the first at which they differ.
    pub fn new(agreed: Option<Index>, differed: Option<Index>, effects: Option<Effects>) -> Compared {
        Compared { agreed: agreed.map(|index| index.0), differed: differed.map(|index| index.0), effects }
    }

    /// The last index at which both have the same hash, and the first at which they differ.
    pub fn parting(&self) -> (Option<Index>, Option<Index>) {
        (self.agreed.map(Index), self.differed.map(Index))
    }
}

/// The parameters of [`RpcMethod::SnapshotRequest`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct SnapshotRequest {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The replica to send the state to.
    #[prost(uint64, tag = "2")]
    pub to: u64,
}

/// The parameters of [`RpcMethod::Propose`].
#[derive(Clone, PartialEq, Message)]
pub struct Propose {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(message, required, tag = "2")]
    pub operation: Operation,
}

/// The parameters of [`RpcMethod::Query`].
#[derive(Clone, PartialEq, Message)]
pub struct Query {
    /// The machine's name.
    #[prost(string, tag = "1")]
    pub machine: String,
    /// The request for the machine.
    #[prost(bytes = "bytes", tag = "2")]
    pub request: Bytes,
    /// 0: linearizable, 1: lease, 2: local.
    #[prost(uint32, tag = "3")]
    pub consistency: u32,
    /// For a local query, the index that must be applied first.
    #[prost(uint64, tag = "4")]
    pub min_index: u64,
    /// The user that asks; empty if there is none.
    #[prost(string, tag = "5")]
    pub user: String,
}

/// The parameters of [`RpcMethod::Transfer`].
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Transfer {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The next leader's replica.
    #[prost(uint64, tag = "2")]
    pub to: u64,
}

/// A position in a group's log.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct LogPosition {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}

/// The applied index and the hash of a replica.
#[derive(Clone, PartialEq, Message)]
pub struct AppliedHash {
    /// The last applied index.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// The rolling hash there.
    #[prost(bytes = "vec", tag = "2")]
    hash: Vec<u8>,
    /// Why it does not serve, if it does not.
    #[prost(string, optional, tag = "3")]
    pub halted: Option<String>,
}

impl AppliedHash {
    /// The state of a replica at `index`.
    pub fn new(index: Index, hash: StateHash, halted: Option<String>) -> AppliedHash {
        AppliedHash { index: index.0, hash: hash.0.to_vec(), halted }
    }

    /// Its hash.
    pub fn state_hash(&self) -> Result<StateHash, Error> {
        self.hash.as_slice().try_into().map(StateHash).map_err(|_| not_understood())
    }
}

/// The offer of a snapshot to a replica that is behind the log.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotOffer {
    #[prost(uint64, tag = "1")]
    pub group: u64,
    /// The leader's replica.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// The term in which it was requested.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// The last index applied to the state.
    #[prost(uint64, tag = "4")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "5")]
    pub index_term: u64,
    /// The index from which on the membership is valid.
    #[prost(uint64, tag = "6")]
    pub membership_since: u64,
    /// The members of the group.
    #[prost(message, required, tag = "7")]
    pub membership: MembershipMessage,
    /// The timestamp of the last batch in the state.
    #[prost(uint64, tag = "8")]
    pub time_ms: u64,
    /// The replica that receives it.
    #[prost(uint64, tag = "9")]
    pub to: u64,
    /// Whether it replaces the state of a replica whose log is good.
    #[prost(bool, tag = "10")]
    pub reseed: bool,
    /// The room for its file and its rows.
    #[prost(uint64, tag = "11")]
    pub needed_bytes: u64,
}

/// A group's membership.
#[derive(Clone, PartialEq, Message)]
pub struct MembershipMessage {
    #[prost(uint64, repeated, tag = "1")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    learners: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    voters_outgoing: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    learners_next: Vec<u64>,
    #[prost(bool, tag = "5")]
    auto_leave: bool,
}

impl SnapshotOffer {
    /// Offers a snapshot with the metadata `head`.
    pub fn new(
        group: GroupId,
        (from, to): (ReplicaId, ReplicaId),
        term: Term,
        head: &SnapshotHead,
        time: LogTime,
    ) -> SnapshotOffer {
        let Membership { voters, learners, voters_outgoing, learners_next, auto_leave } =
            head.membership.1.clone();
        SnapshotOffer {
            group: group.0,
            from: from.0,
            term: term.0,
            index: head.index.0,
            index_term: head.term.0,
            membership_since: head.membership.0.0,
            membership: MembershipMessage { voters, learners, voters_outgoing, learners_next, auto_leave },
            time_ms: time.0,
            to: to.0,
            reseed: false,
            needed_bytes: 0,
        }
    }

    /// The snapshot's metadata.
    pub fn head(&self) -> SnapshotHead {
        let MembershipMessage { voters, learners, voters_outgoing, learners_next, auto_leave } =
            self.membership.clone();
        let membership = Membership { voters, learners, voters_outgoing, learners_next, auto_leave };
        SnapshotHead {
            index: Index(self.index),
            term: Term(self.index_term),
            membership: (Index(self.membership_since), membership),
        }
    }
}

/// The response to a request.
#[derive(Clone, PartialEq, Message)]
pub struct RpcResponse {
    /// The result; `None` if a newer version sent one that is not known here.
    #[prost(
        oneof = "RpcResult",
        tags = "1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,40,41,43,45,46,47,49,51"
    )]
    pub answer: Option<RpcResult>,
}

/// The kinds of result.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum RpcResult {
    /// Done, without a value.
    #[prost(message, tag = "1")]
    Done(()),
    /// The outcome of an operation or a query.
    #[prost(message, tag = "2")]
    Outcome(OutcomeRow),
    /// The request failed.
    #[prost(message, tag = "3")]
    Failed(RpcFailure),
    /// The applied index and the hash of a replica.
    #[prost(message, tag = "4")]
    Standing(AppliedHash),
    /// The report of a node on itself.
    #[prost(message, tag = "5")]
    Report(NodeReport),
    /// The state of a replica in its group's log.
    #[prost(message, tag = "6")]
    ReplicaLog(ReplicaLog),
    /// Why a replica halted.
    #[prost(message, tag = "7")]
    Explained(Explanation),
    /// Where two replicas diverged.
    #[prost(message, tag = "8")]
    Compared(Compared),
    /// The settings of a machine.
    #[prost(message, tag = "11")]
    Settings(Settings),
    /// The next events of a watch.
    #[prost(message, tag = "9")]
    Watched(WatchPollResponse),
    /// Leases of a machine.
    #[prost(message, tag = "10")]
    Leases(LeasePage),
    /// The response to a step of a backup or a restore.
    #[prost(message, tag = "12")]
    Step(Box<StepResponse>),
    /// The status of an outbox, and a part of its entries.
    #[prost(message, tag = "13")]
    Outbox(Box<OutboxAnswer>),
    /// Which modules a node needs.
    #[prost(message, tag = "17")]
    ModuleFindings(ModuleFindings),
    /// The history and the safeguards of a machine's upgrades.
    #[prost(message, tag = "14")]
    Versions(Box<VersionsAnswer>),
    /// A replay file.
    #[prost(message, tag = "15")]
    Replay(ReplayAnswer),
    /// The answer to a step of a rehearsal.
    #[prost(message, tag = "16")]
    Rehearsal(Box<RehearsalAnswer>),
    /// The machines that a node leads.
    #[prost(message, tag = "18")]
    Load(Box<LoadReport>),
    /// The leaders that the balancer has just moved.
    #[prost(message, tag = "19")]
    LeaderMoves(LeaderMoves),
    /// The accounts of a machine, or the machines that have some.
    #[prost(message, tag = "40")]
    Accounts(Box<AccountsAnswer>),
    /// The tables of a machine, or some of their rows.
    #[prost(message, tag = "41")]
    Tables(Box<TablesAnswer>),
    /// The changed answers of live queries.
    #[prost(message, tag = "43")]
    Live(RelayedRound),
    /// The log or the figures of a replica's calls.
    #[prost(message, tag = "45")]
    Calls(Box<CallsAnswer>),
    /// The ends of logs that a node confirms.
    #[prost(message, tag = "46")]
    Quorums(Quorums),
    /// The answer to a probe.
    #[prost(message, tag = "47")]
    Vitals(NodeVitals),
    /// A pinned state, or some of its rows.
    #[prost(message, tag = "51")]
    Repair(Box<RepairAnswer>),
    /// The effects of a rewind.
    #[prost(message, tag = "49")]
    Rewind(RewindEffects),
}

/// An error that is sent to another node.
#[derive(Clone, PartialEq, Message)]
pub struct RpcFailure {
    /// The error's kind, see [`Error::kind`].
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    text: String,
    /// For `NotLeader`: the leader, if it is known.
    #[prost(uint64, optional, tag = "3")]
    leader: Option<u64>,
    /// For `Compacted`: the requested revision.
    #[prost(uint64, tag = "4")]
    asked: u64,
    /// For `Compacted`: the first revision that is kept.
    #[prost(uint64, tag = "5")]
    first: u64,
}

impl RpcMethod {
    /// Encodes the request.
    pub fn into_bytes(self) -> Bytes {
        RpcRequest { question: Some(self) }.encode_to_vec().into()
    }

    /// Decodes a request.
    pub fn read(bytes: Bytes) -> Result<RpcMethod, Error> {
        let ask = RpcRequest::decode(bytes)
            .map_err(|e| Error::Invalid(format!("cannot decode the request of another node: {e}")))?;
        let unknown = "this node does not know the request: the node that sent it has a newer version";
        ask.question.ok_or_else(|| Error::Invalid(unknown.into()))
    }
}

impl Query {
    /// The parameters of a query.
    pub fn new(machine: &str, request: Bytes, consistency: Consistency) -> Query {
        let (consistency, min_index) = match consistency {
            Consistency::Linearizable => (0, 0),
            Consistency::Lease => (1, 0),
            Consistency::Local { min_index } => (2, min_index.0),
        };
        Query { machine: machine.to_owned(), request, consistency, min_index, user: String::new() }
    }

    /// The requested consistency. An unknown value counts as the strictest one.
    pub fn consistency(&self) -> Consistency {
        match self.consistency {
            1 => Consistency::Lease,
            2 => Consistency::Local { min_index: Index(self.min_index) },
            _ => Consistency::Linearizable,
        }
    }
}

/// Encodes a response.
pub fn encode_reply(answer: Result<RpcResult, Error>) -> Bytes {
    let answer = answer.unwrap_or_else(|error| RpcResult::Failed(RpcFailure::of(&error)));
    RpcResponse { answer: Some(answer) }.encode_to_vec().into()
}

/// Decodes a response. If that fails, it is unknown whether the request was done.
pub fn decode_reply(bytes: Bytes) -> Result<RpcResult, Error> {
    let reply = RpcResponse::decode(bytes)
        .map_err(|e| Error::Unknown(format!("cannot decode the answer of another node: {e}")))?;
    match reply.answer {
        Some(RpcResult::Failed(failure)) => Err(failure.error()),
        Some(answer) => Ok(answer),
        None => Err(not_understood()),
    }
}

/// Reads the digest of a module in a request.
pub fn digest_of(bytes: &[u8]) -> Result<Digest, Error> {
    bytes.try_into().map(Digest).map_err(|_| Error::Invalid("a digest has 32 bytes".into()))
}

fn not_understood() -> Error {
    Error::Unknown("another node sent an unexpected answer".into())
}

impl From<Applied> for RpcResult {
    fn from(applied: Applied) -> RpcResult {
        RpcResult::Outcome(OutcomeRow::of(&applied))
    }
}

impl From<OutcomeWithReason> for RpcResult {
    fn from(proposed: OutcomeWithReason) -> RpcResult {
        RpcResult::Outcome(OutcomeRow::explained(&proposed.applied, proposed.reason))
    }
}

impl From<VersionsAnswer> for RpcResult {
    fn from(answer: VersionsAnswer) -> RpcResult {
        RpcResult::Versions(Box::new(answer))
    }
}

impl From<QueryResponse> for RpcResult {
    fn from(answered: QueryResponse) -> RpcResult {
        let QueryResponse { index, revision, outcome } = answered;
        Applied { index, revision, outcome: outcome.into() }.into()
    }
}

impl RpcResult {
    /// The outcome of an operation.
    pub fn applied(self) -> Result<Applied, Error> {
        Ok(self.into_outcome()?.applied)
    }

    /// The outcome of an operation, with the reason if the host ended it.
    pub fn into_outcome(self) -> Result<OutcomeWithReason, Error> {
        let RpcResult::Outcome(row) = self else { return Err(not_understood()) };
        let reason = row.reason();
        Ok(OutcomeWithReason { applied: row.outcome().ok_or_else(not_understood)?, reason })
    }

    /// The next events of a watch.
    pub fn watched(self) -> Result<WatchPollResponse, Error> {
        if let RpcResult::Watched(words) = self { Ok(words) } else { Err(not_understood()) }
    }

    /// Leases of a machine.
    pub fn leases(self) -> Result<LeasePage, Error> {
        if let RpcResult::Leases(page) = self { Ok(page) } else { Err(not_understood()) }
    }

    /// The status of an outbox, and a part of its entries.
    pub fn outbox(self) -> Result<OutboxAnswer, Error> {
        if let RpcResult::Outbox(answer) = self { Ok(*answer) } else { Err(not_understood()) }
    }

    /// The answer to [`RpcMethod::Versions`].
    pub fn versions(self) -> Result<VersionsAnswer, Error> {
        if let RpcResult::Versions(answer) = self { Ok(*answer) } else { Err(not_understood()) }
    }

    /// The answer to [`RpcMethod::Tables`].
    pub fn tables(self) -> Result<TablesAnswer, Error> {
        if let RpcResult::Tables(answer) = self { Ok(*answer) } else { Err(not_understood()) }
    }

    /// The answer to [`RpcMethod::Replay`].
    pub fn replay(self) -> Result<ReplayAnswer, Error> {
        if let RpcResult::Replay(answer) = self { Ok(answer) } else { Err(not_understood()) }
    }

    /// The settings of a machine.
    pub fn settings(self) -> Result<Settings, Error> {
        if let RpcResult::Settings(settings) = self { Ok(settings) } else { Err(not_understood()) }
    }

    /// The answer to a query.
    pub fn answered(self) -> Result<QueryResponse, Error> {
        let Applied { index, revision, outcome } = self.applied()?;
        let outcome = match outcome {
            Outcome::Ok(answer) => Ok(answer),
            Outcome::Refused(refusal) => Err(refusal),
            Outcome::Host(_) => return Err(not_understood()),
        };
        Ok(QueryResponse { index, revision, outcome })
    }
}

impl RpcFailure {
    fn of(error: &Error) -> RpcFailure {
        let (kind, _) = error.kind();
        let mut failure = RpcFailure { kind, text: error.to_string(), ..RpcFailure::default() };
        match error {
            Error::NotLeader { leader } => failure.leader = leader.map(|node| node.0),
            Error::Compacted { asked, first } => (failure.asked, failure.first) = (asked.0, first.0),
            _ => {}
        }
        failure
    }

    fn error(self) -> Error {
        let is_kind = |(number, _): (u32, &str)| number == self.kind;
        if let Some(error) = Error::with_message(is_kind, &self.text) {
            return error;
        }
        let others = [
            Error::NotLeader { leader: self.leader.map(NodeId) },
            Error::Compacted { asked: Revision(self.asked), first: Revision(self.first) },
            Error::Fault(Fault::new(&*self.text)),
        ];
        match others.into_iter().find(|error| is_kind(error.kind())) {
            // An error of the other computer, not of this one.
            Some(Error::Fault(fault)) => Error::Unknown(format!("the node that was asked failed: {fault}")),
            Some(error) => error,
            None => Error::Unknown(self.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::outcome::{HostCode, Refusal};

    #[test]
    fn outcomes_come_back_as_they_went() {
        let refusal = Refusal { code: 7, message: "no".into() };
        let outcomes = [
            Outcome::Ok(Bytes::from_static(b"x")),
            Outcome::Ok(Bytes::new()),
            Outcome::Refused(refusal),
            Outcome::Host(HostCode::Exhausted),
        ];
        for outcome in outcomes {
            let applied = Applied { index: Index(3), revision: Revision(2), outcome };
            let bytes = encode_reply(Ok(applied.clone().into()));
            assert_eq!(decode_reply(bytes).unwrap().applied().unwrap(), applied);
        }
    }

    #[test]
    fn errors_come_back_as_they_went_but_for_faults() {
        let mut seen = 0;
        for kind in 1..=18 {
            let Some(error) = Error::with_message(|(number, _)| number == kind, "why") else { continue };
            let back = decode_reply(encode_reply(Err(error))).unwrap_err();
            assert_eq!(
                RpcFailure::of(&back),
                RpcFailure { kind, text: "why".into(), ..RpcFailure::default() }
            );
            seen += 1;
        }
        assert_eq!(seen, 15);
        let not_leader = encode_reply(Err(Error::NotLeader { leader: Some(NodeId(4)) }));
        let back = decode_reply(not_leader).unwrap_err();
        assert!(matches!(back, Error::NotLeader { leader: Some(NodeId(4)) }), "{back:?}");
        let compacted = Error::Compacted { asked: Revision(2), first: Revision(5) };
        let back = decode_reply(encode_reply(Err(compacted))).unwrap_err();
        assert!(matches!(back, Error::Compacted { asked: Revision(2), first: Revision(5) }), "{back:?}");
        let fault = encode_reply(Err(crate::error::Fault::new("disk").into()));
        assert!(matches!(decode_reply(fault).unwrap_err(), Error::Unknown(text) if text.contains("disk")));
    }

    #[test]
    fn undecodable_requests_and_replies_are_errors() {
        assert!(matches!(decode_reply(Bytes::from_static(b"\xff")), Err(Error::Unknown(_))));
        assert!(matches!(decode_reply(Bytes::new()), Err(Error::Unknown(_))));
        assert!(matches!(RpcMethod::read(Bytes::from_static(b"\xff")), Err(Error::Invalid(_))));
        assert!(matches!(RpcMethod::read(Bytes::new()), Err(Error::Invalid(_))));
    }

    #[test]
    fn an_offer_says_where_the_state_stands() {
        let membership = Membership { voters: vec![1, 2], learners: vec![3], ..Membership::default() };
        let head = SnapshotHead { index: Index(9), term: Term(2), membership: (Index(4), membership) };
        let replicas = (ReplicaId(2), ReplicaId(5));
        let offer = SnapshotOffer::new(GroupId(1), replicas, Term(3), &head, LogTime(8));
        let bytes = RpcMethod::TakeSnapshot(offer.clone()).into_bytes();
        assert_eq!(RpcMethod::read(bytes).unwrap(), RpcMethod::TakeSnapshot(offer.clone()));
        assert_eq!(offer.head(), head);
    }

    #[test]
    fn queries_keep_their_consistency() {
        let all = [Consistency::Linearizable, Consistency::Lease, Consistency::Local { min_index: Index(5) }];
        for consistency in all {
            assert_eq!(Query::new("m", Bytes::new(), consistency).consistency(), consistency);
        }
    }
}

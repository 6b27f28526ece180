//! Handles the messages and requests of other nodes. Called by the peer connections; must not block.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};

use crate::backup::step;
use crate::catalog::removed;
use crate::error::{Error, Fault};
use crate::id::{ClusterVersion, GroupId, Index, NodeId, ReplicaId, Revision};
use crate::machine::batch::Act;
use crate::machine::outcome::Outcome;
use crate::machine::principal::Principal;
use crate::messages::Applied;
use crate::net::{AdmissionError, BulkSource, DataAge, FileId, HandshakeRefusal, PeerHandler};
use crate::node::cluster::stale_directory::KnownCounters;
use crate::node::cluster::version::check_supported;
use crate::node::disk::DiskLevel;
use crate::node::parts::NodeParts;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::requester::Requester;
use crate::node::rpc::{
    LogPosition, Propose, RpcMethod, RpcResult, SnapshotOffer, SnapshotRequest, Transfer, digest_of,
    encode_reply,
};
use crate::raft::{Input, PeerMessage};

/// Passes calls from the peer connections to the node, which is opened after them.
#[derive(Default)]
pub struct NodePeerHandler {
    parts: OnceLock<Weak<NodeParts>>,
    ages: KnownCounters,
}

impl NodePeerHandler {
    /// Connects the node: from now on, it receives messages of other nodes.
    pub(in crate::node) fn open(&self, parts: &Arc<NodeParts>) {
        // Called once, so it cannot be set already.
        let _ = self.parts.set(Arc::downgrade(parts));
    }

    fn node(&self) -> Option<Arc<NodeParts>> {
        self.parts.get().and_then(Weak::upgrade)
    }
}

impl PeerHandler for NodePeerHandler {
    fn messages(&self, from: NodeId, messages: Vec<(GroupId, PeerMessage)>) {
        let Some(node) = self.node() else { return };
        let input = |(group, message)| Input::Message { from, group, message };
        node.base.context.raft_loop.send_and_finish(messages.into_iter().map(input));
    }

    fn ask(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let (node, question) = (self.node(), RpcMethod::read(request));
        let is_command = match &question {
            Ok(RpcMethod::Propose(propose)) => matches!(propose.operation.act, Some(Act::Command(_))),
            _ => false,
        };
        let mut answering: BoxFuture<'static, Bytes> = Box::pin(async move {
            let answer = match (node, question) {
                (None, _) => Err(Error::NotLeader { leader: None }),
                (_, Err(why)) => Err(why),
                (Some(node), Ok(question)) => node.answer(from, question).await,
            };
            encode_reply(answer)
        });
        // The first poll proposes a command. Tasks begin in any order, which would reorder a client's stream.
        if is_command && let Some(answer) = answering.as_mut().now_or_never() {
            return Box::pin(std::future::ready(answer));
        }
        answering
    }

    fn task_died(&self, name: &str) {
        if let Some(own) = self.node() {
            own.base.context.metrics.health.dead_tasks.record(name);
        }
    }

    fn silent(&self, node: NodeId) {
        if let Some(own) = self.node() {
            own.base.context.raft_loop.send(RaftRequest::Input(Input::NodeSilent(node)));
        }
    }

    fn admit(&self, node: NodeId, age: DataAge) -> Result<(), AdmissionError> {
        // Until the node is open, it does not know which nodes may connect.
        let own =
            self.node().ok_or_else(|| AdmissionError::ForNow("the node is starting or stopping".into()))?;
        let catalog = own.base.catalog.load();
        if catalog.removed.contains(&node) {
            self.ages.forget(node);
            return Err(AdmissionError::ForGood(removed(node)));
        }
        let admitted = self.ages.admit(node, age, &catalog);
        let refusal = admitted
            .as_ref()
            .err()
            .map(|(AdmissionError::ForNow(why) | AdmissionError::ForGood(why))| why.clone());
        own.base.context.vitals.set_refusal(node, refusal);
        admitted
    }

    fn check_version(&self, node: NodeId, newest: ClusterVersion) -> Result<(), AdmissionError> {
        let Some(own) = self.node() else { return Ok(()) };
        check_supported(own.base.catalog.load().version(), newest, &format!("node {node}"))
            .map_err(AdmissionError::ForGood)
    }

    fn announced(&self, node: NodeId, address: &str) {
        if let Some(own) = self.node()
            && let Some(net) = &own.base.context.net
        {
            // Without a catalog, this is the only way to find the nodes that have one.
            if own.base.catalog.replica.is_damaged() {
                net.locate(node, Some(address.to_owned()));
            }
            net.relocate(node, address.to_owned());
        }
    }

    fn turned_away(&self, by: NodeId, refusal: HandshakeRefusal) {
        match (refusal, self.node()) {
            (HandshakeRefusal::Removed(why), Some(own)) => own.base.context.fail(Fault::new(why)),
            (HandshakeRefusal::Busy(why), _) => {
                tracing::info!(node = %by, why, "another node is not ready for connections yet")
            }
            (refusal, _) => {
                tracing::warn!(node = %by, %refusal, "another node refuses connections from this one")
            }
        }
    }

    fn open_bulk(&self, _from: NodeId, name: FileId) -> Result<BulkSource, Error> {
        let starting = || Error::Unavailable("the node is starting".into());
        let node = self.node().ok_or_else(starting)?;
        match name {
            FileId::Module(digest) => Ok(node.base.module_cache.bytes(digest)?.into()),
            FileId::Snapshot { group, index } => {
                Ok(node.base.context.snapshots.open_outgoing(group, index)?.into())
            }
        }
    }
}

impl NodeParts {
    /// Proposes an operation that another node has forwarded.
    async fn propose_for_other(&self, propose: Propose) -> Result<RpcResult, Error> {
        let (group, operation) = (GroupId(propose.group), propose.operation);
        let is_halted = self.base.registry.replica_of(group).is_some_and(|it| it.halted().is_some());
        if is_halted && operation.replacement().is_none() {
            return Err(Error::NotLeader { leader: None });
        }
        let is_of_stranger = Principal::of(&operation.user).is_stranger();
        let proposed = match is_of_stranger.then(|| self.base.registry.by_group(group)).flatten() {
            Some(machine) => Box::pin(self.commands.propose_forwarded(&machine, &operation)).await,
            None => self.router.propose_checked(group, &operation).await,
        };
        match proposed {
            Ok(proposed) => Ok(proposed.into()),
            // The machine may be open here in a moment.
            Err(Error::NotFound(_)) => Err(Error::NotLeader { leader: None }),
            Err(why @ Error::NotLeader { .. }) => {
                self.router.wake_if_orphaned(group);
                Err(why)
            }
            Err(why) => Err(why),
        }
    }

    async fn take_snapshot(&self, from: NodeId, offer: SnapshotOffer) -> Result<RpcResult, Error> {
        self.snapshot_transfers.take_snapshot(from, offer).await.map(RpcResult::Done)
    }

    fn take_disk_alarm(&self, from: NodeId, level: i32) -> RpcResult {
        let (context, level) =
            (&self.base.context, DiskLevel::try_from(level).unwrap_or(DiskLevel::Critical));
        context.disks.raise(from, level, context.clock.now().monotonic_ms);
        RpcResult::Done(())
    }

    /// Handles the request of another node.
    async fn answer(&self, from: NodeId, question: RpcMethod) -> Result<RpcResult, Error> {
        self.base.lifecycle.check_alive()?;
        // Not counted as in flight: a node that stops does not wait for a compilation or a scrub.
        let _inside = match question {
            RpcMethod::CompileModule(_) | RpcMethod::Scrub(_) => None,
            // Not done here, but another node may do it.
            _ => Some(self.base.lifecycle.request_tracker.enter().map_err(|_| not_here())?),
        };
        self.pass_to_part(from, question).await
    }

    async fn pass_to_part(&self, from: NodeId, question: RpcMethod) -> Result<RpcResult, Error> {
        match question {
            RpcMethod::Propose(propose) => self.propose_for_other(propose).await,
            RpcMethod::StoredOutcome(question) => Box::pin(self.router.stored_outcome_here(question)).await,
            RpcMethod::Query(query) => {
                let (consistency, requester) = (query.consistency(), Requester::forwarded(query.user.into()));
                let answer = self.commands.query_here(&requester, &query.machine, query.request, consistency);
                Ok(answer.await?.into())
            }
            RpcMethod::TakeModule(digest) => self.modules.take_module(from, digest_of(&digest)?).await,
            RpcMethod::TakeSnapshot(offer) => Box::pin(self.take_snapshot(from, offer)).await,
            RpcMethod::Beacon(group) => Ok(done_at(self.consistency.beacon_here(GroupId(group)).await?)),
            RpcMethod::GetHash(LogPosition { group, index }) => Ok(RpcResult::Standing(
                self.consistency.applied_hash_here(GroupId(group), Index(index)).await?,
            )),
            RpcMethod::VoteOnHash(LogPosition { group, index }) => {
                self.consistency.vote_here(GroupId(group), Index(index)).await.map(RpcResult::Standing)
            }
            RpcMethod::Discard(it) => Box::pin(self.consistency.discard_here(it)).await.map(RpcResult::Done),
            RpcMethod::Report(()) => Ok(RpcResult::Report(self.reports.survey_report().await)),
            RpcMethod::ReplicaLog(group) => {
                Ok(RpcResult::ReplicaLog(self.reports.replica_log(GroupId(group)).await?))
            }
            RpcMethod::Reseed(group) => Ok(done_at(self.consistency.reseed_here(GroupId(group)).await?)),
            RpcMethod::SnapshotRequest(SnapshotRequest { group, to }) => {
                self.consistency.seed(from, GroupId(group), ReplicaId(to)).await.map(RpcResult::Done)
            }
            RpcMethod::Leases(words) => Ok(RpcResult::Leases(self.leases.leases_here(&words).await?)),
            RpcMethod::Explain(group) => {
                Ok(RpcResult::Explained(self.consistency.explain_here(GroupId(group)).await?))
            }
            RpcMethod::Accounts(query) => Box::pin(self.router.accounts_here(query)).await,
            RpcMethod::Calls(query) => self.call_reports.answer(&query),
            RpcMethod::Tables(call) => Box::pin(self.tables.answer(*call)).await,
            RpcMethod::Live(poll) => Box::pin(self.live.answer(poll)).await,
            RpcMethod::Watch(words) => self.watches.watch_for_other(words).await,
            RpcMethod::Compare(query) => self.consistency.compare_here(query).await.map(RpcResult::Compared),
            RpcMethod::Settings(LogPosition { group, index }) => {
                Ok(RpcResult::Settings(self.router.settings_here(GroupId(group), Index(index)).await?))
            }
            RpcMethod::CompileModule(digest) => self.modules.compile_module(from, digest_of(&digest)?).await,
            RpcMethod::ConfirmLogEnds(ends) => Ok(Box::pin(self.backups.confirm_ends_here(ends)).await),
            RpcMethod::Export(request) => {
                Ok(RpcResult::Step(Box::pin(self.backups.export_here(step(request.step)?)).await?.into()))
            }
            RpcMethod::Import(request) => Ok(RpcResult::Step(
                Box::pin(self.backups.import_here(Requester::NONE, step(request.step)?)).await?.into(),
            )),
            RpcMethod::Outbox(query) => Ok(RpcResult::Outbox(self.outboxes.read_here(query).await?.into())),
            RpcMethod::Versions(query) => Ok(self.versions.read_here(query).await?.into()),
            RpcMethod::Replay(query) => Ok(RpcResult::Replay(self.replays.record_here(query).await?)),
            RpcMethod::Rehearsal(it) => Ok(RpcResult::Rehearsal(self.rehearsals.answer(it).await?.into())),
            RpcMethod::SurveyModules(survey) => {
                Box::pin(self.modules.survey_here(survey)).await.map(RpcResult::ModuleFindings)
            }
            RpcMethod::Load(()) => Ok(RpcResult::Load(self.balancer.load_here().await?.into())),
            RpcMethod::Transfers(transfers) => Ok(Box::pin(self.balancer.transfer_here(transfers)).await),
            RpcMethod::LeaderMoves(()) => Ok(RpcResult::LeaderMoves(self.balancer.leader_moves_here())),
            RpcMethod::Vitals(()) => Ok(RpcResult::Vitals(self.supervision.vitals_here())),
            RpcMethod::Scrub(group) => self.healer.scrub_here(GroupId(group)).await.map(RpcResult::Done),
            RpcMethod::Repair(query) => self.healer.donate(from, *query).await,
            RpcMethod::PreviewRewind(group) => self.supervision.preview_rewind_here(GroupId(group)).await,
            RpcMethod::DiskAlarm(level) => Ok(self.take_disk_alarm(from, level)),
            RpcMethod::Transfer(Transfer { group, to }) => {
                self.router.transfer_here(GroupId(group), ReplicaId(to)).await.map(RpcResult::Done)
            }
        }
    }
}

/// The error after which the sender asks another node.
fn not_here() -> Error {
    Error::NotLeader { leader: None }
}

/// The result of a request that returns only an index.
fn done_at(index: Index) -> RpcResult {
    Applied { index, revision: Revision::default(), outcome: Outcome::Ok(Bytes::new()) }.into()
}

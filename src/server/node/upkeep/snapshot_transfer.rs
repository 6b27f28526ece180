//! Sends snapshots to replicas that are behind the log: the group's leader makes and offers them, and the
//! node that needs one downloads it over a connection of its own, which resumes after an error.
//!
//! Promises: the result of every requested snapshot is reported, as sent or failed; a received snapshot is
//! complete, checked and durable before it is reported; each group has one transfer at a time, on either
//! side. Must never delay commands: nothing here runs on their threads.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use indicatif::HumanBytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::resident_snapshots;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index, LogTime, NodeId, ReplicaId, Term};
use crate::machine::batch::AppliedState;
use crate::machine::view::Table;
use crate::net::{DownloadError, DownloadTarget, FileId};
use crate::node::background;
use crate::node::base::Base;
use crate::node::lifecycle::Lifecycle;
use crate::node::replica::Replica;
use crate::node::replica::context::NodeContext;
use crate::node::replica::machine::QueryExecutor;
use crate::node::replica::raft_loop::RaftRequest;
use crate::node::replica::registry::Registry;
use crate::node::router::Router;
use crate::node::rpc::{RpcMethod, SnapshotOffer};
use crate::raft::{Input, SnapshotHead, SnapshotWanted};
use crate::storage::snapshot::{Header, Kind, Staging, write_rows};

/// Timeout for the other node to download a snapshot and make it durable.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How often in a row a download may be interrupted without progress.
const RESUMES_MAX: u32 = 25;

/// Attempts to get the metadata of a state that the raft loop does not know to be applied yet.
const HEAD_TRIES: u32 = 100;

/// A snapshot waits this long for the end of a tie, in steps of the second duration. Then the group asks
/// again.
const TIE_WAIT: Duration = Duration::from_secs(10);
const TIE_INTERVAL: Duration = Duration::from_millis(100);

/// Pause before a snapshot is refused for lack of room, because the group asks again at once.
const ROOM_PAUSE: Duration = Duration::from_secs(5);

/// A vote on the sender's hash, which fails if its state must not be copied.
type Vote = BoxFuture<'static, Result<(), Error>>;

/// Sends snapshots to other nodes, and receives theirs.
pub(in crate::node) struct SnapshotTransfers {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,

    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    /// The replicas to which a snapshot is on its way.
    receivers: Mutex<HashSet<(GroupId, ReplicaId)>>,
    /// Each group has one outgoing file at a time.
    turns: Mutex<HashMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
}

/// Sending.
impl SnapshotTransfers {
    pub fn new(base: &Base, router: &Arc<Router>) -> SnapshotTransfers {
        SnapshotTransfers {
            context: base.context.clone(),
            registry: base.registry.clone(),

            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            receivers: Mutex::default(),
            turns: Mutex::default(),
        }
    }

    /// Fails if a snapshot would fill the disk, which would stop the node with all of its replicas.
    async fn check_room(&self, group: GroupId, bytes: u64) -> Result<(), Error> {
        let context = &self.context;
        let missing_bytes = context.state.free_bytes().map_or(0, |free| bytes.saturating_sub(free));
        if missing_bytes == 0 {
            return Ok(());
        }
        let machine = self.registry.by_group(group);
        let name = machine.as_ref().map_or("the catalog", |machine| &machine.record.name);
        let problem = format!(
            "a replica of {name} waits for a snapshot, which needs {} more on the disk of {}: enlarge it",
            HumanBytes(missing_bytes),
            context.name
        );
        context.disks.note_lack(problem.clone(), context.clock.now().monotonic_ms);
        tokio::time::sleep(ROOM_PAUSE).await;
        Err(Error::Unavailable(problem))
    }

    fn turn(&self, group: GroupId) -> Arc<tokio::sync::Mutex<()>> {
        self.turns.lock().entry(group).or_default().clone()
    }

    /// Starts to send a snapshot, unless one is already on its way to the replica. The `vote` runs once the
    /// snapshot is made, so that it covers the whole snapshot.
    pub fn start_sending(self: &Arc<Self>, wanted: SnapshotWanted, vote: Vote) {
        if self.receivers.lock().insert((wanted.group, wanted.to)) {
            self.lifecycle.spawn(self.clone().send_snapshot(wanted, vote));
        }
    }

    /// Sends a snapshot that replaces the state of a halted replica, and reports the result to `waiter`.
    pub async fn send_seed(
        self: Arc<Self>,
        wanted: SnapshotWanted,
        waiter: oneshot::Sender<Result<(), Error>>,
    ) {
        let turn = self.turn(wanted.group);
        let _of_group = turn.lock().await;
        // Fails if the caller is gone.
        let _ = waiter.send(self.make_and_offer(&wanted, None).await.map(drop));
    }

    async fn send_snapshot(self: Arc<Self>, wanted: SnapshotWanted, vote: Vote) {
        let SnapshotWanted { group, to, node, .. } = wanted;
        let send = async {
            self.wait_untied(group, node).await?;
            let turn = self.turn(group);
            let _of_group = turn.lock().await;
            self.make_and_offer(&wanted, Some(vote)).await
        };
        let sent = send.await;
        let arrived = sent.is_ok();
        match sent {
            Ok(index) => tracing::info!(%group, %node, %index, "sent a snapshot"),
            Err(why) => tracing::warn!(%group, %node, %why, "cannot send a snapshot; it is sent again when \
                the group asks for it"),
        }
        self.receivers.lock().remove(&(group, to));
        self.context.raft_loop.send(RaftRequest::Input(Input::SnapshotSent { group, to, arrived }));
    }

    /// Waits until a group is in no tie. A copy would give one side a second vote.
    async fn wait_untied(&self, group: GroupId, receiver: NodeId) -> Result<(), Error> {
        let disputes = &self.context.disputes;
        disputes.note_stranded(group, receiver);
        let untied = async {
            while disputes.tie(group).is_some() {
                tokio::time::sleep(TIE_INTERVAL).await;
            }
        };
        let tied = |_| Error::Unavailable("the replicas are tied: see `statehouse doctor`".into());
        tokio::time::timeout(TIE_WAIT, untied).await.map_err(tied)
    }

    /// Without a `vote`, the snapshot reseeds a replica, and the caller has held the vote.
    async fn make_and_offer(
        self: &Arc<Self>,
        wanted: &SnapshotWanted,
        vote: Option<Vote>,
    ) -> Result<Index, Error> {
        let SnapshotWanted { group, to, node, term, least } = *wanted;
        let reseed = vote.is_none();
        let row_bytes = self.context.state.file_bytes(group);
        self.check_room(group, row_bytes).await?;
        let (applied_state, raft_head) = self.make_snapshot(group, least, reseed).await?;
        let from = self.router.group_status(group).await.map(|status| status.replica);
        let from = from.ok_or_else(|| Error::Unavailable("the group was closed".into()))?;
        let mut offer = SnapshotOffer::new(group, (from, to), term, &raft_head, applied_state.time);
        offer.reseed = reseed;
        let file = self.context.snapshots.open_outgoing(group, applied_state.index)?;
        offer.needed_bytes = row_bytes + file.metadata().map_or(0, |file| file.len());
        let send = async {
            if let Some(vote) = vote {
                vote.await?;
            }
            tracing::info!(
                %group, %node, index = %applied_state.index, reseed,
                "sending a snapshot to another replica"
            );
            self.router.ask(node, RpcMethod::TakeSnapshot(offer), TRANSFER_TIMEOUT).await
        };
        let result = send.await;
        let context = self.context.clone();
        let delete = move || context.snapshots.drop_outgoing(group, applied_state.index);
        background::blocking("deleting a sent snapshot", delete).await??;
        result.map(|_| applied_state.index)
    }

    /// Writes a group's state to a file. To reseed a replica, it must be as of index `least` or later.
    /// Otherwise it may be earlier while this replica catches up after a fault: it may need the receiver's
    /// vote to do so.
    async fn make_snapshot(
        self: &Arc<Self>,
        group: GroupId,
        least: Index,
        reseed: bool,
    ) -> Result<(AppliedState, SnapshotHead), Error> {
        let (replica, resident, engine) = match group {
            // The catalog's own code is the same in all releases.
            GroupId::CATALOG => (self.registry.serving(group)?, false, String::new()),
            group => {
                let machine = self.registry.by_group(group);
                let machine = machine.ok_or_else(|| Error::NotFound("the machine was deleted".into()))?;
                let parts = machine.serving()?;
                let resident = matches!(parts.queries, QueryExecutor::Resident(_));
                (parts.replica.clone(), resident, machine.record.engine.clone())
            }
        };
        if reseed {
            replica.wait_applied(least).await?;
        }
        let snapshot_transfers = self.clone();
        let make = move || match resident {
            true => snapshot_transfers.write_resident(&replica, least, reseed),
            false => snapshot_transfers.write_stored(&replica, engine),
        };
        background::run("snapshot", make).await?
    }

    fn write_stored(&self, replica: &Replica, engine: String) -> Result<(AppliedState, SnapshotHead), Error> {
        let context = &self.context;
        let state = context.state.snapshot(replica.group);
        let row = state.view().get(Table::Head, AppliedState::KEY)?;
        let row = row.ok_or_else(|| Error::Unavailable("the machine has no state yet".into()))?;
        let applied_state = AppliedState::decode(&row)?;
        let raft_head = self.raft_head(replica.group, applied_state.index)?;
        let header = Header {
            group: replica.group,
            kind: Kind::Stored,
            head: applied_state,
            term: raft_head.term,
            membership: raft_head.membership.1.clone(),
            engine,
        };
        let mut writer = context.snapshots.create_outgoing(&header)?;
        write_rows(&mut writer, &state)?;
        writer.finish()?;
        Ok((applied_state, raft_head))
    }

    /// Uses a resident machine's last snapshot, which is where its log begins: it serves every replica that
    /// is behind the log. Makes a new one if that is older than `least`. While the guest's snapshots fail,
    /// only a reseed needs a new one: any other receiver catches up from the log.
    fn write_resident(
        &self,
        replica: &Replica,
        least: Index,
        reseed: bool,
    ) -> Result<(AppliedState, SnapshotHead), Error> {
        let context = &self.context;
        if let Some(Ok(open)) = self.registry.by_group(replica.group).as_ref().map(|machine| &machine.open)
            && let QueryExecutor::Resident(resident) = &open.queries
        {
            // A running save may fail, and a second one would take as long again.
            drop(resident.saving());
        }
        let may_be_older = !reseed && replica.usage.lock().has_failed_save;
        let index = match context.snapshots.latest(replica.group)? {
            Some(index) if index >= least || may_be_older => index,
            _ => self.save_resident(replica.group)?,
        };
        let raft_head = self.raft_head(replica.group, index)?;
        let applied_state = context.snapshots.read(replica.group, index)?.header().head;
        context.snapshots.copy_outgoing(replica.group, index)?;
        Ok((applied_state, raft_head))
    }

    fn save_resident(&self, group: GroupId) -> Result<Index, Error> {
        let (context, registry) = (&self.context, &self.registry);
        let machine = registry.by_group(group);
        let machine = machine.ok_or_else(|| Error::NotFound("the machine was deleted".into()))?;
        let parts = machine.serving()?;
        let QueryExecutor::Resident(resident) = &parts.queries else {
            return Err(Error::Unavailable("the machine's module has changed: try again".into()));
        };
        resident_snapshots::save(context, registry, parts, resident)
    }

    /// The metadata of a snapshot at `index`. The raft loop learns shortly after the write that the state is
    /// applied.
    fn raft_head(&self, group: GroupId, index: Index) -> Result<SnapshotHead, Error> {
        for _ in 0..HEAD_TRIES {
            let (waiter, reply) = oneshot::channel();
            self.context.raft_loop.send(RaftRequest::SnapshotHead { group, index, waiter });
            match reply.blocking_recv() {
                Ok(Some(head)) => return Ok(head),
                Ok(None) => std::thread::sleep(Duration::from_millis(10)),
                Err(_) => break,
            }
        }
        Err(Error::Unavailable(format!("the log of group {group} has no metadata for index {index}")))
    }
}

/// Receiving.
impl SnapshotTransfers {
    /// Downloads a snapshot that another node offers, and passes it to the raft loop.
    pub async fn take_snapshot(&self, from: NodeId, offer: SnapshotOffer) -> Result<(), Error> {
        let group = GroupId(offer.group);
        let own = self.router.group_status(group).await.map(|status| status.replica);
        if own != Some(ReplicaId(offer.to)) {
            return Err(Error::FailedPrecondition(format!(
                "the snapshot is for replica {} of group {group}, which is not on this node",
                offer.to
            )));
        }
        self.check_room(group, offer.needed_bytes).await?;
        let guard = IncomingSnapshotGuard::take(&self.context.incoming, group)?;
        if offer.reseed {
            self.check_reseed(group, Index(offer.index))?;
        }
        self.fetch_snapshot(from, &offer).await?;
        // From here on, the group is marked until the snapshot is installed, or deleted because it is not
        // needed.
        guard.keep();
        self.context.raft_loop.send(RaftRequest::Input(Input::SnapshotReceived {
            group,
            from: ReplicaId(offer.from),
            term: Term(offer.term),
            head: offer.head(),
            time_floor: LogTime(offer.time_ms),
            reseed: offer.reseed,
        }));
        Ok(())
    }

    /// Deletes a received snapshot that is not needed.
    pub async fn drop_staged(&self, group: GroupId, index: Index) {
        let context = self.context.clone();
        let drop_staged = move || {
            context.incoming.lock().remove(&group);
            context.snapshots.drop_staged(group, index)
        };
        let dropped = background::blocking("deleting a received snapshot", drop_staged).await;
        if let Err(fault) = dropped.flatten() {
            self.context.fail(fault);
        }
    }

    /// Checks that the replica is halted before `index`. No vote ends that halt meanwhile, because the caller
    /// has marked the group as receiving a snapshot.
    fn check_reseed(&self, group: GroupId, index: Index) -> Result<(), Error> {
        let replica = self.registry.replica_of(group);
        let at = replica
            .filter(|replica| replica.halted().is_some())
            .map(|replica| replica.read_state().applied.index);
        if at.is_some_and(|at| at < index) {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "the replica of group {group} does not wait for the state at index {index}: it was reseeded \
             meanwhile"
        )))
    }

    async fn fetch_snapshot(&self, from: NodeId, offer: &SnapshotOffer) -> Result<(), Error> {
        let (group, index) = (GroupId(offer.group), Index(offer.index));
        let alone = || Error::FailedPrecondition("this node has no peers".into());
        let net = self.context.net.clone().ok_or_else(alone)?;
        let context = self.context.clone();
        let begin = move || context.snapshots.begin_staging(group, index);
        let mut staging = background::blocking("creating a snapshot file", begin).await??;
        let name = FileId::Snapshot { group, index };
        match net.download(from, name, &mut staging, RESUMES_MAX).await {
            Ok(()) => {}
            Err(DownloadError::Target(fault)) => {
                self.context.fail(fault.clone());
                return Err(fault.into());
            }
            Err(DownloadError::Transfer(why)) => {
                return Err(Error::Unavailable(format!("cannot download the snapshot: {why}")));
            }
        }
        background::run("snapshot check", move || staging.finish()).await?.map(drop)
    }
}

/// Marks a group as receiving a snapshot until this is dropped, also if the sending node disconnects.
pub(in crate::node) struct IncomingSnapshotGuard<'i> {
    incoming: &'i Mutex<HashSet<GroupId>>,
    group: GroupId,
    kept: bool,
}

impl IncomingSnapshotGuard<'_> {
    pub fn take(
        incoming: &Mutex<HashSet<GroupId>>,
        group: GroupId,
    ) -> Result<IncomingSnapshotGuard<'_>, Error> {
        if !incoming.lock().insert(group) {
            return Err(Error::Unavailable(format!(
                "group {group} is already receiving a snapshot on this node"
            )));
        }
        Ok(IncomingSnapshotGuard { incoming, group, kept: false })
    }

    fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for IncomingSnapshotGuard<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.incoming.lock().remove(&self.group);
        }
    }
}

impl DownloadTarget for Staging {
    type Error = Fault;

    fn received_bytes(&self) -> u64 {
        self.bytes()
    }

    async fn write(&mut self, piece: Bytes) -> Result<(), Fault> {
        // Pieces are small, so only writing to the disk needs a blocking thread.
        let Some((file, due)) = self.append(&piece)? else { return Ok(()) };
        let written = background::blocking("writing a received snapshot", move || due.write(&file)).await?;
        written.map_err(|e| Fault::new(format!("writing a received snapshot failed: {e}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_that_is_broken_off_leaves_room_for_the_next() {
        let (incoming, group) = (Mutex::default(), GroupId(1));
        let first = IncomingSnapshotGuard::take(&incoming, group).unwrap();
        assert!(matches!(IncomingSnapshotGuard::take(&incoming, group), Err(Error::Unavailable(_))));
        drop(first);
        IncomingSnapshotGuard::take(&incoming, group).unwrap().keep();
        assert!(IncomingSnapshotGuard::take(&incoming, group).is_err(), "what is staged must go first");
    }
}

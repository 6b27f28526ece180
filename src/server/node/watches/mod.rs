//! Watches: the events of a machine as a stream, whether this node has a replica of it or not.
//!
//! Promises: a watch gets exactly the events that it selects from its first revision on, in order, without
//! gap or duplicate, all events of a revision together, until it ends with an error. After a transient error,
//! a new watch can resume from the next revision at any node. The watches of a node are limited in number,
//! and their queues in bytes. Must never delay the node's shutdown: a watch does not count as a request in
//! flight.
//!
//! # Layout
//! - `remote`: watches of machines without a replica here; `limits`: counts watches
//! - `machine_id`: tells apart machines of one name; `pacing`: keeps large reads within the memory

pub(in crate::node) mod limits;
mod machine_id;
mod pacing;
mod remote;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinError;

use self::limits::WatchLimits;
pub(crate) use self::machine_id::MachineId;
use self::pacing::ReadTask;
pub(crate) use self::pacing::StreamTurns;
use self::remote::RemoteWatch;
use super::base::Base;
use super::commands::Commands;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::module_cache::builtin;
use super::modules::Modules;
use super::peers::Peers;
use super::replica::Replica;
use super::replica::context::NodeContext;
use super::replica::machine::Machine;
use super::replica::registry::Registry;
use super::requester::Requester;
use super::router::Router;
use crate::error::{Error, Fault};
use crate::id::{Index, LogTime, Revision};
use crate::kv::Call;
use crate::kv::messages::{LateEvent, RangeRequest, StatusRequest};
use crate::limit::Permit;
use crate::machine::event::Event;
use crate::messages::{Consistency, WatchEvent, WatchEvents, WatchSpec, Watched};
use crate::responses::{self, LARGE_BYTES, Reservation};
use crate::watch::watcher::ProgressHandle;
use crate::watch::{RevisionEvents, Selection, Step, Watcher};

/// The module whose machines keep older versions of keys, until a compaction.
const KEEPS_HISTORY: &str = "builtin:kv";

/// An open watch, for the metrics and the node's limits.
struct WatchPermit {
    context: Arc<NodeContext>,
    _of_limit: Permit,
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        self.context.metrics.watches.dec();
    }
}

/// A watch of a machine. Ends when it is dropped.
pub struct Watch {
    server: Arc<WatchServer>,
    requester: Requester,
    machine: String,
    machine_id: MachineId,
    source: EventSource,
    first: Revision,
    /// The watch reports its progress after this long without events.
    idle: Option<Duration>,
    previous: bool,
    /// Events whose previous values are being read, or that wait for memory.
    pending: Option<RevisionEvents>,
    /// `None` unless its events become responses to a client.
    turns: Option<StreamTurns>,
    stopping: watch::Receiver<bool>,
    _permits: (WatchPermit, Option<Permit>),
}

/// How a watch treats a replica that cannot follow its leader.
#[derive(Clone, Copy)]
pub(in crate::node) enum Staleness {
    Ends,
    /// As in etcd, whose clients decide with `hasleader`.
    Waits,
}

impl Staleness {
    fn check(self, replica: &Replica) -> Result<(), Error> {
        match self {
            Staleness::Ends => replica.check_current(),
            Staleness::Waits => replica.standing.check(),
        }
    }
}

/// Where the events come from.
enum EventSource {
    Here(Box<LocalWatch>),
    Elsewhere(Box<RemoteWatch>),
}

/// An update from a source.
#[derive(Debug)]
pub(super) enum SourceUpdate {
    /// The events of a revision.
    Events(RevisionEvents),
    /// The requested progress: all events up to this revision have been sent.
    Progress(Revision),
}

/// Requests progress from a watch while another task waits for its next item.
#[derive(Clone)]
pub struct WatchAsker(Ask);

#[derive(Clone)]
enum Ask {
    Here(ProgressHandle),
    Elsewhere(Arc<tokio::sync::Notify>),
}

impl WatchAsker {
    /// Has the watch report its progress as soon as it has sent all events that there are.
    pub fn want_progress(&self) {
        match &self.0 {
            Ask::Here(asker) => asker.want_progress(),
            Ask::Elsewhere(asked) => asked.notify_one(),
        }
    }
}

/// Opens the watches of clients, and answers the polls of other nodes.
pub(in crate::node) struct WatchServer {
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    modules: Arc<Modules>,
    commands: Arc<Commands>,
    limits: WatchLimits,
}

impl WatchServer {
    pub fn new(
        base: &Base,
        router: &Arc<Router>,
        modules: &Arc<Modules>,
        commands: &Arc<Commands>,
    ) -> WatchServer {
        WatchServer {
            config: base.config.clone(),
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            modules: modules.clone(),
            commands: commands.clone(),
            limits: WatchLimits::new(base.config.watches_max, base.config.remote_watches_max),
        }
    }

    /// Finds a machine, which must be the `expected` one if a watch resumes.
    pub async fn find(&self, name: &str, expected: Option<MachineId>) -> Result<Arc<Machine>, Error> {
        let found = self.router.find_ready(name).await?;
        let Some(expected) = expected.filter(|id| id.check(&found.record).is_err()) else { return Ok(found) };
        // The client may know a newer machine than this node does.
        let found = Box::pin(self.router.find_in_catalog(name)).await?;
        expected.check(&found.record)?;
        found.check_ready()?;
        Ok(found)
    }

    /// Watches a machine.
    pub(in crate::node) async fn watch(
        self: &Arc<Self>,
        requester: &Requester,
        machine: &str,
        expected: Option<MachineId>,
        spec: WatchSpec,
        staleness: Staleness,
    ) -> Result<Watch, Error> {
        let _inside = self.lifecycle.enter()?;
        let permit = self.take_watch_permit()?;
        let mut remote_permit = None;
        let found = self.find(machine, expected).await?;
        let machine_id = MachineId::of(&found.record);
        if spec.previous {
            self.check_keeps_history(&found)?;
        }
        let from = spec.from.map(|from| from.max(Revision::FIRST.next()));
        if let Some(from) = from {
            self.check_not_compacted(requester, &found, from).await?;
        }
        let source = match found.is_read_elsewhere() {
            true => {
                remote_permit = Some(self.take_remote_permit()?);
                let begun =
                    RemoteWatch::begin(self.clone(), machine, machine_id, spec.selection, from, staleness)
                        .await?;
                EventSource::Elsewhere(Box::new(begun))
            }
            false => {
                EventSource::Here(Box::new(self.watch_here(&found, spec.selection, from, staleness).await?))
            }
        };
        let first = match &source {
            EventSource::Here(watch) => watch.first,
            EventSource::Elsewhere(watch) => watch.next,
        };
        Ok(Watch {
            server: self.clone(),
            requester: requester.clone(),
            machine: machine.to_owned(),
            machine_id,
            source,
            first,
            idle: spec.progress.then(|| Duration::from_millis(self.config.watch_progress_ms)),
            previous: spec.previous,
            pending: None,
            turns: None,
            stopping: self.lifecycle.stopping.subscribe(),
            _permits: (permit, remote_permit),
        })
    }

    /// Watches a machine that has a replica here.
    async fn watch_here(
        self: &Arc<Self>,
        machine: &Machine,
        selection: Selection,
        from: Option<Revision>,
        staleness: Staleness,
    ) -> Result<LocalWatch, Error> {
        let open = machine.serving()?;
        let replica = open.replica.clone();
        staleness.check(&replica)?;
        let permit = open.count_watch(&machine.record.name, &self.context)?;
        let first = self.first_revision(&replica, from).await?;
        let watcher = Watcher::new(replica.hub().clone(), selection, first);
        let asker = watcher.asker();
        let (watcher, reading) = (Some(watcher), None);
        Ok(LocalWatch {
            server: self.clone(),
            replica,
            watcher,
            reading,
            asker,
            first,
            staleness,
            turns: None,
            _permit: permit,
        })
    }

    /// Ends the watches that wait for their queues, because the node stops.
    pub fn end_watches(&self) {
        self.registry.replicas().iter().for_each(|replica| replica.hub().end(&stopped()));
    }

    /// The first revision of a watch that was requested from `from` on.
    async fn first_revision(&self, replica: &Replica, from: Option<Revision>) -> Result<Revision, Error> {
        let next = || replica.read_state().applied.revision.next();
        let Some(from) = from else { return Ok(next()) };
        if from > next() {
            // The client may know revisions from another replica that this one has yet to apply.
            let point = self.router.read_point(replica.group, false).await?;
            self.router.wait_applied(replica, point.index).await?;
        }
        let (read_state, next) = (replica.read_state(), next());
        if from > next {
            return Err(Error::Invalid(format!(
                "revision {from} is in the future: the machine is at {}, so a watch can begin at {next} at \
                 the latest; leave the revision out to watch from now on",
                read_state.applied.revision
            )));
        }
        match read_state.first_kept() {
            first if from < first => Err(Error::Compacted { asked: from, first }),
            _ => Ok(from),
        }
    }

    fn take_watch_permit(&self) -> Result<WatchPermit, Error> {
        let limit = &self.limits.all;
        let permit = limit.take(1).map_err(|open| {
            Error::Overloaded(format!(
                "this node serves {open} watches, the limit is {}: end some, use another node, or raise \
                 `limits.watches_max`",
                limit.max()
            ))
        })?;
        self.context.metrics.watches.inc();
        Ok(WatchPermit { context: self.context.clone(), _of_limit: permit })
    }

    fn take_remote_permit(&self) -> Result<Permit, Error> {
        let limit = &self.limits.remote;
        limit.take(1).map_err(|open| {
            Error::Overloaded(format!(
                "this node serves {open} watches of machines without a replica here, the limit is {}: watch \
                 at a node with a replica (`statehouse machine show`), or raise `limits.remote_watches_max`",
                limit.max()
            ))
        })
    }

    /// Refuses a watch that begins before the machine's last compaction, as reads of such revisions are
    /// refused. The state of the nearest replica decides, as in etcd.
    async fn check_not_compacted(
        &self,
        requester: &Requester,
        machine: &Machine,
        from: Revision,
    ) -> Result<(), Error> {
        if !self.keeps_history(machine) {
            return Ok(());
        }
        let name = &machine.record.name;
        let consistency = Consistency::Local { min_index: Index(0) };
        let answered =
            self.commands.query(requester, name, StatusRequest {}.to_envelope().into(), consistency).await?;
        let answer = answered.outcome.map_err(|refusal| {
            Error::Guest(format!("cannot read the compacted revision of {name:?}: {}", refusal.message))
        })?;
        let status = StatusRequest::answer(&answer).map_err(|why| unreadable(name, &why))?;
        // -1 if it was never compacted.
        let first = Revision(u64::try_from(status.compact_revision).unwrap_or(0));
        if from < first { Err(Error::Compacted { asked: from, first }) } else { Ok(()) }
    }

    fn keeps_history(&self, machine: &Machine) -> bool {
        builtin::is_kv(&self.catalog.load(), machine.module)
    }

    fn check_keeps_history(&self, machine: &Machine) -> Result<(), Error> {
        if self.keeps_history(machine) {
            return Ok(());
        }
        let label = self.modules.module(machine.module).map(|module| module.label);
        Err(Error::Invalid(format!(
            "previous values are available for machines of {KEEPS_HISTORY} only, and {:?} runs {}: watch it \
             without them",
            machine.record.name,
            label.unwrap_or_else(|_| machine.module.to_string())
        )))
    }

    /// The previous values of the events' keys.
    async fn values_before(
        &self,
        requester: &Requester,
        machine: &str,
        events: &[Event],
    ) -> Result<Vec<Option<Bytes>>, Error> {
        let mut previous = Vec::new();
        for event in events {
            previous.push(self.value_before(requester, machine, event).await?);
        }
        Ok(previous)
    }

    /// The value of a key before an event, read from the machine; `None` if the key did not exist, or the
    /// value is no longer kept.
    async fn value_before(
        &self,
        requester: &Requester,
        machine: &str,
        event: &Event,
    ) -> Result<Option<Bytes>, Error> {
        let revision = i64::try_from(event.revision.0 - 1).map_err(|_| {
            Error::Invalid(format!("revision {} is too large for {KEEPS_HISTORY}", event.revision))
        })?;
        let late: LateEvent =
            prost::Message::decode(&*event.value).map_err(|why| unreadable(machine, &why))?;
        let revision = if late.deleted_at > 0 { late.deleted_at - 1 } else { revision };
        if revision < 1 {
            return Ok(None);
        }
        let request = RangeRequest { key: event.key.to_vec(), revision, ..RangeRequest::default() };
        let consistency = Consistency::Local { min_index: Index(event.index) };
        let answered =
            self.commands.query(requester, machine, request.to_envelope().into(), consistency).await?;
        // The machine refuses revisions that were compacted.
        let Ok(answer) = answered.outcome else { return Ok(None) };
        let found = RangeRequest::answer(&answer).map_err(|why| unreadable(machine, &why))?;
        Ok(found.kvs.first().map(|pair| prost::Message::encode_to_vec(pair).into()))
    }
}

impl Watch {
    pub(crate) fn machine_id(&self) -> MachineId {
        self.machine_id
    }

    /// Has the watch take turns with the others of its stream, and keep to the memory for responses.
    pub(crate) fn pace(&mut self, turns: StreamTurns) {
        if let EventSource::Here(local) = &mut self.source {
            local.turns = Some(turns.clone());
        }
        self.turns = Some(turns);
    }

    /// The revision that the watch began with.
    pub fn first(&self) -> Revision {
        self.first
    }

    /// Returns a handle that can request progress while another task waits for the next item.
    pub fn asker(&self) -> WatchAsker {
        WatchAsker(match &self.source {
            EventSource::Here(watch) => Ask::Here(watch.asker.clone()),
            EventSource::Elsewhere(watch) => Ask::Elsewhere(watch.asked.clone()),
        })
    }

    /// Waits for the next item. Cancel safe: no item is lost if the future is dropped.
    ///
    /// # Errors
    /// Why the watch has ended. After `Unavailable`, a new watch can resume from the next revision, perhaps
    /// at another node.
    pub async fn next(&mut self) -> Result<Watched, Error> {
        while self.pending.is_none() {
            let idle = self.idle;
            let update = tokio::select! {
                update = self.source.next_within(idle) => update?,
                _ = self.stopping.wait_for(|stopping| *stopping) => return Err(stopped()),
            };
            match update {
                Some(SourceUpdate::Events(revised)) => self.pending = Some(revised),
                Some(SourceUpdate::Progress(revision)) => return Ok(Watched::Progress(revision)),
                None => self.asker().want_progress(),
            }
        }
        // Boxed, like other rare steps, so that the future of each update stays small.
        let mut previous = if self.previous { Box::pin(self.values_before()).await? } else { Vec::new() };
        let bytes = self.pending_bytes() + previous.iter().flatten().map(Bytes::len).sum::<usize>();
        if self.must_wait(bytes) {
            previous.clear();
            previous = Box::pin(self.wait_for_memory(bytes)).await?;
        }

        let revised = self.pending.take().ok_or_else(|| Fault::new("a watch has no events to return"))?;
        Ok(Watched::Events(watch_events(revised, previous)))
    }

    /// Polls for the next item without a future. Returns `None` if it takes more than the watch's queue: then
    /// [`next`](Watch::next) gets it.
    pub(crate) fn poll_queue(&mut self, waker: &Waker) -> Option<Poll<Result<Watched, Error>>> {
        let is_plain = !self.previous
            && self.idle.is_none()
            && self.pending.is_none()
            && !self.server.lifecycle.request_tracker.is_closed();
        let (true, EventSource::Here(local)) = (is_plain, &mut self.source) else { return None };
        local.replica.standing.check().ok()?;
        let Poll::Ready(step) = local.watcher.as_mut()?.poll(waker) else {
            return local.staleness.check(&local.replica).is_ok().then_some(Poll::Pending);
        };
        Some(Poll::Ready(match step {
            Ok(Step::Events(revised)) if self.must_wait(revised.bytes()) => {
                self.pending = Some(revised);
                return None;
            }
            Ok(Step::Events(revised)) => Ok(Watched::Events(watch_events(revised, Vec::new()))),
            Ok(Step::Progress(revision)) => Ok(Watched::Progress(revision)),
            Ok(Step::Read) => return None,
            Err(why) => Err(why),
        }))
    }

    fn pending_events(&self) -> &[Event] {
        self.pending.as_ref().map_or(&[], |revised| &revised.events)
    }

    fn pending_bytes(&self) -> usize {
        self.pending.as_ref().map_or(0, RevisionEvents::bytes)
    }

    async fn values_before(&self) -> Result<Vec<Option<Bytes>>, Error> {
        self.server.values_before(&self.requester, &self.machine, self.pending_events()).await
    }

    /// Whether a response of this size has to wait for memory.
    fn must_wait(&self, bytes: usize) -> bool {
        bytes > LARGE_BYTES && self.turns.is_some() && !responses::has_room()
    }

    /// Waits until there is room for the pending events, and then reads their previous values again.
    async fn wait_for_memory(&self, bytes: usize) -> Result<Vec<Option<Bytes>>, Error> {
        let turn = match &self.turns {
            Some(turns) => turns.wait().await,
            None => None,
        };

        let (server, requester, machine) =
            (self.server.clone(), self.requester.clone(), self.machine.clone());
        let events = if self.previous { self.pending_events().to_vec() } else { Vec::new() };
        let read = ReadTask::spawn(turn, async move {
            let _reservation = Reservation::wait(bytes).await;
            server.values_before(&requester, &machine, &events).await
        });
        read.await.map_err(|e| Fault::new(format!("reading previous values panicked: {e}")))?
    }
}

/// Combines events with the previous values of their keys, as far as they are known.
fn watch_events(revised: RevisionEvents, previous: Vec<Option<Bytes>>) -> WatchEvents {
    let RevisionEvents { revision, index, time_ms, events } = revised;
    let previous = previous.into_iter().chain(std::iter::repeat(None));
    let converted = events.into_iter().zip(previous).map(|(event, previous)| {
        let Event { kind, key, value, .. } = event;
        WatchEvent { kind, key, value, previous }
    });
    WatchEvents { revision, index: Index(index), time: LogTime(time_ms), events: converted.collect() }
}

fn unreadable(machine: &str, why: &prost::DecodeError) -> Error {
    Error::Guest(format!("cannot decode the answer of {machine:?}: {why}"))
}

fn stopped() -> Error {
    Error::Unavailable("the node is stopping: resume the watch from the next revision at another node".into())
}

impl EventSource {
    /// Returns `None` if there was no update for `idle`.
    async fn next_within(&mut self, idle: Option<Duration>) -> Result<Option<SourceUpdate>, Error> {
        let next = async {
            match self {
                EventSource::Here(watch) => watch.next().await,
                EventSource::Elsewhere(watch) => Box::pin(watch.next()).await,
            }
        };
        match idle {
            None => next.await.map(Some),
            Some(idle) => tokio::time::timeout(idle, next).await.ok().transpose(),
        }
    }
}

/// A watcher that is back from reading history, unless that has panicked.
type ReadResult = Result<(Watcher, Result<(), Error>), JoinError>;

/// A watch of a machine that has a replica here.
pub(super) struct LocalWatch {
    server: Arc<WatchServer>,
    replica: Arc<Replica>,
    /// `None` while it reads from disk, on another thread.
    watcher: Option<Watcher>,
    reading: Option<ReadTask<ReadResult>>,
    turns: Option<StreamTurns>,
    /// Requests progress while another task waits for the next update.
    asker: ProgressHandle,
    /// The revision that the watch began with.
    first: Revision,
    _permit: Permit,
    staleness: Staleness,
}

impl LocalWatch {
    /// Waits for the next update. Cancel safe: none is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<SourceUpdate, Error> {
        loop {
            self.replica.standing.check()?;
            if let Some(reading) = &mut self.reading {
                let ended = reading.await;
                self.reading = None;
                let (watcher, read) =
                    ended.flatten().map_err(|e| Fault::new(format!("reading history panicked: {e}")))?;
                self.watcher = Some(watcher);
                read.map_err(|why| self.server.lifecycle.stop_after_fault(why))?;
            }
            let Some(watcher) = &mut self.watcher else {
                return Err(Fault::new("the watch has ended: reading history panicked").into());
            };
            let step = poll_fn(|context| {
                match (watcher.poll(context.waker()), self.staleness.check(&self.replica)) {
                    (Poll::Pending, Err(why)) => Poll::Ready(Err(why)),
                    (polled, _) => polled,
                }
            });
            match step.await? {
                Step::Events(revised) => return Ok(SourceUpdate::Events(revised)),
                Step::Progress(revision) => return Ok(SourceUpdate::Progress(revision)),
                Step::Read => Box::pin(self.read()).await?,
            }
        }
    }

    /// Reads history, on a blocking thread if the disk is needed.
    async fn read(&mut self) -> Result<(), Error> {
        let read_state = self.replica.read_state();
        if let Some(watcher) =
            self.watcher.as_mut().filter(|watcher| !watcher.reads(&read_state.history_view()))
        {
            return watcher.read(read_state.history_view());
        }

        let turn = match &self.turns {
            Some(turns) => turns.wait().await,
            None => None,
        };
        let Some(mut watcher) = self.watcher.take() else { return Ok(()) };
        let (replica, reads) = (self.replica.clone(), self.server.limits.reads.clone());
        let is_paced = turn.is_some();
        self.reading = Some(ReadTask::spawn(turn, async move {
            let permit = reads.acquire_owned().await;
            // The size of the next revision is not known before it is read.
            let reservation = if is_paced { Some(Reservation::wait(LARGE_BYTES).await) } else { None };
            let read = move || {
                let _permits = (permit, reservation);
                let read = watcher.read(replica.read_state().history_view());
                (watcher, read)
            };
            tokio::task::spawn_blocking(read).await
        }));
        Ok(())
    }
}

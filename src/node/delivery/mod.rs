//! Fires the timers and delivers the messages and webhooks of the machines that this node leads.
//!
//! A machine that has used its outbox gets one task for each term of its leader. The task sleeps until an
//! entry is due or the applier reports a new one, so waiting entries cost nothing. It reads only applied
//! state, and every result goes through the log: see [`crate::machine::outbox`].
//!
//! Must never let a slow receiver or destination delay the entries of another.
//!
//! # Layout
//! - `schedule`: decides when each lane is read; pure
//! - `messages`: delivers messages to their receiver; `webhooks`: posts webhooks; `http`: their requests

mod http;
mod messages;
mod schedule;
mod webhooks;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;

use self::schedule::Schedule;
use self::webhooks::Poster;
use super::base::Base;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::replica::context::NodeContext;
use super::replica::registry::Registry;
use super::replica::{ReadState, Replica};
use super::router::Router;
use crate::catalog::MachineRecord;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Term};
use crate::machine::outbox::{self, Delivery, Due, Ids, Lane, Step};
use crate::thread_safe::thread_safe;

/// The most deliveries and webhooks of one machine that are under way. Its timers do not count.
const JOBS_MAX: usize = 256;
/// How far the outcomes in stored replies may take an outbox over its limit.
const REPLIES_MARGIN_BYTES: u64 = 16 << 20;
/// How often a task looks for its machine while the node opens it.
const OPEN_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the delivery tasks.
pub(in crate::node) struct Deliveries {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    poster: Poster,
}

thread_safe!(Deliveries: context, registry, catalog, lifecycle, router, poster);

/// A machine that this node leads.
struct Sender {
    record: MachineRecord,
    replica: Arc<Replica>,
    term: Term,
    /// The receivers that existed while this node was confirmed as the leader.
    receivers: Mutex<HashSet<GroupId>>,
}

impl Sender {
    fn is_leading(&self) -> bool {
        self.replica.leading_term() == Some(self.term) && !self.replica.ended()
    }
}

/// Work under way for some entries of a lane. It ends with the lane and the first of those entries.
type Job<'a> = BoxFuture<'a, (Lane, u64, Result<(), Error>)>;

impl Deliveries {
    pub fn new(base: &Base, router: &Arc<Router>) -> Deliveries {
        Deliveries {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            poster: Poster::default(),
        }
    }

    /// Serves the outbox of a machine for as long as this node leads it in `term`.
    pub async fn serve(self: Arc<Self>, group: GroupId, term: Term) {
        self.lifecycle.started().await;
        // A replica may apply its first entries before the registry has its machine.
        let is_here = |record: &MachineRecord| record.replica_on(self.router.id()).is_some();
        while self.catalog.load().machine_of(group).is_some_and(is_here) {
            if let Some(machine) = self.registry.by_group(group)
                && let Some(replica) = machine.replica().cloned()
            {
                let sender = Sender {
                    record: MachineRecord::clone(&machine.record),
                    replica,
                    term,
                    receivers: Mutex::default(),
                };
                drop(machine);
                return self.run(&sender).await.unwrap_or_else(|fault| self.context.fail(fault));
            }
            tokio::time::sleep(OPEN_INTERVAL).await;
        }
    }

    async fn run(&self, sender: &Sender) -> Result<(), Fault> {
        let (signal, mut schedule) = (&sender.replica.outbox, Schedule::default());
        let mut jobs = FuturesUnordered::<Job>::new();
        let mut listed_forks = None;
        // The state is read after the signal, so that it has the entries that were reported.
        while let Some(queued) = signal.take(sender.term).filter(|_| sender.is_leading()) {
            for (lane, entries) in queued {
                schedule.add(lane.clone(), entries.due_ms);
                schedule.note_hops(&lane, entries.hops);
            }
            // A rollback of the state restores entries without reporting them.
            let (forks, state) = (sender.replica.forks(), sender.replica.read_state());
            if !state.applied.is_rolling_back && listed_forks.replace(forks) != Some(forks) {
                outbox::lanes(&*state.view)?
                    .into_iter()
                    .for_each(|(lane, due_ms)| schedule.add(lane, due_ms));
            }
            drop(state);
            let pause = self.start_jobs(sender, &mut schedule, &mut jobs)?;
            tokio::select! {
                () = signal.changed() => {}
                () = sleep(pause) => {}
                Some((lane, id, result)) = jobs.next() => {
                    if let Err(why) = &result {
                        tracing::debug!(machine = sender.record.name, ?lane, %why, "a delivery is delayed");
                    }
                    schedule.finish(&lane, id, result.is_ok(), self.now_ms(sender));
                    signal.set_obstacle(&lane, result.err().map(|why| why.to_string()));
                }
            }
        }
        Ok(())
    }

    fn now_ms(&self, sender: &Sender) -> u64 {
        sender.replica.time_ms(&sender.replica.read_state(), &self.context.clock)
    }

    /// Starts the jobs that are due, and returns the time until the next one may be.
    fn start_jobs<'a>(
        &'a self,
        sender: &'a Sender,
        schedule: &mut Schedule,
        jobs: &mut FuturesUnordered<Job<'a>>,
    ) -> Result<Option<Duration>, Fault> {
        let state = sender.replica.read_state();
        let now_ms = sender.replica.time_ms(&state, &self.context.clock);
        if schedule.next_ms(true).is_some_and(|next_ms| next_ms <= now_ms) && is_held(sender, &state)? {
            return Ok(None);
        }
        while let Some(lane) = schedule.pop(now_ms, jobs.len() < JOBS_MAX) {
            let scan = |span, limit| outbox::due(&*state.view, &lane, span, limit);
            let rounds = schedule.visit(&lane, (state.applied.time.0, now_ms), scan)?;
            if !schedule.has(&lane) {
                sender.replica.outbox.set_obstacle(&lane, None);
            }
            for due in rounds {
                let (id, lane) = (due[0].id, lane.clone());
                let work = self.work(sender, &state, &lane, due, schedule.hops(&lane))?;
                jobs.push(Box::pin(async move { (lane, id, work.await) }));
            }
        }
        let next_ms = schedule.next_ms(jobs.len() < JOBS_MAX);
        Ok(next_ms.map(|next_ms| Duration::from_millis(next_ms.saturating_sub(now_ms))))
    }

    /// The work for the due entries of a lane. It keeps no view of the state.
    fn work<'a>(
        &'a self,
        sender: &'a Sender,
        state: &ReadState,
        lane: &Lane,
        due: Vec<Due>,
        hops: u32,
    ) -> Result<BoxFuture<'a, Result<(), Error>>, Fault> {
        Ok(match lane.clone() {
            Lane::Timers => Box::pin(self.fire(sender, due)),
            Lane::Machine(receiver) => {
                let delivery = Delivery::read(&*state.view, &sender.record.name, &due)?;
                Box::pin(self.deliver(sender, receiver, Delivery { hops, ..delivery }))
            }
            Lane::Destination(destination) => Box::pin(self.post(sender, destination, due[0])),
        })
    }

    async fn fire(&self, sender: &Sender, due: Vec<Due>) -> Result<(), Error> {
        let ids = due.iter().map(|due| due.id).collect();
        self.propose(sender, Step::Fire(Ids { ids })).await?;
        // The log's clock may be behind the clock that found the timers.
        let early_ms = due[0].due_ms.saturating_sub(sender.replica.read_state().applied.time.0);
        if early_ms > 0 {
            tokio::time::sleep(Duration::from_millis(early_ms.min(100))).await;
        }
        Ok(())
    }

    /// Proposes a step to the sender's log, and waits until it is applied here.
    async fn propose(&self, sender: &Sender, step: Step) -> Result<(), Error> {
        let _inside = self.lifecycle.enter()?;
        self.router.propose_here(sender.replica.group, &step.into()).await.map(drop)
    }
}

/// Whether an operator has paused the outbox, or the replica is halted or rolls back.
fn is_held(sender: &Sender, state: &ReadState) -> Result<bool, Fault> {
    let is_paused = outbox::summary(&*state.view)?.is_some_and(|summary| summary.is_paused);
    Ok(is_paused || state.applied.is_rolling_back || sender.replica.halted().is_some())
}

/// Fails while replies that crash or are refused overfill the outbox. Each keeps its outcome, which may be
/// much larger than the message was.
fn check_room(sender: &Sender) -> Result<(), Error> {
    let state = sender.replica.read_state();
    let summary = outbox::summary(&*state.view)?.unwrap_or_default();
    let limit = state.applied.settings.in_force().outbox_bytes;
    if summary.bytes <= limit + REPLIES_MARGIN_BYTES || summary.retrying + summary.failed == 0 {
        return Ok(());
    }
    Err(Error::LimitReached(format!(
        "the outbox has {} bytes, and its limit is {limit}: retry or drop the entries that fail, or raise \
         the setting `outbox_bytes`",
        summary.bytes
    )))
}

/// Sleeps for `pause`. Never returns if there is none.
async fn sleep(pause: Option<Duration>) {
    match pause {
        Some(pause) => tokio::time::sleep(pause).await,
        None => std::future::pending().await,
    }
}

//! Fires the timers and delivers the messages and webhooks of the machines that this node leads.
//!
//! A machine that has used its outbox gets one task for each term of its leader. The task sleeps until an
//! entry is due or the applier reports a new one, so waiting entries cost nothing. It reads only applied
//! state, and every result goes through the log: see [`crate::machine::outbox`].
//!
//! Must never let a slow receiver or destination delay the entries of another.
//!
//! # Layout
//! - `schedule`: decides when each lane is read; `pace`: how many entries it gives at once; both pure
//! - `messages`: delivers messages to their receiver; `webhooks`: posts webhooks; `http`: their requests
//! - `requests`: the outcomes and deadlines of those webhooks that are requests
//! - `claims`: the requests that are sent at most once; `oauth`: the tokens of destinations
//! - `response`: reads a response; `decoding`: decompresses its body
//! - `throttle`: decides when a destination gets a request; pure; `gates`: the requests that wait for it
//! - `masking`: hides a destination's secrets in its responses; `timer_turns`: defers heavy users' timers

mod claims;
mod decoding;
mod gates;
mod http;
mod masking;
mod messages;
mod oauth;
mod pace;
mod requests;
mod response;
mod schedule;
mod throttle;
mod timer_turns;
mod webhooks;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

pub(in crate::node) use self::gates::DestinationTrouble;
use self::gates::Gates;
use self::http::Clients;
use self::requests::Flights;
use self::schedule::Schedule;
use self::timer_turns::TimerTurns;
use crate::catalog::MachineRecord;
use crate::error::{Error, Fault};
use crate::id::{GroupId, Term};
use crate::machine::batch::{Act, Operation};
use crate::machine::environment;
use crate::machine::outbox::{self, Delivery, Due, Ids, Lane, OutboxStep, Step};
use crate::machine::principal::Principal;
use crate::machine::quota::{Owner, Quota};
use crate::machine::versions::Safeguards;
use crate::node::allowance;
use crate::node::base::Base;
use crate::node::lifecycle::Lifecycle;
use crate::node::local_catalog::LocalCatalog;
use crate::node::replica::context::NodeContext;
use crate::node::replica::registry::Registry;
use crate::node::replica::{ReadState, Replica};
use crate::node::router::Router;
use crate::thread_safe::thread_safe;

/// The most [limited](Jobs::limited) jobs of one machine that are under way.
const JOBS_MAX: usize = 256;
/// How far the outcomes in stored replies may take an outbox over its limit.
const REPLIES_MARGIN_BYTES: u64 = 16 << 20;
/// How often a task looks for its machine while the node opens it.
const OPEN_INTERVAL: Duration = Duration::from_millis(20);
/// How often timers are read while the owners of all due ones rest.
const REST_INTERVAL: Duration = Duration::from_millis(5);

/// Runs the delivery tasks.
pub(in crate::node) struct Deliveries {
    context: Arc<NodeContext>,
    registry: Arc<Registry>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    router: Arc<Router>,
    /// Created for the first webhook, because that reads the system's certificates.
    clients: OnceCell<Clients>,
    gates: Gates,
}

thread_safe!(Deliveries: context, registry, catalog, lifecycle, router, clients, gates);

/// A machine that this node leads.
struct Sender {
    record: MachineRecord,
    replica: Arc<Replica>,
    term: Term,
    /// The receivers that existed while this node was confirmed as the leader.
    receivers: Mutex<HashSet<GroupId>>,
    timer_turns: Mutex<TimerTurns>,
    flights: Flights,
}

impl Sender {
    /// The full name of one of its receivers or destinations.
    fn resolve<'a>(&self, target: &'a str) -> Cow<'a, str> {
        environment::resolve(&self.record.name, target)
    }

    fn is_leading(&self) -> bool {
        self.replica.leading_term() == Some(self.term) && !self.replica.ended()
    }
}

/// Work under way for some entries of a lane. It ends with the lane and the first of those entries.
type Job<'a> = BoxFuture<'a, JobEnd>;
type JobEnd = (Lane, u64, Result<(), Error>);

/// The jobs of one machine.
#[derive(Default)]
struct Jobs<'a> {
    /// Webhooks to the destinations that an operator has opened to it. They may hang, or wait for a day.
    requests: FuturesUnordered<Job<'a>>,
    /// All others. A machine can name any number of targets.
    limited: FuturesUnordered<Job<'a>>,
}

impl Jobs<'_> {
    fn has_room(&self) -> bool {
        self.limited.len() < JOBS_MAX
    }

    /// Waits until a job ends. `None` if there is none.
    async fn next_end(&mut self) -> Option<JobEnd> {
        tokio::select! {
            Some(end) = self.requests.next() => Some(end),
            Some(end) = self.limited.next() => Some(end),
            else => None,
        }
    }
}

impl Deliveries {
    pub fn new(base: &Base, router: &Arc<Router>) -> Deliveries {
        Deliveries {
            context: base.context.clone(),
            registry: base.registry.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            router: router.clone(),
            clients: OnceCell::new(),
            gates: Gates::new(base.catalog.clone()),
        }
    }

    pub fn troubles(&self) -> Vec<DestinationTrouble> {
        self.gates.troubles()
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
                    timer_turns: Mutex::default(),
                    flights: Flights::default(),
                };
                drop(machine);
                return self.run(&sender).await.unwrap_or_else(|fault| self.context.fail(fault));
            }
            tokio::time::sleep(OPEN_INTERVAL).await;
        }
    }

    async fn run(&self, sender: &Sender) -> Result<(), Fault> {
        let (signal, mut schedule) = (&sender.replica.outbox, Schedule::default());
        let mut jobs = Jobs::default();
        let mut listed_breaks = None;
        // The state is read after the signal, so that it has the entries that were reported.
        while let Some(queued) = signal.take(sender.term).filter(|_| sender.is_leading()) {
            for (lane, entries) in queued {
                schedule.add(lane.clone(), entries.due_ms);
                schedule.note_hops(&lane, entries.hops);
                if entries.is_retry
                    && let Some(name) = self.destination_of(sender, &lane)
                {
                    self.gates.of(&sender.resolve(name)).end_pause();
                }
            }
            // A rollback of the state restores entries without reporting them.
            let (breaks, state) = (sender.replica.time_breaks(), sender.replica.read_state());
            if !state.applied.is_rolling_back && listed_breaks.replace(breaks) != Some(breaks) {
                schedule.end_pauses();
                outbox::lanes(&*state.view)?
                    .into_iter()
                    .for_each(|(lane, due_ms)| schedule.add(lane, due_ms));
            }
            drop(state);
            let pause = self.start_jobs(sender, &mut schedule, &mut jobs)?;
            tokio::select! {
                () = signal.changed() => {}
                () = sleep(pause) => {}
                Some((lane, id, result)) = jobs.next_end() => {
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

    /// The name of a lane's destination, if it has one that admits the sender.
    fn destination_of<'a>(&self, sender: &Sender, lane: &'a Lane) -> Option<&'a str> {
        let Lane::Destination(name) = lane else { return None };
        self.usable_destination(sender, name).map(|_| name.as_str())
    }

    fn now_ms(&self, sender: &Sender) -> u64 {
        sender.replica.time_ms(&sender.replica.read_state(), &self.context.clock)
    }

    /// Starts the jobs that are due, and returns the time until the next one may be.
    fn start_jobs<'a>(
        &'a self,
        sender: &'a Sender,
        schedule: &mut Schedule,
        jobs: &mut Jobs<'a>,
    ) -> Result<Option<Duration>, Fault> {
        let state = sender.replica.read_state();
        let now_ms = sender.replica.time_ms(&state, &self.context.clock);
        if schedule.next_ms(true).is_some_and(|next_ms| next_ms <= now_ms) && is_held(sender, &state)? {
            return Ok(None);
        }
        while let Some(lane) = schedule.pop(now_ms, jobs.has_room()) {
            let scan = |span, limit| outbox::due(&*state.view, &lane, span, limit);
            let rounds = schedule.visit(&lane, (state.applied.time.0, now_ms), scan)?;
            if !schedule.has(&lane) {
                sender.replica.outbox.forget(&lane);
            }
            let running =
                if self.destination_of(sender, &lane).is_some() { &jobs.requests } else { &jobs.limited };
            for mut due in rounds {
                let (id, lane) = (due[0].id, lane.clone());
                if lane == Lane::Timers {
                    let machine = (sender.record.name.as_str(), &*state.view);
                    due = sender.timer_turns.lock().choose(machine, due, now_ms, &self.context)?;
                    schedule.resize_job(&lane, due.len(), now_ms);
                }
                let work = self.work(sender, &state, &lane, due, schedule.hops(&lane))?;
                running.push(Box::pin(async move { (lane, id, work.await) }));
            }
        }
        let next_ms = schedule.next_ms(jobs.has_room());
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
            Lane::Deadlines => Box::pin(self.expire(sender, due)),
            Lane::Machine(receiver) => {
                let delivery = Delivery::read(&*state.view, &sender.record.name, &due)?;
                let receiver = sender.resolve(&receiver).into_owned();
                Box::pin(self.deliver(sender, receiver, Delivery { hops, ..delivery }))
            }
            Lane::Destination(destination) => Box::pin(self.post(sender, destination, due[0])),
        })
    }

    async fn fire(&self, sender: &Sender, due: Vec<Due>) -> Result<(), Error> {
        check_guard(&sender.replica.read_state())?;
        if due.is_empty() {
            tokio::time::sleep(REST_INTERVAL).await;
            return Ok(());
        }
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
        let owners = self.changed_owners(sender, &step)?;
        let operation = Operation::from(Act::Outbox(OutboxStep { step: Some(step), owners }));
        self.router.propose_here(sender.replica.group, &operation).await.map(drop)
    }

    /// The present limits of the owners of a step's entries, where they differ from those in the entries. A
    /// removed user keeps the former limits.
    fn changed_owners(&self, sender: &Sender, step: &Step) -> Result<Vec<Owner>, Fault> {
        let state = sender.replica.read_state();
        let ids = match step {
            _ if outbox::summary(&*state.view)?.is_none_or(|summary| summary.owned == 0) => Vec::new(),
            Step::Fire(due) => due.ids.clone(),
            Step::Settle(ended) => ended.receipts.iter().map(|receipt| receipt.id).collect(),
            _ => Vec::new(),
        };
        let mut changed = BTreeMap::new();
        for id in ids {
            let Some(owner) = outbox::find(&*state.view, id)?.and_then(|entry| entry.owner) else { continue };
            if let Some(quota) = self.present_quota(&owner.user).filter(|quota| *quota != owner.quota) {
                changed.insert(owner.user, quota);
            }
        }
        Ok(changed.into_iter().map(|(user, quota)| Owner { user, quota }).collect())
    }

    /// The limits of an owner; `None` if the user or the issuer was removed.
    fn present_quota(&self, owner: &str) -> Option<Quota> {
        let principal = Principal::of(owner);
        if principal.is_stranger() {
            let issuer = principal.issuer();
            return Some(allowance::quota(&self.catalog.stranger_limits(issuer)?, issuer.is_empty()));
        }
        let is_removed = self.catalog.has_rules() && self.catalog.checked_user(owner).is_none();
        (!is_removed).then(|| self.catalog.quota_of(owner).unwrap_or_default())
    }
}

/// Whether an operator has paused the outbox, or the replica is halted, is tied or rolls back.
fn is_held(sender: &Sender, state: &ReadState) -> Result<bool, Fault> {
    let is_paused = outbox::summary(&*state.view)?.is_some_and(|summary| summary.is_paused);
    Ok(is_paused
        || state.applied.is_rolling_back
        || sender.replica.halted().is_some()
        || sender.replica.standing.is_tied())
}

/// Fails between the crash that fires a guard and the guard's rollback, when no timer or reply would run.
fn check_guard(state: &ReadState) -> Result<(), Error> {
    match Safeguards::read(&*state.view)?.has_guard_fired() {
        true => Err(Error::Unavailable("the guard of the last upgrade is rolling the machine back".into())),
        false => Ok(()),
    }
}

/// Fails while replies that crash or are refused overfill the outbox. Each keeps its outcome, which may be
/// much larger than the message was. Also fails while a guard holds replies back.
fn check_room(sender: &Sender) -> Result<(), Error> {
    let state = sender.replica.read_state();
    check_guard(&state)?;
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

//! The waits of a stranger's call: behind its own calls, for its rest, and in the queues of its machine.
//!
//! Only a task of its own may wait for a place that accounts share: a connection does not poll the calls of a
//! client that has stopped reading.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::queue::{QueuePermit, TurnQueue};
use super::{BYTE_NS, MS_NS, WorkAccount, WorkKind};
use crate::error::Error;
use crate::id::GroupId;
use crate::priority::thread_processor_time;

/// The queries of an account that other nodes have at a time. Those do not learn that a caller has left.
const FORWARDED_MAX: usize = 4;
/// An account's window for commands to one machine: its places, and the expected work for each place.
const WINDOW_PLACES: u32 = 8;
const PLACE_NS: u64 = MS_NS / 2;
/// The part of a command's duration that counts as its commit, if this node does not measure its work.
const COMMIT_NS: u64 = 20 * MS_NS;
/// From this recent work on, an account lets other tasks run between its short queries.
const YIELD_NS: u64 = 2 * MS_NS;
/// How far the updates of live queries may be ahead of their share of the cores, or behind it.
const UPDATES_SLACK_NS: u64 = 50 * MS_NS;
/// Smaller updates are sent without a turn.
const LARGE_UPDATE_BYTES: usize = 16 << 10;

/// The queues that the strangers of one machine share.
pub(in crate::node) struct MachineTurns {
    long_queries: TurnQueue,
    updates: TurnQueue,
    long_commands: TurnQueue,
}

impl MachineTurns {
    pub(super) fn new(long_queries: usize, updates: usize) -> MachineTurns {
        let [long_queries, updates, long_commands] = [long_queries, updates, 1].map(TurnQueue::new);
        MachineTurns { long_queries, updates, long_commands }
    }
}

/// The queues of one account. They are separate, so that its slow calls do not delay its quick ones.
pub(super) struct OwnQueues {
    short_queries: Arc<Semaphore>,
    long_queries: Arc<Semaphore>,
    updates: Arc<Semaphore>,
    forwarded: Arc<Semaphore>,
    commands: Mutex<HashMap<GroupId, Weak<CommandWindow>>>,
}

impl Default for OwnQueues {
    fn default() -> OwnQueues {
        let [short_queries, long_queries, updates, forwarded] =
            [1, 1, 1, FORWARDED_MAX].map(|places| Arc::new(Semaphore::new(places)));
        OwnQueues { short_queries, long_queries, updates, forwarded, commands: Mutex::default() }
    }
}

pub(in crate::node) struct CommandWindow {
    /// Held by the next command from another node, until it is proposed.
    pub forwarded: tokio::sync::Mutex<()>,
    /// Held by the next command, so that later ones estimate their cost only when more is known.
    next: tokio::sync::Mutex<()>,
    places: Arc<Semaphore>,
}

/// The turn of a query or a live query, until it is dropped.
pub(in crate::node) struct WorkTurn {
    account: Arc<WorkAccount>,
    is_update: bool,
    shared: Vec<QueuePermit>,
    _own: Option<OwnedSemaphorePermit>,
}

impl WorkTurn {
    /// For work that is charged, but has waited elsewhere.
    pub fn at_once(account: Arc<WorkAccount>) -> WorkTurn {
        WorkTurn { account, is_update: false, shared: Vec::new(), _own: None }
    }

    /// Waits for one of the machine's places for long queries.
    pub async fn wait_for_long_query(&mut self, machine: &MachineTurns) {
        self.shared.push(machine.long_queries.acquire(self.account.rank()).await);
    }

    /// Whether its thread should have a low priority.
    pub fn gives_way(&self) -> bool {
        self.account.gives_way()
    }

    /// Runs `work` on this thread, and charges it to the turn if there is one.
    pub fn measure<T>(turn: Option<&WorkTurn>, kind: WorkKind, work: impl FnOnce() -> T) -> T {
        let Some(turn) = turn else { return work() };
        let (begun, result) = (thread_processor_time(), work());
        turn.charge(kind, thread_processor_time().saturating_sub(begun).as_nanos() as u64);
        result
    }

    fn charge(&self, kind: WorkKind, work_ns: u64) {
        self.account.charge(kind, work_ns);
        if self.is_update {
            // Updates get half of the cores.
            let (node, now_ns) = (&self.account.node, self.account.now_ns());
            let (resume_ns, share_ns) = (&node.updates_resume_ns, 2 * work_ns / node.cores as u64);
            resume_ns.fetch_max(now_ns.saturating_sub(work_ns + UPDATES_SLACK_NS), Ordering::Relaxed);
            resume_ns.fetch_add(share_ns, Ordering::Relaxed);
            resume_ns.fetch_min(now_ns + UPDATES_SLACK_NS, Ordering::Relaxed);
        }
    }
}

/// The turn of a command, until it has ended.
pub(in crate::node) struct CommandTurn<'a> {
    account: &'a WorkAccount,
    function: u64,
    begun_ns: u64,
    _places: (Arc<CommandWindow>, Option<OwnedSemaphorePermit>),
    _light: Option<Arc<()>>,
}

impl CommandTurn<'_> {
    /// Ends the turn of a command that was applied. `is_measured`: a replica here has recorded its work.
    pub fn end(self, is_measured: bool) {
        let account = self.account;
        if !is_measured {
            account.note_cost(self.function, (account.now_ns() - self.begun_ns).saturating_sub(COMMIT_NS));
        } else if account.logged_as.is_some() {
            account.charge(WorkKind::Command, account.cost_ns(self.function).unwrap_or(0));
        }
    }
}

impl WorkAccount {
    async fn own_turn(self: &Arc<Self>, queue: &Arc<Semaphore>) -> Result<WorkTurn, Error> {
        let _own = queue.clone().acquire_owned().await.ok();
        self.wait_until_ready().await?;
        Ok(WorkTurn { _own, ..WorkTurn::at_once(self.clone()) })
    }

    async fn wait_until_ready(&self) -> Result<(), Error> {
        if let Some(rest) = self.rest() {
            sleep(rest).await;
        } else if self.recent_ns() >= YIELD_NS {
            yield_now().await;
        }
        self.wait_for_room().await
    }

    /// The turn for the first attempt of a query.
    pub(in crate::node) async fn short_turn(self: &Arc<Self>) -> Result<WorkTurn, Error> {
        self.own_turn(&self.queues.short_queries).await
    }

    /// The turn for a long query, or for the first run of a live query.
    pub(in crate::node) async fn long_turn(self: &Arc<Self>) -> Result<WorkTurn, Error> {
        self.own_turn(&self.queues.long_queries).await
    }

    /// The turn for a query that another node runs.
    pub(in crate::node) async fn forwarding_turn(self: &Arc<Self>) -> Result<WorkTurn, Error> {
        self.own_turn(&self.queues.forwarded).await
    }

    /// The turn for a repeated run of a live query.
    pub(in crate::node) async fn update_turn(
        self: &Arc<Self>,
        machine: &MachineTurns,
    ) -> Result<WorkTurn, Error> {
        self.update_turn_in(&machine.updates).await
    }

    async fn update_turn_in(self: &Arc<Self>, queue: &TurnQueue) -> Result<WorkTurn, Error> {
        let own = self.own_turn(&self.queues.updates).await?;
        let shared = vec![queue.acquire(self.rank()).await];
        match self.node.updates_resume_ns.load(Ordering::Relaxed).checked_sub(self.now_ns()) {
            Some(pause_ns) => sleep(Duration::from_nanos(pause_ns)).await,
            None => yield_now().await,
        }
        Ok(WorkTurn { is_update: true, shared, ..own })
    }

    /// Waits until live answers of this size may be sent, and charges them.
    pub(in crate::node) async fn wait_to_send(self: &Arc<Self>, bytes: usize) -> Result<(), Error> {
        let turn = match bytes {
            0 => return Ok(()),
            1..LARGE_UPDATE_BYTES => WorkTurn::at_once(self.clone()),
            _ => self.update_turn_in(&self.node.large_updates).await?,
        };
        turn.charge(WorkKind::Live, bytes as u64 * BYTE_NS);
        Ok(())
    }

    /// Waits until a command may enter the log, where nothing can overtake it. An account has several cheap
    /// commands there, or one whose cost is high or unknown.
    pub(in crate::node) async fn command_turn(
        &self,
        group: GroupId,
        machine: Option<&MachineTurns>,
        function: u64,
    ) -> Result<CommandTurn<'_>, Error> {
        let window = self.window_of(group);
        let next = window.next.lock().await;
        let needed = self.cost_ns(function).map_or(u64::MAX, |cost_ns| 1 + cost_ns / PLACE_NS);
        let needed = needed.min(WINDOW_PLACES.into()) as u32;
        let places = window.places.clone().acquire_many_owned(needed).await.ok();
        self.wait_until_ready().await?;
        if let (Some(machine), Some(cost_ns)) = (machine, self.cost_ns(function))
            && cost_ns >= u64::from(WINDOW_PLACES) * PLACE_NS
            && self.gives_way()
        {
            self.wait_among_heavy(machine.long_commands.clone(), cost_ns).await;
        }
        drop(next);
        let _light = (!self.is_heavy()).then(|| self.node.light_commands.clone());
        Ok(CommandTurn {
            account: self,
            _light,
            function,
            begun_ns: self.now_ns(),
            _places: (window, places),
        })
    }

    /// Spaces the long commands of all heavy accounts, so that a light one waits for only one of them.
    async fn wait_among_heavy(&self, queue: TurnQueue, cost_ns: u64) {
        let (rank, (begin, begun)) = (self.rank(), oneshot::channel());
        tokio::spawn(async move {
            let _place = queue.acquire(rank).await;
            if begin.send(()).is_ok() {
                sleep(Duration::from_nanos(cost_ns + cost_ns / 2)).await;
            }
        });
        // It fails only if the runtime stops.
        let _ = begun.await;
    }

    pub(in crate::node) fn window_of(&self, group: GroupId) -> Arc<CommandWindow> {
        let mut windows = self.queues.commands.lock();
        if let Some(window) = windows.get(&group).and_then(Weak::upgrade) {
            return window;
        }
        windows.retain(|_, window| window.strong_count() > 0);
        let places = Arc::new(Semaphore::new(WINDOW_PLACES as usize));
        let (forwarded, next) = Default::default();
        let window = Arc::new(CommandWindow { forwarded, next, places });
        windows.insert(group, Arc::downgrade(&window));
        window
    }
}

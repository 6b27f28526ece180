//! Live queries: runs a query again when a write touches what it has read.
//!
//! A stream advances in *rounds*. A round chooses one state, and takes for each call a *run* that holds at
//! that state: the stream's own, another stream's, or a new one. Each stream drives its own rounds, so a slow
//! query delays only its subscribers, and a stream that is not read causes no runs. The runs of strangers
//! wait for their turns (`work`), so under overload a round covers more writes.
//!
//! Promises: the answers of a round belong to one index, which never goes back. A run that has asked for its
//! user serves no other user. Nothing enters the log, and a replica without subscribers has no task.
//!
//! # Layout
//! - `feed`: one stream, whether its replica is here or not; `relay`: rounds at another node
//! - `subscription`: the rounds of a stream on this node's replica
//! - `runs`: the runs that the streams of a replica share; `execution`: runs one query
//! - `time_checks`: finds the answers that change without a write
//! - `encoder`: shares the encodings of large answers; `encodings`: patches and compression

mod encoder;
mod encodings;
mod execution;
mod feed;
mod relay;
mod runs;
mod subscription;
mod time_checks;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use self::encoder::SentAnswers;
pub(in crate::node) use self::encoder::run_encoding;
pub(crate) use self::encoder::{EncodedUpdate, UpdateEncoder};
pub(crate) use self::encodings::{AcceptedEncodings, AnswerSyntax, EncodedAnswer, json_line};
pub(crate) use self::feed::LiveFeed;
use self::runs::SharedRuns;
use super::allowance::SubscriptionPermit;
use super::base::Base;
use super::commands::Commands;
use super::config::NodeConfig;
use super::lifecycle::Lifecycle;
use super::local_catalog::LocalCatalog;
use super::peers::Peers;
use super::replica::context::NodeContext;
use super::replica::machine::Machine;
use super::requester::Requester;
use super::router::Router;
use crate::error::Error;
use crate::id::GroupId;
use crate::limit::{Limit, Permit};
use crate::memory::{self, Share};

/// A stream without changes reports its index at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// The memory for all runs, as a multiple of `limits.watch_queue_bytes_max`.
const MEMORY_FACTOR: usize = 4;

/// Opens the streams of clients, and answers the polls of other nodes.
pub(in crate::node) struct LiveServer {
    config: Arc<NodeConfig>,
    context: Arc<NodeContext>,
    catalog: Arc<LocalCatalog>,
    lifecycle: Arc<Lifecycle>,
    peers: Arc<Peers>,
    router: Arc<Router>,
    commands: Arc<Commands>,
    /// The replicas with subscribers.
    replicas: Mutex<HashMap<GroupId, Weak<SharedRuns>>>,
    subscriptions: Limit,
    sent: SentAnswers,
    relayed: Limit,
    memory: Limit,
    /// The places for the short attempts of trusted subscribers: one for each core.
    short_runs: Semaphore,
}

/// Counts the calls of a stream against the limits of the node and of a stranger, until it is dropped.
pub(crate) struct LivePermit {
    context: Arc<NodeContext>,
    calls: i64,
    _permits: (Permit, Option<SubscriptionPermit>),
}

impl Drop for LivePermit {
    fn drop(&mut self) {
        self.context.metrics.live.subscriptions.dec_by(self.calls);
    }
}

impl LiveServer {
    pub fn new(base: &Base, router: &Arc<Router>, commands: &Arc<Commands>) -> Arc<LiveServer> {
        let server = Arc::new(LiveServer {
            config: base.config.clone(),
            context: base.context.clone(),
            catalog: base.catalog.clone(),
            lifecycle: base.lifecycle.clone(),
            peers: base.peers.clone(),
            router: router.clone(),
            commands: commands.clone(),
            replicas: Mutex::default(),
            subscriptions: Limit::new(base.config.watches_max),
            sent: SentAnswers::new(base.config.watch_queue_bytes_max),
            relayed: Limit::new(base.config.remote_watches_max),
            memory: Limit::new(base.config.watch_queue_bytes_max.saturating_mul(MEMORY_FACTOR)),
            short_runs: Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)),
        });
        memory::register_part("live_queries", &server, |it| it.memory.used() + it.sent.bytes());
        server
    }

    fn memory_bytes_max(&self) -> usize {
        Share::WatchQueues.scaled(self.memory.max())
    }

    pub fn count_subscriptions(&self, requester: &Requester, calls: usize) -> Result<LivePermit, Error> {
        let of_user = requester.count_subscriptions(calls)?;
        // The rest is for the runs of open streams, and for the cluster's own users.
        let quarters = if of_user.is_some() { 2 } else { 3 };
        let (used, max) = (self.memory.used(), memory::reduced(self.memory_bytes_max()) / 4 * quarters);
        if used > max {
            return Err(Error::LimitReached(no_memory(used, max)));
        }
        let of_node = self.subscriptions.take(calls).map_err(|open| {
            Error::LimitReached(format!(
                "this node serves {open} live queries, and {calls} more exceed the limit of {}: end some, \
                 use another node, or raise `limits.watches_max`",
                self.subscriptions.max()
            ))
        })?;
        self.context.metrics.live.subscriptions.inc_by(calls as i64);
        Ok(LivePermit { context: self.context.clone(), calls: calls as i64, _permits: (of_node, of_user) })
    }

    /// Names the log in which a machine's indexes count. A deletion, restore or recovery changes it.
    fn incarnation(&self, machine: &Machine) -> u64 {
        let parts = [self.peers.cluster(), machine.record.group, machine.record.created_ms];
        let hash = blake3::hash(parts.map(u64::to_le_bytes).as_flattened());
        u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// Finds a machine. The catalog confirms one that is not the `expected` incarnation.
    async fn find(&self, name: &str, expected: Option<u64>) -> Result<Arc<Machine>, Error> {
        let found = self.router.find_ready(name).await?;
        if expected.is_none_or(|expected| expected == self.incarnation(&found)) {
            return Ok(found);
        }
        let found = Box::pin(self.router.find_in_catalog(name)).await?;
        found.check_ready().map(|()| found)
    }

    fn now_ms(&self) -> u64 {
        self.context.clock.elapsed_ns() / 1_000_000
    }
}

fn no_memory(used: usize, max: usize) -> String {
    format!(
        "live queries take {used} bytes on this node, the limit is {max}: use another node, or raise \
         `limits.watch_queue_bytes_max` or the node's memory"
    )
}

//! The phase that a node is in: starting, serving, stopping or failed. Spawns the tasks that end with it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::replica::context::NodeContext;
use super::request_tracker::{RequestGuard, RequestTracker};
use crate::error::{Error, Fault};

/// The phase of a node, with its requests in flight and its background tasks.
pub(in crate::node) struct Lifecycle {
    context: Arc<NodeContext>,
    /// Whether the machines of the catalog were opened.
    pub ready: watch::Sender<bool>,
    /// Whether the first machine of a new cluster is being created.
    pub creating_first_machine: watch::Sender<bool>,
    /// Background tasks, which end when `stopping` is set.
    pub tasks: Mutex<Vec<JoinHandle<()>>>,
    pub stopping: watch::Sender<bool>,
    /// Tracks requests in flight, so that shutdown can wait for them.
    pub request_tracker: RequestTracker,
}

impl Lifecycle {
    /// Creates the lifecycle of a node that is starting.
    pub fn new(context: Arc<NodeContext>) -> Lifecycle {
        Lifecycle {
            context,
            ready: watch::Sender::new(false),
            creating_first_machine: watch::Sender::new(false),
            tasks: Mutex::default(),
            stopping: watch::Sender::new(false),
            request_tracker: RequestTracker::default(),
        }
    }

    /// Wraps a background task, so that a health check fails if it panics.
    pub fn supervised<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        self.context.metrics.health.dead_tasks.supervise(task)
    }

    /// Spawns a [supervised](Self::supervised) task that is dropped when the node stops, so that it keeps
    /// nothing of the node alive.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let mut stopping = self.stopping.subscribe();
        let task = self.supervised(task);
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        })
    }

    /// Spawns a [supervised](Self::supervised) task that ends by itself after the node has begun to stop.
    pub fn spawn_to_end(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.supervised(task))
    }

    /// Fails unless the node serves requests.
    pub fn ready(&self) -> Result<(), Error> {
        self.check_alive()?;
        if *self.ready.borrow() {
            Ok(())
        } else {
            let text = "the node is starting: it replays its log, or waits for the other nodes of its \
                cluster";
            Err(Error::Unavailable(text.into()))
        }
    }

    /// Fails until the node knows all machines that clients may expect.
    pub fn check_started(&self) -> Result<(), Error> {
        self.ready()?;
        if *self.creating_first_machine.borrow() {
            let text = "the node is starting: it creates the first machine of its cluster";
            return Err(Error::Unavailable(text.into()));
        }
        Ok(())
    }

    /// Waits until the start is complete, or the node has failed.
    pub async fn started(&self) {
        let started = async {
            // The senders live as long as the node does.
            let _ = self.ready.subscribe().wait_for(|ready| *ready).await;
            let _ = self.creating_first_machine.subscribe().wait_for(|creating| !creating).await;
        };
        tokio::select! {
            () = started => {}
            _ = self.failed() => {}
        }
    }

    /// Counts a request as in flight. Fails if the node has failed or is stopping.
    pub fn enter(&self) -> Result<RequestGuard<'_>, Error> {
        self.check_alive()?;
        self.request_tracker.enter()
    }

    /// Fails if the node has stopped serving because this computer failed.
    pub fn check_alive(&self) -> Result<(), Error> {
        self.context.failure().map_or(Ok(()), |fault| Err(Error::Fault(fault)))
    }

    /// Waits until the node has stopped serving because this computer failed, and returns the fault.
    pub async fn failed(&self) -> Fault {
        let mut failure = self.context.failure.subscribe();
        match failure.wait_for(Option::is_some).await.map(|fault| fault.clone()) {
            Ok(Some(fault)) => fault,
            _ => Fault::new("the node was dropped"),
        }
    }

    /// Stops the node if `why` comes from a failed state database. Returns `why`.
    pub fn stop_after_fault(&self, why: Error) -> Error {
        if matches!(why, Error::Fault(_))
            && let Some(fault) = self.context.state.failure()
        {
            self.context.fail(fault);
        }
        why
    }

    /// Refuses new requests from now on, with an error that says that they were not applied.
    pub fn refuse_requests(&self) {
        self.request_tracker.close();
        // Wakes requests that wait for a leader, so that they end now.
        self.context.leader_wait.call_all();
    }
}

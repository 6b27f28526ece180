//! Waits until the machines of a node are open and have caught up, and the one behind the etcd API answers.
//! Until then, the node is not ready: `/readyz`, the health services and the line that `serve` prints all
//! wait for it.
//!
//! A node that joins fetches and compiles the modules of its machines first, and a new release compiles them
//! again. Only when its replicas have caught up may another node of the cluster be stopped: one that takes
//! over a leadership with a backlog holds all commands. After a restart, machines are open before they have a
//! leader, so only an answered read shows that clients can be sent here.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::{ServiceContext, Stopping};
use crate::error::Error;
use crate::kv::Call;
use crate::kv::messages::RangeRequest;
use crate::messages::Consistency;
use crate::node::Node;
use crate::time::Clock;

/// After this time the node counts as ready anyway: its other machines may serve.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// If the machine is still missing after this time, the log says how to create it. Before that, another node
/// may be creating it.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How long a request of etcd's API waits for the node's start: etcd's timeout for requests.
const START_WAIT: Duration = Duration::from_secs(7);

/// Holds requests of etcd's API while the node starts, as etcd does: its clients do not repeat writes.
#[derive(Clone)]
pub struct AfterStart<S> {
    pub service: S,
    pub context: Arc<ServiceContext>,
}

impl<S> Service<http::Request<Body>> for AfterStart<S>
where
    S: Service<http::Request<Body>, Future: Send> + Clone + Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // Probes are answered at once.
        let is_api = || ["/etcdserverpb.", "/v3"].iter().any(|api| request.uri().path().starts_with(api));
        if self.context.node.check_started().is_ok() || !is_api() {
            return Either::Left(self.service.call(request));
        }
        let AfterStart { mut service, context } = self.clone();
        Either::Right(Box::pin(async move {
            tokio::select! {
                () = context.node.started() => {}
                () = context.stopping() => {}
                () = tokio::time::sleep(START_WAIT) => {}
            }
            service.call(request).await
        }))
    }
}

/// Sets `answers` once the machines of `node` are open and `etcd_machine` has answered a read through it, or
/// waiting for that has ended.
pub async fn follow(
    node: Node,
    etcd_machine: Option<String>,
    answers: watch::Sender<bool>,
    stopping: Stopping,
) {
    let answered = async {
        node.started().await;
        let caught_up = async {
            node.modules_compiled().await;
            node.replicas_caught_up().await;
        };
        if tokio::time::timeout(READY_TIMEOUT, caught_up).await.is_err() {
            let waited_s = READY_TIMEOUT.as_secs();
            tracing::warn!(
                waited_s,
                "machines on this node are still being fetched, compiled or brought up to date; the node \
                 counts as ready"
            );
        }
        // A standby gets that machine only when it follows, and never answers such a read.
        if let Some(machine) = etcd_machine
            && !node.is_standby()
        {
            first_answer(&node, &machine).await;
        }
    };
    tokio::select! {
        () = answered => {}
        () = stopping => {}
    }
    answers.send_replace(true);
}

async fn first_answer(node: &Node, machine: &str) {
    let begun = Clock::start();
    let mut was_logged = false;
    let read = RangeRequest { key: b"health".into(), count_only: true, ..RangeRequest::default() };
    loop {
        let why = match node.query(machine, read.to_envelope().into(), Consistency::Linearizable).await {
            Err(why) if may_pass(&why) => why,
            Err(why) => {
                return tracing::warn!(machine, %why, "the machine behind the etcd API does not answer");
            }
            Ok(_) => return,
        };
        let waited = Duration::from_nanos(begun.elapsed_ns());
        if waited > CREATION_TIMEOUT && !was_logged && matches!(why, Error::NotFound(_)) {
            was_logged = true;
            tracing::warn!(
                "the etcd API needs the machine {machine:?}, which does not exist: create it with \
                 `statehouse machine create {machine} --module builtin:kv`, or name another one with \
                 --machine"
            );
        }
        if waited > READY_TIMEOUT {
            let waited_s = READY_TIMEOUT.as_secs();
            tracing::warn!(machine, waited_s, %why, "the machine behind the etcd API does not answer yet; \
                the node counts as ready");
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Whether a later attempt may succeed.
fn may_pass(why: &Error) -> bool {
    matches!(
        why,
        Error::NotFound(_)
            | Error::Unavailable(_)
            | Error::NotLeader { .. }
            | Error::DeadlineExceeded(_)
            | Error::Unknown(_)
            | Error::Overloaded(_)
    )
}

//! Serves calls that require a leader (`hasleader` in their metadata) only while this node knows one.
//! Otherwise, a watch on a node that is cut off would stay silent, and its client would take that for a lack
//! of events.
//!
//! A call that begins without a leader is refused. A stream ends only after some time without a leader,
//! because restarting it costs more than waiting for an election.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use hyper::body::Body as HttpBody;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Bytes, StdError, http};
use tonic::{Code, Status};

use super::context::EtcdContext;
use super::status;
use crate::api::ending::Until;
use crate::error::Error;

/// Name of the metadata that requires a leader.
pub const METADATA_KEY: &str = "hasleader";
/// Value that the metadata must have.
pub const GRANTED: &str = "true";

/// Interval between checks for a leader: etcd's election timeout.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Streams end after this many checks without a leader, as in etcd.
const LOOKS_MAX: u32 = 3;

/// Whether a call requires a leader.
pub fn is_wanted(headers: &http::HeaderMap) -> bool {
    headers.get(METADATA_KEY).is_some_and(|value| value == GRANTED)
}

impl EtcdContext {
    /// Whether this node knows who leads the machine, or the cluster if it has no replica of the machine.
    fn has_leader(&self) -> bool {
        match self.replica() {
            Some(replica) => replica.leader.is_some() && !self.node().is_cut_off(&self.machine),
            None => self.node().members().iter().any(|member| member.leader),
        }
    }

    /// Converts the error of a failed read.
    pub(super) fn read_error(&self, why: &Error) -> Status {
        self.without_leader(why, status::TIMED_OUT)
    }

    /// Converts the error of a change that was not made.
    pub(super) fn unchanged(&self, why: &Error) -> Status {
        self.without_leader(why, status::NOT_PROPOSED)
    }

    /// Converts the error of a request that only the leader can answer.
    pub(super) fn leader_error(&self, why: &Error) -> Status {
        self.without_leader(why, status::NO_LEADER)
    }

    /// Converts an error. If there is no leader, an `Unavailable` one becomes `said`, as in etcd. Not while
    /// the node starts: the request has not waited for a leader then, and its error says why.
    fn without_leader(&self, why: &Error, said: status::EtcdError) -> Status {
        let status = status::of(why);
        match status.code() == Code::Unavailable && !self.has_leader() && self.node().check_started().is_ok()
        {
            true => said.into(),
            false => status,
        }
    }
}

/// Checks for a leader until the server stops, and notifies `lost` when there was none for too long.
pub fn look_out(etcd: Arc<EtcdContext>, lost: watch::Sender<()>) {
    let (node, stopping) = (etcd.node().clone(), etcd.context.stopping());
    let looking = async move {
        let mut missed = 0;
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            missed = if etcd.has_leader() { 0 } else { missed + 1 };
            if missed >= LOOKS_MAX {
                lost.send_replace(());
            }
        }
    };
    tokio::spawn(node.supervised(async move {
        tokio::select! {
            () = looking => {}
            () = stopping => {}
        }
    }));
}

/// Adds the check for a leader to calls of `services` that require one.
pub fn require_leader(services: Router, etcd: Arc<EtcdContext>) -> Router {
    services.layer(from_fn_with_state(etcd, check_request))
}

async fn check_request(State(etcd): State<Arc<EtcdContext>>, request: Request, next: Next) -> Response {
    match is_wanted(request.headers()) {
        true => respond_with_leader(&etcd, next.run(request)).await.map(axum::body::Body::new),
        false => next.run(request).await,
    }
}

/// Returns `answer` if there is a leader, and ends its stream when the leader is lost.
pub async fn respond_with_leader<B>(
    etcd: &EtcdContext,
    answer: impl Future<Output = http::Response<B>>,
) -> http::Response<Body>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<StdError>,
{
    // Subscribe before the check, so that no loss in between is missed.
    let mut lost = etcd.leader_lost.clone();
    lost.mark_unchanged();
    if !etcd.has_leader() {
        return Status::from(status::NO_LEADER).into_http();
    }
    let lost = async move {
        if lost.changed().await.is_err() {
            // The task that checks has ended: the server stops, which ends all streams.
            std::future::pending::<()>().await;
        }
        Status::from(status::NO_LEADER)
    };
    answer.await.map(|body| Body::new(Until::new(body, lost)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_value_requires_a_leader() {
        let headers = |value: &str| {
            http::HeaderMap::from_iter([(
                METADATA_KEY.parse().expect("a name"),
                value.parse().expect("a value"),
            )])
        };
        assert!(is_wanted(&headers("true")));
        for other in ["false", "", "True"] {
            assert!(!is_wanted(&headers(other)), "{other:?}");
        }
        assert!(!is_wanted(&http::HeaderMap::new()));
    }
}

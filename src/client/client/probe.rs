//! Passes over silent nodes before a client's first request, if that request cannot be repeated.
//!
//! A frozen node still accepts connections. A long-lived client loses one request to it, but each run of the
//! command line would lose its only one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::{Client, RetryPolicy};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Client {
    /// Has the first request go to a node that answers, at the cost of a round trip.
    #[doc(hidden)]
    #[must_use]
    pub fn with_probe(self) -> Client {
        self.nodes.wants_probe.store(true, Ordering::Relaxed);
        self
    }

    /// The probe that must precede a request, if any.
    pub(super) fn probe(&self, again: RetryPolicy) -> Option<BoxFuture<'static, ()>> {
        let flag = &self.nodes.wants_probe;
        let is_first = flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed);
        if !is_first || again != RetryPolicy::IfNotDone {
            return None;
        }
        let (nodes, timeout) = (self.nodes.clone(), self.timeout.min(PROBE_TIMEOUT));
        Some(Box::pin(async move {
            for next in 1..nodes.nodes.len() {
                let channel = nodes.nodes[next - 1].channel.clone();
                match tokio::time::timeout(timeout, answers(channel)).await {
                    Ok(true) => break,
                    // The request itself passes over a node without a connection, and reports the cause.
                    Ok(false) => {}
                    Err(_) => nodes.current.store(next, Ordering::Relaxed),
                }
            }
        }))
    }
}

/// Sends a health check, which needs no right and is not audited.
async fn answers(channel: Channel) -> bool {
    let (mut grpc, path) = (Grpc::new(channel), PathAndQuery::from_static("/grpc.health.v1.Health/Check"));
    let is_ready = grpc.ready().await.is_ok();
    is_ready && grpc.unary(Request::new(()), path, ProstCodec::<(), ()>::default()).await.is_ok()
}

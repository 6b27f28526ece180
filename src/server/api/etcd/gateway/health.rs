//! Answers the first requests of probes and tools: for the version, and for the node's health.
//!
//! A node is healthy if it answers a read, which takes the same path as the reads of clients. Nothing is
//! cached.

use std::fmt::Write;
use std::time::Duration;

use crate::kv::messages::RangeRequest;
use axum::Router;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::super::{CLUSTER_VERSION, VERSION, require_leader, status};
use crate::api::auth::Caller;
use crate::proto::etcd::etcdserverpb::raw::kv_client::KvClient;

/// Timeout of the read, as in etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(7);

/// A health check, which can be requested by etcd's name for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// The node answers a read from its own state. A replica that has diverged does not.
    SerializableRead,
    /// The node answers a linearizable read.
    LinearizableRead,
}

impl Check {
    /// etcd's name of the check.
    pub fn name(self) -> &'static str {
        match self {
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
        }
    }
}

/// The versions that clients adapt to.
pub async fn version() -> Response {
    // In etcd's order: some tools compare text.
    let versions = format!(
        r#"{{"etcdserver":"{VERSION}","etcdcluster":"{CLUSTER_VERSION}","storage":"{CLUSTER_VERSION}"}}"#
    );
    ([(header::CONTENT_TYPE, "application/json")], versions).into_response()
}

/// Answers whether this node serves linearizable reads, or with `?serializable=true` local ones.
pub async fn health(grpc: &Router, uri: Uri) -> Response {
    let own = parameters(&uri).any(|part| part == ("serializable", "true"));
    let mut request = read_request(own);
    if !own {
        // Without a leader, the probe fails at once instead of waiting for one.
        request
            .metadata_mut()
            .insert(require_leader::METADATA_KEY, MetadataValue::from_static(require_leader::GRANTED));
    }
    let (status, health, reason) = match send(grpc, request).await {
        Ok(()) => (StatusCode::OK, "true", String::new()),
        Err(why) if why.message() == status::NO_LEADER.text() => {
            (StatusCode::SERVICE_UNAVAILABLE, "false", "RAFT NO LEADER".to_owned())
        }
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, "false", format!("RANGE ERROR:{}", why.message())),
    };
    // In this order, as etcd has it: some probes compare text.
    let body = format!("{{\"health\":{},\"reason\":{}}}", json!(health), json!(reason));
    (status, body).into_response()
}

/// Runs `checks`, except those that the request excludes. Answers which of them failed and why, or `ok`. With
/// `?verbose`, an `ok` also lists the checks.
pub async fn checks(grpc: &Router, checks: &[Check], uri: Uri) -> Response {
    let is_excluded = |check: &&Check| parameters(&uri).any(|part| part == ("exclude", check.name()));
    let (mut report, mut failed) = (String::new(), false);
    for check in checks.iter().filter(|check| !is_excluded(check)) {
        let name = check.name();
        // Writing to a string cannot fail.
        let _ = match send(grpc, read_request(*check == Check::SerializableRead)).await {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(why) => {
                failed = true;
                writeln!(report, "[-]{name} failed: {}", why.message())
            }
        };
    }
    if failed {
        // In etcd's way: with an empty line at the end.
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{report}\n")).into_response();
    }
    let is_verbose = parameters(&uri).any(|(name, _)| name == "verbose");
    let text = if is_verbose { format!("{report}ok\n") } else { "ok\n".to_owned() };
    text.into_response()
}

/// The query parameters of a request. They are not unescaped: those that are used here need no escapes.
fn parameters(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let parts = uri.query().unwrap_or_default().split('&');
    parts.map(|part| part.split_once('=').unwrap_or((part, "")))
}

fn read_request(serializable: bool) -> Request<RangeRequest> {
    let mut request = Request::new(RangeRequest {
        key: b"health".into(),
        count_only: true,
        serializable,
        ..RangeRequest::default()
    });
    request.extensions_mut().insert(Caller::Node);
    request
}

async fn send(grpc: &Router, request: Request<RangeRequest>) -> Result<(), Status> {
    let mut client = KvClient::new(grpc.clone());
    match tokio::time::timeout(READ_TIMEOUT, client.range(request)).await {
        Ok(answer) => answer.map(drop),
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}

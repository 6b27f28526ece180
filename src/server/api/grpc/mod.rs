//! The gRPC services of `proto/statehouse/v1`, one file each, and gRPC's health service.

pub(super) mod backups;
pub(super) mod balancing;
pub(super) mod calls;
pub(super) mod commands;
pub(super) mod destinations;
pub(super) mod health;
pub(super) mod leases;
pub(super) mod live;
pub(super) mod machines;
pub(super) mod members;
pub(super) mod modules;
pub(super) mod nodes;
pub(super) mod outboxes;
pub(super) mod rehearsals;
pub(super) mod replays;
pub(super) mod sessions;
pub(super) mod tables;
pub(super) mod watches;

use tonic::body::Body;
use tonic::codegen::http::Request;

use super::auth::Caller;
use super::refused;
use super::transport::incomplete::CountedRequest;

/// Counts the messages of an admitted call against the budget of memory while they arrive.
pub(super) fn count_messages(request: Request<Body>) -> Request<Body> {
    let is_stranger = request.extensions().get().is_some_and(Caller::is_stranger);
    request.map(|body| Body::new(CountedRequest::new(body, is_stranger, refused)))
}

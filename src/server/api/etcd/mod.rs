//! etcd's v3 API: programs written for etcd run on a machine of `builtin:kv`.
//!
//! Stateless: it asks the node for everything, and keeps nothing between two requests. Requests to the
//! machine pass through as the bytes in which they arrived.
//!
//! Promises: etcd's own codes and messages, because clients compare them; no progress notification before a
//! watch has caught up.
//!
//! # Layout
//! - `kv`, `watch`, `lease`, `cluster`, `maintenance`, `auth`, `lock`, `election`: etcd's services, one file
//!   each; `concurrency`: the queue behind locks and elections
//! - `dispatch`: dispatches requests to services; `gateway`: the services as JSON over HTTP
//! - `pages`: reads many keys in pages; `large`: splits requests that are too large for the machine;
//!   `spool`: keeps their answers in memory or in a file; `snapshot`: exports the machine as an etcd database
//! - `reply`: frames the answers of `kv`
//! - `context`: what the services share
//! - `methods`: the known methods, and errors for others; `require_leader`: calls that require a leader;
//!   `message_size`: limits the size of messages; `raw`: services whose messages are not decoded; `status`:
//!   etcd's errors

mod auth;
mod cluster;
mod concurrency;
mod context;
mod dispatch;
mod election;
mod gateway;
mod kv;
mod large;
mod lease;
mod lock;
mod maintenance;
mod message_size;
mod methods;
mod pages;
mod raw;
mod reply;
mod require_leader;
mod snapshot;
mod spool;
mod status;
mod watch;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use tokio::sync;
use tonic::Status;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;

use self::context::{EtcdContext, EtcdServices};
use self::dispatch::Dispatcher;
use self::methods::Methods;
use self::raw::RawServer;
use super::auth::Caller;
use super::ending::UntilStop;
use super::grpc::health::NodeHealth;
use super::{ServiceContext, audit};
use crate::proto::etcd::etcdserverpb::auth_server::AuthServer;
use crate::proto::etcd::etcdserverpb::cluster_server::ClusterServer;
use crate::proto::etcd::etcdserverpb::lease_server::LeaseServer;
use crate::proto::etcd::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::proto::etcd::v3electionpb::election_server::ElectionServer;
use crate::proto::etcd::v3lockpb::lock_server::LockServer;

/// The version of etcd whose API this is.
pub const VERSION: &str = "3.7.3";
/// The version that all members of a cluster of that version have in common.
const CLUSTER_VERSION: &str = "3.7.0";
/// Services that the health service knows, as in etcd: only the node as a whole.
const HEALTH_SERVICES: [&str; 1] = [""];

/// Creates all of etcd's services for a machine, by gRPC and as JSON.
pub(super) fn services(context: &Arc<ServiceContext>, machine: &str) -> Dispatcher {
    let (lose, leader_lost) = sync::watch::channel(());
    let caller = Caller::Anonymous;
    let etcd =
        Arc::new(EtcdContext { context: context.clone(), machine: machine.into(), leader_lost, caller });
    require_leader::look_out(etcd.clone(), lose);
    let kv = RawServer(kv::KvService(etcd.clone()));
    let watch = RawServer(watch::WatchService(etcd.clone()));
    let lease = LeaseServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip);
    let election = ElectionServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip);
    let health = NodeHealth::server(context, &HEALTH_SERVICES).accept_compressed(Gzip);
    let stopped = || status::STOPPED.into();
    let mut routes = Routes::builder();
    routes
        .add_service(kv.clone())
        .add_service(watch.clone())
        .add_service(UntilStop::new(lease, context, stopped))
        .add_service(ClusterServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip))
        .add_service(MaintenanceServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip))
        .add_service(AuthServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip))
        .add_service(UntilStop::new(health, context, stopped))
        .add_service(LockServer::new(EtcdServices(etcd.clone())).accept_compressed(Gzip))
        .add_service(UntilStop::new(election, context, stopped));
    let services = message_size::refuse_large(routes.routes().into_axum_router());
    let services = services.layer(from_fn_with_state(etcd.clone(), admit));
    let router = gateway::routes(require_leader::require_leader(services, etcd.clone()));
    Dispatcher { etcd, kv, watch, router, methods: Arc::new(Methods::of_etcd()) }
}

/// Checks who sends a request, also one that the gateway passes on.
async fn admit(State(etcd): State<Arc<EtcdContext>>, mut request: Request, next: Next) -> Response {
    match super::auth::admit(&etcd.context, &mut request) {
        Ok(None) => next.run(request).await,
        Ok(Some(entry)) => audit::follow(entry, next.run(request), audit::code_of).await,
        Err(refusal) => Status::from(status::of_refusal(&refusal)).into_http(),
    }
}

//! The HTTP port, and its pages for monitoring a node: `/metrics`, `/healthz`, `/readyz`.
//!
//! `/healthz` says whether the process should be left running, `/readyz` whether it should be sent requests.
//! Neither reveals a name or a value to strangers, so both also answer those without a certificate.
//!
//! # Layout
//! - `server`: accepts connections; `connections`: their limits
//! - `request_body`: discards unread bodies; `response_body`: marks a transfer until its end
//! - `v1`: the API for machines; `dev_login`: the login provider for development
//! - `site`: the applications' pages, which the public port has instead of those above

mod connections;
pub mod dev_login;
mod request_body;
mod response_body;
mod server;
pub mod site;
mod v1;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

pub use self::server::serve;
pub use self::v1::ApiGuard;
use super::local_clients::{Protocol, check_client};
use super::socket::ClientInfo;
use super::{ServiceContext, auth};
use crate::error::Error;

/// The content type of the OpenMetrics text format.
const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The routes of all pages.
pub fn routes(context: Arc<ServiceContext>) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(health))
        .route("/readyz", get(readiness))
        .merge(dev_login::routes())
        .with_state(context)
}

async fn metrics(
    State(context): State<Arc<ServiceContext>>,
    ConnectInfo(client): ConnectInfo<ClientInfo>,
    request: Parts,
) -> Response {
    if client.lacks_certificate() {
        let why = "metrics are only for clients with a certificate: /healthz and /readyz are for all\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    let admitted = check_client(&context, &request, Some(&client), Protocol::Metrics);
    match admitted.and_then(|()| auth::check_metrics(&context, &request.headers, &client)) {
        Err(why @ Error::Unauthenticated(_)) => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (StatusCode::UNAUTHORIZED, challenge, format!("{why}\n")).into_response();
        }
        Err(why) => return (StatusCode::FORBIDDEN, format!("{why}\n")).into_response(),
        Ok(()) => {}
    }
    ([(header::CONTENT_TYPE, METRICS_TYPE)], context.node.metrics().await).into_response()
}

/// A node whose write to the log takes this long, while the other disks work, is not healthy.
const STALL_MAX: Duration = Duration::from_secs(20);

/// A node that is starting or stopping is healthy; one that has stopped after a fault is not, and needs a
/// restart.
async fn health(State(context): State<Arc<ServiceContext>>) -> (StatusCode, String) {
    match context.node.ready() {
        Err(error @ (Error::Fault(_) | Error::Damaged(_))) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"))
        }
        _ if context.node.has_stalled_alone(STALL_MAX) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the disk has stalled\n".into())
        }
        _ => (StatusCode::OK, "ok\n".into()),
    }
}

/// Lists the checks that found a problem, and with `?verbose` all of them. Their details name machines and
/// files, so they are left to `statehouse doctor`.
async fn readiness(State(context): State<Arc<ServiceContext>>, uri: Uri) -> (StatusCode, String) {
    let (code, mut page) = match context.check_ready() {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    };
    let is_verbose = uri.query().is_some_and(|query| query.split(['&', '=']).any(|word| word == "verbose"));
    for check in context.node.checks() {
        let (mark, advice) = match check.problem.is_empty() {
            true if !is_verbose => continue,
            true => ('+', ""),
            false => (if check.fails { '-' } else { '!' }, ": see `statehouse doctor`"),
        };
        page += &format!("[{mark}]{} {}{advice}\n", check.name, check.verdict());
    }
    (code, page)
}

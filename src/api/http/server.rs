//! Accepts the connections of the HTTP port.
//!
//! Promises: a new connection is always served, so that idle ones cannot make a health check fail; at the
//! limit, the connection whose last request is the oldest is closed.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::task::{AbortHandle, JoinSet};
use tower::ServiceExt;

use crate::api::socket::ClientSocket;
use crate::api::write_coalescing::CoalescingStream;
use crate::api::{Port, ServiceContext, Stopping};
use crate::time::Clock;

/// Maximum number of connections. They have a limit of their own, so that a node can still be checked when
/// clients use all of theirs.
const CONNECTIONS_MAX: usize = 100;

/// When a connection was accepted or received its last request.
#[derive(Clone)]
struct LastUse {
    clock: Clock,
    at_ns: Arc<AtomicU64>,
}

impl LastUse {
    fn now(clock: Clock) -> LastUse {
        LastUse { clock, at_ns: Arc::new(clock.elapsed_ns().into()) }
    }

    fn update(&self) {
        self.at_ns.store(self.clock.elapsed_ns(), Ordering::Relaxed);
    }
}

/// Serves `pages` until the server stops and all connections have ended.
pub async fn serve(mut port: Port, pages: Router, context: Arc<ServiceContext>) {
    let (clock, mut stopping) = (Clock::start(), context.stopping());
    let mut tasks = JoinSet::new();
    let mut open: Vec<(LastUse, AbortHandle)> = Vec::new();
    loop {
        let stream = tokio::select! {
            // Logs errors, and tries again after a pause.
            (stream, _) = axum::serve::Listener::accept(&mut port.listener) => stream,
            Some(_) = tasks.join_next() => continue,
            () = &mut stopping => break,
        };
        open.retain(|(_, task)| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX {
            open.sort_by_cached_key(|(used, _)| used.at_ns.load(Ordering::Relaxed));
            open.remove(0).1.abort();
            tracing::debug!(
                "the HTTP port has {CONNECTIONS_MAX} connections: closing the least recently used"
            );
        }
        let (socket, used) = (ClientSocket::new(stream, port.tls.as_ref()), LastUse::now(clock));
        let task = tasks.spawn(serve_connection(socket, pages.clone(), used.clone(), context.stopping()));
        open.push((used, task));
    }
    drop(port);
    while tasks.join_next().await.is_some() {}
}

async fn serve_connection(socket: ClientSocket, pages: Router, used: LastUse, stopping: Stopping) {
    let client = socket.client();
    let call = service_fn(move |mut request: Request<Incoming>| {
        used.update();
        request.extensions_mut().insert(ConnectInfo(client.clone()));
        pages.clone().oneshot(request)
    });
    let builder = Builder::new(TokioExecutor::new());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(CoalescingStream::new(socket)), call));
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = stopping => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to the HTTP port failed");
    }
}

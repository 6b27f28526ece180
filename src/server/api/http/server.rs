//! Accepts the connections of the HTTP port, and passes their requests to the API or to the pages.
//!
//! Promises: a server that stops closes its port at once, and each connection after its last response. That
//! includes connections that it had not accepted yet.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::Request;
use axum::response::Response;
use axum::serve::Listener;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpStream;
use tower::ServiceExt;

use super::connections::{Connections, HttpConnection};
use super::v1::{self, ApiGuard, HttpApi};
use crate::api::connection::{FIRST_REQUEST_GRACE, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, close_port};
use crate::api::socket::{ClientSocket, EXPIRY_GRACE};
use crate::api::transport::write_coalescing::CoalescingStream;
use crate::api::{Port, ServiceContext};
use crate::error::Error;
use crate::fd_limit;
use crate::proto::status;

/// Maximum size of a request's line and headers. The library answers a larger one with the status 431.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Everything that the requests of one connection need, behind a reference count of its own.
struct Handler {
    api: Arc<HttpApi>,
    pages: Router,
    connection: Arc<HttpConnection>,
}

/// Serves the API and `pages` until the server stops and all connections have ended.
pub async fn serve(mut port: Port, pages: Router, guard: ApiGuard, context: Arc<ServiceContext>) {
    let mut stopping = context.stopping();
    let mut connections = Connections::new(fd_limit::for_http(context.limits.http_connections_max));
    let api = Arc::new(HttpApi { context, guard });
    let start = |connections: &mut Connections, stream: TcpStream| {
        let socket = ClientSocket::new(stream, port.tls.as_ref());
        connections.add(socket.client(), |connection| {
            serve_connection(socket, Arc::new(Handler { api: api.clone(), pages: pages.clone(), connection }))
        });
    };
    loop {
        tokio::select! {
            biased;
            () = &mut stopping => break,
            Some(()) = connections.next_ended() => {}
            // Logs errors, and tries again after a pause.
            (stream, _) = Listener::accept(&mut port.listener) => start(&mut connections, stream),
        }
    }
    close_port(port.listener, |stream| start(&mut connections, stream));
    while connections.next_ended().await.is_some() {}
}

async fn serve_connection(socket: ClientSocket, handler: Arc<Handler>) {
    let stopping = handler.api.context.stopping();
    let certificate_expired = socket.client().certificate_expired();
    let call = service_fn(move |request| handler.clone().answer(request));
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(CoalescingStream::new(socket)), call));
    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = certificate_expired => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(EXPIRY_GRACE, connection).await.unwrap_or(Ok(()))
        }
        () = stopping.then(|()| tokio::time::sleep(FIRST_REQUEST_GRACE)) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection to the HTTP port failed");
    }
}

impl Handler {
    async fn answer(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Response, Infallible> {
        self.connection.touch();
        if request.uri().path().starts_with(v1::PREFIX) {
            return Ok(self.api.answer(&self.connection, request.map(Body::new)).await);
        }
        // A client of gRPC cannot tell a plain 404 from the page of a proxy, and would keep trying.
        if request.uri().path().starts_with("/statehouse.v1.")
            && let Some(address) = request.uri().authority()
        {
            let why =
                format!("{address} is a node's HTTP port: use its client address, by default port 7070");
            return Ok(status::to_status(&Error::Invalid(why)).into_http());
        }
        request.extensions_mut().insert(ConnectInfo(self.connection.client.clone()));
        self.pages.clone().oneshot(request).await
    }
}

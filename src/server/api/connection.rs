//! Serves gRPC on a port: accepts connections, and passes their calls to a service.
//!
//! Promises: a call without a response by its deadline is canceled; a server that stops closes its port at
//! once, and each connection after its last call. That includes connections that it had not accepted yet.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, FutureExt};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderName, Request, Response};
use tonic::{Code, Status, TimeoutExpired};

use super::socket::{ClientSocket, EXPIRY_GRACE};
use super::transport::call_executor::CallExecutor;
use super::transport::unread;
use super::transport::write_coalescing::CoalescingStream;
use super::{Port, ServiceContext, audit};
use crate::fd_limit::ConnectionLimit;

/// Flow-control window of a request: bytes that a client may send before the server reads them.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of all requests of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The library takes no more of a response while it holds this much. With HTTP/1, it also limits the headers
/// of a request.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// Interval of HTTP/2 pings on a connection.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// A connection whose client does not answer a ping within this time is closed.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Requests of a connection that a client may cancel before the server has accepted them; one more closes the
/// connection. The library's own limit of 20 is reached by a program that gives up on a few calls at once.
/// This many are canceled together only by a client that does nothing else, and take less than 10 MB.
const EARLY_CANCELS_MAX: usize = 10_000;
/// Time for a new connection to send its first request, if the server stops meanwhile. The library closes a
/// connection without a response while it does not know its version of HTTP.
pub const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(100);
/// Connections that are still accepted when the server stops: as many as Linux queues by default.
const BACKLOG_MAX: usize = 4_096;

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The versions of HTTP that a port accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocols {
    Http2,
    Http1And2,
}

/// Serves `service`, which must always be ready, until the server stops and all connections have ended.
/// Connections above `limit` are closed.
pub async fn serve<S>(
    mut port: Port,
    protocols: Protocols,
    limit: ConnectionLimit,
    service: S,
    context: Arc<ServiceContext>,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: Clone + Send + 'static,
{
    // Each connection holds a receiver until it ends.
    let port_closed = watch::Sender::new(());
    let (tls, announcer) = (port.tls, &port_closed);
    let mut stopping = context.stopping();
    let start = move |stream: TcpStream| {
        let Some(permit) = limit.take() else { return };
        let stream = CoalescingStream::new(ClientSocket::new(stream, tls.as_ref())).in_place(permit);
        let port_closed = announcer.subscribe();
        tokio::spawn(serve_connection(stream, protocols, service.clone(), context.clone(), port_closed));
    };
    loop {
        tokio::select! {
            // Logs errors, and tries again after a pause.
            (stream, _) = axum::serve::Listener::accept(&mut port.listener) => start(stream),
            () = &mut stopping => break,
        }
    }
    close_port(port.listener, start);
    // Only now, because a client connects again as soon as its connection begins to end. It must be refused
    // then: after a reset it could not tell whether its request was processed.
    port_closed.send_replace(());
    port_closed.closed().await;
}

/// Closes a port after accepting the connections that wait for it, which the system would reset.
pub fn close_port(listener: TcpListener, mut start: impl FnMut(TcpStream)) {
    let accept_all = || {
        // Not through tokio, which knows of a connection only after the next turn of its event loop.
        for stream in listener.into_std()?.incoming().take(BACKLOG_MAX) {
            let stream = stream?;
            stream.set_nonblocking(true)?;
            start(TcpStream::from_std(stream)?);
        }
        io::Result::Ok(())
    };
    if let Err(error) = accept_all()
        && error.kind() != io::ErrorKind::WouldBlock
    {
        tracing::warn!(%error, "cannot accept the last connections before closing the port");
    }
}

async fn serve_connection<S>(
    stream: CoalescingStream,
    protocols: Protocols,
    service: S,
    context: Arc<ServiceContext>,
    mut port_closed: watch::Receiver<()>,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send> + Send + 'static,
{
    let (client, service, node) = (stream.get_ref().client(), Mutex::new(service), context.node.clone());
    // Its own reference count, because all threads share that of the node.
    let node = Arc::new(node);
    let call = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.clone());
        let timeout = request.headers().get(&TIMEOUT).and_then(|value| parse_timeout(value.as_bytes()));
        let response = service.lock().call(request.map(Body::new));
        let expired = |_| Ok(Status::cancelled(TimeoutExpired(()).to_string()).into_http());
        let response = match timeout {
            Some(time) => Either::Left(
                tokio::time::timeout(time, response).map(move |ended| ended.unwrap_or_else(expired)),
            ),
            None => Either::Right(response),
        };
        let node = node.clone();
        // Streams count the failures of their requests themselves.
        response.map(move |response| {
            match audit::code_of_call(&response) {
                Code::Ok => {}
                code => node.count_client_error(format!("{code:?}")),
            }
            response.map(unread::pace)
        })
    });
    let executor = CallExecutor::new();
    let builder = builder(executor.clone(), protocols);
    let grace = tokio::time::sleep(FIRST_REQUEST_GRACE);
    let certificate_expired = stream.get_ref().client().certificate_expired();
    let connection = async {
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), call));
        let ended = tokio::select! {
            ended = &mut connection => ended,
            () = certificate_expired => {
                connection.as_mut().graceful_shutdown();
                tokio::time::timeout(EXPIRY_GRACE, connection).await.unwrap_or(Ok(()))
            }
            () = port_closed.changed().then(|_| grace) => {
                connection.as_mut().graceful_shutdown();
                tokio::select! {
                    biased;
                    ended = connection => ended,
                    // The sender is dropped when the server gives up waiting.
                    _ = port_closed.changed() => Ok(()),
                }
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a client's connection failed");
        }
    };
    executor.run(connection, || context.node.batch_requests()).await;
}

fn builder(executor: CallExecutor, protocols: Protocols) -> Builder<CallExecutor> {
    let mut builder = Builder::new(executor);
    // The timeout for reading headers applies only with a timer.
    builder.http1().timer(TokioTimer::new()).max_buf_size(SEND_BUFFER_BYTES);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(None)
        .max_local_error_reset_streams(None)
        .max_pending_accept_reset_streams(EARLY_CANCELS_MAX);
    if protocols == Protocols::Http2 { builder.http2_only() } else { builder }
}

/// Parses the header `grpc-timeout`: up to eight digits and a unit (gRPC over HTTP2, "Requests").
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let count: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    match unit {
        b'H' => Some(Duration::from_hours(count)),
        b'M' => Some(Duration::from_mins(count)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_up_to_eight_digits_and_a_unit() {
        for hour in ["1H", "60M", "3600S", "3600000m"] {
            assert_eq!(parse_timeout(hour.as_bytes()), Some(Duration::from_secs(3_600)), "{hour}");
        }
        assert_eq!([&b"20000u"[..], b"20000000n"].map(parse_timeout), [Some(Duration::from_millis(20)); 2]);
        for invalid in ["", "S", "5", "5s", "-5S", "123456789S", "5µ"] {
            assert_eq!(parse_timeout(invalid.as_bytes()), None, "{invalid}");
        }
    }
}

//! The connection of a client, with TLS where the node has a certificate.
//!
//! The handshake begins when the connection is first read or written, so it runs on the task of the
//! connection and never holds up others.
//!
//! Promises: on a port that needs TLS nothing is processed that came without it; a client that tries gets an
//! answer that says so, in its own protocol.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::SetOnce;
use tokio::time::Sleep;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{FallibleAccept, TlsAcceptor};

use crate::tls::{self, Expiry, HANDSHAKE_RECORD, RevocationCheck, TlsServer};

/// Time limit of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the requests of a connection to end after its client's certificate has expired.
pub const EXPIRY_GRACE: Duration = Duration::from_secs(5);
/// Why a request without TLS is refused.
const NEEDS_TLS: &str = "this port needs TLS: use https://";

/// The TLS of a port.
#[derive(Clone)]
pub struct PortTls {
    pub server: Arc<TlsServer>,
    /// Whether clients without TLS are served too.
    pub is_optional: bool,
}

/// A connection after its handshake, if it has one.
trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Duplex for S {}

/// The connection of a client.
pub enum ClientSocket {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Secure(Box<SecureSocket>),
}

/// The client of a connection. Its certificate is known after the handshake.
#[derive(Clone)]
pub struct ClientInfo {
    /// The client's address.
    pub address: Option<IpAddr>,
    /// Whether the client uses the HTTP port.
    pub is_http: bool,
    /// Whether it uses the public port, where every caller is a stranger.
    pub is_public: bool,
    wants_certificate: bool,
    certificate: Arc<SetOnce<VerifiedCertificate>>,
}

struct VerifiedCertificate {
    /// Its common name.
    user: Option<Arc<str>>,
    expiry: Option<Expiry>,
}

impl ClientInfo {
    /// Whether the node asks clients for certificates, and this one has none.
    pub fn lacks_certificate(&self) -> bool {
        self.wants_certificate && self.certificate.get().is_none()
    }

    /// The user that the client's certificate names.
    pub fn user(&self) -> Option<Arc<str>> {
        self.certificate.get()?.user.clone()
    }

    /// Waits until the client's certificate has expired; forever if it shows none.
    pub async fn certificate_expired(self) {
        if self.wants_certificate
            && let Some(expiry) = self.certificate.wait().await.expiry
        {
            return expiry.reached().await;
        }
        std::future::pending().await
    }
}

/// A connection with TLS, from its first byte on.
pub struct SecureSocket {
    phase: Phase,
    server: Arc<TlsServer>,
    is_optional: bool,
    client: Option<SocketAddr>,
    certificate: Arc<SetOnce<VerifiedCertificate>>,
    timeout: Pin<Box<Sleep>>,
    revocation: Option<RevocationCheck>,
}

enum Phase {
    /// Nothing has arrived yet.
    Accepted(TcpStream),
    Handshake(FallibleAccept<TcpStream>),
    Open(TlsStream<TcpStream>),
    /// The client does without TLS, and may.
    Plain(TcpStream),
    Ended,
}

impl ClientSocket {
    /// Wraps a connection from which nothing was read yet, and turns Nagle's algorithm off.
    pub fn new(stream: TcpStream, tls: Option<&PortTls>) -> ClientSocket {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        let Some(tls) = tls else { return ClientSocket::Plain(stream) };
        ClientSocket::Secure(Box::new(SecureSocket {
            client: stream.peer_addr().ok(),
            phase: Phase::Accepted(stream),
            server: tls.server.clone(),
            is_optional: tls.is_optional,
            certificate: Arc::default(),
            timeout: Box::pin(tokio::time::sleep(HANDSHAKE_TIMEOUT)),
            revocation: None,
        }))
    }

    /// The client of the connection.
    pub fn client(&self) -> ClientInfo {
        match self {
            ClientSocket::Plain(stream) => ClientInfo {
                address: stream.peer_addr().ok().map(|address| address.ip()),
                is_http: false,
                is_public: false,
                wants_certificate: false,
                certificate: Arc::default(),
            },
            ClientSocket::Secure(socket) => ClientInfo {
                address: socket.client.map(|address| address.ip()),
                is_http: false,
                is_public: false,
                wants_certificate: socket.server.has_authorities(),
                certificate: socket.certificate.clone(),
            },
        }
    }
}

impl SecureSocket {
    /// Completes the handshake, unless that is done.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut dyn Duplex>>> {
        if !matches!(self.phase, Phase::Open(_) | Phase::Plain(_)) {
            let opened = match self.poll_handshake(context) {
                Poll::Pending if self.timeout.as_mut().poll(context).is_ready() => {
                    Err(io::Error::new(io::ErrorKind::TimedOut, "the client did not complete the handshake"))
                }
                Poll::Pending => return Poll::Pending,
                Poll::Ready(opened) => opened,
            };
            self.phase = match opened {
                Ok(Phase::Open(stream)) => {
                    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
                    if let Some(own) = certificates.first() {
                        let user = tls::certificate_user(own).filter(|name| !name.is_empty()).map(Arc::from);
                        // Set only here, once for each connection.
                        let _ = self
                            .certificate
                            .set(VerifiedCertificate { user, expiry: Expiry::of(certificates) });
                    }
                    self.revocation = self.server.revocation_check(stream.get_ref().1);
                    Phase::Open(stream)
                }
                Ok(plain) => plain,
                Err(error) => {
                    self.phase = Phase::Ended;
                    if error.kind() != io::ErrorKind::UnexpectedEof {
                        let client = self.client.map_or("a client".into(), |client| client.to_string());
                        self.server.log_failure(&client, &error);
                    }
                    return Poll::Ready(Err(error));
                }
            };
        }
        self.revocation.as_mut().map_or(Ok(()), RevocationCheck::run)?;
        Poll::Ready(self.stream().ok_or_else(|| io::ErrorKind::NotConnected.into()))
    }

    /// The connection, once it is open.
    fn stream(&mut self) -> Option<Pin<&mut dyn Duplex>> {
        let stream: &mut dyn Duplex = match &mut self.phase {
            Phase::Open(stream) => stream,
            Phase::Plain(stream) => stream,
            _ => return None,
        };
        Some(Pin::new(stream))
    }

    /// Returns the phase after the handshake.
    fn poll_handshake(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Phase>> {
        if let Phase::Accepted(stream) = &self.phase {
            let mut begin = [0; 4];
            if ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut begin)))? == 0 {
                // Load balancers check in this way whether a port is open.
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let Phase::Accepted(stream) = std::mem::replace(&mut self.phase, Phase::Ended) else {
                return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
            };
            if begin[0] != HANDSHAKE_RECORD {
                if self.is_optional {
                    return Poll::Ready(Ok(Phase::Plain(stream)));
                }
                tls::close_after(stream, refusal(&begin));
                let error = io::Error::new(io::ErrorKind::InvalidData, "the client does not use TLS");
                return Poll::Ready(Err(error));
            }
            self.phase =
                Phase::Handshake(TlsAcceptor::from(self.server.config()).accept(stream).into_fallible());
        }
        match &mut self.phase {
            Phase::Handshake(handshake) => {
                let accepted = ready!(Pin::new(handshake).poll(context));
                Poll::Ready(accepted.map(Phase::Open).map_err(|(error, stream)| {
                    // The client learns the reason.
                    tls::close_after(stream, Vec::new());
                    error
                }))
            }
            _ => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

/// Tells a client that does not use TLS that the port needs it, in the protocol that it begins with.
fn refusal(begin: &[u8; 4]) -> Vec<u8> {
    match begin {
        b"PRI " => http2_refusal(),
        _ if begin.iter().all(|byte| byte.is_ascii_uppercase() || *byte == b' ') => http1_refusal(),
        _ => Vec::new(),
    }
}

fn http1_refusal() -> Vec<u8> {
    let length = NEEDS_TLS.len() + 1;
    format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{NEEDS_TLS}\n"
    )
    .into_bytes()
}

/// Empty settings, and the end of the connection with the error `INADEQUATE_SECURITY` (RFC 9113, sections 6.5
/// and 6.8). No request was processed.
fn http2_refusal() -> Vec<u8> {
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const GOAWAY: u8 = 7;
    const INADEQUATE_SECURITY: u8 = 12;
    let length = 8 + NEEDS_TLS.len() as u8;
    let goaway = [0, 0, length, GOAWAY, 0, 0, 0, 0, 0];
    let last_stream_and_error = [0, 0, 0, 0, 0, 0, 0, INADEQUATE_SECURITY];
    [&SETTINGS[..], &goaway, &last_stream_and_error, NEEDS_TLS.as_bytes()].concat()
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            ClientSocket::Plain(stream) => Pin::new(stream).poll_read(context, into),
            ClientSocket::Secure(socket) => ready!(socket.poll_open(context))?.poll_read(context, into),
        }
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            ClientSocket::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            ClientSocket::Secure(socket) => ready!(socket.poll_open(context))?.poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            ClientSocket::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            ClientSocket::Secure(socket) => {
                ready!(socket.poll_open(context))?.poll_write_vectored(context, parts)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            ClientSocket::Plain(stream) => Pin::new(stream).poll_flush(context),
            ClientSocket::Secure(socket) => ready!(socket.poll_open(context))?.poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            ClientSocket::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            ClientSocket::Secure(socket) => match socket.stream() {
                Some(stream) => stream.poll_shutdown(context),
                // There is no connection to end.
                None => Poll::Ready(Ok(())),
            },
        }
    }
}

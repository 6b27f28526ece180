//! The stream below a connection between nodes: TCP, with or without TLS.
//!
//! Threads that queue something write it themselves, so the stream is written without waiting, as a socket
//! is: an error of the kind `WouldBlock` asks the caller to wait and then to write the same bytes again.

use std::io::{self, BufRead, IoSlice, Write};

use bytes::{Buf, BytesMut};
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use rustls::{ClientConnection, Connection, ServerConnection};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::TlsEnds;
use super::socket::ConnectionError;
use crate::address;
use crate::tls::{self, RevocationCheck};

/// Bytes that one read takes from the socket at most.
const READ_BYTES: usize = 64 << 10;
/// Bytes that one write encrypts at most: the rest waits until the socket has taken them.
const WRITE_BYTES: usize = 256 << 10;

/// See the module's documentation.
pub(super) struct PeerStream {
    tcp: TcpStream,
    tls: Option<Mutex<Session>>,
}

/// The state of TLS on a connection.
struct Session {
    connection: Connection,
    /// Encrypted bytes from the socket.
    received: BytesMut,
    /// Bytes that are encrypted, but not reported as written, because the socket has not taken all of them.
    accepted: usize,
    /// Set after the handshake.
    revocation: Option<RevocationCheck>,
}

impl PeerStream {
    /// Connects to another node, whose certificate must name the host of `address`.
    pub(super) async fn connect(
        address: &str,
        ends: Option<&TlsEnds>,
    ) -> Result<PeerStream, ConnectionError> {
        let dial = || TcpStream::connect(address).map_err(ConnectionError::NotConnected);
        let Some(ends) = ends else { return PeerStream::new(dial().await?, None).await };

        let name =
            tls::server_name(address::host(address)).map_err(|why| ConnectionError::Tls(why.to_string()))?;
        let connection = ClientConnection::new(ends.client.config(), name).map_err(tls_error)?;
        match PeerStream::new(dial().await?, Some((connection.into(), ends))).await {
            // A node without TLS hangs up. A wrong certificate stays an error, so that the operator sees it.
            Err(ConnectionError::NoTls | ConnectionError::Io(_)) if ends.is_optional => {
                PeerStream::new(dial().await?, None).await
            }
            connected => connected,
        }
    }

    /// Accepts a connection from another node.
    pub(super) async fn accept(
        tcp: TcpStream,
        ends: Option<&TlsEnds>,
    ) -> Result<PeerStream, ConnectionError> {
        let Some(ends) = ends else { return PeerStream::new(tcp, None).await };
        if ends.is_optional {
            let mut first = [0];
            tcp.peek(&mut first).await?;
            if first != [tls::HANDSHAKE_RECORD] {
                return PeerStream::new(tcp, None).await;
            }
        }

        let connection = ServerConnection::new(ends.server.config()).map_err(tls_error)?;
        PeerStream::new(tcp, Some((connection.into(), ends))).await
    }

    /// Completes the handshake. Has no deadline: the caller sets one.
    async fn new(tcp: TcpStream, tls: Option<(Connection, &TlsEnds)>) -> Result<PeerStream, ConnectionError> {
        // Writes are batched already: the system must not delay them to gather more.
        tcp.set_nodelay(true)?;
        let Some((mut connection, ends)) = tls else { return Ok(PeerStream { tcp, tls: None }) };
        // Writes are limited here, so that nothing is refused in between.
        connection.set_buffer_limit(None);
        let session = Session { connection, received: BytesMut::new(), accepted: 0, revocation: None };
        let stream = PeerStream { tcp, tls: Some(Mutex::new(session)) };
        loop {
            match stream.advance_handshake() {
                Ok(None) => break,
                Ok(Some(interest)) => _ = stream.tcp.ready(interest).await?,
                Err(why) => {
                    // The other end learns the reason, too.
                    tls::close_after(stream.tcp, Vec::new());
                    return Err(why);
                }
            }
        }
        if let Some(session) = &stream.tls {
            let session = &mut *session.lock();
            session.revocation = ends.server.revocation_check(&session.connection);
        }
        Ok(stream)
    }

    /// Does what can be done of the handshake. Returns what it waits for; `None` when it is complete.
    fn advance_handshake(&self) -> Result<Option<Interest>, ConnectionError> {
        let Some(tls) = &self.tls else { return Ok(None) };
        let session = &mut *tls.lock();
        loop {
            match session.flush(&self.tcp) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Some(Interest::WRITABLE));
                }
                Err(error) => return Err(error.into()),
            }
            if !session.connection.is_handshaking() {
                return Ok(None);
            }
            match session.receive(&self.tcp) {
                Ok(0) => return Err(ConnectionError::NoTls),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Some(Interest::READABLE));
                }
                Err(error) => {
                    // Tells the other end why.
                    let _ = session.flush(&self.tcp);
                    return Err(match tls::reason_of(&error) {
                        Some(why) => ConnectionError::Tls(why),
                        None => error.into(),
                    });
                }
            }
        }
    }

    /// Waits until the socket accepts data.
    pub(super) async fn writable(&self) -> io::Result<()> {
        self.tcp.writable().await
    }

    /// Waits until data has arrived.
    pub(super) async fn readable(&self) -> io::Result<()> {
        if self.tls.as_ref().is_some_and(|tls| tls.lock().has_unread()) {
            return Ok(());
        }
        self.tcp.readable().await
    }

    /// Writes what the socket accepts at once.
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.tcp.try_write(bytes) };
        let session = &mut *tls.lock();
        if session.accepted == 0 {
            let now = &bytes[..bytes.len().min(WRITE_BYTES)];
            session.accepted = session.connection.writer().write(now)?;
        }
        session.flush(&self.tcp)?;
        Ok(std::mem::take(&mut session.accepted))
    }

    /// Appends data that has arrived to `into`. 0 stands for the end of the connection.
    pub(super) fn try_read_buf(&self, into: &mut BytesMut) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return read_socket(&self.tcp, into) };
        let session = &mut *tls.lock();
        let mut read = 0;
        loop {
            read += session.read(into)?;
            // rustls takes 4 KiB at a time.
            if read > 0 && session.received.is_empty() {
                return Ok(read);
            }
            match session.receive(&self.tcp) {
                Ok(0) => return Ok(read),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
                Err(error) => {
                    // Tells the other end why.
                    let _ = session.flush(&self.tcp);
                    return Err(match tls::reason_of(&error) {
                        Some(why) => io::Error::new(error.kind(), why),
                        None => error,
                    });
                }
            }
        }
    }
}

/// A read that leaves room in `into` has emptied the socket (epoll(7), "Questions and answers"). Clearing its
/// readiness then saves the read that would find nothing.
fn read_socket(tcp: &TcpStream, into: &mut BytesMut) -> io::Result<usize> {
    let mut emptied = None;
    let read = tcp.try_io(Interest::READABLE, || match tcp.try_read_buf(into)? {
        bytes @ 1.. if into.len() < into.capacity() => {
            emptied = Some(bytes);
            Err(io::ErrorKind::WouldBlock.into())
        }
        bytes => Ok(bytes),
    });
    emptied.map_or(read, Ok)
}

impl Session {
    /// Whether data has left the socket and waits here, such as the data that followed the handshake.
    fn has_unread(&mut self) -> bool {
        !self.received.is_empty() || self.connection.reader().fill_buf().is_ok_and(|data| !data.is_empty())
    }

    /// Passes encrypted bytes to the socket, until it has all of them.
    fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut Socket(tcp))?;
        }
        Ok(())
    }

    /// Receives and decrypts what has arrived. 0 stands for the end of the connection.
    fn receive(&mut self, tcp: &TcpStream) -> io::Result<usize> {
        self.revocation.as_mut().map_or(Ok(()), RevocationCheck::run)?;
        if self.received.is_empty() {
            self.received.reserve(READ_BYTES);
            if read_socket(tcp, &mut self.received)? == 0 {
                return Ok(0);
            }
        }
        let taken = self.connection.read_tls(&mut (&mut self.received).reader())?;
        self.connection
            .process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(taken)
    }

    /// Moves all decrypted bytes to `into`.
    fn read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        let (mut reader, mut read) = (self.connection.reader(), 0);
        loop {
            let chunk = match reader.fill_buf() {
                Ok(chunk) => chunk,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(read),
                Err(error) => return Err(error),
            };
            let bytes = chunk.len();
            if bytes == 0 {
                return Ok(read);
            }
            into.extend_from_slice(chunk);
            reader.consume(bytes);
            read += bytes;
        }
    }
}

/// Writes to a socket without waiting.
struct Socket<'a>(&'a TcpStream);

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn tls_error(error: rustls::Error) -> ConnectionError {
    ConnectionError::Tls(error.to_string())
}

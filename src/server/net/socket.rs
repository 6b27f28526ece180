//! Reads frames from a TCP connection, and writes to connections that have no send queue.
//!
//! Promises: frames are complete when they are returned; every failure is reported as [`ConnectionError`].
//! Must never be used after that: the connection is closed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::frame::{self, Decoder, Frame, FrameError, FrameKind};
use super::stream::PeerStream;
use super::wire::WireError;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("connecting failed: {0}")]
    NotConnected(io::Error),
    #[error("TLS failed: {0}")]
    Tls(String),
    #[error("TLS failed: it closed the connection in the handshake; does it use TLS for nodes, too?")]
    NoTls,
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer closed the connection in the middle of a frame")]
    CutOff,
    #[error("the peer sent {0}")]
    Frame(#[from] FrameError),
    #[error("the peer sent {0}")]
    Wire(#[from] WireError),
    #[error("the peer sent {expected} that cannot be decoded: {error}")]
    Malformed { expected: &'static str, error: prost::DecodeError },
    #[error("the peer sent an unexpected frame of the kind {0:?}")]
    Misplaced(FrameKind),
    #[error("the other side does not speak Statehouse's peer protocol")]
    OtherProtocol,
    #[error("the peer did not respond for {waited_ms} ms")]
    Quiet { waited_ms: u64 },
    #[error("the peer is shutting down")]
    GoAway,
    #[error("{0}")]
    Ended(Arc<str>),
}

/// A connection with its receive buffer.
pub(super) struct Socket {
    stream: Arc<PeerStream>,
    decoder: Decoder,
    /// Bytes received so far.
    pub(super) received_bytes: u64,
}

impl Socket {
    /// Accepts payloads up to this size; see [`raise_limit`](Socket::raise_limit).
    pub(super) fn new(stream: PeerStream, payload_bytes_max: usize) -> Socket {
        Socket { stream: Arc::new(stream), decoder: Decoder::new(payload_bytes_max), received_bytes: 0 }
    }

    /// The stream, for writing.
    pub(super) fn stream(&self) -> &Arc<PeerStream> {
        &self.stream
    }

    /// Changes the largest accepted payload, from the next frame on.
    pub(super) fn raise_limit(&mut self, payload_bytes_max: usize) {
        self.decoder.raise_limit(payload_bytes_max);
    }

    /// Waits until more data has arrived.
    pub(super) async fn fill(&mut self) -> Result<(), ConnectionError> {
        loop {
            self.stream.readable().await?;
            match self.stream.try_read_buf(self.decoder.room()) {
                Ok(0) if self.decoder.is_amid() => return Err(ConnectionError::CutOff),
                Ok(0) => return Err(ConnectionError::Closed),
                Ok(bytes) => {
                    self.received_bytes += bytes as u64;
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Takes the next frame, if it has arrived.
    pub(super) fn take(&mut self) -> Result<Option<Frame>, ConnectionError> {
        Ok(self.decoder.next()?)
    }

    /// Waits for the next frame.
    pub(super) async fn frame(&mut self) -> Result<Frame, ConnectionError> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// Waits for this many bytes, which come before the first frame.
    pub(super) async fn raw(&mut self, bytes: usize) -> Result<Vec<u8>, ConnectionError> {
        loop {
            if let Some(found) = self.decoder.take_raw(bytes) {
                return Ok(found.to_vec());
            }
            self.fill().await?;
        }
    }

    /// Writes one frame with [`write_all`].
    pub(super) async fn send(
        &self,
        kind: FrameKind,
        message: &impl prost::Message,
        timeout: Duration,
    ) -> Result<(), ConnectionError> {
        let mut out = BytesMut::new();
        frame::put(&mut out, kind, message);
        write_all(&self.stream, &out, timeout).await
    }
}

/// The payload of a frame that must be of this kind.
pub(super) fn payload_of(frame: Frame, kind: FrameKind) -> Result<Bytes, ConnectionError> {
    if frame.kind == kind { Ok(frame.payload) } else { Err(ConnectionError::Misplaced(frame.kind)) }
}

/// Writes all bytes. Fails if the peer accepts none of them within `timeout`.
pub(super) async fn write_all(
    stream: &PeerStream,
    mut bytes: &[u8],
    timeout: Duration,
) -> Result<(), ConnectionError> {
    let quiet = |_| ConnectionError::Quiet { waited_ms: timeout.as_millis() as u64 };
    while !bytes.is_empty() {
        match stream.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                tokio::time::timeout(timeout, stream.writable()).await.map_err(quiet)??;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

//! Fetches files from other nodes, starting at any offset.
//!
//! Promises: pieces arrive in order, complete and with a valid checksum; an interrupted transfer ends with an
//! error, and can be resumed where it stopped. The checksums cover only the transfer: the caller checks the
//! whole file (a module's digest, a snapshot's own checksum).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::Context;
use super::file_server::{
    BEHIND_END, FetchFrame, FileId, FoundFrame, MISSING, PIECE_FRAME_BYTES, WithheldFrame, read_piece,
};
use super::frame::{Frame, FrameKind};
use super::handshake::{ConnectError, HandshakeRefusal, Purpose, decode};
use super::link;
use super::socket::{ConnectionError, Socket, payload_of};
use crate::id::NodeId;

/// Why a file could not be fetched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The node's address is not known.
    #[error("this node does not know the address of node {0}")]
    Unlocated(NodeId),
    /// The node rejected this one.
    #[error("the node rejected this one: {0}")]
    TurnedAway(HandshakeRefusal),
    /// The node does not have the file.
    #[error("the node does not have the file: {0}")]
    Missing(String),
    /// The file ends before the requested offset.
    #[error("the requested offset is {offset}, and the file has only {total_bytes} bytes")]
    Offset {
        /// The requested offset.
        offset: u64,
        /// The length of the file.
        total_bytes: u64,
    },
    /// The node could not read the file.
    #[error("the node could not send the file: {0}")]
    Failed(String),
    /// The connection failed or timed out, or invalid data arrived.
    #[error("the transfer failed: {0}")]
    Broken(String),
}

impl FetchError {
    /// Whether it makes sense to fetch the rest from the same node.
    pub fn worth_retrying(&self) -> bool {
        matches!(self, FetchError::Broken(_) | FetchError::TurnedAway(HandshakeRefusal::Busy(_)))
    }
}

impl From<ConnectionError> for FetchError {
    fn from(trouble: ConnectionError) -> FetchError {
        FetchError::Broken(trouble.to_string())
    }
}

/// Pause before an interrupted download is resumed.
const RESUME_INTERVAL: Duration = Duration::from_millis(200);

/// Receives a file that [`Net::download`](super::Net::download) fetches.
pub trait DownloadTarget: Send {
    /// Why the file cannot be received here. Ends the download.
    type Error: Send;

    /// The number of bytes received so far: the offset at which to resume.
    fn received_bytes(&self) -> u64;

    /// Checks the length of the whole file before the first piece, and again when the download is resumed.
    fn check_length(&self, _total_bytes: u64) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Receives the next piece.
    fn write(&mut self, piece: Bytes) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Why a download ended before the end of the file.
#[derive(Debug)]
pub enum DownloadError<E> {
    /// The transfer failed too often, or for good.
    Transfer(FetchError),
    /// The target did not accept the file.
    Target(E),
}

impl<E> From<FetchError> for DownloadError<E> {
    fn from(error: FetchError) -> DownloadError<E> {
        DownloadError::Transfer(error)
    }
}

/// Fetches a file with `fetch`, which starts at an offset. Resumes after an interruption, up to `resumes_max`
/// times in a row without progress.
pub(super) async fn resume<T: DownloadTarget, F>(
    target: &mut T,
    resumes_max: u32,
    fetch: impl Fn(u64) -> F,
) -> Result<(), DownloadError<T::Error>>
where
    F: Future<Output = Result<Download, FetchError>>,
{
    let mut in_vain = 0;
    loop {
        let before = target.received_bytes();
        match receive(target, fetch(before)).await {
            Err(DownloadError::Transfer(why)) => {
                in_vain = if target.received_bytes() > before { 0 } else { in_vain + 1 };
                if !why.worth_retrying() || in_vain > resumes_max {
                    return Err(why.into());
                }
                tokio::time::sleep(RESUME_INTERVAL).await;
            }
            ended => return ended,
        }
    }
}

async fn receive<T: DownloadTarget>(
    target: &mut T,
    download: impl Future<Output = Result<Download, FetchError>>,
) -> Result<(), DownloadError<T::Error>> {
    let mut download = download.await?;
    target.check_length(download.total_bytes()).map_err(DownloadError::Target)?;
    while let Some(piece) = download.next().await? {
        target.write(piece).await.map_err(DownloadError::Target)?;
    }
    Ok(())
}

/// A file that is being fetched.
pub struct Download {
    socket: Socket,
    context: Arc<Context>,
    total_bytes: u64,
    offset: u64,
}

impl std::fmt::Debug for Download {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Download({} of {} bytes)", self.offset, self.total_bytes)
    }
}

impl Download {
    /// Requests a file from a node, starting at `offset`.
    pub(super) async fn open(
        context: Arc<Context>,
        from: NodeId,
        address: &str,
        name: FileId,
        offset: u64,
    ) -> Result<Download, FetchError> {
        let connected = link::connect(&context, from, address, Purpose::Bulk).await;
        let (mut socket, _) = connected.map_err(|error| match error {
            ConnectError::Refused(refusal) => FetchError::TurnedAway(refusal),
            error => FetchError::Broken(error.to_string()),
        })?;
        socket.raise_limit(PIECE_FRAME_BYTES);
        let mut download = Download { socket, context, total_bytes: u64::MAX, offset };
        download.socket.send(FrameKind::Fetch, &FetchFrame::new(name, offset), download.timeout()).await?;
        let found = payload_of(download.frame().await?, FrameKind::Found)?;
        download.total_bytes = decode::<FoundFrame>("a file length", found)?.total_bytes;
        if download.total_bytes < offset {
            return Err(FetchError::Offset { offset, total_bytes: download.total_bytes });
        }
        Ok(download)
    }

    /// The length of the whole file.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The offset of the next piece. If this transfer fails, fetch the rest from here.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Receives the next piece; `None` at the end of the file. After an error there is no next piece.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FetchError> {
        if self.offset == self.total_bytes {
            return Ok(None);
        }
        let payload = payload_of(self.frame().await?, FrameKind::Piece)?;
        let wrong = |problem: String| FetchError::Broken(format!("the node sent {problem}"));
        let (place, piece) = read_piece(payload).ok_or_else(|| wrong("an empty piece".into()))?;
        let left = self.total_bytes - self.offset;
        if place != self.offset || piece.len() as u64 > left {
            let (bytes, end) = (piece.len(), self.total_bytes);
            let problem = format!("{bytes} bytes at offset {place}, not those from {}", self.offset);
            return Err(wrong(format!("{problem} to {end}")));
        }
        self.offset += piece.len() as u64;
        self.context.bulk_received_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        Ok(Some(piece))
    }

    /// Receives the next frame that is not a keepalive. A frame that ends the transfer is returned as an
    /// error.
    async fn frame(&mut self) -> Result<Frame, FetchError> {
        let timeout = self.timeout();
        loop {
            let frame = tokio::time::timeout(timeout, self.socket.frame());
            let waited_ms = timeout.as_millis() as u64;
            let frame = frame.await.map_err(|_| ConnectionError::Quiet { waited_ms })??;
            match frame.kind {
                FrameKind::Heartbeat => {}
                FrameKind::Withheld => return Err(self.withheld(decode("an error", frame.payload)?)),
                _ => return Ok(frame),
            }
        }
    }

    fn withheld(&self, frame: WithheldFrame) -> FetchError {
        match frame.code {
            MISSING => FetchError::Missing(frame.text),
            BEHIND_END => FetchError::Offset { offset: self.offset, total_bytes: frame.total_bytes },
            _ => FetchError::Failed(frame.text),
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.context.config.bulk_patience_ms)
    }
}

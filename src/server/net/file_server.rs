//! Sends files to other nodes: modules and snapshots, each on a connection of its own, so that no heartbeat
//! ever waits behind a file.
//!
//! To fetch a file, a node connects, completes the handshake, and sends the file's id and an offset. This
//! node responds with the length of the file and then sends it in pieces, each in a frame with its own
//! checksum that begins with the offset of the piece; or it responds with an error. While it cannot send
//! anything (the file is being opened, or the rate limit is reached) it sends keepalives.
//!
//! Promises: all files together stay within the rate limit; a file is read in order and never held in memory;
//! a receiver that does not read is disconnected after a while, which makes room for another. Must never
//! block a network thread on the disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Context;
use super::frame::{self, FrameKind};
use super::handshake::decode;
use super::socket::{ConnectionError, Socket, payload_of, write_all};
use super::throttle::Throttle;
use crate::error::Error;
use crate::id::{Digest, GroupId, Index, NodeId};

/// Size of the pieces in which a file is sent.
pub(super) const PIECE_BYTES: usize = 256 << 10;
/// Size of the offset before each piece in its frame, little-endian.
const PLACE_BYTES: usize = 8;
/// The largest payload of a frame with a piece.
pub(super) const PIECE_FRAME_BYTES: usize = PIECE_BYTES + PLACE_BYTES;
/// Longer error messages are cut to this length.
const TEXT_CHARS_MAX: usize = 800;

/// Identifies a file that other nodes can fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileId {
    /// A module, by its digest.
    Module(Digest),
    /// A snapshot of a group's machine that is ready to be sent.
    Snapshot {
        /// The group.
        group: GroupId,
        /// The last index that it includes.
        index: Index,
    },
}

/// The content of a file to send. It must not change while it is sent.
#[derive(Debug)]
pub enum BulkSource {
    /// A file, from its beginning. It may be deleted meanwhile.
    File(File),
    /// Content that is in memory anyway.
    Bytes(Bytes),
}

impl From<File> for BulkSource {
    fn from(file: File) -> BulkSource {
        BulkSource::File(file)
    }
}

impl From<Bytes> for BulkSource {
    fn from(bytes: Bytes) -> BulkSource {
        BulkSource::Bytes(bytes)
    }
}

/// A request for a file.
#[derive(Clone, PartialEq, Message)]
pub(super) struct FetchFrame {
    #[prost(oneof = "NameRow", tags = "1, 2")]
    name: Option<NameRow>,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum NameRow {
    #[prost(bytes = "vec", tag = "1")]
    Module(Vec<u8>),
    #[prost(message, tag = "2")]
    Snapshot(SnapshotRow),
}

#[derive(Clone, Copy, PartialEq, Message)]
struct SnapshotRow {
    #[prost(uint64, tag = "1")]
    group: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
}

impl FetchFrame {
    /// Requests a file, starting at `offset`.
    pub(super) fn new(name: FileId, offset: u64) -> FetchFrame {
        let name = match name {
            FileId::Module(digest) => NameRow::Module(digest.0.to_vec()),
            FileId::Snapshot { group, index } => {
                NameRow::Snapshot(SnapshotRow { group: group.0, index: index.0 })
            }
        };
        FetchFrame { name: Some(name), offset }
    }

    /// The requested file; `None` if this version does not know its kind.
    fn name(&self) -> Option<FileId> {
        Some(match self.name.as_ref()? {
            NameRow::Module(digest) => FileId::Module(Digest(digest.as_slice().try_into().ok()?)),
            NameRow::Snapshot(row) => FileId::Snapshot { group: GroupId(row.group), index: Index(row.index) },
        })
    }
}

/// Announces a file that follows.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct FoundFrame {
    #[prost(uint64, tag = "1")]
    pub(super) total_bytes: u64,
}

/// The error that ends a transfer, before or after its first piece.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WithheldFrame {
    #[prost(uint32, tag = "1")]
    pub(super) code: u32,
    #[prost(string, tag = "2")]
    pub(super) text: String,
    #[prost(uint64, tag = "3")]
    pub(super) total_bytes: u64,
}

/// This node does not have the file.
pub(super) const MISSING: u32 = 1;
/// The file ends before the requested offset.
pub(super) const BEHIND_END: u32 = 2;
/// The file cannot be read.
pub(super) const FAILED: u32 = 3;

impl WithheldFrame {
    fn new(code: u32, text: &str) -> WithheldFrame {
        WithheldFrame { code, text: text.chars().take(TEXT_CHARS_MAX).collect(), total_bytes: 0 }
    }
}

/// Splits the payload of a frame into the offset of the piece and the piece. Returns `None` if it is too
/// short.
pub(super) fn read_piece(mut payload: Bytes) -> Option<(u64, Bytes)> {
    (payload.len() > PLACE_BYTES).then(|| (payload.get_u64_le(), payload))
}

/// Sends files to other nodes. See the module's documentation.
pub(super) struct FileServer {
    context: Arc<Context>,
    free_streams: Arc<Semaphore>,
    throttle: Mutex<Throttle>,
    pub(super) sent_bytes: AtomicU64,
}

impl FileServer {
    pub(super) fn new(context: Arc<Context>) -> FileServer {
        let config = &context.config;
        let burst_bytes = (config.bulk_bytes_per_s / 10).max(PIECE_BYTES as u64);
        FileServer {
            free_streams: Arc::new(Semaphore::new(config.bulk_streams_max)),
            throttle: Mutex::new(Throttle::new(config.bulk_bytes_per_s, burst_bytes)),
            sent_bytes: AtomicU64::new(0),
            context,
        }
    }

    /// Reserves one of the `bulk_streams_max` transfers. The error says that none is free.
    pub(super) fn permit(&self) -> Result<OwnedSemaphorePermit, String> {
        self.free_streams.clone().try_acquire_owned().map_err(|_| {
            let max = self.context.config.bulk_streams_max;
            format!("the node sends {max} files already, which is its limit: try again later")
        })
    }

    /// Sends one file on an accepted connection.
    pub(super) async fn serve(
        &self,
        _permit: OwnedSemaphorePermit,
        mut socket: Socket,
        node: NodeId,
    ) -> Result<(), ConnectionError> {
        let timeout = Duration::from_millis(self.context.config.connect_timeout_ms);
        let waited_ms = self.context.config.connect_timeout_ms;
        let frame = tokio::time::timeout(timeout, socket.frame())
            .await
            .map_err(|_| ConnectionError::Quiet { waited_ms })??;
        let request: FetchFrame = decode("a request for a file", payload_of(frame, FrameKind::Fetch)?)?;
        match self.open(&socket, node, &request).await? {
            Ok(file) => self.send(&socket, file, request.offset).await,
            Err(withheld) => socket.send(FrameKind::Withheld, &withheld, self.timeout()).await,
        }
    }

    /// Lets the host open the requested file.
    async fn open(
        &self,
        socket: &Socket,
        node: NodeId,
        request: &FetchFrame,
    ) -> Result<Result<OpenFile, WithheldFrame>, ConnectionError> {
        let Some(name) = request.name() else {
            let text = "this node does not know the requested kind of file";
            return Ok(Err(WithheldFrame::new(MISSING, text)));
        };
        let host = self.context.host.clone();
        let opening = tokio::task::spawn_blocking(move || host.open_bulk(node, name).and_then(OpenFile::new));
        let opened = self.with_keepalive(socket, opening).await?;
        let offset = request.offset;
        Ok(match opened {
            Ok(Ok(pages)) if offset > pages.total_bytes => {
                let total_bytes = pages.total_bytes;
                Err(WithheldFrame { total_bytes, ..WithheldFrame::new(BEHIND_END, "") })
            }
            Ok(Ok(pages)) => Ok(pages),
            Ok(Err(Error::NotFound(text))) => Err(WithheldFrame::new(MISSING, &text)),
            Ok(Err(error)) => Err(WithheldFrame::new(FAILED, &error.to_string())),
            Err(broke) => Err(WithheldFrame::new(FAILED, &format!("opening the file failed: {broke}"))),
        })
    }

    /// Sends a file, starting at `offset`.
    async fn send(&self, socket: &Socket, pages: OpenFile, mut offset: u64) -> Result<(), ConnectionError> {
        let total_bytes = pages.total_bytes;
        socket.send(FrameKind::Found, &FoundFrame { total_bytes }, self.timeout()).await?;
        let mut buffer = BytesMut::new();
        while offset < total_bytes {
            let bytes = PIECE_BYTES.min(usize::try_from(total_bytes - offset).unwrap_or(PIECE_BYTES));
            let wait_ns = self.throttle.lock().take(self.context.clock.elapsed_ns(), bytes as u64);
            if wait_ns > 0 {
                self.with_keepalive(socket, tokio::time::sleep(Duration::from_nanos(wait_ns))).await?;
            }
            buffer.clear();
            buffer = match self.with_keepalive(socket, pages.put_piece(buffer, offset, bytes)).await? {
                Ok(buffer) => buffer,
                Err(text) => {
                    let withheld = WithheldFrame::new(FAILED, &text);
                    return socket.send(FrameKind::Withheld, &withheld, self.timeout()).await;
                }
            };
            write_all(socket.stream(), &buffer, self.timeout()).await?;
            self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            offset += bytes as u64;
        }
        Ok(())
    }

    /// Waits for a future, and sends keepalives meanwhile.
    async fn with_keepalive<T>(
        &self,
        socket: &Socket,
        future: impl Future<Output = T>,
    ) -> Result<T, ConnectionError> {
        let beat = Duration::from_millis(self.context.config.beat_ms);
        let mut future = std::pin::pin!(future);
        loop {
            match tokio::time::timeout(beat, &mut future).await {
                Ok(done) => return Ok(done),
                Err(_) => socket.send(FrameKind::Heartbeat, &(), self.timeout()).await?,
            }
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.context.config.bulk_patience_ms)
    }
}

/// A file that is open for sending.
struct OpenFile {
    source: Arc<BulkSource>,
    total_bytes: u64,
}

impl OpenFile {
    fn new(source: BulkSource) -> Result<OpenFile, Error> {
        let total_bytes = match &source {
            BulkSource::Bytes(bytes) => bytes.len() as u64,
            BulkSource::File(file) => file
                .metadata()
                .map_err(|error| Error::Unavailable(format!("cannot read the length of the file: {error}")))?
                .len(),
        };
        Ok(OpenFile { source: Arc::new(source), total_bytes })
    }

    /// Appends a frame with the piece at `offset` to `buffer`.
    async fn put_piece(&self, mut buffer: BytesMut, offset: u64, bytes: usize) -> Result<BytesMut, String> {
        let source = self.source.clone();
        let put = move || {
            let open = frame::begin(&mut buffer);
            buffer.put_u64_le(offset);
            match &*source {
                BulkSource::Bytes(whole) => buffer.put_slice(&whole[offset as usize..][..bytes]),
                BulkSource::File(file) => {
                    let begin = buffer.len();
                    buffer.put_bytes(0, bytes);
                    file.read_exact_at(&mut buffer[begin..], offset)
                        .map_err(|error| format!("cannot read {bytes} bytes at offset {offset}: {error}"))?;
                }
            }
            open.end(&mut buffer, FrameKind::Piece);
            Ok(buffer)
        };
        match &*self.source {
            BulkSource::Bytes(_) => put(),
            BulkSource::File(_) => tokio::task::spawn_blocking(put)
                .await
                .unwrap_or_else(|broke| Err(format!("reading the file failed: {broke}"))),
        }
    }
}

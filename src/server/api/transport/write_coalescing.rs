//! Coalesces the writes of many HTTP/2 streams on a client's connection.
//!
//! The HTTP/2 library writes every data frame of 256 bytes or more by itself, and flushes after each: an
//! event for a hundred watchers on one connection would take a hundred writes, and the answer to a request
//! two. It flushes once more when it has no more frames. So a connection buffers frames, ignores the flushes
//! between them, and writes everything at the last flush.
//!
//! Promises: bytes leave in order, and no later than with the last flush of a poll. The write before a flush
//! tells whether it is the last: a data frame is written in two parts (the library's buffer and the frame's
//! payload), everything else in one. A flush without a write since the one before is the last, too. This is
//! specific to HTTP/2; other protocols pass through unchanged.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::authority::Requests;
use super::linger::Linger;
use super::opening::OpeningDeadline;
use crate::api::socket::ClientSocket;
use crate::fd_limit::ConnectionPermit;

/// First bytes from a client that speaks HTTP/2.
const PREFACE: &[u8] = b"PRI ";

/// Larger writes are not buffered.
const SMALL_BYTES: usize = 4 << 10;

/// Maximum size of the buffer.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// A connection that coalesces small writes.
pub struct CoalescingStream<S = ClientSocket> {
    stream: S,
    protocol: Protocol,
    requests: Requests,
    opening: OpeningDeadline,
    /// Buffered bytes; those from `written` on are still to be written.
    kept: Vec<u8>,
    written: usize,
    /// Whether the last write was a data frame: the flush after it is not the last.
    is_within: bool,
    /// Set once all bytes are written and this end is shut down.
    linger: Option<Linger>,
    _place: Option<ConnectionPermit>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    /// Nothing has arrived yet.
    Unknown,
    Http2,
    Other,
}

impl<S> CoalescingStream<S> {
    /// Wraps a connection from which nothing was read yet.
    pub fn new(stream: S) -> CoalescingStream<S> {
        CoalescingStream {
            stream,
            protocol: Protocol::Unknown,
            requests: Requests::default(),
            opening: OpeningDeadline::default(),
            kept: Vec::new(),
            written: 0,
            is_within: false,
            linger: None,
            _place: None,
        }
    }

    /// Adds the connection's permit, which is held until the connection ends.
    pub fn in_place(self, place: ConnectionPermit) -> CoalescingStream<S> {
        CoalescingStream { _place: Some(place), ..self }
    }

    /// The connection below.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    fn hear(&mut self, bytes: &[u8]) {
        if self.protocol == Protocol::Unknown && !bytes.is_empty() {
            let is_http2 = bytes.starts_with(PREFACE);
            self.protocol = if is_http2 { Protocol::Http2 } else { Protocol::Other };
        }
    }
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    /// Writes the buffer to the socket.
    fn poll_kept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.kept.len() {
            let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.kept[self.written..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += written;
        }
        self.kept.clear();
        self.kept.shrink_to(SMALL_BYTES);
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = parts.iter().map(|part| part.len()).sum();
        self.is_within = parts.len() > 1 && self.protocol == Protocol::Http2;
        let is_taken = self.is_within || !self.kept.is_empty();
        if is_taken && bytes <= SMALL_BYTES && self.kept.len() + bytes <= KEPT_BYTES_MAX {
            parts.iter().for_each(|part| self.kept.extend_from_slice(part));
            return Poll::Ready(Ok(bytes));
        }
        ready!(self.poll_kept(context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.is_within) {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_kept(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            ready!(self.poll_kept(context))?;
            ready!(Pin::new(&mut self.stream).poll_shutdown(context))?;
        }
        // Clients of HTTP/1 send nothing while they wait for a response, and do not watch idle connections.
        let CoalescingStream { protocol: Protocol::Http2, stream, linger, .. } = &mut *self else {
            return Poll::Ready(Ok(()));
        };
        linger.get_or_insert_with(Linger::start).poll(Pin::new(stream), context).map(Ok)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let CoalescingStream { stream, requests, .. } = &mut *self;
        let read = requests.poll_read(Pin::new(stream), context, into);
        self.hear(&into.filled()[before..]);
        self.opening.check(read, &into.filled()[before..], context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// Counts the writes that reach the socket.
    struct Counted(DuplexStream, usize);

    impl AsyncWrite for Counted {
        fn poll_write(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let written = Pin::new(&mut self.0).poll_write(context, bytes);
            self.1 += usize::from(written.is_ready());
            written
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_flush(context)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_shutdown(context)
        }
    }

    impl AsyncRead for Counted {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(context, into)
        }
    }

    /// A connection from which `said` was read, and the client's end.
    async fn connection(said: &[u8], room: usize) -> (CoalescingStream<Counted>, DuplexStream) {
        let (near, mut far) = duplex(room);
        far.write_all(said).await.unwrap();
        let mut gathering = CoalescingStream::new(Counted(near, 0));
        gathering.read_exact(&mut vec![0; said.len()]).await.unwrap();
        (gathering, far)
    }

    /// Writes a data frame as the library does: header and payload together, until all is written, then a
    /// flush.
    async fn frame(gathering: &mut CoalescingStream<Counted>, head: &[u8], payload: &[u8]) {
        let mut left = bytes::Buf::chain(head, payload);
        while bytes::Buf::has_remaining(&left) {
            gathering.write_buf(&mut left).await.unwrap();
        }
        gathering.flush().await.unwrap();
    }

    #[tokio::test]
    async fn the_frames_of_a_turn_leave_in_one_write() {
        let (mut gathering, mut far) = connection(b"PRI * HTTP/2.0", 1 << 16).await;
        for _ in 0..100 {
            frame(&mut gathering, b"head", &[7; 300]).await;
        }
        assert_eq!(gathering.stream.1, 0);
        gathering.flush().await.unwrap();
        assert_eq!(gathering.stream.1, 1);
        let mut bytes = vec![0; 100 * 304];
        far.read_exact(&mut bytes).await.unwrap();
        assert!(bytes.chunks(304).all(|frame| frame[..4] == *b"head" && frame[4..] == [7; 300]));
    }

    #[tokio::test]
    async fn single_part_responses_and_other_protocols_are_written_at_their_flush() {
        let (mut gathering, _far) = connection(b"PRI * HTTP/2.0", 1 << 16).await;
        frame(&mut gathering, b"head", &[7; 300]).await;
        gathering.write_all(b"trailers").await.unwrap();
        gathering.flush().await.unwrap();
        assert_eq!((gathering.stream.1, gathering.kept.len()), (1, 0));
        let (mut gathering, _far) = connection(b"GET / HTTP/1.1", 1 << 16).await;
        frame(&mut gathering, b"head", &[7; 300]).await;
        assert_eq!(gathering.kept.len(), 0);
        assert!(gathering.stream.1 > 0);
    }

    #[tokio::test]
    async fn bytes_leave_in_their_order_through_a_full_socket() {
        let (mut gathering, mut far) = connection(b"PRI * HTTP/2.0", 1 << 10).await;
        let sizes: Vec<usize> = (0..400).map(|number| number * 37 % 9_000).collect();
        let all: Vec<u8> =
            (0..sizes.iter().sum::<usize>() + sizes.len()).map(|at| (at % 251) as u8).collect();
        let (expected, total) = (all.clone(), all.len());
        let writing = tokio::spawn(async move {
            let mut rest = &all[..];
            for size in sizes {
                let (now, later) = rest.split_at(size + 1);
                frame(&mut gathering, &now[..1], &now[1..]).await;
                rest = later;
            }
            gathering.shutdown().await.unwrap();
        });
        let mut bytes = Vec::with_capacity(total);
        far.read_to_end(&mut bytes).await.unwrap();
        writing.await.unwrap();
        assert!(bytes == expected, "{} of {total} bytes", bytes.len());
    }
}

//! Closes a connection whose client does not begin to speak: it must send the preface of HTTP/2, or the head
//! of its first request of HTTP/1, in time.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Sleep;

/// As long as hyper waits for the head of a request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The first bytes of a client of HTTP/2 (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The deadline for the first bytes of a connection.
#[derive(Default)]
pub struct OpeningDeadline {
    received: Received,
    /// Starts with the first read that has to wait.
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Received {
    #[default]
    Nothing,
    /// This many bytes of the preface.
    Preface(usize),
    /// Empty lines, which may precede a request of HTTP/1.
    EmptyLines,
    PartOfLine,
    WholeLine,
    All,
}

impl Received {
    fn and(self, byte: u8) -> Received {
        match (self, byte) {
            (Received::All, _) | (Received::WholeLine, b'\n') => Received::All,
            (Received::Nothing, b'P') => Received::Preface(1),
            (Received::Preface(count), _) if PREFACE[count..] == [byte] => Received::All,
            (Received::Preface(count), _) if PREFACE[count] == byte => Received::Preface(count + 1),
            (Received::Nothing | Received::EmptyLines, b'\r' | b'\n') => Received::EmptyLines,
            (Received::WholeLine, b'\r') | (_, b'\n') => Received::WholeLine,
            _ => Received::PartOfLine,
        }
    }
}

impl OpeningDeadline {
    /// Passes on the result of a read that gave `bytes`, or fails if the deadline has passed.
    pub fn check(
        &mut self,
        read: Poll<io::Result<()>>,
        bytes: &[u8],
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.received == Received::All {
            return read;
        }
        self.received = bytes.iter().copied().fold(self.received, Received::and);
        if self.received == Received::All {
            self.timer = None;
        } else if read.is_pending() {
            let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(TIMEOUT)));
            return timer.as_mut().poll(context).map(|()| {
                let why = format!("the client did not begin its connection within {} s", TIMEOUT.as_secs());
                Err(io::Error::new(io::ErrorKind::TimedOut, why))
            });
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_ends_with_the_last_byte_of_a_preface_or_a_head() {
        let openings: [&[u8]; 3] =
            [PREFACE, b"POST / HTTP/1.1\r\na: b\r\n\r\n", b"\r\n\r\nGET / HTTP/1.0\n\n"];
        for opening in openings {
            for end in 0..=opening.len() {
                let received = opening[..end].iter().copied().fold(Received::Nothing, Received::and);
                assert_eq!(
                    received == Received::All,
                    end == opening.len(),
                    "{}",
                    opening[..end].escape_ascii()
                );
            }
        }
    }
}

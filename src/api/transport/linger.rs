//! Keeps a connection open after the server's last frame, until the client has closed it too.
//!
//! The system resets a closed connection that still receives data, and an HTTP/2 client keeps sending window
//! updates and acknowledgements. Its next write then fails, and so do the calls whose responses it has not
//! read yet (RFC 9112, section 9.6, describes the same for HTTP/1.1).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Sleep;

/// How long a client has to close its end.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The wait for a client to close its end of a connection.
pub struct Linger {
    timeout: Pin<Box<Sleep>>,
}

impl Linger {
    /// Starts the time limit.
    pub fn start() -> Linger {
        Linger { timeout: Box::pin(tokio::time::sleep(LINGER_TIMEOUT)) }
    }

    /// Discards the client's data. Ready at its end, after an error, or when the time is up.
    pub fn poll(&mut self, mut stream: Pin<&mut impl AsyncRead>, context: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; 4 << 10];
        while self.timeout.as_mut().poll(context).is_pending() {
            let mut discarded = ReadBuf::new(&mut bytes);
            let read = ready!(stream.as_mut().poll_read(context, &mut discarded));
            if read.is_err() || discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(())
    }
}

//! Keeps a connection open after the server's last frame, until the client has closed it too.
//!
//! The system resets a closed connection that still receives data, and an HTTP/2 client keeps sending window
//! updates and acknowledgements. Its next write then fails, and so do the calls whose responses it has not
//! read yet (RFC 9112, section 9.6, describes the same for HTTP/1.1).

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::time::Clock;

/// How long a silent client has to close its end.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// The same for a client that keeps sending, as one does while it works through its responses.
const LINGER_MS_MAX: u64 = 30_000;

/// The wait for a client to close its end of a connection.
pub struct Linger {
    timeout: Pin<Box<Sleep>>,
    begun: Clock,
}

impl Linger {
    /// Starts the time limit.
    pub fn start() -> Linger {
        Linger { timeout: Box::pin(sleep(LINGER_TIMEOUT)), begun: Clock::start() }
    }

    /// Discards the client's data. Ready at its end, after an error, or when the time is up.
    pub fn poll(&mut self, mut stream: Pin<&mut impl AsyncRead>, context: &mut Context<'_>) -> Poll<()> {
        let mut bytes = [0; 4 << 10];
        loop {
            // Data goes before the timeout: on a busy computer, both may be due when this runs.
            let mut discarded = ReadBuf::new(&mut bytes);
            let Poll::Ready(read) = stream.as_mut().poll_read(context, &mut discarded) else {
                return self.timeout.as_mut().poll(context);
            };
            if read.is_err()
                || discarded.filled().is_empty()
                || self.begun.now().monotonic_ms >= LINGER_MS_MAX
            {
                return Poll::Ready(());
            }
            self.timeout.set(sleep(LINGER_TIMEOUT));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn data_of_the_client_extends_the_wait() {
        let (mut server, mut client) = tokio::io::duplex(64);
        let mut linger = Linger::start();
        let begun = Instant::now();
        linger.timeout.as_mut().reset(begun);
        client.write_all(b"a window update").await.unwrap();
        poll_fn(|context| linger.poll(Pin::new(&mut server), context)).await;
        assert!(begun.elapsed() >= LINGER_TIMEOUT);
    }
}

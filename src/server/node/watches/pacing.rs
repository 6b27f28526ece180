//! Paces the large reads of the watches on one stream of a client, so that they keep to the memory for
//! responses.
//!
//! A stream is not polled while its client does not read. So a read waits for the node's resources on a task
//! of its own: in the stream's future, it would take its turn and then block all other streams.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinError, JoinHandle};

/// The reads of one stream that are under way, or whose results it has not taken.
const STREAM_READS_MAX: usize = 2;

/// The turns to read, which the watches of one stream share.
#[derive(Clone)]
pub(crate) struct StreamTurns(Arc<Semaphore>);

impl StreamTurns {
    pub(crate) fn new() -> StreamTurns {
        StreamTurns(Arc::new(Semaphore::new(STREAM_READS_MAX)))
    }

    pub(super) async fn wait(&self) -> Option<OwnedSemaphorePermit> {
        self.0.clone().acquire_owned().await.ok()
    }
}

/// A read on a task of its own. Dropping it ends the task, and the stream's turn.
pub(super) struct ReadTask<T> {
    task: JoinHandle<T>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl<T: Send + 'static> ReadTask<T> {
    pub fn spawn(turn: Option<OwnedSemaphorePermit>, read: impl Future<Output = T> + Send + 'static) -> Self {
        ReadTask { task: tokio::spawn(read), _turn: turn }
    }
}

impl<T> Future for ReadTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.task).poll(context)
    }
}

impl<T> Drop for ReadTask<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

//! Drives all watches of one stream, for any protocol, from the stream's own task.
//!
//! Promises: a watch is polled for its next update only after the last one was taken, so a client that does
//! not read takes memory for at most one revision of each watch; a watch that was ended gives no more
//! updates.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::{FuturesUnordered, Stream};

use crate::error::Error;
use crate::id::Revision;
use crate::node::types::Watched;
use crate::node::watches::{Watch, WatchAsker};
use crate::wakeup::Wakeup;

/// An update from a watch.
pub enum WatchUpdate {
    /// The watch has begun, with this revision.
    Began(Revision),
    /// Events, or progress.
    Told(Watched),
    /// The watch has ended, or could not begin.
    Ended(Error),
}

enum NextWatch {
    Began(Result<Watch, Error>),
    Told(Box<Watch>, Result<Watched, Error>),
}

struct WatchEntry {
    abort: AbortHandle,
    /// None until the watch has begun.
    asker: Option<WatchAsker>,
    /// Whether to ask for progress as soon as the watch has begun.
    progress_wanted: bool,
}

/// The watches of a stream, by their ids on it.
pub struct WatchSet<Id> {
    known: HashMap<Id, WatchEntry>,
    /// For each watch, the future of its start or of its next update.
    turns: FuturesUnordered<Abortable<BoxFuture<'static, (Id, NextWatch)>>>,
    wakeup: Wakeup,
}

impl<Id: Copy + Eq + std::hash::Hash + Send + 'static> WatchSet<Id> {
    /// Creates an empty set.
    pub fn new() -> WatchSet<Id> {
        WatchSet { known: HashMap::new(), turns: FuturesUnordered::new(), wakeup: Wakeup::nested() }
    }

    /// The number of watches.
    pub fn len(&self) -> usize {
        self.known.len()
    }

    /// Whether there are no watches.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Whether there is a watch with this id.
    pub fn contains(&self, id: Id) -> bool {
        self.known.contains_key(&id)
    }

    /// The ids of all watches.
    pub fn ids(&self) -> impl Iterator<Item = Id> + '_ {
        self.known.keys().copied()
    }

    /// Adds a watch that is about to begin, under an id that is not in use.
    pub fn begin(&mut self, id: Id, watch: impl Future<Output = Result<Watch, Error>> + Send + 'static) {
        let abort = self.take_turn(Box::pin(async move { (id, NextWatch::Began(watch.await)) }));
        self.known.insert(id, WatchEntry { abort, asker: None, progress_wanted: false });
    }

    /// Ends a watch. Returns false if there is none with this id.
    pub fn end(&mut self, id: Id) -> bool {
        let known = self.known.remove(&id);
        known.inspect(|known| known.abort.abort()).is_some()
    }

    /// Ends all watches.
    pub fn end_all(&mut self) {
        self.known.clear();
        self.turns.clear();
    }

    /// Asks a watch for a progress update, which comes after all earlier events. Returns false if there is no
    /// watch with this id.
    pub fn ask_progress(&mut self, id: Id) -> bool {
        match self.known.get_mut(&id) {
            Some(WatchEntry { asker: Some(asker), .. }) => asker.want_progress(),
            Some(known) => known.progress_wanted = true,
            None => return false,
        }
        true
    }

    fn take_turn(&mut self, turn: BoxFuture<'static, (Id, NextWatch)>) -> AbortHandle {
        let (abort, registration) = AbortHandle::new_pair();
        self.turns.push(Abortable::new(turn, registration));
        abort
    }

    fn came_to(&mut self, id: Id, turn: NextWatch) -> Option<WatchUpdate> {
        let known = self.known.get_mut(&id)?;
        let (mut watch, word) = match turn {
            NextWatch::Began(Ok(watch)) => {
                let asker = watch.asker();
                if known.progress_wanted {
                    asker.want_progress();
                }
                known.asker = Some(asker);
                let first = watch.first();
                (Box::new(watch), WatchUpdate::Began(first))
            }
            NextWatch::Told(watch, Ok(told)) => (watch, WatchUpdate::Told(told)),
            NextWatch::Began(Err(why)) | NextWatch::Told(_, Err(why)) => {
                self.known.remove(&id);
                return Some(WatchUpdate::Ended(why));
            }
        };
        let abort = self.take_turn(Box::pin(async move {
            let told = watch.next().await;
            (id, NextWatch::Told(watch, told))
        }));
        if let Some(known) = self.known.get_mut(&id) {
            known.abort = abort;
        }
        Some(word)
    }

    /// Returns the next update of any watch; `None` while there are no watches.
    pub fn poll_word(&mut self, context: &mut Context<'_>) -> Poll<Option<(Id, WatchUpdate)>> {
        self.wakeup.suspend();
        self.wakeup.take();
        let mut has_yielded = false;
        loop {
            match Pin::new(&mut self.turns).poll_next(&mut self.wakeup.context()) {
                Poll::Ready(Some(Ok((id, turn)))) => {
                    if let Some(word) = self.came_to(id, turn) {
                        return Poll::Ready(Some((id, word)));
                    }
                }
                // The watch was ended.
                Poll::Ready(Some(Err(_aborted))) => {}
                Poll::Ready(None) => return Poll::Ready(None),
                // The set yields whenever it has polled all its watches, although none may be ready.
                Poll::Pending if !has_yielded && self.wakeup.take() => has_yielded = true,
                Poll::Pending => {
                    self.wakeup.resume(context);
                    return Poll::Pending;
                }
            }
        }
    }
}

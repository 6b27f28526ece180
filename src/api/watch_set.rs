//! Drives all watches of one stream, for any protocol, from the stream's own task.
//!
//! Promises: a watch is polled for its next update only after the last one was taken, so a client that does
//! not read takes memory for at most one revision of each watch; a watch that was ended gives no more
//! updates.

use std::collections::HashMap;
use std::future::Future;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, AbortHandle, Abortable, BoxStream, SelectAll, StreamExt};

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

/// The updates of one watch. The first also has the handle that requests its progress.
type Updates<Id> = Abortable<BoxStream<'static, (Id, WatchUpdate, Option<WatchAsker>)>>;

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
    updates: SelectAll<Updates<Id>>,
    wakeup: Wakeup,
}

impl<Id: Copy + Eq + std::hash::Hash + Send + 'static> WatchSet<Id> {
    /// Creates an empty set.
    pub fn new() -> WatchSet<Id> {
        WatchSet { known: HashMap::new(), updates: SelectAll::new(), wakeup: Wakeup::nested() }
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
        let (updates, abort) = stream::abortable(updates_of(id, watch));
        self.updates.push(updates);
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
        self.updates.clear();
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

    /// Records that a watch has begun or ended.
    fn record(&mut self, id: Id, update: &WatchUpdate, asker: Option<WatchAsker>) {
        if let WatchUpdate::Ended(_) = update {
            self.end(id);
        } else if let Some(asker) = asker
            && let Some(known) = self.known.get_mut(&id)
        {
            if known.progress_wanted {
                asker.want_progress();
            }
            known.asker = Some(asker);
        }
    }

    /// Returns the next update of any watch; `None` while there are no watches.
    pub fn poll_update(&mut self, context: &mut Context<'_>) -> Poll<Option<(Id, WatchUpdate)>> {
        self.wakeup.suspend();
        self.wakeup.take();
        let mut has_yielded = false;
        loop {
            match self.updates.poll_next_unpin(&mut self.wakeup.context()) {
                Poll::Ready(Some((id, update, asker))) => {
                    self.record(id, &update, asker);
                    return Poll::Ready(Some((id, update)));
                }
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

/// The updates of a watch that is about to begin.
fn updates_of<Id: Copy + Send + 'static>(
    id: Id,
    beginning: impl Future<Output = Result<Watch, Error>> + Send + 'static,
) -> BoxStream<'static, (Id, WatchUpdate, Option<WatchAsker>)> {
    // Boxed, so that the large future of the start is freed afterwards.
    let beginning = Box::pin(beginning);
    let updates = stream::unfold(Stage::Beginning(beginning), move |stage| async move {
        let (update, asker, watch) = match stage {
            Stage::Beginning(beginning) => match beginning.await {
                Ok(watch) => (WatchUpdate::Began(watch.first()), Some(watch.asker()), Some(Box::new(watch))),
                Err(why) => (WatchUpdate::Ended(why), None, None),
            },
            Stage::Watching(mut watch) => match watch.next().await {
                Ok(told) => (WatchUpdate::Told(told), None, Some(watch)),
                Err(why) => (WatchUpdate::Ended(why), None, None),
            },
            Stage::Ended => return None,
        };
        Some(((id, update, asker), watch.map_or(Stage::Ended, Stage::Watching)))
    });
    updates.boxed()
}

enum Stage {
    Beginning(BoxFuture<'static, Result<Watch, Error>>),
    Watching(Box<Watch>),
    Ended,
}

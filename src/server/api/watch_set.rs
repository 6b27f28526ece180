//! Drives all watches of one stream, for any protocol, from the stream's own task.
//!
//! An event for a thousand streams costs mostly cache misses, one for each allocation on its way. So a watch
//! whose events come from its queue is polled in place, and has a future only for other steps.
//!
//! Promises: a watch is polled for its next update only after the last one was taken, so a client that does
//! not read takes memory for at most a few revisions; watches with updates take turns; a watch
//! that was ended gives no more updates.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;

use crate::error::Error;
use crate::id::Revision;
use crate::messages::Watched;
use crate::node::watches::{StreamTurns, Watch, WatchAsker};

/// The set yields to its task after polling this many watches in vain.
const IDLE_POLLS_MAX: usize = 256;

/// An update from a watch.
pub enum WatchUpdate {
    /// The watch has begun, with this revision.
    Began(Revision),
    /// Events, or progress.
    Delivered(Watched),
    /// The watch has ended, or could not begin.
    Ended(Error),
}

/// The watches of a stream, by their ids on it.
pub struct WatchSet<Id> {
    /// A watch that was begun in an empty set, until a second one begins. It wakes the stream's task itself.
    only: Option<(Id, DrivenWatch)>,
    several: HashMap<Id, (Arc<WatchWaker<Id>>, DrivenWatch)>,
    woken: Arc<Mutex<WokenWatches<Id>>>,
    turns: StreamTurns,
}

/// The watches to poll, in the order in which they were woken.
struct WokenWatches<Id> {
    ids: VecDeque<Id>,
    /// The stream's task, while it waits.
    task: Option<Waker>,
}

/// The waker of one of several watches.
struct WatchWaker<Id> {
    id: Id,
    is_woken: AtomicBool,
    woken: Arc<Mutex<WokenWatches<Id>>>,
}

impl<Id: Copy> Wake for WatchWaker<Id> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_woken.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut woken = self.woken.lock();
        woken.ids.push_back(self.id);
        let task = woken.task.take();
        drop(woken);
        task.into_iter().for_each(Waker::wake);
    }
}

impl<Id: Copy + Eq + Hash + Send + Sync + 'static> WatchSet<Id> {
    /// Creates an empty set.
    pub fn new() -> WatchSet<Id> {
        let woken = WokenWatches { ids: VecDeque::new(), task: None };
        WatchSet {
            only: None,
            several: HashMap::new(),
            woken: Arc::new(Mutex::new(woken)),
            turns: StreamTurns::new(),
        }
    }

    /// The number of watches.
    pub fn len(&self) -> usize {
        usize::from(self.only.is_some()) + self.several.len()
    }

    /// Whether there are no watches.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether there is a watch with this id.
    pub fn contains(&self, id: Id) -> bool {
        self.only.as_ref().is_some_and(|(only, _)| *only == id) || self.several.contains_key(&id)
    }

    /// The ids of all watches.
    pub fn ids(&self) -> impl Iterator<Item = Id> + '_ {
        self.only.iter().map(|(id, _)| id).chain(self.several.keys()).copied()
    }

    /// Adds a watch that is about to begin, under an id that is not in use. The set must be polled next.
    pub fn begin(&mut self, id: Id, watch: impl Future<Output = Result<Watch, Error>> + Send + 'static) {
        let turns = self.turns.clone();
        let paced = async move {
            let mut watch = watch.await?;
            watch.pace(turns);
            Ok(watch)
        };
        let watch = DrivenWatch::Beginning { watch: paced.boxed(), progress_wanted: false };
        if self.is_empty() {
            self.only = Some((id, watch));
            return;
        }
        for (id, watch) in self.only.take().into_iter().chain([(id, watch)]) {
            let waker = Arc::new(WatchWaker { id, is_woken: false.into(), woken: self.woken.clone() });
            waker.wake_by_ref();
            self.several.insert(id, (waker, watch));
        }
    }

    /// Ends a watch. Returns false if there is none with this id.
    pub fn end(&mut self, id: Id) -> bool {
        let has_ended = self.only.take_if(|(only, _)| *only == id).is_some();
        let has_ended = has_ended || self.several.remove(&id).is_some();
        let mut woken = self.woken.lock();
        // A client that does not read could otherwise fill the queue with ids of watches that it has ended.
        if woken.ids.len() > 2 * self.several.len() {
            let mut known: HashSet<Id> = self.several.keys().copied().collect();
            woken.ids.retain(|id| known.remove(id));
        }
        has_ended
    }

    /// Ends all watches.
    pub fn end_all(&mut self) {
        self.only = None;
        self.several.clear();
    }

    /// Asks a watch for a progress update, which comes after all earlier events. Returns false if there is no
    /// watch with this id.
    pub fn ask_progress(&mut self, id: Id) -> bool {
        let watch = match &mut self.only {
            Some((only, watch)) => (*only == id).then_some(watch),
            None => self.several.get_mut(&id).map(|(_, watch)| watch),
        };
        watch.map(DrivenWatch::ask_progress).is_some()
    }

    /// Returns the next update of any watch; `None` while there are no watches.
    pub fn poll_update(&mut self, context: &mut Context<'_>) -> Poll<Option<(Id, WatchUpdate)>> {
        let (id, update) = match &mut self.only {
            Some((id, watch)) => (*id, ready!(watch.poll(context))),
            None if self.several.is_empty() => return Poll::Ready(None),
            None => ready!(self.poll_several(context)),
        };
        if let WatchUpdate::Ended(_) = update {
            self.end(id);
        }
        Poll::Ready(Some((id, update)))
    }

    fn poll_several(&mut self, context: &mut Context<'_>) -> Poll<(Id, WatchUpdate)> {
        for _ in 0..IDLE_POLLS_MAX {
            let id = ready!(self.woken.lock().poll_next(context));
            let Some((own, watch)) = self.several.get_mut(&id) else { continue };
            own.is_woken.swap(false, Ordering::AcqRel);
            let waker = Waker::from(own.clone());
            if let Poll::Ready(update) = watch.poll(&mut Context::from_waker(&waker)) {
                // It may have more, after the others have had their turn.
                waker.wake();
                return Poll::Ready((id, update));
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<Id> WokenWatches<Id> {
    fn poll_next(&mut self, context: &Context<'_>) -> Poll<Id> {
        let next = self.ids.pop_front();
        self.task = next.is_none().then(|| context.waker().clone());
        next.map_or(Poll::Pending, Poll::Ready)
    }
}

/// A watch, from before its beginning to its end.
#[allow(clippy::large_enum_variant, reason = "a box would cost a cache miss for each event")]
enum DrivenWatch {
    Beginning {
        watch: BoxFuture<'static, Result<Watch, Error>>,
        progress_wanted: bool,
    },
    /// Its next update may be in its queue.
    Idle(Watch),
    /// It waits for something else, such as the disk, a timer or another node.
    Waiting {
        next: BoxFuture<'static, (Watch, Result<Watched, Error>)>,
        asker: WatchAsker,
    },
    /// Only while the watch moves to another stage.
    Moving,
}

impl DrivenWatch {
    fn ask_progress(&mut self) {
        match self {
            DrivenWatch::Beginning { progress_wanted, .. } => *progress_wanted = true,
            DrivenWatch::Idle(watch) => watch.asker().want_progress(),
            DrivenWatch::Waiting { asker, .. } => asker.want_progress(),
            DrivenWatch::Moving => {}
        }
    }

    /// Must not be polled again after [`WatchUpdate::Ended`].
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<WatchUpdate> {
        let next = match self {
            DrivenWatch::Beginning { watch, progress_wanted } => {
                let watch = match ready!(watch.poll_unpin(context)) {
                    Ok(watch) => watch,
                    Err(why) => return Poll::Ready(WatchUpdate::Ended(why)),
                };
                if *progress_wanted {
                    watch.asker().want_progress();
                }
                let first = watch.first();
                *self = DrivenWatch::Idle(watch);
                return Poll::Ready(WatchUpdate::Began(first));
            }
            DrivenWatch::Idle(watch) => match watch.poll_queue(context.waker()) {
                Some(next) => ready!(next),
                None => {
                    self.begin_waiting();
                    return self.poll(context);
                }
            },
            DrivenWatch::Waiting { next, .. } => {
                let (watch, next) = ready!(next.poll_unpin(context));
                *self = DrivenWatch::Idle(watch);
                next
            }
            DrivenWatch::Moving => unreachable!("a watch moves only within a poll"),
        };
        Poll::Ready(next.map_or_else(WatchUpdate::Ended, WatchUpdate::Delivered))
    }

    fn begin_waiting(&mut self) {
        if let DrivenWatch::Idle(mut watch) = std::mem::replace(self, DrivenWatch::Moving) {
            let asker = watch.asker();
            let next = async move {
                let next = watch.next().await;
                (watch, next)
            };
            *self = DrivenWatch::Waiting { next: next.boxed(), asker };
        }
    }
}

#[cfg(test)]
mod tests;

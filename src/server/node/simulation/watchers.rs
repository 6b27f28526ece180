//! Watchers that stall, move from node to node and resume at their next revision, and the history that each
//! node has for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

use super::Counts;
use super::bug::Mistake;
use super::model::Truth;
use crate::error::Error;
use crate::id::{Index, NodeId, Revision};
use crate::machine::event::Event;
use crate::raft::simulation::Rng;
use crate::raft::simulation::workload::Asked;
use crate::watch::{Bounds, Budget, HistoryView, Hub, KeySpan, RevisionEvents, Selection, Step, Watcher};

/// Watchers of one group.
const WATCHERS: usize = 4;

/// Small limits, so that a few events exceed them.
const BOUNDS: Bounds =
    Bounds { queue_revisions_max: 4, queue_bytes_max: 1_000, portion_bytes: 300, scan_bytes: 900 };

/// Limit on the memory for all queues of a node.
const BUDGET_BYTES: usize = 10_000;

/// A node's replica, as watchers see it.
struct Replica {
    applied: Index,
    hub: Arc<Hub>,
}

/// The watchers of one group, and the replicas that they watch.
#[derive(Default)]
pub(super) struct Watchers {
    replicas: BTreeMap<NodeId, Replica>,
    watching: Vec<Watching>,
    pub(super) counts: Counts,
}

/// One client's watch.
struct Watching {
    selection: Selection,
    /// The next revision to ask for: all matching events before it were received.
    next: Revision,
    at: Option<(NodeId, Watcher)>,
    /// The watcher does not poll before this time.
    stalled_until_ms: u64,
}

impl Watchers {
    /// Publishes the events of an entry that a node has applied.
    pub(super) fn applied(&mut self, node: NodeId, index: Index, truth: &Truth) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.applied = index;
        let rows = truth.rows_of(index).iter().map(|(key, row)| (key.as_slice(), row));
        replica.hub.publish(truth.revisions_at(index).0, rows);
    }

    /// Resets a node's hub after a snapshot has replaced the state.
    pub(super) fn installed(&mut self, node: NodeId, index: Index, truth: &Truth) {
        let Some(replica) = self.replicas.get_mut(&node) else { return };
        replica.applied = index;
        replica.hub.reset(truth.revisions_at(index).0);
    }

    /// Creates the hub of a node that starts.
    pub(super) fn started(&mut self, node: NodeId, applied: Index, truth: &Truth) {
        let budget = Budget::new(BUDGET_BYTES);
        let hub = Arc::new(Hub::new(truth.revisions_at(applied).0, budget, BOUNDS, node.0));
        self.replicas.insert(node, Replica { applied, hub });
    }

    /// Drops the hub of a node that crashed, and the watches on it.
    pub(super) fn crashed(&mut self, node: NodeId) {
        self.replicas.remove(&node);
        for watching in &mut self.watching {
            watching.at.take_if(|(at, _)| *at == node);
        }
    }

    /// Polls the watchers of a node. Some of the watchers without a node connect to it.
    pub(super) fn look(&mut self, asked: &Asked, rng: &mut Rng, truth: &Truth, mistake: Option<Mistake>) {
        let spans = ["s", "l", "l1"];
        while self.watching.len() < WATCHERS {
            let place = self.watching.len();
            let span = match spans.get(place) {
                Some(prefix) => KeySpan::prefix(*prefix).expect("the key is short enough"),
                None => KeySpan::key("s1").expect("the key is short enough"),
            };
            let selection = Selection::of(span);
            let next = Revision::FIRST.next();
            self.watching.push(Watching { selection, next, at: None, stalled_until_ms: 0 });
        }
        let Watchers { replicas, watching, counts } = self;
        let Some(replica) = replicas.get(&asked.node) else { return };
        for watching in watching {
            if !asked.calm && rng.one_in(200) {
                watching.stalled_until_ms = asked.now_ms + rng.below(3_000);
            }
            if rng.one_in(100) {
                watching.at = None;
            }
            if watching.at.is_none() && rng.one_in(3) {
                let next = match mistake {
                    Some(Mistake::SkipOnMove) => watching.next.next(),
                    Some(Mistake::RepeatOnMove) => Revision(watching.next.0 - 1),
                    _ => watching.next,
                };
                let watcher = Watcher::new(replica.hub.clone(), watching.selection.clone(), next);
                watching.at = Some((asked.node, watcher));
                counts.add("watch moved");
            }
            let here = watching.at.as_ref().is_some_and(|(at, _)| *at == asked.node);
            if here && asked.now_ms >= watching.stalled_until_ms {
                watching.look(replica, rng, truth, counts);
            }
        }
    }

    /// Whether every watcher has received all its events.
    pub(super) fn is_settled(&self, truth: &Truth) -> bool {
        self.watching.iter().all(|watching| watching.due(truth).is_none())
    }
}

impl Watching {
    /// The next revision with matching events, and those events.
    fn due(&self, truth: &Truth) -> Option<(Revision, Vec<Event>)> {
        let concerns = |event: &&Event| event.revision >= self.next && self.selection.matches(event);
        let first = truth.events().iter().find(concerns)?.revision;
        let same = truth.events().iter().filter(|event| event.revision == first).filter(concerns);
        Some((first, same.cloned().collect()))
    }

    fn look(&mut self, replica: &Replica, rng: &mut Rng, truth: &Truth, counts: &mut Counts) {
        for _ in 0..1 + rng.below(6) {
            let Some((_, watcher)) = &mut self.at else { return };
            if rng.one_in(20) {
                watcher.asker().want_progress();
            }
            match watcher.poll(Waker::noop()) {
                Poll::Pending => return,
                Poll::Ready(Ok(Step::Events(revised))) => {
                    self.check(revised, truth);
                    counts.add("revision seen");
                }
                Poll::Ready(Ok(Step::Progress(revision))) => {
                    let due = self.due(truth).filter(|(due, _)| *due <= revision);
                    assert_eq!(due, None, "progress to {revision} is reported too early");
                    self.next = self.next.max(revision.next());
                    counts.add("progress reported");
                }
                Poll::Ready(Ok(Step::Read)) => {
                    let (revision, first) = truth.revisions_at(replica.applied);
                    let view = truth.history_at(replica.applied);
                    match watcher.read(HistoryView { revision, first, view: &view }) {
                        Ok(()) => {}
                        Err(Error::Compacted { first: kept, .. }) => {
                            assert!(
                                self.next < kept && kept == first,
                                "kept revisions reported as compacted"
                            );
                            (self.next, self.at) = (kept, None);
                            counts.add("watch behind the kept history");
                        }
                        Err(other) => panic!("a watcher cannot read: {other}"),
                    }
                }
                Poll::Ready(Err(why)) => panic!("a watch ends: {why}"),
            }
        }
    }

    /// Checks that the received events are the next matching ones.
    fn check(&mut self, batch: RevisionEvents, truth: &Truth) {
        let due = self.due(truth);
        assert_eq!(Some((batch.revision, batch.events)), due, "a watcher misses something, or sees it again");
        self.next = batch.revision.next();
    }
}

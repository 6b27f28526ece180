//! Bounds the memory of the requests whose bodies are incomplete. With HTTP/2, the limit on connections
//! hardly bounds their number.
//!
//! Promises: every such request counts, however small. Beyond their share, requests that have stalled for a
//! second are refused. Only at twice the share are others refused too, the slowest first and never the
//! newest. So stalled requests cannot keep others out.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::memory::{self, Share};
use crate::time::Clock;

/// A request that has received nothing for this long has stalled.
const STALL_NS: u64 = 1_000_000_000;

/// The memory of an incomplete request besides its head and its body: its task, and its stream.
pub const REQUEST_BYTES: usize = 16 << 10;

/// Those of trusted callers, and those of strangers: apart, so that strangers cannot displace the others.
static BODIES: LazyLock<[Arc<IncompleteBodies>; 2]> = LazyLock::new(|| {
    std::array::from_fn(|_| {
        let bodies = Arc::new(IncompleteBodies::new(|| Share::Bodies.full_bytes()));
        memory::register_part("requests", &bodies, |it| it.table.lock().bytes);
        bodies
    })
});

/// Has the metrics show this memory even before its first use.
pub fn register_memory() {
    LazyLock::force(&BODIES);
}

/// The error of a request that had to make room.
pub fn evicted() -> Error {
    let text =
        "the node's memory for incomplete requests is used up, and this one was the slowest: send it again";
    Error::Overloaded(text.into())
}

/// The incomplete requests of one kind of callers.
pub struct IncompleteBodies {
    share_bytes: fn() -> usize,
    clock: Clock,
    table: Mutex<BodyTable>,
}

#[derive(Default)]
struct BodyTable {
    /// By the number of their last progress.
    requests: BTreeMap<u64, IncompleteRequest>,
    last: u64,
    bytes: usize,
}

struct IncompleteRequest {
    bytes: usize,
    progress_ns: u64,
    /// Dropping it refuses the request.
    _sender: oneshot::Sender<()>,
}

/// Counts one request, until it is dropped.
pub struct BodyPlace<'a> {
    bodies: &'a IncompleteBodies,
    number: u64,
}

impl IncompleteBodies {
    /// Those of strangers, or of trusted callers, on all ports.
    pub fn of(is_stranger: bool) -> &'static IncompleteBodies {
        &BODIES[usize::from(is_stranger)]
    }

    pub fn new(share_bytes: fn() -> usize) -> IncompleteBodies {
        IncompleteBodies { share_bytes, clock: Clock::start(), table: Mutex::default() }
    }

    /// Counts a request of this size. The receiver fails once the request has to make room.
    pub fn add(&self, bytes: usize) -> (BodyPlace<'_>, oneshot::Receiver<()>) {
        let (_sender, evicted) = oneshot::channel();
        let request = IncompleteRequest { bytes, progress_ns: self.clock.elapsed_ns(), _sender };
        let number = self.table.lock().insert(request, (self.share_bytes)());
        (BodyPlace { bodies: self, number }, evicted)
    }
}

impl BodyTable {
    /// Adds a request that has just made progress, and returns its number.
    fn insert(&mut self, request: IncompleteRequest, share_bytes: usize) -> u64 {
        self.bytes += request.bytes;
        while let Some(slowest) = self.requests.first_entry() {
            let has_stalled = request.progress_ns >= slowest.get().progress_ns + STALL_NS;
            if self.bytes <= if has_stalled { memory::reduced(share_bytes) } else { 2 * share_bytes } {
                break;
            }
            self.bytes -= slowest.remove().bytes;
        }
        self.last += 1;
        self.requests.insert(self.last, request);
        self.last
    }

    fn remove(&mut self, number: u64) -> Option<IncompleteRequest> {
        self.requests.remove(&number).inspect(|request| self.bytes -= request.bytes)
    }
}

impl BodyPlace<'_> {
    /// Notes that the request has made progress, and takes this much more memory.
    pub fn grow(&mut self, added_bytes: usize) {
        let (progress_ns, mut table) = (self.bodies.clock.elapsed_ns(), self.bodies.table.lock());
        if let Some(request) = table.remove(self.number) {
            let request = IncompleteRequest { bytes: request.bytes + added_bytes, progress_ns, ..request };
            self.number = table.insert(request, (self.bodies.share_bytes)());
        }
    }
}

impl Drop for BodyPlace<'_> {
    fn drop(&mut self) {
        self.bodies.table.lock().remove(self.number);
    }
}

/// Counts the message of a request that is arriving. A stream takes nothing between its messages, and neither
/// does a message that arrives at once.
pub struct PartialMessage {
    is_stranger: bool,
    counted: Option<CountedMessage>,
}

struct CountedMessage {
    place: BodyPlace<'static>,
    evicted: oneshot::Receiver<()>,
    bytes: usize,
}

impl PartialMessage {
    pub fn new(is_stranger: bool) -> PartialMessage {
        PartialMessage { is_stranger, counted: None }
    }

    /// Counts the `bytes` that have arrived while the request waits for more. Ready once it has to make room.
    pub fn poll_evicted(&mut self, bytes: usize, context: &mut Context<'_>) -> Poll<Error> {
        if bytes == 0 {
            return Poll::Pending;
        }

        let counted = self.counted.get_or_insert_with(|| {
            let (place, evicted) = IncompleteBodies::of(self.is_stranger).add(REQUEST_BYTES + bytes);
            CountedMessage { place, evicted, bytes }
        });
        if bytes > counted.bytes {
            counted.place.grow(bytes - counted.bytes);
            counted.bytes = bytes;
        }

        let _ = ready!(counted.evicted.poll_unpin(context));
        self.counted = None;
        Poll::Ready(evicted())
    }

    /// Notes that the message is complete.
    pub fn complete(&mut self) {
        self.counted = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_requests_make_room_at_the_share_and_others_at_twice_as_much() {
        let mut table = BodyTable::default();
        let mut add = |bytes: usize, at_ms: u64| {
            let (_sender, _) = oneshot::channel();
            table.insert(IncompleteRequest { bytes, progress_ns: at_ms * 1_000_000, _sender }, 100);
            Vec::from_iter(table.requests.values().map(|request| request.bytes))
        };
        assert_eq!(add(60, 0), [60]);
        assert_eq!(add(40, 5_000), [60, 40]);
        assert_eq!(add(70, 5_001), [40, 70]);
        assert_eq!(add(90, 5_002), [40, 70, 90]);
        assert_eq!(add(1, 5_003), [70, 90, 1]);
        assert_eq!(add(500, 5_004), [500]);
    }

    #[test]
    fn progress_moves_a_request_behind_the_others_and_its_end_frees_its_memory() {
        let bodies = IncompleteBodies::new(|| 50);
        let [(mut first, mut of_first), (second, mut of_second)] = [50, 50].map(|bytes| bodies.add(bytes));
        first.grow(1);
        assert_eq!(of_first.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(of_second.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        drop((first, second));
        assert_eq!(bodies.table.lock().bytes, 0);
    }
}

//! Bounds the memory of the requests whose bodies are incomplete. With HTTP/2, the limit on connections
//! hardly bounds their number.
//!
//! Promises: every such request counts, however small. Beyond their share, requests that have stalled for a
//! second are refused. Only at twice the share are others refused too, the slowest first and never the
//! newest. So stalled requests cannot keep others out.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::memory;
use crate::time::Clock;

/// A request that has received nothing for this long has stalled.
const STALL_NS: u64 = 1_000_000_000;

/// The incomplete requests of one kind of callers.
pub struct IncompleteBodies {
    share_bytes: usize,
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
    pub fn new(share_bytes: usize) -> IncompleteBodies {
        IncompleteBodies { share_bytes, clock: Clock::start(), table: Mutex::default() }
    }

    /// Counts a request of this size. The receiver fails once the request has to make room.
    pub fn add(&self, bytes: usize) -> (BodyPlace<'_>, oneshot::Receiver<()>) {
        let (_sender, evicted) = oneshot::channel();
        let request = IncompleteRequest { bytes, progress_ns: self.clock.elapsed_ns(), _sender };
        let number = self.table.lock().insert(request, self.share_bytes);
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
            self.number = table.insert(request, self.bodies.share_bytes);
        }
    }
}

impl Drop for BodyPlace<'_> {
    fn drop(&mut self) {
        self.bodies.table.lock().remove(self.number);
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
        let bodies = IncompleteBodies::new(50);
        let [(mut first, mut of_first), (second, mut of_second)] = [50, 50].map(|bytes| bodies.add(bytes));
        first.grow(1);
        assert_eq!(of_first.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(of_second.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        drop((first, second));
        assert_eq!(bodies.table.lock().bytes, 0);
    }
}

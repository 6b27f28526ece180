//! Bounds the memory of large responses, from their assembly until their clients have read them.
//!
//! All of them share [`Share::Responses`]. While it is used up, work that would produce another large
//! response waits for its turn, and the responses whose clients have stopped reading are dropped. So a client
//! that reads is only slowed down, and one that does not cannot keep the memory. Small responses never wait.
//!
//! Must never leave a [`Reservation`] in a place that only the client's progress can empty, other than a
//! [`ParkingSpot`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;

use crate::limit::{Limit, Permit};
use crate::memory::{self, Share};
use crate::time::Clock;

/// A response of this size is large.
pub const LARGE_BYTES: usize = 64 << 10;

/// A response has stalled if its client has taken nothing for this long.
const STALL_MS: u64 = 3_000;
/// How often stalled responses are searched for while memory is needed.
const SEARCH_INTERVAL_MS: u64 = 100;
const ROOM_INTERVAL: Duration = Duration::from_millis(2);

static RESPONSES: LazyLock<Arc<ResponseMemory>> = LazyLock::new(|| {
    let responses = Arc::new(ResponseMemory {
        bytes: Limit::new(usize::MAX),
        waiters: Limit::new(usize::MAX),
        queue: tokio::sync::Mutex::new(()),
        spots: Mutex::default(),
        next_spot: AtomicU64::new(0),
        searched_ms: AtomicU64::new(0),
        clock: Clock::start(),
    });
    memory::register_part("responses", &responses, |it| it.bytes.used());
    responses
});

struct ResponseMemory {
    bytes: Limit,
    waiters: Limit,
    /// Held by the first waiter.
    queue: tokio::sync::Mutex<()>,
    spots: Mutex<BTreeMap<u64, RegisteredSpot>>,
    next_spot: AtomicU64,
    searched_ms: AtomicU64,
    clock: Clock,
}

/// Has the metrics show this memory even before its first use.
pub fn register_memory() {
    LazyLock::force(&RESPONSES);
}

fn now_ms() -> u64 {
    RESPONSES.clock.elapsed_ns() / 1_000_000
}

fn is_full() -> bool {
    RESPONSES.bytes.used() >= Share::Responses.bytes()
}

/// Whether another large response may be produced without waiting.
pub fn has_room() -> bool {
    RESPONSES.waiters.used() == 0 && !is_full()
}

/// Drops the responses that have stalled, with everything that they hold.
pub fn drop_stalled() {
    drop_stalled_if(|_| true);
}

/// Like [`drop_stalled`], but only for long answers, which hold a spool.
pub fn drop_stalled_long() {
    drop_stalled_if(|spot| spot.is_long);
}

fn drop_stalled_if(is_selected: fn(&RegisteredSpot) -> bool) {
    let now_ms = now_ms();
    let is_due = |searched_ms: u64| (now_ms >= searched_ms + SEARCH_INTERVAL_MS).then_some(now_ms);
    if RESPONSES.searched_ms.fetch_update(Ordering::Relaxed, Ordering::Relaxed, is_due).is_err() {
        return;
    }

    let spots = Vec::from_iter(RESPONSES.spots.lock().values().cloned());
    let responses =
        spots.iter().filter(|spot| is_selected(spot) && spot.parked.drop_if_stalled(now_ms)).count();
    if responses > 0 {
        tracing::warn!(
            responses,
            "dropped responses that their clients do not read, to make room for others"
        );
    }
}

/// Counts some bytes against the share, until it is dropped.
pub struct Reservation {
    _permit: Option<Permit>,
}

impl Reservation {
    /// Counts bytes that exist already.
    pub fn force(bytes: usize) -> Reservation {
        if is_full() {
            drop_stalled();
        }
        Reservation { _permit: RESPONSES.bytes.take(bytes).ok() }
    }

    /// Counts bytes unless all responses would then have more than `bytes_max`.
    pub fn within(bytes: usize, bytes_max: usize) -> Option<Reservation> {
        let permit = RESPONSES.bytes.take_up_to(bytes, bytes_max as u64).ok()?;
        Some(Reservation { _permit: Some(permit) })
    }

    /// Waits until a part of the share is free, in the order of the calls. The caller must keep polling,
    /// whatever its client does.
    pub async fn wait(bytes: usize) -> Reservation {
        if has_room() {
            return Reservation::force(bytes);
        }

        let _waiter = RESPONSES.waiters.take(1);
        let _first = RESPONSES.queue.lock().await;
        while is_full() {
            drop_stalled();
            tokio::time::sleep(ROOM_INTERVAL).await;
        }
        Reservation::force(bytes)
    }
}

#[derive(Clone)]
struct RegisteredSpot {
    is_long: bool,
    parked: Arc<dyn Droppable>,
}

trait Droppable: Send + Sync {
    /// Returns whether it has dropped a response.
    fn drop_if_stalled(&self, now_ms: u64) -> bool;
}

struct ParkedResponse<T> {
    response: T,
    since_ms: u64,
}

impl<T: Send> Droppable for Mutex<Option<ParkedResponse<T>>> {
    fn drop_if_stalled(&self, now_ms: u64) -> bool {
        let stalled = self.lock().take_if(|parked| now_ms >= parked.since_ms + STALL_MS);
        stalled.is_some()
    }
}

/// Keeps a response while it waits for its client, in a place where other tasks can drop it.
pub struct ParkingSpot<T> {
    number: u64,
    parked: Arc<Mutex<Option<ParkedResponse<T>>>>,
}

impl<T: Send + 'static> ParkingSpot<T> {
    /// `is_long`: whether the response is a long answer, which holds more than its present frame.
    pub fn new(is_long: bool) -> ParkingSpot<T> {
        let number = RESPONSES.next_spot.fetch_add(1, Ordering::Relaxed);
        let parked = Arc::new(Mutex::new(None::<ParkedResponse<T>>));
        RESPONSES.spots.lock().insert(number, RegisteredSpot { is_long, parked: parked.clone() });
        ParkingSpot { number, parked }
    }

    pub fn park(&self, response: T) {
        *self.parked.lock() = Some(ParkedResponse { response, since_ms: now_ms() });
    }

    /// Takes the response back; `None` if it has stalled and was dropped.
    pub fn take(&self) -> Option<T> {
        self.parked.lock().take().map(|parked| parked.response)
    }
}

impl<T> Drop for ParkingSpot<T> {
    fn drop(&mut self) {
        RESPONSES.spots.lock().remove(&self.number);
    }
}

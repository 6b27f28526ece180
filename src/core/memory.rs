//! The one budget of memory of a process, and the shares that its caches and queues get.
//!
//! Shares alone cannot bound a process. Running instances, connections, the filters of files and the
//! allocator's spare pages take memory too, and their needs depend on the load. So a node also measures its
//! process. Near the budget it halves the shares, up to three times: caches then evict, and most queues
//! refuse sooner. The budget and the shares follow the limit of a container that is resized.
//!
//! Promises: no share is ever zero, so work goes on. A budget changes the speed of calls and their
//! admission, never a result in the log.
//!
//! # Layout
//! - `parts`: measures each use of memory, for the metrics
//! - `room`: admits work that belongs to no share, such as a compilation
//! - `system`: the limit and the use of this process, as the operating system reports them

mod parts;
mod room;
mod system;

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

pub use self::parts::{measure_parts, register_part};
pub use self::room::{ChildMemory, FileMemory, Shortage, check_room, check_system_room, make_room};

const MIB: usize = 1 << 20;

/// The least budget that an operator can set.
pub const BUDGET_BYTES_MIN: u64 = 256 << 20;
/// The part of a budget that an idle node takes. The shares divide the rest.
const BASE_BYTES: usize = 64 * MIB;
/// Assumed on a system that reports neither its memory nor a limit.
const UNKNOWN_BYTES: usize = 4 << 30;
/// From this percent of the budget on, memory is short. The rest is for the next moments, for the kernel,
/// and for the pages of the program and of compiled modules.
pub const SHORT_PERCENT: usize = 80;
/// How often the shares can be halved.
pub const HALVINGS_MAX: u32 = 3;

static BUDGET: OnceLock<ProcessBudget> = OnceLock::new();
static HALVINGS: AtomicU32 = AtomicU32::new(0);
static CACHES: Mutex<Vec<Weak<dyn Evictable>>> = Mutex::new(Vec::new());

struct ProcessBudget {
    /// The operator's limit.
    wanted_bytes: usize,
    initial_bytes: usize,
    present_bytes: AtomicUsize,
}

impl ProcessBudget {
    fn new(wanted_bytes: usize) -> ProcessBudget {
        let initial_bytes = wanted_bytes.min(system::available_bytes().unwrap_or(UNKNOWN_BYTES));
        ProcessBudget { wanted_bytes, initial_bytes, present_bytes: initial_bytes.into() }
    }

    fn get() -> &'static ProcessBudget {
        BUDGET.get_or_init(|| ProcessBudget::new(usize::MAX))
    }
}

/// The budget of this process: the memory of its computer or container, unless a lower one was set.
pub fn budget_bytes() -> usize {
    ProcessBudget::get().present_bytes.load(Ordering::Relaxed)
}

/// Reads the system's limit again. If that changes the budget, it fits all caches and returns the former
/// budget. A limit that cannot be read changes nothing.
pub fn follow_limit() -> Option<usize> {
    let budget = ProcessBudget::get();
    let present_bytes = budget.wanted_bytes.min(system::available_bytes()?);
    let former_bytes = budget.present_bytes.swap(present_bytes, Ordering::Relaxed);
    if former_bytes == present_bytes {
        return None;
    }

    fit_caches();
    Some(former_bytes)
}

/// The memory that this process and its compilers use, and the most that they can use now: the budget, or
/// less if other programs have taken the computer's memory. `None` if the system does not report it.
pub fn used_and_usable_bytes() -> Option<(usize, usize)> {
    let used_bytes = room::used_bytes()?;
    let obtainable_bytes = system::free_bytes().map_or(usize::MAX, |free_bytes| used_bytes + free_bytes);
    Some((used_bytes, budget_bytes().min(obtainable_bytes)))
}

/// Limits the memory of this process's nodes to `bytes`, instead of that of the computer or its container.
///
/// Call it before anything else of this crate. It returns the budget in force, which is at least 256 MiB,
/// and at most the memory that the process may use. Once the budget has been used, a call changes nothing.
pub fn set_memory_budget(bytes: u64) -> u64 {
    let wanted_bytes = usize::try_from(bytes.max(BUDGET_BYTES_MIN)).unwrap_or(usize::MAX);
    BUDGET.get_or_init(|| ProcessBudget::new(wanted_bytes));
    budget_bytes() as u64
}

/// A use of memory. All are allocated on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The cache for blocks with the rows of guests, and for those with the host's rows.
    Blocks,
    HostBlocks,
    /// The cache for single rows.
    Rows,
    /// The cache for the answers of queries.
    Answers,
    /// The cache for the files of sites.
    Sites,
    /// The keys that have changed since an upgrade.
    UndoIndexes,
    /// The rows and the log entries that are not in table files yet.
    StateBuffers,
    LogBuffers,
    /// The instances that wait for a query, and those that wait for a batch.
    IdleInstances,
    PreparedInstances,
    /// The instances that read rows ahead of the applier.
    Prefetching,
    /// The default of `limits.watch_queue_bytes_max`. Live queries get six times as much.
    WatchQueues,
    /// The incomplete requests of strangers, and again those of trusted callers.
    Bodies,
    /// The commands that wait for their commit.
    WaitingCommands,
    /// The committed entries that one replica has not applied.
    Backlog,
    UnsentAnswers,
    /// The large responses of gRPC and of etcd's API, from their assembly until their clients have read them.
    Responses,
    /// Each of several small records, such as the recent batches and the lines of guests.
    Records,
}

impl Share {
    /// Its percent of the budget, its least size, and the size beyond which it would gain nothing.
    ///
    /// The percents add up to more than 100, since no load fills all caches and all queues at once.
    const fn terms(self) -> (usize, usize, usize) {
        match self {
            Share::Blocks => (24, 16 * MIB, usize::MAX),
            Share::HostBlocks => (4, 8 * MIB, usize::MAX),
            Share::Rows => (8, 8 * MIB, usize::MAX),
            Share::Answers => (4, 4 * MIB, usize::MAX),
            Share::Sites => (4, 8 * MIB, usize::MAX),
            Share::UndoIndexes => (4, 4 * MIB, usize::MAX),
            Share::StateBuffers => (7, 8 * MIB, 256 * MIB),
            Share::LogBuffers => (6, 8 * MIB, 64 * MIB),
            Share::IdleInstances => (6, 4 * MIB, usize::MAX),
            Share::PreparedInstances => (6, 8 * MIB, 768 * MIB),
            Share::Prefetching => (8, 16 * MIB, 512 * MIB),
            Share::WatchQueues => (2, 4 * MIB, 64 * MIB),
            Share::Bodies => (6, 8 * MIB, 256 * MIB),
            Share::WaitingCommands => (8, 16 * MIB, 256 * MIB),
            Share::Backlog => (6, 16 * MIB, 256 * MIB),
            Share::UnsentAnswers => (4, 8 * MIB, 128 * MIB),
            Share::Responses => (8, 16 * MIB, usize::MAX),
            Share::Records => (2, 4 * MIB, 64 * MIB),
        }
    }

    /// Its size in a budget.
    pub fn of(self, budget_bytes: usize) -> usize {
        let (percent, bytes_min, bytes_max) = self.terms();
        (budget_bytes.saturating_sub(BASE_BYTES) / 100 * percent).clamp(bytes_min, bytes_max)
    }

    /// Its size at the start of this process.
    pub fn planned_bytes(self) -> usize {
        self.of(ProcessBudget::get().initial_bytes)
    }

    /// Its size in the present budget, unless memory is short.
    pub fn full_bytes(self) -> usize {
        self.of(budget_bytes())
    }

    /// Scales a limit that was set at the start as this share has changed since.
    pub fn scaled(self, bytes: usize) -> usize {
        if budget_bytes() == ProcessBudget::get().initial_bytes {
            return bytes;
        }
        let scaled = bytes as u128 * self.full_bytes() as u128 / self.planned_bytes() as u128;
        usize::try_from(scaled).unwrap_or(usize::MAX)
    }

    /// Its size now, which is less while memory is short.
    pub fn bytes(self) -> usize {
        reduced(self.full_bytes())
    }
}

/// The part of a limit on memory that applies now.
pub fn reduced(bytes: usize) -> usize {
    bytes >> halvings()
}

/// How often the shares are halved now.
pub fn halvings() -> u32 {
    HALVINGS.load(Ordering::Relaxed)
}

/// Whether memory is still short although the shares can shrink no further.
pub fn is_exhausted() -> bool {
    let is_short =
        |(used_bytes, usable_bytes): (usize, usize)| used_bytes >= usable_bytes / 100 * SHORT_PERCENT;
    halvings() == HALVINGS_MAX && used_and_usable_bytes().is_some_and(is_short)
}

/// A holder of memory that can give some back.
pub trait Evictable: Send + Sync {
    /// Takes on the present size of its share, and frees the excess.
    fn fit(&self);
}

/// Has a cache follow the shares, for as long as it lives.
pub fn register<T: Evictable + 'static>(cache: &Arc<T>) {
    let mut caches = CACHES.lock();
    caches.retain(|cache| cache.strong_count() > 0);
    caches.push(Arc::<T>::downgrade(cache));
}

/// Changes the shares, and fits all caches to them.
pub fn set_halvings(halvings: u32) {
    HALVINGS.store(halvings.min(HALVINGS_MAX), Ordering::Relaxed);
    fit_caches();
}

/// The cache that was registered first comes last, so that an allocator can return the memory of the others.
fn fit_caches() {
    let caches = CACHES.lock().clone();
    caches.iter().rev().filter_map(Weak::upgrade).for_each(|cache| cache.fit());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_follow_the_budget_and_leave_half_of_it() {
        let caches = [Share::Blocks, Share::HostBlocks, Share::Rows, Share::Answers, Share::Sites];
        for budget_bytes in [256 * MIB, 512 * MIB, 24 << 30, 1 << 40] {
            let percent = caches.map(|it| it.of(budget_bytes)).iter().sum::<usize>() / (budget_bytes / 100);
            assert!((30..50).contains(&percent), "{percent} % of {budget_bytes}");
        }
    }

    #[test]
    fn queues_stop_growing_and_never_vanish() {
        assert_eq!([0, 24 << 30, 1 << 40].map(|budget| Share::Bodies.of(budget) / MIB), [8, 256, 256]);
    }
}

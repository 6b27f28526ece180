//! Admits work that belongs to no share and can be refused, such as the upload or the compilation of a
//! module. It gets the memory that the rest of the process leaves, after the caches have shrunk.
//!
//! A child process counts like the node's own memory. Kubernetes ends all processes of a container together
//! when one of them exceeds the limit, so the kernel's choice of a victim protects nothing.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{HALVINGS_MAX, MIB, budget_bytes, set_halvings, system};

/// Such work may fill the budget up to this percent. The rest is for its growth until the next check.
const FULL_PERCENT: usize = 90;

static CHILDREN_BYTES: AtomicUsize = AtomicUsize::new(0);
static MEMORY_FILES_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(super) fn children_bytes() -> usize {
    CHILDREN_BYTES.load(Ordering::Relaxed)
}

/// The memory of this process, its files in memory, and its children.
pub(super) fn used_bytes() -> Option<usize> {
    Some(system::used_bytes("self")? + MEMORY_FILES_BYTES.load(Ordering::Relaxed) + children_bytes())
}

/// The budget has no room for some work.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    used_bytes: usize,
    budget_bytes: usize,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB of memory would be in use, and the limit is {FULL_PERCENT} % of the budget of {} MiB: \
             give the node more memory, raise `--memory` if that is set, or make the module smaller",
            self.used_bytes.div_ceil(MIB),
            self.budget_bytes / MIB
        )
    }
}

/// Fails unless `bytes` more fit into the budget now. It never fails if the system does not report the use.
pub fn check_room(bytes: usize) -> Result<(), Shortage> {
    check_within(budget_bytes(), bytes)
}

/// Fails if the computer or container is nearly full, whatever lower budget the operator has set.
pub fn check_system_room() -> Result<(), Shortage> {
    check_within(system::available_bytes().unwrap_or_else(budget_bytes), 0)
}

fn check_within(budget_bytes: usize, bytes: usize) -> Result<(), Shortage> {
    match used_bytes().map(|used_bytes| used_bytes.saturating_add(bytes)) {
        Some(used_bytes) if used_bytes > budget_bytes / 100 * FULL_PERCENT => {
            Err(Shortage { used_bytes, budget_bytes })
        }
        _ => Ok(()),
    }
}

/// Like [`check_room`], but shrinks the caches before it fails. Blocks.
pub fn make_room(bytes: usize) -> Result<(), Shortage> {
    check_room(bytes).or_else(|_| {
        set_halvings(HALVINGS_MAX);
        check_room(bytes)
    })
}

/// Counts a child process against the budget, until it is dropped.
pub struct ChildMemory {
    process: String,
    bytes: usize,
}

impl ChildMemory {
    pub fn new(process: u32) -> ChildMemory {
        ChildMemory { process: process.to_string(), bytes: 0 }
    }

    /// Updates the child's figure, and returns it.
    pub fn measure(&mut self) -> usize {
        let bytes = system::used_bytes(&self.process).unwrap_or(self.bytes);
        // One step, so that no reader sees both figures or neither. The sum wraps if the child has shrunk.
        CHILDREN_BYTES.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        self.bytes = bytes;
        bytes
    }
}

impl Drop for ChildMemory {
    fn drop(&mut self) {
        CHILDREN_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Counts a file in memory against the budget, until it is dropped. The kernel lists its pages as those of
/// any file, but cannot drop them.
#[derive(Default)]
pub struct FileMemory(usize);

impl FileMemory {
    pub fn set(&mut self, bytes: usize) {
        let former = std::mem::replace(&mut self.0, bytes);
        MEMORY_FILES_BYTES.fetch_add(bytes.wrapping_sub(former), Ordering::Relaxed);
    }
}

impl Drop for FileMemory {
    fn drop(&mut self) {
        self.set(0);
    }
}

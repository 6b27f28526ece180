//! Finds out whether a function changes any memory besides its own stack and blocks.

use std::arch::wasm32::{memory_grow, memory_size};
use std::cell::Cell;
use std::hint::black_box;
use std::ptr;

use super::{GlobalAlloc, Heap, Layout, System};

const PAGE_BYTES: usize = 64 << 10;

/// The heap for a watched function that outgrows the buffer. Its pages cost nothing until they are used.
type ScratchHeap = Heap<System, { 16 << 20 }>;

#[global_allocator]
static HEAP: Heap<Overflow> = Heap::new(Overflow { is_watched: Cell::new(false), scratch: Cell::new(None) });

/// Keeps a watched function away from the standard allocator, whose own statics would count as a change.
struct Overflow {
    is_watched: Cell<bool>,
    scratch: Cell<Option<&'static ScratchHeap>>,
}

impl Overflow {
    /// The allocator that can free any block so far.
    fn current(&self) -> &dyn GlobalAlloc {
        self.scratch.get().map_or(&System, |scratch| scratch)
    }

    #[cold]
    fn add_scratch(&self) {
        let page = memory_grow::<0>(size_of::<ScratchHeap>().div_ceil(PAGE_BYTES));
        if page != usize::MAX {
            // SAFETY: the new pages have no other owner, are never freed, and their zeros are an empty heap.
            self.scratch.set(Some(unsafe { &*ptr::with_exposed_provenance(page * PAGE_BYTES) }));
        }
    }
}

// SAFETY: the scratch heap passes the blocks outside its buffer to the standard allocator, also earlier ones.
unsafe impl GlobalAlloc for Overflow {
    // SAFETY: the caller passes a size above zero.
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if self.is_watched.get() && self.scratch.get().is_none() {
            self.add_scratch();
        }
        // SAFETY: the caller's promises are passed on.
        unsafe { self.current().alloc(layout) }
    }

    // SAFETY: the caller passes a live block of this allocator, with its layout.
    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promises are passed on.
        unsafe { self.current().dealloc(block, layout) }
    }

    // SAFETY: as for `dealloc`; the caller also passes a size that makes a valid layout.
    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe { self.current().realloc(block, layout, size) }
    }
}

/// Runs a function. Returns its result, and whether it may have changed a static, an earlier block or a
/// caller's variable.
#[inline(never)]
pub(crate) fn watch_memory(run: &dyn Fn() -> bool) -> (bool, bool) {
    let (marker, run) = (0u64, black_box(run));
    let (stack, start) = (black_box(&raw const marker).addr(), HEAP.start().addr());
    // New blocks must not share a word with earlier ones.
    let used_bytes = HEAP.used_bytes.get().next_multiple_of(8);
    HEAP.used_bytes.set(used_bytes);
    // A block in later pages can only be reached through a change in these.
    let (heap_end, end) = (start + size_of_val(&HEAP), memory_size::<0>() * PAGE_BYTES);
    let hash_all = move || hash(hash(0, stack..start + used_bytes), heap_end..end);
    HEAP.overflow.is_watched.set(true);
    let before = hash_all();
    let result = run();
    HEAP.overflow.is_watched.set(false);
    // The stack comes first in memory, unless a linker's flag has moved it.
    (result, stack > start || hash_all() != before)
}

#[inline(never)]
fn hash(mut hash: u64, addresses: std::ops::Range<usize>) -> u64 {
    for address in addresses.step_by(8) {
        // SAFETY: all of a WebAssembly memory is readable and initialized, and the address is aligned.
        let word = unsafe { ptr::with_exposed_provenance::<u64>(address).read_volatile() };
        hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }
    hash
}

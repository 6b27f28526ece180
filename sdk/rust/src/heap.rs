//! An allocator that serves ordinary calls from a static buffer.
//!
//! The first allocation of the standard allocator grows the memory. The host cannot rewind such an instance,
//! and a fresh one for each call costs more than a small command itself.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::{Cell, UnsafeCell};

const BUFFER_BYTES: usize = 1 << 20;

/// Takes blocks from the buffer one after the other, and starts again when all are freed. Blocks that do not
/// fit come from the allocator `A`.
#[repr(C, align(8))]
struct Heap<A> {
    buffer: UnsafeCell<[u8; BUFFER_BYTES]>,
    /// The end of the last block in the buffer.
    used_bytes: Cell<usize>,
    /// The number of blocks in the buffer that are not freed.
    blocks: Cell<usize>,
    overflow: A,
}

// SAFETY: without atomics, WebAssembly has only one thread.
#[cfg(all(target_family = "wasm", not(target_feature = "atomics")))]
unsafe impl<A> Sync for Heap<A> {}

#[cfg(all(target_family = "wasm", not(target_feature = "atomics")))]
#[global_allocator]
static HEAP: Heap<System> = Heap::new(System);

impl<A> Heap<A> {
    #[cfg(all(target_family = "wasm", not(target_feature = "atomics")))]
    const fn new(overflow: A) -> Self {
        Heap {
            buffer: UnsafeCell::new([0; BUFFER_BYTES]),
            used_bytes: Cell::new(0),
            blocks: Cell::new(0),
            overflow,
        }
    }

    fn start(&self) -> *mut u8 {
        self.buffer.get().cast()
    }

    /// The position of a block in the buffer; `None` for a block of the other allocator.
    fn offset_of(&self, block: *mut u8) -> Option<usize> {
        Some(block.addr().wrapping_sub(self.start().addr())).filter(|&offset| offset < BUFFER_BYTES)
    }

    /// Takes a block from the buffer, if it fits.
    fn take(&self, layout: Layout) -> Option<*mut u8> {
        let start = self.start().addr();
        // An alignment is a power of two.
        let used_bytes = self.used_bytes.get();
        let offset = used_bytes + ((start + used_bytes).wrapping_neg() & (layout.align() - 1));
        self.used_bytes.set(offset.checked_add(layout.size()).filter(|&end| end <= BUFFER_BYTES)?);
        self.blocks.set(self.blocks.get() + 1);
        Some(self.start().wrapping_add(offset))
    }
}

// SAFETY: blocks in the buffer are aligned, and lie below `used_bytes`, above which the next one begins. No
// block is empty, so its address tells which allocator it came from.
unsafe impl<A: GlobalAlloc> GlobalAlloc for Heap<A> {
    // SAFETY: the caller passes a size above zero.
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        self.take(layout).unwrap_or_else(|| unsafe { self.overflow.alloc(layout) })
    }

    // SAFETY: the caller passes a live block of this allocator, with its layout.
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let Some(offset) = self.offset_of(block) else {
            // SAFETY: a block outside the buffer came from the other allocator.
            return unsafe { self.overflow.dealloc(block, layout) };
        };
        self.blocks.set(self.blocks.get() - 1);
        if self.blocks.get() == 0 {
            self.used_bytes.set(0);
        } else if offset + layout.size() == self.used_bytes.get() {
            self.used_bytes.set(offset);
        }
    }

    // SAFETY: as for `dealloc`; the caller also passes a size that makes a valid layout.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let Some(offset) = self.offset_of(block) else {
            // SAFETY: a block outside the buffer came from the other allocator.
            return unsafe { self.overflow.realloc(block, layout, size) };
        };
        // The last block can change its size in place. The bindings shrink every answer to its length.
        if offset + layout.size() == self.used_bytes.get() && size <= BUFFER_BYTES - offset {
            self.used_bytes.set(offset + size);
            return block;
        }
        if size <= layout.size() {
            return block;
        }
        // SAFETY: both blocks are live during the copy, do not overlap, and have the copied bytes.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_and_keep_their_bytes_and_the_buffer_is_used_again() {
        for seed in 1..=50_u64 {
            // SAFETY: a new heap has only zeros. It would not fit on the stack.
            let heap = unsafe { Box::<Heap<System>>::new_zeroed().assume_init() };
            let (mut state, mut live) = (seed, Vec::new());
            let mut below = |bound: usize| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as usize % bound
            };
            let holds = |block: *mut u8, bytes: usize, mark: u8| {
                // SAFETY: only live blocks are read, as far as they were written.
                unsafe { std::slice::from_raw_parts(block, bytes) }.iter().all(|&byte| byte == mark)
            };
            for mark in 0..=u8::MAX {
                let size = 1 + below(BUFFER_BYTES / 10);
                let (block, layout) = if live.is_empty() || below(2) == 0 {
                    let layout = Layout::from_size_align(size, 1 << below(8)).unwrap();
                    // SAFETY: the size is above zero.
                    (unsafe { heap.alloc(layout) }, layout)
                } else {
                    let (block, old, old_mark): (_, Layout, _) = live.swap_remove(below(live.len()));
                    assert!(holds(block, old.size(), old_mark), "seed {seed}");
                    if below(4) > 0 {
                        // SAFETY: the block is live, and has this layout.
                        unsafe { heap.dealloc(block, old) };
                        continue;
                    }
                    // SAFETY: the block is live, and has this layout.
                    let block = unsafe { heap.realloc(block, old, size) };
                    assert!(holds(block, size.min(old.size()), old_mark), "seed {seed}");
                    (block, Layout::from_size_align(size, old.align()).unwrap())
                };
                assert!(block.addr().is_multiple_of(layout.align()), "seed {seed}");
                // SAFETY: the block has this size.
                unsafe { block.write_bytes(mark, size) };
                live.push((block, layout, mark));
            }
            // SAFETY: the block is live, and has this layout.
            live.into_iter().for_each(|(block, layout, _)| unsafe { heap.dealloc(block, layout) });
            assert_eq!(heap.take(Layout::new::<[u8; BUFFER_BYTES]>()), Some(heap.start()), "seed {seed}");
        }
    }
}

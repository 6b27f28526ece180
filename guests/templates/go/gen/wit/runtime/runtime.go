// Package runtime gives the host memory to put a call's arguments into.
package runtime

import (
	"runtime"
	"unsafe"
)

// arguments keeps what the host was given, until the call has taken it over.
var arguments runtime.Pinner

// early is the memory for allocations before the runtime has started. Only the published adapter for WASI makes them:
// 64 KiB each for its stack and its state. Go's heap covers all memory after the data, so the adapter must not grow it.
var early struct {
	words [2 << 16 / 8]uint64
	used  uintptr
}

// block has the memory for the host's small allocations after UseBlocks. A full one stays alive as an argument.
var block struct {
	words *[1024]uint64
	used  uintptr
}

// smallBytesMax is the largest allocation that comes from a block.
var smallBytesMax uintptr

// UseBlocks makes small allocations much faster. It does not suit a resident machine, whose state could keep a whole block
// alive for each value.
func UseBlocks() {
	block.words, smallBytesMax = new([len(block.words)]uint64), 1024
}

// started is set when the runtime can allocate.
var started bool

func init() {
	started = true
}

// Allocate gives memory that stays where it is until the pinner lets go: aligned to 8 bytes, which is the most that
// the contract's types ask for.
func Allocate(pinner *runtime.Pinner, size, align uintptr) unsafe.Pointer {
	if size == 0 {
		return nil
	}
	if align > 8 {
		panic("no type of the contract is aligned to more than 8 bytes")
	}
	memory := unsafe.Pointer(unsafe.SliceData(make([]uint64, (size+7)/8)))
	pinner.Pin(memory)
	return memory
}

// Unpin lets go of what the host was given: the call has its arguments.
func Unpin() {
	arguments.Unpin()
}

// realloc is how the host asks for memory. Nothing is ever made larger: the host knows its sizes.
//
//go:wasmexport cabi_realloc
func realloc(old unsafe.Pointer, oldSize, align, size uintptr) unsafe.Pointer {
	if old != nil || oldSize != 0 {
		panic("the host does not resize what it was given")
	}
	if !started {
		begin := early.used
		early.used += (size + 7) / 8
		return unsafe.Pointer(unsafe.SliceData(early.words[begin:early.used]))
	}
	words, isSmall := (size+7)/8, 0 < size && size <= smallBytesMax
	if !isSmall || block.used+words > uintptr(len(block.words)) {
		// An allocation can start the garbage collector, which reads the clock, and calling the host from here would trap.
		pauseClock(true)
		defer pauseClock(false)
		if !isSmall {
			return Allocate(&arguments, size, align)
		}
		arguments.Pin(block.words)
		block.words, block.used = new([len(block.words)]uint64), 0
	}
	block.used += words
	return unsafe.Pointer(&block.words[block.used-words])
}

//go:wasmimport wasi_snapshot_preview1 adapter_monotonic_clock_set_paused
func pauseClock(paused bool)

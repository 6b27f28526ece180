package statehouse_machine_store

// These functions call the host without the allocations and pins of the generated bindings. Go does not move objects on
// the heap, where all bytes are that pass through the interface guest.Host.

import (
	"runtime"
	"unsafe"

	"statehouse.invalid/sdk/guest"
)

// list is a list in the host's layout. The package wit/runtime keeps its memory alive.
type list struct{ address, length uint32 }

func (l list) data() unsafe.Pointer { return unsafe.Pointer(uintptr(l.address)) }
func (l list) bytes() []byte        { return unsafe.Slice((*byte)(l.data()), l.length) }

// result is not on the stack, which can move while the host allocates. It is read before another goroutine can run.
var result struct {
	isSome bool
	list   list
}

func address(data []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(data))) }

// Direct has the store's part of guest.Host. Use it only through that interface.
type Direct struct{}

func (*Direct) Get(key []byte) ([]byte, bool) {
	wasm_import_get(address(key), uint32(len(key)), uintptr(unsafe.Pointer(&result)))
	found := result
	if runtime.KeepAlive(key); !found.isSome {
		return nil, false
	}
	return found.list.bytes(), true
}

func (*Direct) Set(key, value []byte) {
	wasm_import_set(address(key), uint32(len(key)), address(value), uint32(len(value)))
	runtime.KeepAlive(key)
	runtime.KeepAlive(value)
}

func (*Direct) Delete(key []byte) {
	wasm_import_delete(address(key), uint32(len(key)))
	runtime.KeepAlive(key)
}

func (*Direct) Scan(start, end []byte, limit uint32, backward bool) []guest.Pair {
	var direction int32
	if backward {
		direction = 1
	}
	wasm_import_scan(address(start), uint32(len(start)), 1, address(end), uint32(len(end)), int32(limit), direction,
		uintptr(unsafe.Pointer(&result.list)))
	found := result.list
	runtime.KeepAlive(start)
	runtime.KeepAlive(end)
	pairs := make([]guest.Pair, found.length)
	for at, pair := range unsafe.Slice((*[2]list)(found.data()), found.length) {
		pairs[at] = guest.Pair{Key: pair[0].bytes(), Value: pair[1].bytes()}
	}
	return pairs
}

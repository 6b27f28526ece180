package statehouse_machine_events

import (
	"runtime"
	"unsafe"
)

// EmitDirectly emits a put without pinning its bytes, which must be on the heap.
func EmitDirectly(key, value []byte) {
	wasm_import_emit(int32(Kind_Put), uintptr(unsafe.Pointer(unsafe.SliceData(key))), uint32(len(key)),
		uintptr(unsafe.Pointer(unsafe.SliceData(value))), uint32(len(value)))
	runtime.KeepAlive(key)
	runtime.KeepAlive(value)
}

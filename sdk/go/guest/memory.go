package guest

// This file saves allocations, which are slow in WebAssembly, and prepares the memory from which instances start.

import (
	"reflect"
	"runtime"
)

const (
	blockBytes         = 8 << 10
	variableBlockBytes = 1 << 10
	// bufferBytesMin is the least room of a buffer.
	bufferBytesMin = 256
)

// spare is the unused rest of a block. Only components use it, because tests can have several threads.
var spare []byte

// takeBuffer returns an empty buffer to append to. No byte is ever handed out twice.
func takeBuffer() (buffer []byte) {
	if runtime.GOARCH != "wasm" {
		return nil
	}
	if buffer, spare = spare, nil; cap(buffer) < bufferBytesMin {
		return make([]byte, 0, blockBytes)
	}
	return buffer
}

// keep returns the filled part of a buffer, and leaves the rest for the next one.
func keep(buffer []byte) []byte {
	if runtime.GOARCH == "wasm" && cap(buffer) <= blockBytes {
		spare = buffer[len(buffer):]
	}
	return buffer[:len(buffer):len(buffer)]
}

// takeVariable returns a new variable. In a component, it comes from the unused rest of a block.
func takeVariable[V any](spare *[]V) *V {
	if runtime.GOARCH != "wasm" {
		return new(V)
	}
	if len(*spare) == 0 {
		*spare = make([]V, 1+variableBlockBytes/(1+reflect.TypeFor[V]().Size()))
	}
	variable := &(*spare)[0]
	*spare = (*spare)[1:]
	return variable
}

// prepareQuery comes from `statehouse module build`, at the time 0. The build then saves the memory in the component.
const prepareQuery = `{"$prepare":{}}`

// prepareInstance does the work that every instance would otherwise repeat. The declarations are valid.
func prepareInstance() {
	must(Describe())
	for _, f := range machine.functions {
		f.idle.Store(f.newFrame())
		// This fills the cache of layouts that a call by reflection needs.
		reflect.MakeFunc(f.handler.Type(), nil)
		if f.access != nil {
			reflect.MakeFunc(f.access.handler.Type(), nil)
		}
	}
	// The heap gets room for a usual batch, and no collection is due or under way.
	spare = make([]byte, 512<<10)
	spare = nil
	runtime.GC()
	// The allocator gets a span for each small size.
	for words := 1; words <= 64; words++ {
		allocated = make([]*int, words)
		allocated = make([]int, words)
	}
	growStack(len(machine.functions))
}

// allocated makes values escape to the heap.
var allocated any

//go:noinline
func growStack(at int) byte {
	var frame [20 << 10]byte
	return frame[at%len(frame)]
}

//go:build statehouse

package runtime

import (
	randv1 "math/rand"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	_ "unsafe" // for go:linkname
)

// Go seeds the functions of math/rand and math/rand/v2 once, when the program starts: all instances of a machine would
// draw the same numbers, and a replica that restores a snapshot others than the rest. This generator takes their place.
// It is seeded when a call first draws from it, with the host's random bytes, which are made for each input and the same
// on every replica.
//
// `statehouse module build` sets the tag for this file, and the linker flag that allows it. Without them crypto/rand is
// random, and these functions repeat.
type generator struct {
	*rand.ChaCha8
	seeded bool
}

func (g *generator) Uint64() uint64 {
	if !g.seeded {
		var seed [32]byte
		if err := syscall.RandomGet(seed[:]); err != nil {
			panic(err)
		}
		g.ChaCha8.Seed(seed)
		g.seeded = true
	}
	return g.ChaCha8.Uint64()
}

func (g *generator) Int63() int64 { return int64(g.Uint64() >> 1) }

// Seed does nothing, like that of math/rand since Go 1.24.
func (g *generator) Seed(int64) {}

//go:linkname global math/rand/v2.globalRand
var global *rand.Rand

//go:linkname globalV1 math/rand.globalRandGenerator
var globalV1 atomic.Pointer[randv1.Rand]

func init() {
	g := &generator{ChaCha8: rand.NewChaCha8([32]byte{})}
	global = rand.New(g)
	globalV1.Store(randv1.New(g))
	beginCall = func() { g.seeded = false }
}

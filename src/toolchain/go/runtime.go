// Adapts Go's runtime to machines. `statehouse module build` adds this file to the package runtime.
//
// The result of a call must depend only on its input and the machine's state, and never on the earlier calls
// into the same instance, which differ between replicas.

package runtime

import (
	"internal/chacha8rand"
	"internal/stringslite"
	"unsafe"
)

// machineAllowed lists the packages that go.mod exempts from the checks, separated by commas. The linker sets it.
var machineAllowed string

// machineSaved has the registers g and SP in a memory that the build has saved. No others hold a value between calls.
var machineSaved [2]uintptr

// machine is the state of the current call.
var machine struct {
	// caller is the goroutine of the calls. It is nil while packages are initialized.
	caller guintptr
	// ending is set while the caller waits for the other goroutines to stop.
	ending bool
	// time is the log's clock in nanoseconds. It is read once for each call, because the garbage collector also
	// asks for the time while the host allocates memory, when a component must not call the host.
	time timestamp
	// lacksTime is set while time is that of an earlier call.
	lacksTime bool
	// choices is the state of machineChoice.
	choices uint64
	// random is the generator of math/rand, valid if seeded is set.
	random chacha8rand.State
	seeded bool
}

// MachineBegin runs at the start of each exported function.
func MachineBegin() {
	MachineBeginQuery(1)
}

// MachineBeginQuery is the same for a query. With the revision 0, the host reuses the answer unless the query reads
// the clock, so that waits until the program needs the time.
func MachineBeginQuery(revision int64) {
	machine.lacksTime = true
	if revision != 0 {
		machineNeedsTime()
	}
	machine.caller.set(getg())
	machine.seeded = false
}

// machineNeedsTime reads the clock, unless the call has done so.
func machineNeedsTime() {
	if !machine.lacksTime {
		return
	}
	if clock_time_get(clockRealtime, 0, &machine.time) != 0 {
		throw("clock_time_get failed")
	}
	machine.lacksTime = false
	machine.choices = machine.time
}

// MachineEnd runs at the end of each exported function. It ends the program if a goroutine or a timer could
// continue in a later call.
func MachineEnd() {
	if getg()._panic != nil || (NumGoroutine() == 1 && !machinePendingFunc().valid()) {
		return
	}
	machine.ending = true
	gopark(nil, nil, waitReasonZero, traceBlockGeneric, 1)
	for _, gp := range allgs {
		if gp == getg() || readgstatus(gp) == _Gdead || isSystemGoroutine(gp, false) {
			continue
		}
		if creator := findfunc(gp.gopc); !machineAllows(creator) {
			print("the goroutine started at ")
			machinePrintLine(gp.gopc)
			print(" outlives the input, and no snapshot would have it: let it end before the answer")
			machineFail(creator)
		}
	}
	if f := machinePendingFunc(); f.valid() {
		print("time.AfterFunc would call ", funcname(f), " after the input has ended: stop the timer, or use a lease")
		machineFail(f)
	}
}

// machinePendingFunc finds a function that time.AfterFunc is going to call. Those of contexts only release them.
func machinePendingFunc() funcInfo {
	for _, entry := range getg().m.p.ptr().timers.heap {
		if callback, ok := entry.timer.arg.(func()); ok && entry.timer.state&timerZombie == 0 {
			f := findfunc((*(**funcval)(unsafe.Pointer(&callback))).fn)
			if funcpkgpath(f) != "context" && !machineAllows(f) {
				return f
			}
		}
	}
	return funcInfo{}
}

// machineIdle runs when no goroutine can. It resumes MachineEnd. Any other wait would never end.
//
//go:yeswritebarrierrec
func machineIdle() *g {
	if machine.ending {
		machine.ending = false
		return machine.caller.ptr()
	}
	print("the machine waits")
	var stack [32]uintptr
	for _, pc := range stack[:gcallers(allgs[0], 0, stack[:])] {
		if file, _ := funcline(findfunc(pc), pc-1); !machineIsWaitingCode(file) {
			print(" at ")
			machinePrintLine(pc)
			break
		}
	}
	print(" for time.Sleep, a timer or a blocked goroutine, but the clock stands still during an input: ")
	print("use a lease as a timer\n")
	exit(2)
	return nil
}

// machineIsWaitingCode reports whether a file belongs to the standard library's means of waiting.
func machineIsWaitingCode(file string) bool {
	for _, folder := range [...]string{"runtime/", "internal/", "sync/", "time/"} {
		if stringslite.HasPrefix(file, folder) {
			return true
		}
	}
	return false
}

// MachineNeedsInput ends the program if packages are being initialized: every instance would get the year 1970
// and the same random bytes. The action completes a sentence about the package.
func MachineNeedsInput(action string) {
	if machine.caller != 0 {
		return
	}
	var stack [128]uintptr
	var outermost uintptr
	for _, pc := range stack[:callers(1, stack[:])] {
		switch funcpkgpath(findfunc(pc)) {
		case "runtime":
		case "log", "log/slog":
			// The host discards the lines that are printed this early.
			return
		default:
			outermost = pc
		}
	}
	if f := findfunc(outermost); !machineAllows(f) {
		print("the package ", funcpkgpath(f), " ", action, " while it is initialized (")
		machinePrintLine(outermost)
		print("), and would get the same result every time: do that in a command")
		machineFail(f)
	}
}

// machineAllows reports whether go.mod exempts the package of a function.
func machineAllows(f funcInfo) bool {
	for rest := machineAllowed; rest != ""; {
		var allowed string
		allowed, rest, _ = stringslite.Cut(rest, ",")
		if allowed == funcpkgpath(f) {
			return true
		}
	}
	return false
}

// machineFail completes a message with the way to exempt a function's package, and ends the program.
func machineFail(f funcInfo) {
	print(", or, if no result depends on it, add `// statehouse:allow ", funcpkgpath(f), "` to go.mod\n")
	exit(2)
}

// machinePrintLine prints the file and the line of the call that returns to pc.
func machinePrintLine(pc uintptr) {
	file, line := funcline(findfunc(pc), pc-1)
	print(file, ":", line)
}

// machineTime is the time in nanoseconds. The runtime takes 0 for a broken clock.
func machineTime() int64 {
	return max(int64(machine.time), 1)
}

// machineRand is the source of math/rand and math/rand/v2. Each call seeds it with the host's bytes at first use.
//
//go:linkname machineRand
func machineRand() uint64 {
	if !machine.seeded || machine.caller == 0 {
		MachineNeedsInput("draws random numbers")
		var seed [32]byte
		if readRandom(seed[:]) != len(seed) {
			throw("random_get failed")
		}
		machine.random.Init(seed)
		machine.seeded = true
	}
	for {
		if number, ok := machine.random.Next(); ok {
			return number
		}
		machine.random.Refill()
	}
}

// machineChoice makes the arbitrary choices of select and hash/maphash, by SplitMix64. It leaves the host's random
// bytes alone, so that a library that fills a cache does not change the numbers that the machine draws.
//
//go:linkname machineChoice
func machineChoice() uint64 {
	machineNeedsTime()
	machine.choices += 0x9e3779b97f4a7c15
	mixed := machine.choices
	mixed = (mixed ^ mixed>>30) * 0xbf58476d1ce4e5b9
	mixed = (mixed ^ mixed>>27) * 0x94d049bb133111eb
	return mixed ^ mixed>>31
}

// machineCrashBytesLeft keeps a crash's output within the last 2 KiB, which the host reports. It leaves room for the
// message of a fatal error, which is printed before the crash begins.
var machineCrashBytesLeft = 1850

// machineRoom returns how many of these bytes to print, so that a crash's stack does not displace its message.
func machineRoom(count int) int {
	if gp := getg(); gp != nil && gp.m.dying > 0 {
		count = min(count, machineCrashBytesLeft)
		machineCrashBytesLeft -= count
	}
	return count
}

package guesttest

// This file finds mistakes in the machine's source, and state that it keeps in global variables.

import (
	"fmt"
	"hash/fnv"
	"maps"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/lint"
	"statehouse.invalid/sdk/wit"
)

// checkSource checks the test's package, and those that define the machine's functions.
func (h *Host) checkSource() {
	h.t.Helper()
	own, err := filepath.Abs(".")
	if err != nil {
		h.t.Fatalf("cannot find the machine's source: %v", err)
	}
	testFiles := map[string][]string{own: nil}
	for _, entry := range guest.EntryPoints() {
		// With -trimpath, and for a method value, the path is not that of a file.
		if file, _ := runtime.FuncForPC(entry).FileLine(entry); filepath.IsAbs(file) {
			testFiles[filepath.Dir(file)] = append(testFiles[filepath.Dir(file)], filepath.Base(file))
		}
	}
	h.globals = map[string]lint.Global{}
	for _, folder := range slices.Sorted(maps.Keys(testFiles)) {
		report, err := lint.Check(folder, testFiles[folder]...)
		if err != nil {
			h.t.Logf("the machine's source is not checked: %v", err)
		} else if len(report.Mistakes) > 0 {
			h.t.Fatalf("the machine's source has mistakes:\n%s", strings.Join(report.Mistakes, "\n"))
		}
		maps.Copy(h.globals, report.Globals)
	}
}

// globalOf returns the name of an input's function, and the global that it may change.
func (h *Host) globalOf(input guest.Input) (name string, global lint.Global, ok bool) {
	switch input.Kind {
	case guest.InputCreated:
		name = "hook init"
	case guest.InputUpgraded:
		name = "hook upgrade"
	case guest.InputLeaseEnded:
		name = "OnLeaseEnd"
	default:
		name, _, _ = wit.SplitCall(input.Bytes)
	}
	global, ok = h.globals[name]
	return name, global, ok && !h.AllowGlobals
}

// handle runs an input. If its function may change a global, it first makes a trial run and compares the two. The
// finding is empty unless the global holds state.
func (c *call) handle(input guest.Input) (answer []byte, refusal *guest.Refusal, finding string) {
	name, global, ok := c.host.globalOf(input)
	if !ok {
		answer, refusal = c.handleParts(input)
		return answer, refusal, ""
	}
	trial := &call{state: c.state, host: c.host, kind: c.kind, fired: c.fired, isTrial: true}
	first := func() string {
		defer trial.finish(false)
		return fmt.Sprint(trial.handleParts(input))
	}()
	answer, refusal = c.handleParts(input)
	if global.HoldsState {
		finding = name + " keeps state in the global " + global.Name
	} else if first != fmt.Sprint(answer, refusal) || trial.digest != c.digest {
		finding = name + " ran twice from the same state with other results or other calls to the host, so it " +
			"seems to keep state in a global such as " + global.Name
	}
	return answer, refusal, finding
}

// note adds a call of the host to the digest. The order does not count, because that of a map differs between runs.
func (c *call) note(parts ...any) {
	if len(c.host.globals) > 0 {
		hash := fnv.New64a()
		fmt.Fprintf(hash, "%x", parts)
		c.digest += hash.Sum64()
	}
}

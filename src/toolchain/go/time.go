// Connects the package time to the rest. `statehouse module build` adds this file to it.

package time

import (
	"runtime"
	_ "unsafe" // for go:linkname
)

// machineLoadZones registers the zones of time/tzdata, which defines it. Only LoadLocation calls it, so that the
// linker leaves their 450 kB out of other programs.
//
//go:linkname machineLoadZones
func machineLoadZones()

func machineNeedsClock() {
	runtime.MachineNeedsInput("reads the clock")
}

// Plays the lines of market_cases.py on the test host.
package main

import (
	"statehouse.invalid/sdk/guest/guesttest"
	_ "statehouse.invalid/sdk/machine"
)

func main() { guesttest.PlayLines() }

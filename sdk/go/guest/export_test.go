package guest

// Reset forgets all declarations, so that each test can declare its own machine.
func Reset() { machine = declarations{} }

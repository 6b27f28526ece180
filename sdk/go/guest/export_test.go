package guest

// Reset forgets all declarations, so that each test can declare its own machine.
func Reset() { machine = declarations{} }

// HostOf gives a test access to the store's bytes.
func HostOf(ctx *Context) Host { return ctx.host }

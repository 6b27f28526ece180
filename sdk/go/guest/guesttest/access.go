package guesttest

// This file runs the two parts of a query with an access function. Unlike on a node, they share their globals.

import (
	"slices"

	"statehouse.invalid/sdk/guest"
)

// WantDenied runs a query, and ends the test unless its access function denies it with guest.CodeDenied.
func (h *Host) WantDenied(name string, arguments ...any) {
	h.t.Helper()
	h.wantRefusal(guest.InputQuery, guest.CodeDenied, name, arguments)
}

// handleParts runs an input, and runs it again with the verdict if it is a query that has granted access.
func (c *call) handleParts(input guest.Input) ([]byte, *guest.Refusal) {
	answer, refusal := guest.Handle(c, input)
	if refusal != nil || c.granted == nil {
		return answer, refusal
	}
	c.verdict, c.logLines = c.granted, 0
	return guest.Handle(c, input)
}

func (c *call) GrantAccess(verdict []byte) {
	c.note("grant-access", verdict)
	c.granted = slices.Clone(verdict)
}

func (c *call) CurrentVerdict() ([]byte, bool) { return c.verdict, c.verdict != nil }

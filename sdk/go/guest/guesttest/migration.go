package guesttest

import (
	"slices"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

// RunFormer is like [Host.Run], for writing rows through the former versions of tables. The next [Host.Upgrade] converts
// them, as if the former module had written them.
func (h *Host) RunFormer(f func(ctx *guest.Context)) {
	h.t.Helper()
	h.Run(f)
	key := "\x00migrations"
	h.state.put([]byte(key), nil)
	if h.state.coverage != nil {
		h.state.coverage.absent[key] = true
	}
}

// Migrations returns the progress of each table whose version is above 1. It ends the test if there is no such table.
func (h *Host) Migrations() (migrations []guest.Migration) {
	h.t.Helper()
	json, err := h.Send(guest.Input{Kind: guest.InputQuery, Bytes: []byte(`{"$migrations":{}}`)})
	if err == nil {
		err = wit.Unmarshal(json, &migrations, wit.Strict)
	}
	if err != nil {
		h.t.Fatalf("the progress of the tables that guest.WithVersion declares: %v", err)
	}
	return migrations
}

// FinishMigrations advances the clock until the conversion that an upgrade has started is over, and returns its result.
// Each step takes a millisecond. A step that crashes ends the test.
func (h *Host) FinishMigrations() []guest.Migration {
	h.t.Helper()
	for {
		entries := h.Outbox()
		at := slices.IndexFunc(entries, func(entry Entry) bool { return entry.Payload == `{"$migrate":{}}` })
		if at < 0 {
			return h.Migrations()
		}
		if entries[at].Reason != "" {
			h.t.Fatalf("the conversion of rows has stopped: %s", entries[at].Reason)
		}
		h.Advance(max(entries[at].Due.Sub(h.Time()), 0))
	}
}

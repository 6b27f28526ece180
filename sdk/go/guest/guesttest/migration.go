package guesttest

import (
	"regexp"
	"slices"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

// ofIndexes matches the keys of entries, marks, counts and their progress.
var ofIndexes = regexp.MustCompile(`^\x00((i|ready|count)\x00|indexes$)`)

// RunFormer is like [Host.Run], for writing rows through the former versions of tables. The next [Host.Upgrade] converts
// them, as if the former module had written them, and builds all indexes and counts as if they were new.
func (h *Host) RunFormer(f func(ctx *guest.Context)) {
	h.t.Helper()
	h.Run(func(ctx *guest.Context) { f(guest.WithoutIndexes(ctx)) })
	key := "\x00migrations"
	h.state.put([]byte(key), nil)
	if h.state.coverage != nil {
		h.state.coverage.absent[key] = true
	}
	h.state.rows = slices.DeleteFunc(h.state.rows, func(row guest.Pair) bool { return ofIndexes.Match(row.Key) })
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
	h.finishSteps(`{"$migrate":{}}`, "the conversion of rows")
	return h.Migrations()
}

// Indexes returns the progress of each table with an index or a count.
func (h *Host) Indexes() []guest.IndexProgress {
	h.t.Helper()
	var progress struct{ Tables []guest.IndexProgress }
	if at, ok := h.state.search([]byte("\x00indexes")); ok {
		if err := wit.Unmarshal(h.state.rows[at].Value, &progress, wit.Stored); err != nil {
			h.t.Fatalf("the progress of the indexes: %v", err)
		}
	}
	return progress.Tables
}

// FinishIndexes is like [Host.FinishMigrations], for the indexes and counts that an upgrade has added.
func (h *Host) FinishIndexes() []guest.IndexProgress {
	h.t.Helper()
	h.finishSteps(`{"$index":{}}`, "the building of indexes")
	return h.Indexes()
}

func (h *Host) finishSteps(command, work string) {
	h.t.Helper()
	for {
		entries := h.Outbox()
		at := slices.IndexFunc(entries, func(entry Entry) bool { return entry.Payload == command })
		if at < 0 {
			return
		}
		if entries[at].Reason != "" {
			h.t.Fatalf("%s has stopped: %s", work, entries[at].Reason)
		}
		h.Advance(max(entries[at].Due.Sub(h.Time()), 0))
	}
}

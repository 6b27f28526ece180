package guest

// This file converts the rows of former versions in the background, with a chain of timers. Statehouse's
// docs/encoding.md defines the reserved calls and the row of progress.

import (
	"bytes"
	"math"
	"slices"
	"strings"

	"statehouse.invalid/sdk/wit"
)

const (
	migrateCommand = `{"$migrate":{}}`
	progressKey    = "\x00migrations"
	// The libraries for Python and JavaScript of release 0.3.0 kept their progress here.
	legacyProgressKey = "\x00$migrations"
	// A step ends after this many rows, or with the row that brings its reads and writes to this many bytes.
	stepRowsMax = 256
	stepBytes   = 64 << 10
	// A step also ends after logging this many rows, which is half of the lines that an input may log.
	stepLogLinesMax = 32
	stepPauseMs     = 1
	failuresMax     = 100
	reasonBytesMax  = 500
	// valueBytesMax is the host's limit on a value.
	valueBytesMax = 4 << 20
)

// Migration is the progress of a table's conversion in the background, as the query $migrations reports it.
type Migration struct {
	Table   string
	Version uint32
	// Done means that every row has been visited.
	Done bool
	// Converted rows were rewritten. Failed rows could not be read or converted, and are unchanged.
	Converted, Failed uint64
	// Failures has the first 100 rows that failed.
	Failures []FailedRow
}

// FailedRow is a row that could not be read or converted.
type FailedRow struct {
	// Key is the key as JSON.
	Key, Reason string
}

type progress struct {
	// Timer is that of the next step.
	Timer  *uint64
	Tables []tableProgress
}

type tableProgress struct {
	Table             string
	Version           uint32
	Done              bool
	Converted, Failed uint32
	Failures          []FailedRow
	// Cursor is the store's key of the last row that was visited.
	Cursor *[]byte
}

// handleMigration does the conversion's part of an input. It returns neither an answer nor a refusal if the machine's own
// function comes next.
func handleMigration(ctx *Context) ([]byte, *Refusal) {
	switch input := ctx.input; input.Kind {
	case InputCreated:
		var p progress
		for _, table := range latestVersions() {
			p.of(table).Done = true
		}
		p.write(ctx)
	case InputUpgraded:
		if err := readProgress(ctx).restart(ctx); err != nil {
			return nil, invalid("cannot start to convert rows: " + err.Error())
		}
	case InputCommand:
		if string(input.Bytes) != migrateCommand {
			break
		}
		if timer, ok := ctx.Timer(); ok {
			readProgress(ctx).step(ctx, timer)
			return []byte("null"), nil
		}
	case InputQuery:
		if name, arguments, _ := wit.SplitCall(input.Bytes); name == "$migrations" {
			if _, err := must(wit.NewParameters(nil)).Unmarshal(arguments); err != nil {
				return nil, invalid(err.Error())
			}
			return must(wit.Marshal(readProgress(ctx).report())), nil
		}
	}
	return nil, nil
}

// latestVersions returns the last version of each table that has several.
func latestVersions() []*tableVersion {
	return slices.DeleteFunc(slices.Clone(machine.versions), func(v *tableVersion) bool {
		return slices.ContainsFunc(machine.versions, func(next *tableVersion) bool { return next.former == v })
	})
}

// readProgress reads the record. Without one that can be read, the conversion starts again, which is harmless.
func readProgress(ctx *Context) *progress {
	var p progress
	if json, ok := ctx.host.Get([]byte(progressKey)); !ok || wit.Unmarshal(json, &p, wit.Stored) != nil {
		return &progress{}
	}
	p.sort()
	return &p
}

// sort orders the tables by name, which another library may not have done.
func (p *progress) sort() {
	slices.SortFunc(p.Tables, func(a, b tableProgress) int { return strings.Compare(a.Table, b.Table) })
}

// takeOver takes over the legacy row, if there is one, and cancels its timer. If both rows exist, either may be outdated,
// so all tables start again.
func (p *progress) takeOver(ctx *Context) {
	json, ok := ctx.peek([]byte(legacyProgressKey))
	if !ok {
		return
	}
	ctx.host.Delete([]byte(legacyProgressKey))
	var legacy struct {
		Timer  *uint64
		Tables []struct{ Migration Migration }
	}
	err := wit.Unmarshal(json, &legacy, wit.Stored)
	if err == nil && legacy.Timer != nil {
		ctx.Cancel(EntryID(*legacy.Timer))
	}
	if err != nil || len(p.Tables) > 0 {
		p.Tables = nil
		return
	}
	for _, table := range legacy.Tables {
		m := table.Migration
		converted, failed := uint32(min(m.Converted, math.MaxUint32)), uint32(min(m.Failed, math.MaxUint32))
		p.Tables = append(p.Tables, tableProgress{m.Table, m.Version, m.Done, converted, failed, m.Failures, nil})
	}
	p.sort()
}

func (p *progress) write(ctx *Context) { ctx.host.Set([]byte(progressKey), must(wit.Marshal(*p))) }

// of returns the progress of a table, which is added if it has none.
func (p *progress) of(table *tableVersion) *tableProgress {
	at, found := slices.BinarySearchFunc(p.Tables, table.table.stored, func(known tableProgress, name string) int {
		return strings.Compare(known.Table, name)
	})
	if !found {
		p.Tables = slices.Insert(p.Tables, at, tableProgress{Table: table.table.stored, Version: table.number})
	}
	return &p.Tables[at]
}

// next returns the first table with rows left, or nil. After a rollback, the record may be of an unknown version.
func (p *progress) next() *tableVersion {
	for _, table := range latestVersions() {
		if known := p.of(table); !known.Done && known.Version == table.number {
			return table
		}
	}
	return nil
}

// restart starts the conversion, in place of one that is under way.
func (p *progress) restart(ctx *Context) error {
	p.takeOver(ctx)
	if p.Timer != nil {
		ctx.Cancel(EntryID(*p.Timer))
	}
	for _, table := range latestVersions() {
		if known := p.of(table); known.Version != table.number {
			*known = tableProgress{Table: table.table.stored, Version: table.number}
		} else if !known.Done || known.Failed > 0 {
			// This module may convert rows that failed, and a rollback may have left old rows before the cursor.
			*known = tableProgress{Table: table.table.stored, Version: table.number, Converted: known.Converted}
		}
	}
	return p.goOn(ctx)
}

// goOn sets the next timer if rows remain, and writes the record.
func (p *progress) goOn(ctx *Context) error {
	p.Timer = nil
	if p.next() != nil {
		timer, err := ctx.messages().Schedule([]byte(migrateCommand), ctx.input.TimeMs+stepPauseMs, 0)
		if err != nil {
			return err
		}
		p.Timer = wit.Some(uint64(timer))
	}
	p.write(ctx)
	return nil
}

// step converts some rows of one table, if the timer is the chain's.
func (p *progress) step(ctx *Context, timer EntryID) {
	if p.Timer == nil || *p.Timer != uint64(timer) {
		return
	}
	if table := p.next(); table != nil {
		p.of(table).convertPage(ctx, table)
	}
	if err := p.goOn(ctx); err != nil {
		// A crash is tried again, but a refusal would end the chain.
		panic("cannot go on converting rows: " + err.Error())
	}
}

func (p *progress) report() (migrations []Migration) {
	for _, table := range latestVersions() {
		t := p.of(table)
		migrations = append(migrations, Migration{t.Table, t.Version, t.Done, uint64(t.Converted), uint64(t.Failed), t.Failures})
	}
	return migrations
}

func (t *tableProgress) convertPage(ctx *Context, table *tableVersion) {
	after := []byte(t.Table)
	if t.Cursor != nil {
		after = *t.Cursor
	}
	rows := ctx.host.Scan(append(after, 0), []byte(t.Table+"\x01"), stepRowsMax, false)
	t.Done, t.Cursor = len(rows) == 0, nil
	tag, size, loggedMax := table.appendTag(nil), 0, len(t.Failures)+stepLogLinesMax
	for _, row := range rows {
		size += len(row.Key) + len(row.Value)
		if !bytes.HasPrefix(row.Value, tag) {
			size += t.convertRow(ctx, table, row)
		}
		t.Cursor = &row.Key
		if size >= stepBytes || len(t.Failures) >= loggedMax {
			break
		}
	}
}

// convertRow rewrites a row or records its failure, and returns the bytes that the conversion made.
func (t *tableProgress) convertRow(ctx *Context, table *tableVersion, row Pair) int {
	json, err := table.read(row.Value)
	converted := append(table.appendTag(nil), json...)
	if err == nil {
		err = checkSize("the converted row", converted, valueBytesMax)
	}
	if err == nil {
		ctx.host.Set(row.Key, converted)
		t.Converted++
		return len(converted)
	}
	t.Failed++
	if len(t.Failures) < failuresMax {
		reason := shortReason(err.Error())
		failure := FailedRow{table.table.showKey(row.Key), reason}
		ctx.Log("cannot convert a row of the table " + table.table.name + ": " + reason + " (the key is " + failure.Key + ")")
		t.Failures = append(t.Failures, failure)
	}
	return len(converted)
}

func shortReason(reason string) string {
	return shorten(strings.ToValidUTF8(reason, "\uFFFD"), reasonBytesMax)
}

package guest

// This file builds new indexes and counts in passes over their tables, with a chain of timers.
// Statehouse's docs/table-format.md defines the reserved calls and the row of progress.

import (
	"bytes"
	"reflect"
	"slices"
	"strings"

	"statehouse.invalid/sdk/wit"
)

const (
	indexCommand = `{"$index":{}}`
	indexingKey  = "\x00indexes"
	// An upgrade itself visits this many rows of a table, and this many bytes of rows and entries in all.
	upgradeRowsMax = 100
	upgradeBytes   = 256 << 10
)

type indexing struct {
	// Timer is that of the next step.
	Timer  *uint64
	Tables []IndexProgress
	// Dropped has the former indexes that still have entries. It is nil if there are none.
	Dropped *[]droppedIndex
}

// IndexProgress is the progress of the last pass that built a table's indexes and count.
type IndexProgress struct {
	// Table is the name under which the rows are stored.
	Table   string
	Indexes []IndexDefinition
	Counted bool
	// Done means that every row has been visited.
	Done bool
	// Count is the number of rows up to the cursor, while the count is incomplete.
	Visited, Count uint64
	// Failed rows could not be indexed. Duplicates have the unique values of a row with a smaller key.
	Failed, Duplicates uint64
	// Failures has the first 100 rows of both kinds.
	Failures []FailedRow
	// Cursor is the store's key of the last row that was visited.
	Cursor *[]byte
}

// IndexDefinition identifies an index in the store.
type IndexDefinition struct {
	Definition string
	Unique     bool
}

// indexer has the functions that need timers. Only a machine with an index, a count, a version or a task links them.
type indexer struct {
	start   func(ctx *Context, p, former *indexing) *Refusal
	step    func(ctx *Context) (isTimer bool)
	reindex func(ctx *Context, t *table) *Refusal
}

func enableIndexing() { machine.indexer = &indexer{startIndexing, stepIndexing, reindex} }

func readIndexing(ctx *Context) *indexing { return parseIndexing(ctx.host.Get([]byte(indexingKey))) }

func parseIndexing(json []byte, exists bool) *indexing {
	var p indexing
	if exists {
		if err := wit.Unmarshal(json, &p, wit.Stored); err != nil {
			panic("cannot read the progress of the indexes: " + err.Error())
		}
	}
	return &p
}

func (p *indexing) write(ctx *Context) {
	var json []byte
	if len(p.Tables) > 0 || p.Dropped != nil {
		json = must(wit.Marshal(p))
	}
	ctx.write([]byte(indexingKey), json)
}

// of returns the progress of a table, or an empty one that is not recorded.
func (p *indexing) of(table string) *IndexProgress {
	for at := range p.Tables {
		if p.Tables[at].Table == table {
			return &p.Tables[at]
		}
	}
	return &IndexProgress{}
}

// newPass returns the progress before the first row.
func (t *table) newPass() IndexProgress {
	t.check(t.checkIndexes())
	pass := IndexProgress{Table: t.stored, Counted: t.isCounted}
	for _, i := range t.indexes {
		pass.Indexes = append(pass.Indexes, IndexDefinition{i.definition, i.isUnique})
	}
	slices.SortFunc(pass.Indexes, func(a, b IndexDefinition) int { return strings.Compare(a.Definition, b.Definition) })
	return pass
}

// adoptIndexes makes the store fit the declared indexes and counts, at the creation or an upgrade.
func adoptIndexes(ctx *Context) *Refusal {
	former := parseIndexing(ctx.peek([]byte(indexingKey)))
	if former.Tables == nil && !slices.ContainsFunc(machine.tables, (*table).isMaintained) {
		return nil
	}
	p := &indexing{Timer: former.Timer}
	p.sweep(ctx, former.dropUndeclared(ctx))
	if machine.indexer != nil {
		return machine.indexer.start(ctx, p, former)
	}
	// The host discards the timer, if there is one, when this module refuses it.
	p.Timer = nil
	p.write(ctx)
	return nil
}

func startIndexing(ctx *Context, p, former *indexing) *Refusal {
	bytesLeft := upgradeBytes
	for _, t := range sortedBy(machine.tables, func(t *table) string { return t.stored }) {
		if !t.isMaintained() {
			continue
		}
		pass, recorded := t.newPass(), former.of(t.stored)
		if !t.needsPass(ctx, recorded) {
			pass.Done, pass.Visited = true, recorded.Visited
		} else if refusal := pass.advance(ctx, t, upgradeRowsMax, &bytesLeft); refusal != nil {
			return refusal
		}
		p.Tables = append(p.Tables, pass)
	}
	return p.goOn(ctx)
}

func (t *table) needsPass(ctx *Context, recorded *IndexProgress) bool {
	isNew := func(i *index) bool {
		return !i.isReady(&ctx.View) || i.isUnique && !slices.Contains(recorded.Indexes, IndexDefinition{i.definition, true})
	}
	return !recorded.Done || recorded.Failed+recorded.Duplicates > 0 || t.lacksCount(ctx) || slices.ContainsFunc(t.indexes, isNew)
}

func (t *table) lacksCount(ctx *Context) bool {
	if !t.isCounted {
		return false
	}
	_, ok := ctx.host.Get(countKey(t.stored))
	return !ok
}

func reindex(ctx *Context, t *table) *Refusal {
	p := readIndexing(ctx)
	*p.of(t.stored) = t.newPass()
	return p.goOn(ctx)
}

// next returns the first table with rows left, or nil.
func (p *indexing) next() *table {
	for _, pass := range p.Tables {
		if t := findStored(pass.Table); t != nil && !pass.Done {
			return t
		}
	}
	return nil
}

// goOn replaces the timer with the next one if work remains, and writes the record.
func (p *indexing) goOn(ctx *Context) *Refusal {
	if p.Timer != nil {
		ctx.Cancel(EntryID(*p.Timer))
	}
	if p.Timer = nil; p.next() != nil || p.Dropped != nil {
		timer, err := ctx.messages().Schedule([]byte(indexCommand), ctx.input.TimeMs+stepPauseMs, 0)
		if err != nil {
			return invalid("cannot set the timer that builds indexes: " + err.Error())
		}
		p.Timer = wit.Some(uint64(timer))
	}
	p.write(ctx)
	return nil
}

// stepIndexing visits some rows of one table or else sweeps, if the input comes from the chain's timer.
func stepIndexing(ctx *Context) (isTimer bool) {
	timer, isTimer := ctx.Timer()
	if !isTimer {
		return false
	}
	p := readIndexing(ctx)
	if p.Timer == nil || *p.Timer != uint64(timer) {
		return true
	}
	if t := p.next(); t != nil {
		p.of(t.stored).advance(ctx, t, stepRowsMax, wit.Some(stepBytes))
	} else if p.Dropped != nil {
		p.sweep(ctx, *p.Dropped)
	}
	p.Timer = nil
	if refusal := p.goOn(ctx); refusal != nil {
		// A crash is tried again, but a refusal would end the chain.
		panic(refusal.Message)
	}
	return true
}

// advance visits the next rows. Only an upgrade gets a refusal, for a duplicate.
func (p *IndexProgress) advance(ctx *Context, t *table, rowsLeft int, bytesLeft *int) *Refusal {
	isCounting := t.lacksCount(ctx)
	// A pass changes no row ahead of its cursor, so the scanner has a view of its own, which sees no writes.
	rows := scanner{view: &View{host: ctx.host}, start: t.prefix, end: prefixEnd(t.prefix), limit: rowsLeft + 1}
	if p.Cursor != nil {
		rows.skipThrough(*p.Cursor)
	}
	for row, ok := rows.next(); ok; row, ok = rows.next() {
		if rowsLeft--; rowsLeft < 0 || *bytesLeft <= 0 {
			return nil
		}
		size, err := t.indexRow(ctx, row)
		if duplicate, ok := err.(*Duplicate); ok && ctx.input.Kind == InputUpgraded {
			return refusalWith(CodeDuplicate, err.Error()+" (keys "+duplicate.shownKey+" and "+t.showKey(row.Key)+")")
		} else if ok {
			p.Duplicates++
			p.noteFailure(t, row.Key, duplicate.withKey())
		} else if err != nil {
			p.Failed++
			p.noteFailure(t, row.Key, err.Error())
		}
		if p.Visited++; isCounting {
			p.Count++
		}
		p.Cursor, *bytesLeft = wit.Some(row.Key), *bytesLeft-size-len(row.Key)-len(row.Value)
	}
	if isCounting {
		ctx.writeNumber(countKey(t.stored), p.Count)
	}
	if p.Done, p.Cursor, p.Count = true, nil, 0; p.Failed == 0 {
		for _, i := range p.Indexes {
			ctx.write(readyKey(t.stored, i.Definition), []byte("1"))
		}
	}
	return nil
}

func (p *IndexProgress) noteFailure(t *table, key []byte, reason string) {
	if len(p.Failures) < failuresMax {
		p.Failures = append(p.Failures, FailedRow{t.showKey(key), shortReason(reason)})
	}
}

// indexRow writes a row's entries, and returns the bytes of further reads and writes. A duplicate gets its entries too.
func (t *table) indexRow(ctx *Context, row Pair) (size int, err error) {
	if t.indexes == nil {
		return 0, nil
	}
	var value reflect.Value
	var entries []entry
	if _, err = t.decodeKey(row.Key); err == nil {
		value, err = t.decode(row.Value)
	}
	if err == nil {
		entries, err = t.entriesOf(row.Key, value)
	}
	if err != nil {
		return 0, err
	}
	if t.isProvisional(row.Value) {
		fixed, err := t.encode(value)
		if size = len(fixed); err != nil {
			return size, err
		}
		ctx.write(row.Key, fixed)
	}
	for at, e := range entries {
		if e.values != nil && err == nil {
			if other, ok := t.indexes[at].findOther(&ctx.View, e, e.key); ok {
				size, err = size+len(other.Value), t.indexes[at].duplicate(other.Key)
			}
		}
		ctx.write(e.key, []byte{})
		size += len(e.key)
	}
	return size, err
}

// isProvisional reports whether a readable row gets indexed values from a conversion or a default, which an upgrade can change.
func (t *table) isProvisional(row []byte) bool {
	json, isPresent := bytes.CutPrefix(row, t.latest.appendTag(nil))
	return !isPresent || slices.ContainsFunc(t.indexes, func(i *index) bool {
		return slices.ContainsFunc(i.fields, func(field wit.Field) bool { return field.TakesDefault(json) })
	})
}

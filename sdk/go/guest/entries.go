package guest

// This file writes rows together with their entries in indexes, their table's count and its last id. Statehouse's
// docs/table-format.md defines the bytes.

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"slices"
	"strconv"
)

// keyBytesMax is the host's limit on a key.
const keyBytesMax = 64 << 10

func indexesPrefix(table string) string { return "\x00i\x00" + table + "\x00" }

func entriesPrefix(table, definition string) []byte {
	return slices.Clip([]byte(indexesPrefix(table) + definition + "\x00"))
}

func readyKey(table, definition string) []byte {
	return []byte("\x00ready\x00" + table + "\x00" + definition)
}
func countKey(table string) []byte  { return []byte("\x00count\x00" + table) }
func lastIDKey(table string) []byte { return []byte("\x00id\x00" + table) }

// entry is a row's key in an index.
type entry struct {
	key []byte
	// values is the part of the key before the row's key. It is nil if the entry cannot be a duplicate.
	values []byte
}

// entryOf returns the entry of the row with this key in the store.
func (i *index) entryOf(key []byte, value reflect.Value) entry {
	i.table.check(i.prepare())
	to, isUnique := append(takeBuffer(), i.prefix...), i.isUnique
	for _, field := range i.fields {
		start := len(to)
		to = must(field.AppendKey(to, field.Of(value)))
		isUnique = isUnique && !(field.IsOption() && to[start] == 0)
	}
	e := entry{key: keep(append(to, key[len(i.table.prefix):]...))}
	if isUnique {
		e.values = e.key[:len(to):len(to)]
	}
	return e
}

// entriesOf returns a row's entry in each index. Those of an invalid value, and those that are too long, have no key.
func (t *table) entriesOf(key []byte, value reflect.Value) (entries []entry, err error) {
	entries = make([]entry, len(t.indexes))
	for at, i := range t.indexes {
		if !value.IsValid() {
			break
		} else if e := i.entryOf(key, value); len(e.key) <= keyBytesMax {
			entries[at] = e
		} else {
			err = errors.New("the entry in " + i.String() + " has " + strconv.Itoa(len(e.key)) + " bytes, and the limit is " +
				strconv.Itoa(keyBytesMax) + ": store a shorter value, or index a hash of it")
		}
	}
	return entries, err
}

// rowOf returns the row that an entry refers to.
func (i *index) rowOf(view *View, entry []byte) (row Pair, ok bool) {
	rest := entry[len(i.prefix):]
	for _, field := range i.fields {
		if rest, ok = field.SkipKey(rest); !ok {
			return row, false
		}
	}
	row.Key = keep(append(append(takeBuffer(), i.table.prefix...), rest...))
	row.Value, ok = view.host.Get(row.Key)
	return row, ok
}

// findOther returns the first row with the same unique values as an entry, among the entries before end.
func (i *index) findOther(view *View, e entry, end []byte) (Pair, bool) {
	for entries := (scanner{view: view, start: e.values, end: end, limit: 2}); ; {
		other, ok := entries.next()
		if !ok {
			return Pair{}, false
		}
		if row, ok := i.rowOf(view, other.Key); ok && !bytes.Equal(other.Key, e.key) {
			if value, err := i.table.decode(row.Value); err == nil && bytes.Equal(i.entryOf(row.Key, value).key, other.Key) {
				return row, true
			}
		}
	}
}

func (i *index) isReady(view *View) bool {
	_, ok := view.host.Get(i.readyKey)
	return ok
}

// write stores a row, or deletes it if its bytes are nil. value is the row's value in the last version, if it has one.
// After an error, nothing has changed.
func (t *table) write(ctx *Context, row Pair, value reflect.Value) error {
	stored, existed := ctx.host.Get(row.Key)
	var formerValue reflect.Value
	if existed && t.indexes != nil {
		// The entries of a row that cannot be read stay behind, and readers skip them.
		formerValue, _ = t.decode(stored)
	}
	former, _ := t.entriesOf(row.Key, formerValue)
	entries, err := t.entriesOf(row.Key, value)
	for at, e := range entries {
		if err == nil && e.values != nil && !bytes.Equal(e.key, former[at].key) {
			err = t.indexes[at].checkUnique(ctx, e)
		}
	}
	if err != nil {
		return err
	}
	ctx.write(row.Key, row.Value)
	for at, e := range entries {
		if bytes.Equal(e.key, former[at].key) {
			continue
		}
		if former[at].key != nil {
			ctx.write(former[at].key, nil)
		}
		if e.key != nil {
			ctx.write(e.key, []byte{})
		}
	}
	if t.isCounted && existed && row.Value == nil {
		t.changeCount(ctx, row.Key, func(count uint64) uint64 { return count - 1 })
	} else if t.isCounted && !existed && row.Value != nil {
		t.changeCount(ctx, row.Key, func(count uint64) uint64 { return count + 1 })
	}
	return nil
}

func (i *index) checkUnique(ctx *Context, e entry) error {
	// An operator must be able to mend the failed rows that keep the index incomplete.
	if !i.isReady(&ctx.View) && !(ctx.isOperator && readIndexing(ctx).of(i.table.stored).Done) {
		return notReady(i.String())
	}
	if other, ok := i.findOther(&ctx.View, e, prefixEnd(e.values)); ok {
		return i.duplicate(other.Key)
	}
	return nil
}

// changeCount changes the count, or the partial count of a pass that has come as far as the key.
func (t *table) changeCount(ctx *Context, key []byte, change func(uint64) uint64) {
	if count, ok := ctx.readNumber(countKey(t.stored)); ok {
		ctx.writeNumber(countKey(t.stored), change(count))
		return
	}
	p := readIndexing(ctx)
	if pass := p.of(t.stored); pass.Cursor != nil && bytes.Compare(key, *pass.Cursor) <= 0 {
		pass.Count = change(pass.Count)
		p.write(ctx)
	}
}

func (t *table) clear(ctx *Context) {
	ctx.deletePrefix(t.prefix)
	if t.indexes != nil {
		ctx.deletePrefix([]byte(indexesPrefix(t.stored)))
	}
	if t.isCounted {
		t.changeCount(ctx, nil, func(uint64) uint64 { return 0 })
	}
	ctx.loans.forget(t)
}

// idOf returns an integer key as an id. Other keys, and negative ones, give 0.
func idOf(key reflect.Value) uint64 {
	if key.CanUint() {
		return key.Uint()
	} else if key.CanInt() {
		return uint64(max(key.Int(), 0))
	}
	return 0
}

// findID sets a key to the next id, and returns that id without recording it.
func (t *table) findID(view *View, key reflect.Value) uint64 {
	if !key.CanInt() && !key.CanUint() {
		t.check(errors.New("Insert and NextID need an integer key, not " + key.Type().String() + ": use Set"))
	}
	last, _ := view.readNumber(lastIDKey(t.stored))
	for _, row := range view.host.Scan(t.prefix, prefixEnd(t.prefix), 1, true) {
		greatest, err := t.decodeKey(row.Key)
		t.check(err)
		last = max(last, idOf(greatest))
	}
	if key.Set(reflect.ValueOf(last + 1).Convert(key.Type())); last == math.MaxUint64 || idOf(key) != last+1 {
		t.check(errors.New("the id after " + strconv.FormatUint(last, 10) + " does not fit in " + key.Type().String() +
			": move the rows to a table with a wider key"))
	}
	return last + 1
}

package guest

import (
	"cmp"
	"errors"
	"iter"
	"reflect"

	"statehouse.invalid/sdk/wit"
)

// Table is an ordered map in the machine's state, of any size.
//
// K is an integer, a bool, a string, []byte, an enum, a timestamp, date, decimal or UUID, or a wit.Tuple of them. V is any
// type of package wit. A record in V can later rename fields, and gain fields that are optional or have a default; for
// other changes, see [WithVersion]. A row that cannot be read or converted crashes the input.
type Table[K, V any] struct {
	*typedTable[K, V]
}

// typedTable is a table with the types of one version.
type typedTable[K, V any] struct {
	table *table
	// version is nil in version 1.
	version *tableVersion
	keys    wit.Codec[K]
	values  wit.Codec[V]
	spare   []typedLoan[V]
}

// typedLoan has room for a loan and its variable.
type typedLoan[V any] struct {
	loan
	value V
}

// NewTable declares a table. Its name is a part of each row's key in the store.
//
// A table that is made during an input is not described, so upgrades cannot check it and `statehouse table` lacks it.
func NewTable[K, V any](name string) Table[K, V] {
	t := &table{name: name, key: reflect.TypeFor[K](), firstValue: reflect.TypeFor[V]()}
	if t.storeAs(name); !machine.isRunning() {
		machine.tables = append(machine.tables, t)
	} else {
		// Writes must keep the indexes of a declared table with the same rows.
		t = cmp.Or(findTable(name), findStored(name), t)
	}
	return Table[K, V]{&typedTable[K, V]{table: t}}
}

// Formerly declares the first name of a renamed table, under which its rows stay. Keep it for good.
func (t Table[K, V]) Formerly(name string) Table[K, V] {
	t.checkDeclared("a former name")
	if t.table.stored != t.table.name || name == t.table.name {
		t.table.check(errors.New("call Formerly once, with the table's first name"))
	}
	t.table.storeAs(name)
	return t
}

// Removed names fields that the rows no longer have, such as "Note" or "Address.Zip". An upgrade then gives up
// their stored values.
func (t Table[K, V]) Removed(fields ...string) Table[K, V] {
	t.checkDeclared("a removed field")
	t.table.removed = append(t.table.removed, fields...)
	return t
}

// Counted declares that the table keeps its number of rows, for [Table.Count].
func (t Table[K, V]) Counted() Table[K, V] {
	t.checkDeclared("a count")
	t.table.isCounted = true
	enableIndexing()
	return t
}

func (t Table[K, V]) checkDeclared(what string) {
	if machine.isRunning() {
		t.table.check(errors.New(what + " cannot be declared during an input: declare it in a package variable"))
	}
}

// Get returns a copy of a key's value. If the table has no such row, it returns the zero value and false. After changing
// the value, store it with [Table.Set]; to change it for another purpose, take a [Copy].
func (t Table[K, V]) Get(from Reader, key K) (value V, ok bool) {
	stored := t.key(key)
	row, ok := from.view().host.Get(stored)
	if ok {
		value = t.read(from.view(), Pair{stored, row})
	}
	return value, ok
}

// Contains reports whether the table has a row with the key.
func (t Table[K, V]) Contains(from Reader, key K) bool {
	_, ok := from.view().host.Get(t.key(key))
	return ok
}

// Set adds or replaces a row. If a unique index has another row with the same values, Set does not return, and the input
// is refused with [CodeDuplicate], unless [Try] handles that.
func (t Table[K, V]) Set(ctx *Context, key K, value V) {
	tag := t.version.appendTag(takeBuffer())
	row, err := t.values.Append(tag, "value", &value)
	t.table.check(err)
	row = keep(row)
	stored := t.key(key)
	if t.table.isMaintained() && !ctx.skipsIndexes {
		t.setMaintained(ctx, Pair{stored, row}, value)
	} else {
		ctx.write(stored, row)
	}
	if t.values.HasReferences() {
		ctx.loans.endLastSet(t.table)
		ctx.loans.settleReads(stored)
		if t.values.SharesMemory(&value) {
			ctx.loans.set(t.lend(&ctx.loans, stored, row[len(tag):], &value))
		}
	}
}

func (t Table[K, V]) setMaintained(ctx *Context, row Pair, value V) {
	latest := reflect.ValueOf(&value).Elem()
	if t.version != t.table.latest || latest.Type() != t.table.valueType() {
		latest, _ = t.table.decode(row.Value)
	}
	err := t.table.write(ctx, row, latest)
	if err != nil && refusalOf(err) != nil {
		// The machine has not forgotten to store its change.
		ctx.loans.settle(row.Key)
		ctx.raise(err)
	}
	t.table.check(err)
}

// Insert adds a row under a new id, as by [Table.NextID] and [Table.Set].
func (t Table[K, V]) Insert(ctx *Context, value V) (id K) {
	number := t.table.findID(&ctx.View, reflect.ValueOf(&id).Elem())
	t.Set(ctx, id, value)
	ctx.writeNumber(lastIDKey(t.table.stored), number)
	return id
}

// NextID reserves an integer key, from 1 on. It is greater than all keys, and than all ids that the table has given out.
func (t Table[K, V]) NextID(ctx *Context) (id K) {
	ctx.writeNumber(lastIDKey(t.table.stored), t.table.findID(&ctx.View, reflect.ValueOf(&id).Elem()))
	return id
}

// Delete removes a row, if it exists.
func (t Table[K, V]) Delete(ctx *Context, key K) {
	stored := t.key(key)
	if t.table.isMaintained() && !ctx.skipsIndexes {
		t.table.check(t.table.write(ctx, Pair{Key: stored}, reflect.Value{}))
	} else {
		ctx.write(stored, nil)
	}
	if t.values.HasReferences() {
		ctx.loans.settle(stored)
	}
}

// Clear removes all rows. Their keys and entries count towards the 16 MiB that an input can write. Ids are not given out again.
func (t Table[K, V]) Clear(ctx *Context) { t.table.clear(ctx) }

// Count returns the number of rows of a [Table.Counted] table. While an upgrade that has added the count is still
// counting, it refuses the input with [CodeIndexNotReady].
func (t Table[K, V]) Count(from Reader) uint64 {
	if !t.table.isCounted {
		t.table.check(errors.New("it keeps no count: add .Counted() to its declaration"))
	}
	count, ok := from.view().readNumber(countKey(t.table.stored))
	if !ok {
		from.view().raise(notReady("the count of the table " + t.table.name))
	}
	return count
}

// lend returns the loan of a value that shares memory. It reuses an ended loan if it can.
func (t Table[K, V]) lend(l *loans, key, json []byte, value *V) *loan {
	var row *loan
	for at := range l.ended {
		if ended := l.ended[at]; ended != nil {
			if variable, ok := ended.variable.(*V); ok {
				row, *variable, l.ended[at] = ended, *value, nil
				break
			}
		}
	}
	if row == nil {
		fresh := takeVariable(&t.spare)
		row, fresh.variable, fresh.value = &fresh.loan, &fresh.value, *value
	}
	l.count++
	row.number, row.table, row.key, row.json = l.count, t.table, key, json
	t.values.Retake(&row.snapshot, value)
	return row
}

// Range selects rows. The zero value selects all, and every field that is set narrows the selection.
type Range[K any] struct {
	// Start is the first key, After a key before the first, and End a key after the last.
	Start, After, End *K
	// Prefix has the first items of a tuple key.
	Prefix []any
	// Reverse visits the same rows from the last to the first.
	Reverse bool
}

// All iterates over all rows in the order of their keys.
func (t Table[K, V]) All(from Reader) iter.Seq2[K, V] { return t.Scan(from, Range[K]{}) }

// Scan iterates over a range of rows in the order of their keys. The loop may change the table, and sees its changes.
func (t Table[K, V]) Scan(from Reader, rows Range[K]) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		s := scanner{view: from.view(), isReverse: rows.Reverse, limit: scanRowsFirst}
		for s.start, s.end = t.bounds(rows); ; {
			if row, ok := s.next(); !ok || !yield(t.readKey(row.Key), t.read(s.view, row)) {
				return
			}
		}
	}
}

// Row is a key with its value.
type Row[K, V any] struct {
	Key   K
	Value V
}

// Page returns up to limit rows after a key, or from the beginning if after is nil. The next page begins after the key
// of the last row; a page of fewer than limit rows is the last.
func (t Table[K, V]) Page(from Reader, after *K, limit int) []Row[K, V] {
	var page []Row[K, V]
	if limit <= 0 {
		return nil
	}
	for key, value := range t.Scan(from, Range[K]{After: after}) {
		if page = append(page, Row[K, V]{key, value}); len(page) == limit {
			break
		}
	}
	return page
}

// bounds returns the first key of a range in the store, and the key after its last.
func (t Table[K, V]) bounds(rows Range[K]) (start, end []byte) {
	start, err := wit.AppendKeyPrefix(t.table.prefix, reflect.TypeFor[K](), rows.Prefix)
	t.table.check(err)
	end = prefixEnd(start)
	if rows.Start != nil {
		start = greater(start, t.key(*rows.Start))
	}
	if rows.After != nil {
		start = greater(start, successor(t.key(*rows.After)))
	}
	if rows.End != nil {
		end = lesser(end, t.key(*rows.End))
	}
	return start, end
}

func (t Table[K, V]) key(key K) []byte {
	stored, err := t.keys.AppendKey(append(takeBuffer(), t.table.prefix...), &key)
	t.table.check(err)
	return keep(stored)
}

func (t Table[K, V]) readKey(stored []byte) (key K) {
	t.table.check(t.keys.ReadKey(stored[len(t.table.prefix):], &key))
	return key
}

func (t Table[K, V]) read(view *View, row Pair) (value V) {
	json, err := row.Value, error(nil)
	if t.version != nil || isTagged(json) {
		json, err = t.version.read(json)
	}
	if err == nil {
		err = t.values.Unmarshal(json, &value, wit.Stored)
	}
	if err != nil {
		t.table.check(errors.New(err.Error() + " (the key is " + t.table.showKey(row.Key) + ")"))
	}
	if view.input.Kind != InputQuery && t.values.SharesMemory(&value) {
		view.loans.read(t.lend(&view.loans, row.Key, json, &value))
	}
	return value
}

package guest

import (
	"bytes"
	"errors"
	"iter"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"statehouse.invalid/sdk/wit"
)

// An iterator asks the host for few rows at first, and for more while the loop goes on.
const (
	scanRowsFirst = 16
	scanRowsMax   = 1024
)

// Table is an ordered map in the machine's state, of any size.
//
// K is an integer, a bool, a string, []byte, or a wit.Tuple of them. V is any type of package wit. A record in V can
// later lose fields and gain optional ones; for other changes, see [WithVersion]. A row that cannot be read or converted
// crashes the input.
type Table[K, V any] struct {
	name string
	// latest is nil in version 1.
	latest *tableVersion
}

type declaredTable struct {
	name       string
	key, value reflect.Type
}

// NewTable declares a table. Its name is a part of each row's key in the store.
func NewTable[K, V any](name string) Table[K, V] {
	machine.tables = append(machine.tables, declaredTable{name, reflect.TypeFor[K](), reflect.TypeFor[V]()})
	return Table[K, V]{name: name}
}

func checkTables() (problems []error) {
	for at, table := range machine.tables {
		err := errors.Join(wit.CheckKey(table.key), wit.Check(table.value))
		if table.name == "" || strings.Contains(table.name, "\x00") || !utf8.ValidString(table.name) {
			err = errors.New("the name must be UTF-8 of at least one character, without NUL")
		} else if slices.ContainsFunc(machine.tables[:at], func(t declaredTable) bool { return t.name == table.name }) {
			err = errors.New("the name is declared twice")
		}
		if err != nil {
			problems = append(problems, errors.New("table "+strconv.Quote(table.name)+": "+err.Error()))
		}
	}
	return problems
}

// Get returns a copy of a key's value. If the table has no such row, it returns the zero value and false. After changing
// the value, store it with [Table.Set]; to change it for another purpose, take a [Copy].
func (t Table[K, V]) Get(from Reader, key K) (value V, ok bool) {
	stored := t.key(key)
	row, ok := from.view().host.Get(stored)
	if ok {
		t.read(from.view(), Pair{stored, row}, &value)
	}
	return value, ok
}

// Contains reports whether the table has a row with the key.
func (t Table[K, V]) Contains(from Reader, key K) bool {
	_, ok := from.view().host.Get(t.key(key))
	return ok
}

// Set adds or replaces a row.
func (t Table[K, V]) Set(ctx *Context, key K, value V) {
	tag := t.latest.appendTag(make([]byte, 0, 64))
	row, err := wit.Append(tag, "value", reflect.ValueOf(&value).Elem())
	t.check(err)
	stored := t.key(key)
	ctx.beforeWrite(stored)
	ctx.host.Set(stored, row)
	if t.hasReferences() {
		ctx.loans.set(t.loan(stored, row[len(tag):], &value))
	}
}

// Delete removes a row, if it exists.
func (t Table[K, V]) Delete(ctx *Context, key K) {
	stored := t.key(key)
	ctx.beforeWrite(stored)
	ctx.host.Delete(stored)
	if t.hasReferences() {
		ctx.loans.settle(stored)
	}
}

func (t Table[K, V]) hasReferences() bool { return wit.HasReferences(reflect.TypeFor[V]()) }

func (t Table[K, V]) loan(key, json []byte, value *V) loan {
	return loan{table: t.name, keyType: reflect.TypeFor[K](), key: key, json: json, value: reflect.ValueOf(value).Elem()}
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
		view := from.view()
		start, end := t.bounds(rows)
		for limit := scanRowsFirst; bytes.Compare(start, end) < 0; {
			pairs, writes := view.host.Scan(start, end, uint32(limit), rows.Reverse), view.writes
			if len(pairs) == 0 {
				return
			}
			limit = min(2*limit, scanRowsMax)
			for _, pair := range pairs {
				if !yield(t.row(view, pair)) {
					return
				}
				if rows.Reverse {
					end = pair.Key
				} else {
					start = append(slices.Clip(pair.Key), 0)
				}
				if view.writes != writes {
					limit = 1
					break
				}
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
	start, err := wit.AppendKeyPrefix(t.prefix(), reflect.TypeFor[K](), rows.Prefix)
	t.check(err)
	// The zero after the table's name ends this loop.
	end = slices.Clone(start)
	for end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	if rows.Start != nil {
		start = slices.MaxFunc([][]byte{start, t.key(*rows.Start)}, bytes.Compare)
	}
	if rows.After != nil {
		start = slices.MaxFunc([][]byte{start, append(t.key(*rows.After), 0)}, bytes.Compare)
	}
	if rows.End != nil {
		end = slices.MinFunc([][]byte{end, t.key(*rows.End)}, bytes.Compare)
	}
	return start, end
}

func (t Table[K, V]) prefix() []byte {
	return append(append(make([]byte, 0, len(t.name)+32), t.name...), 0)
}

func (t Table[K, V]) key(key K) []byte {
	stored, err := wit.AppendKey(t.prefix(), reflect.ValueOf(&key).Elem())
	t.check(err)
	return stored
}

func (t Table[K, V]) row(view *View, pair Pair) (key K, value V) {
	t.check(wit.ReadKey(pair.Key[len(t.name)+1:], reflect.ValueOf(&key).Elem()))
	t.read(view, pair, &value)
	return key, value
}

func (t Table[K, V]) read(view *View, pair Pair, value *V) {
	json, err := t.latest.read(pair.Value)
	if err == nil {
		err = wit.Unmarshal(json, value, wit.Stored)
	}
	if err != nil {
		panic("table " + t.name + ": " + err.Error() + " (the key is " + showKey(t.name, reflect.TypeFor[K](), pair.Key) + ")")
	}
	if view.input.Kind != InputQuery && t.hasReferences() {
		view.loans.read(t.loan(pair.Key, json, value))
	}
}

func (t Table[K, V]) check(err error) {
	if err != nil {
		panic("table " + t.name + ": " + err.Error())
	}
}

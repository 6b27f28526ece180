package guest

// This file reads rows through an index.

import (
	"bytes"
	"iter"
	"reflect"
	"slices"
)

// By is an index, or a part of one with equal values in the first fields. F is the type of the next field.
//
//	for id, user := range byTeam.Equal("red").Start(monday).Reverse().All(ctx) {
type By[K, V, F, Next any] struct {
	Interval[K, V, F]
}

// Equal selects the rows with this value in the next field. Next is a [By] for the field after it, or a [Selection].
func (b By[K, V, F, Next]) Equal(value F) Next { return narrowed[Next](b.equal(value)) }

func (b By[K, V, F, Next]) equal(value F) Selection[K, V] {
	b.values = b.index.appendValue(b.span, reflect.ValueOf(&value).Elem())
	b.hasNil = b.hasNil || b.index.fields[b.depth].IsOption() && reflect.ValueOf(&value).Elem().IsNil()
	b.depth++
	return b.Selection
}

// Get returns the row with this value in the last field of a unique index. A nil value identifies no row.
func (b By[K, V, F, Next]) Get(from Reader, last F) (key K, value V, ok bool) {
	s := b.equal(last)
	if !s.index.isUnique || s.depth < len(s.index.fields) {
		panic(s.index.String() + ": Get needs a unique index and a value for each field: use Equal, and First or All")
	}
	if s.hasNil {
		return key, value, false
	}
	var first []byte
	s.visit(s.index.scanner(from.view(), s.span, 2), func(_, stored []byte, row Row[K, V]) bool {
		if t := s.index.table; ok {
			panic(s.index.String() + " has two rows with this value, " + t.showKey(first) + " and " + t.showKey(stored) +
				": change one with `statehouse table put`, or use Equal and All")
		}
		first, key, value, ok = stored, row.Key, row.Value, true
		return true
	})
	return key, value, ok
}

// Interval is a part of an index that bounds on the next field can narrow. Any bound leaves out the rows in which that
// field is nil, and nil is no bound. An enum has no bounds, since its order would be alphabetical.
type Interval[K, V, F any] struct {
	Selection[K, V]
}

// Start selects the rows whose field is at least first.
func (r Interval[K, V, F]) Start(first F) Interval[K, V, F] { return r.bounded(first, true, false) }

// After selects the rows whose field is greater than value.
func (r Interval[K, V, F]) After(value F) Interval[K, V, F] { return r.bounded(value, true, true) }

// End selects the rows whose field is less than value.
func (r Interval[K, V, F]) End(value F) Interval[K, V, F] { return r.bounded(value, false, false) }

// Through selects the rows whose field is at most last.
func (r Interval[K, V, F]) Through(last F) Interval[K, V, F] { return r.bounded(last, false, true) }

// Between applies [Interval.Start] and [Interval.End] with those bounds that are not nil.
func (r Interval[K, V, F]) Between(start, end *F) Interval[K, V, F] {
	if start != nil {
		r = r.Start(*start)
	}
	if end != nil {
		r = r.End(*end)
	}
	return r
}

func (r Interval[K, V, F]) bounded(value F, isStart, isAfter bool) Interval[K, V, F] {
	r.span = r.index.bounded(r.span, reflect.ValueOf(&value).Elem(), isStart, isAfter)
	return r
}

// Selection is a part of an index. Its rows are sorted by the index's fields, with nil first, and then by their keys.
type Selection[K, V any] struct {
	table Table[K, V]
	index *index
	span
}

// span has the entries that begin with values, which covers depth fields. start and end narrow it, unless they are nil.
type span struct {
	values, start, end []byte
	depth              int
	isReverse, hasNil  bool
}

func (s *Selection[K, V]) selection() *Selection[K, V] { return s }

// narrowed returns a selection as a type that embeds it.
func narrowed[Typed, K, V any](s Selection[K, V]) (typed Typed) {
	*any(&typed).(interface{ selection() *Selection[K, V] }).selection() = s
	return typed
}

// Reverse visits the same rows from the last to the first.
func (s Selection[K, V]) Reverse() Selection[K, V] {
	s.isReverse = !s.isReverse
	return s
}

// All iterates over the rows. The loop may change the table: it sees its changes, but visits no row twice.
func (s Selection[K, V]) All(from Reader) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		view := from.view()
		visited := visitedRows{view: view, writes: view.writes}
		s.visit(s.index.scanner(view, s.span, scanRowsFirst), func(_, stored []byte, row Row[K, V]) bool {
			return !visited.add(stored) || yield(row.Key, row.Value)
		})
	}
}

// First returns the first row.
func (s Selection[K, V]) First(from Reader) (key K, value V, ok bool) {
	s.visit(s.index.scanner(from.view(), s.span, 1), func(_, _ []byte, row Row[K, V]) bool {
		key, value, ok = row.Key, row.Value, true
		return false
	})
	return key, value, ok
}

// Page returns up to limit rows, and the cursor of the next page. The cursor is empty for the first page, and after the
// last. It is opaque, and may come from a client. A cursor of another list, or a limit below 1, refuses
// the input with [CodeInvalid]. A page whose cursor also names its end, as those of live lists do, may have twice the limit.
func (s Selection[K, V]) Page(from Reader, cursor string, limit int) (rows []Row[K, V], next string) {
	entries := s.index.scanner(from.view(), s.span, 0)
	page := newPager(&entries, s.index.prefixOf(s.span), cursor, limit)
	s.visit(entries, func(entry, _ []byte, row Row[K, V]) bool {
		rows = append(rows, row)
		return page.add(entry)
	})
	return rows[:page.count], page.next
}

// visit calls each for the valid entries of a scanner, with the row's key in the store, until that returns false.
func (s Selection[K, V]) visit(entries scanner, each func(entry, stored []byte, row Row[K, V]) bool) {
	view, value := entries.view, new(V)
	for entry, ok := entries.next(); ok; entry, ok = entries.next() {
		row, exists := s.index.rowOf(view, entry.Key)
		if !exists {
			continue
		}
		*value = s.table.read(view, row)
		isValid := bytes.Equal(s.index.entryOf(row.Key, reflect.ValueOf(value).Elem()).key, entry.Key)
		if isValid && !each(entry.Key, row.Key, Row[K, V]{s.table.readKey(row.Key), *value}) {
			return
		}
	}
}

// prefixOf returns the bytes with which all entries of a span begin.
func (i *index) prefixOf(s span) []byte {
	if i.table.check(i.prepare()); s.values == nil {
		return i.prefix
	}
	return slices.Clip(s.values)
}

func (i *index) appendValue(s span, value reflect.Value) []byte {
	prefix := i.prefixOf(s)
	key, err := i.fields[s.depth].AppendKey(prefix, value)
	i.table.check(err)
	return key
}

// bounded narrows a span at the start or the end. The bound lies before or after the entries with the value.
func (i *index) bounded(s span, value reflect.Value, isStart, isAfter bool) span {
	bound := i.appendValue(s, value)
	switch field := i.fields[s.depth]; {
	case field.IsEnum():
		panic(i.String() + ": a range of the enum " + field.Name() + " would be alphabetical: use Equal for each case")
	case field.IsOption() && value.IsNil():
		return s
	case field.IsOption():
		s.start = greater(s.start, append(i.prefixOf(s), 1))
	}
	if isAfter {
		bound = prefixEnd(bound)
	}
	if isStart {
		s.start = greater(s.start, bound)
	} else if s.end == nil || bytes.Compare(bound, s.end) < 0 {
		s.end = bound
	}
	return s
}

func (i *index) scanner(view *View, s span, limit int) scanner {
	prefix := i.prefixOf(s)
	if !i.isReady(view) {
		view.raise(notReady(i.String()))
	}
	if s.end == nil {
		s.end = prefixEnd(prefix)
	}
	return scanner{view: view, start: greater(prefix, s.start), end: s.end, isReverse: s.isReverse, limit: limit}
}

// visitedRows has the keys that a loop has visited. No row can come twice before a write, so a list suffices until then.
type visitedRows struct {
	view   *View
	writes int
	list   [][]byte
	set    map[string]bool
}

// add reports whether a key is new.
func (v *visitedRows) add(key []byte) bool {
	if v.view.input.Kind == InputQuery {
		return true
	} else if v.view.writes == v.writes {
		v.list = append(v.list, slices.Clone(key))
		return true
	}
	if v.set == nil {
		v.set = make(map[string]bool, len(v.list))
		for _, key := range v.list {
			v.set[string(key)] = true
		}
		v.list = nil
	}
	isNew := !v.set[string(key)]
	v.set[string(key)] = true
	return isNew
}

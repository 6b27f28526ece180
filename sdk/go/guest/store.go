package guest

// This file reads and writes the host's store, so that loops see each change and Atomic can undo it.

import (
	"bytes"
	"slices"
	"strconv"
)

// A scanner asks the host for few rows at first, and for more while the loop goes on.
const (
	scanRowsFirst = 16
	scanRowsMax   = 1024
)

// scanner reads the rows from start up to end. Each step sees the store as it is then.
type scanner struct {
	view       *View
	start, end []byte
	isReverse  bool
	// limit is that of the next request.
	limit int
	// ahead has the rows after the key last, as they were after this many writes.
	ahead  []Pair
	last   []byte
	writes int
}

func (s *scanner) next() (row Pair, ok bool) {
	if len(s.ahead) == 0 || s.writes != s.view.writes {
		if s.fetch(); len(s.ahead) == 0 {
			return row, false
		}
	}
	row, s.ahead = s.ahead[0], s.ahead[1:]
	s.last = row.Key
	return row, true
}

func (s *scanner) fetch() {
	if s.last != nil {
		if s.skipThrough(s.last); s.writes != s.view.writes {
			s.limit = 1
		}
	}
	// A longer bound would trap, and selects the same keys as its beginning.
	start, end := s.start[:min(len(s.start), keyBytesMax+1)], s.end[:min(len(s.end), keyBytesMax+1)]
	if s.ahead, s.writes = nil, s.view.writes; bytes.Compare(start, end) < 0 {
		s.ahead = s.view.host.Scan(start, end, uint32(s.limit), s.isReverse)
	}
	s.limit = min(2*s.limit, scanRowsMax)
}

// skipThrough leaves out a key and all that come before it in the scanner's direction.
func (s *scanner) skipThrough(key []byte) {
	if s.isReverse {
		s.end = lesser(s.end, key)
	} else {
		s.start = greater(s.start, successor(key))
	}
}

func lesser(a, b []byte) []byte  { return slices.MinFunc([][]byte{a, b}, bytes.Compare) }
func greater(a, b []byte) []byte { return slices.MaxFunc([][]byte{a, b}, bytes.Compare) }

// successor returns the smallest key after a key.
func successor(key []byte) []byte { return append(slices.Clip(key), 0) }

// prefixEnd returns the smallest key after all keys with a prefix, which has the zero after a table's name.
func prefixEnd(prefix []byte) []byte {
	end := slices.Clone(prefix)
	for end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	end[len(end)-1]++
	return end
}

// write sets a key, or deletes it if the value is nil.
func (c *Context) write(key, value []byte) {
	if c.writes++; c.journal.isRecording() {
		former, existed := c.peek(key)
		c.keepFormer(key, former, existed)
	}
	if value == nil {
		c.host.Delete(key)
	} else {
		c.host.Set(key, value)
	}
}

func (c *Context) deletePrefix(prefix []byte) { c.deleteSpan(prefix, prefixEnd(prefix)) }

func (c *Context) deleteSpan(start, end []byte) {
	spans, ok := c.host.(Spans)
	if !ok {
		panic("the project's bindings lack DeleteSpan: run `statehouse module update`")
	}
	rows := scanner{view: &c.View, start: start, end: end, limit: scanRowsMax}
	for isKept := c.journal.isRecording(); isKept; {
		row, ok := rows.next()
		isKept = ok && c.keepFormer(row.Key, row.Value, true)
	}
	c.writes++
	spans.DeleteSpan(start, end)
}

func (v *View) readNumber(key []byte) (number uint64, ok bool) {
	if digits, ok := v.host.Get(key); ok {
		return must(strconv.ParseUint(string(digits), 10, 64)), true
	}
	return 0, false
}

func (c *Context) writeNumber(key []byte, number uint64) {
	c.write(key, strconv.AppendUint(nil, number, 10))
}

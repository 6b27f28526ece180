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

// scanBytes is the size at which the host ends a scan before its limit.
const scanBytes = 1 << 20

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
	// isLastPage is set if the span has no rows after those.
	isLastPage bool
}

func (s *scanner) next() (row Pair, ok bool) {
	if s.writes != s.view.writes && s.last != nil && s.isUnaffected() {
		s.writes = s.view.writes
	}
	if len(s.ahead) == 0 && !s.isLastPage || s.writes != s.view.writes {
		s.fetch()
	}
	if len(s.ahead) == 0 {
		return row, false
	}
	row, s.ahead = s.ahead[0], s.ahead[1:]
	s.last = row.Key
	return row, true
}

// isUnaffected reports whether the writes since the last request lie outside the rest of the span.
func (s *scanner) isUnaffected() bool {
	keys := &s.view.writtenKeys
	if s.view.writes-s.writes > len(keys) {
		return false
	}
	for count := s.writes; count < s.view.writes; count++ {
		switch key := keys[count%len(keys)]; {
		case key == nil:
			return false
		case isSameKey(key, s.last):
		case s.isReverse && bytes.Compare(key, s.last) < 0 && bytes.Compare(key, s.start) >= 0,
			!s.isReverse && bytes.Compare(key, s.last) > 0 && bytes.Compare(key, s.end) < 0:
			return false
		}
	}
	return true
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
	size := 0
	for at := 0; at < len(s.ahead) && len(s.ahead) < s.limit; at++ {
		size += len(s.ahead[at].Key) + len(s.ahead[at].Value)
	}
	s.isLastPage = len(s.ahead) < s.limit && size < scanBytes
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

// isSameKey compares words, and from the end, where keys differ. In WebAssembly, bytes.Equal takes a step for each byte.
func isSameKey(a, b []byte) bool {
	if len(a) != len(b) {
		return false
	}
	end := len(a)
	for ; end >= 8; end -= 8 {
		if [8]byte(a[end-8:]) != [8]byte(b[end-8:]) {
			return false
		}
	}
	return string(a[:end]) == string(b[:end])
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

// countWrite lets loops notice a write. The key is nil if several may have changed.
func (c *Context) countWrite(key []byte) {
	c.writtenKeys[c.writes%len(c.writtenKeys)] = key
	c.writes++
}

// write sets a key, or deletes it if the value is nil.
func (c *Context) write(key, value []byte) {
	if c.countWrite(key); c.journal.isRecording() {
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
	c.countWrite(nil)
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

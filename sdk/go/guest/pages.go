package guest

// This file reads pages of tables and indexes. A cursor is AFTER, or AFTER~THROUGH for a page that keeps its end.

import (
	"slices"
	"strconv"
	"strings"
)

// Cursors has the interface cursors of machine.wit. A [Host] implements it for pages.
type Cursors interface {
	SealCursor(scope, position []byte) string
	OpenCursor(scope []byte, cursor string) (position []byte, ok bool)
}

// Paginate returns a page of a range in the order of the keys, with the same cursors and results as [Selection.Page].
func (t Table[K, V]) Paginate(from Reader, cursor string, limit int, within Range[K]) (rows []Row[K, V], next string) {
	s := scanner{view: from.view(), isReverse: within.Reverse}
	s.start, s.end = t.bounds(within)
	prefix, _ := t.bounds(Range[K]{Prefix: within.Prefix})
	page := newPager(&s, prefix, cursor, limit)
	for row, ok := s.next(); ok && page.add(row.Key); row, ok = s.next() {
		rows = append(rows, Row[K, V]{t.readKey(row.Key), t.read(s.view, row)})
	}
	return rows[:page.count], page.next
}

// pager decides where a page ends.
type pager struct {
	host Cursors
	// All keys of the list begin with prefix. Its scope has a further byte for the direction.
	prefix, scope      []byte
	limit, room, count int
	through, next      string
	// last is the key of the row at the limit.
	last []byte
}

// newPager also makes the scanner leave out the keys that the cursor does not select.
func newPager(s *scanner, prefix []byte, cursor string, limit int) pager {
	host, ok := s.view.host.(Cursors)
	if !ok {
		panic("the project's bindings lack the interface cursors: run `statehouse module update`")
	}
	if limit < 1 {
		s.view.raise(invalid("the limit of a page is " + strconv.Itoa(limit) + ", but must be at least 1"))
	}
	p := pager{host: host, prefix: prefix, scope: slices.Concat(prefix, []byte{0}), limit: limit, room: limit}
	if s.isReverse {
		p.scope[len(prefix)] = 1
	}
	after, through, _ := strings.Cut(cursor, "~")
	if after != "" {
		s.skipThrough(p.keyAt(s.view, after))
	}
	if through != "" {
		if key := p.keyAt(s.view, through); s.isReverse {
			s.start = greater(s.start, key)
		} else {
			s.end = lesser(s.end, successor(key))
		}
		// Without room to grow, each new row would split a page. The product may overflow.
		p.room, p.through = max(limit, 2*limit), "~"+through
	}
	s.limit = min(p.room, scanRowsMax-1) + 1
	return p
}

// add counts a row, and reports whether it fits. Otherwise the page ends at its limit.
func (p *pager) add(key []byte) bool {
	if p.count == p.room {
		p.count, p.next = p.limit, p.host.SealCursor(p.scope, p.last[len(p.prefix):])+p.through
		return false
	}
	if p.count++; p.count == p.limit {
		p.last = key
	}
	return true
}

// keyAt returns the store's key for one part of a cursor.
func (p *pager) keyAt(view *View, part string) []byte {
	position, ok := p.host.OpenCursor(p.scope, part)
	if !ok {
		view.raise(invalid("the cursor " + strconv.Quote(shorten(part, 60)) + " is not from this list: begin again without a cursor"))
	}
	return slices.Concat(p.prefix, position)
}

package guesttest

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"statehouse.invalid/sdk/guest"
)

// The limits of machine.wit.
const (
	keyBytesMax     = 64 << 10
	valueBytesMax   = 4 << 20
	writeBytesMax   = 16 << 20
	scanBytes       = 1 << 20
	eventsMax       = 10_000
	leaseChangesMax = 10_000
	logLinesMax     = 64
	logLineBytesMax = 4 << 10
)

// state is the part of a machine that a node keeps.
type state struct {
	// rows is sorted by key.
	rows      []guest.Pair
	events    []Event[[]byte]
	revision  uint64
	leases    map[uint64]lease
	attached  map[string]uint64
	lastLease uint64
	outbox
	// coverage is nil unless the rows come from a replay file.
	coverage *coverage
}

type lease struct {
	ttlMs, deadlineMs uint64
	ofClient          bool
	// retryMs is set if the lease has expired, and its end waits for an index.
	retryMs uint64
}

func (l lease) dueMs() uint64 { return max(l.deadlineMs, l.retryMs) }

func newState() state {
	return state{
		revision: 1, leases: map[uint64]lease{}, attached: map[string]uint64{},
		outbox: outbox{entries: map[guest.EntryID]Entry{}},
	}
}

// due returns the lease that ends first, by deadline and then id, if it ends by the given time.
func (s *state) due(untilMs uint64) (first uint64, ok bool) {
	for id, lease := range s.leases {
		if lease.dueMs() < untilMs || lease.dueMs() == untilMs && (!ok || id < first) {
			first, untilMs, ok = id, lease.dueMs(), true
		}
	}
	return first, ok
}

// takeLeaseID advances lastLease. A replay file can have leases that clients were granted between its inputs.
func (s *state) takeLeaseID() {
	for isTaken := true; isTaken; _, isTaken = s.leases[s.lastLease] {
		s.lastLease++
	}
}

// search returns the position of the first row at or after a key.
func (s *state) search(key []byte) (at int, found bool) {
	return slices.BinarySearchFunc(s.rows, key, func(row guest.Pair, key []byte) int { return bytes.Compare(row.Key, key) })
}

// put sets a row, or deletes it if value is nil. It returns the former value.
func (s *state) put(key, value []byte) (former []byte) {
	at, found := s.search(key)
	switch {
	case found && value != nil:
		former, s.rows[at].Value = s.rows[at].Value, value
	case found:
		former = s.rows[at].Value
		s.rows = slices.Delete(s.rows, at, at+1)
	case value != nil:
		s.rows = slices.Insert(s.rows, at, guest.Pair{Key: key, Value: value})
	}
	return former
}

// call is the host of one input. It panics where a node would trap.
type call struct {
	*state
	host *Host
	kind guest.InputKind
	// fired is the timer or reply whose command this is.
	fired *Entry
	// granted is the verdict of a query's access function. verdict is the same during the second part.
	granted, verdict []byte
	// unknownRead is the mistake of reading a row that a replay file lacks. The machine cannot recover from it.
	unknownRead string
	// isTrial marks a run that is always undone. digest sums up a run's calls of the host.
	isTrial bool
	digest  uint64
	// undo has the inverse of every change so far.
	undo                                              []func()
	emitted                                           []Event[[]byte]
	writeBytes, leaseChanges, outboxChanges, logLines int
}

// finish keeps or undoes the input's changes.
func (c *call) finish(keep bool) {
	if !keep {
		for _, undo := range slices.Backward(c.undo) {
			undo()
		}
	} else if len(c.emitted) > 0 {
		c.revision++
		c.events = append(c.events, c.emitted...)
	}
}

func limit(what string, count, most int) {
	if count > most {
		panic(fmt.Sprintf("%d %s, and the limit is %d", count, what, most))
	}
}

func checkKey(key []byte) {
	if len(key) == 0 {
		panic("a key is empty, and needs at least one byte")
	}
	limit("bytes of a key", len(key), keyBytesMax)
}

func (c *call) checkNotQuery(what string) {
	if c.kind == guest.InputQuery {
		panic("a query cannot " + what)
	}
}

func (c *call) write(what string, key, value []byte) {
	c.checkNotQuery(what)
	checkKey(key)
	limit("bytes of a value", len(value), valueBytesMax)
	c.countWrite(len(key) + len(value))
}

func (c *call) countWrite(size int) {
	c.writeBytes += size
	limit("bytes written by one input", c.writeBytes, writeBytesMax)
}

func (c *call) changeLease() {
	c.checkNotQuery("change a lease")
	c.leaseChanges++
	limit("lease changes of one input", c.leaseChanges, leaseChangesMax)
}

// remember makes the input restore an entry of a map when it is undone.
func remember[K comparable, V any](c *call, entries map[K]V, key K) {
	if former, ok := entries[key]; ok {
		c.undo = append(c.undo, func() { entries[key] = former })
	} else {
		c.undo = append(c.undo, func() { delete(entries, key) })
	}
}

func (c *call) Get(key []byte) ([]byte, bool) {
	c.note("get", key)
	checkKey(key)
	c.checkKnown(key, successor(key))
	return c.Peek(key)
}

// Peek reads a row for the library's own use, even if a replay file lacks it.
func (c *call) Peek(key []byte) ([]byte, bool) {
	if at, found := c.search(key); found {
		return c.rows[at].Value, true
	}
	return nil, false
}

func (c *call) Set(key, value []byte) {
	c.note("set", key, value)
	c.write("set a row", key, value)
	former := c.put(key, value)
	c.undo = append(c.undo, func() { c.put(key, former) })
}

func (c *call) Delete(key []byte) {
	c.note("delete", key)
	c.write("delete a row", key, nil)
	if c.coverage != nil {
		remember(c, c.coverage.absent, string(key))
		c.coverage.absent[string(key)] = true
	}
	former := c.put(key, nil)
	c.undo = append(c.undo, func() { c.put(key, former) })
}

func (c *call) DeleteSpan(start, end []byte) {
	c.note("delete-span", start, end)
	c.checkNotQuery("delete rows")
	if c.coverage != nil {
		known := c.coverage.spans
		c.coverage.spans = append(known, span{start, end})
		c.undo = append(c.undo, func() { c.coverage.spans = known })
	}
	first, _ := c.search(start)
	last, _ := c.search(end)
	former := slices.Clone(c.rows[first:last])
	for _, row := range former {
		c.countWrite(len(row.Key))
	}
	c.rows = slices.Delete(c.rows, first, last)
	c.undo = append(c.undo, func() { c.rows = slices.Insert(c.rows, first, former...) })
}

func (c *call) Scan(start, end []byte, rowsMax uint32, backward bool) (pairs []guest.Pair) {
	c.note("scan", start, end)
	limit("bytes of a scan's bound", max(len(start), len(end)), keyBytesMax+1)
	first, _ := c.search(start)
	last, _ := c.search(end)
	span := c.rows[first:max(first, last)]
	rows, size := slices.All(span), 0
	if backward {
		rows = slices.Backward(span)
	}
	for _, row := range rows {
		pairs = append(pairs, row)
		if size += len(row.Key) + len(row.Value); size >= scanBytes || len(pairs) == int(rowsMax) {
			if backward {
				start = row.Key
			} else {
				end = successor(row.Key)
			}
			break
		}
	}
	c.checkKnown(start, end)
	return pairs
}

func (c *call) Emit(key, value []byte) {
	c.note("emit", key, value)
	c.write("emit an event", key, value)
	c.emitted = append(c.emitted, Event[[]byte]{c.revision + 1, string(key), value})
	limit("events of one input", len(c.emitted), eventsMax)
}

func (c *call) Grant(ttlMs uint64) (uint64, bool) {
	c.note("grant", ttlMs)
	c.changeLease()
	if len(c.leases) >= c.host.LeasesMax {
		return 0, false
	}
	last := c.lastLease
	c.undo = append(c.undo, func() { c.lastLease = last })
	c.takeLeaseID()
	remember(c, c.leases, c.lastLease)
	c.leases[c.lastLease] = lease{ttlMs: ttlMs, deadlineMs: c.host.timeMs + ttlMs}
	return c.lastLease, true
}

func (c *call) Revoke(id uint64) bool {
	c.note("revoke", id)
	c.changeLease()
	ok := c.lives(id)
	if ok {
		c.removeLease(id)
	}
	return ok
}

// lives reports whether a lease exists and, if it is a client's, has time left.
func (c *call) lives(id uint64) bool {
	lease, ok := c.leases[id]
	return ok && lease.retryMs == 0 && (!lease.ofClient || lease.deadlineMs > c.host.timeMs)
}

// removeLease removes a lease with its attachments, and returns their keys in order.
func (c *call) removeLease(id uint64) (keys [][]byte) {
	remember(c, c.leases, id)
	delete(c.leases, id)
	for key, lease := range c.attached {
		if lease == id {
			remember(c, c.attached, key)
			delete(c.attached, key)
			keys = append(keys, []byte(key))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

func (c *call) Attach(id uint64, key []byte) bool {
	c.note("attach", id, key)
	c.changeLease()
	checkKey(key)
	ok := c.lives(id)
	if ok {
		remember(c, c.attached, string(key))
		c.attached[string(key)] = id
	}
	return ok
}

func (c *call) Detach(key []byte) {
	c.note("detach", key)
	c.changeLease()
	checkKey(key)
	remember(c, c.attached, string(key))
	delete(c.attached, string(key))
}

func (c *call) Remaining(id uint64) (uint64, bool) {
	c.note("remaining", id)
	return max(c.leases[id].deadlineMs, c.host.timeMs) - c.host.timeMs, c.lives(id)
}

func (c *call) Log(message string) {
	c.logLines++
	limit("log lines of one input", c.logLines, logLinesMax)
	limit("bytes of a log line", len(message), logLineBytesMax)
	if !c.isTrial {
		c.host.t.Log(strings.TrimRight(message, "\n"))
	}
}

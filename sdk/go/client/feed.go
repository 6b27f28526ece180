package client

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// feedCallsMax is the nodes' limit for one stream.
	feedCallsMax = 256
	// feedBytesMax leaves room for the ids and hashes in an end user's request of 256 KiB.
	feedBytesMax = 224 << 10
	// reopenDelay is how long a client waits for an index before it opens a new stream. A write that changes no
	// answer causes no message.
	reopenDelay = 50 * time.Millisecond
)

// feeds has the live queries of a client.
type feeds struct {
	// lock guards all feeds and their calls. It is never held during a wait.
	lock   sync.Mutex
	all    []*feed
	lastID int
}

// feed is a sequence of streams for a changing set of calls. It ends with its last call.
//
// Each stream begins with a linearizable read, also one that replaces another. So answers never go back, and a new
// stream includes every command that had ended before. Hashes spare it the answers that the client has.
type feed struct {
	client *Client
	lock   *sync.Mutex
	ctx    context.Context
	cancel context.CancelFunc
	calls  map[string]*liveCall
	// outdated asks for a new stream.
	outdated chan struct{}
	advanced signal
	failed   *Error
	stream   *stream
	index    uint64
	// requested is the number of the last request, and answered that of the last one with a message.
	requested, answered uint64
}

// liveCall is a query with its arguments. Equal subscriptions share it.
type liveCall struct {
	feed *feed
	// members is its JSON in a request, without the id and the hash.
	id, members string
	// deadline limits the wait for the first answer.
	deadline    time.Time
	subscribers int
	answer      *liveAnswer
	failed      *Error
	changed     signal
	// needsWhole is set after a patch that did not fit.
	needsWhole bool
}

type liveAnswer struct {
	ID string
	// Hash stays JSON, since it is only compared and sent back.
	Hash, Body json.RawMessage
	Status     int
	Bytes      []byte
	// Data replaces Body and Bytes in a large answer. With Base, it arrives as a patch of the answer with that hash.
	Data []byte
	Gzip bool
	Base json.RawMessage
}

type liveMessage struct {
	Index   uint64 `json:",string"`
	Answers []*liveAnswer
}

// mark is a moment. Its feed has passed it at this index, or with the answers to a later request.
type mark struct {
	feed           *feed
	index, request uint64
}

// signal is closed and replaced at each change.
type signal chan struct{}

func (s *signal) wake() {
	close(*s)
	*s = make(signal)
}

// subscribe counts a subscriber of a call. It also returns the present moment.
func (c *Client) subscribe(members string) (*liveCall, mark) {
	c.feeds.lock.Lock()
	defer c.feeds.lock.Unlock()
	f := c.feedFor(members)
	if f.calls[members] == nil {
		c.feeds.lastID++
		f.calls[members] = &liveCall{
			feed: f, id: strconv.Itoa(c.feeds.lastID), members: members, deadline: time.Now().Add(c.config.Timeout),
			changed: make(signal),
		}
		f.reopen()
	}
	f.calls[members].subscribers++
	return f.calls[members], f.mark()
}

// feedFor returns the feed that has a call, or else one with room. The caller holds the lock.
func (c *Client) feedFor(members string) *feed {
	all := c.feeds.all
	if at := slices.IndexFunc(all, func(f *feed) bool { return f.calls[members] != nil }); at >= 0 {
		return all[at]
	} else if at := slices.IndexFunc(all, func(f *feed) bool { return f.hasRoom(len(members)) }); at >= 0 {
		return all[at]
	}
	f := &feed{
		client: c, lock: &c.feeds.lock, calls: map[string]*liveCall{}, outdated: make(chan struct{}, 1),
		advanced: make(signal),
	}
	f.ctx, f.cancel = c.whileOpen(context.Background())
	c.feeds.all = append(all, f)
	go f.maintain()
	return f
}

func (f *feed) hasRoom(size int) bool {
	for members := range f.calls {
		size += len(members)
	}
	return len(f.calls) < feedCallsMax && size <= feedBytesMax
}

func (call *liveCall) unsubscribe() {
	call.feed.lock.Lock()
	defer call.feed.lock.Unlock()
	if call.subscribers--; call.subscribers == 0 {
		call.end(nil)
	}
}

// end removes a call from its feed. The caller holds the lock.
func (call *liveCall) end(failed *Error) {
	f := call.feed
	if f.calls[call.members] != call {
		return
	}
	delete(f.calls, call.members)
	if failed != nil {
		own := *failed
		own.MayBeApplied = false
		call.failed = &own
	}
	call.changed.wake()
	f.reopen()
	if len(f.calls) == 0 {
		f.failed = call.failed
		f.cancel()
		f.advanced.wake()
		f.client.feeds.all = slices.DeleteFunc(f.client.feeds.all, func(other *feed) bool { return other == f })
	}
}

func (f *feed) mark() mark { return mark{f, f.client.lastIndex.Load(), f.requested} }

// reach waits until the feed's answers are not older than the mark.
func (m mark) reach(ctx context.Context) *Error {
	f, overdue := m.feed, time.After(reopenDelay)
	for {
		f.lock.Lock()
		isReached := f.answered > m.request || f.stream != nil && f.index >= m.index
		hasEnded, failed, advanced := len(f.calls) == 0, f.failed, f.advanced
		if !isReached && overdue == nil && f.requested == m.request {
			f.reopen()
		}
		f.lock.Unlock()
		if isReached || hasEnded {
			return failed
		}
		select {
		case <-advanced:
		case <-overdue:
			overdue = nil
		case <-ctx.Done():
			return ended(ctx, nil)
		}
	}
}

func (f *feed) reopen() {
	select {
	case f.outdated <- struct{}{}:
	default:
	}
}

func (f *feed) maintain() {
	var failed *Error
	for failed == nil {
		select {
		case <-f.outdated:
		case <-f.ctx.Done():
		}
		var limited grace
		failed = retry(f.ctx, func(bool) *Error { return f.attempt(&limited) })
	}
	f.lock.Lock()
	defer f.lock.Unlock()
	f.endAll(failed)
}

func (f *feed) endAll(failed *Error) {
	for _, call := range f.calls {
		call.end(failed)
	}
}

// nextRequest describes the present calls. The former stream must then change no answer: the request has their hashes.
func (f *feed) nextRequest() ([]*liveCall, request) {
	f.lock.Lock()
	defer f.lock.Unlock()
	select {
	case <-f.outdated:
	default:
	}
	f.requested++
	calls := slices.Collect(maps.Values(f.calls))
	encoded := make([]string, len(calls))
	for at, call := range calls {
		known := ""
		if call.answer != nil && !call.needsWhole {
			known = `,"hash":` + string(call.answer.Hash)
		}
		encoded[at] = fmt.Sprintf(`{"id":%q,%s%s}`, call.id, call.members, known)
	}
	return calls, request{
		method: http.MethodPost, path: f.client.path("-/live"),
		header: http.Header{"Accept": {"text/event-stream"}, "Statehouse-Encodings": {"patch, gzip"}},
		body:   []byte(`{"calls":[` + strings.Join(encoded, ",") + "]}"),
	}
}

// attempt tries one node for a new stream.
func (f *feed) attempt(limited *grace) *Error {
	calls, request := f.nextRequest()
	request.timeout = f.client.config.Timeout
	var opened *stream
	var first message
	failed := f.client.atNode(f.ctx, request, func(address, token string) (failed *Error) {
		opened, first, failed = f.client.openStream(f.ctx, f.ctx, route{address, token}, request)
		return failed
	})
	f.lock.Lock()
	defer f.lock.Unlock()
	// The former stream was open until now, so that the node could reuse its runs.
	former := f.stream
	if f.stream = nil; former != nil {
		former.cancel()
	}
	if failed == nil {
		if failed = f.apply(first); failed == nil {
			f.stream, f.answered = opened, f.requested
			go f.follow(opened, f.requested)
			return nil
		}
		opened.close()
	}
	// The former stream counted against the limit too.
	isLimit := failed.Reason == ReasonLimitReached
	mayPass := failed.retry || failed.retryAfter > 0 || isLimit && former != nil
	for _, call := range calls {
		if call.answer == nil && (!mayPass || time.Now().After(call.deadline)) {
			call.end(failed)
			// The new calls may have been the cause, so the others try again.
			failed.retry = true
		}
	}
	failed.retry = failed.retry || mayPass || failed.lacksToken || failed.Reason == ReasonBadResponse ||
		isLimit && limited.lasts()
	return failed
}

// follow reads a stream to its end.
func (f *feed) follow(s *stream, number uint64) {
	defer s.close()
	var next message
	var failed *Error
	for failed == nil {
		next, failed = s.read()
		f.lock.Lock()
		if failed == nil && number == f.requested {
			failed = f.apply(next)
		}
		f.lock.Unlock()
	}
	f.lock.Lock()
	defer f.lock.Unlock()
	if f.stream == s {
		f.stream = nil
	}
	if number != f.requested {
		return
	} else if f.client.leave(f.ctx, s, failed); failed.retry {
		time.AfterFunc(backoffFirst, f.reopen)
	} else {
		f.endAll(failed)
	}
}

// apply passes on the answers of a message. The caller holds the lock.
func (f *feed) apply(m message) *Error {
	var parsed liveMessage
	if err := json.Unmarshal(m.data, &parsed); err != nil || slices.Contains(parsed.Answers, nil) {
		return &Error{Reason: ReasonBadResponse, Detail: fmt.Sprintf("%.100q is no message of live queries", m.data)}
	}
	answers := map[string]*liveAnswer{}
	for _, answer := range parsed.Answers {
		answers[answer.ID] = answer
	}
	// All are decoded before any changes, so that a failure leaves the answers of one index.
	fits := true
	for _, call := range f.calls {
		if answer := answers[call.id]; answer != nil {
			call.needsWhole = !answer.unpack(call.answer)
			fits = fits && !call.needsWhole
		}
	}
	if !fits {
		return &Error{Reason: ReasonBadResponse, Detail: "a live answer is damaged, or does not fit the last one", retry: true}
	}
	for _, call := range f.calls {
		if answer := answers[call.id]; answer != nil {
			call.answer = answer
			call.changed.wake()
		}
	}
	f.index = parsed.Index
	f.advanced.wake()
	return nil
}

package guesttest

import (
	"bytes"
	"errors"
	"maps"
	"regexp"
	"slices"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/wit"
)

// The limits and pauses of a node's outbox.
const (
	outboxChangesMax   = 10_000
	payloadBytesMax    = 1 << 20
	responseBytesMax   = 64 << 10
	delayMsMax         = 3_650 * 24 * 3_600_000
	entryOverheadBytes = 100
	pauseFirst         = time.Second
	pauseMax           = time.Hour
)

// timersAtOnceMax timers may fire without the clock moving, before the test host calls it an endless loop.
const timersAtOnceMax = 100_000

var namePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)

// Kind is the kind of an [Entry].
type Kind string

// The kinds of entry. A reply is stored only if it has crashed or was refused.
const (
	KindTimer   Kind = "timer"
	KindMessage Kind = "message"
	KindWebhook Kind = "webhook"
	KindRequest Kind = "request"
	KindReply   Kind = "reply"
)

// Entry is a timer, message, webhook or reply in the outbox.
type Entry struct {
	ID   guest.EntryID
	Kind Kind
	// Target is the receiver or the destination.
	Target string
	// Payload is the command, or the body of a webhook. Reply is empty if there is none.
	Payload, Reply string
	// Due is the time of the next attempt, of the failure, or of a request's deadline.
	Due      time.Time
	Interval time.Duration
	// Attempts have failed in a row, the last one for this Reason.
	Attempts int
	Reason   string
	// Failed entries wait for an operator.
	Failed bool
	// Request is set for a request, whose body is the Payload.
	Request   *guest.Request
	Cancelled bool

	// start is the time from which the ticks of a timer count.
	start, created time.Time
	// outcome is the outcome that a reply carries.
	outcome  guest.Outcome
	response *guest.Response
}

func (e Entry) size() int {
	return entryOverheadBytes + len(e.Target) + len(e.Payload) + len(e.Reply) + len(e.outcome.Body)
}

// outbox is the part of the state that holds the entries.
type outbox struct {
	entries    map[guest.EntryID]Entry
	entryBytes int
	lastEntry  guest.EntryID
}

func (o *outbox) putEntry(entry Entry) {
	o.removeEntry(entry.ID)
	o.entries[entry.ID] = entry
	o.entryBytes += entry.size()
}

func (o *outbox) removeEntry(id guest.EntryID) {
	if entry, ok := o.entries[id]; ok {
		delete(o.entries, id)
		o.entryBytes -= entry.size()
	}
}

// dueEntry returns the timer, reply or request that is due first, by time and then id, if it fires by the given time.
func (o *outbox) dueEntry(until time.Time) (first Entry, ok bool) {
	for _, entry := range o.entries {
		if entry.Failed || entry.Kind == KindMessage || entry.Kind == KindWebhook {
			continue
		}
		if entry.Due.Before(until) || entry.Due.Equal(until) && (!ok || entry.ID < first.ID) {
			first, until, ok = entry, entry.Due, true
		}
	}
	return first, ok
}

// Outbox returns the entries that wait or have failed, in the order of their ids.
func (h *Host) Outbox() (entries []Entry) {
	for _, id := range slices.Sorted(maps.Keys(h.state.entries)) {
		entries = append(entries, h.state.entries[id])
	}
	return entries
}

// End ends a message, webhook or request with any outcome, and runs its reply.
func (h *Host) End(id guest.EntryID, status guest.Status, code uint32, body string) {
	h.t.Helper()
	h.Respond(id, status, code, body, guest.Response{})
}

// Respond is like [Host.End], with the rest of a request's response.
func (h *Host) Respond(id guest.EntryID, status guest.Status, code uint32, body string, response guest.Response) {
	h.t.Helper()
	sent := h.sent(id)
	if response.IsCut && status == guest.StatusAnswered {
		h.t.Fatalf("a cut response is never answered: use StatusUnknown")
	}
	if sent.Kind == KindWebhook {
		body = body[:min(len(body), responseBytesMax)]
	}
	h.state.removeEntry(id)
	switch {
	case sent.Reply != "":
		outcome := guest.Outcome{ID: id, Status: status, Code: code, Body: []byte(body)}
		reply := Entry{ID: id, Kind: KindReply, Target: sent.Target, Payload: sent.Reply, outcome: outcome, created: h.Time()}
		if sent.Kind == KindRequest {
			reply.response = &response
		}
		h.fire(reply)
	case status == guest.StatusRefused:
		h.state.putEntry(h.failed(sent, (&guest.Refusal{Code: code, Message: body}).Error()))
	case status != guest.StatusAnswered:
		h.state.putEntry(h.failed(sent, body))
	}
}

// Answer ends a message with the answer of its command, and runs its reply.
func Answer[A, T, F any](h *Host, id guest.EntryID, remote guest.Remote[A, T, F], answer T) {
	h.t.Helper()
	h.endMessage(id, remote.Name(), guest.StatusAnswered, 0, answer)
}

// Refuse ends a message with the typed error of its command, and runs its reply.
func Refuse[A, T, F any](h *Host, id guest.EntryID, remote guest.Remote[A, T, F], failure F) {
	h.t.Helper()
	h.endMessage(id, remote.Name(), guest.StatusRefused, guest.CodeFailure, failure)
}

func (h *Host) endMessage(id guest.EntryID, command string, status guest.Status, code uint32, value any) {
	h.t.Helper()
	sent := h.sent(id)
	if name, _, _ := wit.SplitCall([]byte(sent.Payload)); sent.Kind != KindMessage || name != command {
		h.t.Fatalf("the %s %d is not a call of %s: %.60s", sent.Kind, id, command, sent.Payload)
	}
	json, err := wit.Marshal(value)
	if err != nil {
		h.t.Fatalf("%s: %v", command, err)
	}
	h.End(id, status, code, string(json))
}

func (h *Host) sent(id guest.EntryID) Entry {
	h.t.Helper()
	entry := h.state.entries[id]
	if entry.Failed || entry.Kind != KindMessage && entry.Kind != KindWebhook && entry.Kind != KindRequest {
		h.t.Fatalf("no message or webhook with the id %d is waiting: see Outbox", id)
	}
	return entry
}

// fire applies a timer or reply, and keeps it if it repeats or fails. An overdue request ends as unknown.
func (h *Host) fire(entry Entry) {
	if entry.Kind == KindRequest {
		why := "the deadline has passed"
		if entry.Cancelled {
			why = "the request was cancelled"
		}
		h.End(entry.ID, guest.StatusUnknown, 0, why)
		return
	}
	// A repeating timer stays stored, so that its command can cancel it.
	if entry.Interval == 0 {
		h.state.removeEntry(entry.ID)
	}
	_, err := h.send(guest.Input{Kind: guest.InputCommand, Bytes: []byte(entry.Payload)}, &entry)
	_, repeats := h.state.entries[entry.ID]
	var crash *Crash
	switch {
	case errors.As(err, &crash):
		h.state.putEntry(h.afterCrash(entry, "the command crashed: "+crash.Reason))
	case awaitsIndex(err) && repeats:
		entry.Due = h.nextAttempt(h.Time().Sub(entry.start) % entry.Interval)
		h.state.putEntry(entry)
	case awaitsIndex(err):
		entry.Due, entry.Reason = h.nextAttempt(min(h.Time().Sub(entry.start), h.Time().Sub(entry.created))), err.Error()
		h.state.putEntry(entry)
	case repeats:
		ticks := h.Time().Sub(entry.start)/entry.Interval + 1
		entry.Due, entry.Attempts, entry.Reason = entry.start.Add(ticks*entry.Interval), 0, ""
		if err != nil {
			entry.Reason = err.Error()
		}
		h.state.putEntry(entry)
	case err != nil:
		h.state.putEntry(h.failed(entry, err.Error()))
	}
}

func awaitsIndex(err error) bool {
	refusal, ok := err.(*guest.Refusal)
	return ok && refusal.Code == guest.CodeIndexNotReady
}

// nextAttempt returns the time at which an input runs again, after it has waited this long for an index.
func (h *Host) nextAttempt(waited time.Duration) time.Time {
	return h.Time().Add(min(max(waited/4, pauseFirst), time.Minute).Truncate(time.Millisecond))
}

func (h *Host) afterCrash(entry Entry, reason string) Entry {
	if entry.Attempts+1 >= h.DeliveryAttempts {
		return h.failed(entry, reason)
	}
	pause := min(pauseFirst<<min(entry.Attempts, 20), pauseMax)
	entry.Due, entry.Attempts, entry.Reason = h.Time().Add(pause), entry.Attempts+1, reason
	return entry
}

func (h *Host) failed(entry Entry, reason string) Entry {
	entry.Due, entry.Attempts, entry.Reason, entry.Failed = h.Time(), entry.Attempts+1, reason, true
	return entry
}

var _ guest.Messages = (*call)(nil)

func (c *call) changeOutbox() {
	c.checkNotQuery("change the outbox")
	c.outboxChanges++
	limit("outbox changes of one input", c.outboxChanges, outboxChangesMax)
}

func (c *call) enqueue(entry Entry) (guest.EntryID, error) {
	if max(len(entry.Payload), len(entry.Reply)) > payloadBytesMax {
		return 0, guest.ErrTooLarge
	}
	if c.entryBytes+entry.size() > c.host.OutboxBytes {
		return 0, guest.ErrOutboxFull
	}
	c.countWrite(entry.size())
	c.lastEntry++
	entry.ID, entry.created = c.lastEntry, c.host.Time()
	c.putEntry(entry)
	c.undo = append(c.undo, func() {
		c.removeEntry(entry.ID)
		c.lastEntry--
	})
	return entry.ID, nil
}

func (c *call) Schedule(command []byte, atMs, intervalMs uint64) (guest.EntryID, error) {
	c.note("schedule", command, atMs, intervalMs)
	c.changeOutbox()
	dueMs := max(atMs, c.host.timeMs)
	if max(dueMs-c.host.timeMs, intervalMs) > delayMsMax {
		return 0, guest.ErrTooFar
	}
	interval := time.Duration(intervalMs) * time.Millisecond
	return c.enqueue(Entry{
		Kind: KindTimer, Payload: string(command), Due: timeOf(dueMs), Interval: interval, start: timeOf(atMs),
	})
}

func (c *call) Cancel(id guest.EntryID) bool {
	c.note("cancel", id)
	c.changeOutbox()
	timer := c.entries[id]
	switch {
	case timer.Kind == KindTimer:
		c.removeEntry(id)
	case timer.Kind == KindRequest && !timer.Cancelled:
		cancelled := timer
		cancelled.Cancelled, cancelled.Due = true, c.host.Time()
		c.putEntry(cancelled)
	default:
		return false
	}
	c.undo = append(c.undo, func() { c.putEntry(timer) })
	return true
}

func (c *call) Send(machine string, command, reply []byte) (guest.EntryID, error) {
	c.note("send", machine, command, reply)
	return c.deliver(KindMessage, machine, command, reply)
}

func (c *call) Post(destination string, body, reply []byte) (guest.EntryID, error) {
	c.note("post", destination, body, reply)
	return c.deliver(KindWebhook, destination, body, reply)
}

func (c *call) deliver(kind Kind, target string, payload, reply []byte) (guest.EntryID, error) {
	c.changeOutbox()
	if !namePattern.MatchString(target) {
		return 0, guest.ErrBadName
	}
	return c.enqueue(Entry{Kind: kind, Target: target, Payload: string(payload), Reply: string(reply), Due: c.host.Time()})
}

func (c *call) StartRequest(target string, request guest.Request, deadlineMs uint64, reply []byte) (guest.EntryID, error) {
	c.note("request", target, request, reply)
	c.changeOutbox()
	if !namePattern.MatchString(target) {
		return 0, guest.ErrBadName
	} else if deadlineMs > delayMsMax {
		return 0, guest.ErrTooFar
	}
	entry := Entry{Kind: KindRequest, Target: target, Payload: string(request.Body), Reply: string(reply), Request: &request}
	entry.Due = timeOf(c.host.timeMs + deadlineMs)
	request.Path, request.Body = slices.Clone(request.Path), nil
	request.Query, request.Headers = slices.Clone(request.Query), slices.Clone(request.Headers)
	return c.enqueue(entry)
}

func (c *call) CurrentResponse() (guest.Response, bool) {
	if c.fired == nil || c.fired.response == nil {
		return guest.Response{}, false
	}
	return guest.Response{Headers: slices.Clone(c.fired.response.Headers), IsCut: c.fired.response.IsCut}, true
}

func (c *call) CurrentTimer() (guest.EntryID, bool) {
	if c.fired == nil || c.fired.Kind != KindTimer {
		return 0, false
	}
	return c.fired.ID, true
}

func (c *call) CurrentSender() (string, bool) {
	if c.fired != nil || c.kind != guest.InputCommand {
		return "", false
	}
	return c.host.Sender, c.host.Sender != ""
}

func (c *call) CurrentOutcome() (guest.Outcome, bool) {
	if c.fired == nil || c.fired.Kind != KindReply {
		return guest.Outcome{}, false
	}
	outcome := c.fired.outcome
	outcome.Body = bytes.Clone(outcome.Body)
	return outcome, true
}

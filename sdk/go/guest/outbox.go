package guest

import (
	"errors"
	"reflect"
	"strconv"
	"strings"
	"time"

	"statehouse.invalid/sdk/wit"
)

// EntryID is the id of a timer, message or webhook. Ids count from 1.
type EntryID uint64

// The reasons why a timer, message or webhook was not made. Test for them with [errors.Is].
var (
	ErrOutboxFull = errors.New("the outbox has reached the machine's setting outbox_bytes: " +
		"try again later, drop failed entries, or raise the setting")
	ErrTooLarge = errors.New("a command or body can have at most 1 MiB: keep the data in a table, or split it")
	ErrTooFar   = errors.New("a timer can be at most 3,650 days ahead: set an earlier one")
	ErrBadName  = errors.New("the name of a machine or destination has 1 to 63 of a-z, 0-9, '-', '_' and '.', " +
		"and begins with a letter or digit")
)

// valueError adds the rejected value to one of those errors.
type valueError struct {
	value string
	err   error
}

func (e *valueError) Error() string { return e.value + ": " + e.err.Error() }
func (e *valueError) Unwrap() error { return e.err }

// Status says how a message or webhook ended.
type Status uint8

// The statuses, in the order of machine.wit.
const (
	// StatusAnswered means that the receiver applied the command, or that the destination responded with 200 to 299.
	StatusAnswered Status = iota
	// StatusRefused means that the receiver refused the command, or that the destination responded with a status that is
	// not retried.
	StatusRefused
	// StatusFailed means that the command was not applied, because it crashed or exceeded a limit of the receiver.
	// For a request, it means that no attempt has arrived.
	StatusFailed
	// StatusUnknownReceiver means that no machine or destination has the name.
	StatusUnknownReceiver
	// StatusDenied means that this machine may not use the receiver or the destination.
	StatusDenied
	// StatusUnknown means that it may or may not have taken effect: for example, an operator dropped it.
	StatusUnknown
)

var statusNames = [...]string{"answered", "refused", "failed", "unknown-receiver", "denied", "unknown"}

func (s Status) String() string { return statusNames[min(s, StatusUnknown)] }

// Outcome is the end of the message or webhook ID. [Remote] decodes the answer or the typed error of a message.
type Outcome struct {
	ID     EntryID
	Status Status
	// Code is the refusal's code or the HTTP status, and otherwise 0.
	Code uint32
	// Body is the answer, the refusal's message, the first 64 KiB of the response, or else an explanation.
	Body []byte
}

// Text returns the body as UTF-8, with U+FFFD in place of other bytes.
func (o Outcome) Text() string { return strings.ToValidUTF8(string(o.Body), "\uFFFD") }

func (c *Context) messages() Messages {
	messages, ok := c.host.(Messages)
	if !ok {
		panic("the project's bindings lack the interface messages: copy gen/ and wit/ from a new project")
	}
	return messages
}

// Sender returns the name of the machine that sent this command as a message.
func (c *Context) Sender() (machine string, ok bool) { return c.messages().CurrentSender() }

// Timer returns the id of the timer that sent this command.
func (c *Context) Timer() (id EntryID, ok bool) { return c.messages().CurrentTimer() }

// Outcome returns the outcome of a message or webhook, if this command is its reply.
func (c *Context) Outcome() (outcome Outcome, ok bool) { return c.messages().CurrentOutcome() }

// After sets a timer that fires once after a delay, rounded up to milliseconds.
func (c *Context) After(delay time.Duration, call *LocalCall) (EntryID, error) {
	return c.schedule(call, c.input.TimeMs+milliseconds(delay), 0)
}

// At sets a timer that fires once at a time, or at once if that has passed.
func (c *Context) At(at time.Time, call *LocalCall) (EntryID, error) {
	// The difference saturates, where UnixMilli would overflow.
	return c.After(at.Sub(c.Time()), call)
}

// Every sets a timer that fires after each interval, until it is cancelled. It panics if the interval is not positive.
func (c *Context) Every(interval time.Duration, call *LocalCall) (EntryID, error) {
	if interval <= 0 {
		panic("the interval " + interval.String() + " is too short: use at least 1 ms")
	}
	intervalMs := milliseconds(interval)
	return c.schedule(call, c.input.TimeMs+intervalMs, intervalMs)
}

func (c *Context) schedule(call *LocalCall, atMs, intervalMs uint64) (EntryID, error) {
	if call == nil {
		panic("a timer needs a command: pass the result of guest.Call")
	}
	id, err := c.messages().Schedule(call.command, atMs, intervalMs)
	if err == nil && c.journal.isRecording() {
		c.journal.onUndo(func() { c.messages().Cancel(id) })
	}
	if err == ErrTooFar {
		return 0, &valueError{strconv.FormatUint(atMs-c.input.TimeMs, 10) + " ms", err}
	}
	return id, withSize(err, len(call.command))
}

// Cancel deletes a timer, and reports whether there was one. There is none after it has fired.
// With the id of a request, it ends the attempts; the reply still runs.
func (c *Context) Cancel(timer EntryID) bool {
	existed := c.messages().Cancel(timer)
	c.journal.noteFinal(existed, "cancelled a timer")
	return existed
}

// Send sends a command to a machine, exactly once and in order. This machine receives the reply with the outcome.
// If the reply is nil, a message that is not answered is kept as failed.
func (c *Context) Send(machine string, call RemoteCall, reply *LocalCall) (EntryID, error) {
	id, err := deliver(c.messages().Send, machine, call.command, reply)
	c.journal.noteFinal(err == nil, "sent a message")
	return id, err
}

// Post posts a value to a destination, in the JSON of package wit. The reply is as for [Context.Send].
// It panics if the value has no such JSON, or if tags of encoding/json ask for other fields.
func (c *Context) Post(destination string, value any, reply *LocalCall) (EntryID, error) {
	return c.PostRaw(destination, outgoingJSON(value, "PostRaw"), reply)
}

// outgoingJSON encodes a value for another service. raw names the way to send other bytes.
func outgoingJSON(value any, raw string) []byte {
	body := must(wit.Marshal(value))
	if value != nil {
		if err := wit.CheckJSONTags(reflect.TypeOf(value), true); err != nil {
			panic(err.Error() + "; or use json.Marshal and " + raw)
		}
	}
	return body
}

// PostRaw is like [Context.Post], with exactly this body.
func (c *Context) PostRaw(destination string, body []byte, reply *LocalCall) (EntryID, error) {
	id, err := deliver(c.messages().Post, destination, body, reply)
	c.journal.noteFinal(err == nil, "posted a webhook")
	return id, err
}

func deliver(
	send func(target string, payload, reply []byte) (EntryID, error), target string, payload []byte, reply *LocalCall,
) (EntryID, error) {
	var command []byte
	if reply != nil {
		command = reply.command
	}
	// A string that is not UTF-8 would trap.
	id, err := send(strings.ToValidUTF8(target, "?"), payload, command)
	if err == ErrBadName {
		return 0, &valueError{strconv.Quote(target[:min(len(target), 80)]), err}
	}
	return id, withSize(err, max(len(payload), len(command)))
}

func withSize(err error, size int) error {
	if err == ErrTooLarge {
		return &valueError{strconv.Itoa(size) + " bytes", err}
	}
	return err
}

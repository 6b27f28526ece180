// Package guesttest runs the program's machine in `go test`, with a clock that the test advances.
//
//	host := guesttest.New(t)
//	host.Command("deposit", "ann", 100).Want(100)
//	host.Command("deposit", "ann", -1).WantFailure(Failure{BadAmount: wit.Some[int64](-1)})
//
// Arguments, answers, rows and events pass through their JSON, and the limits of machine.wit hold, except those on fuel
// and memory. Values are converted to the declared types like constants: see wit.Convert. time.Now is the computer's
// clock here, so read the time from the context.
package guesttest

import (
	"fmt"
	"reflect"
	"runtime/debug"
	"testing"
	"time"

	"statehouse.invalid/sdk/guest"
	"statehouse.invalid/sdk/lint"
	"statehouse.invalid/sdk/wit"
)

// Start is the time at which every test begins.
var Start = time.Date(2030, time.January, 1, 0, 0, 0, 0, time.UTC)

// A machine's local time is UTC on every node.
func init() { time.Local = time.UTC }

// Host holds one machine. Tests can run in parallel, each with its own host.
type Host struct {
	// User sends the following inputs. It is empty in a cluster without users.
	User string
	// Roles and Claims are those of their caller. The claims are values of JSON.
	Roles  []string
	Claims map[string]any
	// Sender is the machine that sends the following commands as messages. If User is set, their user is machine:SENDER.
	Sender string
	// LeasesMax is the machine's limit on leases.
	LeasesMax int
	// OutboxBytes and DeliveryAttempts are the machine's settings outbox_bytes and delivery_attempts.
	OutboxBytes, DeliveryAttempts int
	// AllowGlobals turns off the search for state in global variables, which runs some inputs twice.
	AllowGlobals bool

	t      testing.TB
	state  state
	index  uint64
	timeMs uint64
	// replayed is set during an input of a replay file.
	replayed *caller
	// globals has the functions that may change a global.
	globals map[string]lint.Global
}

// New creates the machine, with the arguments of its hook init. Mistakes in declarations or in the source end the test.
func New(t testing.TB, arguments ...any) *Host {
	t.Helper()
	host := NewEmpty(t)
	host.Create(arguments...).Want(nil)
	return host
}

// NewEmpty returns a host before the machine's creation, for tests of [Host.Create].
func NewEmpty(t testing.TB) *Host {
	t.Helper()
	if _, err := guest.Describe(); err != nil {
		t.Fatalf("the machine's declarations have mistakes:\n%v", err)
	}
	host := &Host{
		LeasesMax: 1_000_000, OutboxBytes: 256 << 20, DeliveryAttempts: 20,
		t: t, state: newState(), timeMs: uint64(Start.UnixMilli()),
	}
	host.checkSource()
	return host
}

// Create calls the hook init.
func (h *Host) Create(arguments ...any) Outcome {
	h.t.Helper()
	return h.call(guest.Input{Kind: guest.InputCreated}, "init", arguments)
}

// Upgrade calls the hook upgrade, as if this module replaced the one with the digest previous.
func (h *Host) Upgrade(previous string, arguments ...any) Outcome {
	h.t.Helper()
	return h.call(guest.Input{Kind: guest.InputUpgraded, Previous: previous}, "upgrade", arguments)
}

// WantRefusal applies a command, and ends the test unless it is refused with a code such as guest.CodeDuplicate.
func (h *Host) WantRefusal(code uint32, name string, arguments ...any) {
	h.t.Helper()
	h.wantRefusal(guest.InputCommand, code, name, arguments)
}

func (h *Host) wantRefusal(kind guest.InputKind, code uint32, name string, arguments []any) {
	h.t.Helper()
	input, _, _ := h.encode(guest.Input{Kind: kind}, name, arguments)
	answer, err := h.Send(input)
	if refusal, ok := err.(*guest.Refusal); !ok || refusal.Code != code {
		h.t.Fatalf("%s: got the answer %#q and the error %v, want a refusal with code %d", name, answer, err, code)
	}
}

// Command applies a command. Bad arguments, duplicates and crashes end the test.
func (h *Host) Command(name string, arguments ...any) Outcome {
	h.t.Helper()
	return h.call(guest.Input{Kind: guest.InputCommand}, name, arguments)
}

// Query runs a query. Bad arguments, denied access and crashes end the test.
func (h *Host) Query(name string, arguments ...any) Outcome {
	h.t.Helper()
	return h.call(guest.Input{Kind: guest.InputQuery}, name, arguments)
}

// encode completes the input that calls a function, and returns the types of that function's results.
func (h *Host) encode(input guest.Input, name string, arguments []any) (_ guest.Input, answer, failure reflect.Type) {
	h.t.Helper()
	isHook := input.Kind == guest.InputCreated || input.Kind == guest.InputUpgraded
	parameters, answer, failure, err := guest.Signature(input.Kind, name)
	if err != nil && isHook && len(arguments) == 0 {
		answer, err = reflect.TypeFor[wit.None](), nil
	}
	if err == nil {
		input.Bytes, err = wit.ConvertArguments(parameters, arguments)
	}
	if err != nil {
		h.t.Fatalf("%s: %v", name, err)
	}
	if !isHook {
		input.Bytes = fmt.Appendf(nil, `{"%s":%s}`, name, input.Bytes)
	}
	return input, answer, failure
}

func (h *Host) call(input guest.Input, name string, arguments []any) Outcome {
	h.t.Helper()
	input, answer, failure := h.encode(input, name, arguments)
	json, err := h.Send(input)
	if refusal, ok := err.(*guest.Refusal); ok && refusal.Code == guest.CodeFailure {
		return Outcome{refusal.Message, true, h.t, name, answer, failure}
	} else if err != nil {
		h.t.Fatalf("%s: %v", name, err)
	}
	return Outcome{string(json), false, h.t, name, answer, failure}
}

// Crash is a panic of the machine, or a call that a node would end with a trap.
type Crash struct {
	Reason, Stack string
}

func (c *Crash) Error() string { return "the machine crashed: " + c.Reason + "\n" + c.Stack }

// Send gives the machine the bytes of an input, for tests of bad arguments and crashes. The host sets the index, the
// time and the revision. An error is a [*guest.Refusal] or a [*Crash], and the input has been undone.
func (h *Host) Send(input guest.Input) (answer []byte, err error) { return h.send(input, nil) }

// send runs an input, which is the command of the entry fired unless that is nil.
func (h *Host) send(input guest.Input, fired *Entry) (answer []byte, err error) {
	h.t.Helper()
	var finding string
	err = h.run(input, func(call *call, input guest.Input) error {
		call.fired = fired
		var refusal *guest.Refusal
		if answer, refusal, finding = call.handle(input); refusal != nil {
			return refusal
		}
		limit("bytes of an answer", len(answer), valueBytesMax)
		return nil
	})
	if finding != "" {
		h.t.Fatalf("%s. Nodes reset globals at any time: keep the value in a table, and do not cache rows. "+
			"Host.AllowGlobals turns this check off", finding)
	}
	return answer, err
}

// Run calls a function as if it were a command, to fill or inspect tables.
func (h *Host) Run(f func(ctx *guest.Context)) {
	h.t.Helper()
	err := h.run(guest.Input{}, func(call *call, input guest.Input) error {
		f(guest.NewContext(call, input))
		return nil
	})
	if err != nil {
		h.t.Fatal(err)
	}
}

// run runs one input, and undoes it if it fails.
func (h *Host) run(input guest.Input, f func(*call, guest.Input) error) (err error) {
	call := &call{state: &h.state, host: h, kind: input.Kind}
	input.Revision = h.state.revision
	if input.Kind != guest.InputQuery {
		h.index++
		input.Revision++
	}
	input.Index, input.TimeMs = h.index, h.timeMs
	defer func() {
		if reason := recover(); reason != nil {
			err = &Crash{fmt.Sprint(reason), string(debug.Stack())}
		} else if call.unknownRead != "" {
			err = &Crash{Reason: call.unknownRead}
		}
		call.finish(err == nil)
	}()
	return f(call, input)
}

// Time returns the log's clock.
func (h *Host) Time() time.Time { return timeOf(h.timeMs) }

func timeOf(ms uint64) time.Time { return time.UnixMilli(int64(ms)).UTC() }

// Advance moves the clock forward. Leases end and timers fire on the way, each at its time. A timer or reply that fails
// does not end the test: as on a node, it stays in the [Host.Outbox] with its reason.
func (h *Host) Advance(by time.Duration) {
	h.t.Helper()
	if by < 0 {
		h.t.Fatalf("the clock cannot go back by %v", -by)
	}
	until := h.timeMs + uint64(by.Milliseconds())
	for firedAtOnce := 0; firedAtOnce <= timersAtOnceMax; {
		next := until
		entry, isEntryDue := h.state.dueEntry(timeOf(until))
		if isEntryDue {
			next = uint64(entry.Due.UnixMilli())
		}
		if id, ok := h.state.due(next); ok {
			h.timeMs = max(h.timeMs, h.state.leases[id].dueMs())
			h.endLease(id)
			continue
		}
		if next > h.timeMs {
			h.timeMs, firedAtOnce = next, 0
		}
		if !isEntryDue {
			return
		}
		h.fire(entry)
		firedAtOnce++
	}
	h.t.Fatalf("%d timers fired at once: does each set one without a delay?", timersAtOnceMax)
}

// Grant starts a lease, as a client does.
func (h *Host) Grant(ttl time.Duration) guest.Lease {
	h.state.takeLeaseID()
	ms := uint64(ttl.Milliseconds())
	h.state.leases[h.state.lastLease] = lease{ttlMs: ms, deadlineMs: h.timeMs + ms, ofClient: true}
	return guest.Lease(h.state.lastLease)
}

// Renew gives a client's lease its full time again, and reports whether there is such a lease.
func (h *Host) Renew(id guest.Lease) bool {
	lease := h.state.leases[uint64(id)]
	if lease.ofClient {
		lease.deadlineMs = h.timeMs + lease.ttlMs
		h.state.leases[uint64(id)] = lease
	}
	return lease.ofClient
}

// Revoke ends a client's lease, and reports whether there was such a lease.
func (h *Host) Revoke(id guest.Lease) bool {
	h.t.Helper()
	ofClient := h.state.leases[uint64(id)].ofClient
	if ofClient {
		h.endLease(uint64(id))
	}
	return ofClient
}

func (h *Host) endLease(id uint64) {
	h.t.Helper()
	deadlineMs := min(h.state.leases[id].deadlineMs, h.timeMs)
	// The lease stays gone even if the machine's function crashes.
	keys := (&call{state: &h.state}).removeLease(id)
	if _, err := h.Send(guest.Input{Kind: guest.InputLeaseEnded, Lease: id, Keys: keys}); awaitsIndex(err) {
		retry := h.nextAttempt(h.Time().Sub(timeOf(deadlineMs)))
		h.state.leases[id] = lease{deadlineMs: deadlineMs, retryMs: uint64(retry.UnixMilli())}
		for _, key := range keys {
			h.state.attached[string(key)] = id
		}
	} else if err != nil {
		h.t.Fatalf("the end of lease %d: %v", id, err)
	}
}

// Event is an event that the machine emitted.
type Event[E any] struct {
	Revision uint64
	Key      string
	Value    E
}

// Events returns all events so far. E is the type of guest.NewEvents.
func Events[E any](h *Host) []Event[E] {
	h.t.Helper()
	events := make([]Event[E], len(h.state.events))
	for at, event := range h.state.events {
		events[at].Revision, events[at].Key = event.Revision, event.Key
		if err := wit.Unmarshal(event.Value, &events[at].Value, wit.Strict); err != nil {
			h.t.Fatalf("event %d: %v", at, err)
		}
	}
	return events
}

// Outcome is the answer or the typed error of a function.
type Outcome struct {
	// JSON is the error if Failed is true, and otherwise the answer.
	JSON   string
	Failed bool

	t               testing.TB
	function        string
	answer, failure reflect.Type
}

// Want ends the test unless the function gave this answer. Nil stands for no answer, and for an empty option.
func (o Outcome) Want(answer any) {
	o.t.Helper()
	o.want(false, answer, o.answer)
}

// WantFailure ends the test unless the function refused with this error.
func (o Outcome) WantFailure(failure any) {
	o.t.Helper()
	if o.failure == nil {
		o.t.Fatalf("%s returns no error", o.function)
	}
	o.want(true, failure, o.failure)
}

func (o Outcome) want(failed bool, wanted any, t reflect.Type) {
	o.t.Helper()
	if wanted == nil && t == reflect.TypeFor[wit.None]() {
		wanted = wit.None{}
	}
	var json []byte
	value, err := wit.Convert(wanted, t)
	if err == nil {
		json, err = wit.Append(nil, "value", value)
	}
	if err != nil {
		o.t.Fatalf("%s: the wanted value is invalid: %v", o.function, err)
	}
	if want := (Outcome{JSON: string(json), Failed: failed}); o.String() != want.String() {
		o.t.Fatalf("%s: got %v, want %v", o.function, o, want)
	}
}

// Answer reads the answer into the variable that target points to. It ends the test if the function refused.
func (o Outcome) Answer(target any) {
	o.t.Helper()
	if o.Failed {
		o.t.Fatalf("%s: got %v, want an answer", o.function, o)
	}
	if err := wit.Unmarshal([]byte(o.JSON), target, wit.Strict); err != nil {
		o.t.Fatalf("%s: %v", o.function, err)
	}
}

func (o Outcome) String() string {
	if o.Failed {
		return "the error " + o.JSON
	}
	return "the answer " + o.JSON
}

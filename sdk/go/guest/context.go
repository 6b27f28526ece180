package guest

import (
	"errors"
	"math"
	"reflect"
	"time"

	"statehouse.invalid/sdk/wit"
)

// View is the state that a query reads.
type View struct {
	host  Host
	input Input
	// writes counts the changes of tables, so that iterators notice them. writtenKeys has the keys of the last ones.
	writes      int
	writtenKeys [4][]byte
	loans       loans
	journal     journal
	// raised is the refusal that is unwinding the machine's function.
	raised error
	// isOperator is set during a call by `statehouse table`, and skipsIndexes by WithoutIndexes.
	isOperator, skipsIndexes bool
	// sharedQuery names the query whose second part is running.
	sharedQuery string
}

// Context is the state that a command or hook reads and changes.
type Context struct {
	View
}

// Reader is a [*View], a [*SharedView] or a [*Context].
type Reader interface {
	view() *View
}

func (v *View) view() *View { return v }

// Time returns the log's clock, which is the same on every replica and stands still during an input.
func (v *View) Time() time.Time {
	return time.UnixMilli(int64(v.position("time", v.input.TimeMs))).UTC()
}

// Index returns the position in the machine's log.
func (v *View) Index() uint64 { return v.position("index", v.input.Index) }

// Revision returns the revision that a command's events will have. In a query it is that of the latest events.
func (v *View) Revision() uint64 { return v.position("revision", v.input.Revision) }

// User returns the sender of the input. There is none in a cluster without users, for an anonymous caller, when a lease
// ends, and in timers and replies.
func (v *View) User() (name string, ok bool) {
	v.needCaller("user")
	return v.host.User()
}

// Log writes a line of at most 4 KiB to the node's log. An input can write 64 lines.
func (v *View) Log(message string) { v.host.Log(message) }

// PreviousModule returns the digest of the module that an upgrade replaces. Outside that hook it is empty.
func (c *Context) PreviousModule() string { return c.input.Previous }

// Lease is the id of a lease: a client's, or a timer of the machine.
type Lease uint64

// ErrTooManyLeases means that the machine or the user has reached the limit on leases.
var ErrTooManyLeases = errors.New("the machine or the user has reached the limit on leases")

// Grant starts a lease that ends after ttl, rounded up to milliseconds, and attaches the keys to it. The function of
// [OnLeaseEnd] gets them when it ends. The only error is [ErrTooManyLeases].
func (c *Context) Grant(ttl time.Duration, keys ...string) (Lease, error) {
	id, ok := c.host.Grant(milliseconds(ttl))
	if !ok {
		return 0, ErrTooManyLeases
	}
	if c.journal.isRecording() {
		c.journal.onUndo(func() { c.host.Revoke(id) })
	}
	for _, key := range keys {
		c.Attach(Lease(id), key)
	}
	return Lease(id), nil
}

// milliseconds rounds a duration up. A negative one is 0.
func milliseconds(duration time.Duration) uint64 {
	ms := max(duration, 0).Milliseconds()
	if duration%time.Millisecond > 0 {
		ms++
	}
	return uint64(ms)
}

// Revoke ends a lease without calling the function of [OnLeaseEnd], and reports whether the lease existed.
func (c *Context) Revoke(lease Lease) bool {
	existed := c.host.Revoke(uint64(lease))
	c.journal.noteFinal(existed, "revoked a lease")
	return existed
}

// Attach moves a key to a lease, and reports whether the lease exists. The key must not be empty.
func (c *Context) Attach(lease Lease, key string) bool {
	if !c.journal.isRecording() {
		return c.host.Attach(uint64(lease), []byte(key))
	}
	_, exists := c.host.Remaining(uint64(lease))
	if exists {
		c.journal.holdBack(func() {
			// If the lease was revoked meanwhile, that would have detached the key.
			if !c.Attach(lease, key) {
				c.Detach(key)
			}
		})
	}
	return exists
}

// Detach takes a key from its lease, if it has one.
func (c *Context) Detach(key string) {
	if c.journal.isRecording() {
		c.journal.holdBack(func() { c.Detach(key) })
	} else {
		c.host.Detach([]byte(key))
	}
}

// Remaining returns the time until a lease ends, if the lease exists.
func (v *View) Remaining(lease Lease) (left time.Duration, ok bool) {
	ms, ok := v.host.Remaining(uint64(lease))
	return time.Duration(min(ms, uint64(math.MaxInt64/time.Millisecond))) * time.Millisecond, ok
}

// Events emits the machine's events. E is a variant or an enum, and has the name `event` in the interface.
type Events[E any] struct{}

// NewEvents declares the type of the machine's events.
func NewEvents[E any]() Events[E] {
	machine.events = append(machine.events, reflect.TypeFor[E]())
	return Events[E]{}
}

// Emit sends an event to watchers, which select events by key or prefix. An empty key stands for the case's name.
func (Events[E]) Emit(ctx *Context, key string, event E) {
	var codec wit.Codec[E]
	json := keep(must(codec.Append(takeBuffer(), "event", &event)))
	if key == "" {
		key = must(wit.CaseOf(reflect.ValueOf(event)))
	}
	if key := keep(append(takeBuffer(), key...)); ctx.journal.isRecording() {
		ctx.journal.holdBack(func() { ctx.host.Emit(key, json) })
	} else {
		ctx.host.Emit(key, json)
	}
}

// finish crashes a successful input that would lose a change, or keep one that should be undone.
func (c *Context) finish() {
	c.journal.check()
	c.loans.check()
}

package guest

// This file is for the bindings of a project and for the test host. Machines do not use it.

import (
	"errors"
	"reflect"
	"strconv"
	"strings"

	"statehouse.invalid/sdk/wit"
)

// Host has the imports of machine.wit that the library uses. Neither side changes bytes that it has passed to the other.
type Host interface {
	Get(key []byte) (value []byte, ok bool)
	Set(key, value []byte)
	Delete(key []byte)
	Scan(start, end []byte, limit uint32, backward bool) []Pair
	Emit(key, value []byte)
	Grant(ttlMs uint64) (lease uint64, ok bool)
	Revoke(lease uint64) bool
	Attach(lease uint64, key []byte) bool
	Detach(key []byte)
	Remaining(lease uint64) (ms uint64, ok bool)
	User() (name string, ok bool)
	Log(message string)
}

// Spans has the function delete-span of machine.wit. A [Host] implements it to clear tables and to delete indexes.
type Spans interface {
	DeleteSpan(start, end []byte)
}

// Messages has the interface messages of machine.wit. A [Host] implements it for timers, messages and webhooks. Its errors
// are [ErrOutboxFull], [ErrTooLarge], [ErrTooFar] and [ErrBadName]. A reply that is nil is absent.
type Messages interface {
	Schedule(command []byte, atMs, intervalMs uint64) (EntryID, error)
	Cancel(timer EntryID) bool
	Send(machine string, command, reply []byte) (EntryID, error)
	Post(destination string, body, reply []byte) (EntryID, error)
	CurrentTimer() (id EntryID, ok bool)
	CurrentSender() (machine string, ok bool)
	CurrentOutcome() (outcome Outcome, ok bool)
}

// Pair is a key and a value of the host's store.
type Pair struct {
	Key, Value []byte
}

// InputKind says why the host calls the machine.
type InputKind uint8

// The kinds of inputs.
const (
	InputCommand InputKind = iota
	InputQuery
	InputCreated
	InputUpgraded
	InputLeaseEnded
)

// Input is one call of the machine by the host.
type Input struct {
	Kind                    InputKind
	Index, TimeMs, Revision uint64
	// Bytes is the command, the query, or the arguments of a hook.
	Bytes []byte
	// Previous is the module that an upgrade replaces.
	Previous string
	// Lease has ended, with these Keys.
	Lease uint64
	Keys  [][]byte
}

// The codes of refusals.
const (
	// CodeFailure is a function's typed error. The message is its JSON.
	CodeFailure = 1
	// CodeInvalid is an unknown function or bad arguments. The message is text.
	CodeInvalid = 2
	// CodeDuplicate is a write that a unique index forbids. The message is text.
	CodeDuplicate = 3
	// CodeIndexNotReady is a use of an index or count that is still being built. The message is text.
	CodeIndexNotReady = 4
	// CodeDenied is a query whose access function has returned false or nil. The message is text.
	CodeDenied = 6
)

// messageBytesMax is the host's limit on the message of a refusal.
const messageBytesMax = 4 << 10

// describeQuery asks for the machine's interface.
const describeQuery = `{"$describe":{}}`

// Refusal tells the host to undo an input.
type Refusal struct {
	Code    uint32
	Message string
}

func (r *Refusal) Error() string {
	return "refused with code " + strconv.Itoa(int(r.Code)) + ": " + r.Message
}

func invalid(message string) *Refusal { return refusalWith(CodeInvalid, message) }

func refusalWith(code uint32, message string) *Refusal {
	return &Refusal{code, shorten(message, messageBytesMax)}
}

func shorten(text string, bytesMax int) string {
	if len(text) > bytesMax {
		return strings.ToValidUTF8(text[:bytesMax-3], "") + "..."
	}
	return text
}

// NewContext returns the context of an input.
func NewContext(host Host, input Input) *Context { return &Context{View{host: host, input: input}} }

// WithoutIndexes makes a context write only rows, as a former module without indexes and counts would.
func WithoutIndexes(ctx *Context) *Context {
	ctx.skipsIndexes = true
	return ctx
}

// Handle runs the function that an input asks for.
func Handle(host Host, input Input) (answer []byte, refusal *Refusal) {
	ctx := NewContext(host, input)
	machine.inputs.Add(1)
	defer machine.inputs.Add(-1)
	defer ctx.catch(&refusal)
	return handle(ctx)
}

func handle(ctx *Context) ([]byte, *Refusal) {
	input := &ctx.input
	if machine.handleMigration != nil {
		if answer, refusal := machine.handleMigration(ctx); answer != nil || refusal != nil {
			return answer, refusal
		}
	}
	switch input.Kind {
	case InputCreated:
		return callHook(ctx, "init")
	case InputUpgraded:
		return callHook(ctx, "upgrade")
	case InputLeaseEnded:
		keys := make([]string, len(input.Keys))
		for at, key := range input.Keys {
			keys[at] = string(key)
		}
		for _, f := range machine.leaseEnds {
			f(ctx, Lease(input.Lease), keys)
		}
		ctx.finish()
		return nil, nil
	case InputQuery:
		if input.TimeMs == 0 && string(input.Bytes) == prepareQuery {
			prepareInstance()
			return []byte("null"), nil
		} else if string(input.Bytes) == observeQuery {
			return []byte(`"observable"`), nil
		} else if string(input.Bytes) != describeQuery && string(input.Bytes) != tablesQuery {
			return dispatch(ctx, roleQuery)
		}
		text, err := Describe()
		if err != nil {
			return nil, invalid(err.Error())
		} else if string(input.Bytes) == tablesQuery {
			return describeTables(), nil
		}
		return []byte(text), nil
	default:
		return dispatch(ctx, roleCommand)
	}
}

func dispatch(ctx *Context, role role) ([]byte, *Refusal) {
	name, arguments, ok := wit.SplitCall(ctx.input.Bytes)
	if !ok {
		return nil, invalid("a " + string(role) + ` is JSON of the form {"NAME":{ARGUMENTS}}; ` + known(role))
	}
	f := find(role, name)
	if f == nil && role == roleCommand {
		if task := find(roleTask, name); task != nil && machine.mayRunTask(ctx) {
			f = task
		}
	}
	if f != nil {
		return f.call(ctx, arguments)
	}
	if operate := operation(role, name); operate != nil {
		return must(wit.Marshal(operate(ctx, arguments))), nil
	}
	if role == roleCommand && string(ctx.input.Bytes) == indexCommand && machine.indexer != nil && machine.indexer.step(ctx) {
		return []byte("null"), nil
	}
	return nil, invalid(unknown(role, name))
}

func unknown(role role, name string) string {
	return "unknown " + string(role) + " " + strconv.Quote(name[:min(len(name), 60)]) + "; " + known(role)
}

func known(role role) string {
	var names []string
	for _, f := range machine.functions {
		if f.role == role {
			names = append(names, f.Name)
		}
	}
	if len(names) == 0 {
		return "the machine has no " + string(role)
	}
	return "the machine has: " + strings.Join(names, ", ")
}

func callHook(ctx *Context, name string) ([]byte, *Refusal) {
	if refusal := adoptIndexes(ctx); refusal != nil {
		return nil, refusal
	}
	arguments := ctx.input.Bytes
	if len(arguments) == 0 {
		arguments = []byte("{}")
	}
	if f := find(roleHook, name); f != nil {
		return f.call(ctx, arguments)
	}
	if _, err := must(wit.NewParameters(nil)).Unmarshal(arguments); err != nil {
		return nil, invalid("the machine has no hook " + name + ", so it takes no arguments: " + err.Error())
	}
	return []byte("null"), nil
}

func (f *function) call(ctx *Context, arguments []byte) ([]byte, *Refusal) {
	frame := f.idle.Swap(nil)
	if frame == nil {
		if err := f.prepare(); err != nil {
			panic(err.Error())
		}
		frame = f.newFrame()
	}
	answer, refusal := f.callIn(frame, ctx, arguments)
	frame.values[0] = reflect.Value{}
	frame.arguments.Clear()
	frame.answer.SetZero()
	f.idle.Store(frame)
	return answer, refusal
}

func (f *function) callIn(frame *frame, ctx *Context, arguments []byte) ([]byte, *Refusal) {
	if err := frame.arguments.Unmarshal(arguments); err != nil {
		return nil, invalid(err.Error())
	}
	if frame.values[0] = reflect.ValueOf(ctx); f.role == roleQuery {
		frame.values[0] = reflect.ValueOf(&ctx.View)
	}
	if f.access != nil {
		return f.access.call(f, frame, ctx)
	}
	return f.run(frame, ctx, frame.values)
}

// run calls the Go function with these values, and encodes its result.
func (f *function) run(frame *frame, ctx *Context, values []reflect.Value) ([]byte, *Refusal) {
	results := f.handler.Call(values)
	if f.Error != nil && !results[len(results)-1].IsNil() {
		return nil, f.refusalFor(results[len(results)-1].Elem())
	}
	ctx.finish()
	if !f.hasAnswer {
		return []byte("null"), nil
	}
	// The direct codec needs a variable.
	frame.answer.Set(results[0])
	return keep(must(wit.Append(takeBuffer(), "answer", frame.answer))), nil
}

// refusalFor encodes the function's typed error.
func (f *function) refusalFor(failure reflect.Value) *Refusal {
	json := must(wit.Append(nil, "error", failure))
	if len(json) > messageBytesMax {
		panic("the error of " + f.Name + " has " + strconv.Itoa(len(json)) + " bytes of JSON, and the limit is " +
			strconv.Itoa(messageBytesMax) + ": return less")
	}
	return &Refusal{CodeFailure, string(json)}
}

// Signature returns the parameters, the answer's type and the error's type of the function that an input calls. The
// name is that of a command or query, or init or upgrade.
func Signature(kind InputKind, name string) (parameters []wit.Parameter, answer, failure reflect.Type, err error) {
	role := roleHook
	switch kind {
	case InputCommand:
		role = roleCommand
	case InputQuery:
		role = roleQuery
	}
	f := find(role, name)
	if f == nil {
		return nil, nil, nil, errors.New(unknown(role, name))
	}
	err = f.prepare()
	return f.parameters, f.Answer, f.Error, err
}

// EntryPoints returns the code addresses of the declared functions, by which the test host finds their source.
func EntryPoints() (entries []uintptr) {
	for _, f := range machine.functions {
		if f.prepare() != nil {
			continue
		}
		if entries = append(entries, f.handler.Pointer()); f.access != nil {
			entries = append(entries, f.access.handler.Pointer())
		}
	}
	return entries
}

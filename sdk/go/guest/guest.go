// Package guest turns plain functions into a typed Statehouse machine.
//
//	var accounts = guest.NewTable[string, int64]("accounts")
//
//	func init() {
//		guest.Query("balance(account)", balance, "Answers the balance of an account.")
//	}
//
//	func balance(view *guest.View, account string) int64 {
//		balance, _ := accounts.Get(view, account)
//		return balance
//	}
//
// A function takes a [*Context] (a query takes a [*View]) and then its arguments, of the types of package wit. It
// returns one of these:
//
//	nothing
//	an answer
//	a *F, where F embeds wit.Failure
//	an answer and a pointer to an error of any type
//
// An error that is not nil refuses the input and undoes its writes, events, leases, timers, messages and webhooks. So
// does a panic, which is a crash. [Atomic] does the same for a part of a function.
//
// Declare everything in init functions or package variables, and keep no state there: a node starts fresh instances
// at any time. To keep that cheap, a declaration only takes a note. `statehouse module build` and the test host
// check all of them; an input prepares only the function that it calls.
package guest

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"statehouse.invalid/sdk/wit"
)

// machine holds the declarations of the program's one machine.
var machine declarations

type declarations struct {
	name, doc string
	functions []*function
	leaseEnds []func(ctx *Context, lease Lease, keys []string)
	tables    []*table
	events    []reflect.Type
	remotes   []declaredRemote
	// mayRunTask is set by Task, so that the linker leaves the interface messages out of a machine that does not use it.
	mayRunTask func(ctx *Context) bool
	// versions has every version above 1 of every table.
	versions []*tableVersion
	// handleMigration is set by WithVersion, for the same reason as mayRunTask.
	handleMigration func(ctx *Context) (answer []byte, refusal *Refusal)
	// indexer is set by the declarations that need timers, for the same reason.
	indexer *indexer
	// inputs counts the inputs that are running. Tests can run several.
	inputs atomic.Int32
}

func (d *declarations) isRunning() bool { return d.inputs.Load() > 0 }

// Package names and describes the machine's interface. The default name is local:machine.
func Package(name, doc string) { machine.name, machine.doc = name, doc }

// Command declares a function that can change the machine. The signature names the command and its parameters, such as
// "transfer(source, target, amount)".
func Command(signature string, f any, doc string) { declare(roleCommand, signature, f, doc) }

// Query declares a function that reads the machine. The signature is like that of a [Command].
func Query(signature string, f any, doc string) { declare(roleQuery, signature, f, doc) }

// Hook declares a function for the machine's creation, with a signature such as "init(seats)", or for an upgrade to
// this module, such as "upgrade()". If it returns an error, the machine is not created or not upgraded.
func Hook(signature string, f any, doc string) { declare(roleHook, signature, f, doc) }

// OnLeaseEnd declares the function for a lease that expired or that a client revoked. It gets the keys that were
// attached, in order. Leases of clients, and sessions, also end here, usually without keys.
func OnLeaseEnd(f func(ctx *Context, lease Lease, keys []string)) {
	machine.leaseEnds = append(machine.leaseEnds, f)
}

type role string

const (
	roleCommand role = "command"
	roleQuery   role = "query"
	roleHook    role = "hook"
	roleTask    role = "task"
)

// function is a command, a query, a hook or a task.
type function struct {
	role      role
	signature string
	handler   reflect.Value
	// access is nil unless SharedQuery has declared the function.
	access *accessFunction
	// A task can have former names, and options for its parameters.
	formerly []string
	options  []parameterOptions

	prepared sync.Once
	// The name and the description are set by the declaration, the rest by prepare.
	wit.Function
	parameters []wit.Parameter
	hasAnswer  bool
	err        error
	// idle is the frame of an earlier call, or nil.
	idle atomic.Pointer[frame]
}

// frame has the variables of a call. They are zero between calls.
type frame struct {
	arguments *wit.Arguments
	// values has the context, and then the arguments.
	values []reflect.Value
	answer reflect.Value
}

func (f *function) newFrame() *frame {
	arguments := f.Parameters.NewArguments()
	return &frame{arguments, append([]reflect.Value{{}}, arguments.Values...), reflect.New(f.Answer).Elem()}
}

func declare(role role, signature string, handler any, doc string) *function {
	name, _, _ := strings.Cut(signature, "(")
	f := &function{role: role, signature: signature, handler: reflect.ValueOf(handler)}
	f.Name, f.Doc = strings.TrimSpace(name), doc
	machine.functions = append(machine.functions, f)
	return f
}

func find(role role, name string) *function {
	for _, f := range machine.functions {
		if f.role == role && (f.Name == name || slices.Contains(f.formerly, name)) {
			return f
		}
	}
	return nil
}

// prepare checks the declaration and plans the function's calls, once.
func (f *function) prepare() error {
	f.prepared.Do(func() {
		err := f.prepareParameters()
		if err == nil {
			err = f.prepareResults()
		}
		if err == nil && f.role == roleTask {
			err = f.prepareTask()
		}
		if err == nil && f.access != nil {
			err = f.access.prepare(f)
		}
		if err != nil {
			f.err = errors.New(string(f.role) + " " + f.Name + ": " + err.Error())
		}
	})
	return f.err
}

func (f *function) prepareParameters() error {
	if err := wit.CheckName(f.Name); err != nil {
		return err
	}
	if f.role == roleHook && f.Name != "init" && f.Name != "upgrade" {
		return errors.New("the hooks are init and upgrade")
	}
	_, list, _ := strings.Cut(f.signature, "(")
	list, closed := strings.CutSuffix(strings.TrimSpace(list), ")")
	if !closed {
		return errors.New("write the signature like " + f.Name + "(account, amount) or " + f.Name + "()")
	}
	var names []string
	if strings.TrimSpace(list) != "" {
		names = strings.Split(list, ",")
	}
	if !isFixedFunction(f.handler) {
		return errors.New("declare it with a function that has a fixed number of parameters")
	}
	if err := f.checkFirstParameters(); err != nil {
		return err
	}
	t := f.handler.Type()
	given, lastGiven := 1, t.In(0).String()
	if f.access != nil {
		given, lastGiven = 2, "verdict"
	}
	if t.NumIn()-given != len(names) {
		return errors.New("the signature names " + strconv.Itoa(len(names)) + " parameters, but the function has " +
			strconv.Itoa(t.NumIn()-given) + " after the " + lastGiven)
	}
	for at, name := range names {
		f.parameters = append(f.parameters, wit.Parameter{Name: strings.TrimSpace(name), Type: t.In(at + given)})
	}
	var err error
	f.Parameters, err = wit.NewParameters(f.parameters)
	return err
}

func isFixedFunction(value reflect.Value) bool {
	return value.Kind() == reflect.Func && !value.IsNil() && !value.Type().IsVariadic()
}

// checkFirstParameters checks the parameters before the arguments.
func (f *function) checkFirstParameters() error {
	t, first, shared := f.handler.Type(), reflect.TypeFor[*Context](), reflect.TypeFor[*SharedView]()
	if f.access != nil {
		first = shared
	} else if f.role == roleQuery {
		first = reflect.TypeFor[*View]()
	}
	switch {
	case f.access == nil && t.NumIn() > 0 && t.In(0) == shared:
		return errors.New("only a query that guest.SharedQuery declares has an access function, and takes a " + shared.String())
	case t.NumIn() == 0 || t.In(0) != first:
		return errors.New("the function's first parameter must be a " + first.String())
	case f.access != nil && t.NumIn() == 1:
		return errors.New("the function's second parameter must take the verdict of its access function")
	}
	return nil
}

func (f *function) prepareResults() error {
	t := f.handler.Type()
	count := t.NumOut()
	if count > 0 {
		last := t.Out(count - 1)
		isPointer := last.Kind() == reflect.Pointer
		if count > 2 || count == 2 && !isPointer || last == reflect.TypeFor[error]() {
			return errors.New("return an answer, an error such as *Failure, or both; the interface needs the " +
				"error's type, so it cannot be the type error")
		}
		if count == 2 || isPointer && wit.IsFailure(last.Elem()) {
			f.Error = last.Elem()
			count--
		}
	}
	f.Answer, f.hasAnswer = reflect.TypeFor[wit.None](), count == 1
	if f.hasAnswer {
		f.Answer = t.Out(0)
	}
	if (f.role == roleHook || f.role == roleTask) && f.Answer != reflect.TypeFor[wit.None]() {
		return errors.New("a " + string(f.role) + " has no answer: return nothing, or a *Failure that embeds wit.Failure")
	}
	return nil
}

// Describe checks all declarations, and returns the machine's interface as WIT.
func Describe() (string, error) {
	described := wit.Interface{Package: machine.name, Doc: machine.doc}
	if described.Package == "" {
		described.Package = "local:machine"
	}
	lists := map[role]*[]wit.Function{
		roleCommand: &described.Commands, roleQuery: &described.Queries, roleHook: &described.Hooks,
	}
	problems := append(checkTables(), checkVersions()...)
	for at, f := range machine.functions {
		for _, earlier := range machine.functions[:at] {
			if earlier.Name == f.Name && (earlier.role == roleHook) == (f.role == roleHook) {
				problems = append(problems, errors.New(string(f.role)+" "+f.Name+": the name is declared twice"))
			}
		}
		if err := f.prepare(); err != nil {
			problems = append(problems, err)
		} else if f.role != roleTask {
			*lists[f.role] = append(*lists[f.role], f.Function)
		}
	}
	for _, remote := range machine.remotes {
		if err := remote.check(); err != nil {
			problems = append(problems, errors.New("remote command "+remote.name+": "+err.Error()))
		}
	}
	if len(machine.leaseEnds) > 1 {
		problems = append(problems, errors.New("OnLeaseEnd is called twice: handle all leases in one function"))
	}
	if len(machine.events) > 1 {
		problems = append(problems, errors.New("NewEvents is called twice: make all events cases of one variant"))
	} else if len(machine.events) == 1 {
		described.Event = machine.events[0]
	}
	text, err := described.Text()
	return text, errors.Join(append(problems, err, checkJSONTags())...)
}

// checkJSONTags refuses a field with the tag json:"-" in a value that enters or leaves the machine.
func checkJSONTags() error {
	types := slices.Clone(machine.events)
	for _, f := range machine.functions {
		types = append(types, f.Answer, f.Error)
		for _, parameter := range f.parameters {
			types = append(types, parameter.Type)
		}
	}
	for _, remote := range machine.remotes {
		types = append(types, remote.arguments)
	}
	for _, t := range slices.DeleteFunc(types, func(t reflect.Type) bool { return t == nil }) {
		if err := wit.CheckJSONTags(t, false); err != nil {
			return err
		}
	}
	return nil
}

// must crashes the input if there is an error, which is a mistake of the machine.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err.Error())
	}
	return value
}

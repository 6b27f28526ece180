package guest

import (
	"errors"
	"reflect"
	"slices"
	"strconv"

	"statehouse.invalid/sdk/wit"
)

// Task declares a function like a [Command] that only this machine's timers and replies can call. It has no answer, and
// is not part of the interface.
func Task(signature string, f any) DeclaredTask {
	machine.mayRunTask = isTimerOrReply
	enableIndexing()
	return DeclaredTask{declare(roleTask, signature, f, "")}
}

// DeclaredTask keeps the timers and replies of former modules working after a task has changed.
type DeclaredTask struct {
	function *function
}

type parameterOptions struct{ name, options string }

// Formerly declares the task's former names, the oldest first.
func (t DeclaredTask) Formerly(names ...string) DeclaredTask {
	t.function.formerly = append(t.function.formerly, names...)
	return t
}

// Parameter gives a parameter the options of a field's tag, such as "formerly=item" or "default=5".
func (t DeclaredTask) Parameter(name, options string) DeclaredTask {
	t.function.options = append(t.function.options, parameterOptions{name, options})
	return t
}

func (f *function) prepareTask() error {
	f.Parameters.Mode = wit.Scheduled
	var problems []error
	for _, parameter := range f.options {
		problems = append(problems, f.Parameters.SetOptions(parameter.name, parameter.options))
	}
	for at, name := range f.formerly {
		hasName := func(other *function) bool {
			isCalled := other.role == roleTask || other.role == roleCommand
			return isCalled && other.Name == name || other != f && slices.Contains(other.formerly, name)
		}
		if slices.ContainsFunc(machine.functions, hasName) || slices.Contains(f.formerly[:at], name) {
			return errors.New("the former name " + name + " is used twice: a name cannot be reused")
		}
		problems = append(problems, wit.CheckName(name))
	}
	return errors.Join(problems...)
}

func isTimerOrReply(ctx *Context) bool {
	if _, ok := ctx.Timer(); ok {
		return true
	}
	_, ok := ctx.Outcome()
	return ok
}

// LocalCall is a task or command of this machine with its arguments, for a timer or a reply.
type LocalCall struct {
	command []byte
}

// Call names a task or command by its Go function or by its name, with the arguments after the context. They are
// converted like constants: see [wit.Convert]. It panics if they do not fit.
//
//	ctx.After(time.Hour, guest.Call(expire, order))
func Call(function any, arguments ...any) *LocalCall {
	f := must(findCalled(function))
	if err := f.prepare(); err != nil {
		panic(err.Error())
	}
	json, err := wit.ConvertArguments(f.parameters, arguments)
	if err != nil {
		panic("the call of " + f.Name + ": " + err.Error())
	}
	return &LocalCall{request(f.Name, json)}
}

func findCalled(called any) (found *function, err error) {
	value := reflect.ValueOf(called)
	for _, f := range machine.functions {
		isSame := value.Kind() == reflect.Func && f.handler.Kind() == reflect.Func && value.Pointer() == f.handler.Pointer()
		isNamed := value.Kind() == reflect.String && value.String() == f.Name
		if f.role != roleTask && f.role != roleCommand || !isSame && !isNamed {
			continue
		}
		if found != nil {
			return nil, errors.New(found.Name + " and " + f.Name + " have the same Go function: give guest.Call the name")
		}
		found = f
	}
	if found == nil {
		return nil, errors.New("guest.Call takes a function that guest.Task or guest.Command declares, or its name")
	}
	return found, nil
}

func request(name string, arguments []byte) []byte {
	return append(append([]byte(`{"`+name+`":`), arguments...), '}')
}

// RemoteCall is a command of another machine with its arguments, for [Context.Send].
type RemoteCall struct {
	command []byte
}

// Remote is a command of another machine. The fields of the struct Arguments are its parameters. [wit.None] stands for
// no parameters, no answer or no typed error.
type Remote[Arguments, Answer, Failure any] struct {
	name string
}

// NewRemote declares a command of another machine.
func NewRemote[Arguments, Answer, Failure any](name string) Remote[Arguments, Answer, Failure] {
	machine.remotes = append(machine.remotes, declaredRemote{
		name, reflect.TypeFor[Arguments](), reflect.TypeFor[Answer](), reflect.TypeFor[Failure](),
	})
	return Remote[Arguments, Answer, Failure]{name}
}

// Name returns the command's name.
func (r Remote[Arguments, Answer, Failure]) Name() string { return r.name }

// Call encodes the arguments. It sends nothing.
func (r Remote[Arguments, Answer, Failure]) Call(arguments Arguments) RemoteCall {
	json := []byte("{}")
	if value := reflect.ValueOf(arguments); value.NumField() > 0 {
		json = must(wit.Append(nil, r.name, value))
	}
	return RemoteCall{request(r.name, json)}
}

// Answer decodes the answer. It fails after any other outcome, and if the answer does not fit the declaration.
func (r Remote[Arguments, Answer, Failure]) Answer(outcome Outcome) (answer Answer, err error) {
	if outcome.Status != StatusAnswered {
		return answer, errors.New(r.name + " ended as " + outcome.Status.String() + " with code " +
			strconv.FormatUint(uint64(outcome.Code), 10) + ": " + outcome.Text())
	}
	err = wit.Unmarshal(outcome.Body, &answer, wit.Lenient)
	return answer, err
}

// Failure decodes the typed error. It is nil after any other outcome, and err is set if it does not fit the declaration.
func (r Remote[Arguments, Answer, Failure]) Failure(outcome Outcome) (failure *Failure, err error) {
	if outcome.Status != StatusRefused || outcome.Code != CodeFailure {
		return nil, nil
	}
	failure = new(Failure)
	if err := wit.Unmarshal(outcome.Body, failure, wit.Lenient); err != nil {
		return nil, err
	}
	return failure, nil
}

type declaredRemote struct {
	name                       string
	arguments, answer, failure reflect.Type
}

func (r declaredRemote) check() error {
	if err := wit.CheckName(r.name); err != nil {
		return err
	}
	if r.arguments.Kind() != reflect.Struct || r.arguments.NumField() > 0 && r.arguments.Field(0).Anonymous {
		return errors.New("the arguments are " + r.arguments.String() + ": use a struct with a field for each parameter")
	}
	var used []wit.Parameter
	for _, part := range []wit.Parameter{
		{Name: "arguments", Type: r.arguments}, {Name: "answer", Type: r.answer}, {Name: "failure", Type: r.failure},
	} {
		if part.Type.Kind() != reflect.Struct || part.Type.NumField() > 0 {
			used = append(used, part)
		}
	}
	_, err := wit.NewParameters(used)
	return err
}

package guest

// This file has the queries with an access function. The host runs the function and the rest of the query in separate
// instances, and only the JSON of the verdict passes between them.

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
	"time"

	"statehouse.invalid/sdk/wit"
)

// verdictBytesMax is the host's limit on a verdict.
const verdictBytesMax = 1 << 10

// Access has the interface access of machine.wit. A [Host] implements it for a [SharedQuery].
type Access interface {
	GrantAccess(verdict []byte)
	CurrentVerdict() (verdict []byte, ok bool)
}

// SharedQuery declares a query with an access function. That function decides from the caller and returns a small
// value, the verdict. All callers with equal verdicts share one run of f.
//
//	guest.SharedQuery("menu(room)", roleIn, menu, "Lists the dishes.")
//
//	func roleIn(view *guest.View, room uint32) (Role, bool)
//	func menu(view *guest.SharedView, role Role, room uint32) []string
//
// The access function takes a [*View] and the query's arguments. For a verdict of type V, it returns one of these:
//
//	bool       false denies access, with [CodeDenied]; the verdict is true
//	*V         nil denies access
//	(V, bool)  false denies access
//	(V, *F)    an error of the query's type refuses the call
//
// The verdict must come back equal from its JSON, which has at most 1 KiB.
func SharedQuery(signature string, access, f any, doc string) {
	declare(roleQuery, signature, f, doc).access = &accessFunction{
		handler: reflect.ValueOf(access), prepare: prepareAccess, call: callWithAccess,
	}
}

// accessFunction is the first part of a query. Its functions are fields, so that the linker leaves them and the
// interface access out of a machine without a [SharedQuery].
type accessFunction struct {
	handler reflect.Value
	prepare func(f *function) error
	call    func(f *function, frame *frame, ctx *Context) ([]byte, *Refusal)
}

// SharedView is a [View] without the caller. The function of a [SharedQuery] receives it.
type SharedView View

// Shared returns the view for a direct call of a [SharedQuery]'s function. Such a call passes a verdict itself, and the
// access function does not run.
func (v *View) Shared() *SharedView { return (*SharedView)(v) }

func (s *SharedView) view() *View { return (*View)(s) }

// Time is like [View.Time].
func (s *SharedView) Time() time.Time { return s.view().Time() }

// IsBefore is like [View.IsBefore].
func (s *SharedView) IsBefore(end time.Time) bool { return s.view().IsBefore(end) }

// Index is like [View.Index].
func (s *SharedView) Index() uint64 { return s.view().Index() }

// Revision is like [View.Revision].
func (s *SharedView) Revision() uint64 { return s.view().Revision() }

// Remaining is like [View.Remaining].
func (s *SharedView) Remaining(lease Lease) (left time.Duration, ok bool) {
	return s.view().Remaining(lease)
}

// Log is like [View.Log].
func (s *SharedView) Log(message string) { s.view().Log(message) }

// needCaller crashes the second part of a query, which has no caller.
func (v *View) needCaller(part string) {
	if v.sharedQuery != "" {
		panic("the query " + v.sharedQuery + " asks for the caller's " + part + ", but callers share its run: " +
			"return what it needs from its access function")
	}
}

// prepareAccess checks that the access function fits its query, whose parameters and results are prepared.
func prepareAccess(f *function) error {
	handler, verdict := f.access.handler, f.handler.Type().In(1)
	if !isFixedFunction(handler) {
		return errors.New("declare it with an access function that has a fixed number of parameters")
	}
	if verdict.Kind() == reflect.Pointer || verdict == reflect.TypeFor[wit.None]() || wit.IsFailure(verdict) {
		return errors.New("the verdict cannot be a " + verdict.String() + ": let the function's second parameter be " +
			"a value, such as a role or a bool")
	}
	if _, err := wit.NewParameters([]wit.Parameter{{Name: "verdict", Type: verdict}}); err != nil {
		return err
	}
	taken := []reflect.Type{reflect.TypeFor[*View]()}
	for _, parameter := range f.parameters {
		taken = append(taken, parameter.Type)
	}
	t := handler.Type()
	if !slices.Equal(typesOf(t.NumIn(), t.In), taken) {
		return errors.New("its access function is a " + t.String() + ", and must take a *guest.View and the query's arguments")
	}
	boolean := reflect.TypeFor[bool]()
	forms := [][]reflect.Type{{verdict, boolean}}
	if verdict == boolean {
		forms = append(forms, []reflect.Type{boolean})
	}
	if f.Error != nil {
		forms = append(forms, []reflect.Type{verdict, reflect.PointerTo(f.Error)})
	}
	// A pointer to the query's error would grant access to exactly the callers that it is meant to refuse.
	if verdict != f.Error {
		forms = append(forms, []reflect.Type{reflect.PointerTo(verdict)})
	}
	results := typesOf(t.NumOut(), t.Out)
	if !slices.ContainsFunc(forms, func(form []reflect.Type) bool { return slices.Equal(form, results) }) {
		return errors.New("its access function is a " + t.String() + ", but the verdict is a " + verdict.String() +
			": return a pointer to the verdict, or the verdict with a bool or with the query's error")
	}
	return nil
}

func typesOf(count int, typeAt func(int) reflect.Type) (types []reflect.Type) {
	for at := range count {
		types = append(types, typeAt(at))
	}
	return types
}

// callWithAccess runs the part of a query that the host asks for. The frame has the view and the arguments.
func callWithAccess(f *function, frame *frame, ctx *Context) ([]byte, *Refusal) {
	host, ok := ctx.host.(Access)
	if !ok {
		panic("the query " + f.Name + " has an access function, but the project's bindings lack the interface access: " +
			"run `statehouse module update`")
	}
	json, isSecondPart := host.CurrentVerdict()
	if !isSecondPart {
		verdict, refusal := f.decide(frame, ctx)
		if refusal == nil {
			host.GrantAccess(verdict)
		}
		return nil, refusal
	}
	verdict, err := f.readVerdict(json)
	if err != nil {
		panic("cannot read the verdict of the query " + f.Name + ": " + err.Error())
	}
	ctx.sharedQuery = f.Name
	return f.run(frame, ctx, append([]reflect.Value{reflect.ValueOf(ctx.Shared()), verdict}, frame.values[1:]...))
}

// decide runs the access function, and returns the JSON of its verdict.
func (f *function) decide(frame *frame, ctx *Context) ([]byte, *Refusal) {
	results := f.access.handler.Call(frame.values)
	verdict, last := reflect.Indirect(results[0]), results[len(results)-1]
	if len(results) == 2 && last.Kind() == reflect.Pointer && !last.IsNil() {
		return nil, f.refusalFor(last.Elem())
	}
	ctx.finish()
	isFalse := func(value reflect.Value) bool { return value.Kind() == reflect.Bool && !value.Bool() }
	if !verdict.IsValid() || isFalse(verdict) || isFalse(last) {
		return nil, refusalWith(CodeDenied, `access denied to the query "`+f.Name+`"`)
	}
	json := must(wit.Append(nil, "the verdict of the query "+f.Name, verdict))
	if len(json) > verdictBytesMax {
		panic("the verdict of the query " + f.Name + " has " + strconv.Itoa(len(json)) + " bytes of JSON, and the limit is " +
			strconv.Itoa(verdictBytesMax) + ": return a role or a key, and read the rest in the query")
	}
	if read, err := f.readVerdict(json); err != nil || !isEqual(verdict, read) {
		panic("the verdict of the query " + f.Name + " does not come back equal from its JSON: return a value that " +
			"does, such as a string or an integer")
	}
	return json, nil
}

func (f *function) readVerdict(json []byte) (reflect.Value, error) {
	target := reflect.New(f.handler.Type().In(1))
	return target.Elem(), wit.Unmarshal(json, target.Interface(), wit.Strict)
}

// isEqual compares a value with its decoded copy. Unlike reflect.DeepEqual, it ignores the zone of a time, and takes nil
// for an empty slice or map.
func isEqual(value, read reflect.Value) bool {
	switch value.Kind() {
	case reflect.Pointer:
		return value.IsNil() == read.IsNil() && (value.IsNil() || isEqual(value.Elem(), read.Elem()))
	case reflect.Slice, reflect.Array:
		equal := value.Len() == read.Len()
		for at := 0; equal && at < value.Len(); at++ {
			equal = isEqual(value.Index(at), read.Index(at))
		}
		return equal
	case reflect.Map:
		equal := value.Len() == read.Len()
		for entries := value.MapRange(); equal && entries.Next(); {
			other := read.MapIndex(entries.Key())
			equal = other.IsValid() && isEqual(entries.Value(), other)
		}
		return equal
	case reflect.Struct:
		return isEqualStruct(value, read)
	case reflect.Func, reflect.Interface:
		// Only a field that is left out can have these kinds.
		return value.IsNil()
	default:
		return value.Equal(read)
	}
}

func isEqualStruct(value, read reflect.Value) bool {
	if instant, ok := value.Interface().(time.Time); ok {
		return instant.Equal(read.Interface().(time.Time))
	}
	hasExported, hasLostField := false, false
	for at := range value.NumField() {
		if !value.Type().Field(at).IsExported() {
			hasLostField = hasLostField || !value.Field(at).IsZero()
		} else if hasExported = true; !isEqual(value.Field(at), read.Field(at)) {
			return false
		}
	}
	// A decimal has only unexported fields, and its JSON has all of its digits.
	return !hasExported || !hasLostField
}

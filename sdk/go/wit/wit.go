// Package wit maps Go types to the types of a machine's interface, and values to their JSON.
//
// Machines and clients share this codec. It writes one form of each value, matches names exactly, and never depends on
// the order of a map.
//
//	Go                                    WIT
//	bool, string, float32, float64        bool, string, f32, f64
//	int8 to int64, uint8 to uint64        s8 to s64, u8 to u64; int and uint have 64 bits
//	Char                                  char
//	time.Time, Date, Decimal, UUID        timestamp, date, decimal, uuid
//	[]T, map[K]V, *T                      list<T>, map<K, V>, option<T>
//	Result[T, E]                          result<T, E>
//	a struct                              record
//	a struct with Variant or Failure      variant
//	a struct with Flags                   flags
//	a struct with Tuple                   tuple
//	a string type that implements Enum    enum
//
// The field NickName has the name nick-name, unless the tag `wit:"name"` gives another; `wit:"-"` leaves the field
// out. The tag `doc:"text"` describes a field, and the method of [Documented] describes a type.
//
// The tag `wit:"formerly=name"` keeps the rows that were stored before a field was renamed, and `wit:"default=5"` those
// that lack it. Commas separate a name, the former names from the oldest on, and the default.
package wit

import (
	"bytes"
	"errors"
	"reflect"
	"strconv"
	"strings"
	"unsafe"
)

// Variant, embedded as the first field, makes a struct a variant. Every other field is a case: a pointer to the case's
// value, or a bool for a case without one. Exactly one of them is set.
//
//	type Shape struct {
//		wit.Variant
//		Point  bool
//		Circle *float64
//	}
type Variant struct {
	// Unknown is the name of a case that the struct lacks. Clients get it from a newer machine.
	Unknown string
}

// Failure is like [Variant], and marks the variant as the typed error of functions that return nothing else.
type Failure struct {
	// Unknown is the name of a case that the struct lacks. Clients get it from a newer machine.
	Unknown string
}

// Flags, embedded as the first field, makes a struct of bools a set of flags.
type Flags struct{}

// Tuple, embedded as the first field, makes a struct a tuple of its other fields.
type Tuple struct{}

// Enum is a string type with a fixed set of values. A client can also get other values, from a newer machine.
type Enum interface {
	// Cases lists the values, each as "name" or "name: description".
	Cases() []string
}

// Documented is a type with a description for the machine's interface.
type Documented interface {
	Doc() string
}

// Char is one Unicode scalar value.
type Char rune

// None takes the place of a value that is absent: on one side of a [Result], or as a function's answer or error.
type None = struct{}

// Result is a value or an error inside another type. It is an error if Err is not nil.
type Result[T, E any] struct {
	Ok  T
	Err *E
}

func (Result[T, E]) isResult() {}

// Some returns a pointer to a copy of the value, for an option or a case of a variant.
func Some[T any](value T) *T { return &value }

// Mode says how a reader treats names that a type lacks.
type Mode uint8

const (
	// Strict refuses unknown fields, flags and cases. It is for arguments.
	Strict Mode = iota
	// Stored ignores unknown fields and flags, and knows former names and defaults. It is for the rows of tables.
	Stored
	// Lenient also accepts unknown cases. It is for the answers, errors and events that clients get.
	Lenient
	// Edited is like Strict, with defaults. It is for the rows that an operator writes.
	Edited
	// Scheduled is like Strict, with former names and defaults. It is for the arguments of tasks.
	Scheduled
)

func (m Mode) isStrict() bool { return m != Stored && m != Lenient }

// Marshal returns the JSON of a value. The JSON of nil is null.
func Marshal(value any) ([]byte, error) {
	if value == nil {
		return []byte("null"), nil
	}
	return Append(nil, "value", reflect.ValueOf(value))
}

// Append appends the JSON of a value. Errors call the value by the name.
func Append(to []byte, name string, value reflect.Value) ([]byte, error) {
	plan, err := planOf(value.Type())
	if err != nil {
		return nil, err
	}
	if value.CanAddr() {
		if json := plan.write(to, unsafe.Pointer(value.UnsafeAddr())); json != nil {
			return json, nil
		}
	}
	to, problem := plan.encode(to, value)
	return to, problem.at(name).orNil()
}

// Unmarshal reads JSON into the variable that target points to.
func Unmarshal(json []byte, target any, mode Mode) error {
	pointer := reflect.ValueOf(target)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return errors.New("the target of wit.Unmarshal must be a pointer to a variable")
	}
	plan, err := planOf(pointer.Type().Elem())
	if err != nil {
		return err
	}
	if len(json) <= sharedBytesMax {
		// The value's strings will share these bytes, and the caller may change its own.
		json = bytes.Clone(json)
	}
	if pointer.Elem().SetZero(); plan.readWhole(json, pointer.UnsafePointer()) {
		return nil
	}
	pointer.Elem().SetZero()
	r := reader{json: json, mode: mode}
	problem := plan.decode(&r, pointer.Elem())
	if problem == nil {
		problem = r.end()
	}
	return problem.at("value").orNil()
}

// Argument is a named argument of a function.
type Argument struct {
	Name  string
	Value any
}

// MarshalArguments returns the JSON object of a function's arguments.
func MarshalArguments(arguments []Argument) ([]byte, error) {
	to := []byte{'{'}
	for _, argument := range arguments {
		value := reflect.ValueOf(argument.Value)
		if !value.IsValid() || value.Kind() == reflect.Pointer && value.IsNil() {
			continue
		}
		var err error
		if to, err = Append(appendName(to, argument.Name), argument.Name, value); err != nil {
			return nil, err
		}
	}
	return append(to, '}'), nil
}

// Parameter is a named parameter of a function.
type Parameter struct {
	Name string
	Type reflect.Type
}

// ConvertArguments returns the JSON object of arguments that are given in the order of the parameters. It converts each
// with [Convert].
func ConvertArguments(parameters []Parameter, arguments []any) ([]byte, error) {
	if len(arguments) != len(parameters) {
		return nil, errors.New("expected " + strconv.Itoa(len(parameters)) + " arguments, found " + strconv.Itoa(len(arguments)))
	}
	named := make([]Argument, len(parameters))
	for at, parameter := range parameters {
		value, err := Convert(arguments[at], parameter.Type)
		if err != nil {
			return nil, errors.New(parameter.Name + ": " + err.Error())
		}
		named[at] = Argument{Name: parameter.Name, Value: value.Interface()}
	}
	return MarshalArguments(named)
}

// Parameters reads the arguments of one function.
type Parameters struct {
	// Mode is [Strict], unless it is set before the first use.
	Mode   Mode
	record plan
}

// NewParameters checks the names and types of a function's parameters.
func NewParameters(parameters []Parameter) (*Parameters, error) {
	record := plan{kind: kindRecord}
	for _, parameter := range parameters {
		plan, err := planOf(parameter.Type)
		if err == nil {
			err = plan.checkValue()
		}
		if err == nil {
			err = record.add(member{name: parameter.Name, plan: plan})
		}
		if err != nil {
			return nil, errors.New("parameter " + parameter.Name + ": " + err.Error())
		}
	}
	return &Parameters{record: record}, nil
}

// Unmarshal reads an object of arguments, and returns them in the order of the parameters.
func (p *Parameters) Unmarshal(json []byte) ([]reflect.Value, error) {
	values := make([]reflect.Value, len(p.record.members))
	for at, member := range p.record.members {
		values[at] = reflect.New(member.plan.goType).Elem()
	}
	r := reader{json: json, mode: p.Mode}
	problem := p.record.decodeFields(&r, func(at int) reflect.Value { return values[at] })
	if problem == nil {
		problem = r.end()
	}
	if problem != nil && problem.path == "" {
		problem.path = "arguments"
	}
	return values, problem.orNil()
}

// FieldOf returns the JSON of one field of an object, or nil if the object lacks it.
func FieldOf(json []byte, name string) (found []byte, err error) {
	r := reader{json: json}
	if r.peek() != '{' {
		return nil, r.invalid("an object")
	}
	failed := r.members(func(key []byte) *problem {
		value, failed := r.value()
		if string(key) == name {
			found = value
		}
		return failed
	})
	return found, failed.orNil()
}

// SplitCall takes the bytes of a command or query, {"NAME":{ARGUMENTS}}, apart. It does not check the arguments.
func SplitCall(json []byte) (name string, arguments []byte, ok bool) {
	call := shared(json)
	if end := plainEnd(call, afterByte(call, afterByte(call, 0, '{'), '"')); hasByte(call, afterByte(call, end, '"'), ':') &&
		call[len(call)-1] == '}' {
		return string(json[2:end]), json[end+2 : len(json)-1], true
	}
	r := reader{json: json}
	if !r.take('{') || r.peek() != '"' {
		return "", nil, false
	}
	text, problem := r.text()
	if problem != nil || !r.take(':') {
		return "", nil, false
	}
	end := len(json) - 1
	for end >= r.at && isSpace(json[end]) {
		end--
	}
	if end < r.at || json[end] != '}' {
		return "", nil, false
	}
	return string(text), json[r.at:end], true
}

// CaseOf returns the name of the case of a variant or enum.
func CaseOf(value reflect.Value) (string, error) {
	plan, err := planOf(value.Type())
	if err != nil {
		return "", err
	}
	if plan.kind != kindVariant && plan.kind != kindEnum {
		return "", errors.New(plan.goType.String() + " is neither a variant nor an enum")
	}
	chosen, problem := plan.chosen(value)
	if problem != nil {
		return "", problem.at("value")
	}
	return chosen.name, nil
}

// IsFailure reports whether a type is a struct that embeds [Failure].
func IsFailure(t reflect.Type) bool { return markerOf(t) == reflect.TypeFor[Failure]() }

// HasReferences reports whether a valid type has slices, maps or pointers, which a copy of a value shares with it.
func HasReferences(t reflect.Type) bool {
	if kind := t.Kind(); kind != reflect.Struct {
		return kind == reflect.Slice || kind == reflect.Map || kind == reflect.Pointer
	}
	plan, err := planOf(t)
	return err == nil && plan.hasReferences
}

// CheckJSONTags returns an error if a valid type has a field that only a tag of encoding/json leaves out, since this
// package would send it. With names, that also holds for a field that only such a tag renames.
func CheckJSONTags(t reflect.Type, names bool) error {
	plan, _ := planOf(t)
	return plan.checkJSONTags(names)
}

func (p *plan) checkJSONTags(names bool) error {
	if p == nil || p.kind == kindEnum {
		return nil
	}
	for _, m := range p.members {
		field := p.goType.Field(m.index)
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if own, _ := cutName(field.Tag.Get("wit")); own == "" && (name == "-" || names && name != "" && name != m.name) {
			return errors.New(p.goType.String() + "." + field.Name + " has the tag `json:\"" + name + "\"`, which has no " +
				"effect here: add `wit:\"" + m.name + "\"` to send the field under that name, or `wit:\"-\"` to leave it " +
				"out, also from rows")
		}
		if err := m.plan.checkJSONTags(names); err != nil {
			return err
		}
	}
	return p.item.checkJSONTags(names)
}

// problem is an error in a value. Its path grows as the error returns through the enclosing values.
type problem struct {
	path    string
	message string
}

func (p *problem) Error() string {
	if p.path[0] == '.' {
		return p.path[1:] + ": " + p.message
	}
	return p.path + ": " + p.message
}

// at puts a step before the path, if there is a problem.
func (p *problem) at(step string) *problem {
	if p != nil {
		p.path = step + p.path
	}
	return p
}

func (p *problem) orNil() error {
	if p == nil {
		return nil
	}
	return p
}

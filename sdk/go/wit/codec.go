package wit

import (
	"reflect"
	"sync/atomic"
	"unsafe"
)

// sharedBytesMax limits the JSON whose memory decoded strings share, since one short string keeps all of it alive.
const sharedBytesMax = 1024

// Codec is a faster way to read and write the values of one type. Its zero value is ready for use.
type Codec[T any] struct {
	plan atomic.Pointer[plan]
}

// load returns the type's plan. For an invalid type, it returns one that leaves every value to the general codec.
func (c *Codec[T]) load() *plan {
	if p := c.plan.Load(); p != nil {
		return p
	}
	p, err := planOf(reflect.TypeFor[T]())
	if err != nil {
		return &plan{}
	}
	c.plan.Store(p)
	return p
}

// HasReferences is like the function [HasReferences].
func (c *Codec[T]) HasReferences() bool { return c.load().hasReferences }

// Append is like the function [Append].
func (c *Codec[T]) Append(to []byte, name string, value *T) ([]byte, error) {
	if json := c.load().write(to, unsafe.Pointer(value)); json != nil {
		return json, nil
	}
	// The copy lets the caller's variable stay on the stack.
	return Append(to, name, reflect.ValueOf(Some(*value)).Elem())
}

// Unmarshal is like the function [Unmarshal], into a zero variable. The JSON must not change afterwards.
func (c *Codec[T]) Unmarshal(json []byte, value *T, mode Mode) error {
	if c.load().readWhole(json, unsafe.Pointer(value)) {
		return nil
	}
	var read T
	err := Unmarshal(json, &read, mode)
	*value = read
	return err
}

// AppendKey is like the function [AppendKey].
func (c *Codec[T]) AppendKey(to []byte, key *T) ([]byte, error) {
	if p := c.load(); p.canBeKey {
		if stored := p.writeKey(to, unsafe.Pointer(key)); stored != nil {
			return stored, nil
		}
	}
	return AppendKey(to, reflect.ValueOf(Some(*key)).Elem())
}

// ReadKey is like the function [ReadKey]. The bytes must not change afterwards.
func (c *Codec[T]) ReadKey(data []byte, key *T) error {
	if c.load().readPlainKey(shared(data), 0, unsafe.Pointer(key)) == len(data) {
		return nil
	}
	var read T
	err := ReadKey(data, reflect.ValueOf(&read).Elem())
	*key = read
	return err
}

// Arguments has variables for the arguments of a function, which can serve one call after another.
type Arguments struct {
	// Values has the variables, in the order of the parameters.
	Values     []reflect.Value
	parameters *Parameters
	addresses  []unsafe.Pointer
}

// NewArguments returns variables for the parameters.
func (p *Parameters) NewArguments() *Arguments {
	a := &Arguments{parameters: p}
	for _, member := range p.record.members {
		pointer := reflect.New(member.plan.goType)
		a.Values, a.addresses = append(a.Values, pointer.Elem()), append(a.addresses, pointer.UnsafePointer())
	}
	return a
}

// Unmarshal is like [Parameters.Unmarshal], into zero variables. The JSON must not change afterwards.
func (a *Arguments) Unmarshal(json []byte) error {
	if a.parameters.record.readFields(shared(json), 0, nil, a.addresses) == len(json) {
		return nil
	}
	values, err := a.parameters.Unmarshal(json)
	for at, value := range values {
		a.Values[at].Set(value)
	}
	return err
}

// Clear makes the variables zero again.
func (a *Arguments) Clear() {
	for _, value := range a.Values {
		value.SetZero()
	}
}

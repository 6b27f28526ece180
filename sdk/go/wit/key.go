package wit

import (
	"errors"
	"reflect"
	"strconv"
)

// signBit is flipped in keys, so that negative numbers come first.
const signBit = 1 << 63

// CheckKey returns an error if a type cannot be the key of a table.
func CheckKey(t reflect.Type) error {
	_, err := keyPlan(t)
	return err
}

func keyPlan(t reflect.Type) (*plan, error) {
	plan, err := planOf(t)
	if err == nil && !plan.isKey() {
		err = errors.New(t.String() + " cannot be a key: use an integer, bool, string or []byte, or a wit.Tuple of them")
	}
	return plan, err
}

func (p *plan) isKey() bool {
	switch p.kind {
	case kindBool, kindSigned, kindUnsigned, kindString, kindBytes:
		return true
	case kindTuple:
		for _, member := range p.members {
			if !member.plan.isKey() {
				return false
			}
		}
		return true
	}
	return false
}

// AppendKey appends the bytes of a table's key. They sort as the values do.
func AppendKey(to []byte, key reflect.Value) ([]byte, error) {
	plan, err := keyPlan(key.Type())
	if err != nil {
		return nil, err
	}
	to, problem := plan.appendKey(to, key)
	return to, problem.at("key").orNil()
}

// AppendKeyPrefix appends the bytes that all keys of a tuple type begin with if they begin with these items.
func AppendKeyPrefix(to []byte, t reflect.Type, items []any) ([]byte, error) {
	plan, err := keyPlan(t)
	if err != nil {
		return nil, err
	}
	if len(items) > len(plan.members) {
		return nil, errors.New(t.String() + " is not a tuple of " + strconv.Itoa(len(items)) + " or more items")
	}
	for at, item := range items {
		value, err := Convert(item, plan.members[at].plan.goType)
		if err == nil {
			to, err = AppendKey(to, value)
		}
		if err != nil {
			return nil, errors.New("item " + strconv.Itoa(at) + " of the prefix: " + err.Error())
		}
	}
	return to, nil
}

func (p *plan) appendKey(to []byte, v reflect.Value) (_ []byte, failed *problem) {
	switch p.kind {
	case kindBool:
		if v.Bool() {
			return append(to, 1), nil
		}
		return append(to, 0), nil
	case kindSigned:
		return appendBigEndian(to, uint64(v.Int())^signBit), nil
	case kindUnsigned:
		return appendBigEndian(to, v.Uint()), nil
	case kindString:
		return appendTerminated(to, v.String()), checkText(v.String())
	case kindBytes:
		return appendTerminated(to, v.Bytes()), nil
	}
	for _, member := range p.members {
		if to, failed = member.plan.appendKey(to, v.Field(member.index)); failed != nil {
			return nil, failed
		}
	}
	return to, nil
}

func appendBigEndian(to []byte, number uint64) []byte {
	for shift := 56; shift >= 0; shift -= 8 {
		to = append(to, byte(number>>shift))
	}
	return to
}

func appendTerminated[T string | []byte](to []byte, data T) []byte {
	for at := range len(data) {
		if to = append(to, data[at]); data[at] == 0 {
			to = append(to, 0xff)
		}
	}
	return append(to, 0, 1)
}

// ReadKey reads the bytes of a table's key into a variable.
func ReadKey(data []byte, key reflect.Value) error {
	plan, err := keyPlan(key.Type())
	if err != nil {
		return err
	}
	if rest, ok := plan.readKey(data, key); !ok || len(rest) > 0 {
		return errors.New("the stored key " + strconv.Quote(string(data[:min(len(data), shownBytesMax)])) +
			" is not a value of " + plan.String())
	}
	return nil
}

func (p *plan) readKey(data []byte, v reflect.Value) (rest []byte, ok bool) {
	switch p.kind {
	case kindBool:
		if len(data) == 0 || data[0] > 1 {
			return nil, false
		}
		v.SetBool(data[0] == 1)
		return data[1:], true
	case kindSigned, kindUnsigned:
		if len(data) < 8 {
			return nil, false
		}
		var number uint64
		for _, c := range data[:8] {
			number = number<<8 | uint64(c)
		}
		if p.kind == kindSigned {
			v.SetInt(int64(number ^ signBit))
			return data[8:], !v.OverflowInt(int64(number ^ signBit))
		}
		v.SetUint(number)
		return data[8:], !v.OverflowUint(number)
	case kindString, kindBytes:
		text, rest, ok := readTerminated(data)
		if p.kind == kindString {
			v.SetString(string(text))
		} else {
			v.SetBytes(text)
		}
		return rest, ok
	}
	for _, member := range p.members {
		if data, ok = member.plan.readKey(data, v.Field(member.index)); !ok {
			return nil, false
		}
	}
	return data, true
}

func readTerminated(data []byte) (text, rest []byte, ok bool) {
	text = []byte{}
	for at := 0; at+1 < len(data); at++ {
		c := data[at]
		if c == 0 {
			if at++; data[at] != 0xff {
				return text, data[at+1:], data[at] == 1
			}
		}
		text = append(text, c)
	}
	return nil, nil, false
}

// Convert returns a value as a type, much as the compiler converts a constant: 5 can be a uint32, "red" an enum, and
// nil an option. A value of T can also be an option of T.
func Convert(value any, t reflect.Type) (reflect.Value, error) {
	v := reflect.ValueOf(value)
	switch {
	case value == nil:
		if kind := t.Kind(); kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map {
			return reflect.Zero(t), nil
		}
		return v, errors.New("expected " + t.String() + ", found nil")
	case v.Type().AssignableTo(t), v.Kind() == reflect.String && t.Kind() == reflect.String:
		return v.Convert(t), nil
	case t.Kind() == reflect.Pointer:
		item, err := Convert(value, t.Elem())
		if err != nil {
			return v, err
		}
		pointer := reflect.New(t).Elem()
		allocate(pointer).Set(item)
		return pointer, nil
	}
	switch to := reflect.Zero(t); {
	case v.CanInt() && (to.CanInt() || to.CanUint()):
		if number := v.Int(); to.CanInt() && to.OverflowInt(number) ||
			to.CanUint() && (number < 0 || to.OverflowUint(uint64(number))) {
			return v, errors.New(strconv.FormatInt(number, 10) + " does not fit in " + t.String())
		}
		return v.Convert(t), nil
	case (v.CanInt() || v.CanFloat()) && to.CanFloat():
		return v.Convert(t), nil
	}
	return v, errors.New("expected " + t.String() + ", found " + v.Type().String())
}

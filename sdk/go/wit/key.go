package wit

import (
	"bytes"
	"errors"
	"math"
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
	if err == nil && !plan.canBeKey {
		err = errors.New(t.String() + " cannot be a key: use an integer, bool, string, []byte, enum, timestamp, " +
			"date, decimal or UUID, or a wit.Tuple of them")
	}
	return plan, err
}

func (p *plan) isKey() bool {
	switch p.kind {
	case kindBool, kindSigned, kindUnsigned, kindString, kindBytes, kindEnum:
		return true
	case kindTuple:
		for _, member := range p.members {
			if !member.plan.isKey() {
				return false
			}
		}
		return true
	}
	return p.kind.isEveryday()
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
	if len(items) > len(plan.members) || len(items) > 0 && plan.kind != kindTuple {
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
	case kindEnum:
		_, failed = p.chosen(v)
		return appendTerminated(to, v.String()), failed
	case kindChar:
		_, failed = p.encode(nil, v)
		return appendTerminated(to, string(rune(v.Int()))), failed
	case kindFloat:
		return appendBigEndian(to, orderedBits(v.Float())), nil
	case kindTimestamp, kindDate, kindDecimal, kindUUID:
		return p.appendEverydayKey(to, v)
	case kindOption:
		if v.IsNil() {
			return append(to, 0), nil
		}
		return p.item.appendKey(append(to, 1), v.Elem())
	}
	for _, member := range p.members {
		if to, failed = member.plan.appendKey(to, v.Field(member.index)); failed != nil {
			return nil, failed
		}
	}
	return to, nil
}

// orderedBits returns bits that sort as the numbers do, with one zero, and one NaN after all numbers.
func orderedBits(number float64) uint64 {
	if math.IsNaN(number) {
		return 0x7ff8<<48 | signBit
	} else if number < 0 {
		return ^math.Float64bits(number)
	}
	return math.Float64bits(number) | signBit
}

func readBigEndian[T string | []byte](b T) uint64 {
	return uint64(b[7]) | uint64(b[6])<<8 | uint64(b[5])<<16 | uint64(b[4])<<24 |
		uint64(b[3])<<32 | uint64(b[2])<<40 | uint64(b[1])<<48 | uint64(b[0])<<56
}

func appendBigEndian(to []byte, n uint64) []byte {
	return append(to, byte(n>>56), byte(n>>48), byte(n>>40), byte(n>>32), byte(n>>24), byte(n>>16), byte(n>>8), byte(n))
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
		number := readBigEndian(data)
		if p.kind == kindSigned {
			v.SetInt(int64(number ^ signBit))
			return data[8:], !v.OverflowInt(int64(number ^ signBit))
		}
		v.SetUint(number)
		return data[8:], !v.OverflowUint(number)
	case kindTimestamp, kindDate, kindDecimal, kindUUID:
		return p.readEverydayKey(data, v)
	case kindString, kindBytes, kindEnum:
		text, rest, ok := readTerminated(data)
		if p.kind != kindBytes {
			v.SetString(string(text))
		} else {
			v.SetBytes(text)
		}
		return rest, ok && (p.kind != kindEnum || p.find(v.String()) >= 0)
	}
	for _, member := range p.members {
		if data, ok = member.plan.readKey(data, v.Field(member.index)); !ok {
			return nil, false
		}
	}
	return data, true
}

// skipKey returns the bytes after a key that is not a tuple.
func (p *plan) skipKey(data []byte) (rest []byte, ok bool) {
	size := 8
	switch {
	case len(data) == 0:
	case p.kind == kindOption && data[0] == 1:
		return p.item.skipKey(data[1:])
	case p.kind == kindOption, p.kind == kindBool, p.kind == kindDecimal && data[0] == keyZero:
		size = 1
	case p.kind == kindUUID:
		size = 16
	case p.kind == kindDecimal:
		end := []byte{0}
		if data[0] == keyNegative {
			end[0] = 0xff
		}
		_, rest, ok = bytes.Cut(data[min(2, len(data)):], end)
		return rest, ok
	case p.kind == kindString, p.kind == kindChar, p.kind == kindEnum, p.kind == kindBytes:
		_, rest, ok = bytes.Cut(data, []byte{0, 1})
		return rest, ok
	}
	return data[min(size, len(data)):], len(data) >= size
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
// nil an option. A value of T can also be an option of T, and a text a timestamp, date, decimal or UUID.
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
	case v.Kind() == reflect.String && everydayKind(t) != kindNone:
		parsed := reflect.New(t)
		return parsed.Elem(), Unmarshal(appendText(nil, v.String()), parsed.Interface(), Strict)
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

package wit

import (
	"bytes"
	"encoding/base64"
	"math"
	"reflect"
	"strconv"
	"unicode/utf8"
)

// decode reads a value into v, which is zero.
func (p *plan) decode(r *reader, v reflect.Value) *problem {
	next, start := r.peek(), r.at
	switch {
	case p.kind == kindOption:
		if r.word("null") {
			return nil
		}
		return p.item.decode(r, allocate(v))
	case p.kind == kindNone && r.word("null"), p.kind == kindBool && r.word("false"):
		return nil
	case p.kind == kindBool && r.word("true"):
		v.SetBool(true)
		return nil
	case p.kind == kindRaw:
		json, failed := r.value()
		v.SetBytes(json)
		return failed
	case p.kind == kindRecord:
		return p.decodeFields(r, func(at int) reflect.Value { return v.Field(p.members[at].index) })
	case next == '[' && (p.kind == kindList || p.kind == kindTuple):
		return p.decodeItems(r, v)
	case next == '[' && p.kind == kindFlags:
		return r.items(']', func() *problem { return p.decodeFlag(r, v) })
	case next == '{' && p.kind == kindMap:
		v.Set(reflect.MakeMap(p.goType))
		return r.members(func(name []byte) *problem { return p.decodeEntry(r, name, v) })
	case next == '{' && (p.kind == kindVariant || p.kind == kindResult || p.kind == kindEnum):
		return p.decodeCase(r, v)
	case next == '"':
		text, failed := r.text()
		if failed != nil {
			return failed
		}
		if p.kind == kindVariant || p.kind == kindEnum {
			return p.setCase(r, string(text), v, false)
		}
		if p.setText(text, v) {
			return nil
		}
	case p.kind == kindSigned || p.kind == kindUnsigned:
		if p.setInteger(r.number(), v) {
			return nil
		}
	case p.kind == kindDecimal:
		if p.setEveryday(r.number(), v) {
			return nil
		}
	case p.kind == kindFloat:
		if number, err := strconv.ParseFloat(string(r.number()), p.bits); err == nil {
			v.SetFloat(number)
			return nil
		}
	}
	if p.kind == kindBytes {
		return r.mismatch(start, "list<u8> as padded base64")
	} else if p.kind.isEveryday() {
		return r.mismatch(start, p.kind.expected())
	}
	return r.mismatch(start, p.String())
}

// allocate points v to a new variable, and returns that variable.
func allocate(v reflect.Value) reflect.Value {
	v.Set(reflect.New(v.Type().Elem()))
	return v.Elem()
}

// setText sets v from a JSON string, and reports whether the string is a value of the type.
func (p *plan) setText(text []byte, v reflect.Value) bool {
	switch p.kind {
	case kindString:
		v.SetString(string(text))
		return true
	case kindChar:
		char, size := utf8.DecodeRune(text)
		v.SetInt(int64(char))
		return size > 0 && size == len(text)
	case kindBytes:
		decoded, err := base64.StdEncoding.Strict().AppendDecode([]byte{}, text)
		v.SetBytes(decoded)
		// The decoder skips line ends.
		return err == nil && bytes.IndexByte(text, '\n') < 0 && bytes.IndexByte(text, '\r') < 0
	case kindSigned, kindUnsigned:
		return p.bits == 64 && p.setInteger(text, v)
	case kindFloat:
		switch string(text) {
		case "NaN":
			v.SetFloat(math.NaN())
		case "Infinity":
			v.SetFloat(math.Inf(1))
		case "-Infinity":
			v.SetFloat(math.Inf(-1))
		default:
			return false
		}
		return true
	}
	return p.kind.isEveryday() && p.setEveryday(text, v)
}

// setInteger sets v from decimal digits, and reports whether they are a value of the type.
func (p *plan) setInteger(text []byte, v reflect.Value) bool {
	digits := bytes.TrimPrefix(text, []byte("-"))
	if len(digits) == 0 || !isDigit(digits[0]) || digits[0] == '0' && len(text) > 1 {
		return false
	}
	if p.kind == kindSigned {
		number, err := strconv.ParseInt(string(text), 10, p.goType.Bits())
		v.SetInt(number)
		return err == nil
	}
	number, err := strconv.ParseUint(string(text), 10, p.goType.Bits())
	v.SetUint(number)
	return err == nil
}

func (p *plan) decodeItems(r *reader, v reflect.Value) *problem {
	start, count := r.at, 0
	if p.kind == kindList {
		v.Set(reflect.MakeSlice(p.goType, 0, 0))
	}
	failed := r.items(']', func() *problem {
		at := count
		if count++; p.kind == kindList {
			v.Grow(1)
			v.SetLen(count)
		} else if count > len(p.members) {
			return r.mismatch(start, p.String())
		}
		plan, item := p.itemAt(v, at)
		if failed := plan.decode(r, item); failed != nil {
			return failed.at("[" + strconv.Itoa(at) + "]")
		}
		return nil
	})
	if failed == nil && count < len(p.members) {
		return r.mismatch(start, p.String())
	}
	return failed
}

func (p *plan) decodeEntry(r *reader, name []byte, v reflect.Value) *problem {
	key, value := reflect.New(p.key.goType).Elem(), reflect.New(p.item.goType).Elem()
	if p.key.kind == kindString {
		key.SetString(string(name))
	} else if !p.key.setInteger(name, key) {
		return &problem{message: "expected " + p.key.String() + " as a key, found " + quoted(string(name))}
	}
	if v.MapIndex(key).IsValid() {
		return &problem{message: "duplicate key " + quoted(string(name))}
	}
	if failed := p.item.decode(r, value); failed != nil {
		return failed.at("[" + quoted(string(name)) + "]")
	}
	v.SetMapIndex(key, value)
	return nil
}

// decodeFields reads a record or a function's arguments. The function field returns the variable of a member.
func (p *plan) decodeFields(r *reader, field func(at int) reflect.Value) *problem {
	if r.peek() != '{' {
		return r.mismatch(r.at, p.String())
	}
	start, seen := r.at, make([]bool, len(p.members))
	failed := r.members(func(name []byte) *problem {
		at := p.find(string(name))
		switch {
		case at < 0 && r.mode.isStrict() && !(r.mode == Scheduled && p.isFormerName(string(name))):
			return p.unknown("field", string(name))
		case at < 0:
			return r.skip()
		case seen[at]:
			return &problem{message: "duplicate field " + quoted(string(name))}
		}
		seen[at] = true
		if failed := p.members[at].plan.decode(r, field(at)); failed != nil {
			return failed.at("." + p.members[at].name)
		}
		return nil
	})
	if failed != nil {
		return failed
	}
	for at := range p.members {
		if seen[at] {
			continue
		}
		if failed := p.members[at].decodeMissing(r.json[start:r.at], r.mode, field(at)); failed != nil {
			return failed.at("." + p.members[at].name)
		}
	}
	return nil
}

func (p *plan) decodeFlag(r *reader, v reflect.Value) *problem {
	if r.peek() != '"' {
		return r.mismatch(r.at, "a flag of "+p.String())
	}
	name, failed := r.text()
	if failed != nil {
		return failed
	}
	at := p.find(string(name))
	switch {
	case at < 0 && r.mode.isStrict():
		return p.unknown("flag", string(name))
	case at < 0:
		return nil
	case v.Field(p.members[at].index).Bool():
		return &problem{message: "duplicate flag " + quoted(string(name))}
	}
	v.Field(p.members[at].index).SetBool(true)
	return nil
}

// decodeCase reads a case with a value: an object with one member.
func (p *plan) decodeCase(r *reader, v reflect.Value) *problem {
	start, count := r.at, 0
	failed := r.members(func(name []byte) *problem {
		if count++; count > 1 {
			return r.mismatch(start, "one case of "+p.String())
		}
		return p.setCase(r, string(name), v, true)
	})
	if failed == nil && count == 0 {
		return r.mismatch(start, "one case of "+p.String())
	}
	return failed
}

// setCase sets a variant, an enum or a result to a case, and reads the case's value if there is one.
func (p *plan) setCase(r *reader, name string, v reflect.Value, hasValue bool) *problem {
	at := p.find(name)
	if at < 0 {
		if r.mode != Lenient || p.kind == kindResult {
			return p.unknown("case", name)
		}
		if p.kind == kindVariant {
			// The field Unknown of the marker.
			v = v.Field(0).Field(0)
		}
		if v.SetString(name); hasValue {
			return r.skip()
		}
		return nil
	}
	chosen := &p.members[at]
	switch {
	case chosen.plan == nil && hasValue:
		return &problem{message: "the case " + name + " of " + p.String() + " has no value: write " + quoted(name)}
	case chosen.plan != nil && !hasValue:
		return &problem{message: "the case " + name + " of " + p.String() + " needs a value of " + chosen.plan.String()}
	case p.kind == kindEnum:
		v.SetString(name)
	case chosen.plan == nil:
		v.Field(chosen.index).SetBool(true)
	default:
		value := v.Field(chosen.index)
		if p.isPointer(chosen) {
			value = allocate(value)
		}
		if failed := chosen.plan.decode(r, value); failed != nil {
			return failed.at("." + name)
		}
	}
	return nil
}

func (p *plan) unknown(what, name string) *problem {
	return &problem{message: "unknown " + what + " " + quoted(name) + ", expected one of: " + p.names()}
}

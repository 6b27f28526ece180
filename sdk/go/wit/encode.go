package wit

import (
	"encoding/base64"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// encode appends the one form of a value's JSON.
func (p *plan) encode(to []byte, v reflect.Value) ([]byte, *problem) {
	switch p.kind {
	case kindNone:
		return append(to, "null"...), nil
	case kindBool:
		return strconv.AppendBool(to, v.Bool()), nil
	case kindSigned, kindUnsigned:
		if p.bits == 64 {
			return append(p.appendInteger(append(to, '"'), v), '"'), nil
		}
		return p.appendInteger(to, v), nil
	case kindFloat:
		return appendFloat(to, v.Float(), p.bits), nil
	case kindChar:
		if !utf8.ValidRune(rune(v.Int())) {
			return nil, &problem{message: "expected char, found the number " + strconv.FormatInt(v.Int(), 10)}
		}
		return appendText(to, string(rune(v.Int()))), nil
	case kindString:
		return appendText(to, v.String()), checkText(v.String())
	case kindBytes:
		return append(base64.StdEncoding.AppendEncode(append(to, '"'), v.Bytes()), '"'), nil
	case kindRaw:
		return append(to, v.Bytes()...), nil
	case kindTimestamp, kindDate, kindDecimal, kindUUID:
		return p.encodeEveryday(to, v)
	case kindOption:
		if v.IsNil() {
			return append(to, "null"...), nil
		}
		return p.item.encode(to, v.Elem())
	case kindList, kindTuple:
		return p.encodeItems(to, v)
	case kindMap:
		return p.encodeMap(to, v)
	case kindRecord:
		return p.encodeRecord(to, v)
	case kindFlags:
		to = append(to, '[')
		for _, flag := range p.members {
			if v.Field(flag.index).Bool() {
				to = appendText(appendComma(to), flag.name)
			}
		}
		return append(to, ']'), nil
	default:
		return p.encodeCase(to, v)
	}
}

func (p *plan) encodeItems(to []byte, v reflect.Value) (_ []byte, failed *problem) {
	count := len(p.members)
	if p.kind == kindList {
		count = v.Len()
	}
	to = append(to, '[')
	for at := range count {
		plan, item := p.itemAt(v, at)
		if to, failed = plan.encode(appendComma(to), item); failed != nil {
			return nil, failed.at("[" + strconv.Itoa(at) + "]")
		}
	}
	return append(to, ']'), nil
}

// itemAt returns an item of a list or tuple.
func (p *plan) itemAt(v reflect.Value, at int) (*plan, reflect.Value) {
	if p.kind == kindList {
		return p.item, v.Index(at)
	}
	return p.members[at].plan, v.Field(p.members[at].index)
}

func (p *plan) encodeMap(to []byte, v reflect.Value) (_ []byte, failed *problem) {
	type entry struct {
		key   string
		value reflect.Value
	}
	entries := make([]entry, 0, v.Len())
	for pairs := v.MapRange(); pairs.Next(); {
		if p.key.kind == kindString {
			entries = append(entries, entry{pairs.Key().String(), pairs.Value()})
		} else {
			entries = append(entries, entry{string(p.key.appendInteger(nil, pairs.Key())), pairs.Value()})
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return strings.Compare(a.key, b.key) })
	to = append(to, '{')
	for _, entry := range entries {
		if failed = checkText(entry.key); failed == nil {
			to, failed = p.item.encode(appendName(to, entry.key), entry.value)
		}
		if failed != nil {
			return nil, failed.at("[" + quoted(entry.key) + "]")
		}
	}
	return append(to, '}'), nil
}

func (p *plan) encodeRecord(to []byte, v reflect.Value) (_ []byte, failed *problem) {
	to = append(to, '{')
	for _, field := range p.members {
		value := v.Field(field.index)
		if field.plan.kind == kindOption && value.IsNil() {
			continue
		}
		if to, failed = field.plan.encode(appendName(to, field.name), value); failed != nil {
			return nil, failed.at("." + field.name)
		}
	}
	return append(to, '}'), nil
}

// encodeCase appends a variant, an enum or a result.
func (p *plan) encodeCase(to []byte, v reflect.Value) ([]byte, *problem) {
	chosen, failed := p.chosen(v)
	if failed != nil {
		return nil, failed
	}
	if chosen.plan == nil {
		return appendText(to, chosen.name), nil
	}
	value := v.Field(chosen.index)
	if p.isPointer(chosen) {
		value = value.Elem()
	}
	if to, failed = chosen.plan.encode(appendName(append(to, '{'), chosen.name), value); failed != nil {
		return nil, failed.at("." + chosen.name)
	}
	return append(to, '}'), nil
}

// isPointer reports whether the field of a case with a value points to the value. Only Result.Ok does not.
func (p *plan) isPointer(chosen *member) bool { return p.kind == kindVariant || chosen.index == 1 }

// chosen returns the case of a variant, an enum or a result.
func (p *plan) chosen(v reflect.Value) (chosen *member, _ *problem) {
	switch p.kind {
	case kindResult:
		if v.Field(1).IsNil() {
			return &p.members[0], nil
		}
		return &p.members[1], nil
	case kindEnum:
		if at := p.find(v.String()); at >= 0 {
			return &p.members[at], nil
		}
		return nil, p.unknown("case", v.String())
	}
	for at := range p.members {
		if v.Field(p.members[at].index).IsZero() {
			continue
		}
		if chosen != nil {
			both := chosen.name + " and " + p.members[at].name
			return nil, &problem{message: "expected one case of " + p.String() + ", found " + both}
		}
		chosen = &p.members[at]
	}
	if chosen == nil {
		return nil, &problem{message: "no case of " + p.String() + " is set: set one of " + p.names()}
	}
	return chosen, nil
}

func (p *plan) appendInteger(to []byte, v reflect.Value) []byte {
	if p.kind == kindSigned {
		return strconv.AppendInt(to, v.Int(), 10)
	}
	return strconv.AppendUint(to, v.Uint(), 10)
}

// appendFloat appends the shortest digits that give the same number, laid out as in ECMAScript.
func appendFloat(to []byte, number float64, bits int) []byte {
	switch {
	case math.IsNaN(number):
		return append(to, `"NaN"`...)
	case math.IsInf(number, 1):
		return append(to, `"Infinity"`...)
	case math.IsInf(number, -1):
		return append(to, `"-Infinity"`...)
	case number == 0 && math.Signbit(number):
		return append(to, "-0.0"...)
	}
	digits, text, _ := strings.Cut(strconv.FormatFloat(number, 'e', -1, bits), "e")
	exponent, _ := strconv.Atoi(text)
	if -7 < exponent && exponent < 21 {
		return strconv.AppendFloat(to, number, 'f', -1, bits)
	}
	to = append(append(to, digits...), 'e')
	if exponent > 0 {
		to = append(to, '+')
	}
	return strconv.AppendInt(to, int64(exponent), 10)
}

func checkText(text string) *problem {
	if utf8.ValidString(text) {
		return nil
	}
	return &problem{message: "the string " + quoted(text) + " is not UTF-8: use []byte for other data"}
}

func appendText(to []byte, text string) []byte {
	to = append(to, '"')
	start := 0
	for at := range len(text) {
		c := text[at]
		if c >= ' ' && c != '"' && c != '\\' {
			continue
		}
		to = append(to, text[start:at]...)
		start = at + 1
		if short := strings.IndexByte(escaped, c); short >= 0 {
			to = append(to, '\\', escapes[short])
		} else {
			to = append(to, '\\', 'u', '0', '0', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return append(append(to, text[start:]...), '"')
}

// The characters that have a short escape, and the letters of those escapes.
const (
	escaped = "\"\\\b\f\n\r\t/"
	escapes = `"\bfnrt/`
)

// appendComma appends a comma, unless an array or object has just begun.
func appendComma(to []byte) []byte {
	if last := to[len(to)-1]; last == '[' || last == '{' {
		return to
	}
	return append(to, ',')
}

// appendName begins a member of an object.
func appendName(to []byte, name string) []byte { return append(appendText(appendComma(to), name), ':') }

// shownBytesMax limits a value in an error message.
const shownBytesMax = 60

// shortened returns the beginning of a text, as valid UTF-8.
func shortened(text string) string {
	if len(text) > shownBytesMax {
		return strings.ToValidUTF8(text[:shownBytesMax], "") + "..."
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

func quoted(text string) string { return string(appendText(nil, shortened(text))) }

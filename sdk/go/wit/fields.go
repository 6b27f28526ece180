package wit

// This file has the former names and defaults of fields, and the fields of indexes.

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"unsafe"
)

// cutName separates the name in a field's tag from the options.
func cutName(tag string) (name, options string) {
	if name, options, _ = strings.Cut(tag, ","); strings.Contains(name, "=") {
		return "", tag
	}
	return name, options
}

// setOptions reads options such as formerly=name,default=0. The default comes last, so it can have commas.
func (m *member) setOptions(options string) error {
	for options != "" {
		if text, ok := strings.CutPrefix(options, "default="); ok {
			return m.setDefault(text)
		}
		var option string
		option, options, _ = strings.Cut(options, ",")
		name, ok := strings.CutPrefix(option, "formerly=")
		if !ok {
			return errors.New("unknown option " + quoted(option) + ": use formerly=NAME or default=VALUE")
		} else if err := CheckName(name); err != nil {
			return err
		}
		m.formerly = append(m.formerly, name)
	}
	return nil
}

// setDefault takes the JSON of a value. A JSON string has no quotes here.
func (m *member) setDefault(text string) error {
	if m.plan.kind == kindOption {
		return errors.New("an option cannot have a default, because a missing field is nil: remove the * or the default")
	} else if strings.Contains(text, ",formerly=") {
		return errors.New("the default takes the rest of the options: write formerly= before it")
	}
	value := reflect.New(m.plan.goType)
	err := Unmarshal(appendText(nil, text), value.Interface(), Strict)
	if err != nil {
		err = Unmarshal([]byte(text), value.Interface(), Strict)
	}
	if err != nil {
		return errors.New("the default " + err.Error())
	}
	m.defaultJSON, err = Append(nil, "default", value.Elem())
	return err
}

// SetOptions gives a task's parameter the options of a field's tag, such as formerly=item.
func (p *Parameters) SetOptions(name, options string) error {
	at := p.record.find(name)
	if at < 0 {
		return errors.New(p.record.unknown("parameter", name).message)
	}
	if err := p.record.members[at].setOptions(options); err != nil {
		return errors.New("parameter " + name + ": " + err.Error())
	}
	return p.record.checkFormerNames()
}

func (p *plan) checkFormerNames() error {
	var seen []string
	for _, m := range p.members {
		for _, name := range m.formerly {
			if p.find(name) >= 0 || slices.Contains(seen, name) {
				return errors.New("the former name " + name + " of " + m.name + " is used twice: a name cannot be reused")
			}
			seen = append(seen, name)
		}
	}
	return nil
}

func (p *plan) isFormerName(name string) bool {
	return slices.ContainsFunc(p.members, func(m member) bool { return slices.Contains(m.formerly, name) })
}

// decodeMissing sets a field that a valid object lacks under its present name.
func (m *member) decodeMissing(object []byte, mode Mode, v reflect.Value) *problem {
	var json []byte
	if mode != Strict {
		json = m.defaultJSON
	}
	for _, name := range m.formerly {
		if former := memberOf(object, name); former != nil {
			json = former
		}
	}
	if json != nil {
		return m.plan.decode(&reader{json: json, mode: mode}, v)
	} else if m.plan.kind != kindOption {
		return &problem{message: "expected " + m.plan.String() + ", but it is missing"}
	}
	return nil
}

// memberOf returns the JSON of a member of a valid object, or nil.
func memberOf(object []byte, wanted string) (json []byte) {
	r := reader{json: object}
	r.peek()
	r.members(func(name []byte) *problem {
		value, failed := r.value()
		if string(name) == wanted {
			json = value
		}
		return failed
	})
	return json
}

// Field is a field of a record by which an index is sorted.
type Field struct {
	member *member
}

// keyLetters has the letter of each kind that an index can have.
var keyLetters = [...]string{
	kindUnsigned: "u", kindSigned: "i", kindBool: "b", kindString: "s", kindChar: "s", kindEnum: "s", kindBytes: "y",
	kindFloat: "f", kindTimestamp: "t", kindDate: "d", kindDecimal: "n", kindUUID: "g",
}

// FieldAt returns the field of a variable that a pointer points to.
func FieldAt(record reflect.Value, pointer any) (Field, error) {
	p, err := planOf(record.Type())
	if err != nil {
		return Field{}, err
	} else if p.kind != kindRecord {
		return Field{}, errors.New("the values are " + p.String() + ", but an index needs a struct")
	}
	for at, m := range p.members {
		if record.Field(m.index).Addr().Interface() != pointer {
			continue
		}
		f := Field{&p.members[at]}
		if keyLetters[f.kind()] == "" {
			return f, errors.New("the field " + m.name + " is a " + m.plan.String() + ", which has no order: use a " +
				"number, bool, string, enum, []byte, timestamp, date, decimal or UUID, or a pointer to one")
		}
		return f, nil
	}
	return Field{}, errors.New("the function must return the addresses of stored fields of " + p.goType.String() +
		" itself, such as &row.Name, also for a field that is a pointer")
}

func (f Field) kind() kind {
	if f.IsOption() {
		return f.member.plan.item.kind
	}
	return f.member.plan.kind
}

// Name returns the present name.
func (f Field) Name() string { return f.member.name }

// IsOption reports whether the field can be nil.
func (f Field) IsOption() bool { return f.member.plan.kind == kindOption }

// IsEnum reports whether the field is an enum, or an option of one.
func (f Field) IsEnum() bool { return f.kind() == kindEnum }

// Definition returns the field's part of an index's definition, such as ends:?t.
func (f Field) Definition() string {
	name := f.member.name
	if f.member.formerly != nil {
		name = f.member.formerly[0]
	}
	if f.IsOption() {
		return name + ":?" + keyLetters[f.kind()]
	}
	return name + ":" + keyLetters[f.kind()]
}

// Of returns the field's value in a record.
func (f Field) Of(record reflect.Value) reflect.Value { return record.Field(f.member.index) }

// AppendKey appends the bytes of a value of the field. They sort as the values do.
func (f Field) AppendKey(to []byte, value reflect.Value) ([]byte, error) {
	if value.CanAddr() && typeAddress(value.Type()) == typeAddress(f.member.plan.goType) {
		if key := f.member.plan.writeKey(to, unsafe.Pointer(value.UnsafeAddr())); key != nil {
			return key, nil
		}
	}
	to, failed := f.member.plan.appendKey(to, value)
	return to, failed.at(f.member.name).orNil()
}

// SkipKey returns the bytes after those of a value of the field.
func (f Field) SkipKey(data []byte) (rest []byte, ok bool) { return f.member.plan.skipKey(data) }

// TakesDefault reports whether the valid JSON of a record lacks the field, which then has its default.
func (f Field) TakesDefault(json []byte) bool {
	has := func(name string) bool { return memberOf(json, name) != nil }
	return f.member.defaultJSON != nil && !has(f.member.name) && !slices.ContainsFunc(f.member.formerly, has)
}

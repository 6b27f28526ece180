package wit

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// flagsMax is WIT's limit on the flags of one type.
const flagsMax = 32

type kind uint8

const (
	kindNone kind = iota
	kindBool
	kindSigned
	kindUnsigned
	kindFloat
	kindChar
	kindString
	kindBytes
	kindList
	kindOption
	kindMap
	kindTuple
	kindResult
	kindRecord
	kindVariant
	kindEnum
	kindFlags
	kindRaw
	kindTimestamp
	kindDate
	kindDecimal
	kindUUID
)

// plan is everything that the codec needs to know about a Go type. It is prepared once, at the type's first use.
type plan struct {
	kind   kind
	goType reflect.Type
	// bits is the width of a number.
	bits int
	// key is the type of a map's keys; item is that of its values, of a list's items or of an option's value.
	key, item *plan
	members   []member
	// hasReferences reports whether a copy of a value can share memory with it.
	hasReferences bool
	canBeKey      bool
	// size is that of a variable.
	size uintptr
	// references has the slices and pointers within a variable, and texts the offsets of its strings.
	references []reference
	texts      []uintptr
	// lastLength is that of the last list that was read. The next one is probably as long.
	lastLength int32
}

// member is a field, a case, a flag, an item of a tuple or a side of a result.
type member struct {
	name, doc string
	// index is the position of the Go field, and offset that of its bytes.
	index  int
	offset uintptr
	// label is the JSON before the value: a comma, and outside tuples the name and a colon.
	label string
	// plan is nil for flags and for cases without a value.
	plan *plan
	// formerly has a field's former names, the oldest first. defaultJSON is nil if it has no default.
	formerly    []string
	defaultJSON []byte
}

var (
	plansLock sync.RWMutex
	plans     map[reflect.Type]*plan
	// recentPlans is a cache by the address of the type, which is much faster than the map.
	recentPlans [251]atomic.Pointer[plan]
)

func planOf(t reflect.Type) (*plan, error) {
	recent := &recentPlans[typeAddress(t)%uintptr(len(recentPlans))]
	if p := recent.Load(); p != nil && typeAddress(p.goType) == typeAddress(t) {
		return p, nil
	}
	p, err := planInside(t, nil)
	recent.Store(p)
	return p, err
}

// typeAddress returns the pointer in the interface.
func typeAddress(t reflect.Type) uintptr { return (*[2]uintptr)(unsafe.Pointer(&t))[1] }

// planInside returns the plan of a type that is a part of the outer types.
func planInside(t reflect.Type, outer []reflect.Type) (*plan, error) {
	plansLock.RLock()
	p := plans[t]
	plansLock.RUnlock()
	if p != nil {
		return p, nil
	}
	if slices.Contains(outer, t) {
		return nil, errors.New(t.String() + " contains itself, which WIT does not allow: refer to it by a key")
	}
	p = &plan{goType: t, size: t.Size()}
	if err := p.prepare(append(outer, t)); err != nil {
		return nil, err
	}
	p.canBeKey = p.isKey()
	p.findReferences()
	p.hasReferences = p.item != nil || p.kind == kindBytes || slices.ContainsFunc(p.members, func(m member) bool {
		return m.plan != nil && (m.plan.hasReferences || p.kind == kindVariant || p.kind == kindResult)
	})
	plansLock.Lock()
	defer plansLock.Unlock()
	if plans == nil {
		plans = map[reflect.Type]*plan{}
	}
	plans[t] = p
	return p, nil
}

// valuePlan is like planInside, for places that need a value.
func valuePlan(t reflect.Type, outer []reflect.Type) (*plan, error) {
	p, err := planInside(t, outer)
	if err != nil {
		return nil, err
	}
	return p, p.checkValue()
}

func (p *plan) checkValue() error {
	if p.kind == kindNone {
		return errors.New("wit.None can only be an answer, an error or a side of wit.Result")
	}
	return nil
}

func (p *plan) prepare(outer []reflect.Type) (err error) {
	t := p.goType
	if p.kind = everydayKind(t); p.kind != kindNone {
		return nil
	}
	switch t.Kind() {
	case reflect.Bool:
		p.kind = kindBool
	case reflect.Int:
		p.kind, p.bits = kindSigned, 64
	case reflect.Uint:
		p.kind, p.bits = kindUnsigned, 64
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		p.kind, p.bits = kindSigned, t.Bits()
		if t == reflect.TypeFor[Char]() {
			p.kind = kindChar
		}
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		p.kind, p.bits = kindUnsigned, t.Bits()
	case reflect.Float32, reflect.Float64:
		p.kind, p.bits = kindFloat, t.Bits()
	case reflect.String:
		p.kind = kindString
		if enum, ok := reflect.New(t).Interface().(Enum); ok {
			return p.prepareEnum(enum)
		}
	case reflect.Slice:
		if p.kind = kindBytes; t == reflect.TypeFor[Raw]() {
			p.kind = kindRaw
		} else if t.Elem().Kind() != reflect.Uint8 {
			p.kind = kindList
			p.item, err = valuePlan(t.Elem(), outer)
		}
	case reflect.Pointer:
		if t.Elem().Kind() == reflect.Pointer {
			return errors.New(t.String() + " is an option of an option, which JSON cannot express: use a variant")
		}
		p.kind = kindOption
		p.item, err = valuePlan(t.Elem(), outer)
	case reflect.Map:
		return p.prepareMap(outer)
	case reflect.Struct:
		return p.prepareStruct(outer)
	default:
		return errors.New(t.String() + " has no type in WIT: use numbers, strings, slices, maps, pointers and structs")
	}
	return err
}

func (p *plan) prepareEnum(enum Enum) error {
	p.kind = kindEnum
	for _, text := range enum.Cases() {
		name, doc, _ := strings.Cut(text, ":")
		if err := p.add(member{name: name, doc: strings.TrimSpace(doc)}); err != nil {
			return errors.New(p.goType.String() + ": " + err.Error())
		}
	}
	if len(p.members) == 0 {
		return errors.New(p.goType.String() + " has no cases")
	}
	return nil
}

func (p *plan) prepareMap(outer []reflect.Type) (err error) {
	p.kind = kindMap
	if p.key, err = valuePlan(p.goType.Key(), outer); err != nil {
		return err
	}
	if kind := p.key.kind; kind != kindString && kind != kindSigned && kind != kindUnsigned {
		return errors.New("the keys of " + p.goType.String() + " must be strings or integers")
	}
	p.item, err = valuePlan(p.goType.Elem(), outer)
	return err
}

// markerOf returns the type of a struct's first field if it is embedded, and otherwise nil.
func markerOf(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Struct && t.NumField() > 0 {
		if field := t.Field(0); field.Anonymous {
			return field.Type
		}
	}
	return nil
}

func (p *plan) prepareStruct(outer []reflect.Type) error {
	t, first := p.goType, 1
	if t == reflect.TypeFor[None]() {
		return nil
	}
	switch marker := markerOf(t); {
	case marker == reflect.TypeFor[Variant](), marker == reflect.TypeFor[Failure]():
		p.kind = kindVariant
	case marker == reflect.TypeFor[Flags]():
		p.kind = kindFlags
	case marker == reflect.TypeFor[Tuple]():
		p.kind = kindTuple
	case t.Implements(reflect.TypeFor[interface{ isResult() }]()):
		p.kind, first = kindResult, 0
	default:
		p.kind, first = kindRecord, 0
	}
	for index := first; index < t.NumField(); index++ {
		field := t.Field(index)
		if err := p.prepareField(field, outer); err != nil {
			return errors.New(t.String() + "." + field.Name + ": " + err.Error())
		}
	}
	if len(p.members) == 0 && p.kind != kindRecord {
		return errors.New(t.String() + " needs at least one field after its marker")
	}
	if p.kind == kindFlags && len(p.members) > flagsMax {
		return errors.New(t.String() + " has " + strconv.Itoa(len(p.members)) + " flags, and WIT allows 32")
	}
	if err := p.checkFormerNames(); err != nil {
		return errors.New(t.String() + ": " + err.Error())
	}
	return nil
}

func (p *plan) prepareField(field reflect.StructField, outer []reflect.Type) (err error) {
	name, options := cutName(field.Tag.Get("wit"))
	m := member{name: name, doc: field.Tag.Get("doc"), index: field.Index[0], offset: field.Offset}
	isBool, isPointer := field.Type.Kind() == reflect.Bool, field.Type.Kind() == reflect.Pointer
	switch {
	case m.name == "-":
		return nil
	case !field.IsExported():
		return errors.New("the field is not exported: capitalize it, or leave it out with the tag `wit:\"-\"`")
	case field.Anonymous:
		return errors.New("only a marker such as wit.Variant can be embedded, as the first field: name the field")
	case options != "" && p.kind != kindRecord:
		return errors.New("only the fields of a record can have former names and defaults")
	case p.kind == kindFlags && !isBool:
		return errors.New("a flag must be a bool")
	case p.kind == kindVariant && !isBool && !isPointer:
		return errors.New("a case must be a pointer to its value, or a bool if it has none")
	case p.kind == kindVariant && isPointer:
		m.plan, err = valuePlan(field.Type.Elem(), outer)
	case p.kind == kindResult && m.index == 0:
		m.plan, err = planInside(field.Type, outer)
	case p.kind == kindResult:
		m.plan, err = planInside(field.Type.Elem(), outer)
	case p.kind == kindRecord || p.kind == kindTuple:
		m.plan, err = valuePlan(field.Type, outer)
	}
	if err == nil {
		err = m.setOptions(options)
	}
	if err != nil {
		return err
	}
	if m.name == "" {
		m.name = kebab(field.Name)
	}
	return p.add(m)
}

func (p *plan) add(m member) error {
	if err := CheckName(m.name); err != nil {
		return err
	}
	if p.find(m.name) >= 0 {
		return errors.New("the name " + m.name + " is used twice")
	}
	if m.label = ","; p.kind != kindTuple {
		m.label = `,"` + m.name + `":`
	}
	p.members = append(p.members, m)
	return nil
}

// find returns the position of the member with exactly this name, or -1.
func (p *plan) find(name string) int {
	for at := range p.members {
		if p.members[at].name == name {
			return at
		}
	}
	return -1
}

// names lists the members for an error message.
func (p *plan) names() string {
	if len(p.members) == 0 {
		return "none"
	}
	names := make([]string, len(p.members))
	for at, member := range p.members {
		names[at] = member.name
	}
	return strings.Join(names, ", ")
}

// CheckName returns an error if WIT does not allow the name.
func CheckName(name string) error {
	valid := name != "" && (isLower(name[0]) || isUpper(name[0]))
	for word := range strings.SplitSeq(name, "-") {
		var lower, upper, other bool
		for _, c := range []byte(word) {
			lower, upper = lower || isLower(c), upper || isUpper(c)
			other = other || !isLower(c) && !isUpper(c) && !isDigit(c)
		}
		valid = valid && word != "" && !other && !(lower && upper)
	}
	if !valid {
		return errors.New(quoted(name) + " is not a name in WIT: join words of a-z and 0-9 by hyphens, like nick-name")
	}
	return nil
}

// kebab converts a Go name: NickName becomes nick-name, and HTTPPort becomes http-port.
func kebab(name string) string {
	var to []byte
	for at, c := range []byte(name) {
		if isUpper(c) {
			beforeLower := at+1 < len(name) && isLower(name[at+1])
			if at > 0 && name[at-1] != '_' && (!isUpper(name[at-1]) || beforeLower) {
				to = append(to, '-')
			}
			c += 'a' - 'A'
		} else if c == '_' {
			c = '-'
		}
		to = append(to, c)
	}
	return strings.TrimRight(string(to), "-")
}

func isLower(c byte) bool { return 'a' <= c && c <= 'z' }
func isUpper(c byte) bool { return 'A' <= c && c <= 'Z' }
func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// String returns the type as WIT writes it.
func (p *plan) String() string {
	return p.format(func(named *plan) string {
		if named.kind.isEveryday() {
			return everydayTypes[named.kind-kindTimestamp].name
		} else if named.goType == nil || named.goType.Name() == "" {
			return "an object"
		}
		return kebab(named.goType.Name())
	})
}

// format returns the type as WIT writes it. nameOf names the records, variants, enums, flags and aliases in it.
func (p *plan) format(nameOf func(*plan) string) string {
	switch p.kind {
	case kindNone:
		return "null"
	case kindBool:
		return "bool"
	case kindSigned:
		return "s" + strconv.Itoa(p.bits)
	case kindUnsigned:
		return "u" + strconv.Itoa(p.bits)
	case kindFloat:
		return "f" + strconv.Itoa(p.bits)
	case kindChar:
		return "char"
	case kindString:
		return "string"
	case kindBytes:
		return "list<u8>"
	case kindList:
		return "list<" + p.item.format(nameOf) + ">"
	case kindOption:
		return "option<" + p.item.format(nameOf) + ">"
	case kindMap:
		return "map<" + p.key.format(nameOf) + ", " + p.item.format(nameOf) + ">"
	case kindTuple:
		items := make([]string, len(p.members))
		for at, member := range p.members {
			items[at] = member.plan.format(nameOf)
		}
		return "tuple<" + strings.Join(items, ", ") + ">"
	case kindResult:
		return formatResult(p.members[0].plan, p.members[1].plan, nameOf)
	default:
		return nameOf(p)
	}
}

func formatResult(ok, err *plan, nameOf func(*plan) string) string {
	switch {
	case ok.kind == kindNone && err.kind == kindNone:
		return "result"
	case err.kind == kindNone:
		return "result<" + ok.format(nameOf) + ">"
	case ok.kind == kindNone:
		return "result<_, " + err.format(nameOf) + ">"
	default:
		return "result<" + ok.format(nameOf) + ", " + err.format(nameOf) + ">"
	}
}

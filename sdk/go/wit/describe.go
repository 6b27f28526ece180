package wit

import (
	"errors"
	"reflect"
	"slices"
	"strings"
)

// Interface is the typed interface of a machine.
type Interface struct {
	// Package is a name such as example:bank.
	Package string
	Doc     string

	Commands, Queries, Hooks []Function
	// Event is a variant or an enum, or nil.
	Event reflect.Type
}

// Function is a command, a query or a hook.
type Function struct {
	Name, Doc  string
	Parameters *Parameters
	// Answer is [None] if the function has no answer.
	Answer reflect.Type
	// Error is nil if the function cannot refuse, and [None] if it refuses without a value.
	Error reflect.Type
}

// Check returns an error if a type has no counterpart in WIT.
func Check(t reflect.Type) error {
	_, err := planOf(t)
	return err
}

// Text returns the interface as WIT.
func (i *Interface) Text() (string, error) {
	d := describer{event: i.Event, byName: map[string]*plan{}}
	functions := d.functions("commands", i.Commands) + d.functions("queries", i.Queries) + d.functions("hooks", i.Hooks)
	events := d.events()
	namespace, name, _ := strings.Cut(i.Package, ":")
	if CheckName(namespace) != nil || CheckName(name) != nil {
		d.fail(quoted(i.Package) + " is not the name of a package: write it like example:bank")
	}
	text := comment("", i.Doc) + "package " + escape(namespace) + ":" + escape(name) + ";\n"
	return text + block("types", nil, d.types) + functions + events, errors.Join(d.errors...)
}

// describer collects the named types of an interface.
type describer struct {
	event  reflect.Type
	byName map[string]*plan
	// types is the text of the definitions, each after the types that it contains.
	types  string
	errors []error
}

func (d *describer) fail(message string) { d.errors = append(d.errors, errors.New(message)) }

func (d *describer) plan(owner string, t reflect.Type) *plan {
	p, err := planOf(t)
	if err != nil {
		d.fail(owner + ": " + err.Error())
		return &plan{}
	}
	return p
}

// define adds a named type to the interface `types`, and returns its name.
func (d *describer) define(p *plan) string {
	name := kebab(p.goType.Name())
	if p.goType == d.event {
		name = "event"
	} else if p.kind.isEveryday() {
		name = "statehouse-" + p.String()
	} else if p.kind == kindRaw {
		d.fail("wit.Raw has no type in WIT: use []byte or a string")
	}
	if other := d.byName[name]; other != nil {
		if other.goType != p.goType && !(other.kind.isEveryday() && p.kind.isEveryday()) {
			d.fail(other.goType.String() + " and " + p.goType.String() + " are both called " + name + ": rename one")
		}
		return name
	}
	if CheckName(name) != nil {
		d.fail(p.goType.String() + " needs a name for WIT: declare it as a type that is not generic, with an ASCII name")
	} else if name == "event" && d.event != nil && p.goType != d.event {
		d.fail(p.goType.String() + " has the name that is reserved for the type of events: rename it")
	}
	d.byName[name] = p
	text := definition(name, p, func(p *plan) string { return escape(d.define(p)) })
	d.types += text
	return name
}

func definition(name string, p *plan, nameOf func(*plan) string) string {
	if p.kind.isEveryday() {
		return "  type " + name + " = string;\n"
	}
	var text string
	if documented, ok := reflect.New(p.goType).Interface().(Documented); ok {
		text = comment("  ", documented.Doc())
	}
	text += "  " + schemaKeywords[p.kind] + " " + escape(name) + " {\n"
	for _, member := range p.members {
		text += comment("    ", member.doc) + "    " + escape(member.name)
		if p.kind == kindRecord {
			text += ": " + member.plan.format(nameOf)
		} else if member.plan != nil {
			text += "(" + member.plan.format(nameOf) + ")"
		}
		text += ",\n"
	}
	return text + "  }\n"
}

// importer returns a function that names types in one interface, and adds them to its `use`.
func (d *describer) importer(uses *[]string, functions []Function) func(*plan) string {
	return func(p *plan) string {
		name := d.define(p)
		use, alias := escape(name), name
		// Types and functions share the names of an interface.
		for slices.ContainsFunc(functions, func(f Function) bool { return strings.EqualFold(f.Name, alias) }) {
			alias += "-type"
			use = escape(name) + " as " + alias
		}
		if !slices.Contains(*uses, use) {
			*uses = append(*uses, use)
		}
		return escape(alias)
	}
}

func (d *describer) functions(name string, functions []Function) string {
	var uses []string
	var text string
	nameOf := d.importer(&uses, functions)
	for _, f := range functions {
		var parameters []string
		for _, parameter := range f.Parameters.record.members {
			parameters = append(parameters, escape(parameter.name)+": "+parameter.plan.format(nameOf))
		}
		text += comment("  ", f.Doc) + "  " + escape(f.Name) + ": func(" + strings.Join(parameters, ", ") + ")"
		switch answer := d.plan("the answer of "+f.Name, f.Answer); {
		case f.Error != nil:
			text += " -> " + formatResult(answer, d.plan("the error of "+f.Name, f.Error), nameOf)
		case answer.kind == kindResult:
			d.fail(f.Name + " returns a wit.Result, which WIT takes for a refusal: return an answer and an error")
		case answer.kind != kindNone:
			text += " -> " + answer.format(nameOf)
		}
		text += ";\n"
	}
	return block(name, uses, text)
}

func (d *describer) events() string {
	if d.event == nil {
		return ""
	}
	p, err := planOf(d.event)
	switch {
	case err != nil:
		d.fail("the events: " + err.Error())
	case p.kind != kindVariant && p.kind != kindEnum:
		d.fail("the events: " + d.event.String() + " must be a variant or an enum: embed wit.Variant")
	case d.byName["event"] != nil:
		return block("events", []string{d.define(p)}, "")
	default:
		var uses []string
		text := definition("event", p, d.importer(&uses, nil))
		return block("events", uses, text)
	}
	return ""
}

func block(name string, uses []string, body string) string {
	if len(uses) > 0 {
		body = "  use types.{" + strings.Join(uses, ", ") + "};\n" + body
	}
	if body == "" {
		return ""
	}
	return "\ninterface " + name + " {\n" + body + "}\n"
}

// comment turns a description into lines of `///`, without the characters that WIT forbids.
func comment(indent, doc string) (text string) {
	for line := range strings.Lines(strings.Trim(doc, " \n")) {
		line = strings.Map(func(c rune) rune {
			if c < ' ' || 0x7f <= c && c <= 0x9f || 0x202a <= c && c <= 0x202e || 0x2066 <= c && c <= 0x2069 {
				return ' '
			}
			return c
		}, line)
		text += strings.TrimRight(indent+"/// "+line, " ") + "\n"
	}
	return text
}

const keywords = " as async bool borrow char constructor enum error-context export f32 f64 flags from func future " +
	"import include interface list map option own package record resource result s16 s32 s64 s8 static stream string " +
	"tuple type u16 u32 u64 u8 use variant with world "

func escape(name string) string {
	if strings.Contains(keywords, " "+name+" ") {
		return "%" + name
	}
	return name
}

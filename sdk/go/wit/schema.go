package wit

// This file writes types as JSON, for the description of a machine's tables and tasks.

import "reflect"

// schemaDepthMax is the nodes' limit on the nesting of a described type.
const schemaDepthMax = 32

// Raw is JSON that is read and written as it is. It serves the library's own calls, and cannot be in an interface.
type Raw []byte

// Schema describes a type.
func Schema(t reflect.Type) (Raw, error) {
	p, err := planOf(t)
	if err != nil {
		return nil, err
	}
	return p.appendSchema(nil, 1), nil
}

// Schema describes the parameters as the fields of a record. It returns nil if there are none.
func (p *Parameters) Schema() *Raw {
	if p.record.members == nil {
		return nil
	}
	return Some[Raw](p.record.appendMembers(nil, 2))
}

var schemaKeywords = [...]string{
	kindList: "list", kindOption: "option", kindMap: "map", kindTuple: "tuple", kindResult: "result",
	kindRecord: "record", kindVariant: "variant", kindEnum: "enum", kindFlags: "flags", kindUUID: "",
}

func (p *plan) appendSchema(to []byte, depth int) []byte {
	switch keyword := schemaKeywords[p.kind]; {
	case p.kind == kindNone, p.kind == kindRaw, keyword != "" && depth >= schemaDepthMax:
		return appendText(to, "any")
	case p.kind == kindBytes:
		return appendText(to, "bytes")
	case keyword == "":
		return appendText(to, p.String())
	default:
		to = appendName(append(to, '{'), keyword)
	}
	switch depth++; p.kind {
	case kindList, kindOption:
		to = p.item.appendSchema(to, depth)
	case kindMap:
		to = append(p.key.appendSchema(append(to, '['), depth), ',')
		to = append(p.item.appendSchema(to, depth), ']')
	case kindResult:
		to = append(to, '{')
		for _, side := range p.members {
			if side.plan.kind != kindNone {
				to = side.plan.appendSchema(appendName(to, side.name), depth)
			}
		}
		to = append(to, '}')
	default:
		to = p.appendMembers(to, depth)
	}
	return append(to, '}')
}

func (p *plan) appendMembers(to []byte, depth int) []byte {
	to = append(to, '[')
	for _, m := range p.members {
		switch to = appendComma(to); p.kind {
		case kindTuple:
			to = m.plan.appendSchema(to, depth)
		case kindEnum, kindFlags:
			to = appendText(to, m.name)
		default:
			to = m.appendSchema(to, depth)
		}
	}
	return append(to, ']')
}

func (m *member) appendSchema(to []byte, depth int) []byte {
	to = appendText(append(to, `{"name":`...), m.name)
	if m.plan != nil {
		to = m.plan.appendSchema(appendName(to, "type"), depth)
	}
	if m.formerly != nil {
		to = append(appendName(to, "formerly"), '[')
		for _, name := range m.formerly {
			to = appendText(appendComma(to), name)
		}
		to = append(to, ']')
	}
	if m.defaultJSON != nil {
		to = append(appendName(to, "default"), m.defaultJSON...)
	}
	return append(to, '}')
}

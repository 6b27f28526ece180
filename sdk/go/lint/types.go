package lint

// This file finds the types that the source spells out, to recognize contexts and errors under any name.

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

// definition returns the declaration of the package's type that an expression names, or nil.
func (s *source) definition(expression ast.Expr) *ast.TypeSpec {
	if name, ok := expression.(*ast.Ident); ok && name.Obj == nil {
		return s.types[name.Name]
	}
	spec, _ := declarationOf(expression).(*ast.TypeSpec)
	return spec
}

// resolve follows aliases, and simplifies the type before each step. A cycle is left to the compiler.
func (s *source) resolve(t ast.Expr, simplify func(ast.Expr) ast.Expr) ast.Expr {
	for seen := map[*ast.TypeSpec]bool{}; ; {
		t = simplify(t)
		spec := s.definition(t)
		if spec == nil || !spec.Assign.IsValid() || seen[spec] {
			return t
		}
		t, seen[spec] = spec.Type, true
	}
}

// named returns a type without its aliases, pointers and type arguments.
func (s *source) named(t ast.Expr) ast.Expr { return s.resolve(t, operand) }

// fields returns the fields of a struct type of the package.
func (s *source) fields(t ast.Expr) []*ast.Field {
	if t = s.named(t); s.definition(t) != nil {
		t = s.definition(t).Type
	}
	if record, ok := t.(*ast.StructType); ok {
		return record.Fields.List
	}
	return nil
}

// declaredType returns the type of a value, apart from pointers, or nil if the source does not show it.
func (s *source) declaredType(value ast.Expr) ast.Expr {
	switch e := ast.Unparen(value).(type) {
	case *ast.CompositeLit:
		return e.Type
	case *ast.UnaryExpr:
		if e.Op == token.AND {
			return s.declaredType(e.X)
		}
	case *ast.CallExpr:
		if callee := s.function(e.Fun); callee != nil && typeOf(callee).Results.NumFields() == 1 {
			return typeOf(callee).Results.List[0].Type
		}
	case *ast.SelectorExpr:
		for _, field := range s.fields(s.declaredType(e.X)) {
			names := field.Names
			if names == nil {
				names = slices.Collect(all[*ast.Ident](field.Type))
			}
			if slices.ContainsFunc(names, func(name *ast.Ident) bool { return name.Name == e.Sel.Name }) {
				return field.Type
			}
		}
	case *ast.Ident:
		if field, ok := declarationOf(e).(*ast.Field); ok {
			return field.Type
		}
		if spec, ok := declarationOf(e).(*ast.ValueSpec); ok && spec.Type != nil {
			return spec.Type
		}
		return s.declaredType(s.firstValue(e))
	}
	return nil
}

// firstValue returns the expression from which a local variable gets its first value, or nil.
func (s *source) firstValue(variable *ast.Ident) ast.Expr {
	switch d := declarationOf(variable).(type) {
	case *ast.AssignStmt:
		at := slices.IndexFunc(d.Lhs, func(name ast.Expr) bool { return isNamed(name, variable.Name) })
		return d.Rhs[min(at, len(d.Rhs)-1)]
	case *ast.ValueSpec:
		at := slices.IndexFunc(d.Names, func(name *ast.Ident) bool { return name.Name == variable.Name })
		if d.Values != nil && s.enclosing(d) != nil {
			return d.Values[min(at, len(d.Values)-1)]
		}
	}
	return nil
}

func (s *source) noteContext(d declaration) {
	if parameters := typeOf(d.function).Params.List; d.role != "Query" && len(parameters) > 0 {
		s.contexts[types.ExprString(s.named(parameters[0].Type))] = true
	}
}

func (s *source) isContextType(t ast.Expr) bool {
	return t != nil && (s.guestName(t) == "Context" || s.contexts[types.ExprString(s.named(t))])
}

// isContext reports whether a value has the type *guest.Context.
func (s *source) isContext(value ast.Expr) bool { return s.isContextType(s.declaredType(value)) }

// hasContext reports whether a value is a context, or a struct with one.
func (s *source) hasContext(value ast.Expr) bool {
	isContext := func(field *ast.Field) bool { return s.isContextType(field.Type) }
	return s.isContext(value) || slices.ContainsFunc(s.fields(s.declaredType(value)), isContext)
}

// isFailure reports whether a type embeds wit.Failure.
func (s *source) isFailure(t ast.Expr) bool {
	return slices.ContainsFunc(s.fields(t), func(field *ast.Field) bool {
		_, name := s.imported(field.Type)
		return name == "Failure" && field.Names == nil
	})
}

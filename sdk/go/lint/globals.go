package lint

// This file finds the functions that may change a global, which the test host then runs twice.

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
)

// Global is a package variable that a function may change.
type Global struct {
	Name string
	// HoldsState means that the function counts in it, assigns an argument to it, or fills it once from a row.
	// Otherwise it may be a harmless cache.
	HoldsState bool
}

// chance matches the imported names whose results differ between two runs in a test.
var chance = regexp.MustCompile(`^time\.(Now|Since|Until)$|\b(rand|maphash|uuid|ulid|ksuid|xid|nanoid)\b`)

func (s *source) globals(declarations []declaration) map[string]Global {
	found := map[string]Global{}
	for _, d := range declarations {
		var global Global
		usesChance := false
		for node := range all[ast.Node](s.reachable(d.function)...) {
			if name, ok := node.(*ast.SelectorExpr); ok {
				from, name := s.imported(name)
				usesChance = usesChance || chance.MatchString(from+"."+name)
			}
			for _, place := range s.mayChange(node) {
				if name := s.globalIn(place); name != nil && !global.HoldsState {
					isPlain := s.withFields(name) == place && s.enclosing(node) == d.function
					global = Global{name.Name, isPlain && storesState(node) || s.keepsFirstValue(node, place)}
				}
			}
		}
		// The two parts of a query have one name.
		if global.HoldsState || global.Name != "" && !usesChance && !found[d.name].HoldsState {
			found[d.name] = global
		}
	}
	return found
}

// reachable returns a function and those of the package that it refers to, also indirectly.
func (s *source) reachable(function ast.Node) []ast.Node {
	functions := []ast.Node{function}
	for at := 0; at < len(functions); at++ {
		for expression := range all[ast.Expr](functions[at]) {
			if callee := s.function(expression); callee != nil && !slices.Contains(functions, callee) {
				functions = append(functions, callee)
			}
		}
	}
	return functions
}

// mayChange returns the places that a node assigns, calls or takes the address of.
func (s *source) mayChange(node ast.Node) []ast.Expr {
	switch node := node.(type) {
	case *ast.CallExpr:
		return []ast.Expr{node.Fun}
	case *ast.UnaryExpr:
		if node.Op == token.AND {
			return []ast.Expr{node.X}
		}
	}
	return assigned(node)
}

// globalIn returns the package variable with which an expression like cache.rows[key] begins, or nil.
func (s *source) globalIn(place ast.Expr) *ast.Ident {
	name := rootOf(place)
	if name == nil {
		return nil
	}
	// The parser declares the variables of a range loop by a statement that is not in the tree.
	spec, isSpec := declarationOf(name).(*ast.ValueSpec)
	isLocal := name.Obj != nil && (!isSpec || s.enclosing(spec) != nil)
	if _, ok := s.variables[name.Name]; !ok || isLocal || name.Name == "_" || s.isOfLibrary(name) {
		return nil
	}
	return name
}

// keepsFirstValue reports whether a statement gives a global a value of the input, but only the first time. A second run
// from the same state cannot reveal that.
func (s *source) keepsFirstValue(node ast.Node, place ast.Expr) bool {
	assignment, ok := node.(*ast.AssignStmt)
	if !ok || !slices.ContainsFunc(assignment.Rhs, s.comesFromHost) || s.comesFromHost(place) || s.isReset(place) {
		return false
	}
	isGlobal := func(e ast.Expr) bool { return s.globalIn(e) != nil }
	isPlace := func(e ast.Expr) bool { return isGlobal(e) && rootOf(e).Name == rootOf(place).Name }
	for ; node != nil; node = s.parents[node] {
		switch guard := node.(type) {
		case *ast.CallExpr:
			if method, ok := guard.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Do" && isGlobal(method.X) {
				return true
			}
		case *ast.IfStmt:
			if s.dependsOn(guard.Cond, isPlace) && !s.comesFromHost(guard.Cond) {
				return true
			}
		}
	}
	return false
}

// isReset reports whether another statement assigns or clears the whole global in which a place is.
func (s *source) isReset(place ast.Expr) bool {
	for name := range all[*ast.Ident](s.files...) {
		if name.Name == rootOf(place).Name && name != rootOf(place) && s.globalIn(name) != nil {
			whole := s.withFields(name)
			call, isInCall := s.parents[whole].(*ast.CallExpr)
			if isInCall && isNamed(call.Fun, "clear") || slices.Contains(assigned(s.parents[whole]), whole) {
				return true
			}
		}
	}
	return false
}

// comesFromHost reports whether a value is computed with a context or a view, as a row is.
func (s *source) comesFromHost(value ast.Expr) bool {
	return s.dependsOn(value, func(e ast.Expr) bool {
		return s.isContext(e) || isAmong(s.guestName(s.declaredType(e)), "View SharedView")
	})
}

// dependsOn reports whether a part of a value matches, or a part of the first values of its local variables.
func (s *source) dependsOn(value ast.Expr, matches func(ast.Expr) bool) bool {
	values := []ast.Expr{value}
	for at := 0; at < len(values); at++ {
		for part := range all[ast.Expr](values[at]) {
			if matches(part) {
				return true
			}
			if name, ok := part.(*ast.Ident); ok && s.firstValue(name) != nil && !slices.Contains(values, s.firstValue(name)) {
				values = append(values, s.firstValue(name))
			}
		}
	}
	return false
}

// storesState reports whether a statement counts, or assigns a parameter.
func storesState(node ast.Node) bool {
	if assignment, ok := node.(*ast.AssignStmt); ok {
		_, isParameter := declarationOf(assignment.Rhs[0]).(*ast.Field)
		return isParameter || assignment.Tok != token.ASSIGN
	}
	_, counts := node.(*ast.IncDecStmt)
	return counts
}

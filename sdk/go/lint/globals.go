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
	// HoldsState means that the function counts in it, or assigns an argument to it. Otherwise it may be a harmless cache.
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
					global = Global{name.Name, isPlain && storesState(node)}
				}
			}
		}
		if global.HoldsState || global.Name != "" && !usesChance {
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
	switch e := place.(type) {
	case *ast.SelectorExpr:
		return s.globalIn(e.X)
	case *ast.IndexExpr:
		return s.globalIn(e.X)
	case *ast.StarExpr:
		return s.globalIn(e.X)
	case *ast.Ident:
		// The parser declares the variables of a range loop by a statement that is not in the tree.
		spec, isSpec := declarationOf(e).(*ast.ValueSpec)
		isLocal := e.Obj != nil && (!isSpec || s.enclosing(spec) != nil)
		if _, ok := s.variables[e.Name]; ok && !isLocal && e.Name != "_" && !s.isOfLibrary(e) {
			return e
		}
	}
	return nil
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

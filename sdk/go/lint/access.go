package lint

// This file finds the access checks that could change a variable. A shared run skips its check, and would miss the change.
// Without types, an alias cannot be followed, so a check must not even read such a variable.

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var moduleLine = regexp.MustCompile(`(?m)^\W*module\s+"?([^\s"]+)`)

// readingFunctions neither change nor return the maps and slices that they get.
const readingFunctions = "slices.Contains slices.Index slices.BinarySearch slices.Equal maps.Keys strings.Join"

// part is a piece of code in a package.
type part struct {
	*source
	node ast.Node
}

func (s *source) checkAccessChecks(folder string) {
	for call := range all[*ast.CallExpr](s.files...) {
		if s.guestName(call.Fun) != "AccessCheck" || len(call.Args) != 1 {
			continue
		}
		if name, in := s.changeableIn(call.Args[0], s.withImports(folder)); name != nil {
			in.report(name, "an access check uses the variable %s, which can change, but users who share a query skip "+
				"the check: use constants and tables, or call the function without guest.AccessCheck", name.Name)
			if in != s {
				s.mistakes = append(s.mistakes, in.mistakes...)
			}
		}
	}
}

// withImports returns the package, and those of its module that it imports, also indirectly.
func (s *source) withImports(folder string) []*source {
	packages, seen := []*source{s}, map[string]bool{}
	root, module := moduleOf(folder)
	for at := 0; at < len(packages); at++ {
		for spec := range all[*ast.ImportSpec](packages[at].files...) {
			rest, isOwn := strings.CutPrefix(stringOf(spec.Path)+"/", module+"/")
			if isOwn && !seen[rest] {
				seen[rest] = true
				// The compiler reports a package that cannot be read.
				if imported, err := parse(filepath.Join(root, rest), nil); err == nil {
					packages = append(packages, imported)
				}
			}
		}
	}
	return packages
}

// moduleOf returns the folder and the path of the module around a folder.
func moduleOf(folder string) (root, module string) {
	for root, _ = filepath.Abs(folder); root != filepath.Dir(root); root = filepath.Dir(root) {
		text, _ := os.ReadFile(filepath.Join(root, "go.mod"))
		if found := moduleLine.FindSubmatch(text); found != nil {
			return root, string(found[1])
		}
	}
	return "", ""
}

// changeableIn returns a variable that can change, and that a check or a function behind it names.
func (s *source) changeableIn(check ast.Expr, packages []*source) (*ast.Ident, *source) {
	for node := range all[ast.Node](check) {
		for _, place := range changed(node) {
			if name := rootOf(place); name != nil && name.Obj != nil && name.Obj.Pos() < check.Pos() {
				return name, s
			}
		}
	}
	parts := []part{{s, check}}
	follow := func(in *source, name string) {
		for _, function := range in.functions[name] {
			if !slices.Contains(parts, part{in, function}) {
				parts = append(parts, part{in, function})
			}
		}
	}
	for at := 0; at < len(parts); at++ {
		in := parts[at].source
		for name := range all[*ast.Ident](parts[at].node) {
			selector, _ := in.parents[name].(*ast.SelectorExpr)
			if selector == nil || selector.Sel != name {
				if !in.isFieldName(name) && in.globalIn(name) != nil &&
					(!in.isConstant(name.Name, packages) || in.makesAlias(name, in.variables[name.Name])) {
					return name, in
				}
				follow(in, name.Name)
				continue
			}
			from, _ := in.imported(selector)
			for _, other := range packages {
				value, isVariable := other.variables[name.Name]
				switch {
				case from == "" && !in.isOfLibrary(selector.X):
					follow(other, "."+name.Name)
				case from == "" || len(other.files) == 0 || filepath.Base(from) != other.folderName():
				case isVariable && (!other.isConstant(name.Name, packages) || in.makesAlias(selector, value)):
					return name, in
				default:
					follow(other, name.Name)
				}
			}
		}
	}
	return nil, nil
}

func (s *source) folderName() string {
	return filepath.Base(filepath.Dir(s.positions.File(s.files[0].Pos()).Name()))
}

// isFieldName reports whether a name declares a field or a parameter, or is a key in the literal of a struct.
func (s *source) isFieldName(name *ast.Ident) bool {
	pair, isInPair := s.parents[name].(*ast.KeyValueExpr)
	_, isInField := s.parents[name].(*ast.Field)
	return isInField || isInPair && pair.Key == name
}

// isConstant reports whether a package variable is of package guest, or has a plain value that nothing changes.
func (s *source) isConstant(variable string, packages []*source) bool {
	if s.isOfLibrary(s.variables[variable]) {
		return true
	}
	for _, other := range packages {
		for node := range all[ast.Node](other.files...) {
			for _, place := range changed(node) {
				own := other.globalIn(place)
				qualified, isQualified := operand(place).(*ast.SelectorExpr)
				if other == s && own != nil && own.Name == variable ||
					other != s && isQualified && qualified.Sel.Name == variable {
					return false
				}
			}
		}
	}
	return s.isPlain(s.variables[variable])
}

// makesAlias reports whether a use of a variable with this first value may hand on one of its maps or slices.
func (s *source) makesAlias(use ast.Expr, value ast.Expr) bool {
	for depth := depthOf(value); depth > 0; depth-- {
		switch parent := s.parents[use].(type) {
		case *ast.IndexExpr:
			use = parent
		case *ast.RangeStmt:
			return depth > 1 && parent.Value != nil
		case *ast.CallExpr:
			from, name := s.imported(parent.Fun)
			isSearch := from == "slices" && depth == 1 && isAmong(name, "ContainsFunc IndexFunc")
			return !isSearch && !isNamed(parent.Fun, "len") && !isAmong(from+"."+name, readingFunctions)
		default:
			return true
		}
	}
	return false
}

// depthOf returns the number of levels of a literal, or 0 for another value.
func depthOf(value ast.Expr) int {
	switch value := value.(type) {
	case *ast.KeyValueExpr:
		return depthOf(value.Value)
	case *ast.CompositeLit:
		depth := 0
		for _, element := range value.Elts {
			depth = max(depth, depthOf(element))
		}
		return depth + 1
	}
	return 0
}

// isPlain reports whether a first value is a literal of constants, an error, a pattern or another check.
func (s *source) isPlain(value ast.Expr) bool {
	switch value := value.(type) {
	case *ast.BasicLit:
		return true
	case *ast.Ident:
		_, isVariable := s.variables[value.Name]
		return !isVariable && s.functions[value.Name] == nil
	case *ast.SelectorExpr:
		from, _ := s.imported(value)
		return from == "time"
	case *ast.BinaryExpr:
		return s.isPlain(value.X) && s.isPlain(value.Y)
	case *ast.KeyValueExpr:
		return s.isPlain(value.Value)
	case *ast.CompositeLit:
		// An empty one is there to be filled, and the methods of a named type may change it.
		_, isMap := value.Type.(*ast.MapType)
		_, isList := value.Type.(*ast.ArrayType)
		isPlain := !slices.ContainsFunc(value.Elts, func(element ast.Expr) bool { return !s.isPlain(element) })
		return (isMap || isList || value.Type == nil) && isPlain && len(value.Elts) > 0
	case *ast.CallExpr:
		from, name := s.imported(value.Fun)
		return isAmong(from+"."+name, "errors.New fmt.Errorf regexp.MustCompile "+guestPath+".AccessCheck")
	}
	return false
}

// changed returns the places that a node assigns, empties or takes the address of.
func changed(node ast.Node) []ast.Expr {
	switch node := node.(type) {
	case *ast.CallExpr:
		if len(node.Args) > 0 && (isNamed(node.Fun, "delete") || isNamed(node.Fun, "clear")) {
			return node.Args[:1]
		}
	case *ast.UnaryExpr:
		if node.Op == token.AND {
			return []ast.Expr{node.X}
		}
	}
	return assigned(node)
}

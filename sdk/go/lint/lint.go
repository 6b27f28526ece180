// Package lint finds mistakes in a machine's source that no library can see at run time. `statehouse module build` and
// the test host use it.
//
// It reads the syntax of one package at a time, without types, so it needs none of the package's dependencies.
package lint

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"iter"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const guestPath = "statehouse.invalid/sdk/guest"

// Report is the result of checking a package.
type Report struct {
	// Mistakes has a line for each mistake, with its place and its remedy.
	Mistakes []string
	// Globals has the functions that may change a global, by name: "deposit", "hook init" or "OnLeaseEnd".
	Globals map[string]Global
}

// source is a parsed package.
type source struct {
	positions *token.FileSet
	files     []*ast.File
	parents   map[ast.Node]ast.Node
	// imports has the path of each imported name.
	imports map[string]string
	// functions has the functions and methods by name. A method's name begins with a dot.
	functions map[string][]*ast.FuncDecl
	// variables has the first value of each package variable, or nil.
	variables map[string]ast.Expr
	// types has the package's types by name.
	types map[string]*ast.TypeSpec
	// contexts has the spellings of the first parameter's type in commands. One may be an alias in another package.
	contexts map[string]bool
	mistakes []string
}

// declaration is a call of guest.Command or the like.
type declaration struct {
	role, name string
	parameters []string
	call       *ast.CallExpr
	// function is an *ast.FuncDecl or an *ast.FuncLit.
	function ast.Node
	// takesVerdict marks the second part of a query with an access function.
	takesVerdict bool
}

// parse reads the package in a folder, with those of its test files that are named.
func parse(folder string, testFiles []string) (*source, error) {
	entries, err := os.ReadDir(folder)
	if err != nil {
		return nil, err
	}
	s := &source{
		positions: token.NewFileSet(), parents: map[ast.Node]ast.Node{}, imports: map[string]string{},
		functions: map[string][]*ast.FuncDecl{}, variables: map[string]ast.Expr{},
		types: map[string]*ast.TypeSpec{}, contexts: map[string]bool{},
	}
	for _, entry := range entries {
		name := entry.Name()
		isSource := !entry.IsDir() && strings.HasSuffix(name, ".go") && name[0] != '.' && name[0] != '_'
		if isSource && (!strings.HasSuffix(name, "_test.go") || slices.Contains(testFiles, name)) {
			file, err := parser.ParseFile(s.positions, filepath.Join(folder, name), nil, 0)
			if err != nil {
				return nil, err
			}
			s.add(file)
		}
	}
	return s, nil
}

// Check checks the package in a folder, with those of its test files that are named.
func Check(folder string, testFiles ...string) (Report, error) {
	s, err := parse(folder, testFiles)
	if err != nil {
		return Report{}, err
	}
	declarations := s.declarations()
	for _, d := range declarations {
		s.noteContext(d)
		s.checkParameters(d)
	}
	s.checkInnerCalls(declarations)
	s.checkRows(declarations)
	s.checkOverwrites(declarations)
	return Report{s.mistakes, s.globals(declarations)}, nil
}

func (s *source) add(file *ast.File) {
	s.files = append(s.files, file)
	var parent ast.Node
	ast.Inspect(file, func(node ast.Node) bool {
		if node == nil {
			parent = s.parents[parent]
		} else {
			s.parents[node], parent = parent, node
		}
		return true
	})
	for _, spec := range file.Imports {
		imported := stringOf(spec.Path)
		if spec.Name == nil {
			s.imports[path.Base(strings.TrimSuffix(strings.TrimRight(imported, "0123456789"), "/v"))] = imported
		} else if s.imports[spec.Name.Name] != guestPath {
			s.imports[spec.Name.Name] = imported
		}
	}
	for function := range all[*ast.FuncDecl](file) {
		name := function.Name.Name
		if function.Recv != nil {
			name = "." + name
		}
		if function.Body != nil {
			s.functions[name] = append(s.functions[name], function)
		}
	}
	for spec := range all[*ast.ValueSpec](file) {
		if s.enclosing(spec) != nil || s.parents[spec].(*ast.GenDecl).Tok != token.VAR {
			continue
		}
		for at, name := range spec.Names {
			if s.variables[name.Name] = nil; at < len(spec.Values) {
				s.variables[name.Name] = spec.Values[at]
			}
		}
	}
	for spec := range all[*ast.TypeSpec](file) {
		if s.enclosing(spec) == nil {
			s.types[spec.Name.Name] = spec
		}
	}
}

func (s *source) declarations() (found []declaration) {
	for call := range all[*ast.CallExpr](s.files...) {
		d := declaration{role: s.guestName(call.Fun), call: call}
		switch {
		case d.role == "OnLeaseEnd" && len(call.Args) == 1:
			d.name, d.function = d.role, s.function(call.Args[0])
		case isAmong(d.role, "Command Query Hook Task") && len(call.Args) > 1:
			d.name, d.parameters = splitSignature(call.Args[0])
			if d.function = s.function(call.Args[1]); d.role == "Hook" {
				d.name = "hook " + d.name
			}
		case d.role == "SharedQuery" && len(call.Args) > 2:
			// Each part counts as a query.
			d.role = "Query"
			d.name, d.parameters = splitSignature(call.Args[0])
			if d.function = s.function(call.Args[1]); d.function != nil {
				found = append(found, d)
			}
			d.function, d.takesVerdict = s.function(call.Args[2]), true
		}
		if d.function != nil {
			found = append(found, d)
		}
	}
	return found
}

func splitSignature(signature ast.Expr) (name string, parameters []string) {
	name, list, _ := strings.Cut(stringOf(signature), "(")
	return strings.TrimSpace(name), strings.FieldsFunc(list, func(c rune) bool { return strings.ContainsRune(", \t\n)", c) })
}

// checkParameters refuses a name that the signature and the function have at different positions.
func (s *source) checkParameters(d declaration) {
	var own []string
	for _, field := range typeOf(d.function).Params.List {
		for _, name := range field.Names {
			own = append(own, name.Name)
		}
	}
	if d.takesVerdict && len(own) > 1 {
		own = slices.Delete(own, 1, 2)
	}
	if len(own) != len(d.parameters)+1 {
		return
	}
	plain := strings.NewReplacer("-", "", "_", "")
	for at, name := range d.parameters {
		isSame := func(other string) bool { return strings.EqualFold(plain.Replace(name), plain.Replace(other)) }
		if !isSame(own[at+1]) && slices.ContainsFunc(own[1:], isSame) {
			s.report(d.call, "%s: the argument %s would go to the parameter %s: give the signature and the function "+
				"the same order", d.name, name, own[at+1])
			return
		}
	}
}

func (s *source) report(node ast.Node, format string, arguments ...any) {
	s.mistakes = append(s.mistakes, s.positions.Position(node.Pos()).String()+": "+fmt.Sprintf(format, arguments...))
}

// imported returns the package's path and the name in an expression such as guest.NewTable[K, V] or *guest.Context.
func (s *source) imported(expression ast.Expr) (from, name string) {
	switch e := s.named(expression).(type) {
	case *ast.SelectorExpr:
		if qualifier, ok := e.X.(*ast.Ident); ok && qualifier.Obj == nil && s.imports[qualifier.Name] != "" {
			return s.imports[qualifier.Name], e.Sel.Name
		}
	case *ast.Ident:
		_, isVariable := s.variables[e.Name]
		isOwn := e.Obj != nil || isVariable || s.types[e.Name] != nil || s.functions[e.Name] != nil
		if !isOwn && e.IsExported() && s.imports["."] != "" {
			return s.imports["."], e.Name
		}
	}
	return "", ""
}

// operand returns the x of an expression like *x, (x) or x[i], at any depth.
func operand(expression ast.Expr) ast.Expr {
	switch e := ast.Unparen(expression).(type) {
	case *ast.StarExpr:
		return operand(e.X)
	case *ast.IndexExpr:
		return operand(e.X)
	case *ast.IndexListExpr:
		return operand(e.X)
	default:
		return e
	}
}

// rootOf returns the name with which an expression like cache.rows[key] begins, or nil.
func rootOf(place ast.Expr) *ast.Ident {
	if field, ok := operand(place).(*ast.SelectorExpr); ok {
		return rootOf(field.X)
	}
	name, _ := operand(place).(*ast.Ident)
	return name
}

// guestName returns the name of package guest that an expression refers to, or "".
func (s *source) guestName(expression ast.Expr) string {
	if from, name := s.imported(expression); from == guestPath {
		return name
	}
	return ""
}

// function returns the package's function that an expression refers to, or nil. A method's name must be unique.
func (s *source) function(expression ast.Expr) ast.Node {
	var candidates []*ast.FuncDecl
	switch e := expression.(type) {
	case *ast.FuncLit:
		return e
	case *ast.Ident:
		if e.Obj == nil || e.Obj.Kind == ast.Fun {
			candidates = s.functions[e.Name]
		}
	case *ast.SelectorExpr:
		if from, _ := s.imported(e); from == "" && !s.isOfLibrary(e.X) && !s.isContext(e.X) {
			candidates = s.functions["."+e.Sel.Name]
		}
	}
	if len(candidates) != 1 {
		return nil
	}
	return candidates[0]
}

// isOfLibrary reports whether package guest has made a value, such as a table or a part of an index.
func (s *source) isOfLibrary(expression ast.Expr) bool { return s.originOf(expression).name != "" }

// origin is the variable of a table, of the events or of a remote command.
type origin struct {
	name string
	// isIndex means that the value is an index of that table, or a part of one.
	isIndex bool
}

// derivers has the methods that return their table, or a part of their index.
const derivers = "Formerly Removed Counted Unique Equal Start After End Through Between Reverse"

// originOf follows a value back to its declaration by package guest. The name is empty if there is none.
func (s *source) originOf(value ast.Expr) (found origin) {
	for seen := map[ast.Expr]bool{}; value != nil && !seen[value]; {
		seen[value] = true
		switch e := value.(type) {
		case *ast.Ident:
			if found.name, value = e.Name, s.firstValue(e); value == nil {
				value = s.variables[e.Name]
			}
		case *ast.SelectorExpr:
			if isAmong(e.Sel.Name, "Selection Interval") {
				value = e.X
			}
		case *ast.CallExpr:
			method, isMethod := e.Fun.(*ast.SelectorExpr)
			switch name := s.guestName(e.Fun); {
			case isAmong(name, "NewTable WithVersion NewEvents NewRemote"):
				return found
			case strings.HasPrefix(name, "Index") && len(e.Args) > 0:
				// The table may be in another package.
				return origin{types.ExprString(e.Args[0]), true}
			case isMethod && isAmong(method.Sel.Name, derivers):
				value = method.X
			}
		}
	}
	return origin{}
}

// enclosing returns the innermost function around a node, or nil.
func (s *source) enclosing(node ast.Node) ast.Node {
	node = s.parents[node]
	for node != nil && typeOf(node) == nil {
		node = s.parents[node]
	}
	return node
}

// typeOf returns the type of a function, and nil for any other node.
func typeOf(node ast.Node) *ast.FuncType {
	switch function := node.(type) {
	case *ast.FuncDecl:
		return function.Type
	case *ast.FuncLit:
		return function.Type
	}
	return nil
}

// declarationOf returns the node that declares an identifier in the same file, or nil.
func declarationOf(expression ast.Expr) (node ast.Node) {
	if name, ok := expression.(*ast.Ident); ok && name.Obj != nil {
		node, _ = name.Obj.Decl.(ast.Node)
	}
	return node
}

// isVariable reports whether an expression is this local variable.
func isVariable(expression ast.Expr, variable *ast.Ident) bool {
	name, ok := expression.(*ast.Ident)
	return ok && name.Obj != nil && name.Obj == variable.Obj
}

// assigned returns the places that a statement changes.
func assigned(node ast.Node) []ast.Expr {
	switch statement := node.(type) {
	case *ast.AssignStmt:
		return statement.Lhs
	case *ast.IncDecStmt:
		return []ast.Expr{statement.X}
	}
	return nil
}

// all iterates over the nodes of one type, in the order of the source.
func all[N, Root ast.Node](roots ...Root) iter.Seq[N] {
	return func(yield func(N) bool) {
		for _, root := range roots {
			for node := range ast.Preorder(root) {
				if found, ok := node.(N); ok && !yield(found) {
					return
				}
			}
		}
	}
}

// stringOf returns the value of a string literal, or "".
func stringOf(expression ast.Expr) (text string) {
	if literal, ok := expression.(*ast.BasicLit); ok {
		text, _ = strconv.Unquote(literal.Value)
	}
	return text
}

func isNamed(expression ast.Expr, name string) bool {
	ident, ok := expression.(*ast.Ident)
	return ok && ident.Name == name
}

func isAmong(word, words string) bool { return slices.Contains(strings.Fields(words), word) }

package lint

// This file finds a field of a row that is changed and never stored. A row that is passed on in any way counts as stored.
// Changes inside slices and maps are left to package guest, which sees them at run time.

import (
	"go/ast"
	"slices"
)

func (s *source) checkRows(declarations []declaration) {
	answering := map[ast.Node]bool{}
	for _, d := range declarations {
		answering[d.function] = true
	}
	for call := range all[*ast.CallExpr](s.files...) {
		table := s.tableOf(call, "Get All Scan Page")
		var target ast.Expr
		switch read := s.parents[call].(type) {
		case *ast.AssignStmt:
			target = read.Lhs[0]
		case *ast.RangeStmt:
			target = read.Value
		}
		if row, ok := target.(*ast.Ident); ok && table != "" {
			function := s.enclosing(call)
			// A variable of an outer function may be stored there.
			if declared := declarationOf(row); declared == nil || declared.Pos() < function.Pos() {
				continue
			}
			if change := s.lostChange(row, table, function, answering[function]); change != nil {
				s.report(change, "this changes a copy of a row of %s, which is never stored: call %[1]s.Set afterwards, "+
					"or change a guest.Copy if the table should not change", table)
			}
		}
	}
}

// tableOf returns the table in a call like table.Get(ctx, key) with one of these methods, or "".
func (s *source) tableOf(call *ast.CallExpr, methods string) string {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || !isAmong(method.Sel.Name, methods) || !s.isOfLibrary(method.X) || !slices.ContainsFunc(call.Args, s.isContext) {
		return ""
	}
	return method.X.(*ast.Ident).Name
}

// lostChange returns the last change of a row if nothing stores it. If the function answers a client, returning the row
// does not pass it on.
func (s *source) lostChange(row *ast.Ident, table string, function ast.Node, answers bool) (change ast.Node) {
	if _, isParameter := declarationOf(row).(*ast.Field); isParameter && !answers {
		return nil
	}
	for call := range all[*ast.CallExpr](function) {
		if s.tableOf(call, "Delete") == table {
			return nil
		}
	}
	for name := range all[*ast.Ident](function) {
		if !isVariable(name, row) || name == row || change != nil && name.Pos() < change.End() {
			continue
		}
		place := s.withFields(name)
		parent, isWhole := s.parents[place], place == name
		_, isAddress := parent.(*ast.UnaryExpr)
		if isAddress {
			parent = s.parents[parent]
		}
		_, isReturned := parent.(*ast.ReturnStmt)
		call, isInCall := parent.(*ast.CallExpr)
		switch isMethod := isInCall && call.Fun == place; {
		case s.enclosing(name) != function, isWhole && isAddress && !isReturned:
			// A closure or a pointer can store the row at any later time.
			return nil
		case name.Pos() < row.Pos():
		case slices.Contains(assigned(parent), place):
			if !isWhole {
				change = parent
			} else if s.callsCopy(parent) {
				return change
			}
		case s.isPassedWithContext(name), isReturned && !answers, isWhole && !isReturned:
			change = nil
		case isMethod && s.changesReceiver(s.function(place)):
			change = call
		}
	}
	return change
}

// withFields returns the longest expression like name.a.b that begins with a name.
func (s *source) withFields(name *ast.Ident) (place ast.Expr) {
	for place = name; ; {
		field, ok := s.parents[place].(*ast.SelectorExpr)
		if !ok || field.X != place {
			return place
		}
		place = field
	}
}

// isPassedWithContext reports whether a node is a part of a call that also receives the context, and may store it.
func (s *source) isPassedWithContext(node ast.Node) bool {
	for ; typeOf(node) == nil; node = s.parents[node] {
		call, ok := node.(*ast.CallExpr)
		if ok && slices.ContainsFunc(call.Args, s.isContext) && s.tableOf(call, readers+" Emit") == "" {
			return true
		}
	}
	return false
}

func (s *source) callsCopy(node ast.Node) bool {
	for call := range all[*ast.CallExpr](node) {
		if s.guestName(call.Fun) == "Copy" {
			return true
		}
	}
	return false
}

// changesReceiver reports whether a function is a method that assigns a field through its pointer.
func (s *source) changesReceiver(function ast.Node) bool {
	method, ok := function.(*ast.FuncDecl)
	if !ok || method.Recv.NumFields() != 1 {
		return false
	}
	receiver := method.Recv.List[0]
	_, isPointer := receiver.Type.(*ast.StarExpr)
	for name := range all[*ast.Ident](method.Body) {
		place := s.withFields(name)
		if isPointer && declarationOf(name) == receiver && slices.Contains(assigned(s.parents[place]), place) {
			return true
		}
	}
	return false
}

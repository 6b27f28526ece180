package lint

// This file finds calls of a command that may fail after a change, whose caller goes on. Go calls a function directly, so
// the library cannot undo the change.

import (
	"go/ast"
	"go/token"
	"slices"
)

// readers has the methods of tables, indexes and contexts that change nothing.
const readers = "Get Contains All Scan Page Paginate First Count " +
	"Time IsBefore Shared Index Revision User Roles Claims Log PreviousModule Remaining Sender Timer Outcome"

func (s *source) checkInnerCalls(declarations []declaration) {
	seen := map[ast.Node]bool{}
	for _, d := range declarations {
		if isAmong(d.role, "Command Task") && s.failsAfterChange(d.function, map[ast.Node]bool{}) {
			s.checkCallers(d.name, d.function, seen)
		}
	}
}

// checkCallers follows a command's error through the functions that pass it on.
func (s *source) checkCallers(command string, function ast.Node, seen map[ast.Node]bool) {
	if seen[function] {
		return
	}
	seen[function] = true
	for call := range all[*ast.CallExpr](s.files...) {
		if s.function(call.Fun) != function {
			continue
		}
		if caller := s.enclosing(call); caller != nil && s.passesErrorOn(call, caller) {
			s.checkCallers(command, caller, seen)
		} else {
			s.report(call, "%s can fail after it has changed the machine, and this caller would keep those changes: "+
				"return the error at once, or return it from a function that guest.Atomic calls", command)
		}
	}
}

// canFail reports whether a function's last result is an error.
func (s *source) canFail(function ast.Node) bool {
	results := typeOf(function).Results
	if results.NumFields() == 0 {
		return false
	}
	pointer, ok := s.resolve(results.List[len(results.List)-1].Type, ast.Unparen).(*ast.StarExpr)
	if !ok {
		return false
	}
	name, isOwn := s.resolve(pointer.X, ast.Unparen).(*ast.Ident)
	return results.NumFields() > 1 || !isOwn || s.isFailure(name) || isAmong(s.receiverOf(function), "Atomic Try")
}

// receiverOf returns the function of package guest that a function literal is given to, or "".
func (s *source) receiverOf(function ast.Node) string {
	if call, ok := s.parents[function].(*ast.CallExpr); ok {
		return s.guestName(call.Fun)
	}
	return ""
}

func (s *source) failsAfterChange(function ast.Node, seen map[ast.Node]bool) bool {
	if seen[function] || !s.canFail(function) {
		return false
	}
	seen[function] = true
	for call := range all[*ast.CallExpr](function) {
		if !s.changes(call, map[ast.Node]bool{}) {
			continue
		}
		if callee := s.function(call.Fun); callee != nil && s.failsAfterChange(callee, seen) {
			return true
		}
		for exit := range all[*ast.ReturnStmt](function) {
			if s.enclosing(exit) == function && !returnsNil(exit) && s.mayFollow(exit, call) {
				return true
			}
		}
	}
	return false
}

// mayFollow reports whether a statement comes after a call, or is in a loop with it.
func (s *source) mayFollow(statement, call ast.Node) bool {
	for node := statement; node != nil; node = s.parents[node] {
		switch node.(type) {
		case *ast.ForStmt, *ast.RangeStmt:
			if node.Pos() < call.Pos() && call.End() < node.End() {
				return true
			}
		}
	}
	return call.End() <= statement.Pos()
}

// changes reports whether a call may change the machine.
func (s *source) changes(call *ast.CallExpr, seen map[ast.Node]bool) bool {
	callee := s.function(call.Fun)
	if callee == nil {
		method, isMethod := call.Fun.(*ast.SelectorExpr)
		hasContext := slices.ContainsFunc(call.Args, s.isContext) || isMethod && s.isContext(method.X)
		return hasContext && !(isMethod && isAmong(method.Sel.Name, readers))
	}
	if !seen[callee] {
		seen[callee] = true
		for inner := range all[*ast.CallExpr](callee) {
			if s.changes(inner, seen) {
				return true
			}
		}
	}
	return false
}

// passesErrorOn reports whether a call's error makes its caller fail.
func (s *source) passesErrorOn(call *ast.CallExpr, caller ast.Node) bool {
	_, isLiteral := caller.(*ast.FuncLit)
	canReturn := s.canFail(caller) && (!isLiteral || s.receiverOf(caller) != "")
	var use ast.Node = call
	if assignment, ok := s.parents[call].(*ast.AssignStmt); ok {
		use = s.nextUse(assignment, caller)
	}
	switch parent := s.parents[use].(type) {
	case *ast.ReturnStmt:
		return canReturn && parent.Results[len(parent.Results)-1] == use
	case *ast.BinaryExpr:
		test, ok := s.parents[parent].(*ast.IfStmt)
		return ok && parent.Op == token.NEQ && isNamed(parent.Y, "nil") && alwaysFails(test.Body, canReturn)
	}
	_, isBareReturn := use.(*ast.ReturnStmt)
	return isBareReturn && canReturn
}

// nextUse returns the next mention of an assignment's last variable, or nil. For a named result, that may be a bare return.
func (s *source) nextUse(assignment *ast.AssignStmt, function ast.Node) ast.Node {
	variable, ok := assignment.Lhs[len(assignment.Lhs)-1].(*ast.Ident)
	if !ok {
		return nil
	}
	_, isResult := declarationOf(variable).(*ast.Field)
	for node := range ast.Preorder(function) {
		name, isName := node.(*ast.Ident)
		exit, isExit := node.(*ast.ReturnStmt)
		if node.Pos() >= assignment.End() && (isName && isVariable(name, variable) || isExit && isResult && exit.Results == nil) {
			// A loop that ends before the use overwrites the error.
			if s.mayFollow(assignment, assignment) && !s.mayFollow(assignment, node) {
				return nil
			}
			return node
		}
	}
	return nil
}

// alwaysFails reports whether a block ends with an error or a panic, and has no other way out.
func alwaysFails(block *ast.BlockStmt, canReturn bool) bool {
	for node := range ast.Preorder(block) {
		_, isBranch := node.(*ast.BranchStmt)
		if exit, ok := node.(*ast.ReturnStmt); isBranch || ok && (!canReturn || returnsNil(exit)) {
			return false
		}
	}
	if len(block.List) == 0 {
		return false
	}
	switch last := block.List[len(block.List)-1].(type) {
	case *ast.ReturnStmt:
		return true
	case *ast.ExprStmt:
		call, ok := last.X.(*ast.CallExpr)
		return ok && isNamed(call.Fun, "panic")
	}
	return false
}

func returnsNil(exit *ast.ReturnStmt) bool {
	return len(exit.Results) > 0 && isNamed(exit.Results[len(exit.Results)-1], "nil")
}

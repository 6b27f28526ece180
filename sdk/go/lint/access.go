package lint

// This file finds the access checks that change a global. A shared run skips its check, and would miss the change.

import (
	"go/ast"
	"slices"
)

func (s *source) checkAccessChecks() {
	for call := range all[*ast.CallExpr](s.files...) {
		if s.guestName(call.Fun) != "AccessCheck" || len(call.Args) != 1 || s.function(call.Args[0]) == nil {
			continue
		}
		for node := range all[ast.Node](s.reachable(s.function(call.Args[0]))...) {
			for _, place := range s.changed(node) {
				if name := s.globalIn(place); name != nil {
					s.report(node, "an access check changes the global %s, which users who share its query would "+
						"miss: return only the verdict, or call the function without guest.AccessCheck", name.Name)
				}
			}
		}
	}
}

// changed returns the places that a node certainly changes.
func (s *source) changed(node ast.Node) []ast.Expr {
	call, isCall := node.(*ast.CallExpr)
	if !isCall {
		return assigned(node)
	}
	if len(call.Args) > 0 && (isNamed(call.Fun, "delete") || isNamed(call.Fun, "clear")) {
		return call.Args[:1]
	}
	method, isMethod := call.Fun.(*ast.SelectorExpr)
	if isMethod && (isAmong(method.Sel.Name, "Store Swap CompareAndSwap") || changesReceiver(s.function(method))) {
		return []ast.Expr{method.X}
	}
	return nil
}

// changesReceiver reports whether a function is a method that assigns through its pointer receiver.
func changesReceiver(function ast.Node) bool {
	method, ok := function.(*ast.FuncDecl)
	if !ok || method.Recv == nil || len(method.Recv.List[0].Names) == 0 {
		return false
	}
	receiver := method.Recv.List[0]
	if _, isPointer := receiver.Type.(*ast.StarExpr); !isPointer {
		return false
	}
	isPart := func(place ast.Expr) bool {
		_, isItself := place.(*ast.Ident)
		return !isItself && rootOf(place) != nil && isVariable(rootOf(place), receiver.Names[0])
	}
	for node := range all[ast.Node](method) {
		if slices.ContainsFunc(assigned(node), isPart) {
			return true
		}
	}
	return false
}

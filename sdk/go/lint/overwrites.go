package lint

// This file finds two copies of one row that are both changed and stored, as in a transfer from an account to itself.
// Package guest cannot tell that from one copy that is stored twice, because a value does not show where it was read.

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
)

// update is `row, found := table.Get(ctx, key)` with the table.Set that stores the changed row under the same key.
type update struct {
	// index is empty unless the row was found by a unique index.
	table, index string
	key          ast.Expr
	row, found   *ast.Ident
	read         *ast.AssignStmt
	store        *ast.CallExpr
	// isRelative means that the new value is computed from the former one.
	isRelative bool
}

func (s *source) checkOverwrites(declarations []declaration) {
	for block := range all[*ast.BlockStmt](s.files...) {
		isCommand := slices.ContainsFunc(declarations, func(d declaration) bool {
			return d.role == "Command" && d.function == s.enclosing(block)
		})
		var earlier []update
		for _, statement := range block.List {
			second, ok := s.updateBy(statement)
			if !ok {
				continue
			}
			for _, first := range earlier {
				if s.overwrites(second, first, isCommand) {
					s.report(second.store, "if the keys %s and %s are equal, %s and %s are copies of one row of %s, and this "+
						"overwrites the change to %[3]s: refuse equal keys, or store one row before reading the next",
						types.ExprString(first.key), types.ExprString(second.key), first.row, second.row, first.table)
				}
			}
			earlier = append(earlier, second)
		}
	}
}

// updateBy returns the update that a statement completes. The stored value must come from one read alone.
func (s *source) updateBy(statement ast.Stmt) (u update, ok bool) {
	call, ok := statement.(*ast.ExprStmt)
	if !ok || s.tableOf(call.X, "Set") == "" || len(call.X.(*ast.CallExpr).Args) != 3 {
		return u, false
	}
	u.table, u.store = s.tableOf(call.X, "Set"), call.X.(*ast.CallExpr)
	value := u.store.Args[2]
	if sum, ok := value.(*ast.BinaryExpr); ok {
		value, u.isRelative = sum.X, true
	}
	if u.read, ok = declarationOf(value).(*ast.AssignStmt); !ok || s.tableOf(u.read.Rhs[0], "Get") != u.table {
		return u, false
	}
	arguments := u.read.Rhs[0].(*ast.CallExpr).Args
	u.key, u.row, u.found = arguments[len(arguments)-1], rootOf(value), rootOf(u.read.Lhs[len(u.read.Lhs)-1])
	isChanged := u.isRelative
	for name := range all[*ast.Ident](s.enclosing(statement)) {
		if !isVariable(name, u.row) || name.Pos() < u.read.End() || name.Pos() > statement.Pos() || !s.isChangedAt(name) {
			continue
		}
		assignment, ok := s.parents[s.withFields(name)].(*ast.AssignStmt)
		if isChanged = true; !ok || assignment.Tok != token.ASSIGN || mentions(assignment.Rhs[0], u.row) {
			u.isRelative = true
		} else if s.dependsOn(assignment.Rhs[0], s.mayBeRow) {
			return u, false
		}
	}
	key := u.key
	if s.rowPosition(u.read.Rhs[0]) > 0 {
		// The look-up's value stands for the key that the index has returned. It does so only if it is the only value.
		key = u.read.Lhs[0]
		index, isWhole := u.read.Rhs[0].(*ast.CallExpr).Fun.(*ast.SelectorExpr).X.(*ast.Ident)
		if !isWhole || s.isExamined(rootOf(key), u) {
			return u, false
		}
		u.index = index.Name
	}
	return u, isChanged && types.ExprString(key) == types.ExprString(u.store.Args[1])
}

// isExamined reports whether the key that an index has returned serves for more than storing and reporting.
func (s *source) isExamined(key *ast.Ident, u update) bool {
	for name := range all[*ast.Ident](s.enclosing(u.store)) {
		if key == nil || isVariable(name, key) && name != key && s.parents[name] != u.store && !s.isOnlyReported(name) {
			return true
		}
	}
	return false
}

// mayBeRow reports whether a value is the result of the package's function, or of one that receives the context.
func (s *source) mayBeRow(value ast.Expr) bool {
	call, ok := value.(*ast.CallExpr)
	return ok && (s.function(call.Fun) != nil || slices.ContainsFunc(call.Args, s.hasContext))
}

// isChangedAt reports whether this mention of a variable assigns it or a field, also through a method.
func (s *source) isChangedAt(name *ast.Ident) bool {
	place := s.withFields(name)
	return slices.Contains(assigned(s.parents[place]), place) || s.changesReceiver(s.function(place))
}

// overwrites reports whether an update loses an earlier one, always or for some arguments of a command.
func (s *source) overwrites(second, first update, isCommand bool) bool {
	overlap := first.table == second.table && first.index == second.index &&
		first.read != second.read && second.read.End() < first.store.Pos()
	if !overlap || !first.isRelative && !second.isRelative {
		return false
	}
	if _, isLiteral := first.key.(*ast.BasicLit); isLiteral && types.ExprString(first.key) == types.ExprString(second.key) {
		return true
	}
	return isCommand && (s.hasFreeKey(first, second) || s.hasFreeKey(second, first))
}

// hasFreeKey reports whether an update's key is a parameter, and nothing examines it or its row. Any test might rule out
// the other update's key.
func (s *source) hasFreeKey(u, other update) bool {
	parameter := rootOf(u.key)
	if parameter == nil || s.withFields(parameter) != u.key {
		return false
	}
	if _, ok := declarationOf(parameter).(*ast.Field); !ok {
		return false
	}
	for name := range all[*ast.Ident](s.enclosing(u.store)) {
		place := s.withFields(name)
		parent := s.parents[place]
		if name.Pos() > max(u.store.End(), other.store.End()) && !s.isInCondition(name) || s.isOnlyReported(name) {
			continue
		}
		switch {
		case parent == declarationOf(name), parent == u.read, u.store.Pos() < name.Pos() && name.Pos() < u.store.End():
		case isVariable(name, parameter):
			call, isInCall := parent.(*ast.CallExpr)
			isOtherField := place != name && u.key != parameter && types.ExprString(place) != types.ExprString(u.key) &&
				!(isInCall && call.Fun == place)
			if !isOtherField && parent != u.read.Rhs[0] && parent != other.read.Rhs[0] && parent != other.store {
				return false
			}
		case isVariable(name, u.row):
			if !s.isInChangeOf(name) {
				return false
			}
		case isVariable(name, u.found), isVariable(name, other.found):
			if not, ok := parent.(*ast.UnaryExpr); !slices.Contains(assigned(parent), place) && (!ok || !s.refusesIf(not)) {
				return false
			}
		}
	}
	return true
}

// statementOf returns the innermost statement around a node, or nil.
func (s *source) statementOf(node ast.Node) ast.Stmt {
	for ; node != nil; node = s.parents[node] {
		if statement, ok := node.(ast.Stmt); ok {
			return statement
		}
	}
	return nil
}

func (s *source) isInCondition(node ast.Node) bool {
	_, ok := s.statementOf(node).(*ast.IfStmt)
	return ok
}

// isOnlyReported reports whether a name is a part of a result or an event.
func (s *source) isOnlyReported(name *ast.Ident) bool {
	if call, ok := s.statementOf(name).(*ast.ExprStmt); ok {
		return s.tableOf(call.X, "Emit") != ""
	}
	exit, ok := s.statementOf(name).(*ast.ReturnStmt)
	return ok && s.enclosing(exit) == s.enclosing(declarationOf(name))
}

// isInChangeOf reports whether a variable is mentioned in a statement that does nothing but change it.
func (s *source) isInChangeOf(name *ast.Ident) bool {
	statement := s.statementOf(name)
	if _, isCall := statement.(*ast.ExprStmt); isCall {
		return s.isChangedAt(name)
	}
	places := assigned(statement)
	return len(places) == 1 && mentions(places[0], name)
}

// refusesIf reports whether a test is in the condition of a block that only fails.
func (s *source) refusesIf(test ast.Expr) bool {
	guard, ok := s.statementOf(test).(*ast.IfStmt)
	return ok && alwaysFails(guard.Body, true) && len(guard.Body.List) == 1
}

func mentions(node ast.Node, variable *ast.Ident) bool {
	return slices.ContainsFunc(slices.Collect(all[ast.Expr](node)), func(e ast.Expr) bool { return isVariable(e, variable) })
}

package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strings"
)

// mutateFunc adds the mutants of one function.
func (r *rewriter) mutateFunc(decl *ast.FuncDecl) {
	r.function = decl.Name.Name
	if decl.Recv != nil {
		r.function = strings.TrimPrefix(r.text(decl.Recv.List[0].Type), "*") + "." + r.function
	}
	ast.Inspect(decl.Body, func(node ast.Node) bool {
		r.mutateNode(node)
		return true
	})
}

func (r *rewriter) mutateNode(node ast.Node) {
	switch n := node.(type) {
	case *ast.BlockStmt:
		r.statements(n.List)
	case *ast.CaseClause:
		r.statements(n.Body)
		r.values(n.List)
	case *ast.CommClause:
		r.statements(n.Body)
		r.disableCase(n)
	case *ast.IfStmt:
		r.condition(n.Cond)
	case *ast.ForStmt:
		if n.Cond != nil {
			r.force(n.Cond, false)
			r.operands(n.Cond)
		}
	case *ast.ReturnStmt:
		r.values(n.Results)
	case *ast.AssignStmt:
		r.assignment(n)
	case *ast.KeyValueExpr:
		r.zero(n.Value, "omit "+r.quote(n))
	case *ast.BinaryExpr:
		r.binary(n)
	case *ast.CallExpr:
		r.call(n)
	}
}

// statements deletes each simple statement, and delays each reading of the clock.
func (r *rewriter) statements(list []ast.Stmt) {
	for i, stmt := range list {
		if r.deletable(stmt) {
			r.wrap(stmt, "delete "+r.quote(stmt), "if !mutated(#) { ", " }")
		}
		if variable := r.clockReading(stmt); variable != "" && i+2 < len(list) {
			r.wrap(list[i+1], "read the clock into "+variable+" one statement later", "",
				"; if mutated(#) { "+variable+" = time.Now() }")
		}
	}
}

// deletable excludes operations on a mutex. Only the race detector would miss them.
func (r *rewriter) deletable(stmt ast.Stmt) bool {
	switch s := stmt.(type) {
	case *ast.AssignStmt:
		return s.Tok != token.DEFINE
	case *ast.ExprStmt:
		call, ok := s.X.(*ast.CallExpr)
		return !ok || !locksOrUnlocks(call)
	case *ast.DeferStmt:
		return !locksOrUnlocks(s.Call)
	case *ast.GoStmt, *ast.SendStmt, *ast.IncDecStmt, *ast.BranchStmt:
		return true
	}
	return false
}

func locksOrUnlocks(call *ast.CallExpr) bool {
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok && slices.Contains([]string{"Lock", "Unlock", "RLock", "RUnlock"}, method.Sel.Name)
}

// clockReading returns the variable to which stmt assigns time.Now(), if any.
func (r *rewriter) clockReading(stmt ast.Stmt) string {
	if s, ok := stmt.(*ast.AssignStmt); ok {
		for i, value := range s.Rhs {
			if r.text(value) == "time.Now()" {
				return r.text(s.Lhs[i])
			}
		}
	}
	return ""
}

// disableCase keeps a select from receiving on a channel.
func (r *rewriter) disableCase(clause *ast.CommClause) {
	if clause.Comm == nil {
		return
	}
	for node := range ast.Preorder(clause.Comm) {
		if receive, ok := node.(*ast.UnaryExpr); ok && receive.Op == token.ARROW {
			r.zero(receive.X, "never select "+r.quote(receive))
		}
	}
}

// assignment zeroes each value of a parallel assignment, which is like deleting a part of it.
func (r *rewriter) assignment(s *ast.AssignStmt) {
	if s.Tok != token.ASSIGN || len(s.Rhs) == 1 {
		r.values(s.Rhs)
		return
	}
	for i, value := range s.Rhs {
		r.zero(value, "zero "+r.quote(s.Lhs[i])+" instead of "+r.quote(value))
	}
}

// values mutates the conditions and errors among expressions.
func (r *rewriter) values(list []ast.Expr) {
	for _, e := range list {
		_, isCall := e.(*ast.CallExpr)
		switch t := r.info.TypeOf(e); {
		case isBool(t):
			r.condition(e)
		case isError(t) && !isCall:
			r.zero(e, "ignore the error "+r.quote(e))
		}
	}
}

func (r *rewriter) condition(e ast.Expr) {
	r.force(e, true)
	r.force(e, false)
	r.operands(e)
}

// operands takes each operand of && and || out of a condition.
func (r *rewriter) operands(e ast.Expr) {
	b, ok := ast.Unparen(e).(*ast.BinaryExpr)
	if !ok || b.Op != token.LAND && b.Op != token.LOR {
		return
	}
	for _, operand := range []ast.Expr{b.X, b.Y} {
		if inner, ok := operand.(*ast.BinaryExpr); !ok || inner.Op != b.Op {
			r.force(operand, b.Op == token.LAND)
		}
		r.operands(operand)
	}
}

// force gives a condition a fixed value. It is still evaluated, for its side effects.
func (r *rewriter) force(e ast.Expr, to bool) {
	if constant := r.info.Types[e].Value; constant == nil || constant.String() != fmt.Sprint(to) {
		r.wrap(e, fmt.Sprintf("make %s %v", r.quote(e), to), "mutatedTo(#, ", fmt.Sprintf(", %v)", to))
	}
}

// boundaries maps each comparison to the one that differs for equal operands.
var boundaries = map[token.Token]token.Token{
	token.LSS: token.LEQ, token.LEQ: token.LSS, token.GTR: token.GEQ, token.GEQ: token.GTR,
}

func (r *rewriter) binary(e *ast.BinaryExpr) {
	if other, ok := boundaries[e.Op]; ok {
		r.wrap(e, fmt.Sprintf("use %s in %s", other, r.quote(e)),
			"mutatedTo(#, ", fmt.Sprintf(", %s %s %s)", r.text(e.X), other, r.text(e.Y)))
	}
	if e.Op == token.ADD || e.Op == token.SUB {
		r.wrap(e, "drop the last term of "+r.quote(e), "mutatedTo(#, ", ", "+r.text(e.X)+")")
	}
}

// call ignores a call's error, scales its durations, and takes each argument of min and max.
func (r *rewriter) call(e *ast.CallExpr) {
	if !r.wholeStatements[e] {
		r.ignoreError(e)
	}
	function := r.text(e.Fun)
	for _, arg := range e.Args {
		switch {
		case function == "min" || function == "max":
			r.wrap(e, "replace "+r.quote(e)+" with "+r.quote(arg), "mutatedTo(#, ", ", "+r.text(arg)+")")
		case isDuration(r.info.TypeOf(arg)) && function != "fmt.Errorf":
			r.wrap(arg, "halve "+r.quote(arg)+" in "+function, "mutatedScale(#, ", ", 1, 2)")
			r.wrap(arg, "double "+r.quote(arg)+" in "+function, "mutatedScale(#, ", ", 2, 1)")
		}
	}
}

func (r *rewriter) ignoreError(call *ast.CallExpr) {
	change := "ignore the error of " + r.quote(call)
	results, isTuple := r.info.TypeOf(call).(*types.Tuple)
	switch {
	case isError(r.info.TypeOf(call)):
		r.zero(call, change)
	case isTuple && results.Len() > 1 && isError(results.At(results.Len()-1).Type()):
		r.wrap(call, change, fmt.Sprintf("mutatedResults%d(", results.Len()), ")(#)")
	}
}

// zero replaces a value with the zero value of its type.
func (r *rewriter) zero(e ast.Expr, change string) {
	switch value := r.info.Types[e]; {
	case value.IsNil():
	case isDuration(value.Type): // the file may not import the name of the type
		r.wrap(e, change, "mutatedScale(#, ", ", 0, 1)")
	case value.Value != nil: // a constant would otherwise get its default type
		r.wrap(e, change, "mutatedZero["+types.TypeString(types.Default(value.Type), r.qualifier)+"](#, ", ")")
	default:
		r.wrap(e, change, "mutatedZero(#, ", ")")
	}
}

func isDuration(t types.Type) bool { return t.String() == "time.Duration" }

func isError(t types.Type) bool { return t == types.Universe.Lookup("error").Type() }

func isBool(t types.Type) bool {
	basic, ok := t.(*types.Basic)
	return ok && basic.Info()&types.IsBoolean != 0
}

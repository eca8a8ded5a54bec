package query

import "strings"

// SQL leaves the order of AND and of a select list open, but evaluates the branches of a CASE in
// order. The functions in this file write a procedure as such branches.

// A branch is one step of a procedure.
type branch string

// stopIf ends the procedure with result if the condition holds.
func stopIf(condition, result string) branch {
	return branch("WHEN " + condition + " THEN " + result)
}

// perform evaluates a call for its effect. The call must not return NULL.
func perform(call string) branch { return stopIf(call+" IS NULL", "NULL") }

// finish is the last step, and gives the procedure's result.
func finish(result string) branch { return branch("ELSE " + result) }

// inOrder joins the steps.
func inOrder(steps ...branch) string {
	var sql strings.Builder
	for _, s := range steps {
		sql.WriteString(string(s) + " ")
	}
	return sql.String()
}

// procedure returns a statement that runs the steps.
func procedure(steps ...branch) string { return "SELECT CASE " + inOrder(steps...) + "END" }

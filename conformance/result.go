package conformance

import (
	"time"

	"github.com/locker/locker/conformance/internal/checks"
)

// Outcome says how a check ended.
type Outcome uint8

// The outcomes, from best to worst.
const (
	Passed  = Outcome(checks.Passed)
	Skipped = Outcome(checks.Skipped)
	Failed  = Outcome(checks.Failed)
)

// String returns the name of the outcome in lower case.
func (o Outcome) String() string { return checks.Outcome(o).String() }

// Result is the result of one check.
type Result struct {
	Row     string // the name of the check
	Clause  string // the rule that it verifies
	Source  string // its file and line
	Outcome Outcome
	Seen    string // what failed, why it was skipped, and what it logged
	Took    time.Duration
}

// String formats the result as Run reports it.
func (r Result) String() string { return r.internal().String() }

func newResult(r checks.Result) Result {
	return Result{
		Row: r.Name, Clause: r.Clause, Source: r.Source, Outcome: Outcome(r.Outcome),
		Seen: r.Seen, Took: r.Took,
	}
}

func (r Result) internal() checks.Result {
	return checks.Result{
		Name: r.Row, Clause: r.Clause, Source: r.Source, Outcome: checks.Outcome(r.Outcome),
		Seen: r.Seen, Took: r.Took,
	}
}

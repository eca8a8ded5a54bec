package conformance

import (
	"slices"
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

// Class is the kind of guarantee that a failed check violated.
type Class uint8

// The classes, in increasing order of severity. Fencing and Exclusion are safety violations. They
// are decided from tokens and recorded times, so a slow machine does not cause them.
const (
	Hygiene   = Class(checks.Hygiene)   // a wrong error or report, a leak, or a faulty harness
	Liveness  = Class(checks.Liveness)  // something failed, was late or did not happen
	Fencing   = Class(checks.Fencing)   // a token was invalid, changed or did not increase
	Exclusion = Class(checks.Exclusion) // two clients can hold the same lock
)

// String returns the name of the class in lower case, or "" for the zero Class.
func (c Class) String() string { return checks.Class(c).String() }

// Summary holds the results of a run.
type Summary []Result

// Unsafe reports whether a check found a violation of exclusion or fencing.
func (s Summary) Unsafe() bool {
	return slices.ContainsFunc(s, func(r Result) bool { return checks.Class(r.Class).Safety() })
}

// String says whether a safety violation was found, lists the failed checks by class and the
// warnings, and lists what was not checked, with the reason or the Harness field that would enable it.
func (s Summary) String() string {
	results := make([]checks.Result, len(s))
	for i, r := range s {
		results[i] = r.internal()
	}
	return checks.Summarize(results)
}

// Result is the result of one check. Fields may be added.
type Result struct {
	Row     string // the name of the check
	Clause  string // the rule that it verifies
	Source  string // its file and line
	Outcome Outcome
	Seen    string // what failed, why it was skipped, and what it logged
	Took    time.Duration
	Class   Class  // of the most severe failed assertion; zero unless the check failed
	Needs   string // unset Harness fields that all or part of the check needs, separated by commas
	Retries int    // how often the check was repeated because the machine stalled or its clock was set
	// Warning is the problem that a check named load-*, routine-* or release-after-* found, unless
	// the Harness is strict about it. The Outcome is then Passed, and Seen has the details. The check
	// errors-are-not-answers can warn too, of a proxy's 404 that was taken for a missing lock.
	Warning string
	// Watched is the greatest age at which the check saw a lease still held. Only long-leases sets it.
	Watched time.Duration
}

// String formats the result as Run reports it.
func (r Result) String() string { return r.internal().String() }

func newResult(r checks.Result) Result {
	return Result{
		Row: r.Name, Clause: r.Clause, Source: r.Source, Outcome: Outcome(r.Outcome),
		Seen: r.Seen, Took: r.Took, Class: Class(r.Class), Needs: r.Needs, Retries: r.Retries,
		Warning: r.Warning, Watched: r.Watched,
	}
}

func (r Result) internal() checks.Result {
	return checks.Result{
		Name: r.Row, Clause: r.Clause, Source: r.Source, Outcome: checks.Outcome(r.Outcome),
		Seen: r.Seen, Took: r.Took, Class: checks.Class(r.Class), Needs: r.Needs, Retries: r.Retries,
		Warning: r.Warning, Watched: r.Watched,
	}
}

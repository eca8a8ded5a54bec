package checks

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"
)

// maxFailures is how many failures a check prints. Later ones are usually consequences, and are
// only counted unless they are more severe.
const maxFailures = 3

// findings is what a trial has reported so far.
type findings struct {
	outcome  Outcome
	class    Class  // of the worst failure
	first    string // the first failure
	source   string // its callers
	cause    string // see explainf
	timing   bool   // a stalled machine can cause every failure so far
	needs    []string
	watched  time.Duration   // the greatest age at which a lease was seen held
	aged     time.Duration   // see effort
	looks    map[string]bool // see looked
	seen     strings.Builder
	printed  []string // the formats of the failures in seen
	omitted  int
	timeline string // of the worst failure
	stacks   string // of a check that has hung; they are long, so they come last
	warning  string // see warnf
}

// Errorf records a failed assertion. The check continues.
func (t *trial) Errorf(class Class, format string, args ...any) {
	t.fail(class, format, fmt.Sprintf(format, args...), true)
}

// Fatalf records a failed assertion and ends the calling goroutine.
func (t *trial) Fatalf(class Class, format string, args ...any) {
	t.Errorf(class, format, args...)
	runtime.Goexit()
}

// interrupted ends a goroutine whose wait was cut short by the end of the check.
func (t *trial) interrupted() {
	if !t.failed() {
		t.Errorf(Liveness, "the check was interrupted: %v", context.Cause(t.ctx))
	}
	runtime.Goexit()
}

// commonErrorf is Errorf for an assertion that most checks make, such as the one for leaks. Only
// the first check that fails it prints the details.
func (t *trial) commonErrorf(class Class, problem, format string, args ...any) {
	details := fmt.Sprintf(format, args...)
	if first, _ := t.reported.LoadOrStore(problem, t.check.name); first != t.check.name {
		details = fmt.Sprint("see ", first)
	}
	t.fail(class, problem, problem+": "+details, false)
}

func (t *trial) fail(class Class, format, message string, withTimeline bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := &t.findings
	if f.outcome != Failed {
		f.first, f.source = message, callers()
		f.outcome, f.timing = Failed, time.Since(t.began) < t.timeLimit()
	}
	f.timing = f.timing && class == Liveness
	switch {
	case class > f.class:
		f.class, f.timeline = class, ""
		if withTimeline && !strings.Contains(message, "\n") { // A longer message explains itself.
			f.timeline = t.journal.timeline(t.began, class, message)
		}
	case len(f.printed) >= maxFailures || slices.Contains(f.printed, format):
		f.omitted++
		return
	}
	f.printed = append(f.printed, format)
	fmt.Fprintf(&f.seen, "[%v] %s%s\n", class, callers(), message)
}

// makeFinal records that no stall of the machine can explain the failure.
func (t *trial) makeFinal() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.timing = false
}

// Skipf says why the check does not apply or showed nothing, and ends the calling goroutine.
func (t *trial) Skipf(format string, args ...any) {
	t.record(Skipped, format, args...)
	runtime.Goexit()
}

// Logf adds a line to the result.
func (t *trial) Logf(format string, args ...any) { t.record(Passed, format, args...) }

// warnf reports something that a correct backend can do too. The check still passes.
func (t *trial) warnf(format string, args ...any) {
	t.Logf(format, args...)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.warning = fmt.Sprintf(format, args...)
}

// hung fails a check that does not end. It names the call that has waited longest, and saves the stacks.
func (t *trial) hung(how string) {
	stacks := goroutinesOf(t.id)
	t.fail(Liveness, how, "watchdog: "+how+t.journal.oldestPending(), true)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.stacks = stacks + "\n"
}

// explainf puts the cause of the failures at the top of the result.
func (t *trial) explainf(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.cause = fmt.Sprintf(format+"\n", args...)
}

func (t *trial) record(outcome Outcome, format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.outcome = max(t.findings.outcome, outcome)
	fmt.Fprintf(&t.findings.seen, format+"\n", args...)
}

// lacks records Harness fields without which all or part of the check cannot run.
func (t *trial) lacks(fields ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.needs = append(t.findings.needs, fields...)
}

// failed reports whether an assertion has failed.
func (t *trial) failed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.findings.outcome == Failed
}

// result returns what the trial has found so far.
func (t *trial) result() Result {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := &t.findings
	seen := f.cause + f.seen.String()
	if f.omitted > 0 {
		seen += fmt.Sprintf("(and %d more)\n", f.omitted)
	}
	var warning string
	if f.outcome == Passed {
		warning = f.warning
	}
	return Result{
		Name: t.check.name, Clause: t.check.clause, Source: source(t.check),
		Outcome: f.outcome, Class: f.class, Needs: strings.Join(f.needs, ", "),
		Seen: seen + f.timeline + f.stacks, Warning: warning, Took: time.Since(t.began), Watched: f.watched,
		firstFailure: f.source + f.first, firstMessage: f.first, timing: f.timing, overstayed: t.overstayed.Load(),
		effort: effort{took: time.Since(t.began), aged: f.aged, rounds: t.rounds.Load()},
	}
}

// callers returns the lines of the check that led to the current call, innermost first.
func callers() string {
	var pcs [32]uintptr
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs[:])])
	var lines []string
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		file := filepath.Base(frame.File)
		if file == "suite.go" || !strings.Contains(frame.Function, "/checks.") {
			break
		}
		if !strings.HasPrefix(file, "trial") && file != "ledger.go" {
			lines = append(lines, fmt.Sprintf("%s:%d", file, frame.Line))
		}
	}
	if len(lines) == 0 {
		return ""
	}
	return strings.Join(lines, " < ") + ": "
}

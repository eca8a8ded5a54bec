package checks

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// maxTries limits how often a check runs when the machine disturbs it.
const maxTries = 3

// effort is how much an attempt has done. Some checks fit their work to the time that they have, and
// a repeat must not pass because it has done less than the attempt that failed.
type effort struct {
	took   time.Duration
	aged   time.Duration // for how long long-leases has let its leases age
	rounds int64         // how often hasTime has returned true
}

func (e effort) atLeast(other effort) effort {
	return effort{took: max(e.took, other.took), aged: max(e.aged, other.aged), rounds: max(e.rounds, other.rounds)}
}

// hasTime reports whether the check should start another round of work. A repeat goes on after the
// deadline, until it has started as many rounds as the attempts before it.
func (t *trial) hasTime(deadline time.Time) bool {
	if time.Now().After(deadline) && t.rounds.Load() >= t.check.earlier.rounds {
		return false
	}
	t.rounds.Add(1)
	return true
}

// run runs one check. It repeats a failed check only if it has measured a disturbance that explains
// the failure, and the result then includes every attempt. If each was merely late for such a
// reason, the check is skipped.
func (s *suite) run(ctx context.Context, r check) Result {
	var before string
	onlyLate := true // in every attempt so far
	for try := 1; ; try++ {
		stop := s.watchMachine()
		result := s.excuseShortLeases(s.softened(r, s.once(ctx, r)))
		excuse := s.excuse(result, stop())
		result.Seen, result.Retries = before+result.Seen+excuse, try-1
		r.earlier = r.earlier.atLeast(result.effort)

		undecided := try > 1 && result.Outcome == Skipped // it may not have got as far as the failure
		onlyLate = onlyLate && (result.timing || undecided)
		stalledThroughout := try == maxTries && onlyLate && excuse != ""
		last := try == maxTries || ctx.Err() != nil
		switch {
		case undecided && last, stalledThroughout:
			result.Outcome, result.Class = Skipped, 0
			result.Seen += "not exercised: failed while the machine was disturbed, and no repeat could decide\n"
			return result
		case undecided:
			before = result.Seen
		case excuse == "" || last:
			return result
		default:
			before += fmt.Sprintf("attempt %d failed: %s\n%s", try, result.firstFailure, excuse)
		}
	}
}

// softened turns the failure of an advisory check into a warning, unless it is a safety violation.
func (s *suite) softened(r check, result Result) Result {
	if s.onlyWarns(r) && result.Outcome == Failed && !result.Class.Safety() {
		warning, _, _ := strings.Cut(result.firstMessage, "\n")
		result.Outcome, result.Class, result.timing = Passed, 0, false
		result.Warning = strings.TrimSuffix(warning, ":")
	}
	return result
}

// excuse describes the hiccup if it could have caused a failure. Many servers use the wall
// clock, so setting it can expire locks early and make tokens go backwards. A stall explains only
// lateness, never a safety violation.
func (s *suite) excuse(r Result, d hiccup) string {
	const suffix = " during the check, which may be the cause\n"
	switch {
	case r.Outcome == Failed && d.clockSet > 0:
		return fmt.Sprint("the machine's wall clock was set by ", d.clockSet, suffix)
	case r.timing && d.stall > min(s.slack/2, s.TTL/10):
		return fmt.Sprint("the machine stalled for ", d.stall.Round(time.Millisecond), suffix)
	}
	return ""
}

package checks

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/locker/locker"
)

// Many servers go by the wall clock. Somebody may set it while the suite runs, as a virtual machine's host does that has paused it: then
// locks end early or late, and tokens may fall, which the contract allows as an eviction. A check that fails meanwhile says nothing.

// maxTries is how often a check is run until the clock stays as it is.
const maxTries = 3

// run runs one check, and again if it fails while the machine's wall clock is set. Nothing is hidden: the result tells of each such run.
func (s *suite) run(ctx context.Context, r check) Result {
	var before string
	for try := 1; ; try++ {
		set := s.watchClock()
		result := s.once(ctx, r)
		by := set()
		disturbed := by > 0 && result.Outcome == Failed
		if disturbed {
			result.Seen += fmt.Sprintf("the machine's wall clock was set by %v meanwhile, which may be the cause\n", by)
		}
		result.Seen = before + result.Seen
		if !disturbed || try == maxTries || ctx.Err() != nil {
			return result
		}
		before = result.Seen
	}
}

// watchClock looks at the wall clock until the function is called that it returns, which tells by how much the clock was set, or 0.
func (s *suite) watchClock() (set func() time.Duration) {
	const every = 50 * time.Millisecond
	stop, answer := make(chan struct{}), make(chan time.Duration)
	last, at := s.ahead(), time.Now()
	go func() {
		var sum time.Duration
		ticks := time.NewTicker(every)
		defer ticks.Stop()
		for ended := false; !ended; {
			select {
			case <-ticks.C:
			case <-stop:
				ended = true
			}
			// Clocks that are only corrected run evenly, within the margin of a lease.
			now, drift := s.ahead(), time.Since(at)/100+time.Millisecond
			if by := now - last; by.Abs() > drift {
				sum += by.Abs()
			}
			last, at = now, time.Now()
		}
		answer <- sum
	}()
	return func() time.Duration {
		close(stop)
		return <-answer
	}
}

var started = time.Now()

// wallAhead is how much more time the wall clock has counted than the monotonic one since the program started. Both are read one after
// the other, and a busy machine may let time pass in between: the middle of several looks counts.
func wallAhead() time.Duration {
	var looks [5]time.Duration
	for i := range looks {
		now := time.Now()
		looks[i] = now.Round(0).Sub(started.Round(0)) - now.Sub(started)
	}
	slices.Sort(looks[:])
	return looks[len(looks)/2]
}

// early tells how long before the end of its TTL the key of a lease that nobody extends was free. The TTL is over when the wall
// clock says so, too, which may be the server's and is corrected at times. Half a thousandth is left to the clocks of other machines.
func early(lease locker.Lease, free time.Time) time.Duration {
	end := lease.Start.Add(lease.TTL - lease.TTL/2000)
	return min(end.Sub(free), end.Round(0).Sub(free.Round(0)))
}

package checks

import (
	"slices"
	"time"

	"github.com/locker/locker"
)

// hiccup is what happened to the machine during a check.
type hiccup struct {
	clockSet time.Duration // the sum of the wall clock's steps
	stall    time.Duration // the longest delay of a timer
}

// watchMachine measures disturbances until stop is called.
func (s *suite) watchMachine() (stop func() hiccup) {
	const every = 25 * time.Millisecond
	done, result := make(chan struct{}), make(chan hiccup)
	last, at := s.ahead(), time.Now()
	go func() {
		var d hiccup
		ticks := time.NewTicker(every)
		defer ticks.Stop()
		for ended := false; !ended; {
			select {
			case <-ticks.C:
			case <-done:
				ended = true
			}
			// A gradual correction stays within the safety margin of a lease.
			now, drift := s.ahead(), time.Since(at)/100+time.Millisecond
			if by := now - last; by.Abs() > drift {
				d.clockSet += by.Abs()
			}
			d.stall = max(d.stall, s.late(at.Add(every)))
			last, at = now, time.Now()
		}
		result <- d
	}()
	return func() hiccup {
		close(done)
		return <-result
	}
}

var started = time.Now()

// wallAhead returns how far the wall clock has run ahead of the monotonic clock since the program
// started. The two are not read atomically, so it takes the median of several readings.
func wallAhead() time.Duration {
	var looks [5]time.Duration
	for i := range looks {
		now := time.Now()
		looks[i] = now.Round(0).Sub(started.Round(0)) - now.Sub(started)
	}
	slices.Sort(looks[:])
	return looks[len(looks)/2]
}

// early returns how much of a lease's TTL was left at the time free. It takes the lesser result of
// the monotonic and the wall clock, because the server may use either. It allows 0.05% for clock
// drift.
func early(lease locker.Lease, free time.Time) time.Duration {
	end := lease.Start.Add(lease.TTL - lease.TTL/2000)
	return min(end.Sub(free), end.Round(0).Sub(free.Round(0)))
}

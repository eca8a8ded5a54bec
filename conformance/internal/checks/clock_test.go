package checks

import (
	"sync/atomic"
	"testing"
	"time"
)

func TestACheckThatFailsWhileTheClockIsSetSaysNothing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name      string
		set       int // runs during which the clock is set
		fails     int // runs that fail
		runs      int
		outcome   Outcome
		mentioned string
	}{
		{"nobody sets it", 0, 1, 1, Failed, "the check's own words"},
		{"set once", 1, 1, 2, Passed, "wall clock was set by 1s"},
		{"set once, and the check passes", 1, 0, 1, Passed, ""},
		{"set again and again", 9, 9, 3, Failed, "wall clock was set by 1s"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newTestSuite(t, memory())
			var ahead atomic.Int64
			s.ahead = func() time.Duration { return time.Duration(ahead.Load()) }
			runs := 0
			r := s.run(t.Context(), check{name: "the-check", run: func(t *trial) {
				if runs++; runs <= c.set {
					ahead.Add(int64(time.Second))
				}
				if runs <= c.fails {
					t.Errorf(Hygiene, "the check's own words")
				}
			}})
			if saw(t, r, c.outcome, c.mentioned); runs != c.runs {
				t.Errorf("it ran %d times, want %d", runs, c.runs)
			}
		})
	}
}

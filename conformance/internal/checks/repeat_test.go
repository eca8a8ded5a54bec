package checks

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

// stalledSuite returns a suite that measures a stall during every attempt.
func stalledSuite(t *testing.T, h Harness) *suite {
	t.Helper()
	s := newTestSuite(t, h)
	s.late = func(time.Time) time.Duration { return 500 * time.Millisecond }
	return s
}

// The bug shows only because another check makes the run last longer than long-leases would.
func TestRepeatAgesLeasesAsLongAsTheFailedAttempt(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		slow := check{name: "slow", run: func(t *trial) { t.pass(25 * time.Second) }}
		s := stalledSuite(t, tableHarness(oldWaitersGiveUp, 20*time.Second))
		s.runChecks(t.Context(), append(checksNamed(t, "long-leases"), slow), func(r Result) {
			if r.Name != slow.name {
				saw(t, r, Skipped, "attempt 2 failed", "an old waiter has not got the key")
			}
		})
	})
}

func TestRepeatDoesAsManyRoundsAsTheFailedAttempt(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		round := time.Millisecond
		r := stalledSuite(t, memory()).run(t.Context(), check{run: func(t *trial) {
			defer func() { round = time.Second }()
			for n, end := 1, time.Now().Add(time.Second); t.hasTime(end); n++ {
				if t.pass(round); n == 10 {
					t.Fatalf(Liveness, "the tenth round fails")
				}
			}
		}})
		saw(t, r, Skipped, "attempt 2 failed", "the tenth round fails")
	})
}

func TestSkippedRepeatDoesNotClearAFailure(t *testing.T) {
	for last, want := range map[Outcome]string{Passed: "attempt 1 failed", Skipped: "no repeat could decide", Failed: "again"} {
		onFakeClock(t, func(t *testing.T) {
			try := 0
			r := stalledSuite(t, memory()).run(t.Context(), check{run: func(t *trial) {
				switch try++; {
				case try == 1:
					t.Errorf(Liveness, "late")
				case try < maxTries, last == Skipped:
					t.Skipf("too busy")
				case last == Failed:
					t.Errorf(Hygiene, "again")
				}
			}})
			saw(t, r, last, want)
		})
	}
}

func TestFailureIsUncheckedOnlyIfAStallExplainsEveryAttempt(t *testing.T) {
	for stalled, want := range map[int64]Outcome{maxTries - 1: Failed, maxTries: Skipped} {
		onFakeClock(t, func(t *testing.T) {
			var tries atomic.Int64
			s := newTestSuite(t, memory())
			s.late = func(time.Time) time.Duration {
				if tries.Load() <= stalled {
					return time.Second
				}
				return 0
			}
			r := s.run(t.Context(), check{name: "late", run: func(t *trial) {
				tries.Add(1)
				t.Errorf(Liveness, "too late")
			}})
			saw(t, r, want, "attempt 2 failed", "too late")
			if summary := Summarize([]Result{r}); strings.Contains(summary, "Not checked:\n  late") != (want == Skipped) {
				t.Errorf("with %d stalled attempts the summary is %q", stalled, summary)
			}
		})
	}
}

func TestOnlyAStuckKeyIsFinal(t *testing.T) {
	ignoresRelease := faultyLocker{server: always(func(f *faulty) {
		f.release = func(context.Context, locker.Lease) error { return nil }
	})}
	for _, c := range []struct {
		name     string
		ttl      time.Duration
		released bool
		retries  int
		want     Outcome
	}{
		{"stuck", time.Minute, true, 0, Failed},
		{"only late", time.Second, true, maxTries - 1, Skipped},
		{"still held", time.Minute, false, maxTries - 1, Skipped},
	} {
		onFakeClock(t, func(t *testing.T) {
			r := stalledSuite(t, ignoresRelease.harness(t)).run(t.Context(), check{run: func(t *trial) {
				l, _ := t.open()
				if lease := t.acquire(l, t.key(""), ttl(c.ttl)); c.released {
					t.release(l, lease)
				}
				t.mustBeFree(l, t.key(""))
			}})
			if saw(t, r, c.want); r.Retries != c.retries {
				t.Errorf("%s: got %d repeats, want %d: %v", c.name, r.Retries, c.retries, r)
			}
		})
	}
}

func TestFailureSurvivesALackOfConnections(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := memory()
		h.MaxConns = 1
		r := newTestSuite(t, h).run(t.Context(), check{run: func(t *trial) {
			t.Errorf(Hygiene, "found first")
			network := t.network()
			for range 2 {
				here, _ := net.Pipe()
				if conn, err := network.DialWith(t.ctx, "pipe", func() (net.Conn, error) { return here, nil }); err == nil {
					t.cleanup(func() { _ = conn.Close() })
				}
			}
		}})
		saw(t, r, Failed, "found first")
	})
}

package checks

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// passedIfInTime is for tests on the real clock, where a busy machine can leave a check undecided.
func passedIfInTime(r Result) bool {
	return r.Outcome == Passed || r.Outcome == Skipped && strings.Contains(r.Seen, "was too slow to")
}

// repliesLate delays the result of each refused Acquire, or of each granted one, as a slow machine would.
func repliesLate(h Harness, d time.Duration, refused bool) Harness {
	open := h.Open
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return with(l, net, func(f *faulty) {
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				lease, err := f.Locker.Acquire(ctx, req)
				if (err != nil) == refused {
					time.Sleep(d)
				}
				return lease, err
			}
		}), err
	}
	return h
}

func TestLateGrantHidesATimerThatTheClientStarts(t *testing.T) {
	h := func() Harness {
		return repliesLate(remoteHarness("Extend", clientSetsExpiry, 0), 150*time.Millisecond, false)
	}
	checkRemote(t, h, "server-starts-timer", Skipped, "too slow to see when Extend")
}

func TestChecksThatComeTooLateAreNotPassed(t *testing.T) {
	for _, c := range []struct {
		check   string
		refused bool
		want    string
	}{
		{"server-starts-timer", true, "starts the timer"},
		{"server-decides-expiry", true, "whose clock decides"},
		{"disturbed-extend", true, probeNearEnd},
		{"disturbed-then-renewed", true, probeNearEnd},
		{"extend-is-honored", true, probeNearEnd},
		{"dropped-locker", true, probeNearEnd},
		{"max-hold", true, probeNearEnd},
		{"late-by-a-moment", false, "as its lease ended"},
	} {
		t.Run(c.check, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newTestSuite(t, remoteHarness("", "", 0))
				s.slack = time.Second / 2
				saw(t, s.once(t.Context(), checksNamed(t, c.check)[0]), Passed)
				s.Harness = repliesLate(s.Harness, 3*s.TTL/10, c.refused)
				saw(t, s.once(t.Context(), checksNamed(t, c.check)[0]), Skipped, "not exercised", c.want)
			})
		})
	}
}

func TestSlowRestartIsNotAPass(t *testing.T) {
	for _, check := range []string{"restart", "durability"} {
		r := runOnVault(t, new(vault), check, func(s *suite) {
			server := s.Server
			s.Server.Crash = func(ctx context.Context) error {
				_ = server.Kill(ctx) // it cannot fail
				time.Sleep(4 * s.TTL)
				return server.Start(ctx)
			}
		})
		saw(t, r, Skipped, "too slow to restart")
	}
}

func TestSlowObserverDoesNotProlongABlip(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newTestSuite(t, remoteHarness("", "", 0))
		s.Harness = repliesLate(s.Harness, 7*s.TTL/10, true)
		saw(t, s.once(t.Context(), checksNamed(t, "blip")[0]), Passed)
	})
}

package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// These tests check that a report leads to the cause, and blames no correct backend.

func TestCrossedWithdrawalIsNamed(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := runNamed(t, faultyLocker{server: missesConcurrentWithdrawal}.harness(t), "late-acquire")
		saw(t, r, Failed, "reached the server together with its Acquire")
	})
}

func TestStalledRenewalsDoNotFailOneRemoteWaiter(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var until time.Time
		h := faultyLocker{server: always(func(f *faulty) {
			f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
				time.Sleep(time.Until(until))
				return f.Locker.Extend(ctx, lease)
			}
		})}.harness(t)
		until = time.Now().Add(2 * h.TTL)
		saw(t, runNamed(t, h, "one-remote-waiter"), Passed)
	})
}

func TestStallBeforeARemovalIsNotTheHarnessesFault(t *testing.T) {
	for stall, want := range map[time.Duration]Class{0: Hygiene, time.Second: Liveness} {
		for _, check := range []string{"evicted", "waiter-loses-session"} {
			onFakeClock(t, func(t *testing.T) {
				findNothing := func() error {
					time.Sleep(stall)
					return errors.New("not found")
				}
				h := faultyLocker{}.harness(t)
				h.Expire = func(context.Context, locker.Lease) error { return findNothing() }
				h.EndWait = func(context.Context, locker.Request) error { return findNothing() }
				if r := runNamed(t, h, check); r.Class != want || r.timing != (want == Liveness) {
					t.Errorf("after a stall of %v, want only failures of %v: %v", stall, want, r)
				}
			})
		}
	}
}

func TestEvictedNamesItsReasons(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{client: always(func(f *faulty) {
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				if report := req.Lost; report != nil {
					req.Lost = func(locker.Reason) { report(locker.ReasonExpired) }
				}
				return f.Locker.Acquire(ctx, req)
			}
		})}.harness(t)
		saw(t, runNamed(t, h, "evicted"), Failed, "want one of [taken disconnected]")
	})
}

func TestRoundedTTLIsNamedIfTheServerKeepsTheLaterExpiry(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{server: always(func(f *faulty) {
			inspector, _ := locker.As[locker.Inspector](f.Locker)
			f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
				holding, err := inspector.Inspect(ctx, lease.Key)
				if err != nil {
					return locker.Lease{}, err
				}
				promised := lease.TTL
				lease.TTL = max(holding.Remaining, promised.Truncate(time.Second))
				lease, err = f.Locker.Extend(ctx, lease)
				lease.TTL = promised
				return lease, err
			}
		})}.harness(t)
		h.TTL = 1300 * time.Millisecond
		saw(t, runNamed(t, h, "disturbed-then-renewed"), Failed, "is the TTL rounded down?")
	})
}

func TestLostWakeupWaitsForALateListener(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const ttl = 2 * time.Second
		h := faultyLocker{client: always(func(f *faulty) {
			time.AfterFunc(ttl/2, func() { f.net.Gate("notify") })
		})}.harness(t)
		h.TTL = ttl
		saw(t, runNamed(t, h, "lost-wakeup"), Passed)
	})
}

func TestWarningNamesTheFieldThatMakesItAFailure(t *testing.T) {
	strict := map[string]Harness{
		"StrictLoad": {StrictLoad: true}, "StrictRoutine": {StrictRoutine: true}, "StrictRelease": {StrictRelease: true},
	}
	for _, c := range allChecks() {
		text := Result{Name: c.name, Warning: "a warning"}.String()
		for field, h := range strict {
			applies := Harness{}.onlyWarns(c) && !h.onlyWarns(c)
			if strings.Contains(text, field) != applies {
				t.Errorf("%s applies: %t, but the report is %s", field, applies, text)
			}
		}
	}
}

// loggingT keeps the last message that Run logs, and ignores failures.
type loggingT struct {
	*testing.T
	logged string
}

func (l *loggingT) Log(args ...any) { l.logged = fmt.Sprint(args...) }
func (l *loggingT) Error(...any)    {}

func (l *loggingT) Run(_ string, test func(*loggingT)) bool {
	test(l)
	return true
}

func TestSlowServerAdvice(t *testing.T) {
	const command = "go test -count=5 -run '^TestSlowServerAdvice$/^first$'"
	for _, class := range []Class{Liveness, Hygiene, Exclusion} {
		onFakeClock(t, func(t *testing.T) {
			log := &loggingT{T: t}
			runChecksAsTests(log, newTestSuite(t, memory()), []check{
				{name: "first", run: func(t *trial) { t.Errorf(Liveness, "late") }},
				{name: "second", run: func(t *trial) { t.Errorf(class, "wrong") }},
			})
			for _, advice := range []string{"Harness.AtOnce", command} {
				if got, want := strings.Contains(log.logged, advice), class == Liveness; got != want {
					t.Errorf("the summary has %q: got %t, want %t\n%s", advice, got, want, log.logged)
				}
			}
		})
	}
}

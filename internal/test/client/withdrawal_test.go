package client_test

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

// giveUp makes a call that is granted its key, but ends after a second without a reply.
func giveUp(t *testing.T, c *locker.Client, key string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err := c.Acquire(ctx, key, locker.WithNoWait())
	matches(t, err, context.DeadlineExceeded)
}

// giveUpEvery calls giveUp for new keys at an interval, and returns when the calls have.
func giveUpEvery(t *testing.T, c *locker.Client, interval, length time.Duration) {
	t.Helper()
	var calls sync.WaitGroup
	for i := range int(length / interval) {
		calls.Go(func() { giveUp(t, c, strconv.Itoa(i)) })
		time.Sleep(interval)
	}
	calls.Wait()
}

func TestWithdrawalsOutlastAPause(t *testing.T) {
	for _, interval := range []time.Duration{time.Second, 5 * time.Millisecond} {
		bubble(t, func(t *testing.T) {
			var log strings.Builder
			s, c := setup(t, locker.WithTTL(time.Minute), locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
			s.on("acquire", always(swallowed))
			s.on("release", silentUntil(time.Now().Add(12*time.Second)))
			giveUpEvery(t, c, interval, 8*time.Second)
			s.at(12*time.Second + time.Second/2)
			equal(t, "keys left", len(s.store.Holdings()), 0)
			matches(t, c.Close(), nil)
			equal(t, "log", log.String(), "")
		})
	}
}

func TestWithdrawalHasThePatienceOfARelease(t *testing.T) {
	for name, tt := range map[string]struct {
		server fault
		opts   []locker.Option
		want   time.Duration
	}{
		"silent":             {hung, nil, 15 * time.Second},
		"refusing":           {refused, nil, 5 * time.Second},
		"WithReleaseTimeout": {hung, []locker.Option{locker.WithReleaseTimeout(3 * time.Second)}, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				warned := make(warnings, 2)
				s, c := setup(t, append(tt.opts, locker.WithLogger(slog.New(slog.NewTextHandler(warned, nil))))...)
				s.on("acquire", always(swallowed))
				s.on("release", always(tt.server))
				giveUp(t, c, "k")
				began := time.Now()
				<-warned
				if took := time.Since(began); took > tt.want || took < tt.want-time.Second {
					t.Errorf("it gave up after %v, want %v", took, tt.want)
				}
				time.Sleep(time.Minute)
				equal(t, "further warnings", len(warned), 0)
			})
		})
	}
}

// warnings receives the lines of a log.
type warnings chan string

func (w warnings) Write(line []byte) (int, error) {
	w <- string(line)
	return len(line), nil
}

func TestCloseWaitsOnlyForTheReleaseTimeoutOfAWithdrawal(t *testing.T) {
	for name, stop := range map[string]func(*locker.Client) error{
		"Close":    (*locker.Client).Close,
		"Shutdown": func(c *locker.Client) error { return c.Shutdown(context.Background()) },
	} {
		for _, after := range []time.Duration{0, 4 * time.Second, 7 * time.Second} {
			t.Run(name+"/"+after.String(), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					warned := make(warnings, 1)
					s, c := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(warned, nil))))
					s.on("acquire", always(swallowed))
					s.on("release", always(hung))
					giveUp(t, c, "k")
					began := time.Now()
					time.Sleep(after)
					matches(t, stop(c), nil)
					wantTook(t, began, max(after, 5*time.Second))
					if line := <-warned; !strings.Contains(line, "server unavailable") {
						t.Errorf("the warning does not name the cause: %s", line)
					}
				})
			})
		}
	}
}

func TestWithdrawalsAreBoundedInALongOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const interval, length = 10 * time.Millisecond, time.Minute
		var inFlight atomic.Int32
		s, c := setup(t)
		s.on("acquire", always(hung))
		s.on("release", always(func(ctx context.Context, _ func() (locker.Lease, error)) (locker.Lease, error) {
			defer inFlight.Add(-1)
			if n := inFlight.Add(1); n > 2*128 {
				t.Errorf("%d withdrawals are in flight", n)
			}
			return hung(ctx, nil)
		}))
		giveUpEvery(t, c, interval, length)
		time.Sleep(15*time.Second + time.Millisecond)
		equal(t, "in flight", inFlight.Load(), 0)
		if calls, requests := int(length/interval), len(s.seen("release")); requests > 3*calls {
			t.Errorf("%d calls caused %d requests", calls, requests)
		}
	})
}

// Withdrawals whose replies are too slow to await must not delay new ones, which still take effect.
func TestOverdueWithdrawalsDelayNoNewOnes(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithTTL(time.Hour))
		s.on("acquire", always(swallowed))
		s.on("release", always(travels(0, 4*time.Second)))
		giveUpEvery(t, c, 10*time.Millisecond, 30*time.Second)
		time.Sleep(5 * time.Second)
		equal(t, "keys left", len(s.store.Holdings()), 0)
	})
}

// A distant server serves many requests at once. A few workers could not withdraw these in time.
func TestOverdueWithdrawalsKeepUpWithADistantServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithTTL(time.Hour))
		s.on("acquire", always(swallowed))
		const oneWay = 150 * time.Millisecond
		pauseEnds := time.Now().Add(8 * time.Second)
		s.on("release", always(func(ctx context.Context, send func() (locker.Lease, error)) (locker.Lease, error) {
			return travels(max(oneWay, time.Until(pauseEnds)), oneWay)(ctx, send)
		}))
		giveUpEvery(t, c, time.Millisecond, 500*time.Millisecond)
		time.Sleep(15 * time.Second)
		equal(t, "keys left", len(s.store.Holdings()), 0)
	})
}

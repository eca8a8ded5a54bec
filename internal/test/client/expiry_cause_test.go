package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
)

func TestExpirySaysWhy(t *testing.T) {
	failsThenHangs := func(n int) fault {
		if n == 1 {
			return refused
		}
		return hung
	}
	awaitsConnection := func(ctx context.Context, _ func() (locker.Lease, error)) (locker.Lease, error) {
		<-ctx.Done()
		return locker.Lease{}, fmt.Errorf("%w: %w: connection refused", ctx.Err(), locker.ErrUnavailable)
	}
	for name, c := range map[string]struct {
		faults    func(int) fault
		opts      []locker.Option
		suspendAt time.Duration
		want      string // a regular expression
	}{
		"no reply": {faults: always(hung), want: `8.9s: renewals got no reply in the last 5.9s`},
		"failed":   {faults: always(answers(locker.ErrUnavailable)), want: `8.9s: renewals failed; last error: server unavailable`},
		"paused":   {suspendAt: time.Second, want: `1m1s: no renewal was sent in time; the process was paused or too busy for at least 1m0s`},
		"not asked for": {
			opts: []locker.Option{locker.WithoutHeartbeat()},
			want: `8.9s: no renewal was asked for \(WithoutHeartbeat\)`,
		},
		"failed, and then no reply": {faults: failsThenHangs, want: `8.9s: renewals got no reply in the last 5.\ds; last error: connection refused`},
		"paused during a renewal": {
			faults: always(hung), suspendAt: 4 * time.Second,
			want: `1m4s: renewals got no reply in the last 1s; the process was paused or too busy for at least 1m0s`,
		},
		"paused in an outage": {
			faults: always(awaitsConnection), suspendAt: 8 * time.Second,
			want: `1m8s: renewals got no reply in the last 5s; last error: server unavailable: connection refused; ` +
				`the process was paused or too busy for at least 1m0s`,
		},
		"an earlier failure is forgotten": {
			faults: first(refused), suspendAt: 5 * time.Second,
			want: `1m1.\ds: no renewal was sent in time; the process was paused or too busy for at least 1m0s`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				var log strings.Builder
				s := &napping{spy: newSpy(t)}
				if c.faults != nil {
					s.on("extend", c.faults)
				}
				client := newClient(t, s, locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
				l := acquire(t, client, c.opts...)
				if c.suspendAt > 0 {
					s.at(c.suspendAt)
					s.suspend(time.Minute)
				} else {
					<-l.Done()
				}
				err := l.Err()
				isLost(t, err, l, locker.ReasonExpired)
				equal(t, "matches ErrUnavailable", errors.Is(err, locker.ErrUnavailable), false)
				equal(t, "Close", client.Close(), nil)
				for text, want := range map[string]string{
					err.Error():  `lost: expired: not renewed for ` + c.want + `$`,
					log.String(): `"lock lost" .* reason=expired cause="not renewed for ` + c.want + `"`,
				} {
					if !regexp.MustCompile(want).MatchString(text) {
						t.Errorf("got %s, want %s", text, want)
					}
				}
			})
		})
	}
}

func TestBriefPauseDoesNotHideTheSilence(t *testing.T) {
	for pause, want := range map[time.Duration]string{
		ttl / 30: "renewals got no reply in the last 5.6s",
		ttl / 20: "renewals got no reply in the last 5.5s; the process was paused or too busy for at least 450ms",
	} {
		faketime.Test(t, func(t *testing.T) {
			s := &napping{spy: newSpy(t)}
			s.on("extend", always(hung))
			l := acquire(t, newClient(t, s))
			s.suspend(pause)
			<-l.Done()
			_, cause, _ := strings.Cut(l.Err().Error(), "8.9s: ")
			equal(t, "cause", cause, want)
		})
	}
}

func TestAbandonedExtendIsNoSilence(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, client := setup(t, locker.WithoutHeartbeat())
		s.on("extend", always(hung))
		l := acquire(t, client)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		equal(t, "Extend times out", errors.Is(l.Extend(ctx), context.DeadlineExceeded), true)
		<-l.Done()
		_, cause, _ := strings.Cut(l.Err().Error(), "8.9s: ")
		equal(t, "cause", cause, "Extend failed, and no renewal was asked for in the last 7.9s")
	})
}

// A silent server gets only a few of the renewals. The others were not sent, but the process is not to blame.
func TestManyExpiriesBlameTheSilence(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const locks = 1000
		var log strings.Builder
		s, client := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		s.on("extend", always(hung))
		for i := range locks {
			_, err := client.Acquire(t.Context(), strconv.Itoa(i))
			equal(t, "Acquire", err, nil)
		}
		s.at(ttl)
		equal(t, "Close", client.Close(), nil)
		equal(t, "losses without a reply", strings.Count(log.String(), "got no reply"), locks)
		equal(t, "lines for single renewals", strings.Count(log.String(), "renewal failed"), 0)
	})
}

// The expiry cancels the request just when its own deadline passes, and either may come first.
func TestRenewalUnansweredAtTheDeadlineIsObserved(t *testing.T) {
	for range 50 {
		faketime.Test(t, func(t *testing.T) {
			var failed atomic.Int32
			s, client := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
				if e.Kind == locker.EventRenew && e.Err != nil {
					failed.Add(1)
				}
			}))
			s.on("extend", always(hung))
			<-acquire(t, client).Done()
			equal(t, "Close", client.Close(), nil)
			equal(t, "failed renewals, the oldest and the latest", failed.Load(), 2)
		})
	}
}

// requestError keeps the context of its request, as the errors of the AWS SDK do.
type requestError struct{ ctx context.Context }

func (requestError) Error() string { return "slow down" }

func TestCauseDoesNotKeepItsLossInMemory(t *testing.T) {
	var loss weak.Pointer[locker.LostError]
	faketime.Test(t, func(t *testing.T) {
		s, client := setup(t)
		s.on("extend", always(func(ctx context.Context, _ func() (locker.Lease, error)) (locker.Lease, error) {
			return locker.Lease{}, requestError{ctx}
		}))
		l := acquire(t, client)
		<-l.Done()
		lost, _ := errors.AsType[*locker.LostError](l.Err())
		equal(t, "names the error", strings.HasSuffix(lost.Error(), "last error: slow down"), true)
		loss = weak.Make(lost)
	})
	for range 10 { // pools keep their values for more than one collection
		runtime.GC()
		if loss.Value() == nil {
			return
		}
	}
	t.Error("the loss is still in memory after its Client was closed")
}

// errStaticLoss is not on the heap.
var errStaticLoss = locker.LostError{Key: "k", Token: 1, Reason: locker.ReasonExpired}

func TestCallersLostErrorHasNoCause(t *testing.T) {
	equal(t, "message", errStaticLoss.Error(), `locker: lock "k" (token 1) lost: expired`)
}

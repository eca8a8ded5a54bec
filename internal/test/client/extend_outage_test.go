package client_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
)

// unavailableFor is an outage that begins now. A call that meets it fails after the backend's timeout.
func unavailableFor(outage, timeout time.Duration) func(int) fault {
	end := time.Now().Add(outage)
	return always(func(ctx context.Context, send func() (locker.Lease, error)) (locker.Lease, error) {
		if err := sleep(ctx, min(timeout, time.Until(end))); err != nil {
			return locker.Lease{}, err
		}
		if time.Now().Before(end) {
			return locker.Lease{}, locker.ErrUnavailable
		}
		return send()
	})
}

func TestExtendGetsThroughRoutineEvents(t *testing.T) {
	const second, long = time.Second, time.Minute
	for name, c := range map[string]struct {
		outage, timeout time.Duration // see unavailableFor
		ttl, patience   time.Duration // of the lock and the caller
		want            error
		within          time.Duration
		wantLines       int
	}{
		"restart":          {outage: second, ttl: long, patience: long, within: 3 * second},
		"pause":            {outage: 9 * second, timeout: 6 * second, ttl: long, patience: long, within: 9 * second},
		"refusing":         {outage: long, ttl: long, patience: long, want: locker.ErrUnavailable, within: 3 * second, wantLines: 1},
		"silent":           {outage: long, timeout: 6 * second, ttl: long, patience: long, want: locker.ErrUnavailable, within: 13 * second, wantLines: 1},
		"impatient caller": {outage: long, ttl: long, patience: second / 5, want: locker.ErrUnavailable, within: second / 5, wantLines: 1},
		"short TTL":        {outage: long, timeout: 6 * second, ttl: 8 * second, patience: long, want: locker.ErrLost, within: 8 * second, wantLines: 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				var log strings.Builder
				s, client := setup(t, locker.WithoutHeartbeat(), locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
				l := acquire(t, client, locker.WithTTL(c.ttl))
				s.on("extend", unavailableFor(c.outage, c.timeout))
				ctx, cancel := context.WithTimeout(t.Context(), c.patience)
				defer cancel()
				if err := l.Extend(ctx); !errors.Is(err, c.want) || s.now() > c.within {
					t.Errorf("Extend = %v after %v, want %v within %v", err, s.now(), c.want, c.within)
				}
				_ = l.Release(ctx) // it fails if the lock has expired
				equal(t, "Close", client.Close(), nil)
				equal(t, "lines in the log", strings.Count(log.String(), "\n"), c.wantLines)
			})
		})
	}
}

func TestExtendFailsFastInAKnownOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, client := setup(t, locker.WithoutHeartbeat(), locker.WithTTL(time.Hour))
		l := acquire(t, client)
		retries := func() bool {
			s.on("extend", always(answers(locker.ErrUnavailable)))
			before := len(s.seen("extend"))
			equal(t, "Extend meets an outage", errors.Is(l.Extend(t.Context()), locker.ErrUnavailable), true)
			return len(s.seen("extend")) > before+1
		}
		endOutage := func() {
			s.on("extend", always(delivered))
			equal(t, "Extend", l.Extend(t.Context()), nil)
		}
		equal(t, "the first call retries", retries(), true)
		equal(t, "the second call retries", retries(), false)
		time.Sleep(time.Minute)
		equal(t, "a much later call retries", retries(), true)
		endOutage()
		equal(t, "the first call after a reply retries", retries(), true)

		endOutage()
		s.on("acquire", unavailableFor(time.Minute, time.Second))
		_, err := client.Acquire(t.Context(), "other")
		equal(t, "Acquire meets an outage", errors.Is(err, locker.ErrUnavailable), true)
		equal(t, "a call after that retries", retries(), false)
	})
}

func TestInterruptedExtendKeepsItsErrorType(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, client := setup(t, locker.WithoutHeartbeat())
		s.on("extend", always(answers(&locker.Error{Op: "extend", Key: "k", Err: locker.ErrUnavailable})))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/5)
		defer cancel()
		err := acquire(t, client).Extend(ctx)
		_, outermost := err.(*locker.Error) //nolint:errorlint // callers may assert the type
		if !outermost || !errors.Is(err, locker.ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Extend = %#v, want a *locker.Error with the outage and the deadline", err)
		}
	})
}

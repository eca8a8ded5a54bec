package client_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// A relative is Do or a method like it.
type relative func(ctx context.Context, c *locker.Client, work func() error, opts ...locker.DoOption) error

var relatives = map[string]relative{
	"Do": func(ctx context.Context, c *locker.Client, work func() error, opts ...locker.DoOption) error {
		return c.Do(ctx, "k", func(context.Context, *locker.Lock) error { return work() }, opts...)
	},
	"DoAll": func(ctx context.Context, c *locker.Client, work func() error, opts ...locker.DoOption) error {
		return c.DoAll(ctx, []string{"j", "k"}, func(context.Context, map[string]*locker.Lock) error { return work() }, opts...)
	},
	"Lead": func(ctx context.Context, c *locker.Client, work func() error, opts ...locker.DoOption) error {
		return c.Lead(ctx, "k", func(context.Context, *locker.Lock) error { return work() }, opts...)
	},
}

var errUnfinished = errors.New("unfinished")

func eachRelative(t *testing.T, test func(*testing.T, relative)) {
	t.Helper()
	for name, do := range relatives {
		t.Run(name, func(t *testing.T) { bubble(t, func(t *testing.T) { test(t, do) }) })
	}
}

// silentUntil is a server that reads no request before the given time.
func silentUntil(resume time.Time) func(int) fault {
	return func(int) fault { return travels(max(0, time.Until(resume)), 0) }
}

func wantFree(t *testing.T, s *spy) {
	t.Helper()
	if h, err := s.rival().Inspect(t.Context(), "k"); err != nil || h.Token != 0 {
		t.Errorf("got holder %+v and error %v, want a free key", h, err)
	}
}

func wantTook(t *testing.T, began time.Time, want time.Duration) {
	t.Helper()
	if took := time.Since(began); took != want {
		t.Errorf("it took %v, want %v", took, want)
	}
}

func TestReleaseDoesNotOutlastTheCaller(t *testing.T) {
	for name, stop := range map[string]func(*locker.Client) error{
		"Close":    (*locker.Client).Close,
		"Shutdown": func(c *locker.Client) error { return c.Shutdown(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			eachRelative(t, func(t *testing.T, do relative) {
				var log strings.Builder
				releases := make(chan error, 2)
				s, c := setup(t, locker.WithTTL(time.Minute), locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))),
					locker.WithObserver(func(_ context.Context, e locker.Event) {
						if e.Kind == locker.EventRelease && e.Key == "k" {
							releases <- e.Err
						}
					}))
				began := time.Now()
				s.on("release", silentUntil(began.Add(8*time.Second)))
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				matches(t, do(ctx, c, func() error { return errUnfinished }), errUnfinished)
				wantTook(t, began, 2*time.Second)

				matches(t, stop(c), nil)
				wantTook(t, began, 8*time.Second)
				wantFree(t, s)
				if len(releases) != 1 || <-releases != nil || log.Len() > 0 {
					t.Errorf("want one release without an error, and no log: %s", &log)
				}
			})
		})
	}
}

func TestCanceledCallFreesItsKey(t *testing.T) {
	eachRelative(t, func(t *testing.T, do relative) {
		s, c := setup(t)
		s.on("release", always(travels(400*time.Millisecond, 400*time.Millisecond)))
		ctx, cancel := context.WithCancel(t.Context())
		matches(t, do(ctx, c, func() error { cancel(); return errUnfinished }), errUnfinished)
		wantFree(t, s)
	})
}

func TestReleaseTimeoutOutlastsTheCaller(t *testing.T) {
	eachRelative(t, func(t *testing.T, do relative) {
		s, c := setup(t)
		s.on("release", always(hung))
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		matches(t, do(ctx, c, func() error { cancel(); return errUnfinished }, locker.WithReleaseTimeout(6*time.Second)), errUnfinished)
		if took := time.Since(began); took < 5*time.Second || took > 6*time.Second {
			t.Errorf("it took %v, want the release timeout", took)
		}
	})
}

func TestUnconfirmedReleaseInTheBackgroundIsLogged(t *testing.T) {
	eachRelative(t, func(t *testing.T, do relative) {
		var log strings.Builder
		s, c := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		s.on("release", always(hung))
		ctx, cancel := context.WithCancel(t.Context())
		began := time.Now()
		matches(t, do(ctx, c, func() error { cancel(); return errUnfinished }), errUnfinished)
		wantTook(t, began, time.Second)
		matches(t, c.Close(), nil)
		if !strings.Contains(log.String(), "release not confirmed") {
			t.Errorf("got the log %q", &log)
		}
	})
}

func TestFailedDoAllDoesNotOutlastTheCaller(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		acquire(t, s.rival())
		s.on("release", always(hung))
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		began := time.Now()
		matches(t, relatives["DoAll"](ctx, c, nil), locker.ErrHeld)
		wantTook(t, began, 3*time.Second)
	})
}

func TestObserverPanicDuringReleaseReachesTheCaller(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t, locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventRelease {
				panic(errUnfinished)
			}
		}))
		defer func() {
			err, _ := recover().(error)
			matches(t, err, errUnfinished)
		}()
		_ = relatives["Do"](t.Context(), c, func() error { return nil })
	})
}

func TestObserverPanicWithoutACallerIsLogged(t *testing.T) {
	for kind, cause := range map[locker.EventKind]func(*testing.T, *spy, *locker.Client){
		locker.EventRelease: func(t *testing.T, s *spy, c *locker.Client) {
			s.on("release", always(travels(1300*time.Millisecond, 0)))
			ctx, cancel := context.WithCancel(t.Context())
			matches(t, relatives["Do"](ctx, c, func() error { cancel(); return nil }), nil)
		},
		locker.EventRenew: func(t *testing.T, s *spy, c *locker.Client) {
			lock := acquire(t, c)
			s.at(2 * ttl)
			matches(t, lock.Release(t.Context()), nil)
		},
		locker.EventLoss: func(t *testing.T, s *spy, c *locker.Client) {
			acquire(t, c, locker.WithoutHeartbeat())
			s.at(2 * ttl)
		},
	} {
		t.Run(kind.String(), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				var log strings.Builder
				s, c := setup(t, locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), locker.WithObserver(panicOn(kind)))
				cause(t, s, c)
				matches(t, c.Close(), nil)
				wantFree(t, s)
				if !strings.Contains(log.String(), "panic=unfinished") || !strings.Contains(log.String(), "release_own_test.go") {
					t.Errorf("want the panic and its stack in the log: %s", &log)
				}
			})
		})
	}
}

func TestObserverPanicIsLoggedWithoutALogger(t *testing.T) {
	var log strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithObserver(panicOn(locker.EventLoss)))
		acquire(t, c, locker.WithoutHeartbeat())
		s.at(2 * ttl)
	})
	if !strings.Contains(log.String(), "panic=unfinished") {
		t.Errorf("want the panic in the default log: %s", &log)
	}
}

func panicOn(kind locker.EventKind) locker.Observer {
	return func(_ context.Context, e locker.Event) {
		if e.Kind == kind {
			panic(errUnfinished)
		}
	}
}

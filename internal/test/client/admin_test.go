package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

func TestWatchFollowsTheHolder(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const ms = time.Millisecond
		s := newSpy(t)
		c := newClient(t, inspectable{s})
		time.AfterFunc(500*ms, func() { releaseAfter(t, acquire(t, s.rival(), locker.WithHolder("a")), 3*time.Second) })
		time.AfterFunc(600*ms, func() { acquire(t, s.rival(), locker.WithHolder("b")) })
		time.AfterFunc(5500*ms, func() { s.on("inspect", first(hung)) })
		time.AfterFunc(14500*ms, func() { _ = c.Close() })
		var got []string
		for h, err := range c.Watch(t.Context(), "k", 0) {
			switch {
			case errors.Is(err, locker.ErrUnavailable):
				h.Holder = "outage"
			case errors.Is(err, locker.ErrClosed):
				h.Holder = "closed"
			}
			got = append(got, fmt.Sprint(s.now(), " ", h.Holder))
		}
		equal(t, "results", got, []string{"0s ", "1s a", "4s b", "11s outage", "12s b", "14.5s closed"})
	})
}

// anyReader describes another of two readers each time, as a backend may after each renewal.
type anyReader struct{ *spy }

func (r anyReader) Inspect(_ context.Context, key string) (locker.Holding, error) {
	return locker.Holding{Key: key, Token: 1 + uint64(r.now()/time.Second)%2, Readers: 2}, nil
}

func TestWatchIgnoresWhichReaderIsDescribed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		results := 0
		for _, err := range newClient(t, anyReader{newSpy(t)}).Watch(ctx, "k", 0) {
			if err == nil {
				results++
			}
		}
		equal(t, "results", results, 1)
	})
}

func TestOptionalInterfacesAreUnsupported(t *testing.T) {
	_, c := setup(t)
	_, err := c.InspectPermits(t.Context(), "k", 2)
	errs := []error{err, c.Break(t.Context(), "k", 1)}
	for _, err := range c.List(t.Context()) {
		errs = append(errs, err)
	}
	for _, err := range c.Watch(t.Context(), "k", 0) {
		errs = append(errs, err)
	}
	equal(t, "errors", len(errs), 4)
	for _, err := range errs {
		matches(t, err, errors.ErrUnsupported)
	}
}

// unnotified is a backend that does not report losses, as one that polls.
type unnotified struct{ *membackend.Backend }

func (b unnotified) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	req.Lost = nil
	return b.Backend.Acquire(ctx, req)
}

func TestOwnBreakEndsTheLockAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newClient(t, unnotified{membackend.New()})
		l := acquire(t, c)
		matches(t, c.Break(t.Context(), "k", l.Token()+1), locker.ErrLost)
		matches(t, l.Err(), nil)
		matches(t, c.Break(t.Context(), "k", l.Token()), nil)
		isLost(t, l.Err(), l, locker.ReasonTaken)
		acquire(t, c, locker.WithNoWait())
	})
}

func TestUnrenewedHolderDoesNotAnswerForTheServer(t *testing.T) {
	type options = []locker.Option
	for name, tc := range map[string]struct{ first, next options }{
		"try":           {next: options{locker.WithNoWait()}},
		"wait":          {next: options{locker.WithWait(time.Second)}},
		"reader first":  {first: options{locker.WithShared()}, next: options{locker.WithNoWait()}},
		"reader next":   {next: options{locker.WithShared(), locker.WithNoWait()}},
		"try a permit":  {next: options{locker.WithPermits(2), locker.WithNoWait()}},
		"await permits": {next: options{locker.WithPermits(2), locker.WithWait(time.Second)}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := membackend.NewStore()
				c, operator := newClient(t, unnotified{store.Locker()}), newClient(t, store.Locker())
				if _, err := c.Acquire(t.Context(), "k#slot1"); err != nil {
					t.Fatal(err)
				}
				l := acquire(t, c, append(tc.first, locker.WithoutHeartbeat())...)
				_, err := c.Acquire(t.Context(), "k", tc.next...)
				matches(t, err, locker.ErrHeld)
				matches(t, l.Err(), nil)

				matches(t, operator.Break(t.Context(), "k", l.Token()), nil)
				acquire(t, c, tc.next...)
				isLost(t, l.Err(), l, locker.ReasonTaken)
			})
		})
	}
}

// uncounted is a backend that does not know its waiters.
type uncounted struct{ *membackend.Backend }

func (b uncounted) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	h, err := b.Backend.Inspect(ctx, key)
	h.Waiters = -1
	return h, err
}

func TestInspectCountsLocalWaiters(t *testing.T) {
	type call = func(context.Context, *locker.Client) error
	permits := locker.WithPermits(2)
	for name, wait := range map[string]call{
		"plain":   func(ctx context.Context, c *locker.Client) error { return c.Do(ctx, "k", noWork) },
		"readers": func(ctx context.Context, c *locker.Client) error { return c.Do(ctx, "k", noWork, locker.WithShared()) },
		"leaders": func(ctx context.Context, c *locker.Client) error { return c.Lead(ctx, "k", noWork) },
		"permits": func(ctx context.Context, c *locker.Client) error { return c.Do(ctx, "k", noWork, permits) },
	} {
		for _, remote := range []bool{false, true} {
			for _, counts := range []bool{true, false} {
				bubble(t, func(t *testing.T) {
					store := membackend.NewStore()
					c := newClient(t, store.Locker())
					if !counts {
						c = newClient(t, uncounted{store.Locker()})
					}
					holder := c
					if remote {
						holder = newClient(t, store.Locker())
					}
					acquire(t, holder, permits)
					acquire(t, holder, permits)
					ctx, cancel := context.WithCancel(t.Context())
					var callers sync.WaitGroup
					for range 3 {
						callers.Go(func() { matches(t, wait(ctx, c), context.Canceled) })
					}
					time.Sleep(time.Second)
					synctest.Wait()
					h, err := c.Inspect(t.Context(), "k")
					matches(t, err, nil)
					equal(t, fmt.Sprintf("%s (remote holder %t, counted %t): waiters", name, remote, counts), h.Waiters, 3)
					cancel()
					callers.Wait()
				})
			}
		}
	}
}

func TestInvalidKeysDoNotReachTheBackend(t *testing.T) {
	s := newSpy(t)
	c := newClient(t, inspectable{s})
	for _, key := range []string{"", "a\x00", "\xff", strings.Repeat("k", locker.MaxKeyLength+1)} {
		h, err := c.Inspect(t.Context(), key)
		matches(t, err, nil)
		equal(t, "holding", h, locker.Holding{Key: key})
		err = newClient(t, s.next).Break(t.Context(), key, 1)
		if !errors.Is(err, locker.ErrLost) || !strings.Contains(err.Error(), "the key ") {
			t.Errorf("Break(%.10q) = %v, want ErrLost with the cause", key, err)
		}
	}
	equal(t, "inspections", len(s.seen("inspect")), 0)
}

package client_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

type lockMap = map[string]*locker.Lock

func mustNotRun(t *testing.T) func(context.Context, lockMap) error {
	return func(context.Context, lockMap) error {
		t.Error("the work ran")
		return nil
	}
}

func TestDoAllInOppositeOrders(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		s.on("acquire", always(travels(time.Millisecond, time.Millisecond)))
		var callers sync.WaitGroup
		for _, keys := range [][]string{{"a", "b", "a"}, {"b", "a"}} {
			c := newClient(t, s, locker.WithWait(time.Minute))
			callers.Go(func() {
				matches(t, c.DoAll(t.Context(), keys, func(ctx context.Context, locks lockMap) error {
					equal(t, "locks", len(locks), 2)
					for _, held := range s.store.Holdings() {
						equal(t, "token of "+held.Key, locks[held.Key].Token(), held.Token)
					}
					return sleep(ctx, time.Second)
				}), nil)
			})
		}
		callers.Wait()
	})
}

func TestDoAllTakesAllOrNone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithMinHold(time.Hour))
		acquire(t, s.rival())
		s.on("acquire", first(travels(time.Second, 0)))
		matches(t, c.DoAll(t.Context(), []string{"a", "k"}, mustNotRun(t), locker.WithWait(2*time.Second)), locker.ErrHeld)
		equal(t, "total wait", s.now(), 2*time.Second)
		equal(t, "locks left", len(s.store.Holdings()), 1)
	})
}

func TestDoAllStartsOverAfterAnEarlyLoss(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		releaseAfter(t, acquire(t, s.rival()), 2*time.Second)
		time.AfterFunc(time.Second, func() { s.store.Expire("a") })
		matches(t, c.DoAll(t.Context(), []string{"a", "k"}, func(ctx context.Context, locks lockMap) error {
			equal(t, "token of the second grant", locks["a"].Token(), 3)
			return ctx.Err()
		}), nil)
	})
}

func TestDoAllCompensatesOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		var undo undone
		var token uint64
		err := c.DoAll(t.Context(), []string{"a", "b", "c"}, func(ctx context.Context, locks lockMap) error {
			token = locks["b"].Token()
			s.store.Expire("b")
			matches(t, ctx.Err(), context.Canceled)
			s.store.Expire("a")
			s.at(2 * ttl)
			matches(t, locks["c"].Err(), nil)
			return nil
		}, undo.option())
		matches(t, err, locker.ErrLost)
		equal(t, "compensations", undo.lost, []*locker.LostError{{Key: "b", Token: token, Reason: locker.ReasonTaken}})
		equal(t, "locks left", len(s.store.Holdings()), 0)
	})
}

func TestDoAllRefusesBadKeys(t *testing.T) {
	s, c := setup(t)
	var many []string
	for i := range locker.MaxKeys + 1 {
		many = append(many, strconv.Itoa(i))
	}
	for _, keys := range [][]string{nil, many, {"a", "z\x00"}} {
		if c.DoAll(t.Context(), keys, mustNotRun(t)) == nil {
			t.Errorf("DoAll accepted %q", keys)
		}
	}
	equal(t, "requests", len(s.seen("acquire")), 0)
}

func TestDoAllTakesFreeKeysInTwoRounds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		s, c := setup(t, events.option())
		s.on("acquire", always(travels(time.Millisecond, 0)))
		matches(t, c.DoAll(t.Context(), strings.Split("abcdefghij", ""), func(_ context.Context, locks lockMap) error {
			equal(t, "locks", len(locks), 10)
			equal(t, "time", s.now(), 2*time.Millisecond)
			return nil
		}), nil)
		equal(t, "events", len(events.list()), 20)
	})
}

func TestDoAllWaitsOnlyWithEarlierKeys(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		s, c := setup(t, events.option())
		busy := acquire(t, s.rival())
		done := background(func() error {
			return c.DoAll(t.Context(), []string{"a", "b", "k", "y", "z"}, func(context.Context, lockMap) error { return nil })
		})
		var held []string
		for _, h := range s.store.Holdings() {
			held = append(held, h.Key)
		}
		equal(t, "held during the wait", held, []string{"a", "b", "k"})
		matches(t, busy.Release(t.Context()), nil)
		matches(t, <-done, nil)
		equal(t, "events", len(events.list()), 10)
	})
}

// Each call is granted one of the two keys that they have in common.
func TestOneOfTwoOverlappingTriesRuns(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		delays := map[string]time.Duration{"a x": 1, "b x": 2, "b y": 1, "a y": 2}
		s.on("release", always(travels(time.Millisecond, 0)))
		s.on("acquire", func(int) fault {
			req := s.calls[len(s.calls)-1].req
			return travels(delays[req.Holder+" "+req.Key], 0)
		})
		try := func(name string) <-chan error {
			c := newClient(t, s, locker.WithNoWait(), locker.WithHolder(name))
			return background(func() error {
				return c.DoAll(t.Context(), []string{name, "x", "y"}, func(context.Context, lockMap) error { return nil })
			})
		}
		a, b := try("a"), try("b")
		matches(t, <-a, nil)
		matches(t, <-b, locker.ErrHeld)
	})
}

func TestDoAllHoldsCountFromTheWork(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		releaseAfter(t, acquire(t, s.rival()), time.Minute)
		err := c.DoAll(t.Context(), []string{"a", "k"}, func(ctx context.Context, locks lockMap) error {
			equal(t, "token of the first grant", locks["a"].Token(), 2)
			<-ctx.Done()
			return nil
		}, locker.WithMaxHold(2*time.Second))
		matches(t, err, locker.ErrLost)
		equal(t, "end of the maximum hold", s.now(), 62*time.Second)
	})
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		releaseAfter(t, acquire(t, s.rival()), time.Minute)
		matches(t, c.DoAll(t.Context(), []string{"a", "k"}, func(context.Context, lockMap) error { return nil },
			locker.WithMinHold(2*time.Second)), nil)
		matches(t, s.rival().Do(t.Context(), "a", noWork), nil)
		equal(t, "end of the minimum hold", s.now(), 62*time.Second)
	})
}

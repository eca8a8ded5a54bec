package locker_test

import (
	"context"
	"strconv"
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
		err := c.DoAll(t.Context(), []string{"a", "b", "c"}, func(ctx context.Context, locks lockMap) error {
			s.store.Expire("b")
			matches(t, ctx.Err(), context.Canceled)
			s.store.Expire("a")
			s.at(2 * ttl)
			matches(t, locks["c"].Err(), nil)
			return nil
		}, undo.option())
		matches(t, err, locker.ErrLost)
		equal(t, "compensations", undo.lost, []*locker.LostError{{Key: "b", Token: 2, Reason: locker.ReasonTaken}})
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

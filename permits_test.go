package locker_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

func TestPermitsLimitHolders(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var events recorder
		s, c := setup(t)
		clients := []*locker.Client{c, s.rival()}
		var holders [3]atomic.Int32
		var callers sync.WaitGroup
		for i := range 12 {
			callers.Go(func() {
				matches(t, clients[i%2].Do(t.Context(), "k", func(ctx context.Context, l *locker.Lock) error {
					equal(t, "holders of the slot", holders[l.Slot()].Add(1), 1)
					defer holders[l.Slot()].Add(-1)
					return sleep(ctx, time.Second)
				}, locker.WithPermits(3), events.option()), nil)
			})
		}
		callers.Wait()
		synctest.Wait()
		equal(t, "time with no slot idle", s.now(), 4*time.Second)
		equal(t, "acquire and release events", len(events.list()), 24)
		equal(t, "locks left", len(s.store.Holdings()), 0)
	})
}

func TestWaiterTakesFirstFreeSlot(t *testing.T) {
	for slot, key := range []string{"k", "k#slot1", "k#slot2"} {
		bubble(t, func(t *testing.T) {
			s, c := setup(t, locker.WithPermits(3))
			for range 3 {
				if l := acquire(t, s.rival(locker.WithPermits(3))); l.Slot() == slot {
					releaseAfter(t, l, 2*time.Second)
				}
			}
			for _, limit := range []locker.Option{locker.WithNoWait(), locker.WithWait(time.Second)} {
				_, err := c.Acquire(t.Context(), "k", limit)
				matches(t, err, locker.ErrHeld)
			}
			equal(t, "key", acquire(t, c).Key(), key)
			equal(t, "acquired at", s.now(), 2*time.Second)
			equal(t, "slot with a larger n", acquire(t, c, locker.WithPermits(4)).Slot(), 3)
		})
	}
}

func TestSlotSuffixCountsInKeyLength(t *testing.T) {
	_, c := setup(t)
	_, err := c.Acquire(t.Context(), strings.Repeat("k", locker.MaxKeyLength), locker.WithPermits(2))
	if err == nil || !strings.Contains(err.Error(), "slot suffix") {
		t.Errorf("got %v, want an error about the slot suffix", err)
	}
}

func TestQueuedPermitWaiterReportsHeld(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithPermits(2))
		for range 2 {
			acquire(t, s.rival(locker.WithPermits(2)))
		}
		ahead := background(func() error { return c.Do(t.Context(), "k", noWork, locker.WithWait(time.Minute)) })
		matches(t, c.Do(t.Context(), "k", noWork, locker.WithWait(time.Second)), locker.ErrHeld)
		matches(t, <-ahead, locker.ErrHeld)
	})
}

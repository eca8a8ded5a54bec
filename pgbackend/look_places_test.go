package pgbackend

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/pgbackend/internal/pool"
)

// With thousands of waiters, a connection dies while most looks are queued for a place.
func TestLookThatQueuedForAPlaceAwaitsTheLatest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &Backend{looks: newLookPlaces()} // it has no room for locks, so a look ends where it would send
		ctx := t.Context()
		for range maxLooks {
			b.looks.untimed <- struct{}{}
		}
		result := make(chan error)
		go func() { result <- b.look(ctx, ctx, &request{}) }()
		synctest.Wait()

		b.latestLook = make(chan struct{})
		began := time.Now()
		<-b.looks.untimed
		err := <-result
		if took := time.Since(began); !errors.Is(err, locker.ErrHeld) || took != pool.StallTimeout {
			t.Errorf("got %v after %v, want ErrHeld after %v", err, took, pool.StallTimeout)
		}
	})
}

// The unanswered look may be on the only dead connection. Without a look of its own, the request would not find out.
func TestRequestWithoutRoomToLookKeepsItsCause(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &Backend{looks: newLookPlaces(), latestLook: make(chan struct{})}
		r := &request{err: locker.ErrHeld}
		if err := b.look(t.Context(), t.Context(), r); !errors.Is(err, locker.ErrHeld) || !errors.Is(r.err, locker.ErrHeld) {
			t.Errorf("got %v with the cause %v, want ErrHeld for both", err, r.err)
		}
	})
}

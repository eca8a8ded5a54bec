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

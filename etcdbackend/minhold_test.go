package etcdbackend_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// etcd cannot lengthen a lease, so the hold needs a new one.
func TestMinHoldOutlivesTheProcess(t *testing.T) {
	t.Parallel()
	f := shared(t)
	client, err := locker.Open(t.Context(), f.url(), locker.WithTTL(10*time.Second))
	servertest.Must(t, err)
	idle := func(context.Context, *locker.Lock) error { return nil }
	servertest.Must(t, client.Do(t.Context(), "k", idle, locker.WithMinHold(time.Hour)))
	servertest.Must(t, client.Close())

	if granted := f.grantedTTL(f.lastEntry("k").Lease); granted < 59*time.Minute {
		t.Errorf("the lease lasts %v, want the rest of the hour", granted)
	}
	rival, err := locker.New(f.open())
	servertest.Must(t, err)
	defer rival.Close()
	if err := rival.Do(t.Context(), "k", idle, locker.WithNoWait()); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrHeld", err)
	}
}

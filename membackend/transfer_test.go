package membackend_test

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

func TestRepeatedTransferDoesNotShortenTheLease(t *testing.T) {
	b := membackend.NewStore().Locker()
	from, to := servertest.Acquire(t, b, request("from")), request("to")
	for _, to.TTL = range []time.Duration{time.Hour, time.Minute} {
		if lease, err := b.Transfer(t.Context(), from, to); err != nil || lease.TTL != to.TTL {
			t.Fatalf("Transfer for %v returned %+v, %v", to.TTL, lease, err)
		}
	}
	if held, err := b.Inspect(t.Context(), to.Key); err != nil || held.Remaining <= time.Minute {
		t.Errorf("got %+v, %v; want the rest of an hour", held, err)
	}
}

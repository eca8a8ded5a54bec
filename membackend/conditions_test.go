package membackend

import (
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

func TestRenewalDoesNotRelyOnTheExpiryTimer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := NewStore().Locker()
		lease := servertest.Acquire(t, b, locker.Request{Key: "k", ID: "holder", TTL: time.Minute})
		lease.State.(*grant).expiry.Stop() // as if it ran late
		time.Sleep(lease.TTL)
		if _, err := b.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
			t.Errorf("Extend of an expired lease returned %v, want ErrLost", err)
		}
	})
}

func TestWithdrawalKeepsOtherWaiters(t *testing.T) {
	s := NewStore()
	for _, id := range []string{"holder", "leaves", "stays"} {
		_, _, err := s.enter(locker.Request{Key: "k", ID: id, TTL: time.Hour})
		servertest.Must(t, err)
	}
	for _, id := range []string{"leaves", "holder"} {
		servertest.Must(t, s.release(locker.Lease{Key: "k", ID: id}))
	}
	if held := s.Holdings(); len(held) != 1 || held[0].ID != "stays" {
		t.Errorf("the holders are %+v, want the waiter that has stayed", held)
	}
}

func TestReleaseAdmitsOneWriter(t *testing.T) {
	s := NewStore()
	for _, id := range []string{"holder", "first", "second"} {
		_, _, err := s.enter(locker.Request{Key: "k", ID: id, TTL: time.Hour})
		servertest.Must(t, err)
	}
	servertest.Must(t, s.release(locker.Lease{Key: "k", ID: "holder"}))
	if n := len(s.keys["k"].holders); n != 1 {
		t.Errorf("%d writers hold the key", n)
	}
}

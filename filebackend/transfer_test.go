//go:build linux || darwin

package filebackend_test

import (
	"testing"
	"time"
)

func TestRequestIsNotGrantedAgainAfterAnotherProcessTookOver(t *testing.T) {
	dir := lockFolder(t)
	sender, receiver := open(t, dir), open(t, dir)
	req := request("job")
	lease, err := receiver.Transfer(t.Context(), acquire(t, sender, req), request("job"))
	if err != nil {
		t.Fatal(err)
	}
	if err := receiver.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	if again, err := sender.Acquire(t.Context(), req); err == nil {
		t.Errorf("a late copy of the request got token %d", again.Token)
	}
}

func TestRepeatedTransferDoesNotShortenTheLease(t *testing.T) {
	b := open(t, lockFolder(t))
	from, to := acquire(t, b, request("job")), request("job")
	for _, to.TTL = range []time.Duration{time.Hour, time.Minute} {
		if lease, err := b.Transfer(t.Context(), from, to); err != nil || lease.TTL != to.TTL {
			t.Fatalf("Transfer for %v returned %+v, %v", to.TTL, lease, err)
		}
	}
	if held, err := b.Inspect(t.Context(), to.Key); err != nil || held.Remaining <= time.Minute {
		t.Errorf("got %+v, %v; want the rest of an hour", held, err)
	}
}

package etcdbackend_test

import (
	"slices"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

// TestBreakOfAFirstLock: the holder is told at once also if his Locker has only just begun to listen. A watch that begins at a
// revision which the server has passed is served every 100 ms. What else the machine does shows in the calls, too. It is
// not parallel to other tests.
func TestBreakOfAFirstLock(t *testing.T) {
	servertest.Long(t)
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	operator := open(t, server.URL)
	var told, calls []time.Duration
	for range 20 {
		b := open(t, server.URL)
		works(t, operator) // the server goes on
		lost := make(chan locker.Reason, 1)
		req := try("k")
		req.Lost = func(r locker.Reason) { lost <- r }
		lease, err := b.Acquire(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		if err := operator.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); err != nil {
			t.Fatal(err)
		}
		calls = append(calls, time.Since(began))
		select {
		case <-lost:
		case <-time.After(10 * time.Second):
			t.Fatal("the holder was not told")
		}
		told = append(told, time.Since(began))
	}
	slices.Sort(told)
	slices.Sort(calls)
	if median, call := told[len(told)/2], calls[len(calls)/2]; median > 15*time.Millisecond+10*call {
		t.Errorf("half of the holders were told after %v or more, and half of the calls took less than %v: %v", median, call, told)
	} else {
		t.Logf("half of the holders were told within %v", median)
	}
}

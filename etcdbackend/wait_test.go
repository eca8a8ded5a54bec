package etcdbackend_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
)

// TestHandoverOnABusyServer: writes to other keys must not slow a waiter down. A watch that begins at a revision which the
// server has passed is served every 100 ms, so half of the handovers took longer than 50 ms. What else the machine does
// shows in the writes, too. It is not parallel to other tests.
func TestHandoverOnABusyServer(t *testing.T) {
	servertest.Long(t)
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	noise := direct(t, server.URL)
	ctx, cancel := context.WithCancel(t.Context())
	var writes []time.Duration
	var noisy sync.WaitGroup
	noisy.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			_, _ = noise.Put(ctx, "noise", "")
			writes = append(writes, time.Since(began))
		}
	})
	defer noisy.Wait()
	defer cancel()

	holder, next := open(t, server.URL), open(t, server.URL)
	lease, err := holder.Acquire(t.Context(), request("busy"))
	if err != nil {
		t.Fatal(err)
	}
	var took []time.Duration
	for range 20 {
		type grant struct {
			lease locker.Lease
			err   error
			at    time.Time
		}
		granted := make(chan grant, 1)
		waiting, err := holder.Inspect(t.Context(), "busy")
		if err != nil || waiting.Waiters != 0 {
			t.Fatalf("%d wait already: %v", waiting.Waiters, err)
		}
		go func() {
			lease, err := next.Acquire(t.Context(), request("busy"))
			granted <- grant{lease, err, time.Now()}
		}()
		for waiting.Waiters == 0 {
			if waiting, err = holder.Inspect(t.Context(), "busy"); err != nil {
				t.Fatal(err)
			}
		}
		released := time.Now()
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
		g := <-granted
		if g.err != nil {
			t.Fatal(g.err)
		}
		took = append(took, g.at.Sub(released))
		holder, next, lease = next, holder, g.lease
	}
	cancel()
	noisy.Wait()
	slices.Sort(took)
	slices.Sort(writes)
	write := writes[len(writes)/2]
	if median := took[len(took)/2]; median > 25*time.Millisecond+10*write {
		t.Errorf("half of the handovers took longer than %v, and half of the writes less than %v: %v", median, write, took)
	} else {
		t.Logf("half of the handovers took up to %v", median)
	}
}

// TestWaiterOnASlowLink: that an answer takes long does not mean that the waiter's lease has ended.
func TestWaiterOnASlowLink(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	holder := open(t, server.URL)
	lease, err := holder.Acquire(t.Context(), request("slow"))
	if err != nil {
		t.Fatal(err)
	}
	net := conformance.NewNetwork()
	t.Cleanup(func() { _ = net.Close() })
	waiter := openConfig(t, server.URL, locker.Config{Dial: net.DialContext})
	net.Delay(450*time.Millisecond, 450*time.Millisecond)
	granted := make(chan error, 1)
	go func() {
		req := request("slow")
		req.TTL = 2 * time.Second
		_, err := waiter.Acquire(t.Context(), req)
		granted <- err
	}()
	select {
	case err := <-granted:
		t.Fatalf("the wait ended while the lock is held: %v", err)
	case <-time.After(5 * time.Second):
	}
	if err := holder.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	if err := <-granted; err != nil {
		t.Error(err)
	}
	net.Heal()
}

// TestWaiterIsToldOfItsLease: the server lease of a waiter ends right after it has begun to wait, and its TTL is long.
func TestWaiterIsToldOfItsLease(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	admin := direct(t, server.URL)
	holder, waiter := open(t, server.URL), open(t, server.URL)
	if _, err := holder.Acquire(t.Context(), request("k")); err != nil {
		t.Fatal(err)
	}
	leases := func() map[clientv3.LeaseID]bool {
		all, err := admin.Leases(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ids := make(map[clientv3.LeaseID]bool)
		for _, l := range all.Leases {
			ids[l.ID] = true
		}
		return ids
	}
	before := leases()
	req := request("k")
	req.TTL = time.Hour
	answer := waits(t, waiter, req)
	for id := range leases() {
		if !before[id] {
			if _, err := admin.Revoke(t.Context(), id); err != nil {
				t.Fatal(err)
			}
		}
	}
	select {
	case err := <-answer:
		tells(t, err, "has ended this request's place in the queue")
	case <-time.After(5 * time.Second):
		t.Fatal("a waiter without a lease is not told")
	}
}

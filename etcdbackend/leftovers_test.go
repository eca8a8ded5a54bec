package etcdbackend_test

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"
	"weak"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/servertest"
)

// nothingLeft looks for leases on a server whose Lockers are closed, and for keys of locks: all that this package writes.
func nothingLeft(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	leases, err := admin.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range leases.Leases {
		of, err := admin.TimeToLive(t.Context(), l.ID, clientv3.WithAttachedKeys())
		if err != nil {
			t.Fatal(err)
		}
		t.Errorf("left behind: a lease with a TTL of %d s and the keys %q", of.GrantedTTL, of.Keys)
	}
	keys, err := admin.Get(t.Context(), "locker/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil || len(keys.Kvs) > 0 {
		t.Errorf("left behind: %v, %v", keys, err)
	}
}

func closeAll(t *testing.T, backends ...*etcdbackend.Backend) {
	t.Helper()
	for _, b := range backends {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	}
}

// TestShortCtxs: requests whose ctx ends at any moment leave neither key nor lease, also if the program ends at once.
func TestShortCtxs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	client, err := locker.Open(t.Context(), server.URL, locker.WithTTL(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	for n := range 8 {
		all.Go(func() {
			for i := range 250 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i%60+1)*100*time.Microsecond)
				if lock, err := client.Acquire(ctx, fmt.Sprint(n%4)); err == nil {
					_ = lock.Release(ctx)
				}
				cancel()
			}
		})
	}
	all.Wait()
	if err := client.Close(); err != nil {
		t.Error(err)
	}
	nothingLeft(t, direct(t, server.URL))
}

// TestCloseAfterBreak: what a Release leaves to the background is done although Close comes at once.
func TestCloseAfterBreak(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	operator := open(t, server.URL)
	for range 10 {
		client, err := locker.Open(t.Context(), server.URL, locker.WithTTL(time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		lock, err := client.Acquire(t.Context(), "k")
		if err == nil {
			err = operator.Break(t.Context(), locker.Holding{Key: "k", Token: lock.Token()})
		}
		if err != nil {
			t.Fatal(err)
		}
		_ = lock.Release(t.Context())
		if err := client.Close(); err != nil {
			t.Error(err)
		}
	}
	closeAll(t, operator)
	nothingLeft(t, direct(t, server.URL))
}

// TestOldIdleLeases: a lease that no lock has used for long is revoked, and does not wait for the end of its TTL.
func TestOldIdleLeases(t *testing.T) {
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	b := open(t, server.URL)
	works(t, b)
	b.SetClock(later(5 * time.Second)) // of 10
	works(t, b)
	closeAll(t, b)
	nothingLeft(t, direct(t, server.URL))
}

// TestHeldLockForgetsItsCall: a lock that is held for long does not keep the ctx of its Acquire in memory, and all that is in it.
func TestHeldLockForgetsItsCall(t *testing.T) {
	t.Parallel()
	b := open(t, servertest.Etcd(t, servertest.EtcdOptions{Private: true}).URL)
	type key struct{}
	value := new([1024]byte)
	kept := weak.Make(value)
	lease, err := b.Acquire(context.WithValue(t.Context(), key{}, value), try("k"))
	if err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(10 * time.Second); kept.Value() != nil; runtime.GC() { // gRPC may need a moment
		if time.Now().After(end) {
			t.Fatal("the ctx of the Acquire is still there")
		}
	}
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
}

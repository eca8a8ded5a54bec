package etcdbackend_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestRenewedLockOutlivesFormerLeader(t *testing.T) {
	t.Parallel()
	for name, shared := range map[string]bool{"writer": false, "reader": true} {
		t.Run(name, func(t *testing.T) {
			e, req := newElectorate(t), try("k")
			req.Shared = shared
			held := acquire(t, e.b, req)
			before := e.lastEntry("k")
			e.elect()
			e.extend(held)
			eventually(t, "the lock leaves the former leader's lease", func() bool { return e.lastEntry("k").Lease != before.Lease })
			e.awaitEnd(before.Lease)
			e.resumeFormerLeader()

			e.extend(held)
			after := e.lastEntry("k")
			if after.CreateRevision != before.CreateRevision || string(after.Value) != string(before.Value) || after.Version != 2 {
				t.Errorf("the entry went from %v to %v, want one move that changes only its lease", before, after)
			}
			must(t, e.b.Release(t.Context(), held))
			e.wantClean(e.b)
		})
	}
}

func TestGrantAfterAnElectionOutlivesFormerLeader(t *testing.T) {
	t.Parallel()
	for name, obtain := range map[string]func(*electorate) locker.Lease{
		"waiter": func(e *electorate) locker.Lease {
			holder := e.open()
			held, granted := acquire(e.t, holder, try("k")), make(chan locker.Lease)
			go func() {
				lease, _ := e.b.Acquire(e.t.Context(), request("k"))
				granted <- lease
			}()
			eventually(e.t, "the request is queued", func() bool { return e.lastEntry("k").CreateRevision > int64(held.Token) })
			e.elect()
			must(e.t, holder.Release(e.t.Context(), held))
			return servertest.Receive(e.t, granted)
		},
		"idle-lease": func(e *electorate) locker.Lease {
			cycle(e.t, e.b, "other")
			e.elect()
			e.clock.suspend(time.Second) // so that the lease needs a keepalive
			return acquire(e.t, e.b, try("k"))
		},
		"receiver": func(e *electorate) locker.Lease {
			e.onGrant.Store(new(carrier(func(ctx context.Context, send sender) error {
				e.onGrant.Store(nil)
				err := send(ctx)
				e.elect()
				e.clock.suspend(10 * time.Second)
				return err
			})))
			received, err := e.b.Transfer(e.t.Context(), acquire(e.t, e.open(), try("k")), try("k"))
			must(e.t, err)
			return received
		},
	} {
		t.Run(name, func(t *testing.T) {
			e := newElectorate(t)
			e.onMove.Store(new(carrier(func(ctx context.Context, send sender) error {
				time.Sleep(50 * time.Millisecond) // a move in the background would be too late
				return send(ctx)
			})))
			held := obtain(e)
			e.resumeFormerLeader()
			if _, err := e.b.Extend(t.Context(), held); err != nil {
				t.Errorf("the former leader has revoked the lock: %v", err)
			}
		})
	}
}

func TestOnlyExposedLocksAreRelocated(t *testing.T) {
	t.Parallel()
	e := newElectorate(t)
	renewed := acquire(t, e.b, try("renewed"))
	acquire(t, e.b, try("unrenewed"))
	cycle(t, e.b, "idle")
	former := e.lastEntry("renewed").Lease
	e.extend(renewed)
	e.elect()
	before := e.grants.Load()

	e.extend(renewed)
	e.awaitEnd(former)
	e.extend(renewed)
	e.extend(acquire(t, e.b, try("later")))
	must(t, e.b.Close())
	if grants := e.grants.Load() - before; grants != 2 {
		t.Errorf("%d leases were granted, want one for the move and one for the later lock", grants)
	}
	for _, key := range []string{"unrenewed", "later"} {
		if entry := e.lastEntry(key); entry.Version != 1 {
			t.Errorf("the %s lock has moved", key)
		}
	}
}

// leaveMoveUnanswered returns a lock whose relocation gets no reply until the barrier opens.
func (e *electorate) leaveMoveUnanswered(held locker.Lease, applied bool) barrier {
	e.t.Helper()
	move := stopNext(&e.onMove, applied)
	e.elect()
	e.extend(held)
	servertest.Receive(e.t, move.reached)
	return move
}

func TestUnansweredRelocation(t *testing.T) {
	t.Parallel()
	for name, then := range map[string]func(*testing.T, *electorate, locker.Lease, barrier){
		"renewal": func(t *testing.T, e *electorate, held locker.Lease, _ barrier) {
			e.keepalives.Clear()
			e.extend(held)
			leases, err := e.admin.Leases(t.Context())
			must(t, err)
			for _, lease := range leases.Leases {
				if _, renewed := e.keepalives.Load(int64(lease.ID)); !renewed && e.grantedTTL(int64(lease.ID)) == held.TTL {
					t.Error("a lease that can have the entry was not renewed")
				}
			}
			must(t, e.b.Release(t.Context(), held))
		},
		"release": func(t *testing.T, e *electorate, held locker.Lease, _ barrier) {
			must(t, e.b.Release(t.Context(), held))
		},
		"withdrawal": func(t *testing.T, e *electorate, held locker.Lease, _ barrier) {
			withdraw(t, e.b, locker.Request{Key: held.Key, ID: held.ID})
		},
		"break": func(t *testing.T, e *electorate, held locker.Lease, _ barrier) {
			breaker := e.open()
			must(t, breaker.Break(t.Context(), locker.Holding{Key: held.Key, Token: held.Token}))
			must(t, breaker.Close())
			wantIs(t, e.b.Release(t.Context(), held), locker.ErrLost)
		},
		"transfer": func(t *testing.T, e *electorate, held locker.Lease, move barrier) {
			receiver := e.open()
			received, err := receiver.Transfer(t.Context(), held, try(held.Key))
			must(t, err)
			close(move.open)
			wantIs(t, errOf(e.b.Extend(t.Context(), held)), locker.ErrLost)
			wantIs(t, e.b.Release(t.Context(), held), locker.ErrLost)
			must(t, errOf(receiver.Extend(t.Context(), received)))
			must(t, receiver.Release(t.Context(), received))
			must(t, receiver.Close())
		},
	} {
		for _, applied := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/applied=", applied), func(t *testing.T) {
				e := newElectorate(t)
				held := acquire(t, e.b, try("k"))
				then(t, e, held, e.leaveMoveUnanswered(held, applied))
				if h, err := e.b.Inspect(t.Context(), "k"); err != nil || h.Token != 0 {
					t.Errorf("the key is still locked: %+v, %v", h, err)
				}
				e.wantClean(e.b)
			})
		}
	}
}

// If the repeat moved the entry back, a late copy of the relocation could take it to a revoked lease.
func TestRepeatedTransferEndsARelocation(t *testing.T) {
	t.Parallel()
	e := newElectorate(t)
	from, to := acquire(t, e.open(), try("k")), try("k")
	held, err := e.b.Transfer(t.Context(), from, to)
	must(t, err)
	former, applied := e.lastEntry("k").Lease, make(chan struct{})
	e.onMove.Store(new(carrier(func(ctx context.Context, send sender) error {
		e.onMove.Store(nil)
		defer close(applied)
		if err := send(ctx); err != nil {
			return err
		}
		return errNoReply
	})))
	e.elect()
	e.extend(held)
	servertest.Receive(t, applied)

	held, err = e.b.Transfer(t.Context(), from, to)
	must(t, err)
	if e.lastEntry("k").Lease == former {
		t.Error("the entry is back on its former lease")
	}
	e.extend(held)
}

func TestLateRelocationDoesNotUndoARevocation(t *testing.T) {
	t.Parallel()
	e := newElectorate(t)
	held := acquire(t, e.b, try("k"))
	arrived := make(chan error, 1)
	e.onMove.Store(new(carrier(func(ctx context.Context, send sender) error {
		from, to := revocationOf(held)
		err := errOf(e.open().Transfer(ctx, from, to))
		defer func() { arrived <- err }()
		return send(ctx)
	})))
	e.elect()
	e.extend(held)
	must(t, servertest.Receive(t, arrived))
	if _, err := e.b.Extend(t.Context(), held); err == nil {
		t.Error("the holder has regained its lock")
	}
}

// The holder may count on a renewal that began after the new lease was granted.
func TestRelocationDoesNotShortenALease(t *testing.T) {
	t.Parallel()
	start := func(t *testing.T) (e *electorate, held locker.Lease, grant, move barrier) {
		e = newElectorate(t)
		held = acquire(t, e.b, try("k"))
		grant, move = stopNext(&e.onGrant, afterServer), stopNext(&e.onMove, afterServer)
		e.elect()
		e.extend(held)
		servertest.Receive(t, grant.reached)
		return e, held, grant, move
	}
	t.Run("renewal-has-returned", func(t *testing.T) {
		e, held, grant, move := start(t)
		e.extend(held)
		close(grant.open)
		servertest.Receive(t, move.reached)
		if _, renewed := e.keepalives.Load(e.lastEntry("k").Lease); !renewed {
			t.Error("the lock has moved to a lease that ends before the holder's deadline")
		}
	})
	t.Run("renewal-is-in-flight", func(t *testing.T) {
		e, held, grant, move := start(t)
		read, granted := stopNext(&e.onRead, afterServer), time.Now()
		renewal := e.extendInBackground(held)
		servertest.Receive(t, read.reached)
		close(grant.open)
		servertest.Receive(t, move.reached)
		close(read.open)
		if result := servertest.Receive(t, renewal); result.Err != nil || result.Lease.Start.After(granted) {
			t.Errorf("the renewal counts from after the grant of the entry's lease: %+v", result)
		}
	})
}

func (e *electorate) extendInBackground(held locker.Lease) <-chan locker.ExtendResult {
	result := make(chan locker.ExtendResult, 1)
	go func() { result <- e.b.ExtendBatch(e.t.Context(), []locker.Lease{held})[0] }()
	return result
}

func TestRelocationFailsNoRenewal(t *testing.T) {
	t.Parallel()
	e := newElectorate(t)
	held := acquire(t, e.b, try("k"))
	former, grant := e.lastEntry("k").Lease, stopNext(&e.onGrant, beforeServer)
	e.elect()
	e.extend(held)
	servertest.Receive(t, grant.reached)
	read := stopNext(&e.onRead, beforeServer)
	renewal := e.extendInBackground(held)
	servertest.Receive(t, read.reached)
	close(grant.open)
	e.awaitEnd(former)
	close(read.open)
	must(t, servertest.Receive(t, renewal).Err)
}

func TestRelocationsWaitForSlowRenewals(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	e := newElectorate(t)
	slow, held := acquire(t, e.b, try("slow")), acquire(t, e.b, try("k"))
	former, read := e.lastEntry("k").Lease, stopNext(&e.onRead, afterServer)
	e.extendInBackground(slow)
	servertest.Receive(t, read.reached)
	time.Sleep(2 * time.Second)
	e.elect()
	before := e.grants.Load()
	e.extend(held)
	time.Sleep(2 * time.Second)
	if e.grants.Load() > before {
		t.Error("a relocation has begun beside a slow renewal")
	}
	close(read.open)
	e.awaitEnd(former)
}

func TestFullDatabaseDelaysRelocations(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const locks = 100
	e := newElectorate(t)
	held := acquireMany(t, e.b, locks)
	renewAll := func() {
		for _, result := range e.b.ExtendBatch(t.Context(), held) {
			must(t, result.Err)
		}
	}
	raise, disarm := servertest.EtcdAlarm(e.server)
	must(t, raise(t.Context()))
	e.elect()
	e.extend(held[0])
	before, began := e.grants.Load(), time.Now()
	for range 50 {
		renewAll()
	}
	if grants, most := int(e.grants.Load()-before), 32*(2+int(time.Since(began).Seconds())); grants > most {
		t.Errorf("a full database got %d grants, want at most %d", grants, most)
	}

	must(t, disarm(t.Context()))
	eventually(t, "the locks have moved", func() bool {
		renewAll()
		moved, err := e.admin.Get(t.Context(), e.prefix, clientv3.WithPrefix(), clientv3.WithMinModRev(int64(newestToken(held))+1))
		must(t, err)
		return len(moved.Kvs) == locks
	})
}

func newestToken(leases []locker.Lease) (newest uint64) {
	for _, lease := range leases {
		newest = max(newest, lease.Token)
	}
	return newest
}

func TestRelocationDropsALeaseThatArrivesLate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl = 3 * time.Second
	e := newElectorate(t)
	held := acquire(t, e.b, requestFor("k", ttl))
	grant := stopNext(&e.onGrant, afterServer)
	e.elect()
	e.extend(held)
	servertest.Receive(t, grant.reached)
	renewFor := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(ttl / 6) {
			e.extend(held)
		}
	}
	renewFor(ttl + time.Second)
	close(grant.open)
	renewFor(ttl / 2)
}

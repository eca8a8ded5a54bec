package sqlbackend_test

import (
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/sqlbackend"
)

func (d database) testUnansweredReleasesOfLostLocks(t *testing.T) {
	b := open(t, d.url+"&table=lost", locker.Config{})
	broken := func(key string) locker.Lease {
		lease := acquire(t, b, key)
		check(t, b.Break(t.Context(), locker.Holding{Key: key, Token: lease.Token}))
		return lease
	}
	leases := []locker.Lease{acquire(t, b, "held"), acquire(t, b, "deleted"), broken("broken")}
	d.exec(t, "DELETE FROM lost WHERE lock_key = 'deleted'")
	if d.dialect == sqlbackend.MySQL {
		leases = append(leases, broken("taken"))
		acquire(t, b, "taken")
		d.exec(t, "UPDATE lost SET written_us = written_us - 10000000 WHERE lock_key = 'taken'") // 10 s ago
	}
	b.LoseReleaseReply(func() {})
	calls := releaseInGroup(t, b, leases...)
	succeed(t, calls[0])
	for _, call := range calls[1:] {
		wantFailure(t, call, locker.ErrLost)
	}
}

// A false loss would make the caller compensate work that it has finished under the lock.
func (d database) testUnansweredReleaseWithSuccessor(t *testing.T) {
	b := open(t, d.url+"&table=retaken", locker.Config{})
	rival := open(t, d.url+"&table=retaken", locker.Config{})
	next := make(chan result, 1)
	b.LoseReleaseReply(func() { next <- <-startAcquire(t.Context(), rival, request("a")) })
	succeed(t, releaseInGroup(t, b, acquire(t, b, "a"), acquire(t, b, "b"))...)
	wantHeld(t, b, succeed(t, next)...)
}

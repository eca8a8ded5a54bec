package checks

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/locker/locker"
)

// hygieneChecks add to the search for leaked connections and goroutines that ends every check.
var hygieneChecks = []check{
	{
		name: "dropped-locker",
		clause: "Locks still held at Close are left to expire. With EarlyFreeDisconnect they are " +
			"freed immediately and reported lost with ReasonClosed.",
		run: droppedLocker,
	},
	{
		name:   "nothing-piles-up",
		clause: "Finished calls do not accumulate goroutines or connections.",
		long:   true,
		run:    nothingPilesUp,
	},
}

// nothingPilesUp makes many sequential calls with every kind of result. The Locker may keep
// resources for reuse, but their number must not grow with the calls.
func nothingPilesUp(t *trial) {
	const many, few = 200, 50
	l, net := t.open()
	holder, _ := t.open()
	held := t.acquire(holder, t.key("held"), ttl(t.long))
	free := t.key("free")
	calls := func() {
		ctx, cancel := t.timeout(t.slack / 20)
		defer cancel()
		req := t.request(held.Key, ttl(t.long))
		if _, err := l.Acquire(ctx, req); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf(t.journal.classify(held.Key), "waiting for a held key returned %v, want DeadlineExceeded",
				err)
		}
		if err := l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}); err != nil {
			t.Errorf(Liveness, "withdrawing the request: %v", err)
		}
		if _, err := l.Acquire(t.ctx, t.request(held.Key, noWait)); !errors.Is(err, locker.ErrHeld) {
			t.Errorf(t.journal.classify(held.Key), "Acquire of a held key returned %v, want ErrHeld", err)
		}
		t.release(l, t.acquire(l, free, ttl(t.long)))
	}
	calls()
	goroutines, open := goroutineCount(t.id), net.Stats().Open
	rounds := 0
	for end := held.Start.Add(min(t.long, t.watchdog()) * 2 / 3); rounds < many && t.hasTime(end); rounds++ {
		calls()
	}
	if !poll(20*t.slack, func() bool { return goroutineCount(t.id) < goroutines+few && net.Stats().Open < open+few }) {
		t.Errorf(Hygiene, "after %d calls there are %d goroutines and %d connections, up from %d and %d:\n%s",
			4*rounds, goroutineCount(t.id), net.Stats().Open, goroutines, open, goroutinesOf(t.id))
	}
	t.release(holder, held)
	if rounds < 2*few {
		t.Skipf("not exercised: there was time for only %d calls", 4*rounds)
	}
}

func droppedLocker(t *trial) {
	const keys = 10
	observer, _ := t.open()
	leases := make([]locker.Lease, keys)
	told := make(chan locker.Reason, 2*keys)
	l, _ := t.open()
	t.parallel(keys, func(i int) {
		leases[i] = t.acquire(l, t.key(strconv.Itoa(i)), func(req *locker.Request) {
			req.Lost = func(r locker.Reason) { told <- r }
		})
	})
	if err := l.Close(); err != nil {
		t.Errorf(Hygiene, "closing a Locker that holds locks: %v", err)
	}
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0 {
		t.parallel(keys, func(i int) { t.expires(observer, leases[i]) })
		return
	}
	closed := time.Now()
	t.parallel(keys, func(i int) {
		lease, _ := t.freeWithin(observer, leases[i].Key, closed, t.soon())
		t.release(observer, lease)
	})
	for range keys {
		if reason := receive(t, told, t.soon(), "Close calls Request.Lost for the locks that it frees"); reason != locker.ReasonClosed {
			t.Errorf(Liveness, "Close called Request.Lost with reason %q, want %q", reason, locker.ReasonClosed)
		}
	}
}

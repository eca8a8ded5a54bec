package checks

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// operatorChecks cover the optional interfaces for operators, and Request.Lost.
var operatorChecks = []check{
	{
		name: "inspect",
		clause: "Inspect reports a key's holder, grant time, remaining TTL and waiters. A free key " +
			"has no token. InspectTokens, if the backend has it, reports the same tokens.",
		run: inspects,
	},
	{
		name:   "list",
		clause: "List yields every key that is held, and ends after an error.",
		run:    lists,
	},
	{
		name: "break",
		clause: "Break revokes the lease with the given token, and its holder learns of the loss. For " +
			"any other token it returns ErrLost.",
		run: breaks,
	},
	{
		name: "lost-is-called-once",
		clause: "Request.Lost is called at most once, for its own lease, and never for a lease that was released or a request " +
			"that was not granted.",
		run: lostIsCalledOnce,
	},
}

// can returns an optional interface of l, or skips the check.
func can[T any](t *trial, l locker.Locker, name string) T {
	found, ok := locker.As[T](l)
	if !ok {
		t.Skipf("the backend does not implement locker.%s", name)
	}
	return found
}

// supported skips the check if err matches errors.ErrUnsupported, and otherwise returns err.
func (t *trial) supported(err error) error {
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skipf("not supported: %v", err)
	}
	return err
}

func inspects(t *trial) {
	l, _ := t.open()
	observer, net := t.open()
	inspector := can[locker.Inspector](t, observer, "Inspector")
	key := t.key("")
	inspect := func() locker.Holding {
		h, err := inspector.Inspect(t.ctx, key)
		if t.supported(err) != nil {
			t.Fatalf(Liveness, "inspect: %v", err)
		}
		return h
	}
	inBatch := t.batchInspection(l, observer, key)
	free := func(when string) {
		inBatch(when, 0)
		if h := inspect(); h.Key != key || h.Token != 0 || h.ID != "" || h.Holder != "" || h.Remaining != 0 || h.Waiters > 0 {
			t.Errorf(Hygiene, "%s, Inspect returned %+v for a key with no holder and no waiters", when, h)
		}
	}
	held := func(when string, lease locker.Lease, label string, waiters int) {
		asked := time.Now()
		h := inspect()
		if h.Key != key || h.ID != lease.ID && h.ID != "" || h.Token != lease.Token || h.Holder != t.told(label) || h.Waiters != waiters && h.Waiters != -1 {
			t.Errorf(Liveness, "%s, Inspect returned %+v, want the lease %+v and %d waiters",
				when, h, lease, waiters)
		}
		if !t.plausible(h.Remaining, lease, asked) {
			t.Errorf(Liveness, "%s, Holding.Remaining is %v for a TTL of %v that started %v ago (%s)",
				when, h.Remaining, lease.TTL, time.Since(lease.Start), t.declared())
		}
		if since := time.Since(h.Since); !h.Since.IsZero() && (since < -time.Minute || since > t.watchdog()+time.Minute) { // Since is by the server's clock
			t.Errorf(Hygiene, "%s, Inspect reported that the key was granted %v ago", when, since)
		}
		inBatch(when, lease.Token)
	}

	free("before the first grant")
	lease := t.acquire(l, key, ttl(t.long), labelled("first"))
	held("after a grant", lease, "first", 0)
	waiting := t.queueUp(observer, net, observer, key, 1)
	held("while another waits", lease, "first", 1)
	if extended, err := l.Extend(t.ctx, lease); err != nil {
		t.Errorf(Liveness, "extend: %v", err)
	} else {
		held("after an Extend", extended, "first", 1)
	}
	t.release(l, lease)
	second := receive(t, waiting, max(t.caps.Fallback+t.slack, t.freed()), "a waiter gets the key that was released").lease
	held("after a handoff", second, "", 0)
	t.release(observer, second)
	free("after a release")
	third := t.acquire(l, key, noExtend, labelled("third"))
	held("before the end of a lease", third, "third", 0)
	t.pass(time.Until(third.Start.Add(t.freed())))
	free("after the end of a lease")
}

func lists(t *trial) {
	many := t.many(60)
	l, _ := t.open()
	observer, _ := t.open()
	lister := can[locker.Lister](t, observer, "Lister")
	leases := make([]locker.Lease, many)
	label := func(i int) string { return fmt.Sprint("holder ", i) }
	t.parallel(many, func(i int) {
		leases[i] = t.acquire(l, t.key(fmt.Sprint(i)), ttl(t.long), labelled(label(i)))
		if i%2 == 1 {
			t.release(l, leases[i])
		}
	})
	seen := make(map[string]locker.Holding)
	for h, err := range lister.List(t.ctx) {
		if t.supported(err) != nil {
			t.Fatalf(Liveness, "list: %v", err)
		}
		seen[h.Key] = h
	}
	for i, lease := range leases {
		h, ok := seen[lease.Key]
		switch {
		case i%2 == 1 && ok:
			t.Errorf(Hygiene, "List returned the released key %q: %+v", lease.Key, h)
		case i%2 == 0 && (h.ID != lease.ID && h.ID != "" || h.Token != lease.Token || h.Holder != t.told(label(i))):
			t.Errorf(Hygiene, "List returned %+v, want the lease %+v with holder %q", h, lease, label(i))
		}
	}
	for _, err := range lister.List(t.ctx) {
		if err != nil {
			t.Errorf(Liveness, "list: %v", err)
		}
		break // must not leak a goroutine
	}
	ended, cancel := context.WithCancel(t.ctx)
	cancel()
	errs := 0
	for _, err := range lister.List(ended) {
		if errs > 0 {
			t.Errorf(Hygiene, "List continued after an error")
		}
		if err != nil {
			errs++
		}
	}
	if errs == 0 {
		t.Errorf(Hygiene, "List with a canceled context yielded no error")
	}
}

func breaks(t *trial) {
	client, _ := t.client()
	observer, net := t.open()
	breaker := can[locker.Breaker](t, observer, "Breaker")
	breaking := func(key string, token uint64) error {
		return t.supported(breaker.Break(t.ctx, locker.Holding{Key: key, Token: token}))
	}
	key := t.key("")
	for _, token := range []uint64{0, 1, maxToken} {
		if err := breaking(key, token); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene), "Break of a free key with token %d returned %v, want ErrLost",
				token, err)
		}
	}

	lock := t.hold(client, key)
	for _, wrong := range []uint64{0, lock.Token() - 1, lock.Token() + 1} {
		if err := breaking(key, wrong); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene),
				"Break with token %d while token %d holds the key returned %v, want ErrLost",
				wrong, lock.Token(), err)
		}
	}
	t.mustBeHeld(observer, key)
	granted := t.queueUp(observer, net, observer, key, 1)
	t.journal.revoke(key)
	if err := breaking(key, lock.Token()); err != nil {
		t.Fatalf(Liveness, "Break with the holder's token: %v", err)
	}
	broken := time.Now()
	told := broken.Add(t.soon()) // Break may first give the holder time to respond
	if !t.caps.ReportsLoss {
		told = told.Add(t.TTL / 3) // at the next renewal
	}
	if reason := t.endsUnrenewed(lock, broken, told); reason != locker.ReasonTaken && reason != locker.ReasonDisconnected {
		t.Errorf(Liveness, "the lock ended with reason %q after Break, want taken or disconnected", reason)
	}
	next := receive(t, granted, max(t.caps.Fallback+t.slack, t.freed()), "a waiter gets the key after Break").lease
	if next.Token <= lock.Token() {
		t.Errorf(Fencing, "token %d is not greater than the revoked token %d", next.Token, lock.Token())
	}
	if err := breaking(key, lock.Token()); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Hygiene), "a second Break returned %v, want ErrLost", err)
	}
	t.undisturbed(observer, next)

	// Repeat this without a Client, for a caller that has not noticed the loss.
	l, _ := t.open()
	lease := t.acquire(l, key, ttl(t.long))
	t.journal.revoke(key)
	if err := breaking(key, lease.Token); err != nil {
		t.Fatalf(Liveness, "Break with the holder's token: %v", err)
	}
	for _, r := range renewers(l) {
		if _, err := r.Extend(t.ctx, lease); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Exclusion), "%s after Break returned %v, want ErrLost", r.method, err)
		}
	}
	if err := l.Release(t.ctx, lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Hygiene), "Release after Break returned %v, want ErrLost", err)
	}
	t.mustBeFree(observer, key)
}

func lostIsCalledOnce(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	var calls [5]atomic.Int64
	counted := func(i int) func(*locker.Request) {
		return func(req *locker.Request) { req.Lost = func(locker.Reason) { calls[i].Add(1) } }
	}
	released := t.acquire(l, t.key("released"), ttl(t.long), counted(0))
	neighbour := t.acquire(l, t.key("neighbour"), ttl(t.long), counted(1))
	if _, err := l.Acquire(t.ctx, t.request(neighbour.Key, noWait, counted(2))); !errors.Is(err, locker.ErrHeld) {
		t.Errorf(t.journal.classify(neighbour.Key), "Acquire of a held key returned %v, want ErrHeld", err)
	}
	expired := t.acquire(l, t.key("expired"), counted(3))
	t.release(l, released)
	if t.Expire != nil {
		evicted := t.acquire(l, t.key("evicted"), ttl(t.long), counted(4))
		t.expire(evicted)
		if t.caps.ReportsLoss {
			t.eventually(t.soon(), "Request.Lost is called for a revoked lease", func() bool { return calls[4].Load() > 0 })
		}
		for range 2 {
			if _, err := l.Extend(t.ctx, evicted); !errors.Is(err, locker.ErrLost) {
				t.Errorf(ifSucceeded(err, Exclusion), "Extend of a revoked lease returned %v, want ErrLost",
					err)
			}
		}
		// The next lease on the key must not trigger the old callback.
		t.release(observer, t.acquire(observer, evicted.Key, ttl(t.long)))
	} else {
		t.lacks("Expire")
	}
	t.pass(time.Until(expired.Start.Add(t.freed())))
	t.undisturbed(l, neighbour)
	for i, what := range []string{"was released", "was held all the time, and then released", "was refused", "has expired", "was revoked"} {
		most := int64(0)
		if i > 2 {
			most = 1
		}
		if n := calls[i].Load(); n > most {
			t.Errorf(Hygiene, "Lost was called %d times for a request that %s, want at most %d", n, what, most)
		}
	}
}

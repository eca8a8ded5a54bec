package checks

import (
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// A backend that keeps its state by key, and not by request, is safe as long as a lease's successor is on
// another Locker. The steps in this file put both on the same one.

// staleCall is a call for a lease that has ended.
type staleCall struct {
	name       string
	forWriters bool // it does not apply to a reader's lease
	byToken    bool // it names the lease by its token alone
	// call returns the lease that it has got, or the zero Lease. Other steps verify the errors.
	call func(stale locker.Lease) locker.Lease
}

// staleCalls returns every call with which l can name a lease.
func (t *trial) staleCalls(l locker.Locker) []staleCall {
	ifGranted := func(lease locker.Lease, err error) locker.Lease {
		if err != nil {
			return locker.Lease{}
		}
		return lease
	}
	withdraw := func(stale locker.Lease) { _ = l.Release(t.ctx, locker.Lease{Key: stale.Key, ID: stale.ID}) }
	repeatAcquire := func(stale locker.Lease) locker.Lease {
		lease, err := l.Acquire(t.ctx, locker.Request{Key: stale.Key, ID: stale.ID, TTL: stale.TTL, NoWait: true})
		if !leavesNothing(l, err) {
			withdraw(stale)
		}
		return ifGranted(lease, err)
	}
	calls := []staleCall{
		{name: "Release", call: func(stale locker.Lease) locker.Lease {
			_ = l.Release(t.ctx, stale)
			return locker.Lease{}
		}},
		{name: "Release by ID", call: func(stale locker.Lease) locker.Lease {
			withdraw(stale)
			return locker.Lease{}
		}},
		{name: "Acquire", forWriters: true, call: repeatAcquire},
	}
	for _, r := range renewers(l) {
		calls = append(calls, staleCall{name: r.method, call: func(stale locker.Lease) locker.Lease {
			return ifGranted(r.Extend(t.ctx, stale))
		}})
	}
	if offersTransfer(l) {
		calls = append(calls, staleCall{name: "Transfer", forWriters: true, call: func(stale locker.Lease) locker.Lease {
			return ifGranted(faultnet.Transferer(l).Transfer(t.ctx, stale, t.request(stale.Key, ttl(t.long))))
		}})
	}
	if breaker, ok := locker.As[locker.Breaker](l); ok {
		calls = append(calls, staleCall{name: "Break", byToken: true, call: func(stale locker.Lease) locker.Lease {
			_ = breaker.Break(t.ctx, locker.Holding{Key: stale.Key, Token: stale.Token})
			return locker.Lease{}
		}})
	}
	return calls
}

// staleCase is a call, and the kind of lease for which it is made.
type staleCase struct {
	staleCall
	key  string
	kind func(*locker.Request) // applies to the stale lease and to its successor
}

// staleCases returns each stale call of l for a writer, and for a reader if that is possible.
func (t *trial) staleCases(l locker.Locker) []staleCase {
	asWriter := func(*locker.Request) {}
	var cases []staleCase
	for _, c := range t.staleCalls(l) {
		cases = append(cases, staleCase{c, t.key("stale writer, " + c.name), asWriter})
		if t.caps.Shared && !c.forWriters {
			cases = append(cases, staleCase{c, t.key("stale reader, " + c.name), asReader})
		}
	}
	return cases
}

// expiredLeasesSpareSuccessors makes each call for a lease that has expired.
func (t *trial) expiredLeasesSpareSuccessors(l, observer locker.Locker) {
	cases := t.staleCases(l)
	t.parallel(len(cases), func(i int) {
		c := cases[i]
		stale := t.acquire(l, c.key, c.kind)
		t.pass(time.Until(t.freeAt(stale)))
		// A reader could join the stale one, so only a writer's grant proves that it has expired.
		writer, _ := t.freeWithin(observer, c.key, time.Now(), t.soon(), ttl(t.long))
		t.release(observer, writer)
		successor, _ := t.freeWithin(l, c.key, time.Now(), t.soon(), c.kind, ttl(t.long))
		t.sparesSuccessor(l, observer, c.staleCall, stale, successor)
	})
}

// releasedLeasesSpareSuccessors makes each call for a lease that was released.
func (t *trial) releasedLeasesSpareSuccessors(l, observer locker.Locker) {
	for _, c := range t.staleCases(l) {
		stale := t.acquire(l, c.key, c.kind, ttl(t.long))
		t.release(l, stale)
		t.sparesSuccessor(l, observer, c.staleCall, stale, t.acquire(l, c.key, c.kind, ttl(t.long)))
	}
}

// transferredLeasesSpareSuccessors makes each call for a lease that l has transferred to itself.
func (t *trial) transferredLeasesSpareSuccessors(l, observer locker.Locker) {
	for _, c := range t.staleCalls(l) {
		if c.byToken { // the successor has the same one
			continue
		}
		stale := t.acquire(l, t.key("transferred, "+c.name), ttl(t.long))
		t.sparesSuccessor(l, observer, c, stale, t.transfer(l, stale, t.request(stale.Key, ttl(t.long))))
	}
}

// sparesSuccessor makes the first call for a stale lease. A later one could find that the backend has
// already marked the lease as ended.
func (t *trial) sparesSuccessor(l, observer locker.Locker, c staleCall, stale, successor locker.Lease) {
	what := fmt.Sprintf("%s for a former lease on %q, whose successor is on the same Locker,", c.name, stale.Key)
	// A repeated Acquire may return its first result, which is harmless once that has expired.
	if got := c.call(stale); remaining(got) > 0 && remaining(successor) > 0 {
		t.Fatalf(Exclusion, "%s returned a valid lease", what)
	}
	if !t.isHeld(observer, stale.Key) {
		t.Fatalf(t.journal.classify(stale.Key), "%s freed the key", what)
	}
	t.release(l, t.extend(l, successor))
	t.mustBeFree(observer, stale.Key)
}

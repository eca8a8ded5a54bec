package compat

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/compat/peer"
)

// wantNewer checks that lock has a greater token than previous, and returns lock.
func wantNewer(t *testing.T, lock, previous peer.Request) peer.Request {
	t.Helper()
	if lock.Token <= previous.Token {
		t.Fatalf("key %q: token %d follows token %d", lock.Key, lock.Token, previous.Token)
	}
	return lock
}

// wantVisible checks that observer reads the lock of holder correctly.
func wantVisible(t *testing.T, observer, holder *process, lock peer.Request) {
	t.Helper()
	methods := []string{"Inspect", "List"}
	if observer.store.noList {
		methods = methods[:1]
	}
	for _, method := range methods {
		got := observer.do(method, lock).Holding
		wrongLabel := observer.caps.Labels && holder.caps.Labels && got.Holder != holder.label()
		if got.Key != lock.Key || got.Token != lock.Token || wrongLabel {
			t.Errorf("%s version: %s = %+v, want key %q, token %d and holder %q",
				observer.name, method, got, lock.Key, lock.Token, holder.label())
		}
	}
}

// Tokens increase across an upgrade and a rollback in which the versions never run together.
func testRestart(t *testing.T, s store, first, second version) {
	var lock peer.Request
	for _, v := range []version{first, second, first} {
		p := v.start(t, s)
		for range 3 {
			lock = wantNewer(t, p.acquire("restart", longTTL), lock)
			p.do("Release", lock)
		}
		must(t, p.cmd.Process.Kill())
	}
}

// Both versions map a key to the same lock, including keys that are escaped or hashed.
func testKeys(t *testing.T, a, b *process) {
	for _, key := range []string{
		"plain", "Invoice/42", "{a}:}b{", "../50%2F *?[x]\\\n'\"", "é锁🔒",
		strings.Repeat("k", locker.MaxKeyLength),
	} {
		lock := a.acquire(key, longTTL)
		b.wantHeld(key)
		wantVisible(t, b, a, lock)
		a.do("Release", lock)
		if got := b.do("Inspect", lock).Holding; got.Token != 0 {
			t.Errorf("%s version: Inspect after Release = %+v, want no holder", b.name, got)
		}
		b.do("Release", wantNewer(t, b.acquire(key, longTTL), lock))
	}
}

// A release passes the lock to a waiter of the other version, which can then renew it.
func testHandoff(t *testing.T, holder, waiter *process) {
	lock := holder.acquire("handoff", longTTL)
	for range 6 {
		granted := waiter.enqueue(lock.Key, holder, 1)
		holder.do("Extend", lock)
		holder.do("Release", lock)
		lock = wantNewer(t, granted(), lock)
		holder, waiter = waiter, holder
		waiter.wantHeld(lock.Key)
		holder.do("Extend", lock)
		wantVisible(t, waiter, holder, lock)
	}
	holder.do("Release", lock)
}

// Waiters of both versions share one first-in, first-out queue.
func testQueue(t *testing.T, s store, first, second version) {
	holder := first.start(t, s)
	waiters := []*process{second.start(t, s), first.start(t, s), second.start(t, s)}
	if !holder.caps.Fair || !waiters[0].caps.Fair {
		t.Skip("the backend does not promise an order")
	}
	lock := holder.acquire("queue", longTTL)
	var granted []func() peer.Request
	for i, waiter := range waiters {
		granted = append(granted, waiter.enqueue(lock.Key, holder, i+1))
	}
	for i, waiter := range waiters {
		holder.do("Release", lock)
		holder, lock = waiter, wantNewer(t, granted[i](), lock)
	}
	holder.do("Release", lock)
}

// Both versions share the slots of a semaphore, and tokens increase in each slot.
func testPermits(t *testing.T, a, b *process) {
	req := peer.Request{Key: "permits", TTL: longTTL, Permits: 3, NoWait: true}
	slotOf := func(reply peer.Reply) peer.Request { return peer.Request{Key: reply.Key, Token: reply.Token} }
	holders := []*process{a, b, a}
	var slots []peer.Request
	for _, p := range holders {
		slots = append(slots, slotOf(p.do("Acquire", req)))
	}
	for i, holder := range holders {
		other := a
		if holder == a {
			other = b
		}
		req.NoWait = true
		other.wantError("Acquire", req, peer.ErrHeld)
		wantVisible(t, other, holder, slots[i])

		req.NoWait = false
		var next peer.Reply
		done := make(chan error, 1)
		go func() {
			var err error
			next, err = other.call("Acquire", req)
			done <- err
		}()
		holder.do("Release", slots[i])
		must(t, <-done)
		if next.Key != slots[i].Key {
			t.Fatalf("%s version got slot %q after %q was released", other.name, next.Key, slots[i].Key)
		}
		wantNewer(t, slotOf(next), slots[i])
	}
}

// Break revokes exactly the named grant of the other version, and its holder is notified.
func testBreak(t *testing.T, holder, operator *process) {
	stale := holder.acquire("break", longTTL)
	holder.do("Release", stale)
	lock := holder.acquire(stale.Key, longTTL)
	operator.wantError("Break", stale, peer.ErrLost)
	holder.do("Extend", lock)

	operator.do("Break", lock)
	if holder.caps.ReportsLoss {
		holder.wantError("AwaitEnd", lock, peer.ErrLost)
	}
	next := wantNewer(t, operator.acquire(lock.Key, longTTL), lock)
	holder.wantError("Extend", lock, peer.ErrLost)
	holder.wantError("Release", lock, peer.ErrLost)
	operator.do("Extend", next)
	operator.do("Release", next)
}

// A waiter respects the other version's renewals, and gets the lock when the holder dies.
func testCrash(t *testing.T, holder, waiter *process) {
	lock := holder.acquire("crash", shortTTL)
	granted := waiter.enqueue(lock.Key, holder, 1)
	time.Sleep(shortTTL + shortTTL/4)
	holder.do("Extend", lock)
	wantVisible(t, waiter, holder, lock)
	must(t, holder.cmd.Process.Kill())
	waiter.do("Release", wantNewer(t, granted(), lock))
}

// Each version reads the other's guard values and rejects tokens older than the other's.
func testGuard(t *testing.T, writer, other *process) {
	previous := ""
	for _, token := range []uint64{9, 10, 10, 1795228303652701, 1<<53 - 1} {
		req := peer.Request{Key: "guarded", Token: token, Value: fmt.Sprintln(writer.label(), token)}
		if got := writer.do("Swap", req).Value; got != previous {
			t.Fatalf("%s version read %q, want %q", writer.name, got, previous)
		}
		other.wantError("Swap", peer.Request{Key: req.Key, Token: token - 1}, peer.ErrStaleToken)
		writer, other, previous = other, writer, req.Value
	}
}

// Under contention, holds never overlap, tokens increase and no goroutine starves. All goroutines
// keep contending until the slowest has had its turns.
func testContention(t *testing.T, a, b *process) {
	const turns = 20
	var (
		contenders = []*process{a, a, a, b, b, b}
		deadline   = time.Now().Add(2 * callTimeout)
		section    criticalSection
		satisfied  atomic.Int64
		wg         sync.WaitGroup
	)
	for _, p := range contenders {
		wg.Go(func() {
			for n := 1; satisfied.Load() < int64(len(contenders)) && !t.Failed(); n++ {
				switch err := section.run(p); {
				case err != nil:
					t.Error(err)
				case n == turns:
					satisfied.Add(1)
				case n < turns && time.Now().After(deadline):
					t.Errorf("%s version starved: %d of %d turns", p.name, n, turns)
				}
			}
		})
	}
	wg.Wait()
}

// A criticalSection is protected only by the lock under test.
type criticalSection struct {
	occupied  atomic.Bool
	lastToken atomic.Uint64
}

func (s *criticalSection) run(p *process) error {
	reply, err := p.call("Acquire", peer.Request{Key: "contention", TTL: longTTL})
	if err != nil {
		return err
	}
	return s.use(p, reply)
}

// use enters the section with the lock that p has acquired, and then releases it.
func (s *criticalSection) use(p *process, reply peer.Reply) (err error) {
	if s.occupied.Swap(true) {
		err = fmt.Errorf("%s version acquired a held lock", p.name)
	} else if last := s.lastToken.Swap(reply.Token); reply.Token <= last {
		err = fmt.Errorf("%s version: token %d follows token %d", p.name, reply.Token, last)
	}
	time.Sleep(time.Millisecond)
	s.occupied.Store(false)
	_, releaseErr := p.call("Release", peer.Request{Key: reply.Key, Token: reply.Token})
	return errors.Join(err, releaseErr)
}

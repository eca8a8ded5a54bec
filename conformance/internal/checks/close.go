package checks

import (
	"errors"
	"maps"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

func closing(t *trial) {
	holder, _ := t.open()
	observer, _ := t.open()
	wait := make(chan error, 2)
	closed := func(waits int, close func() error) {
		for range 2 {
			if err := close(); err != nil {
				t.Errorf(Hygiene, "close: %v", err)
			}
		}
		for range waits {
			if err := receive(t, wait, t.TTL+t.slack, "Close ends a wait"); !errors.Is(err, locker.ErrClosed) {
				t.Errorf(Hygiene, "a waiting Acquire returned %v after Close, want ErrClosed", err)
			}
		}
	}

	l, net := t.open()
	lease := t.acquire(l, t.key("held by a locker"))
	busy := t.acquire(holder, t.key("wanted by a locker"), ttl(t.long))
	before := t.beforeWait(observer, busy.Key, l, net)
	t.spawn(func() { _, err := l.Acquire(t.ctx, t.request(busy.Key)); wait <- err })
	t.waiting(observer, busy.Key, 1, before)
	closed(1, l.Close)
	_, acquire := l.Acquire(t.ctx, t.request(t.key("")))
	_, extend := l.Extend(t.ctx, lease)
	calls := t.optionalCalls(l, lease)
	calls["Acquire"], calls["Extend"], calls["Release"] = acquire, extend, l.Release(t.ctx, lease)
	for call, err := range calls {
		if !errors.Is(err, locker.ErrClosed) {
			t.Errorf(Hygiene, "%s after Close returned %v, want ErrClosed", call, err)
		}
	}
	if caps := l.Capabilities(); caps != t.caps {
		t.Errorf(Hygiene, "Capabilities changed on Close: got %+v, want %+v", caps, t.caps)
	}
	// The closed wait must not get the key. At worst it is a dead waiter.
	t.release(holder, busy)
	next, _ := t.freeWithin(observer, busy.Key, time.Now(), max(t.caps.Fallback+t.slack, t.freed()))
	t.release(observer, next)

	client, net := t.client(locker.WithTTL(t.long))
	lock, err := client.Acquire(t.ctx, t.key("held by a client"))
	if err != nil {
		t.Fatalf(Liveness, "acquire: %v", err)
	}
	releaseOnClose(lock)
	busy = t.acquire(holder, t.key("wanted by a client"), ttl(t.long))
	before = t.beforeWait(observer, busy.Key, client.Locker(), net)
	for _, key := range []string{busy.Key, lock.Key()} { // the second waits inside the Client
		t.spawn(func() { _, err := client.Acquire(t.ctx, key); wait <- err })
	}
	t.waiting(observer, busy.Key, 1, before)
	closed(2, client.Close)
	if lost, ok := errors.AsType[*locker.LostError](lock.Err()); !ok || lost.Reason != locker.ReasonClosed {
		t.Errorf(Hygiene, "the held lock ended with %v, want the reason %v", lock.Err(), locker.ReasonClosed)
	}
	t.mustBeFree(observer, lock.Key())
	if _, err := client.Acquire(t.ctx, t.key("")); !errors.Is(err, locker.ErrClosed) {
		t.Errorf(Hygiene, "Acquire after Close got %v, want ErrClosed", err)
	}
	t.release(holder, busy)
	t.withdrawn(observer, busy.Key)

	t.closeOnDeadLink(holder)
	t.closeWhileListing()
}

// optionalCalls calls a method of each optional interface that l supports, and returns the errors by
// method.
func (t *trial) optionalCalls(l locker.Locker, lease locker.Lease) map[string]error {
	errs := make(map[string]error)
	if inspector, ok := locker.As[locker.Inspector](l); ok {
		_, errs["Inspect"] = inspector.Inspect(t.ctx, lease.Key)
	}
	if store, ok := locker.As[locker.RecordStore](l); ok && t.Records {
		_, errs["ReadRecord"] = store.ReadRecord(t.ctx, lease.Key)
	}
	if faultnet.Transferer(l) != nil {
		_, errs["Transfer"] = t.tryTransfer(l, lease, t.request(lease.Key))
	}
	if breaker, ok := locker.As[locker.Breaker](l); ok {
		errs["Break"] = breaker.Break(t.ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
	}
	maps.DeleteFunc(errs, func(_ string, err error) bool { return errors.Is(err, errors.ErrUnsupported) })
	return errs
}

// closesWithin is how long Close may take if the server does not reply.
const closesWithin = 5 * time.Second

// closeOnDeadLink closes a Locker whose requests hang in a partition.
func (t *trial) closeOnDeadLink(holder locker.Locker) {
	l, net := t.open()
	lease := t.acquire(l, t.key("extended during a partition"), ttl(t.long))
	busy := t.acquire(holder, t.key("wanted during a partition"), ttl(t.long))
	net.Cut()
	before := asked(net)
	extended, acquired, closed := make(chan error, 1), make(chan error, 1), make(chan error, 1)
	t.spawn(func() { _, err := l.Extend(t.ctx, lease); extended <- err })
	t.spawn(func() { _, err := l.Acquire(t.ctx, t.request(busy.Key)); acquired <- err })
	poll(t.soon(), func() bool { return net.Stats().Requests > before.requests }) // or the calls hang in a dial

	t.spawn(func() { closed <- l.Close() })
	_ = receive(t, closed, closesWithin+t.slack, "Close returns while requests hang in a partition")
	if err := receive(t, extended, t.soon(), "an Extend during a partition ends with Close"); err == nil || errors.Is(err, locker.ErrLost) {
		t.Errorf(Hygiene, "Close during a partition made Extend return %v, want an error other than ErrLost",
			err)
	}
	if err := receive(t, acquired, t.soon(), "an Acquire during a partition ends with Close"); !errors.Is(err, locker.ErrClosed) {
		t.Errorf(Liveness, "Close during a partition made Acquire return %v, want ErrClosed", err)
	}
	net.Heal()
	t.release(holder, busy)
}

// closeWhileListing closes a Locker in the middle of a List.
func (t *trial) closeWhileListing() {
	l, _ := t.open()
	lister, ok := locker.As[locker.Lister](l)
	if !ok {
		return
	}
	t.acquire(l, t.key("listed"))
	for _, err := range lister.List(t.ctx) {
		if errors.Is(err, errors.ErrUnsupported) {
			return
		}
		closed := make(chan error, 1)
		t.spawn(func() { closed <- l.Close() })
		if err := receive(t, closed, closesWithin+t.slack, "Close returns while the program reads a List"); err != nil {
			t.Errorf(Hygiene, "close: %v", err)
		}
		return
	}
}

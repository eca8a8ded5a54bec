package checks

import (
	"errors"
	"slices"
	"time"

	"github.com/locker/locker"
)

// A backend that keeps a key's holders and waiters under one expiry lets any request on the key move it.
// The step in this file makes each such request with a short TTL, beside a long lease.

// A bystander makes requests for a key that someone else holds.
type bystander struct {
	locker.Locker
	t      *trial
	key    string
	stale  locker.Lease // its own earlier lease on the key, which has expired
	waiter *inLine      // nil unless it has waited
}

// An intrusion is what a bystander does.
type intrusion struct {
	name  string
	stale bool // it needs a stale lease
	do    func(b *bystander)
}

// intrusions apply to a writer's key and to a reader's.
var intrusions = []intrusion{
	{name: "a refused try", do: func(b *bystander) { b.t.mustBeHeld(b.Locker, b.key) }},
	{name: "a wait that begins", do: func(b *bystander) { b.wait() }},
	{name: "a wait that gives up", do: func(b *bystander) { b.t.giveUp(b.wait()) }},
	{name: "a waiter that dies", do: func(b *bystander) { b.wait().net.Cut() }},
	{name: "a stale release", stale: true, do: func(b *bystander) { _ = b.Release(b.t.ctx, b.stale) }},
	{name: "a stale renewal", stale: true, do: func(b *bystander) {
		for _, r := range renewers(b.Locker) {
			_, _ = r.Extend(b.t.ctx, b.stale)
		}
	}},
	{name: "an inspection", do: func(b *bystander) { b.t.inspect(b.Locker, b.key) }},
}

// intrusionsOnWriter are those of readers on a writer's key.
var intrusionsOnWriter = []intrusion{
	{name: "a refused reader", do: func(b *bystander) { b.t.refusesReaders(b.Locker, b.key, "a writer holds it") }},
	{name: "a waiting reader that dies", do: func(b *bystander) { b.wait(asReader).net.Cut() }},
}

// intrusionsOnReader are those of readers on a reader's key.
var intrusionsOnReader = []intrusion{
	{name: "a reader that comes", do: func(b *bystander) { b.read() }},
	{name: "a reader that leaves", do: func(b *bystander) {
		b.read() // remains, with the shortest lease
		b.t.leave(b.t.read(b.Locker, b.key))
	}},
}

// wait queues a request of another Locker. It does not inspect the queue, which is a case of its own.
func (b *bystander) wait(change ...func(*locker.Request)) *inLine {
	l, net := b.t.open()
	b.t.warm(l)
	b.waiter = b.t.beginWait(l, net, b.key, change...)
	b.t.pass(b.t.soon())
	return b.waiter
}

func (b *bystander) read() { b.t.read(b.Locker, b.key, ttl(b.t.TTL)) }

// bystanderTime extends the watchdog of a check with this step, whose wait can depend on Fallback.
const bystanderTime = longTTL / 4

// outlastsBystanders verifies that no intrusion shortens a writer's lease, or a reader's if shared is set.
// All cases wait at the same time, each on its own key.
//
// It closes its Lockers, so that they leave the rest of the check all of Harness.MaxConns.
func (t *trial) outlastsBystanders(shared bool) {
	cases := intrusions
	if shared {
		cases = slices.Concat(cases, intrusionsOnReader)
	} else if t.caps.Shared {
		cases = slices.Concat(cases, intrusionsOnWriter)
	}
	mode := func(req *locker.Request) { req.Shared = shared }
	holder, _ := t.open()
	other, _ := t.open()
	t.parallel(len(cases), func(i int) {
		c := cases[i]
		b := &bystander{Locker: other, t: t, key: t.key(c.name)}
		quiet := max(t.freed(), t.caps.Fallback+t.slack) // for which a short request can last
		if c.stale {
			b.stale = t.acquire(other, b.key, mode)
			t.pass(time.Until(t.freeAt(b.stale)))
		} else {
			quiet *= 2 // a backend may add a margin to a waiter's place
		}
		lease, _ := t.freeWithin(holder, b.key, time.Now(), t.soon(), mode, ttl(t.long))
		c.do(b)
		t.pass(min(quiet, t.long/4)) // without a probe, which could repair the expiry
		t.stillHas(holder, other, lease, c.name)
		if b.waiter != nil {
			b.waiter.net.Heal()
			t.close(b.waiter)
		}
	})
	t.close(holder)
	t.close(other)
}

// stillHas verifies that the server knows a lease after an event, and releases it. A refusal is no proof,
// because a waiter may have taken the key.
func (t *trial) stillHas(holder, observer locker.Locker, lease locker.Lease, event string) {
	refused := t.isHeld(observer, lease.Key)
	err := holder.Release(t.ctx, lease)
	switch left := remaining(lease); {
	case left > 0 && (!refused || errors.Is(err, locker.ErrLost)):
		t.Errorf(Exclusion, "after "+event+", the lease on %q ended %v early: does it share its expiry or its record?",
			lease.Key, left.Round(time.Millisecond))
	case err != nil:
		t.Errorf(Liveness, "releasing the held key %q: %v", lease.Key, err)
	}
}

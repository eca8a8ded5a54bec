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
	t     *trial
	key   string
	stale locker.Lease // its own earlier lease on the key, which has expired
}

// An intrusion is what a bystander does.
type intrusion struct {
	name string
	do   func(b bystander)
}

// intrusions apply to a writer's key and to a reader's.
var intrusions = []intrusion{
	{"a refused try", func(b bystander) { b.t.mustBeHeld(b.Locker, b.key) }},
	{"a wait that begins", func(b bystander) { b.wait() }},
	{"a wait that gives up", func(b bystander) { b.t.giveUp(b.wait()) }},
	{"a waiter that dies", func(b bystander) { b.wait().net.Cut() }},
	{"a stale release", func(b bystander) { _ = b.Release(b.t.ctx, b.stale) }},
	{"a stale renewal", func(b bystander) {
		for _, r := range renewers(b.Locker) {
			_, _ = r.Extend(b.t.ctx, b.stale)
		}
	}},
	{"an inspection", func(b bystander) { b.t.inspect(b.Locker, b.key) }},
}

// intrusionsOnWriter are those of readers on a writer's key.
var intrusionsOnWriter = []intrusion{
	{"a refused reader", func(b bystander) { b.t.refusesReaders(b.Locker, b.key, "a writer holds it") }},
	{"a waiting reader that dies", func(b bystander) { b.wait(asReader).net.Cut() }},
}

// intrusionsOnReader are those of readers on a reader's key.
var intrusionsOnReader = []intrusion{
	{"a reader that comes", func(b bystander) { b.read() }},
	{"a reader that leaves", func(b bystander) {
		b.read() // remains, with the shortest lease
		b.t.leave(b.t.read(b.Locker, b.key))
	}},
}

// wait queues a request of another Locker. It does not inspect the queue, which is a case of its own.
func (b bystander) wait(change ...func(*locker.Request)) *inLine {
	l, net := b.t.open()
	b.t.warm(l)
	w := b.t.beginWait(l, net, b.key, change...)
	b.t.pass(b.t.soon())
	return w
}

func (b bystander) read() { b.t.read(b.Locker, b.key, ttl(b.t.TTL)) }

// outlastsBystanders verifies that no intrusion shortens a writer's lease, or a reader's if shared is set.
// All cases wait at the same time, each on its own key.
func (t *trial) outlastsBystanders(holder, other locker.Locker, shared bool) {
	cases := intrusions
	if shared {
		cases = slices.Concat(cases, intrusionsOnReader)
	} else if t.caps.Shared {
		cases = slices.Concat(cases, intrusionsOnWriter)
	}
	mode := func(req *locker.Request) { req.Shared = shared }
	t.parallel(len(cases), func(i int) {
		b := bystander{Locker: other, t: t, key: t.key(cases[i].name)}
		b.stale = t.acquire(other, b.key, mode)
		t.pass(time.Until(t.freeAt(b.stale)))
		lease, _ := t.freeWithin(holder, b.key, time.Now(), t.soon(), mode, ttl(t.long))
		cases[i].do(b)
		// A waiter's place lasts for its TTL or for Fallback. Any probe before then could repair the expiry.
		t.pass(min(max(t.freed(), t.caps.Fallback+t.slack), t.long/4))
		t.stillHas(holder, other, lease, cases[i].name)
	})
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

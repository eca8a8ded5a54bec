package checks

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// networkChecks verify that the harness's traffic goes through the Network. Otherwise no fault
// would be injected, and the other checks would pass in vain.
var networkChecks = []check{{
	name:   "faults-are-real-cut",
	clause: "No data passes during a partition, and blocked data is delivered after Heal.",
	run:    func(t *trial) { deadLink(t, func(net *Network) { net.Cut() }) },
}, {
	name:   "faults-are-real-hang",
	clause: "A hung server sends no replies, and resumes after Heal.",
	run:    func(t *trial) { deadLink(t, (*Network).Hang) },
}, {
	name:   "faults-are-real-delay",
	clause: "A call over a delayed network takes at least one round trip.",
	run: func(t *trial) {
		l, net := t.open()
		t.warm(l)
		net.Delay(30*time.Millisecond, 40*time.Millisecond)
		began := time.Now()
		t.acquire(l, t.key("slow"))
		if took := time.Since(began); took < 70*time.Millisecond {
			t.Fatalf(Hygiene, "an acquire took %v, want at least 70 ms: does the harness use the Network?",
				took)
		}
	},
}, {
	name:   "faults-are-real-late",
	clause: "A delayed request reaches the server even if its caller has given up.",
	run: func(t *trial) {
		l, net := t.open()
		observer, _ := t.open()
		key := t.key("")
		lease := t.acquire(l, key, ttl(t.allowed(10*t.TTL)))
		before := t.atRest(net)
		net.Hold()
		t.unanswered("release", func(ctx context.Context) error { return l.Release(ctx, lease) })
		t.mustBeHeld(observer, key)
		ctx, cancel := context.WithTimeout(t.ctx, t.TTL)
		defer cancel()
		if err := net.Land(ctx); err != nil {
			t.Fatalf(Liveness, "the server did not reply to the delayed request: %v", err)
		}
		if after := net.Stats(); after.Replies == before.Replies && t.isHeld(observer, key) {
			if after.Dials > 0 && after.Requests > before.Requests {
				// A pooler may drop a request that the client library has followed with a goodbye.
				net.Heal()
				t.finishRelease(l, observer, lease)
				t.Skipf("not exercised: the server closed the connection instead of replying")
			}
			t.Fatalf(Liveness, "the delayed request did not reach the server")
		}
		net.Heal()
		t.finishRelease(l, observer, lease)
	},
}, {
	name:   "faults-are-real-swallow",
	clause: "A reply can be dropped, and the call can then be repeated.",
	run: func(t *trial) {
		l, net := t.open()
		observer, _ := t.open()
		key := t.key("")
		lease := t.acquire(l, key, ttl(t.allowed(10*t.TTL)))
		swallowed := net.SwallowReply()
		err := l.Release(t.ctx, lease)
		if !t.wait(swallowed, t.TTL) {
			t.Fatalf(Liveness,
				"no reply was dropped, and Release returned %v: does the harness use the Network?",
				err)
		}
		t.finishRelease(l, observer, lease)
	},
}, {
	name:   "faults-are-real-reset",
	clause: "A reset ends the connections, and new ones work.",
	run: func(t *trial) {
		l, net := t.open()
		observer, _ := t.open()
		key := t.key("held")
		lease := t.acquire(observer, key, ttl(t.allowed(10*t.TTL)))
		before := t.beforeWait(observer, key, l, net)
		ended := make(chan error, 1)
		t.spawn(func() { _, err := l.Acquire(t.ctx, t.request(key)); ended <- err })
		t.waiting(observer, key, 1, before)
		dials := net.Stats().Dials
		net.Reset()
		t.eventually(t.TTL, "an acquire works again", func() bool {
			lease, err := l.Acquire(t.ctx, t.request(t.key("again"), noWait))
			if err == nil {
				t.release(l, lease)
			}
			return err == nil
		})
		// A backend without connections cannot reconnect, so its wait must end.
		if net.Stats().Dials == dials {
			_ = receive(t, ended, t.soon(), "a wait ends when its connection is reset: does the harness use the Network?")
		}
		t.release(observer, lease)
	},
}}

// finishRelease repeats an interrupted Release and waits for the key to be free. The request that
// got through need not have freed it: it may have been a read, or reached only some of the servers.
func (t *trial) finishRelease(l, observer locker.Locker, lease locker.Lease) {
	_ = t.answered(func() error { return l.Release(t.ctx, lease) })
	next, _ := t.freeWithin(observer, lease.Key, time.Now(), t.TTL)
	t.release(observer, next)
}

// deadLink verifies that no request gets past the fault.
func deadLink(t *trial, fault func(*Network)) {
	l, net := t.open()
	observer, _ := t.open()
	key := t.key("")
	lease := t.acquire(l, key, ttl(t.allowed(10*t.TTL)))
	before := t.atRest(net)
	if before.Requests == 0 || before.BytesUp == 0 || before.BytesDown == 0 {
		t.Fatalf(Hygiene, "Acquire caused no traffic (%+v): the harness does not use the Network", before)
	}
	fault(net)
	t.unanswered("release", func(ctx context.Context) error { return l.Release(ctx, lease) })
	if after := net.Stats(); after.BytesDown != before.BytesDown {
		t.Errorf(Liveness, "%d bytes arrived from the server during a partition",
			after.BytesDown-before.BytesDown)
	}
	t.mustBeHeld(observer, key)
	net.Heal()
	t.eventually(t.TTL, "a release works after Heal", func() bool {
		err := l.Release(t.ctx, lease)
		return err == nil || errors.Is(err, locker.ErrLost)
	})
	t.mustBeFree(observer, key)
}

// atRest waits until no traffic is in flight. A call to several servers may return before all of
// them have replied.
func (t *trial) atRest(net *Network) faultnet.Stats {
	t.eventually(t.TTL, "the idle Locker stops sending", func() bool { return t.still(net) })
	return net.Stats()
}

// unanswered makes a call that gets no reply. It must return the context's error promptly.
func (t *trial) unanswered(what string, call func(context.Context) error) {
	ctx, cancel := context.WithTimeout(t.ctx, 100*time.Millisecond)
	defer cancel()
	began := time.Now()
	err := call(ctx)
	if !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf(Hygiene, "%s during a partition returned %v, want DeadlineExceeded", what, err)
	}
	t.wrapped(err)
	if took := time.Since(began); took > 100*time.Millisecond+t.slack {
		t.Errorf(Liveness, "%s during a partition returned %v after its context ended, want at most %v",
			what, took-100*time.Millisecond, t.slack)
	}
}

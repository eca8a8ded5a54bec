package checks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// cleanupChecks verify that waits end on time, and that finished waits and locks leave nothing
// behind.
var cleanupChecks = []check{
	{
		name: "wait-bound",
		clause: "When its context ends, a waiting Acquire promptly returns the context's error, which " +
			"also matches ErrHeld if the server reported that the key was held.",
		run: waitBound,
	},
	{
		name:   "wait-bound-race",
		clause: "An Acquire whose timeout races with the grant leaves nothing on the server.",
		alone:  true,
		run:    waitBoundRace,
	},
	{
		name:   "cancel-waiting",
		clause: "A canceled waiter leaves the queue without affecting other waiters.",
		run:    cancelWaiting,
	},
	{
		name:   "cancelled-before",
		clause: "A call whose context has already ended sends nothing.",
		run:    canceledBefore,
	},
	{
		name: "release-twice",
		clause: "Neither a second Release nor another call for a released lease affects the next holder, even " +
			"on the same Locker. Lock.Release repeats its first result.",
		run: releaseTwice,
	},
	{
		name:   "release-on-dead-ctx",
		clause: "A lock is released even if the work's context was canceled.",
		run:    releaseOnDeadCtx,
	},
	{
		name: "held-is-known",
		clause: "Acquire returns ErrHeld only if the key was held, never because a request got no " +
			"reply.",
		run: heldIsKnown,
	},
	{
		name:   "ambiguous-acquire",
		clause: "A grant whose reply was lost is withdrawn as soon as the server is reachable.",
		run:    ambiguousAcquire,
	},
	{
		name: "ambiguous-release",
		clause: "If the reply to Release is lost, a repeated Release returns nil, no loss is " +
			"reported, and no compensation runs.",
		run: ambiguousRelease,
	},
	{
		name: "acquire-is-idempotent",
		clause: "Acquire is idempotent by ID. A repeated request is not granted twice, and a released " +
			"or withdrawn request is neither granted nor queued. Extending an expired lease does " +
			"not change the token of a later grant.",
		run: acquireIsIdempotent,
	},
	{
		name:   "extend-is-idempotent",
		clause: "A repeated Extend has the same result and never affects the next holder.",
		run:    extendIsIdempotent,
	},
	{
		name:   "release-is-idempotent",
		clause: "A Release that repeats or overlaps another for the same lease returns nil, and never affects the next holder.",
		run:    releaseIsIdempotent,
	},
	{
		name: "release-lost-in-blip",
		clause: "A lock whose Release got no reply still expires, even while the client renews other " +
			"locks.",
		run: releaseLostInBlip,
	},
	{
		name: "close",
		clause: "Close ends waits with ErrClosed and locks with ReasonClosed, and can be called " +
			"twice. It returns within seconds, even if the server is unreachable or a List is in " +
			"progress.",
		run: closing,
	},
}

// waitBound repeats each wait three times. A busy machine may be late once, and the only reply may
// once have been a keepalive. Most waits that got a reply must match ErrHeld.
func waitBound(t *trial) {
	const timeout, tries = 300 * time.Millisecond, 3
	holder, _ := t.open()
	observer, _ := t.open()
	waiter, net := t.open()
	bounded := func(what string, net *Network, acquire func(ctx context.Context, req locker.Request) error) {
		var took []time.Duration
		answered, unaware := 0, 0
		for try := range tries {
			req := t.request(t.key(fmt.Sprint(what, " ", try)), ttl(t.long))
			lease := t.acquire(holder, req.Key, ttl(t.long))
			before := net.Stats()
			began := time.Now()
			ctx, cancel := t.timeout(timeout)
			err := acquire(ctx, req)
			took = append(took, time.Since(began))
			after := net.Stats()
			cancel()
			if took[try] < timeout {
				t.Errorf(Hygiene, "%s: a wait of %v returned after %v", what, timeout, took[try])
			}
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf(t.journal.classify(req.Key), "%s: got %v, want DeadlineExceeded", what, err)
			}
			if after.Replies > before.Replies && after.Dials == before.Dials { // a handshake says nothing about the key
				answered++
				if !errors.Is(err, locker.ErrHeld) {
					unaware++
				}
			}
			if err := waiter.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}); err != nil {
				t.Errorf(Liveness, "withdrawing the request: %v", err)
			}
			t.mustBeHeld(observer, req.Key)
			t.release(holder, lease)
			t.withdrawn(observer, req.Key)
		}
		if limit := timeout + t.soon(); slices.Min(took) > limit {
			t.Errorf(Liveness, "%s: waits of %v took %v; the limit is %v", what, timeout, took, limit)
		}
		if unaware > answered/2 {
			t.Errorf(Liveness, "%s: %d of %d timeouts do not match ErrHeld, although the server had replied",
				what, unaware, answered)
		}
	}

	bounded("Locker.Acquire", net, func(ctx context.Context, req locker.Request) error {
		_, err := waiter.Acquire(ctx, req)
		return err
	})
	client, net := t.client(locker.WithTTL(t.long))
	bounded("Client.Acquire", net, func(ctx context.Context, req locker.Request) error {
		_, err := client.Acquire(ctx, req.Key)
		return err
	})
	bounded("Client.Acquire, WithWait", net, func(_ context.Context, req locker.Request) error {
		_, err := client.Acquire(t.ctx, req.Key, locker.WithWait(timeout))
		return err
	})
}

// waitBoundRace needs both grants and timeouts. It lengthens the timeouts until some calls succeed.
func waitBoundRace(t *trial) {
	const enough = 20
	var grants, timeouts int64
	for scale := 1; grants < enough && scale <= 64; scale *= 4 {
		granted, timedOut := t.raceTimeouts(256/scale, time.Duration(scale)*6*time.Millisecond)
		grants, timeouts = grants+granted, timeouts+timedOut
	}
	if grants == 0 || timeouts == 0 {
		t.Skipf("not exercised: %d grants and %d timeouts, want some of each", grants, timeouts)
	}
	t.Logf("%d grants and %d timeouts", grants, timeouts)
}

// raceTimeouts has several clients call Acquire each times, with timeouts up to longest.
func (t *trial) raceTimeouts(each int, longest time.Duration) (grants, timeouts int64) {
	const clients, hot = 8, 2
	observer, _ := t.open()
	var granted atomic.Int64
	t.parallel(clients, func(i int) {
		client, _ := t.client(locker.WithTTL(t.long))
		for n := range each {
			timeout := 100*time.Microsecond + time.Duration(n)*longest/time.Duration(each)
			ctx, cancel := t.timeout(timeout)
			lock, err := client.Acquire(ctx, t.key(fmt.Sprint((i+n)%hot)))
			cancel()
			switch {
			case err == nil:
				granted.Add(1)
				t.pass(time.Millisecond)
				if err := lock.Release(t.ctx); err != nil {
					t.Errorf(Liveness, "release: %v", err)
				}
			case !errors.Is(err, context.DeadlineExceeded):
				t.Errorf(Liveness, "Acquire with a timeout of %v returned %v, want DeadlineExceeded or a lock",
					timeout, err)
			}
		}
		if err := client.Close(); err != nil { // waits for its withdrawals
			t.Errorf(Liveness, "close: %v", err)
		}
	})
	for i := range hot {
		t.withdrawn(observer, t.key(fmt.Sprint(i)))
	}
	return granted.Load(), int64(clients*each) - granted.Load()
}

func cancelWaiting(t *trial) {
	t.promptly("cancelling an Acquire", t.soon(), func(try int) time.Duration {
		return t.cancelSecond(t.key(fmt.Sprint(try)))
	})
}

// cancelSecond cancels the second of three waiters, and returns how long it took to return.
func (t *trial) cancelSecond(key string) (took time.Duration) {
	type outcome struct {
		waiter int
		err    error
	}
	holder, _ := t.open()
	observer, _ := t.open()
	held := t.acquire(holder, key, ttl(t.long))
	outcomes := make(chan outcome, 3)
	var cancels [3]context.CancelFunc
	for i := range cancels {
		client, net := t.client(locker.WithTTL(t.long))
		ctx, cancel := context.WithCancel(t.ctx)
		t.cleanup(cancel)
		cancels[i] = cancel
		before := t.beforeWait(observer, key, client.Locker(), net)
		t.spawn(func() {
			lock, err := client.Acquire(ctx, key)
			outcomes <- outcome{i, err}
			if err == nil {
				err = lock.Release(t.ctx)
			}
			if err != nil && i != 1 {
				t.Errorf(Liveness, "waiter %d was not canceled but returned %v", i, err)
			}
		})
		t.waiting(observer, key, i+1, before)
	}

	began := time.Now()
	cancels[1]()
	o := receive(t, outcomes, t.TTL+t.slack, "a canceled Acquire returns")
	if took = time.Since(began); o.waiter != 1 || !errors.Is(o.err, context.Canceled) {
		t.Fatalf(Liveness, "waiter 1 was canceled, but waiter %d returned %v", o.waiter, o.err)
	}
	t.waiting(observer, key, 2)
	if len(outcomes) > 0 {
		t.Fatalf(Liveness, "waiter 1 was canceled, but waiter %d returned too", (<-outcomes).waiter)
	}

	t.release(holder, held)
	handoff := t.TTL + t.caps.Fallback + t.slack
	for _, next := range []int{0, 2} {
		o := receive(t, outcomes, handoff, fmt.Sprintf("waiter %d gets the lock, after waiter 1 was canceled", next))
		if t.caps.Fair && o.waiter != next {
			t.Errorf(Liveness, "waiter %d acquired the lock before waiter %d", o.waiter, next)
		}
	}
	t.withdrawn(observer, key)
	return took
}

func canceledBefore(t *trial) {
	l, net := t.open()
	observer, _ := t.open()
	client := t.clientOf(l)
	key := t.key("")
	lease := t.acquire(l, t.key("held"), ttl(t.long))
	canceled, cancel := context.WithCancel(t.ctx)
	cancel()
	late, stop := context.WithDeadline(t.ctx, time.Now().Add(-time.Second))
	defer stop()
	calls := map[string]func(ctx context.Context) error{
		"Acquire":         func(ctx context.Context) error { _, err := l.Acquire(ctx, t.request(key, noWait)); return err },
		"waiting Acquire": func(ctx context.Context) error { _, err := l.Acquire(ctx, t.request(lease.Key)); return err },
		"Extend":          func(ctx context.Context) error { _, err := l.Extend(ctx, lease); return err },
		"Release":         func(ctx context.Context) error { return l.Release(ctx, lease) },
		"Client.Acquire":  func(ctx context.Context) error { _, err := client.Acquire(ctx, key); return err },
		"Client.Do": func(ctx context.Context) error {
			return client.Do(ctx, key, func(context.Context, *locker.Lock) error { return errors.New("the work ran") })
		},
	}
	t.atRest(net)
	named := net.Naming(key)
	for name, call := range calls {
		for _, ctx := range []context.Context{canceled, late} {
			if err := call(ctx); !errors.Is(err, ctx.Err()) {
				t.Errorf(Hygiene, "%s with a finished context returned %v, want %v", name, err, ctx.Err())
			}
			// A keepalive may coincide with one call, but not with all of them.
			const tries = 3
			sent := 0
			for range tries {
				before := net.Stats().BytesUp
				_ = call(ctx)
				if net.Stats().BytesUp != before {
					sent++
				}
			}
			if sent == tries {
				t.Errorf(Hygiene, "%s with a finished context sent a request", name)
			}
		}
	}
	if n := named(); n > 0 {
		t.Errorf(Hygiene, "calls with a finished context sent %d requests for the key", n)
	}
	t.mustBeHeld(observer, lease.Key)
	t.release(l, lease)
}

func releaseTwice(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	twice := func(key string, release func() error, want error) {
		if err := release(); err != nil {
			t.Errorf(Liveness, "the first Release: %v", err)
		}
		again := func() {
			if err := release(); err != nil && !errors.Is(err, want) {
				t.Errorf(Liveness, "the second Release got %v, want nil or %v", err, want)
			}
		}
		again()
		successor := t.acquire(observer, key, ttl(t.long))
		again()
		t.mustBeHeld(l, key)
		t.release(observer, successor)
	}

	lease := t.acquire(l, t.key("locker"), ttl(t.long))
	twice(lease.Key, func() error { return l.Release(t.ctx, lease) }, locker.ErrLost)
	t.releasedLeasesSpareSuccessors(l, observer)

	client := t.clientOf(l, locker.WithTTL(t.long))
	lock, err := client.Acquire(t.ctx, t.key("client"))
	if err != nil {
		t.Fatalf(Liveness, "acquire: %v", err)
	}
	twice(lock.Key(), func() error { return lock.Release(t.ctx) }, nil)
}

func releaseOnDeadCtx(t *trial) {
	client, _ := t.client(locker.WithTTL(t.long))
	observer, _ := t.open()
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()

	lock, err := client.Acquire(ctx, t.key("release"))
	if err != nil {
		t.Fatalf(Liveness, "acquire: %v", err)
	}
	err = client.Do(ctx, t.key("do"), func(ctx context.Context, _ *locker.Lock) error {
		cancel()
		<-ctx.Done()
		return ctx.Err()
	})
	if !errors.Is(err, context.Canceled) || errors.Is(err, locker.ErrLost) {
		t.Errorf(Hygiene, "Do returned %v for canceled work, want Canceled and not ErrLost", err)
	}
	t.mustBeFree(observer, t.key("do"))

	if err := lock.Release(ctx); err != nil {
		t.Errorf(Liveness, "Release with a canceled context: %v", err)
	}
	t.mustBeFree(observer, lock.Key())
}
